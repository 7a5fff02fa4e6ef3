//! `raptormq.group`: two copies of a member's state, each with its length and CRC-32, in a file of fixed size.
//!
//! One copy is written and synced, then the other, so a torn write or a flipped bit leaves one that has every promise.
//! Writing in place needs no free space, and does not queue in the file system's journal after the commit log's writes.
//!
//! The last bytes hold a [`Stamp`] of the file itself, which reveals a store that was restored from a backup.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use raptormq_config::replacement;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use crate::dledger::state::REMEDY;
use crate::{BoxFuture, Disk, checksummed};

/// The space for one copy. It fits several hundred Raft entries; about ten are retained.
const COPY_BYTES: usize = 128 << 10;
/// The space for the stamp, at the end of the space for the second copy.
const STAMP_BYTES: usize = 128;
const STAMP_AT: usize = 2 * COPY_BYTES - STAMP_BYTES;
/// The capacity of the write queue. Further writers wait, in order.
const QUEUE_LEN: usize = 8;

type Write = (Vec<u8>, oneshot::Sender<io::Result<()>>);

/// Carries out writes, blocking its thread.
pub(super) struct Writer {
    path: PathBuf,
    writes: mpsc::Receiver<Write>,
}

struct Queue(mpsc::Sender<Write>);

pub(super) fn writer(path: PathBuf) -> (Arc<dyn Disk>, Writer) {
    let (queue, writes) = mpsc::channel(QUEUE_LEN);
    (Arc::new(Queue(queue)), Writer { path, writes })
}

impl Disk for Queue {
    fn write(&self, content: Vec<u8>) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async {
            let (done, written) = oneshot::channel();
            self.0.send((content, done)).await.map_err(|_| io::ErrorKind::BrokenPipe)?;
            written.await.map_err(io::Error::other)?
        })
    }
}

impl Writer {
    pub(super) async fn run(mut self) {
        while let Some((content, done)) = self.writes.recv().await {
            let written = write(&self.path, &content)
                .map_err(|error| io::Error::other(format!("{}: {error}", self.path.display())));
            // The caller may have been cancelled.
            let _ = done.send(written);
        }
    }
}

/// The content; `None` when there is no file.
pub(super) fn read(path: &Path) -> Result<Option<Vec<u8>>, String> {
    match read_copies(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!("{error}; check the file's permissions")),
        Ok(bytes) => match bytes.chunks(COPY_BYTES).find_map(checksummed::decode) {
            Some(content) => Ok(Some(content.to_vec())),
            None => Err(format!("the file is corrupt; {REMEDY}")),
        },
    }
}

/// Whether the file is a copy of the file that was stamped. False if that is unknown.
pub(super) fn is_copy(path: &Path) -> bool {
    let Ok(bytes) = read_copies(path) else { return false };
    let Some(written) = Stamp::decode(&bytes) else { return false };
    let Ok(own) = Stamp::of(path) else { return false };
    !written.is_same_file(own)
}

/// What distinguishes a file from its copies, and survives a rename, a change of owner and a remount.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Stamp {
    inode: u64,
    /// `None` if the file system does not record it.
    created_ms: Option<u64>,
}

impl Stamp {
    fn of(path: &Path) -> io::Result<Stamp> {
        let metadata = path.metadata()?;
        let created_ms = creation_time(path).map(|created| created.as_millis() as u64).filter(|ms| *ms > 0);
        Ok(Stamp { inode: metadata.ino(), created_ms })
    }

    fn decode(file: &[u8]) -> Option<Stamp> {
        serde_json::from_slice(checksummed::decode(file.get(STAMP_AT..)?)?).ok()
    }

    /// The time counts first: a restored file often gets the inode number of the one that it replaces.
    fn is_same_file(self, other: Stamp) -> bool {
        match (self.created_ms, other.created_ms) {
            (Some(own_ms), Some(other_ms)) => own_ms == other_ms,
            _ => self.inode == other.inode,
        }
    }
}

/// A file's creation time since 1970, if the system reports it. With musl, `Metadata::created` never does.
#[cfg(target_os = "linux")]
fn creation_time(path: &Path) -> Option<Duration> {
    use rustix::fs::{AtFlags, CWD, StatxFlags};

    let stat = rustix::fs::statx(CWD, path, AtFlags::empty(), StatxFlags::BTIME).ok()?;
    let is_recorded = StatxFlags::from_bits_retain(stat.stx_mask).contains(StatxFlags::BTIME);
    if !is_recorded {
        return None;
    }

    let seconds = u64::try_from(stat.stx_btime.tv_sec).ok()?;
    Some(Duration::new(seconds, stat.stx_btime.tv_nsec))
}

#[cfg(not(target_os = "linux"))]
fn creation_time(path: &Path) -> Option<Duration> {
    path.metadata().ok()?.created().ok()?.duration_since(std::time::UNIX_EPOCH).ok()
}

fn read_copies(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(2 * COPY_BYTES);
    File::open(path)?.take(2 * COPY_BYTES as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    let copy = checksummed::encode(content);
    if copy.len() > COPY_BYTES - STAMP_BYTES {
        return Err(io::ErrorKind::FileTooLarge.into());
    }

    let old = match read_copies(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            create(path, copy)?;
            return stamp(path, None);
        }
        old => old?,
    };

    let file = File::options().write(true).open(path)?;
    // The copy that a start would read now is overwritten last.
    let positions = if checksummed::decode(&old).is_some() { [COPY_BYTES, 0] } else { [0, COPY_BYTES] };
    for at in positions {
        file.write_all_at(&copy, at as u64)?;
        file.sync_data()?;
    }

    // The stamp is written last, because from now on only the content records that the file was a copy.
    stamp(path, Stamp::decode(&old))
}

fn stamp(path: &Path, written: Option<Stamp>) -> io::Result<()> {
    let own = Stamp::of(path)?;
    if written == Some(own) {
        return Ok(());
    }

    let file = File::options().write(true).open(path)?;
    file.write_all_at(&checksummed::encode(&serde_json::to_vec(&own)?), STAMP_AT as u64)?;
    file.sync_data()
}

fn create(path: &Path, mut copy: Vec<u8>) -> io::Result<()> {
    copy.resize(COPY_BYTES, 0);
    replacement::replace(path, &copy.repeat(2))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn one_corrupt_copy_is_tolerated_and_two_are_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("raptormq.group");
        assert_eq!(read(&path), Ok(None));
        write(&path, b"an old vote").unwrap();
        write(&path, b"a vote").unwrap();
        let good = fs::read(&path).unwrap();
        let damaged = |offsets: &[usize]| {
            let mut bytes = good.clone();
            for at in offsets {
                bytes[*at] ^= 1;
            }
            File::options().write(true).open(&path).unwrap().write_all_at(&bytes, 0).unwrap();
            read(&path)
        };
        for at in 0..8 + b"a vote".len() {
            assert_eq!(damaged(&[at]).unwrap().unwrap(), b"a vote");
            assert_eq!(damaged(&[COPY_BYTES + at]).unwrap().unwrap(), b"a vote");
            assert!(damaged(&[at, COPY_BYTES + at]).unwrap_err().contains("delete this file"));
        }
        for blank in [vec![], vec![0; 2 * COPY_BYTES]] {
            fs::write(&path, blank).unwrap();
            assert!(read(&path).unwrap_err().contains("corrupt"));
        }
    }
}
