//! Finds the queue to which a tool must send a key of a compacted topic. Applications hash keys in different ways, so
//! only the stored messages show where a key belongs.

use std::time::Duration;

use futures_util::future::select_ok;
use futures_util::{FutureExt, StreamExt, stream};
use raptormq_protocol::attributes::is_compacted;
use raptormq_protocol::body::MessageQueue;
use raptormq_protocol::hash::{java_hash, jump_hash};
use raptormq_protocol::header::QueryMessageRequestHeader;
use raptormq_protocol::key_placement::{KEY_WAIT, OutagePhase};
use raptormq_protocol::message::MessageExt;
use raptormq_protocol::message::properties::name;
use raptormq_protocol::route::TopicRouteData;
use tokio::time::Instant;

use super::{Admin, PullFrom, PullResult, PullStatus, any_member};
use crate::error::{Error, ErrorKind, Result};
use crate::join::join_all;
use crate::message::Message;
use crate::names::TOOLS_GROUP;
use crate::route::{MASTER_ID, Route};

/// How long the queues are read in search of a key that the index does not have.
const SCAN_TIMEOUT: Duration = Duration::from_secs(20);
/// How many queues are read at once.
const SCANS_MAX: usize = 16;
/// The number of messages that one query or pull requests.
const MESSAGES_MAX: i32 = 256;
/// The pause between searches while a broker group waits for a master.
const ELECTION_PAUSE: Duration = Duration::from_millis(500);

/// The result of [`Admin::key_queue`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct KeyQueue {
    /// The queue.
    pub queue: MessageQueue,
    /// The address of its master.
    pub address: String,
    /// Whether a message with the key was found there.
    pub has_key: bool,
}

impl Admin {
    /// The queue of a compacted topic that has the message's key, or else the one to which the proxy sends
    /// `message_group`, which defaults to the key. `None` if the message has no key, or the topic is not known to be
    /// compacted. Fails if that queue is unavailable, or if a queue that is down may have the key. If a broker
    /// group has only just lost its master, the search is first repeated for as long as keys wait.
    ///
    /// An account that may not read the queues can search only the index. If that fails, a message group yields `None`,
    /// so that the caller places it as it does for an account that cannot tell that the topic is compacted.
    #[doc(hidden)]
    pub async fn key_queue(&self, message: &Message, message_group: Option<&str>) -> Result<Option<KeyQueue>> {
        let Some(key) = message.get(name::KEYS) else { return Ok(None) };
        let topic = &*self.client.with_namespace(message.topic());
        let deadline = Instant::now() + KEY_WAIT;

        loop {
            let Some(report) = self.client.name_servers().route_report(self.client.remoting(), topic).await? else {
                return Ok(None);
            };
            let result = self.key_queue_in(&report.data, topic, key, message_group).await;

            let lacks_master = result.as_ref().is_err_and(|error| error.kind() == ErrorKind::NoRoute);
            let keys_wait = report.outages.iter().any(|outage| outage.phase() == OutagePhase::Waiting);
            if !lacks_master || !keys_wait || Instant::now() >= deadline {
                return result;
            }
            tokio::time::sleep(ELECTION_PAUSE).await;
        }
    }

    async fn key_queue_in(
        &self,
        data: &TopicRouteData,
        topic: &str,
        key: &str,
        message_group: Option<&str>,
    ) -> Result<Option<KeyQueue>> {
        let route = Route::of_keys(topic, data);
        let queues = route.key_queues(topic);
        if queues.is_empty() || !self.is_compacted(topic, data).await? {
            return Ok(None);
        }
        let found = if queues.len() == 1 { Ok(None) } else { self.find_key(data, &route, &queues, key).await };
        let found = match found {
            Err(error) if error.kind() == ErrorKind::NotPermitted && message_group.is_some() => return Ok(None),
            Err(error) if error.kind() == ErrorKind::NotPermitted => None,
            found => found.map_err(|error| {
                error.during(format_args!(
                    "cannot determine which queue of the compacted topic {topic} has the key {key}"
                ))
            })?,
        };
        let hashed = &queues[jump_hash(java_hash(message_group.unwrap_or(key)), queues.len())];
        let to = route.publish_queue_of_key(found.as_ref().unwrap_or(hashed))?;
        let queue = self.client.queue_without_namespace(&to.queue);
        Ok(Some(KeyQueue { queue, address: to.address.clone(), has_key: found.is_some() }))
    }

