//! The scan of one pull: it filters queue entries and collects the matching records from the log.

use super::pull::{CHUNK_ENTRIES, Filter, GetLimits, GetResult, GetStatus};
use crate::archive::error::is_archive_error;
use crate::base::entry::{BATCH_ENTRY_BYTES, ENTRY_BYTES, QueueEntry, QueueType};
use crate::base::filler::{Fill, is_void};
use crate::base::read_mode::ReadMode;
use crate::commit_log::{ReadError, check_record, is_record_of};
use crate::consume_queue::Queue;
use crate::consume_queue::ext::address_of;
use crate::consume_queue::sums::CheckedEntries;
use crate::store::Store;
use bytes::Bytes;
use std::io;
use std::ops::Range;

/// Size of the log window. It covers a response of 32 messages of 1 KiB from one of four interleaved queues.
const WINDOW_BYTES: usize = 256 << 10;

/// Bytes of the log that are brought into memory in one go.
const FETCH_BYTES: usize = 16 << 10;

/// Read-ahead after a message that came from disk: a consumer of old messages will want the next ones too.
const READ_AHEAD_BYTES: usize = 2 << 20;

/// How much of the log one read opens to compare unwanted entries with their records. The next read continues there.
const COMPARED_BYTES_MAX: usize = 16 << 20;

/// Records up to this length are cheaper to copy than to send as separate slices.
pub(super) const JOINED_BYTES_MAX: usize = 2048;

/// A read in progress.
pub(super) struct Read<'a> {
    pub(super) store: &'a Store,
    pub(super) queue: &'a Queue,
    pub(super) limits: &'a GetLimits,
    pub(super) log_end: i64,
    /// Where the queue ends for this read.
    pub(super) end: i64,
    pub(super) result: GetResult,
    /// The part of the log being read.
    pub(super) window: Window,
    /// The window range of adjacent matching records that are not in `result.slices` yet.
    pub(super) run: Range<usize>,
    /// Whether short runs are copied to `joined`, which comes between `result.slices` and `run`.
    pub(super) joins: bool,
    pub(super) joined: Vec<u8>,
    /// The end of a deleted part of the log; entries before it are skipped.
    pub(super) skip_log_until: i64,
    /// Log offset of the last entry that was examined.
    pub(super) last_log_offset: i64,
    pub(super) mode: ReadMode,
    /// The window range that is known to be in memory.
    pub(super) loaded: Range<usize>,
    /// Log offset from which on everything was written recently.
    pub(super) fresh_from: i64,
    /// Whether the read stopped at data that is not in memory.
    pub(super) needs_disk: bool,
    /// Whether it stopped at a message that only the archive can have.
    pub(super) is_gone: bool,
    /// The entries around the last unwanted one that was not written recently.
    pub(super) checked: CheckedEntries,
    /// What counts towards [`COMPARED_BYTES_MAX`].
    pub(super) compared_bytes: usize,
}

/// Where an entry is in its queue. Its record holds `messages` messages from `queue_offset` on.
#[derive(Clone, Copy)]
struct EntrySpan {
    position: i64,
    queue_offset: i64,
    messages: usize,
}

/// A range of the log within one file.
#[derive(Default)]
pub(super) struct Window {
    start: i64,
    bytes: Bytes,
}

impl Window {
    /// The window range of an entry's message, if the window contains all of it.
    #[inline]
    fn position_of(&self, entry: &QueueEntry) -> Option<Range<usize>> {
        // Offsets before the window wrap to huge values.
        let start = usize::try_from(entry.log_offset.wrapping_sub(self.start).cast_unsigned()).ok()?;
        let end = start.wrapping_add(entry.size as usize);
        (start < end && end <= self.bytes.len()).then_some(start..end)
    }
}

