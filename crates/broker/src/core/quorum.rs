//! Waits until a quorum has replicated an elected master's log records and metadata changes. The quorum is a majority
//! of a DLedger group, or the whole sync state set in controller mode.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::remarks::{DLEDGER_GROUP, UNCONFIRMED};
use raptormq_remoting::{Exchange, Output, Responder};
use raptormq_store::{PutStatus, Term, Watermark};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Notify, oneshot, watch};
use tokio::time::{Instant, sleep_until};

use super::{Core, replicas};
use crate::base::failure::Failure;
use crate::base::responses::reject_pending;
use crate::metadata::names::{METADATA_TOPIC, PROBE_QUEUE_ID};

/// What a quorum must have before the response is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The log, and the topics and groups that its messages need.
    Log,
    /// All metadata, too.
    Metadata,
    /// All metadata on its disks, whatever `flushDiskType` is.
    SyncedMetadata,
}

/// The quorum of one term.
pub(crate) struct Quorum {
    pub(crate) term: Arc<Term>,
    destination: watch::Sender<Destination>,
    runtime: Handle,
    /// Completes the calls of [`Quorum::confirm_term`] in their order.
    probe_order: Mutex<()>,
    /// Count the requests to replicate the metadata immediately, and those that a quorum has confirmed.
    pub(crate) metadata_request_count: AtomicI64,
    pub(crate) metadata_confirmed: Watermark,
    pub(crate) metadata_requested: Notify,
    /// Set before a request for [`Scope::SyncedMetadata`] is counted.
    pub(crate) is_sync_requested: AtomicBool,
    /// See [`request_snapshot`].
    pub(crate) snapshot_needed_from: AtomicI64,
    /// The value of [`Persister::rules`](crate::metadata::persister::Persister::rules) that a quorum has confirmed.
    rules: Watermark,
    /// The [`Topic::change_count`](crate::metadata::topics::Topic::change_count) up to which a quorum has the topics.
    topic_changes: Watermark,
    /// See [`after_confirmation`]. There is at most one for each deleted group.
    pub(crate) follow_ups: parking_lot::Mutex<Vec<FollowUp>>,
}

/// A version of the metadata, which a quorum must have in addition to the log.
#[derive(Clone, Copy)]
enum Needed {
    /// All topics and groups, at this value of [`Persister::rules`](crate::metadata::persister::Persister::rules).
    Rules(u64),
    /// The topic with this [`Topic::change_count`](crate::metadata::topics::Topic::change_count).
    Topic(u64),
}

type FollowUp = Box<dyn FnOnce(&Core) + Send>;

/// Responds once the request would survive a failover, or with code 14 if that is uncertain. Responds at once
/// without elections.
pub(crate) fn respond_when_confirmed(
    core: &Core,
    scope: Scope,
    responder: Responder,
    write: impl FnOnce(Exchange, &mut Output) + Send + 'static,
) {
    let permit = core.limits.sends.acquire();
    on_confirmation(core, scope, move |outcome| {
        drop(permit);
        match outcome {
            Ok(()) => responder.write_response(write),
            Err(failure) => reject_pending(responder, &failure),
        }
    });
}

/// Returns a receiver for whether all metadata changes would survive a failover and a power cut.
pub(crate) fn metadata_replicated(core: &Core) -> oneshot::Receiver<Result<(), Failure>> {
    let (sender, receiver) = oneshot::channel();
    // The receiver may have been dropped.
    on_confirmation(core, Scope::SyncedMetadata, |outcome| drop(sender.send(outcome)));
    receiver
}

/// Makes an elected master write a snapshot of its tables, unless a slave whose log begins at this offset can read the
/// last one.
pub(crate) fn request_snapshot(core: &Core, log_start: i64) {
    let Some(quorum) = core.quorum.get() else { return };
    // No snapshot could satisfy a log that begins after this one ends.
    if log_start > core.store.log_max_offset() {
        return;
    }

    quorum.snapshot_needed_from.fetch_max(log_start, Ordering::AcqRel);
    quorum.metadata_requested.notify_one();
}

/// The blocking form of [`metadata_replicated`].
pub(crate) fn wait_until_replicated(core: &Core) -> Result<(), Failure> {
    metadata_replicated(core).blocking_recv().unwrap_or_else(|_| Err(unconfirmed()))
}

