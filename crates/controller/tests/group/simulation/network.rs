//! TCP between simulated machines: ordered bytes that may be delayed, blocked while a route is cut, or reset.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use parking_lot::Mutex;
use raptormq_controller::{BoxFuture, Connection, Listener, Network};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use super::ms;
use super::remoting::Parcel;

/// After this time TCP sends a lost packet again.
const RETRANSMISSION_MS: u64 = 200;
/// The largest write that leaves a machine with a wrong MTU.
const MTU_BYTES: usize = 1400;

/// From one machine to another.
pub(crate) type Route = (usize, usize);

type Port = mpsc::UnboundedSender<Box<dyn Connection>>;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Quality {
    pub delay_ms: u64,
    /// The delay in overloaded processes. It does not apply to handshakes, which the kernel completes.
    pub process_delay_ms: u64,
    pub loss_percent: u64,
    pub bytes_per_ms: Option<u64>,
}

pub(crate) struct Net {
    seed: u64,
    began: Instant,
    pub quality: Mutex<Quality>,
    cuts: Mutex<BTreeSet<Route>>,
    /// Machines whose large packets are lost.
    pub wrong_mtus: Mutex<BTreeSet<usize>>,
    /// Until when nothing arrives on the replication connections of a machine.
    holds: Mutex<BTreeMap<usize, Instant>>,
    /// Until when DNS gives out a machine's previous address, so that nobody can connect to it.
    pub stale_names: Mutex<BTreeMap<usize, Instant>>,
    /// By machine and port number.
    ports: Mutex<BTreeMap<(usize, u16), Port>>,
    pub(super) parcels: Mutex<BTreeMap<u64, Parcel>>,
    pipes: Mutex<Vec<Weak<Mutex<Pipe>>>>,
}

/// One direction of a connection.
#[derive(Default)]
struct Pipe {
    route: Route,
    port: u16,
    /// With the time of arrival; an empty one is the end.
    packets: VecDeque<(Instant, Bytes)>,
    is_closed: bool,
    reader: Option<Waker>,
}

impl Net {
    pub(super) fn new(seed: u64) -> Arc<Net> {
        let (quality, cuts, wrong_mtus, holds, stale_names, ports, parcels, pipes) = Default::default();
        Arc::new(Net {
            seed,
            began: Instant::now(),
            quality,
            cuts,
            wrong_mtus,
            holds,
            stale_names,
            ports,
            parcels,
            pipes,
        })
    }

    pub(crate) fn cut(&self, route: Route) {
        self.cuts.lock().insert(route);
    }

    /// Stands in for pausing the tasks that replication spawns for its connections in controller mode.
    pub(crate) fn hold_replication(&self, machine: usize, until: Instant) {
        self.holds.lock().insert(machine, until);
    }

    pub(crate) fn heal(&self) {
        self.cuts.lock().clear();
        self.wrong_mtus.lock().clear();
        *self.quality.lock() = Quality::default();
        self.each_pipe(|pipe| pipe.reader.take().into_iter().for_each(Waker::wake));
    }

    /// Ends a machine's connections; what it has sent and has not arrived yet is lost.
    pub(crate) fn reset(&self, machine: usize) {
        self.each_pipe(|pipe| {
            if pipe.route.0 == machine {
                (pipe.packets, pipe.is_closed) = (VecDeque::new(), false);
                self.send(pipe, &[]);
            }
        });
    }

    /// Opens the port at `hostN:1`.
    pub(crate) fn listen(&self, machine: usize) -> Box<dyn Listener> {
        self.listen_on(machine, 1)
    }

    pub(super) fn listen_on(&self, machine: usize, number: u16) -> Box<dyn Listener> {
        let (port, backlog) = mpsc::unbounded_channel();
        self.ports.lock().insert((machine, number), port);
        Box::new(Backlog(backlog))
    }

    pub(crate) async fn connect(self: &Arc<Net>, route: Route) -> io::Result<Box<dyn Connection>> {
        self.connect_to(route, 1).await
    }

    async fn connect_to(self: &Arc<Net>, route: Route, number: u16) -> io::Result<Box<dyn Connection>> {
        let back = (route.1, route.0);
        sleep_until(self.arrival(route)).await;
        while !self.reaches(route) {
            sleep(ms(5 * RETRANSMISSION_MS)).await;
        }
        let port = self.ports.lock().get(&(route.1, number)).filter(|port| !port.is_closed()).cloned();
        let port = port.ok_or(io::ErrorKind::ConnectionRefused)?;
        let [there, here] =
            [route, back].map(|route| Arc::new(Mutex::new(Pipe { route, port: number, ..Pipe::default() })));
        self.pipes.lock().extend([&there, &here].map(Arc::downgrade));
        let end = |input, output| Box::new(Socket { net: self.clone(), input, output, timer: Box::pin(sleep(ms(0))) });
        port.send(end(there.clone(), here.clone())).unwrap();
        Ok(end(here, there))
    }

