//! Builds a broker's report from RocketMQ's requests, for brokers that lack RaptorMQ's. That takes one query for each
//! topic, and cannot tell why an offset has passed a message.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use raptormq_protocol::body::ConsumerConnection;
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::collections::{CollectTree, DynSort};
use raptormq_protocol::header::QueryMessageRequestHeader;
use raptormq_protocol::heartbeat::{ConsumeType, MessageModel, SubscriptionData};
use raptormq_protocol::message::MessageExt;
use raptormq_protocol::message::properties::name;
use raptormq_protocol::names::{self, RETRY_PREFIX, SCHEDULE_TOPIC, TIMER_TOPIC};
use raptormq_protocol::state::{
    Audience, CopyReport, FindRequest, GroupInfo, Reading, StoredCopy, WAITING_TOPICS, is_searched,
};
use tokio::time::Instant;

use super::search::{Server, classify};
use super::verdict::BrokerCopy;
use super::{ConsumeMode, DeliveryState, Reason};
use crate::admin::{Admin, QueueRange};
use crate::error::{Error, Result};

/// The number of concurrent requests to one broker.
const REQUESTS_AT_ONCE: usize = 16;
/// The most messages that RocketMQ returns for a key (`maxMsgsNumBatch`).
const QUERY_COUNT_MAX: usize = 64;
/// No further topic is queried once this many copies were found, or after this long.
const COPIES_MAX: usize = 1024;
const DURATION_MAX: Duration = Duration::from_secs(15);

/// What to look for in each topic.
struct Lookup<'a> {
    request: &'a FindRequest,
    /// Returns `None` for a message that is not wanted.
    classified: &'a (dyn Fn(&MessageExt) -> Option<StoredCopy> + Sync),
}

impl Admin {
    /// RocketMQ 5.3.3 lists a topic's own name among its groups. That name is kept only if it has offsets in the topic.
    pub(super) async fn real_groups_of_topic(&self, address: &str, topic: &str) -> Result<Vec<String>> {
        let mut groups = self.groups_of_topic(address, topic).await?;
        if groups.iter().any(|group| group == topic)
            && let Ok(stats) = self.consume_stats(address, topic, None).await
            && !stats.offset_table.keys().any(|queue| queue.topic == topic)
        {
            groups.retain(|group| group != topic);
        }
        Ok(groups)
    }

    /// The equivalent of FIND_MESSAGES.
    pub(super) async fn find_by_queries(&self, server: &Server, request: &FindRequest) -> Result<CopyReport> {
        let known: BTreeSet<String> = self.topics().await?.into_iter().collect();
        let mut topics: Vec<String> = request.topics.clone();
        topics.extend(WAITING_TOPICS.map(str::to_owned));
        let others = known.iter().filter(|topic| is_searched(topic) && !WAITING_TOPICS.contains(&topic.as_str()));
        let (of_groups, plain): (Vec<_>, Vec<_>) = others.cloned().partition(|topic| names::is_group_topic(topic));
        topics.extend(plain.into_iter().filter(|_| request.topics.is_empty()).chain(of_groups));
        let mut report = CopyReport::default();
        let classified =
            |message: &MessageExt| Some(classify(message, &known)).filter(|copy| copy.is_in(&request.topics));
        self.query_all(server, &mut report, topics, Lookup { request, classified: &classified }).await?;
        // The marker of a recall has no keys except the unique one.
        let timed = report.copies.iter().filter(|copy| copy.topic == TIMER_TOPIC);
        let ids: BTreeSet<String> =
            timed.filter_map(|copy| copy.property(name::UNIQ_KEY)).map(str::to_owned).collect_tree();
        for key in ids.into_iter().filter(|id| *id != request.key) {
            let by_id = FindRequest { key, topics: Vec::new(), stored_ms: (0, i64::MAX) };
            self.query_all(
                server,
                &mut report,
                vec![TIMER_TOPIC.to_owned()],
                Lookup { request: &by_id, classified: &classified },
            )
            .await?;
        }
        self.add_due_times(server, &mut report).await;
        Ok(report)
    }

