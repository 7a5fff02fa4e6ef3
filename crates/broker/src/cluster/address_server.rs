//! Name server discovery by polling an address server, or [DNS](crate::peers::dns), when the settings do not list the name
//! servers.
//!
//! Java: `BrokerController.initializeScheduledTasks`, `out/BrokerOuterAPI.java` fetchNameServerAddr.

use std::sync::Arc;
use std::time::Duration;

use raptormq_remoting::query_address_server;
use tokio::sync::watch;

use super::Cluster;
use crate::base::last_warning::LastWarning;
use crate::peers::name_servers::{NameServers, Source};

/// Keeps the list of name servers up to date until the future is dropped.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    let mut known = cluster.registrar.name_servers();
    loop {
        let source = match known.wait_for(|known| known.source.is_some()).await {
            Ok(known) => known.source.clone(),
            // The broker was dropped.
            Err(_) => return,
        };
        let Some(source) = source else { continue };

        tokio::select! {
            () = follow(&cluster, &source) => {}
            // The source changed, so its results no longer apply.
            () = replaced(&mut known, &source) => {}
        }
    }
}

async fn follow(cluster: &Cluster, source: &Source) {
    let update = |names| cluster.registrar.update_names(source, names);
    match source {
        Source::AddressServer { url, interval } => fetch(cluster, url, *interval, update).await,
        Source::Dns(lookup) => lookup.run(update).await,
    }
}

/// Waits until `source` is replaced or removed.
async fn replaced(known: &mut watch::Receiver<NameServers>, source: &Source) {
    // An error means that the broker was dropped, which also ends the wait.
    let _ = known.wait_for(|known| known.source.as_ref() != Some(source)).await;
}

/// Polls the address server. `update` returns whether the list changed. On errors, the last list stays in use.
async fn fetch(cluster: &Cluster, url: &str, interval: Duration, update: impl Fn(Vec<String>) -> bool) {
    let mut warning = LastWarning::default();
    loop {
        match query_address_server(url).await {
            Ok(names) => {
                let was_failing = warning.clear();
                let list = names.join(";");
                if update(names) {
                    tracing::info!(url, list, "name server list updated from the address server");
                } else if was_failing {
                    tracing::info!(url, "the address server is reachable again");
                }
            }
            Err(error) => {
                if warning.is_first() {
                    let known = cluster.registrar.names().join(";");
                    tracing::warn!(%error, known, "cannot query the address server; keeping the current name servers and retrying");
                }
            }
        }

        tokio::time::sleep(interval).await;
    }
}
