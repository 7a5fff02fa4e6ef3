//! The binary form of changes, in the file, in the journal and on the way to a slave. `docs/internals/formats.md`
//! describes it.
//!
//! A *chunk* is a sequence of changes that can be merged by itself. A *frame* is a chunk with its length and checksum.

use std::io;

use bytes::{Buf, BufMut, Bytes};
use raptormq_protocol::message::record::body_crc;

use super::{Horizon, JournalPosition, Version};

/// A chunk ends once it has this size.
pub(crate) const CHUNK_BYTES: usize = 64 << 10;
/// The length and the checksum.
pub(super) const FRAME_HEADER_BYTES: usize = 8;
/// The size of a change without its name.
pub(super) const CHANGE_BYTES_MAX: usize = 27;

const GROUP: u8 = 1;
const OFFSET: u8 = 2;
const GROUP_REMOVED: u8 = 3;
const HORIZON: u8 = 4;
const JOURNAL: u8 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change<'a> {
    /// The following offsets of the chunk belong to this group.
    Group(&'a str),
    Offset {
        queue_name: &'a str,
        offset: i64,
        version: Version,
    },
    /// The group's offsets up to this version are void.
    GroupRemoved(&'a str, Version),
    Horizon(&'a str, Horizon),
    /// Only in the file.
    Journal(JournalPosition),
}

/// Collects changes into chunks.
pub(super) struct Encoder {
    chunks: Vec<Bytes>,
    open: Vec<u8>,
    chunk_bytes: usize,
    /// The group that the open chunk has named last.
    group: Option<String>,
}

impl Encoder {
    pub(super) fn new(chunk_bytes: usize) -> Encoder {
        Encoder { chunks: Vec::new(), open: Vec::new(), chunk_bytes, group: None }
    }

    /// Adds a change other than an offset.
    pub(super) fn push(&mut self, change: Change<'_>) {
        write(&mut self.open, change);
        if self.open.len() >= self.chunk_bytes {
            self.close();
        }
    }

    pub(super) fn push_offset(&mut self, group: &str, queue_name: &str, offset: i64, version: Version) {
        if self.group.as_deref() != Some(group) {
            write(&mut self.open, Change::Group(group));
            self.group = Some(group.to_owned());
        }
        self.push(Change::Offset { queue_name, offset, version });
    }

    pub(super) fn finish(mut self) -> Vec<Bytes> {
        self.close();
        self.chunks
    }

    fn close(&mut self) {
        if !self.open.is_empty() {
            self.chunks.push(Bytes::copy_from_slice(&self.open));
            self.open.clear();
            self.group = None;
        }
    }
}

fn write(out: &mut Vec<u8>, change: Change<'_>) {
    let (kind, name, numbers): (_, _, &[i64]) = match change {
        Change::Group(name) => (GROUP, name, &[]),
        Change::Offset { queue_name, offset, version } => {
            (OFFSET, queue_name, &[version.log_end, version.revision.cast_signed(), offset])
        }
        Change::GroupRemoved(name, version) => {
            (GROUP_REMOVED, name, &[version.log_end, version.revision.cast_signed()])
        }
        Change::Horizon(parent, horizon) => (HORIZON, parent, &[horizon.log_end, horizon.stored_before_ms]),
        Change::Journal(position) => (JOURNAL, "", &[position.next, position.has_foreign_offsets.into()]),
    };
    out.put_u8(kind);
    // Names of groups and queues have a few hundred bytes at most.
    out.put_u16(name.len() as u16);
    out.put_slice(name.as_bytes());
    numbers.iter().for_each(|number| out.put_i64(*number));
}

/// Calls `each` with the changes of a chunk, up to the first malformed one.
pub(super) fn decode<'a>(chunk: &'a [u8], mut each: impl FnMut(Change<'a>)) -> io::Result<()> {
    let mut rest = chunk;
    while !rest.is_empty() {
        let at = chunk.len() - rest.len();
        each(read(&mut rest).ok_or_else(|| malformed(format!("expected a change at byte {at} of a chunk")))?);
    }
    Ok(())
}

fn read<'a>(rest: &mut &'a [u8]) -> Option<Change<'a>> {
    let (kind, name_bytes) = (rest.try_get_u8().ok()?, rest.try_get_u16().ok()?);
    let name = std::str::from_utf8(rest.split_off(..usize::from(name_bytes))?).ok()?;
    let mut number = || rest.try_get_i64().ok();
    let mut version = || Some(Version { log_end: number()?, revision: number()?.cast_unsigned() });
    Some(match kind {
        GROUP => Change::Group(name),
        OFFSET => Change::Offset { queue_name: name, version: version()?, offset: number()? },
        GROUP_REMOVED => Change::GroupRemoved(name, version()?),
        HORIZON => Change::Horizon(name, Horizon { log_end: number()?, stored_before_ms: number()? }),
        JOURNAL => Change::Journal(JournalPosition { next: number()?, has_foreign_offsets: number()? != 0 }),
        _ => return None,
    })
}