impl<'a> Read<'a> {
    pub(super) fn new(store: &'a Store, queue: &'a Queue, limits: &'a GetLimits, result: GetResult) -> Read<'a> {
        let log_end = store.shared.log.appended.value();
        Read {
            store,
            queue,
            limits,
            log_end,
            end: 0,
            result,
            window: Window::default(),
            run: 0..0,
            joins: false,
            joined: Vec::new(),
            skip_log_until: 0,
            last_log_offset: log_end,
            mode: ReadMode::Disk,
            loaded: 0..0,
            fresh_from: store.fresh_from(log_end),
            needs_disk: false,
            is_gone: false,
            checked: CheckedEntries::default(),
            compared_bytes: 0,
        }
    }

    #[inline]
    pub(super) fn run_cached(&mut self, mut filter: Filter<'_>) -> Option<GetResult> {
        self.run(&mut filter);
        (!self.needs_disk || self.result.count > 0).then(|| self.finish())
    }

    /// Scans entries until a size limit, the end of the queue or the scan limit is reached.
    pub(super) fn run(&mut self, filter: &mut Filter<'_>) {
        if self.queue.queue_type == QueueType::Batch {
            return self.run_batch(filter);
        }
        let shared = &*self.store.shared;
        let entries_max = (shared.limits.filter_bytes_max.get() / ENTRY_BYTES).max(self.limits.count);
        let entries_max = i64::try_from(entries_max).unwrap_or(i64::MAX);
        let scan_end = self.end.min(self.result.next_offset.saturating_add(entries_max));
        // Files are named by positions, which are offsets in simple queues.
        let file_entries = shared.files.entries_per_file(QueueType::Simple);
        let files_max = i64::from(shared.options.queue_files_a_read.max(1));
        let files_end = (self.result.next_offset / file_entries).saturating_add(files_max).saturating_mul(file_entries);
        let mut buffer = [0; CHUNK_ENTRIES * ENTRY_BYTES];
        while self.result.next_offset < scan_end {
            let mut until = scan_end;
            if self.result.count == 0 {
                if self.result.next_offset >= files_end {
                    return;
                }
                until = until.min(files_end);
            }
            let wanted = ((until - self.result.next_offset) as usize).min(CHUNK_ENTRIES);
            let into = &mut buffer[..wanted * ENTRY_BYTES];
            let count = match self.queue.read(&shared.files, self.result.next_offset, into, self.mode) {
                Ok(count) if count > 0 => count,
                Ok(_) => return,
                Err(_) if self.has_left_files() => return,
                Err(error) if error.kind() == io::ErrorKind::NotFound => return self.skip_file(),
                Err(error) => return self.stop_at(&error),
            };
            let mut window_start = -1;
            let mut entries = &buffer.as_chunks().0[..count];
            while let Some((entry, rest)) = entries.split_first() {
                let count_before = self.result.count;
                let offset = self.result.next_offset;
                let span = EntrySpan { position: offset, queue_offset: offset, messages: 1 };
                if !self.take(&QueueEntry::decode(entry), span, filter) {
                    return;
                }
                self.result.next_offset += 1;
                if self.window.start != window_start {
                    window_start = self.window.start;
                    self.prefetch(rest);
                }
                let has_found = self.result.count > count_before;
                entries = if has_found { &rest[self.take_plain(rest, filter)..] } else { rest };
            }
        }
    }

    /// The fast path of [`Read::take`], for leading entries whose tags code decides, whose records are in memory, and
    /// that fit into the response. Returns how many it handled.
    #[inline(never)]
    fn take_plain(&mut self, entries: &[[u8; ENTRY_BYTES]], filter: &mut Filter<'_>) -> usize {
        let (start, loaded) = (self.window.start, self.surely_loaded());
        let is_near = self.is_near(start);
        let is_by_tags = filter.by_extension.is_none() && filter.by_record.is_none();
        if !is_by_tags
            || self.queue.is_lmq
            || start < self.skip_log_until
            || is_near != self.is_near(start + loaded.end as i64)
        {
            return 0;
        }
        let (effective_limits, first, queue_id) =
            (self.effective_limits(is_near), self.result.next_offset, self.queue.queue_id);
        let is_fresh = start >= self.fresh_from;
        let joined_max = if self.joins { JOINED_BYTES_MAX } else { 0 };
        // A second handle, so that the records can be borrowed while `self` changes.
        let window = self.window.bytes.clone();
        let (start, bytes) = (start + loaded.start as i64, &window[loaded.clone()]);
        let mut last_end = self.run.end.wrapping_sub(loaded.start);
        for entry in entries.iter().map(QueueEntry::decode) {
            // Offsets before the window and negative sizes wrap to huge values.
            let Ok(at) = usize::try_from(entry.log_offset.wrapping_sub(start).cast_unsigned()) else { break };
            let size = entry.size.cast_unsigned() as usize;
            let Some(record) = bytes.get(at..).and_then(|rest| rest.get(..size)) else { break };
            let is_full =
                self.result.count >= effective_limits.count || self.result.bytes + size > effective_limits.bytes;
            if is_full || address_of(entry.tags_code).is_some() {
                break;
            }
            self.last_log_offset = entry.log_offset;
            if (filter.by_tags)(entry.tags_code) {
                let is_right = is_record_of(record, queue_id, self.result.next_offset, entry.log_offset)
                    && (is_fresh || self.is_intact(&entry, record));
                if !is_right {
                    break;
                }

                self.result.count += 1;
                self.result.bytes += size;
                // A record that does not follow the last one is unlikely to be followed by the next.
                let is_apart = std::mem::replace(&mut last_end, at + size) != at;
                if is_apart && size <= joined_max {
                    self.join(record);
                } else {
                    self.add(loaded.start + at..loaded.start + at + size);
                }
            } else if !entry.has_known_tags() || !(is_fresh || self.checked.is_intact(self.result.next_offset)) {
                break;
            }
            self.result.next_offset += 1;
        }
        (self.result.next_offset - first) as usize
    }

    /// Whether the record of the next offset has the bytes that were written.
    #[inline(never)]
    fn is_intact(&self, entry: &QueueEntry, record: &[u8]) -> bool {
        self.store.shared.checked_view(self.queue, self.result.next_offset, entry, record).is_some()
    }

    /// A part of the window that is in memory.
    fn surely_loaded(&self) -> Range<usize> {
        if self.window.start >= self.fresh_from { 0..self.window.bytes.len() } else { self.loaded.clone() }
    }

    /// Touches the headers of the next likely messages that are known to be in memory, so that their cache misses
    /// overlap instead of occurring one by one.
    fn prefetch(&self, entries: &[[u8; ENTRY_BYTES]]) {
        let left = self.limits.count.saturating_sub(self.result.count);
        let loaded = self.surely_loaded();
        let (start, bytes) = (self.window.start + loaded.start as i64, &self.window.bytes[loaded]);
        let head =
            |entry: &[u8; ENTRY_BYTES]| bytes.get(QueueEntry::decode(entry).log_offset.wrapping_sub(start) as usize);
        let seen = entries[..left.min(entries.len())].iter().map_while(head).fold(0, |seen, byte| seen ^ byte);
        std::hint::black_box(seen);
    }

    /// Whether a part of the window is known to be in memory.
    fn is_loaded(&self, position: &Range<usize>) -> bool {
        self.loaded.start <= position.start && position.end <= self.loaded.end
            || self.window.start + position.start as i64 >= self.fresh_from
    }

    /// Like `run`, for a batch queue. An entry covers one or more messages; the first may include messages before the
    /// requested offset, which the client discards.
    fn run_batch(&mut self, filter: &mut Filter<'_>) {
        let shared = &*self.store.shared;
        let from = self.result.next_offset;
        // RocketMQ limits the distance in offsets, not in entries.
        let distance_max = (shared.limits.filter_bytes_max.get() / BATCH_ENTRY_BYTES).max(self.limits.count);
        let scan_end = self.end.min(from.saturating_add(i64::try_from(distance_max).unwrap_or(i64::MAX)));
        if from >= scan_end {
            return;
        }
        let mut position = match shared.checked_position(self.queue, from, self.mode) {
            _ if self.has_left_files() => return,
            Ok(position) => position,
            Err(error) => return self.stop_at(&error),
        };
        loop {
            let entry = match shared.checked_batch_entry(self.queue, position, self.mode) {
                Ok(Some(entry)) if entry.base_offset < scan_end => entry,
                Ok(_) => return,
                // The queue may have been trimmed meanwhile.
                Err(_) if self.has_left_files() || position < self.queue.first() => return,
                Err(error) => return self.stop_at(&error),
            };
            let messages = usize::from(entry.count.unsigned_abs());
            if !self.take(&entry.unit, EntrySpan { position, queue_offset: entry.base_offset, messages }, filter) {
                return;
            }
            self.result.next_offset = entry.end_offset();
            position += 1;
        }
    }

    /// Whether the next offset is no longer read from the queue's files. The archive or a compacted log may have it.
    #[inline(never)]
    pub(super) fn has_left_files(&mut self) -> bool {
        self.is_gone = self.queue.has_bounds() && self.result.next_offset < self.queue.pulled_locally_from();
        self.is_gone
    }

    /// Whether the log file of an entry was deleted, and the archive may have its record.
    #[cold]
    fn has_left_log(&mut self, entry: &QueueEntry) -> bool {
        let is_archived = self.queue.is_archived() || self.store.is_archived_lite(self.queue);
        self.is_gone = is_archived && entry.log_offset < self.store.log_min_offset();
        self.is_gone
    }

    /// Ends the read before a message that cannot be read now, so that the consumer requests it again.
    pub(super) fn stop_at(&mut self, error: &io::Error) {
        if error.kind() == io::ErrorKind::WouldBlock {
            self.needs_disk = true;
            return;
        }
        let offset = self.result.next_offset;
        if !is_archive_error(error) {
            tracing::error!(queue = ?self.queue, offset, %error, "cannot read a message; its consumer will retry at this offset");
        }
        if self.result.count == 0 {
            self.result.status = GetStatus::OffsetFoundNull;
        }
    }

    /// Adds an entry's record to the result if it matches. Returns whether to continue with the next entry.
    fn take(&mut self, entry: &QueueEntry, span: EntrySpan, filter: &mut Filter<'_>) -> bool {
        let EntrySpan { position, queue_offset, messages } = span;
        if entry.is_blank() || entry.log_offset < self.skip_log_until {
            return true;
        }
        self.last_log_offset = entry.log_offset;
        if self.is_full(entry, messages) {
            return false;
        }
        match self.may_be_wanted(entry, filter) {
            Ok(true) => {}
            Ok(false) => return self.passes_unwanted(entry, position, queue_offset),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.needs_disk = true;
                return false;
            }
            Err(_) if self.has_left_files() || self.queue.is_deleted() => return false,
            // Leave the decision to the record filter and the client.
            Err(error) => {
                tracing::error!(queue = ?self.queue, %error, "cannot read a consume queue extension")
            }
        }
        match self.find(entry, queue_offset) {
            Ok(Some(position)) => self.add_if_wanted(position, messages, filter),
            Ok(None) => {}
            Err(ReadError::NotThere(_)) if entry.log_offset < self.store.log_min_offset() => {
                return self.passes_expired(entry, queue_offset);
            }
            Err(ReadError::Io(error)) => {
                self.stop_at(&error);
                return false;
            }
            Err(ReadError::NotThere(_) | ReadError::Damaged { .. }) => return self.passes_damage(queue_offset),
        }
        true
    }

