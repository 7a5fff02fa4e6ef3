//! The files in `config/` and their backups. A damaged file is reported and saved under another name, and its `.bak` is
//! used.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raptormq_config::TERMINAL;
use raptormq_protocol::change_log::Base;
use raptormq_protocol::json;
use raptormq_store::LayoutError;
use raptormq_store::disk::Disk;
use serde::de::DeserializeOwned;

use super::checksums::Checksum;

/// Maximum size of a file that is read: several million topics.
pub(super) const FILE_BYTES_MAX: u64 = 1 << 30;

/// Minimum time between two backups. The file itself is replaced atomically; the backup guards against external damage.
const BACKUP_INTERVAL: Duration = Duration::from_secs(5);

/// The defect of a file that contradicts its [`Checksum`].
const WRONG_CHECKSUM: &str = "its content has changed, but not its modification time; if you have edited it, touch it";

/// Why a metadata file cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum KeptError {
    /// The operating system reported an error.
    #[error(transparent)]
    Read(#[from] LayoutError),
    /// The content is not in a format that RocketMQ or RaptorMQ writes.
    #[error("{} is damaged, and so is {}.bak or it is missing ({reason}); restore one of them, or move both away to start without their data", .path.display(), .path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The parse error.
        reason: String,
    },
}

/// The `config` directory.
pub(super) struct Files {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) directory: PathBuf,
    /// By file name. Used by one thread at a time: first the startup thread, then the persister.
    states: Mutex<BTreeMap<&'static str, State>>,
}

#[derive(Default)]
struct State {
    /// Why the backup was loaded instead of the file. Cleared once that is reported.
    defect: Option<Defect>,
    /// Neither the file nor its backup has any content. Cleared once that is reported.
    is_lost: bool,
    /// Where the damaged file must be copied before it is written.
    quarantine_path: Option<PathBuf>,
    /// When the backup was last written.
    backed_up: Option<Instant>,
}

enum Defect {
    Missing,
    Empty,
    Damaged(String),
}

impl Files {
    pub(super) fn new(disk: Arc<dyn Disk>, directory: PathBuf) -> Files {
        Files { disk, directory, states: Mutex::default() }
    }

    /// Loads a file, falling back to its backup; `None` if neither exists. Does not modify the disk.
    pub(super) fn load<T: DeserializeOwned>(&self, name: &'static str) -> Result<Option<T>, KeptError> {
        Ok(self.load_with_base(name)?.map(|(persisted, _)| persisted))
    }

    /// Like [`Files::load`], and identifies the bytes that were read.
    pub(super) fn load_with_base<T: DeserializeOwned>(
        &self,
        name: &'static str,
    ) -> Result<Option<(T, Base)>, KeptError> {
        let path = self.directory.join(name);
        self.states.lock().remove(name);
        let defect = match self.read(&path)? {
            Ok(persisted) => return Ok(Some(persisted)),
            Err(defect) => defect,
        };
        match (defect, self.read(&backup_of(&path))?) {
            (defect, Ok(persisted)) => {
                self.states.lock().entry(name).or_default().defect = Some(defect);
                Ok(Some(persisted))
            }
            (Defect::Missing, Err(Defect::Missing)) => Ok(None),
            (Defect::Damaged(reason), _) => Err(KeptError::Damaged { path, reason }),
            // Start without the data, because there is nothing to repair.
            (_, Err(Defect::Missing | Defect::Empty)) => {
                self.states.lock().entry(name).or_default().is_lost = true;
                Ok(None)
            }
            (_, Err(Defect::Damaged(reason))) => {
                Err(KeptError::Damaged { path, reason: format!("only the .bak has content: {reason}") })
            }
        }
    }

