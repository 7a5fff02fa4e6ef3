//! The timer log: files of entries, followed in memory by the entries since the last flush.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::format::{self, BLANK_BYTES, ENTRY_BYTES, TimerEntry};
use crate::disk::LogFile;

/// Bytes that are read at once when a slot's list is scanned.
const BLOCK_BYTES: i64 = 64 * ENTRY_BYTES as i64;

#[derive(Default)]
pub(super) struct TimerLog {
    /// By their first position.
    pub(super) files: BTreeMap<i64, Arc<dyn LogFile>>,
    /// The position where the files end and the tail begins.
    pub(super) written: i64,
    pub(super) tail: Vec<u8>,
}

/// A part of the timer log that can be read without its lock.
pub(super) struct Block {
    start: i64,
    bytes: Vec<u8>,
    /// The file and the place in it from which the first `unread_bytes` are still to be read.
    source: Option<(Arc<dyn LogFile>, u64)>,
    unread_bytes: usize,
}

impl TimerLog {
    pub(super) fn end(&self) -> i64 {
        self.written + self.tail.len() as i64
    }

    /// Appends an entry and returns its position.
    pub(super) fn push(&mut self, entry: &TimerEntry, file_bytes: i64) -> i64 {
        let room = (file_bytes - self.end() % file_bytes) as usize;
        if room < ENTRY_BYTES + BLANK_BYTES {
            self.tail.extend(format::blank(room));
        }
        let position = self.end();
        entry.encode(&mut self.tail);
        position
    }

    /// The block that ends with the entry at a position. If the last block began far after it, at `last_start`, the
    /// slot's entries are scattered, and it has only that entry.
    pub(super) fn block_up_to(&self, position: i64, last_start: i64) -> Block {
        let end = position + ENTRY_BYTES as i64;
        if last_start - position > BLOCK_BYTES {
            return self.block(position..end);
        }
        let first = match position >= self.written {
            true => self.written,
            false => self.files.range(..=position).next_back().map_or(0, |(first, _)| *first),
        };
        self.block((end - BLOCK_BYTES).max(first)..end)
    }

    /// The block of these positions. Those that are flushed must be in one file.
    pub(super) fn block(&self, Range { start, end }: Range<i64>) -> Block {
        let unread_bytes = (self.written.clamp(start, end) - start) as usize;
        let in_tail = |position: i64| (position - self.written).max(0) as usize;
        let mut bytes = vec![0; unread_bytes];
        bytes.extend_from_slice(&self.tail[in_tail(start)..in_tail(end)]);
        let file = self.files.range(..=start).next_back().filter(|_| unread_bytes > 0);
        let source = file.map(|(first, file)| (Arc::clone(file), (start - first) as u64));
        Block { start, bytes, source, unread_bytes }
    }
}

impl Block {
    /// Its first position and its bytes.
    pub(super) fn read(mut self) -> io::Result<(i64, Vec<u8>)> {
        if let Some((file, at)) = self.source {
            file.read_at(at, &mut self.bytes[..self.unread_bytes])?;
        }
        Ok((self.start, self.bytes))
    }
}

/// The error after which the timer must be loaded again.
pub(super) fn damaged(position: i64) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("timerlog has a corrupt entry at position {position}"))
}
