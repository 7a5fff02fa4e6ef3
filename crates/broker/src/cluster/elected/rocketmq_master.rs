//! A slave of a RocketMQ master in controller mode. Such a master writes no [journal](crate::journal), so the slave
//! copies its tables with requests, as a slave with a configured role does.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use raptormq_controller::Epoch;
use raptormq_remoting::Client;

use super::context::Context;
use crate::cluster::slave;
use crate::tables::users::UnreadableUsers;

/// The interval between copies. Changes of this last period are missing when the slave takes over.
const INTERVAL: Duration = Duration::from_secs(3);

/// Ends the use of the journal, before any record of the master's epoch is copied.
pub(super) async fn prepare(context: &Context, epoch: Epoch) -> io::Result<()> {
    match context.catch_up().await {
        // The users will be copied from the master.
        Err(error) if UnreadableUsers::cause_of(&error).is_some() => {}
        other => other?,
    }
    context
        .blocking(move |context, journal| journal.supersede(context.cluster.tables(), &context.elected.floor, epoch))
        .await
}

/// Waits until the master of this epoch turns out to be RocketMQ's, which may never happen.
pub(super) async fn located(context: &Context, epoch: Epoch) {
    let Some(controlled) = &context.elected.controlled else { return std::future::pending().await };
    let mut masters = controlled.master.subscribe();
    let located =
        masters.wait_for(|master| master.as_ref().is_some_and(|master| master.epoch == epoch && !master.is_raptormq));
    // The wait cannot fail, because the sender lives as long as `context`.
    drop(located.await);
}

/// Copies the master's tables until the future is dropped.
pub(super) async fn copy_tables(context: &Context, client: &Client) {
    slave::run(Arc::clone(&context.cluster), client.clone(), INTERVAL).await;
}
