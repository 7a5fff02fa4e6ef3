//! Routes a call by its path: messaging calls to [`exchange`](super::exchange), all others to [`tonic_services`].

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use h2::RecvStream;
use h2::server::SendResponse;
use http::{HeaderValue, StatusCode};
use raptormq_config::ProxySettings;
use raptormq_grpc::messaging_service_server::SERVICE_NAME;
use raptormq_remoting::{Rejection, Warnings};
use tonic::Status;
use tonic::metadata::MetadataValue;
use tonic_health::server::HealthReporter;

use super::calls::OpenCall;
use super::exchange::{CallFuture, Exchange, Link, Method};
use super::request_body::{Limits, Payload, RequestBody};
use super::response::Responder;
use super::tonic_services::{self, TonicServices};
use crate::call::{BodyFormat, ClientCache, Metadata};
use crate::{Proxy, service};

/// Kubelets and load balancers may have any address, so every peer may call this.
const HEALTH_CHECK_PATH: &str = "/grpc.health.v1.Health/Check";

pub(crate) struct Services {
    pub(super) proxy: Arc<Proxy>,
    pub(super) limits: Limits,
    pub(super) tonic: TonicServices,
    /// For rejected calls.
    pub(super) warnings: Warnings,
}

/// How a call of the messaging service is served.
#[derive(Clone, Copy)]
pub(crate) struct Route {
    payload: Payload,
    is_stream: bool,
    serve: fn(Exchange, Metadata) -> CallFuture,
}

impl Services {
    pub(crate) fn new(proxy: Arc<Proxy>, settings: &ProxySettings, health: HealthReporter) -> Services {
        Services {
            proxy,
            limits: Limits::new(settings),
            tonic: TonicServices::new(health),
            warnings: Warnings::default(),
        }
    }
}

impl Route {
    pub(crate) const TELEMETRY: Route =
        Route { payload: Payload::Fields, is_stream: true, serve: Exchange::serve_telemetry };

    pub(crate) fn of<M: Method>() -> Route {
        Route { payload: M::PAYLOAD, is_stream: false, serve: Exchange::serve::<M> }
    }
}

/// Begins to serve a new call.
pub(super) fn call(
    link: &Arc<Link>,
    clients: &mut ClientCache,
    request: http::Request<RecvStream>,
    respond: SendResponse<Bytes>,
) -> OpenCall {
    let responder = Responder(respond);
    let (metadata, format) = Metadata::read(request.headers(), clients);
    let deadline = metadata.deadline;
    let future = match is_gzip(request.method(), format) {
        Ok(is_gzip) => route(link, request, metadata, is_gzip, responder),
        Err(rejection) => reject(link, responder, *rejection),
    };
    OpenCall { future, deadline }
}

#[inline]
fn route(
    link: &Arc<Link>,
    request: http::Request<RecvStream>,
    metadata: Metadata,
    is_gzip: bool,
    responder: Responder,
) -> CallFuture {
    if let Some(rejection) = &link.rejection
        && request.uri().path() != HEALTH_CHECK_PATH
    {
        return reject_outsider(responder, rejection);
    }

    let method = request.uri().path().strip_prefix('/').and_then(|path| path.strip_prefix(SERVICE_NAME));
    let Some(method) = method.and_then(|method| method.strip_prefix('/')) else {
        return tonic_services::call(link, request, is_gzip, responder);
    };
    let Some(Route { payload, is_stream, serve }) = service::route(method) else {
        return link.reject(responder, Status::unimplemented("Not yet implemented"));
    };
    let body = RequestBody::new(request.into_body(), payload, is_stream, is_gzip);
    serve(Exchange { link: link.clone(), body, responder }, metadata)
}

/// Checks that the request is a gRPC call whose messages can be read, and returns whether they may be compressed.
#[inline]
fn is_gzip(method: &http::Method, format: BodyFormat<'_>) -> Result<bool, Box<(StatusCode, Status)>> {
    // Calls without a content type have always been served.
    let subtype = format.content_type.map(|value| value.as_bytes().strip_prefix(b"application/grpc"));
    let rejection = match format.encoding.map(HeaderValue::as_bytes) {
        _ if method != http::Method::POST => {
            (StatusCode::METHOD_NOT_ALLOWED, Status::internal("this port serves gRPC, whose method is POST"))
        }
        _ if !matches!(subtype, None | Some(Some([] | [b'+' | b';', ..]))) => {
            (StatusCode::UNSUPPORTED_MEDIA_TYPE, Status::internal("the content-type must be application/grpc"))
        }
        None | Some(b"identity") => return Ok(false),
        Some(b"gzip") => return Ok(true),
        Some(other) => (StatusCode::OK, unsupported_encoding(other)),
    };
    Err(Box::new(rejection))
}

#[cold]
fn unsupported_encoding(name: &[u8]) -> Status {
    let name = String::from_utf8_lossy(name);
    let mut status = Status::unimplemented(format!("Content is compressed with `{name:.40}` which isn't supported"));
    status.metadata_mut().insert("grpc-accept-encoding", MetadataValue::from_static("gzip,identity"));
    status
}

#[cold]
fn reject(link: &Link, mut responder: Responder, (code, status): (StatusCode, Status)) -> CallFuture {
    link.log_rejection(status.message());
    Box::pin(ready(responder.fail_with(code, status)))
}

#[cold]
fn reject_outsider(mut responder: Responder, rejection: &Rejection) -> CallFuture {
    Box::pin(ready(responder.fail(Status::permission_denied(rejection.report()))))
}

impl Link {
    /// Rejects a call before anything of it is read.
    pub(super) fn reject(&self, responder: Responder, status: Status) -> CallFuture {
        reject(self, responder, (StatusCode::OK, status))
    }

    #[cold]
    pub(super) fn log_rejection(&self, reason: &str) {
        if let Some(suppressed) = self.services.warnings.allow() {
            tracing::warn!(peer = %self.peer.socket, reason, suppressed, "gRPC call rejected");
        }
    }
}
