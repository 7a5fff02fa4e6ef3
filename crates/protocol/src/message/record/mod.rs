//! Commit log records: the format of a message on disk, in a pull response and in replication.
//!
//! ```text
//!  0 size │ 4 magic │ 8 body CRC │ 12 queue id │ 16 flag │ 20 queue offset (8) │ 28 log offset (8) │ 36 sys flag
//! 40 born timestamp (8) │ 48 born host (8, or 20 with IPv6) │ 56 store timestamp (8) │ 64 store host (8 or 20)
//! 72 reconsume times │ 76 prepared transaction offset (8) │ 84 body length, body
//! topic length (1 byte, in V2 records 2), topic │ properties length (2), properties
//! ```
//!
//! All numbers are big-endian; offsets after 48 grow by 12 with each IPv6 host. A host is its address and a 32-bit
//! port. Java: `store/MessageExtEncoder.java`, `common/message/MessageDecoder.java`.
//!
//! [`encode`] writes everything except the three fields that are assigned when the record is appended, and [`patch`]
//! sets those. [`add_checksum`] then protects everything besides the body. [`RecordView::parse`] decodes and validates
//! untrusted bytes.

mod checksum;
#[cfg(test)]
mod tests;
mod view;

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::LazyLock;

pub use self::checksum::add_checksum;
pub(crate) use self::checksum::remove_checksum;
pub use self::view::{RecordError, RecordHead, RecordView};
use super::properties::{self, PROPERTY_SEPARATOR};
use super::sys_flag;

/// Magic of a record whose topic length has one byte.
pub const MAGIC_V1: i32 = 0xDAA3_20A7_u32 as i32;
/// Magic of a record whose topic length has two bytes, for topics of more than 127 bytes.
pub const MAGIC_V2: i32 = 0xDAA3_20AB_u32 as i32;
/// Magic of the blank record that fills the rest of a log file.
pub const MAGIC_BLANK: i32 = 0xCBD4_3194_u32 as i32;

/// Longest topic of a V1 record: Java reads its length as a signed byte.
pub const TOPIC_BYTES_MAX_V1: usize = i8::MAX as usize;
/// Longest topic of a V2 record.
pub const TOPIC_BYTES_MAX: usize = i16::MAX as usize;

const CRC_AT: usize = 8;
const FLAG_AT: usize = 16;
/// Where a record has its queue offset.
pub const QUEUE_OFFSET_AT: usize = 20;
const LOG_OFFSET_AT: usize = 28;
const SYS_FLAG_AT: usize = 36;
pub(crate) const BORN_HOST_AT: usize = 48;
/// With IPv4 hosts.
const BODY_LEN_AT: usize = 84;
/// Bytes of a record with IPv4 hosts, a V1 topic length and neither body, topic nor properties.
const FIXED_BYTES: usize = 84 + 4 + 1 + 2;
/// The shortest record: what [`RecordHead::read`] and [`RecordView::parse`] accept as a size.
pub const RECORD_BYTES_MIN: usize = FIXED_BYTES;

/// The fields of a message that are known before it is appended to the log.
#[derive(Clone, Copy, Debug)]
pub struct RecordParts<'a> {
    /// The topic, as text of up to [`TOPIC_BYTES_MAX`] bytes; more than [`TOPIC_BYTES_MAX_V1`] make a V2 record.
    pub topic: &'a str,
    /// Number of the queue within the topic.
    pub queue_id: i32,
    /// The user's flag.
    pub flag: i32,
    /// System flag. The bits of the address families are set by [`encode`] from the hosts.
    pub sys_flag: i32,
    /// When the producer created the message, in milliseconds.
    pub born_timestamp_ms: i64,
    /// The producer's address.
    pub born_host: SocketAddr,
    /// This broker's address.
    pub store_host: SocketAddr,
    /// How often the message was delivered before.
    pub reconsume_times: i32,
    /// Log offset of the half message in a commit record, else 0.
    pub prepared_transaction_offset: i64,
    /// The body as it is stored: compressed if the system flag indicates it.
    pub body: &'a [u8],
    /// Property text in pieces that are joined (with a 0x02 where a piece leaves its last one out).
    pub properties: &'a [&'a str],
}

/// Why a message cannot be encoded as a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EncodeError {
    /// The topic is empty or longer than [`TOPIC_BYTES_MAX`].
    #[error("invalid topic length {0}: expected 1 to {TOPIC_BYTES_MAX} bytes")]
    Topic(usize),
    /// The properties are longer than [`properties::BYTES_MAX`].
    #[error("properties of {0} bytes are longer than {max}", max = properties::BYTES_MAX)]
    Properties(usize),
    /// The record's size does not fit in 32 bits.
    #[error("a record of {0} bytes is too long")]
    Size(usize),
}

