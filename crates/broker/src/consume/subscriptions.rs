//! Which messages a group is owed in a topic: all that were stored after it was created.
//!
//! The group's first subscription to the topic records that time in a [`Subscription`], from which on the messages count
//! as its lag. The masters of a topic [`report`] their subscriptions to each other, so that an added broker has them
//! before any consumer connects. The time decides only in queues where the group has no offset.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raptormq_protocol::attributes::LiteGroup;
use raptormq_protocol::state::ConsumeMode;
use serde::{Deserialize, Serialize};

use crate::core::Core;
use crate::metadata::change_feed::Tracked;
use crate::metadata::claims::{Source, Subscription};
use crate::metadata::row_table::pair_key;
use crate::metadata::{names, retry_topics};

/// The field of QUERY_TOPIC_CONSUME_BY_WHO that asks for a [`Report`]. It is empty, or limits the report to a group
/// that is starting. RocketMQ ignores it.
pub(crate) const REPORT_FIELD: &str = "startingGroup";

/// What a master knows about the groups of a topic.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Report {
    /// The groups that are connected or have offsets. RocketMQ and release 1.0.0 report nothing else.
    pub(crate) group_list: Vec<String>,
    /// The subscriptions that the master knows at first hand.
    pub(crate) subscriptions: Option<ByGroup>,
    /// Those that it has learned, by the name of the broker group that has reported them. They count only while that
    /// group does not respond, so that a deleted subscription does not circulate.
    pub(crate) relayed: BTreeMap<String, ByGroup>,
    /// The [`owed_since_ms`] of the group that is starting.
    pub(crate) starting_since_ms: Option<i64>,
}

pub(crate) type ByGroup = BTreeMap<String, Times>;

/// The times of a [`Subscription`].
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Times {
    first_ms: i64,
    since_ms: i64,
    /// See [`Subscription::is_assumed`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_assumed: bool,
}

impl Report {
    /// The subscriptions that the master knows at first hand. A report without times shows only that its new groups
    /// have subscribed since the previous report, at `previous_ms`.
    pub(crate) fn first_hand(&self, previous_ms: i64) -> ByGroup {
        if let Some(subscriptions) = &self.subscriptions {
            return subscriptions.clone();
        }

        let assumed = Times { first_ms: previous_ms, since_ms: previous_ms, is_assumed: true };
        self.group_list.iter().map(|group| (group.clone(), assumed)).collect()
    }
}

/// Whether the group is present at this broker. One that another master has reported is present before it is created
/// here, because it is owed messages. It has no settings until then.
pub(crate) fn has_group(core: &Core, group: &str) -> bool {
    core.groups.get(group).is_some()
        || core.claims.subscriptions.topics_of(group).iter().any(|topic| active(core, group, topic).is_some())
}

/// The groups that are [present](has_group), except the implicit ones.
pub(crate) fn all_groups(core: &Core) -> BTreeSet<String> {
    let mut groups = BTreeSet::new();
    for config in &core.groups.list().entries {
        groups.insert(config.group_name.clone());
    }

    let (rows, _) = core.claims.subscriptions.content();
    for (key, subscription) in &rows.0 {
        if subscription.is_active()
            && let Some((_, group)) = key.split_once('@')
        {
            groups.insert(group.to_owned());
        }
    }
    groups
}

/// The time from which the group is owed the topic's messages; `None` if this broker knows of none.
pub(crate) fn owed_since_ms(core: &Core, group: &str, topic: &str) -> Option<i64> {
    // There can be millions of LMQs, so their subscriptions are not recorded.
    if names::is_lmq(topic) {
        return core.claims.creations.get(group);
    }
    if !is_tracked(core, group, topic) {
        return None;
    }
    if let Some(subscription) = core.claims.subscriptions.get(&pair_key(group, topic)) {
        return Some(subscription.since_ms);
    }

    // A group that is older than these records reads all of a queue that it has never seen.
    core.claims.creations.get(group).or_else(|| core.offsets.has_any(group, topic).then_some(0))
}

