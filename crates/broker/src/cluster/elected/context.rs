//! The state shared by the tasks on the thread `broker-ha`.

use std::io;
use std::sync::Arc;

use crate::cluster::Cluster;
use crate::journal::Journal;
use crate::peers::elected::Elected;

#[derive(Clone)]
pub(super) struct Context {
    pub(super) cluster: Arc<Cluster>,
    pub(super) elected: Arc<Elected>,
}

impl Context {
    /// At a slave: applies the confirmed entries of the journal.
    pub(super) async fn catch_up(&self) -> io::Result<()> {
        self.blocking(|context, journal| journal.catch_up(context.cluster.tables(), &context.elected.floor)).await
    }

    /// Runs work that may wait for the disk, one job at a time. Dropping the future does not cancel the job.
    #[expect(clippy::disallowed_methods, reason = "this runtime's pool is the one thread broker-metadata")]
    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Context, &mut Journal) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let context = self.clone();
        tokio::task::spawn_blocking(move || context.elected.with_journal(|journal| work(&context, journal))).await?
    }
}
