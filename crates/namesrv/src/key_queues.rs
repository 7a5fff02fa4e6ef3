//! Remembers the queues of each compacted or FIFO topic, also those of brokers that are down. A parent of lite topics
//! counts as a FIFO topic.
//!
//! Senders hash a key over the queues of a route, so a route without one of its brokers would move keys to other
//! queues. Masters report such topics when they register, and the queue counts are stored in the KV namespaces
//! [`COMPACTED_TOPICS`] and [`FIFO_TOPICS`]. While a broker is unavailable, the route lists them as its order configuration,
//! if the request asks for that or comes from Java or C++. At other times it does not, because some clients sort the
//! brokers differently with it. Go's client ignores it, and gets [placeholders](TopicRouteData::add_placeholders) instead.

use std::collections::BTreeMap;

use raptormq_protocol::attributes::{has_ordered_keys, is_compacted};
use raptormq_protocol::body::{PERM_READ, PERM_WRITE, TopicConfigAndMappingSerializeWrapper};
use raptormq_protocol::collections::CollectTree;
use raptormq_protocol::names::AUTO_CREATE_TOPIC;
use raptormq_protocol::route::{
    COMPACTED_TOPICS, FIFO_TOPICS, NOT_WRITABLE, TopicRouteData, parse_queue_counts, queue_counts_text,
};

use crate::kv_config::KvConfig;
use crate::name_server::NameServer;
use crate::remembered::{Update, counts};

/// The namespaces of the topics whose keys must not move.
pub(crate) const NAMESPACES: [&str; 2] = [COMPACTED_TOPICS, FIFO_TOPICS];

/// What a master's registration changes.
pub(crate) fn updates(
    kv_config: &KvConfig,
    broker: &str,
    topics: &TopicConfigAndMappingSerializeWrapper,
) -> Vec<Update> {
    let mut updates = Vec::new();
    for (topic, config) in &topics.topic_config_table {
        // The logical queues of a static topic stay in its route anyway.
        let is_static = topics.topic_queue_mapping_info_map.contains_key(topic);
        let is_fifo = has_ordered_keys(config) && !is_compacted(config) && !is_static;
        // A RocketMQ broker omits all attributes while its `brokerPermission` is restricted.
        let is_unrestricted = config.perm & PERM_READ != 0 && config.perm & PERM_WRITE != 0;

        for (namespace, belongs) in [(COMPACTED_TOPICS, is_compacted(config)), (FIFO_TOPICS, is_fifo)] {
            let known = counts(kv_config, namespace, topic).get(broker).copied();
            let count = config.write_queue_nums;
            if belongs && known != Some(count) {
                updates.push(Update::Set { namespace, topic: topic.clone(), broker: broker.to_owned(), count });
            }
            if !belongs && known.is_some() && is_unrestricted {
                // The type changes at one broker after another. The cleanup policy cannot be changed, so this name
                // server has missed the deletion of the compacted topic.
                let brokers = if namespace == FIFO_TOPICS { Some([broker.to_owned()].into()) } else { None };
                updates.push(Update::Remove { namespace, topic: topic.clone(), brokers });
            }
        }
    }
    updates
}

/// Whether a broker that had this FIFO topic before the name server's start has yet to report its queues. Release 1.0.0
/// remembered only the topic's name, and a route without that broker would move the keys.
pub(crate) fn awaits_queues(namesrv: &NameServer, topic: &str) -> bool {
    if namesrv.is_settled() {
        return false;
    }

    let Some(remembered) = remembered_in(namesrv, FIFO_TOPICS, topic) else { return false };
    let is_remembered = |name: &str| parse_queue_counts(&remembered).any(|(known, _)| known == name);
    !namesrv.routes.read().awaited_groups(topic).into_iter().all(is_remembered)
}

/// The order configuration for the route of a compacted or FIFO topic, if only some of its brokers accept messages.
pub(crate) fn order_during_outage(namesrv: &NameServer, topic: &str, route: &TopicRouteData) -> Option<String> {
    let remembered = NAMESPACES.into_iter().find_map(|namespace| remembered_in(namesrv, namespace, topic))?;
    let mut counts: BTreeMap<_, _> = parse_queue_counts(&remembered).collect_tree();
    // Otherwise the list may be left from an earlier topic of this name.
    route.queue_datas.iter().find(|queues| counts.contains_key(queues.broker_name.as_str()))?;
    counts.extend(route.queue_datas.iter().map(|queues| (queues.broker_name.as_str(), queues.write_queue_nums)));
    let routes = namesrv.routes.read();
    let mut entries = Vec::new();
    let mut has_available = false;
    let mut has_unavailable = false;
    for (name, count) in counts {
        let has_master = routes.shows_master(name);
        let queues = route.queue_datas.iter().find(|queues| queues.broker_name == name);
        // A master that lacks the topic would create an ordinary one for the first message.
        let is_closed = queues.map_or(has_master, |queues| queues.perm & PERM_WRITE == 0);
        let is_available = !is_closed && route.has_master(name);
        has_available |= is_available && count > 0;
        has_unavailable |= !is_available && count > 0;
        entries.push((format!("{name}{}", if is_closed { NOT_WRITABLE } else { "" }), count));
    }
    let is_partial = has_available && has_unavailable;
    is_partial.then(|| queue_counts_text(entries.iter().map(|(name, count)| (&**name, *count))))
}

/// The remembered queues of a topic that has no route because a broker is down. If all its brokers run, this name server
/// has only missed its deletion.
pub(crate) fn order_while_down(namesrv: &NameServer, topic: &str) -> Option<String> {
    let remembered = remembered_in(namesrv, COMPACTED_TOPICS, topic).or_else(|| {
        // Consumers keep their last route after an error, which is better unless a producer could create the topic.
        let remembered = remembered_in(namesrv, FIFO_TOPICS, topic)?;
        namesrv.routes.read().route(AUTO_CREATE_TOPIC, false).and(Some(remembered))
    })?;
    let routes = namesrv.routes.read();
    let has_master = |name| routes.shows_master(name);
    if parse_queue_counts(&remembered).all(|(name, _)| has_master(name)) {
        return None;
    }
    let mark = |(name, count)| (format!("{name}{}", if has_master(name) { NOT_WRITABLE } else { "" }), count);
    let entries: Vec<_> = parse_queue_counts(&remembered).map(mark).collect();
    Some(queue_counts_text(entries.iter().map(|(name, count)| (&**name, *count))))
}

/// The queue counts of a topic, with those of the groups that only the other side knows.
fn remembered_in(namesrv: &NameServer, namespace: &str, topic: &str) -> Option<String> {
    let own = namesrv.kv_config.read().get(namespace, topic).map(str::to_owned);
    let routes = namesrv.routes.read();
    let Some(borrowed) = routes.borrowed_entry(namespace, topic) else { return own };

    let mut counts: BTreeMap<_, _> = parse_queue_counts(borrowed).collect_tree();
    counts.retain(|name, _| !routes.is_in_roster(name));
    counts.extend(parse_queue_counts(own.as_deref().unwrap_or_default()));
    if counts.is_empty() { None } else { Some(queue_counts_text(counts)) }
}
