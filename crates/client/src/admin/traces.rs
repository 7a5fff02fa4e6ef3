//! Reads the records that producers and consumers write into a trace topic. Java: `client/trace/TraceDataEncoder.java`.

use std::net::SocketAddr;

use raptormq_protocol::message::MessageExt;
use raptormq_protocol::trace::{FIELD_END, RECORD_END};

/// The event that a trace record describes. The names are those of Java's `TraceType`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TraceKind {
    /// A send.
    #[default]
    Pub,
    /// A consumer started handling the message.
    SubBefore,
    /// A consumer finished handling the message.
    SubAfter,
    /// A producer committed or rolled back.
    EndTransaction,
}

/// One event in a message's trace. Fields that do not apply to its kind are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TraceRecord {
    /// The kind of event.
    pub kind: TraceKind,
    /// The time of the event, in milliseconds since the Unix epoch.
    pub time_ms: i64,
    /// How long it took.
    pub cost_ms: Option<i64>,
    /// Whether it failed.
    pub has_failed: bool,
    /// The client's group.
    pub group: String,
    /// The client's IP address.
    pub client_host: String,
    /// The broker's address.
    pub store_host: String,
    /// The message's topic.
    pub topic: String,
    /// Its tag.
    pub tags: String,
    /// Its keys.
    pub keys: String,
    /// Its offset id.
    pub offset_id: String,
    /// The ordinal of Java's `MessageType`.
    pub message_type: Option<usize>,
    /// Links the `SubBefore` and `SubAfter` records of one delivery.
    pub request_id: Option<String>,
    /// Attempts before this one.
    pub retries: i32,
    /// The ordinal of Java's `ConsumeReturnType`.
    pub return_type: Option<usize>,
    /// The id of the transaction.
    pub transaction_id: Option<String>,
    /// Java's name for the transaction's outcome.
    pub transaction_state: Option<String>,
    /// Whether a broker's transaction check ended the transaction.
    pub is_from_check: bool,
}

impl TraceRecord {
    /// Extracts the records for one message id from a message of a trace topic. Truncated records are skipped.
    pub fn read(id: &str, trace: &MessageExt) -> Vec<TraceRecord> {
        let body = String::from_utf8_lossy(&trace.body);
        let read = |line: &str| {
            let fields: Vec<_> = line.split(FIELD_END).collect();
            let record = parse(id, &fields)?;
            let client = proxied_client(record.kind, &fields).unwrap_or(trace.born_host);
            Some(TraceRecord { client_host: client.ip().to_string(), ..record })
        };
        body.split(RECORD_END).filter_map(read).collect()
    }
}

/// The address that a proxy appends to the records that it writes for a client.
fn proxied_client(kind: TraceKind, fields: &[&str]) -> Option<SocketAddr> {
    let usual_field_count = match kind {
        TraceKind::Pub => 14,
        TraceKind::SubBefore => 8,
        TraceKind::SubAfter => 9,
        TraceKind::EndTransaction => 13,
    };
    fields.get(usual_field_count)?.parse().ok()
}

fn parse(id: &str, fields: &[&str]) -> Option<TraceRecord> {
    let text = |at: usize| fields.get(at).copied().unwrap_or_default().to_owned();
    let number = |at: usize| text(at).parse().unwrap_or(0);
    let begun = TraceRecord { time_ms: number(1), group: text(3), ..TraceRecord::default() };
    let produced =
        || TraceRecord { topic: text(4), tags: text(6), keys: text(7), store_host: text(8), ..begun.clone() };
    Some(match (*fields.first()?, fields.len()) {
        ("Pub", 11..) if fields[5] == id => TraceRecord {
            cost_ms: Some(number(10)),
            message_type: text(11).parse().ok(),
            // Old clients write no offset id, and some append their address after the outcome.
            offset_id: if fields.len() > 13 { text(12) } else { String::new() },
            has_failed: fields[11..].contains(&"false"),
            ..produced()
        },
        ("EndTransaction", 13..) if fields[5] == id => TraceRecord {
            kind: TraceKind::EndTransaction,
            message_type: text(9).parse().ok(),
            transaction_id: Some(text(10)),
            transaction_state: Some(text(11)),
            is_from_check: fields[12] == "true",
            ..produced()
        },
        ("SubBefore", 7..) if fields[5] == id => TraceRecord {
            kind: TraceKind::SubBefore,
            request_id: Some(text(4)),
            retries: text(6).parse().unwrap_or(0),
            keys: text(7),
            ..begun
        },
        ("SubAfter", 6..) if fields[2] == id => TraceRecord {
            kind: TraceKind::SubAfter,
            request_id: Some(text(1)),
            cost_ms: Some(number(3)),
            has_failed: fields[4] != "true",
            keys: text(5),
            return_type: text(6).parse().ok(),
            time_ms: number(7),
            group: text(8),
            ..TraceRecord::default()
        },
        _ => return None,
    })
}
