//! Received messages.

pub(crate) mod chunker;
pub(crate) mod encoded;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use raptormq_protocol::message::MessageExt;
use raptormq_protocol::message::properties::name;

use self::encoded::Encoded;

/// A received message. Cheap to clone.
///
/// Small messages of one pull or pop share chunks of memory. A message or body that is kept holds up to 8 KiB, or its own size
/// if that is more. To keep many small bodies for long, copy them.
///
/// `Display` uses the format of Java's `MessageExt`.
#[derive(Clone)]
pub struct MessageView {
    form: Form,
}

#[derive(Clone)]
enum Form {
    Encoded(Arc<Encoded>),
    Decoded(Arc<MessageExt>),
}

impl MessageView {
    /// The topic. For a redelivered message, this is the topic it was originally sent to.
    pub fn topic(&self) -> &str {
        match &self.form {
            Form::Encoded(message) => &message.chunk.origin.queue.topic,
            Form::Decoded(message) => &message.topic,
        }
    }

    /// The body, decompressed.
    #[inline]
    pub fn body(&self) -> &Bytes {
        match &self.form {
            Form::Encoded(message) => &message.body,
            Form::Decoded(message) => &message.body,
        }
    }

    /// The id that the producer assigned, or the offset message id if it assigned none.
    pub fn message_id(&self) -> &str {
        self.property(name::UNIQ_KEY).unwrap_or_else(|| self.offset_message_id())
    }

    /// The id that encodes the broker's address and the message's commit log offset.
    pub fn offset_message_id(&self) -> &str {
        &self.ext().msg_id
    }

    /// The tag.
    pub fn tag(&self) -> Option<&str> {
        self.property(name::TAGS)
    }

    /// The keys.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.property(name::KEYS).unwrap_or_default().split(' ').filter(|key| !key.is_empty())
    }

    /// The value of a property.
    pub fn property(&self, name: &str) -> Option<&str> {
        match &self.form {
            Form::Encoded(message) => message.property(name),
            Form::Decoded(message) => message.property(name),
        }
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
        match &self.form {
            Form::Encoded(message) => message.queue_id,
            Form::Decoded(message) => message.queue_id,
        }
    }

    /// The message's position in its queue.
    pub fn queue_offset(&self) -> i64 {
        match &self.form {
            Form::Encoded(message) => message.queue_offset,
            Form::Decoded(message) => message.queue_offset,
        }
    }

    /// The number of earlier deliveries of this message.
    pub fn reconsume_times(&self) -> i32 {
        match &self.form {
            Form::Encoded(message) => message.reconsume_times,
            Form::Decoded(message) => message.reconsume_times,
        }
    }

    /// All fields of the message, as received from the broker. The first call decodes them, so prefer the other
    /// methods.
    pub fn ext(&self) -> &MessageExt {
        match &self.form {
            Form::Encoded(message) => message.ext(),
            Form::Decoded(message) => message,
        }
    }

    pub(crate) fn new(message: MessageExt) -> MessageView {
        MessageView { form: Form::Decoded(Arc::new(message)) }
    }

    #[inline]
    pub(crate) fn encoded(message: Encoded) -> MessageView {
        MessageView { form: Form::Encoded(Arc::new(message)) }
    }

    /// Sets `CONSUME_START_TIME`. Clones are not affected.
    #[inline]
    pub(crate) fn set_consume_start(&mut self, now_ms: i64) {
        match &mut self.form {
            Form::Encoded(message) => Encoded::edit(message).consume_start_ms = Some(now_ms),
            Form::Decoded(message) => Arc::make_mut(message).set_property(name::CONSUME_START_TIME, now_ms.to_string()),
        }
    }

    /// Increments the number of earlier deliveries. Clones are not affected.
    pub(crate) fn count_redelivery(&mut self) {
        let times = match &mut self.form {
            Form::Encoded(message) => &mut Encoded::edit(message).reconsume_times,
            Form::Decoded(message) => &mut Arc::make_mut(message).reconsume_times,
        };
        *times = times.saturating_add(1);
    }

    /// The memory that each message holds, or 0 if it shares that of the previous one.
    pub(crate) fn held_bytes(messages: &[MessageView]) -> impl Iterator<Item = usize> {
        let mut previous = None;
        messages.iter().map(move |message| match (previous.replace(&message.form), &message.form) {
            (Some(Form::Encoded(previous)), Form::Encoded(this)) if Arc::ptr_eq(&previous.chunk, &this.chunk) => 0,
            (_, Form::Encoded(this)) => this.chunk.bytes.len(),
            (_, Form::Decoded(this)) => {
                let properties: usize = this.properties.iter().map(|(name, value)| name.len() + value.len()).sum();
                size_of::<MessageExt>() + properties + this.body.len()
            }
        })
    }
}

impl PartialEq for MessageView {
    fn eq(&self, other: &MessageView) -> bool {
        self.ext() == other.ext()
    }
}

impl Eq for MessageView {}

impl fmt::Debug for MessageView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MessageView").field("ext", self.ext()).finish()
    }
}

impl fmt::Display for MessageView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.ext().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{RefUnwindSafe, UnwindSafe};

    use super::*;

    #[test]
    fn a_view_has_all_auto_traits() {
        fn check<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>() {}
        check::<MessageView>();
    }
}
