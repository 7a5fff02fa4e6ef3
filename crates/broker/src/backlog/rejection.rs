//! Rejects the sends to topics whose backlog is large compared with the space that is left.
//!
//! A lone topic stops at eight ninths of the space, so that small topics still have room. Retries and dead letters are
//! never rejected. They count for the topics that their group reads, because those feed them.
//!
//! The space that is left is a forecast, which has two causes of false alarms. Other files may be a broker's that deletes
//! them when space is low, and a group that has moved back may release its messages faster than new ones arrive. So as
//! far as those explain a lack of space, the rejection waits until the disk really is about to fill.
//! A group that has stalled explains nothing: its backlog must move to side logs before any later file can go.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use raptormq_protocol::names::{DEAD_LETTER_PREFIX, RETRY_PREFIX, is_group_topic};
use raptormq_protocol::remarks::BACKLOG_FULL;
use raptormq_protocol::storage::{GroupBacklog, TopicUsage};

use super::usage::usage_of;
use crate::base::readable_bytes;
use crate::consume::Consumers;
use crate::core::Core;
use crate::core::backlog::Survey;

/// A topic is rejected when it holds this multiple of the space that is left, and accepted again below the second.
pub(super) const REJECT_FACTOR: u64 = 8;
const ACCEPT_FACTOR: u64 = 7;
/// This multiple of a disk's margin counts as left. So the largest backlog is rejected first, and one of the whole disk
/// when less than one percent of it is margin.
const MARGIN_FACTOR: u64 = 16;

/// Tells the growth of the backlogs by sends from that by groups that move back.
#[derive(Default)]
pub(super) struct Growth {
    /// The log end and the sent bytes of the last survey that knew all backlogs.
    last: Option<(i64, u64)>,
}

impl Growth {
    /// See [`Survey::sent_bytes`]; `log_end` is where the log ends after the survey. All that the first one finds counts
    /// as sent, so that a restart ends no rejection.
    pub(super) fn sent_bytes(&mut self, survey: &Survey, log_end: i64) -> u64 {
        let mut sent_bytes = survey.disk.backlog_bytes;
        if let Some((last_end, last_bytes)) = self.last {
            let appended_bytes = (log_end - last_end).max(0).unsigned_abs();
            sent_bytes = sent_bytes.min(last_bytes + appended_bytes);
        }

        if survey.is_authoritative && survey.unmeasured.as_ref().is_some_and(BTreeSet::is_empty) {
            self.last = Some((survey.log_end, sent_bytes));
        }
        sent_bytes
    }
}

/// The largest part of what a topic is charged with.
#[derive(Clone)]
enum Holder {
    /// A group's backlog in the topic itself, or in a retry or dead-letter topic.
    Group { topic: String, backlog: GroupBacklog },
    /// The topic's delayed, timer and half messages.
    Waiting { bytes: u64 },
    /// The retries of a group that wait for their delay.
    WaitingRetries { group: String, bytes: u64 },
}

impl Holder {
    fn bytes(&self) -> u64 {
        match self {
            Holder::Group { backlog, .. } => backlog.bytes,
            Holder::Waiting { bytes } | Holder::WaitingRetries { bytes, .. } => *bytes,
        }
    }
}

#[derive(Default)]
struct Charge {
    bytes: u64,
    holder: Option<Holder>,
}

/// Adds the rejections to a survey, and makes the sends follow them.
pub(super) fn apply(consumers: &Consumers, survey: &mut Survey) {
    let core = &*consumers.core;
    let earlier = consumers.flow.rejected_topics();
    let mut rejected = HashMap::new();

    let config = &core.settings().store;
    let makes_space = config.delete_backlog_when_full && config.clean_file_forcibly_enable;
    if let Some(limit_bytes) = survey.disk.backlog_limit_bytes
        && !makes_space
    {
        let left_bytes = left_bytes(survey);
        for (topic, Charge { bytes, holder }) in charges(core, survey) {
            let factor = if earlier.contains_key(&topic) { ACCEPT_FACTOR } else { REJECT_FACTOR };
            let is_rejected = bytes > left_bytes.saturating_mul(factor).max(core.store.log_file_bytes());

            // The topic may be rejected from this size on, if no other one grows.
            let room_bytes = limit_bytes.saturating_sub(survey.disk.backlog_bytes.saturating_sub(bytes));
            let bytes_max = (room_bytes - room_bytes / (REJECT_FACTOR + 1)).max(core.store.log_file_bytes());

            let now_ms = survey.measured_ms;
            let usage = usage_of(&mut survey.topics, &topic);
            usage.limit_percent = Some(u32::try_from(bytes.saturating_mul(100) / bytes_max).unwrap_or(u32::MAX));
            if is_rejected && let Some(holder) = holder {
                let remark = remark(&topic, &holder, now_ms);
                usage.rejection = Some(remark.clone());
                rejected.insert(topic, remark);
            }
        }
    }

    if !core.is_slave() {
        for (_, remark) in rejected.iter().filter(|(topic, _)| !earlier.contains_key(*topic)) {
            tracing::error!("{remark}");
        }
        for topic in earlier.keys().filter(|topic| !rejected.contains_key(*topic)) {
            tracing::info!(topic, "the topic's backlog fits again; accepting its messages");
        }
    }
    consumers.flow.set_rejected_topics(rejected);
}

