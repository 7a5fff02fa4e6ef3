//! Which messages of lite topics are not consumed, in any role. Retention uses this.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use raptormq_protocol::attributes;
use raptormq_store::Queue;
use raptormq_tier::Tier;

use crate::core::Core;

/// Why a master that [awaits the backlog](raptormq_store::AwaitedTopics::lacks_lite_backlog) rejects a request.
pub(crate) const NOT_COPIED: &str =
    "this broker has not copied the backlog of the lite topics from its group yet; retry later, and see /readyz";

/// Whether any topic is a parent. Visits all topics, but takes no lock.
pub(crate) fn has_parents(core: &Core) -> bool {
    !core.topics.lite_parents().is_empty()
}

/// A log offset before which this broker has no message of a parent topic, and expects none from another member.
pub(crate) fn kept_from(core: &Core, tier: Option<&Tier>, parent: &str) -> i64 {
    let store = &core.store;
    if store.lacks_lite_backlog() || store.may_lack_backlog_of(parent) {
        return 0;
    }

    // Read first, because a file is deleted after its backlog was copied. Side logs can be older than the bucket.
    let log_min = store.log_min_offset();
    let elsewhere = store.side_logs_from(parent).into_iter().chain(tier.map(|tier| tier.kept_from(parent)));
    elsewhere.fold(log_min, i64::min)
}

/// The groups of each parent topic, as they were when this was created.
pub(crate) struct Backlog<'a> {
    core: &'a Core,
    groups: BTreeMap<String, Vec<String>>,
}

/// What a group has not consumed in the lite topics of a parent.
pub(crate) struct LiteClaim {
    pub(crate) parent: String,
    pub(crate) group: String,
    pub(crate) message_count: u64,
    /// How many of them are in the commit log.
    pub(crate) in_log_count: u64,
    /// How many of them are in the range of the log that was asked for.
    pub(crate) counted: u64,
    /// The oldest: its log offset, and its lite topic with its offset there.
    pub(crate) first_log_offset: i64,
    pub(crate) first: (Arc<Queue>, i64),
}

impl LiteClaim {
    /// The part that its messages in the commit log have of this many.
    pub(crate) fn share_of(&self, count: u64) -> f64 {
        (self.in_log_count as f64 / count.max(1) as f64).min(1.0)
    }
}

