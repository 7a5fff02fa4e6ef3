//! The master of an epoch: streams to its slaves, confirms what the sync state set has, and keeps the set up to date.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::OptionFuture;
use parking_lot::Mutex;
use raptormq_controller::{AlterError, Controllers, MemberId, SyncState};
use raptormq_store::Term;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use super::sync_set::{Connected, Limits, Outcome, SetChange, SyncSet};
use super::{Controlled, ControlledHost, INTERVALS};
use crate::epoch::master::confirm_alone;
use crate::fetcher::Fetcher;
use crate::frames::Encoder;
use crate::hello::Applicant;
use crate::master::{self, Disconnect, Reports};
use crate::options::Intervals;
use crate::port::Slot;
use crate::slaves::ConnectedSlave;

/// How often the slaves' lag is measured.
const REVIEW_INTERVAL: Duration = Duration::from_millis(100);
/// A longer time between two reviews means that this thread was stalled.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// If a probe of the master's own disk takes this long, the removal is abandoned and the slaves are reviewed again.
const PROBE_MAX: Duration = Duration::from_secs(3);
/// Parts of RocketMQ's remarks for a rejected change, whose response code is not specific.
const UNCHANGED_REMARK: &str = "is equal with oldSyncStateSet";
const NOT_ALIVE_REMARK: &str = "don't alive";

/// A master that confirms what its sync state set has. Lock order: `connections`, then `set`.
pub(super) struct SetMaster<H> {
    pub(super) fetcher: Fetcher<H>,
    pub(super) term: Arc<Term>,
    /// Whether RaptorMQ slaves get records before this broker has flushed them.
    pub(super) sends_unflushed: bool,
    set: Mutex<SyncSet>,
    /// The newest connection of each slave.
    connections: Mutex<BTreeMap<MemberId, Arc<ConnectedSlave>>>,
    needs_review: Notify,
}

/// A slave after its handshake.
pub(super) struct Attachment {
    pub(super) applicant: Applicant,
    /// The slave runs release 1.0.0.
    pub(super) restarts_queues: bool,
    /// The slave's first report.
    pub(super) acked: i64,
    /// Where the stream begins.
    pub(super) from: i64,
    /// The end of the log in the handshake. A slave stops being marked as filling before it reports this offset.
    pub(super) filled_at: i64,
}

impl<H: ControlledHost> SetMaster<H> {
    pub(super) fn new(mode: &Controlled<H>, term: Arc<Term>, id: MemberId, committed: SyncState) -> Self {
        let host = mode.host.clone();
        let lag_max = mode.options.lag_max;
        assert_eq!(committed.master_epoch, term.epoch, "a master would confirm with the set of another epoch");
        host.slaves().reset();

        // Sends wait for a member that has not connected, so that member gets no more time than a silent member.
        let limits = Limits { lag_max, connect_max: lag_max.min(INTERVALS.timeout) };
        let set = Mutex::new(SyncSet::new(id, committed, term.start, limits, Instant::now()));

        // A master that was elected with a minimum above one may later replace its successor, and that successor
        // confirms everything that it has copied. So this master must not send records that it can still lose, even
        // after the minimum is lowered.
        let sends_unflushed = mode.controllers.promised_size_min() <= 1;
        SetMaster {
            fetcher: Fetcher::new(host),
            term,
            sends_unflushed,
            set,
            connections: Mutex::default(),
            needs_review: Notify::new(),
        }
    }

    pub(super) fn host(&self) -> &Arc<H> {
        &self.fetcher.host
    }

