//! The catalog's log in the bucket: this file commits entries, `follow` reads them, and `compact` replaces old ones by
//! snapshots.

mod compact;
mod follow;
mod objects;

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::RwLock;
use raptormq_store::disk::Disk;
use raptormq_store::{Clock, SystemClock};
use smol_str::SmolStr;

use self::follow::Moment;
use self::objects::{Pointer, entry_name};
use super::frame::{Frame, Position};
use super::history::{History, encode_entry};
use super::local::LocalCopy;
use super::{Catalog, Change, Owner};
use crate::bucket::Bucket;
use crate::segment::{self, ObjectId};
use crate::{Error, ErrorKind, Result};

/// How often a takeover tries the next number, if the previous master keeps taking it.
const TAKEOVER_ATTEMPTS: usize = 16;

/// The catalog's log in the bucket, and its copy on the local disk. Its methods block.
pub struct Log {
    bucket: Bucket,
    owner: Option<Owner>,
    history: History,
    local: Option<LocalCopy>,
    /// Marks the entries of this instance.
    writer_id: u64,
    /// The number of the last such entry that was applied.
    own_version: u64,
    next_id: ObjectId,
    /// An entry that was sent, and may or may not be in the bucket, now or later.
    pending: Option<Frame>,
    /// When the position was last found to be the end of the bucket's history.
    verified: Option<Moment>,
    /// The newest snapshot, as far as is known.
    pointer: Option<Pointer>,
    /// Whether this writer has found that an object is missing with which a new reader begins.
    lacks_start: bool,
    pub(super) clock: Arc<dyn Clock>,
    /// See [`compact::GRACE_MS`].
    pub(super) grace_ms: i64,
}

impl Log {
    /// Loads the local copy, as far as it exists and is intact. Sends no request. Without `local`, nothing is kept on
    /// disk; without `owner`, any prefix can be read and none written.
    pub fn open(bucket: Bucket, owner: Option<Owner>, local: Option<(Arc<dyn Disk>, &Path)>) -> Result<Log> {
        let mut history = History::default();
        let local = local.map(|(disk, directory)| {
            load_local(disk, directory, &mut history).map_err(|error| local_error("read", directory, &error))
        });
        Ok(Log {
            bucket,
            owner,
            local: local.transpose()?,
            history,
            writer_id: random_id(),
            own_version: 0,
            next_id: ObjectId::default(),
            pending: None,
            verified: None,
            pointer: None,
            lacks_start: false,
            clock: Arc::new(SystemClock),
            grace_ms: compact::GRACE_MS,
        })
    }

    /// The state. Its lock is never held during I/O.
    pub fn catalog(&self) -> &Arc<RwLock<Catalog>> {
        &self.history.catalog
    }

    /// The queues that have changed or disappeared since the last call; at first, all queues.
    pub fn take_changed(&mut self) -> Vec<(SmolStr, i32)> {
        std::mem::take(&mut self.history.changed).into_iter().collect()
    }

    /// The broker group to which the prefix belongs; `None` while the catalog is empty.
    pub fn owner(&self) -> Option<&Owner> {
        (self.version() > 0).then_some(&self.history.position.owner)
    }

    /// The random number that distinguishes this catalog from all others; `None` while it is empty.
    pub(crate) fn catalog_id(&self) -> Option<u64> {
        (self.version() > 0).then_some(self.history.position.catalog_id)
    }

    /// Whether this log wrote the last takeover that it knows of.
    pub fn is_writer(&self) -> bool {
        self.history.position.writer_id == self.writer_id
    }

    /// Whether the local copy has all of the state. It does after a successful refresh or commit.
    pub fn is_durable(&self) -> bool {
        self.local.as_ref().is_none_or(LocalCopy::is_durable)
    }

    /// Reads and applies new entries, and makes the local copy durable. Returns whether there were any. The bucket is
    /// listed only if the pointer leads nowhere.
    pub fn refresh(&mut self) -> Result<bool> {
        let version = self.version();
        // A tool has no later takeover at which it would notice.
        let settled = self.settle().and_then(|()| if self.owner.is_none() { self.expect_empty() } else { Ok(()) });
        settled.and(self.flush()).map(|()| self.version() != version)
    }

    /// Like [`Log::refresh`] for a tool with an owner, which must not take lost entries for the end of the catalog.
    pub(crate) fn refresh_offline(&mut self) -> Result<()> {
        self.settle().and_then(|()| self.expect_end()).and(self.flush())
    }

    /// Appends an entry, applies it, and makes the local copy durable. Unless it starts with [`Change::TakeOver`], this
    /// log must have written the last takeover; otherwise the error is `Fenced`. An entry of nothing but takeovers
    /// follows whatever was written before it. After an error the outcome is unknown until [`Log::refresh`] succeeds,
    /// which settles it for good.
    pub fn commit(&mut self, changes: Vec<Change>) -> Result<()> {
        let is_takeover = !changes.is_empty() && changes.iter().all(|change| matches!(change, Change::TakeOver { .. }));
        if !self.is_settled() || !self.is_verified() {
            self.settle()?;
        }
        for _ in 0..if is_takeover { TAKEOVER_ATTEMPTS } else { 1 } {
            if self.append(&changes)? {
                return self.flush();
            }
        }
        Err(self.fenced())
    }

