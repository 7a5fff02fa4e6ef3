//! The files `epochFileCheckpoint` (Java: `store/ha/autoswitch/EpochFileCache.java`), `raptormq.fence` and
//! `raptormq.damage`. `docs/internals/formats.md` has their bytes.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _};

use super::EpochEntry;
use crate::base::layout::LayoutError;
use crate::disk::{Disk, LogFile, is_full};
use crate::startup::preflight::Preflight;

pub(super) const ENTRIES_FILE: &str = "epochFileCheckpoint";
pub(super) const FENCE_FILE: &str = "raptormq.fence";
const DAMAGE_FILE: &str = "raptormq.damage";
/// Space for the next version of the entries. Its content is never read.
const RESERVE_FILE: &str = "raptormq.reserve-epochs";
/// By how much the reserve exceeds the current entries. After a swap, the reserve has only the blocks of the replaced
/// file until the disk has space again.
const RESERVE_GROWTH_BYTES: u64 = 8 << 10;

/// Longest file that is read: some million epochs.
const FILE_BYTES_MAX: u64 = 128 << 20;
const FENCE_MAGIC: &[u8; 8] = b"RaptorF1";
pub(super) const ADVICE: &str = "move this store away so that the member copies the master's; to start a new group from this \
                      log, remove epochFileCheckpoint and raptormq.fence";

/// The content of `raptormq.fence`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fence {
    pub(super) epoch: i32,
    pub(super) confirmed: i64,
    pub(super) is_filling: bool,
}

/// The content of `raptormq.damage`: why records before a log offset are absent. An offset of 0 means that nothing is
/// known.
#[derive(Clone, Copy)]
pub(super) enum Gap {
    /// An earlier recovery has skipped a damaged range that ends here. Later recoveries do not read that part again.
    DamagedUntil(i64),
    /// The log is undamaged, and has expired before this offset.
    ExpiredBefore(i64),
}

pub(super) struct EpochFiles {
    disk: Arc<dyn Disk>,
    entries_path: PathBuf,
    damage_path: PathBuf,
    reserve_path: PathBuf,
    fence: Arc<dyn LogFile>,
}

