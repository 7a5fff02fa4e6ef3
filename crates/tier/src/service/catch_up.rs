//! Extends the log of a master that is behind the catalog, so that it continues after the uploaded messages.
//!
//! The records of the segments are appended at their own log offsets, as if they came from a master. The records
//! between them were never uploaded, and fillers of the same length take their place. The result is an ordinary log:
//! it keeps its waiting messages, and slaves of any release can copy it.

use std::net::{Ipv4Addr, SocketAddr};

use raptormq_protocol::RESTORE_GAP;
use raptormq_protocol::message::record::{self, Placement, RECORD_BYTES_MIN, RecordParts, RecordView};
use raptormq_protocol::message::sys_flag;
use raptormq_protocol::names::SELF_TEST_TOPIC;
use raptormq_store::{LogCopy, QueueType, Store};

use super::local::Term;
use super::shared::Shared;
use super::worker::Session;
use super::{MissedQueue, overlap, takeover};
use crate::catalog::{Catalog, metadata_name};
use crate::metadata::Metadata;
use crate::segment::Fingerprint;
use crate::state::Checkpoint;
use crate::{Error, ErrorKind, Result};

/// The most bytes that are appended at once, and the usual length of a filler.
const BATCH_BYTES: usize = 1 << 20;
/// The header of the blank record that ends a file.
const BLANK_BYTES: i64 = 8;

/// Extends the log to `end`, and returns the last record that was appended. After an error it can be called again.
pub(super) fn run(session: &mut Session, term: Term, catalog: &Catalog, end: i64) -> Result<Option<Fingerprint>> {
    let shared = session.shared.clone();
    let host = session.host.clone();
    let store = host.store();
    let start = store.log_max_offset();
    let missed = missed_queues(store, catalog, start);
    let mut writer = Writer::new(&shared, store, term)?;
    // Nothing is adopted unless this thread may extend the log.
    writer.guarded(|| Ok(()))?;

    // The metadata is adopted first, because this master's tables will replace those in the bucket.
    host.adopt(&read_metadata(&shared, catalog)?, &missed);

    for segment in overlap::segments_in(catalog, start..end) {
        let records = overlap::download(&shared.bucket, catalog, segment, writer.end()..end)?;
        for uploaded in records.iter().filter(|uploaded| uploaded.is_live) {
            writer.fill_to(uploaded.log_offset)?;
            writer.push(&uploaded.bytes)?;
        }
        writer.fill_to(segment.log.end)?;
        writer.append()?;

        if writer.last.is_some() {
            // A comparison cannot find this point if a filler has replaced the segment's last record.
            store.sync_log().map_err(failed)?;
            let verified = Checkpoint::new(writer.end(), writer.last);
            let _ = shared.local.update(|state| state.verified = verified);
        }

        // Publishing lets retention delete what is uploaded. The next step reports the error.
        let _ = session.publish();
        shared.gate.set(term, takeover::behind(&shared, end - writer.end()));
    }

    writer.fill_to(end)?;
    writer.append()?;
    store.sync_log().map_err(failed)?;

    // The last messages of these queues have expired.
    for MissedQueue { topic, queue_id, end, .. } in &missed {
        let Some(queue) = catalog.queue(topic, *queue_id) else { continue };
        writer.guarded(|| {
            store.continue_queue_at(topic, *queue_id, queue.queue_type, *end).map_err(failed)?;
            store.pad_queue_to(topic, *queue_id, *end).map_err(failed)
        })?;
    }

    tracing::warn!(
        target: raptormq_config::TERMINAL,
        "this master was behind {}, and has copied the messages at log offsets {start} to {end} from there; delayed, \
         timer and half messages that were waiting in that range are not in the bucket",
        shared.bucket.url(),
    );
    Ok(writer.last)
}

/// Whether a queue has advanced further than the log up to `end` explains. A restore leaves such a gap, which a queue
/// with local messages cannot have.
pub(super) fn crosses_restore(store: &Store, catalog: &Catalog, end: i64) -> bool {
    let log_start = store.log_min_offset();
    let missed_count_max = (end - store.log_max_offset()) / RECORD_BYTES_MIN as i64;

    for (topic, queue_id, queue) in catalog.queues() {
        if queue.queue_type != QueueType::Simple {
            continue;
        }

        // Once the log has lost a file, an empty queue says nothing about its end.
        let local_end = store.queue(topic, queue_id).map_or(0, |local| local.max_offset());
        if local_end <= 0 && log_start != 0 {
            continue;
        }

        let missed_count = queue.offsets.end - local_end;
        if missed_count > end - log_start || missed_count > missed_count_max.max(RESTORE_GAP / 2) {
            return true;
        }
    }
    false
}

fn missed_queues(store: &Store, catalog: &Catalog, log_end: i64) -> Vec<MissedQueue> {
    let missed = catalog.queues().filter(|(_, _, queue)| queue.last_log_offset >= log_end);
    let missed = missed.map(|(topic, queue_id, queue)| {
        let local_end = store.queue(topic, queue_id).map_or(0, |local| local.max_offset());
        let is_recreated = queue.live_from >= log_end && queue.offsets.start < local_end;
        MissedQueue { topic: topic.clone(), queue_id, end: queue.offsets.end, is_recreated }
    });
    missed.collect()
}

