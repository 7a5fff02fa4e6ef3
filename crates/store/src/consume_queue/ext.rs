//! Extension files of simple queues (`enableConsumeQueueExt`), for data that does not fit in an entry. The entry's tags
//! code is then an address in these files.
//!
//! An extension entry is: i16 size, i64 tags code, i64 store timestamp, i16 bit map length, bit map. The last four
//! bytes of a file stay free, and an i16 -1 marks where no further entry fits (Java: `store/ConsumeQueueExt.java`).

use std::io;
use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::Mutex;

use super::Queue;
use super::files::QueueFiles;
use crate::base::entry::QueueType;
use crate::base::read_mode::ReadMode;

/// Bytes of an entry without its bit map.
const HEAD_BYTES: usize = 20;
/// Maximum number of bytes of an entry: its size is an i16.
const ENTRY_BYTES_MAX: usize = i16::MAX as usize;
/// Bytes that stay free at the end of a file.
const END_BYTES: i64 = 4;
/// A size value that marks the end of a file.
const END: i16 = -1;
/// The largest extension address. Addresses are below every tag hash, so a tags code can hold either.
const ADDRESS_MAX: i64 = i32::MIN as i64 - 1;

/// A message's entry in a consume queue extension.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extension {
    /// Size of the extension entry in bytes.
    pub size: i16,
    /// Java's hash of the tags, or 0 if there are none. For a delayed message, the delivery time in milliseconds.
    pub tags_code: i64,
    /// When the message was stored, in milliseconds.
    pub store_timestamp_ms: i64,
    /// The filters that match the message; empty if they were not evaluated.
    pub bit_map: Vec<u8>,
}

/// The extension of a queue.
#[derive(Debug)]
pub(crate) struct QueueExt {
    /// Bytes of a file.
    file_bytes: i64,
    /// Number of the first file that may exist.
    first_file: AtomicI64,
    /// Lock order: after the queue's tail lock, if both are needed.
    tail: Mutex<ExtTail>,
}

/// The unwritten part of an extension, which ends at `written + bytes`.
#[derive(Debug, Default)]
struct ExtTail {
    written: i64,
    bytes: Vec<u8>,
}

/// Converts a tags code to an offset in the extension, if it is an address.
pub(crate) fn address_of(tags_code: i64) -> Option<i64> {
    (tags_code <= ADDRESS_MAX).then(|| tags_code.wrapping_sub(i64::MIN))
}

impl QueueExt {
    /// Creates an empty extension.
    pub(super) fn new(file_bytes: i64) -> QueueExt {
        QueueExt { file_bytes, first_file: AtomicI64::new(0), tail: Mutex::default() }
    }

    /// Resets the extension to empty.
    pub(super) fn clear(&self) {
        *self.tail.lock() = ExtTail::default();
        self.first_file.store(0, Ordering::Release);
    }

    /// Adds an entry and returns its address. A bit map too large for a file is omitted.
    pub(super) fn push(&self, tags_code: i64, store_timestamp_ms: i64, bit_map: &[u8]) -> i64 {
        self.tail.lock().push(tags_code, store_timestamp_ms, bit_map, self.file_bytes)
    }

    /// Writes the unwritten part to the files.
    pub(super) fn write_behind(&self, queue: &Queue, files: &QueueFiles) -> io::Result<()> {
        let mut tail = self.tail.lock();
        files.write_ext(queue, tail.written, &tail.bytes)?;
        tail.written += tail.bytes.len() as i64;
        tail.bytes.clear();
        Ok(())
    }

    /// Fills `into` from the unwritten part. Returns whether the whole range was there.
    fn read_unwritten(&self, at: i64, into: &mut [u8]) -> bool {
        let tail = self.tail.lock();
        let from = usize::try_from(at - tail.written).ok();
        let found = from.and_then(|from| tail.bytes.get(from..)?.get(..into.len()));
        found.inspect(|bytes| into.copy_from_slice(bytes)).is_some()
    }
}

impl ExtTail {
    /// See [`QueueExt::push`].
    fn push(&mut self, tags_code: i64, store_timestamp_ms: i64, bit_map: &[u8], file_bytes: i64) -> i64 {
        let entry_bytes_max = ENTRY_BYTES_MAX.min((file_bytes - END_BYTES) as usize);
        let bit_map = if HEAD_BYTES + bit_map.len() > entry_bytes_max { &[] } else { bit_map };
        let size = HEAD_BYTES + bit_map.len();
        let mut at = self.written + self.bytes.len() as i64;
        let left = file_bytes - at % file_bytes;
        if size as i64 > left - END_BYTES {
            self.bytes.extend_from_slice(&END.to_be_bytes());
            self.bytes.resize(self.bytes.len() + left as usize - size_of::<i16>(), 0);
            at += left;
        }
        self.bytes.extend_from_slice(&(size as i16).to_be_bytes());
        self.bytes.extend_from_slice(&tags_code.to_be_bytes());
        self.bytes.extend_from_slice(&store_timestamp_ms.to_be_bytes());
        self.bytes.extend_from_slice(&(bit_map.len() as i16).to_be_bytes());
        self.bytes.extend_from_slice(bit_map);
        at.wrapping_add(i64::MIN)
    }
}

impl Queue {
    /// Fills `into` from the extension.
    fn read_ext(&self, files: &QueueFiles, at: i64, into: &mut [u8], mode: ReadMode) -> io::Result<()> {
        if self.ext.as_ref().is_some_and(|ext| ext.read_unwritten(at, into)) {
            return Ok(());
        }
        files.read_ext(self, at, into, mode)
    }