    /// Proposes changes of the set. Returns when the term has ended, or when the group needs another election.
    pub(super) async fn run(&self, controllers: &dyn Controllers) {
        let mut sync_states = controllers.sync_state();
        let mut in_flight = None;
        let mut last_error = None;
        let mut reviewed_at = Instant::now();

        loop {
            self.commit(&mut sync_states);
            self.set.lock().set_minimums(self.host().sync_state_size_min(), controllers.promised_size_min());

            let previous_review = reviewed_at;
            reviewed_at = Instant::now();
            if previous_review.elapsed() >= PAUSE_MIN {
                self.set.lock().note_pause(reviewed_at);
            }

            let is_alone = self.review();
            if let Some(change) = self.propose() {
                assert!(
                    in_flight.is_none(),
                    "a second change of the sync state set would hide the result of the first"
                );
                in_flight = Some(Box::pin(self.request(controllers, change)));
            }

            let confirming = async {
                if is_alone && self.host().slaves().options.is_sync_flush {
                    confirm_alone(self.host(), &self.term).await;
                } else {
                    pending().await
                }
            };
            let altered = tokio::select! {
                biased;
                () = self.term.over() => return,
                () = confirming => return,
                Some(altered) = OptionFuture::from(in_flight.as_mut()) => altered,
                Ok(()) = sync_states.changed() => continue,
                () = self.needs_review.notified() => continue,
                () = sleep(REVIEW_INTERVAL) => continue,
            };

            in_flight = None;
            self.commit(&mut sync_states);
            if let Err(error) = &altered
                && last_error.as_ref() != Some(error)
            {
                tracing::warn!(%error, "cannot change the sync state set; retrying");
            }
            if self.set.lock().finish(outcome_of(&altered), Instant::now()).is_err() {
                tracing::warn!(
                    "a slave that may have joined the sync state set is gone, and a RocketMQ controller cannot rule that \
                     out; this broker gives up the master role, so that another election does"
                );
                return;
            }
            last_error = altered.err();
        }
    }

    async fn request(&self, controllers: &dyn Controllers, change: SetChange) -> Result<(), AlterError> {
        let SetChange { current, members, eligible } = change;
        // A master whose disk has only just begun to hang must not remove the last replica that could replace it.
        if members.len() == 1 && current.members.len() > 1 && eligible.is_none() {
            let host = self.host();
            let began = Instant::now();
            host.probe_disk(host.slaves().options.is_sync_flush).await;
            if began.elapsed() >= PROBE_MAX {
                return Err(AlterError::Rejected("this broker's own disk is slow".to_owned()));
            }
        }

        match eligible {
            Some(leaving) => controllers.shrink_below_minimum(current, members, leaving).await,
            None => controllers.alter_sync_state(current, members).await,
        }
    }

    /// Streams the log to a slave until the connection fails.
    pub(super) async fn stream(
        &self,
        slot: &Slot,
        attachment: Attachment,
        (mut reports, mut writer): (Reports<impl AsyncRead + Unpin>, impl AsyncWrite + Unpin),
        (encoder, intervals): (impl Encoder, Intervals),
    ) -> Result<Infallible, Disconnect> {
        let Attachment {
            applicant: Applicant { id, is_learner, supports_batch_queues, .. },
            restarts_queues,
            acked,
            from,
            filled_at,
        } = attachment;
        let host = self.host();
        let connection = slot.number;
        let connected = Connected { id, connection, is_learner, acked, filled_at };
        if !self.set.lock().connect(connected, master::stored(host).value(), Instant::now()) {
            return Err(Disconnect::Replaced);
        }

        let _attached = Attached { master: self, id, connection };
        let registration = host.slaves().add(slot.address, acked);
        registration.slave.lacks_batch_queues.store(!supports_batch_queues, Ordering::Release);
        host.slaves().note_release(id.into(), slot.address, restarts_queues);
        if let Some(replaced) = self.connections.lock().insert(id, registration.slave.clone()) {
            host.slaves().remove(&replaced);
        }
        self.needs_review.notify_one();
        tracing::info!(slave = %slot.address, id, epoch = self.term.epoch, from, "slave connected");

        let acknowledge = |log_offset| {
            let progress = self.set.lock().acknowledge(id, connection, log_offset).ok_or(Disconnect::Replaced)?;
            host.slaves().acknowledge(&registration.slave, log_offset);
            if let Some(confirmed) = progress.confirmed {
                host.store().confirm(&self.term, confirmed);
            }
            if progress.needs_review {
                self.needs_review.notify_one();
            }
            Ok(())
        };
        acknowledge(acked)?;

        let end = tokio::select! {
            biased;
            end = master::read(host, &mut reports, intervals.timeout, acknowledge) => end,
            end = master::write(&self.fetcher, &mut writer, &registration.slave, from, (encoder, intervals)) => end,
        };
        tracing::info!(slave = %slot.address, id, reason = %end, "slave disconnected");
        Err(end)
    }