    /// Passes an entry that the filter does not want, unless its tags code may be wrong.
    #[inline(always)]
    fn passes_unwanted(&mut self, entry: &QueueEntry, position: i64, queue_offset: i64) -> bool {
        if !entry.has_known_tags() {
            return self.passes_damage(queue_offset);
        }

        let is_fresh = (self.fresh_from..self.log_end).contains(&entry.log_offset);
        is_fresh || self.checked.is_intact(position) || self.passes_unchecked(entry, position, queue_offset)
    }

    #[inline(never)]
    fn passes_unchecked(&mut self, entry: &QueueEntry, position: i64, queue_offset: i64) -> bool {
        if self.compared_bytes >= COMPARED_BYTES_MAX {
            return false;
        }

        match self.has_right_tags(entry, position) {
            Ok(true) => true,
            Err(ReadError::NotThere(_)) if entry.log_offset < self.store.log_min_offset() => true,
            Err(ReadError::Io(error)) => {
                self.stop_at(&error);
                false
            }
            Ok(false) | Err(ReadError::NotThere(_) | ReadError::Damaged { .. }) => self.passes_damage(queue_offset),
        }
    }

    /// Checks an entry by the CRC of its block, or else by its record. A damaged body does not matter here.
    fn has_right_tags(&mut self, entry: &QueueEntry, position: i64) -> Result<bool, ReadError> {
        let store = self.store;
        if !self.checked.positions.contains(&position) {
            self.checked = self.queue.check_entries(&store.shared.files, position, self.mode)?;
        }
        // The record cannot confirm the address of an extension.
        if self.checked.are_intact || (self.queue.ext.is_some() && address_of(entry.tags_code).is_some()) {
            return Ok(true);
        }

        let moves_window = self.window.position_of(entry).is_none();
        let record = self.locate(entry)?;
        self.compared_bytes += if moves_window { record.len().max(WINDOW_BYTES) } else { record.len() };

        let view = check_record(&self.window.bytes[record], entry.log_offset)?;
        Ok(store.shared.has_tags_of(self.queue, entry, &view))
    }

