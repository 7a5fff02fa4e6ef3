//! Gives imported records consecutive log offsets, and uploads them in segments.

use raptormq_protocol::message::record::{self, Placement, RecordView};
use raptormq_store::QueueType;

use crate::Result;
use crate::bucket::Bucket;
use crate::catalog::{Change, Log};
use crate::segment::Builder;
use crate::write::put_segment;

/// Holds one segment in memory.
pub(super) struct Packer<'a> {
    bucket: &'a Bucket,
    log: &'a mut Log,
    segment_bytes: usize,
    builder: Builder,
    /// The memory that the builder uses.
    cost: usize,
    /// Whether the builder is at the queue of the next record.
    is_in_queue: bool,
    /// The log offset of the builder's first record.
    start: i64,
    /// The log offset of the next record.
    next: i64,
    record: Vec<u8>,
    /// Adds the uploaded segments to the catalog.
    changes: Vec<Change>,
}

impl<'a> Packer<'a> {
    pub(super) fn new(bucket: &'a Bucket, log: &'a mut Log, segment_bytes: usize, start: i64) -> Packer<'a> {
        let (builder, record, changes) = (Builder::new(segment_bytes), Vec::new(), Vec::new());
        Packer { bucket, log, segment_bytes, builder, cost: 0, is_in_queue: false, start, next: start, record, changes }
    }

    /// Announces that the next record belongs to another queue.
    pub(super) fn end_queue(&mut self) {
        self.is_in_queue = false;
    }

    /// Adds a record, whose bytes are `bytes`.
    pub(super) fn push(&mut self, view: &RecordView<'_>, bytes: &[u8], queue_type: QueueType) -> Result<()> {
        if self.cost + Builder::cost(view) > self.segment_bytes {
            self.upload()?;
            self.builder = Builder::new(self.segment_bytes);
        }
        if !std::mem::replace(&mut self.is_in_queue, true) {
            self.builder.begin_queue(view.topic, view.queue_id, queue_type);
            self.cost += Builder::QUEUE_COST + view.topic.len();
        }
        bytes.clone_into(&mut self.record);
        let RecordView { queue_offset, store_timestamp_ms, .. } = *view;
        record::patch(&mut self.record, &Placement { queue_offset, log_offset: self.next, store_timestamp_ms });
        // The CRC of `enabledAppendPropCRC` covers the log offset.
        if record::sealed(&self.record).is_some() {
            record::seal(&mut self.record);
        }
        self.builder.push(&self.record)?;
        self.cost += Builder::cost(view);
        self.next += bytes.len() as i64;
        Ok(())
    }

    /// Uploads the rest. Returns the changes for the catalog, and the log offset after the last record.
    pub(super) fn finish(mut self) -> Result<(Vec<Change>, i64)> {
        self.upload()?;
        Ok((self.changes, self.next))
    }

    fn upload(&mut self) -> Result<()> {
        let builder = std::mem::replace(&mut self.builder, Builder::new(0));
        if let Some(built) = builder.finish(self.log.next_id(), self.start..self.next, None) {
            put_segment(self.bucket, &built.segment, built.parts)?;
            self.changes.push(Change::Add(built.segment, built.runs));
        }
        (self.start, self.cost, self.is_in_queue) = (self.next, 0, false);
        Ok(())
    }
}
