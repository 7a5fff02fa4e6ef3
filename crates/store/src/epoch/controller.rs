//! The epoch files in controller mode, where RocketMQ and RaptorMQ may take turns on one store.
//!
//! RocketMQ keeps its epochs in `epochFileCheckpoint` and its confirm offset in `checkpoint`. RocketMQ ignores
//! `raptormq.fence`, which is therefore stale once RocketMQ has run. Java: `common/utils/CheckpointFile.java`.

use std::io;
use std::path::{Path, PathBuf};

use super::boot::Boot;
use super::files::{self, ADVICE, ENTRIES_FILE, EpochFiles, FENCE_FILE, Fence, are_in_order};
use super::{EpochEntry, State};
use crate::base::layout::LayoutError;
use crate::startup::preflight::Preflight;
use crate::store::{Shared, Store};

/// The epoch files as the last broker left them.
struct LastRun {
    entries_path: PathBuf,
    fence: Option<Fence>,
    entries: Vec<EpochEntry>,
    /// RocketMQ writes a backup with each change of the entries, and RaptorMQ removes the backup.
    has_backup: bool,
    was_rocketmq: bool,
    /// `storePathEpochFile` is a directory, so RocketMQ has kept its epochs only in memory.
    is_directory: bool,
}

impl Store {
    /// Like [`Store::enable_epochs`], but also accepts the files of RocketMQ's controller mode, and keeps them usable
    /// for RocketMQ. `epoch_file` is `storePathEpochFile`. Returns whether RocketMQ was the last to run on this store.
    pub fn enable_controller_epochs(&self, epoch_file: Option<&Path>) -> Result<bool, LayoutError> {
        let shared = &*self.shared;
        let disk = &*shared.disk;
        let root = &shared.options.root;

        let last_run = LastRun::read(shared, epoch_file)?;
        let state = self.state_after(&last_run);
        let LastRun { entries_path, was_rocketmq, .. } = last_run;
        let boot = Boot::open(self, was_rocketmq);

        let directory = entries_path.parent().unwrap_or(root);
        if was_rocketmq || last_run.fence.is_none() || disk.modified_ms(&entries_path).is_err() {
            disk.create_folder(directory).map_err(LayoutError::io(directory))?;
            files::write_both(disk, root, &entries_path, state.fence, &state.entries)?;
        }

        if last_run.has_backup {
            let backup = backup_of(&entries_path);
            disk.remove(&backup).and_then(|()| disk.sync_folder(directory)).map_err(LayoutError::io(&backup))?;
        }

        let files = EpochFiles::open_written(shared.disk.clone(), root, entries_path)?;
        self.enable(files, state, boot, true)?;

        if let Some(confirm_offset) = shared.confirm_offset_for_rocketmq() {
            let written = shared.checkpoint.update(|checkpoint| checkpoint.confirm_offset = confirm_offset);
            written.map_err(LayoutError::io(&root.join("checkpoint")))?;
        }
        Ok(was_rocketmq)
    }

    fn state_after(&self, last_run: &LastRun) -> State {
        let min = self.log_min_offset();
        let end = self.log_max_offset();
        let mut entries = last_run.entries.clone();

        // A master that has never had a slave does not record that it confirms everything.
        let recorded = self.shared.checkpoint.value().confirm_offset;
        let confirmed = if recorded > min { recorded.min(end) } else { end };

        if !last_run.was_rocketmq {
            let fence = last_run.fence.unwrap_or(Fence::first(end));
            return State { fence, entries };
        }

        let Some(last) = entries.last().copied() else {
            let fence = match last_run.fence {
                Some(stale) => Fence { epoch: stale.epoch, ..Fence::first(end) },
                None if last_run.is_directory && end > min => Fence { epoch: 0, confirmed, is_filling: false },
                None => Fence::first(end),
            };
            return State { fence, entries };
        };

        // A slave learns of an epoch before its log reaches that epoch.
        entries.retain(|entry| entry.start <= end);

        let stale_epoch = last_run.fence.map_or(0, |stale| stale.epoch);
        let is_still_filling = !last_run.has_backup && last_run.fence.is_some_and(|stale| stale.is_filling);
        let fence =
            Fence { epoch: last.epoch.max(stale_epoch), confirmed, is_filling: last.start > end || is_still_filling };
        State { fence, entries }
    }
}

impl Preflight<'_> {
    /// Reads the files that [`Store::enable_controller_epochs`] needs, and changes nothing.
    pub fn check_controller_epochs(&self, epoch_file: Option<&Path>) -> Result<(), LayoutError> {
        LastRun::read(self.shared, epoch_file)?;
        files::check_damage(&*self.shared.disk, &self.shared.options.root)
    }
}

impl Shared {
    /// The confirm offset for the `checkpoint` file, in controller mode. RocketMQ starts to dispatch there, so this is
    /// `None` while the offset is inside a record.
    pub(crate) fn confirm_offset_for_rocketmq(&self) -> Option<i64> {
        let epochs = self.epochs.get()?;
        if !epochs.is_controlled {
            return None;
        }

        let confirmed = epochs.confirmed.value();
        let is_boundary = confirmed == self.log.appended.value()
            || confirmed <= self.log.min_offset()
            || matches!(self.log.try_probe_record(confirmed, |_| ()), Ok(Some(())));
        is_boundary.then_some(confirmed)
    }