/// Appends the record of `parts` to `out` and returns its size. Queue offset, log offset and store timestamp are 0
/// until [`patch`] sets them. After an error `out` is as before.
#[inline]
pub fn encode(parts: &RecordParts<'_>, out: &mut Vec<u8>) -> Result<usize, EncodeError> {
    let mut flags = parts.sys_flag & !(sys_flag::BORN_HOST_V6 | sys_flag::STORE_HOST_V6);
    if parts.born_host.is_ipv6() {
        flags |= sys_flag::BORN_HOST_V6;
    }
    if parts.store_host.is_ipv6() {
        flags |= sys_flag::STORE_HOST_V6;
    }
    let topic_len = parts.topic.len();
    if topic_len == 0 || topic_len > TOPIC_BYTES_MAX {
        return Err(EncodeError::Topic(topic_len));
    }
    let properties_len = joined_len(parts.properties);
    if properties_len > properties::BYTES_MAX {
        return Err(EncodeError::Properties(properties_len));
    }
    let wide_topic = topic_len > TOPIC_BYTES_MAX_V1;
    let hosts = extra_host_bytes(flags);
    let size = FIXED_BYTES + hosts + usize::from(wide_topic) + parts.body.len() + topic_len + properties_len;
    let size_field = i32::try_from(size).map_err(|_| EncodeError::Size(size))?;

    let start = out.len();
    out.reserve(size);
    let mut fixed = [0; BORN_HOST_AT];
    let magic = if wide_topic { MAGIC_V2 } else { MAGIC_V1 };
    let numbers = [size_field, magic, body_crc(parts.body), parts.queue_id, parts.flag];
    for (field, number) in fixed.as_chunks_mut::<4>().0.iter_mut().zip(numbers) {
        *field = number.to_be_bytes();
    }
    fixed[SYS_FLAG_AT..SYS_FLAG_AT + 4].copy_from_slice(&flags.to_be_bytes());
    fixed[SYS_FLAG_AT + 4..].copy_from_slice(&parts.born_timestamp_ms.to_be_bytes());
    out.extend_from_slice(&fixed);
    put_host(out, parts.born_host);
    out.extend_from_slice(&0_i64.to_be_bytes());
    put_host(out, parts.store_host);
    let mut fixed = [0; 16];
    fixed[..4].copy_from_slice(&parts.reconsume_times.to_be_bytes());
    fixed[4..12].copy_from_slice(&parts.prepared_transaction_offset.to_be_bytes());
    // Lengths below are parts of `size`, which fits an i32; topic and properties were checked against their limits.
    fixed[12..].copy_from_slice(&(parts.body.len() as i32).to_be_bytes());
    out.extend_from_slice(&fixed);
    out.extend_from_slice(parts.body);
    if wide_topic {
        out.extend_from_slice(&(topic_len as i16).to_be_bytes());
    } else {
        out.push(topic_len as u8);
    }
    out.extend_from_slice(parts.topic.as_bytes());
    out.extend_from_slice(&(properties_len as i16).to_be_bytes());
    put_joined(out, parts.properties);
    debug_assert_eq!(out.len() - start, size, "the size field must be the sum of what was written");
    Ok(size)
}

/// Makes a record that was encoded without a body describe the body of `source`, and returns the position at which that
/// body belongs. The caller sends it as a slice of its own, instead of copying it.
pub fn detach_body(record: &mut [u8], source: &RecordView<'_>) -> usize {
    let len_at = body_len_at(record);
    let size = record.len() + source.body.len();
    for (at, number) in [(0, size as i32), (CRC_AT, source.body_crc), (len_at, source.body.len() as i32)] {
        record[at..at + 4].copy_from_slice(&number.to_be_bytes());
    }
    len_at + 4
}

/// The encoded parts that the records of a batch share. They differ in flag, body and their own properties.
#[derive(Clone, Debug)]
pub struct Template {
    /// Everything before the body.
    head: Range<usize>,
    /// Everything between the body and a message's own properties.
    middle: Range<usize>,
    /// The properties after those.
    end: Range<usize>,
    /// Bytes of the topic with its length.
    topic_bytes: usize,
    bytes: Vec<u8>,
}

