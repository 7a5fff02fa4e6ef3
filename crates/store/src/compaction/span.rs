//! The ranges of offsets and times that manifests and segment headers record, as big-endian fields.

use bytes::{Buf, BufMut, TryGetError};

/// The ranges that a block's or a segment's records lie in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    /// Queue offset of the first message.
    pub(crate) first: i64,
    /// Queue offset after the last message.
    pub(crate) end: i64,
    /// The latest store timestamp.
    pub(crate) stored_ms: i64,
    /// The lowest and the highest log offset.
    pub(crate) log_offsets: (i64, i64),
}

impl Span {
    pub(super) const BYTES: usize = 40;

    /// The span of these records followed by `next`.
    pub(super) fn join(self, next: Span) -> Span {
        Span {
            first: self.first,
            end: next.end,
            stored_ms: self.stored_ms.max(next.stored_ms),
            log_offsets: (self.log_offsets.0.min(next.log_offsets.0), self.log_offsets.1.max(next.log_offsets.1)),
        }
    }

    pub(super) fn may_hold(&self, log_offset: i64) -> bool {
        (self.log_offsets.0..=self.log_offsets.1).contains(&log_offset)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        for field in [self.first, self.end, self.stored_ms, self.log_offsets.0, self.log_offsets.1] {
            out.put_i64(field);
        }
    }

    pub(super) fn decode(bytes: &mut &[u8]) -> Result<Span, TryGetError> {
        let mut next = || bytes.try_get_i64();
        Ok(Span { first: next()?, end: next()?, stored_ms: next()?, log_offsets: (next()?, next()?) })
    }

    /// Whether the spans are not empty, and follow each other without overlapping.
    pub(super) fn are_ascending(spans: impl Iterator<Item = Span>) -> bool {
        let mut previous_end = 0;
        for span in spans {
            if span.first < previous_end || span.end <= span.first {
                return false;
            }
            previous_end = span.end;
        }
        true
    }
}