/// Like [`owed_since_ms`], given the earliest time that the other brokers have named.
pub(crate) fn owed_in_cluster_ms(core: &Core, group: &str, topic: &str, elsewhere_ms: Option<i64>) -> Option<i64> {
    if let Some(subscription) = core.claims.subscriptions.get(&pair_key(group, topic))
        && subscription.follows_deletion
    {
        return Some(subscription.since_ms);
    }
    owed_since_ms(core, group, topic).into_iter().chain(elsewhere_ms).min()
}

/// The group's subscription to the topic, unless it has ended.
pub(crate) fn active(core: &Core, group: &str, topic: &str) -> Option<Subscription> {
    core.claims.subscriptions.get(&pair_key(group, topic)).filter(Subscription::is_active)
}

/// The groups that subscribe to the topic, at this broker or another.
pub(crate) fn groups_of(core: &Core, topic: &str) -> impl Iterator<Item = String> + use<> {
    let rows = core.claims.subscriptions.of_topic(topic);
    rows.into_iter().filter(|(_, subscription)| subscription.is_active()).map(|(group, _)| group)
}

/// The topics in which the group has lag without having an offset.
pub(crate) fn unstarted_topics(core: &Core, group: &str) -> Vec<String> {
    let topics = core.claims.subscriptions.topics_of(group);
    topics.iter().filter(|topic| is_unstarted(core, group, topic)).map(Arc::as_ref).map(str::to_owned).collect()
}

/// The [`unstarted_topics`] of each group that has any.
pub(crate) fn all_unstarted(core: &Core) -> BTreeMap<String, BTreeSet<String>> {
    let (rows, _) = core.claims.subscriptions.content();
    let mut unstarted = BTreeMap::<String, BTreeSet<String>>::new();
    for (topic, group) in rows.0.keys().filter_map(|key| key.split_once('@')) {
        if is_unstarted(core, group, topic) {
            unstarted.entry(group.to_owned()).or_default().insert(topic.to_owned());
        }
    }
    unstarted
}

/// Whether the group subscribes to the topic, which has messages here, and has no offset in it yet.
pub(crate) fn is_unstarted(core: &Core, group: &str, topic: &str) -> bool {
    !core.offsets.has_any(group, topic)
        && active(core, group, topic).is_some()
        && core.store.queues_of(topic).iter().any(|queue| queue.min_offset() < queue.max_offset())
}

/// Records that a consumer of the group reads the topic. Called before the group gets an offset there.
pub(crate) fn subscribe(core: &Core, group: &str, topic: &str) {
    let key = pair_key(group, topic);
    let is_recorded = core.claims.subscriptions.get(&key).is_some_and(|known| known.source == Source::Consumer);
    if is_recorded || core.is_slave() || core.groups.stored(group).is_none() || !is_tracked(core, group, topic) {
        return;
    }

    let now_ms = core.now_ms();
    let since_ms = owed_since_ms(core, group, topic).unwrap_or(now_ms + 1);
    core.claims.subscriptions.update(&core.persister, &key, |known| {
        Some(match known {
            Some(known) if known.is_active() => Subscription { is_assumed: false, source: Source::Consumer, ..known },
            Some(ended) => Subscription { first_ms: now_ms, source: Source::Consumer, ..ended },
            None => Subscription {
                first_ms: now_ms,
                since_ms,
                follows_deletion: false,
                is_assumed: false,
                source: Source::Consumer,
            },
        })
    });
}

/// Records that a member broadcasts. That ends only an assumed subscription, because other members may be offline.
pub(crate) fn note_broadcasting(core: &Core, group: &str, topic: &str) {
    if !core.is_slave() && active(core, group, topic).is_some_and(|known| known.is_assumed) {
        core.claims.subscriptions.set(&core.persister, &pair_key(group, topic), None);
    }
}