    /// The equivalent of QUERY_MESSAGE_STATE.
    pub(super) async fn state_by_queries(
        &self,
        server: &Server,
        seed: &BrokerCopy,
        groups: &BTreeSet<String>,
    ) -> Result<CopyReport> {
        let origin = &seed.copy.origin;
        let mut report = CopyReport::default();
        report.copies.extend((server.name == seed.server.name).then(|| seed.copy.clone()));
        if let Some(id) = seed.copy.property(name::UNIQ_KEY) {
            let mut topics = vec![origin.clone()];
            topics.extend(WAITING_TOPICS.map(str::to_owned));
            for group in groups {
                topics.extend([names::dead_letter_topic(group), names::retry_topic(group)]);
                topics.extend(['_', '+'].map(|separator| format!("{RETRY_PREFIX}{group}{separator}{origin}")));
            }
            let classified = |message: &MessageExt| {
                let copy = StoredCopy::new(message, |group, topic| groups.contains(group) && topic == origin);
                (copy.origin == *origin).then_some(copy)
            };
            let request = FindRequest { key: id.to_owned(), topics: Vec::new(), stored_ms: (0, i64::MAX) };
            self.query_all(server, &mut report, topics, Lookup { request: &request, classified: &classified }).await?;
        }
        self.add_due_times(server, &mut report).await;
        let reads: Vec<_> = groups.iter().map(|group| self.read_group(server, group, origin, &report.copies)).collect();
        let read: Vec<_> = stream::iter(reads).buffered(REQUESTS_AT_ONCE).collect().await;
        for (group, outcome) in groups.iter().zip(read) {
            let (info, readings) = match outcome {
                Err(error) if is_denied(&error) => continue,
                outcome => outcome?,
            };
            report.groups.insert(group.clone(), info);
            for (index, reading) in readings {
                report.copies[index].readings.insert(group.clone(), reading);
            }
        }
        Ok(report)
    }

    /// Adds the copies with the request's key in these topics. Topics that the account may not read are left out.
    async fn query_all(
        &self,
        server: &Server,
        report: &mut CopyReport,
        topics: Vec<String>,
        Lookup { request, classified }: Lookup<'_>,
    ) -> Result<()> {
        let query = |topic: String| async move {
            let (key, (begin_timestamp, end_timestamp)) = (&request.key, request.stored_ms);
            let max_num = QUERY_COUNT_MAX as i32;
            let header = QueryMessageRequestHeader { topic: &topic, key, max_num, begin_timestamp, end_timestamp };
            self.messages_by_key(&server.address, &header, false).await
        };
        let (deadline, mut denials, count) = (Instant::now() + DURATION_MAX, Vec::new(), topics.len());
        let mut responses = stream::iter(topics).map(query).buffer_unordered(REQUESTS_AT_ONCE);
        while let Some(response) = responses.next().await {
            let messages = match response {
                Err(error) if is_denied(&error) => {
                    denials.push(error);
                    continue;
                }
                response => response?,
            };
            report.is_truncated |= messages.len() >= QUERY_COUNT_MAX;
            for copy in messages.iter().filter_map(classified).filter(|copy| copy.has_key(&request.key)) {
                if !report.copies.iter().any(|known| known.log_offset == copy.log_offset) {
                    report.copies.push(copy);
                }
            }
            if report.copies.len() >= COPIES_MAX || Instant::now() >= deadline {
                report.is_truncated = true;
                break;
            }
        }
        // An account that may read nothing at all is probably not accepted by the broker.
        let is_rejected = denials.len() == count;
        denials.pop().filter(|_| is_rejected).map_or(Ok(()), Err)
    }

    /// Adds the due time of the newest delayed copy of each message and group, which its queue entry has in place of a
    /// tags code. It stays unknown if the entry cannot be read.
    async fn add_due_times(&self, server: &Server, report: &mut CopyReport) {
        let mut newest: BTreeMap<(Option<String>, Option<String>), &mut StoredCopy> = BTreeMap::new();
        report.copies.dyn_sort_by_key(|copy| copy.log_offset);
        for copy in report.copies.iter_mut().filter(|copy| copy.topic == SCHEDULE_TOPIC) {
            let key = (copy.property(name::UNIQ_KEY).map(str::to_owned), copy.audience.group().map(str::to_owned));
            newest.insert(key, copy);
        }
        for copy in newest.into_values() {
            let range =
                QueueRange { topic: SCHEDULE_TOPIC, queue_id: copy.queue_id, index: copy.queue_offset, count: 1 };
            let entries = self.queue_entries(&server.address, range, None).await.ok().and_then(|body| body.queue_data);
            copy.due_ms =
                entries.and_then(|entries| Some(entries.first()?.tags_code)).filter(|due_ms| *due_ms >= copy.stored_ms);
        }
    }

