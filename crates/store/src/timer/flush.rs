//! Flushing, in this order: commit log, timer log, wheel, checkpoint. Each references only data that is already
//! durable.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raptormq_protocol::json;

use super::format::{
    CHECKPOINT_FILE, CheckpointFile, Extension, LOG_DIRECTORY, METRICS_FILE, SLOT_BYTES, TimerCheckpoint, WHEEL_FILE,
    WheelSlot,
};
use super::load::read_checkpoint;
use super::{REFERENCE_GRACE_MS, Timer, least};
use crate::Store;
use crate::base::layout::file_start;
use crate::disk::{LogFile, Space};

/// The data that a flush writes.
struct Snapshot {
    checkpoint: TimerCheckpoint,
    extension: Extension,
    /// The first flush since the load: the files may hold more than was loaded.
    is_first: bool,
    /// Where the tail begins in the timer log.
    written: i64,
    tail: Vec<u8>,
    /// The slots that got entries, by their start divided by the precision.
    slots: Vec<(i64, WheelSlot)>,
    /// The least commit log offset that a waiting entry needs.
    log_offset: Option<i64>,
    /// The least that one refers to.
    reference: Option<i64>,
}

impl Timer {
    /// Makes the timer's progress durable, and releases what it no longer needs. Only one thread may call this at a
    /// time.
    ///
    /// `is_final` returns whether the commit log before an offset will never be truncated. If it may be, nothing is
    /// written.
    pub fn flush(&self, store: &Store, is_final: impl FnOnce(i64) -> bool) -> io::Result<()> {
        let Some(snapshot) = self.snapshot() else {
            self.release_commit_log(store);
            return Ok(());
        };
        if !is_final(store.log_max_offset()) {
            return Ok(());
        }
        store.shared.note_flushed(store.shared.log.flush()?);
        if snapshot.is_first {
            self.cut_files(store, &snapshot)?;
        }
        self.write_log(store, snapshot.written, &snapshot.tail)?;
        if snapshot.is_first || !snapshot.slots.is_empty() {
            // If the wheel file was removed, the next flush recreates it.
            write_wheel(store, self.options.wheel_slots, &snapshot.slots)
                .inspect_err(|_| self.state.lock().flushed = None)?;
        }
        let extension = Some(snapshot.extension.clone());
        write_checkpoint(store, &CheckpointFile { checkpoint: snapshot.checkpoint, extension })?;
        {
            let mut state = self.state.lock();
            state.flushed = Some((snapshot.checkpoint, snapshot.extension.clone()));
            state.log.written = snapshot.checkpoint.timer_log_end;
            state.log.tail = state.log.tail.split_off(snapshot.tail.len());
            state.unflushed.retain(|_, slot| slot.last >= snapshot.checkpoint.timer_log_end);
            // Otherwise each flush would cost as much as the largest one.
            state.unflushed.shrink_to_fit();
        }
        self.release(store, &snapshot)
    }

    /// Writes `config/timermetrics`, which only RocketMQ reads.
    pub fn write_metrics(&self, store: &Store) -> io::Result<()> {
        let text = json::to_vec(&self.metrics()).map_err(io::Error::other)?;
        store.shared.disk.create_folder(&path_of(store, "config"))?;
        store.shared.disk.replace(&path_of(store, METRICS_FILE), &text)
    }

    /// `None` when nothing has changed.
    fn snapshot(&self) -> Option<Snapshot> {
        let state = self.state.lock();
        let checkpoint = state.checkpoint();
        let extension = Extension {
            oldest_position: state.wheel.head_position().unwrap_or(checkpoint.timer_log_end),
            retired_ms: state.passed_slot().unwrap_or(checkpoint.progress.read_ms),
            earlier: state.done.earlier.clone(),
            carried_to: state.carried_to,
        };
        if state.flushed.as_ref().is_some_and(|(old, old_extension)| *old == checkpoint && *old_extension == extension)
        {
            return None;
        }
        let is_first = state.flushed.is_none();
        let changed = if is_first { state.wheel.slots() } else { &state.unflushed };
        let mut slots = Vec::from_iter(changed.iter().map(|(slot_ms, slot)| (*slot_ms, *slot)));
        let reference = state.wheel.reference_min();
        let first_record = state.wheel.log_offset_min().map(|log_offset| log_offset.max(state.carried_to));
        let log_offset = least(first_record, reference);
        let written = state.log.written;
        let tail = state.log.tail.clone();
        drop(state);
        slots.sort_unstable_by_key(|(slot_ms, _)| *slot_ms);
        slots.iter_mut().for_each(|(start, _)| *start /= self.options.precision_ms);
        Some(Snapshot { checkpoint, extension, is_first, written, tail, slots, log_offset, reference })
    }

