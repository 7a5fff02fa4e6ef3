//! The catalog's objects in the bucket: their names, and reading and writing one of them.

use raptormq_protocol::collections::DynSort;

use super::Log;
use crate::catalog::codec::Decoder;
use crate::catalog::frame::{Frame, Kind, Position};
use crate::{Error, ErrorKind, Result};

pub(super) const ENTRIES: &str = "catalog/entries";
pub(super) const SNAPSHOTS: &str = "catalog/snapshots";
pub(super) const POINTER: &str = "catalog/pointer";

/// Names a snapshot. It is only a hint, since the request of a replaced master may overwrite it at any time.
#[derive(Clone, Debug)]
pub(super) struct Pointer {
    pub(super) position: Position,
    pub(super) snapshot_bytes: u64,
}

/// An entry or a snapshot in a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Listed {
    pub(super) number: u64,
    pub(super) modified_ms: i64,
}

pub(super) fn entry_name(number: u64) -> String {
    format!("{ENTRIES}/{number:020}")
}

pub(super) fn snapshot_name(number: u64) -> String {
    format!("{SNAPSHOTS}/{number:020}")
}

impl Log {
    /// Reads an object of this catalog; `None` if it does not exist.
    pub(super) fn read(&self, kind: Kind, name: &str) -> Result<Option<Frame>> {
        let Some(bytes) = unless(ErrorKind::NotFound, self.bucket.block_on(self.bucket.get(name, kind.bytes_max())))?
        else {
            return Ok(None);
        };
        let frame = Frame::decode(kind, bytes).map_err(|reason| self.corrupt(name, &reason))?;
        let (url, found) = (self.bucket.url(), &frame.position.owner);
        if let Some(owner) = self.owner.as_ref().filter(|owner| *owner != found) {
            let message =
                format!("{url} belongs to {found}, but this is {owner}; give each broker group its own tieredStoreUrl");
            return Err(Error::new(ErrorKind::Foreign, message));
        }
        if self.version() > 0 && frame.position.catalog_id != self.history.position.catalog_id {
            return Err(self.foreign("has another catalog than the one that this broker has used"));
        }
        Ok(Some(frame))
    }

    /// A corrupt pointer is an error, and a missing one is `None`.
    pub(super) fn read_pointer(&self) -> Result<Option<Pointer>> {
        let Some(frame) = self.read(Kind::Pointer, POINTER)? else { return Ok(None) };
        let snapshot_bytes = Decoder(&frame.body).unsigned().ok_or_else(|| self.corrupt(POINTER, "it is malformed"))?;
        Ok(Some(Pointer { position: frame.position, snapshot_bytes }))
    }

    pub(super) fn write_pointer(&self, pointer: &Pointer) -> Result<()> {
        let frame = Frame::encode(Kind::Pointer, &pointer.position, |out| out.unsigned(pointer.snapshot_bytes));
        self.put(POINTER, frame).map(drop)
    }

    /// Writes an object, and returns its length.
    pub(super) fn put(&self, name: &str, frame: std::result::Result<Frame, String>) -> Result<u64> {
        let cannot = |reason| format!("cannot write {name} at {}: {reason}", self.bucket.url());
        let bytes = frame.map_err(|reason| Error::new(ErrorKind::Corrupt, cannot(reason)))?.bytes;
        let len = bytes.len() as u64;
        self.bucket.block_on(self.bucket.put(name, vec![bytes])).map(|()| len)
    }

    /// Writes an entry unless its number is taken, and returns whether it was free.
    pub(super) fn create(&self, entry: &Frame) -> Result<bool> {
        let name = entry_name(entry.position.version + 1);
        let created = self.bucket.block_on(self.bucket.create(&name, vec![entry.bytes.clone()]));
        Ok(unless(ErrorKind::AlreadyExists, created)?.is_some())
    }

    pub(super) fn has_entry(&self, number: u64) -> Result<bool> {
        self.exists(&entry_name(number))
    }

    pub(super) fn exists(&self, name: &str) -> Result<bool> {
        Ok(unless(ErrorKind::NotFound, self.bucket.block_on(self.bucket.head(name)))?.is_some())
    }

    /// The entries or the snapshots, in order.
    pub(super) fn list(&self, directory: &str) -> Result<Vec<Listed>> {
        let mut found = Vec::new();
        self.bucket.block_on(self.bucket.list(directory, &mut |object| {
            let number = object.name.rsplit('/').next().and_then(|number| number.parse().ok());
            found.extend(number.map(|number| Listed { number, modified_ms: object.modified_ms }));
        }))?;
        found.dyn_sort();
        Ok(found)
    }

    pub(super) fn corrupt(&self, name: &str, reason: &str) -> Error {
        let url = self.bucket.url();
        let remedy = "restore the object from a backup or an earlier version of the bucket";
        Error::new(ErrorKind::Corrupt, format!("cannot use {name} at {url}: {reason}; {remedy}"))
    }

    /// The bucket does not have the history that this log has seen.
    pub(super) fn foreign(&self, problem: &str) -> Error {
        let mut message = format!("{} {problem}; check tieredStoreUrl and tieredStoreEndpoint", self.bucket.url());
        if let Some(local) = &self.local {
            let directory = local.directory.display();
            message += &format!(
                ", or, to give up the messages that it lacks, stop the broker and delete {directory}; if the bucket was \
                 restored from a backup, delete only the files catalog.* there"
            );
        }
        Error::new(ErrorKind::Foreign, message)
    }
}

/// Turns one kind of error into `None`.
pub(super) fn unless<T>(kind: ErrorKind, result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.kind == kind => Ok(None),
        result => result.map(Some),
    }
}
