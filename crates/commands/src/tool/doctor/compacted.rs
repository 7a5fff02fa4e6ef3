//! Finds compacted and FIFO topics whose keys would move to other queues while one of their brokers is down.

use std::collections::BTreeMap;

use raptormq_client::{Admin, ResponseCode};
use raptormq_protocol::attributes::{has_ordered_keys, is_compacted};
use raptormq_protocol::route::{COMPACTED_TOPICS, ClusterInfo, FIFO_TOPICS, parse_queue_counts, queue_counts_text};

use super::report::Finding;
use crate::tool::shell::quoted;

/// The number of write queues by the name servers' namespace and topic, and by broker name.
pub(super) type QueueCounts = BTreeMap<(&'static str, String), BTreeMap<String, i32>>;

/// The compacted and FIFO topics that are on several brokers. A broker that does not respond is reported elsewhere.
pub(super) async fn on_several_brokers(admin: &Admin, cluster: &ClusterInfo) -> QueueCounts {
    let mut topics = QueueCounts::new();
    for (broker, group) in cluster.broker_addr_table.iter().filter(|_| cluster.broker_addr_table.len() > 1) {
        let Some(address) = group.broker_addrs.values().next() else { continue };
        let Ok(all) = admin.all_topics_with_mappings(address).await else { continue };
        for (topic, config) in all.topic_config_table {
            let namespace = if is_compacted(&config) {
                COMPACTED_TOPICS
            } else if has_ordered_keys(&config) && !all.topic_queue_mapping_detail_map.contains_key(&topic) {
                FIFO_TOPICS
            } else {
                continue;
            };
            topics.entry((namespace, topic)).or_default().insert(broker.clone(), config.write_queue_nums);
        }
    }
    topics.retain(|_, counts| counts.len() > 1);
    topics
}

/// Warns of each topic of which the name server at `address`, the only one of `admin`, would forget a broker.
pub(super) async fn examine(admin: &Admin, address: &str, topics: &QueueCounts) -> Vec<Finding> {
    let mut findings = Vec::new();
    for ((namespace, topic), counts) in topics {
        let Ok(route) = admin.topic_route(topic).await else { continue };
        let known = match (route.order_topic_conf, admin.kv_config(namespace, topic).await) {
            (Some(list), _) | (None, Ok(list)) => list,
            (None, Err(error)) if error.code() == Some(ResponseCode::QUERY_NOT_FOUND) => String::new(),
            (None, Err(_)) => continue,
        };
        if counts.keys().all(|broker| parse_queue_counts(&known).any(|(name, _)| name == broker)) {
            continue;
        }
        let kind = if *namespace == FIFO_TOPICS { "FIFO or lite" } else { "compacted" };
        let text = format!(
            "{address} does not remember the queues of the {kind} topic {topic}, so its keys move while a broker is \
             down; RocketMQ's name servers need an order configuration for that"
        );
        let list = queue_counts_text(counts.iter().map(|(name, count)| (name.as_str(), *count)));
        let (address, topic, list) = (quoted(address), quoted(topic), quoted(&list));
        let command = format!(
            "mqadmin updateOrderConf -n {address} -m put -t {topic} -v {list} && \
             mqadmin updateNamesrvConfig -n {address} -k orderMessageEnable -v true"
        );
        findings.push(Finding::Warning(text, command));
    }
    findings
}
