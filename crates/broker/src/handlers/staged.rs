//! What a handler that has staged a message needs in order to respond after the turn's append.

use std::ops::Range;
use std::sync::Arc;

use raptormq_remoting::{Connection, Exchange, Request};
use raptormq_store::Slot;

use crate::core::replicas::SyncRule;

/// A response that is written at the end of the turn.
#[derive(Clone, Debug)]
pub(crate) enum StagedResponse {
    Send(StagedSend),
    SendBack(StagedSendBack),
    End(StagedEnd),
    Reply(Box<StagedReply>),
}

impl StagedResponse {
    /// Whether the response waits until the message is on disk.
    pub(crate) fn waits_for_flush(&self) -> bool {
        matches!(self, StagedResponse::Send(send) if send.waits_for_flush)
    }
}

/// A send whose message is staged.
#[derive(Clone, Debug)]
pub(crate) struct StagedSend {
    pub(crate) to: Exchange,
    pub(crate) slot: Slot,
    pub(crate) queue_id: i32,
    /// Added to the queue offset in the response, which is a logical one for a static topic.
    pub(crate) offset_delta: i64,
    pub(crate) kind: SendKind,
    /// The batch is stored as one record, which the response reports.
    pub(crate) is_inner_batch: bool,
    /// The position of the message's unique key in the turn's key buffer; empty if it has none.
    pub(crate) key: Range<usize>,
    /// The response waits until the message is on disk.
    pub(crate) waits_for_flush: bool,
    /// The response waits until slaves have the message.
    pub(crate) waits_for_slaves: Option<SyncRule>,
    /// The response waits until the newly created topic is persisted.
    pub(crate) waits_for_topic: bool,
    /// The [`change_count`](crate::metadata::topics::Topic::change_count) of the message's topic.
    pub(crate) topic_change_count: u64,
}

/// The kinds of send that need different responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SendKind {
    Single,
    Batch,
    /// A single timer message, whose response has a recall handle.
    Timed,
    /// The marker of a recall, which waits for disk and slaves as a send does.
    Recall,
    /// A consumer's own copy of a failed message, which it sends instead of a send-back.
    Retry,
}

/// A staged send-back.
#[derive(Clone, Debug)]
pub(crate) struct StagedSendBack {
    pub(crate) to: Exchange,
    pub(crate) staged: StagedRetry,
}

/// The result of staging a send-back.
#[derive(Clone, Debug)]
pub(crate) struct StagedRetry {
    pub(super) slot: Slot,
    /// The slaves that must have the retry, with configured roles.
    pub(crate) slaves: Option<SyncRule>,
    pub(super) ignores_errors: bool,
    /// The message's original topic, and the group that sent it back.
    pub(super) topic: Arc<str>,
    pub(super) group: Arc<str>,
    /// When the retry is due.
    pub(super) due_ms: Option<i64>,
}

/// A staged commit or rollback.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StagedEnd {
    pub(crate) to: Exchange,
    /// The message of a commit.
    pub(crate) slot: Option<Slot>,
}

/// A reply whose message is staged, if it is to be stored.
#[derive(Clone, Debug)]
pub(crate) struct StagedReply {
    pub(super) to: Exchange,
    pub(super) queue_id: i32,
    pub(super) slot: Option<Slot>,
    /// The requesting client and the request to push to it, or why it was not found.
    pub(super) push: Result<(Connection, Request), String>,
    /// The id of the requesting client.
    pub(super) client_id: String,
}
