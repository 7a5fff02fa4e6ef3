//! The records of message traces, which clients and proxies send to a trace topic in batches.
//!
//! A record is text whose fields are separated by 0x01 and which ends with 0x02. RocketMQ's tools fail on a whole batch
//! if they cannot parse one record. Java: `client/trace/TraceDataEncoder.java`.

use std::collections::BTreeSet;
use std::fmt::{Display, Write as _};
use std::net::SocketAddr;

/// Separates the fields of a record.
pub const FIELD_END: char = '\u{1}';
/// Ends a record.
pub const RECORD_END: char = '\u{2}';
const SEPARATORS: [char; 2] = [FIELD_END, RECORD_END];

/// The ordinal of Java's `ConsumeReturnType.SUCCESS`.
pub const CONSUME_SUCCESS: u8 = 0;
/// The ordinal of Java's `ConsumeReturnType.FAILED`.
pub const CONSUME_FAILED: u8 = 4;

/// The region of a broker that reports none.
const DEFAULT_REGION: &str = "DefaultRegion";
/// How Java prints a missing value.
const NULL: &str = "null";
const USUAL_RECORD_BYTES: usize = 256;

/// A batch is full once its body (Java: `maxMsgSize` minus 10 KB) or its keys have this size.
const FULL_BODY_BYTES: usize = 118_000;
const FULL_KEYS_BYTES: usize = 16_000;
/// Further keys are left out, because brokers reject a message with 32 KiB of properties.
const KEYS_BYTES_MAX: usize = 30_000;

/// Java's `MessageType`, with its ordinals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageType {
    /// Neither delayed nor transactional.
    Normal = 0,
    /// A half message.
    Half = 1,
    /// The end of a transaction.
    Commit = 2,
    /// A delayed message.
    Delay = 3,
}

/// What all kinds of record have in common.
#[derive(Clone, Copy, Debug, Default)]
pub struct Subject<'a> {
    /// The time of the event.
    pub time_ms: i64,
    /// The broker's region.
    pub region: Option<&'a str>,
    /// The producer or consumer group.
    pub group: &'a str,
    /// The message's id, or those of a batch separated by commas.
    pub message_id: &'a str,
    /// The message's keys, separated by spaces.
    pub keys: Option<&'a str>,
    /// The client for which a proxy writes the record. It follows the fields that RocketMQ's clients write.
    pub client: Option<SocketAddr>,
}

