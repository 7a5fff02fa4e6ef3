//! Health and reflection, which are tonic services. They get one complete message at a time, so that their requests
//! and responses are limited and counted like all others.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use h2::RecvStream;
use http::Uri;
use http_body_util::{BodyExt as _, Full};
use tokio::sync::watch;
use tonic::Status;
use tonic::codegen::Service;
use tonic::server::NamedService;
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::{HealthReporter, HealthService};

use super::exchange::{CallFuture, Link};
use super::request_body::{Message, Payload, RequestBody};
use super::response::{Cancelled, Responder, ResponseStream};
use super::streaming::{self, Requests};

type Request = http::Request<Full<Bytes>>;
type ResponseFuture = BoxFuture<'static, Result<http::Response<tonic::body::Body>, Infallible>>;
type Handler = Arc<dyn Fn(Request) -> ResponseFuture + Send + Sync>;

pub(super) struct TonicServices {
    handlers: [(&'static str, Handler); 3],
    is_stopping: watch::Sender<bool>,
}

struct TonicCall {
    link: Arc<Link>,
    handler: Handler,
    uri: Uri,
    is_stream: bool,
}

impl TonicServices {
    pub(super) fn new(health: HealthReporter) -> TonicServices {
        let reflection = || {
            tonic_reflection::server::Builder::configure()
                .register_encoded_file_descriptor_set(raptormq_grpc::FILE_DESCRIPTOR_SET)
                .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        };
        let handlers = [
            handler(HealthServer::new(HealthService::from_health_reporter(health))),
            handler(reflection().build_v1().expect("the descriptors are compiled in")),
            handler(reflection().build_v1alpha().expect("the descriptors are compiled in")),
        ];
        TonicServices { handlers, is_stopping: watch::Sender::new(false) }
    }

    /// Ends the calls that wait for a request.
    pub(super) fn stop(&self) {
        self.is_stopping.send_replace(true);
    }
}

/// Returns the future that serves a call of any service but the messaging service.
#[cold]
pub(super) fn call(
    link: &Arc<Link>,
    request: http::Request<RecvStream>,
    is_gzip: bool,
    responder: Responder,
) -> CallFuture {
    let path = request.uri().path();
    let (service, method) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
    let Some((_, handler)) = link.services.tonic.handlers.iter().find(|(name, _)| *name == service) else {
        return link.reject(responder, Status::unimplemented("the proxy has no such service"));
    };
    // A copy, because the original keeps the connection's read buffer alive.
    let (uri, is_stream) = (path.parse().unwrap_or_default(), method == "ServerReflectionInfo");
    let mut body = RequestBody::new(request.into_body(), Payload::Name, is_stream, is_gzip);
    let (link, call) = (link.clone(), TonicCall { link: link.clone(), handler: handler.clone(), uri, is_stream });
    let handle = |messages| Box::pin(call.serve(messages, responder)) as CallFuture;
    Box::pin(async move { streaming::serve(&link, &mut body, uncompressed, handle).await })
}

/// The message with its prefix.
async fn uncompressed(message: Message) -> Result<Vec<u8>, Status> {
    let plain = message.plain()?;
    Ok([&[0][..], &(plain.len() as u32).to_be_bytes(), &plain].concat())
}

impl TonicCall {
    async fn serve(self, mut messages: Requests<Vec<u8>>, mut responder: Responder) -> Result<(), Cancelled> {
        let (link, mut stream) = (&self.link, responder.start()?);
        let mut is_stopping = link.services.tonic.is_stopping.subscribe();
        loop {
            let message = tokio::select! {
                biased;
                message = messages.recv() => message.transpose(),
                _ = is_stopping.wait_for(|is_stopping| *is_stopping) => Err(Status::unavailable("the proxy is stopping")),
            };
            let mut request = match message {
                Ok(Some(message)) => Request::new(Full::from(*message)),
                Ok(None) if self.is_stream => return stream.finish(),
                Ok(None) => return stream.fail(&Status::internal("Missing request message.")),
                Err(status) => return stream.fail(&status),
            };
            *request.uri_mut() = self.uri.clone();
            let status = forward(link, &self.handler, request, &mut stream).await?;
            match status.filter(|status| status.code() != tonic::Code::Ok) {
                Some(status) => return stream.fail(&status),
                None if self.is_stream => {}
                None => return stream.finish(),
            }
        }
    }
}

/// Writes the messages with which the service responds to one request, and returns its status.
async fn forward(
    link: &Link,
    handler: &Handler,
    request: Request,
    stream: &mut ResponseStream,
) -> Result<Option<Status>, Cancelled> {
    stream.ready().await?;
    let Ok(response) = handler(request).await;
    let (mut status, mut body) = (Status::from_header_map(response.headers()), response.into_body());
    while status.is_none() {
        let frame = tokio::select! {
            frame = body.frame() => frame,
            cancelled = stream.cancelled() => return Err(cancelled),
        };
        match frame.and_then(Result::ok).ok_or(Cancelled)?.into_data() {
            Ok(data) => {
                stream.ready().await?;
                // A copy, because tonic's buffer is much larger than most messages.
                stream.send(&link.connection, data.to_vec())?;
            }
            Err(trailers) => status = Status::from_header_map(&trailers.into_trailers().unwrap_or_default()),
        }
    }
    Ok(status)
}

/// Generated services are always ready, so `poll_ready` is not called.
fn handler<S: NamedService + Service<Request, Future = ResponseFuture> + Clone + Send + Sync + 'static>(
    service: S,
) -> (&'static str, Handler) {
    (S::NAME, Arc::new(move |request| service.clone().call(request)))
}
