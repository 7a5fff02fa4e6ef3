//! How a new master takes over the catalog, when it must not, and what follows for its [`Standing`].

use raptormq_store::Store;

use super::local::{MissingDeletions, Term};
use super::overlap::{self, Overlap};
use super::shared::Shared;
use super::worker::Session;
use super::{Standing, catch_up, rewind};
use crate::catalog::{Catalog, Change, Progress, QueueState};
use crate::error::Loss;
use crate::segment::Fingerprint;
use crate::state::{Checkpoint, DIRECTORY, State};
use crate::{Error, ErrorKind, Result};

/// Where the log and the catalog are to meet.
#[derive(Clone, Copy)]
struct Plan {
    /// The bucket has no message after this offset, unless an operator has given those up.
    log_offset: i64,
    /// The last record before `log_offset` that the log has.
    last_record: Option<Fingerprint>,
    /// Whether the log ends before `log_offset`.
    is_behind: bool,
}

/// Becomes the catalog's writer, if the log continues it or can be made to. Otherwise nothing is written.
pub(super) fn claim(session: &mut Session, term: Term) -> Result<()> {
    let shared = &*session.shared;
    let address = session.host.address();
    let state = shared.local.state();
    let catalog = shared.catalog.read().clone();
    let (writer_epoch, writer) = catalog.writer().unwrap_or_default();
    let is_chosen = shared.gate.may_replace_writer(term);

    let is_replaced = !state.was_slave && (1..catalog.generation()).contains(&state.generation) && writer != address;
    if is_replaced && !is_chosen {
        return Err(stay_out(session, term, ErrorKind::Foreign));
    }

    // A writer with a higher epoch is either a successor, or from before this group's stores were put back. The next
    // election tells.
    let has_higher_epoch = (1..writer_epoch).contains(&term.epoch);
    let is_unknown_writer = !term.known.is_current && term.known.generation != catalog.generation();
    if has_higher_epoch && is_unknown_writer && !is_chosen {
        shared.gate.set(term, Standing::Outranked);
        return Err(stay_out(session, term, ErrorKind::Fenced));
    }

    let plan = plan(session, term, &catalog)?;
    // Without elections the previous master may still be uploading messages that this one lacks.
    let awaits_fence = term.epoch == 0 && state.generation != catalog.generation();
    let sets_aside = plan.log_offset < overlap::stored_end(&catalog);
    if !plan.is_behind && !sets_aside {
        shared.gate.set_if(term, Standing::Agreed, |standing| !awaits_fence || *standing != Standing::Checking);
    }

    let mut changes = vec![Change::TakeOver { epoch: term.epoch, address: address.clone() }];
    // A writer that was known before this election is not a successor, so its epoch is from another series. If it has
    // uploaded more than this log has, that needs more proof: this master still has its quorum.
    let is_level = !plan.is_behind && plan.log_offset == catalog.progress().log_offset;
    let precedes = term.known.generation == catalog.generation() && (is_level || session.host.store().term().is_some());
    if has_higher_epoch && (precedes || is_chosen) {
        changes.insert(0, Change::TakeOver { epoch: 0, address });
    }

    shared.bucket.block_on(shared.bucket.check_conditional_writes())?;

    // The generation is recorded first, so that a restart does not mistake this takeover for another master's. On a
    // full disk the address has to do.
    let _ = shared.local.update(|state| {
        // A value that was changed while another broker was the master must not apply at some later election.
        if state.generation < catalog.generation() {
            shared.retention.settle_configured(state);
        }
        state.generation = catalog.generation() + changes.len() as u64;
    });

    session.commit(changes)?;
    let generation = session.shared.catalog.read().generation();
    let _ = session.shared.local.update(|state| state.generation = generation);
    Ok(())
}

