//! Decides whether a segment that the catalog does not name may be deleted. One that a failure left repeats other
//! segments. One that was written after the catalog that an operator has put back may have the only copy of its messages.

use std::ops::Range;

use bytes::Bytes;

use super::ReclaimOptions;
use super::expiry::Retention;
use crate::Result;
use crate::bucket::{Bucket, Object};
use crate::catalog::Log;
use crate::segment::{self, Block, Directory, FOOTER_BYTES, Run, Segment};

/// A run of the orphan that has not expired, and what the catalog's segments have of it.
struct Wanted<'a> {
    run: &'a Run,
    blocks: &'a [Block],
    /// The offsets of its queue in those segments, in ascending order.
    found: Vec<Range<i64>>,
    /// The block that has its last offset.
    last: Option<(&'a Segment, Block)>,
}

/// Whether each message of the object has expired, was deleted, or is in a segment of the catalog.
pub(super) fn is_redundant(log: &Log, bucket: &Bucket, object: &Object, options: &ReclaimOptions) -> Result<bool> {
    let Some(footer_at) = object.bytes.checked_sub(FOOTER_BYTES as u64) else { return Ok(true) };
    let proof = bucket.block_on(bucket.get_range(&object.name, footer_at..object.bytes));
    let proof = proof.and_then(|footer| compare(log, bucket, &Segment::from_footer(object.bytes, &footer)?, options));
    proof.or_else(|error| if error.is_damage() { Ok(false) } else { Err(error) })
}

fn compare(log: &Log, bucket: &Bucket, orphan: &Segment, options: &ReclaimOptions) -> Result<bool> {
    let directory = read_directory(bucket, orphan)?;
    let catalog = log.catalog().read();
    let overlaps = |other: &&Segment| other.log.start < orphan.log.end && orphan.log.start < other.log.end;
    let others: Vec<_> = catalog.segments().iter().filter(overlaps).filter(|other| other.bytes > 0).cloned().collect();
    let (retention, now_ms) = (Retention::new(&catalog, options), options.now_ms.min(options.bucket_ms));
    let unexpired = directory.runs().iter().filter(|(run, _)| retention.end_of_run(run) > now_ms);
    let (live, dropped): (Vec<_>, Vec<_>) = unexpired.partition(|(run, _)| catalog.is_live(run));
    drop(catalog);

    let wanted = live.into_iter().map(|(run, numbers)| Wanted {
        run,
        blocks: &directory.blocks()[numbers.clone()],
        found: Vec::new(),
        last: None,
    });
    let mut wanted = Vec::from_iter(wanted);
    for other in others.iter().take(if wanted.is_empty() { 0 } else { usize::MAX }) {
        let directory = read_directory(bucket, other)?;
        wanted.iter_mut().for_each(|wanted| wanted.search(other, &directory));
    }
    if !wanted.iter().all(Wanted::is_found) {
        return Ok(false);
    }
    // Equal offsets prove nothing if another log has used them again. Two logs with one record are equal up to there.
    let mut same_to = i64::MIN;
    if let Some(latest) = wanted.iter().max_by_key(|wanted| wanted.run.last_log_offset) {
        if !latest.has_same_last_record(bucket, orphan)? {
            return Ok(false);
        }
        same_to = latest.run.last_log_offset;
    }
    if others.iter().any(|other| other.last_record.is_some() && other.last_record == orphan.last_record) {
        same_to = i64::MAX;
    }
    // A run that the catalog lacks was deleted only if the catalog has seen that part of the log.
    let is_seen = |log_offset| log_offset <= same_to && others.iter().any(|other| other.log.contains(&log_offset));
    Ok(dropped.iter().all(|(run, _)| is_seen(run.first_log_offset) && is_seen(run.last_log_offset)))
}

impl<'a> Wanted<'a> {
    fn search(&mut self, segment: &'a Segment, directory: &Directory) {
        let Some((_, numbers)) = directory.run(&self.run.topic, self.run.queue_id) else { return };
        for block in &directory.blocks()[numbers.clone()] {
            match self.found.last_mut().filter(|found| found.end == block.offsets.start) {
                Some(found) => found.end = block.offsets.end,
                None => self.found.push(block.offsets.clone()),
            }
            if block.offsets.contains(&(self.run.offsets.end - 1)) && segment.log.contains(&self.run.last_log_offset) {
                self.last = Some((segment, block.clone()));
            }
        }
    }

    fn is_found(&self) -> bool {
        let has = |offsets: &Range<i64>| self.found.iter().any(|of| of.start <= offsets.start && offsets.end <= of.end);
        self.blocks.iter().all(|block| has(&block.offsets))
    }

    fn has_same_last_record(&self, bucket: &Bucket, orphan: &Segment) -> Result<bool> {
        let Some((own, (segment, other))) = self.blocks.last().zip(self.last.as_ref()) else { return Ok(false) };
        let (own, other) = (read_block(bucket, orphan, own)?, read_block(bucket, segment, other)?);
        let last = segment::records(&own).last().transpose()?;
        Ok(segment::records(&other).flatten().any(|record| Some(record) == last))
    }
}

fn read_directory(bucket: &Bucket, segment: &Segment) -> Result<Directory> {
    Directory::decode(
        segment,
        &bucket.block_on(bucket.get_range(&segment.name(), segment.directory_at..segment.bytes))?,
    )
}

fn read_block(bucket: &Bucket, segment: &Segment, block: &Block) -> Result<Bytes> {
    let bytes = bucket.block_on(bucket.get_range(&segment.name(), block.range.clone()))?;
    segment.verify_block(block, &bytes).map(|()| bytes)
}