impl Template {
    /// The flag and body of `parts` are unused. Its properties precede those of each message, and `after` follow them.
    pub fn new(parts: &RecordParts<'_>, after: &[&str]) -> Result<Template, EncodeError> {
        let mut bytes = Vec::new();
        let size = encode(&RecordParts { body: &[], ..*parts }, &mut bytes)?;
        let topic_bytes = 1 + usize::from(parts.topic.len() > TOPIC_BYTES_MAX_V1) + parts.topic.len();
        let body_at = size - joined_len(parts.properties) - 2 - topic_bytes;
        if parts.properties.iter().rfind(|piece| !piece.is_empty()).is_some_and(|piece| is_open(piece)) {
            bytes.push(PROPERTY_SEPARATOR as u8);
        }
        let own_at = bytes.len();
        put_joined(&mut bytes, after);
        Ok(Template { head: 0..body_at, middle: body_at..own_at, end: own_at..bytes.len(), topic_bytes, bytes })
    }

    /// Appends the same record as [`encode`], and returns its size. Appends nothing and returns `None` if `own`, the
    /// message's properties, is empty, or if the record cannot be encoded.
    #[inline(always)]
    pub fn encode(&self, flag: i32, body: &[u8], own: &[u8], out: &mut Vec<u8>) -> Option<usize> {
        let [head, middle, end] = [&self.head, &self.middle, &self.end].map(|range| &self.bytes[range.clone()]);
        let adds_separator = *own.last()? != PROPERTY_SEPARATOR as u8 && !end.is_empty();
        let size = self.bytes.len() + body.len() + own.len() + usize::from(adds_separator);
        let properties_len_at = head.len() + body.len() + self.topic_bytes;
        let properties_len = i16::try_from(size - properties_len_at - 2).ok()?;
        let size_field = i32::try_from(size).ok()?;
        let crc = body_crc(body);

        let start = out.len();
        out.extend_from_slice(head);
        out.extend_from_slice(body);
        out.extend_from_slice(middle);
        out.extend_from_slice(own);
        if adds_separator {
            out.push(PROPERTY_SEPARATOR as u8);
        }
        out.extend_from_slice(end);
        let record = &mut out[start..];
        // The body is shorter than the record.
        for (at, number) in [(FLAG_AT, flag), (CRC_AT, crc), (0, size_field), (head.len() - 4, body.len() as i32)] {
            record[at..][..4].copy_from_slice(&number.to_be_bytes());
        }
        record[properties_len_at..][..2].copy_from_slice(&properties_len.to_be_bytes());
        Some(size)
    }
}

/// The fields that are assigned when a record is appended to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Placement {
    /// The message's index in its queue; 0 for half messages and rollbacks.
    pub queue_offset: i64,
    /// Bytes from the start of the log.
    pub log_offset: i64,
    /// When the record was stored, in milliseconds.
    pub store_timestamp_ms: i64,
}

/// Sets the fields of `placement` in a record that [`encode`] wrote. It loses its checksum, which covers them.
///
/// # Panics
/// When `record` is shorter than a record's fixed part.
#[inline]
pub fn patch(record: &mut [u8], placement: &Placement) {
    assert!(record.len() >= RECORD_BYTES_MIN, "only a whole record can be patched");
    remove_checksum(record);

    let store_timestamp_at = BORN_HOST_AT + sys_flag::born_host_len(sys_flag_of(record));
    record[QUEUE_OFFSET_AT..QUEUE_OFFSET_AT + 8].copy_from_slice(&placement.queue_offset.to_be_bytes());
    record[LOG_OFFSET_AT..LOG_OFFSET_AT + 8].copy_from_slice(&placement.log_offset.to_be_bytes());
    record[store_timestamp_at..store_timestamp_at + 8].copy_from_slice(&placement.store_timestamp_ms.to_be_bytes());
}

/// Updates the size and the properties length of a record whose properties, its last field, grew by `grown` bytes.
///
/// # Panics
/// When `record` is not the whole of such a record.
pub fn resize_properties(record: &mut [u8], grown: isize) {
    let size = record.len() as i32;
    record[..4].copy_from_slice(&size.to_be_bytes());
    let body_len_at = body_len_at(record);
    let int = |at: usize| i32::from_be_bytes([record[at], record[at + 1], record[at + 2], record[at + 3]]);
    let topic_len_at = body_len_at + 4 + int(body_len_at) as usize;
    let properties_len_at = match int(4) {
        MAGIC_V2 => {
            topic_len_at + 2 + usize::from(u16::from_be_bytes([record[topic_len_at], record[topic_len_at + 1]]))
        }
        _ => topic_len_at + 1 + usize::from(record[topic_len_at]),
    };
    let len = &mut record[properties_len_at..properties_len_at + 2];
    let grown = i16::from_be_bytes([len[0], len[1]]) + grown as i16;
    len.copy_from_slice(&grown.to_be_bytes());
}