/// Makes the catalog end within the local log. The previous writer may have added to it until [`claim`] fenced it.
pub(super) fn align(session: &mut Session, term: Term) -> Result<()> {
    let catalog = session.shared.catalog.read().clone();
    let Plan { log_offset, mut last_record, is_behind } = plan(session, term, &catalog)?;
    if is_behind {
        let copied = catch_up::run(session, term, &catalog, log_offset);
        let last_copied = copied.map_err(|error| with_loss_if_damage(&session.shared, &catalog, error))?;
        last_record = last_copied.or(last_record);
    }

    let mut progress = Progress { last_record, ..catalog.progress() };
    if log_offset < progress.log_offset {
        let last_kept = catalog.segments().iter().rfind(|segment| segment.log.end <= log_offset);
        let last_ms = last_kept.map_or(0, |last| last.last_ms);
        progress.log_offset = log_offset;
        progress.complete_ms = last_ms.min(progress.complete_ms);
    }

    if log_offset < overlap::messages_end(&catalog) {
        rewind::commit(session, &catalog, progress)?;
    } else if progress != catalog.progress() {
        session.commit(vec![Change::Advance(progress)])?;
    } else if is_behind {
        session.publish()?;
    }

    repeat_lost_deletions(session);
    session.shared.local.took_over(term);
    session.shared.gate.forget_accepted(term);
    *session.shared.last_overlap.lock() = None;
    session.shared.gate.set(term, Standing::Agreed);
    Ok(())
}

/// A bucket from a backup has the topics that were deleted after its last upload.
fn repeat_lost_deletions(session: &Session) {
    let mut uncommitted = session.host.deletions();
    let catalog = session.shared.catalog.read();
    uncommitted.retain(|deletion| {
        let is_deleted = |queue: &QueueState| !queue.offsets.is_empty() && queue.last_log_offset < deletion.log_end;
        deletion.log_end >= catalog.progress().log_offset
            && catalog.queues_of(&deletion.topic).any(|(_, queue)| is_deleted(queue))
    });
    drop(catalog);
    if !uncommitted.is_empty() {
        session.shared.local.add_deletions(MissingDeletions { uncommitted, unread: Vec::new() });
    }
}

/// The error of a master that another one has replaced. It accepts sends until that one uploads a message.
pub(super) fn stay_out(session: &Session, term: Term, kind: ErrorKind) -> Error {
    let shared = &*session.shared;
    let catalog = session.shared.catalog.read().clone();
    let url = shared.bucket.url();
    let (writer_epoch, writer) = catalog.writer().unwrap_or_default();
    if shared.gate.standing() == Some(Standing::Outranked) {
        let message = format!(
            "the master {writer} has taken over {url} in epoch {writer_epoch}, which this broker did not know when it \
             was elected in epoch {}; asking for another election",
            term.epoch
        );
        return Error::new(kind, message);
    }

    let message = format!(
        "the master {writer} has taken over {url}, so this broker uploads nothing. Start this broker as a slave of that \
         master. If that one is gone for good, or was only a copy, stop it and run `raptormq replicas resume` for \
         this broker. If they are different brokers, give each its own tieredStoreUrl"
    );

    if overlap::stored_end(&catalog) <= shared.verified_to() {
        shared.gate.set(term, Standing::Agreed);
        return Error::new(kind, message).with_loss(Loss::Writer);
    }

    match plan(session, term, &catalog) {
        Ok(Plan { is_behind: true, .. }) => shared.gate.set(term, Standing::Behind(message.clone())),
        Ok(_) => shared.gate.set(term, Standing::Agreed),
        Err(mut error) if error.kind == ErrorKind::Foreign => {
            error.kind = kind;
            return error;
        }
        Err(_) => {}
    }
    Error::new(kind, message).with_loss(Loss::Writer)
}

/// The standing by the catalog in memory, for when the bucket does not respond.
pub(super) fn presumed(shared: &Shared, store: &Store) -> Standing {
    let end = overlap::stored_end(&shared.catalog.read());
    if store.log_max_offset() < end {
        behind(shared, end - store.log_max_offset())
    } else if shared.verified_to() < end && shared.follower.lock().has_diverged {
        Standing::Diverged(diverged(shared, "their last records differ"))
    } else {
        awaiting_catalog(shared, store).unwrap_or(Standing::Agreed)
    }
}

/// The standing of a master that only the catalog can tell where its queues end. A send could reuse an offset.
fn awaiting_catalog(shared: &Shared, store: &Store) -> Option<Standing> {
    let is_blank = store.log_min_offset() == store.log_max_offset() && shared.catalog.read().version() == 0;
    if shared.gate.is_read() {
        return None;
    }

    let reason = if is_blank {
        "this store is empty"
    } else if has_skipped(shared, store, &shared.local.state()) {
        "this store lacks the start of the commit log"
    } else {
        return None;
    };
    Some(Standing::Behind(format!(
        "{reason}, and cannot read {} to learn where its queues end; sends are accepted when it can, so see the health \
         check tier, or promote another replica",
        shared.bucket.url()
    )))
}

