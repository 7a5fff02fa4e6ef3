//! Responses to sends, written after the turn's append.

use std::cell::RefCell;
use std::ops::Range;
use std::sync::Arc;

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::command::{CommandWriter, ReadySent, SentIds};
use raptormq_protocol::frame::Serialization;
use raptormq_protocol::header::SendMessageResponseHeader;
use raptormq_protocol::message::id::write_offset_ids;
use raptormq_remoting::{Connection, Exchange, Output, Responder};
use raptormq_store::{PutResult, PutStatus, Slot, Staging};

use super::idempotent::{self, WithdrawnSend};
use super::pending::{Flush, PendingSend, PendingSends};
use crate::base::failure::{self, Failure};
use crate::broker::Broker;
use crate::core::replicas::{self, SyncRule};
use crate::core::role::Admission;
use crate::core::{Core, quorum};
use crate::dedup::turn::Candidates;
use crate::handlers::recall;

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
}

/// A send whose turn has ended.
pub(crate) struct AppendedSend<'a> {
    pub(crate) staged_response: StagedSend,
    pub(crate) key: &'a str,
    pub(crate) staging: &'a Staging,
    /// The turn's flush took longer than `syncFlushTimeout`.
    pub(crate) is_flushed_late: bool,
    /// A scratch buffer for the message ids.
    pub(crate) text: &'a mut String,
    pub(crate) ready: &'a ReadySent,
    /// The turn's sends whose responses must wait.
    pub(crate) pending: &'a PendingSends,
    pub(crate) candidates: &'a RefCell<Candidates>,
}

/// Responds to an appended send, or queues it if the response must wait. A send that was held has no `out`, because its
/// connection is not part of the turn.
#[inline(always)]
pub(crate) fn finish(broker: &Arc<Broker>, peer: &Connection, sent: AppendedSend<'_>, out: Option<&mut Output>) {
    let core = &*broker.core;
    let AppendedSend { staged_response, key, staging, is_flushed_late, text, ready, pending, candidates } = sent;
    let mut placed = *staging.placed(staged_response.slot);
    placed.queue_offset = (placed.queue_offset + staged_response.offset_delta).max(-1);
    if let Err(failure) = put_result(core, placed.status) {
        if let Some(reason) = candidates.borrow_mut().take_withdrawn(staging, staged_response.slot) {
            let send = WithdrawnSend { staged: staged_response.clone(), key, reason, pending };
            return idempotent::finish(broker, peer, send, out);
        }
        broker.stats.counters.count_failed_append(&core.store, placed.status);
        let failure = if staged_response.kind == SendKind::Recall { recall::not_stored() } else { failure };
        return reject(core, peer, out, staged_response.to, &failure);
    }
    if staged_response.to.oneway {
        return;
    }
    let flush = match staged_response.waits_for_flush {
        true if core.store.watermarks().flushed.value() < placed.log_end => Flush::Waited,
        true if is_flushed_late => Flush::Late,
        _ => Flush::Done,
    };
    let mut code = ResponseCode::SUCCESS;
    let slaves =
        staged_response.waits_for_slaves.filter(|rule| match replicas::waits_for_slaves(core, *rule, placed.log_end) {
            Ok(waits) => waits,
            Err(error_code) => {
                code = error_code;
                false
            }
        });
    let is_of_timer = matches!(staged_response.kind, SendKind::Timed | SendKind::Recall);
    let awaits_quorum = staging.term().is_some_and(|term| {
        core.role.sends_await_quorum() && !(flush == Flush::Done && quorum::has_message_now(core, term, placed.log_end))
    });
    let waits =
        is_of_timer || flush == Flush::Waited || staged_response.waits_for_topic || slaves.is_some() || awaits_quorum;
    let Some(out) = out.filter(|_| !waits) else {
        let pending_send = PendingSend {
            responder: peer.responder(staged_response.to),
            batch_ids: (staged_response.kind == SendKind::Batch)
                .then(|| message_ids(core, staging, &staged_response, text).to_owned()),
            key: key.to_owned(),
            kind: staged_response.kind,
            recall_handle: (staged_response.kind == SendKind::Timed)
                .then(|| recall::handle_of(core, placed.log_offset))
                .flatten(),
            is_inner_batch: staged_response.is_inner_batch,
            queue_id: staged_response.queue_id,
            queue_offset: placed.queue_offset,
            log_offset: placed.log_offset,
            log_end: placed.log_end,
            code,
            flush,
            slaves,
            term: staging.term().cloned(),
            _permit: core.limits.sends.acquire(),
        };
        if staged_response.waits_for_topic {
            pending_send.respond_after_topic(broker);
        } else {
            pending.push(broker, pending_send);
        }
        return;
    };
    if flush == Flush::Late && code == ResponseCode::SUCCESS {
        code = ResponseCode::FLUSH_DISK_TIMEOUT;
    }
    if is_usual(code, staged_response.kind, key, out) {
        let PutResult { log_offset, queue_offset, .. } = placed;
        let ids = SentIds {
            opaque: staged_response.to.opaque,
            log_offset,
            queue_id: staged_response.queue_id,
            queue_offset,
            key,
        };
        return ready.write(out.buffer(), &ids);
    }
    if code != ResponseCode::SUCCESS {
        broker.stats.counters.count_response(code);
    }
    let header = SendMessageResponseHeader {
        msg_id: message_ids(core, staging, &staged_response, text),
        queue_id: staged_response.queue_id,
        queue_offset: placed.queue_offset,
        transaction_id: (!key.is_empty()).then_some(key),
        batch_uniq_id: staged_response.is_inner_batch.then_some(key),
        ..SendMessageResponseHeader::default()
    };
    if out.is_direct() {
        // The shared fields are for tracing by remoting clients.
        out.respond_with_header(staged_response.to, code, replicas::remark(code), &header);
    } else if let Some(writer) = out.write_response(staged_response.to, code, replicas::remark(code)) {
        write_sent(core, writer, &header);
    }
}