/// Divides a chunk into chunks of about `chunk_bytes`.
pub(crate) fn split(chunk: Bytes, chunk_bytes: usize) -> io::Result<Vec<Bytes>> {
    if chunk.len() <= chunk_bytes {
        return Ok(vec![chunk]);
    }
    let (mut encoder, mut group) = (Encoder::new(chunk_bytes), "");
    decode(&chunk, |change| match change {
        Change::Group(name) => group = name,
        Change::Offset { queue_name, offset, version } => encoder.push_offset(group, queue_name, offset, version),
        other => encoder.push(other),
    })?;
    Ok(encoder.finish())
}

/// The frames of these chunks.
pub(crate) fn to_frames(chunks: &[Bytes]) -> Vec<u8> {
    let mut frames = Vec::with_capacity(chunks.iter().map(|chunk| FRAME_HEADER_BYTES + chunk.len()).sum());
    for chunk in chunks {
        frames.put_u32(chunk.len() as u32);
        frames.put_i32(body_crc(chunk));
        frames.put_slice(chunk);
    }
    frames
}

/// Removes the first frame and returns its chunk.
pub(crate) fn take_frame<'a>(frames: &mut &'a [u8]) -> io::Result<&'a [u8]> {
    let mut take = || {
        let (len, crc) = (frames.try_get_u32().ok()?, frames.try_get_i32().ok()?);
        frames.split_off(..len as usize).filter(|chunk| body_crc(chunk) == crc)
    };
    take().ok_or_else(|| malformed("a frame is incomplete or has a wrong checksum".to_owned()))
}

fn malformed(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION: Version = Version { log_end: 7, revision: u64::MAX };

    fn changes(chunk: &[u8]) -> Vec<Change<'_>> {
        let mut all = Vec::new();
        decode(chunk, |change| all.push(change)).unwrap();
        all
    }

    #[test]
    fn every_chunk_names_its_group() {
        let mut encoder = Encoder::new(CHUNK_BYTES);
        let horizon = Change::Horizon("P", Horizon { log_end: 1, stored_before_ms: 2 });
        encoder.push(horizon);
        ["a", "b"].iter().for_each(|name| encoder.push_offset("g", name, 3, VERSION));
        let offset = |queue_name| Change::Offset { queue_name, offset: 3, version: VERSION };
        let whole = encoder.finish().pop().unwrap();
        assert_eq!(changes(&whole), [horizon, Change::Group("g"), offset("a"), offset("b")]);
        let parts = split(whole, 30).unwrap();
        assert_eq!(changes(&parts[0]), [horizon, Change::Group("g"), offset("a")]);
        assert_eq!(changes(&parts[1]), [Change::Group("g"), offset("b")]);
    }

    #[test]
    fn truncated_or_changed_input_is_rejected() {
        let mut encoder = Encoder::new(CHUNK_BYTES);
        encoder.push(Change::GroupRemoved("g", VERSION));
        let chunks = encoder.finish();
        let frames = to_frames(&chunks);
        assert_eq!(take_frame(&mut &frames[..]).unwrap(), chunks[0]);
        for at in 0..frames.len() {
            let mut changed = frames.clone();
            changed[at] ^= 1;
            assert!(take_frame(&mut &frames[..at]).is_err() && take_frame(&mut &changed[..]).is_err(), "{at}");
        }
        assert!((1..chunks[0].len()).all(|len| decode(&chunks[0][..len], drop).is_err()));
    }
}
