//! Message traces for gRPC clients (`grpcMsgTraceEnable`), which write none themselves.
//!
//! A call only appends its records to a bounded buffer, so tracing cannot delay or fail it. The [`writer`] sends the
//! buffer to the trace topic. `produce::trace` and `consume::trace` decide what is recorded.

mod writer;

use std::collections::VecDeque;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use raptormq_metrics::{Metric, Snapshot};
use raptormq_protocol::trace::{Batch, Event, Record, Subject};

pub(crate) use self::writer::{finish, run};
use crate::Proxy;
use crate::call::Call;
use crate::context::now_ms;

const WRITTEN: Metric =
    Metric::counter("raptormq_proxy_trace_records_total", "Trace records of gRPC clients that brokers have stored.");
const DROPPED: Metric =
    Metric::counter("raptormq_proxy_trace_records_dropped_total", "Trace records of gRPC clients that were dropped.");

/// The capacity of the buffer: about 15 MB, or 50,000 usual records.
const BATCHES_MAX: usize = 128;
/// Nothing else limits the id in an ack. Those of official clients have 34 bytes.
const MESSAGE_ID_BYTES_MAX: usize = 256;

/// The records that have yet to be written, and the counts of the others.
#[derive(Default)]
pub(crate) struct Tracer {
    batches: Mutex<VecDeque<Batch>>,
    /// Created for the first batch. Locked while batches are being sent, and before `batches`.
    writer: tokio::sync::Mutex<Option<writer::Writer>>,
    written_count: AtomicU64,
    buffer_full_count: AtomicU64,
    send_failed_count: AtomicU64,
    invalid_id_count: AtomicU64,
}

/// The subject of an event that happens now, in this call.
pub(crate) fn subject<'a>(proxy: &'a Proxy, call: &Call, group: &'a str, message_id: &'a str) -> Subject<'a> {
    let region = Some(proxy.config.region_id.as_str());
    Subject { time_ms: now_ms(), region, group, message_id, keys: None, client: Some(call.peer.client) }
}

impl Tracer {
    /// Buffers a record, or counts it as dropped.
    pub(crate) fn record(&self, subject: &Subject<'_>, event: &Event<'_>) {
        if !(1..=MESSAGE_ID_BYTES_MAX).contains(&subject.message_id.len()) {
            self.invalid_id_count.fetch_add(1, Relaxed);
            return;
        }
        let record = Record::new(subject, event);
        let mut batches = self.batches.lock();
        if batches.len() < BATCHES_MAX && batches.back().is_none_or(Batch::is_full) {
            batches.push_back(Batch::default());
        }
        if let Some(batch) = batches.back_mut().filter(|batch| !batch.is_full()) {
            batch.push(&record);
        } else {
            self.buffer_full_count.fetch_add(1, Relaxed);
        }
    }

    pub(crate) fn collect(&self, snapshot: &mut Snapshot) {
        snapshot.add(WRITTEN, &[], self.written_count.load(Relaxed) as f64);
        for (reason, count) in [
            ("buffer_full", &self.buffer_full_count),
            ("send_failed", &self.send_failed_count),
            ("invalid_id", &self.invalid_id_count),
        ] {
            snapshot.add(DROPPED, &[("reason", reason)], count.load(Relaxed) as f64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_buffer_drops_new_records_and_counts_them() {
        let tracer = Tracer::default();
        // Each record fills a batch.
        let keys = "k".repeat(16_000);
        let subject = Subject { message_id: "id", keys: Some(&keys), ..Subject::default() };
        for _ in 0..BATCHES_MAX + 3 {
            tracer.record(&subject, &Event::SubBefore { request_id: "r", retries: 0 });
        }
        assert_eq!(tracer.batches.lock().len(), BATCHES_MAX);
        assert_eq!(tracer.buffer_full_count.load(Relaxed), 3);
    }
}
