//! The store times of the oldest messages that consumers have not consumed.
//!
//! Reading such a time opens a consume queue file. With many topics most groups do not move between two scrapes, so the
//! times that one scrape has used are kept for the next.

use std::collections::hash_map::Entry;
use std::sync::{Arc, Weak};

use foldhash::HashMap;
use raptormq_store::Queue;

use crate::core::Core;
use crate::core::term::MasterTerm;

#[derive(Default)]
pub(super) struct StoreTimes {
    /// The term in which the times were read. As a slave, the broker may have truncated its log since.
    term: Option<Arc<MasterTerm>>,
    /// By the address of the queue and the offset.
    times: HashMap<(usize, i64), StoreTime>,
}

struct StoreTime {
    /// Prevents the address from being reused for another queue.
    _queue: Weak<Queue>,
    stored_ms: i64,
    is_used: bool,
}

impl StoreTimes {
    /// Forgets the times that the previous scrape did not use.
    pub(super) fn begin_scrape(&mut self, core: &Core) {
        let is_same_term =
            std::mem::replace(&mut self.term, core.role.master.get()).is_some_and(|term| !term.is_over());
        self.times.retain(|_, time| is_same_term && std::mem::take(&mut time.is_used));
        self.times.shrink_to(2 * self.times.len());
    }

    /// Like [`age_ms`], but reads only the times that are not known.
    pub(super) fn age_ms(&mut self, core: &Core, queue: &Arc<Queue>, offset: i64) -> Option<i64> {
        age_by(core, queue, offset, |offset| {
            let time = match self.times.entry((Arc::as_ptr(queue).addr(), offset)) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(unknown) => {
                    let stored_ms = read(core, queue, offset)?;
                    unknown.insert(StoreTime { _queue: Arc::downgrade(queue), stored_ms, is_used: false })
                }
            };
            time.is_used = true;
            Some(time.stored_ms)
        })
    }
}

/// The age of the message at `offset`, or of the first message if that one is deleted; 0 at the end of the queue.
/// Returns `None` if it cannot be read.
pub(super) fn age_ms(core: &Core, queue: &Arc<Queue>, offset: i64) -> Option<i64> {
    age_by(core, queue, offset, |offset| read(core, queue, offset))
}

fn age_by(core: &Core, queue: &Queue, offset: i64, stored_ms: impl FnOnce(i64) -> Option<i64>) -> Option<i64> {
    let offset = offset.max(queue.min_offset());
    if offset >= queue.max_offset() {
        return Some(0);
    }
    stored_ms(offset).map(|stored_ms| core.now_ms().saturating_sub(stored_ms).max(0))
}

fn read(core: &Core, queue: &Arc<Queue>, offset: i64) -> Option<i64> {
    core.store.approximate_timestamp_at(queue, offset).ok().filter(|stored_ms| *stored_ms >= 0)
}
