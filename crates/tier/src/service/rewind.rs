//! Moves the end of the catalog back. The segments after it are set aside, which only an operator may allow.

use std::collections::BTreeMap;

use super::restored;
use super::worker::Session;
use crate::Result;
use crate::catalog::{Catalog, Change, Progress};
use crate::segment::{Directory, Run, Segment};
use crate::state::Checkpoint;

/// The last point up to `common` that is not within a segment.
pub(super) fn boundary(catalog: &Catalog, common: Checkpoint) -> Checkpoint {
    let Some(split) = catalog.segment_at(common.log_offset) else { return common };
    if split.log.start >= common.log_offset {
        return common;
    }

    let before = catalog.segment_at(split.log.start - 1);
    Checkpoint::new(split.log.start, before.and_then(|before| before.last_record))
}

/// Rewinds the catalog. This also lets the queues end earlier than expired messages or a restore have left them.
pub(super) fn commit(session: &mut Session, catalog: &Catalog, to: Progress) -> Result<()> {
    debug_assert!(to.log_offset <= catalog.progress().log_offset, "a rewind would move the catalog's end forwards");

    let bucket = &session.shared.bucket;
    let is_later = |segment: &&Segment| segment.bytes > 0 && segment.log.end > to.log_offset;
    let later = Vec::from_iter(catalog.segments().iter().filter(is_later));
    let mut dropped = restored::foreign_gaps(session.host.store(), catalog, to.log_offset)?;

    // One run for each queue is enough, and bounds the size of the entry.
    let mut runs = BTreeMap::new();
    for segment in &later {
        let bytes = bucket.block_on(bucket.get_range(&segment.name(), segment.directory_at..segment.bytes));
        let directory = match bytes.and_then(|bytes| Directory::decode(segment, &bytes)) {
            // The catalog's marks then tell where the queues end.
            Err(error) if error.is_damage() => continue,
            decoded => decoded?,
        };
        for (run, _) in directory.runs() {
            let first = runs.entry((run.topic.clone(), run.queue_id)).or_insert(Run { bytes: 0, ..run.clone() });
            first.bytes = first.bytes.saturating_add(run.bytes);
        }
    }

    dropped.extend(runs.into_values());
    session.commit(vec![Change::Rewind { to, dropped }])?;

    if !later.is_empty() {
        tracing::warn!(
            target: raptormq_config::TERMINAL,
            "{} segments from log offset {} on are now set aside in {}; `raptormq store check` lists them",
            later.len(),
            to.log_offset,
            session.shared.bucket.url(),
        );
    }
    Ok(())
}
