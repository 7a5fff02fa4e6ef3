//! Loading: the wheel is built from the timer log, as far as that agrees with the timer topic. No file is changed.

use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use super::completion::Done;
use super::format::{self, BLANK_BYTES, CHECKPOINT_FILE, CheckpointFile, ENTRY_BYTES, LOG_DIRECTORY, TimerEntry};
use super::log::damaged;
use super::records::{Records, Timed};
use super::{Progress, REFERENCE_GRACE_MS, State, TOPIC, Timer, TimerOptions, least};
use crate::base::layout::file_start;
use crate::disk::Disk;
use crate::{Store, is_damage_error};

/// Bytes of the timer log that are read at once.
const READ_BYTES: usize = 1024 * ENTRY_BYTES;
/// Maximum checkpoint size. The file is one memory page of the machine that wrote it.
const CHECKPOINT_BYTES_MAX: u64 = 1 << 16;

impl Timer {
    /// Loads the timer as its last flush, or RocketMQ, left it. `None` if the store has never had a timer message.
    pub fn load(store: &Store, options: TimerOptions) -> io::Result<Option<Timer>> {
        let Some(queue) = store.queue(TOPIC, 0).filter(|queue| queue.max_offset() > 0) else { return Ok(None) };
        store.shared.clean.retain_from(0);
        let file = read_checkpoint(&*store.shared.disk, &store.shared.options.root)?;
        // A power failure may have cut RocketMQ's commit log after its checkpoint.
        let cut = |of: Progress| Progress { queue_offset: of.queue_offset.clamp(0, queue.max_offset()), ..of };
        let earlier = file.extension.iter().flat_map(|extension| &extension.earlier).copied().map(cut);
        let earlier = earlier.filter(|earlier| earlier.queue_offset > queue.min_offset()).collect();
        let done = Done { current: cut(file.checkpoint.progress), earlier };
        // If the log was cut, it may lack the copies.
        let is_uncut = done.current == file.checkpoint.progress;
        let carried_to = file.extension.as_ref().filter(|_| is_uncut).map_or(0, |extension| extension.carried_to);
        let version = file.checkpoint.version;
        let empty = || Mutex::new(State { done: done.clone(), version, carried_to, ..State::default() });
        let mut timer =
            Timer { options, queue, state: empty(), successors: Mutex::default(), carrying: Mutex::default() };
        let replayed = timer.replay(store, &file, &done).and_then(|()| timer.require_whole(&file));
        match replayed.and_then(|()| timer.next_queue_offset(store)) {
            Ok(next) => timer.state.get_mut().next = next.min(done.current.queue_offset),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                tracing::warn!(%error, "rebuilding the timer log from the timer topic");
                timer.state = empty();
            }
            Err(error) => return Err(error),
        }
        Ok(Some(timer))
    }

    /// Reads the timer log up to the first entry that is invalid or that the progress does not cover.
    fn replay(&mut self, store: &Store, file: &CheckpointFile, done: &Done) -> io::Result<()> {
        // Finds the commit log offset of the last record that a progress value covers.
        let last_of = |progress: &Progress| -> io::Result<Option<i64>> {
            Ok(store.entries(&self.queue, progress.queue_offset - 1, 1)?.first().map(|queued| queued.log_offset))
        };
        let Some(covered) = last_of(&done.current)? else { return Ok(()) };
        let earlier = done.earlier.iter().map(|earlier| Ok((last_of(earlier)?, earlier.read_ms)));
        let earlier = earlier.collect::<io::Result<Vec<_>>>()?;
        let read_ms = done.current.read_ms;
        let waits = |position: i64, entry: &TimerEntry| {
            let is_unretired = file
                .extension
                .as_ref()
                .is_some_and(|of| entry.slot_ms >= of.retired_ms && position >= of.oldest_position);
            (entry.slot_ms >= read_ms || is_unretired)
                && !entry.is_marker()
                && !earlier.iter().any(|(last, read_ms)| Some(entry.log_offset) <= *last && entry.slot_ms < *read_ms)
        };
        // The entries before it may have been cut from their slots, provided that they are still void.
        let carried_to = self.state.get_mut().carried_to;
        let mut cut_before = file.extension.as_ref().filter(|_| carried_to > 0).map_or(0, |of| of.oldest_position);
        let (disk, directory) = (&store.shared.disk, store.shared.options.root.join(LOG_DIRECTORY));
        let file_bytes = self.options.file_bytes;
        let entries_bytes = (file_bytes as usize - BLANK_BYTES) / ENTRY_BYTES * ENTRY_BYTES;
        let blank = format::blank(file_bytes as usize - entries_bytes);
        let (mut expected, mut buffer) = (None, vec![0; READ_BYTES]);
        for queued in disk.list(&directory)? {
            let Some(start) = file_start(&queued.name) else { continue };
            let is_in_place = expected.map_or(start % file_bytes == 0 && start < i64::MAX / 2, |next| start == next);
            if queued.len != file_bytes as u64 || !is_in_place {
                break;
            }
            expected = Some(start + file_bytes);
            let file = disk.open(&directory.join(&queued.name))?;
            self.state.lock().log.files.insert(start, Arc::clone(&file));
            for at in (0..entries_bytes).step_by(READ_BYTES) {
                let bytes = &mut buffer[..READ_BYTES.min(entries_bytes - at)];
                file.read_at(at as u64, bytes)?;
                for (position, bytes) in (start + at as i64..).step_by(ENTRY_BYTES).zip(bytes.chunks(ENTRY_BYTES)) {
                    let entry = TimerEntry::decode(bytes).filter(|entry| entry.log_offset <= covered);
                    let Some(entry) = entry else { return Ok(()) };
                    let state = self.state.get_mut();
                    state.log.written = position + ENTRY_BYTES as i64;
                    // An entry that was postponed follows those of later records.
                    if state.newest.is_none_or(|newest| newest.log_offset < entry.log_offset) {
                        state.newest = Some(entry);
                    }
                    if (read_ms.saturating_sub(REFERENCE_GRACE_MS)..read_ms).contains(&entry.slot_ms) {
                        state.new_reference = least(state.new_reference, entry.reference);
                    }
                    let is_cut = entry.log_offset < carried_to && !state.wheel.needs(position);
                    if !waits(position, &entry) {
                        state.wheel.skip(position, &entry);
                    } else if is_cut {
                        cut_before = cut_before.max(state.log.written);
                    } else {
                        self.restore(store, position, &entry, cut_before)?;
                    }
                }
            }
            file.read_at(entries_bytes as u64, &mut buffer[..BLANK_BYTES])?;
            if buffer[..BLANK_BYTES] != blank[..BLANK_BYTES] {
                break;
            }
        }
        Ok(())
    }

    /// Fails if the timer log lacks entries that the checkpoint covers. Trailing ones may be postponed entries, which
    /// replaying the rest of the queue would not restore.
    fn require_whole(&self, file: &CheckpointFile) -> io::Result<()> {
        let state = self.state.lock();
        let (Some(extension), Some(start)) = (&file.extension, state.log.files.keys().next()) else { return Ok(()) };
        let (needed, end) = (extension.oldest_position..file.checkpoint.timer_log_end, state.log.written);
        if *start <= needed.start && needed.end <= end {
            return Ok(());
        }
        let text = format!("timerlog covers positions {start}..{end}, but its checkpoint requires {needed:?}");
        Err(io::Error::new(io::ErrorKind::InvalidData, text))
    }

    /// Puts an entry that is pending into its slot.
    fn restore(&mut self, store: &Store, position: i64, entry: &TimerEntry, cut_before: i64) -> io::Result<()> {
        let state = self.state.get_mut();
        let last = state.wheel.last_of(entry.slot_ms);
        let is_named = state.topics.get(&entry.topic_hash).is_some_and(|known| known.topic != TOPIC);
        match entry.previous {
            previous if previous == last || last == -1 && previous < cut_before => {}
            // The slot was delivered, and then received new entries.
            -1 => self.drop_entries(entry.slot_ms, &self.begin_ending(entry.slot_ms)?),
            _ => return Err(damaged(position)),
        }
        let mut records = Records::new(store);
        let read = if is_named { Ok(None) } else { records.read(entry.log_offset, entry.size, None) };
        let record = match read {
            // A later record names the topic, and the other messages must not wait for this one.
            Err(error) if is_damage_error(&error) => None,
            read => read?,
        };
        let topic = record.as_ref().and_then(|(_, text)| Timed::read(text)).map_or(TOPIC, |timed| timed.topic);
        self.state.get_mut().link(position, entry, topic);
        Ok(())
    }

    /// The queue offset after the last record that has an entry.
    fn next_queue_offset(&self, store: &Store) -> io::Result<i64> {
        let newest = self.state.lock().newest;
        let Some(entry) = newest.filter(|entry| entry.log_offset >= store.log_min_offset()) else { return Ok(0) };
        let is_of_entry =
            |timed: Timed<'_>| entry.is_roll || timed.out_ms == entry.slot_ms || entry.is_postponed_from(timed.out_ms);
        match Records::new(store).read(entry.log_offset, entry.size, None) {
            Ok(Some((view, text))) if Timed::read(&text).is_some_and(is_of_entry) => Ok(view.queue_offset + 1),
            Err(error) if is_damage_error(&error) => {
                Ok(store.offsets_in_log(&self.queue, 0, entry.log_offset..entry.log_end())?.end)
            }
            Err(error) => Err(error),
            Ok(_) => Err(damaged(self.state.lock().log.written - ENTRY_BYTES as i64)),
        }
    }
}

/// Without a checkpoint nothing counts as delivered.
pub(super) fn read_checkpoint(disk: &dyn Disk, root: &Path) -> io::Result<CheckpointFile> {
    let path = root.join(CHECKPOINT_FILE);
    let bytes = match disk.read(&path, CHECKPOINT_BYTES_MAX) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(CheckpointFile::default()),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Vec::new(),
        read => read?,
    };
    Ok(CheckpointFile::decode(&bytes).unwrap_or_else(|| {
        tracing::warn!(path = %path.display(), "the timer checkpoint has an invalid length; messages may be delivered again");
        CheckpointFile::default()
    }))
}
