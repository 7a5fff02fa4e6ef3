//! Operations on one topic: reading its queues and groups, saving it, and deleting it.

use std::collections::BTreeSet;

use raptormq_client::{Admin, Error, ErrorKind};
use raptormq_protocol::attributes::{CLEANUP_POLICY, DEDUP_WINDOW, LITE, MESSAGE_TYPE, PRIORITY, is_compacted};
use raptormq_protocol::body::{TopicConfig, TopicStatsTable};
use raptormq_protocol::collections::CollectTree;
use raptormq_protocol::route::{COMPACTED_TOPICS, TopicRouteData};
use serde::{Deserialize, Deserializer, Serialize, de};

use super::snapshot::Snapshot;
use super::{Cluster, Server, Targets, static_topics};
use crate::failure::{Code, Errors, Outcomes, Result};

pub(crate) const UNSPECIFIED: &str = "UNSPECIFIED";
pub(crate) const MESSAGE_TYPES: [&str; 8] =
    [UNSPECIFIED, "NORMAL", "DELAY", "FIFO", "TRANSACTION", "MIXED", PRIORITY, LITE];

/// The kind of messages that a topic accepts.
#[derive(Clone, Copy, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(extend("enum" = MESSAGE_TYPES)))]
pub(crate) struct MessageType(pub(crate) &'static str);

impl<'de> Deserialize<'de> for MessageType {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<MessageType, D::Error> {
        let name = String::deserialize(deserializer)?;
        let known = MESSAGE_TYPES.into_iter().find(|known| *known == name);
        known.map(MessageType).ok_or_else(|| de::Error::unknown_variant(&name, &MESSAGE_TYPES))
    }
}

pub(crate) fn message_type(config: &TopicConfig) -> &'static str {
    let attribute = config.attributes.get(MESSAGE_TYPE).map(String::as_str);
    MESSAGE_TYPES.into_iter().find(|kind| attribute == Some(kind)).unwrap_or(UNSPECIFIED)
}

/// Checks that a change at `routed` reaches all of a topic's brokers. One that stops leaves the route before a survey
/// reports it as down.
pub(crate) fn check_all_routed(snapshot: &Snapshot, topic: &str, routed: &[Server]) -> Result<()> {
    snapshot.missing_from(topic, routed).check_empty()?;
    let brokers = snapshot.topic(topic).brokers;
    match brokers.iter().find(|name| !routed.iter().any(|server| server.name == **name)) {
        Some(name) => {
            Err(Code::Cluster.because(format!("{name} has left the route of {topic}; retry when it is back")))
        }
        None => Ok(()),
    }
}

/// A topic's route, which is empty if the topic does not exist.
pub(crate) async fn route_if_any(cluster: &Cluster, topic: &str) -> Result<TopicRouteData> {
    match cluster.admin.topic_route(topic).await {
        Err(error) if error.kind() == ErrorKind::TopicNotExist => Ok(TopicRouteData::default()),
        route => Ok(route?),
    }
}

pub(crate) async fn stats(cluster: &Cluster, servers: &[Server], topic: &str, errors: &mut Errors) -> TopicStatsTable {
    let mut all = TopicStatsTable::default();
    for (_, stats) in cluster.query_each(servers, errors, |address| cluster.admin.topic_stats(address, topic)).await {
        all.offset_table.extend(stats.offset_table);
        all.topic_put_tps += stats.topic_put_tps;
    }
    all
}

pub(crate) async fn groups(
    cluster: &Cluster,
    servers: &[Server],
    topic: &str,
    errors: &mut Errors,
) -> BTreeSet<String> {
    let responses = cluster.query_each(servers, errors, |address| cluster.admin.groups_of_topic(address, topic)).await;
    responses.into_iter().flat_map(|(_, groups)| groups).collect_tree()
}

/// Creates or updates a topic. If `kind` is `None`, the topic keeps its message type.
pub(crate) async fn save(
    cluster: &Cluster,
    targets: &Targets,
    mut config: TopicConfig,
    kind: Option<&str>,
) -> Result<Outcomes> {
    config.attributes.extend(kind.map(|kind| (format!("+{MESSAGE_TYPE}"), kind.to_owned())));
    let servers = cluster.brokers(targets).await?;
    let route = route_if_any(cluster, &config.topic_name).await?;
    static_topics::check_save(&route, &servers, &config)?;
    check_compacted(cluster, &route, &servers, &config).await?;
    Ok(cluster.change(&servers, |address| Box::pin(put(&cluster.slow_admin, address, config.clone()))).await)
}

