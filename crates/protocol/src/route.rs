//! Routes, which name servers return: which broker serves which queues of a topic.
//!
//! Mirrors `remoting/protocol/route/*.java`, `remoting/protocol/statictopic/*.java` and `body/ClusterInfo.java`. Peers
//! from V4_9_4 on, and those that request it, get [`crate::json::to_vec_strict`]; older ones expect the loose form.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::body::PERM_WRITE;
use crate::hash::sort_as_java_map;

/// The broker id with which the master of a group registers.
pub const MASTER_ID: i64 = 0;

/// The name servers' KV namespace that lists how many queues of a globally ordered topic each broker has.
/// Java: `NamesrvUtil.NAMESPACE_ORDER_TOPIC_CONFIG`.
pub const ORDER_TOPIC_CONFIG: &str = "ORDER_TOPIC_CONFIG";

/// The KV namespace in which RaptorMQ's name servers remember the [queue counts](queue_counts_text) of each compacted
/// topic.
pub const COMPACTED_TOPICS: &str = "COMPACTED_TOPICS";

/// Like [`COMPACTED_TOPICS`], for the FIFO topics and parents of lite topics that are neither compacted nor static.
pub const FIFO_TOPICS: &str = "FIFO_TOPICS";

/// The KV namespace in which they remember the cluster of each broker name whose last master had
/// `authenticationEnabled`.
pub const AUTHENTICATING_BROKERS: &str = "AUTHENTICATING_BROKERS";

/// The field of a registration that is `true` if the broker has `authenticationEnabled`.
pub const AUTHENTICATES_FIELD: &str = "authenticates";

/// The field of a registration with the broker's `aclEnable`. A broker that signs always sends it.
pub const CHECKS_ACCOUNTS_FIELD: &str = "checksAccounts";

/// The field with which a registration asks for the compacted, FIFO and static topics that it lacks, and in which the
/// response lists them, separated by commas. A broker that has started without its store must not create those as ordinary
/// topics.
pub const LOST_TOPICS_FIELD: &str = "lostTopics";

/// In the response to a registration with [`LOST_TOPICS_FIELD`]: `true` if the group has had a topic of any type that the
/// registration lacks. A master with a new store then knows that it replaces a lost one.
pub const LACKS_TOPICS_FIELD: &str = "lacksTopics";

/// The field of a route request that asks for all queues of a compacted or FIFO topic, as its order configuration, while
/// one of its brokers is unavailable. RocketMQ's proxy fails on a route whose order configuration names a missing broker.
pub const KEY_QUEUES_FIELD: &str = "keyQueues";

/// The field of a registration with the broker's `peerNamesrvAddr`. In the response to GET_BROKER_CLUSTER_INFO, it has all
/// such addresses that the name server knows.
pub const OTHER_SIDE_FIELD: &str = "otherSide";

/// The field of a registration that is `true` if the broker is a detached copy, or is becoming one.
pub const DETACHED_FIELD: &str = "detached";

/// The field of GET_BROKER_CLUSTER_INFO that leaves out the groups that are registered only on the other side.
pub const REGISTERED_ONLY_FIELD: &str = "registeredOnly";

/// The field of a route or a list of brokers that is `true` if a standby side's name server could not compare it with the
/// active side's. Another name server may know better.
pub const UNCONFIRMED_FIELD: &str = "unconfirmed";

/// Follows the name of a running broker that must get no messages, in the order configuration of a compacted or FIFO topic.
/// RocketMQ's clients ignore permissions in such a route. They count the queues of this name, but find no address for it.
pub const NOT_WRITABLE: &str = "(not-writable)";

/// The route of a topic: the response to GET_ROUTEINFO_BY_TOPIC (105).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TopicRouteData {
    /// The broker groups that have queues of the topic.
    pub broker_datas: Vec<BrokerData>,
    /// Broker address to its filter servers (removed in 4.x, still a field).
    pub filter_server_table: BTreeMap<String, Vec<String>>,
    /// `broker:queues;…` of a globally ordered topic, from the KV namespace ORDER_TOPIC_CONFIG.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub order_topic_conf: Option<String>,
    /// One entry per broker group.
    pub queue_datas: Vec<QueueData>,
    /// Static topics only: broker name to its mapping.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic_queue_mapping_by_broker: Option<BTreeMap<String, TopicQueueMappingInfo>>,
}