/// The space that counts as left for backlogs.
fn left_bytes(survey: &Survey) -> u64 {
    let space = survey.space;
    let certain_bytes = space.limit_bytes.saturating_sub(survey.disk.backlog_bytes);
    let possible_bytes = space.shared_limit_bytes.saturating_sub(survey.sent_bytes.max(survey.stalled_bytes));
    certain_bytes.max(possible_bytes.min(space.margin_bytes.saturating_mul(MARGIN_FACTOR)))
}

/// What each topic that producers write to is charged with.
fn charges(core: &Core, survey: &Survey) -> BTreeMap<String, Charge> {
    let mut charges = BTreeMap::<String, Charge>::new();
    let mut charge = |charged: &str, bytes: u64, holder: &Holder| {
        let charge = charges.entry(charged.to_owned()).or_default();
        charge.bytes += bytes;
        if charge.holder.as_ref().is_none_or(|largest| largest.bytes() < holder.bytes()) {
            charge.holder = Some(holder.clone());
        }
    };

    for (topic, usage) in &survey.topics {
        let Some(holder) = largest_holder(usage) else { continue };
        let feeder = match &holder {
            Holder::Group { backlog, .. } if is_group_topic(topic) => {
                topic.strip_prefix(DEAD_LETTER_PREFIX).unwrap_or(&backlog.group)
            }
            // Offsets outlive their group.
            Holder::WaitingRetries { group, .. } if core.groups.stored(group).is_none() => continue,
            Holder::WaitingRetries { group, .. } => group,
            Holder::Group { .. } | Holder::Waiting { .. } => {
                charge(topic, usage.backlog_bytes, &holder);
                continue;
            }
        };

        for read in core.offsets.topics_of(feeder).iter().filter(|read| !is_group_topic(read)) {
            charge(read, usage.backlog_bytes, &holder);
        }
    }
    charges
}

fn largest_holder(usage: &TopicUsage) -> Option<Holder> {
    let bytes = usage.waiting_bytes;
    match usage.groups.first() {
        Some(backlog) if backlog.bytes >= bytes => {
            Some(Holder::Group { topic: usage.topic.clone(), backlog: backlog.clone() })
        }
        _ if bytes == 0 => None,
        _ => match usage.topic.strip_prefix(RETRY_PREFIX).or_else(|| usage.topic.strip_prefix(DEAD_LETTER_PREFIX)) {
            Some(group) => Some(Holder::WaitingRetries { group: group.to_owned(), bytes }),
            None => Some(Holder::Waiting { bytes }),
        },
    }
}

fn remark(topic: &str, holder: &Holder, now_ms: i64) -> String {
    let bytes = readable_bytes(holder.bytes().cast_signed());
    let advice = match holder {
        Holder::Group { topic: held, backlog } => advice_for_group(topic, held, backlog, now_ms),
        Holder::Waiting { .. } => format!(
            " of its delayed or half messages are not delivered yet. Wait for them, add disk space, or delete all \
             messages of the topic with `raptormq topic purge {topic}`"
        ),
        Holder::WaitingRetries { group, .. } => format!(
            " of retries of its group {group} are waiting. Repair its consumers, add disk space, or give the retries \
             up with `raptormq group seek {group} --topic {RETRY_PREFIX}{group} --to last`"
        ),
    };
    format!("{BACKLOG_FULL} the disk is almost full, so topic {topic} accepts no messages: {bytes}{advice}")
}

/// `held` is the topic that has the backlog.
fn advice_for_group(topic: &str, held: &str, backlog: &GroupBacklog, now_ms: i64) -> String {
    let group = &backlog.group;
    let age = backlog.oldest_ms.map(|oldest_ms| format!(", the oldest for {}", readable_age(now_ms - oldest_ms)));
    let age = age.unwrap_or_default();

    if held.strip_prefix(DEAD_LETTER_PREFIX) == Some(group) {
        return format!(
            " of dead letters of its group {group} are waiting{age}. Resend them, add disk space, or give them up with \
             `raptormq group dead-letters discard {group}`"
        );
    }

    let place = if held == topic { String::new() } else { format!(" in {held}") };
    format!(
        "{place} are waiting for group {group}{age}. Start its consumers, add disk space, or give the messages up with \
         `raptormq group seek {group} --topic {held} --to last`"
    )
}

fn readable_age(age_ms: i64) -> String {
    match age_ms.max(0) / 60_000 {
        minutes @ ..120 => format!("{minutes} min"),
        minutes @ ..2880 => format!("{} hours", minutes / 60),
        minutes => format!("{} days", minutes / 1440),
    }
}
