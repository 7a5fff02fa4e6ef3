//! Reads records from untrusted bytes. [The parent module](super) describes the layout.

use std::borrow::Cow;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::{MAGIC_BLANK, MAGIC_V1, MAGIC_V2, RECORD_BYTES_MIN, body_crc, checksum};
use crate::message::sys_flag;

/// The interpretation of the first bytes at a log position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordHead {
    /// A record of this size, provided that the rest of it is valid.
    Record(usize),
    /// The rest of the file is blank; the next record is at the start of the next file.
    Blank(usize),
    /// Neither: nothing was written here, or it is damaged.
    Nothing,
}

impl RecordHead {
    /// Reads size and magic.
    #[inline]
    pub fn read(bytes: &[u8]) -> RecordHead {
        let (Some(size), Some(magic)) = (i32_at(bytes, 0), i32_at(bytes, 4)) else { return RecordHead::Nothing };
        match (usize::try_from(size), magic) {
            (Ok(size), MAGIC_V1 | MAGIC_V2) if size >= RECORD_BYTES_MIN => RecordHead::Record(size),
            (Ok(size), MAGIC_BLANK) if size >= 8 => RecordHead::Blank(size),
            _ => RecordHead::Nothing,
        }
    }
}

/// A record that was read, its fields borrowed from the bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordView<'a> {
    /// Bytes of the whole record.
    pub size: usize,
    /// [`MAGIC_V1`] or [`MAGIC_V2`].
    pub magic: i32,
    /// CRC-32 of the stored body, without its sign bit.
    pub body_crc: i32,
    /// Number of the queue within the topic.
    pub queue_id: i32,
    /// The user's flag.
    pub flag: i32,
    /// The message's index in its queue; 0 for half messages and rollbacks.
    pub queue_offset: i64,
    /// Bytes from the start of the log.
    pub log_offset: i64,
    /// See [`sys_flag`].
    pub sys_flag: i32,
    /// When the producer created the message, in milliseconds.
    pub born_timestamp_ms: i64,
    /// The producer's address.
    pub born_host: SocketAddr,
    /// When the broker stored the message, in milliseconds.
    pub store_timestamp_ms: i64,
    /// The broker's address.
    pub store_host: SocketAddr,
    /// How often the message was delivered before.
    pub reconsume_times: i32,
    /// Log offset of the half message in a commit record, else 0.
    pub prepared_transaction_offset: i64,
    /// The body as it is stored.
    pub body: &'a [u8],
    /// The topic.
    pub topic: &'a str,
    /// The property text; see [`RecordView::properties`].
    pub properties_bytes: &'a [u8],
}

/// Why bytes are not a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The magic or the size is invalid.
    #[error("invalid record header: size {size}, magic {magic:#010x}")]
    Head {
        /// The size field.
        size: i32,
        /// The magic field.
        magic: i32,
    },
    /// The bytes end before the record.
    #[error("truncated record: expected {size} bytes, found {available}")]
    Cut {
        /// The record's size.
        size: usize,
        /// The number of bytes available.
        available: usize,
    },
    /// A length points out of the record, or the lengths do not add up to its size.
    #[error("the field lengths do not match the record size of {size} bytes (at the {part})")]
    Lengths {
        /// The record's size.
        size: usize,
        /// The field at which the mismatch was detected.
        part: &'static str,
    },
    /// A host whose port does not fit 16 bits.
    #[error("invalid port {0} in a host field")]
    Port(i32),
    /// A topic that is empty or not UTF-8.
    #[error("the topic is empty or not valid UTF-8")]
    Topic,
}

