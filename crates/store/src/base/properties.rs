//! The message properties that determine queue entries and index keys.

use raptormq_protocol::hash;
use raptormq_protocol::message::properties::{self, Properties, name};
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

/// Whether the keys of a record with this flag are indexed. Only the keys of a rollback are not.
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
    /// Queue offset of the inner batch's first message.
    pub(crate) inner_base: Option<&'a str>,
    /// LMQs that get the message as well.
    pub(crate) multi_dispatch: Option<&'a str>,
    /// The message's offsets in those LMQs.
    pub(crate) multi_offsets: Option<&'a str>,
    /// There is a CRC of the record among the properties.
    pub(crate) has_crc: bool,
}

impl<'a> DispatchProperties<'a> {
    /// Parses the pieces in one pass. The last property of a name wins.
    #[inline]
    pub(crate) fn read(pieces: &[&'a str]) -> DispatchProperties<'a> {
        let mut facts = DispatchProperties::default();
        for piece in pieces {
            facts.note_all(piece);
        }
        facts
    }

    /// Records all properties in `text`. Not inlined, so that the fields are written in place.
    #[inline(never)]
    pub(crate) fn note_all(&mut self, text: &'a str) {
        for (name, value) in Properties(text).iter() {
            self.note(name, value);
        }
    }

    /// Records a property. The last property of a name wins.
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
        if let Some(hash) = self.tag_hash(topic_hash) {
            each(hash);
        }
    }

    /// The hashes of `topic#unique key` and of `topic#key` for each key; `topic_hash` is that of `topic#`.
    #[inline(always)]
    pub(crate) fn key_hashes(&self, topic_hash: i32, mut each: impl FnMut(i32)) {
        if let Some(key) = self.unique_key {
            each(hash::extend(topic_hash, key));
        }
        if let Some(keys) = self.keys {
            for key in keys.split(' ') {
                if !key.is_empty() {
                    each(hash::extend(topic_hash, key));
                }
            }
        }
    }

    /// The hash of `topic#T#tag`, if there is a tag; `topic_hash` is that of `topic#`.
    #[inline(never)]
    pub(crate) fn tag_hash(&self, topic_hash: i32) -> Option<i32> {
        let tag = self.tags.filter(|tag| !tag.is_empty())?;
        Some(hash::extend(hash::extend(topic_hash, TAG_KEY_PREFIX), tag))
    }
}

/// The fast path of [`DispatchProperties`], for properties that are ASCII and concern neither LMQs nor batch queues.
/// The fast path does not know delay levels or a record's CRC. An absent property is empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PlainProperties<'a> {
    tags: &'a [u8],
    unique_key: &'a [u8],
    keys: &'a [u8],
}

impl<'a> PlainProperties<'a> {
    /// Adds the properties in `text`. The last property of a name wins. Returns `None` if the properties are not plain.
    #[inline(always)]
    pub(crate) fn with(mut self, text: &'a [u8]) -> Option<PlainProperties<'a>> {
        let mut is_plain = true;
        let is_ascii = properties::split_ascii(text, |entry| {
            let value = |start: &[u8]| entry.strip_prefix(start).filter(|value| !value.is_empty());
            match entry.first() {
                Some(b'U') => self.unique_key = value(b"UNIQ_KEY\x01").unwrap_or(self.unique_key),
                Some(b'K') => self.keys = value(b"KEYS\x01").unwrap_or(self.keys),
                Some(b'T') => self.tags = value(b"TAGS\x01").unwrap_or(self.tags),
                Some(b'I') => is_plain &= !entry.starts_with(b"INNER_"),
                _ => {}
            }
        });
        (is_ascii && is_plain).then_some(self)
    }

    /// The hash of the tags.
    #[inline(always)]
    pub(crate) fn tags(&self) -> Tags {
        Tags::Hash(if self.tags.is_empty() { 0 } else { hash::extend_ascii(0, self.tags) })
    }

    /// The hashes under which the index has the record; `topic_hash` is that of `topic#`.
    #[inline(always)]
    pub(crate) fn index_hashes(&self, topic_hash: i32, indexes_tags: bool, mut each: impl FnMut(i32)) {
        if !self.unique_key.is_empty() {
            each(hash::extend_ascii(topic_hash, self.unique_key));
        }
        if !self.keys.is_empty() {
            for key in self.keys.split(|byte| *byte == b' ') {
                if !key.is_empty() {
                    each(hash::extend_ascii(topic_hash, key));
                }
            }
        }
        if indexes_tags && !self.tags.is_empty() {
            each(hash::extend_ascii(hash::extend(topic_hash, TAG_KEY_PREFIX), self.tags));
        }
    }
}

/// Reads the plain properties of consecutive messages, which often differ only in their unique keys.
#[derive(Default)]
pub(crate) struct PlainReader<'a> {
    /// The properties that precede each message's own.
    shared: PlainProperties<'a>,
    last: PlainProperties<'a>,
    /// The text before and after the last message's unique key, if that message had its own key.
    around_key: Option<(&'a [u8], &'a [u8])>,
}