    /// Whether the first machine can open a connection to the second.
    pub(super) fn reaches(&self, route: Route) -> bool {
        let is_stale = self.stale_names.lock().get(&route.1).is_some_and(|until| Instant::now() < *until);
        !self.is_cut(route) && !self.is_cut((route.1, route.0)) && !is_stale
    }

    fn is_cut(&self, route: Route) -> bool {
        self.cuts.lock().contains(&route)
    }

    fn each_pipe(&self, change: impl Fn(&mut Pipe)) {
        self.pipes.lock().retain(|pipe| pipe.upgrade().map(|pipe| change(&mut pipe.lock())).is_some());
    }

    /// A function of seed, route and time, not a sequence: tokio wakes the receivers of a `watch` in a random order, which
    /// must not change what happens.
    fn arrival(&self, route: Route) -> Instant {
        let moment = (self.began.elapsed().as_millis() as u64) << 8 | (route.0 << 4 | route.1) as u64;
        let (mut random, quality) =
            (fastrand::Rng::with_seed(self.seed.rotate_left(36) ^ moment), *self.quality.lock());
        let lost_ms = if random.u64(..100) < quality.loss_percent { RETRANSMISSION_MS } else { 0 };
        Instant::now() + ms(random.u64(1..=3) + quality.delay_ms + lost_ms)
    }

    fn send(&self, pipe: &mut Pipe, bytes: &[u8]) {
        if !pipe.is_closed {
            let quality = *self.quality.lock();
            let first = self.arrival(pipe.route) + ms(quality.process_delay_ms);
            let first = first.max(pipe.packets.back().map_or(self.began, |last| last.0));
            let holds = [pipe.route.0, pipe.route.1].map(|machine| self.holds.lock().get(&machine).copied());
            let first = holds.into_iter().flatten().filter(|_| pipe.port == 1).fold(first, Instant::max);
            let takes_ms = quality.bytes_per_ms.map_or(0, |rate| bytes.len() as u64 / rate);
            pipe.packets.push_back((first + ms(takes_ms), Bytes::copy_from_slice(bytes)));
            pipe.is_closed = bytes.is_empty();
            pipe.reader.take().into_iter().for_each(Waker::wake);
        }
    }
}

/// A process's network interface. Raft's tasks outlive a kill by a moment, and reach nobody then.
pub(super) struct Interface {
    pub net: Arc<Net>,
    pub machine: usize,
    pub life: Weak<()>,
}

impl Network for Interface {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        let (to, port) = address.trim_start_matches("host").split_once(':').unwrap();
        Box::pin(async move {
            let connection = self.net.connect_to((self.machine, to.parse().unwrap()), port.parse().unwrap()).await;
            self.life.upgrade().ok_or(io::ErrorKind::NetworkDown)?;
            connection
        })
    }
}

struct Backlog(mpsc::UnboundedReceiver<Box<dyn Connection>>);

impl Listener for Backlog {
    fn accept(&mut self) -> BoxFuture<'_, Box<dyn Connection>> {
        Box::pin(async { self.0.recv().await.unwrap() })
    }
}

struct Socket {
    net: Arc<Net>,
    input: Arc<Mutex<Pipe>>,
    output: Arc<Mutex<Pipe>>,
    timer: Pin<Box<Sleep>>,
}

impl Connection for Socket {
    fn address(&self) -> io::Result<SocketAddr> {
        Ok(([127, 0, 0, 1 + self.input.lock().route.0 as u8], 1).into())
    }

    fn adopt(self: Box<Self>) -> io::Result<Box<dyn Connection>> {
        Ok(self)
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Socket { net, input, timer, .. } = self.get_mut();
        let pipe = &mut *input.lock();
        let route = pipe.route;
        let is_lost = |len| net.is_cut(route) || len > MTU_BYTES && net.wrong_mtus.lock().contains(&route.0);
        let Some((arrival, bytes)) = pipe.packets.front_mut().filter(|(_, bytes)| !is_lost(bytes.len())) else {
            pipe.reader = Some(context.waker().clone());
            return Poll::Pending;
        };
        if *arrival > Instant::now() {
            timer.as_mut().reset(*arrival);
            ready!(timer.as_mut().poll(context));
        }
        if !bytes.is_empty() {
            into.put_slice(&bytes.split_to(bytes.len().min(into.remaining())));
            pipe.packets.pop_front_if(|(_, bytes)| bytes.is_empty());
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let is_dropped = Arc::strong_count(&self.output) == 1;
        let has_heard = || self.input.lock().packets.back().is_some_and(|end| end.0 <= Instant::now());
        if self.output.lock().is_closed || (is_dropped && has_heard()) {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if !bytes.is_empty() {
            self.net.send(&mut self.output.lock(), bytes);
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.net.send(&mut self.output.lock(), &[]);
        Poll::Ready(Ok(()))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.net.send(&mut self.output.lock(), &[]);
    }
}
