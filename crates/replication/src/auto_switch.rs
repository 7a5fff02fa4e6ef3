//! RocketMQ's wire format in controller mode. Java: `store/ha/autoswitch/AutoSwitchHAClient.java`,
//! `store/ha/autoswitch/AutoSwitchHAConnection.java`. Numbers are big-endian.
//!
//! ```text
//! hello   slave   1 (4), syncFromLastFile (2), asyncLearner (2), id (8)
//! epochs  master  1 (4), length (4), log end (8), last epoch (4), for each epoch: number (4), start (8)
//! report  slave   2 (4), log end (8)
//! frame   master  2 (4), length (4), log offset (8), epoch (4), its start (8), confirm offset (8), bytes of the log
//! ```
//!
//! The epoch and its start in a frame's header are called the frame's label.

use std::io;

use bytes::{Buf as _, BufMut as _, Bytes};
use raptormq_store::{EpochEntry, Term};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::frames::{Encoder, Frames};
use crate::hello::Applicant;
use crate::wire::{Decoder, FrameError, Piece};

/// The types of messages. Java: `HAConnectionState`.
const HANDSHAKE: i32 = 1;
const TRANSFER: i32 = 2;

const ENTRY_BYTES: usize = 12;
const REPORT_BYTES: usize = 12;
const HEADER_BYTES: usize = 36;
/// RocketMQ has space for this many epochs.
const ENTRIES_SENT_MAX: usize = 1000;
/// The size of a RocketMQ slave's read buffer, which limits the list of epochs.
const ENTRIES_BYTES_MAX: usize = 4 << 20;

/// The label of records from before the first epoch.
const BEFORE_EPOCHS: EpochEntry = EpochEntry { epoch: 0, start: 0 };
/// The label that a RocketMQ slave assumes at first, and so does not record.
const NO_EPOCH: EpochEntry = EpochEntry { epoch: -1, start: 0 };

/// Encodes a slave's first message. RocketMQ misreads the message unless it arrives in one piece.
pub(crate) fn encode_hello(id: i64, is_learner: bool, starts_at_last_file: bool) -> Vec<u8> {
    let mut bytes = Vec::new();
    bytes.put_i32(HANDSHAKE);
    bytes.put_i16(starts_at_last_file.into());
    bytes.put_i16(is_learner.into());
    bytes.put_i64(id);
    bytes
}

/// Reads the rest of a hello that began with `head`. Returns `None` for other data, such as classic reports.
pub(crate) async fn read_hello(
    head: i64,
    reader: &mut (impl AsyncRead + Unpin + ?Sized),
) -> io::Result<Option<Applicant>> {
    let [0, 0, 0, 1, 0, last_file @ (0 | 1), 0, learner @ (0 | 1)] = head.to_be_bytes() else { return Ok(None) };
    let Ok(id) = reader.read_i64().await?.try_into() else { return Ok(None) };
    Ok(Some(Applicant {
        id,
        is_learner: learner == 1,
        starts_at_last_file: last_file == 1,
        supports_batch_queues: false,
    }))
}

/// A RocketMQ master's response to a hello.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct MasterEpochs {
    pub(crate) log_end: i64,
    /// The last epoch in the master's list, which may precede the master's own epoch; -1 if the list is empty.
    pub(crate) last_epoch: i32,
    /// The epochs that the master's log has reached.
    pub(crate) entries: Vec<EpochEntry>,
    /// The first log offset that has a label.
    pub(crate) labelled_from: i64,
}

impl MasterEpochs {
    pub(crate) async fn read(reader: &mut (impl AsyncRead + Unpin + ?Sized)) -> io::Result<MasterEpochs> {
        let kind = reader.read_i32().await?;
        let len = reader.read_u32().await? as usize;
        if kind != HANDSHAKE || len > ENTRIES_BYTES_MAX || !len.is_multiple_of(ENTRY_BYTES) {
            return Err(io::Error::other(format!(
                "invalid handshake of type {kind} with {len} bytes: the master must have enableControllerMode=true"
            )));
        }

        let log_end = reader.read_i64().await?;
        let last_epoch = reader.read_i32().await?;
        let mut bytes = vec![0; len];
        reader.read_exact(&mut bytes).await?;

        let decode = |mut entry: &[u8]| EpochEntry { epoch: entry.get_i32(), start: entry.get_i64() };
        let mut entries: Vec<EpochEntry> = bytes.chunks(ENTRY_BYTES).map(decode).collect();
        let labelled_from = entries.first().map_or(i64::MAX, |first| first.start);
        entries.retain(|entry| entry.epoch > BEFORE_EPOCHS.epoch && entry.start <= log_end);
        Ok(MasterEpochs { log_end, last_epoch, entries, labelled_from })
    }
}