impl<'a> Backlog<'a> {
    pub(crate) fn new(core: &'a Core) -> Backlog<'a> {
        let mut groups: BTreeMap<String, Vec<_>> = BTreeMap::new();
        core.groups.for_each_lite(|name, settings| {
            groups.entry(settings.parent.to_owned()).or_default().push(name.to_owned());
        });
        Backlog { core, groups }
    }

    /// Whether a group may still want a message of this lite topic. Does not wait for the disk.
    pub(crate) fn is_wanted(&self, queue: &Queue) -> bool {
        let lite_offsets = &self.core.lite_offsets;
        let offsets = self.groups_of(queue).map(|group| lite_offsets.known(group, queue).unwrap_or(0));
        offsets.min().unwrap_or(0).max(queue.min_offset()) < queue.max_offset()
    }

    /// The offset from which replicas must keep a lite topic after it has left their logs, if they must keep anything.
    /// May wait for the disk.
    pub(crate) fn replicated_from(&self, queue: &Queue) -> io::Result<Option<i64>> {
        // A bucket has the messages for a later group too.
        let is_kept = self.groups_of(queue).next().is_some() || self.core.store.has_archive();
        if !is_kept || !self.is_wanted(queue) || self.is_expired(queue) {
            return Ok(None);
        }

        let from = self.first_wanted(queue)?.max(queue.min_offset());
        Ok((from < queue.max_offset()).then_some(from))
    }

    /// The number of unexpired messages in a range of the log that a group of their parent has not consumed, or
    /// whose parent has no group. Visits all lite topics, and waits for the disk.
    pub(crate) fn count_in(&self, log: &Range<i64>) -> io::Result<u64> {
        let store = &self.core.store;
        let mut count = 0;
        for queue in self.lite_topics().filter(|queue| queue.lite_last_log_offset() >= Some(log.start)) {
            let offsets = store.offsets_in_log(&queue, self.first_wanted(&queue)?, log.clone())?;
            if !offsets.is_empty() && !self.is_expired(&queue) {
                count += offsets.count() as u64;
            }
        }
        Ok(count)
    }

    /// What the groups have not consumed in the unexpired lite topics of their parents. Subscriptions are not durable,
    /// so a group without an offset needs a whole lite topic. Visits all lite topics, and waits for the disk.
    pub(crate) fn claims(&self, counted_log: &Range<i64>) -> io::Result<Vec<LiteClaim>> {
        let Core { store, lite_offsets, .. } = self.core;
        let mut claims = BTreeMap::<(String, String), LiteClaim>::new();
        if self.groups.is_empty() {
            return Ok(Vec::new());
        }

        for queue in self.lite_topics().filter(|queue| self.is_wanted(queue) && !self.is_expired(queue)) {
            let Some((parent, _)) = queue.lite_topic() else { continue };
            let first_in_log = store.lite_offset_in_log(&queue)?;
            for group in self.groups_of(&queue) {
                let offset = lite_offsets.search(store, group, &queue)?.max(queue.min_offset());
                let Some(log_offset) = store.local_log_offset_of(&queue, offset)? else { continue };

                let claim = claims.entry((parent.to_owned(), group.clone())).or_insert_with(|| LiteClaim {
                    parent: parent.to_owned(),
                    group: group.clone(),
                    message_count: 0,
                    in_log_count: 0,
                    counted: 0,
                    first_log_offset: log_offset,
                    first: (Arc::clone(&queue), offset),
                });
                claim.message_count += (queue.max_offset() - offset).max(0).unsigned_abs();
                claim.in_log_count += (queue.max_offset() - offset.max(first_in_log)).max(0).unsigned_abs();
                claim.counted += store.offsets_in_log(&queue, offset, counted_log.clone())?.count() as u64;
                if log_offset < claim.first_log_offset {
                    claim.first_log_offset = log_offset;
                    claim.first = (Arc::clone(&queue), offset);
                }
            }
        }
        Ok(claims.into_values().collect())
    }

    /// A log offset before which all groups of the parent have consumed a lite topic. May wait for the disk.
    pub(crate) fn consumed_before(&self, queue: &Arc<Queue>) -> io::Result<i64> {
        let store = &self.core.store;
        let wanted = self.first_wanted(queue)?;
        if wanted <= queue.min_offset() {
            return Ok(0);
        }

        // Read first, because a message may arrive at any moment.
        let last = queue.lite_last_log_offset();
        if wanted >= queue.max_offset() {
            return Ok(last.map_or(0, |last| last + 1));
        }
        Ok(store.local_log_offset_of(queue, wanted)?.unwrap_or(0))
    }

    /// The first offset that a group of the parent has not consumed. Without groups, nothing is consumed.
    fn first_wanted(&self, queue: &Queue) -> io::Result<i64> {
        // Subscriptions are not durable, so a group without an offset may have a client that is offline.
        let offsets = self.groups_of(queue).map(|group| self.core.lite_offsets.search(&self.core.store, group, queue));
        Ok(offsets.collect::<io::Result<Vec<_>>>()?.into_iter().min().unwrap_or(0))
    }

    fn groups_of(&self, queue: &Queue) -> impl Iterator<Item = &String> {
        queue.lite_topic().and_then(|(parent, _)| self.groups.get(parent)).into_iter().flatten()
    }

    fn is_expired(&self, queue: &Queue) -> bool {
        let parent = queue.lite_topic().and_then(|(parent, _)| self.core.topics.get(parent));
        let minutes = parent.and_then(|parent| attributes::lite_expiration_minutes(&parent.config));
        let age_ms = self.core.now_ms().saturating_sub(queue.lite_last_stored_ms());
        minutes.is_some_and(|minutes| age_ms > minutes.saturating_mul(super::expiry::MINUTE_MS))
    }

    fn lite_topics(&self) -> impl Iterator<Item = Arc<Queue>> {
        (0..).map_while(|part| self.core.store.lite_topics_part(part)).flatten()
    }
}
