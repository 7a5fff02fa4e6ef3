//! Messages that are still in the form in which they were pulled or popped.
//!
//! A response can have megabytes, and an application may keep any message or body for as long as it likes. So messages
//! do not refer to the response itself, but to small chunks that are copied from it.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use raptormq_protocol::body::MessageQueue;
use raptormq_protocol::inner_batch;
use raptormq_protocol::message::MessageExt;
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::record::RecordView;

/// The maximum size of a chunk that several messages share.
pub(crate) const CHUNK_BYTES_MAX: usize = 8 << 10;

/// The properties that a consumer adds.
const ADDED_PROPERTIES: [&str; 3] = [name::MIN_OFFSET, name::MAX_OFFSET, name::CONSUME_START_TIME];

/// What the messages of a response have in common.
pub(crate) struct Origin {
    /// The queue, without the namespace.
    pub(crate) queue: MessageQueue,
    /// The queue's minimum and maximum offsets, if the messages have them as properties.
    pub(crate) offset_range: Option<Range<i64>>,
}

impl Origin {
    /// Adds what a record does not have.
    pub(crate) fn annotate(&self, message: &mut MessageExt) {
        message.broker_name.clone_from(&self.queue.broker_name);
        if let Some(range) = &self.offset_range {
            message.set_property(name::MIN_OFFSET, range.start.to_string());
            message.set_property(name::MAX_OFFSET, range.end.to_string());
        }
    }
}

/// A copy of consecutive records, or of consecutive messages of one inner batch.
pub(crate) struct Chunk {
    pub(crate) bytes: Bytes,
    pub(crate) origin: Arc<Origin>,
    /// The inner batch, without its body and properties.
    pub(crate) batch: Option<Arc<MessageExt>>,
}

/// A valid, uncompressed message in a chunk.
#[derive(Clone)]
pub(crate) struct Encoded {
    pub(crate) chunk: Arc<Chunk>,
    /// Where the message starts in the chunk.
    pub(crate) start: u32,
    /// Where its properties are in the chunk.
    pub(crate) properties: Range<u32>,
    pub(crate) body: Bytes,
    pub(crate) flag: i32,
    pub(crate) queue_id: i32,
    pub(crate) queue_offset: i64,
    pub(crate) reconsume_times: i32,
    pub(crate) consume_start_ms: Option<i64>,
    pub(crate) decoded: OnceLock<Box<MessageExt>>,
}

impl Encoded {
    pub(super) fn property(&self, name: &str) -> Option<&str> {
        if self.decoded.get().is_none()
            && !ADDED_PROPERTIES.contains(&name)
            && !inner_batch::REMOVED_PROPERTIES.contains(&name)
            && let Ok(text) = str::from_utf8(self.property_bytes())
        {
            return Properties(text).get(name);
        }
        self.ext().property(name)
    }

    pub(super) fn ext(&self) -> &MessageExt {
        self.decoded.get_or_init(|| Box::new(self.decode()))
    }

    /// Mutable access. Clones the message if it is shared, and discards the decoded form.
    #[inline]
    pub(super) fn edit(message: &mut Arc<Encoded>) -> &mut Encoded {
        let message = Arc::make_mut(message);
        message.decoded.take();
        message
    }

    fn decode(&self) -> MessageExt {
        let Chunk { bytes, origin, batch } = &*self.chunk;
        let body = self.body.clone();
        let mut message = match batch {
            Some(batch) => inner_batch::message(batch, self.flag, body, self.property_bytes()),
            None => {
                let record =
                    RecordView::parse(&bytes[self.start as usize..]).expect("it was parsed when it was received");
                MessageExt { body, ..MessageExt::bare(&record) }
            }
        };
        message.topic.clone_from(&origin.queue.topic);
        message.queue_id = self.queue_id;
        message.queue_offset = self.queue_offset;
        message.reconsume_times = self.reconsume_times;
        origin.annotate(&mut message);
        if let Some(start_ms) = self.consume_start_ms {
            message.set_property(name::CONSUME_START_TIME, start_ms.to_string());
        }
        message
    }

    fn property_bytes(&self) -> &[u8] {
        &self.chunk.bytes[self.properties.start as usize..self.properties.end as usize]
    }
}
