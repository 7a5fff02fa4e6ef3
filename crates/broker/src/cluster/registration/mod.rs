//! Registers the broker with each name server: at the start, periodically, and when topics change.
//!
//! Each name server has its own [`task`], so a slow or unreachable one delays neither the others nor the broker.
//! [`topics`] decides which topics it needs, and [`requests`] builds the requests.
//! The list of name servers comes from the settings or from a [source](crate::peers::name_servers). Java:
//! `out/BrokerOuterAPI.java`.

pub(super) mod identity;
pub(crate) mod peer;
mod requests;
mod task;
mod topics;

use std::sync::Arc;

use raptormq_remoting::Client;

pub(super) use self::requests::evict;
pub(crate) use self::requests::unregister;
use super::Cluster;

/// Keeps the broker registered until the future is dropped.
pub(crate) async fn run(cluster: Arc<Cluster>, client: Client) {
    let mut name_servers = cluster.registrar.name_servers();
    loop {
        let known = name_servers.borrow_and_update().names.clone();
        cluster.registrar.first_results.lock().retain(|name, _| known.contains(name));
        cluster.registrar.last_results.lock().retain(|name, _| known.contains(name));
        cluster.registrar.lost_topics.keep_only(&known);
        cluster.registrar.attempts.send_replace(vec![0; known.len()]);

        // A panic in a task is logged by the panic hook and ends only that task.
        let mut tasks = tokio::task::JoinSet::new();
        for (index, name) in known.iter().enumerate() {
            tasks.spawn(task::run(Arc::clone(&cluster), client.clone(), index, name.clone()));
        }

        // Wait for the list to change. Dropping the set ends the tasks.
        if name_servers.wait_for(|now| now.names != known).await.is_err() {
            return;
        }
    }
}
