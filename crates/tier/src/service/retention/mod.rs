//! Decides which retention applies. The catalog is the authority: a broker's own settings and topics can lengthen what
//! it records, but only an operator's choice shortens it.
//!
//! The master [`record`]s the result, and a [`Shortening`] tells the operator what that will remove.

mod record;
mod shortening;

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use parking_lot::Mutex;
use raptormq_config::Origin;

pub(super) use self::record::{Recorder, first_reserve_times};
pub use self::shortening::Shortening;
use super::local::Term;
use super::shared::Shared;
use super::{Host, ReserveTime, TierOptions};
use crate::catalog::{Catalog, FOREVER_MS};
use crate::state::State;

/// What the threads share. Lock order: `choices`, then the catalog.
pub(super) struct Retention {
    /// The default retention that applies now.
    default_ms: AtomicI64,
    /// Counts the changes of the settings and of the operator's choices.
    change_count: AtomicU64,
    /// The default retention that the configuration named at the start, if it named one.
    configured_ms: Option<i64>,
    choices: Mutex<Choices>,
}

#[derive(Default)]
struct Choices {
    /// The term in which an operator last set the default retention at this broker.
    default: Option<Term>,
    /// The same for the reclaim delay.
    delay: Option<Term>,
    /// Whether another master has used the catalog, with a default retention that it did not record.
    has_unknown_predecessor: bool,
    /// What the host was last told of: the catalog's retention version and generation, and the default retention.
    announced: Option<(u64, u64, i64)>,
}

impl Retention {
    pub(super) fn new(host: &dyn Host, options: &TierOptions) -> Retention {
        Retention {
            default_ms: AtomicI64::new(FOREVER_MS),
            change_count: AtomicU64::new(0),
            configured_ms: (host.retention_origin() == Origin::Set).then_some(options.default_reserved_ms),
            choices: Mutex::default(),
        }
    }

    pub(super) fn default_ms(&self) -> i64 {
        self.default_ms.load(Ordering::Relaxed)
    }

    /// Changes whenever a retention may have, without a change of the catalog or of a topic.
    pub(super) fn version(&self) -> (u64, i64) {
        (self.change_count.load(Ordering::Acquire), self.default_ms())
    }

    pub(super) fn note_change(&self) {
        self.change_count.fetch_add(1, Ordering::Release);
    }

    /// Lets the broker's default retention apply until the end of `term`, even if that shortens the catalog's.
    pub(super) fn choose_default(&self, term: Option<Term>) {
        self.choices.lock().default = term;
    }

    /// Records the configured value, so that it no longer counts as changed.
    pub(super) fn settle_configured(&self, state: &mut State) {
        state.configured_retention_ms = self.configured_ms.or(state.configured_retention_ms);
    }

    /// Lets the broker's reclaim delay apply to the existing holds.
    pub(super) fn choose_delay(&self, term: Option<Term>) {
        self.choices.lock().delay = term;
    }

    /// The reserve time that applies to a topic; `None` for the default retention.
    pub(super) fn reserved_ms(&self, host: &dyn Host, catalog: &Catalog, topic: &str) -> Option<i64> {
        // The choice is made after the table has changed, so it is read first.
        let is_chosen = host.is_reserve_time_chosen(topic);
        let recorded = catalog.reserved_ms(topic);
        let Some(own) = own_reserved_ms(host, topic) else { return recorded };

        let length_ms = |reserved_ms: Option<i64>| reserved_ms.unwrap_or_else(|| self.default_ms());
        // An unlimited default may only stand in for one that is unknown or invalid.
        let lengthens = length_ms(own) >= length_ms(recorded) && (own.is_some() || self.default_ms() != FOREVER_MS);
        if is_chosen || lengthens || !catalog.has_messages(topic) { own } else { recorded }
    }
}

/// The reserve time in the broker's copy of a topic, if it has a copy.
fn own_reserved_ms(host: &dyn Host, topic: &str) -> Option<Option<i64>> {
    match host.reserve_time(topic) {
        ReserveTime::Unknown => None,
        ReserveTime::Default => Some(None),
        ReserveTime::Limited(reserved_ms) => Some(Some(reserved_ms)),
    }
}

/// Decides the default retention again, and tells the host if a topic's reserve time may have changed.
pub(super) fn update(shared: &Shared, host: &dyn Host) {
    let term = shared.local.term();
    let state = shared.local.state();
    let mut choices = shared.retention.choices.lock();
    let catalog = shared.catalog.read();
    choices.has_unknown_predecessor |= catalog.default_retention().is_none()
        && !catalog.segments().is_empty()
        && catalog.writer().is_some_and(|(_, address)| address != host.address());

    let options = shared.options.load();
    let own_ms = options.default_reserved_ms;
    let origin = host.retention_origin();
    let may_shorten = || term.is_some() && (choices.default == term || has_changed(shared, host, &catalog, &state));
    let default_ms = match (origin, catalog.default_retention()) {
        (Origin::Invalid, _) => FOREVER_MS,
        (Origin::Set, _) if may_shorten() => own_ms,
        (Origin::Set, Some(recorded)) => recorded.reserved_ms.max(own_ms),
        (_, Some(recorded)) => recorded.reserved_ms,
        (Origin::Default, None) if choices.has_unknown_predecessor => FOREVER_MS,
        (_, None) => {
            let expired_ms = host.now_ms().saturating_sub(own_ms).saturating_sub(options.reclaim_delay_ms / 2);
            // Such messages prove that the retention was longer, but not how long it was.
            if has_messages_before(&catalog, expired_ms) { FOREVER_MS } else { own_ms }
        }
    };

    shared.retention.default_ms.store(default_ms, Ordering::Relaxed);
    let current = Some((catalog.retention_version(), catalog.generation(), default_ms));
    let is_news = std::mem::replace(&mut choices.announced, current) != current;
    drop(choices);
    drop(catalog);

    if is_news {
        host.retention_changed();
    }
}

/// Whether this store set the catalog's default retention, and has since been started with another value, with no other
/// master in between. A value that only differs from the catalog's does not count: the file may not have kept a change
/// that was made at run time.
fn has_changed(shared: &Shared, host: &dyn Host, catalog: &Catalog, state: &State) -> bool {
    let configured_ms = shared.retention.configured_ms;
    catalog.default_retention().is_some_and(|recorded| recorded.generation == state.retention_generation)
        && catalog.generation() <= state.generation
        && state.retention_address == host.address()
        && configured_ms == Some(shared.options.load().default_reserved_ms)
        && configured_ms != state.configured_retention_ms
}

/// Whether a topic without its own reserve time has live messages that were stored before a time.
fn has_messages_before(catalog: &Catalog, time_ms: i64) -> bool {
    catalog.queues().any(|(topic, _, queue)| {
        let first_at = match queue.marks.first() {
            Some(mark) if queue.has_all_marks() => mark.log_offset,
            _ => queue.live_from,
        };
        let segment = catalog.segment_at(first_at);
        let stored_by_ms = segment.map_or(queue.last_ms, |segment| segment.last_ms.min(queue.last_ms));
        !queue.offsets.is_empty() && stored_by_ms < time_ms && catalog.reserved_ms(topic).is_none()
    })
}
