//! The file `raptormq.boot`, which tells a crash of the machine from a crash of the process.
//!
//! Under ASYNC_FLUSH a replica acknowledges records that are only in the page cache. Those records survive a killed
//! process, but not a reboot, and nothing in the log shows that they are missing.
//!
//! The file also holds its own [id](Disk::file_id), which reveals a copy of the store.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::disk::Disk;
use crate::store::Store;

const BOOT_FILE: &str = "raptormq.boot";
/// The file has a fixed size, so that it can be overwritten on a full disk.
const FILE_BYTES: usize = 64;
/// What the file has instead of a boot id: under SYNC_FLUSH, after a clean stop, and from a crash until the store has
/// caught up.
const SYNCED: &str = "synced";
const STOPPED: &str = "stopped";
const CRASHED: &str = "crashed";
/// What the file has while a DLedger member catches up, followed by `EPOCH-OFFSET`: see [`Boot::catch_up_target`]. Like
/// every unknown text, this text makes a start assume a crash, and earlier releases then overwrite it.
const CATCHING_UP: &str = "until-";
/// What a copy has instead of the file's id, until the copy has caught up.
const COPIED: &str = "copied";

pub(super) struct Boot {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// What the file has while this run has lost nothing. Empty if the machine has no boot id.
    current: String,
    has_crashed: AtomicBool,
    is_copy: AtomicBool,
    catch_up_target: Mutex<Option<(i32, i64)>>,
}

impl Boot {
    /// Judges how the last run ended, and records the current run.
    ///
    /// Without evidence, an unclean stop counts as a crash.
    pub(super) fn open(store: &Store, was_rocketmq: bool) -> Boot {
        let disk = store.shared.disk.clone();
        let options = &store.shared.options;
        let path = options.root.join(BOOT_FILE);
        let boot_id = disk.boot_id().unwrap_or_default();

        let bytes = disk.read(&path, FILE_BYTES as u64).unwrap_or_default();
        let line = std::str::from_utf8(&bytes).unwrap_or_default().trim_end();
        let (last_state, last_file_id) = line.split_once(' ').unwrap_or((line, ""));
        let is_copy = !last_file_id.is_empty() && disk.file_id(&path).is_some_and(|id| id.to_string() != last_file_id);

        // A start that fails, or a tool, closes the store cleanly after a crash too. So a clean close alone proves
        // nothing.
        let was_clean = store.recovered().was_clean;
        let is_same_boot = !last_state.is_empty() && last_state == boot_id;
        let has_crashed = if is_same_boot {
            false
        } else if was_rocketmq || bytes.is_empty() {
            !was_clean
        } else {
            match last_state {
                SYNCED => false,
                STOPPED => !was_clean,
                _ => true,
            }
        };

        let current = if options.sync_flush { SYNCED.to_owned() } else { boot_id };
        // The original of a copy may have caught up since.
        let target = if is_copy || was_rocketmq { None } else { decode_target(last_state) };
        let boot = Boot {
            disk,
            path,
            current,
            has_crashed: has_crashed.into(),
            is_copy: is_copy.into(),
            catch_up_target: Mutex::new(target),
        };
        if target.is_some() {
            return boot;
        }

        if is_copy {
            tracing::warn!("this store is a copy; until it has caught up, it is elected only if no other has more");
        }
        if has_crashed {
            tracing::warn!(
                "the machine may have crashed before the log was flushed; until this broker has caught up, it is \
                 elected only if no other has more"
            );
        }

        let next = if has_crashed { CRASHED } else { &boot.current };
        if boot.line(next).as_bytes() != bytes
            && let Err(error) = boot.write(next)
        {
            tracing::warn!(%error, "cannot write {BOOT_FILE}; the next start may misjudge how this run has ended");
        }
        boot
    }

    pub(super) fn has_crashed(&self) -> bool {
        self.has_crashed.load(Ordering::Acquire)
    }

    /// The epoch and the log end of the master that this store is catching up with. The store has acknowledged nothing
    /// that a log with this end lacks, whatever has happened to its own log.
    pub(super) fn catch_up_target(&self) -> Option<(i32, i64)> {
        *self.catch_up_target.lock()
    }

    pub(super) fn set_catch_up_target(&self, epoch: i32, log_end: i64) -> io::Result<()> {
        // Memory comes first, because a failed write may still have reached the disk.
        *self.catch_up_target.lock() = Some((epoch, log_end));
        self.write(&format!("{CATCHING_UP}{epoch}-{log_end}"))
    }

    /// Must succeed before the store acknowledges anything beyond the target.
    pub(super) fn clear_catch_up_target(&self) -> io::Result<()> {
        if self.catch_up_target().is_none() {
            return Ok(());
        }

        let state = if self.has_crashed() { CRASHED } else { &self.current };
        self.write(state)?;
        *self.catch_up_target.lock() = None;
        Ok(())
    }

    /// Records that the log has everything that this store has ever acknowledged, or is the group's log from now on.
    pub(super) fn note_complete(&self) {
        let was_copy = self.is_copy.swap(false, Ordering::AcqRel);
        let had_crashed = self.has_crashed.swap(false, Ordering::AcqRel);
        if !had_crashed && !was_copy {
            return;
        }

        if let Err(error) = self.write(&self.current) {
            tracing::warn!(%error, "cannot write {BOOT_FILE}; after the next start this broker must catch up again");
        }
    }

    /// Records that the whole log is on disk, and that nothing more is appended.
    pub(super) fn note_stopped(&self) {
        if self.has_crashed() || self.catch_up_target().is_some() {
            return;
        }

        if let Err(error) = self.write(STOPPED) {
            tracing::warn!(%error, "cannot write {BOOT_FILE}; after a reboot this stop counts as a crash");
        }
    }

    fn line(&self, state: &str) -> String {
        let file_id = self.disk.file_id(&self.path);
        let text = if self.is_copy.load(Ordering::Acquire) {
            format!("{state} {COPIED}")
        } else if let Some(id) = file_id {
            format!("{state} {id}")
        } else {
            state.to_owned()
        };

        format!("{text:<width$.width$}\n", width = FILE_BYTES - 1)
    }

    fn write(&self, state: &str) -> io::Result<()> {
        let can_overwrite = self.disk.open(&self.path).is_ok_and(|file| file.len() == FILE_BYTES as u64);
        if !can_overwrite {
            self.disk.replace(&self.path, self.line(state).as_bytes())?;
            // The new file has its id only now.
            if self.disk.file_id(&self.path).is_none() {
                return Ok(());
            }
        }

        let file = self.disk.open(&self.path)?;
        file.write_at(0, self.line(state).as_bytes())?;
        file.sync()
    }
}

fn decode_target(state: &str) -> Option<(i32, i64)> {
    let (epoch, log_end) = state.strip_prefix(CATCHING_UP)?.split_once('-')?;
    Some((epoch.parse().ok()?, log_end.parse().ok()?))
}

impl Store {
    /// With epochs: whether the machine has crashed, and the log has not caught up with a master since. The log may
    /// then lack the last records that the store acknowledged.
    pub fn has_crashed(&self) -> bool {
        self.shared.epochs.get().is_some_and(|epochs| epochs.boot.has_crashed())
    }

    /// With epochs: whether the files were copied, and the log has not caught up with a master since. The original may
    /// have acknowledged more.
    pub fn is_copy(&self) -> bool {
        self.shared.epochs.get().is_some_and(|epochs| epochs.boot.is_copy.load(Ordering::Acquire))
    }
}
