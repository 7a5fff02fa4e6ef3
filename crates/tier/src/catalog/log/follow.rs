//! Reads the log up to its end.
//!
//! A number without an object is the end of the log only if its entry was not deleted. Entries are deleted hours after
//! they were written, so a log that was at the end a few minutes ago can trust what it finds. Any other log first
//! verifies its position: the pointer must not be ahead of it, and its last entry must still exist, unchanged.

use std::time::{Duration, Instant};

use super::Log;
use super::objects::{ENTRIES, SNAPSHOTS, entry_name, snapshot_name, unless};
use crate::catalog::frame::Kind;
use crate::{Error, ErrorKind, Result};

/// How long a verification is valid. It also limits how long a bucket that was emptied goes unnoticed.
const VERIFIED_MS: i64 = 10 * 60_000;

/// A time on two clocks: the monotonic one stops while the machine is suspended, and the other can be set.
#[derive(Clone, Copy)]
pub(super) struct Moment {
    instant: Instant,
    wall_ms: i64,
}

impl Log {
    /// Looks for damage that reading the log does not reveal: entries after a gap, and snapshots or a pointer that a
    /// new broker could not use.
    pub fn audit(&mut self) -> Result<Vec<Error>> {
        let mut problems = Vec::new();
        let mut note = |result: Result<()>| match result {
            Err(error) if error.kind != ErrorKind::Corrupt => Err(error),
            result => {
                problems.extend(result.err());
                Ok(())
            }
        };
        note(self.read_pointer().map(drop))?;
        if let Some(newest) = self.list(SNAPSHOTS)?.last() {
            note(self.read(Kind::Snapshot, &snapshot_name(newest.number)).map(drop))?;
        }
        let last = self.list(ENTRIES)?.last().map_or(0, |entry| entry.number);
        self.catch_up()?;
        note(if self.version() < last { Err(self.missing(self.version() + 1)) } else { Ok(()) })?;
        Ok(problems)
    }

    pub(super) fn is_verified(&self) -> bool {
        self.verified.is_some_and(|moment| self.is_recent(moment))
    }

    /// Applies all entries that are in the bucket.
    pub(super) fn catch_up(&mut self) -> Result<()> {
        // A pass fails only if time is up, so the next one starts further on.
        loop {
            match self.verified.filter(|moment| self.is_recent(*moment)) {
                Some(moment) if self.follow(moment)? => return Ok(()),
                Some(_) => self.verified = None,
                None => {
                    self.verify()?;
                    if self.is_verified() {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Ensures that a prefix without a pointer and a first entry has no catalog, by a listing.
    pub(super) fn expect_empty(&mut self) -> Result<()> {
        if self.version() == 0 { self.expect_end() } else { Ok(()) }
    }

    /// Ensures by a listing that no entries follow a gap. Reading alone notices only a gap of one entry.
    pub(super) fn expect_end(&mut self) -> Result<()> {
        let last = self.list(ENTRIES)?.last().map_or(0, |entry| entry.number);
        while self.version() < last {
            let version = self.version();
            self.load_listed()?;
            self.verify()?;
            if self.version() == version {
                return Err(self.missing(version + 1));
            }
        }
        Ok(())
    }

    fn is_recent(&self, moment: Moment) -> bool {
        moment.instant.elapsed() < Duration::from_millis(VERIFIED_MS as u64)
            && self.clock.now_ms().abs_diff(moment.wall_ms) < VERIFIED_MS as u64
    }

    /// Applies entries until one is missing. Returns `false` if `since` became too old to trust the responses.
    fn follow(&mut self, since: Moment) -> Result<bool> {
        loop {
            let next = self.read(Kind::Entry, &entry_name(self.version() + 1))?;
            match next {
                _ if !self.is_recent(since) => return Ok(false),
                Some(frame) => self.apply(&frame)?,
                None => return Ok(true),
            }
        }
    }

    /// Finds a position from which the entries exist, and follows them.
    fn verify(&mut self) -> Result<()> {
        self.verified = None;
        let started = Moment { instant: Instant::now(), wall_ms: self.clock.now_ms() };
        let pointer = self.read_pointer();
        self.pointer = unless(ErrorKind::Corrupt, pointer.clone())?.flatten();
        let reached = self.pointer.as_ref().map_or(0, |pointer| pointer.position.version);
        if pointer.is_err() || (reached > self.version() && !self.load(reached)?) {
            // The next compaction writes a snapshot that can be found.
            self.pointer = None;
            self.load_listed()?;
        }
        let is_anchored = self.has_last_entry()? || (self.load_listed()? && self.has_last_entry()?);
        if !is_anchored {
            let version = self.version();
            return Err(match reached >= version || self.has_entry(version + 1)? {
                true => self.missing(version),
                false => self.foreign(&format!("is empty or was restored: it lacks entry {version} of the catalog")),
            });
        }
        if !self.follow(started)? {
            return Ok(());
        }
        let end = self.version();
        if end == 0 {
            pointer?;
        }
        // Both entries may have been written since the last request.
        if end < reached || self.has_entry(end + 2)? {
            if !self.follow(started)? {
                return Ok(());
            }
            if self.version() == end {
                return if self.load_listed()? { self.verify() } else { Err(self.missing(end + 1)) };
            }
        }
        self.lacks_start = self.is_writer() && !self.has_start()?;
        self.verified = Some(started);
        Ok(())
    }

    /// Whether the objects exist with which a new reader begins. They are the oldest, so a lifecycle rule takes them first.
    fn has_start(&self) -> Result<bool> {
        let Some(pointer) = &self.pointer else { return self.has_entry(1) };
        let number = pointer.position.version;
        Ok(self.has_entry(number)? && self.exists(&snapshot_name(number))?)
    }

    /// Whether the entry that was applied last is in the bucket.
    fn has_last_entry(&self) -> Result<bool> {
        let version = self.version();
        if version == 0 {
            return Ok(true);
        }
        match self.read(Kind::Entry, &entry_name(version))? {
            Some(entry) if entry.crc == self.history.position.crc => Ok(true),
            // A replaced master may have written it after the real one was deleted.
            Some(_) if self.list(SNAPSHOTS)?.last().is_some_and(|newest| newest.number > version) => Ok(false),
            Some(_) => {
                Err(self.foreign(&format!("was restored or rewritten: entry {version} of the catalog has changed")))
            }
            None => Ok(false),
        }
    }

    /// Loads the newest intact snapshot that is ahead, and returns whether there was one.
    fn load_listed(&mut self) -> Result<bool> {
        for snapshot in self.list(SNAPSHOTS)?.iter().rev() {
            if snapshot.number > self.version() && self.load(snapshot.number)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Loads a snapshot, and returns whether it exists and is intact.
    fn load(&mut self, number: u64) -> Result<bool> {
        let frame = unless(ErrorKind::Corrupt, self.read(Kind::Snapshot, &snapshot_name(number)))?.flatten();
        let is_loaded =
            frame.is_some_and(|frame| frame.position.version == number && self.history.load(&frame).is_ok());
        if let Some(local) = self.local.as_mut().filter(|_| is_loaded) {
            local.invalidate();
        }
        Ok(is_loaded)
    }

    fn missing(&self, number: u64) -> Error {
        self.corrupt(&entry_name(number), "it is missing, and no intact snapshot replaces it")
    }
}
