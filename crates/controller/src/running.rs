//! The threads of an elector.

use std::thread::{self, JoinHandle};

use tokio::sync::oneshot;

use crate::Error;

/// The threads of a member or an agent. Dropping this value stops them, and closes their ports and connections.
pub struct Running {
    threads: Vec<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Running {
    pub(crate) fn new() -> Running {
        Running { threads: Vec::new() }
    }

    pub(crate) fn spawn(&mut self, name: &str, work: impl Future<Output = ()> + Send + 'static) -> Result<(), Error> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (stop, stopped) = oneshot::channel();
        let thread = thread::Builder::new().name(name.to_owned()).spawn(move || {
            runtime.block_on(futures_util::future::select(stopped, Box::pin(work)));
        })?;
        self.threads.push((stop, thread));
        Ok(())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        for (stop, thread) in self.threads.drain(..) {
            drop(stop);
            // A panic has been printed where it happened.
            let _ = thread.join();
        }
    }
}
