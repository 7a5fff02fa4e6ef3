//! Whether the broker is the master. The role changes at run time, by an election or through `brokerRole`.
//!
//! Each period as master is a [term](super::term). The cluster layer carries out the transitions.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raptormq_config::{BrokerRole, BrokerSettings};
use tokio::sync::Notify;

use super::members::MASTER_ID;
use super::term::{MasterTerm, TermSlot};
use super::{Core, replicas};

/// How long a settings change waits for the new role.
const CHANGE_WAIT_MAX: Duration = Duration::from_secs(3);

/// The current role.
pub(crate) struct Role {
    /// DLedger or controller mode: the role comes from elections, not from `brokerRole`.
    is_elected: bool,
    sends_await_quorum: bool,
    is_slave: AtomicBool,
    /// The broker is the master, reaches a quorum if it needs one, and is not handing over its role.
    is_writable: AtomicBool,
    /// Sends may have to wait for slaves.
    is_sync: AtomicBool,
    broker_id: AtomicI64,
    changed_at: Mutex<Instant>,
    /// Empty at a slave, even if it acts as master.
    pub(crate) master: TermSlot<MasterTerm>,
    /// Set when the settings name another role. The sender is dropped once the broker has that role.
    configured: Mutex<Option<mpsc::Sender<()>>>,
    is_configured: Notify,
}

impl Role {
    pub(crate) fn new(settings: &BrokerSettings) -> Role {
        let is_slave = settings.store.broker_role == BrokerRole::Slave || settings.elects_master();
        Role {
            is_elected: settings.elects_master(),
            sends_await_quorum: replicas::sends_await_quorum(settings),
            is_slave: is_slave.into(),
            is_writable: false.into(),
            is_sync: is_sync(settings).into(),
            broker_id: settings.broker.broker_id.into(),
            changed_at: Mutex::new(Instant::now()),
            master: TermSlot::default(),
            configured: Mutex::default(),
            is_configured: Notify::new(),
        }
    }

    /// Whether the broker runs in DLedger or controller mode.
    pub(crate) fn is_elected(&self) -> bool {
        self.is_elected
    }

    /// See [`replicas::sends_await_quorum`].
    pub(crate) fn sends_await_quorum(&self) -> bool {
        self.sends_await_quorum
    }

    pub(crate) fn is_slave(&self) -> bool {
        self.is_slave.load(Ordering::Acquire)
    }

    pub(crate) fn is_sync(&self) -> bool {
        self.is_sync.load(Ordering::Relaxed)
    }

    /// Whether the broker currently accepts writes.
    pub(crate) fn is_writable(&self) -> bool {
        self.is_writable.load(Ordering::Acquire)
    }

    pub(crate) fn broker_id(&self) -> i64 {
        self.broker_id.load(Ordering::Relaxed)
    }

    /// How long the broker has been a master, or a slave.
    pub(crate) fn age(&self) -> Duration {
        self.changed_at.lock().elapsed()
    }

    /// Runs a [step](MasterTerm::step) of the current term; `None` at a slave and during a pause.
    pub(crate) fn as_master<T>(&self, step: impl FnOnce() -> T) -> Option<T> {
        self.master.get()?.step(step)
    }

    /// Sets the flag that sends check in place of the term.
    pub(crate) fn set_writable(&self, is_writable: bool) {
        self.is_writable.store(is_writable, Ordering::Release);
    }

    /// Switches to the role of `broker_id`, between two terms.
    pub(crate) fn set_broker_id(&self, broker_id: i64) {
        assert!(!self.is_writable() && self.master.get().is_none(), "the role cannot change during a term");
        let is_slave = broker_id != MASTER_ID;
        if self.is_slave.swap(is_slave, Ordering::AcqRel) != is_slave {
            *self.changed_at.lock() = Instant::now();
        }
        self.broker_id.store(broker_id, Ordering::Relaxed);
    }

    /// Waits until the settings name another role. The thread that changed them waits until the result is dropped.
    pub(crate) async fn configured(&self) -> Option<mpsc::Sender<()>> {
        self.is_configured.notified().await;
        self.configured.lock().take()
    }
}

/// Whether sends may have to wait for slaves.
pub(crate) fn is_sync(settings: &BrokerSettings) -> bool {
    settings.store.broker_role == BrokerRole::SyncMaster || settings.elects_master()
}

/// Applies changed, validated settings. The thread `broker-ha` changes the role between two writes of a slave.
pub(crate) fn apply_settings(core: &Core, new: &BrokerSettings) {
    let role = &core.role;
    role.is_sync.store(is_sync(new), Ordering::Relaxed);
    if new.elects_master() || new.broker.broker_id == role.broker_id() {
        return;
    }
    let (done, waiting) = mpsc::channel();
    *role.configured.lock() = Some(done);
    role.is_configured.notify_one();
    // Nothing is ever sent: the wait ends when the sender is dropped, or times out.
    let _ = waiting.recv_timeout(CHANGE_WAIT_MAX);
}
