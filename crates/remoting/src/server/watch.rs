//! Reloads certificates when their files change. Java: `srvutil/FileWatchService.java`.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::tls::ServerTls;

/// How often the files are checked. Java: `WATCH_INTERVAL`.
const INTERVAL: Duration = Duration::from_millis(500);

/// A thread that polls a server's certificate files until it is dropped.
pub struct Watch {
    stop: Option<SyncSender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Watch {
    /// Returns `None` if there are no files to watch.
    pub(crate) fn start(tls: &Arc<ServerTls>) -> Option<io::Result<Watch>> {
        let files = tls.files();
        if files.is_empty() {
            return None;
        }
        let tls = tls.clone();
        Some(Watch::new(files, move || tls.reload().map_err(|error| error.to_string())))
    }

    /// Calls `reload` after each change of the files, and logs its result.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn new(files: Vec<PathBuf>, reload: impl Fn() -> Result<(), String> + Send + 'static) -> io::Result<Watch> {
        let (stop, stopped) = sync_channel(0);
        // The baseline for the first check. The certificates were loaded just before.
        let mut seen = contents(&files);
        let watch = move || {
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let now = contents(&files);
                if now == seen {
                    continue;
                }
                seen = now;
                match reload() {
                    Ok(()) => tracing::info!("reloaded the TLS certificates"),
                    // Key and certificate are separate files, and one may not have been replaced yet.
                    Err(error) => {
                        tracing::warn!(%error, "cannot reload the changed TLS certificates; still using the previous ones")
                    }
                }
            }
        };
        let thread = std::thread::Builder::new().name("tls-watch".to_owned()).spawn(watch)?;
        Ok(Watch { stop: Some(stop), thread: Some(thread) })
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.stop.take();
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the TLS certificate watcher thread panicked");
        }
    }
}

/// The contents of the files, with `None` for those that cannot be read.
fn contents(files: &[PathBuf]) -> Vec<Option<Vec<u8>>> {
    files.iter().map(|file| std::fs::read(file).ok()).collect()
}