/// Rejects a send: to `out`, or else through a responder.
#[cold]
pub(crate) fn reject(core: &Core, peer: &Connection, out: Option<&mut Output>, to: Exchange, failure: &Failure) {
    match out {
        Some(out) => write_rejection(core, out, to, failure),
        None => reject_pending(core, peer.responder(to), failure),
    }
}

/// Rejects a send after its turn.
#[cold]
pub(super) fn reject_pending(core: &Core, responder: Responder, failure: &Failure) {
    responder.write_response(|to, out| write_rejection(core, out, to, failure));
}

/// A rejection has the shared fields too, because the Erlang client ignores a response without fields.
fn write_rejection(core: &Core, out: &mut Output, to: Exchange, failure: &Failure) {
    if let Some(writer) = out.write_response(to, failure.code, Some(&failure.remark)) {
        write_fields(core, writer);
    }
}

/// Whether a response has the form that [`ReadySent`] writes.
#[inline(always)]
pub(super) fn is_usual(code: ResponseCode, kind: SendKind, key: &str, out: &Output) -> bool {
    code == ResponseCode::SUCCESS
        && kind == SendKind::Single
        && !key.is_empty()
        && out.serialization() == Serialization::Json
}

/// The offset message ids of a send, separated by commas.
fn message_ids<'t>(core: &Core, staging: &Staging, staged_response: &StagedSend, text: &'t mut String) -> &'t str {
    write_offset_ids(&core.identity.message_id_prefix, staging.log_offsets(staged_response.slot), text);
    text
}

pub(super) fn write_sent(core: &Core, writer: CommandWriter<'_, '_>, header: &SendMessageResponseHeader<'_>) {
    write_fields(core, writer.header(header));
}

/// Writes the fields that all send responses share, and finishes the response.
pub(crate) fn write_fields(core: &Core, mut writer: CommandWriter<'_, '_>) {
    writer.ready_fields(&core.identity.precomputed.load().response_fields);
    writer.finish(&[]);
}

/// Converts the status of an append into RocketMQ's response.
#[inline]
pub(crate) fn put_result(core: &Core, status: PutStatus) -> Result<(), Failure> {
    match status {
        PutStatus::PutOk => Ok(()),
        PutStatus::CreateMappedFileFailed => {
            Err(Failure::system("create mapped file failed, server is busy or broken."))
        }
        PutStatus::ServiceNotAvailable => Err(not_available(core)),
        PutStatus::UnknownError | PutStatus::Staged => Err(not_appended(core)),
        PutStatus::QueueDeleted => Err(Failure::topic_deleted()),
    }
}

/// The store has given no reason, but the master may have been replaced since it admitted the send.
#[cold]
fn not_appended(core: &Core) -> Failure {
    match core.role.admission() {
        Admission::Closed(reason) => Failure::new(ResponseCode::SERVICE_NOT_AVAILABLE, reason),
        Admission::Open | Admission::Checking => Failure::system("UNKNOWN_ERROR"),
    }
}

/// SERVICE_NOT_AVAILABLE (14): the disk is full or has failed, or this is a slave.
pub(crate) fn not_available(core: &Core) -> Failure {
    if core.is_fenced() {
        return failure::not_master();
    }
    let [log, root] = core.store.disk_usage().map_or([-1.0, -1.0], |usage| usage.map(|usage| usage.used_ratio()));
    let mut remark = format!(
        "service not available now. It may be caused by one of the following reasons: the broker's disk is full \
         [CL: {log:5.2} CQ: {root:5.2} INDEX: {root:5.2}], messages are put to the slave, message store has been shut \
         down, etc."
    );
    if core.store.lacks_lite_backlog() && !core.is_slave() {
        remark.push_str(" If the message is for a new lite topic: ");
        remark.push_str(crate::lite::backlog::NOT_COPIED);
    }
    if let Some(failure) = core.store.failure() {
        remark.push_str(" The disk has failed and the broker must be restarted: ");
        remark.push_str(failure);
    }
    Failure::new(ResponseCode::SERVICE_NOT_AVAILABLE, remark)
}