impl EpochFiles {
    /// Reads the fence and the epoch entries, or creates both files for a log without epochs.
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        root: &Path,
        log_end: i64,
    ) -> Result<(EpochFiles, Fence, Vec<EpochEntry>), LayoutError> {
        let entries_path = root.join(ENTRIES_FILE);
        let (fence, entries) = match read_both(&*disk, root, &entries_path)? {
            Some(both) => both,
            None => {
                let fence = Fence::first(log_end);
                write_both(&*disk, root, &entries_path, fence, &[])?;
                (fence, Vec::new())
            }
        };

        let files = EpochFiles::open_written(disk, root, entries_path)?;
        Ok((files, fence, entries))
    }

    pub(super) fn open_written(
        disk: Arc<dyn Disk>,
        root: &Path,
        entries_path: PathBuf,
    ) -> Result<EpochFiles, LayoutError> {
        let fence_path = root.join(FENCE_FILE);
        // A killed process may have left the fence file or the directory unsynced.
        let file = disk.open(&fence_path).map_err(LayoutError::io(&fence_path))?;
        file.sync().and_then(|()| disk.sync_folder(root)).map_err(LayoutError::io(&fence_path))?;

        Ok(EpochFiles {
            disk,
            entries_path,
            damage_path: root.join(DAMAGE_FILE),
            reserve_path: root.join(RESERVE_FILE),
            fence: file,
        })
    }

    /// Works on a full disk too, because no master can serve until a majority has recorded its epoch.
    pub(super) fn write_entries(&self, entries: &[EpochEntry]) -> io::Result<()> {
        let text = encode_entries(entries);
        match self.disk.replace(&self.entries_path, text.as_bytes()) {
            Ok(()) => {}
            Err(full) if is_full(&full) => {
                let replaced = self.disk.replace_from_reserve(&self.entries_path, &self.reserve_path, text.as_bytes());
                if let Err(error) = replaced {
                    return Err(io::Error::new(full.kind(), format!("{full}; cannot use {RESERVE_FILE}: {error}")));
                }
            }
            Err(error) => return Err(error),
        }

        self.reserve_space(entries);
        Ok(())
    }

    /// Holds space for the version of the file that follows these entries.
    pub(super) fn reserve_space(&self, entries: &[EpochEntry]) {
        let bytes = encode_entries(entries).len() as u64 + RESERVE_GROWTH_BYTES;
        if let Err(error) = self.disk.hold_space(&self.reserve_path, bytes) {
            // The reserve keeps the space that it has, and retention reports the full disk.
            tracing::debug!(%error, "cannot resize {RESERVE_FILE}");
        }
    }

    /// Overwrites in place, which needs no free space. The fence fits in one sector, so a crash leaves the old or the
    /// new content.
    pub(super) fn write_fence(&self, fence: Fence) -> io::Result<()> {
        self.fence.write_at(0, &fence.encode())
    }

    pub(super) fn sync_fence(&self) -> io::Result<()> {
        self.fence.sync()
    }

    pub(super) fn read_gap(&self) -> Result<Gap, LayoutError> {
        let number = read(&*self.disk, &self.damage_path, decode_damage)?.unwrap_or(0);
        Ok(if number < 0 { Gap::ExpiredBefore(number.saturating_neg()) } else { Gap::DamagedUntil(number) })
    }

    pub(super) fn write_gap(&self, gap: Gap) -> io::Result<()> {
        let number = match gap {
            Gap::DamagedUntil(log_offset) => log_offset,
            // Earlier releases read a negative number as no damage.
            Gap::ExpiredBefore(log_offset) => -log_offset,
        };
        self.disk.replace(&self.damage_path, format!("{number}\n").as_bytes())
    }

    /// The removal is not synced: if the file comes back after a crash, the log is only copied once more.
    pub(super) fn remove_damage(&self) -> io::Result<()> {
        match self.disk.remove(&self.damage_path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}

impl Preflight<'_> {
    /// Reads the files that [`Store::enable_epochs`](crate::Store::enable_epochs) needs, and changes nothing.
    pub fn check_epochs(&self) -> Result<(), LayoutError> {
        let disk = &*self.shared.disk;
        let root = &self.shared.options.root;

        read_both(disk, root, &root.join(ENTRIES_FILE))?;
        check_damage(disk, root)
    }
}

pub(super) fn check_damage(disk: &dyn Disk, root: &Path) -> Result<(), LayoutError> {
    read(disk, &root.join(DAMAGE_FILE), decode_damage).map(drop)
}

/// The fence is written last, because it marks the entries as RaptorMQ's.
pub(super) fn write_both(
    disk: &dyn Disk,
    root: &Path,
    entries_path: &Path,
    fence: Fence,
    entries: &[EpochEntry],
) -> Result<(), LayoutError> {
    let fence_path = root.join(FENCE_FILE);
    disk.replace(entries_path, encode_entries(entries).as_bytes()).map_err(LayoutError::io(entries_path))?;
    disk.replace(&fence_path, &fence.encode()).map_err(LayoutError::io(&fence_path))
}

/// `None` for a log that has had no epochs.
fn read_both(
    disk: &dyn Disk,
    root: &Path,
    entries_path: &Path,
) -> Result<Option<(Fence, Vec<EpochEntry>)>, LayoutError> {
    let fence_path = root.join(FENCE_FILE);
    let fence = read(disk, &fence_path, Fence::decode)?;
    let entries = read(disk, entries_path, decode_entries)?;

    let missing = |path| LayoutError::wrong(path, "this file in a store with epochs".into(), "none".into(), ADVICE);
    match (fence, entries) {
        (Some(fence), Some(entries)) => Ok(Some((fence, entries))),
        (Some(_), None) => Err(missing(entries_path)),
        (None, Some(entries)) if !entries.is_empty() => Err(missing(&fence_path)),
        (None, _) => Ok(None),
    }
}

fn decode_damage(bytes: &[u8]) -> Option<i64> {
    std::str::from_utf8(bytes).ok()?.trim_end().parse().ok()
}

