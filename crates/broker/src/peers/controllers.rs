//! The broker's link to its controllers.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raptormq_config::{BrokerSettings, host_port};
use raptormq_controller::agent::Agent;
use raptormq_controller::{Controllers as _, Elector as _, Epoch};
use tokio::sync::watch;

pub(crate) struct Controlled {
    pub(crate) agent: Agent,
    /// The current `controllerAddr`.
    pub(crate) addresses: Arc<Mutex<String>>,
    /// The last master that this broker has located as its slave.
    pub(crate) master: watch::Sender<Option<LocatedMaster>>,
    pub(crate) private: Mutex<PrivateAddresses>,
    /// Whether the store has [that mark](crate::metadata::master_state). Heartbeats must not wait for the disk.
    pub(crate) has_rocksdb_master: AtomicBool,
    /// At an incomplete slave: no consumer needs a message before this log offset.
    pub(crate) consumed_below: AtomicI64,
}

/// Where the group's masters have their client port on `brokerIP2`, if that differs from `brokerIP1`.
#[derive(Default)]
pub(crate) struct PrivateAddresses {
    /// Public and private, newest first.
    known: VecDeque<(String, String)>,
    failing_since: Option<Instant>,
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

    /// The broker's id at the controllers, once they have assigned one.
    pub(crate) fn candidate_id(&self) -> Option<i64> {
        self.agent.slave_id()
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

impl PrivateAddresses {
    const COUNT_MAX: usize = 16;

    /// Records a master's addresses from a name server.
    pub(crate) fn learn(&mut self, public: &str, ha_address: &str) {
        let Some((port, (host, _))) = host_port::port(public).zip(host_port::split(ha_address)) else { return };
        self.known.retain(|(known, _)| known != public);
        self.known.truncate(Self::COUNT_MAX - 1);
        let private = format!("{host}:{port}");
        if private != public {
            self.known.push_front((public.to_owned(), private));
        }
    }

    pub(crate) fn address_of(&self, public: &str) -> Option<String> {
        self.known.iter().find(|(known, _)| known == public).map(|(_, private)| private.clone())
    }

    /// Records the outcome of an attempt to reach the master. Returns true once in each `interval` of failures.
    pub(crate) fn has_failed_for(&mut self, has_failed: bool, interval: Duration) -> bool {
        self.failing_since = has_failed.then(|| self.failing_since.unwrap_or_else(Instant::now));
        self.failing_since.take_if(|since| since.elapsed() >= interval).is_some()
    }
}
