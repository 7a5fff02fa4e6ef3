//! Whenever a broker is killed, it keeps each acknowledged message exactly once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::{SendMessageRequestHeaderV2, SendMessageResponseHeader};
use raptormq_remoting::Request;
use raptormq_testkit::peer::send_header;
use raptormq_testkit::{Peer, TIMEOUT, free_broker_port};
use tokio::sync::Notify;

use super::{BROKER, start_on};

pub(crate) const TOPIC: &str = "Survivors";
const QUEUES: i32 = 4;
const CONNECTIONS: usize = 4;
/// Sends in flight on each connection.
const DEPTH: usize = 8;
/// Legitimate response codes when the machine or its disk stalls.
const TOO_SLOW: [ResponseCode; 3] =
    [ResponseCode::SYSTEM_BUSY, ResponseCode::FLUSH_DISK_TIMEOUT, ResponseCode::FLUSH_SLAVE_TIMEOUT];

/// The queue and offset of each message, by body.
pub(crate) type Positions = BTreeMap<String, (i32, i64)>;

/// Counts acknowledgements, and signals when there are enough.
pub(crate) struct Goal {
    left: AtomicUsize,
    reached: Notify,
}

impl Goal {
    pub(crate) fn new(count: usize) -> Goal {
        Goal { left: AtomicUsize::new(count), reached: Notify::new() }
    }

    pub(crate) async fn reached(&self) {
        tokio::time::timeout(TIMEOUT, self.reached.notified()).await.expect("the broker acknowledges");
    }
}

/// Sends until the broker dies, and returns the positions of the acknowledged messages.
pub(crate) async fn send_until_lost(peer: Arc<Peer>, name: String, goal: Arc<Goal>) -> Positions {
    let mut acknowledged = Positions::new();
    for number in 0.. {
        // Some are longer than a page, so that records are torn, too.
        let padding = "x".repeat(number * 37 % 9_000);
        let body = format!("{name}-{number}-{padding}");
        let queue_id = number as i32 % QUEUES;
        let header = SendMessageRequestHeaderV2 { queue_id, ..send_header("producers", TOPIC) };
        let request = Request::new(RequestCode::SEND_MESSAGE_V2).header(&header).body(body.clone());
        let Ok(response) = peer.try_call(request).await else { break };
        if TOO_SLOW.contains(&response.code) {
            println!("{name}-{number} is not acknowledged: {:?}", response.code);
            continue;
        }
        assert!(response.is_success(), "{:?} {:?}", response.code, response.remark);
        let header: SendMessageResponseHeader<'_> = response.header().unwrap();
        acknowledged.insert(body, (header.queue_id, header.queue_offset));
        if goal.left.fetch_sub(1, Ordering::Relaxed) == 1 {
            goal.reached.notify_one();
        }
    }
    acknowledged
}

/// Reads all messages. Fails on a gap in the offsets or a duplicate.
pub(crate) async fn everything(peer: &Peer) -> Positions {
    let mut positions = Positions::new();
    for queue_id in 0..QUEUES {
        let end = peer.max_offset(TOPIC, queue_id).await;
        let mut next = 0;
        while next < end {
            let pulled = peer.pull(TOPIC, queue_id, next).await;
            assert_eq!(pulled.code, ResponseCode::SUCCESS, "queue {queue_id} from {next}, which has {end}");
            for (message, text) in pulled.messages.iter().zip(pulled.texts()) {
                assert_eq!(message.queue_offset, next, "queue {queue_id}");
                let position = (queue_id, next);
                let twice = positions.insert(text, position);
                assert_eq!(twice, None, "the message at {position:?} is stored twice");
                next += 1;
            }
            assert_eq!(pulled.header.next_begin_offset, next);
        }
    }
    positions
}

#[tokio::test]
async fn acknowledged_messages_survive_sigkill() {
    let home = tempfile::tempdir().unwrap();
    let port = free_broker_port();
    let address = format!("127.0.0.1:{port}");
    // The files are small, so that some kills happen at a file boundary.
    let flushing = BROKER.replace("8388608", "1048576");
    let more = format!("{flushing}flushDiskType=ASYNC_FLUSH\n");
    let mut acknowledged = Positions::new();
    let mut found = Positions::new();
    // For each run of the broker: the acknowledgements before it is killed, and its settings.
    let lives = [(500, &more), (1, &more), (1500, &more), (200, &flushing), (777, &more)];
    for (life, (count, settings)) in lives.into_iter().enumerate() {
        let broker = start_on(home.path(), "broker", port, settings);
        if life > 0 {
            found = everything(&Peer::new(address.clone())).await;
            let lost: Vec<_> =
                acknowledged.iter().filter(|(body, position)| found.get(*body) != Some(position)).collect();
            assert!(lost.is_empty(), "life {life}: {} lost or elsewhere, among them {:?}", lost.len(), lost.first());
            // Messages that were in the queues must stay, even if they were never acknowledged.
            acknowledged.clone_from(&found);
        }
        let goal = Arc::new(Goal::new(count));
        let mut senders = tokio::task::JoinSet::new();
        for connection in 0..CONNECTIONS {
            let peer = Arc::new(Peer::new(address.clone()));
            for slot in 0..DEPTH {
                let name = format!("{life}-{connection}-{slot}");
                senders.spawn(send_until_lost(Arc::clone(&peer), name, Arc::clone(&goal)));
            }
        }
        goal.reached().await;
        broker.stop("KILL");
        while let Some(sent) = senders.join_next().await {
            acknowledged.extend(sent.unwrap());
        }
    }
    let broker = start_on(home.path(), "broker", port, &more);
    let last = everything(&Peer::new(address.clone())).await;
    assert!(acknowledged.iter().all(|(body, position)| last.get(body) == Some(position)));
    assert!(last.len() > 2_900 && found.len() < last.len(), "{} messages", last.len());
    // A clean shutdown changes nothing.
    assert_eq!(broker.stop("TERM").status, Some(0));
    let broker = start_on(home.path(), "broker", port, &more);
    assert_eq!(everything(&Peer::new(address)).await, last);
    assert_eq!(broker.stop("TERM").status, Some(0));
}