/// CRC-32 of a stored body without its sign bit, as the record's third field holds it.
#[inline]
pub fn body_crc(body: &[u8]) -> i32 {
    // A new hasher would detect the CPU's features on every call.
    static INITIAL: LazyLock<crc32fast::Hasher> = LazyLock::new(crc32fast::Hasher::new);
    let mut hasher = INITIAL.clone();
    hasher.update(body);
    (hasher.finalize() & 0x7FFF_FFFF) as i32
}

/// The last property of a record with a whole-record CRC, before [`seal`] fills it in: the name, ten digits and the
/// separator.
pub const CRC_PROPERTY_UNSET: &str = "__CRC32#\u{1}0000000000\u{2}";
const CRC_DIGITS: usize = 10;

/// Writes the CRC of the record before its last property, which is [`CRC_PROPERTY_UNSET`], into that property.
/// Java: `common/message/MessageDecoder.java`, `createCrc32`.
///
/// # Panics
/// When `record` is shorter than that property.
pub fn seal(record: &mut [u8]) {
    let (covered, property) = record.split_at_mut(record.len() - CRC_PROPERTY_UNSET.len());
    let mut crc = body_crc(covered);
    let digits_at = property.len() - 1 - CRC_DIGITS;
    // The least significant digit comes first.
    for digit in &mut property[digits_at..digits_at + CRC_DIGITS] {
        *digit = b'0' + (crc % 10) as u8;
        crc /= 10;
    }
}

/// Whether the CRC in the last property of a record is right; `None` when it has none.
pub fn sealed(record: &[u8]) -> Option<bool> {
    let (covered, property) = record.split_at(record.len().checked_sub(CRC_PROPERTY_UNSET.len())?);
    let digits = property.strip_prefix(b"__CRC32#\x01")?.strip_suffix(b"\x02")?;
    let value = digits
        .iter()
        .rev()
        .try_fold(0_i64, |value, digit| digit.is_ascii_digit().then(|| value * 10 + i64::from(digit - b'0')))?;
    Some(value == i64::from(body_crc(covered)))
}

/// The eight bytes of a blank record that fills `len` bytes; what follows them up to the end of the file is undefined.
pub fn blank(len: u32) -> [u8; 8] {
    let mut bytes = [0; 8];
    bytes[..4].copy_from_slice(&len.to_be_bytes());
    bytes[4..].copy_from_slice(&MAGIC_BLANK.to_be_bytes());
    bytes
}

#[inline(always)]
fn put_host(out: &mut Vec<u8>, host: SocketAddr) {
    let port = u32::from(host.port()).to_be_bytes();
    match host {
        SocketAddr::V4(host) => out.extend_from_slice([host.ip().octets(), port].as_flattened()),
        SocketAddr::V6(host) => {
            out.extend_from_slice(&host.ip().octets());
            out.extend_from_slice(&port);
        }
    }
}

/// Whether a 0x02 must be inserted after this text, before the next piece.
fn is_open(text: &str) -> bool {
    text.as_bytes().last().is_some_and(|last| *last != PROPERTY_SEPARATOR as u8)
}

/// Length of the pieces joined by [`put_joined`].
#[inline]
fn joined_len(pieces: &[&str]) -> usize {
    let mut len = 0;
    let mut open = false;
    for piece in pieces.iter().filter(|piece| !piece.is_empty()) {
        len += usize::from(open) + piece.len();
        open = is_open(piece);
    }
    len
}

#[inline]
fn put_joined(out: &mut Vec<u8>, pieces: &[&str]) {
    let mut open = false;
    for piece in pieces.iter().filter(|piece| !piece.is_empty()) {
        if open {
            out.push(PROPERTY_SEPARATOR as u8);
        }
        out.extend_from_slice(piece.as_bytes());
        open = is_open(piece);
    }
}

#[inline(always)]
fn sys_flag_of(record: &[u8]) -> i32 {
    i32::from_be_bytes(*record[SYS_FLAG_AT..].first_chunk().expect("the record has its whole header"))
}

/// How much longer a record's two hosts are than with IPv4.
#[inline(always)]
fn extra_host_bytes(flags: i32) -> usize {
    (sys_flag::born_host_len(flags) - 8) + (sys_flag::store_host_len(flags) - 8)
}

#[inline(always)]
fn body_len_at(record: &[u8]) -> usize {
    BODY_LEN_AT + extra_host_bytes(sys_flag_of(record))
}

// The positions above must be those of the layout.
const _: () = assert!(SYS_FLAG_AT == LOG_OFFSET_AT + 8 && LOG_OFFSET_AT == QUEUE_OFFSET_AT + 8);