    /// Drops the epochs that the log has not reached, before a stop in controller mode. RocketMQ would take such an
    /// epoch for complete, acknowledge its end, and so join the sync state set without the records.
    pub(crate) fn drop_unreached_epochs(&self) -> io::Result<()> {
        let Some(epochs) = self.epochs.get() else { return Ok(()) };
        if !epochs.is_controlled {
            return Ok(());
        }

        let files = epochs.files.lock();
        let reached = epochs.state.lock().reached(self.log.appended.value()).to_vec();
        epochs.set_entries(&files, reached)
    }
}

impl LastRun {
    fn read(shared: &Shared, epoch_file: Option<&Path>) -> Result<LastRun, LayoutError> {
        let disk = &*shared.disk;
        let root = &shared.options.root;
        let default_path = root.join(ENTRIES_FILE);
        let fence_path = root.join(FENCE_FILE);

        let mut entries_path = epoch_file.map_or_else(|| default_path.clone(), Path::to_owned);
        let is_directory = epoch_file
            .is_some_and(|path| disk.read(path, 0).is_err_and(|error| error.kind() == io::ErrorKind::IsADirectory));
        if is_directory {
            entries_path.push(ENTRIES_FILE);
        }
        let backup = backup_of(&entries_path);

        let modified_ms = |path: &Path| disk.modified_ms(path).ok();
        let read_entries = |path: &Path| files::read(disk, path, decode_entries);

        let fence = files::read(disk, &fence_path, Fence::decode)?;
        let has_backup = modified_ms(&backup).is_some();
        let entries = match read_entries(&entries_path) {
            Ok(Some(entries)) => Some(entries),
            // RocketMQ overwrites the file in place.
            Err(error @ LayoutError::Wrong { .. }) => match read_entries(&backup) {
                Ok(Some(entries)) => Some(entries),
                Ok(None) | Err(_) => return Err(error),
            },
            Err(error) => return Err(error),
            Ok(None) if has_backup => read_entries(&backup)?,
            // DLedger mode has no `storePathEpochFile`.
            Ok(None) if fence.is_some() => {
                let Some(entries) = read_entries(&default_path)? else {
                    let expected = "this file (storePathEpochFile) in a store with epochs";
                    return Err(LayoutError::wrong(&entries_path, expected.into(), "none".into(), ADVICE));
                };
                Some(entries)
            }
            Ok(None) => None,
        };
        let entries = entries.unwrap_or_default();

        let has_entries_without_fence = fence.is_none() && !entries.is_empty();
        // RocketMQ writes `abort.bak` at each start, also if it never changes the entries.
        let has_rocketmq_started = match (modified_ms(&root.join("abort.bak")), modified_ms(&fence_path)) {
            (Some(started_ms), Some(fenced_ms)) => started_ms > fenced_ms,
            (Some(_), None) => true,
            (None, _) => false,
        };
        let was_rocketmq = has_backup || has_entries_without_fence || has_rocketmq_started;
        Ok(LastRun { entries_path, fence, entries, has_backup, was_rocketmq, is_directory })
    }
}

fn backup_of(path: &Path) -> PathBuf {
    let mut backup = path.as_os_str().to_owned();
    backup.push(".bak");
    backup.into()
}

/// Accepts what RocketMQ does: a CRC of 0 is not checked. Epoch 0 is dropped: that is the label which a RaptorMQ master
/// gives to records from before its first epoch.
fn decode_entries(bytes: &[u8]) -> Option<Vec<EpochEntry>> {
    let mut parts = std::str::from_utf8(bytes).ok()?.splitn(3, '\n');
    let count: usize = parts.next()?.trim_end().parse().ok()?;
    let crc: u32 = parts.next()?.trim_end().parse().ok()?;
    let lines = parts.next()?;

    let mut entries: Vec<EpochEntry> = lines.lines().map(files::decode_entry).collect::<Option<_>>()?;
    let is_intact = entries.len() == count && (crc == 0 || crc == files::crc_of(lines));
    if !is_intact {
        return None;
    }

    entries.retain(|entry| entry.epoch != 0);
    are_in_order(&entries).then_some(entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rocketmqs_epoch_files_are_read_unless_they_are_cut_or_damaged() {
        let text = b"2\n2016770321\n1-0\n2-398\n";
        let entries = vec![EpochEntry { epoch: 1, start: 0 }, EpochEntry { epoch: 2, start: 398 }];
        assert_eq!(decode_entries(text).as_ref(), Some(&entries));
        assert!((0..text.len()).all(|len| decode_entries(&text[..len]).is_none()));
        assert_eq!(decode_entries(b"2\n2016770321\n1-0\n2-399\n"), None);
        assert_eq!(decode_entries(b"2\r\n0\r\n1-0\r\n2-398\r\n").as_ref(), Some(&entries));
        assert_eq!(decode_entries(b"2\n0\n0-0\n2-398\n").as_deref(), Some(&entries[1..]));
        assert_eq!(decode_entries(b"2\n0\n2-398\n1-0\n"), None);
    }
}
