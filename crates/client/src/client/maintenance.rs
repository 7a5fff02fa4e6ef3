//! The client's background task. It refreshes routes and sends heartbeats every 30 s, and after failures.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_config::backoff::Backoff;
use raptormq_protocol::key_placement::KEY_WAIT;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, MissedTickBehavior};

use super::Shared;
use crate::route::{MASTER_ID, Route};

/// The interval between route refreshes and heartbeats (Java: `pollNameServerInterval`, `heartbeatBrokerInterval`).
const INTERVAL: Duration = Duration::from_secs(30);
/// The interval between queries to the address server.
const NAME_SERVERS_INTERVAL: Duration = Duration::from_secs(120);
/// The pause between refreshes of a route whose broker is unreachable.
const REFRESH_BACKOFF: Backoff = Backoff { min: Duration::from_millis(50), max: Duration::from_secs(8) };
/// The longest pause between refreshes of a route while keys wait for a master.
const ELECTION_PAUSE_MAX: Duration = Duration::from_millis(500);

/// Signals that wake the task before its next tick.
#[derive(Default)]
pub(super) struct Wakeups {
    /// The client may be unregistered at some brokers.
    pub(super) register: Notify,
    /// A transactional producer must register with all masters.
    pub(super) find_masters: Notify,
    /// A route has changed, and lacks a master.
    pub(super) master_missing: Notify,
    /// Notified when one of `suspects` is due for a refresh.
    refresh: Notify,
    /// Keyed by topic, so bounded by the topics that the application uses.
    suspects: Mutex<BTreeMap<String, Suspect>>,
}

/// A route that led to an unreachable broker.
struct Suspect {
    is_due: bool,
    refreshed: Instant,
    pause: Duration,
}

impl Wakeups {
    /// Schedules a refresh of a topic's route, unless its backoff has not elapsed.
    pub(super) fn suspect(&self, topic: &str, now: Instant) {
        {
            let mut suspects = self.suspects.lock();
            let pause = match suspects.get(topic) {
                Some(last) if now < last.refreshed + last.pause => return,
                Some(last) if now < last.refreshed + REFRESH_BACKOFF.max * 2 => REFRESH_BACKOFF.after(last.pause),
                _ => REFRESH_BACKOFF.min,
            };
            suspects.insert(topic.to_owned(), Suspect { is_due: true, refreshed: now, pause });
        }
        self.refresh.notify_one();
    }

    fn take_due(&self) -> Vec<String> {
        let mut suspects = self.suspects.lock();
        let mut due = Vec::new();
        for (topic, suspect) in suspects.iter_mut().filter(|(_, suspect)| suspect.is_due) {
            suspect.is_due = false;
            due.push(topic.clone());
        }
        due
    }
}

/// Why the task woke up.
enum Cause {
    Interval,
    Register,
    FindMasters,
}

/// Refreshes routes and sends heartbeats until the client shuts down.
pub(super) async fn run(shared: Weak<Shared>, wakeups: Arc<Wakeups>, closed: watch::Receiver<bool>) {
    // Run both concurrently: a heartbeat to an unresponsive master must not delay the lookup of its successor.
    tokio::select! {
        () = refresh_loop(&shared, &wakeups, closed) => {}
        () = refresh_suspects(&shared, &wakeups) => {}
        () = refresh_masterless(&shared, &wakeups) => {}
    }
}

/// Refreshes each route that lacks a master until it has one. No failure would trigger that: sends succeed at other broker
/// groups, and pulls succeed at slaves.
async fn refresh_masterless(shared: &Weak<Shared>, wakeups: &Wakeups) {
    let mut pause = REFRESH_BACKOFF.min;
    loop {
        if tokio::time::timeout(pause, wakeups.master_missing.notified()).await.is_ok() {
            pause = REFRESH_BACKOFF.min;
            tokio::time::sleep(pause).await;
        }

        let Some(shared) = shared.upgrade() else { return };
        let topics = shared.topics_where(Route::lacks_master);
        if topics.is_empty() {
            pause = INTERVAL;
            continue;
        }
        if shared.refresh_routes(topics).await {
            wakeups.register.notify_one();
        }

        pause = REFRESH_BACKOFF.after(pause);
        if !shared.topics_where(has_recent_outage).is_empty() {
            pause = pause.min(ELECTION_PAUSE_MAX);
        }
    }
}