/// Whether a replica has skipped a part of the log whose queues its copy of the catalog does not know yet.
pub(super) fn has_skipped(shared: &Shared, store: &Store, state: &State) -> bool {
    // With `tieredStoreDeleteUnuploaded`, the replica may have had the part and deleted it.
    !shared.options.load().deletes_unuploaded
        && state.was_slave
        && store.log_min_offset() > state.verified.log_offset.max(state.first_log_start)
}

/// The standing of a master that has yet to copy so many bytes.
pub(super) fn behind(shared: &Shared, bytes: i64) -> Standing {
    Standing::Behind(format!(
        "this master is {bytes} bytes behind {}, and accepts sends when it has copied them; if that does not proceed, \
         let it read and write the bucket (see the health check tier), or promote a replica that has them",
        shared.bucket.url()
    ))
}

/// The error for a bucket that is not the one to which this store's master uploads, if it is not.
pub(super) fn check_catalog_id(shared: &Shared) -> Result<()> {
    let own = shared.catalog_id();
    if shared.local.state().fits_catalog(own) {
        return Ok(());
    }
    let message = format!(
        "tieredStoreUrl={} has {}, but this broker's master has uploaded messages. All replicas must share one bucket \
         or directory: correct the URL or the mount. To give up the master's bucket, stop this broker and remove the \
         directory {DIRECTORY} from its store",
        shared.bucket.url(),
        if own.is_some() { "another catalog" } else { "no catalog" },
    );
    Err(Error::new(ErrorKind::Foreign, message))
}

/// The message for a log and a bucket that each have messages which the other lacks.
pub(super) fn diverged(shared: &Shared, reason: &str) -> String {
    format!(
        "tieredStoreUrl={} and this store have different messages: {reason}. Both are unchanged. To keep both, give the \
         master another prefix and remove the directory {DIRECTORY} from its store; the old prefix can then be restored \
         into a new store. To continue with this store, stop any other master or copy, and run `raptormq replicas resume` \
         for the master",
        shared.bucket.url()
    )
}

/// Decides where the log and the catalog meet. Sets the standing, unless the result is a plan that is not behind.
fn plan(session: &Session, term: Term, catalog: &Catalog) -> Result<Plan> {
    let shared = &*session.shared;
    let store = session.host.store();
    let state = shared.local.state();
    let url = shared.bucket.url();

    if shared.gate.has_accepted(term, Loss::MastersBucket) {
        // The follower repeats the write, and reports its error.
        let _ = shared.local.update(|state| state.master_catalog_id = None);
    }
    if let Err(error) = check_catalog_id(shared) {
        return Err(reject(shared, term, Standing::Diverged, error.to_string(), Loss::MastersBucket));
    }

    let verified_to = state.verified.log_offset;
    let progress = catalog.progress().log_offset;
    let log_end = store.log_max_offset();
    if verified_to > progress {
        let message = format!(
            "tieredStoreUrl={url} has no catalog, but the log before offset {verified_to} was uploaded. Correct the \
             URL; or, to give up those messages, remove the directory {DIRECTORY} from the store"
        );
        return Err(Error::new(ErrorKind::Foreign, message));
    }

    let restarted =
        catalog.queues().find(|(topic, id, queue)| reuses_offsets(shared, store, &state, (topic, *id), queue));
    if let Some((topic, ..)) = restarted
        && !shared.gate.has_accepted(term, Loss::RestartedQueues)
    {
        let reason = format!("the topic {topic} restarted at offset 0 here before its archived messages were known");
        return Err(reject(shared, term, Standing::Diverged, diverged(shared, &reason), Loss::RestartedQueues));
    }

    let common = common_end(catalog, &state);
    let later_segments = Loss::Segments { from: common.log_offset };
    if shared.gate.has_accepted(term, later_segments) {
        return Ok(Plan { log_offset: common.log_offset, last_record: common.last_record(), is_behind: false });
    }

    if verified_to < progress && store.log_min_offset() == log_end {
        let message = format!(
            "this store is empty, but {url} has its broker's messages. Promote a replica that has them, and start this \
             broker as its slave. Without one, stop this broker, move its store away and run `raptormq store restore`; \
             with elections, do that at every member"
        );
        return Err(reject(shared, term, Standing::Behind, message, later_segments));
    }

    if is_outdated_restore(catalog, &state) {
        let message = format!(
            "the previous master has uploaded messages to {url} since this store was restored, and consumers would skip \
             them. Stop both brokers, move this store away and run `raptormq store restore` again"
        );
        return Err(reject(shared, term, Standing::Behind, message, later_segments));
    }

    if verified_to == progress {
        return Ok(Plan { log_offset: progress, last_record: catalog.progress().last_record, is_behind: false });
    }
    plan_unverified(session, term, catalog, &state, log_end)
}

