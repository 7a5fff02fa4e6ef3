//! The ends of compacted queues that other brokers have reported.

use std::collections::HashMap;

use parking_lot::Mutex;

/// A topic and a queue id.
pub(crate) type QueueKey = (String, i32);

/// The queues whose ends another broker has confirmed.
#[derive(Default)]
pub(crate) struct KnownEnds(pub(crate) Mutex<HashMap<QueueKey, KnownEnd>>);

/// It holds while the commit log has everything after `log_end`, and the queue is unchanged.
pub(crate) struct KnownEnd {
    pub(crate) max_offset: i64,
    pub(crate) log_end: i64,
}
