//! How a new master takes over the catalog, and when it must not.

use raptormq_store::Store;

use super::local::Term;
use super::shared::Shared;
use super::worker::Session;
use crate::catalog::{Catalog, Change, Progress, QueueState};
use crate::segment::Directory;
use crate::state::{DIRECTORY, State};
use crate::{Error, ErrorKind, Result};

/// Becomes the catalog's writer, if the log continues it. Otherwise nothing is written.
pub(super) fn claim(session: &mut Session, term: Term) -> Result<()> {
    let (shared, address) = (&*session.shared, session.host.address());
    let (state, catalog) = (shared.local.state(), shared.catalog.read().clone());
    let (writer_epoch, writer) = catalog.writer().unwrap_or_default();
    if !state.was_slave && (1..catalog.generation()).contains(&state.generation) && writer != address {
        let reason = format!("the master {writer} has taken it over since this store was last a slave");
        return Err(foreign(shared, &reason, "Start this broker as a slave. If that master is gone for good, rebuild"));
    }
    let rewind = plan(shared, session.host.store(), &catalog, &state)?;

    let mut changes = vec![Change::TakeOver { epoch: term.epoch, address: address.clone() }];
    // A writer that was known before this election is not a successor, so its epoch is from another series.
    let precedes = term.known_generation == catalog.generation() && rewind.is_none();
    if precedes && (1..writer_epoch).contains(&term.epoch) {
        changes.insert(0, Change::TakeOver { epoch: 0, address });
    }
    shared.bucket.block_on(shared.bucket.check_conditional_writes())?;
    // Recorded first, so that a restart does not mistake this takeover for another master's. On a full disk the
    // address has to do.
    let _ = shared.local.update(|state| state.generation = catalog.generation() + changes.len() as u64);
    session.commit(changes)?;
    let generation = session.shared.catalog.read().generation();
    let _ = session.shared.local.update(|state| state.generation = generation);
    Ok(())
}

/// Makes the catalog end within the local log. The previous writer may have added to it until [`claim`] fenced it.
pub(super) fn align(session: &mut Session, term: Term) -> Result<()> {
    let shared = &*session.shared;
    let catalog = shared.catalog.read().clone();
    if let Some(to) = plan(shared, session.host.store(), &catalog, &shared.local.state())? {
        let tail = &catalog.segments()[catalog.segments().partition_point(|one| one.log.end <= to.log_offset)..];
        let mut dropped = Vec::new();
        for segment in tail {
            let range = segment.directory_at..segment.bytes;
            let bytes = shared.bucket.block_on(shared.bucket.get_range(&segment.name(), range))?;
            dropped.extend(Directory::decode(segment, &bytes)?.runs().iter().map(|(run, _)| run.clone()));
        }
        session.commit(vec![Change::Rewind { to, dropped }])?;
        tracing::warn!(
            target: raptormq_config::TERMINAL,
            "the previous master uploaded messages that this one lacks; {} segments with log offsets {} to {} stay in {} \
             but are no longer served",
            tail.len(),
            to.log_offset,
            catalog.progress().log_offset,
            session.shared.bucket.url(),
        );
    }
    session.shared.local.took_over(term);
    Ok(())
}

/// The error for a catalog that this store does not continue. `remedy` ends with the verb for restoring.
pub(super) fn foreign(shared: &Shared, reason: &str, remedy: &str) -> Error {
    let message = format!(
        "tieredStoreUrl={} cannot be used with this store: {reason}. {remedy} the store from the bucket with `raptormq \
         store restore`; or choose another prefix, and remove the directory {DIRECTORY} from the store",
        shared.bucket.url()
    );
    Error::new(ErrorKind::Foreign, message)
}

/// The point to which the catalog must be rewound, if any.
fn plan(shared: &Shared, store: &Store, catalog: &Catalog, state: &State) -> Result<Option<Progress>> {
    let (verified_to, end) = (state.verified.log_offset, catalog.progress().log_offset);
    if verified_to > end {
        let reason = format!("it has no catalog, but the log before offset {verified_to} was uploaded");
        return Err(foreign(shared, &reason, "Correct the URL, and if necessary rebuild"));
    }
    let mut queues = catalog.queues();
    if let Some((topic, ..)) =
        queues.find(|(topic, id, queue)| reuses_offsets(shared, store, state, (topic, *id), queue))
    {
        let reason = format!("the topic {topic} restarted at offset 0 here before its archived messages were known");
        return Err(foreign(shared, &reason, "Delete the topic once its new messages are consumed; or rebuild"));
    }
    if verified_to == end {
        return Ok(None);
    }
    let to = boundary(catalog, state);
    if state.was_slave && verified_to > 0 && to.log_offset >= store.log_min_offset() {
        return Ok(Some(to));
    }
    let reason = format!("its messages from log offset {verified_to} to {end} are not those of the local commit log");
    Err(foreign(shared, &reason, "Start this broker as a slave of the master that has them; or rebuild"))
}

/// The last verified point that is not within a segment.
fn boundary(catalog: &Catalog, state: &State) -> Progress {
    let (segments, verified) = (catalog.segments(), state.verified);
    let (before, after) = segments.split_at(segments.partition_point(|one| one.log.end <= verified.log_offset));
    let complete_ms = before.last().map_or(0, |last| last.last_ms).min(catalog.progress().complete_ms);
    match after.first().filter(|next| next.log.start < verified.log_offset) {
        None => Progress { log_offset: verified.log_offset, last_record: verified.last_record(), complete_ms },
        Some(next) => Progress {
            log_offset: next.log.start,
            last_record: before.last().and_then(|last| last.last_record),
            complete_ms,
        },
    }
}

/// Whether this master began the queue again because it had neither a record of it nor the catalog. An upload would
/// look like a recreated topic, and delete the archived messages.
fn reuses_offsets(shared: &Shared, store: &Store, state: &State, name: (&str, i32), archived: &QueueState) -> bool {
    let is_unseen = archived.last_log_offset < store.log_min_offset().min(state.verified.log_offset);
    if !is_unseen
        || archived.offsets.is_empty()
        || shared.local.deleted_before(name.0, name.1) > archived.last_log_offset
    {
        return false;
    }
    let first = store.queue(name.0, name.1).and_then(|queue| store.local_log_offset_of(&queue, 0).ok()?);
    first.zip(state.master_from).is_some_and(|(first, master_from)| first >= master_from)
}