/// Reads a slave's first report. A RocketMQ slave repeats its hello until it has the whole response.
pub(crate) async fn read_first_report(reader: &mut (impl AsyncRead + Unpin + ?Sized)) -> io::Result<i64> {
    loop {
        match reader.read_i32().await? {
            HANDSHAKE => reader.read_exact(&mut [0; 12]).await?,
            TRANSFER => return reader.read_i64().await,
            other => return Err(io::Error::other(format!("invalid message type {other}"))),
        };
    }
}

/// Like [`last_report`](crate::wire::last_report). Anything but a report is returned as the invalid offset -1.
pub(crate) fn last_report(bytes: &[u8]) -> Option<(i64, usize)> {
    let used = bytes.len() - bytes.len() % REPORT_BYTES;
    let mut last = &bytes[..used].last_chunk::<REPORT_BYTES>()?[..];
    let log_offset = if last.get_i32() == TRANSFER { last.get_i64() } else { -1 };
    Some((log_offset, used))
}

/// Encodes for a RocketMQ slave, which learns the epochs from the labels of the frames.
pub(crate) struct AutoSwitchEncoder<'a> {
    term: &'a Term,
    /// The epochs, which cover the whole log.
    labels: Vec<EpochEntry>,
}

impl AutoSwitchEncoder<'_> {
    pub(crate) fn new(term: &Term, mut entries: Vec<EpochEntry>) -> AutoSwitchEncoder<'_> {
        if entries.first().is_none_or(|first| first.start > 0) {
            entries.insert(0, BEFORE_EPOCHS);
        }
        AutoSwitchEncoder { term, labels: entries }
    }

    /// The response to a hello.
    pub(crate) fn encode_epochs(&self, log_end: i64) -> Vec<u8> {
        let newest = &self.labels[self.labels.len().saturating_sub(ENTRIES_SENT_MAX)..];
        let mut bytes = Vec::new();
        bytes.put_i32(HANDSHAKE);
        bytes.put_u32((newest.len() * ENTRY_BYTES) as u32);
        bytes.put_i64(log_end);
        bytes.put_i32(self.term.epoch);
        for entry in newest {
            bytes.put_i32(entry.epoch);
            bytes.put_i64(entry.start);
        }
        bytes
    }

    /// The epoch of the byte at a log offset, and where that epoch ends.
    fn label_at(&self, log_offset: i64) -> (EpochEntry, i64) {
        let count = self.labels.partition_point(|entry| entry.start <= log_offset);
        let label = if count == 0 { NO_EPOCH } else { self.labels[count - 1] };
        let epoch_end = self.labels.get(count).map_or(i64::MAX, |next| next.start);
        (label, epoch_end)
    }

    fn header(&self, log_offset: i64, len: usize, label: EpochEntry) -> Bytes {
        let mut bytes = Vec::with_capacity(HEADER_BYTES);
        bytes.put_i32(TRANSFER);
        // A frame's length is far below `i32::MAX`.
        bytes.put_i32(len as i32);
        bytes.put_i64(log_offset);
        bytes.put_i32(label.epoch);
        bytes.put_i64(label.start);
        bytes.put_i64(self.term.confirmed().value());
        bytes.into()
    }
}

impl Encoder for AutoSwitchEncoder<'_> {
    fn part(&self, frames: &mut Frames, log_offset: i64, part: &Bytes, frame_bytes: usize) {
        let mut at = 0;
        while at < part.len() {
            let frame_offset = log_offset + at as i64;
            let (label, epoch_end) = self.label_at(frame_offset);
            // A frame has one label, so it must not cross the end of an epoch.
            let len_max = frame_bytes.min(part.len() - at);
            let len = (epoch_end - frame_offset).min(len_max as i64) as usize;
            frames.push(self.header(frame_offset, len, label));
            frames.push(part.slice(at..at + len));
            at += len;
        }
    }

    /// A heartbeat has the label of the last byte sent. Otherwise a RocketMQ slave could record an epoch without
    /// records, and would then fail to record its own epoch if it were elected next.
    fn heartbeat(&self, frames: &mut Frames, log_offset: i64) {
        let (label, _) = self.label_at(log_offset - 1);
        frames.push(self.header(log_offset, 0, label));
    }

    fn finish(&self, _frames: &mut Frames) -> bool {
        !self.term.is_over()
    }
}

