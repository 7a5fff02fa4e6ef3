//! Serves one gRPC connection: polls `h2` and the open calls in one task, and closes the connection when it is idle or
//! the proxy stops.
//!
//! In local mode that task runs on one of the broker's I/O threads. It works in rounds of limited size, and writes once
//! per round.

use std::future::poll_fn;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use raptormq_remoting::Accepted;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep};

use super::exchange::{CallFuture, Link};
use super::socket::{SharedSocket, Socket};
use super::wakeups::{Part, Wakeups};
use super::{Phase, Ports, services};
use crate::call::{ClientCache, Peer};
use crate::consume::Connection;

/// How long a client has to read its last responses after GOAWAY.
const LINGER: Duration = Duration::from_secs(2);
/// The flow-control window for requests, per call and per connection.
const WINDOW_BYTES: u32 = 1 << 20;
const HEADER_LIST_BYTES_MAX: u32 = 16 << 10;
/// How many open connections have an HPACK table. It saves a quarter of the work of a call, but its pseudo-headers
/// keep old buffers alive, which takes an idle client from 30 KiB to 45, or to 75 if it has sent large messages without
/// Huffman-coded headers. `h2` cannot resize the table after the handshake.
pub(super) const HEADER_TABLES_MAX: usize = 256;
/// HTTP/2's default size.
const HEADER_TABLE_BYTES: u32 = 4096;
/// The number of polls after which a round ends. A call takes about three.
const ROUND_POLLS_MAX: usize = 128;

/// A connection after its handshake.
struct Driver<'s> {
    h2: h2::server::Connection<SharedSocket<'s>, Bytes>,
    socket: &'s Mutex<Socket>,
    link: Arc<Link>,
    clients: ClientCache,
    calls: FuturesUnordered<CallFuture>,
    /// When the last call ended. Only meaningful while none is open.
    idle_since: Instant,
    wakeups: Wakeups,
    /// Whether the previous round left its remaining work to this one.
    is_postponed: bool,
    /// The number of calls that have been accepted since the last flush.
    batch_len: usize,
    /// Whether the last batch had several calls.
    is_pipelining: bool,
}

/// Why [`Driver::poll_round`] is ready.
enum RoundEnd {
    /// The connection has more work, and continues after the other tasks of its thread.
    Yield,
    Closed(io::Result<()>),
}

/// Spawns a task that serves the connection. Pings are acknowledged however often they arrive.
pub(super) fn spawn(ports: Arc<Ports>, accepted: Accepted, phase: watch::Receiver<Phase>) {
    let Some(door) = ports.proxy.brokers.local().map(|local| local.door.clone()) else {
        return drop(tokio::spawn(serve(ports, accepted, phase)));
    };
    let runtime = Handle::current();
    // If the broker has stopped, this closes the connection.
    door.spawn(move || async move {
        let connection = accepted.adopt().inspect_err(|error| tracing::debug!(%error, "cannot set up a connection"));
        let Ok(mut connection) = connection.map(|accepted| Box::pin(serve(ports, accepted, phase))) else { return };
        poll_fn(|context| {
            // The tasks, timers and sockets that calls create belong to the proxy, and end with it.
            let _entered = runtime.enter();
            connection.as_mut().poll(context)
        })
        .await;
    });
}

async fn serve(ports: Arc<Ports>, accepted: Accepted, mut phase: watch::Receiver<Phase>) {
    let peer = Peer { socket: accepted.peer, client: accepted.client };
    let socket = Mutex::new(Socket::new(accepted));
    let header_table = ports.header_tables.try_acquire().ok();
    // The boxes keep the future of an idle connection small.
    let handshake = async {
        tokio::select! {
            biased;
            driver = Driver::handshake(&ports, &socket, peer, header_table.is_some()) => driver.map_err(io::Error::other),
            () = sleep(ports.idle_time()) => Err(io::ErrorKind::TimedOut.into()),
            () = Phase::Draining.reached(&mut phase) => Err(io::ErrorKind::Interrupted.into()),
        }
    };
    let end = match Box::pin(handshake).await {
        Ok(mut driver) => match driver.run(ports.idle_time(), Phase::Draining, &mut phase).await {
            None => {
                driver.h2.graceful_shutdown();
                driver.run(LINGER, Phase::Closed, &mut phase).await
            }
            end => end,
        },
        Err(error) => Some(Err(error)),
    };
    tracing::debug!(peer = %peer.socket, ?end, "gRPC connection closed");
    if matches!(end, Some(Ok(()))) {
        tokio::select! {
            () = Box::pin(wait_for_close(socket.into_inner().accepted)) => {}
            () = Phase::Closed.reached(&mut phase) => {}
        }
    }
}

/// Discards what the client still sends. On a closed socket that would cause a reset, at which a load balancer drops
/// the last responses.
async fn wait_for_close(mut accepted: Accepted) {
    let _ = tokio::time::timeout(LINGER, tokio::io::copy(&mut accepted, &mut tokio::io::sink())).await;
}

