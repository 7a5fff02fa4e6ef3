//! Outgoing messages.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use raptormq_protocol::lite;
use raptormq_protocol::message::MessageExt;
use raptormq_protocol::message::properties::{self, NAME_VALUE_SEPARATOR, PROPERTY_SEPARATOR, name};

use crate::error::{Error, ErrorKind, Result};
use crate::names;
use crate::unstable::COPY_SOURCE;

/// The default limit for a body before compression (Java: `DefaultMQProducer.maxMessageSize`).
pub(crate) const BODY_BYTES_MAX: usize = 4 << 20;

/// A message to be sent.
///
/// ```
/// use raptormq_client::Message;
/// let message = Message::new("TopicTest", "hello").tag("TagA").key("order-1").property("region", "EU");
/// assert_eq!(message.body(), "hello".as_bytes());
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    topic: String,
    body: Bytes,
    flag: i32,
    waits_for_store: bool,
    properties: Vec<(String, String)>,
}

impl Message {
    /// Creates a message. The topic and body are validated when it is sent.
    pub fn new(topic: impl Into<String>, body: impl Into<Bytes>) -> Message {
        let (topic, body) = (topic.into(), body.into());
        Message { topic, body, flag: 0, waits_for_store: true, properties: Vec::new() }
    }

    /// Copies a stored message so that it can be sent again.
    ///
    /// The copy keeps the message id, so a query by id finds both. It also keeps the tag, keys, sharding key and user
    /// properties. Delivery properties, such as a delay or a transaction, are dropped. A topic with a deduplication
    /// window does not take the copy for a duplicate.
    pub fn copy_of(stored: &MessageExt) -> Message {
        // Brokers replace CLUSTER. It tells them that the message was stored before.
        const COPIED: [&str; 6] =
            [name::UNIQ_KEY, name::TAGS, name::KEYS, name::SHARDING_KEY, name::TRACE_CONTEXT, name::CLUSTER];
        let copied = stored.properties.iter().filter(|(key, _)| COPIED.contains(key) || !name::ALL.contains(key));
        // A broker sets the group on the retries of a pop.
        let was_retried = stored.property(name::FIRST_POP_TIME).is_some();
        let copied = copied.filter(|(key, _)| !(was_retried && *key == name::ORIGIN_GROUP));
        // `raptormq copy` would take the new message for its own, and resume after that message.
        let copied = copied.filter(|(key, _)| *key != COPY_SOURCE);

        let copy = Message::new(&stored.topic, stored.body.clone()).flag(stored.flag);
        copied.fold(copy, |copy, (key, value)| copy.put(key, value.to_owned()))
    }

    /// Addresses the message to a single consumer group. It is sent to the group's retry topic, and the group's
    /// consumers receive it under its original topic.
    pub fn only_for(mut self, group: &str) -> Message {
        let topic = std::mem::replace(&mut self.topic, names::retry_topic(group));
        self.put(name::RETRY_TOPIC, topic)
    }

    /// The original message id, if this is a copy.
    pub(crate) fn original_id(&self) -> Option<String> {
        self.get(name::UNIQ_KEY).map(str::to_owned)
    }

    /// Sets the tag, which consumers filter by.
    pub fn tag(self, tag: impl Into<String>) -> Message {
        self.put(name::TAGS, tag.into())
    }

    /// Adds a key by which the message can be queried. A key must not contain spaces, because a space separates two
    /// keys.
    pub fn key(mut self, key: impl Into<String>) -> Message {
        let key = key.into();
        match self.properties.iter_mut().find(|(known, _)| known == name::KEYS) {
            Some((_, keys)) => {
                keys.push(' ');
                keys.push_str(&key);
                self
            }
            None => self.put(name::KEYS, key),
        }
    }