    /// Adds a record of the window to the result if it passes the record filter.
    #[inline(always)]
    pub(super) fn add_if_wanted(&mut self, position: Range<usize>, messages: usize, filter: &mut Filter<'_>) {
        if filter.by_record.as_mut().is_none_or(|wants| wants(&self.window.bytes[position.clone()])) {
            self.result.count += messages;
            self.result.bytes += position.len();
            self.result.status = GetStatus::Found;
            self.add(position);
        }
    }

    /// Replaces the window by records from the archive.
    pub(super) fn set_window(&mut self, bytes: Bytes) {
        self.close_run();
        self.window.bytes = bytes;
    }

    /// Skips the deleted file of an entry, unless the entry points there only because it is damaged.
    #[cold]
    fn passes_expired(&mut self, entry: &QueueEntry, queue_offset: i64) -> bool {
        match self.store.is_falsely_expired(self.queue, queue_offset, entry, self.mode) {
            Ok(false) if self.has_left_log(entry) => return false,
            Ok(false) => {}
            Ok(true) => return self.passes_damage(queue_offset),
            Err(error) => {
                self.stop_at(&error);
                return false;
            }
        }

        if self.result.count == 0 {
            self.result.status = GetStatus::MessageWasRemoving;
        }
        self.skip_log_until = self.store.shared.log.next_segment_start(entry.log_offset);
        true
    }

