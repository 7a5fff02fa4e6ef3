//! The threads that run requests.

use std::io;

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle};

/// Threads for sockets and TLS.
const WORKER_COUNT: usize = 2;
/// Maximum number of threads for files and name resolution. They start on demand. Several slow uploads must leave
/// some for reads and deletions.
const BLOCKING_THREADS_MAX: usize = 16;

/// A runtime that any thread may drop, even one of its own.
pub(super) struct Runtime {
    handle: Handle,
    /// `None` once the threads have been joined.
    owned: Mutex<Option<tokio::runtime::Runtime>>,
}

impl Runtime {
    pub(super) fn start() -> io::Result<Runtime> {
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(WORKER_COUNT).max_blocking_threads(BLOCKING_THREADS_MAX).thread_name("tier-bucket");
        let runtime = builder.enable_all().build()?;
        Ok(Runtime { handle: runtime.handle().clone(), owned: Mutex::new(Some(runtime)) })
    }

    pub(super) fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Cancels all tasks, and waits for the threads.
    pub(super) fn join(&self) {
        drop(self.owned.lock().take());
    }
}

impl Drop for Runtime {
    fn drop(&mut self) {
        // Waiting could take for ever if a network file system hangs.
        if let Some(runtime) = self.owned.get_mut().take() {
            runtime.shutdown_background();
        }
    }
}
