//! The broker's link to its controllers.

use std::sync::Arc;

use parking_lot::Mutex;
use raptormq_config::BrokerSettings;
use raptormq_controller::agent::Agent;
use raptormq_controller::{Controllers as _, Elector as _, Epoch};
use tokio::sync::watch;

pub(crate) struct Controlled {
    pub(crate) agent: Agent,
    /// The current `controllerAddr`.
    pub(crate) addresses: Arc<Mutex<String>>,
    /// The last master that this broker has located as its slave.
    pub(crate) master: watch::Sender<Option<LocatedMaster>>,
}

pub(crate) struct LocatedMaster {
    pub(crate) epoch: Epoch,
    pub(crate) address: String,
    pub(crate) is_raptormq: bool,
}

impl Controlled {
    /// Asks the controllers for this broker's role.
    pub(crate) fn refresh(&self) {
        self.agent.refresh();
    }

    pub(crate) fn apply_settings(&self, settings: &BrokerSettings) {
        self.addresses.lock().clone_from(&settings.broker.controller_addr);
        self.refresh();
    }

    /// Whether the broker is in the sync state set, as far as it knows.
    pub(crate) fn is_in_sync(&self) -> bool {
        let id = self.agent.slave_id().and_then(|id| id.try_into().ok());
        id.is_some_and(|id| self.agent.sync_state().borrow().members.contains(&id))
    }

    pub(crate) fn why_no_master(&self) -> String {
        self.agent.problem().unwrap_or_else(|| "no master that the controllers have elected".to_owned())
    }

    pub(crate) fn is_raptormq(&self, address: &str) -> bool {
        self.master.borrow().as_ref().is_some_and(|master| master.is_raptormq && master.address == address)
    }
}
