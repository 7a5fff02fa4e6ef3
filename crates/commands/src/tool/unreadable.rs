//! Finds the running brokers that a reader passes over, because they do not let anybody read the topic.

use raptormq_client::Client;
use raptormq_client::unstable::coverage;
use raptormq_protocol::body::PERM_READ;

/// A clause that names those brokers. `None` if there are none, or if the topic has no route.
pub(super) async fn describe(client: &Client, topic: &str) -> Option<String> {
    // A recording client does not warn of stopped brokers, which the callers name themselves.
    let route = coverage::recording(&client.admin()).topic_route(topic).await.ok()?;
    let unreadable = route.queue_datas.iter().filter(|queues| queues.perm & PERM_READ == 0);
    let mut names = Vec::from_iter(unreadable.map(|queues| queues.broker_name.as_str()));
    if names.is_empty() {
        return None;
    }

    names.sort_unstable();
    Some(format!("topic {topic} is not readable on {}", names.join(", ")))
}
