//! The file system: its directories, locks and space.

mod blocks;
mod file;

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::sync::{Arc, Once};
use std::time::UNIX_EPOCH;

use raptormq_config::private;
use rustix::fs::FlockOperation;
use rustix::io::Errno;

use self::file::{RealFile, ZEROS};
use super::{Disk, Entry, LogFile, Space, Usage, os};

/// The content of the `lock` file.
const LOCK: &[u8; 4] = b"lock";

/// The permission bits of users outside a file's owner and group.
const OTHERS_MODE: u32 = 0o007;

/// The machine's file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

impl RealDisk {
    fn replace_with_mode(&self, path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
        let directory = path.parent().unwrap_or(Path::new("."));
        self.create_folder(directory)?;
        let mut aside = path.as_os_str().to_owned();
        aside.push(".tmp");
        let write = || {
            let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(&aside)?;
            file.write_all(content)?;
            file.sync_all()?;
            fs::rename(&aside, path)
        };
        if let Err(error) = write() {
            // On a full disk the temporary file wastes space. It may not exist, so the result is ignored.
            let _ = fs::remove_file(&aside);
            return Err(at(path, error));
        }
        self.sync_folder(directory)
    }
}

impl Disk for RealDisk {
    fn create(&self, path: &Path, len: u64, space: Space) -> io::Result<Arc<dyn LogFile>> {
        let make = || {
            path.parent().map_or(Ok(()), private::create_directory)?;
            OpenOptions::new().read(true).write(true).create_new(true).mode(private::FILE_MODE).open(path)
        };
        let file = make().map_err(|error| at(path, error))?;
        let sized = match space {
            Space::Reserved => reserve(&file, len),
            Space::Sparse => file.set_len(len),
        };
        if let Err(error) = sized {
            // A file of the wrong length would look corrupt at the next start.
            if let Err(remove_error) = fs::remove_file(path) {
                tracing::warn!(path = %path.display(), %remove_error, "cannot remove a file whose allocation failed");
            }
            return Err(error);
        }
        Ok(Arc::new(RealFile::new(file, len)?))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn LogFile>> {
        opened(OpenOptions::new().read(true).write(true), path)
    }

    fn open_to_read(&self, path: &Path) -> io::Result<Arc<dyn LogFile>> {
        opened(OpenOptions::new().read(true), path)
    }

    fn read(&self, path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        regular(OpenOptions::new().read(true), path)?.0.take(bytes_max + 1).read_to_end(&mut content)?;
        if content.len() as u64 > bytes_max {
            return Err(io::Error::new(io::ErrorKind::InvalidData, format!("file is larger than {bytes_max} bytes")));
        }
        Ok(content)
    }

    fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.replace_with_mode(path, content, private::FILE_MODE)
    }

    fn replace_private(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.replace_with_mode(path, content, 0o600)
    }

    fn replace_from_reserve(&self, path: &Path, reserve: &Path, content: &[u8]) -> io::Result<()> {
        let directory = path.parent().unwrap_or(Path::new("."));
        // Until the last exchange is durable, a crash could make the reserve the current file again.
        self.sync_folder(directory)?;

        // The file is not emptied first, because another program could take the blocks.
        let (file, _) = regular(OpenOptions::new().write(true), reserve)?;
        file.write_all_at(content, 0)?;
        file.set_len(content.len() as u64)?;
        file.sync_all()?;

        match os::exchange(reserve, path) {
            Err(Errno::NOSYS | Errno::INVAL | Errno::OPNOTSUPP) => fs::rename(reserve, path)?,
            exchanged => exchanged?,
        }
        self.sync_folder(directory)
    }

    fn restrict(&self, path: &Path) -> io::Result<()> {
        let metadata = fs::metadata(path).map_err(|error| at(path, error))?;
        let mut result = match metadata.mode() & OTHERS_MODE {
            0 => Ok(()),
            _ => fs::set_permissions(path, fs::Permissions::from_mode(metadata.mode() & !OTHERS_MODE))
                .map_err(|error| at(path, error)),
        };
        // Another user's files cannot be changed, but the remaining ones are still restricted.
        for file in if metadata.is_dir() { self.list(path)? } else { Vec::new() } {
            if !file.is_folder {
                result = result.and(self.restrict(&path.join(file.name)));
            }
        }
        result
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<Entry>> {
        let entries = match fs::read_dir(directory) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(error),
        };
        let mut found = Vec::new();
        for entry in entries {
            let entry = entry?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            // The listing gives the file type, which saves a `stat` for each of many directories.
            let is_folder = entry.file_type()?.is_dir();
            let len = if is_folder { 0 } else { entry.metadata()?.len() };
            found.push(Entry { name, is_folder, len });
        }
        found.sort();
        Ok(found)
    }

