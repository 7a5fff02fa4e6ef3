//! Serves one gRPC connection: applies its limits, and closes it when it is idle or the proxy stops.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http2::Builder;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use raptormq_remoting::Accepted;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Ports;
use crate::call::Peer;
use crate::consume::Connection;

/// How long a client has to read its last responses after GOAWAY.
const LINGER: Duration = Duration::from_secs(2);

/// Spawns a task that serves the connection. Pings are acknowledged however often they arrive.
pub(super) fn spawn(ports: Arc<Ports>, mut accepted: Accepted, mut stopping: watch::Receiver<bool>) {
    let peer = Peer { socket: accepted.peer, client: accepted.client };
    let (idle_time, calls_max) = (ports.idle_time(), ports.proxy.config.grpc_max_concurrent_calls_per_connection);
    let shared = Connection::new(&ports.proxy.consumers);
    let ending = shared.clone();
    let service = hyper::service::service_fn(move |mut request: http::Request<Incoming>| {
        request.extensions_mut().insert(peer);
        ports.services.call(request, &shared)
    });
    let calls = Calls(Arc::new(Mutex::new(Activity { open: 0, last_end: Instant::now() })));
    tokio::spawn(async move {
        let mut connection = Builder::new(calls.clone())
            .max_concurrent_streams(calls_max)
            // A consumer that stops cancels all its polls at once.
            .max_pending_accept_reset_streams(calls_max as usize)
            // Request ids and dates would fill the table, whose entries keep old read buffers alive: 18 KiB per idle
            // client.
            .header_table_size(0)
            .auto_date_header(false)
            .serve_connection(TokioIo::new(&mut accepted), service);
        let mut end = tokio::select! {
            end = &mut connection => Some(end),
            () = calls.idle_for(idle_time) => None,
            _ = stopping.wait_for(|is_stopping| *is_stopping) => None,
        };
        if end.is_none() {
            Pin::new(&mut connection).graceful_shutdown();
            end = tokio::select! {
                end = &mut connection => Some(end),
                () = calls.idle_for(LINGER) => None,
            };
        }
        drop(connection);
        ending.end();
        tracing::debug!(peer = %peer.socket, ?end, "gRPC connection closed");
        if matches!(end, Some(Ok(()))) {
            wait_for_close(accepted).await;
        }
    });
}

/// Discards what the client still sends. On a closed socket that would cause a reset, at which a load balancer drops
/// the last responses.
async fn wait_for_close(mut accepted: Accepted) {
    let _ = tokio::time::timeout(LINGER, tokio::io::copy(&mut accepted, &mut tokio::io::sink())).await;
}

/// The executor for the calls of a connection. It tracks whether any is open.
#[derive(Clone)]
struct Calls(Arc<Mutex<Activity>>);

struct Activity {
    open: usize,
    last_end: Instant,
}

/// Counts a call until it is dropped.
struct OpenCall(Calls);

impl Calls {
    /// Waits until no call has been open for `time`, counting from now.
    async fn idle_for(&self, time: Duration) {
        let mut left = time;
        while !left.is_zero() {
            tokio::time::sleep(left).await;
            let activity = self.0.lock();
            left = if activity.open > 0 { time } else { time.saturating_sub(activity.last_end.elapsed()) };
        }
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Calls {
    fn execute(&self, call: F) {
        self.0.lock().open += 1;
        let open = OpenCall(self.clone());
        tokio::spawn(call.map(|()| drop(open)));
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        let OpenCall(Calls(activity)) = self;
        let mut activity = activity.lock();
        *activity = Activity { open: activity.open - 1, last_end: Instant::now() };
    }
}
