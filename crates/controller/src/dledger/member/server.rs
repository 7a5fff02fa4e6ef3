//! The peer port.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Weak};

use futures_util::StreamExt as _;
use futures_util::future::{AbortHandle, abortable};
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::calls::{Call, DIAL_TIMEOUT, IDLE_MAX};
use super::{Node, heartbeats, join};
use crate::dledger::peer::hello::{self, Purpose, Rejection};
use crate::dledger::peer::{read_frame, write_frame};
use crate::{Connection, Listener, MemberId, Passwords};

/// A connection without a hello is closed once this many newer ones have arrived, so idle connections cannot lock out
/// members.
const UNAUTHENTICATED_MAX: usize = 128;
/// The limit on served connections, per member of the group. A member needs about four.
const CONNECTIONS_MAX: usize = 64;

struct Inbound {
    id: MemberId,
    purpose: Purpose,
    connection: Box<dyn Connection>,
    /// Lives as long as the connection is served.
    presence: Arc<()>,
}

/// For each member, the latest connection for heartbeats on which it has proved its credentials.
type Proven = Mutex<BTreeMap<MemberId, Weak<()>>>;

pub(super) async fn run(node: &Node, mut listener: Box<dyn Listener>) {
    let proven = Proven::default();
    let mut greeting = FuturesUnordered::new();
    let mut serving = FuturesUnordered::new();
    let mut latest = VecDeque::<AbortHandle>::new();

    loop {
        tokio::select! {
            biased;
            // The connecting side sees the connection close, and handles that.
            Some(_) = serving.next() => {}
            Some(greeted) = greeting.next() => {
                if let Ok(Some(inbound)) = greeted && serving.len() < CONNECTIONS_MAX * node.group().peers.len() {
                    serving.push(serve(node, inbound));
                }
            }
            connection = listener.accept() => {
                if !connection.address().is_ok_and(|peer| node.host.admits(peer.ip())) {
                    continue;
                }

                let (greeted, handle) = abortable(greet(node, &proven, connection));
                greeting.push(greeted);
                latest.push_back(handle);
                if latest.len() > UNAUTHENTICATED_MAX && let Some(oldest) = latest.pop_front() {
                    oldest.abort();
                }
            }
        }
    }
}

async fn greet(node: &Node, proven: &Proven, mut connection: Box<dyn Connection>) -> Option<Inbound> {
    let ip = connection.address().ok()?.ip().to_canonical();
    let shared = &node.shared;
    let greeting = async move {
        if let Some(tls) = shared.tls.get() {
            connection = tls.accept(connection.into_socket()?).await.map_err(Rejection::from_tls_error)?;
        }
        let passwords = shared.passwords.get().map(|passwords| &**passwords);
        let log_file_bytes = shared.log_file_bytes.get().copied();
        let hello = hello::exchange(&shared.options, passwords, log_file_bytes, &mut connection, None).await?;

        let needs_proof = shared.options.secret.is_empty() && passwords.is_some_and(Passwords::are_required);
        if needs_proof && !hello.has_proof && !may_lack_proof(node, proven, hello.id, ip).await {
            return Err(Rejection::Unproven);
        }
        Ok((hello, connection))
    };

    match timeout(DIAL_TIMEOUT, greeting).await.ok()? {
        Ok((hello, connection)) => {
            check_broker_name(node, hello.id, &hello.broker_name);
            let (_, purpose) = hello.wants?;
            let presence = Arc::new(());
            if hello.has_proof && purpose == Purpose::Heartbeats {
                proven.lock().insert(hello.id, Arc::downgrade(&presence));
            }
            Some(Inbound { id: hello.id, purpose, connection, presence })
        }
        // Health checks connect and close.
        Err(Rejection::Io(_) | Rejection::Foreign) => None,
        Err(rejection) => {
            heartbeats::reject(node, &format!("the broker connecting from {ip}"), &rejection);
            None
        }
    }
}

/// A member of an earlier release, or with an outdated password, is known only by the addresses in `dLegerPeers`. Nobody
/// can use that to pose as a member that is connected and has proved its credentials.
async fn may_lack_proof(node: &Node, proven: &Proven, member: MemberId, ip: IpAddr) -> bool {
    if proven.lock().get(&member).is_some_and(|presence| presence.strong_count() > 0) {
        return false;
    }

    let Some(peer) = node.group().peer(member) else { return false };
    let addresses = (node.shared.options.resolve)(peer.address.clone()).await.unwrap_or_default();
    // Connections to any loopback address come from the first one.
    let is_same = |listed: IpAddr| listed == ip || (listed.is_loopback() && ip.is_loopback());
    addresses.iter().any(|address| is_same(address.ip().to_canonical()))
}

/// Warns if another member has a different `brokerName`.
fn check_broker_name(node: &Node, member: MemberId, broker_name: &str) {
    let ours = &node.shared.options.broker_name;
    if broker_name == ours {
        return;
    }

    let theirs = hello::escaped(broker_name);
    node.warn(format!(
        "{} has brokerName={theirs}, but this broker has brokerName={ours}; clients find queues and offsets by that \
         name, so they see another broker after each switch. Set the same value on all members",
        node.group().name_of(member)
    ));
}

async fn serve(node: &Node, inbound: Inbound) -> io::Result<()> {
    let Inbound { id, purpose, mut connection, presence: _presence } = inbound;
    match purpose {
        Purpose::Heartbeats => heartbeats::send(node, connection).await,
        Purpose::Log => {
            node.host.accept(id, connection);
            Ok(())
        }
        Purpose::Calls => loop {
            let frame = timeout(2 * IDLE_MAX, read_frame(&mut connection)).await??;
            let call = serde_json::from_slice(&frame)?;

            let response = tokio::select! {
                biased;
                response = respond(node, id, call) => response?,
                // The caller has given up.
                _ = read_frame(&mut connection) => return Ok(()),
            };
            timeout(IDLE_MAX, write_frame(&mut connection, &response)).await??;
        },
    }
}

async fn respond(node: &Node, from: MemberId, call: Call) -> io::Result<Vec<u8>> {
    match (call, node.consensus.get()) {
        (Call::Join, _) => Ok(serde_json::to_vec(&join::respond(node, from).await)?),
        (_, None) => Err(io::Error::other("this member has not joined yet")),
        (Call::Look, _) => Ok(serde_json::to_vec(&node.ballot())?),
        (Call::Fence(epoch), _) => Ok(serde_json::to_vec(&node.fence(epoch).await)?),
        (Call::Raft(call), Some(consensus)) => consensus.respond(*call).await,
    }
}
