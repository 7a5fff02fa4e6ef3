//! The message properties that determine queue entries and index keys.

use raptormq_protocol::hash;
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::sys_flag;

/// What precedes a tag in its index key. Java: `store/index/IndexService.java`.
pub(crate) const TAG_KEY_PREFIX: &str = "T#";

/// The source of an entry's tags code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tags {
    /// Java's hash of the tags.
    Hash(i32),
    /// The delivery time, as a delay after the store timestamp.
    DelayMs(i64),
}

impl Tags {
    /// The tags code of a message with this store timestamp.
    pub(crate) fn code(self, store_timestamp_ms: i64) -> i64 {
        match self {
            Tags::Hash(hash) => hash.into(),
            Tags::DelayMs(delay_ms) => store_timestamp_ms + delay_ms,
        }
    }
}

/// Whether the keys of a record with this flag are indexed: all but a rollback's.
pub(crate) fn is_indexed(flags: i32) -> bool {
    sys_flag::transaction_state(flags) != sys_flag::TRANSACTION_ROLLBACK
}

/// The message properties that the queues and the index need.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DispatchProperties<'a> {
    tags: Option<&'a str>,
    /// The id that the producer gave the message.
    pub unique_key: Option<&'a str>,
    /// The user's keys, with spaces between them.
    pub keys: Option<&'a str>,
    delay: Option<&'a str>,
    /// The number of messages in an inner batch.
    pub(crate) inner_count: Option<&'a str>,
    /// Queue offset of its first message.
    pub(crate) inner_base: Option<&'a str>,
    /// LMQs that get the message as well.
    pub(crate) multi_dispatch: Option<&'a str>,
    /// Its offsets there.
    pub(crate) multi_offsets: Option<&'a str>,
    /// There is a CRC of the record among the properties.
    pub(super) has_crc: bool,
}

impl<'a> DispatchProperties<'a> {
    /// Parses the pieces in one pass. The last property of a name wins.
    #[inline]
    pub(crate) fn read(pieces: &[&'a str]) -> DispatchProperties<'a> {
        let mut facts = DispatchProperties::default();
        pieces.iter().for_each(|piece| facts.note_all(piece));
        facts
    }

    /// Records all properties in `text`. Not inlined, so that the fields are written in place.
    #[inline(never)]
    pub(crate) fn note_all(&mut self, text: &'a str) {
        for (name, value) in Properties(text).iter() {
            self.note(name, value);
        }
    }

    /// Records a property. The last one of a name wins.
    #[inline]
    pub fn note(&mut self, name: &str, value: &'a str) {
        match name {
            name::TAGS => self.tags = Some(value),
            name::UNIQ_KEY => self.unique_key = Some(value),
            name::KEYS => self.keys = Some(value),
            name::DELAY => self.delay = Some(value),
            name::INNER_NUM => self.inner_count = Some(value),
            name::INNER_BASE => self.inner_base = Some(value),
            name::INNER_MULTI_DISPATCH => self.multi_dispatch = Some(value),
            name::INNER_MULTI_QUEUE_OFFSET => self.multi_offsets = Some(value),
            name::CRC32 => self.has_crc = true,
            _ => {}
        }
    }

    /// The hash of the tags, or in the schedule topic the delay of the message's level, capped at the highest level.
    #[inline]
    pub(crate) fn tags(&self, is_schedule: bool, delay_levels_ms: &[i64]) -> Tags {
        if is_schedule && let Some(level) = self.delay.and_then(|delay| delay.parse::<usize>().ok()) {
            let delay_ms = level.min(delay_levels_ms.len()).checked_sub(1).and_then(|level| delay_levels_ms.get(level));
            if let Some(delay_ms) = delay_ms {
                return Tags::DelayMs(*delay_ms);
            }
        }
        Tags::Hash(self.tags.map_or(0, hash::java_hash))
    }

    /// The number of messages in a record of a batch queue; `None` if the record is not a batch.
    #[inline(always)]
    pub fn batch_count(&self) -> Option<i16> {
        self.inner_count?.parse().ok().filter(|count| *count > 0)
    }

    /// The hashes under which the index has a record if tags are indexed; `topic_hash` is that of `topic#`.
    pub fn index_hashes(&self, topic_hash: i32, mut each: impl FnMut(i32)) {
        self.key_hashes(topic_hash, &mut each);
        self.tag_hash(topic_hash).into_iter().for_each(each);
    }

    /// The hashes of `topic#unique key` and of `topic#key` for each key; `topic_hash` is that of `topic#`.
    #[inline(always)]
    pub(crate) fn key_hashes(&self, topic_hash: i32, mut each: impl FnMut(i32)) {
        if let Some(key) = self.unique_key {
            each(hash::extend(topic_hash, key));
        }
        if let Some(keys) = self.keys {
            keys.split(' ').filter(|key| !key.is_empty()).for_each(|key| each(hash::extend(topic_hash, key)));
        }
    }

    /// The hash of `topic#T#tag`, if there is a tag; `topic_hash` is that of `topic#`.
    #[inline(never)]
    pub(crate) fn tag_hash(&self, topic_hash: i32) -> Option<i32> {
        let tag = self.tags.filter(|tag| !tag.is_empty())?;
        Some(hash::extend(hash::extend(topic_hash, TAG_KEY_PREFIX), tag))
    }
}