impl<'a> RecordView<'a> {
    /// Parses the record at the start of `bytes`, which may be followed by more data. Every length is checked, but the
    /// checksums are not: see [`RecordView::is_intact`].
    pub fn parse(bytes: &'a [u8]) -> Result<RecordView<'a>, RecordError> {
        RecordView::parse_after(bytes, "")
    }

    /// Like [`RecordView::parse`], but skips the UTF-8 check of the topic if it equals `last_topic`.
    #[inline(always)]
    pub fn parse_after(bytes: &'a [u8], last_topic: &'a str) -> Result<RecordView<'a>, RecordError> {
        let size = match RecordHead::read(bytes) {
            RecordHead::Record(size) => size,
            _ => {
                let field = |at| i32_at(bytes, at).unwrap_or_default();
                return Err(RecordError::Head { size: field(0), magic: field(4) });
            }
        };
        let record = bytes.get(..size).ok_or(RecordError::Cut { size, available: bytes.len() })?;
        let mut reader = Reader { size, rest: record };
        reader.i32("size")?;
        let magic = reader.i32("magic")?;
        let body_crc = reader.i32("crc")?;
        let queue_id = reader.i32("queue id")?;
        let flag = reader.i32("flag")?;
        let queue_offset = reader.i64("queue offset")?;
        let log_offset = reader.i64("log offset")?;
        let sys_flag = reader.i32("system flag")?;
        let born_timestamp_ms = reader.i64("born timestamp")?;
        let born_host = reader.host(sys_flag & sys_flag::BORN_HOST_V6 != 0)?;
        let store_timestamp_ms = reader.i64("store timestamp")?;
        let store_host = reader.host(sys_flag & sys_flag::STORE_HOST_V6 != 0)?;
        let reconsume_times = reader.i32("reconsume times")?;
        let prepared_transaction_offset =
            checksum::prepared_offset(reader.i64("prepared transaction offset")?, log_offset);
        let body_len = reader.i32("body length")?;
        let body = reader.take(body_len, "body")?;
        let topic_len = if magic == MAGIC_V2 { reader.i16("topic length")? } else { reader.i8("topic length")? };
        let topic = reader.take(topic_len, "topic")?;
        let properties_len = reader.i16("properties length")?;
        let properties_bytes = reader.take(properties_len, "properties")?;
        if !reader.rest.is_empty() {
            return Err(RecordError::Lengths { size, part: "end" });
        }
        let topic = if topic == last_topic.as_bytes() { Ok(last_topic) } else { std::str::from_utf8(topic) };
        let topic = topic.ok().filter(|topic| !topic.is_empty()).ok_or(RecordError::Topic)?;
        Ok(RecordView {
            size,
            magic,
            body_crc,
            queue_id,
            flag,
            queue_offset,
            log_offset,
            sys_flag,
            born_timestamp_ms,
            born_host,
            store_timestamp_ms,
            store_host,
            reconsume_times,
            prepared_transaction_offset,
            body,
            topic,
            properties_bytes,
        })
    }

    /// Whether the body matches its CRC.
    #[inline]
    pub fn crc_matches(&self) -> bool {
        body_crc(self.body) == self.body_crc
    }

    /// The property string. As in Java, invalid UTF-8 becomes the replacement character.
    #[inline]
    pub fn properties(&self) -> Cow<'a, str> {
        let bytes = self.properties_bytes;
        // It is almost always valid, and the lossy conversion is slow because it examines each character.
        simdutf8::basic::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::Borrowed)
    }
}

/// Reads fields from the start of a record. Reading past its end is an error.
struct Reader<'a> {
    size: usize,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    #[inline(always)]
    fn array<const N: usize>(&mut self, part: &'static str) -> Result<[u8; N], RecordError> {
        let (array, rest) = self.rest.split_first_chunk().ok_or(RecordError::Lengths { size: self.size, part })?;
        self.rest = rest;
        Ok(*array)
    }

    #[inline(always)]
    fn i8(&mut self, part: &'static str) -> Result<i32, RecordError> {
        self.array::<1>(part).map(|bytes| i32::from(i8::from_be_bytes(bytes)))
    }

    #[inline(always)]
    fn i16(&mut self, part: &'static str) -> Result<i32, RecordError> {
        self.array::<2>(part).map(|bytes| i32::from(i16::from_be_bytes(bytes)))
    }

    #[inline(always)]
    fn i32(&mut self, part: &'static str) -> Result<i32, RecordError> {
        self.array(part).map(i32::from_be_bytes)
    }

    #[inline(always)]
    fn i64(&mut self, part: &'static str) -> Result<i64, RecordError> {
        self.array(part).map(i64::from_be_bytes)
    }

    #[inline(always)]
    fn take(&mut self, len: i32, part: &'static str) -> Result<&'a [u8], RecordError> {
        let wrong = RecordError::Lengths { size: self.size, part };
        let len = usize::try_from(len).map_err(|_| wrong)?;
        let (taken, rest) = self.rest.split_at_checked(len).ok_or(wrong)?;
        self.rest = rest;
        Ok(taken)
    }

    #[inline(always)]
    fn host(&mut self, v6: bool) -> Result<SocketAddr, RecordError> {
        let ip = if v6 {
            IpAddr::V6(Ipv6Addr::from(self.array::<16>("host")?))
        } else {
            IpAddr::V4(Ipv4Addr::from(self.array::<4>("host")?))
        };
        let port = self.i32("port")?;
        Ok(SocketAddr::new(ip, u16::try_from(port).map_err(|_| RecordError::Port(port))?))
    }
}

#[inline]
fn i32_at(bytes: &[u8], at: usize) -> Option<i32> {
    bytes.get(at..)?.first_chunk().map(|field| i32::from_be_bytes(*field))
}