    /// A new id in this writer's generation.
    pub fn next_id(&mut self) -> ObjectId {
        let id = self.next_id;
        self.next_id.number += 1;
        id
    }

    /// Whether the outcome of every commit is known.
    pub(crate) fn is_settled(&self) -> bool {
        self.pending.is_none()
    }

    fn version(&self) -> u64 {
        self.history.position.version
    }

    /// Tries the next number, and returns whether the entry got it.
    fn append(&mut self, changes: &[Change]) -> Result<bool> {
        assert!(self.is_settled(), "a catalog entry is written while the outcome of the previous one is unknown");
        self.expect_empty()?;
        if self.version() == 0 {
            self.expect_no_segments()?;
        }
        let frame = self.next_entry(changes)?;
        let number = frame.position.version + 1;
        self.pending = Some(frame.clone());
        // Unless the position is still verified, the number may have been free because its entry was deleted.
        if self.create(&frame)? && self.is_verified() {
            self.pending = None;
            self.apply(&frame)?;
        } else {
            self.settle()?;
        }
        Ok(self.own_version == number)
    }

    /// A new catalog would overwrite the segments of one that was lost, or delete them as orphans.
    fn expect_no_segments(&self) -> Result<()> {
        let mut count = 0_u64;
        self.bucket.block_on(self.bucket.list(segment::DIRECTORY, &mut |_| count += 1))?;
        if count == 0 {
            return Ok(());
        }
        let url = self.bucket.url();
        let remedy = "restore its directory catalog, or set tieredStoreUrl to an empty prefix";
        Err(Error::new(ErrorKind::Foreign, format!("{url} has {count} segments but no catalog; {remedy}")))
    }

    fn next_entry(&self, changes: &[Change]) -> Result<Frame> {
        let Some(owner) = &self.owner else {
            return Err(Error::new(ErrorKind::Fenced, format!("{} was opened only for reading", self.bucket.url())));
        };
        let catalog = self.history.catalog.read();
        let may_write = match changes.first() {
            Some(Change::TakeOver { epoch, .. }) => *epoch == 0 || *epoch >= catalog.epoch,
            _ => self.is_writer(),
        };
        if !may_write {
            drop(catalog);
            return Err(self.fenced());
        }
        let position = match self.version() {
            0 => Position { catalog_id: random_id(), owner: owner.clone(), ..Position::default() },
            _ => self.history.position.clone(),
        };
        catalog.validate(changes).and_then(|()| encode_entry(&position, self.writer_id, changes)).map_err(|reason| {
            Error::new(
                ErrorKind::Corrupt,
                format!("cannot add an entry to the catalog at {}: {reason}", self.bucket.url()),
            )
        })
    }

    /// Catches up, and ensures that the pending entry's number is taken. A request that timed out can take effect at any
    /// later time while it is free, so the entry is sent again.
    fn settle(&mut self) -> Result<()> {
        self.catch_up()?;
        if let Some(frame) = self.pending.clone().filter(|frame| frame.position.version == self.version()) {
            self.create(&frame)?;
            self.catch_up()?;
            if frame.position.version == self.version() {
                let (name, url) = (entry_name(self.version() + 1), self.bucket.url());
                return Err(Error::new(ErrorKind::Unavailable, format!("{name} at {url} is still being written")));
            }
        }
        self.pending = None;
        Ok(())
    }

    /// Applies the next entry, and passes it to the local copy.
    fn apply(&mut self, frame: &Frame) -> Result<()> {
        self.history.apply(frame).map_err(|reason| self.corrupt(&entry_name(self.version() + 1), &reason))?;
        if self.is_writer() {
            self.own_version = self.version();
            let generation = self.history.catalog.read().generation;
            self.next_id = self.next_id.max(ObjectId { generation, number: 0 });
        }
        if let Some(local) = &mut self.local {
            local.append(&frame.bytes);
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        let Some(local) = &mut self.local else { return Ok(()) };
        let flushed = local.flush(|| self.history.snapshot().map(|frame| frame.bytes).map_err(io::Error::other));
        flushed.map_err(|error| local_error("write", &local.directory, &error))
    }

    fn fenced(&self) -> Error {
        let url = self.bucket.url();
        let message = match self.history.catalog.read().writer() {
            Some((0, address)) => format!("the master at {address} has taken over the catalog at {url}"),
            Some((epoch, address)) => {
                format!("the master at {address} has taken over the catalog at {url} in epoch {epoch}")
            }
            None => format!("no master has taken over the catalog at {url}"),
        };
        Error::new(ErrorKind::Fenced, message)
    }
}

fn load_local(disk: Arc<dyn Disk>, directory: &Path, history: &mut History) -> io::Result<LocalCopy> {
    let (mut local, snapshot) = LocalCopy::open(disk, directory)?;
    match snapshot.map(|snapshot| history.load(&snapshot)) {
        Some(Ok(())) => local.replay(|entry| history.apply(entry).is_ok())?,
        Some(Err(_)) => local.invalidate(),
        None => {}
    }
    Ok(local)
}

fn local_error(verb: &str, directory: &Path, error: &io::Error) -> Error {
    Error::new(ErrorKind::Local, format!("cannot {verb} the copy of the catalog in {}: {error}", directory.display()))
}

/// Never 0. The operating system seeds it, so it differs between machines that start at the same instant.
fn random_id() -> u64 {
    RandomState::new().hash_one(()).max(1)
}
