//! Queue locks for ordered consumption. A lock expires unless it is renewed in time.
//! Java: `client/rebalance/RebalanceLockManager.java`.
//!
//! With elections, the log records who holds a queue but not when the lock was renewed. A broker that reads the
//! holders counts all locks as just renewed, and reads them once more when it becomes the master. With configured
//! roles, a [`FILE`] has the holders, so that a master honors after its restart what it has granted before.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use parking_lot::Mutex;
use raptormq_protocol::body::MessageQueue;
use raptormq_protocol::collections::DynSort;
use serde::{Deserialize, Serialize};

use crate::base::budget::{Budget, Reservation};
use crate::core::Core;
use crate::metadata::persister::Table;

/// The [`holders`](Locks::holders), as of the last request or copy that has changed them or has begun an interval.
pub(crate) const FILE: Table = Table::Named("queueLocks.json");

/// The memory overhead of a lock, excluding its names.
const LOCK_BYTES: usize = 256;

#[derive(Debug)]
struct Lock {
    client_id: Box<str>,
    /// The last moment at which it is valid.
    until_ms: i64,
    _reservation: Reservation,
}

/// A lock as it is replicated to the other brokers of the group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Holder {
    queue: MessageQueue,
    client_id: Box<str>,
    /// Written as 0 and otherwise ignored. Release 1.0.0 requires the field.
    #[serde(default)]
    renewed_ms: i64,
}

impl Lock {
    fn is_expired(&self, now_ms: i64) -> bool {
        now_ms > self.until_ms
    }
}

/// All locks, by group and queue.
#[derive(Debug)]
pub(crate) struct Locks {
    budget: Budget,
    /// How long a lock lasts without renewal: `rocketmq.broker.rebalance.lockMaxLiveTime`.
    live_ms: i64,
    table: Mutex<HashMap<Box<str>, HashMap<MessageQueue, Lock>>>,
    /// Counts the changes of holders. Incremented while `table` is locked.
    change_count: AtomicU32,
    /// The version at the last [`Locks::save`].
    saved_version: AtomicU64,
}

impl Locks {
    /// Creates an empty table that reserves its memory from `budget`.
    pub(crate) fn new(budget: Budget, live_ms: i64) -> Locks {
        Locks {
            budget,
            live_ms,
            table: Mutex::default(),
            change_count: AtomicU32::new(0),
            saved_version: AtomicU64::new(0),
        }
    }

    /// Acquires or renews the `wanted` queues that are available to the client, as far as the budget allows, and
    /// returns them.
    pub(crate) fn lock(
        &self,
        group: &str,
        client_id: &str,
        wanted: BTreeSet<MessageQueue>,
        now_ms: i64,
    ) -> BTreeSet<MessageQueue> {
        let mut table = self.table.lock();
        let locks = table.entry(group.into()).or_default();
        let until_ms = now_ms.saturating_add(self.live_ms);

        let mut locked = BTreeSet::new();
        for queue in wanted {
            match locks.get_mut(&queue) {
                Some(lock) if *lock.client_id == *client_id => {
                    if lock.is_expired(now_ms) {
                        self.note_change();
                    }
                    lock.until_ms = until_ms;
                }
                Some(lock) if !lock.is_expired(now_ms) => continue,
                _ => {
                    let Some(lock) = self.new_lock(group, client_id, &queue, until_ms) else { continue };
                    locks.insert(queue.clone(), lock);
                    self.note_change();
                }
            }
            locked.insert(queue);
        }

        if locks.is_empty() {
            table.remove(group);
        }
        locked
    }

    /// Creates a lock, if the budget allows.
    fn new_lock(&self, group: &str, client_id: &str, queue: &MessageQueue, until_ms: i64) -> Option<Lock> {
        let names = group.len() + client_id.len() + queue.topic.len() + queue.broker_name.len();
        let reservation = self.budget.take(LOCK_BYTES + names).ok()?;
        Some(Lock { client_id: client_id.into(), until_ms, _reservation: reservation })
    }

    /// The longest time for which a master acknowledges renewals without a quorum confirming a record.
    fn interval_ms(&self) -> i64 {
        (self.live_ms / 6).max(1)
    }

    fn note_change(&self) {
        self.change_count.fetch_add(1, Ordering::Release);
    }

    /// Changes whenever the [`holders`](Locks::holders) do, except that an expiry only shows in the next interval.
    pub(crate) fn version(&self, now_ms: i64) -> u64 {
        let interval = (now_ms / self.interval_ms()).cast_unsigned();
        (interval << u32::BITS) | u64::from(self.change_count.load(Ordering::Acquire))
    }

    /// Has the [`FILE`] written if the [version](Locks::version) has changed. With elections, the log has the locks instead.
    ///
    /// No response waits for the file, because a consumer gives up after a second, and then leaves the queue alone for 20 s.
    pub(crate) fn save(&self, core: &Core) {
        if core.role.is_elected() {
            return;
        }

        let version = self.version(core.now_ms());
        if self.saved_version.swap(version, Ordering::AcqRel) != version {
            core.persister.changed(FILE);
        }
    }

