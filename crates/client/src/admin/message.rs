//! Looking up messages by id, key and offset, and sending to a specific queue.

use bytes::Bytes;
use raptormq_protocol::body::{MessageQueue, QueryConsumeQueueResponseBody};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::{
    GetMinOffsetRequestHeader, IndexTypeHeader, OffsetResponseHeader, PullMessageRequestHeader,
    PullMessageResponseHeader, QueryConsumeQueueRequestHeader, QueryMessageRequestHeader, ViewMessageRequestHeader,
};
use raptormq_protocol::heartbeat::EXPRESSION_TAG;
use raptormq_protocol::message::MessageExt;
use raptormq_protocol::message::properties::name;
use raptormq_protocol::{inner_batch, pull_flag};
use raptormq_remoting::Request;

use super::{Admin, about_queue, read_header};
use crate::clock;
use crate::consumer::calls::{self, BODY_BYTES_MAX};
use crate::error::{Error, ErrorKind, Result};
use crate::message::Message;
use crate::name_server::read_body;
use crate::producer::{DEFAULT_TOPIC_QUEUES, Outgoing, ProducerSettings, SendReceipt};
use crate::route::Route;

/// The maximum number of bytes per pull (Java: `DefaultMQPullConsumer`, no limit).
const PULL_BYTES_MAX: i32 = i32::MAX;
/// Field that marks a query as one by unique key.
const UNIQUE_KEY_MARK: &str = "_UNIQUE_KEY_QUERY";
/// Field with the index entry after which a query continues. Only RocketMQ's RocksDB index uses it.
const LAST_KEY: &str = "lastKey";

/// What the key of a query is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum IndexType {
    /// One of a message's keys.
    Key,
    /// The id that the producer assigned.
    UniqueKey,
    /// A message's tag.
    Tag,
}

impl IndexType {
    pub(super) fn of_key(unique: bool) -> IndexType {
        if unique { IndexType::UniqueKey } else { IndexType::Key }
    }
}

/// The result of [`Admin::pull`].
#[derive(Clone, Debug)]
pub struct PullResult {
    /// The status of the pull.
    pub status: PullStatus,
    /// The messages. Empty unless the status is [`PullStatus::Found`].
    pub messages: Vec<MessageExt>,
    /// The offset for the next pull.
    pub next_offset: i64,
    /// The first offset of the queue.
    pub min_offset: i64,
    /// The offset after the last message of the queue.
    pub max_offset: i64,
}

/// The parameters of [`Admin::pull`].
#[derive(Clone, Copy, Debug)]
pub struct PullFrom<'a> {
    /// The queue.
    pub queue: &'a MessageQueue,
    /// The group to pull as; nothing is committed for it.
    pub group: &'a str,
    /// The tag filter, or `*` for all messages.
    pub expression: &'a str,
    /// The offset to start at.
    pub offset: i64,
    /// The maximum number of messages.
    pub messages_max: i32,
}

/// The status of a pull. Java: `client/consumer/PullStatus.java`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PullStatus {
    /// Messages were found.
    Found,
    /// There are no messages at or after the offset.
    NoNewMessage,
    /// There are messages, but none matched the filter.
    NoMatchedMessage,
    /// The offset is not within the queue.
    OffsetIllegal,
}

impl PullStatus {
    /// Java's name.
    pub fn name(self) -> &'static str {
        match self {
            PullStatus::Found => "FOUND",
            PullStatus::NoNewMessage => "NO_NEW_MSG",
            PullStatus::NoMatchedMessage => "NO_MATCHED_MSG",
            PullStatus::OffsetIllegal => "OFFSET_ILLEGAL",
        }
    }
}

/// A range of consume queue entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueRange<'a> {
    /// The topic.
    pub topic: &'a str,
    /// The queue on the broker.
    pub queue_id: i32,
    /// The index of the first entry.
    pub index: i64,
    /// The number of entries.
    pub count: i32,
}

impl Admin {
    /// The message at an offset of a broker's commit log. A batch in a `BatchCQ` topic is returned as it is stored.
    #[doc(alias = "viewMessage")]
    pub async fn message_at(&self, address: &str, topic: &str, log_offset: i64) -> Result<MessageExt> {
        let header = ViewMessageRequestHeader { topic: Some(topic), offset: log_offset };
        let response = self.call(address, Request::new(RequestCode::VIEW_MESSAGE_BY_ID).header(&header)).await?;
        decode(&response.body, address)?
            .into_iter()
            .next()
            .ok_or_else(|| Error::protocol(format!("{address} returned no message at offset {log_offset}")))
    }

