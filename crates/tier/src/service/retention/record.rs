//! Writes the retention that applies to the catalog. Each shortening gets a hold, which ends after the reclaim delay.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use raptormq_config::{Origin, TERMINAL};
use smol_str::SmolStr;

use super::Shortening;
use super::shortening::{Length, Scope};
use crate::Result;
use crate::catalog::{Catalog, Change, DEFAULT_SCOPE, DefaultRetention, FOREVER_MS, Hold};
use crate::segment::Built;
use crate::service::Host;
use crate::service::shared::Shared;
use crate::service::worker::Session;

/// A master's task of keeping the catalog's retention current.
#[derive(Default)]
pub(in crate::service) struct Recorder {
    /// The versions of the topics, the catalog and the settings when there was last nothing to record.
    checked: Option<(u64, u64, (u64, i64))>,
    /// Each hold that this master has seen, with when it first did.
    held_since: BTreeMap<(SmolStr, i64), Instant>,
    /// The settings that do not apply and were reported, by scope.
    reported: BTreeMap<SmolStr, Option<i64>>,
}

/// One entry of the catalog.
#[derive(Default)]
struct Plan {
    changes: Vec<Change>,
    /// The scopes whose retention changes, with the new one.
    changed: Vec<(SmolStr, i64)>,
}

impl Recorder {
    /// After it has succeeded, the catalog's retention may be enforced.
    pub(in crate::service) fn step(&mut self, session: &mut Session) -> Result<()> {
        let shared = &*session.shared.clone();
        let host = &*session.host.clone();
        super::update(shared, host);

        let versions = (host.topics_version(), shared.catalog.read().version(), shared.retention.version());
        if self.checked != Some(versions) {
            self.record(session)?;
            self.checked = Some(versions);
        }

        let changes = self.review_holds(shared, host);
        if !changes.is_empty() {
            session.commit(changes)?;
        }
        Ok(())
    }

    fn record(&mut self, session: &mut Session) -> Result<()> {
        let shared = &*session.shared.clone();
        let host = &*session.host.clone();
        let default = wanted_default(shared, host);
        let Plan { changes, changed } = plan(shared, host, default);
        if !changes.is_empty() {
            session.commit(changes)?;
        }

        // If this is lost, a changed setting needs a request to apply.
        let _ = shared.local.update(|state| {
            if let Some(default) = default
                && default.generation == state.generation
            {
                state.retention_generation = default.generation;
                state.retention_address = host.address();
            }
            shared.retention.settle_configured(state);
        });

        for (scope, reserved_ms) in changed {
            match Shortening::of(shared, host, &scope) {
                Some(shortening) => tracing::warn!("{shortening}"),
                None => tracing::info!("the retention of {} is now {}", Scope(&scope), Length(reserved_ms)),
            }
        }
        self.report_overruled(shared, host);
        Ok(())
    }

    /// Removes the holds that have ended by the bucket's clock and by one of this broker's. A master with a shorter
    /// reclaim delay than theirs ends them sooner only if an operator has set that delay in this term.
    fn review_holds(&mut self, shared: &Shared, host: &dyn Host) -> Vec<Change> {
        let Some(bucket_ms) = shared.clock.reached_ms() else { return Vec::new() };
        if host.retention_origin() == Origin::Invalid {
            return Vec::new();
        }

        let term = shared.local.term();
        let own_ms = shared.options.load().reclaim_delay_ms;
        let is_chosen = term.is_some() && shared.retention.choices.lock().delay == term;

        let seen = std::mem::take(&mut self.held_since);
        let mut changes = Vec::new();
        for (scope, hold) in shared.catalog.read().holds() {
            let key = (SmolStr::from(scope), hold.since_ms);
            let seen_at = seen.get(&key).copied().unwrap_or_else(Instant::now);
            self.held_since.insert(key, seen_at);

            let delay_ms = if is_chosen { own_ms } else { own_ms.max(hold.delay_ms) };
            let broker_ms = host.now_ms().max(hold.since_ms.saturating_add(seen_at.elapsed().as_millis() as i64));
            if bucket_ms.min(broker_ms) >= hold.since_ms.saturating_add(delay_ms) {
                tracing::info!(
                    "the reclaim delay has passed, so the expired messages of {} leave the bucket",
                    Scope(scope)
                );
                changes.extend(Hold::changes(scope, None));
            } else if delay_ms != hold.delay_ms {
                changes.extend(Hold::changes(scope, Some(Hold { delay_ms, ..hold })));
            }
        }
        changes
    }

