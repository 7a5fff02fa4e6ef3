//! A member whose log lacks the last snapshot of the tables, for example after its disk was full.
//!
//! Such a member cannot apply the journal's later changes, so its own tables may be out of date. Elections prefer the
//! other members until the master has written another snapshot.

use std::time::Duration;

use raptormq_controller::Role;
use raptormq_remoting::Client;
use tokio::time::sleep;

use super::context::Context;
use crate::base::last_warning::LastWarning;
use crate::cluster::group_clients;
use crate::tables::peer::TIMEOUT;
use crate::tables::polling::Query;

/// How often a slave repeats its request. The master writes only one snapshot for each start of the slave's log.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);
/// The time for the other members to join the sync state set, and for the controllers to choose one of them.
const HANDOVER_WAIT: Duration = Duration::from_secs(10);

/// At a slave: asks the master for a snapshot whenever the log lacks one. Never returns.
pub(super) async fn request_replacements(context: &Context, client: &Client, master_address: &str) {
    let Context { cluster, elected } = context;
    let client = group_clients::group_client(cluster, client, true);
    let mut warning = LastWarning::default();

    loop {
        elected.until_snapshot_is_missing().await;

        let query = Query::snapshot(cluster.core.store.log_min_offset());
        if let Err(error) = query.send(&client, master_address, TIMEOUT).await
            && warning.is_new(&error)
        {
            tracing::warn!(%error, "cannot ask the master for a snapshot of the topics, groups and offsets; retrying");
        }
        sleep(REQUEST_INTERVAL).await;
    }
}

/// At a new master that lacks the snapshot: waits for the role to pass to a member that has it. If this master loaded
/// its own tables meanwhile, its snapshot of them would replace the successor's tables.
pub(super) async fn wait_for_better_master(context: &Context) {
    let elected = &context.elected;
    if !elected.lacks_snapshot() {
        return;
    }

    if elected.controlled.is_some() {
        sleep(HANDOVER_WAIT).await;
        return;
    }

    // A DLedger master accepts no sends while it is passing the end of its log on to a more complete member.
    let mut roles = elected.elector.role();
    drop(roles.wait_for(|role| matches!(role, Role::Master { is_accepting: true, .. })).await);
}
