//! Delivery of due delayed messages by an acting master (`enableRemoteEscape`).
//!
//! An acting master cannot append to its commit log, which is a copy of the master's. So it sends the messages to
//! brokers with other names, and records its progress. The returning master continues from there. Half messages wait for
//! the master, because they cannot be sent. Java: `failover/EscapeBridge.java`.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bytes::Bytes;
use raptormq_protocol::body::PERM_WRITE;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::SendMessageRequestHeaderV2;
use raptormq_protocol::message::properties::{self, Properties, name};
use raptormq_protocol::message::record::{RecordError, RecordView};
use raptormq_protocol::route::{MASTER_ID, TopicRouteData};
use raptormq_remoting::{CallError, Client, Request};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::{Cluster, routes};
use crate::base::last_warning::LastWarning;
use crate::core::Core;
use crate::deferred::schedule::Due;
use crate::metadata::names;
use crate::metadata::topics::QUEUES_MAX;

/// The timeout for the other broker's response. Java: `EscapeBridge.SEND_TIMEOUT`.
const SEND_TIMEOUT: Duration = Duration::from_secs(3);
/// How often to check for due messages.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The pause after a failed send.
const RETRY: Duration = Duration::from_secs(1);
/// The maximum number of messages in flight.
const BATCH: usize = 64;
/// How long a route is cached. Java: `loadBalancePollNameServerInterval`.
const ROUTE_AGE_MAX: Duration = Duration::from_secs(30);
/// The maximum number of cached routes. The cache is cleared when it is full.
const ROUTES_MAX: usize = 4096;

