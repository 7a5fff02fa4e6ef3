//! Consume queue entries: a message's log offset, size and tags code.
//!
//! The layout is i64 log offset, i32 size, i64 tags code, big-endian (Java: `store/ConsumeQueue.java`). A batch queue
//! entry starts with the same fields and adds which messages the record holds (Java:
//! `store/queue/BatchConsumeQueue.java`).

/// Bytes of an entry.
pub const ENTRY_BYTES: usize = 20;

/// Bytes of an entry of a batch consume queue.
pub const BATCH_ENTRY_BYTES: usize = 46;
/// The value of a batch entry's compacted offset field when there is none.
const NOT_COMPACTED: i32 = -1;

/// The format of a topic's queues, from its `queue.type` attribute (Java: `common/attribute/CQType.java`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum QueueType {
    /// `SimpleCQ`: an entry for each message.
    #[default]
    Simple,
    /// `BatchCQ`: an entry for each record, which may hold a whole batch of messages.
    Batch,
}

impl QueueType {
    /// Bytes of an entry.
    pub(crate) fn entry_bytes(self) -> usize {
        match self {
            QueueType::Simple => ENTRY_BYTES,
            QueueType::Batch => BATCH_ENTRY_BYTES,
        }
    }
}

/// A consume queue entry: the location of a message, and the tags code for filtering.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueEntry {
    /// Bytes from the start of the log.
    pub log_offset: i64,
    /// Bytes of the record.
    pub size: i32,
    /// Java's hash of the tags, or 0 if there are none. For a delayed message, the delivery time in milliseconds.
    pub tags_code: i64,
}

impl QueueEntry {
    /// Padding before the first message of a queue that does not start at a file boundary.
    pub const BLANK: QueueEntry = QueueEntry { log_offset: 0, size: i32::MAX, tags_code: 0 };

    /// The tags code of a damaged record. It is no hash and no address of an extension, and as a time it has passed.
    pub(crate) const UNKNOWN_TAGS: i64 = 1 << 31;

    /// The bytes of an entry.
    pub const fn encode(&self) -> [u8; ENTRY_BYTES] {
        let mut bytes = [0; ENTRY_BYTES];
        let (log_offset, rest) = bytes.split_at_mut(8);
        let (size, tags_code) = rest.split_at_mut(4);
        log_offset.copy_from_slice(&self.log_offset.to_be_bytes());
        size.copy_from_slice(&self.size.to_be_bytes());
        tags_code.copy_from_slice(&self.tags_code.to_be_bytes());
        bytes
    }

    /// Decodes an entry.
    #[inline]
    pub fn decode(bytes: &[u8; ENTRY_BYTES]) -> QueueEntry {
        let long = |field: Option<&[u8; 8]>| field.map_or(0, |field| i64::from_be_bytes(*field));
        let size = bytes[8..].first_chunk().map_or(0, |field| i32::from_be_bytes(*field));
        QueueEntry { log_offset: long(bytes.first_chunk()), size, tags_code: long(bytes.last_chunk()) }
    }

    /// The entries of a run of bytes.
    pub fn decode_all(bytes: &[u8]) -> impl Iterator<Item = QueueEntry> {
        bytes.as_chunks::<ENTRY_BYTES>().0.iter().map(QueueEntry::decode)
    }

    /// Whether something was written here: no message has a size of 0.
    pub fn is_written(&self) -> bool {
        self.log_offset >= 0 && self.size > 0
    }

    /// Whether a filter may pass the message on the strength of its tags code.
    #[inline]
    pub(crate) fn has_known_tags(&self) -> bool {
        self.size > 0 && self.tags_code != QueueEntry::UNKNOWN_TAGS
    }

    /// Whether this is [`QueueEntry::BLANK`]; no record is that long.
    pub fn is_blank(&self) -> bool {
        self.size == i32::MAX
    }

    /// Offset after the message, or the start of the log for a blank.
    pub fn log_end(&self) -> i64 {
        if self.is_blank() { 0 } else { self.log_offset.saturating_add(self.size.into()) }
    }
}

/// An entry of a batch consume queue: one record, which holds one or several messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchQueueEntry {
    /// The record's location, and the tags code of the batch.
    pub unit: QueueEntry,
    /// When the record was stored, in milliseconds.
    pub store_timestamp_ms: i64,
    /// Queue offset of the record's first message.
    pub base_offset: i64,
    /// Number of its messages.
    pub count: i16,
}

impl BatchQueueEntry {
    /// The bytes of an entry.
    pub fn encode(&self) -> [u8; BATCH_ENTRY_BYTES] {
        let mut bytes = [0; BATCH_ENTRY_BYTES];
        bytes[..ENTRY_BYTES].copy_from_slice(&self.unit.encode());
        bytes[20..28].copy_from_slice(&self.store_timestamp_ms.to_be_bytes());
        bytes[28..36].copy_from_slice(&self.base_offset.to_be_bytes());
        bytes[36..38].copy_from_slice(&self.count.to_be_bytes());
        bytes[38..42].copy_from_slice(&NOT_COMPACTED.to_be_bytes());
        bytes
    }

    /// Decodes an entry.
    pub fn decode(bytes: &[u8; BATCH_ENTRY_BYTES]) -> BatchQueueEntry {
        let long = |at: usize| bytes[at..].first_chunk().map_or(0, |field| i64::from_be_bytes(*field));
        BatchQueueEntry {
            unit: bytes.first_chunk().map_or(QueueEntry::BLANK, QueueEntry::decode),
            store_timestamp_ms: long(20),
            base_offset: long(28),
            count: i16::from_be_bytes([bytes[36], bytes[37]]),
        }
    }

    /// Whether something was written here.
    pub fn is_written(&self) -> bool {
        self.unit.is_written() && self.base_offset >= 0 && self.count > 0
    }

    /// Queue offset after the record's last message.
    pub fn end_offset(&self) -> i64 {
        self.base_offset.saturating_add(self.count.into())
    }

    /// Queue offsets of the record's messages.
    pub(crate) fn offsets(&self) -> std::ops::Range<i64> {
        self.base_offset..self.end_offset()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_layout_is_javas() {
        let entry = QueueEntry { log_offset: 0x0102_0304_0506_0708, size: 0x090A_0B0C, tags_code: -2 };
        let bytes = entry.encode();
        assert_eq!(bytes, [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 255, 255, 255, 255, 255, 255, 255, 254]);
        assert_eq!(QueueEntry::decode(&bytes), entry);
    }

    #[test]
    fn the_layout_of_batch_entries_is_javas() {
        let entry = QueueEntry { log_offset: 1, size: 2, tags_code: 3 };
        let batch = BatchQueueEntry { unit: entry, store_timestamp_ms: 4, base_offset: 5, count: 6 };
        let bytes = batch.encode();
        assert_eq!(bytes[..ENTRY_BYTES], entry.encode());
        assert_eq!((bytes[27], bytes[35], bytes[37]), (4, 5, 6));
        assert_eq!(bytes[38..], [255, 255, 255, 255, 0, 0, 0, 0]);
        assert_eq!(BatchQueueEntry::decode(&bytes), batch);
        assert_eq!(batch.end_offset(), 11);
        assert!(batch.is_written() && !BatchQueueEntry::decode(&[0; BATCH_ENTRY_BYTES]).is_written());
    }
}
