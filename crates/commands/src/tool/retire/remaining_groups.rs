//! Checks whether the remaining broker groups can take over from the retiring group.
//!
//! Producers follow routes, so the routes decide. A broker's topic table shows neither a drain nor `brokerPermission`.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use raptormq_client::Admin;
use raptormq_protocol::attributes::{MESSAGE_TYPE, has_ordered_keys, is_compacted};
use raptormq_protocol::body::{PERM_WRITE, TopicConfig, TopicConfigAndMappingSerializeWrapper as Topics};
use raptormq_protocol::key_placement::pause_advice;
use raptormq_protocol::names;
use raptormq_protocol::retirement::Findings;
use raptormq_protocol::route::MASTER_ID;

use super::brokers::{add_segments, master, topics_of};
use super::name_servers::{self, Groups};

/// How many routes are queried at once.
const CONCURRENT_ROUTES: usize = 64;

/// What a retirement would take from the cluster.
#[derive(Default)]
pub(super) struct Losses {
    /// What `--allow-data-loss` gives up.
    pub(super) stranded: Findings,
    /// The groups that could take over a stranded topic if their routes were not read-only.
    closed_groups: BTreeSet<String>,
    /// The FIFO topics that have keys at the retiring group, and queues at another one.
    fifo_topics: Vec<String>,
    /// Warnings about settings that only the retiring group has.
    pub(super) settings: Vec<String>,
}

/// The groups that stay, by name, with their topics if those can be read.
type Remaining<'g> = BTreeMap<&'g str, Option<Topics>>;

/// Adds to what the master has reported as `stranded` all that only a comparison with the other groups shows.
pub(super) async fn compare(admin: &Admin, groups: &Groups, name: &str, stranded: Findings) -> anyhow::Result<Losses> {
    let mut losses = Losses { stranded, ..Losses::default() };
    let own = topics_of(admin, groups, name).await?;
    add_segments(&own, groups, name, &mut losses.stranded);

    let mut remaining = Remaining::new();
    for other in groups.keys().filter(|other| *other != name) {
        let topics = match topics_of(admin, groups, other).await {
            Ok(topics) => Some(topics),
            // Another cluster may have other accounts.
            Err(_) if groups[other].cluster != groups[name].cluster => None,
            Err(error) => return Err(error),
        };
        if let Some(topics) = &topics {
            add_segments(topics, groups, name, &mut losses.stranded);
        }
        if name_servers::record(admin, other).await?.is_none() {
            remaining.insert(other, topics);
        }
    }

    let system = admin.system_topics(master(groups, name)?).await?;
    let mut topics = Vec::from_iter(own.topic_config_table);
    topics.retain(|(topic, _)| {
        !(system.contains(topic) || names::is_system_topic(topic) || names::is_group_topic(topic))
    });
    for chunk in topics.chunks(CONCURRENT_ROUTES) {
        let routes = join_all(chunk.iter().map(|(topic, _)| routed_groups(admin, groups, topic))).await;
        for ((topic, config), routed) in chunk.iter().zip(routes) {
            let routed = routed?;
            let is_static = own.topic_queue_mapping_detail_map.contains_key(topic);
            if has_fifo_keys(config) && !is_static && routed.keys().any(|other| other != name) {
                losses.fifo_topics.push(topic.clone());
            }
            losses.check_queues(&remaining, topic, config, routed);
            losses.check_type(&remaining, name, topic, config);
        }
    }

    match ordered_only_here(admin, groups, name, &remaining).await {
        Ok(ordered) => {
            for group in ordered {
                losses.settings.push(format!(
                    "the consumer group {group} is ordered only at {name}; make it ordered at the remaining brokers"
                ));
            }
        }
        Err(error) => losses.settings.push(format!("cannot compare the brokers' consumer groups: {error}")),
    }
    Ok(losses)
}