impl TopicRouteData {
    /// The name of the broker that leads a logical queue of a static topic. If several claim it, the newest epoch counts.
    pub fn leader_of(&self, queue_id: i32) -> Option<&str> {
        let mappings = self.topic_queue_mapping_by_broker.iter().flatten();
        let claims = mappings.filter(|(_, mapping)| mapping.curr_id_map.contains_key(&queue_id));
        claims.max_by_key(|(_, mapping)| mapping.epoch).map(|(broker, _)| broker.as_str())
    }

    /// The broker names and queue counts of [`order_topic_conf`](Self::order_topic_conf), in its order. `None` if it
    /// has no valid entry.
    pub fn ordered_queue_counts(&self) -> Option<Vec<(&str, i32)>> {
        let counts: Vec<_> = parse_queue_counts(self.order_topic_conf.as_deref()?).collect();
        Some(counts).filter(|counts| !counts.is_empty())
    }

    /// Whether the order configuration marks this broker as [`NOT_WRITABLE`].
    pub fn is_marked_not_writable(&self, broker: &str) -> bool {
        let mut entries = self.order_topic_conf.iter().flat_map(|text| text.split(';'));
        entries.any(|entry| entry.strip_prefix(broker).is_some_and(|rest| rest.starts_with(NOT_WRITABLE)))
    }

    /// The number of queues on each broker over which the proxy hashes the keys of a compacted topic. The order
    /// configuration only adds the brokers that are down: it outlives a change of the counts, and even its topic.
    pub fn key_queue_counts(&self) -> BTreeMap<&str, i32> {
        let registered = self.queue_datas.iter().map(|queues| (queues.broker_name.as_str(), queues.write_queue_nums));
        self.ordered_queue_counts().into_iter().flatten().chain(registered).collect()
    }

    /// Gives each broker in `order` that accepts no messages a placeholder, at the position that the broker has in a whole
    /// route. This is for Go's client, which ignores an order configuration. A placeholder's queues count for producers
    /// only, and its address has no port, so sends to it fail at once.
    pub fn add_placeholders(&mut self, order: &str) {
        let mut counts: Vec<_> = parse_queue_counts(order).collect();
        sort_as_java_map(&mut counts, |(name, _)| name);

        let mut registered = std::mem::take(&mut self.queue_datas);
        for (name, write_queue_nums) in counts {
            let queues = registered.extract_if(.., |queues| queues.broker_name == name).next();
            let is_writable = queues.as_ref().is_some_and(|queues| queues.perm & PERM_WRITE != 0);
            self.queue_datas.extend(queues);
            if is_writable && self.has_master(name) {
                continue;
            }

            let broker_name = format!("{name}{NOT_WRITABLE}");
            self.broker_datas.push(BrokerData {
                broker_name: broker_name.clone(),
                broker_addrs: [(MASTER_ID, NOT_WRITABLE.to_owned())].into(),
                ..BrokerData::default()
            });
            self.queue_datas.push(QueueData {
                broker_name,
                perm: PERM_WRITE,
                write_queue_nums,
                ..QueueData::default()
            });
        }
        self.queue_datas.append(&mut registered);
    }

    /// Whether the route lists a master of this broker group.
    pub fn has_master(&self, broker: &str) -> bool {
        self.broker_datas.iter().any(|group| group.broker_name == broker && group.broker_addrs.contains_key(&MASTER_ID))
    }
}

/// The queue counts of brokers in the form of an order configuration: `broker-a:4;broker-b:4`.
pub fn queue_counts_text<'a>(counts: impl IntoIterator<Item = (&'a str, i32)>) -> String {
    counts.into_iter().map(|(name, count)| format!("{name}:{count}")).collect::<Vec<_>>().join(";")
}

