//! The running brokers and controllers of controller mode, for the invariants of the sync state set.

use std::sync::{Arc, Weak};

use raptormq_controller::{Controllers as _, Elector as _, SyncState};

use super::broker::Broker;
use super::controllers::Controller;

/// Each process is listed with the set that it knew at the last check.
#[derive(Default)]
pub(crate) struct Roster {
    brokers: Vec<(Weak<Broker>, SyncState)>,
    controllers: Vec<(Weak<Controller>, SyncState)>,
    /// The newest set that any process has known to be committed.
    newest: SyncState,
}

impl Roster {
    pub(super) fn add_broker(&mut self, broker: &Arc<Broker>) {
        self.brokers.push((Arc::downgrade(broker), SyncState::default()));
    }

    pub(super) fn add_controller(&mut self, controller: &Arc<Controller>) {
        self.controllers.push((Arc::downgrade(controller), SyncState::default()));
    }

    /// After the controllers have lost their data, a set that only they knew no longer counts.
    pub(super) fn forget(&mut self) {
        self.newest = SyncState::default();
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
                !is_member || log.is_filling || log.end >= acknowledged_end,
                "n{} is in {set:?}, but its log ends at {log:?}, before the acknowledged {acknowledged_end}",
                broker.machine
            );
        }
    }
}

fn epochs(state: &SyncState) -> (i32, i32) {
    (state.master_epoch, state.epoch)
}