impl Losses {
    /// Why sends fail without the retiring group, if giving up data would not explain it.
    pub(super) fn outage(&self) -> Option<String> {
        if let Some(topic) = self.fifo_topics.first() {
            return Some(format!(
                "the group has keys of the FIFO or lite topics {}, whose sends would fail; first move the keys of each topic, as \
                 in `mqadmin updateTopic -b MASTER -t {topic} -w 0 -p 4`. If the topic has messages, {}",
                self.fifo_topics.join(", "),
                pause_advice(topic)
            ));
        }

        if self.closed_groups.is_empty() {
            return None;
        }
        let names = Vec::from_iter(self.closed_groups.iter().map(String::as_str)).join(", ");
        Some(format!(
            "the routes of {names} are read-only, which leaves topics without a writable queue; run mqadmin addWritePerm \
             for a drained group, or set brokerPermission=6"
        ))
    }

    fn check_queues(
        &mut self,
        remaining: &Remaining<'_>,
        topic: &str,
        config: &TopicConfig,
        mut routed: BTreeMap<String, bool>,
    ) {
        routed.retain(|other, _| remaining.contains_key(other.as_str()));
        if routed.values().any(|accepts_sends| *accepts_sends || !is_writable(config)) {
            return;
        }

        let count = config.read_queue_nums.max(config.write_queue_nums);
        self.stranded.add(count.into(), format_args!("queues of {topic}, which no remaining broker group can replace"));
        for other in routed.into_keys() {
            let Some(topics) = &remaining[other.as_str()] else { continue };
            if topics.topic_config_table.get(topic).is_some_and(is_writable) {
                self.closed_groups.insert(other);
            }
        }
    }

    fn check_type(&mut self, remaining: &Remaining<'_>, name: &str, topic: &str, config: &TopicConfig) {
        let Some(kind) = config.attributes.get(MESSAGE_TYPE) else { return };
        if matches!(kind.as_str(), "NORMAL" | "UNSPECIFIED") {
            return;
        }

        let others =
            Vec::from_iter(remaining.values().flatten().filter_map(|topics| topics.topic_config_table.get(topic)));
        if !others.is_empty() && others.iter().all(|other| other.attributes.get(MESSAGE_TYPE) != Some(kind)) {
            self.settings.push(format!(
                "the topic {topic} has {MESSAGE_TYPE}={kind} only at {name}; set that attribute at the remaining brokers"
            ));
        }
    }
}

/// The groups in a topic's route at any name server, and whether each group accepts sends.
///
/// A group must be writable at every name server that lists it. A name server that has just started may list none.
async fn routed_groups(admin: &Admin, groups: &Groups, topic: &str) -> anyhow::Result<BTreeMap<String, bool>> {
    let mut routed = BTreeMap::new();
    for address in admin.name_servers() {
        for queues in name_servers::queues(admin, &address, topic).await? {
            let has_master =
                groups.get(&queues.broker_name).is_some_and(|group| group.broker_addrs.contains_key(&MASTER_ID));
            let accepts_sends = has_master && queues.perm & PERM_WRITE != 0 && queues.write_queue_nums > 0;
            *routed.entry(queues.broker_name).or_insert(true) &= accepts_sends;
        }
    }
    Ok(routed)
}

/// The consumer groups that are ordered at the retiring group, and at no remaining group.
async fn ordered_only_here(
    admin: &Admin,
    groups: &Groups,
    name: &str,
    remaining: &Remaining<'_>,
) -> anyhow::Result<Vec<String>> {
    let mut ordered = admin.all_groups(master(groups, name)?).await?.subscription_group_table;
    ordered.retain(|_, config| config.consume_message_orderly);
    for (other, topics) in remaining {
        if ordered.is_empty() || topics.is_none() {
            continue;
        }
        let theirs = admin.all_groups(master(groups, other)?).await?.subscription_group_table;
        ordered.retain(|group, _| theirs.get(group).is_none_or(|config| !config.consume_message_orderly));
    }
    Ok(ordered.into_keys().collect())
}

/// A compacted topic is a finding of its own.
fn has_fifo_keys(topic: &TopicConfig) -> bool {
    has_ordered_keys(topic) && !is_compacted(topic) && topic.write_queue_nums > 0
}

fn is_writable(topic: &TopicConfig) -> bool {
    topic.perm & PERM_WRITE != 0 && topic.write_queue_nums > 0
}