    /// Ends the read before an entry that does not lead to its intact record, unless that is known to be lost.
    #[cold]
    fn passes_damage(&mut self, queue_offset: i64) -> bool {
        let shared = &self.store.shared;
        if shared.is_entry_lost(self.queue, queue_offset) {
            return true;
        }

        self.stop_at(&shared.suspect_entry(self.queue, queue_offset));
        false
    }

    /// Whether the message passes the filters on its tags code and extension.
    fn may_be_wanted(&self, entry: &QueueEntry, filter: &mut Filter<'_>) -> io::Result<bool> {
        let files = &self.store.shared.files;
        if let Some(wants) = &mut filter.by_extension
            && let Some(extension) = self.queue.extension(files, entry.tags_code, self.mode)?
        {
            return Ok((filter.by_tags)(extension.tags_code) && wants(&extension, entry.log_offset));
        }
        Ok((filter.by_tags)(self.queue.resolve_tags_code(files, entry.tags_code, self.mode)?))
    }

    /// Whether the record would exceed the limits. The first record never does.
    #[inline]
    pub(super) fn is_full(&self, entry: &QueueEntry, messages: usize) -> bool {
        if self.result.count == 0 {
            return false;
        }
        let effective_limits = self.effective_limits(self.is_near(entry.log_offset));
        self.result.count + messages > self.limits.count
            || self.result.count >= effective_limits.count
            || self.result.bytes.saturating_add(entry.size.max(0) as usize) > effective_limits.bytes
    }

