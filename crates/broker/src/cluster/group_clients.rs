//! The clients for the other brokers of the group, which follow `haTlsMode`.

use std::sync::Arc;

use raptormq_config::TlsMode;
use raptormq_remoting::Client;

use super::Cluster;

/// The client with which a slave copies metadata and users from its master. It uses TLS whenever the log stream does.
pub(super) fn master_client(cluster: &Arc<Cluster>, client: &Client) -> Client {
    let Some(tls) = &cluster.ha_tls else { return client.clone() };
    let cluster = Arc::clone(cluster);
    tls.0.master_client(client, move || cluster.following.status().master)
}

/// The client with which a broker copies messages through the main ports of its group.
///
/// `follows_master` is whether this broker is a slave that knows its master. Only such a broker knows a `haListenPort` at
/// which it can negotiate TLS.
pub(super) fn group_client(cluster: &Arc<Cluster>, client: &Client, follows_master: bool) -> Client {
    let settings = cluster.core.settings();
    let Some(tls) = &cluster.ha_tls else { return client.clone() };
    if settings.tls.server_mode == TlsMode::Disabled {
        return client.clone();
    }

    if follows_master && !settings.store.enable_dleger_commit_log {
        return master_client(cluster, client);
    }
    tls.0.client(client)
}
