//! A shutdown that runs once, and runs to completion even if its caller is cancelled.

use std::sync::OnceLock;

use raptormq_remoting::task;
use tokio::runtime::Handle;
use tokio::sync::watch;

/// The shutdown of one producer or consumer.
#[derive(Default)]
pub(crate) struct Shutdown {
    /// Closed when the task has ended.
    running: OnceLock<watch::Receiver<()>>,
}

impl Shutdown {
    /// Spawns `work`, unless the shutdown has already begun.
    pub(crate) fn begin(&self, runtime: &Handle, work: impl Future<Output = ()> + Send + 'static) {
        let (alive, running) = watch::channel(());
        if self.running.set(running).is_ok() {
            task::spawn_on(runtime, async move {
                work.await;
                drop(alive);
            });
        }
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.running.get().is_some()
    }

    /// Waits for the shutdown to complete, if it has begun.
    pub(crate) async fn ended(&self) {
        if let Some(mut running) = self.running.get().cloned() {
            // Nothing is ever sent: the error is the signal.
            let _ = running.changed().await;
        }
    }
}
