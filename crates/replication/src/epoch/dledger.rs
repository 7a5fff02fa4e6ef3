//! DLedger mode: connections come from the group's peer port, and a majority confirms.

use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use raptormq_controller::{Connection, Elector, Member, MemberId, Peer};
use raptormq_store::Term;
use tokio::sync::{Mutex, mpsc};

use super::member::{self, MemberHost, Mode, Upstream};
use super::slave::{Start, follow_from};
use super::{Master, StreamEnd};
use crate::Host;

/// The maximum number of slave connections that wait for this member to become the master. The same limit applies
/// separately to the connections that a master serves.
const CONNECTIONS_MAX: usize = 64;

/// Returns the member's host, and a future that does the work on the log. The future blocks on the disk, so it must run
/// on a different thread from the member.
pub fn replicate<H: MemberHost>(
    host: Arc<H>,
    member: Member,
) -> (Arc<dyn raptormq_controller::Host>, impl Future<Output = ()> + Send) {
    let (accepted, slaves) = mpsc::channel(CONNECTIONS_MAX);
    member::replicate(host, Arc::new(Dledger { member, accepted, slaves: Mutex::new(slaves) }))
}

type Slave = (MemberId, Box<dyn Connection>);

struct Dledger {
    member: Member,
    accepted: mpsc::Sender<Slave>,
    /// Locked by the current term.
    slaves: Mutex<mpsc::Receiver<Slave>>,
}

impl Dledger {
    fn peer(&self, master: &Upstream) -> Option<&Peer> {
        self.member.group().peer(master.id)
    }
}

impl<H: Host> Mode<H> for Dledger {
    type Connection = Box<dyn Connection>;

    /// The member itself waits until its successor has the end of the log.
    const DRAIN_CONFIRMS: bool = false;

    fn elector(&self) -> &dyn Elector {
        &self.member
    }

    fn accept(&self, from: MemberId, connection: Box<dyn Connection>) {
        // If the queue is full, the connection is closed and the slave reconnects.
        let _ = self.accepted.try_send((from, connection));
    }

    async fn lead(&self, host: &Arc<H>, term: &Arc<Term>) {
        let master = Master::of_term(host.clone(), term.clone(), self.member.group().peers.len());
        let mut slaves = self.slaves.lock().await;
        tokio::select! {
            biased;
            () = master.run() => {}
            () = serve(&self.member, &master, &mut slaves) => {}
        }
    }

    fn name_of<'a>(&'a self, master: &'a Upstream) -> &'a str {
        self.peer(master).map_or(&master.broker_address, |peer| &peer.name)
    }

    async fn connect(&self, _host: &Arc<H>, master: &Upstream) -> Result<Self::Connection, StreamEnd> {
        let connected = self.member.connect(master.id).await;
        connected.map_err(|error| StreamEnd { reason: error.to_string(), needs_operator: false })
    }

    async fn follow(&self, host: &Arc<H>, master: &Upstream, connection: Self::Connection, start: Start) -> StreamEnd {
        let address = self.peer(master).map_or(&master.broker_address, |peer| &peer.address);
        follow_from(host, connection, master.epoch, address, start).await
    }
}

async fn serve<H: Host>(member: &Member, master: &Master<H>, slaves: &mut mpsc::Receiver<Slave>) {
    let mut served = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(()) = served.next() => {}
            slave = slaves.recv(), if served.len() < CONNECTIONS_MAX => {
                let Some((id, connection)) = slave else { return };
                served.push(serve_one(member, master, id, connection));
            }
        }
    }
}

async fn serve_one<H: Host>(member: &Member, master: &Master<H>, id: MemberId, connection: Box<dyn Connection>) {
    let _admission = member.admit(master.term().epoch, id).await;
    let Ok(address) = connection.address() else { return };
    let Ok(connection) = connection.adopt() else { return };

    let end = master.serve(connection, id.into(), address).await;
    // The debug level is enough here, because the slave logs the reason once.
    tracing::debug!(slave = %address, reason = %end, "slave disconnected");
}
