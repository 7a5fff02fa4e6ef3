//! Releases the messages that a pull consumer's filter has passed.
//!
//! A push consumer commits an offset after those. Java's lite pull consumer commits only the messages that it has
//! polled, so with a rare tag it would hold the whole topic although it wants nothing. That client repeats its commit
//! every few seconds, so the range is recorded in the group's history, and the offset is left alone.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raptormq_protocol::message::properties::Properties;
use raptormq_protocol::message::record::RecordView;
use raptormq_store::{Filter, GetLimits, GetResult, GetStatus, Queue, SeekCount};

use super::claims::{Claim, Claims};
use crate::consume::filter::selector::Selector;
use crate::consume::reader::{self, ReadMode};
use crate::core::Core;
use crate::metadata::offsets::GroupQueue;

/// How long one survey reads. The next one continues where it has ended.
const SCAN_TIME_MAX: Duration = Duration::from_millis(250);

/// Moves each claim past the unwanted messages that its group has pulled. Waits for the disk.
pub(super) fn release(core: &Core, claims: &mut Claims, seeks: SeekCount) -> io::Result<()> {
    if core.is_slave() {
        return Ok(());
    }

    let deadline = Instant::now() + SCAN_TIME_MAX;
    for claim in &mut claims.of_queues {
        let end = unwanted_end(core, claim, deadline)?;
        if end <= claim.offset {
            continue;
        }

        core.store.unless_sought_since(seeks, || {
            core.offsets.histories.change(&claim.group, &claim.queue.topic, |history| {
                history.note_unwanted(claim.queue.queue_id, claim.offset..end);
            });
            claim.offset = end;
        });
    }

    claims.of_queues.retain(|claim| claim.offset < claim.queue.max_offset());
    Ok(())
}

/// The end of the messages from a claim on that the group has pulled, and that its filter rejects.
fn unwanted_end(core: &Core, claim: &Claim, deadline: Instant) -> io::Result<i64> {
    let Claim { group, queue, offset, .. } = claim;
    let Some(progress) = core.offsets.view(group, &queue.topic, queue.queue_id) else { return Ok(*offset) };
    let pulled = progress.pulled().unwrap_or(0);
    if pulled <= *offset || progress.is_reset() || core.store.may_lack_backlog_of(&queue.topic) {
        return Ok(*offset);
    }

    let position = GroupQueue { group, topic: &queue.topic, queue_id: queue.queue_id };
    let filter = core.offsets.histories.pull_filter(position);
    let selector = filter.and_then(|filter| Selector::parse(&filter.kind, &filter.expression));
    let Some(selector) = selector.filter(|selector| !selector.selects_all()) else { return Ok(*offset) };

    // The last file is never due. Leaving it out also changes the history only once for each file.
    let sealed_end = core.store.offsets_in_log(queue, *offset, 0..core.store.log_last_file_start())?.end;
    Ok(first_wanted(core, queue, &selector, *offset..pulled.min(sealed_end), deadline))
}

/// The first of these offsets whose message is selected or was not examined, or else their end.
fn first_wanted(core: &Core, queue: &Arc<Queue>, selector: &Selector, offsets: Range<i64>, deadline: Instant) -> i64 {
    let mut next = offsets.start.max(queue.min_offset());
    while next < offsets.end && Instant::now() < deadline {
        let Some(result) = read_one(core, queue, selector, next) else { break };
        if let Some(record) = result.slices.first() {
            next = RecordView::parse(record).map_or(next, |view| view.queue_offset);
            break;
        }
        if result.status != GetStatus::NoMatchedMessage || result.next_offset <= next {
            break;
        }
        next = result.next_offset;
    }
    next.min(offsets.end)
}

/// `None` if the messages are only in the bucket.
fn read_one(core: &Core, queue: &Arc<Queue>, selector: &Selector, from: i64) -> Option<GetResult> {
    let limits = GetLimits { count: 1, bytes: 1 };
    let read = |filter: Filter<'_>| reader::read(&core.store, (queue, from), &limits, filter, ReadMode::Disk);
    match selector {
        Selector::Tags(tags) => {
            read(Filter { by_tags: &mut |code| tags.matches(code), by_extension: None, by_record: None })
        }
        Selector::Sql { expression, .. } => {
            let mut wants = |record: &[u8]| {
                RecordView::parse(record).is_ok_and(|view| expression.matches(Properties(&view.properties())))
            };
            read(Filter { by_tags: &mut |_| true, by_extension: None, by_record: Some(&mut wants) })
        }
    }
}