/// Ends a subscription, because the offsets are deleted. The group is then owed only later messages.
pub(crate) fn end(core: &Core, group: &str, topic: &str) {
    let since_ms = core.now_ms() + 1;
    let ended =
        Subscription { first_ms: since_ms, since_ms, follows_deletion: true, is_assumed: false, source: Source::Ended };
    core.claims.subscriptions.set(&core.persister, &pair_key(group, topic), Some(ended));
}

pub(crate) fn forget_topic(core: &Core, topic: &str) {
    // A purge keeps its topic.
    if core.topics.get(topic).is_some() {
        return;
    }
    for group in core.claims.subscriptions.of_topic(topic).keys() {
        core.claims.subscriptions.set(&core.persister, &pair_key(group, topic), None);
    }
}

pub(crate) fn forget_group(core: &Core, group: &str) {
    for topic in core.claims.subscriptions.topics_of(group) {
        core.claims.subscriptions.set(&core.persister, &pair_key(group, &topic), None);
    }
}

/// This broker's report.
pub(crate) fn report(core: &Core, topic: &str, starting_group: &str) -> Report {
    let mut rows = BTreeMap::new();
    let mut groups_with_offsets = BTreeSet::new();
    if starting_group.is_empty() {
        rows = core.claims.subscriptions.of_topic(topic);
        groups_with_offsets = core.offsets.groups_of(topic);
    } else {
        // A start asks once for each queue, so its cost must not grow with the number of groups.
        if let Some(subscription) = active(core, starting_group, topic) {
            rows.insert(starting_group.to_owned(), subscription);
        }
        if core.offsets.has_any(starting_group, topic) {
            groups_with_offsets.insert(starting_group.to_owned());
        }
    }

    let mut subscriptions = BTreeMap::new();
    for group in groups_with_offsets {
        // Offsets outlive their group.
        if core.groups.stored(&group).is_some()
            && !is_broadcasting(core, &group, topic)
            && let Some(since_ms) = owed_since_ms(core, &group, topic)
        {
            subscriptions.insert(group, Times { first_ms: since_ms, since_ms, is_assumed: true });
        }
    }

    let mut relayed = BTreeMap::<String, ByGroup>::new();
    for (group, Subscription { first_ms, since_ms, is_assumed, source, .. }) in rows {
        let listed = match source {
            Source::Consumer => &mut subscriptions,
            Source::Broker(broker_name) => relayed.entry(broker_name).or_default(),
            Source::Ended => continue,
        };
        listed.insert(group, Times { first_ms, since_ms, is_assumed });
    }

    Report {
        group_list: Vec::new(),
        subscriptions: Some(subscriptions),
        relayed,
        starting_since_ms: owed_since_ms(core, starting_group, topic),
    }
}

/// The groups whose subscription another broker group has reported before, and does not report now.
pub(crate) fn omitted(core: &Core, topic: &str, broker_name: &str, reported: &ByGroup) -> Vec<String> {
    let source = Source::Broker(broker_name.to_owned());
    let mut rows = core.claims.subscriptions.of_topic(topic);
    rows.retain(|group, known| known.source == source && !reported.contains_key(group));
    rows.into_keys().collect()
}

/// Forgets a subscription, because the broker group that has reported it has deleted the group.
pub(crate) fn withdraw(core: &Core, group: &str, topic: &str, broker_name: &str) {
    let source = Source::Broker(broker_name.to_owned());
    let withdrawn = |known: Option<Subscription>| known.filter(|known| known.source != source);
    core.claims.subscriptions.update(&core.persister, &pair_key(group, topic), withdrawn);
}