    /// Sets a user property. Sending fails if the name is reserved by RocketMQ.
    pub fn property(self, name: impl Into<String>, value: impl Into<String>) -> Message {
        let name = name.into();
        // Mark a reserved name, so that validation can distinguish it from a property set by a dedicated method.
        let name = if is_system_name(&name) { format!("{FORBIDDEN_MARK}{name}") } else { name };
        self.put(&name, value.into())
    }

    /// Sets an application-defined integer that is delivered with the message.
    pub fn flag(self, flag: i32) -> Message {
        Message { flag, ..self }
    }

    /// Delays delivery by a delay level. Works with every broker.
    ///
    /// Levels 1 to 18 are 1, 5, 10 and 30 seconds; 1 to 10, 20 and 30 minutes; and 1 and 2 hours. The broker's
    /// `messageDelayLevel` can override them.
    #[doc(alias = "setDelayTimeLevel")]
    pub fn delay_level(self, level: u32) -> Message {
        self.put(name::DELAY, level.to_string())
    }

    /// Delays delivery by a duration, given to the millisecond.
    ///
    /// Requires a broker that supports timer messages (RocketMQ 5 with `timerWheelEnable`). Its `timerMaxDelaySec`
    /// limits the delay, to 3 days by default.
    #[doc(alias = "setDelayTimeMs")]
    #[doc(alias = "setDelayTimeSec")]
    pub fn deliver_after(self, delay: Duration) -> Message {
        self.put(name::TIMER_DELAY_MS, delay.as_millis().to_string())
    }

    /// Schedules delivery for a point in time. See [`Message::deliver_after`] for the requirements.
    #[doc(alias = "setDeliverTimeMs")]
    pub fn deliver_at(self, moment: SystemTime) -> Message {
        let since = moment.duration_since(UNIX_EPOCH).unwrap_or_default();
        self.put(name::TIMER_DELIVER_MS, since.as_millis().to_string())
    }

    /// Sets the priority, for a topic with `message.type=PRIORITY`. A [`SimpleConsumer`](crate::SimpleConsumer)
    /// receives higher priorities first.
    ///
    /// The levels are the topic's queues, numbered from 0, and a larger number counts as the highest level. Brokers
    /// ignore the priority of a delayed or transactional message. Requires RaptorMQ or RocketMQ 5.4.
    #[doc(alias = "setPriority")]
    pub fn priority(self, priority: u16) -> Message {
        self.put(name::PRIORITY, priority.to_string())
    }

    /// Addresses the message to a lite topic of its topic, which must have `message.type=LITE`. The name has 1 to 64
    /// letters, digits, `-` and `_`.
    ///
    /// The name selects the queue, and to preserve the order the send is not retried. Requires RaptorMQ or RocketMQ
    /// 5.5. Only gRPC clients consume lite topics; other consumers get the message from its topic.
    #[doc(alias = "setLiteTopic")]
    pub fn lite_topic(self, name: impl Into<String>) -> Message {
        self.put(name::LITE_TOPIC, name.into())
    }

    /// Sets whether the broker responds only after it has flushed and replicated the message as it is configured to.
    /// Defaults to `true`.
    #[doc(alias = "setWaitStoreMsgOK")]
    pub fn wait_for_store(self, waits_for_store: bool) -> Message {
        Message { waits_for_store, ..self }
    }

    /// Sets a property that is reserved by RocketMQ.
    pub(crate) fn system_property(self, name: &str, value: impl Into<String>) -> Message {
        self.put(name, value.into())
    }

    /// The value of a property that was set.
    #[inline]
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.properties.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// The names of the properties that were set.
    pub(crate) fn property_names(&self) -> impl Iterator<Item = &str> {
        self.properties.iter().map(|(name, _)| name.as_str())
    }

    pub(crate) fn waits_for_store(&self) -> bool {
        self.waits_for_store
    }

    /// Whether delivery is delayed or scheduled.
    pub(crate) fn is_delayed(&self) -> bool {
        DELAYS.iter().any(|name| self.get(name).is_some())
    }