/// The plan for a catalog that continues after the verified offset. The local log ends at `log_end`.
fn plan_unverified(session: &Session, term: Term, catalog: &Catalog, state: &State, log_end: i64) -> Result<Plan> {
    let shared = &*session.shared;
    let store = session.host.store();
    let verified_to = state.verified.log_offset;
    debug_assert!(verified_to < catalog.progress().log_offset, "the catalog has no unverified part to compare");

    let end = overlap::messages_end(catalog);
    let at_verified = Plan { log_offset: verified_to, last_record: state.verified.last_record(), is_behind: false };
    if verified_to >= end {
        return Ok(at_verified);
    }

    let is_behind = log_end < end;
    if is_behind {
        shared.gate.set_if(term, presumed(shared, store), |old| *old == Standing::Agreed);
    }

    let compared = overlap::compare(shared, store, catalog, state, end.min(log_end))
        .map_err(|error| with_loss_if_damage(shared, catalog, error))?;
    if let Overlap::Same(last_record) = compared
        && !catch_up::crosses_restore(store, catalog, end)
    {
        if is_behind {
            shared.gate.set(term, behind(shared, end - log_end));
        }
        return Ok(Plan { log_offset: end, last_record, is_behind });
    }

    // The bucket no longer has the unverified messages, so the catalog can be rewound.
    if overlap::stored_end(catalog) <= verified_to {
        return Ok(at_verified);
    }

    let reason = match compared {
        Overlap::Same(_) => "the broker has been restored since".to_owned(),
        Overlap::Different => {
            format!("those from log offset {verified_to} to {end} are not those of the local commit log")
        }
    };
    let later_segments = Loss::Segments { from: common_end(catalog, state).log_offset };
    Err(reject(shared, term, Standing::Diverged, diverged(shared, &reason), later_segments))
}

/// Sets the standing, and returns an error that an operator can end by accepting `loss`.
fn reject(shared: &Shared, term: Term, standing: fn(String) -> Standing, message: String, loss: Loss) -> Error {
    shared.gate.set(term, standing(message.clone()));
    Error::new(ErrorKind::Foreign, message).with_loss(loss)
}

/// Where the catalog ends without the segments that are not known to be from this log.
fn common_end(catalog: &Catalog, state: &State) -> Checkpoint {
    let common = match state.restored_at {
        Some(restored_at) if is_outdated_restore(catalog, state) => Checkpoint::new(restored_at, None),
        _ => state.verified,
    };
    rewind::boundary(catalog, common)
}

/// Lets an operator give up the segments that a damaged object keeps this master from comparing or copying.
fn with_loss_if_damage(shared: &Shared, catalog: &Catalog, error: Error) -> Error {
    let from = common_end(catalog, &shared.local.state()).log_offset;
    if error.is_damage() { error.with_loss(Loss::Segments { from }) } else { error }
}

/// Whether the bucket has got messages between the point of this store's restore and the start of its log.
fn is_outdated_restore(catalog: &Catalog, state: &State) -> bool {
    let Some(restored_at) = state.restored_at else { return false };
    if state.verified.log_offset > state.first_log_start {
        return false;
    }

    let mut later = catalog.segments().iter().filter(|segment| segment.bytes > 0 && segment.log.end > restored_at);
    later.any(|segment| segment.log.start < state.first_log_start)
}

/// Whether this master began the queue again because it had neither a record of it nor the catalog. An upload would
/// look like a recreated topic, and delete the archived messages.
fn reuses_offsets(shared: &Shared, store: &Store, state: &State, name: (&str, i32), archived: &QueueState) -> bool {
    let (topic, queue_id) = name;
    let is_unseen = archived.last_log_offset < store.log_min_offset().min(state.verified.log_offset);
    if !is_unseen || archived.offsets.is_empty() {
        return false;
    }
    if shared.local.deleted_before(topic, queue_id) > archived.last_log_offset {
        return false;
    }

    let Some(queue) = store.queue(topic, queue_id) else { return false };
    let Ok(Some(first)) = store.local_log_offset_of(&queue, 0) else { return false };
    state.master_from.is_some_and(|master_from| first >= master_from)
}
