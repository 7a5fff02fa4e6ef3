//! The source of a broker's role, which replication and the broker follow in the same way in both modes.

use std::collections::BTreeSet;

use tokio::sync::watch;

use crate::{BoxFuture, Epoch, MemberId};

/// Assigns a broker its role: its DLedger group, or its controllers.
pub trait Elector: Send + Sync + 'static {
    /// Watches the broker's role.
    fn role(&self) -> watch::Receiver<Role>;

    /// The broker's id while it is a slave; `None` until the controllers have assigned one.
    fn slave_id(&self) -> Option<i64>;

    /// Reports that clients can find and use this broker as the master of `epoch`.
    fn ready(&self, epoch: Epoch);

    /// This broker cannot be the master of `epoch`, so another election is needed.
    fn resign(&self, epoch: Epoch);

    /// Before a planned stop: hands over the master role if possible. Returns within ten seconds.
    fn leave(&self) -> BoxFuture<'_, ()>;
}

/// A broker's current role. [`Host::fence`](crate::Host::fence) has returned for an epoch before a role names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// No master is known.
    None,
    /// The broker copies the master's log.
    Slave {
        /// The master's epoch.
        epoch: Epoch,
        /// The master.
        master: MemberId,
        /// The address that clients use for the master.
        master_address: String,
    },
    /// The broker writes the log. A broker that was restarted is never master of its old epoch again.
    Master {
        /// The epoch for which the broker was elected.
        epoch: Epoch,
        /// Whether the master may accept sends: it is not handing over and, in DLedger mode, is connected to a majority
        /// and was not elected only to pass the end of the log on to a more complete member. May become true again.
        is_accepting: bool,
        /// Whether a successor is expected in a moment.
        is_handing_over: bool,
    },
}

/// The controllers, as replication sees them. In this mode a [`MemberId`] is the broker's id at the controllers.
pub trait Controllers: Elector {
    /// Watches the newest sync state set that the controllers are known to have committed. The set of a role's epoch is
    /// published before that role.
    fn sync_state(&self) -> watch::Receiver<SyncState>;

    /// Asks the controllers once to replace the set `current` with `members`. After a success, [`Self::sync_state`] has
    /// the new set.
    fn alter_sync_state(
        &self,
        current: SyncState,
        members: BTreeSet<MemberId>,
    ) -> BoxFuture<'_, Result<(), AlterError>>;

    /// Like [`Self::alter_sync_state`], for a set under which the master will confirm no new records. So the replicas
    /// that are eligible outside the set stay so, and those of `leaving` join them. Any other change ends that.
    fn shrink_below_minimum(
        &self,
        current: SyncState,
        members: BTreeSet<MemberId>,
        _leaving: BTreeSet<MemberId>,
    ) -> BoxFuture<'_, Result<(), AlterError>> {
        self.alter_sync_state(current, members)
    }

    /// Under a smaller set than this, the controllers may regard replicas outside it as eligible. The master must then
    /// confirm nothing after the start of its epoch. Read this value after [`Self::sync_state`].
    fn promised_size_min(&self) -> usize {
        0
    }

    /// Asks the controllers for the group's state soon, because it may have changed. Cheap enough to call for each
    /// hint.
    fn refresh(&self);
}

/// The replicas that have every confirmed record, and from which the next master is elected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SyncState {
    /// The master epoch that the set belongs to.
    pub master_epoch: Epoch,
    /// Rises with each change of the set.
    pub epoch: i32,
    /// The members, including the master.
    pub members: BTreeSet<MemberId>,
}

/// Why the sync state set has not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AlterError {
    /// This request will never take effect.
    #[error("{0}")]
    Rejected(String),
    /// The request may have taken effect, or may do so until the set's epoch rises.
    #[error("{0}")]
    Unconfirmed(String),
}
