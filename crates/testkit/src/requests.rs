//! Builders for the requests of a [`Peer`](crate::Peer), with the defaults of the Java client.

use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::{PullMessageRequestHeader, SendMessageRequestHeaderV2};
use raptormq_protocol::heartbeat::{ConsumeFromWhere, ConsumeType, ConsumerData, MessageModel, SubscriptionData};
use raptormq_protocol::message::properties;
use raptormq_remoting::Request;

/// The bit of a pull's `sysFlag` that allows long polling. Java: `common/sysflag/PullSysFlag.java`.
pub const SUSPEND: i32 = 0x2;
/// The bit which says that the pull carries its own subscription.
pub const SUBSCRIPTION: i32 = 0x4;

/// The heartbeat data of a push consumer of these topics and tag expressions, whose subscriptions have version 7.
pub fn consumer(group: &str, topics: &[(&str, &str)]) -> ConsumerData {
    ConsumerData {
        group_name: group.into(),
        consume_type: ConsumeType::ConsumePassively,
        message_model: MessageModel::Clustering,
        consume_from_where: ConsumeFromWhere::ConsumeFromFirstOffset,
        unit_mode: false,
        subscription_data_set: topics
            .iter()
            .map(|(topic, expression)| SubscriptionData {
                sub_version: 7,
                ..SubscriptionData::parse(topic, expression).expect("the test's tag expression is valid")
            })
            .collect(),
    }
}

/// A send request as the Java client builds it.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "the fields are those of the header")]
pub struct Message {
    pub topic: String,
    pub queue_id: i32,
    pub properties: Vec<(&'static str, String)>,
    pub default_topic: &'static str,
    pub queues: i32,
    pub sys_flag: i32,
    pub born_timestamp_ms: i64,
    pub reconsume_times: Option<i32>,
    pub max_reconsume_times: Option<i32>,
}

impl Message {
    /// A message for queue 0.
    pub fn new(topic: &str) -> Message {
        Message {
            topic: topic.into(),
            queue_id: 0,
            properties: vec![("UNIQ_KEY", "7F0000010001".into())],
            default_topic: "TBW102",
            queues: 4,
            sys_flag: 0,
            born_timestamp_ms: 1_700_000_000_000,
            reconsume_times: None,
            max_reconsume_times: None,
        }
    }

    /// Sets the queue.
    pub fn queue(self, queue_id: i32) -> Message {
        Message { queue_id, ..self }
    }

    /// Adds a property.
    pub fn property(mut self, name: &'static str, value: &str) -> Message {
        self.properties.push((name, value.into()));
        self
    }

    /// The request that sends this body.
    pub fn request(&self, body: &str) -> Request {
        let text = properties::encode(self.properties.iter().map(|(name, value)| (*name, value.as_str())));
        let header = self.header(&text);
        Request::new(RequestCode::SEND_MESSAGE_V2).header(&header).body(body.to_owned())
    }

    /// The header, with these encoded properties.
    pub fn header<'a>(&'a self, properties: &'a str) -> SendMessageRequestHeaderV2<'a> {
        SendMessageRequestHeaderV2 {
            producer_group: "producers",
            topic: &self.topic,
            default_topic: self.default_topic,
            default_topic_queue_nums: self.queues,
            queue_id: self.queue_id,
            sys_flag: self.sys_flag,
            born_timestamp: self.born_timestamp_ms,
            properties: Some(properties),
            reconsume_times: self.reconsume_times,
            max_reconsume_times: self.max_reconsume_times,
            ..SendMessageRequestHeaderV2::default()
        }
    }
}

/// A pull with its own subscription.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "the fields are those of the header")]
pub struct Pull<'a> {
    pub group: &'a str,
    pub topic: &'a str,
    pub queue_id: i32,
    pub offset: i64,
    pub flags: i32,
    pub expression: &'a str,
    pub suspend_ms: i64,
    pub sub_version: i64,
    pub count: i32,
}

impl<'a> Pull<'a> {
    /// A pull of all tags from queue 0, by the group `g`.
    pub fn new(topic: &'a str, offset: i64) -> Pull<'a> {
        Pull {
            group: "g",
            topic,
            queue_id: 0,
            offset,
            flags: SUBSCRIPTION,
            expression: "*",
            suspend_ms: 0,
            sub_version: 0,
            count: 32,
        }
    }

    /// Makes it a long poll.
    pub fn waiting(self, suspend_ms: i64) -> Pull<'a> {
        Pull { suspend_ms, flags: self.flags | SUSPEND, ..self }
    }

    /// The header.
    pub fn header(&self) -> PullMessageRequestHeader<'a> {
        PullMessageRequestHeader {
            consumer_group: self.group,
            topic: self.topic,
            queue_id: self.queue_id,
            queue_offset: self.offset,
            max_msg_nums: self.count,
            sys_flag: self.flags,
            suspend_timeout_millis: self.suspend_ms,
            subscription: Some(self.expression),
            sub_version: self.sub_version,
            ..PullMessageRequestHeader::default()
        }
    }

    /// The request.
    pub fn request(&self) -> Request {
        Request::new(RequestCode::PULL_MESSAGE).header(&self.header())
    }
}
