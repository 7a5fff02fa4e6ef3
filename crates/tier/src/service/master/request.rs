//! A write that runs in the background, so that the other tasks go on while it is slow or hangs.

use std::sync::{Arc, mpsc};

use crate::service::shared::Shared;
use crate::{Error, ErrorKind, Result};

pub(super) struct Request {
    receiver: mpsc::Receiver<Result<()>>,
    result: Option<Result<()>>,
}

impl Request {
    /// Starts the write, and wakes the tier's thread when it ends.
    pub(super) fn start(shared: &Arc<Shared>, write: impl Future<Output = Result<()>> + Send + 'static) -> Request {
        let (sender, receiver) = mpsc::sync_channel(1);
        let woken = Arc::downgrade(shared);
        shared.bucket.spawn(async move {
            // The term may have ended meanwhile.
            let _ = sender.send(write.await);
            if let Some(shared) = woken.upgrade() {
                shared.wake();
            }
        });
        Request { receiver, result: None }
    }

    /// `None` while it is in flight.
    pub(super) fn result(&mut self) -> Option<Result<()>> {
        if self.result.is_none() {
            self.result = match self.receiver.try_recv() {
                Ok(result) => Some(result),
                Err(mpsc::TryRecvError::Empty) => None,
                Err(mpsc::TryRecvError::Disconnected) => Some(Err(aborted())),
            };
        }
        self.result.clone()
    }

    /// Waits until the write has ended.
    pub(super) fn wait(&mut self) {
        self.result.get_or_insert_with(|| self.receiver.recv().unwrap_or_else(|_| Err(aborted())));
    }
}

fn aborted() -> Error {
    Error::new(ErrorKind::Unavailable, "a write to the bucket was aborted")
}