/// The valid entries of a [`queue_counts_text`], without the mark [`NOT_WRITABLE`].
pub fn parse_queue_counts(text: &str) -> impl Iterator<Item = (&str, i32)> {
    let entries = text.split(';').filter_map(|entry| entry.split_once(':'));
    entries.filter_map(|(name, count)| Some((name.trim_end_matches(NOT_WRITABLE), count.parse().ok()?)))
}

/// What to do about a send that fails because the broker of its key is unavailable.
pub const KEY_OUTAGE_ADVICE: &str = "send it again when that broker is back. If the topic has left it for good, run mqadmin \
     deleteKvConfig -s COMPACTED_TOPICS -k TOPIC (for a FIFO topic, -s FIFO_TOPICS), correct any order configuration \
     with mqadmin updateOrderConf, and restart the proxies and Rust producers";

/// The addresses of a broker group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BrokerData {
    /// Broker id to `host:port`; id 0 is the master.
    pub broker_addrs: BTreeMap<i64, String>,
    /// The group's name.
    pub broker_name: String,
    /// The cluster it belongs to.
    pub cluster: String,
    /// Whether a slave may stand in for a missing master.
    pub enable_acting_master: bool,
    /// Its zone, if zones are used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone_name: Option<String>,
}

/// How many queues of a topic a broker group has, and what is allowed on them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "QueueDataForm", into = "QueueDataForm")]
pub struct QueueData {
    /// The group's name.
    pub broker_name: String,
    /// Bits: 4 read, 2 write, 1 inherit.
    pub perm: i32,
    /// Queues to read from: ids 0 to this, exclusive.
    pub read_queue_nums: i32,
    /// Bits: 1 unit, 2 unit sub. Written also as `topicSynFlag`, the name up to 4.8, and read from either.
    pub topic_sys_flag: i32,
    /// Queues to write to: ids 0 to this, exclusive.
    pub write_queue_nums: i32,
}

/// [`QueueData`] as it appears in JSON.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct QueueDataForm {
    broker_name: String,
    perm: i32,
    read_queue_nums: i32,
    topic_syn_flag: Option<i32>,
    topic_sys_flag: Option<i32>,
    write_queue_nums: i32,
}

impl From<QueueDataForm> for QueueData {
    fn from(form: QueueDataForm) -> Self {
        QueueData {
            broker_name: form.broker_name,
            perm: form.perm,
            read_queue_nums: form.read_queue_nums,
            topic_sys_flag: form.topic_sys_flag.or(form.topic_syn_flag).unwrap_or(0),
            write_queue_nums: form.write_queue_nums,
        }
    }
}

impl From<QueueData> for QueueDataForm {
    fn from(queues: QueueData) -> Self {
        QueueDataForm {
            broker_name: queues.broker_name,
            perm: queues.perm,
            read_queue_nums: queues.read_queue_nums,
            topic_syn_flag: Some(queues.topic_sys_flag),
            topic_sys_flag: Some(queues.topic_sys_flag),
            write_queue_nums: queues.write_queue_nums,
        }
    }
}

/// All broker groups by name and cluster: the response to GET_BROKER_CLUSTER_INFO (106).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ClusterInfo {
    /// Broker name to its addresses.
    pub broker_addr_table: BTreeMap<String, BrokerData>,
    /// Cluster name to the names of its broker groups.
    pub cluster_addr_table: BTreeMap<String, BTreeSet<String>>,
}

/// Which logical queues of a static topic a broker holds, without their history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TopicQueueMappingInfo {
    /// The broker's name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bname: Option<String>,
    /// Logical queue id to the id on this broker.
    pub curr_id_map: BTreeMap<i32, i32>,
    /// Whether the mapping awaits its commit.
    pub dirty: bool,
    /// Rises with each remapping.
    pub epoch: i64,
    /// Whose mapping it is; `__global__` by default.
    pub scope: String,
    /// The topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// Logical queues of the topic over all brokers.
    pub total_queues: i32,
}