/// Whether the time for which keys wait is still running, or has only just ended.
fn has_recent_outage(route: &Route) -> bool {
    let mut absences = route.shares.values().filter_map(|share| share.absence);
    absences.any(|absence| absence.since.elapsed() < KEY_WAIT + ELECTION_PAUSE_MAX)
}

async fn refresh_suspects(shared: &Weak<Shared>, wakeups: &Wakeups) {
    loop {
        wakeups.refresh.notified().await;
        let Some(shared) = shared.upgrade() else { return };
        // A broker that has moved or failed also appears in the routes of other topics.
        if shared.refresh_routes(wakeups.take_due()).await {
            wakeups.suspects.lock().clear();
            shared.refresh_routes(shared.routes.topics()).await;
        }
        wakeups.register.notify_one();
    }
}

async fn refresh_loop(shared: &Weak<Shared>, wakeups: &Wakeups, mut closed: watch::Receiver<bool>) {
    let mut ticks = tokio::time::interval_at(Instant::now() + INTERVAL, INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut refreshed = Instant::now();
    loop {
        let cause = tokio::select! {
            _ = ticks.tick() => Cause::Interval,
            () = wakeups.register.notified() => Cause::Register,
            () = wakeups.find_masters.notified() => Cause::FindMasters,
            // Also completes when the sender is dropped.
            _ = closed.changed() => return,
        };
        let Some(shared) = shared.upgrade() else { return };
        match cause {
            Cause::Interval => {
                if refreshed.elapsed() >= NAME_SERVERS_INTERVAL {
                    shared.name_servers.refresh().await;
                    refreshed = Instant::now();
                }
                shared.refresh_routes(shared.routes.topics()).await;
                shared.refresh_masters().await;
                shared.heartbeat().await;
                continue;
            }
            Cause::Register => {}
            Cause::FindMasters => shared.refresh_masters().await,
        }
        shared.heartbeat_to(&shared.unregistered_brokers()).await;
    }
}

impl Shared {
    /// The topics whose cached routes meet a condition.
    fn topics_where(&self, condition: fn(&Route) -> bool) -> Vec<String> {
        let mut topics = self.routes.topics();
        topics.retain(|topic| self.routes.get(topic).is_some_and(|route| condition(&route)));
        topics
    }

    /// Refreshes the routes of these topics and returns whether any changed. Routes that cannot be fetched are kept.
    async fn refresh_routes(&self, topics: Vec<String>) -> bool {
        let mut changed = false;
        for topic in topics {
            match self.name_servers.route_report(&self.remoting, &topic).await {
                Ok(Some(report)) => {
                    let route = self.route_of(&topic, report).await;
                    let before = self.routes.get(&topic);
                    let now = self.store_route(&topic, route);
                    changed |= before.is_none_or(|before| !Arc::ptr_eq(&before, &now));
                }
                Ok(None) => {}
                Err(error) => {
                    tracing::warn!(%error, "cannot refresh routes; using the cached ones");
                    break;
                }
            }
        }
        if changed {
            self.registry.wake_all();
        }
        changed
    }

    /// Refreshes the list of masters, if a transactional producer must register with all of them.
    async fn refresh_masters(&self) {
        let is_wanted = self.all_masters.lock().is_some();
        if !is_wanted {
            return;
        }
        if !self.registry.has_checks() {
            *self.all_masters.lock() = Some(Vec::new());
            return;
        }
        match self.name_servers.cluster(&self.remoting).await {
            Ok(cluster) => {
                let groups = cluster.broker_addr_table.into_values();
                let masters = groups.filter_map(|mut group| group.broker_addrs.remove(&MASTER_ID)).collect();
                *self.all_masters.lock() = Some(masters);
            }
            Err(error) => tracing::warn!(
                %error,
                "cannot list the brokers, so some may not send transaction checks to this client; if this persists, \
                 call topics() on the producer builder"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn route_refreshes_back_off_while_a_broker_is_down() {
        let (wakeups, began) = (Wakeups::default(), Instant::now());
        let is_refreshed = |ms: &u64| {
            wakeups.suspect("T", began + Duration::from_millis(*ms));
            wakeups.take_due() == ["T"]
        };
        let refreshed: Vec<u64> = (0..30_000).chain(100_000..100_100).filter(is_refreshed).collect();
        assert_eq!(refreshed, [0, 50, 150, 350, 750, 1550, 3150, 6350, 12_750, 20_750, 28_750, 100_000, 100_050]);
    }
}
