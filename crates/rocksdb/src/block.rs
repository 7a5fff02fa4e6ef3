//! A block of a table: sorted entries whose keys are stored as differences from their predecessors.

use crate::error::Problem;
use crate::input::{Input, verify_checksum};

/// The type of compression and a checksum follow each block.
pub(crate) const TRAILER_BYTES: u64 = 5;

/// RocketMQ's data blocks have about 128 KiB at most, and the index of a table of 10 GiB has some MiB.
const BLOCK_BYTES_MAX: usize = 256 << 20;
/// RocketMQ's longest keys hold a topic and a message key, which is limited to 32 KiB.
const KEY_BYTES_MAX: usize = 64 << 10;
/// Set in a block's count of restart points if a hash table follows them.
const HAS_HASH_TABLE: u32 = 1 << 31;

const UNCOMPRESSED: u8 = 0;
const LZ4: u8 = 4;
const LZ4_HIGH: u8 = 5;
const ZSTD: u8 = 7;

/// A cursor over a block's entries.
#[derive(Default)]
pub(crate) struct Block {
    entries: Vec<u8>,
    position: usize,
    key: Vec<u8>,
}

/// Where in its table a block is. The size excludes the trailer.
#[derive(Clone, Copy, Default)]
pub(crate) struct Handle {
    pub(crate) offset: u64,
    pub(crate) size: u64,
}

/// Deletes the older writes to the keys from `start` up to, but not including, `end`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DeletedRange {
    pub(crate) start: Vec<u8>,
    pub(crate) end: Vec<u8>,
    pub(crate) sequence: u64,
}

/// A key and its value.
type Entry<'a> = (&'a [u8], &'a [u8]);

impl Block {
    /// Verifies and decompresses a block with its trailer.
    pub(crate) fn decode(mut stored: Vec<u8>) -> Result<Self, Problem> {
        let Some((covered @ [contents @ .., compression], &checksum)) = stored.split_last_chunk() else {
            return Err(Problem::expected("a block trailer"));
        };
        verify_checksum(covered, u32::from_le_bytes(checksum))?;
        let mut entries = if *compression == UNCOMPRESSED {
            stored.truncate(contents.len());
            stored
        } else {
            decompress(*compression, Input(contents))?
        };
        let size = size_of_entries(&entries).ok_or_else(|| Problem::expected("restart points that fit their block"))?;
        entries.truncate(size);
        Ok(Self { entries, ..Self::default() })
    }

    pub(crate) fn held_bytes(&self) -> u64 {
        (self.entries.capacity() + self.key.capacity()) as u64
    }

    pub(crate) fn is_at_end(&self) -> bool {
        self.position == self.entries.len()
    }

    pub(crate) fn next(&mut self) -> Result<Option<Entry<'_>>, Problem> {
        if self.is_at_end() {
            return Ok(None);
        }
        let mut input = Input(&self.entries[self.position..]);
        let (shared, added, value_length) = (input.varint()?, input.varint()?, input.varint()?);
        advance_key(&mut self.key, shared, input.bytes(added)?)?;
        let value = input.bytes(value_length)?;
        self.position = self.entries.len() - input.0.len();
        Ok(Some((&self.key, value)))
    }

    /// The next entry of an index. One whose key shares bytes with its predecessor has only the change in size, and its
    /// block follows the `previous` one.
    pub(crate) fn next_handle(&mut self, previous: Handle) -> Result<Option<Handle>, Problem> {
        if self.is_at_end() {
            return Ok(None);
        }
        let mut input = Input(&self.entries[self.position..]);
        let (shared, added) = (input.varint()?, input.varint()?);
        input.bytes(added)?;
        let handle = if shared == 0 {
            Handle::parse(&mut input)?
        } else {
            let zigzag = input.varint()?;
            let change = (zigzag >> 1) ^ (zigzag & 1).wrapping_neg();
            Handle { offset: previous.end(), size: previous.size.wrapping_add(change) }
        };
        self.position = self.entries.len() - input.0.len();
        Ok(Some(handle))
    }
}

impl Handle {
    pub(crate) fn parse(input: &mut Input) -> Result<Self, Problem> {
        Ok(Self { offset: input.varint()?, size: input.varint()? })
    }

    /// The offset after the trailer.
    pub(crate) fn end(self) -> u64 {
        self.offset.saturating_add(self.size).saturating_add(TRAILER_BYTES)
    }
}

impl DeletedRange {
    pub(crate) fn held_bytes(&self) -> u64 {
        (size_of::<Self>() + self.start.len() + self.end.len()) as u64
    }
}

fn advance_key(key: &mut Vec<u8>, shared: u64, added: &[u8]) -> Result<(), Problem> {
    if shared > key.len() as u64 {
        return Err(Problem::expected(format!("a key that shares at most {} bytes, found {shared}", key.len())));
    }
    key.truncate(shared as usize);
    if key.len() + added.len() > KEY_BYTES_MAX {
        return Err(Problem::unsupported(format!("a key of more than {KEY_BYTES_MAX} bytes")));
    }
    key.extend_from_slice(added);
    Ok(())
}

/// The entries are followed by structures for searching, which a sequential reader does not need.
fn size_of_entries(block: &[u8]) -> Option<usize> {
    let (mut rest, &footer) = block.split_last_chunk()?;
    let footer = u32::from_le_bytes(footer);
    if footer & HAS_HASH_TABLE != 0 {
        let (buckets, &count) = rest.split_last_chunk()?;
        rest = &buckets[..buckets.len().checked_sub(u16::from_le_bytes(count).into())?];
    }
    rest.len().checked_sub(((footer & !HAS_HASH_TABLE) as usize).checked_mul(size_of::<u32>())?)
}

fn decompress(compression: u8, mut input: Input) -> Result<Vec<u8>, Problem> {
    if ![LZ4, LZ4_HIGH, ZSTD].contains(&compression) {
        return Err(Problem::unsupported(format!("compression of type {compression} (neither LZ4 nor zstd)")));
    }
    let size = checked_size(input.varint()?)?;
    let mut block = vec![0; size];
    let result = match compression {
        ZSTD => zstd::bulk::decompress_to_buffer(input.0, &mut block[..]).map_err(|error| error.to_string()),
        _ => lz4_flex::block::decompress_into(input.0, &mut block).map_err(|error| error.to_string()),
    };
    match result {
        Ok(found) if found == size => Ok(block),
        Ok(found) => Err(Problem::expected(format!("a block that decompresses to {size} bytes, found {found}"))),
        Err(error) => Err(Problem::expected(format!("a block that decompresses to {size} bytes: {error}"))),
    }
}

pub(crate) fn checked_size(size: u64) -> Result<usize, Problem> {
    let allowed = usize::try_from(size).ok().filter(|&size| size <= BLOCK_BYTES_MAX);
    allowed.ok_or_else(|| Problem::unsupported(format!("a block of more than {BLOCK_BYTES_MAX} bytes")))
}
