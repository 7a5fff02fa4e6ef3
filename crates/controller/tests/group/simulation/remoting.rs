//! RocketMQ's remoting protocol on the simulated network: one connection per address, with calls in flight. A frame is
//! only the number of a parcel that the network keeps, which saves encoding it.

use std::collections::BTreeMap;
use std::future::{pending, ready};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use raptormq_controller::{BoxFuture, Connection, Listener, Network as _};
use raptormq_remoting::{CallError, Request, Response};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

use super::ms;
use super::network::{Interface, Net};

/// The port of brokers and controllers.
pub(super) const PORT: u16 = 2;

pub(crate) fn address_of(machine: usize) -> String {
    format!("host{machine}:{PORT}")
}

/// With the number that pairs them.
pub(super) enum Parcel {
    Request(u64, Request),
    Response(u64, Response),
}

pub(super) trait Service: Send + Sync + 'static {
    fn handle(&self, connection: u64, request: Request) -> BoxFuture<'static, Response>;

    fn closed(&self, _connection: u64) {}
}

/// A server that gives the same response to every request.
pub(crate) struct Stub {
    pub response: Mutex<Response>,
    pub requests: Mutex<Vec<Request>>,
}

impl Stub {
    pub(crate) fn start(net: &Arc<Net>, machine: usize, response: Response) -> Arc<Stub> {
        let stub = Arc::new(Stub { response: response.into(), requests: Mutex::default() });
        tokio::spawn(serve(net.clone(), net.listen_on(machine, PORT), stub.clone()));
        stub
    }
}

impl Service for Stub {
    fn handle(&self, _: u64, request: Request) -> BoxFuture<'static, Response> {
        self.requests.lock().push(request);
        Box::pin(ready(self.response.lock().clone()))
    }
}

pub(super) async fn serve(net: Arc<Net>, mut listener: Box<dyn Listener>, service: Arc<dyn Service>) {
    let (mut connections, mut count) = (FuturesUnordered::new(), 0);
    loop {
        tokio::select! {
            biased;
            Some(()) = connections.next() => {}
            connection = listener.accept() => {
                count += 1;
                connections.push(serve_one(&net, connection, count, &*service));
            }
        }
    }
}

/// Requests that have arrived are carried out even if the connection closes.
async fn serve_one(net: &Net, mut connection: Box<dyn Connection>, id: u64, service: &dyn Service) {
    let mut running = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(response) = running.next() => drop(send(net, &mut connection, response).await),
            parcel = receive(net, &mut connection) => {
                let Some(Parcel::Request(opaque, request)) = parcel else { break };
                let response = service.handle(id, request);
                running.push(async move { Parcel::Response(opaque, response.await) });
            }
        }
    }
    service.closed(id);
    drop(connection);
    while running.next().await.is_some() {}
}

struct Call {
    request: Request,
    done: oneshot::Sender<io::Result<Response>>,
}

#[derive(Clone)]
struct Link {
    calls: mpsc::UnboundedSender<Call>,
    heard_at: Arc<Mutex<Instant>>,
}

/// Like the real client, it closes a connection on which a call has timed out in silence.
pub(super) struct Client {
    links: Mutex<BTreeMap<String, Link>>,
    tasks: mpsc::UnboundedSender<BoxFuture<'static, ()>>,
    interface: Arc<Interface>,
}

impl Client {
    /// Also returns the future that drives the connections.
    pub(super) fn new(interface: Interface) -> (Arc<Client>, BoxFuture<'static, ()>) {
        let (tasks, mut new_tasks) = mpsc::unbounded_channel();
        let drive = async move {
            let mut running = FuturesUnordered::new();
            loop {
                tokio::select! {
                    biased;
                    Some(()) = running.next() => {}
                    Some(task) = new_tasks.recv() => running.push(task),
                    else => pending().await,
                }
            }
        };
        (Arc::new(Client { links: Mutex::default(), tasks, interface: Arc::new(interface) }), Box::pin(drive))
    }

    pub(super) async fn call(&self, address: &str, request: Request, limit: Duration) -> Result<Response, CallError> {
        let (began, code, link) = (Instant::now(), request.code, self.link(address));
        let (done, response) = oneshot::channel();
        // If the process is dead, `done` is dropped.
        let _ = link.calls.send(Call { request, done });
        let (heard_at, address) = (link.heard_at, address.to_owned());
        drop(link.calls);
        match timeout(limit, response).await {
            Ok(Ok(result)) => result.map_err(|error| CallError::Connect { address, reason: error.to_string() }),
            Ok(Err(_)) => Err(CallError::Lost { address, code, reason: "closed".to_owned(), sent: true }),
            Err(_) => {
                let is_current = |link: &Link| Arc::ptr_eq(&link.heard_at, &heard_at);
                if *heard_at.lock() <= began
                    && limit >= ms(750)
                    && self.links.lock().get(&address).is_some_and(is_current)
                {
                    self.disconnect(&address);
                }
                Err(CallError::Timeout { address, code, timeout: limit, sent: true })
            }
        }
    }

    pub(super) fn disconnect(&self, address: &str) {
        self.links.lock().remove(address);
    }

    fn link(&self, address: &str) -> Link {
        let mut links = self.links.lock();
        if let Some(link) = links.get(address).filter(|link| !link.calls.is_closed()) {
            return link.clone();
        }
        let (calls, inbox) = mpsc::unbounded_channel();
        let link = Link { calls, heard_at: Arc::new(Mutex::new(Instant::now())) };
        let task = drive(self.interface.clone(), address.to_owned(), inbox, link.heard_at.clone());
        // If the process is dead, the task is dropped.
        let _ = self.tasks.send(Box::pin(task));
        links.insert(address.to_owned(), link.clone());
        link
    }
}

async fn drive(
    interface: Arc<Interface>,
    address: String,
    mut calls: mpsc::UnboundedReceiver<Call>,
    heard_at: Arc<Mutex<Instant>>,
) {
    let mut connection = match timeout(ms(3000), interface.connect(&address)).await.map_err(io::Error::from).flatten() {
        Ok(connection) => connection,
        Err(error) => {
            calls.close();
            while let Ok(call) = calls.try_recv() {
                // The caller may have been cancelled.
                let _ = call.done.send(Err(error.kind().into()));
            }
            return;
        }
    };
    let (net, mut waiting, mut count) = (&*interface.net, BTreeMap::<u64, oneshot::Sender<_>>::new(), 0);
    loop {
        tokio::select! {
            biased;
            parcel = receive(net, &mut connection) => {
                let Some(Parcel::Response(opaque, response)) = parcel else { return };
                *heard_at.lock() = Instant::now();
                // The caller may have been cancelled.
                let _ = waiting.remove(&opaque).unwrap().send(Ok(response));
            }
            call = calls.recv() => {
                let Some(Call { request, done }) = call else { return };
                count += 1;
                waiting.insert(count, done);
                if send(net, &mut connection, Parcel::Request(count, request)).await.is_err() {
                    return;
                }
            }
        }
    }
}

async fn send(net: &Net, connection: &mut Box<dyn Connection>, parcel: Parcel) -> io::Result<()> {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    let number = COUNT.fetch_add(1, Ordering::Relaxed);
    net.parcels.lock().insert(number, parcel);
    connection.write_all(&number.to_be_bytes()).await
}

/// Cancel-safe, because the network delivers each write whole.
async fn receive(net: &Net, connection: &mut Box<dyn Connection>) -> Option<Parcel> {
    let mut number = [0; 8];
    connection.read(&mut number).await.ok().filter(|len| *len == number.len())?;
    net.parcels.lock().remove(&u64::from_be_bytes(number))
}
