//! The floor of a queue: the lowest offset that any group still needs.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use raptormq_store::{Queue, Store};

use super::claims::Claims;
use crate::core::Core;
use crate::core::backlog::MasterBacklogs;
use crate::pop::Pops;

/// The [`Floor::whole_from`] of a queue that only lite groups need.
const NEVER_WHOLE: i64 = i64::MAX;

#[derive(Default)]
pub(super) struct Floors {
    /// By topic and queue id. Queues that nobody needs are omitted.
    queues: BTreeMap<(String, i32), Floor>,
    /// By parent topic: the part of its messages in the commit log, from its floors on, that a lite group has not consumed.
    lite_shares: BTreeMap<String, f64>,
}

pub(super) struct Floor {
    pub(super) queue: Arc<Queue>,
    pub(super) offset: i64,
    /// All messages from this offset on are needed. Of the earlier ones, only the unconsumed ones of lite topics are.
    pub(super) whole_from: i64,
    /// A message that blocks an ordered group. Like a waiting retry, it outlives a written retention.
    pub(super) blocking: Option<i64>,
}

impl Floors {
    /// The floors according to this broker's own offsets. Waits for the disk.
    pub(super) fn of(pops: &Pops, claims: &Claims) -> io::Result<Floors> {
        let store = &pops.core.store;
        let mut floors = Floors::default();
        for claim in claims.of_queues.iter().filter(|claim| !claim.is_lapsed) {
            floors.lower(&claim.queue, claim.offset, claim.offset);
        }

        // The messages of lite topics are those of their parents.
        for claim in &claims.of_lite_topics {
            for queue in store.queues_of(&claim.parent) {
                floors.lower(&queue, store.offset_before_log_offset(&queue, claim.first_log_offset)?, NEVER_WHOLE);
            }
        }
        for claim in &claims.of_lite_topics {
            let queues = store.queues_of(&claim.parent);
            let counts = queues.iter().filter_map(|queue| Some(count_in_log(queue, floors.get(queue)?.offset)));
            let share = claim.share_of(counts.sum());
            let largest = floors.lite_shares.entry(claim.parent.clone()).or_default();
            *largest = share.max(*largest);
        }

        pops.for_each_blocking(|topic, queue_id, offset| {
            if let Some(floor) = floors.queues.get_mut(&(topic.to_owned(), queue_id)) {
                floor.blocking = Some(floor.blocking.map_or(offset, |other| other.min(offset)));
            }
        });
        Ok(floors)
    }

    /// The floors by which messages before a log offset may be deleted; `None` while they are not known. `is_current`
    /// is whether this broker's offsets are those of its group.
    pub(super) fn for_deletion(
        pops: &Pops,
        claims: &Claims,
        is_current: bool,
        log_end: i64,
    ) -> io::Result<Option<Floors>> {
        let core = &*pops.core;
        let of_master = if core.is_slave() { core.backlogs.of_master.load_full() } else { None };

        // A full slave cannot receive the offsets that would free it.
        if let Some(of_master) = &of_master
            && of_master.log_end >= log_end
            && !core.store.is_writeable()
        {
            // This slave may have the only copy of what the master could not measure.
            let mut floors = Floors::of(pops, claims)?;
            floors.queues.retain(|(topic, _), _| of_master.unmeasured.contains(topic));

            floors.lower_to_master(core, of_master);
            return Ok(Some(floors));
        }
        if !is_current {
            return Ok(None);
        }

        let mut floors = Floors::of(pops, claims)?;
        if let Some(of_master) = &of_master {
            floors.lower_to_master(core, of_master);
        }

        // Without their entries, the lite topics cannot claim the messages in their parents' side logs.
        if core.store.lacks_lite_backlog() {
            for log in core.store.backlog_logs().iter().filter(|log| core.topics.is_lite_parent(&log.queue.topic)) {
                floors.lower(&log.queue, 0, NEVER_WHOLE);
            }
        }
        Ok(Some(floors))
    }

    pub(super) fn get(&self, queue: &Queue) -> Option<&Floor> {
        self.queues.get(&(queue.topic.to_string(), queue.queue_id))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Floor> {
        self.queues.values()
    }

    /// Estimates the size of the needed messages among some offsets of a floor's queue that are in the commit log. Waits
    /// for the disk.
    pub(super) fn bytes_in_log(&self, store: &Store, floor: &Floor, offsets: Range<i64>) -> io::Result<u64> {
        let queue = &floor.queue;
        let lite_bytes = store.bytes_in_log(queue, offsets.start..floor.whole_from.min(offsets.end))?;
        let whole_bytes = store.bytes_in_log(queue, floor.whole_from.max(offsets.start)..offsets.end)?;

        let share = self.lite_shares.get(&*queue.topic).copied().unwrap_or(0.0);
        Ok((lite_bytes as f64 * share) as u64 + whole_bytes)
    }

    fn lower_to_master(&mut self, core: &Core, of_master: &MasterBacklogs) {
        for (topic, starts) in &of_master.starts {
            for (queue_id, start) in starts {
                if let Some(queue) = core.store.queue(topic, *queue_id) {
                    self.lower(&queue, start.wanted, start.whole_from.unwrap_or(start.wanted));
                }
            }
        }
    }

    fn lower(&mut self, queue: &Arc<Queue>, offset: i64, whole_from: i64) {
        if offset >= queue.max_offset() {
            return;
        }

        let new = || Floor { queue: Arc::clone(queue), offset, whole_from, blocking: None };
        let floor = self.queues.entry((queue.topic.to_string(), queue.queue_id)).or_insert_with(new);
        floor.offset = floor.offset.min(offset);
        floor.whole_from = floor.whole_from.min(whole_from);
    }
}

/// The number of a queue's messages from an offset on that are in the commit log.
pub(super) fn count_in_log(queue: &Queue, from: i64) -> u64 {
    (queue.max_offset() - from.max(queue.local_min_offset())).max(0).unsigned_abs()
}
