//! The master address of each broker, and whether it has failed recently.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_protocol::collections::CollectTree;
use raptormq_protocol::key_placement::KEY_WAIT;
use raptormq_protocol::route::{BrokerData, ClusterInfo};
use tokio::sync::watch;
use tokio::time::Instant;

use super::cache::SHORT_REFRESH;
use super::{BrokerError, LocalBroker};

/// How long an outage is hidden from clients: calls are suspended, and routes keep the last master.
pub(super) const OUTAGE_MAX: Duration = KEY_WAIT;
/// How long other brokers are preferred after a failure.
const AVOID_TIME: Duration = Duration::from_secs(10);

/// Has an entry for each broker name that a name server has ever reported. The last master is retained, so a name
/// server that has just started with an empty table does not stop acks, until another broker has its address.
pub(super) struct Masters {
    table: Mutex<BTreeMap<String, Master>>,
    /// Whether any master may be degraded or failing. Written only under the lock of `table`.
    has_failures: AtomicBool,
    changed: watch::Sender<()>,
}

/// How suitable a broker is for a message that may go to any, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SendHealth {
    Healthy,
    /// It serves consumers, but has recently failed to flush or replicate a send.
    Degraded,
    Failing,
}

#[derive(Default)]
struct Master {
    address: Option<Arc<str>>,
    failed_at: Option<Instant>,
    /// When it last could not flush or replicate a send.
    degraded_at: Option<Instant>,
    /// When a call timed out, if no probe has had a response since.
    silent_since: Option<Instant>,
    /// When calls first and last found no working master.
    outage: Option<(Instant, Instant)>,
    /// Since when the name servers have listed no master.
    vacant_since: Option<Instant>,
    /// When the name servers listed a master again.
    returned_at: Option<Instant>,
}

impl Masters {
    pub(super) fn new(local: Option<&LocalBroker>) -> Masters {
        let table = local.iter().map(|local| (local.name.clone(), Master::at(&local.address))).collect_tree();
        Masters { table: Mutex::new(table), has_failures: false.into(), changed: watch::Sender::new(()) }
    }