/// Calls `next`, which must not block, with whether everything done so far would survive a failover. Calls it at once
/// without elections.
pub(crate) fn on_confirmation(core: &Core, scope: Scope, next: impl FnOnce(Result<(), Failure>) + Send + 'static) {
    if !core.role.is_elected() {
        return next(Ok(()));
    }
    let log_end = core.store.log_max_offset();
    let quorum = core.quorum.get().filter(|quorum| !quorum.term.is_over());
    let Some(quorum) = quorum else { return next(Err(unconfirmed())) };
    if scope == Scope::SyncedMetadata {
        quorum.is_sync_requested.store(true, Ordering::Release);
    }
    let rules = if scope == Scope::Log { core.persister.rules() } else { u64::MAX };
    let deadline = deadline(core);
    quorum.runtime.clone().spawn(async move { next(quorum.has(log_end, Needed::Rules(rules), deadline).await) });
}

/// Makes a change that a failover would not undo once the quorum has the earlier changes, and never if the term ends
/// first. A later wait for [`Scope::Metadata`] includes it. Makes it at once unless this is an elected master.
pub(crate) fn after_confirmation(core: &Core, change: impl FnOnce(&Core) + Send + 'static) {
    let Some(quorum) = core.quorum.get() else { return change(core) };
    core.persister.rules_changed();
    quorum.follow_ups.lock().push(Box::new(change));
}

/// Waits until a quorum has a message that was appended in `term`, and its topic, which has this
/// [`change_count`](crate::metadata::topics::Topic::change_count). Changes of other topics are not awaited.
pub(crate) async fn has_message(
    quorum: Option<&Quorum>,
    term: &Term,
    log_end: i64,
    topic_change_count: u64,
    deadline: Instant,
) -> Result<(), Failure> {
    // One report confirms many sends, so most of them need not set up a wait.
    if is_confirmed(quorum, term, log_end, topic_change_count) {
        return Ok(());
    }
    let quorum = quorum.filter(|quorum| quorum.term.epoch == term.epoch).ok_or_else(unconfirmed)?;
    quorum.has(log_end, Needed::Topic(topic_change_count), deadline).await
}

/// Whether a send that was just appended in `term` can be acknowledged without [waiting](has_message).
#[inline(never)]
pub(crate) fn has_message_now(core: &Core, term: &Term, log_end: i64, topic_change_count: u64) -> bool {
    is_confirmed(core.quorum.load().as_deref(), term, log_end, topic_change_count)
        && replicas::check_sync_state_size(core, replicas::sync_state_size_min(core, &core.settings())).is_ok()
}

/// Whether the quorum of `term` has its log up to `log_end`, and the topic with this change count.
fn is_confirmed(quorum: Option<&Quorum>, term: &Term, log_end: i64, topic_change_count: u64) -> bool {
    let has_topic = |quorum: &Quorum| {
        quorum.term.epoch == term.epoch && quorum.topic_changes.value() >= topic_change_count.cast_signed()
    };
    term.confirmed().value() >= log_end && quorum.is_some_and(has_topic)
}

/// The error for a request that was executed, but may be undone by a failover.
pub(crate) fn unconfirmed() -> Failure {
    let remark =
        format!("too few replicas of the {DLEDGER_GROUP} or sync state set have confirmed the request; {UNCONFIRMED}");
    Failure::new(ResponseCode::SERVICE_NOT_AVAILABLE, remark)
}

impl Quorum {
    /// Must be called on a Tokio runtime, which then runs the waits that other threads start.
    pub(crate) fn new(term: Arc<Term>, destination: watch::Sender<Destination>) -> Quorum {
        Quorum {
            term,
            destination,
            runtime: Handle::current(),
            probe_order: Mutex::default(),
            metadata_request_count: AtomicI64::new(0),
            metadata_confirmed: Watermark::new(0),
            metadata_requested: Notify::new(),
            is_sync_requested: AtomicBool::new(false),
            snapshot_needed_from: AtomicI64::new(0),
            rules: Watermark::new(0),
            // At first, the quorum may lack even the topics that were loaded at the start.
            topic_changes: Watermark::new(-1),
            follow_ups: parking_lot::Mutex::default(),
        }
    }