    fn read<T: DeserializeOwned>(&self, path: &Path) -> Result<Result<(T, Base), Defect>, KeptError> {
        let checksum = Checksum::read(&*self.disk, path);
        match self.disk.read(path, FILE_BYTES_MAX) {
            Ok(text) if text.trim_ascii().is_empty() => Ok(Err(Defect::Empty)),
            Ok(text) => {
                let base = Base::of(&text);
                if checksum.is_some_and(|checksum| checksum.shows_damage(&*self.disk, path, base)) {
                    return Ok(Err(Defect::Damaged(WRONG_CHECKSUM.to_owned())));
                }

                let text = raptormq_config::text::to_utf8(&text);
                let parsed = json::from_slice(&text).map_err(|error| Defect::Damaged(error.with_line(&text)));
                Ok(parsed.map(|persisted| (persisted, base)))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Err(Defect::Missing)),
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
                Err(KeptError::Read(LayoutError::Io { path: self.directory.clone(), error }))
            }
            Err(error) => Err(KeptError::Read(LayoutError::Io { path: path.to_owned(), error })),
        }
    }

    /// Reports each file whose backup was loaded. A damaged one is saved as `NAME.damaged-NOW`.
    pub(super) fn quarantine_damaged_files(&self, now_ms: i64) {
        for (name, state) in self.states.lock().iter_mut() {
            let path = self.directory.join(name);
            let (shown, quarantine_path) = (path.display(), format!("{name}.damaged-{now_ms}"));
            if std::mem::take(&mut state.is_lost) {
                tracing::warn!(
                    target: TERMINAL,
                    "{shown} is damaged (it and its .bak are empty or missing); the broker starts without its data. If \
                     you have a copy, stop the broker and restore it"
                );
                // If the move fails, the file is reported again at the next start.
                let _ = self
                    .disk
                    .replace(&self.directory.join(&quarantine_path), b"")
                    .and_then(|()| self.disk.remove(&path));
            }
            let reason = match state.defect.take() {
                None => continue,
                Some(Defect::Missing) => {
                    tracing::warn!(target: TERMINAL, "{shown} is missing; {name}.bak is used, which may be older");
                    continue;
                }
                Some(Defect::Empty) => "the file is empty".to_owned(),
                Some(Defect::Damaged(reason)) => reason,
            };
            tracing::warn!(
                target: TERMINAL,
                "{shown} is damaged ({reason}); {name}.bak is used, which may be older. The damaged file is kept as \
                 {quarantine_path}: to use it, stop the broker, repair it and rename it to {name}"
            );
            state.quarantine_path = Some(self.directory.join(quarantine_path));
            if let Err(error) = self.restore(&path, state) {
                tracing::warn!(target: TERMINAL, "cannot move the damaged {shown} aside; it stays in place for now: {error}");
            }
        }
    }

    /// Copies a damaged file aside and puts its backup in its place, so that it never becomes the backup itself.
    fn restore(&self, path: &Path, state: &mut State) -> io::Result<()> {
        let Some(quarantine_path) = &state.quarantine_path else { return Ok(()) };
        let copy = |from: &Path, to: &Path| match self.disk.read(from, FILE_BYTES_MAX) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            text => self.disk.replace(to, &text?),
        };
        copy(path, quarantine_path)?;
        copy(&backup_of(path), path)?;
        state.quarantine_path = None;
        Ok(())
    }

    /// Whether the file has this content. One that has never existed counts as an empty JSON object.
    pub(super) fn has(&self, name: &'static str, text: &[u8]) -> bool {
        match self.disk.read(&self.directory.join(name), FILE_BYTES_MAX) {
            Ok(old) => old == text,
            // A file that was loaded from its backup has a state.
            Err(error) => {
                error.kind() == io::ErrorKind::NotFound && text == b"{}" && !self.states.lock().contains_key(name)
            }
        }
    }

    /// Replaces the file. The old content becomes the backup, at most once per [`BACKUP_INTERVAL`].
    pub(super) fn replace(&self, name: &'static str, text: &[u8]) -> Result<(), String> {
        let path = self.directory.join(name);
        let failed = |error: io::Error| format!("cannot write {}: {error}", path.display());
        self.disk.create_folder(&self.directory).map_err(failed)?;
        let mut states = self.states.lock();
        let state = states.entry(name).or_default();
        self.restore(&path, state).map_err(failed)?;
        if state.backed_up.is_none_or(|at| at.elapsed() >= BACKUP_INTERVAL) {
            match self.disk.read(&path, FILE_BYTES_MAX) {
                Ok(old) if old == text => return Ok(()),
                Ok(old) if !old.is_empty() => {
                    self.disk.replace(&backup_of(&path), &old).map_err(failed)?;
                    state.backed_up = Some(Instant::now());
                }
                _ => {}
            }
        }
        self.disk.replace(&path, text).map_err(failed)?;

        // An outdated checksum names another time, so the file is only unprotected until its next write.
        if let Err(error) = Checksum::write(&*self.disk, &path, text) {
            tracing::debug!(path = %path.display(), %error, "cannot write the checksum of a file");
        }
        Ok(())
    }
}

fn backup_of(path: &Path) -> PathBuf {
    path.with_added_extension("bak")
}
