//! Index files whose messages were all deleted.

use std::io;

use super::Index;

impl Index {
    /// Bytes of all files.
    pub(crate) fn file_bytes(&self) -> u64 {
        self.state.lock().files.len() as u64 * self.layout.file_bytes()
    }

    /// Deletes the files whose last entry is before `log_min`. Like RocketMQ, it keeps the last file.
    pub(crate) fn delete_before(&self, log_min: i64) -> io::Result<()> {
        let gone: Vec<_> = {
            let state = &mut *self.state.lock();
            let others = state.synced.min(state.files.len().saturating_sub(1));
            let count = state.files[..others].iter().take_while(|file| file.header.end_offset < log_min).count();
            state.finished -= count;
            state.synced -= count;
            state.deleted += count;
            state.files.drain(..count).collect()
        };

        for file in gone {
            tracing::info!(path = %file.path.display(), "deleted an index file");
            // A file that remains after an error is loaded again at the next start.
            self.disk.remove(&file.path)?;
        }
        Ok(())
    }
}