    fn commit(&self, sync_states: &mut watch::Receiver<SyncState>) {
        // A copy, so that `set` is not locked under the channel's read lock.
        let state = sync_states.borrow_and_update().clone();
        let is_new = self.set.lock().commit(&state, Instant::now());
        if is_new {
            tracing::info!(members = ?state.members, set_epoch = state.epoch, "the sync state set has changed");
        }
    }

    /// Updates which slaves count, and confirms the records that all of them have. Returns whether the master confirms
    /// its log by itself.
    fn review(&self) -> bool {
        let store = self.host().store();
        let slaves = self.host().slaves();
        let (is_alone, confirmed) = {
            let connections = self.connections.lock();
            let mut set = self.set.lock();
            // Lag is measured against what the master has stored, so a slow disk here is not blamed on a slave.
            set.review(master::stored(self.host()).value(), Instant::now());
            slaves.is_below_minimum.store(set.size() < set.size_min(), Ordering::Release);
            slaves.sync_state_size_min.store(set.size_min(), Ordering::Release);
            slaves.sync_state_size.store(set.size(), Ordering::Release);
            for (id, slave) in &*connections {
                slave.is_member.store(set.is_member(*id), Ordering::Release);
            }
            (set.is_alone() && !set.is_below_minimum(), set.confirm())
        };

        // Under SYNC_FLUSH an append cannot confirm itself, because it is not on the disk yet.
        store.confirm_appends(&self.term, is_alone && !slaves.options.is_sync_flush);
        if let Some(confirmed) = confirmed {
            store.confirm(&self.term, confirmed);
        }
        is_alone
    }

    /// Call [`SetMaster::review`] first, so that the confirm offset includes what the master has confirmed alone.
    fn propose(&self) -> Option<SetChange> {
        let store = self.host().store();
        // A master whose disk has failed closes the connections itself. It must not remove the disconnected slaves,
        // because one of them has to be its successor.
        if store.failure().is_some() {
            return None;
        }

        let confirmed = store.confirmed()?.value();
        let is_writable = store.is_writeable();
        let mut set = self.set.lock();
        set.set_writable(is_writable);
        set.propose(confirmed, Instant::now())
    }
}

fn outcome_of(altered: &Result<(), AlterError>) -> Outcome {
    match altered {
        Err(AlterError::Rejected(remark) | AlterError::Unconfirmed(remark)) if remark.contains(UNCHANGED_REMARK) => {
            Outcome::RejectedAsUnchanged
        }
        Err(AlterError::Rejected(remark)) if remark.contains(NOT_ALIVE_REMARK) => Outcome::RejectedAsNotAlive,
        Err(AlterError::Rejected(_)) => Outcome::Rejected,
        _ => Outcome::MayBeCommitted,
    }
}

/// Tells the set when a connection has ended.
struct Attached<'a, H> {
    master: &'a SetMaster<H>,
    id: MemberId,
    connection: u64,
}

impl<H> Drop for Attached<'_, H> {
    fn drop(&mut self) {
        let was_newest = self.master.set.lock().disconnect(self.id, self.connection);
        if was_newest {
            self.master.connections.lock().remove(&self.id);
            self.master.needs_review.notify_one();
        }
    }
}
