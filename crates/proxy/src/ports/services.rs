//! Routes a call by its path to one of the gRPC services. Messaging calls are served by [`exchange`]; health and
//! reflection are tonic services.

use std::convert::Infallible;
use std::future::{poll_fn, ready};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use h2::RecvStream;
use h2::server::SendResponse;
use http::HeaderValue;
use http_body::{Body, Frame};
use raptormq_config::ProxySettings;
use raptormq_grpc::unstable::messaging_service_server::SERVICE_NAME;
use tonic::Status;
use tonic::codegen::Service;
use tonic::metadata::MetadataValue;
use tonic::server::NamedService;
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::{HealthReporter, HealthService};

use super::exchange::{self, CallFuture, Exchange, Link, Method};
use super::request_body::{Limits, Payload, RequestBody};
use super::response::{Cancelled, Responder};
use crate::call::{ClientCache, Metadata};
use crate::{Proxy, service};

type Request = http::Request<TonicBody>;
type ResponseFuture = BoxFuture<'static, Result<http::Response<tonic::body::Body>, Infallible>>;
type Entry = (&'static str, Box<dyn Fn(Request) -> ResponseFuture + Send + Sync>);

pub(crate) struct Services {
    pub(super) proxy: Arc<Proxy>,
    pub(super) limits: Limits,
    tonic: [Entry; 3],
}

/// How a call of the messaging service is served.
#[derive(Clone, Copy)]
pub(crate) struct Route {
    payload: Payload,
    is_stream: bool,
    serve: fn(Exchange) -> CallFuture,
}

/// Gives tonic only complete messages, because it allocates whatever length a client announces.
struct TonicBody(RequestBody, Arc<Services>);

impl Services {
    pub(crate) fn new(proxy: Arc<Proxy>, settings: &ProxySettings, health: HealthReporter) -> Services {
        let reflection = || {
            tonic_reflection::server::Builder::configure()
                .register_encoded_file_descriptor_set(raptormq_grpc::unstable::FILE_DESCRIPTOR_SET)
                .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        };
        let tonic = [
            entry(HealthServer::new(HealthService::from_health_reporter(health))),
            entry(reflection().build_v1().expect("the descriptors are compiled in")),
            entry(reflection().build_v1alpha().expect("the descriptors are compiled in")),
        ];
        Services { proxy, limits: Limits::new(settings), tonic }
    }
}

impl Route {
    pub(crate) const TELEMETRY: Route =
        Route { payload: Payload::Fields, is_stream: true, serve: Exchange::serve_telemetry };

    pub(crate) fn of<M: Method>() -> Route {
        Route { payload: M::PAYLOAD, is_stream: false, serve: Exchange::serve::<M> }
    }
}

/// Returns the future that serves a new call.
pub(super) fn call(
    link: &Arc<Link>,
    clients: &mut ClientCache,
    request: http::Request<RecvStream>,
    respond: SendResponse<Bytes>,
) -> CallFuture {
    let responder = Responder(respond);
    let (metadata, encoding) = Metadata::read(request.headers(), clients);
    let is_gzip = match encoding.map(HeaderValue::as_bytes) {
        None | Some(b"identity") => false,
        Some(b"gzip") => true,
        Some(other) => return reject(responder, unsupported_encoding(other)),
    };
    let method = request.uri().path().strip_prefix('/').and_then(|path| path.strip_prefix(SERVICE_NAME));
    let Some(method) = method.and_then(|method| method.strip_prefix('/')) else {
        return call_tonic(&link.services, request, is_gzip, responder);
    };
    let Some(Route { payload, is_stream, serve }) = service::route(method) else {
        return reject(responder, Status::unimplemented("Not yet implemented"));
    };
    let body = RequestBody::new(request.into_body(), payload, is_stream, is_gzip);
    serve(Exchange { link: link.clone(), metadata, body, responder })
}

#[cold]
fn reject(mut responder: Responder, status: Status) -> CallFuture {
    Box::pin(ready(responder.fail(status)))
}

#[cold]
fn unsupported_encoding(name: &[u8]) -> Status {
    let name = String::from_utf8_lossy(name);
    let mut status = Status::unimplemented(format!("Content is compressed with `{name}` which isn't supported"));
    status.metadata_mut().insert("grpc-accept-encoding", MetadataValue::from_static("identity"));
    status
}

#[cold]
fn call_tonic(
    services: &Arc<Services>,
    request: http::Request<RecvStream>,
    is_gzip: bool,
    responder: Responder,
) -> CallFuture {
    let (mut head, incoming) = request.into_parts();
    let (service, method) = head.uri.path().trim_start_matches('/').split_once('/').unwrap_or_default();
    let Some((_, call)) = services.tonic.iter().find(|(name, _)| *name == service) else {
        return reject(responder, Status::unimplemented("the proxy has no such service"));
    };
    let body = RequestBody::new(incoming, Payload::Name, method == "ServerReflectionInfo", is_gzip);
    head.headers.remove("grpc-encoding");
    let response = call(Request::from_parts(head, TonicBody(body, services.clone())));
    exchange::spawn(Box::pin(forward(response, responder)))
}

/// Writes the response of a tonic service.
async fn forward(response: ResponseFuture, mut responder: Responder) -> Result<(), Cancelled> {
    let Ok(response) = responder.unless_cancelled(pin!(response)).await?;
    let (head, mut body) = response.into_parts();
    let mut stream = responder.start_with(http::Response::from_parts(head, ()), body.is_end_stream())?;
    while !body.is_end_stream() {
        let frame = tokio::select! {
            frame = poll_fn(|context| Pin::new(&mut body).poll_frame(context)) => frame,
            cancelled = stream.cancelled() => return Err(cancelled),
        };
        match frame.and_then(Result::ok).ok_or(Cancelled)?.into_data() {
            Ok(data) => {
                stream.ready().await?;
                stream.send(data)?;
            }
            Err(trailers) => return stream.finish_with(trailers.into_trailers().unwrap_or_default()),
        }
        tokio::task::consume_budget().await;
    }
    Ok(())
}

/// Generated services are always ready, so `poll_ready` is not called.
fn entry<S: NamedService + Service<Request, Future = ResponseFuture> + Clone + Send + Sync + 'static>(
    service: S,
) -> Entry {
    (S::NAME, Box::new(move |request| service.clone().call(request)))
}

impl Body for TonicBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let TonicBody(body, services) = self.get_mut();
        let prefixed = |message: Bytes| [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
        let message = body.poll_message(&services.limits, false, context).map(Result::transpose);
        message.map_ok(|message| Frame::data(prefixed(message).into()))
    }
}
