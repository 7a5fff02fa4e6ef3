//! The popped messages that are not acknowledged, with `popConsumerKVServiceEnable`. Java:
//! `broker/pop/PopConsumerRecord.java`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use raptormq_protocol::json;
use serde::Deserialize;

use crate::rocketmq_store::Inspection;

pub(in crate::rocketmq_store) const DIRECTORY: &str = "kvStore";
const FAMILY: &str = "popState";

/// Maximum number of messages in a pop, and in a checkpoint.
pub(in crate::rocketmq_store) const MESSAGES_MAX: usize = 32;

/// One pop of one queue.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::rocketmq_store) struct Pop {
    pub(in crate::rocketmq_store) pop_time: i64,
    pub(in crate::rocketmq_store) invisible_time: i64,
    pub(in crate::rocketmq_store) group_id: String,
    pub(in crate::rocketmq_store) topic_id: String,
    pub(in crate::rocketmq_store) queue_id: i32,
    /// The next delivery does not count as a retry.
    #[serde(default)]
    pub(in crate::rocketmq_store) suspend: bool,
}

#[derive(Deserialize)]
struct Message {
    offset: i64,
}

#[derive(Default)]
pub(in crate::rocketmq_store) struct Popped {
    /// The queue offsets of the unacknowledged messages.
    pub(in crate::rocketmq_store) offsets: BTreeSet<i64>,
    /// Where the pop began, which its acks name. The database does not have it.
    pub(in crate::rocketmq_store) start_offset: Option<i64>,
}

pub(in crate::rocketmq_store) type Pops = BTreeMap<Pop, Popped>;

pub(in crate::rocketmq_store) fn is_empty(inspection: &Inspection<'_>) -> io::Result<bool> {
    inspection.open(DIRECTORY)?.is_empty(FAMILY)
}

pub(in crate::rocketmq_store) fn read(inspection: &Inspection<'_>) -> io::Result<Pops> {
    let mut pops = Pops::new();
    inspection.open(DIRECTORY)?.read(FAMILY, "a popped message", |_, value| {
        let Message { offset } = json::from_slice(value).ok()?;
        pops.entry(json::from_slice(value).ok()?).or_default().offsets.insert(offset);
        Some(())
    })?;
    Ok(pops)
}
