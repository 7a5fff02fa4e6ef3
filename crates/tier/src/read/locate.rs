//! Finds the run that has a queue offset.
//!
//! The catalog's marks narrow it down to a range of the log. If every run has a mark, that is enough. Otherwise the
//! directories of the segments in that range are searched. A search keeps only log offsets between its steps, so
//! segments may be rewritten meanwhile.

use std::ops::Range;

use smol_str::SmolStr;

use super::Source;
use super::fetch::Location;
use super::scans::Scan;
use crate::Result;
use crate::catalog::{Catalog, Mark, QueueState};
use crate::segment::Segment;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct QueueName {
    pub(super) topic: SmolStr,
    pub(super) queue_id: i32,
}

/// The conditions that a record must meet: it is not before any of these.
#[derive(Clone, Copy, Debug)]
pub(super) struct Start {
    pub(super) offset: i64,
    pub(super) log_offset: i64,
    pub(super) time_ms: i64,
}

/// Two known places of a queue, between which a record is.
struct Bounds {
    /// A log offset at or before the record.
    from: i64,
    /// The next mark, or the queue's last record and its end.
    to: Mark,
    /// Whether no run starts between them.
    is_exact: bool,
}

impl QueueName {
    pub(super) fn new(topic: &str, queue_id: i32) -> QueueName {
        QueueName { topic: SmolStr::new(topic), queue_id }
    }
}

impl Source {
    /// The first run that reaches the offset and log offset of `start`, after raising them to what the catalog shows to
    /// be live. The search begins at `hint` if that is plausible.
    pub(super) async fn locate(
        &self,
        queue: &QueueName,
        start: &mut Start,
        hint: Option<i64>,
    ) -> Result<Option<Location>> {
        let Some(Bounds { from, to, is_exact }) = narrow(&self.catalog.read(), queue, start) else { return Ok(None) };
        let mut span = from..to.log_offset + 1;
        let mut next = Some(hint.filter(|hint| !is_exact && span.contains(hint)).unwrap_or(from));
        let (mut offset, mut found) = (start.offset, None);
        loop {
            let Some(probe) = choose(self.catalog.read().segments(), &span, next.take()) else { return Ok(found) };
            let probed_from = probe.log.start;
            match self.first_run(queue, probe, &span).await? {
                Some(at) if at.run.offsets.end <= offset || at.run.last_log_offset < start.log_offset => {
                    offset = offset.max(at.run.offsets.end);
                    let is_last = is_exact || at.run.offsets.end >= to.offset;
                    let skip_to = if is_last { to.log_offset } else { start.log_offset };
                    span.start = at.open.segment.log.end.max(skip_to);
                    // Try the next run first if it is likely to be the one.
                    let is_likely = at.run.offsets.end == start.offset || skip_to >= at.open.segment.log.end;
                    next = is_likely.then_some(span.start);
                }
                Some(at) if at.run.offsets.start <= offset || at.run.first_log_offset <= start.log_offset => {
                    return Ok(Some(at));
                }
                later => {
                    found = later.or(found);
                    span.end = probed_from;
                }
            }
        }
    }

    /// The queue's first run within `span`, in `segment` or a later one.
    async fn first_run(&self, queue: &QueueName, mut segment: Segment, span: &Range<i64>) -> Result<Option<Location>> {
        let first = segment.id;
        loop {
            let open = self.fetcher.open(segment).await?;
            // A run outside the span belongs to another queue of the same name.
            if let Some((run, numbers)) = open.directory().run(&queue.topic, queue.queue_id).cloned()
                && run.last_log_offset >= span.start
                && run.first_log_offset < span.end
            {
                return Ok(Some(Location { open, run, numbers }));
            }
            let scan = Scan { queue: queue.clone(), span: span.clone(), first };
            let rest = self.scans.advance(&self.catalog.read(), scan, &open.segment)..span.end;
            let Some(next) = overlapping(self.catalog.read().segments(), &rest).first().cloned() else {
                return Ok(None);
            };
            segment = next;
        }
    }
}

/// A time that is not before the store timestamp of the message at `offset`, from the catalog alone.
pub(super) fn latest_time(catalog: &Catalog, queue: &QueueName, offset: i64) -> Option<i64> {
    let state = catalog.queue(&queue.topic, queue.queue_id).filter(|state| state.offsets.contains(&offset))?;
    let Bounds { from, to, is_exact } = bounds(state, offset, state.live_from);
    let segment = catalog.segment_at(if is_exact { from } else { to.log_offset });
    Some(segment.map_or(state.last_ms, |segment| segment.last_ms.min(state.last_ms)))
}

/// The segments that overlap a range of the log.
pub(super) fn overlapping<'a>(segments: &'a [Segment], log: &Range<i64>) -> &'a [Segment] {
    let segments = &segments[segments.partition_point(|segment| segment.log.end <= log.start)..];
    if log.is_empty() { &[] } else { &segments[..segments.partition_point(|segment| segment.log.start < log.end)] }
}

/// Raises `start` past deleted records and expired segments. Returns `None` if nothing is left.
fn narrow(catalog: &Catalog, queue: &QueueName, start: &mut Start) -> Option<Bounds> {
    let state = catalog.queue(&queue.topic, queue.queue_id)?;
    start.offset = start.offset.max(state.offsets.start);
    start.log_offset = start.log_offset.max(state.live_from);
    if start.offset >= state.offsets.end {
        return None;
    }
    let log = bounds(state, start.offset, start.log_offset).from.max(start.log_offset)..state.last_log_offset + 1;
    let first = overlapping(catalog.segments(), &log).iter().find(|segment| segment.last_ms >= start.time_ms)?;
    start.log_offset = start.log_offset.max(first.log.start);
    Some(bounds(state, start.offset, start.log_offset))
}

fn bounds(state: &QueueState, offset: i64, log_offset: i64) -> Bounds {
    let count = state.marks.partition_point(|mark| mark.offset <= offset || mark.log_offset <= log_offset);
    let mark = state.marks[..count].last();
    let end = Mark { offset: state.offsets.end, log_offset: state.last_log_offset };
    Bounds {
        from: mark.map_or(state.live_from, |mark| mark.log_offset.max(state.live_from)),
        to: state.marks.get(count).copied().unwrap_or(end),
        is_exact: mark.is_some_and(|mark| mark.log_offset >= state.sampled_to),
    }
}

/// The segment to search next: the one at or after `preferred`, or else the middle one.
fn choose(segments: &[Segment], span: &Range<i64>, preferred: Option<i64>) -> Option<Segment> {
    let segments = overlapping(segments, span);
    let preferred = preferred.and_then(|from| overlapping(segments, &(from..span.end)).first());
    preferred.or(segments.get(segments.len() / 2)).cloned()
}
