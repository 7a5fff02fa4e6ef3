//! A master stops for a planned switch, so that its log and tables no longer change while a standby catches up.

use std::sync::Arc;
use std::time::Duration;

use raptormq_controller::Role;
use raptormq_replication::MemberHost as _;
use raptormq_store::Term;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::Cluster;
use crate::cluster::replica::Replica;
use crate::core::quorum::Destination;
use crate::core::term::MasterTerm;
use crate::journal::handover;
use crate::peers::standby::command::{CommandError, PAUSE_MAX};

/// How long the sync state set may take to confirm the last records. It suffices to remove a member that has died.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(4);
/// How long the log must stay the same after the tables were appended. A later append makes the handover fail, so this
/// only saves an attempt.
const QUIET_MIN: Duration = Duration::from_millis(20);

/// The pause of one term.
pub(super) struct Pause {
    term: Arc<MasterTerm>,
    /// The store's term, with elections.
    epoch: Option<Arc<Term>>,
    pub(super) ends_at: Instant,
}

impl Pause {
    /// Rejects sends and pops, and appends the state that exists only in memory. The master resumes after a failure.
    pub(super) async fn begin(replica: &Replica) -> Result<Pause, CommandError> {
        let cluster = &*replica.cluster;
        let core = &*cluster.core;
        let term = core.role.master.get().filter(|term| term.is_serving()).ok_or(CommandError::NotMaster)?;
        let epoch = core.quorum.get().map(|quorum| Arc::clone(&quorum.term));
        let pause = Pause { term, epoch, ends_at: Instant::now() + PAUSE_MAX };

        let drained = match &pause.epoch {
            Some(epoch) => drain_elected(replica, epoch).await,
            None => pause.drain_configured(cluster).await,
        };
        match drained {
            Ok(()) => Ok(pause),
            Err(error) => {
                pause.end(cluster);
                Err(error)
            }
        }
    }

    /// A successor takes the tables only from the last record, and a send that was admitted earlier may still follow.
    async fn drain_configured(&self, cluster: &Cluster) -> Result<(), CommandError> {
        let store = &cluster.core.store;
        cluster.terms.drain();

        while self.is_in_effect() {
            handover::write(cluster.tables())?;
            let log_end = store.log_max_offset();
            store.flush_soon();

            sleep(QUIET_MIN).await;
            if store.log_max_offset() == log_end {
                return Ok(());
            }
        }
        Err(CommandError::NotMaster)
    }

    /// Whether the term has neither ended nor been resumed by an election.
    pub(super) fn is_in_effect(&self) -> bool {
        !self.term.is_over() && !self.term.is_serving()
    }

    /// Serves again, if this broker is still the master.
    pub(super) fn end(self, cluster: &Cluster) {
        if !self.is_in_effect() {
            return;
        }

        if let Some(elected) = &cluster.elected {
            // Otherwise the elector resumes or ends the term.
            if !matches!(*elected.elector.role().borrow(), Role::Master { is_accepting: true, .. }) {
                return;
            }
            self.epoch.iter().for_each(|epoch| epoch.resume());
            elected.forwarder.aim(Destination::Master(cluster.registrar.broker_addr()));
        } else {
            handover::end(&cluster.core);
        }
        cluster.terms.resume();
        tracing::info!("the master has resumed after its pause for a switch");
    }
}

/// The same steps as before a handover within the group.
async fn drain_elected(replica: &Replica, epoch: &Term) -> Result<(), CommandError> {
    let draining = async {
        replica.drain().await;
        let log_end = replica.cluster.core.store.pause(epoch);
        epoch.confirmed().reached(log_end).await
    };

    match timeout(CONFIRM_TIMEOUT, draining).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) => Err(CommandError::NotMaster),
        Err(_) => Err(CommandError::Unconfirmed(CONFIRM_TIMEOUT)),
    }
}
