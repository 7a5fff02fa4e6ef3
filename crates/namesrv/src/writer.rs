//! The thread that handles large registrations, which would delay the route queries of an I/O thread.
//!
//! While it has work, later changes follow through its queue. Otherwise a registration could restore a topic that was
//! deleted after it, or a broker whose connection has closed.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};

/// Maximum queued jobs. Each may have a copy of a frame.
const JOBS_MAX: usize = 4;

type Job = Box<dyn FnOnce() + Send>;

/// A handle of the thread, which exits when all are dropped.
#[derive(Clone)]
pub(crate) struct Writer {
    queue: SyncSender<Job>,
    unfinished_count: Arc<AtomicUsize>,
}

impl Writer {
    pub(crate) fn start() -> io::Result<Writer> {
        let (queue, jobs) = sync_channel::<Job>(JOBS_MAX);
        let unfinished_count = Arc::new(AtomicUsize::new(0));
        let writer = Writer { queue, unfinished_count: Arc::clone(&unfinished_count) };
        std::thread::Builder::new().name("namesrv-write".to_owned()).spawn(move || {
            for job in jobs {
                if catch_unwind(AssertUnwindSafe(job)).is_err() {
                    tracing::error!("a change of the routes panicked");
                }
                unfinished_count.fetch_sub(1, Ordering::AcqRel);
            }
        })?;
        Ok(writer)
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.unfinished_count.load(Ordering::Acquire) > 0
    }

    /// Blocks while the queue is full, because a rejected broker would have no routes until its next registration.
    pub(crate) fn put(&self, job: Job) {
        self.unfinished_count.fetch_add(1, Ordering::AcqRel);
        // The receiver outlives all handles.
        let _ = self.queue.send(job);
    }
}
