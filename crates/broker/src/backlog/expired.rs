//! Counts the messages that were deleted before a group had consumed them, whatever has deleted them.
//!
//! A purge, a deletion and a seek are not counted, because an operator has asked for exactly that.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use raptormq_protocol::RESTORE_GAP;

use super::claims::{Claim, first_readable, groups_needing, needs_without_offset};
use crate::consume::dead_letters::Handled;
use crate::core::Core;
use crate::lite::backlog::{Backlog, LiteClaim};
use crate::metadata::claims::Expired;
use crate::metadata::row_table::pair_key;

const EXPIRY: &str = "they have expired, or have made space on a full disk; see `raptormq group describe`";

/// Counts the messages between each claim and the first message of its queue. Waits for the disk.
pub(super) fn count_missing<'c>(core: &Core, claims: impl Iterator<Item = &'c Claim>) -> io::Result<()> {
    // After a skip, any backlog may be at another member.
    if core.is_slave() || core.store.awaited_topics().is_open {
        return Ok(());
    }

    let mut missing = BTreeMap::<(&str, &str), Vec<(i32, Range<i64>, Handled)>>::new();
    for Claim { group, queue, offset, is_stored, .. } in claims.filter(|claim| !claim.queue.is_deleted()) {
        let first = first_readable(core, queue)?;
        // A purge deletes the side log before it moves the queue's start, so that is read last.
        if first <= *offset || core.deletions.is_purging(&queue.topic) {
            continue;
        }

        let offsets = queue.start_offset().max(*offset)..first;
        if offsets.is_empty() || core.store.lacks_backlog_of(&queue.topic) {
            continue;
        }

        // Since a claim without an offset was collected, its group may have consumed the messages, or have been deleted.
        if *is_stored || needs_without_offset(core, group, queue) {
            // A group that reads a dead-letter topic has an offset there, and also needs the handled dead letters.
            let handled = if *is_stored { Handled::default() } else { Handled::of(core, queue) };
            missing.entry((group, &queue.topic)).or_default().push((queue.queue_id, offsets, handled));
        }
    }

    for ((group, topic), queues) in missing {
        add(core, group, topic, EXPIRY, |row| {
            let mut count = 0;
            for (queue_id, offsets, handled) in queues {
                let counted_to = row.counted_to.entry(queue_id).or_default();
                let new = offsets.start.max(*counted_to)..offsets.end;
                count += without_gaps(new.end - new.start - handled.count_in(&new));
                *counted_to = offsets.end.max(*counted_to);
            }
            count
        });
    }
    Ok(())
}

/// The number of messages among this many offsets. A restore from a bucket leaves a gap in each queue, and the queue may
/// begin at the last offset of that gap.
fn without_gaps(offset_count: i64) -> u64 {
    ((offset_count + 1) % RESTORE_GAP - 1).max(0).unsigned_abs()
}

/// Counts the messages of lite topics that were in a deleted file, under their parent topics.
pub(super) fn count_lite(core: &Core, claims: &[LiteClaim]) {
    for claim in claims {
        add(core, &claim.group, &claim.parent, EXPIRY, |_| claim.counted);
    }
}

/// For each parent of lite topics that has side logs, the log offset from which this broker has its messages.
pub(super) fn lite_starts(core: &Core) -> BTreeMap<String, i64> {
    let log_min = core.store.log_min_offset();
    let mut starts = BTreeMap::new();
    for log in core.store.backlog_logs() {
        if let Some(oldest) = log.oldest
            && core.topics.is_lite_parent(&log.queue.topic)
        {
            let start = starts.entry(log.queue.topic.to_string()).or_insert(log_min);
            *start = oldest.log_offset.min(*start);
        }
    }
    starts
}

/// Counts the messages of lite topics that have left their side logs since these [`lite_starts`]. Waits for the disk.
pub(super) fn count_trimmed_lite(core: &Core, earlier: &BTreeMap<String, i64>) -> io::Result<()> {
    if earlier.is_empty() || core.is_slave() {
        return Ok(());
    }

    let starts = lite_starts(core);
    for (parent, earlier_start) in earlier {
        let trimmed = *earlier_start..starts.get(parent).copied().unwrap_or_else(|| core.store.log_min_offset());
        if !trimmed.is_empty() {
            let mut claims = Backlog::new(core).claims(&trimmed)?;
            claims.retain(|claim| claim.parent == *parent && !core.deletions.is_purging(parent));
            count_lite(core, &claims);
        }
    }
    Ok(())
}

/// Counts a message that an operator has voided, for each group that still needs it. Waits for the disk.
pub(crate) fn count_voided(core: &Core, topic: &str, queue_id: i32, offset: i64) {
    let Some(queue) = core.store.queue(topic, queue_id) else { return };
    match groups_needing(core, &queue, offset) {
        Ok(groups) => {
            for group in groups {
                add(core, &group, topic, "they were damaged, and an operator has voided them", |_| 1);
            }
        }
        Err(error) => tracing::warn!(topic, queue_id, offset, %error, "cannot count a voided message for its groups"),
    }
}

/// `count` updates the group's row, and returns the number of messages that are new.
fn add(core: &Core, group: &str, topic: &str, cause: &str, count: impl FnOnce(&mut Expired) -> u64) {
    if core.is_slave() || core.topics.get(topic).is_none() {
        return;
    }

    let mut new_count = 0;
    core.claims.expired.update(&core.persister, &pair_key(group, topic), |known| {
        let mut row = known.clone().unwrap_or_default();
        new_count = count(&mut row);
        if new_count == 0 {
            return known;
        }
        Some(Expired { count: row.count + new_count, last_ms: core.now_ms(), ..row })
    });

    if new_count > 0 {
        tracing::warn!(group, topic, count = new_count, "unconsumed messages were deleted: {cause}");
    }
}

pub(crate) fn forget_topic(core: &Core, topic: &str) {
    core.backlogs.forget_topic(topic);
    // A purge keeps its topic.
    if core.topics.get(topic).is_some() {
        return;
    }

    for group in core.claims.expired.of_topic(topic).keys() {
        core.claims.expired.set(&core.persister, &pair_key(group, topic), None);
    }
}

pub(crate) fn forget_group(core: &Core, group: &str) {
    for topic in core.claims.expired.topics_of(group) {
        core.claims.expired.set(&core.persister, &pair_key(group, &topic), None);
    }
}
