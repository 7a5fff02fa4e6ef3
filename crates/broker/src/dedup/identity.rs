//! Decides whether two sends carry the same message.
//!
//! A message id alone does not: the Go client repeats its ids above 65,536 messages per second, and the remoting clients
//! keep the id when an application changes a message object and sends it again. The [`Key`] therefore covers the body,
//! and two records with equal keys are [compared](is_same).

use std::collections::BTreeMap;
use std::hash::BuildHasher;

use foldhash::quality::RandomState;
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::record::RecordView;

/// The position of the body's CRC in a record, after its size and magic.
const BODY_CRC_AT: usize = 8;

/// The system properties that a producer chooses. It sends the same values with each attempt.
const CHOSEN: [&str; 8] = [
    name::TAGS,
    name::KEYS,
    name::SHARDING_KEY,
    name::TRAN_MSG,
    name::DELAY,
    name::TIMER_DELAY_SEC,
    name::TIMER_DELAY_MS,
    name::TIMER_DELIVER_MS,
];

/// Prefixes of the properties that tracing agents set anew for each attempt, in lower case.
const TRACING: [&str; 8] =
    ["traceparent", "tracestate", "baggage", "b3", "x-b3-", "sw8", "uber-trace-id", "x-datadog-"];

/// A 128-bit digest of a message's id and body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Key {
    pub(super) hash: u64,
    /// The end of the id, where clients put a counter, combined with the body's CRC.
    pub(super) check: u64,
}

impl Key {
    /// The key of an encoded record with this message id.
    #[inline]
    pub(super) fn new(hasher: &RandomState, id: &str, record: &[u8]) -> Key {
        let crc = record.get(BODY_CRC_AT..).and_then(<[u8]>::first_chunk).map_or(0, |crc| u32::from_ne_bytes(*crc));
        let end = id.as_bytes().last_chunk().map_or(0, |end| u64::from_ne_bytes(*end));
        Key { hash: hasher.hash_one((crc, id)), check: end ^ u64::from(crc) }
    }
}

/// Whether two records with equal keys have the same content, apart from what brokers add.
pub(super) fn is_same(one: &[u8], other: &[u8]) -> bool {
    let (Ok(one), Ok(other)) = (RecordView::parse(one), RecordView::parse(other)) else { return false };
    one.flag == other.flag && one.body == other.body && content(&one.properties()) == content(&other.properties())
}

/// The properties that belong to the message itself. The Go client sends them in a different order each time.
fn content(text: &str) -> BTreeMap<&str, &str> {
    let is_tracing = |name: &str| {
        TRACING.iter().any(|prefix| name.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix)))
    };
    let is_content = |name: &str| match name::ALL.contains(&name) {
        true => name == name::UNIQ_KEY || CHOSEN.contains(&name),
        false => !is_tracing(name),
    };
    Properties(text).iter().filter(|(name, _)| is_content(name)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_tracing_and_broker_properties_do_not_distinguish_messages() {
        let text = |pairs: &[(&str, &str)]| raptormq_protocol::message::properties::encode(pairs.iter().copied());
        let first = text(&[("UNIQ_KEY", "1"), ("TAGS", "a"), ("color", "red"), ("traceparent", "1")]);
        let retry =
            text(&[("color", "red"), ("X-B3-SpanId", "2"), ("TAGS", "a"), ("REAL_QID", "3"), ("UNIQ_KEY", "1")]);
        assert_eq!(content(&first), content(&retry));
        for changed in [("TAGS", "b"), ("color", "blue"), ("DELAY", "2"), ("__LITE_TOPIC", "x"), ("KEYS", "k")] {
            assert_ne!(content(&first), content(&(first.clone() + &text(&[changed]))), "{changed:?}");
        }
    }
}
