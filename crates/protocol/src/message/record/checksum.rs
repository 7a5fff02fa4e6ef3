//! The checksum of everything in a record besides its body. RocketMQ has no field for it, so it shares that of the
//! prepared transaction offset, on which RocketMQ bases nothing.
//!
//! ```text
//! 4 bits: 0101 │ 36 bits: distance to the half message of a commit, or 0 │ 24 bits of a CRC-32
//! ```
//!
//! The CRC starts from the distance, and covers the bytes before the field and those after the body. The lengths of a
//! record must add up, which protects that of the body.
//!
//! A negative offset needs the whole field. Such a record is [sealed](seal) instead, if it has the property for that.

use super::{CRC_PROPERTY_UNSET, LOG_OFFSET_AT, RecordView, body_len_at, seal, sealed};

const FIELD_BYTES: usize = size_of::<i64>();
const CRC_BITS: u32 = 24;
const CRC_MASK: i64 = (1 << CRC_BITS) - 1;
const DISTANCE_BITS: u32 = 36;
const DISTANCE_MAX: i64 = (1 << DISTANCE_BITS) - 1;
const MARKER_SHIFT: u32 = DISTANCE_BITS + CRC_BITS;
/// An offset has four equal bits there, so one flipped bit cannot turn a checksum into an offset.
const MARKER: i64 = 0b0101 << MARKER_SHIFT;

/// Gives a record a checksum, after its last [`patch`](super::patch). It gets none if its prepared transaction offset
/// is not within the 64 GiB before the record, unless that is negative and the record ends with [`CRC_PROPERTY_UNSET`].
///
/// # Panics
/// When `record` is not the whole of what [`encode`](super::encode) has written.
#[inline]
pub fn add_checksum(record: &mut [u8]) {
    let field_at = field_at(record);
    let distance = match i64::from_be_bytes(read(record, field_at)) {
        0 => 0,
        offset @ 1.. => match log_offset(record) - offset {
            distance @ 1..=DISTANCE_MAX => distance,
            _ => return,
        },
        _ if record.ends_with(CRC_PROPERTY_UNSET.as_bytes()) => return seal(record),
        _ => return,
    };

    let field = compute(record, field_at, distance);
    record[field_at..][..FIELD_BYTES].copy_from_slice(&field.to_be_bytes());
}

/// Puts the prepared transaction offset back in the place of a checksum, before the record is changed.
///
/// # Panics
/// When `record` is shorter than its header.
#[inline]
pub(crate) fn remove_checksum(record: &mut [u8]) {
    let field_at = field_at(record);
    let field = i64::from_be_bytes(read(record, field_at));
    if is_checksum(field) {
        let offset = prepared_offset(field, log_offset(record));
        record[field_at..][..FIELD_BYTES].copy_from_slice(&offset.to_be_bytes());
    }
}

impl RecordView<'_> {
    /// Whether the body matches its CRC, and the rest matches its checksum if there is one.
    ///
    /// # Panics
    /// When `bytes` do not begin with this record.
    #[inline]
    pub fn is_intact(&self, bytes: &[u8]) -> bool {
        let record = &bytes[..self.size];
        let field_at = field_at(record);
        let field = i64::from_be_bytes(read(record, field_at));
        if is_checksum(field) {
            return self.crc_matches() && field == compute(record, field_at, distance(field));
        }

        // Zeros at the end of the properties would have erased the seal too.
        self.crc_matches() && (field >= 0 || sealed(record).unwrap_or(!self.properties_bytes.ends_with(&[0])))
    }
}

/// The prepared transaction offset that the field of the record at `log_offset` stands for.
#[inline(always)]
pub(super) fn prepared_offset(field: i64, log_offset: i64) -> i64 {
    if !is_checksum(field) {
        return field;
    }

    match distance(field) {
        0 => 0,
        distance => log_offset.wrapping_sub(distance),
    }
}

/// Whether the field has a checksum, though perhaps a damaged one.
#[inline(always)]
fn is_checksum(field: i64) -> bool {
    !matches!(field >> MARKER_SHIFT, 0 | -1)
}

#[inline(always)]
fn distance(field: i64) -> i64 {
    (field >> CRC_BITS) & DISTANCE_MAX
}

#[inline(always)]
fn compute(record: &[u8], field_at: usize, distance: i64) -> i64 {
    let body_len_at = field_at + FIELD_BYTES;
    let body_end = body_len_at + size_of::<u32>() + u32::from_be_bytes(read(record, body_len_at)) as usize;

    let mut crc = crc32fast::Hasher::new_with_initial((distance ^ (distance >> u32::BITS)) as u32);
    crc.update(&record[..field_at]);
    crc.update(&record[body_end..]);
    MARKER | (distance << CRC_BITS) | (i64::from(crc.finalize()) & CRC_MASK)
}

#[inline(always)]
fn field_at(record: &[u8]) -> usize {
    body_len_at(record) - FIELD_BYTES
}

#[inline(always)]
fn log_offset(record: &[u8]) -> i64 {
    i64::from_be_bytes(read(record, LOG_OFFSET_AT))
}

#[inline(always)]
fn read<const N: usize>(record: &[u8], at: usize) -> [u8; N] {
    *record[at..].first_chunk().expect("the record has its whole header")
}
