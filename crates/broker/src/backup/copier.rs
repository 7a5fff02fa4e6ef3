//! Copies the files of a store durably, and compares each copy with its source.

use std::fs::{self, DirBuilder, File, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use raptormq_store::disk::Disk as _;
use raptormq_store::disk::real::RealDisk;
use rustix::fs::SeekFrom;
use rustix::io::Errno;

/// Bytes that are read at once. A chunk of zeros becomes a hole.
const CHUNK_BYTES: u64 = 256 << 10;
const OWNER_MODE: u32 = 0o700;
const OWNER_FILE_MODE: u32 = 0o600;
const PERMISSIONS_MODE: u32 = 0o777;

/// Copies into one directory. It follows links, and preserves holes and modification times, by which a broker expires
/// messages and recognizes stale files.
pub struct Copier {
    root: PathBuf,
    /// Device and inode numbers.
    excluded: Vec<(u64, u64)>,
    /// Each source with its copy.
    files: Vec<(PathBuf, PathBuf)>,
    directories: Vec<PathBuf>,
    /// One sync of the file system is far quicker than one for each of many queues.
    can_sync_all: bool,
    written_bytes: u64,
}

impl Copier {
    /// `root` must exist.
    pub fn new(root: &Path) -> Copier {
        let mut copier = Copier {
            root: root.to_owned(),
            excluded: Vec::new(),
            files: Vec::new(),
            directories: vec![root.to_owned()],
            can_sync_all: RealDisk.can_sync_all(root),
            written_bytes: 0,
        };
        // A link may lead there.
        copier.exclude(root);
        copier
    }

    /// Copies a file or a directory to `name` below the root.
    pub fn copy(&mut self, from: &Path, name: &Path) -> io::Result<()> {
        let metadata = fs::metadata(from).map_err(failed_to("read", from))?;
        if self.excluded.contains(&(metadata.dev(), metadata.ino())) {
            return Ok(());
        }
        let to = self.root.join(name);
        if !metadata.is_dir() {
            let action = format!("copy {} to", from.display());
            return self.copy_file(from, &metadata, &to).map_err(failed_to(&action, &to));
        }
        self.create_directory(from, name)?;
        let entries = RealDisk.list(from).map_err(failed_to("read", from))?;
        // Any directory may be the root of a volume.
        for entry in entries.iter().filter(|entry| entry.name != "lost+found") {
            self.copy(&from.join(&entry.name), &name.join(&entry.name))?;
        }
        File::open(&to).and_then(|copy| copy.set_modified(metadata.modified()?)).map_err(failed_to("write", &to))
    }

    /// Makes the copies durable, and reads them back. Returns the bytes that were written.
    pub fn finish(self) -> io::Result<u64> {
        let synced = if self.can_sync_all {
            RealDisk.sync_all(&self.root)
        } else {
            self.directories.iter().try_for_each(|directory| RealDisk.sync_folder(directory))
        };
        synced.map_err(failed_to("sync", &self.root))?;
        for (source, copy) in &self.files {
            compare(source, copy).map_err(failed_to("verify the copy of", source))?;
        }
        Ok(self.written_bytes)
    }

    /// Skips this file or directory from now on, by whichever path it is reached.
    pub(super) fn exclude(&mut self, path: &Path) {
        self.excluded.extend(fs::metadata(path).map(|metadata| (metadata.dev(), metadata.ino())));
    }

    /// Creates `name` with the owner and the permissions of `source`.
    pub(super) fn create_directory(&mut self, source: &Path, name: &Path) -> io::Result<()> {
        let path = self.root.join(name);
        create_directory(source, &path, PERMISSIONS_MODE)?;
        self.directories.push(path);
        Ok(())
    }

    fn copy_file(&mut self, from: &Path, metadata: &Metadata, to: &Path) -> io::Result<()> {
        // Opening a pipe would block.
        if !metadata.is_file() {
            return Err(io::Error::other("not a regular file; move it out of the store"));
        }
        // The source may be a write-protected backup.
        let mode = (metadata.mode() & PERMISSIONS_MODE) | OWNER_FILE_MODE;
        let copy = OpenOptions::new().write(true).create_new(true).mode(mode).open(to)?;
        copy.set_len(metadata.len())?;
        read_chunks(&File::open(from)?, &mut |at, chunk| {
            if chunk == vec![0_u8; chunk.len()].as_slice() {
                return Ok(());
            }
            self.written_bytes += chunk.len() as u64;
            copy.write_all_at(chunk, at)
        })?;
        copy.set_modified(metadata.modified()?)?;
        copy_owner(metadata, to);
        self.files.push((from.to_owned(), to.to_owned()));
        if self.can_sync_all { Ok(()) } else { copy.sync_all() }
    }
}

/// Creates a directory that only the owner of `source` can enter.
pub(super) fn create_private_directory(source: &Path, path: &Path) -> io::Result<()> {
    create_directory(source, path, OWNER_MODE)
}

/// For `map_err`.
pub(super) fn failed_to(action: &str, path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("cannot {action} {}: {error}", path.display()))
}