    /// Warns once of each setting that is shorter than the retention that applies.
    fn report_overruled(&mut self, shared: &Shared, host: &dyn Host) {
        let default_ms = shared.retention.default_ms();
        let own_ms = shared.options.load().default_reserved_ms;
        let mut is_new = |scope: &str, own| self.reported.insert(scope.into(), own) != Some(own);
        if own_ms < default_ms && host.retention_origin() != Origin::Invalid && is_new(DEFAULT_SCOPE, Some(own_ms)) {
            tracing::warn!(
                target: TERMINAL,
                "the retention in {} is {}, although tieredStoreFileReservedTime is {} at this broker; to shorten it, \
                 set that key with `mqadmin updateBrokerConfig` at the master",
                shared.bucket.url(),
                Length(default_ms),
                Length(own_ms),
            );
        }

        let catalog = shared.catalog.read();
        for topic in catalog.topics_with_messages() {
            let Some(own) = super::own_reserved_ms(host, topic) else { continue };
            let applied = shared.retention.reserved_ms(host, &catalog, topic);
            if own != applied && is_new(topic, own) {
                tracing::warn!(
                    "the retention of topic {topic} is {}, as the bucket has recorded, although it is {} by this \
                     broker's copy of the topic; set reserve.time again with `mqadmin updateTopic`",
                    Length(applied.unwrap_or(default_ms)),
                    Length(own.unwrap_or(default_ms)),
                );
            }
        }
    }
}

/// The reserve times of the topics that get their first messages with this segment. They belong into the same entry,
/// because from then on the catalog decides. If messages have expired already, the reserve time counts as a shortening.
pub(in crate::service) fn first_reserve_times(shared: &Shared, host: &dyn Host, built: &Built) -> Vec<Change> {
    let catalog = shared.catalog.read();
    let mut changes = Vec::new();
    let topics = built.runs.chunk_by(|one, other| one.topic == other.topic).map(|runs| &runs[0].topic);
    for topic in topics.filter(|topic| !catalog.has_messages(topic)) {
        let wanted = shared.retention.reserved_ms(host, &catalog, topic);
        if wanted == catalog.reserved_ms(topic) {
            continue;
        }
        changes.push(Change::Reserve(topic.clone(), wanted));

        let kept_ms = catalog.kept_ms(topic);
        let age_ms = host.now_ms().saturating_sub(built.segment.first_ms);
        if let Some(reserved_ms) = wanted
            && reserved_ms < kept_ms.min(age_ms)
        {
            tracing::warn!(
                "the first upload of topic {topic} may have messages that are older than its reserve.time of {}; they \
                 are not readable, and will be removed from the bucket after tieredStoreReclaimDelay unless it is raised",
                Length(reserved_ms),
            );
            changes.extend(Hold::changes(topic, Some(new_hold(shared, host, kept_ms))));
        }
    }
    changes
}

/// The default retention that the catalog should have. An invalid setting changes nothing.
fn wanted_default(shared: &Shared, host: &dyn Host) -> Option<DefaultRetention> {
    let term = shared.local.term();
    let is_chosen = term.is_some() && shared.retention.choices.lock().default == term;
    let catalog = shared.catalog.read();
    let reserved_ms = shared.retention.default_ms();
    let recorded = catalog.default_retention();
    if host.retention_origin() == Origin::Invalid {
        return recorded;
    }

    match recorded {
        Some(recorded) if recorded.reserved_ms == reserved_ms && !is_chosen => Some(recorded),
        _ => Some(DefaultRetention { reserved_ms, generation: catalog.generation() }),
    }
}

fn plan(shared: &Shared, host: &dyn Host, default: Option<DefaultRetention>) -> Plan {
    let catalog = shared.catalog.read();
    let mut plan = Plan::default();
    let hold = |scope: &str| new_hold(shared, host, catalog.kept_ms(scope));
    let default_ms = default.map_or(FOREVER_MS, |default| default.reserved_ms);

    if let Some(default) = default
        && Some(default) != catalog.default_retention()
    {
        plan.changes.extend(default.changes());
        if default_ms != catalog.default_reserved_ms() {
            // A new catalog has nothing to hold.
            let is_used = catalog.default_retention().is_some() || !catalog.segments().is_empty();
            plan.change(&catalog, DEFAULT_SCOPE, default_ms, is_used.then(|| hold(DEFAULT_SCOPE)));
        }
    }

    let topics: BTreeSet<_> = catalog.topics_with_messages().collect();
    for &topic in &topics {
        let wanted = shared.retention.reserved_ms(host, &catalog, topic);
        if wanted != catalog.reserved_ms(topic) {
            plan.changes.push(Change::Reserve(topic.clone(), wanted));
            plan.change(&catalog, topic, wanted.unwrap_or(default_ms), Some(hold(topic)));
        }
    }

    let unused = catalog.reserved().filter(|(topic, _)| !topics.contains(topic));
    plan.changes.extend(unused.map(|(topic, _)| Change::Reserve(topic.clone(), None)));
    plan
}

fn new_hold(shared: &Shared, host: &dyn Host, reserved_ms: i64) -> Hold {
    // In place of an invalid delay, the corrected one will count.
    let is_valid = host.retention_origin() != Origin::Invalid;
    let delay_ms = if is_valid { shared.options.load().reclaim_delay_ms } else { 0 };
    Hold { reserved_ms, since_ms: shared.clock.latest_ms(host), delay_ms }
}

impl Plan {
    /// Notes a new retention, and holds the previous one if that was longer.
    fn change(&mut self, catalog: &Catalog, scope: &str, reserved_ms: i64, previous: Option<Hold>) {
        let hold = previous.filter(|previous| previous.reserved_ms > reserved_ms);
        if hold != catalog.hold(scope) {
            self.changes.extend(Hold::changes(scope, hold));
        }
        self.changed.push((scope.into(), reserved_ms));
    }
}
