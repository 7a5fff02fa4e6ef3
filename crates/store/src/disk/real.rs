//! The file system.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::sync::{Arc, Once, OnceLock};
use std::time::{Duration, Instant, UNIX_EPOCH};

use bytes::Bytes;
use parking_lot::Mutex;
use rustix::fs::FlockOperation;
use rustix::io::Errno;

use super::{Disk, Entry, LogFile, Space, Usage, checked_range, os};

/// The content of the `lock` file.
const LOCK: &[u8; 4] = b"lock";

/// The permission bits of users outside a file's owner and group.
const OTHERS_MODE: u32 = 0o007;

/// Bytes that are written at once where zeros have to be written.
static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];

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
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            let directory = path.parent().and_then(|directory| fs::metadata(directory).ok());
            let is_restricted = directory.is_some_and(|directory| directory.mode() & OTHERS_MODE == 0);
            let mode = if is_restricted { 0o666 & !OTHERS_MODE } else { 0o666 };
            OpenOptions::new().read(true).write(true).create_new(true).mode(mode).open(path)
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
        self.replace_with_mode(path, content, 0o666)
    }

    fn replace_private(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.replace_with_mode(path, content, 0o600)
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
        fs::create_dir_all(directory)?;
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

/// Maximum bytes viewed through one mapping. Pages count as resident memory as long as the mapping that touched them
/// exists, so a long-lived mapping would grow to everything ever read; they stay in the page cache regardless. Also,
/// the thread that drops the last view, often an I/O thread, waits for the unmapping: 0.6 ms at this size, 8 ms at 128
/// MiB.
const MAPPING_BYTES_MAX: u64 = 8 << 20;

/// The granularity at which viewed and resident ranges are tracked.
const BLOCK_BYTES: u64 = 64 << 10;

/// How long a block found in memory is assumed to stay there. A consumer returns at once for the next messages in the
/// same blocks, and the kernel does not evict recently read pages first.
const RESIDENT_FOR: Duration = Duration::from_millis(500);

/// An open file, mapped when the first view is requested.
struct RealFile {
    file: File,
    len: u64,
    mapping: Mutex<Mapping>,
    /// Whether the file is on tmpfs.
    is_in_memory: OnceLock<bool>,
}

/// The mapping that serves views now.
#[derive(Default)]
struct Mapping {
    /// The whole file; unmapped when it was replaced and its last view is dropped.
    bytes: Bytes,
    /// The blocks that have been viewed.
    viewed: Blocks,
    found: ResidentBlocks,
    /// See [`LogFile::set_copies_views`]. `bytes` is empty meanwhile.
    is_suspended: bool,
    /// Each mapping that still exists has a clone.
    counter: Arc<()>,
}

struct CountedMapping {
    memory: memmap2::Mmap,
    _counter: Arc<()>,
}

impl AsRef<[u8]> for CountedMapping {
    fn as_ref(&self) -> &[u8] {
        &self.memory
    }
}

impl Mapping {
    /// Replaces the mapping. Dropping the result may be slow, so release the lock first.
    #[must_use]
    fn replace(&mut self, bytes: Bytes) -> Bytes {
        self.viewed.clear();
        std::mem::replace(&mut self.bytes, bytes)
    }
}

/// A set of a file's blocks.
#[derive(Default)]
struct Blocks {
    /// One bit per block.
    bits: Vec<u64>,
    count: u64,
}

impl Blocks {
    /// The blocks that hold those bytes.
    fn of(at: u64, len: u64) -> Range<u64> {
        at / BLOCK_BYTES..(at + len).div_ceil(BLOCK_BYTES)
    }

    fn has(&self, block: u64) -> bool {
        self.bits.get((block / 64) as usize).is_some_and(|bits| bits >> (block % 64) & 1 == 1)
    }

    fn add(&mut self, blocks: Range<u64>) {
        for block in blocks {
            if !self.has(block) {
                let word = (block / 64) as usize;
                self.bits.resize(self.bits.len().max(word + 1), 0);
                self.bits[word] |= 1 << (block % 64);
                self.count += 1;
            }
        }
    }

    fn clear(&mut self) {
        self.bits.clear();
        self.count = 0;
    }
}

/// Blocks of a file that were in memory a moment ago.
#[derive(Default)]
struct ResidentBlocks {
    blocks: Blocks,
    /// When the first of these blocks was found in memory.
    since: Option<Instant>,
}

impl ResidentBlocks {
    /// Trims known resident blocks from both ends of the range. The result is empty if all are resident.
    fn missing(&mut self, mut blocks: Range<u64>) -> Range<u64> {
        if self.since.is_none_or(|since| since.elapsed() >= RESIDENT_FOR) {
            self.blocks.clear();
            self.since = None;
        }
        while !blocks.is_empty() && self.blocks.has(blocks.start) {
            blocks.start += 1;
        }
        while !blocks.is_empty() && self.blocks.has(blocks.end - 1) {
            blocks.end -= 1;
        }
        blocks
    }

    fn add(&mut self, blocks: Range<u64>) {
        self.since.get_or_insert_with(Instant::now);
        self.blocks.add(blocks);
    }
}

impl RealFile {
    fn new(file: File, len: u64) -> io::Result<RealFile> {
        usize::try_from(len).map_err(|_| io::Error::new(io::ErrorKind::FileTooLarge, "file too large to map"))?;
        Ok(RealFile { file, len, mapping: Mutex::default(), is_in_memory: OnceLock::new() })
    }

    /// Returns the current mapping, and records that the blocks in `view` are viewed. `None` while views are copies.
    fn mapped(&self, view: Range<u64>) -> io::Result<Option<Bytes>> {
        // Dropped after the lock is released.
        let _replaced;
        let mut mapping = self.mapping.lock();
        if mapping.bytes.is_empty() || mapping.viewed.count >= MAPPING_BYTES_MAX / BLOCK_BYTES {
            if mapping.is_suspended {
                return Ok(None);
            }
            let counted = CountedMapping { memory: self.map()?, _counter: Arc::clone(&mapping.counter) };
            _replaced = mapping.replace(Bytes::from_owner(counted));
        }
        mapping.viewed.add(view);
        Ok(Some(mapping.bytes.clone()))
    }

    #[cold]
    fn copy_of(&self, at: u64, len: usize) -> io::Result<Bytes> {
        let mut copy = vec![0; len];
        self.read_at(at, &mut copy).map(|()| copy.into())
    }

    fn is_in_memory(&self) -> bool {
        *self.is_in_memory.get_or_init(|| os::is_in_memory(&self.file))
    }

    /// [`LogFile::read_cached_at`] for systems whose reads always wait. The mapping is not kept, because a store can
    /// have more queues than a process can have mappings.
    #[cold]
    fn read_if_resident(&self, at: u64, into: &mut [u8]) -> io::Result<bool> {
        let range = checked_range(at, into.len() as u64, self.len)?;
        let is_resident = self.is_in_memory() || self.map().is_ok_and(|mapping| are_resident(&mapping[range]));
        if is_resident {
            self.read_at(at, into)?;
        }
        Ok(is_resident)
    }

    /// The whole file, mapped for reading.
    fn map(&self) -> io::Result<memmap2::Mmap> {
        let mut options = memmap2::MmapOptions::new();
        options.len(self.len as usize);
        // SAFETY: The store's lock excludes cooperating processes, the length was read at opening, and this process
        // never shortens a file, so every byte of the mapping exists as long as the mapping does. The range check and
        // the contract of `view` keep returned slices apart from ranges still to be written, so their content does not
        // change. With epochs, a truncation erases only unconfirmed records: consumers cannot read them, lookups get
        // copies, and the stream to slaves ends before. Without epochs, it waits until no mapping is left.
        #[allow(unsafe_code)]
        let mapping = unsafe { options.map(&self.file)? };
        Ok(mapping)
    }
}

/// Whether all pages of a view are known to be in memory. A sandbox may forbid the query.
fn are_resident(view: &[u8]) -> bool {
    /// Pages queried at once.
    const PAGES: usize = 64;
    let page_bytes = rustix::param::page_size();
    let end = view.as_ptr().addr() + view.len();
    let mut at = view.as_ptr().addr() / page_bytes * page_bytes;
    while at < end {
        let mut is_resident = [0_u8; PAGES];
        let len = (end - at).min(PAGES * page_bytes);
        // SAFETY: `at` is the start of a page, and all pages up to `end` belong to the mapping that `view` borrows
        // from: the first begins at or after the mapping's own start, which is that of a page. The kernel reads no
        // memory of the range and writes one byte a page into `is_resident`, of which there are at most `PAGES`.
        #[allow(unsafe_code)]
        let result =
            unsafe { libc::mincore(std::ptr::without_provenance_mut(at), len, is_resident.as_mut_ptr().cast()) };
        if result != 0 || is_resident[..len.div_ceil(page_bytes)].iter().any(|page| page & 1 == 0) {
            return false;
        }
        at += len;
    }
    true
}

impl LogFile for RealFile {
    fn len(&self) -> u64 {
        self.len
    }

    fn write_at(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        checked_range(at, bytes.len() as u64, self.len)?;
        self.file.write_all_at(bytes, at)
    }

    fn read_at(&self, at: u64, into: &mut [u8]) -> io::Result<()> {
        checked_range(at, into.len() as u64, self.len)?;
        self.file.read_exact_at(into, at)
    }

    fn read_cached_at(&self, at: u64, into: &mut [u8]) -> io::Result<bool> {
        checked_range(at, into.len() as u64, self.len)?;
        let mut done = 0;
        while done < into.len() {
            match os::read_without_waiting(&self.file, at + done as u64, &mut into[done..]) {
                // Linux 5.9 and 5.10 return 0 for a page that is being read ahead.
                Ok(0) => return Ok(false),
                Ok(count) => done += count,
                Err(Errno::INTR) => {}
                // Not supported before Linux 4.14, nor by all file systems.
                Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => {
                    return self.read_if_resident(at, into);
                }
                // EAGAIN, or EPERM in a sandbox. A device error is reported by the blocking read.
                Err(_) => return Ok(false),
            }
        }
        Ok(true)
    }

    fn is_cached(&self, at: u64, len: usize) -> io::Result<bool> {
        let range = checked_range(at, len as u64, self.len)?;
        if range.is_empty() {
            return Ok(true);
        }
        let blocks = self.mapping.lock().found.missing(Blocks::of(at, len as u64));
        if blocks.is_empty() {
            return Ok(true);
        }
        let Some(bytes) = self.mapped(0..0)? else { return Ok(true) };
        let whole = (blocks.start * BLOCK_BYTES) as usize..(blocks.end * BLOCK_BYTES).min(self.len) as usize;
        if are_resident(&bytes[whole]) {
            self.mapping.lock().found.add(blocks);
            return Ok(true);
        }
        Ok(are_resident(&bytes[range]))
    }

    fn read_ahead(&self, at: u64, len: usize) {
        let len = self.len.saturating_sub(at).min(len as u64);
        if let Some(len) = NonZeroU64::new(len) {
            os::read_ahead(&self.file, at, len);
        }
    }

    fn view(&self, at: u64, len: usize) -> io::Result<Bytes> {
        let range = checked_range(at, len as u64, self.len)?;
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        match self.mapped(Blocks::of(at, len as u64))? {
            Some(bytes) => Ok(bytes.slice(range)),
            None => self.copy_of(at, len),
        }
    }

    fn view_unwritten(&self, at: u64, len: usize) -> io::Result<Bytes> {
        let view = self.view(at, len)?;
        // On tmpfs, reading a hole through a mapping allocates a page, and raises SIGBUS if there is no space for it.
        if view.is_empty() || !self.is_in_memory() || are_resident(&view) {
            return Ok(view);
        }
        self.copy_of(at, len)
    }

    fn release_views(&self, bytes_min: u64) {
        // Dropped after the lock is released.
        let _replaced;
        let mut mapping = self.mapping.lock();
        if mapping.viewed.count * BLOCK_BYTES >= bytes_min {
            _replaced = mapping.replace(Bytes::new());
        }
    }

    fn set_copies_views(&self, copies_views: bool) -> bool {
        let mut mapping = self.mapping.lock();
        mapping.is_suspended = copies_views;
        drop(mapping.replace(Bytes::new()));
        Arc::get_mut(&mut mapping.counter).is_some()
    }

    fn make_room(&self, at: u64, len: usize) {
        // The page cache allocates one folio for a single write that is aligned to its length.
        let _ = self.write_at(at, &ZEROS[..len.min(ZEROS.len())]);
    }

    fn zero(&self, at: u64, len: u64) -> io::Result<()> {
        checked_range(at, len, self.len)?;
        if len == 0 || os::zero(&self.file, at, len, self.len)? {
            return Ok(());
        }
        let mut at = at;
        let end = at + len;
        while at < end {
            let count = (end - at).min(ZEROS.len() as u64);
            self.file.write_all_at(&ZEROS[..count as usize], at)?;
            at += count;
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        // Skips the file's timestamps, but includes a changed length.
        self.file.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resident_blocks_are_remembered_for_a_while() {
        let mut found = ResidentBlocks::default();
        let missing = |found: &mut ResidentBlocks, blocks| found.missing(blocks).collect::<Vec<_>>();
        assert_eq!(missing(&mut found, 0..1), [0]);
        found.add(3..5);
        found.add(63..65);
        assert_eq!((missing(&mut found, 3..5), missing(&mut found, 64..65)), (vec![], vec![]));
        assert_eq!((missing(&mut found, 2..4), missing(&mut found, 64..66)), (vec![2], vec![65]));
        assert_eq!(missing(&mut found, 2..6), [2, 3, 4, 5]);
        assert_eq!(missing(&mut found, 200..201), [200]);
        found.since = found.since.and_then(|since| since.checked_sub(RESIDENT_FOR));
        assert_eq!(missing(&mut found, 3..5), [3, 4], "too long ago");
        found.add(7..8);
        assert_eq!((missing(&mut found, 7..8), missing(&mut found, 3..5)), (vec![], vec![3, 4]));
    }

    #[test]
    fn what_was_just_written_is_in_memory() {
        let directory = tempfile::tempdir().unwrap();
        let file = RealDisk.create(&directory.path().join("a"), 100_000, Space::Reserved).unwrap();
        file.write_at(0, &[7; 100_000]).unwrap();
        assert!(file.is_cached(10, 99_990).unwrap());
        let mut into = [0; 3];
        assert!(file.read_cached_at(99_997, &mut into).unwrap());
        assert_eq!(into, [7; 3]);
        file.read_ahead(50_000, usize::MAX);
        file.load(1, 99_999).unwrap();
        assert!(file.is_cached(1, 100_000).is_err() && file.load(0, 100_001).is_err(), "past the end");
    }

    #[test]
    fn a_read_without_waiting_that_gives_nothing_is_left_to_one_that_waits() {
        let empty = RealFile::new(tempfile::tempfile().unwrap(), 8).unwrap();
        let write_only = File::options().write(true).open("/dev/null").unwrap();
        let has_call = os::read_without_waiting(&write_only, 0, &mut [0]) != Err(Errno::NOSYS);
        let can_tell = os::read_without_waiting(&empty.file, 0, &mut [0]).is_ok() || !empty.is_in_memory();
        assert_eq!(empty.read_cached_at(0, &mut [0; 8]).ok(), can_tell.then_some(false));
        let rejected = RealFile::new(write_only, 8).unwrap().read_cached_at(0, &mut [0; 8]);
        assert_eq!(rejected.ok(), has_call.then_some(false));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_directory_that_cannot_be_synced_is_no_error() {
        // procfs returns EINVAL, as VirtualBox's shared file system does.
        assert!(File::open("/proc").unwrap().sync_all().is_err());
        assert!(RealDisk.sync_folder(Path::new("/proc")).is_ok());
        assert!(!RealDisk.can_sync_all(Path::new("/proc/store/consumequeue")));
    }

    #[test]
    fn a_prepared_file_reads_as_zeros_and_views_what_is_written() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a/b");
        let file = RealDisk.create(&path, 10_000, Space::Reserved).unwrap();
        assert_eq!(file.view(0, 10_000).unwrap(), vec![0; 10_000]);
        file.write_at(9_000, b"hello").unwrap();
        assert_eq!(file.view(9_000, 5).unwrap().as_ref(), b"hello");
        file.sync().unwrap();
        let again = RealDisk.open(&path).unwrap();
        let mut read = [0; 5];
        again.read_at(9_000, &mut read).unwrap();
        assert_eq!(&read, b"hello");
        file.zero(8_000, 2_000).unwrap();
        again.read_at(9_000, &mut read).unwrap();
        assert_eq!(read, [0; 5]);
        assert_eq!(again.len(), 10_000);
    }

    #[test]
    fn memory_is_preallocated_within_the_file_only() {
        let directory = tempfile::tempdir().unwrap();
        let file = RealDisk.create(&directory.path().join("f"), 100_000, Space::Reserved).unwrap();
        file.write_at(0, b"before").unwrap();
        file.make_room(65_536, 65_536);
        file.make_room(4_096, 65_536);
        assert_eq!(file.len(), 100_000);
        assert_eq!(file.view(0, 6).unwrap(), b"before"[..]);
        assert_eq!(fs::metadata(directory.path().join("f")).unwrap().len(), 100_000);
    }

    #[test]
    fn zeroing_a_file_of_holes_takes_no_space() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("f");
        let file = RealDisk.create(&path, 64 << 20, Space::Sparse).unwrap();
        file.write_at(5 << 20, b"hello").unwrap();
        file.zero(1 << 20, 60 << 20).unwrap();
        assert_eq!(file.view(5 << 20, 5).unwrap(), vec![0; 5]);
        file.sync().unwrap();
        let blocks = fs::metadata(&path).unwrap().blocks();
        assert!(blocks * 512 < 1 << 20, "{blocks} blocks");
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
    fn what_is_not_within_the_file_is_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let file = RealDisk.create(&directory.path().join("f"), 100, Space::Sparse).unwrap();
        for error in [
            file.write_at(98, b"abc").unwrap_err(),
            file.read_at(u64::MAX, &mut [0; 2]).unwrap_err(),
            file.view(0, 101).unwrap_err(),
            file.zero(100, 1).unwrap_err(),
        ] {
            assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
        }
        let second = RealDisk.create(&directory.path().join("f"), 100, Space::Sparse);
        assert_eq!(second.err().map(|error| error.kind()), Some(io::ErrorKind::AlreadyExists));
    }

    #[test]
    fn a_view_outlives_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("f");
        let file = RealDisk.create(&path, 100, Space::Sparse).unwrap();
        file.write_at(0, b"hello").unwrap();
        let view = file.view(0, 5).unwrap();
        drop(file);
        RealDisk.remove(&path).unwrap();
        assert_eq!(view.as_ref(), b"hello");
    }

    #[test]
    fn views_of_a_mapping_that_was_replaced_stay_what_they_are() {
        let directory = tempfile::tempdir().unwrap();
        let file = RealDisk.create(&directory.path().join("f"), 2 * MAPPING_BYTES_MAX, Space::Sparse).unwrap();
        file.write_at(0, b"hello").unwrap();
        let early = file.view(0, 5).unwrap();
        for _ in 0..2 * MAPPING_BYTES_MAX / BLOCK_BYTES {
            assert_eq!(file.view(0, 5).unwrap().as_ptr(), early.as_ptr(), "the same block again does not count twice");
        }
        for at in (0..2 * MAPPING_BYTES_MAX).step_by(BLOCK_BYTES as usize) {
            file.view(at, 1).unwrap();
        }
        let offset_property = file.view(0, 5).unwrap();
        assert_ne!(early.as_ptr(), offset_property.as_ptr());
        assert_eq!((early.as_ref(), offset_property.as_ref()), (b"hello".as_slice(), b"hello".as_slice()));
    }

    #[test]
    fn a_mapping_that_has_shown_much_is_released() {
        let directory = tempfile::tempdir().unwrap();
        let file = RealDisk.create(&directory.path().join("f"), 3 * BLOCK_BYTES, Space::Sparse).unwrap();
        let early = file.view(0, 1).unwrap();
        file.view(BLOCK_BYTES, 1).unwrap();
        file.release_views(3 * BLOCK_BYTES);
        assert_eq!(file.view(0, 1).unwrap().as_ptr(), early.as_ptr());
        file.release_views(2 * BLOCK_BYTES);
        assert_ne!(file.view(0, 1).unwrap().as_ptr(), early.as_ptr());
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