    /// Truncates the timer log at the start of the tail, and empties the wheel, whose slots may point past it.
    fn cut_files(&self, store: &Store, snapshot: &Snapshot) -> io::Result<()> {
        let end = snapshot.written;
        let (disk, directory) = (&store.shared.disk, path_of(store, LOG_DIRECTORY));
        disk.create_folder(&path_of(store, "config"))?;
        disk.create_folder(&directory)?;
        // Then RocketMQ fills the wheel from the whole timer log, and the timer log from the queue if it has no entry.
        let CheckpointFile { checkpoint: kept, extension } = read_checkpoint(&**disk, &store.shared.options.root)?;
        // In case of a crash, this checkpoint must be valid for both the old timer log and the new one.
        let mut extension = extension.unwrap_or(Extension {
            oldest_position: i64::MAX,
            retired_ms: kept.progress.read_ms,
            earlier: vec![],
            carried_to: 0,
        });
        extension.oldest_position = extension.oldest_position.min(snapshot.extension.oldest_position);
        extension.retired_ms = extension.retired_ms.min(snapshot.extension.retired_ms);
        let checkpoint = TimerCheckpoint { timer_log_end: 0, enqueued_offset: 0, ..kept };
        write_checkpoint(store, &CheckpointFile { checkpoint, extension: Some(extension) })?;
        remove_wheel_snapshots(store)?;
        create(store, path_of(store, WHEEL_FILE), self.options.wheel_slots as u64 * SLOT_BYTES as u64)?;
        self.state.lock().log.files.retain(|start, _| *start < end);
        for queued in disk.list(&directory)?.iter().rev() {
            if file_start(&queued.name).is_some_and(|start| start >= end) {
                disk.remove(&directory.join(&queued.name))?;
                disk.sync_folder(&directory)?;
            }
        }
        let files = self.state.lock().log.files.clone();
        for (start, file) in files {
            let at = (end - start) as u64;
            if at < file.len() {
                file.zero(at, file.len() - at)?;
            }
            // The writer may have been killed before it synced.
            file.sync()?;
        }
        Ok(())
    }

    fn write_log(&self, store: &Store, mut position: i64, mut bytes: &[u8]) -> io::Result<()> {
        let file_bytes = self.options.file_bytes;
        while !bytes.is_empty() {
            let at = position % file_bytes;
            let start = position - at;
            let known = self.state.lock().log.files.get(&start).cloned();
            let file = known.map_or_else(|| create(store, log_path(store, start), file_bytes as u64), Ok)?;
            self.state.lock().log.files.insert(start, Arc::clone(&file));
            let (part, rest) = bytes.split_at(bytes.len().min((file_bytes - at) as usize));
            file.write_at(at as u64, part)?;
            file.sync()?;
            (position, bytes) = (position + part.len() as i64, rest);
        }
        Ok(())
    }

    /// Allows the commit log to expire up to the oldest pending message, and deletes the timer log before its entry.
    fn release(&self, store: &Store, snapshot: &Snapshot) -> io::Result<()> {
        let next = store.entries(&self.queue, snapshot.checkpoint.enqueued_offset.max(self.queue.min_offset()), 1)?;
        let next = next.first().map_or(i64::MAX, |queued| queued.log_offset);
        self.state.lock().needed_from = snapshot.log_offset.unwrap_or(next);
        self.state.lock().referenced_from = snapshot.reference;
        self.release_commit_log(store);
        let done = ..=snapshot.extension.oldest_position - self.options.file_bytes;
        let starts: Vec<i64> = self.state.lock().log.files.range(done).map(|(start, _)| *start).collect();
        for start in starts {
            remove(store, &log_path(store, start))?;
            store.shared.disk.sync_folder(&path_of(store, LOG_DIRECTORY))?;
            let _closed_without_the_lock = self.state.lock().log.files.remove(&start);
        }
        Ok(())
    }

