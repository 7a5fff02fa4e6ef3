//! Compares the unverified end of the log with the segments, record by record. [`super::agreement`] can compare only
//! where a segment ends, and the log of a replica that is behind ends anywhere.

use std::ops::Range;

use bytes::Bytes;
use raptormq_protocol::collections::DynSort;
use raptormq_protocol::message::record::{RecordHead, RecordView};
use raptormq_protocol::message::sys_flag;
use raptormq_store::{ReadError, Store};

use super::shared::Shared;
use crate::bucket::Bucket;
use crate::catalog::Catalog;
use crate::segment::{self, Directory, Fingerprint, Segment};
use crate::state::State;
use crate::write::is_uploaded;
use crate::{Error, ErrorKind, Result};

/// A segment is downloaded in ranges of this length, or of one larger block.
const RANGE_BYTES: u64 = 8 << 20;

/// The result of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Overlap {
    /// The log and the bucket have the same messages in the range. The value is the range's last record.
    Same(Option<Fingerprint>),
    /// They have different ones, or nothing shows that they belong together.
    Different,
}

/// A record of a segment.
pub(super) struct Uploaded {
    pub(super) log_offset: i64,
    pub(super) bytes: Bytes,
    /// False if its topic was deleted.
    pub(super) is_live: bool,
}

/// The log offset after all uploaded messages, including those that have expired. The catalog's progress may be
/// further, by records that are not uploaded.
pub(super) fn messages_end(catalog: &Catalog) -> i64 {
    let end = catalog.segments().last().map_or(0, |last| last.log.end);
    let has_later_messages = catalog.queues().any(|(_, _, queue)| queue.last_log_offset >= end);
    if has_later_messages { catalog.progress().log_offset } else { end }
}

/// The log offset after the messages that the bucket still has.
pub(super) fn stored_end(catalog: &Catalog) -> i64 {
    catalog.segments().iter().rfind(|segment| segment.bytes > 0).map_or(0, |last| last.log.end)
}

/// Compares the log from the verified offset up to `end`. The last result is remembered, so retries download nothing.
pub(super) fn compare(shared: &Shared, store: &Store, catalog: &Catalog, state: &State, end: i64) -> Result<Overlap> {
    let range = state.verified.log_offset..end;
    if let Some((compared, overlap)) = &*shared.last_overlap.lock()
        && *compared == range
    {
        return Ok(*overlap);
    }

    let overlap = compare_records(&shared.bucket, store, catalog, state, end)?;
    *shared.last_overlap.lock() = Some((range, overlap));
    Ok(overlap)
}

fn compare_records(bucket: &Bucket, store: &Store, catalog: &Catalog, state: &State, end: i64) -> Result<Overlap> {
    let verified_to = state.verified.log_offset;
    let mut next = verified_to.max(store.log_min_offset());
    let mut last = state.verified.last_record();
    let mut is_related = verified_to > 0 && verified_to == next;

    for segment in segments_in(catalog, next..end) {
        for uploaded in download(bucket, catalog, segment, next..end)? {
            if local_record(store, uploaded.log_offset)?.as_ref() != Some(&uploaded.bytes) {
                return Ok(Overlap::Different);
            }
            next = uploaded.log_offset + uploaded.bytes.len() as i64;
            last = Some(Fingerprint::of(uploaded.log_offset, &uploaded.bytes));
            is_related = true;
        }
    }

    if !is_related {
        return Ok(Overlap::Different);
    }

    // After the last common record, the log must have no message that the bucket should have too.
    while next < end {
        let head = store.log_part(next, size_of::<u64>()).map_err(unreadable)?.unwrap_or_default();
        if let RecordHead::Blank(len @ 1..) = RecordHead::read(&head) {
            next += len as i64;
            continue;
        }

        let bytes = local_record(store, next)?.unwrap_or_default();
        let Ok(record) = RecordView::parse(&bytes) else { return Ok(Overlap::Different) };
        let is_own = state.master_from.is_some_and(|from| from <= next);
        let is_live = catalog.queue(record.topic, record.queue_id).is_some_and(|queue| queue.live_from <= next);
        if is_uploaded(record.topic) && sys_flag::is_queued(record.sys_flag) && (is_own || is_live) {
            return Ok(Overlap::Different);
        }

        last = Some(Fingerprint::of(next, &bytes));
        next += bytes.len() as i64;
    }
    Ok(if next == end { Overlap::Same(last) } else { Overlap::Different })
}

/// The segments that cover a part of a range of the log.
pub(super) fn segments_in(catalog: &Catalog, log: Range<i64>) -> impl Iterator<Item = &Segment> {
    let stored = catalog.segments().iter().filter(|segment| segment.bytes > 0);
    stored.filter(move |segment| segment.log.start.max(log.start) < segment.log.end.min(log.end))
}

/// The records of a segment that begin in a range of the log, in its order.
pub(super) fn download(
    bucket: &Bucket,
    catalog: &Catalog,
    segment: &Segment,
    log: Range<i64>,
) -> Result<Vec<Uploaded>> {
    let get = |range| bucket.block_on(bucket.get_range(&segment.name(), range));
    let directory = Directory::decode(segment, &get(segment.directory_at..segment.bytes)?)?;
    let mut records = Vec::new();
    let mut range = 0..0;
    let mut bytes = Bytes::new();

    for (run, numbers) in directory.runs() {
        if run.last_log_offset < log.start || run.first_log_offset >= log.end {
            continue;
        }

        let live_from = catalog.queue(&run.topic, run.queue_id).map_or(i64::MAX, |queue| queue.live_from);
        for block in &directory.blocks()[numbers.clone()] {
            let Range { start, end } = block.range;
            if end > range.end {
                range = start..end.max(segment.table_at.min(start + RANGE_BYTES));
                bytes = get(range.clone())?;
            }

            let content = &bytes[(start - range.start) as usize..(end - range.start) as usize];
            segment.verify_block(block, content)?;
            for record in segment::records(content) {
                let record = bytes.slice_ref(record?);
                let invalid = |error| Error::new(ErrorKind::Corrupt, format!("{} is corrupt: {error}", segment.name()));
                let log_offset = RecordView::parse(&record).map_err(invalid)?.log_offset;
                if log.contains(&log_offset) {
                    records.push(Uploaded { log_offset, bytes: record, is_live: log_offset >= live_from });
                }
            }
        }
    }

    records.dyn_sort_by_key(|record| record.log_offset);
    Ok(records)
}

fn local_record(store: &Store, log_offset: i64) -> Result<Option<Bytes>> {
    match store.local_record(log_offset) {
        Ok(record) => Ok(Some(record)),
        Err(ReadError::NotThere(_) | ReadError::Damaged { .. }) => Ok(None),
        Err(error @ ReadError::Io(_)) => Err(unreadable(error)),
    }
}

fn unreadable(error: ReadError) -> Error {
    Error::new(ErrorKind::Local, format!("cannot compare the commit log with the bucket: {error}"))
}
