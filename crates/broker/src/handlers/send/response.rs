//! Responses to sends, written after the turn's append.

use std::cell::RefCell;
use std::sync::Arc;

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::command::{ReadySent, SentIds};
use raptormq_protocol::header::SendMessageResponseHeader;
use raptormq_protocol::message::id::write_offset_ids;
use raptormq_remoting::{Connection, Output};
use raptormq_store::{PutResult, Staging};

use super::idempotent::{self, WithdrawnSend};
use crate::broker::Broker;
use crate::core::replicas;
use crate::core::{Core, quorum};
use crate::dedup::turn::Candidates;
use crate::handlers::pending_sends::{Flush, PendingSend, PendingSends};
use crate::handlers::recall_result;
use crate::handlers::send_result::{is_usual, put_result, reject, write_sent};
use crate::handlers::staged::{SendKind, StagedSend};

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
        let failure = if staged_response.kind == SendKind::Recall { recall_result::not_stored() } else { failure };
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
    let is_unusual = matches!(staged_response.kind, SendKind::Timed | SendKind::Recall | SendKind::Retry);
    let awaits_quorum = staging.term().is_some_and(|term| {
        core.role.sends_await_quorum()
            && !(flush == Flush::Done
                && quorum::has_message_now(core, term, placed.log_end, staged_response.topic_change_count))
    });
    let waits =
        is_unusual || flush == Flush::Waited || staged_response.waits_for_topic || slaves.is_some() || awaits_quorum;
    let Some(out) = out.filter(|_| !waits) else {
        let pending_send = PendingSend {
            responder: peer.responder(staged_response.to),
            batch_ids: (staged_response.kind == SendKind::Batch)
                .then(|| message_ids(core, staging, &staged_response, text).to_owned()),
            key: key.to_owned(),
            kind: staged_response.kind,
            recall_handle: (staged_response.kind == SendKind::Timed)
                .then(|| recall_result::handle_of(core, placed.log_offset))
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
            topic_change_count: staged_response.topic_change_count,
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

/// The offset message ids of a send, separated by commas.
fn message_ids<'t>(core: &Core, staging: &Staging, staged_response: &StagedSend, text: &'t mut String) -> &'t str {
    write_offset_ids(&core.identity.message_id_prefix, staging.log_offsets(staged_response.slot), text);
    text
}