    fn release_commit_log(&self, store: &Store) {
        let now_ms = store.shared.clock.now_ms();
        let state = &mut *self.state.lock();
        if let Some(reference) = state.new_reference.take() {
            // Keep the offsets ascending: one that is not less than a later one is redundant.
            while state.references.pop_back_if(|(_, earlier)| *earlier >= reference).is_some() {}
            state.references.push_back((now_ms.saturating_add(REFERENCE_GRACE_MS), reference));
        }
        // The clock may have been set back.
        state.references.iter_mut().for_each(|(until_ms, _)| *until_ms = (*until_ms).min(now_ms + REFERENCE_GRACE_MS));
        while state.references.pop_front_if(|(until_ms, _)| *until_ms <= now_ms).is_some() {}
        let referenced = state.references.front().map_or(i64::MAX, |(_, reference)| *reference);
        store.shared.clean.retain_from(state.needed_from.min(referenced));
        if store.keeps_pending() {
            let count: i64 = state.topics.values().map(|of| of.waiting_count.max(0)).sum();
            store.shared.clean.pending.set_timer_count(count.unsigned_abs());
        }
        store.shared.clean.pending.set_referenced_from(state.referenced_from.unwrap_or(i64::MAX).min(referenced));
    }
}

fn write_wheel(store: &Store, wheel_slots: i64, slots: &[(i64, WheelSlot)]) -> io::Result<()> {
    let file = store.shared.disk.open(&path_of(store, WHEEL_FILE))?;
    let index = |(number, _): &(i64, WheelSlot)| number.rem_euclid(wheel_slots) as u64;
    let mut bytes = Vec::new();
    for run in slots.chunk_by(|one, next| index(one) + 1 == index(next)) {
        bytes.clear();
        run.iter().for_each(|(number, slot)| slot.encode(*number, &mut bytes));
        file.write_at(index(&run[0]) * SLOT_BYTES as u64, &bytes)?;
    }
    file.sync()
}

/// With `timerWheelSnapshotFlush`, RocketMQ prefers its last `timerwheel.N` to the wheel, however outdated that is.
fn remove_wheel_snapshots(store: &Store) -> io::Result<()> {
    for entry in store.shared.disk.list(&store.shared.options.root)? {
        let position = entry.name.strip_prefix(WHEEL_FILE).and_then(|rest| rest.strip_prefix('.'));
        if !entry.is_folder && position.is_some_and(|position| position.parse::<u64>().is_ok()) {
            tracing::info!(name = entry.name, "removing a snapshot of the timer wheel; the timer log replaces it");
            remove(store, &path_of(store, &entry.name))?;
        }
    }
    Ok(())
}

fn write_checkpoint(store: &Store, file: &CheckpointFile) -> io::Result<()> {
    store.shared.disk.replace(&path_of(store, CHECKPOINT_FILE), &file.encode())
}

/// Creates a durable zero-filled file, replacing any existing one.
fn create(store: &Store, mut path: PathBuf, len: u64) -> io::Result<Arc<dyn LogFile>> {
    remove(store, &path)?;
    let file = store.shared.disk.create(&path, len, Space::Sparse)?;
    file.sync()?;
    path.pop();
    store.shared.disk.sync_folder(&path)?;
    Ok(file)
}

fn remove(store: &Store, path: &Path) -> io::Result<()> {
    match store.shared.disk.remove(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn path_of(store: &Store, name: &str) -> PathBuf {
    store.shared.options.root.join(name)
}

fn log_path(store: &Store, start: i64) -> PathBuf {
    path_of(store, LOG_DIRECTORY).join(format!("{start:020}"))
}