    /// Applies a name server's information about some brokers.
    pub(super) fn learn<'a>(&self, brokers: impl IntoIterator<Item = &'a BrokerData>) {
        let (mut table, mut has_changed) = (self.table.lock(), false);
        for broker in brokers {
            let master = table.entry(broker.broker_name.clone()).or_default();
            let Some(address) = serving_address(broker) else {
                master.vacant_since.get_or_insert_with(Instant::now);
                continue;
            };
            let returned_at = master.vacant_since.take().map(|_| Instant::now()).or(master.returned_at);
            if master.address.as_deref() != Some(address) {
                tracing::info!(broker = broker.broker_name, address, "using a new master address");
                (*master, has_changed) = (Master::at(address), true);
            }
            master.returned_at = returned_at;
        }
        drop(table);
        if has_changed {
            self.changed.send_replace(());
        }
    }

    /// Applies a name server's list of all brokers.
    pub(super) fn learn_all(&self, cluster: &ClusterInfo) {
        self.learn(cluster.broker_addr_table.values());
        let mut table = self.table.lock();
        for (name, master) in table.iter_mut() {
            if !cluster.broker_addr_table.contains_key(name) {
                master.vacant_since.get_or_insert_with(Instant::now);
            }
            if master.vacant_since.is_some() {
                // Containers exchange addresses. The other broker would apply this one's offsets to its own queues.
                let others = cluster.broker_addr_table.iter().filter(|(other, _)| *other != name);
                let mut taken = others.flat_map(|(_, other)| other.broker_addrs.values());
                master.address.take_if(|address| taken.any(|other| **other == **address));
            }
        }
        let has_failures = table.values().any(|master| master.send_health() != SendHealth::Healthy);
        self.has_failures.store(has_failures, Ordering::Relaxed);
    }

    pub(super) fn address(&self, broker: &str) -> Result<Arc<str>, BrokerError> {
        let table = self.table.lock();
        let master = table.get(broker).ok_or_else(|| BrokerError::UnknownBroker(broker.to_owned()))?;
        master.address.clone().ok_or_else(|| BrokerError::NoMaster(broker.to_owned()))
    }

    /// The names and addresses of all masters.
    pub(super) fn all(&self) -> Vec<(String, Arc<str>)> {
        self.select(|_| true)
    }

    /// The names and addresses of the registered masters that have timed out.
    pub(super) fn silent(&self) -> Vec<(String, Arc<str>)> {
        self.select(|master| master.silent_since.is_some() && master.vacant_since.is_none())
    }

    /// The names for which the name servers list no master, unless that has been so for `limit`.
    pub(super) fn vacant(&self, limit: Duration) -> Vec<String> {
        let is_vacant = |master: &Master| master.vacant_since.is_some_and(|since| since.elapsed() < limit);
        self.table.lock().iter().filter(|(_, master)| is_vacant(master)).map(|(name, _)| name.clone()).collect()
    }

    /// Signals each change of an address.
    pub(super) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Waits until the master of `broker` has a different address, and returns it.
    pub(super) async fn successor(&self, broker: &str, address: &str) -> Arc<str> {
        let mut changes = self.changes();
        loop {
            match self.address(broker) {
                Ok(new) if *new != *address => return new,
                _ => changes.changed().await.expect("the sender is a field of self"),
            }
        }
    }

    /// Whether the name servers list this address as the master.
    pub(super) fn is_registered(&self, broker: &str, address: &str) -> bool {
        self.with(broker, address, |master| master.vacant_since.is_none()).unwrap_or(false)
    }

    /// How long the name servers have listed no master. Zero just after the master has returned, since a route may
    /// predate that.
    pub(super) fn absence(&self, broker: &str) -> Option<Duration> {
        let table = self.table.lock();
        let master = table.get(broker)?;
        let has_just_returned = master.returned_at.is_some_and(|at| at.elapsed() < SHORT_REFRESH);
        master.vacant_since.map(|since| since.elapsed()).or(has_just_returned.then_some(Duration::ZERO))
    }

    pub(super) fn record_failure(&self, broker: &str, address: &str, is_silent: bool) {
        self.with(broker, address, |master| {
            master.failed_at = Some(Instant::now());
            master.silent_since = master.silent_since.or(is_silent.then(Instant::now));
            self.has_failures.store(true, Ordering::Relaxed);
        });
    }

    pub(super) fn record_degraded(&self, broker: &str) {
        if let Some(master) = self.table.lock().get_mut(broker) {
            master.degraded_at = Some(Instant::now());
            self.has_failures.store(true, Ordering::Relaxed);
        }
    }

    pub(super) fn send_health(&self, broker: &str) -> SendHealth {
        match self.has_failures.load(Ordering::Relaxed) {
            true => self.table.lock().get(broker).map_or(SendHealth::Healthy, Master::send_health),
            false => SendHealth::Healthy,
        }
    }

    /// Records that a call found no working master. Returns whether the outage is recent enough to suspend the call.
    pub(super) fn record_outage(&self, broker: &str, address: &str) -> bool {
        let now = Instant::now();
        let note = |master: &mut Master| {
            let since = master.outage.filter(|(_, last)| now - *last < OUTAGE_MAX).map_or(now, |(since, _)| since);
            master.outage = Some((since, now));
            now - since < OUTAGE_MAX
        };
        self.with(broker, address, note).unwrap_or(true)
    }

    pub(super) fn record_recovery(&self, broker: &str) {
        if let Some(master) = self.table.lock().get_mut(broker) {
            (master.outage, master.silent_since) = (None, None);
        }
    }

    pub(super) fn is_failing(&self, broker: &str) -> bool {
        self.has_failures.load(Ordering::Relaxed) && self.table.lock().get(broker).is_some_and(Master::is_failing)
    }

    /// Whether the master has responded to neither calls nor probes for [`OUTAGE_MAX`].
    pub(super) fn is_hung(&self, broker: &str) -> bool {
        let is_hung = |master: &Master| master.silent_since.is_some_and(|since| since.elapsed() >= OUTAGE_MAX);
        self.has_failures.load(Ordering::Relaxed) && self.table.lock().get(broker).is_some_and(is_hung)
    }

    /// Whether calls have found no working master for [`OUTAGE_MAX`].
    pub(super) fn is_down(&self, broker: &str) -> bool {
        let outage = self.table.lock().get(broker).and_then(|master| master.outage);
        outage.is_some_and(|(since, last)| last - since >= OUTAGE_MAX)
    }

    /// Calls `visit` on the master of `broker` if it still has this address.
    fn with<T>(&self, broker: &str, address: &str, visit: impl FnOnce(&mut Master) -> T) -> Option<T> {
        self.table.lock().get_mut(broker).filter(|master| master.address.as_deref() == Some(address)).map(visit)
    }

    fn select(&self, predicate: impl Fn(&Master) -> bool) -> Vec<(String, Arc<str>)> {
        let table = self.table.lock();
        let selected = table.iter().filter(|(_, master)| predicate(master));
        selected.filter_map(|(name, master)| Some((name.clone(), master.address.clone()?))).collect()
    }
}

impl Master {
    fn at(address: &str) -> Master {
        Master { address: Some(address.into()), ..Master::default() }
    }

    fn send_health(&self) -> SendHealth {
        match self.degraded_at {
            _ if self.is_failing() => SendHealth::Failing,
            Some(at) if at.elapsed() < AVOID_TIME => SendHealth::Degraded,
            _ => SendHealth::Healthy,
        }
    }

    fn is_failing(&self) -> bool {
        self.silent_since.is_some() || self.failed_at.is_some_and(|at| at.elapsed() < AVOID_TIME)
    }
}

/// The address with broker id 0.
pub(crate) fn master_of(broker: &BrokerData) -> Option<&str> {
    broker.broker_addrs.get(&0).map(String::as_str)
}

/// The master, or the slave that acts for an absent one. Routes list an acting slave with id 0, but the list of all
/// brokers does not.
pub(crate) fn serving_address(broker: &BrokerData) -> Option<&str> {
    let acting = || broker.broker_addrs.values().next().filter(|_| broker.enable_acting_master).map(String::as_str);
    master_of(broker).or_else(acting)
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn calls_are_suspended_only_at_the_start_of_an_outage() {
        let masters = Masters::new(None);
        masters.learn([&BrokerData {
            broker_name: "b".into(),
            broker_addrs: [(0, "x".into())].into(),
            ..Default::default()
        }]);
        for (seconds, is_suspended) in [(0, true), (9, true), (2, false), (9, false), (10, true)] {
            sleep(Duration::from_secs(seconds)).await;
            assert_eq!(masters.record_outage("b", "x"), is_suspended, "after {seconds} s more");
        }
    }
}
