//! The values that entries and snapshots consist of. Numbers are LEB128, and signed ones are zigzag-encoded first.

use raptormq_store::QueueType;

use super::Progress;
use crate::segment::{Fingerprint, ObjectId, Segment};

/// Appends values to a buffer.
#[derive(Default)]
pub(super) struct Encoder(pub(super) Vec<u8>);

/// Takes values from the front of a buffer. `None` means that it is malformed.
pub(super) struct Decoder<'a>(pub(super) &'a [u8]);

impl Encoder {
    pub(super) fn unsigned(&mut self, value: u64) {
        self.0.extend_from_slice(unsigned_varint::encode::u64(value, &mut unsigned_varint::encode::u64_buffer()));
    }

    pub(super) fn signed(&mut self, value: i64) {
        self.unsigned(((value << 1) ^ (value >> 63)) as u64);
    }

    /// A value as its difference from one that the decoder knows.
    pub(super) fn relative(&mut self, value: i64, base: i64) {
        self.signed(value.wrapping_sub(base));
    }

    pub(super) fn flag(&mut self, value: bool) {
        self.unsigned(value.into());
    }

    pub(super) fn text(&mut self, text: &str) {
        self.unsigned(text.len() as u64);
        self.0.extend_from_slice(text.as_bytes());
    }

    pub(super) fn option<T>(&mut self, value: Option<T>, encode: impl FnOnce(&mut Encoder, T)) {
        self.flag(value.is_some());
        if let Some(value) = value {
            encode(self, value);
        }
    }

    pub(super) fn list<T>(&mut self, items: impl ExactSizeIterator<Item = T>, mut encode: impl FnMut(&mut Encoder, T)) {
        self.unsigned(items.len() as u64);
        items.for_each(|item| encode(self, item));
    }

    pub(super) fn queue_id(&mut self, queue_id: i32) {
        self.signed(queue_id.into());
    }

    pub(super) fn queue_type(&mut self, queue_type: QueueType) {
        self.flag(queue_type == QueueType::Batch);
    }

    pub(super) fn id(&mut self, id: ObjectId) {
        self.unsigned(id.generation);
        self.unsigned(id.number);
    }

    pub(super) fn progress(&mut self, progress: &Progress) {
        self.signed(progress.log_offset);
        self.fingerprint(progress.last_record, progress.log_offset);
        self.signed(progress.complete_ms);
    }

    pub(super) fn segment(&mut self, segment: &Segment) {
        self.id(segment.id);
        self.signed(segment.log.start);
        self.relative(segment.log.end, segment.log.start);
        self.signed(segment.first_ms);
        self.relative(segment.last_ms, segment.first_ms);
        self.unsigned(segment.bytes);
        self.unsigned(segment.table_at);
        self.unsigned(segment.directory_at);
        self.fingerprint(segment.last_record, segment.log.end);
    }

    fn fingerprint(&mut self, fingerprint: Option<Fingerprint>, log_end: i64) {
        self.option(fingerprint, |out, fingerprint| {
            out.relative(fingerprint.log_offset, log_end);
            out.unsigned(fingerprint.crc.into());
        });
    }
}

impl<'a> Decoder<'a> {
    pub(super) fn unsigned(&mut self) -> Option<u64> {
        let (value, rest) = unsigned_varint::decode::u64(self.0).ok()?;
        self.0 = rest;
        Some(value)
    }

    pub(super) fn signed(&mut self) -> Option<i64> {
        self.unsigned().map(|value| (value >> 1) as i64 ^ -((value & 1) as i64))
    }

    pub(super) fn relative(&mut self, base: i64) -> Option<i64> {
        self.signed().map(|difference| base.wrapping_add(difference))
    }

    pub(super) fn flag(&mut self) -> Option<bool> {
        self.unsigned().filter(|value| *value <= 1).map(|value| value == 1)
    }

    pub(super) fn text(&mut self) -> Option<&'a str> {
        let len = self.unsigned()?.try_into().ok()?;
        str::from_utf8(self.0.split_off(..len)?).ok()
    }

    pub(super) fn option<T>(&mut self, decode: impl FnOnce(&mut Self) -> Option<T>) -> Option<Option<T>> {
        if self.flag()? { decode(self).map(Some) } else { Some(None) }
    }

    /// Nothing is allocated in advance, so a wrong count fails at the end of the buffer.
    pub(super) fn list<T, C: FromIterator<T>>(&mut self, mut decode: impl FnMut(&mut Self) -> Option<T>) -> Option<C> {
        (0..self.unsigned()?).map(|_| decode(self)).collect()
    }

    /// Returns `value` if everything was decoded.
    pub(super) fn finish<T>(self, value: T) -> Option<T> {
        self.0.is_empty().then_some(value)
    }

    pub(super) fn crc(&mut self) -> Option<u32> {
        self.unsigned()?.try_into().ok()
    }

    pub(super) fn queue_id(&mut self) -> Option<i32> {
        self.signed()?.try_into().ok()
    }

    pub(super) fn queue_type(&mut self) -> Option<QueueType> {
        self.flag().map(|is_batch| if is_batch { QueueType::Batch } else { QueueType::Simple })
    }

    pub(super) fn id(&mut self) -> Option<ObjectId> {
        Some(ObjectId { generation: self.unsigned()?, number: self.unsigned()? })
    }

    pub(super) fn progress(&mut self) -> Option<Progress> {
        let log_offset = self.signed()?;
        Some(Progress { log_offset, last_record: self.fingerprint(log_offset)?, complete_ms: self.signed()? })
    }

    pub(super) fn segment(&mut self) -> Option<Segment> {
        let (id, start) = (self.id()?, self.signed()?);
        let (end, first_ms) = (self.relative(start)?, self.signed()?);
        Some(Segment {
            id,
            log: start..end,
            first_ms,
            last_ms: self.relative(first_ms)?,
            bytes: self.unsigned()?,
            table_at: self.unsigned()?,
            directory_at: self.unsigned()?,
            last_record: self.fingerprint(end)?,
        })
    }

    fn fingerprint(&mut self, log_end: i64) -> Option<Option<Fingerprint>> {
        self.option(|input| Some(Fingerprint { log_offset: input.relative(log_end)?, crc: input.crc()? }))
    }
}
