//! Sends to a topic with a [deduplication window](crate::dedup), and the responses to duplicates.

use std::sync::Arc;

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::message::batch;
use raptormq_protocol::message::id::OffsetMessageId;
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::record::RecordView;
use raptormq_remoting::{Connection, Output};
use raptormq_store::Slot;

use super::send_properties::SendProperties;
use super::{Message, Send};
use crate::broker::Broker;
use crate::core::{Core, quorum, replicas};
use crate::dedup::turn::{Candidate, Duplicate, Withdrawn};
use crate::dedup::{self, Placement, RecordKind};
use crate::handlers::pending_sends::{Flush, PendingSend, PendingSends};
use crate::handlers::recall_result;
use crate::handlers::send_result;
use crate::handlers::staged::{SendKind, StagedSend};
use crate::handlers::turn::Turn;
use crate::metadata::topics::Topic;

/// Whether a send to the topic cannot be staged yet, because the tables are being loaded or it would overtake a held send.
#[inline]
pub(crate) fn must_wait(broker: &Broker, turn: &Turn, topic: &Topic) -> bool {
    topic.dedup.is_some()
        && turn.candidates.borrow().is_empty()
        && (turn.holds_sends.get() || broker.dedup.is_loading())
}

/// Makes a staged send a candidate for deduplication at the end of the turn.
#[inline(always)]
pub(super) fn add_candidate(
    broker: &Broker,
    turn: &Turn,
    topic: &Arc<Topic>,
    (message, staged): (Message<'_>, &StagedSend),
) {
    let Message { send, parsed, body } = message;
    let kind = match staged.kind {
        SendKind::Timed => match dedup::recalled_id(send.topic, send.properties) {
            Some(id) => return add_recall(broker, turn, topic, (staged.slot, id)),
            None => RecordKind::Timed,
        },
        SendKind::Single if parsed.is_half(send.reconsume_times) => RecordKind::Half,
        _ => RecordKind::Plain,
    };
    // A topic has at most 65,535 queues.
    let candidate = Candidate {
        slot: staged.slot,
        queue_id: staged.queue_id as u16,
        kind,
        is_exempt: is_resent(send, parsed, body),
    };
    let mut candidates = turn.candidates.borrow_mut();
    match parsed.facts.unique_key {
        _ if send.is_batch => candidates.add_batch(&broker.dedup, &turn.staging.borrow(), topic, candidate),
        Some(id) if !id.is_empty() => candidates.add(&broker.dedup, topic, candidate, id),
        _ => {}
    }
}

/// Makes a staged recall the last message with the recalled id, so that the message is stored if it is sent again.
#[cold]
pub(crate) fn add_recall(broker: &Broker, turn: &Turn, topic: &Arc<Topic>, (slot, id): (Slot, &str)) {
    let candidate = Candidate { slot, queue_id: 0, kind: RecordKind::Timed, is_exempt: true };
    turn.candidates.borrow_mut().add(&broker.dedup, topic, candidate, id);
}

/// Whether a consumer or a tool sends a stored message again, with its id. Brokers add `CLUSTER` to every message.
#[inline]
fn is_resent(send: &Send<'_>, parsed: &SendProperties<'_>, body: &[u8]) -> bool {
    let was_stored = |text: &str| Properties(text).get(name::CLUSTER).is_some();
    let mut inner = batch::decode_bytes(body).map_while(Result::ok);
    send.reconsume_times > 0
        || (parsed.needs_rewrite && was_stored(send.properties))
        || (send.is_batch && inner.any(|(_, own)| was_stored(&String::from_utf8_lossy(own))))
}

/// A send that was withdrawn from its turn.
pub(super) struct WithdrawnSend<'a> {
    pub(super) staged: StagedSend,
    pub(super) key: &'a str,
    pub(super) reason: Withdrawn,
    pub(super) pending: &'a PendingSends,
}

/// Responds to a duplicate with the result of the first send, once that is flushed and replicated as this send demands.
#[cold]
pub(super) fn finish(broker: &Arc<Broker>, peer: &Connection, send: WithdrawnSend<'_>, out: Option<&mut Output>) {
    let (core, WithdrawnSend { staged, key, reason, pending }) = (&*broker.core, send);
    let Withdrawn::Duplicate(Duplicate { topic, placements, term }) = reason else {
        let failure = if core.role.is_elected() { quorum::unconfirmed() } else { send_result::not_available(core) };
        return send_result::reject(core, peer, out, staged.to, &failure);
    };
    if let Err(failure) = placements.iter().try_for_each(|placement| send_result::put_result(core, placement.status)) {
        return send_result::reject(core, peer, out, staged.to, &failure);
    }
    // After a failure of the disk, the first send may never become durable.
    if core.store.failure().is_some() {
        return send_result::reject(core, peer, out, staged.to, &send_result::not_available(core));
    }
    let Some(first) = placements.first().filter(|_| !staged.to.oneway) else { return };
    let log_end = placements.iter().map(|one| one.log_offset + i64::from(one.size)).max().unwrap_or_default();
    let (slaves, code) = match staged.waits_for_slaves.map(|rule| replicas::waits_for_slaves(core, rule, log_end)) {
        Some(Err(code)) => (None, code),
        Some(Ok(_)) | None => (staged.waits_for_slaves, ResponseCode::SUCCESS),
    };
    let physical = (i32::from(first.queue_id), first.queue_offset);
    let (queue_id, queue_offset) = super::logical::position(&topic, physical);
    let is_timed = first.kind == RecordKind::Timed;
    let pending_send = PendingSend {
        responder: peer.responder(staged.to),
        batch_ids: Some(placements.iter().map(|one| message_id(core, one)).collect::<Vec<_>>().join(",")),
        key: key.to_owned(),
        // The response for a single message would be written with this broker's address.
        kind: if is_timed { SendKind::Timed } else { SendKind::Batch },
        recall_handle: is_timed.then(|| recall_result::handle_of(core, first.log_offset)).flatten(),
        is_inner_batch: staged.is_inner_batch,
        queue_id,
        queue_offset,
        log_offset: first.log_offset,
        log_end,
        code,
        flush: if staged.waits_for_flush { Flush::Waited } else { Flush::Done },
        slaves,
        term,
        topic_change_count: staged.topic_change_count,
        _permit: core.limits.sends.acquire(),
    };
    pending.push(broker, pending_send);
}

/// The offset message id of a record. After a failover it has the address of the former master, as consumers see it.
fn message_id(core: &Core, placement: &Placement) -> String {
    let record = core.store.local_record_cached(placement.log_offset).ok().flatten();
    let stored_by = record.and_then(|record| Some(RecordView::parse(&record).ok()?.store_host));
    OffsetMessageId { store_host: stored_by.unwrap_or(core.identity.store_host), log_offset: placement.log_offset }
        .to_string()
}