/// A lost object must not keep the messages from being served.
fn read_metadata(shared: &Shared, catalog: &Catalog) -> Result<Metadata> {
    let Some((id, _)) = catalog.metadata() else { return Ok(Metadata::default()) };
    let name = metadata_name(id);
    let bucket = &shared.bucket;
    match bucket.block_on(bucket.get(&name, Metadata::BYTES_MAX)).and_then(|bytes| Metadata::decode(&name, bytes)) {
        Err(error) if matches!(error.kind, ErrorKind::NotFound | ErrorKind::Corrupt) => {
            tracing::warn!(%error, "cannot read the previous master's topics; create those that this broker lacks");
            Ok(Metadata::default())
        }
        read => read,
    }
}

/// Appends records and fillers in batches.
struct Writer<'a> {
    shared: &'a Shared,
    store: &'a Store,
    term: Term,
    copy: LogCopy,
    /// The bytes that follow the log.
    batch: Vec<u8>,
    last: Option<Fingerprint>,
    /// The store time of the last record, which fillers repeat.
    last_ms: i64,
}

impl<'a> Writer<'a> {
    fn new(shared: &'a Shared, store: &'a Store, term: Term) -> Result<Writer<'a>> {
        let copy = match store.confirmed() {
            Some(_) => store.log_copy_in(store.term().ok_or_else(|| failed("this master has no quorum"))?),
            None => store.log_copy(),
        };
        let last_ms = store.last_record_offset().and_then(|last| super::status::stored_ms(store, last)).unwrap_or(0);
        Ok(Writer { shared, store, term, copy, batch: Vec::new(), last: None, last_ms })
    }

    fn end(&self) -> i64 {
        self.copy.next() + self.batch.len() as i64
    }

    fn push(&mut self, record: &[u8]) -> Result<()> {
        self.last_ms = RecordView::parse(record).map_err(failed)?.store_timestamp_ms;
        self.last = Some(Fingerprint::of(self.end(), record));
        self.batch.extend_from_slice(record);

        if self.batch.len() >= BATCH_BYTES {
            self.append()?;
        }
        Ok(())
    }

    fn fill_to(&mut self, log_offset: i64) -> Result<()> {
        let file_bytes = self.store.log_file_bytes() as i64;
        while self.end() < log_offset {
            let at = self.end();
            let gap_bytes = (log_offset - at) as usize;
            let file_left_bytes = file_bytes - at % file_bytes;

            if gap_bytes < file_left_bytes as usize {
                // The last filler takes the remainder, which might be too short for a record of its own.
                let filler_bytes = if gap_bytes >= 2 * BATCH_BYTES { BATCH_BYTES } else { gap_bytes };
                self.push_filler(filler_bytes)?;
            } else if file_left_bytes == file_bytes {
                // Recovery takes a file without a record for the end of the log.
                let filler_bytes = RECORD_BYTES_MIN + SELF_TEST_TOPIC.len();
                self.push_filler(filler_bytes.min((file_left_bytes - BLANK_BYTES) as usize))?;
            } else {
                self.end_file(at + file_left_bytes)?;
            }
        }
        Ok(())
    }

    /// A filler is a rolled-back message, which neither a queue nor the index has.
    fn push_filler(&mut self, bytes: usize) -> Result<()> {
        if bytes <= RECORD_BYTES_MIN {
            return Err(failed(format_args!("no record fits the {bytes} bytes at log offset {}", self.end())));
        }

        let free = bytes - RECORD_BYTES_MIN;
        let topic = &SELF_TEST_TOPIC[..free.min(SELF_TEST_TOPIC.len())];
        let host = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let parts = RecordParts {
            topic,
            queue_id: 0,
            flag: 0,
            sys_flag: sys_flag::TRANSACTION_ROLLBACK,
            born_timestamp_ms: self.last_ms,
            born_host: host,
            store_host: host,
            reconsume_times: 0,
            prepared_transaction_offset: 0,
            body: &vec![0; free - topic.len()],
            properties: &[],
        };

        let mut filler = Vec::new();
        record::encode(&parts, &mut filler).map_err(failed)?;
        let placement = Placement { queue_offset: 0, log_offset: self.end(), store_timestamp_ms: self.last_ms };
        record::patch(&mut filler, &placement);
        self.push(&filler)
    }

    fn end_file(&mut self, file_end: i64) -> Result<()> {
        let blank = record::blank(u32::try_from(file_end - self.end()).map_err(failed)?);
        self.batch.extend_from_slice(&blank);
        self.append()?;

        // The log has moved on to the next file.
        self.copy = Writer::new(self.shared, self.store, self.term)?.copy;
        if self.end() != file_end {
            return Err(failed("the commit log has changed meanwhile"));
        }
        Ok(())
    }

    fn append(&mut self) -> Result<()> {
        let batch = std::mem::take(&mut self.batch);
        let at = self.copy.next();
        let append = || self.store.append_copy(&mut self.copy, at, &batch, &mut |_| {}).map_err(failed);
        guarded(self.shared, self.term, append)
    }

    fn guarded(&self, change: impl FnOnce() -> Result<()>) -> Result<()> {
        guarded(self.shared, self.term, change)
    }
}

/// Runs `change` if the tier's thread may extend the log, and fails otherwise.
fn guarded(shared: &Shared, term: Term, change: impl FnOnce() -> Result<()>) -> Result<()> {
    if shared.stopping().is_none()
        && let Some(result) = shared.gate.while_behind(term, change)
    {
        return result;
    }
    Err(failed("the broker is changing its role"))
}

fn failed(reason: impl std::fmt::Display) -> Error {
    Error::new(ErrorKind::Local, format!("cannot copy the uploaded messages into the commit log: {reason}"))
}
