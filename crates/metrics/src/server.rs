//! The HTTP port: metrics pages and probes, with one request per connection.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Method, StatusCode, header};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use raptormq_remoting::{Gate, Passwords, Perimeter, RejectedConnections, Rejection};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use crate::Health;
use crate::body::{Body, LargePages};
use crate::page::{self, Page};
use crate::source::{NamingScheme, Sources};

/// At the limit, a new connection closes the oldest, so that idle connections cannot lock out a probe.
const CONNECTIONS_MAX: usize = 64;
/// Covers the request, the collection and the response.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(60);
const REQUEST_BYTES_MAX: usize = 16 << 10;
/// The delay after `accept` fails, for example because the process is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

type Request = http::Request<hyper::body::Incoming>;
type Response = http::Response<Body>;

#[derive(Clone)]
pub(crate) struct Server {
    sources: Arc<Sources>,
    has_page: bool,
    large_pages: Arc<LargePages>,
}

impl Server {
    pub(crate) fn new(sources: Arc<Sources>, has_page: bool) -> Server {
        Server { sources, has_page, large_pages: Arc::default() }
    }

    pub(crate) async fn run(self, listener: TcpListener, perimeter: Perimeter) {
        let gate = Gate { perimeter, passwords: Passwords::Unsupported };
        let outsiders = RejectedConnections::default();
        let mut connections: VecDeque<JoinHandle<()>> = VecDeque::new();
        loop {
            let Ok((stream, peer)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            if let Err(rejection) = gate.check((peer.ip(), peer.ip())) {
                outsiders.spawn(self.clone().serve(stream, Some(rejection)));
                continue;
            }

            connections.retain(|connection| !connection.is_finished());
            if connections.len() == CONNECTIONS_MAX
                && let Some(oldest) = connections.pop_front()
            {
                oldest.abort();
            }
            connections.push_back(tokio::spawn(self.clone().serve(stream, None)));
        }
    }

    async fn serve(self, stream: TcpStream, rejection: Option<Rejection>) {
        let service = service_fn(|request| async {
            Ok::<_, Infallible>(match &rejection {
                None => self.respond(request).await,
                Some(rejection) => self.respond_to_outsider(request, rejection).await,
            })
        });
        let mut builder = http1::Builder::new();
        builder.keep_alive(false).max_buf_size(REQUEST_BYTES_MAX);
        // Connection errors are left to the client to report.
        let _ = tokio::time::timeout(CONNECTION_TIMEOUT, builder.serve_connection(TokioIo::new(stream), service)).await;
    }

    /// Kubelets and load balancers may have any address, so probes get their status, but no details.
    async fn respond_to_outsider(&self, request: Request, rejection: &Rejection) -> Response {
        if !matches!(request.uri().path(), "/healthz" | "/-/healthy" | "/readyz") {
            return text(StatusCode::FORBIDDEN, rejection.report() + "\n");
        }
        text(self.respond(request).await.status(), "")
    }

    async fn respond(&self, request: Request) -> Response {
        if ![Method::GET, Method::HEAD].contains(request.method()) {
            let mut response = text(StatusCode::METHOD_NOT_ALLOWED, "expected GET or HEAD\n");
            response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET, HEAD"));
            return response;
        }
        match request.uri().path() {
            "/healthz" | "/-/healthy" => self.probe(Health::is_live),
            "/readyz" => self.probe(Health::is_ready),
            "/" | "/metrics" if self.has_page => self.page(&request, NamingScheme::Current).await,
            "/metrics/legacy" if self.has_page => self.page(&request, NamingScheme::Legacy).await,
            _ => text(
                StatusCode::NOT_FOUND,
                "expected /healthz, /readyz or, with metricsExporterType=PROM, /metrics or /metrics/legacy\n",
            ),
        }
    }

    fn probe(&self, passes: fn(&Health) -> bool) -> Response {
        let health = self.sources.health();
        text(if passes(&health) { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, health.to_string())
    }

    async fn page(&self, request: &Request, naming: NamingScheme) -> Response {
        let query = form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
        let wanted: Vec<String> = query.filter(|(key, _)| key == "name[]").map(|(_, name)| name.into()).collect();
        let scope = matches!(naming, NamingScheme::Current).then_some(self.sources.scope);
        let is_gzip = accepts_gzip(request);
        let collected = tokio::select! {
            biased;
            collected = self.sources.collect(naming) => collected,
            checks = self.sources.checks_when_stalled(), if matches!(naming, NamingScheme::Current) => Ok(checks),
        };
        let page = collected.map(|snapshot| Page::new(snapshot, scope, &wanted));
        let Ok(Ok(body)) = page.map(|page| self.large_pages.body_of(page, is_gzip)) else {
            return text(StatusCode::INTERNAL_SERVER_ERROR, "cannot collect the metrics; see the server log\n");
        };
        let mut response = Response::new(body);
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(page::CONTENT_TYPE));
        if is_gzip {
            response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        response
    }
}

fn accepts_gzip(request: &Request) -> bool {
    let lists = request.headers().get_all(header::ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
    let mut weights = lists.flat_map(|list| list.split(',')).filter_map(|entry| entry.trim().strip_prefix("gzip"));
    weights.any(|weight| weight.split_once("q=").is_none_or(|(_, number)| number.parse() != Ok(0.0)))
}

fn text(status: StatusCode, body: impl Into<Bytes>) -> Response {
    let mut response = Response::new(Body::from(body.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}
