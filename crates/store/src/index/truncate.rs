//! The index of a log that is truncated while the store is open.

use std::io;

use super::file::IndexFile;
use super::{Index, Records};
use crate::disk::unless_full;

impl Index {
    /// Drops the entries of records from a log offset on, durably. Only those entries are read.
    pub(crate) fn truncate(&self, log_end: i64, log: &dyn Records) -> io::Result<()> {
        let is_touched = |file: &IndexFile| file.header.next_entry > 1 && file.header.end_offset >= log_end;
        let writing = self.writing.lock();
        let mut state = self.state.lock();
        self.truncate_sync_point(&mut state, log_end)?;
        let Some(first) = state.files.iter().position(is_touched) else { return Ok(()) };
        (state.finished, state.synced, state.settled) = (state.finished.min(first), state.synced.min(first), None);
        let is_dropped = |file: &mut IndexFile| file.header.next_entry <= 1 || file.header.begin_offset >= log_end;
        while state.files.len() > first
            && let Some(dropped) = state.files.pop_if(is_dropped)
        {
            if dropped.file.is_some() {
                self.disk.remove(&dropped.path)?;
                self.disk.sync_folder(&self.directory())?;
            }
        }
        state.files[first..].iter_mut().try_for_each(|file| file.truncate(log_end, log))?;
        drop((state, writing));

        // On a full disk, the header and the slots stay in memory, and a recovery computes them from the entries. So
        // only the erasure of the dropped entries must be durable.
        unless_full(self.write(true))?;
        let current = self.state.lock().files.last().and_then(|file| file.file.clone());
        self.sync_files(current.as_slice())
    }
}