    /// Whether a message is close enough to the end of the log for the in-memory limits to apply.
    fn is_near(&self, log_offset: i64) -> bool {
        self.log_end.saturating_sub(log_offset) <= self.store.shared.limits.in_memory_bytes.get() as i64
    }

    /// The lower of the caller's and the store's limits.
    fn effective_limits(&self, is_near: bool) -> GetLimits {
        let limits = &self.store.shared.limits;
        let own = if is_near { &limits.in_memory } else { &limits.on_disk };
        GetLimits { count: self.limits.count.min(own.count.get()), bytes: self.limits.bytes.min(own.bytes.get()) }
    }

    /// Loads the bytes that an entry points to, moving the window if necessary. Returns their range in the window.
    #[inline(always)]
    fn locate(&mut self, entry: &QueueEntry) -> Result<Range<usize>, ReadError> {
        if entry.size <= 0 || entry.log_offset < 0 {
            return Err(damaged(entry, "invalid consume queue entry"));
        }
        let position = match self.window.position_of(entry) {
            Some(position) => position,
            None => {
                self.close_run();
                let bytes = self.store.shared.log.window(entry.log_offset, entry.size as usize, WINDOW_BYTES)?;
                self.window = Window { start: entry.log_offset, bytes };
                self.loaded = 0..0;
                0..entry.size as usize
            }
        };
        self.load(&position)?;
        Ok(position)
    }

    /// Locates an entry's message in the window, and checks it. Returns `None` if it was voided.
    ///
    /// What this process has just written is not checked again. Being in the page cache proves nothing.
    fn find(&mut self, entry: &QueueEntry, queue_offset: i64) -> Result<Option<Range<usize>>, ReadError> {
        let position = self.locate(entry)?;
        let record = &self.window.bytes[position.clone()];
        if entry.log_offset >= self.fresh_from {
            // An LMQ references messages of other topics, whose records hold different queue offsets.
            let is_right = if self.queue.is_lmq {
                check_record(record, entry.log_offset).is_ok_and(|view| Fill::of(&view).is_none())
            } else {
                is_record_of(record, self.queue.queue_id, queue_offset, entry.log_offset)
            };
            if is_right {
                return Ok(Some(position));
            }
        }

        match self.store.shared.checked_view(self.queue, queue_offset, entry, record) {
            Some(view) if is_void(&view) => Ok(None),
            Some(_) => Ok(Some(position)),
            None => Err(damaged(entry, "the record is damaged, or does not match its consume queue entry")),
        }
    }

    /// Ensures that a window range is in memory before it is accessed, if the read mode allows that.
    fn load(&mut self, position: &Range<usize>) -> Result<(), ReadError> {
        if self.is_loaded(position) {
            return Ok(());
        }
        let start = self.window.start + position.start as i64;
        let log = &self.store.shared.log;
        let window_end = self.window.bytes.len();
        if let Some(end) = cached_end(position, window_end, |bytes| log.is_cached(start, bytes))? {
            self.loaded = position.start..end;
            return Ok(());
        }

        if self.mode == ReadMode::Memory {
            return Err(ReadError::Io(io::ErrorKind::WouldBlock.into()));
        }
        let mut end = fetch_end(position, window_end);
        if log.fetch(start, end - position.start, READ_AHEAD_BYTES).is_err() {
            // Only a later record may be unreadable.
            log.fetch(start, position.len(), 0)?;
            end = position.end;
        }
        self.loaded = position.start..end;
        Ok(())
    }

    /// Adds a record of the window to the result.
    #[inline(always)]
    fn add(&mut self, position: Range<usize>) {
        if self.run.end == position.start && !self.run.is_empty() {
            self.run.end = position.end;
        } else {
            self.close_run();
            self.run = position;
        }
    }