/// Rejects a change of a compacted topic's queues, which would move its keys. A form sends the same queue counts to all
/// brokers, whichever field was edited.
async fn check_compacted(
    cluster: &Cluster,
    route: &TopicRouteData,
    servers: &[Server],
    config: &TopicConfig,
) -> Result<()> {
    let topic = &config.topic_name;
    // A compacted topic whose brokers are all down has no route.
    if route.broker_datas.is_empty() && cluster.admin.kv_config(COMPACTED_TOPICS, topic).await.is_ok() {
        return Err(Code::Invalid.because(format!(
            "{topic} is a compacted topic whose brokers are down; start them. If they are gone for good, run mqadmin \
             deleteKvConfig -s {COMPACTED_TOPICS} -k {topic}"
        )));
    }
    let changes_queues = |server: &&Server| match route.queue_datas.iter().find(|it| it.broker_name == server.name) {
        Some(old) => (old.read_queue_nums, old.write_queue_nums) != (config.read_queue_nums, config.write_queue_nums),
        None => true,
    };
    let Some(Server { name, .. }) = servers.iter().find(changes_queues) else { return Ok(()) };
    let (owners, mut errors) = (Server::leading(&route.broker_datas), Errors::default());
    let configs = cluster.query_each(&owners, &mut errors, |address| cluster.admin.topic_config(address, topic)).await;
    if configs.iter().any(|(_, old)| is_compacted(old)) {
        return Err(Code::Invalid.because(format!(
            "{topic} is a compacted topic, and a change of its queues on {name} would move its keys; keep the queue \
             counts and brokers, or change them with mqadmin updateTopic"
        )));
    }
    Ok(())
}

/// Brokers reject a request that repeats the cleanup policy or removes an absent attribute, so those are left out.
async fn put(admin: &Admin, address: &str, mut config: TopicConfig) -> Result<(), Error> {
    let (set_policy, remove_window) = (format!("+{CLEANUP_POLICY}"), format!("-{DEDUP_WINDOW}"));
    if config.attributes.contains_key(&set_policy) || config.attributes.contains_key(&remove_window) {
        let old = match admin.topic_config(address, &config.topic_name).await {
            Err(error) if error.code().is_some() => TopicConfig::default(),
            old => old?,
        };
        if is_compacted(&old) {
            config.attributes.remove(&set_policy);
        }
        if !old.attributes.contains_key(DEDUP_WINDOW) {
            config.attributes.remove(&remove_window);
        }
    }
    admin.put_topic(address, &config).await
}

/// Deletes a topic on these brokers, and its route in each cluster where no other broker has it.
pub(crate) async fn delete(cluster: &Cluster, servers: &[Server], topic: &str) -> Result<()> {
    let route = route_if_any(cluster, topic).await?;
    static_topics::check_delete(&route, servers, topic)?;
    let route = Server::leading(&route.broker_datas);
    // Include responsive brokers outside the route, because they may not have registered the topic yet.
    let mut targets = servers.to_vec();
    targets
        .retain(|server| route.contains(server) || server.check_master().and(cluster.check_responsive(server)).is_ok());
    cluster
        .change(&targets, |address| Box::pin(cluster.slow_admin.delete_topic_in_broker(address, topic)))
        .await
        .into_result()?;
    let remaining: BTreeSet<_> =
        route.iter().filter(|server| !targets.contains(server)).map(|server| &server.cluster).collect_tree();
    if remaining.is_empty() {
        return Ok(cluster.admin.delete_topic_in_name_servers(topic, None).await?);
    }
    let emptied: BTreeSet<_> =
        route.iter().map(|server| &server.cluster).filter(|name| !remaining.contains(name)).collect_tree();
    for name in emptied {
        cluster.admin.delete_topic_in_name_servers(topic, Some(name)).await?;
    }
    Ok(())
}
