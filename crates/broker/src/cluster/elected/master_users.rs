//! Gives a slave or a standby its master's users at once. The journal has them too, but a broker that is new or has fallen
//! behind may need hours to reach them.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use raptormq_remoting::Client;
use tokio::time::sleep;

use super::context::Context;
use crate::tables::peer::{INTERVAL, INTERVAL_SHORT};
use crate::tables::users;

/// Keeps the master's users in force whenever the journal has not brought them yet.
pub(super) async fn use_while_behind(context: &Context, client: &Client, master: &str) -> Infallible {
    if !context.cluster.core.access.is_on {
        std::future::pending::<()>().await;
    }

    loop {
        let pause = refresh(context, client, master).await;
        sleep(pause).await;
    }
}

/// Returns to the stored users, at a broker that no longer follows a journal.
pub(super) async fn end(context: &Context) -> io::Result<()> {
    let ending = context.blocking(|Context { cluster, .. }, _| {
        let access = &cluster.core.access;
        access.file.use_own(&access.control);
        Ok(())
    });
    ending.await
}

/// Returns when to repeat this.
async fn refresh(context: &Context, client: &Client, master: &str) -> Duration {
    let table = match users::of_peer(&context.cluster.core, client, master).await {
        Ok(Some(table)) => table,
        Ok(None) => return INTERVAL,
        Err(error) => return error.retry_pause(),
    };

    let is_behind = context.blocking(|Context { cluster, .. }, _| {
        let access = &cluster.core.access;
        Ok(access.file.anticipate(&access.control, table))
    });
    if is_behind.await.unwrap_or(true) { INTERVAL_SHORT } else { INTERVAL }
}
