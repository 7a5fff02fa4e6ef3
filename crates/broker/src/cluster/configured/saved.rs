//! The directory in which a replica keeps what it gives up to follow its group. Only an operator deletes from it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use raptormq_config::TERMINAL;

use super::rules::Tail;
use crate::cluster::Cluster;
use crate::core::Core;
use crate::tables::{merge, peer};

pub(crate) const DIRECTORY: &str = "raptormq.saved";
pub(crate) const STORE_LOSS: &str = "all that only this slave has. It restarts, saves its whole store for `raptormq store \
     dump`, and copies the master's. Its disks need space for both";

pub(crate) fn directory(core: &Core) -> PathBuf {
    Path::new(&core.settings().store.store_path_root_dir).join(DIRECTORY)
}

/// Notices for the health check whether the directory has anything, until the future is dropped.
pub(in crate::cluster) async fn watch(cluster: Arc<Cluster>) {
    let (core, has_data) = (&*cluster.core, &cluster.configured.has_saved_data);
    let look = || core.persister.disk().list(&directory(core)).is_ok_and(|entries| !entries.is_empty());
    has_data.store(look(), Ordering::Relaxed);
    loop {
        tokio::time::sleep(peer::INTERVAL).await;
        has_data.store(has_data.load(Ordering::Relaxed) && look(), Ordering::Relaxed);
    }
}

/// Records that only an empty store can follow the master, and has the store saved once an operator has agreed. The
/// caller has just compared the logs, so no store is given up for a master that is gone.
pub(in crate::cluster) fn offer_store(cluster: &Cluster, reason: &str) {
    if !cluster.configured.must_wait(reason, Some(STORE_LOSS)) {
        cluster.configured.start_over.notify_one();
    }
}

/// Moves the end of the log there.
pub(super) fn save_tail(cluster: &Cluster, &Tail { start, term_id, .. }: &Tail) -> Result<(), String> {
    let core = &*cluster.core;
    let path = directory(core).join(format!("tail-{start}-{term_id:x}"));
    let end = core.store.log_max_offset();
    raptormq_store::unstable::save_tail(&core.store, start, &path)
        .map_err(|error| format!("cannot save the records from offset {start} on in {}: {error}", path.display()))?;
    cluster.configured.has_saved_data.store(true, Ordering::Relaxed);
    tracing::warn!(
        target: TERMINAL,
        "the master lacks this slave's commit log from offset {start} to {end}, which is now saved in {}; print or resend \
         its messages with `raptormq replicas tail`, and then delete it",
        path.display()
    );
    Ok(())
}

/// Copies the tables there, before they are replaced for this reason.
pub(super) fn save_tables(cluster: &Cluster, reason: &str) -> Result<(), String> {
    let core = &*cluster.core;
    let disk = core.persister.disk();
    let directory = directory(core);
    let path = directory.join(format!("tables-{}.json", core.now_ms()));
    let write = || -> io::Result<()> {
        disk.create_folder(&directory)?;
        disk.replace_private(&path, &serde_json::to_vec_pretty(&merge::administered(cluster.tables())?)?)?;
        directory.parent().map_or(Ok(()), |root| disk.sync_folder(root))
    };
    write().map_err(|error| format!("cannot save this broker's tables in {}: {error}", path.display()))?;
    cluster.configured.has_saved_data.store(true, Ordering::Relaxed);
    tracing::warn!(
        target: TERMINAL,
        "this broker has changes of topics, groups, users or offsets, but {reason}; its tables are now saved in {}. Repeat \
         the changes that are still needed, and then delete the file",
        path.display()
    );
    Ok(())
}
