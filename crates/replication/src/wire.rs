//! The wire format between master and slave. Java: `store/ha/DefaultHAConnection.java`,
//! `store/ha/DefaultHAClient.java`.
//!
//! The slave sends 8-byte reports, each with the offset at which its log ends. The first report tells the master where
//! to start. The master sends frames: a log offset (8 bytes), a length (4 bytes), and that many bytes of its log. An
//! empty frame is a heartbeat. Within an epoch, a header with the length -1 carries the confirm offset.

use bytes::Buf;

/// Size of a slave's report.
pub(crate) const REPORT_BYTES: usize = 8;
/// Size of a frame header.
pub(crate) const HEADER_BYTES: usize = 12;
/// A header with this length carries the confirm offset.
pub(crate) const CONFIRM: i32 = -1;

/// The header that precedes a frame's payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameHeader {
    pub(crate) log_offset: i64,
    /// Size of the payload. A negative size other than [`CONFIRM`] is invalid.
    pub(crate) len: i32,
}

impl FrameHeader {
    pub(crate) fn encode(self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..8].copy_from_slice(&self.log_offset.to_be_bytes());
        bytes[8..].copy_from_slice(&self.len.to_be_bytes());
        bytes
    }

    /// Returns `None` if the header is incomplete.
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<FrameHeader> {
        if bytes.len() < HEADER_BYTES {
            return None;
        }
        Some(FrameHeader { log_offset: bytes.get_i64(), len: bytes.get_i32() })
    }
}

/// The slave's side of a wire format.
pub(crate) trait Decoder {
    /// Consumes the next piece from `bytes`. Returns `None` when more input is needed.
    fn decode<'b>(&mut self, bytes: &mut &'b [u8]) -> Result<Option<Piece<'b>>, FrameError>;

    /// The last confirm offset received; `None` outside an epoch.
    fn confirmed(&self) -> Option<i64>;

    /// Encodes a report.
    fn report(log_offset: i64) -> impl AsRef<[u8]> + Send;
}

/// Why a master's stream cannot be followed any further.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("invalid frame length {0}")]
    Length(i32),
    #[error("invalid frame type {0}")]
    Type(i32),
    #[error("the master has begun epoch {0}")]
    NewEpoch(i32),
}

/// Decodes a master's frames incrementally, however the reads split them.
#[derive(Debug, Default)]
pub struct FrameReader {
    /// The header that is being read.
    header: [u8; HEADER_BYTES],
    header_len: usize,
    /// The log offset of the frame's next byte.
    next: i64,
    /// The bytes of the frame's payload that have not been read yet.
    left: usize,
    /// The last confirm offset received. `None` outside an epoch, where a master must not send one.
    confirmed: Option<i64>,
}

/// A part of the master's stream.
#[derive(Debug, PartialEq, Eq)]
pub enum Piece<'b> {
    /// The start of a frame, which may be empty, with the log offset of the next byte that the master sends.
    Begin(i64),
    /// A log offset, and the bytes of the master's log that start there.
    Bytes(i64, &'b [u8]),
}

impl FrameReader {
    /// A reader that accepts confirm offsets.
    pub(crate) fn in_epoch() -> FrameReader {
        FrameReader { confirmed: Some(-1), ..FrameReader::default() }
    }

    /// Consumes the next piece from `bytes`. Returns `None` when more input is needed.
    ///
    /// # Errors
    /// Returns the length of a frame if it is negative.
    pub fn next<'b>(&mut self, bytes: &mut &'b [u8]) -> Result<Option<Piece<'b>>, i32> {
        if self.left > 0 && !bytes.is_empty() {
            let (piece, rest) = bytes.split_at(self.left.min(bytes.len()));
            let log_offset = self.next;
            self.next = self.next.saturating_add(piece.len() as i64);
            self.left -= piece.len();
            *bytes = rest;
            return Ok(Some(Piece::Bytes(log_offset, piece)));
        }

        let len = bytes.len().min(HEADER_BYTES - self.header_len);
        let (piece, rest) = bytes.split_at(len);
        self.header[self.header_len..self.header_len + len].copy_from_slice(piece);
        self.header_len += len;
        *bytes = rest;
        let Some(header) = FrameHeader::decode(&self.header[..self.header_len]) else { return Ok(None) };
        self.header_len = 0;

        if header.len == CONFIRM
            && let Some(confirmed) = &mut self.confirmed
        {
            *confirmed = header.log_offset;
            return Ok(Some(Piece::Bytes(self.next, &[])));
        }
        self.next = header.log_offset;
        self.left = usize::try_from(header.len).map_err(|_| header.len)?;
        Ok(Some(Piece::Begin(header.log_offset)))
    }
}

impl Decoder for FrameReader {
    #[inline]
    fn decode<'b>(&mut self, bytes: &mut &'b [u8]) -> Result<Option<Piece<'b>>, FrameError> {
        self.next(bytes).map_err(FrameError::Length)
    }

    fn confirmed(&self) -> Option<i64> {
        self.confirmed
    }

    fn report(log_offset: i64) -> impl AsRef<[u8]> + Send {
        log_offset.to_be_bytes()
    }
}

/// Returns the last complete report, which supersedes the earlier ones, and the number of bytes consumed.
pub(crate) fn last_report(bytes: &[u8]) -> Option<(i64, usize)> {
    let used = bytes.len() - bytes.len() % REPORT_BYTES;
    let last = bytes[..used].last_chunk::<REPORT_BYTES>()?;
    Some((i64::from_be_bytes(*last), used))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_starts_with_offset_and_length() {
        let header = FrameHeader { log_offset: 0x0102_0304_0506_0708, len: 0x0A0B_0C0D };
        let bytes = header.encode();
        assert_eq!(bytes, [1, 2, 3, 4, 5, 6, 7, 8, 10, 11, 12, 13]);
        assert_eq!(FrameHeader::decode(&bytes), Some(header));
        for len in 0..HEADER_BYTES {
            assert_eq!(FrameHeader::decode(&bytes[..len]), None);
        }
    }

    #[test]
    fn frames_decode_the_same_however_they_are_split() {
        let header = |log_offset, len| FrameHeader { log_offset, len }.encode().to_vec();
        let bytes = [header(100, 3), b"abc".to_vec(), header(103, 0), header(103, 2), b"de".to_vec()].concat();
        for size in 1..=bytes.len() {
            let mut reader = FrameReader::default();
            let mut begins = Vec::new();
            let mut log = Vec::new();
            for mut chunk in bytes.chunks(size) {
                while let Some(piece) = reader.next(&mut chunk).unwrap() {
                    match piece {
                        Piece::Begin(log_offset) => begins.push(log_offset),
                        Piece::Bytes(log_offset, bytes) => {
                            assert_eq!(log_offset, 100 + log.len() as i64);
                            log.extend_from_slice(bytes);
                        }
                    }
                }
            }
            assert_eq!((begins, log), (vec![100, 103, 103], b"abcde".to_vec()), "{size}");
        }

        let negative = header(7, -1);
        assert_eq!(FrameReader::default().next(&mut &negative[..]), Err(-1));
    }

    #[test]
    fn the_last_complete_report_counts() {
        let mut bytes = [7_i64.to_be_bytes(), 9_i64.to_be_bytes()].concat();
        assert_eq!(last_report(&bytes), Some((9, 16)));
        bytes.extend([1, 2, 3]);
        assert_eq!(last_report(&bytes), Some((9, 16)));
        assert_eq!(last_report(&bytes[..7]), None);
    }
}