impl<'s> Driver<'s> {
    async fn handshake(
        ports: &Ports,
        socket: &'s Mutex<Socket>,
        peer: Peer,
        has_header_table: bool,
    ) -> Result<Box<Driver<'s>>, h2::Error> {
        let calls_max = ports.proxy.config.grpc_max_concurrent_calls_per_connection;
        let h2 = h2::server::Builder::new()
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .max_header_list_size(HEADER_LIST_BYTES_MAX)
            .header_table_size(if has_header_table { HEADER_TABLE_BYTES } else { 0 })
            .max_concurrent_streams(calls_max)
            // A consumer that stops cancels all its polls at once.
            .max_pending_accept_reset_streams(calls_max as usize)
            .handshake(SharedSocket(socket))
            .await?;
        let connection = Connection::new(&ports.proxy.consumers);
        Ok(Box::new(Driver {
            h2,
            socket,
            link: Arc::new(Link { services: ports.services.clone(), peer, connection }),
            clients: ClientCache::default(),
            calls: FuturesUnordered::new(),
            idle_since: Instant::now(),
            wakeups: Wakeups::new().await,
            is_postponed: false,
            batch_len: 0,
            is_pipelining: false,
        }))
    }

    /// Serves the connection until it closes. Returns `None` earlier if no call has been open for `idle_time`, or if
    /// the ports reach the phase `until`.
    async fn run(
        &mut self,
        idle_time: Duration,
        until: Phase,
        phase: &mut watch::Receiver<Phase>,
    ) -> Option<io::Result<()>> {
        let (mut idle_timer, mut reached) = (pin!(sleep(idle_time)), pin!(until.reached(phase)));
        self.wakeups.set(Part::Timers);
        self.wakeups.set(Part::Socket);
        loop {
            let end = poll_fn(|task| {
                self.wakeups.resume();
                if self.wakeups.take(Part::Timers) {
                    let context = &mut self.wakeups.context(Part::Timers);
                    if reached.as_mut().poll(context).is_ready() || self.is_idle(idle_timer.as_mut(), idle_time) {
                        return Poll::Ready(None);
                    }
                }
                self.poll_round(task).map(Some)
            });
            match end.await? {
                RoundEnd::Yield => {}
                RoundEnd::Closed(result) => return Some(result),
            }
            // Unlike a wakeup, this lets the runtime check its other sockets first.
            tokio::task::yield_now().await;
        }
    }

    /// Whether no call has been open for `time`. If not, the timer is set for the next check.
    fn is_idle(&self, mut timer: Pin<&mut Sleep>, time: Duration) -> bool {
        while timer.as_mut().poll(&mut self.wakeups.context(Part::Timers)).is_ready() {
            let left = if self.calls.is_empty() { time.saturating_sub(self.idle_since.elapsed()) } else { time };
            if left.is_zero() {
                return true;
            }
            timer.set(sleep(left));
        }
        false
    }

    /// Polls the calls and `h2` until neither has work or the round is over, and writes their output.
    ///
    /// A new send completes at the end of the broker's turn, which is already scheduled. So a round that leaves a new
    /// call open is postponed once, to the back of the run queue. The response then shares a write with the
    /// acknowledgement of the ping that many clients send with each call. Unless the client is pipelining, it also
    /// shares the poll of `h2` that looks for another call.
    fn poll_round(&mut self, task: &Context<'_>) -> Poll<RoundEnd> {
        let open_max = if self.is_postponed { usize::MAX } else { self.calls.len() };
        for _ in 0..ROUND_POLLS_MAX {
            if self.wakeups.take(Part::Calls) {
                self.poll_calls();
            } else if (self.calls.len() > open_max && !self.is_pipelining) || !self.wakeups.take(Part::Socket) {
                break;
            } else if let Poll::Ready(result) = self.poll_accept() {
                return Poll::Ready(RoundEnd::Closed(result.map_err(io::Error::other)));
            }
        }
        self.is_postponed = self.calls.len() > open_max;
        if self.is_postponed {
            task.waker().wake_by_ref();
            return Poll::Pending;
        }
        if self.batch_len > 0 {
            self.is_pipelining = std::mem::take(&mut self.batch_len) > 1;
        }
        let socket = &mut *self.socket.lock();
        if socket.end_round() {
            self.wakeups.set(Part::Socket);
        }
        if socket.needs_flush()
            && let Poll::Ready(Err(error)) = socket.poll_flush(&mut self.wakeups.context(Part::Socket))
        {
            return Poll::Ready(RoundEnd::Closed(Err(error)));
        }
        if self.wakeups.suspend() { Poll::Pending } else { Poll::Ready(RoundEnd::Yield) }
    }

    /// Polls the calls that have been woken, until one ends. One that panics is dropped, which resets its stream.
    fn poll_calls(&mut self) {
        let context = &mut self.wakeups.context(Part::Calls);
        if let Ok(Poll::Pending) = catch_unwind(AssertUnwindSafe(|| self.calls.poll_next_unpin(context))) {
            return;
        }
        match self.calls.is_empty() {
            true => self.idle_since = Instant::now(),
            false => self.wakeups.set(Part::Calls),
        }
    }

    /// Lets `h2` read and write, and accepts at most one call. Becomes ready when the connection has closed.
    fn poll_accept(&mut self) -> Poll<Result<(), h2::Error>> {
        match self.h2.poll_accept(&mut self.wakeups.context(Part::Socket)) {
            Poll::Ready(Some(Ok((request, respond)))) => {
                self.calls.push(services::call(&self.link, &mut self.clients, request, respond));
                self.batch_len += 1;
                self.wakeups.set(Part::Calls);
                self.wakeups.set(Part::Socket);
                Poll::Pending
            }
            Poll::Ready(Some(Err(error))) => Poll::Ready(Err(error)),
            Poll::Ready(None) => Poll::Ready(Ok(())),
            Poll::Pending => Poll::Pending,
        }
    }
}

impl Drop for Driver<'_> {
    fn drop(&mut self) {
        self.link.connection.end();
    }
}
