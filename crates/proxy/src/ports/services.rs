//! Routes a call by its path to one of the gRPC services: messaging, health and reflection.

use std::convert::Infallible;
use std::sync::Arc;

use futures_util::TryFutureExt as _;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use raptormq_config::ProxySettings;
use tonic::codegen::Service;
use tonic::server::NamedService;
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::{HealthReporter, HealthService};

use super::request_body::{Limits, WholeMessages};
use crate::Proxy;
use crate::consume::Connection;

const ENCODING: http::HeaderName = http::HeaderName::from_static("grpc-encoding");

type Request = http::Request<WholeMessages>;
type ResponseFuture = BoxFuture<'static, Result<http::Response<tonic::body::Body>, Infallible>>;
type Entry = (&'static str, Box<dyn Fn(Request) -> ResponseFuture + Send + Sync>);

pub(crate) struct Services {
    entries: [Entry; 4],
    limits: Arc<Limits>,
}

impl Services {
    pub(crate) fn new(proxy: Arc<Proxy>, settings: &ProxySettings, health: HealthReporter) -> Services {
        let reflection = || {
            tonic_reflection::server::Builder::configure()
                .register_encoded_file_descriptor_set(raptormq_grpc::unstable::FILE_DESCRIPTOR_SET)
                .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        };
        let entries = [
            entry(crate::service::messaging(proxy)),
            entry(HealthServer::new(HealthService::from_health_reporter(health))),
            entry(reflection().build_v1().expect("the descriptors are compiled in")),
            entry(reflection().build_v1alpha().expect("the descriptors are compiled in")),
        ];
        Services { entries, limits: Limits::new(settings) }
    }

    pub(super) fn call(&self, request: http::Request<Incoming>, connection: &Arc<Connection>) -> ResponseFuture {
        let (mut head, body) = request.into_parts();
        let (service, method) = head.uri.path().trim_start_matches('/').split_once('/').unwrap_or_default();
        let Some((_, call)) = self.entries.iter().find(|(name, _)| *name == service) else {
            return Box::pin(async { Ok(tonic::Status::unimplemented("the proxy has no such service").into_http()) });
        };
        let mut body = WholeMessages::new(body, self.limits.clone(), service, method);
        if head.headers.get(ENCODING).is_some_and(|encoding| encoding == "gzip") {
            body.is_gzip = true;
            head.headers.remove(ENCODING);
        }
        let receiver = (method == "ReceiveMessage").then(|| connection.clone());
        head.extensions.insert(connection.clone());
        let response = call(Request::from_parts(head, body));
        match receiver {
            Some(connection) => {
                Box::pin(response.map_ok(|response| response.map(|body| connection.counted_body(body))))
            }
            None => response,
        }
    }
}

/// Generated services are always ready, so `poll_ready` is not called.
fn entry<S: NamedService + Service<Request, Future = ResponseFuture> + Clone + Send + Sync + 'static>(
    service: S,
) -> Entry {
    (S::NAME, Box::new(move |request| service.clone().call(request)))
}
