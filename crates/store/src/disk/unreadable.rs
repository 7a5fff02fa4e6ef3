//! Pages that the device cannot read. Such a page fails every read and every partial write, until it is written whole.

use std::io;
use std::ops::Range;

use rustix::io::Errno;

use super::LogFile;

/// The smallest page of the page cache. A larger one fails as several of these.
pub(super) const PAGE_BYTES: u64 = 4096;
/// With more unreadable bytes in one place, the whole device is failing or absent. That says nothing about its content.
const UNREADABLE_BYTES_MAX: u64 = 4 << 20;

/// Whether the device has failed a read.
pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    Errno::from_io_error(error) == Some(Errno::IO)
}

/// Reads one place of a file, and passes a limited number of unreadable pages.
pub(crate) struct Salvager<'a> {
    file: &'a dyn LogFile,
    tolerated_bytes: u64,
}

/// A range of a file.
pub(crate) struct Salvaged {
    /// They are zeros in the holes.
    pub(crate) bytes: Vec<u8>,
    /// The unreadable ranges of `bytes`. No two are adjacent.
    pub(crate) holes: Vec<Range<usize>>,
}

impl<'a> Salvager<'a> {
    pub(crate) fn new(file: &'a dyn LogFile) -> Salvager<'a> {
        Salvager { file, tolerated_bytes: UNREADABLE_BYTES_MAX }
    }

    /// One that fails at the first unreadable page, for callers that drop what they do not find.
    pub(crate) fn strict(file: &'a dyn LogFile) -> Salvager<'a> {
        Salvager { file, tolerated_bytes: 0 }
    }

    pub(crate) fn read(&mut self, at: u64, len: usize) -> io::Result<Salvaged> {
        let mut salvaged = Salvaged { bytes: vec![0; len], holes: Vec::new() };
        match self.file.read_at(at, &mut salvaged.bytes) {
            Err(error) if is_unreadable(&error) && self.tolerated_bytes > 0 => {}
            read => return read.map(|()| salvaged),
        }

        // The kernel may have tried to read many pages as one.
        self.file.evict(at, len);
        let mut start = 0;
        while start < len {
            let page_at = at + start as u64;
            let end = len.min(start + (PAGE_BYTES - page_at % PAGE_BYTES) as usize);
            match self.file.read_at(page_at, &mut salvaged.bytes[start..end]) {
                Err(error) if is_unreadable(&error) => {
                    self.tolerated_bytes = self.tolerated_bytes.checked_sub(PAGE_BYTES).ok_or(error)?;
                    salvaged.add_hole(start..end);
                }
                read => read?,
            }
            start = end;
        }
        Ok(salvaged)
    }
}

impl Salvaged {
    /// The bytes before the first hole.
    pub(crate) fn into_readable_start(mut self) -> Vec<u8> {
        if let Some(first) = self.holes.first() {
            self.bytes.truncate(first.start);
        }
        self.bytes
    }

    fn add_hole(&mut self, hole: Range<usize>) {
        self.bytes[hole.clone()].fill(0);
        match self.holes.last_mut() {
            Some(last) if last.end == hole.start => last.end = hole.end,
            _ => self.holes.push(hole),
        }
    }
}