fn create_directory(source: &Path, path: &Path, mode_mask: u32) -> io::Result<()> {
    let metadata = fs::metadata(source).map_err(failed_to("read", source))?;
    let mode = (metadata.mode() & mode_mask) | OWNER_MODE;
    DirBuilder::new().mode(mode).create(path).map_err(failed_to("create", path))?;
    copy_owner(&metadata, path);
    Ok(())
}

/// Lets the broker's user restore what root has copied. Other users may not give files away, and keep theirs.
fn copy_owner(source: &Metadata, path: &Path) {
    let _ = std::os::unix::fs::lchown(path, Some(source.uid()), Some(source.gid()));
}

fn compare(source: &Path, copy: &Path) -> io::Result<()> {
    let differs = || io::Error::other("the files differ; check both disks, and that nothing writes to the store");
    let source = File::open(source)?;
    let copy = File::open(copy)?;
    if source.metadata()?.len() != copy.metadata()?.len() {
        return Err(differs());
    }
    // The disk should respond, not the page cache. This is only a hint, so it may fail.
    #[cfg(target_os = "linux")]
    let _ = rustix::fs::fadvise(&copy, 0, None, rustix::fs::Advice::DontNeed);
    let mut copied: Vec<u8> = Vec::new();
    read_chunks(&source, &mut |at, chunk| {
        copied.resize(chunk.len(), 0);
        copy.read_exact_at(&mut copied, at)?;
        if copied == chunk { Ok(()) } else { Err(differs()) }
    })
}

/// Visits a file's content with its offsets. Holes are skipped: those of many queues add up to hundreds of gigabytes.
fn read_chunks(file: &File, visit: &mut impl FnMut(u64, &[u8]) -> io::Result<()>) -> io::Result<()> {
    let len = file.metadata()?.len();
    let mut chunk: Vec<u8> = Vec::new();
    let mut at = 0;
    while at < len {
        // If the file system cannot find holes, everything is read.
        let start = match rustix::fs::seek(file, SeekFrom::Data(at)) {
            Err(Errno::NXIO) => break,
            found => found.unwrap_or(at),
        };
        let end = rustix::fs::seek(file, SeekFrom::Hole(start)).ok().filter(|end| *end > start).unwrap_or(len);
        for offset in (start..end).step_by(CHUNK_BYTES as usize) {
            chunk.resize((end - offset).min(CHUNK_BYTES) as usize, 0);
            file.read_exact_at(&mut chunk, offset)?;
            visit(offset, &chunk)?;
        }
        at = end;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn a_copy_keeps_holes_and_times_and_is_compared() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let modified = UNIX_EPOCH + Duration::from_secs(1_700_000_000);
        let file = File::create(path("source")).unwrap();
        file.set_len(64 * CHUNK_BYTES).unwrap();
        file.write_all_at(&vec![0; 8 * CHUNK_BYTES as usize], 0).unwrap();
        file.write_all_at(b"data", 32 * CHUNK_BYTES - 2).unwrap();
        file.set_modified(modified).unwrap();
        let copy = |name: &str| {
            let mut copier = Copier::new(directory.path());
            copier.copy(&path("source"), Path::new(name)).unwrap();
            copier
        };

        assert!(copy("same").finish().unwrap() <= 2 * CHUNK_BYTES);
        assert!(fs::read(path("same")).unwrap() == fs::read(path("source")).unwrap());
        assert_eq!(fs::metadata(path("same")).unwrap().modified().unwrap(), modified);

        let copier = copy("different");
        file.write_all_at(b"late", 50 * CHUNK_BYTES).unwrap();
        assert!(copier.finish().unwrap_err().to_string().contains("the files differ"));
    }
}
