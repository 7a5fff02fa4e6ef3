//! What a replica lacks after it has skipped a part of its master's commit log.

use std::collections::BTreeMap;

/// What a replica has yet to get of a queue or a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Lack {
    /// The offset of the next message, and any messages before it.
    #[error(
        "this broker has not learned from its group yet where the compacted queue ends; retry later, and see /readyz"
    )]
    End,
    /// Messages from before the commit log.
    #[error(
        "this broker has not copied the older messages of the compacted queue from its group yet; retry later, and see \
         /readyz"
    )]
    Messages,
    /// Unconsumed messages from before the commit log, in a topic that is not compacted. Only their reads fail.
    #[error(
        "this broker has not copied the older unconsumed messages of the topic from its group yet; retry later, and see \
         /readyz"
    )]
    Backlog,
}

/// The topics that a replica waits for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AwaitedTopics {
    /// What the queues of each topic may lack.
    pub topics: BTreeMap<String, Lack>,
    /// Whether the ends of the queues are not copied yet, so that the group may have further compacted topics. Each is
    /// added when it is marked as compacted.
    pub is_open: bool,
    /// Whether the group may know where LMQs end that have no message here; see [`Store::continue_lmqs`](crate::Store::continue_lmqs).
    pub lacks_lmq_ends: bool,
    /// Whether the group may have entries of lite topics from before the log, whose messages are in side logs or the
    /// archive. No lite topic is created meanwhile, because it would reuse their offsets.
    pub lacks_lite_backlog: bool,
    pub(crate) revision: u64,
}
