//! The thread that reads old parts of the log for a lagging slave, so that the other slaves do not wait for the disk.

use std::io;
use std::sync::{Arc, mpsc};

use parking_lot::Mutex;
use raptormq_store::ReadError;
use tokio::sync::oneshot;

use crate::Host;

/// A request to read a part of the log into the page cache.
struct Job {
    log_offset: i64,
    len: usize,
    done: oneshot::Sender<Result<(), ReadError>>,
}

/// Starts its thread at the first read, and stops it when dropped. The number of connections bounds the queue, because
/// each connection waits for one part at a time.
pub(crate) struct Fetcher<H> {
    pub(crate) host: Arc<H>,
    jobs: Mutex<Option<mpsc::Sender<Job>>>,
}

impl<H: Host> Fetcher<H> {
    pub(crate) fn new(host: Arc<H>) -> Fetcher<H> {
        Fetcher { host, jobs: Mutex::new(None) }
    }

    /// Brings a part of the log into memory.
    pub(crate) async fn fetch(&self, log_offset: i64, len: usize) -> Result<(), ReadError> {
        let (done, waiting) = oneshot::channel();
        self.submit(Job { log_offset, len, done })?;
        waiting.await.map_err(|_| io::Error::other("the commit log reader thread has stopped"))?
    }

    fn submit(&self, job: Job) -> io::Result<()> {
        let mut jobs = self.jobs.lock();
        let sender = match &*jobs {
            Some(sender) => sender,
            None => {
                let (sender, receiver) = mpsc::channel();
                let host = Arc::clone(&self.host);
                std::thread::Builder::new().name("broker-ha-read".to_owned()).spawn(move || work(&*host, &receiver))?;
                jobs.insert(sender)
            }
        };
        sender.send(job).map_err(io::Error::other)
    }
}

fn work<H: Host>(host: &H, jobs: &mpsc::Receiver<Job>) {
    while let Ok(job) = jobs.recv() {
        // The receiver is gone if its connection has closed.
        let _ = job.done.send(host.store().fetch_log(job.log_offset, job.len));
    }
}