    pub(crate) fn put(mut self, name: &str, value: String) -> Message {
        match self.properties.iter_mut().find(|(known, _)| known == name) {
            Some((_, known)) => *known = value,
            None => self.properties.push((name.to_owned(), value)),
        }
        self
    }

    /// The topic.
    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// The body.
    pub fn body(&self) -> &Bytes {
        &self.body
    }

    pub(crate) fn into_topic_and_body(self) -> (String, Bytes) {
        (self.topic, self.body)
    }

    pub(crate) fn user_flag(&self) -> i32 {
        self.flag
    }

    /// Rejects a message that no broker would accept, with RocketMQ's error texts.
    pub(crate) fn check(&self, body_bytes_max: usize) -> Result<()> {
        names::check_send_topic(&self.topic)?;
        if self.body.is_empty() {
            return Err(Error::invalid("the message body length is zero"));
        }
        if self.body.len() > body_bytes_max {
            let text = format!(
                "the message body size over max value, MAX: {body_bytes_max}; the body is {} bytes: split it, or \
                 store it elsewhere and send a reference",
                self.body.len()
            );
            return Err(Error::new(ErrorKind::TooLarge, text));
        }
        let separators = [NAME_VALUE_SEPARATOR, PROPERTY_SEPARATOR];
        for (name, value) in &self.properties {
            if let Some(name) = name.strip_prefix(FORBIDDEN_MARK) {
                return Err(Error::invalid(format!("The Property<{name}> is used by system, input another please")));
            }
            if name == name::LITE_TOPIC && !lite::is_valid_name(value) {
                return Err(Error::invalid(format!(
                    "invalid lite topic {value:?}: expected 1 to {} letters, digits, - and _",
                    lite::NAME_BYTES_MAX
                )));
            }
            if name.trim().is_empty() || value.trim().is_empty() {
                return Err(Error::invalid("The name or value of property can not be null or blank string!"));
            }
            if name.contains(separators) || value.contains(separators) {
                return Err(Error::invalid(format!("property {name:?} contains a reserved separator (0x01 or 0x02)")));
            }
        }
        Ok(())
    }

    /// The encoded size of the properties that were set.
    #[inline]
    pub(crate) fn property_bytes(&self) -> usize {
        self.properties.iter().map(|(name, value)| name.len() + value.len() + 2).sum()
    }

    /// Removes and returns the redelivery count and its limit. For a message to a retry topic they belong in the
    /// request header (Java: `DefaultMQProducerImpl.sendKernelImpl`).
    pub(crate) fn take_retries(&mut self) -> (i32, Option<i32>) {
        let mut take = |name: &str| {
            let at = self.properties.iter().position(|(known, _)| known == name)?;
            self.properties.remove(at).1.parse().ok()
        };
        let times = take(name::RECONSUME_TIME).unwrap_or(0);
        (times, take(name::MAX_RECONSUME_TIMES))
    }

    /// Encodes the properties that were set, except for the id of a copy.
    #[inline]
    pub(crate) fn append_properties(&self, text: &mut String) {
        for (name, value) in self.properties.iter().filter(|(known, _)| known != name::UNIQ_KEY) {
            properties::append(text, name, value);
        }
    }

    /// Encodes the properties for the wire, including those that every message has.
    pub(crate) fn property_text(&self, unique_key: &str) -> Result<String> {
        let mut text = String::with_capacity(self.property_bytes() + unique_key.len() + 24);
        properties::append(&mut text, name::UNIQ_KEY, unique_key);
        properties::append(&mut text, name::WAIT, if self.waits_for_store { "true" } else { "false" });
        self.append_properties(&mut text);
        if text.len() > properties::BYTES_MAX {
            let text = format!("the properties are {} bytes; the limit is {}", text.len(), properties::BYTES_MAX);
            return Err(Error::new(ErrorKind::TooLarge, text));
        }
        Ok(text)
    }
}

/// Properties that delay delivery.
const DELAYS: [&str; 4] = [name::DELAY, name::TIMER_DELAY_SEC, name::TIMER_DELAY_MS, name::TIMER_DELIVER_MS];

