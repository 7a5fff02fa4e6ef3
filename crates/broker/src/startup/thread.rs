//! A named background thread that can be stopped and joined.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::preflight::LaunchError;

/// How long a caller waits for a thread's round, or for its release of the store, before the thread counts as hung.
pub(super) const HUNG_AFTER: Duration = Duration::from_secs(60);
/// Such a caller polls, so that the broker's threads have nobody to wake.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A thread and its stop signal.
pub(crate) struct Thread {
    pub(crate) handle: Mutex<Option<std::thread::JoinHandle<()>>>,
    stop: Mutex<Option<oneshot::Sender<()>>>,
}

impl Thread {
    pub(super) fn spawn(
        name: &'static str,
        body: impl FnOnce(oneshot::Receiver<()>) + Send + 'static,
    ) -> Result<Thread, LaunchError> {
        let (stop, stopped) = oneshot::channel();
        let handle = std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || body(stopped))
            .map_err(|source| LaunchError::thread(name, source))?;
        Ok(Thread { handle: Mutex::new(Some(handle)), stop: Mutex::new(Some(stop)) })
    }

    /// Signals the thread to stop and waits for it.
    pub(super) async fn end(&self) {
        drop(self.stop.lock().take());
        let Some(handle) = self.handle.lock().take() else { return };
        let (done, ended) = oneshot::channel();
        // Joining blocks, so a separate thread does it.
        let joiner = std::thread::spawn(move || {
            if handle.join().is_err() {
                tracing::error!("a broker thread panicked");
            }
            // The caller may have stopped waiting.
            let _ = done.send(());
        });
        // An error also means that the joiner has ended.
        let _ = ended.await;
        drop(joiner);
    }
}