/// Why a due message was not sent to another broker.
#[derive(Debug, thiserror::Error)]
enum EscapeError {
    /// The reader thread had ended before the request.
    #[error(transparent)]
    ReaderGone(#[from] mpsc::SendError<oneshot::Sender<Vec<Due>>>),
    /// The reader thread ended without responding.
    #[error(transparent)]
    ReadAborted(#[from] oneshot::error::RecvError),
    #[error(transparent)]
    InvalidRecord(#[from] RecordError),
    #[error("the message has no REAL_TOPIC property")]
    NoRealTopic,
    #[error("no name server responded")]
    NoNameServer,
    #[error("no other broker has a writable queue for topic {topic}")]
    NoWritableQueue { topic: String },
    #[error(transparent)]
    Unreachable(#[from] CallError),
    #[error("{address}: {code}: {remark}")]
    Rejected { address: String, code: ResponseCode, remark: String },
}

/// A queue of another broker.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Target {
    broker_name: String,
    address: String,
    queue_id: i32,
}

/// The writable queues of a topic.
type Targets = Arc<[Target]>;

/// Cached topic routes, and the round-robin position.
#[derive(Default)]
struct RouteCache {
    known: HashMap<String, (Instant, Targets)>,
    turn: usize,
}

/// Sends due messages while this broker acts as master, until the future is dropped.
pub(crate) async fn run(cluster: Arc<Cluster>, client: Client) {
    if !is_enabled(&cluster.core) {
        return;
    }

    let reader = match start_reader(&cluster) {
        Ok(reader) => reader,
        Err(error) => {
            tracing::error!(%error, "cannot start the escape thread; delayed messages will not be sent to other brokers");
            return;
        }
    };

    let mut route_cache = RouteCache::default();
    let mut warning = LastWarning::default();
    loop {
        if !cluster.core.members.is_acting_master() || cluster.core.role.has_diverged() {
            route_cache.known.clear();
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }

        let pause = match send_due(&cluster, &client, &reader, &mut route_cache).await {
            Ok(0) => POLL_INTERVAL,
            Ok(_) => Duration::ZERO,
            Err(error) => {
                let reason = error.to_string();
                if warning.is_new(&reason) {
                    tracing::warn!(reason, "cannot send a delayed message to another broker; retrying");
                }
                RETRY
            }
        };
        tokio::time::sleep(pause).await;
    }
}

fn is_enabled(core: &Core) -> bool {
    let settings = core.settings();
    settings.broker.enable_slave_acting_master && settings.broker.enable_remote_escape
}

/// The channel for requesting due messages from the reader thread.
type Reader = mpsc::Sender<oneshot::Sender<Vec<Due>>>;

/// Starts the thread that reads due messages, which may wait for the disk. It ends when the [`Reader`] is dropped.
fn start_reader(cluster: &Arc<Cluster>) -> io::Result<Reader> {
    let (reader, wanted) = mpsc::channel::<oneshot::Sender<Vec<Due>>>();
    let cluster = Arc::clone(cluster);
    std::thread::Builder::new().name("broker-escape".to_owned()).spawn(move || {
        while let Ok(response) = wanted.recv() {
            // Sending fails if the broker has stopped in the meantime.
            let _ = response.send(cluster.deferred.schedule.due(&cluster.core));
        }
    })?;
    Ok(reader)
}

/// Sends some of the due messages and returns their number.
async fn send_due(
    cluster: &Arc<Cluster>,
    client: &Client,
    reader: &Reader,
    route_cache: &mut RouteCache,
) -> Result<usize, EscapeError> {
    let (response, due) = oneshot::channel();
    reader.send(response)?;
    let due = due.await?;

    for batch in due.chunks(BATCH) {
        let mut sending = JoinSet::new();
        let mut outcomes: Vec<Result<(), EscapeError>> = batch.iter().map(|_| Ok(())).collect();
        for (position, message) in batch.iter().enumerate() {
            let Some(record) = message.record.clone() else { continue };
            match route_cache.choose_target(cluster, client, &record).await {
                Ok(Some(target)) => {
                    let cluster = Arc::clone(cluster);
                    let client = client.clone();
                    sending.spawn(async move { (position, send(&cluster.core, &client, &record, &target).await) });
                }
                Ok(None) => {}
                Err(error) => outcomes[position] = Err(error),
            }
        }

        for (position, outcome) in sending.join_all().await {
            outcomes[position] = outcome;
        }
        record_progress(cluster, batch, outcomes)?;
    }
    Ok(due.len())
}

/// Advances each level up to its first failed message. Later messages will be sent again. Returns the first error.
fn record_progress(
    cluster: &Cluster,
    batch: &[Due],
    outcomes: Vec<Result<(), EscapeError>>,
) -> Result<(), EscapeError> {
    let mut failed_levels = Vec::new();
    let mut result = Ok(());

    for (message, outcome) in batch.iter().zip(outcomes) {
        if failed_levels.contains(&message.level) {
            continue;
        }
        if outcome.is_ok() {
            cluster.deferred.schedule.sent(message, cluster.core.now_ms());
        } else {
            failed_levels.push(message.level);
            result = result.and(outcome);
        }
    }
    result
}

impl RouteCache {
    /// Chooses the message's destination. Returns `None` if the message must not be delivered.
    async fn choose_target(
        &mut self,
        cluster: &Cluster,
        client: &Client,
        record: &Bytes,
    ) -> Result<Option<Target>, EscapeError> {
        let Ok(view) = RecordView::parse(record) else { return Ok(None) };
        let text = view.properties();
        let Some(topic) = Properties(&text).get(name::REAL_TOPIC) else { return Ok(None) };
        if matches!(topic, names::TRANS_HALF_TOPIC | names::SCHEDULE_TOPIC) {
            return Ok(None);
        }

        let targets = self.targets(cluster, client, topic).await?;
        self.turn = self.turn.wrapping_add(1);
        Ok(Some(targets[self.turn % targets.len()].clone()))
    }

    /// The topic's writable queues at other brokers, from the cache or from a name server. The list is never empty.
    async fn targets(&mut self, cluster: &Cluster, client: &Client, topic: &str) -> Result<Targets, EscapeError> {
        if let Some((fetched_at, targets)) = self.known.get(topic)
            && fetched_at.elapsed() < ROUTE_AGE_MAX
        {
            return Ok(Arc::clone(targets));
        }

        let route = routes::route_of(cluster, client, topic).await;
        let route = route.ok_or(EscapeError::NoNameServer)?.unwrap_or_default();
        let targets = targets_of(&route, &cluster.core.settings().broker.broker_name);
        if targets.is_empty() {
            return Err(EscapeError::NoWritableQueue { topic: topic.to_owned() });
        }

        if self.known.len() >= ROUTES_MAX {
            self.known.clear();
        }
        self.known.insert(topic.to_owned(), (Instant::now(), Arc::clone(&targets)));
        Ok(targets)
    }
}

/// The writable queues of other brokers.
fn targets_of(route: &TopicRouteData, own_name: &str) -> Targets {
    let mut targets = Vec::new();
    for queues in &route.queue_datas {
        if queues.perm & PERM_WRITE == 0 || queues.broker_name == own_name {
            continue;
        }

        let broker = route.broker_datas.iter().find(|broker| broker.broker_name == queues.broker_name);
        let Some(address) = broker.and_then(|broker| broker.broker_addrs.get(&MASTER_ID)) else { continue };
        for queue_id in 0..queues.write_queue_nums.clamp(0, QUEUES_MAX) {
            targets.push(Target { broker_name: queues.broker_name.clone(), address: address.clone(), queue_id });
        }
    }
    targets.into()
}

/// Marks the send of a forwarded message, so that no rate limit rejects it.
pub(crate) const ESCAPED_FIELD: &str = "escaped";

/// Sends a message as its producer would have sent it without a delay.
async fn send(core: &Core, client: &Client, record: &Bytes, target: &Target) -> Result<(), EscapeError> {
    let view = RecordView::parse(record)?;
    let text = view.properties();
    let view_properties = Properties(&text);
    let topic = view_properties.get(name::REAL_TOPIC).ok_or(EscapeError::NoRealTopic)?;
    let own_group = {
        let identity = &core.settings().broker;
        format!("InnerProducerGroup_{}_{}", identity.broker_name, identity.broker_id)
    };

    // The message is already due, and no producer waits for its flush.
    let text = properties::changed(&text, &[(name::DELAY, None), (name::WAIT, Some("false"))]);
    let header = SendMessageRequestHeaderV2 {
        producer_group: view_properties.get(name::PGROUP).filter(|group| !group.is_empty()).unwrap_or(&own_group),
        topic,
        default_topic: names::AUTO_CREATE_TOPIC,
        default_topic_queue_nums: 8,
        queue_id: target.queue_id,
        sys_flag: view.sys_flag,
        born_timestamp: view.born_timestamp_ms,
        flag: view.flag,
        properties: Some(&text),
        reconsume_times: Some(view.reconsume_times),
        unit_mode: Some(false),
        batch: Some(false),
        ..SendMessageRequestHeaderV2::default()
    };

    let body = Bytes::copy_from_slice(view.body);
    // The signature is bound to the broker that the request names.
    let request = Request::new(RequestCode::SEND_MESSAGE_V2)
        .header(&header)
        .field(ESCAPED_FIELD, "true")
        .field("bname", &target.broker_name)
        .body(body);

    let response = client.call(&target.address, request, SEND_TIMEOUT).await?;
    match response.code {
        // The message is stored in all of these cases.
        ResponseCode::SUCCESS
        | ResponseCode::FLUSH_DISK_TIMEOUT
        | ResponseCode::FLUSH_SLAVE_TIMEOUT
        | ResponseCode::SLAVE_NOT_AVAILABLE => Ok(()),
        code => Err(EscapeError::Rejected {
            address: target.address.clone(),
            code,
            remark: response.remark.unwrap_or_default(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use raptormq_protocol::route::{BrokerData, QueueData};

    use super::*;

    #[test]
    fn messages_go_to_writable_queues_of_masters_of_other_names() {
        let broker = |broker_name: &str, ids: &[i64]| BrokerData {
            broker_name: broker_name.to_owned(),
            broker_addrs: ids.iter().map(|id| (*id, format!("{broker_name}:{id}"))).collect(),
            ..BrokerData::default()
        };
        let queues = |broker_name: &str, perm, write_queue_nums| QueueData {
            broker_name: broker_name.to_owned(),
            perm,
            write_queue_nums,
            ..QueueData::default()
        };
        let route = TopicRouteData {
            broker_datas: vec![broker("own", &[0]), broker("b", &[0, 1]), broker("alone", &[1]), broker("r", &[0])],
            queue_datas: vec![queues("own", 6, 4), queues("b", 6, 2), queues("alone", 6, 3), queues("r", 4, 3)],
            ..TopicRouteData::default()
        };
        let target = |queue_id| Target { broker_name: "b".into(), address: "b:0".into(), queue_id };
        assert_eq!(*targets_of(&route, "own"), [target(0), target(1)]);
    }
}