    /// Appends a record, and returns a future that waits until the quorum has it. That proves that no other master had
    /// been elected at the time of this call.
    pub(crate) fn confirm_term(
        self: Arc<Quorum>,
        core: &Core,
    ) -> Result<impl Future<Output = Result<(), Failure>> + use<>, Failure> {
        let log_end = append_marker(core, PROBE_QUEUE_ID)
            .map_err(|error| unchanged(&format!("cannot append to the commit log: {error}")))?;
        let reason = match core.slaves.is_below_minimum() {
            true => "its sync state set is smaller than minInSyncReplicas",
            false => "too few replicas have responded",
        };
        let deadline = deadline(core);
        Ok(async move {
            let _first = self.probe_order.lock().await;
            self.has(log_end, Needed::Rules(0), deadline).await.map_err(|_| unchanged(reason))
        })
    }

    async fn has(&self, log_end: i64, needed: Needed, deadline: Instant) -> Result<(), Failure> {
        let (versions, version) = match needed {
            Needed::Rules(rules) => (&self.rules, rules),
            Needed::Topic(change_count) => (&self.topic_changes, change_count),
        };
        let version = i64::try_from(version).unwrap_or(i64::MAX);

        let confirmed = async {
            self.term.confirmed().reached(log_end).await.is_ok()
                && (versions.value() >= version
                    || tokio::select! {
                        biased;
                        // This is earlier than the end of a round that also deletes topics or syncs the log.
                        Ok(()) = versions.reached(version) => true,
                        has_metadata = self.has_metadata() => has_metadata,
                        () = self.term.over() => false,
                    })
        };
        let aborted = async {
            let mut destination = self.destination.subscribe();
            tokio::select! {
                _ = destination.wait_for(|destination| *destination == Destination::Nowhere) => {}
                () = sleep_until(deadline) => {}
            }
        };
        tokio::select! {
            biased;
            is_confirmed = confirmed => is_confirmed.then_some(()).ok_or_else(unconfirmed),
            () = aborted => Err(unconfirmed()),
        }
    }

    /// Records that a quorum has the topics and groups of these versions.
    pub(crate) fn confirm_definitions(&self, rules: u64, topic_change_count: u64) {
        self.rules.advance(rules.cast_signed());
        self.topic_changes.advance(topic_change_count.cast_signed());
    }

    /// Triggers an immediate write of the metadata, and waits until a quorum has it.
    pub(crate) async fn has_metadata(&self) -> bool {
        let request_number = self.metadata_request_count.fetch_add(1, Ordering::AcqRel) + 1;
        self.metadata_requested.notify_one();
        self.metadata_confirmed.reached(request_number).await.is_ok()
    }
}

/// Until when a request waits for its quorum. Below `minInSyncReplicas` a slave may be about to join, but the response
/// must come before the client gives up.
fn deadline(core: &Core) -> Instant {
    let timeout = Duration::from_millis(core.settings().store.slave_timeout);
    Instant::now() + if core.slaves.is_below_minimum() { timeout / 2 } else { timeout }
}

/// Appends a record without content to a queue of the metadata topic. Returns the log offset after it.
pub(crate) fn append_marker(core: &Core, queue_id: i32) -> Result<i64, Box<dyn std::error::Error + Send + Sync>> {
    let (queue, mut staging) = (core.store.queue_or_create(METADATA_TOPIC, queue_id)?, core.store.staging());
    let slot = staging.put(&queue, &core.system_message(b"{}", &[]))?;
    core.store.append_to_reserve(&mut staging);
    let placed = staging.placed(slot);
    if placed.status == PutStatus::PutOk { Ok(placed.log_end) } else { Err(placed.status.name().into()) }
}

/// The error for a request that was not executed.
fn unchanged(reason: &str) -> Failure {
    let remark = format!(
        "this broker cannot confirm that it is still the master of its {DLEDGER_GROUP} or sync state set ({reason}); \
         nothing was changed, so retry the request"
    );
    Failure::new(ResponseCode::SERVICE_NOT_AVAILABLE, remark)
}

/// Where requests for the master go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Destination {
    /// To this address, which may be the broker's own.
    Master(String),
    /// They wait for a master until this deadline.
    Awaited(Instant),
    Nowhere,
}