/// `None` when there is no such file.
pub(super) fn read<T>(disk: &dyn Disk, path: &Path, decode: fn(&[u8]) -> Option<T>) -> Result<Option<T>, LayoutError> {
    let bytes = match disk.read(path, FILE_BYTES_MAX) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(LayoutError::io(path)(error)),
    };

    let Some(content) = decode(&bytes) else {
        let expected = "content that matches its CRC";
        let found = format!("{} corrupt bytes", bytes.len());
        return Err(LayoutError::wrong(path, expected.into(), found, ADVICE));
    };
    Ok(Some(content))
}

impl Fence {
    /// The fence of a log that has had no epochs.
    pub(super) fn first(log_end: i64) -> Fence {
        Fence { epoch: 0, confirmed: log_end, is_filling: true }
    }

    fn encode(self) -> Vec<u8> {
        let mut bytes = FENCE_MAGIC.to_vec();
        bytes.put_i32(self.epoch);
        bytes.put_i64(self.confirmed);
        bytes.put_u8(self.is_filling.into());
        bytes.put_u32(crc32fast::hash(&bytes));
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Fence> {
        let mut rest = bytes.strip_prefix(FENCE_MAGIC)?;
        let epoch = rest.try_get_i32().ok()?;
        let confirmed = rest.try_get_i64().ok()?;
        let is_filling = rest.try_get_u8().ok()? != 0;
        let fence = Fence { epoch, confirmed, is_filling };

        // Encoding the fence again checks the CRC and the length.
        let is_intact = fence.encode() == bytes;
        is_intact.then_some(fence)
    }
}

fn encode_entries(entries: &[EpochEntry]) -> String {
    let lines: Vec<String> = entries.iter().map(|entry| format!("{}-{}\n", entry.epoch, entry.start)).collect();
    let lines = lines.concat();
    format!("{}\n{}\n{lines}", entries.len(), crc_of(&lines))
}

pub(super) fn crc_of(lines: &str) -> u32 {
    crc32fast::hash(lines.as_bytes()) & 0x7FFF_FFFF
}

pub(super) fn decode_entry(line: &str) -> Option<EpochEntry> {
    let (epoch, start) = line.split_once('-')?;
    Some(EpochEntry { epoch: epoch.parse().ok()?, start: start.parse().ok()? })
}

fn decode_entries(bytes: &[u8]) -> Option<Vec<EpochEntry>> {
    let text = std::str::from_utf8(bytes).ok()?;
    let entries: Vec<EpochEntry> = text.lines().skip(2).map(decode_entry).collect::<Option<_>>()?;

    // Encoding the entries again checks the count and the CRC.
    let is_intact = are_in_order(&entries) && encode_entries(&entries) == text;
    is_intact.then_some(entries)
}

/// Epochs that have no records share their start with the next epoch. Only controller mode keeps such epochs.
pub(super) fn are_in_order(entries: &[EpochEntry]) -> bool {
    entries.first().is_none_or(|first| first.epoch > 0 && first.start >= 0)
        && entries.is_sorted_by(|entry, next| entry.epoch < next.epoch && entry.start <= next.start)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_damage_is_noticed<T>(bytes: &[u8], decode: fn(&[u8]) -> Option<T>) {
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&flipped).is_none() && decode(&bytes[..bit / 8]).is_none(), "bit {bit}");
        }
    }

    #[test]
    fn both_files_are_read_back_unless_a_bit_is_flipped_or_missing() {
        let entries = vec![EpochEntry { epoch: 7, start: 7000 }, EpochEntry { epoch: 8, start: 8000 }];
        let text = "2\n773307083\n7-7000\n8-8000\n";
        assert_eq!(encode_entries(&entries), text);
        assert_eq!(decode_entries(text.as_bytes()), Some(entries));
        assert_damage_is_noticed(text.as_bytes(), decode_entries);
        let fence = Fence { epoch: 8, confirmed: 9000, is_filling: true };
        assert_eq!(Fence::decode(&fence.encode()), Some(fence));
        assert_damage_is_noticed(&fence.encode(), Fence::decode);
    }
}