    /// The tags code of an entry, which may have to be looked up. `InvalidData` when it cannot be, `WouldBlock` as in
    /// [`QueueFiles::read`].
    pub(crate) fn resolve_tags_code(&self, files: &QueueFiles, tags_code: i64, mode: ReadMode) -> io::Result<i64> {
        let Some(at) = address_of(tags_code).filter(|_| self.queue_type == QueueType::Simple) else {
            return Ok(tags_code);
        };
        let mut head = [0; HEAD_BYTES];
        self.read_ext(files, at, &mut head, mode)?;
        head_of(&head).map(|(head, _)| head.tags_code)
    }

    /// Reads the extension of an entry; `None` if the entry has none.
    pub(crate) fn extension(
        &self,
        files: &QueueFiles,
        tags_code: i64,
        mode: ReadMode,
    ) -> io::Result<Option<Extension>> {
        let Some(at) = address_of(tags_code).filter(|_| self.queue_type == QueueType::Simple) else {
            return Ok(None);
        };
        let mut head = [0; HEAD_BYTES];
        self.read_ext(files, at, &mut head, mode)?;
        let (mut extension, bit_map_bytes) = head_of(&head)?;
        if bit_map_bytes > 0 {
            extension.bit_map.resize(bit_map_bytes, 0);
            self.read_ext(files, at + HEAD_BYTES as i64, &mut extension.bit_map, mode)?;
        }
        Ok(Some(extension))
    }

    /// Truncates the extension after the last extension entry referenced before position `end`.
    pub(super) fn settle_ext(&self, files: &QueueFiles, end: i64) -> io::Result<()> {
        let Some(ext) = &self.ext else { return Ok(()) };
        let mut written = 0;
        let mut position = end;
        while position > self.first() {
            position -= 1;
            if let Some(at) = self.entry(files, position)?.and_then(|entry| address_of(entry.tags_code)) {
                let mut size = [0; 2];
                match files.read_ext(self, at, &mut size, ReadMode::Disk) {
                    // The file is missing or too short: there is no bit map that the next entry could overwrite.
                    Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidInput) => {}
                    read => read?,
                }
                written = at + i64::from(i16::from_be_bytes(size).max(HEAD_BYTES as i16));
                break;
            }
        }
        *ext.tail.lock() = ExtTail { written, bytes: Vec::new() };
        Ok(())
    }

    /// Deletes the extension files before the one that the queue's first entry references.
    pub(super) fn ext_follow_log(&self, files: &QueueFiles) -> io::Result<()> {
        let Some(ext) = &self.ext else { return Ok(()) };
        let Some(at) = self.entry(files, self.first())?.and_then(|entry| address_of(entry.tags_code)) else {
            return Ok(());
        };
        let first = ext.first_file.load(Ordering::Acquire);
        let end = at / files.ext_file_bytes();
        for number in files.ext_numbers(self, first..end)? {
            files.delete_ext(self, number)?;
            ext.first_file.store(number + 1, Ordering::Release);
        }
        ext.first_file.fetch_max(end, Ordering::AcqRel);
        Ok(())
    }
}

/// Decodes an entry's header, and returns it with the length of its bit map.
fn head_of(head: &[u8; HEAD_BYTES]) -> io::Result<(Extension, usize)> {
    let [a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p, q, r, s, t] = *head;
    let size = i16::from_be_bytes([a, b]);
    let bit_map_bytes = i16::from_be_bytes([s, t]);
    let is_entry = bit_map_bytes >= 0 && i32::from(size) == HEAD_BYTES as i32 + i32::from(bit_map_bytes);
    if !is_entry {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "invalid consume queue extension entry"));
    }
    let extension = Extension {
        size,
        tags_code: i64::from_be_bytes([c, d, e, f, g, h, i, j]),
        store_timestamp_ms: i64::from_be_bytes([k, l, m, n, o, p, q, r]),
        bit_map: Vec::new(),
    };
    Ok((extension, bit_map_bytes as usize))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_match_javas_layout() {
        let mut tail = ExtTail::default();
        let addresses: Vec<_> = (0..7).map(|number| tail.push(number, 9, &[], 128)).collect();
        assert_eq!(addresses[..2], [i64::MIN, i64::MIN + 20]);
        // Six entries fit into a file of 128 bytes, followed by the end marker.
        assert_eq!((addresses[6], &tail.bytes[120..124]), (i64::MIN + 128, [255_u8, 255, 0, 0].as_slice()));
        assert_eq!(tail.bytes[..20], [0, 20, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0]);
        assert_eq!((address_of(addresses[6]), address_of(i64::from(i32::MIN)), address_of(0)), (Some(128), None, None));
    }

    #[test]
    fn a_bit_map_follows_its_entry_if_a_file_has_space_for_it() {
        let mut tail = ExtTail::default();
        tail.push(5, 9, &[1, 2], 128);
        assert_eq!(tail.bytes[..2], [0, 22]);
        assert_eq!(tail.bytes[18..], [0, 2, 1, 2]);
        assert_eq!(tail.push(6, 9, &[7; 110], 128), i64::MIN + 22);
        assert_eq!(tail.bytes[22..24], [0, 20]);
        let head = head_of(tail.bytes.first_chunk().unwrap()).unwrap();
        assert_eq!(head, (Extension { size: 22, tags_code: 5, store_timestamp_ms: 9, bit_map: Vec::new() }, 2));
        assert!(head_of(&[0; HEAD_BYTES]).is_err());
        let mut wrong = *tail.bytes.first_chunk::<HEAD_BYTES>().unwrap();
        wrong[19] = 3;
        assert!(head_of(&wrong).is_err(), "a length that the size does not allow");
    }
}