/// What has happened to a message. The names are those of Java's `TraceType`.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "the names of the fields suffice")]
pub enum Event<'a> {
    /// A successful or failed send.
    Pub {
        topic: &'a str,
        tags: Option<&'a str>,
        store_host: &'a str,
        body_bytes: usize,
        elapsed_ms: i64,
        message_type: MessageType,
        offset_id: Option<&'a str>,
        is_success: bool,
    },
    /// A producer's decision. `state` is a name of Java's `LocalTransactionState`.
    EndTransaction {
        topic: &'a str,
        tags: Option<&'a str>,
        store_host: &'a str,
        transaction_id: &'a str,
        state: &'a str,
        is_from_check: bool,
    },
    /// The start of an attempt to consume the message.
    SubBefore { request_id: &'a str, retries: i32 },
    /// The end of the attempt with the same `request_id`. `code` is an ordinal of Java's `ConsumeReturnType`.
    SubAfter { request_id: &'a str, elapsed_ms: i64, code: u8 },
}

/// An encoded record, and the keys by which it can be queried.
#[derive(Debug)]
pub struct Record {
    text: String,
    /// Separated by spaces.
    keys: String,
}

impl Record {
    /// Encodes an event. A separator inside a field becomes U+FFFD.
    pub fn new(subject: &Subject<'_>, event: &Event<'_>) -> Record {
        let mut text = String::with_capacity(USUAL_RECORD_BYTES);
        push_event(&mut text, subject, event);
        if let Some(client) = &subject.client {
            push_fields(&mut text, &[client]);
        }
        text.push(RECORD_END);
        let keys = format!("{} {}", subject.message_id.replace(',', " "), subject.keys.unwrap_or_default());
        Record { text, keys }
    }
}

/// The content of one message to a trace topic.
#[derive(Debug, Default)]
pub struct Batch {
    body: String,
    /// Each is followed by a space.
    keys: String,
    record_count: usize,
}

impl Batch {
    /// Appends a record, even if the batch is full.
    pub fn push(&mut self, record: &Record) {
        self.body.push_str(&record.text);
        self.record_count += 1;
        for key in record.keys.split(' ').filter(|key| !key.is_empty() && !key.contains(SEPARATORS)) {
            if self.keys.len() + key.len() < KEYS_BYTES_MAX {
                self.keys.extend([key, " "]);
            }
        }
    }

    /// Whether the next record belongs in a new batch.
    pub fn is_full(&self) -> bool {
        self.body.len() >= FULL_BODY_BYTES || self.keys.len() >= FULL_KEYS_BYTES
    }

    /// The number of records.
    pub fn record_count(&self) -> usize {
        self.record_count
    }

    /// The body of the message.
    pub fn body(&self) -> &str {
        &self.body
    }

    /// The keys of the message. A repeated key would make RocketMQ's queries return the message twice.
    pub fn keys(&self) -> Vec<&str> {
        let mut seen = BTreeSet::new();
        self.keys.split_terminator(' ').filter(|key| seen.insert(*key)).collect()
    }
}

fn push_event(text: &mut String, subject: &Subject<'_>, event: &Event<'_>) {
    let Subject { time_ms, group, message_id, .. } = subject;
    let region = subject.region.filter(|region| !region.is_empty()).unwrap_or(DEFAULT_REGION);
    let keys = or_null(subject.keys);
    match event {
        Event::Pub { topic, tags, store_host, body_bytes, elapsed_ms, message_type, offset_id, is_success } => {
            push_fields(text, &[&"Pub", time_ms, &region, group, topic, message_id]);
            push_fields(text, &[&or_null(*tags), &keys, store_host, body_bytes, &java_duration(*elapsed_ms)]);
            push_fields(text, &[&(*message_type as u8), &or_null(*offset_id), is_success]);
        }
        Event::EndTransaction { topic, tags, store_host, transaction_id, state, is_from_check } => {
            push_fields(text, &[&"EndTransaction", time_ms, &region, group, topic, message_id]);
            push_fields(text, &[&or_null(*tags), &keys, store_host, &(MessageType::Commit as u8)]);
            push_fields(text, &[transaction_id, state, is_from_check]);
        }
        Event::SubBefore { request_id, retries } => {
            push_fields(text, &[&"SubBefore", time_ms, &region, group, request_id, message_id, retries, &keys]);
        }
        Event::SubAfter { request_id, elapsed_ms, code } => {
            push_fields(text, &[&"SubAfter", request_id, message_id, &java_duration(*elapsed_ms)]);
            push_fields(text, &[&(*code == CONSUME_SUCCESS), &keys, code, time_ms, group]);
        }
    }
}

fn push_fields(text: &mut String, fields: &[&dyn Display]) {
    for field in fields {
        if !text.is_empty() {
            text.push(FIELD_END);
        }
        let start = text.len();
        // Writing to a String cannot fail.
        let _ = write!(text, "{field}");
        if text[start..].contains(SEPARATORS) {
            let replaced = text.split_off(start).replace(SEPARATORS, "\u{fffd}");
            text.push_str(&replaced);
        }
    }
}

/// Java's parser would not count an empty field at the end of a record.
fn or_null(text: Option<&str>) -> &str {
    text.filter(|text| !text.is_empty()).unwrap_or(NULL)
}

/// Java parses a duration as an `int`.
fn java_duration(elapsed_ms: i64) -> i32 {
    i32::try_from(elapsed_ms.max(0)).unwrap_or(i32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::properties;

    fn batch(message_id: &str, keys: &str, events: &[Event<'_>]) -> Batch {
        let subject = Subject { time_ms: 5, group: "G", message_id, keys: Some(keys), ..Subject::default() };
        let mut batch = Batch::default();
        events.iter().for_each(|event| batch.push(&Record::new(&subject, event)));
        batch
    }

    fn readable(batch: &Batch) -> String {
        batch.body().replace(FIELD_END, "|").replace(RECORD_END, ";")
    }

    #[test]
    fn a_batch_has_its_records_in_order_and_each_key_once() {
        let before = Event::SubBefore { request_id: "r", retries: 2 };
        let after = Event::SubAfter { request_id: "r", elapsed_ms: 7, code: CONSUME_FAILED };
        let batch = batch("id", "a b", &[before, after]);
        assert_eq!(readable(&batch), "SubBefore|5|DefaultRegion|G|r|id|2|a b;SubAfter|r|id|7|false|a b|4|5|G;");
        assert_eq!(batch.keys(), ["id", "a", "b"]);
    }

    #[test]
    fn no_value_spoils_a_batch() {
        let events = [Event::SubAfter { request_id: "r", elapsed_ms: i64::MAX, code: CONSUME_SUCCESS }];
        let separated = batch("a\u{2}b\u{1}", "", &events);
        assert_eq!(readable(&separated), "SubAfter|r|a\u{fffd}b\u{fffd}|2147483647|true|null|0|5|G;");
        assert!(separated.keys().is_empty());

        let long = batch("id", &"k".repeat(properties::BYTES_MAX), &events);
        assert_eq!(long.keys(), ["id"]);
    }
}