    /// According to the first broker that responds.
    async fn is_compacted(&self, topic: &str, data: &TopicRouteData) -> Result<bool> {
        let addresses = data.broker_datas.iter().filter_map(any_member);
        let queries: Vec<_> = addresses.map(|address| self.optional_topic_config(address, topic).boxed()).collect();
        if queries.is_empty() {
            return Ok(false);
        }
        let (config, _) = select_ok(queries).await?;
        Ok(config.is_some_and(|config| is_compacted(&config)))
    }

    /// The index covers only the commit log, so an older key takes a scan.
    async fn find_key(
        &self,
        data: &TopicRouteData,
        route: &Route,
        queues: &[MessageQueue],
        key: &str,
    ) -> Result<Option<MessageQueue>> {
        if let Some((queue, message)) = self.look_up_key(data, &queues[0].topic, key).await
            && queues.contains(&queue)
        {
            // The index also has the messages of a deleted topic of this name.
            match self.read_queue(route, &queue, message.queue_offset, 1).await {
                Ok(pulled) if !pulled.messages.iter().any(|message| has_key(message, key)) => {}
                _ => return Ok(Some(queue)),
            }
        }
        let scans: Vec<_> = queues.iter().map(|queue| self.scan_for_key(route, queue, key).boxed()).collect();
        let scan_all = async {
            let (mut scans, mut result) = (stream::iter(scans).buffer_unordered(SCANS_MAX), Ok(None));
            while let Some(scanned) = scans.next().await {
                match scanned {
                    Ok(Some(queue)) => return Ok(Some(queue)),
                    Ok(None) => {}
                    // A broker that is down outweighs one that denies access.
                    Err(error) if result.is_ok() || error.kind() != ErrorKind::NotPermitted => result = Err(error),
                    Err(_) => {}
                }
            }
            result
        };
        tokio::time::timeout(SCAN_TIMEOUT, scan_all).await.unwrap_or_else(|_| {
            let text = format!("the topic cannot be read within {} s", SCAN_TIMEOUT.as_secs());
            Err(Error::new(ErrorKind::Timeout, text).with_advice("name the queue with mqadmin sendMessage -b and -i"))
        })
    }

    /// The newest indexed message with the key, and its queue.
    async fn look_up_key(&self, data: &TopicRouteData, topic: &str, key: &str) -> Option<(MessageQueue, MessageExt)> {
        let word = key.split_whitespace().next()?;
        let query = QueryMessageRequestHeader {
            topic,
            key: word,
            max_num: MESSAGES_MAX,
            begin_timestamp: 0,
            end_timestamp: i64::MAX,
        };
        let brokers: Vec<_> =
            data.broker_datas.iter().filter_map(|it| Some((&it.broker_name, any_member(it)?))).collect();
        let queries: Vec<_> = brokers.iter().map(|(_, address)| self.messages_by_key(address, &query, false)).collect();
        let mut hits = Vec::new();
        for ((broker, _), messages) in brokers.iter().zip(join_all(queries).await) {
            let matching = messages.into_iter().flatten().filter(|it| it.topic == topic && has_key(it, key));
            hits.extend(matching.map(|message| (*broker, message)));
        }
        let (broker, message) = hits.into_iter().max_by_key(|(_, it)| (it.store_timestamp_ms, it.queue_offset))?;
        Some((
            MessageQueue { topic: topic.to_owned(), broker_name: broker.clone(), queue_id: message.queue_id },
            message,
        ))
    }

    async fn read_queue(
        &self,
        route: &Route,
        queue: &MessageQueue,
        offset: i64,
        messages_max: i32,
    ) -> Result<PullResult> {
        let down = || Error::new(ErrorKind::NoRoute, format!("{} is down", queue.broker_name)).with_advice("start it");
        let (_, address) = route.member_for(queue, MASTER_ID).ok_or_else(down)?;
        self.pull(address, PullFrom { queue, group: TOOLS_GROUP, expression: "*", offset, messages_max }).await
    }

    /// Returns the queue if it has the key.
    async fn scan_for_key(&self, route: &Route, queue: &MessageQueue, key: &str) -> Result<Option<MessageQueue>> {
        let mut offset = 0;
        loop {
            let pulled = self.read_queue(route, queue, offset, MESSAGES_MAX).await?;
            if pulled.messages.iter().any(|message| has_key(message, key)) {
                return Ok(Some(queue.clone()));
            }
            if pulled.status == PullStatus::NoNewMessage || pulled.next_offset >= pulled.max_offset {
                return Ok(None);
            }
            offset = pulled.next_offset;
        }
    }
}

/// The key of a compacted topic is the whole text of a message's keys.
fn has_key(message: &MessageExt, key: &str) -> bool {
    message.property(name::KEYS) == Some(key)
}
