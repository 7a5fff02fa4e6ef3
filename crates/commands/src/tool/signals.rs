//! Signals that stop a long-running tool: Ctrl-C, SIGTERM, and SIGHUP from a closing terminal.

use crate::stop::{self, START_GRACE};

/// Catches signals from the moment it is created. A tool must create it before printing or consuming anything: a script
/// may send a signal as soon as it reads `Consumer Started.`, and the consumer must still save its offsets and leave
/// its group.
pub(super) struct Signals {
    caught: stop::Signals,
    is_received: bool,
}

impl Signals {
    pub(super) fn catch() -> std::io::Result<Signals> {
        Ok(Signals { caught: stop::Signals::catch()?, is_received: false })
    }

    /// Waits for a signal, or returns immediately if one was already received.
    pub(super) async fn wait(&mut self) {
        if !self.is_received {
            self.caught.next().await;
            self.is_received = true;
        }
    }

    /// Runs `work` to completion. Returns `None` if a signal arrives first.
    pub(super) async fn interrupting<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.wait() => None,
            outcome = work => Some(outcome),
        }
    }

    /// Runs a startup that an unresponsive broker may block. After a signal, it has [`START_GRACE`] to finish so that
    /// shutdown can be graceful; otherwise it fails.
    pub(super) async fn starting<T, E>(&mut self, start: impl Future<Output = Result<T, E>>) -> anyhow::Result<T>
    where
        E: Into<anyhow::Error>,
    {
        let mut start = std::pin::pin!(start);
        let started = match self.interrupting(&mut start).await {
            Some(started) => started,
            None => {
                tokio::time::timeout(START_GRACE, start).await.or(Err(anyhow::anyhow!("stopped while starting")))?
            }
        };
        started.map_err(Into::into)
    }
}