    /// The valid locks by group, sorted by queue, as they are written to the log.
    ///
    /// If there are any, an empty row is named after the current [interval](Locks::interval_ms). Renewals wait until a
    /// quorum has that small change, so a master that was replaced without noticing cannot go on renewing.
    pub(crate) fn holders(&self, now_ms: i64) -> BTreeMap<String, Vec<Holder>> {
        let mut all: BTreeMap<String, Vec<Holder>> = BTreeMap::new();
        let groups: Vec<Box<str>> = self.table.lock().keys().cloned().collect();
        for group in groups {
            // The table is locked for one group at a time, because I/O threads wait for it.
            let table = self.table.lock();
            let Some(locks) = table.get(&group) else { continue };
            let valid = locks.iter().filter(|(_, lock)| !lock.is_expired(now_ms));
            let holders = valid.map(|(queue, lock)| Holder {
                queue: queue.clone(),
                client_id: lock.client_id.clone(),
                renewed_ms: 0,
            });
            all.insert(group.to_string(), holders.collect());
        }

        all.retain(|_, holders| !holders.is_empty());
        for holders in all.values_mut() {
            holders.dyn_sort_by(|one, other| one.queue.cmp(&other.queue));
        }

        if !all.is_empty() {
            all.entry(format!("@{}", now_ms / self.interval_ms())).or_default();
        }
        all
    }

    /// The [`holders`](Locks::holders) for the [`FILE`]. Any name can be locked, but an invalid one is never stored.
    pub(crate) fn saved_holders(&self, core: &Core) -> BTreeMap<String, Vec<Holder>> {
        let mut all = self.holders(core.now_ms());
        all.retain(|group, holders| holders.is_empty() || core.groups.check_name(group).is_ok());
        for holders in all.values_mut() {
            holders.retain(|holder| core.groups.check_topic_name(&holder.queue.topic).is_ok());
        }
        all
    }

    /// Replaces the locks with another broker's [`holders`](Locks::holders). Clocks differ, so each lock's lifetime
    /// starts now, plus the interval in which that broker may still renew it.
    pub(crate) fn replace(&self, all: BTreeMap<String, Vec<Holder>>, now_ms: i64) {
        let mut table = self.table.lock();
        let mut before = std::mem::take(&mut *table);
        self.note_change();
        let until_ms = now_ms.saturating_add(self.live_ms).saturating_add(self.interval_ms());

        for (group, mut holders) in all {
            if holders.is_empty() {
                continue;
            }
            // Records from earlier releases list each lock twice.
            holders.dedup();

            let mut old_locks = before.remove(&*group).unwrap_or_default();
            let mut locks = HashMap::new();
            for Holder { queue, client_id, .. } in holders {
                // A known lock keeps its reservation, which a full budget might not grant again.
                let known = old_locks.remove(&queue).filter(|lock| lock.client_id == client_id);
                if let Some(lock) = known.or_else(|| self.new_lock(&group, &client_id, &queue, until_ms)) {
                    locks.insert(queue, Lock { until_ms, ..lock });
                }
            }
            table.insert(group.as_str().into(), locks);
        }
    }

    /// Adopts the [`holders`](Locks::holders) that this broker has saved. Each lock counts as renewed at the end of the
    /// interval in which they were saved, so that none outlasts a long downtime.
    pub(crate) fn restore(&self, saved: BTreeMap<String, Vec<Holder>>, now_ms: i64) {
        let mut empty_rows = saved.iter().filter(|(_, holders)| holders.is_empty());
        let interval = empty_rows.find_map(|(name, _)| name.strip_prefix('@')?.parse::<i64>().ok());
        let Some(interval) = interval else { return };

        let saved_ms = interval.saturating_mul(self.interval_ms());
        self.replace(saved, saved_ms.min(now_ms));
    }

    /// Releases those of `queues` that the client holds.
    pub(crate) fn unlock(&self, group: &str, client_id: &str, queues: &BTreeSet<MessageQueue>) {
        let mut table = self.table.lock();
        let Some(locks) = table.get_mut(group) else { return };
        for queue in queues {
            if locks.get(queue).is_some_and(|lock| *lock.client_id == *client_id) {
                locks.remove(queue);
                self.note_change();
            }
        }
    }

    /// Whether any member of the group holds a lock, which means that it consumes in order.
    pub(crate) fn has_any(&self, group: &str, now_ms: i64) -> bool {
        self.table.lock().get(group).is_some_and(|locks| locks.values().any(|lock| !lock.is_expired(now_ms)))
    }

    /// Whether a member of the group holds the lock on a queue.
    pub(crate) fn is_locked(&self, group: &str, queue: &MessageQueue, now_ms: i64) -> bool {
        let table = self.table.lock();
        let lock = table.get(group).and_then(|locks| locks.get(queue));
        lock.is_some_and(|lock| !lock.is_expired(now_ms))
    }

