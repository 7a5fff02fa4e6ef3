//! The popped messages that are not acknowledged, with `popConsumerKVServiceEnable`. Java:
//! `broker/pop/PopConsumerRecord.java`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use raptormq_protocol::json;
use serde::Deserialize;

use crate::takeover::Takeover;

pub(in crate::takeover) const DIRECTORY: &str = "kvStore";
const FAMILY: &str = "popState";

/// Maximum number of messages in a pop, and in a checkpoint.
pub(in crate::takeover) const MESSAGES_MAX: usize = 32;

/// One pop of one queue.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::takeover) struct Pop {
    pub(in crate::takeover) pop_time: i64,
    pub(in crate::takeover) invisible_time: i64,
    pub(in crate::takeover) group_id: String,
    pub(in crate::takeover) topic_id: String,
    pub(in crate::takeover) queue_id: i32,
    /// The next delivery does not count as a retry.
    #[serde(default)]
    pub(in crate::takeover) suspend: bool,
}

#[derive(Deserialize)]
struct Message {
    offset: i64,
}

#[derive(Default)]
pub(in crate::takeover) struct Popped {
    /// The queue offsets of the unacknowledged messages.
    pub(in crate::takeover) offsets: BTreeSet<i64>,
    /// Where the pop began, which its acks name. The database does not have it.
    pub(in crate::takeover) start_offset: Option<i64>,
}

pub(in crate::takeover) type Pops = BTreeMap<Pop, Popped>;

pub(in crate::takeover) fn is_empty(takeover: &Takeover<'_>) -> io::Result<bool> {
    takeover.open(DIRECTORY)?.is_empty(FAMILY)
}

pub(in crate::takeover) fn read(takeover: &Takeover<'_>) -> io::Result<Pops> {
    let mut pops = Pops::new();
    takeover.open(DIRECTORY)?.read(FAMILY, "a popped message", |_, value| {
        let Message { offset } = json::from_slice(value).ok()?;
        pops.entry(json::from_slice(value).ok()?).or_default().offsets.insert(offset);
        Some(())
    })?;
    Ok(pops)
}