    /// How a group consumes, and its readings by the index of the copy.
    async fn read_group(
        &self,
        server: &Server,
        group: &str,
        origin: &str,
        copies: &[StoredCopy],
    ) -> Result<(GroupInfo, Vec<(usize, Reading)>)> {
        let members = match self.consumer_connections(&server.address, group).await {
            Err(error) if error.code() == Some(ResponseCode::CONSUMER_NOT_ONLINE) => ConsumerConnection::default(),
            members => members?,
        };
        // Consumers behind a proxy pop, whatever their heartbeats say.
        let mode = match (members.message_model, members.consume_type) {
            (Some(MessageModel::Broadcasting), _) => Some(ConsumeMode::Broadcast),
            (_, Some(ConsumeType::ConsumePop)) => Some(ConsumeMode::Pop),
            _ => None,
        };
        let info = GroupInfo { mode, is_online: !members.connection_set.is_empty() };
        let mut readings = Vec::new();
        for (index, copy) in copies.iter().enumerate().filter(|(_, copy)| !copy.is_waiting()) {
            let subscription = match &copy.audience {
                Audience::Topic => members.subscription_table.get(origin),
                Audience::Retry(own) if own == group => None,
                Audience::Retry(_) | Audience::DeadLetter(_) => continue,
            };
            let reading = match subscription.filter(|subscription| excludes(subscription, copy)) {
                Some(subscription) => Reading {
                    subscription: Some(subscription.sub_string.clone()),
                    ..Reading::new(DeliveryState::Filtered, Some(Reason::CurrentSubscription))
                },
                None if mode == Some(ConsumeMode::Broadcast) => Reading::unknown(Reason::Broadcast),
                None => self.read_by_offsets(server, group, copy, info).await?,
            };
            readings.push((index, reading));
        }
        Ok((info, readings))
    }

    async fn read_by_offsets(
        &self,
        server: &Server,
        group: &str,
        copy: &StoredCopy,
        info: GroupInfo,
    ) -> Result<Reading> {
        let stats = match self.consume_stats(&server.address, group, Some(&copy.topic)).await {
            Err(error) if error.code() == Some(ResponseCode::SUBSCRIPTION_GROUP_NOT_EXIST) => Default::default(),
            stats => stats?,
        };
        let mut offsets = stats.offset_table.iter();
        let own = offsets.find(|(queue, _)| queue.topic == copy.topic && queue.queue_id == copy.queue_id);
        Ok(match own.map(|(_, offsets)| offsets) {
            Some(offsets) if copy.queue_offset < offsets.consumer_offset => Reading::unknown(Reason::UnsupportedBroker),
            Some(offsets) if copy.queue_offset < offsets.pull_offset && info.is_online => {
                Reading::new(DeliveryState::InFlight, Some(Reason::Uncommitted))
            }
            Some(_) => Reading::new(DeliveryState::Waiting, None),
            // RocketMQ omits the topics that a connected group does not name, such as its pop retry topics.
            None if copy.audience != Audience::Topic => Reading::unknown(Reason::UnsupportedBroker),
            None => Reading::unknown(Reason::NotSubscribed),
        })
    }
}

/// Whether a subscription by tags excludes the message.
fn excludes(subscription: &SubscriptionData, copy: &StoredCopy) -> bool {
    let tags = &subscription.tags_set;
    subscription.is_tag_type()
        && !tags.is_empty()
        && !tags.contains("*")
        && !copy.property(name::TAGS).is_some_and(|tag| tags.contains(tag))
}

/// Whether access control rejected the request. Version 1.0 responds with the text of an exception.
fn is_denied(error: &Error) -> bool {
    error.code() == Some(ResponseCode::NO_PERMISSION)
        || error.remark().is_some_and(|text| text.contains("AclException"))
}