    fn link(&self, path: &Path, new_path: &Path) -> io::Result<()> {
        // Some file systems have no hard links.
        fs::hard_link(path, new_path).or_else(|_| self.replace(new_path, &fs::read(path)?))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_folder(&self, directory: &Path) -> io::Result<()> {
        match fs::remove_dir_all(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    fn create_folder(&self, directory: &Path) -> io::Result<()> {
        let missing: Vec<&Path> = directory.ancestors().take_while(|directory| !directory.exists()).collect();
        private::create_directory(directory)?;
        for made in missing.into_iter().rev() {
            // A relative path of one name has an empty parent, which is the working directory.
            let above = made.parent().filter(|above| !above.as_os_str().is_empty()).unwrap_or(Path::new("."));
            if let Err(error) = self.sync_folder(above) {
                // A retry would not sync an existing directory. Removal fails if it has gained content meanwhile.
                let _ = fs::remove_dir(made);
                return Err(error);
            }
        }
        Ok(())
    }

    fn sync_folder(&self, directory: &Path) -> io::Result<()> {
        // The last two differ on macOS.
        const UNSUPPORTED: [Errno; 4] = [Errno::INVAL, Errno::BADF, Errno::OPNOTSUPP, Errno::NOTSUP];
        static WARNED: Once = Once::new();
        match File::open(directory)?.sync_all() {
            Err(error) if Errno::from_io_error(&error).is_some_and(|errno| UNSUPPORTED.contains(&errno)) => {
                WARNED.call_once(|| {
                    tracing::warn!(
                        target: raptormq_config::TERMINAL,
                        "the file system of {} cannot sync directories ({error}): new files and their messages may be \
                         lost in a power failure; for production, set storePathRootDir to a local disk",
                        directory.display()
                    );
                });
                Ok(())
            }
            synced => synced,
        }
    }

    fn can_sync_all(&self, directory: &Path) -> bool {
        os::has_reliable_syncfs(directory)
    }

    fn sync_all(&self, directory: &Path) -> io::Result<()> {
        os::syncfs(&File::open(directory)?)
    }

    fn lock(&self, root: &Path) -> io::Result<Box<dyn Send + Sync>> {
        // RocketMQ takes a record lock on the first byte of `lock`. That excludes other processes but not a second
        // store in this one, and is released when any handle of the file is closed. So the directory is locked first:
        // that lock belongs to the handle, and a second store never gets as far as opening the file.
        let directory = File::open(root)?;
        rustix::fs::flock(&directory, FlockOperation::NonBlockingLockExclusive)?;
        let (file, _) =
            regular(OpenOptions::new().read(true).write(true).create(true).truncate(false), &root.join("lock"))?;
        rustix::fs::fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive).map_err(|error| {
            // EACCES and EAGAIN both mean that another process holds the lock.
            if error == rustix::io::Errno::ACCESS { io::ErrorKind::WouldBlock.into() } else { io::Error::from(error) }
        })?;
        // RocketMQ rewrites the file at every start and RaptorMQ does not, so its change time reveals that RocketMQ has
        // run. See `consume_queue::tails`.
        let mut content = [0; LOCK.len()];
        if file.read_exact_at(&mut content, 0).is_err() || content != *LOCK {
            file.write_all_at(LOCK, 0)?;
        }
        Ok(Box::new((directory, file)))
    }

    fn changed_at(&self, directory: &Path) -> io::Result<Option<u64>> {
        match fs::metadata(directory) {
            // The change time, which unlike the modification time cannot be set.
            Ok(data) => {
                Ok(Some((data.ctime() as u64).wrapping_mul(1_000_000_000).wrapping_add(data.ctime_nsec() as u64)))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn file_id(&self, path: &Path) -> Option<u64> {
        let metadata = fs::metadata(path).ok()?;
        // The time counts first: a restored file often gets the inode number of the one that it replaces.
        let created = os::creation_time(path);
        Some(created.filter(|time| !time.is_zero()).map_or(metadata.ino(), |time| time.as_millis() as u64))
    }

    fn boot_id(&self) -> Option<String> {
        Some(fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?.trim().to_owned())
    }

    fn usage(&self, directory: &Path) -> io::Result<Usage> {
        let mut found = Err(rustix::io::Errno::NOENT);
        for directory in directory.ancestors() {
            found = rustix::fs::statvfs(if directory.as_os_str().is_empty() { Path::new(".") } else { directory });
            if !matches!(found, Err(rustix::io::Errno::NOENT)) {
                break;
            }
        }
        let stat = found?;
        Ok(Usage {
            total_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
            used_bytes: stat.f_blocks.saturating_sub(stat.f_bfree).saturating_mul(stat.f_frsize),
            free_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
        })
    }

    fn hold_space(&self, path: &Path, bytes: u64) -> io::Result<()> {
        if bytes == 0 {
            return match fs::remove_file(path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(at(path, error)),
                _ => Ok(()),
            };
        }
        let (file, len) = regular(OpenOptions::new().write(true).create(true).truncate(false), path)?;
        let grown = match os::allocate(&file, bytes) {
            Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => (len..bytes)
                .step_by(ZEROS.len())
                .try_for_each(|at| file.write_all_at(&ZEROS[..(bytes - at).min(ZEROS.len() as u64) as usize], at)),
            allocated => allocated.map_err(io::Error::from),
        };
        // After a failure, this frees what was allocated.
        let sized = file.set_len(if grown.is_ok() { bytes } else { len });
        grown.and(sized).map_err(|error| at(path, error))
    }

    fn modified_ms(&self, path: &Path) -> io::Result<i64> {
        let modified = fs::metadata(path)?.modified()?;
        // A file from before 1970 counts as one of 1970.
        Ok(modified.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64))
    }
}

/// Adds the path to an error.
fn at(path: &Path, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Opens a regular file and returns its length. Anything else, such as a pipe without a writer, is rejected without
/// blocking.
fn regular(how: &mut OpenOptions, path: &Path) -> io::Result<(File, u64)> {
    let file = how.custom_flags(libc::O_NONBLOCK).open(path)?;
    let data = file.metadata()?;
    if data.is_dir() {
        return Err(Errno::ISDIR.into());
    }
    if !data.is_file() {
        return Err(io::Error::new(io::ErrorKind::NotSeekable, "not a regular file (a pipe, device or socket)"));
    }
    Ok((file, data.len()))
}

fn opened(how: &mut OpenOptions, path: &Path) -> io::Result<Arc<dyn LogFile>> {
    let (file, len) = regular(how, path)?;
    Ok(Arc::new(RealFile::new(file, len)?))
}

/// Allocates a new file's space. If the file system cannot, or is tmpfs where unwritten space would cost memory, only
/// the length is set.
///
/// The length is set last, so a process that is killed meanwhile leaves an empty file.
fn reserve(file: &File, len: u64) -> io::Result<()> {
    let in_memory = os::is_in_memory(file);
    if len > 0 && !in_memory {
        // A failing allocation would briefly take all free space, and make other small writes fail.
        if rustix::fs::fstatvfs(file).is_ok_and(|stat| stat.f_bavail.saturating_mul(stat.f_frsize) < len) {
            return Err(Errno::NOSPC.into());
        }
        match os::allocate(file, len) {
            Ok(()) => {}
            Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS | rustix::io::Errno::INVAL) => {}
            Err(error) => return Err(error.into()),
        }
    }
    file.set_len(len)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn a_directory_that_cannot_be_synced_is_no_error() {
        // procfs returns EINVAL, as VirtualBox's shared file system does.
        assert!(File::open("/proc").unwrap().sync_all().is_err());
        assert!(RealDisk.sync_folder(Path::new("/proc")).is_ok());
        assert!(!RealDisk.can_sync_all(Path::new("/proc/store/consumequeue")));
    }

    #[test]
    fn a_file_that_the_disk_has_no_space_for_is_rejected_and_leaves_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("f");
        let free_bytes = RealDisk.usage(directory.path()).unwrap().free_bytes;
        let in_memory = os::is_in_memory(&File::open(directory.path()).unwrap());
        if !in_memory && free_bytes < 1 << 42 {
            let rejected = RealDisk.create(&path, 1 << 43, Space::Reserved);
            assert_eq!(rejected.err().map(|error| error.kind()), Some(io::ErrorKind::StorageFull));
            assert!(!path.exists());
        }
    }

    #[test]
    fn usage_and_age_are_those_of_the_file_system() {
        let directory = tempfile::tempdir().unwrap();
        let usage = RealDisk.usage(directory.path()).unwrap();
        assert!(usage.total_bytes >= usage.used_bytes && usage.total_bytes >= usage.free_bytes, "{usage:?}");
        assert_eq!(RealDisk.usage(&directory.path().join("to/be/made")).unwrap().total_bytes, usage.total_bytes);
        let path = directory.path().join("f");
        RealDisk.create(&path, 10, Space::Sparse).unwrap();
        let aged = UNIX_EPOCH + std::time::Duration::from_millis(1_700_000_000_123);
        File::options().write(true).open(&path).unwrap().set_modified(aged).unwrap();
        assert_eq!(RealDisk.modified_ms(&path).unwrap(), 1_700_000_000_123);
    }

    #[test]
    fn replace_leaves_nothing_aside() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("checkpoint");
        RealDisk.replace(&path, b"one").unwrap();
        RealDisk.replace(&path, b"two").unwrap();
        assert_eq!(RealDisk.read(&path, 3).unwrap(), b"two");
        assert_eq!(RealDisk.read(&path, 2).unwrap_err().kind(), io::ErrorKind::InvalidData);
        let names: Vec<_> = RealDisk.list(directory.path()).unwrap().into_iter().map(|entry| entry.name).collect();
        assert_eq!(names, ["checkpoint"]);
    }

    #[test]
    fn a_locked_directory_is_rejected_until_it_is_released() {
        let directory = tempfile::tempdir().unwrap();
        let guard = RealDisk.lock(directory.path()).unwrap();
        for _ in 0..2 {
            let rejected = RealDisk.lock(directory.path()).map(drop).unwrap_err();
            assert_eq!(rejected.kind(), io::ErrorKind::WouldBlock);
        }
        drop(guard);
        RealDisk.lock(directory.path()).unwrap();
        assert_eq!(RealDisk.read(&directory.path().join("lock"), 10).unwrap(), b"lock");
    }
}