    /// Queries a broker for messages with a key. If `unique` is set, the key is the producer-assigned message id.
    /// Returns an empty list if there are none.
    #[doc(alias = "queryMessage")]
    pub async fn messages_by_key(
        &self,
        address: &str,
        query: &QueryMessageRequestHeader<'_>,
        unique: bool,
    ) -> Result<Vec<MessageExt>> {
        self.indexed_messages(address, query, IndexType::of_key(unique), None).await.map(|(messages, _)| messages)
    }

    /// Also returns why the result is incomplete, if the broker could not search all of its tiered storage.
    pub(super) async fn indexed_messages(
        &self,
        address: &str,
        query: &QueryMessageRequestHeader<'_>,
        index: IndexType,
        last_key: Option<&str>,
    ) -> Result<(Vec<MessageExt>, Option<Error>)> {
        // Brokers infer the other two types from the mark.
        let index_type = IndexTypeHeader { index_type: (index == IndexType::Tag).then_some("T") };
        let mut request = Request::new(RequestCode::QUERY_MESSAGE).header(&(query.clone(), index_type));
        if let Some(last_key) = last_key {
            request = request.field(LAST_KEY, last_key);
        }
        let unique = index == IndexType::UniqueKey;
        let marked = request.clone().field(UNIQUE_KEY_MARK, if unique { "true" } else { "false" });
        let response = match self.call(address, marked).await {
            // RocketMQ versions disagree on whether this field is signed. It only affects the maximum number of
            // results.
            Err(error) if error.code() == Some(ResponseCode::NO_PERMISSION) => self.call(address, request).await,
            response => response,
        };
        match response {
            Ok(response) => {
                let remark = response.remark.as_deref().filter(|remark| remark.starts_with("the result is incomplete"));
                let error =
                    remark.map(|remark| Error::from_response(ResponseCode::SYSTEM_BUSY.0, Some(remark), address));
                Ok((decode(&response.body, address)?, error))
            }
            Err(error) if error.code() == Some(ResponseCode::QUERY_NOT_FOUND) => Ok((Vec::new(), None)),
            Err(error) => Err(error),
        }
    }

    /// The entries of a consume queue, optionally with the result of a group's filter for each.
    #[doc(alias = "queryConsumeQueue")]
    pub async fn queue_entries(
        &self,
        address: &str,
        range: QueueRange<'_>,
        consumer_group: Option<&str>,
    ) -> Result<QueryConsumeQueueResponseBody> {
        let header = QueryConsumeQueueRequestHeader {
            topic: Some(range.topic),
            queue_id: Some(range.queue_id),
            index: Some(range.index),
            count: Some(range.count),
            consumer_group,
        };
        let request = Request::new(RequestCode::QUERY_CONSUME_QUEUE).header(&header);
        let response = self.call(address, request).await?;
        match response.remark.as_deref().filter(|_| response.body.is_empty()) {
            // The index is out of range, or the queue does not exist.
            Some(remark) => Err(Error::new(ErrorKind::InvalidArgument, format!("{address}: {remark}"))),
            None => read_body(&response, address, "consume queue entries"),
        }
    }

