//! The `raptormq.lmqs` file: where the LMQs ended that were removed after their messages had expired.
//!
//! An LMQ that is used again continues there. If it began at 0, a reader that still has its earlier offset would skip
//! messages, and a replica that still has the queue would get offsets twice. A replica that has skipped a part of the
//! log adds the ends that it copies from its group. A restored store knows no name, and has one end for [`ALL`].

use std::io;
use std::path::Path;

use parking_lot::{Mutex, RwLock};

use crate::base::layout::{FILE_START_MAX, LayoutError};
use crate::disk::Disk;

const FILE: &str = "raptormq.lmqs";
const HEADER: &[u8; 12] = b"RaptorLE\0\0\0\x01";
const END_BYTES: usize = 16;
/// Maximum number of ends, which take 256 MiB. Further LMQs are not removed.
const ENDS_MAX: usize = 1 << 24;

/// In place of a hash: every LMQ begins at or after this end.
pub(crate) const ALL: u64 = 0;

/// The hash of an LMQ's name, and the offset after its last message.
pub(crate) type End = (u64, i64);

/// The ends of removed LMQs. If two names have the same hash, both continue at the greater end, which skips no message.
#[derive(Default)]
pub(crate) struct LmqEnds {
    /// Sorted by hash.
    ends: RwLock<Vec<End>>,
    /// Held while the file is replaced. Locked before `ends`.
    writing: Mutex<()>,
}

impl LmqEnds {
    /// Reads the file, if the store has one.
    pub(crate) fn load(&self, disk: &dyn Disk, root: &Path) -> Result<(), LayoutError> {
        let path = root.join(FILE);
        let bytes = match disk.read(&path, (HEADER.len() + ENDS_MAX * END_BYTES + size_of::<u32>()) as u64) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            bytes => bytes.map_err(LayoutError::io(&path))?,
        };
        *self.ends.write() = decode(&bytes).ok_or_else(|| {
            LayoutError::wrong(
                &path,
                "the ends of removed LMQs".to_owned(),
                "a damaged file, or one of a later release".to_owned(),
                "restore the file; or delete it and restart the MQTT gateways, because those LMQs then begin at offset 0",
            )
        })?;
        Ok(())
    }

    /// The offset at which a new LMQ of this name begins.
    pub(crate) fn get(&self, name: &str) -> i64 {
        self.of_hash(hash(name))
    }

    fn of_hash(&self, key: u64) -> i64 {
        let ends = self.ends.read();
        let of_all = ends.first().filter(|(key, _)| *key == ALL).map_or(0, |(_, end)| *end);
        ends.binary_search_by_key(&key, |(key, _)| *key).map_or(of_all, |at| ends[at].1.max(of_all))
    }

    /// Up to `count_max` ends, from this hash on.
    pub(crate) fn page(&self, from: u64, count_max: usize) -> Vec<End> {
        let ends = self.ends.read();
        ends[ends.partition_point(|(key, _)| *key < from)..].iter().take(count_max).copied().collect()
    }

    /// Durably records where these LMQs end, as far as there is capacity.
    pub(crate) fn record(&self, disk: &dyn Disk, root: &Path, lmqs: impl Iterator<Item = End>) -> io::Result<()> {
        let _writing = self.writing.lock();
        let capacity = ENDS_MAX - self.ends.read().len();
        let new = lmqs.filter(|(key, end)| is_valid(*end) && self.of_hash(*key) < *end);
        let new: Vec<End> = new.take(capacity).collect();
        if new.is_empty() {
            return Ok(());
        }
        let mut ends = [&self.ends.read()[..], &new].concat();
        keep_greatest(&mut ends);
        disk.replace(&root.join(FILE), &encode(&ends))?;
        *self.ends.write() = ends;
        Ok(())
    }
}

/// Sorts by hash, and keeps the greatest end of each.
pub(crate) fn keep_greatest(ends: &mut Vec<End>) {
    ends.sort_by_key(|(key, end)| (*key, -end));
    ends.dedup_by_key(|(key, _)| *key);
}

fn is_valid(end: i64) -> bool {
    (1..FILE_START_MAX / super::ENTRY_BYTES as i64).contains(&end)
}

/// FNV-1a with 64 bits.
pub(crate) fn hash(name: &str) -> u64 {
    name.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
}

fn encode(ends: &[End]) -> Vec<u8> {
    let mut bytes = HEADER.to_vec();
    bytes.extend(ends.iter().flat_map(|(key, end)| [key.to_be_bytes(), end.to_be_bytes()]).flatten());
    bytes.extend(crc32fast::hash(&bytes).to_be_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<Vec<End>> {
    let (checked, crc) = bytes.split_last_chunk()?;
    let (ends, []) = checked.strip_prefix(HEADER)?.as_chunks::<END_BYTES>() else { return None };
    let end = |bytes: &[u8; END_BYTES]| {
        let end = (u64::from_be_bytes(*bytes.first_chunk()?), i64::from_be_bytes(*bytes.last_chunk()?));
        is_valid(end.1).then_some(end)
    };
    let ends: Vec<End> = ends.iter().map(end).collect::<Option<_>>()?;
    (crc32fast::hash(checked) == u32::from_be_bytes(*crc) && ends.is_sorted()).then_some(ends)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_stable_and_damage_is_detected() {
        assert_eq!(hash("a"), 0xaf63_dc4c_8601_ec8c);
        let ends = [(1, 7), (u64::MAX, 3)];
        let bytes = encode(&ends);
        assert_eq!((bytes.len(), decode(&bytes)), (48, Some(ends.to_vec())));
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert_eq!((decode(&bytes[..at]), decode(&changed)), (None, None), "byte {at}");
        }
    }
}