/// Which logical queues of a static topic a broker holds and held.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TopicQueueMappingDetail {
    /// The broker's name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bname: Option<String>,
    /// Logical queue id to the id on this broker.
    pub curr_id_map: BTreeMap<i32, i32>,
    /// Whether the mapping awaits its commit.
    pub dirty: bool,
    /// Rises with each remapping.
    pub epoch: i64,
    /// Logical queue id to its pieces, oldest first.
    pub hosted_queues: BTreeMap<i32, Vec<LogicQueueMappingItem>>,
    /// Whose mapping it is; `__global__` by default.
    pub scope: String,
    /// The topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// Logical queues of the topic over all brokers.
    pub total_queues: i32,
}

/// A segment of a logical queue: a range that is stored on one broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct LogicQueueMappingItem {
    /// The broker's name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bname: Option<String>,
    /// End of the piece in the physical queue, exclusive; -1 while it is open.
    pub end_offset: i64,
    /// Generation of the piece.
    #[serde(rename = "gen")]
    pub generation: i32,
    /// Where the piece begins in the logical queue.
    pub logic_offset: i64,
    /// The physical queue's id.
    pub queue_id: i32,
    /// Where the piece begins in the physical queue.
    pub start_offset: i64,
    /// When the last message came, in ms since 1970; -1 while open.
    pub time_of_end: i64,
    /// When the first message came, in ms since 1970; -1 when unknown.
    pub time_of_start: i64,
}

/// The scope of a mapping that belongs to no logical broker group (Java: `MixAll.METADATA_SCOPE_GLOBAL`).
pub const MAPPING_SCOPE_GLOBAL: &str = "__global__";

impl Default for TopicQueueMappingInfo {
    fn default() -> Self {
        TopicQueueMappingInfo {
            bname: None,
            curr_id_map: BTreeMap::new(),
            dirty: false,
            epoch: 0,
            scope: MAPPING_SCOPE_GLOBAL.to_owned(),
            topic: None,
            total_queues: 0,
        }
    }
}

impl Default for TopicQueueMappingDetail {
    fn default() -> Self {
        TopicQueueMappingDetail {
            bname: None,
            curr_id_map: BTreeMap::new(),
            dirty: false,
            epoch: 0,
            hosted_queues: BTreeMap::new(),
            scope: MAPPING_SCOPE_GLOBAL.to_owned(),
            topic: None,
            total_queues: 0,
        }
    }
}

impl Default for LogicQueueMappingItem {
    fn default() -> Self {
        LogicQueueMappingItem {
            bname: None,
            end_offset: -1,
            generation: 0,
            logic_offset: 0,
            queue_id: 0,
            start_offset: 0,
            time_of_end: -1,
            time_of_start: -1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json;

    #[test]
    fn the_sys_flag_of_a_queue_is_read_from_both_its_names_and_written_to_both() {
        let old: QueueData = json::from_slice(br#"{"topicSynFlag":3}"#).unwrap();
        let both: QueueData = json::from_slice(br#"{"topicSynFlag":1,"topicSysFlag":3}"#).unwrap();
        assert_eq!((old.topic_sys_flag, both.topic_sys_flag), (3, 3));
        let text = String::from_utf8(json::to_vec(&old).unwrap()).unwrap();
        assert!(text.contains(r#""topicSynFlag":3,"topicSysFlag":3"#), "{text}");
    }

    #[test]
    fn both_forms_of_a_route_are_read() {
        let route = TopicRouteData {
            broker_datas: vec![BrokerData {
                broker_addrs: [(0, "10.0.0.1:10911".to_owned()), (1, "10.0.0.2:10911".to_owned())].into(),
                broker_name: "broker-a".to_owned(),
                cluster: "DefaultCluster".to_owned(),
                ..BrokerData::default()
            }],
            queue_datas: vec![QueueData { broker_name: "broker-a".to_owned(), perm: 6, ..QueueData::default() }],
            ..TopicRouteData::default()
        };
        let loose = json::to_vec(&route).unwrap();
        assert!(String::from_utf8_lossy(&loose).contains(r#"{0:"10.0.0.1:10911",1:"#));
        assert_eq!(json::from_slice::<TopicRouteData>(&loose).unwrap(), route);
        assert_eq!(json::from_slice::<TopicRouteData>(&json::to_vec_strict(&route).unwrap()).unwrap(), route);
    }
}