    /// Pulls messages of a queue, without waiting for new ones and without committing anything.
    pub async fn pull(&self, address: &str, from: PullFrom<'_>) -> Result<PullResult> {
        let PullFrom { queue, group, expression, offset, messages_max } = from;
        let header = PullMessageRequestHeader {
            consumer_group: group,
            topic: &queue.topic,
            queue_id: queue.queue_id,
            queue_offset: offset,
            max_msg_nums: messages_max,
            // Without the flag `SUSPEND`, the broker responds immediately.
            sys_flag: pull_flag::SUBSCRIPTION,
            commit_offset: 0,
            suspend_timeout_millis: 0,
            subscription: Some(expression),
            sub_version: clock::now_ms(),
            expression_type: Some(EXPRESSION_TAG),
            max_msg_bytes: Some(PULL_BYTES_MAX),
            ..PullMessageRequestHeader::default()
        };
        let request = about_queue(Request::new(RequestCode::PULL_MESSAGE).header(&header), queue);
        let mut response = self.client.remoting().call(address, request.clone(), self.timeout).await?;
        if calls::is_unserved(&response, offset) {
            // The caller has chosen this broker. A slave responds to the repeated pull with its error.
            response = self.client.remoting().call(address, request, self.timeout).await?;
        }
        let status = match response.code {
            ResponseCode::SUCCESS => PullStatus::Found,
            ResponseCode::PULL_NOT_FOUND => PullStatus::NoNewMessage,
            ResponseCode::PULL_RETRY_IMMEDIATELY => PullStatus::NoMatchedMessage,
            ResponseCode::PULL_OFFSET_MOVED => PullStatus::OffsetIllegal,
            code => return Err(Error::from_response(code.0, response.remark.as_deref(), address)),
        };
        let header: PullMessageResponseHeader = read_header(&response, address)?;
        let messages = if status == PullStatus::Found { decode(&response.body, address)? } else { Vec::new() };
        let mut messages = Vec::from_iter(messages.into_iter().flat_map(inner_batch::messages));
        calls::make_logical(&mut messages, queue, &header);
        calls::drop_earlier(&mut messages, queue, offset);
        let mut next_offset = header.next_begin_offset;
        // An inner batch is returned whole, whatever the limit.
        let count_max = messages_max.max(1) as usize;
        if let Some(surplus) = messages.get(count_max).filter(|message| message.topic == queue.topic) {
            next_offset = surplus.queue_offset;
            messages.truncate(count_max);
        }
        for message in &mut messages {
            message.broker_name.clone_from(&queue.broker_name);
            message.set_property(name::MIN_OFFSET, header.min_offset.to_string());
            message.set_property(name::MAX_OFFSET, header.max_offset.to_string());
        }
        Ok(PullResult { status, messages, next_offset, min_offset: header.min_offset, max_offset: header.max_offset })
    }

    /// The first offset of a queue.
    pub async fn min_offset(&self, address: &str, queue: &MessageQueue) -> Result<i64> {
        let header = GetMinOffsetRequestHeader { topic: &queue.topic, queue_id: queue.queue_id };
        self.offset(address, queue, Request::new(RequestCode::GET_MIN_OFFSET).header(&header)).await
    }

    async fn offset(&self, address: &str, queue: &MessageQueue, request: Request) -> Result<i64> {
        let response = self.call(address, about_queue(request, queue)).await?;
        Ok(read_header::<OffsetResponseHeader>(&response, address)?.offset)
    }

    /// The offset after a queue's last message.
    pub async fn max_offset(&self, address: &str, queue: &MessageQueue) -> Result<i64> {
        self.offset(address, queue, calls::max_offset_request(queue)).await
    }

    /// The offset of the first message stored at or after a time, in milliseconds since the Unix epoch.
    #[doc(alias = "searchOffset")]
    pub async fn offset_by_time(&self, address: &str, queue: &MessageQueue, time_ms: i64) -> Result<i64> {
        self.offset(address, queue, calls::search_request(queue, time_ms)).await
    }

    /// A topic's writable queues, each with its broker's address. For a topic that the first send would create, these
    /// are the queues that it would get.
    pub async fn publish_queues(&self, topic: &str) -> Result<Vec<(MessageQueue, String)>> {
        let route = self.client.publish_route(topic, DEFAULT_TOPIC_QUEUES).await?;
        Ok(route.publish.iter().map(|to| (to.queue.clone(), to.address.clone())).collect())
    }

    /// Sends a message to a queue.
    pub async fn send_to(
        &self,
        address: &str,
        queue: &MessageQueue,
        group: &str,
        message: &Message,
    ) -> Result<SendReceipt> {
        let settings = ProducerSettings::of_group(group);
        let outgoing = Outgoing::single(&self.client, &settings, message.clone())?;
        let request = outgoing.request(&settings, queue);
        let response = self.client.remoting().call(address, request, self.timeout).await?;
        SendReceipt::of(&response, &outgoing.message_id, queue, address)
    }

    /// A topic's readable queues, each with its broker's address (the master's if there is one).
    #[doc(alias = "fetchSubscribeMessageQueues")]
    pub async fn subscribe_queues(&self, topic: &str) -> Result<Vec<(MessageQueue, String)>> {
        let route = Route::of(topic, &self.topic_route(topic).await?);
        let address = |queue: &MessageQueue| route.member_for(queue, 0).map(|(_, address)| address.to_owned());
        Ok(route.subscribe.iter().filter_map(|queue| Some((queue.clone(), address(queue)?))).collect())
    }
}

fn decode(body: &Bytes, address: &str) -> Result<Vec<MessageExt>> {
    let unreadable =
        |error| Error::protocol(format!("{address} sent messages that cannot be decoded")).with_source(error);
    MessageExt::decode_all(body, BODY_BYTES_MAX).map_err(unreadable)
}