/// Records the subscriptions that another broker group has reported.
pub(crate) fn adopt(core: &Core, topic: &str, broker_name: &str, reported: ByGroup) {
    if core.topics.get(topic).is_none() {
        return;
    }

    let source = Source::Broker(broker_name.to_owned());
    for (group, times) in reported {
        let is_valid = core.groups.check_name(&group).is_ok() && is_tracked(core, &group, topic);
        let is_refuted = times.is_assumed && is_broadcasting(core, &group, topic);
        if !is_valid || is_refuted || core.offsets.has_any(&group, topic) {
            continue;
        }

        let created_ms = core.claims.creations.get(&group).unwrap_or(i64::MAX);
        let combine = |known| Some(combined(known, times, &source, created_ms));
        core.claims.subscriptions.update(&core.persister, &pair_key(&group, topic), combine);
    }
}

/// The row after `source` has reported the subscription. The group was created here at `created_ms`.
fn combined(known: Option<Subscription>, times: Times, source: &Source, created_ms: i64) -> Subscription {
    let Times { first_ms, since_ms, is_assumed } = times;
    match known {
        None => Subscription {
            first_ms,
            since_ms: since_ms.min(created_ms),
            follows_deletion: false,
            is_assumed,
            source: source.clone(),
        },
        Some(known) if known.is_active() && known.follows_deletion => known,
        Some(known) if known.is_active() => Subscription {
            first_ms: first_ms.min(known.first_ms),
            since_ms: since_ms.min(known.since_ms),
            is_assumed: is_assumed && known.is_assumed,
            ..known
        },
        // The deletion of the offsets has not reached the other broker.
        Some(ended) if first_ms < ended.since_ms => ended,
        Some(ended) => Subscription { first_ms, is_assumed, source: source.clone(), ..ended },
    }
}

/// Whether subscriptions to the topic are recorded. Retry topics are always read whole.
pub(crate) fn is_tracked_topic(core: &Core, topic: &str) -> bool {
    retry_topics::kind_of(topic) == 0 && !names::is_lmq(topic) && !core.topics.system.contains(topic)
}

/// Tools read wherever they like, and the sessions of LMQs and the groups of lite topics have their own rules.
pub(crate) fn is_tracked(core: &Core, group: &str, topic: &str) -> bool {
    let is_lite = || core.groups.stored(group).is_some_and(|config| LiteGroup::of(&config).is_some());
    is_tracked_topic(core, topic) && !names::is_system_group(group) && !names::is_lmq(group) && !is_lite()
}

/// Whether the group only broadcasts. Any offsets that it has are then those of a reset, and never advance.
pub(crate) fn is_broadcasting(core: &Core, group: &str, topic: &str) -> bool {
    core.offsets.histories.mode(group, topic) == Some(ConsumeMode::Broadcast) && active(core, group, topic).is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_only_moves_the_start_back_and_never_revives_an_ended_subscription() {
        let peer = Source::Broker("b".to_owned());
        let row = |first_ms, since_ms, source: &Source| Subscription {
            first_ms,
            since_ms,
            follows_deletion: false,
            is_assumed: false,
            source: source.clone(),
        };
        let after_deletion = |first_ms, since_ms, source: &Source| Subscription {
            follows_deletion: true,
            ..row(first_ms, since_ms, source)
        };
        for (known, created_ms, expected) in [
            (None, i64::MAX, row(20, 10, &peer)),
            (None, 5, row(20, 5, &peer)),
            (Some(row(30, 30, &Source::Consumer)), 30, row(20, 10, &Source::Consumer)),
            (Some(Subscription { is_assumed: true, ..row(8, 5, &peer) }), 5, row(8, 5, &peer)),
            (Some(row(8, 5, &Source::Consumer)), 5, row(8, 5, &Source::Consumer)),
            (Some(after_deletion(25, 25, &Source::Ended)), 5, after_deletion(25, 25, &Source::Ended)),
            (Some(after_deletion(15, 15, &Source::Ended)), 5, after_deletion(20, 15, &peer)),
            (Some(after_deletion(30, 25, &Source::Consumer)), 5, after_deletion(30, 25, &Source::Consumer)),
        ] {
            let times = Times { first_ms: 20, since_ms: 10, is_assumed: false };
            assert_eq!(combined(known, times, &peer, created_ms), expected);
        }
    }
}