impl<'a> PlainReader<'a> {
    pub(crate) fn after(shared: PlainProperties<'a>) -> PlainReader<'a> {
        PlainReader { shared, ..PlainReader::default() }
    }

    /// The properties of the next message; `None` if they are not plain.
    #[inline(always)]
    pub(crate) fn read(&mut self, text: &'a [u8]) -> Option<&PlainProperties<'a>> {
        match self.changed_key(text) {
            Some(key) => self.last.unique_key = key,
            None => self.parse(text)?,
        }
        Some(&self.last)
    }

    /// The unique key of a text that otherwise equals the last text.
    #[inline(always)]
    fn changed_key(&self, text: &'a [u8]) -> Option<&'a [u8]> {
        let (before, after) = self.around_key?;
        let (key, rest) = text.get(before.len()..)?.split_at_checked(self.last.unique_key.len())?;
        (rest == after && text.starts_with(before) && properties::is_ascii_value(key)).then_some(key)
    }

    #[inline(never)]
    fn parse(&mut self, text: &'a [u8]) -> Option<()> {
        self.last = self.shared.with(text)?;

        let key = self.last.unique_key;
        let key_at = key.first().and_then(|first| text.element_offset(first));
        self.around_key = key_at.map(|at| (&text[..at], &text[at + key.len()..]));
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const TEXT: &str = "((TAGS|KEYS|UNIQ_KEY|UNIQ_KEYS|INNER_NUM|ID|T|)\u{1}?[a-z \u{1}]{0,40}(|||é)\u{2}?){0,1}\
                        ((TAGS|KEYS|UNIQ_KEY|WAIT|)\u{1}([a-z ]{0,3}|[A-F0-9]{32,56})\u{2}?){0,4}";

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 2000, ..ProptestConfig::default() })]

        #[test]
        fn a_text_is_read_the_same_after_a_similar_one(
            (shared, before, after) in (TEXT, TEXT, TEXT),
            key in "[A-F]{1,40}",
            (at, byte) in (any::<prop::sample::Index>(), prop::sample::select(b"\x01\x02\xC3 A".to_vec())),
        ) {
            let Some(shared) = PlainProperties::default().with(shared.as_bytes()) else { return Ok(()) };
            let first = format!("{before}\u{2}UNIQ_KEY\u{1}{key}\u{2}{after}").into_bytes();
            let mut second = first.clone();
            second[at.index(first.len())] = byte;
            let mut reader = PlainReader::after(shared);
            for text in [&first[..], &second, &first, &first[..at.index(first.len())], &second] {
                prop_assert_eq!(reader.read(text).copied(), shared.with(text));
            }
        }

        #[test]
        fn plain_properties_are_read_as_by_the_general_path(first in TEXT, second in TEXT, topic_hash in any::<i32>()) {
            let general = DispatchProperties::read(&[&first, &second]);
            let plain = PlainProperties::default().with(first.as_bytes()).and_then(|plain| plain.with(second.as_bytes()));
            let Some(plain) = plain else {
                prop_assert!([first, second].iter().any(|text| !text.is_ascii() || text.contains("INNER_")));
                return Ok(());
            };
            prop_assert_eq!((plain.tags(), None), (general.tags(false, &[]), general.inner_count));
            let (mut hashes, mut expected) = (Vec::new(), Vec::new());
            plain.index_hashes(topic_hash, true, |hash| hashes.push(hash));
            general.index_hashes(topic_hash, |hash| expected.push(hash));
            prop_assert_eq!(hashes, expected);
        }
    }
}
