//! When an administrative change may be acknowledged.

use tokio::sync::oneshot;

use super::copy_requests::{self, Changed};
use super::{Core, quorum};
use crate::base::failure::Failure;
use crate::metadata::persister::Table;

/// Returns a future that waits until a change which was just made survives a power cut and a change of master.
///
/// With elections, the quorum has then synced it. Otherwise it is on this broker's disk, and the connected slaves have
/// it. `persisted` is the write of a definition's file. The offsets are written here, and users before they change.
pub(crate) fn lasting(
    core: &Core,
    changed: Changed,
    persisted: Option<oneshot::Receiver<Result<(), String>>>,
) -> impl Future<Output = Result<(), Failure>> + use<> {
    let mut writes = Vec::from_iter(persisted);
    if changed == Changed::Offsets && !core.role.is_elected() {
        writes.extend([Table::Offsets, Table::RESETS].map(|table| core.persister.persist(table)));
    }
    let (confirmed, copied) = (quorum::metadata_replicated(core), copy_requests::publish(core, changed));
    async move {
        confirmed.await.map_err(|_| quorum::unconfirmed())??;
        for write in writes {
            write.await.unwrap_or_else(|_| Err("the broker is shutting down".to_owned())).map_err(|reason| {
                Failure::system(format!("{reason}; the change is in effect, but a crash may undo it"))
            })?;
        }
        copied.await;
        Ok(())
    }
}