/// Prefixes a reserved property that the user tried to set, so that validation can report it. No valid property name
/// contains this character.
const FORBIDDEN_MARK: char = PROPERTY_SEPARATOR;

/// System properties that users may set, such as the delay before the first transaction check and the LMQs to dispatch
/// to. These are the ones missing from Java's `MessageConst.STRING_HASH_SET`.
const USER_SETTABLE: [&str; 9] = [
    name::CHECK_IMMUNITY_TIME_IN_SECONDS,
    name::INNER_BASE,
    name::INNER_MULTI_DISPATCH,
    name::INNER_NUM,
    name::REDIRECT,
    name::SHARDING_KEY,
    name::TRACE_CONTEXT,
    name::TRANSACTION_CHECK_TIMES,
    name::TRANSACTION_ID,
];

fn is_system_name(property: &str) -> bool {
    name::ALL.contains(&property) && !USER_SETTABLE.contains(&property)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rejection(message: Message) -> String {
        message.check(BODY_BYTES_MAX).unwrap_err().to_string()
    }

    #[test]
    fn invalid_messages_are_rejected_locally() {
        assert_eq!(rejection(Message::new("T", "")), "the message body length is zero");
        assert_eq!(
            rejection(Message::new("T", vec![0; BODY_BYTES_MAX + 1])),
            "the message body size over max value, MAX: 4194304; the body is 4194305 bytes: split it, or store it \
             elsewhere and send a reference"
        );
        assert_eq!(
            rejection(Message::new("T", "x").property("KEYS", "k")),
            "The Property<KEYS> is used by system, input another please"
        );
        assert_eq!(
            rejection(Message::new("T", "x").property("a\u{1}", "k")),
            "property \"a\\u{1}\" contains a reserved separator (0x01 or 0x02)"
        );
        assert_eq!(
            rejection(Message::new("T", "x").lite_topic("../a")),
            "invalid lite topic \"../a\": expected 1 to 64 letters, digits, - and _"
        );
        let late_check = Message::new("T", "x").property("CHECK_IMMUNITY_TIME_IN_SECONDS", "60");
        assert!(late_check.check(BODY_BYTES_MAX).is_ok());
        assert!(Message::new("T", "x").property("a", " ").check(BODY_BYTES_MAX).is_err());
        assert!(Message::new("T", "x").tag("").check(BODY_BYTES_MAX).is_err());
        assert!(Message::new("T", "x").tag("A").key("k").property("a", "b").check(BODY_BYTES_MAX).is_ok());
    }

    #[test]
    fn delays_are_the_properties_of_java() {
        let at = UNIX_EPOCH + Duration::from_millis(1_700_000_000_000);
        let message = Message::new("T", "x").delay_level(3).deliver_after(Duration::from_secs(2)).deliver_at(at);
        assert_eq!(message.get("DELAY"), Some("3"));
        assert_eq!(message.get("TIMER_DELAY_MS"), Some("2000"));
        assert_eq!(message.get("TIMER_DELIVER_MS"), Some("1700000000000"));
        assert!(message.is_delayed() && message.check(BODY_BYTES_MAX).is_ok());
        assert!(Message::new("T", "x").wait_for_store(false).property_text("I").unwrap().contains("WAIT\u{1}false"));
    }

    #[test]
    fn properties_are_written_once_each() {
        let message = Message::new("T", "x").tag("A").tag("B").key("k1").key("k2");
        let text = message.property_text("ID").unwrap();
        assert_eq!(text, "UNIQ_KEY\u{1}ID\u{2}WAIT\u{1}true\u{2}TAGS\u{1}B\u{2}KEYS\u{1}k1 k2\u{2}");
        let long = Message::new("T", "x").property("a", "b".repeat(40_000));
        assert_eq!(long.property_text("ID").unwrap_err().kind(), ErrorKind::TooLarge);
    }
}
