//! Header fields that own their text.

use std::fmt;

use raptormq_protocol::header::{FieldSink, FieldValue};

/// Header fields that own their text.
#[derive(Clone, Default)]
pub struct OwnedFields {
    text: String,
    entries: Vec<Entry>,
    /// The total length of the keys and values that are not in `text`.
    static_bytes: usize,
}

#[derive(Clone, Copy)]
struct Entry {
    key: Text,
    value: Text,
}

#[derive(Clone, Copy)]
enum Text {
    /// A key that the protocol defines, a digit or a truth value. These are not copied.
    Static(&'static str),
    Copied(Span),
}

/// A range of [`OwnedFields::text`].
#[derive(Clone, Copy)]
struct Span {
    start: u32,
    end: u32,
}

impl OwnedFields {
    /// The value of `key`. If the key is repeated, the last value wins.
    pub fn get(&self, key: &str) -> Option<&str> {
        let has_key = |entry: &&Entry| match entry.key {
            Text::Copied(span) if span.len() != key.len() => false,
            text => self.text(text) == key,
        };
        self.entries.iter().rfind(has_key).map(|entry| self.text(entry.value))
    }

    /// Keys and values in insertion order.
    #[inline]
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&str, &str)> + ExactSizeIterator {
        self.entries.iter().map(
            #[inline(always)]
            |entry| (self.text(entry.key), self.text(entry.value)),
        )
    }

    /// The total length of the keys and values, or a few bytes more for each field of a response.
    #[inline]
    pub fn text_bytes(&self) -> usize {
        self.text.len() + self.static_bytes
    }

    /// Preallocates for this many fields and bytes of text, to avoid reallocating while fields are added.
    #[inline]
    pub(crate) fn with_capacity(fields: usize, bytes: usize) -> OwnedFields {
        OwnedFields { text: String::with_capacity(bytes), entries: Vec::with_capacity(fields), static_bytes: 0 }
    }

    /// Copies the field block of a binary header as a whole. Returns `None` unless it consists of complete fields that
    /// are shorter than 128 bytes, whose lengths are therefore valid text too.
    pub(crate) fn of_short_binary(block: &[u8]) -> Option<OwnedFields> {
        /// As many as a pop's response has, and one more.
        const FIELDS: usize = 8;
        if block.is_empty() {
            return Some(OwnedFields::default());
        }
        let text = str::from_utf8(block).ok()?;
        let (mut entries, mut rest) = (Vec::with_capacity(FIELDS), block);
        let ending_at = |rest: &[u8], length: u8| {
            let end = (block.len() - rest.len()) as u32;
            Text::Copied(Span { start: end - u32::from(length), end })
        };
        while let [0, key_length @ ..0x80, after @ ..] = rest {
            rest = after.get(usize::from(*key_length)..)?;
            let key = ending_at(rest, *key_length);
            let [0, 0, 0, value_length @ ..0x80, after @ ..] = rest else { return None };
            rest = after.get(usize::from(*value_length)..)?;
            // The binary form treats an empty value as missing.
            if *value_length > 0 {
                entries.push(Entry { key, value: ending_at(rest, *value_length) });
            }
        }
        rest.is_empty().then(|| OwnedFields { text: text.to_owned(), entries, static_bytes: 0 })
    }

    /// Adds all fields to `sink`.
    pub(crate) fn encode(&self, sink: &mut impl FieldSink) {
        for entry in &self.entries {
            let value = FieldValue::Text(self.text(entry.value));
            match entry.key {
                Text::Static(key) => sink.known_field(key, value),
                key => sink.field(self.text(key), value),
            }
        }
    }

    #[inline(always)]
    fn text(&self, text: Text) -> &str {
        match text {
            Text::Static(text) => text,
            Text::Copied(span) => &self.text[span.start as usize..span.end as usize],
        }
    }

    #[inline(always)]
    fn store(&mut self, value: FieldValue<'_>) -> Text {
        const DIGITS: [&str; 10] = ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9"];
        match value {
            FieldValue::Text(text) => Text::Copied(self.append(text)),
            FieldValue::Integer(digit @ 0..10) => self.refer_to(DIGITS[digit as usize]),
            FieldValue::Integer(number) => Text::Copied(self.append_integer(number)),
            FieldValue::Boolean(truth) => self.refer_to(if truth { "true" } else { "false" }),
        }
    }

    #[inline(always)]
    fn refer_to(&mut self, text: &'static str) -> Text {
        self.static_bytes += text.len();
        Text::Static(text)
    }

    fn append(&mut self, text: &str) -> Span {
        let start = self.text.len() as u32;
        self.text.push_str(text);
        Span { start, end: self.text.len() as u32 }
    }

    fn append_integer(&mut self, number: i64) -> Span {
        self.append(itoa::Buffer::new().format(number))
    }
}

impl Span {
    fn len(self) -> usize {
        (self.end - self.start) as usize
    }
}

impl FieldSink for OwnedFields {
    fn field(&mut self, key: &str, value: FieldValue<'_>) {
        let entry = Entry { key: Text::Copied(self.append(key)), value: self.store(value) };
        self.entries.push(entry);
    }

    #[inline(always)]
    fn known_field(&mut self, key: &'static str, value: FieldValue<'_>) {
        let entry = Entry { key: self.refer_to(key), value: self.store(value) };
        self.entries.push(entry);
    }
}

impl PartialEq for OwnedFields {
    fn eq(&self, other: &OwnedFields) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for OwnedFields {}

impl fmt::Debug for OwnedFields {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}