    /// Removes expired locks.
    pub(crate) fn sweep(&self, now_ms: i64) {
        self.table.lock().retain(|_, locks| {
            locks.retain(|_, lock| !lock.is_expired(now_ms));
            !locks.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCK_TTL_MS: i64 = 60_000;

    fn queues(ids: &[i32]) -> BTreeSet<MessageQueue> {
        ids.iter().map(|id| MessageQueue { topic: "T".into(), broker_name: "b".into(), queue_id: *id }).collect()
    }

    #[test]
    fn a_queue_has_one_owner_until_it_is_unlocked() {
        let locks = Locks::new(Budget::new(1 << 20), LOCK_TTL_MS);
        assert_eq!(locks.lock("g", "one", queues(&[0, 1]), 0), queues(&[0, 1]));
        assert_eq!(locks.lock("g", "two", queues(&[1, 2]), 1), queues(&[2]));
        assert_eq!(locks.lock("other", "two", queues(&[1]), 1), queues(&[1]));
        locks.unlock("g", "two", &queues(&[0]));
        assert!(locks.has_any("g", 2) && !locks.has_any("nobody", 2));
        assert_eq!(locks.lock("g", "two", queues(&[0]), 2), queues(&[]));
        locks.unlock("g", "one", &queues(&[0]));
        assert_eq!(locks.lock("g", "two", queues(&[0]), 3), queues(&[0]));
    }

    #[test]
    fn the_budget_limits_the_number_of_locks() {
        let locks = Locks::new(Budget::new(3 * (LOCK_BYTES as u64 + 10)), LOCK_TTL_MS);
        let all: Vec<i32> = (0..10).collect();
        assert_eq!(locks.lock("g", "one", queues(&all), 0), queues(&[0, 1, 2]));
        assert_eq!(locks.lock("h", "two", queues(&all), 0), queues(&[]));
        assert_eq!(locks.lock("g", "one", queues(&all), 1), queues(&[0, 1, 2]), "those that it has are renewed");
        assert_eq!(locks.table.lock().len(), 1);
        locks.unlock("g", "one", &queues(&[1]));
        assert_eq!(locks.lock("h", "two", queues(&all), 2), queues(&[0]));
    }

    #[test]
    fn a_lock_that_is_not_renewed_for_a_minute_is_free() {
        let locks = Locks::new(Budget::new(1 << 20), LOCK_TTL_MS);
        locks.lock("g", "one", queues(&[0, 1]), 0);
        locks.lock("g", "one", queues(&[1]), 30_000);
        assert_eq!(locks.lock("g", "two", queues(&[0, 1]), LOCK_TTL_MS), queues(&[]));
        assert_eq!(locks.lock("g", "two", queues(&[0, 1]), LOCK_TTL_MS + 1), queues(&[0]));
        locks.sweep(LOCK_TTL_MS + 30_001);
        assert!(locks.has_any("g", LOCK_TTL_MS + 30_001));
        locks.sweep(2 * LOCK_TTL_MS + 30_002);
        assert!(!locks.has_any("g", 2 * LOCK_TTL_MS + 30_002));
    }

    #[test]
    fn a_copied_lock_lasts_from_the_last_copy_by_the_own_clock() {
        let [master, slave] = [(); 2].map(|()| Locks::new(Budget::new(LOCK_BYTES as u64 + 10), 120));
        master.lock("g", "a", queues(&[0]), 0);
        for copied_ms in [5_000, 5_200, -5_000] {
            slave.replace(master.holders(0), copied_ms);
            assert_eq!([140, 141].map(|later_ms| slave.has_any("g", copied_ms + later_ms)), [true, false]);
        }
        slave.replace(master.holders(121), -5_000);
        assert!(!slave.has_any("g", -5_000));
    }

    #[test]
    fn the_version_changes_with_the_holders_and_the_interval() {
        let locks = Locks::new(Budget::new(1 << 20), LOCK_TTL_MS);
        let is_change = |client_id, now_ms| {
            let before = locks.version(now_ms);
            locks.lock("g", client_id, queues(&[0]), now_ms);
            locks.version(now_ms) != before
        };
        assert!(is_change("a", 0));
        assert!(!is_change("a", 1), "a renewal");
        assert!(!is_change("b", 2), "a rejection");
        assert!(is_change("a", LOCK_TTL_MS + 2), "the renewal of an expired lock");
        let before = locks.version(0);
        assert_eq!(locks.version(9_999), before);
        assert_ne!(locks.version(10_000), before);
        locks.unlock("g", "a", &queues(&[0]));
        assert_ne!(locks.version(0), before);
    }

    #[test]
    fn renewals_change_only_the_name_of_an_empty_row() {
        let locks = Locks::new(Budget::new(1 << 20), LOCK_TTL_MS);
        let holder = r#"{"queue":{"brokerName":"b","queueId":0,"topic":"T"},"clientId":"a","renewedMs":0}"#;
        for (now_ms, interval) in [(0, 0), (9_999, 0), (10_000, 1), (65_000, 6), (3_000, 0)] {
            locks.lock("g", "a", queues(&[0]), now_ms);
            let expected = format!(r#"{{"@{interval}":[],"g":[{holder}]}}"#);
            assert_eq!(serde_json::to_string(&locks.holders(now_ms)).unwrap(), expected);
        }
        assert!(locks.holders(3_001 + LOCK_TTL_MS).is_empty());
    }
}