/// Decodes a RocketMQ master's frames incrementally.
///
/// The slave takes the epochs from the handshake, because a frame may carry the label of the next epoch. Labels are
/// only used to notice that the master has begun another epoch since the handshake.
#[derive(Debug)]
pub(crate) struct AutoSwitchDecoder {
    last_epoch: i32,
    header: [u8; HEADER_BYTES],
    header_len: usize,
    /// The log offset of the frame's next byte.
    next: i64,
    /// The bytes of the frame's payload that have not been read yet.
    left: usize,
    confirmed: i64,
}

impl AutoSwitchDecoder {
    pub(crate) fn new(last_epoch: i32) -> AutoSwitchDecoder {
        AutoSwitchDecoder { last_epoch, header: [0; HEADER_BYTES], header_len: 0, next: 0, left: 0, confirmed: -1 }
    }
}

impl Decoder for AutoSwitchDecoder {
    fn decode<'b>(&mut self, bytes: &mut &'b [u8]) -> Result<Option<Piece<'b>>, FrameError> {
        let wanted = if self.left > 0 { self.left } else { HEADER_BYTES - self.header_len };
        let (piece, rest) = bytes.split_at(wanted.min(bytes.len()));
        *bytes = rest;

        if self.left > 0 && !piece.is_empty() {
            let log_offset = self.next;
            self.next = self.next.saturating_add(piece.len() as i64);
            self.left -= piece.len();
            return Ok(Some(Piece::Bytes(log_offset, piece)));
        }

        self.header[self.header_len..][..piece.len()].copy_from_slice(piece);
        self.header_len += piece.len();
        if self.header_len < HEADER_BYTES {
            return Ok(None);
        }
        self.header_len = 0;

        let header = Header::decode(&self.header)?;
        if header.epoch > self.last_epoch {
            return Err(FrameError::NewEpoch(header.epoch));
        }

        self.left = usize::try_from(header.len).map_err(|_| FrameError::Length(header.len))?;
        self.confirmed = header.confirmed;

        // The heartbeats of a master with an empty log have no offset.
        if header.log_offset == -1 && header.len == 0 {
            return Ok(Some(Piece::Bytes(self.next, &[])));
        }
        self.next = header.log_offset;
        Ok(Some(Piece::Begin(header.log_offset)))
    }

    fn confirmed(&self) -> Option<i64> {
        Some(self.confirmed)
    }

    fn report(log_offset: i64) -> impl AsRef<[u8]> + Send {
        let mut bytes = [0; REPORT_BYTES];
        bytes[..4].copy_from_slice(&TRANSFER.to_be_bytes());
        bytes[4..].copy_from_slice(&log_offset.to_be_bytes());
        bytes
    }
}

/// The fields of a frame's header that a slave needs.
pub(crate) struct Header {
    pub(crate) len: i32,
    pub(crate) log_offset: i64,
    epoch: i32,
    confirmed: i64,
}

impl Header {
    pub(crate) async fn read(reader: &mut (impl AsyncRead + Unpin + ?Sized)) -> io::Result<Header> {
        let mut bytes = [0; HEADER_BYTES];
        reader.read_exact(&mut bytes).await?;
        Header::decode(&bytes).map_err(io::Error::other)
    }

