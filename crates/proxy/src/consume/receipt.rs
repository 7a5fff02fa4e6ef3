//! Receipt handles: the broker's eight fields, then the message's log offset. Java:
//! `common/consumer/ReceiptHandle.java`. Clients get the handle of a lite message with `$name` as a further field,
//! because not all of them name the lite topic in every call.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use raptormq_protocol::lite;
use raptormq_protocol::names::RETRY_PREFIX;

use crate::context::now_ms;

/// The size limit of a handle, which consists of eight numbers and a broker name.
const HANDLE_BYTES_MAX: usize = 1024;

/// The group, topic and broker of a pop.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct Source {
    pub(super) group: String,
    pub(super) topic: String,
    pub(super) broker: Arc<str>,
}

/// Where a popped message is stored.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Location {
    pub(super) source: Arc<Source>,
    /// 0 for the topic itself, else the version of the group's retry topic.
    pub(super) retry: u8,
    /// Set if the message was read from a lite topic. Queue id and offset are then those of the lite topic.
    pub(super) lite_topic: Option<Box<str>>,
    pub(super) queue_id: i32,
    pub(super) queue_offset: i64,
    /// -1 in a handle that a remoting client created.
    pub(super) log_offset: i64,
}

/// The part of a handle that changes with the invisible time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Receipt {
    pub(super) start_offset: i64,
    pub(super) pop_time_ms: i64,
    pub(super) invisible_ms: i64,
    pub(super) revive_queue_id: i32,
}

/// Parses a handle that was sent with this group and topic.
pub(super) fn parse(handle: &str, group: &str, topic: &str) -> Option<(Location, Receipt)> {
    let (handle, lite_topic) = match handle.rsplit_once(" $") {
        Some((fields, name)) if lite::is_valid_name(name) => (fields, Some(name.into())),
        _ => (handle, None),
    };
    let mut fields = (handle.len() <= HANDLE_BYTES_MAX).then(|| handle.split(' '))?;
    let receipt = Receipt {
        start_offset: fields.next()?.parse().ok()?,
        pop_time_ms: fields.next()?.parse().ok()?,
        invisible_ms: fields.next()?.parse().ok()?,
        revive_queue_id: fields.next()?.parse().ok()?,
    };
    let location = Location {
        retry: fields.next()?.parse().ok().filter(|retry| *retry <= 2)?,
        source: Arc::new(Source { group: group.to_owned(), topic: topic.to_owned(), broker: fields.next()?.into() }),
        lite_topic,
        queue_id: fields.next()?.parse().ok()?,
        queue_offset: fields.next()?.parse().ok()?,
        // Java's proxy in local mode inserts a 0 before it when it changes a handle.
        log_offset: fields.next_back().unwrap_or("-1").parse().ok()?,
    };
    Some((location, receipt))
}

impl Location {
    /// The handle for a client.
    pub(super) fn handle(&self, receipt: Receipt) -> String {
        let mut handle = self.extra_info(receipt);
        handle.extend(self.lite_topic.iter().flat_map(|name| [" $", name]));
        handle
    }

    /// The handle for a broker.
    pub(super) fn extra_info(&self, receipt: Receipt) -> String {
        let Receipt { start_offset, pop_time_ms, invisible_ms, revive_queue_id } = receipt;
        let Location { source, retry, queue_id, queue_offset, log_offset, .. } = self;
        format!(
            "{start_offset} {pop_time_ms} {invisible_ms} {revive_queue_id} {retry} {} {queue_id} {queue_offset} {log_offset}",
            source.broker
        )
    }

    /// The topic that the message is stored in.
    pub(super) fn stored_topic(&self) -> Cow<'_, str> {
        let Source { group, topic, .. } = &*self.source;
        if self.retry == 0 || topic.starts_with(RETRY_PREFIX) {
            return topic.into();
        }
        [RETRY_PREFIX, group, if self.retry == 1 { "_" } else { "+" }, topic].concat().into()
    }
}

/// How many milliseconds each broker's clock is ahead of the proxy's. Handles carry the broker's time, so without this
/// a proxy with a wrong clock would treat them all as expired.
#[derive(Default)]
pub(super) struct Clocks(Mutex<BTreeMap<Arc<str>, i64>>);

impl Clocks {
    /// Records the time in a response that the broker has just sent.
    pub(super) fn record(&self, broker: &Arc<str>, time_ms: i64) {
        self.0.lock().insert(broker.clone(), time_ms.saturating_sub(now_ms()));
    }

    pub(super) fn is_expired(&self, broker: &str, receipt: Receipt) -> bool {
        let ahead_ms = self.0.lock().get(broker).copied().unwrap_or(0);
        receipt.pop_time_ms.saturating_add(receipt.invisible_ms) <= now_ms().saturating_add(ahead_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handle_has_eight_to_ten_fields() {
        let again = |handle| parse(handle, "g", "T").map(|(location, receipt)| location.handle(receipt));
        assert_eq!(again("1 2 3 4 1 b 5 6 7").unwrap(), "1 2 3 4 1 b 5 6 7");
        assert_eq!(again("1 2 3 4 1 b 5 6 0 7").unwrap(), "1 2 3 4 1 b 5 6 7");
        assert_eq!(again("1 2 3 4 1 b 5 6").unwrap(), "1 2 3 4 1 b 5 6 -1");
        assert_eq!(again("0 2 3 999 0 b 0 6 7 $a-1").unwrap(), "0 2 3 999 0 b 0 6 7 $a-1");
        for broken in ["", "0 2 3 999 0 b 0 6 7 $../a", "1 2 3 4 1 b 5", "1 2 3 4 3 b 5 6 7", "1 x 3 4 1 b 5 6 7"] {
            assert_eq!(again(broken), None, "{broken}");
        }
    }

    #[test]
    fn a_handle_expires_by_its_brokers_clock() {
        let (clocks, pop_time_ms) = (Clocks::default(), now_ms() - 3_600_000);
        let receipt = Receipt { start_offset: 0, pop_time_ms, invisible_ms: 600_000, revive_queue_id: 0 };
        clocks.record(&"slow".into(), pop_time_ms);
        assert!(!clocks.is_expired("slow", receipt));
        assert!(clocks.is_expired("other", receipt));
    }
}
