//! Whether the broker is the master. The role changes at run time, by an election or through `brokerRole`.
//!
//! Each period as master is a *term*. A master rebuilds its in-memory state about the log for each term, because the
//! log may have been truncated and extended in between. The cluster layer carries out the transitions.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use raptormq_config::{BrokerRole, BrokerSettings};
use tokio::sync::{Notify, watch};

use super::members::MASTER_ID;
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
    term: watch::Sender<Option<u64>>,
    /// The last term. Each step of a master's work holds the read lock, so a role change waits for those.
    last_term: RwLock<u64>,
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
            is_writable: (!is_slave).into(),
            is_sync: is_sync(settings).into(),
            broker_id: settings.broker.broker_id.into(),
            term: watch::Sender::new((!is_slave).then_some(1)),
            last_term: RwLock::new(1),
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

    /// The term; `None` at a slave.
    pub(crate) fn term(&self) -> Option<u64> {
        *self.term.borrow()
    }

    /// Subscribes to the start and end of terms.
    pub(crate) fn changes(&self) -> watch::Receiver<Option<u64>> {
        self.term.subscribe()
    }

    /// Runs a short step of a master's work with its term; `None` at a slave and during a pause. Must not be nested.
    pub(crate) fn as_master<T>(&self, step: impl FnOnce(u64) -> T) -> Option<T> {
        let term = self.last_term.read();
        self.is_writable().then(|| step(*term))
    }

    /// Pauses or resumes a master within its term.
    pub(crate) fn set_writable(&self, is_writable: bool) {
        self.is_writable.store(is_writable, Ordering::Release);
    }

    /// Waits for the running [`Role::as_master`] steps to finish.
    pub(crate) fn wait_for_steps(&self) {
        drop(self.last_term.write());
    }

    /// Switches to the role of `broker_id`. `reset` runs while no master step does, before a new master accepts writes.
    pub(crate) fn change(&self, broker_id: i64, reset: impl FnOnce()) {
        let is_master = broker_id == MASTER_ID;
        let term = {
            let mut last_term = self.last_term.write();
            *last_term += u64::from(is_master);
            self.is_slave.store(!is_master, Ordering::Release);
            reset();
            self.set_writable(is_master);
            is_master.then_some(*last_term)
        };
        self.broker_id.store(broker_id, Ordering::Relaxed);
        self.term.send_replace(term);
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