    fn decode(bytes: &[u8; HEADER_BYTES]) -> Result<Header, FrameError> {
        let mut bytes = &bytes[..];
        let kind = bytes.get_i32();
        if kind != TRANSFER {
            return Err(FrameError::Type(kind));
        }

        let len = bytes.get_i32();
        let log_offset = bytes.get_i64();
        let epoch = bytes.get_i32();
        let _epoch_start = bytes.get_i64();
        let confirmed = bytes.get_i64();
        Ok(Header { len, log_offset, epoch, confirmed })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn hex(text: &str) -> Vec<u8> {
        let digits = text.replace(' ', "");
        (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap()).collect()
    }

    /// Decodes a stream in chunks of `size` bytes. Returns the offsets at which frames start, and the log.
    fn decode(decoder: &mut AutoSwitchDecoder, bytes: &[u8], size: usize) -> Result<(Vec<i64>, Vec<u8>), FrameError> {
        let mut begins = Vec::new();
        let mut log = Vec::new();
        for mut chunk in bytes.chunks(size) {
            while let Some(piece) = decoder.decode(&mut chunk)? {
                match piece {
                    Piece::Begin(log_offset) => begins.push(log_offset),
                    Piece::Bytes(_, bytes) => log.extend_from_slice(bytes),
                }
            }
        }
        Ok((begins, log))
    }

    #[tokio::test]
    async fn a_slaves_messages_are_rocketmqs() {
        assert_eq!(encode_hello(2, false, false), hex("00000001 0000 0000 0000000000000002"));
        let hello = encode_hello(2, true, false);
        assert_eq!(hello, hex("00000001 0000 0001 0000000000000002"));
        let applicant = read_hello((&hello[..]).get_i64(), &mut &hello[8..]).await.unwrap();
        let learner = Applicant { id: 2, is_learner: true, starts_at_last_file: false, supports_batch_queues: false };
        assert_eq!(applicant, Some(learner));
        let classic_report = 1_i64 << 32;
        assert_eq!(read_hello(classic_report, &mut &classic_report.to_be_bytes()[..]).await.unwrap(), None);

        let report = hex("00000002 0000000000000800");
        assert_eq!(AutoSwitchDecoder::report(2048).as_ref(), report);
        assert_eq!(last_report(&[&hello[..12], &report, &report[..11]].concat()), Some((2048, 24)));
        assert_eq!((last_report(&report[..11]), last_report(&hello)), (None, Some((-1, 12))));
        assert_eq!(read_first_report(&mut &[hello, report].concat()[..]).await.unwrap(), 2048);
    }

    #[tokio::test]
    async fn a_handshake_of_rocketmq_is_read_unless_it_is_truncated() {
        let bytes =
            hex("00000001 00000018 0000000000000257 00000002 00000001 0000000000000000 00000002 000000000000018e");
        let entries = vec![EpochEntry { epoch: 1, start: 0 }, EpochEntry { epoch: 2, start: 398 }];
        let expected = MasterEpochs { log_end: 599, last_epoch: 2, entries, labelled_from: 0 };
        assert_eq!(MasterEpochs::read(&mut &bytes[..]).await.unwrap(), expected);
        for len in 0..bytes.len() {
            assert!(MasterEpochs::read(&mut &bytes[..len]).await.is_err());
        }
        let error = MasterEpochs::read(&mut &hex("00000001 7ffffff8")[..]).await.unwrap_err();
        assert!(error.to_string().starts_with("invalid handshake"), "{error}");
    }

    #[test]
    fn frames_decode_the_same_however_they_are_split() {
        let bytes = hex(concat!(
            "00000002 00000000 ffffffffffffffff 00000001 0000000000000000 0000000000000000",
            "00000002 00000002 0000000000000000 00000003 0000000000000002 0000000000000003 6162",
            "00000002 00000001 0000000000000002 00000003 0000000000000002 0000000000000003 63",
            "00000002 00000000 0000000000000003 00000003 0000000000000002 0000000000000003",
        ));
        for size in 1..=bytes.len() {
            let mut decoder = AutoSwitchDecoder::new(3);
            assert_eq!(decode(&mut decoder, &bytes, size), Ok((vec![0, 2, 3], b"abc".to_vec())), "{size}");
            assert_eq!(decoder.confirmed(), Some(3));
        }
        assert_eq!(decode(&mut AutoSwitchDecoder::new(2), &bytes, 7), Err(FrameError::NewEpoch(3)));
        assert_eq!(decode(&mut AutoSwitchDecoder::new(3), &bytes[1..], 7), Err(FrameError::Type(512)));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn any_frames_decode_the_same_however_they_are_split(
            frames in prop::collection::vec((-1..40_i32, any::<[u8; 28]>(), 0..40_usize), 0..6),
            size in 1..50_usize,
        ) {
            let encode = |(len, fields, payload): &(i32, [u8; 28], usize)| {
                let payload = vec![0; (*payload).min(len.unsigned_abs() as usize)];
                [&TRANSFER.to_be_bytes()[..], &len.to_be_bytes(), fields, &payload].concat()
            };
            let bytes: Vec<u8> = frames.iter().flat_map(encode).collect();
            let decoded = |size| decode(&mut AutoSwitchDecoder::new(i32::MAX), &bytes, size);
            prop_assert_eq!(decoded(size), decoded(usize::MAX));
        }
    }
}
