//! The running brokers and controllers of controller mode, for the invariants of the sync state set.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use raptormq_controller::{Controllers as _, Elector as _, Epoch, MemberId, SyncState};
use raptormq_controller_server::simulation::Node;

use super::broker::Broker;
use super::controllers::Controller;
use super::ledger::Ledger;

/// Each process is listed with the set that it knew at the last check.
#[derive(Default)]
pub(crate) struct Roster {
    brokers: Vec<(Weak<Broker>, SyncState)>,
    controllers: Vec<(Weak<Controller>, SyncState)>,
    /// The newest set that any process has known to be committed.
    newest: SyncState,
    /// Whether a controller has lost its data.
    pub(super) has_forgotten: bool,
    /// The id that each machine's broker had last.
    ids: BTreeMap<usize, MemberId>,
    /// Where the queue of each broker ends that has lost acknowledged messages with its power, until it has them again.
    short_ends: BTreeMap<MemberId, i64>,
    /// The newest epoch at the last power failure.
    failed_epoch: Epoch,
}

impl Roster {
    pub(super) fn add_broker(&mut self, broker: &Arc<Broker>) {
        self.brokers.push((Arc::downgrade(broker), SyncState::default()));
    }

    pub(super) fn add_controller(&mut self, controller: &Arc<Controller>) {
        self.controllers.push((Arc::downgrade(controller), SyncState::default()));
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = Node> {
        self.controllers.iter().filter_map(|(it, _)| it.upgrade()?.node().cloned())
    }

    /// After the controllers have lost their data, a set that only they knew no longer counts.
    pub(super) fn forget(&mut self) {
        (self.newest, self.has_forgotten) = (SyncState::default(), true);
    }

    pub(super) fn note_power_loss(&mut self, machine: usize, queue_end: i64, ledger: &Mutex<Ledger>) {
        if let Some(id) = self.ids.get(&machine).filter(|_| queue_end < ledger.lock().end()) {
            self.short_ends.insert(*id, queue_end);
            self.failed_epoch = self.sync_state().master_epoch;
            self.allow_loss(ledger);
        }
    }

    /// Called regularly for each running broker.
    pub(super) fn review_losses(&mut self, broker: &Broker, ledger: &Mutex<Ledger>) {
        let Some(id) = broker.agent().slave_id().map(|id| id as MemberId) else { return };
        self.ids.insert(broker.machine, id);
        if !self.short_ends.is_empty() {
            self.allow_loss(ledger);
            if broker.store.queue("T", 0).map_or(0, |queue| queue.max_offset()) >= ledger.lock().end() {
                self.short_ends.remove(&id);
            }
        }
    }

    /// Whether the broker is in the set, and has every acknowledged message.
    pub(super) fn is_complete(&mut self, broker: &Broker) -> bool {
        let id = broker.agent().slave_id().unwrap_or(0) as MemberId;
        let is_intact = !broker.store.position().is_filling && !broker.store.has_crashed();
        is_intact && self.sync_state().members.contains(&id)
    }

    /// Messages are lost only if no member of the set has them, and that is not the result of a later election.
    fn allow_loss(&mut self, ledger: &Mutex<Ledger>) {
        let set = self.sync_state().clone();
        let ends: Option<Vec<i64>> = set.members.iter().map(|id| self.short_ends.get(id).copied()).collect();
        if let Some(end) = ends.and_then(|ends| ends.into_iter().max())
            && set.master_epoch == self.failed_epoch
        {
            ledger.lock().lose(end, set.master_epoch);
        }
    }

    /// Returns the newest set, and checks that no process has gone back to an older one.
    pub(crate) fn sync_state(&mut self) -> &SyncState {
        let brokers = self
            .brokers
            .iter_mut()
            .filter_map(|(broker, last)| Some((broker.upgrade()?.agent().sync_state().borrow().clone(), last)));
        let controllers =
            self.controllers.iter_mut().filter_map(|(it, last)| Some((it.upgrade()?.sync_state()?, last)));
        for (state, last) in brokers.chain(controllers) {
            assert!(epochs(&state) >= epochs(last), "an epoch has gone back from {last:?} to {state:?}");
            if epochs(&state) > epochs(&self.newest) {
                self.newest = state.clone();
            }
            *last = state;
        }
        &self.newest
    }

    /// Every member of the set has each acknowledged record, unless it knows that its store has lost some.
    pub(super) fn check_members(&mut self, acknowledged_end: i64) {
        let set = self.sync_state().clone();
        for broker in self.brokers.iter().filter_map(|(broker, _)| broker.upgrade()) {
            let is_member = broker.agent().slave_id().is_some_and(|id| set.members.contains(&(id as u32)));
            let log = broker.store.position();
            assert!(
                !is_member || log.is_filling || broker.store.has_crashed() || log.end >= acknowledged_end,
                "n{} is in {set:?}, but its log ends at {log:?}, before the acknowledged {acknowledged_end}",
                broker.machine
            );
        }
    }
}

fn epochs(state: &SyncState) -> (i32, i32) {
    (state.master_epoch, state.epoch)
}
