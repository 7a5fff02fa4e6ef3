//! What operators do with whole stores, on purpose or by mistake.

use std::sync::Arc;

use raptormq_controller::Role;
use raptormq_store::clock::ManualClock;
use raptormq_store::disk::memory::MemoryDisk;

use super::broker::{Broker, append, open_store};
use super::{START_MS, Vendor, World};

pub(super) struct Backup {
    disk: MemoryDisk,
    group_file: Option<Vec<u8>>,
}

impl World {
    pub(crate) fn take_copy(&mut self, machine: usize) {
        let at = &mut self.machines[machine];
        at.backup = Some(Backup { disk: at.disk.after_kill(), group_file: at.hardware.lock().saved.clone() });
    }

    /// Leaves out `brokerIdentity`, as the manual says. A copy of `raptormq.group` is restored, and recognized.
    pub(crate) async fn restore_copy(&mut self, machine: usize) {
        self.wipe(machine).await;
        let at = &mut self.machines[machine];
        let Backup { disk, group_file } = at.backup.take().unwrap();
        at.disk = disk;
        let mut hardware = at.hardware.lock();
        hardware.saved = group_file;
        if hardware.saved.is_some() {
            hardware.set_field("is_copy", true.into());
        }
    }

    /// Replaces a store with that of a single broker or of another group, whose log may be longer.
    pub(crate) async fn give_foreign_store(&mut self, machine: usize) {
        self.wipe(machine).await;
        self.machines[machine].hardware.lock().is_foreign = true;
        let store = open_store(self.machines[machine].disk.clone(), Arc::new(ManualClock::new(START_MS)), false);
        let term = self.random.bool().then(|| {
            store.enable_epochs().unwrap();
            store.begin_epoch(self.random.i32(1..4)).unwrap()
        });
        for id in 1000..self.random.i32(1001..1200) {
            append(&store, &mut store.staging(), id).unwrap();
        }
        if let Some(term) = term {
            store.confirm(&term, store.log_max_offset());
        }
        store.close().unwrap();
    }

    /// Stops a DLedger group, and configures it for controller mode.
    pub(crate) async fn convert_mode(&mut self) {
        for machine in self.all() {
            self.kill(machine).await;
            self.machines[machine].hardware.lock().earlier_majority = self.machines.len() / 2 + 1;
        }
        self.add_controllers(Vendor::RaptorMq(1));
    }

    /// Whether the guarantees cover the loss of this machine's store now.
    pub(crate) fn can_lose_store(&self, machine: usize) -> bool {
        let others = || self.brokers().filter(|(at, _)| *at != machine).map(|(_, broker)| broker);
        let is_intact = |broker: &&Broker| {
            let may_lack_records = broker.store.position().is_filling || broker.store.has_crashed();
            broker.role() != Role::None && !may_lack_records && !broker.hardware.lock().is_foreign
        };
        if self.controllers.is_empty() {
            return others().filter(is_intact).count() == self.machines.len() - 1;
        }
        // A sync state set can shrink to its master at any time, and must then survive a power loss alone.
        let newest = self.roster.lock().sync_state().master_epoch;
        let is_master = |broker: &Broker| broker.store.term().is_some_and(|term| term.epoch == newest);
        self.is_sync_flush && others().any(is_master)
    }
}
