//! The trace records of consumers.
//!
//! The two records of an attempt are paired by the message's location and the time of its pop. Both are in the receipt
//! handle, so any proxy can record the end of an attempt.

use std::collections::HashMap;

use parking_lot::Mutex;
use raptormq_grpc::{self as pb, Code};
use raptormq_protocol::hash::java_hash;
use raptormq_protocol::message::id::OffsetMessageId;
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::trace::{CONSUME_FAILED, CONSUME_SUCCESS, Event, Subject};

use super::delivery::Popped;
use super::lease::Lease;
use super::receipt::{self, Location, Receipt, Source};
use crate::Proxy;
use crate::call::Call;
use crate::trace::subject;

/// At least this many of the latest extensions are remembered, and at most twice as many.
const EXTENSIONS_MAX: usize = 50_000;

/// Records the start of an attempt for each message.
#[inline(never)]
pub(super) fn delivered(proxy: &Proxy, call: &Call, messages: &[Popped]) {
    for popped in messages {
        let record = popped.view();
        let properties = record.properties();
        let offset_id = || OffsetMessageId { store_host: record.store_host, log_offset: record.log_offset }.text();
        let message_id = Properties(&properties).get(name::UNIQ_KEY).map_or_else(offset_id, str::to_owned);
        let keys = Properties(&properties).get(name::KEYS);
        let subject = Subject { keys, ..subject(proxy, call, &popped.location.source.group, &message_id) };
        let request_id = &request_id(&popped.location, popped.receipt.pop_time_ms);
        proxy.tracer.record(&subject, &Event::SubBefore { request_id, retries: popped.attempt.saturating_sub(1) });
    }
}

/// Records a success for each ack that the broker has accepted.
#[inline(never)]
pub(super) fn acked(proxy: &Proxy, call: &Call, group: &str, topic: &str, entries: &[pb::AckMessageResultEntry]) {
    for entry in entries.iter().filter(|entry| entry.status.as_ref().is_some_and(|status| status.code() == Code::Ok)) {
        if let Some((location, receipt)) = receipt::parse(&entry.receipt_handle, group, topic) {
            end_attempt(proxy, &subject(proxy, call, group, &entry.message_id), &location, receipt, CONSUME_SUCCESS);
        }
    }
}

/// A push consumer changes the invisible time only after a failure. A simple consumer may just need more time, so its
/// attempt continues with the `new` receipt.
pub(super) fn invisible_time_changed(proxy: &Proxy, call: &Call, lease: &Lease, new: Receipt) {
    if proxy.sessions.is_push_consumer(&call.client_id) {
        failed(proxy, call, lease);
    } else {
        proxy.consumers.extensions.insert(&lease.location, lease.first, new);
    }
}

/// Records that the consumer could not process the message.
pub(super) fn failed(proxy: &Proxy, call: &Call, lease: &Lease) {
    let subject = subject(proxy, call, &lease.location.source.group, &lease.message_id);
    end_attempt(proxy, &subject, &lease.location, lease.first, CONSUME_FAILED);
}

fn end_attempt(proxy: &Proxy, subject: &Subject<'_>, location: &Location, receipt: Receipt, code: u8) {
    let pop_time_ms = proxy.consumers.extensions.take_pop_time_ms(location, receipt);
    let elapsed_ms = proxy.consumers.clocks.time_ms(&location.source.broker).saturating_sub(pop_time_ms);
    proxy.tracer.record(subject, &Event::SubAfter { request_id: &request_id(location, pop_time_ms), elapsed_ms, code });
}

fn request_id(location: &Location, pop_time_ms: i64) -> String {
    let Source { group, broker, .. } = &*location.source;
    format!("{:08X}{:08X}{:016X}{pop_time_ms:X}", java_hash(group), java_hash(broker), location.log_offset)
}

/// The original pop times of the handles that simple consumers have extended, which replaces the time in a handle.
#[derive(Default)]
pub(super) struct Extensions(Mutex<Generations>);

/// The keys are the request ids that the new handles would have. An attempt may never end, so old entries are evicted.
#[derive(Default)]
struct Generations {
    current: HashMap<String, i64>,
    previous: HashMap<String, i64>,
}

impl Extensions {
    fn insert(&self, location: &Location, old: Receipt, new: Receipt) {
        let pop_time_ms = self.take_pop_time_ms(location, old);
        let mut generations = self.0.lock();
        if generations.current.len() >= EXTENSIONS_MAX {
            generations.previous = std::mem::take(&mut generations.current);
        }
        generations.current.insert(request_id(location, new.pop_time_ms), pop_time_ms);
    }

    /// When the attempt with this receipt began.
    fn take_pop_time_ms(&self, location: &Location, receipt: Receipt) -> i64 {
        let key = request_id(location, receipt.pop_time_ms);
        let Generations { current, previous } = &mut *self.0.lock();
        current.remove(&key).or_else(|| previous.remove(&key)).unwrap_or(receipt.pop_time_ms)
    }
}
