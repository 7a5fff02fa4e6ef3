//! Received messages.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use raptormq_protocol::message::MessageExt;
use raptormq_protocol::message::properties::name;

/// A received message. Cheap to clone.
///
/// `Display` uses the format of Java's `MessageExt`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageView {
    ext: Arc<MessageExt>,
}

impl MessageView {
    pub(crate) fn new(ext: MessageExt) -> MessageView {
        MessageView { ext: Arc::new(ext) }
    }

    /// Mutable access to the message, which is cloned first if it is shared.
    pub(crate) fn ext_mut(&mut self) -> &mut MessageExt {
        Arc::make_mut(&mut self.ext)
    }

    /// The topic. For a redelivered message, this is the topic it was originally sent to.
    pub fn topic(&self) -> &str {
        &self.ext.topic
    }

    /// The body, decompressed.
    pub fn body(&self) -> &Bytes {
        &self.ext.body
    }

    /// The id that the producer assigned, or the offset message id if it assigned none.
    pub fn message_id(&self) -> &str {
        self.ext.unique_key().unwrap_or(&self.ext.msg_id)
    }

    /// The id that encodes the broker's address and the message's commit log offset.
    pub fn offset_message_id(&self) -> &str {
        &self.ext.msg_id
    }

    /// The tag.
    pub fn tag(&self) -> Option<&str> {
        self.ext.tags()
    }

    /// The keys.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.ext.keys().unwrap_or_default().split(' ').filter(|key| !key.is_empty())
    }

    /// The value of a property.
    pub fn property(&self, name: &str) -> Option<&str> {
        self.ext.property(name)
    }

    /// The priority that the producer set.
    pub fn priority(&self) -> Option<u32> {
        self.property(name::PRIORITY)?.parse().ok()
    }

    /// The lite topic that the message was sent to.
    pub fn lite_topic(&self) -> Option<&str> {
        self.property(name::LITE_TOPIC)
    }

    /// The id of the queue that the message was read from. For a redelivered message, this is a queue of the retry
    /// topic.
    pub fn queue_id(&self) -> i32 {
        self.ext.queue_id
    }

    /// The message's position in its queue.
    pub fn queue_offset(&self) -> i64 {
        self.ext.queue_offset
    }

    /// The number of earlier deliveries of this message.
    pub fn reconsume_times(&self) -> i32 {
        self.ext.reconsume_times
    }

    /// All fields of the message, as received from the broker.
    pub fn ext(&self) -> &MessageExt {
        &self.ext
    }
}

impl fmt::Display for MessageView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.ext.fmt(f)
    }
}