    /// Copies a short record into the result.
    #[inline(always)]
    fn join(&mut self, record: &[u8]) {
        self.close_run();
        self.reserve_joined(record.len());
        self.joined.extend_from_slice(record);
    }

    #[inline(always)]
    fn close_run(&mut self) {
        if !self.run.is_empty() {
            let run = std::mem::take(&mut self.run);
            self.push_run(run);
        }
    }

    #[inline(never)]
    fn push_run(&mut self, run: Range<usize>) {
        if !self.joins || run.len() > JOINED_BYTES_MAX {
            return self.push_slice(run);
        }
        self.reserve_joined(run.len());
        self.joined.extend_from_slice(&self.window.bytes[run]);
    }

    /// Reserves `bytes`, and capacity for the following records, which often have a similar size.
    #[inline(always)]
    fn reserve_joined(&mut self, bytes: usize) {
        if self.joined.capacity() - self.joined.len() < bytes {
            let left = usize::try_from(self.end - self.result.next_offset).unwrap_or(0);
            self.joined.reserve(bytes * self.limits.count.min(left + 1).min(CHUNK_ENTRIES));
        }
    }

    /// Appends the joined records and a window range to the result's slices.
    fn push_slice(&mut self, run: Range<usize>) {
        if !self.joined.is_empty() {
            // Queued responses are limited by length, so they must not retain much more capacity.
            self.joined.shrink_to(2 * self.joined.len());
            self.result.slices.push(std::mem::take(&mut self.joined).into());
        }
        if !run.is_empty() {
            self.result.slices.push(self.window.bytes.slice(run));
        }
    }

    /// Skips a missing queue file, up to any of its entries that are still in memory.
    fn skip_file(&mut self) {
        if self.result.count == 0 {
            let entries = self.store.shared.files.entries_per_file(QueueType::Simple);
            self.result.status = GetStatus::OffsetFoundNull;
            let next_file = self.result.next_offset / entries * entries + entries;
            self.result.next_offset = next_file.min(self.queue.written_tail().max);
        }
    }

    pub(super) fn finish(&mut self) -> GetResult {
        if !self.joined.is_empty() {
            self.close_run();
        }
        self.push_slice(self.run.clone());
        self.result.behind_bytes = self.log_end - self.last_log_offset;
        self.result.suggest_slave = self.result.behind_bytes > self.store.shared.limits.in_memory_bytes.get() as i64;
        std::mem::replace(&mut self.result, GetResult::no_queue())
    }
}

#[cold]
fn damaged(entry: &QueueEntry, reason: &str) -> ReadError {
    ReadError::Damaged { log_offset: entry.log_offset, reason: reason.to_owned() }
}

/// How far the window is in memory from a record on; `None` if the record is not. The following records are probably
/// needed next, so longer ranges are tried first. `is_cached` gets the length of a range.
#[inline]
fn cached_end(
    record: &Range<usize>,
    window_end: usize,
    mut is_cached: impl FnMut(usize) -> Result<bool, ReadError>,
) -> Result<Option<usize>, ReadError> {
    for end in [window_end, fetch_end(record, window_end), record.end] {
        if is_cached(end - record.start)? {
            return Ok(Some(end));
        }
    }
    Ok(None)
}

/// The end of the window range that is fetched for a record.
#[inline]
fn fetch_end(record: &Range<usize>, window_end: usize) -> usize {
    record.end.max(record.start + FETCH_BYTES).min(window_end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_distant_page_that_is_not_in_memory_causes_no_query_for_each_record() {
        const RECORD_BYTES: usize = 128;
        let missing_from = WINDOW_BYTES / 2;
        let mut query_count = 0;
        let mut start = 0;

        loop {
            let is_cached = |bytes| {
                query_count += 1;
                Ok(start + bytes <= missing_from)
            };
            let Some(end) = cached_end(&(start..start + RECORD_BYTES), WINDOW_BYTES, is_cached).unwrap() else { break };
            start = end;
        }

        assert_eq!(start, missing_from);
        assert_eq!(query_count, 2 * missing_from / FETCH_BYTES + 3);
    }
}
