//! END_TRANSACTION (37): a producer commits or rolls back a half message. Within the turn, a commit stores the message
//! in its real queue, and an op message marks the half message as done. A half message that was discarded after too
//! many checks can be resumed (323). Java: `processor/EndTransactionProcessor.java`,
//! `processor/AdminBrokerProcessor.java`.

use std::sync::Arc;

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::hash::java_hash;
use raptormq_protocol::header::{EndTransactionRequestHeader, ResumeCheckHalfMessageRequestHeader};
use raptormq_protocol::message::id::OffsetMessageId;
use raptormq_protocol::message::properties::{self, Properties, name};
use raptormq_protocol::message::record::RecordView;
use raptormq_protocol::message::sys_flag;
use raptormq_remoting::{Exchange, Output, Responder};
use raptormq_store::{NewMessage, PutError, PutStatus, Queue, Slot, Staging};

use super::call::{Awaited, Call, Reply};
use super::send_back::fits_turn;
use super::staged::{StagedEnd, StagedResponse};
use super::store_reads::disk_failure;
use crate::access::sender::Sender;
use crate::base::failure::{Failure, not_master};
use crate::base::responses::{self, reject_pending};
use crate::broker::Broker;
use crate::core::Core;
use crate::core::quorum::{self, Scope};
use crate::deferred::redelivery;
use crate::deferred::schedule::Delay;
use crate::deferred::transaction::verdict::immunity_ms;
use crate::deferred::transaction::{End, TransactionTerm, record_ends};
use crate::metadata::names;

/// END_TRANSACTION (37).
pub(crate) fn end_transaction(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: EndTransactionRequestHeader<'_>,
) -> Result<Reply, Failure> {
    let is_commit = match header.commit_or_rollback {
        sys_flag::TRANSACTION_COMMIT => true,
        sys_flag::TRANSACTION_ROLLBACK => false,
        // The outcome is still unknown, so the transaction will be checked later. There is no response.
        sys_flag::TRANSACTION_NONE => return Ok(Reply::Done),
        _ => return Err(Failure::system("commitOrRollback field wrong")),
    };
    // The attempts of a send are linked when the ids are loaded. Older clients do not name the topic.
    let has_window = |topic| broker.core.topics.get(topic).is_some_and(|topic| topic.dedup.is_some());
    if is_commit && broker.dedup.is_loading() && header.topic.is_none_or(has_window) {
        return Ok(Reply::Hold(Awaited::DedupTables));
    }
    let request = EndRequest {
        transactions: broker.deferred.transactions.current.get().ok_or_else(not_master)?,
        sender: Sender::of(&broker.core, call.incoming())?,
        log_offset: header.commit_log_offset,
        half_offset: header.tran_state_table_offset,
        producer_group: header.producer_group,
        key_hashes: named_keys(&header),
        from_transaction_check: header.from_transaction_check,
        is_commit,
    };
    // A turn cannot use a full disk's reserve, and a disk that half messages have filled drains only as they end.
    let needs_reserve = !broker.core.store.is_writeable();
    let cached = match request.transactions.is_known() && !needs_reserve {
        true => broker.core.store.local_record_cached(request.log_offset),
        false => Ok(None),
    };
    let record = match cached {
        Ok(Some(record)) if !request.may_repeat_commit(&broker.core, &record) && fits_turn(&broker.core, &record) => {
            record
        }
        Ok(_) => {
            let group = header.producer_group.to_owned();
            broker.consumers.read_pools.ends.run(&broker.this, call.responder(), move |broker, responder| {
                read_and_end(broker, &EndRequest { producer_group: &group, ..request }, responder);
            });
            return Ok(Reply::Done);
        }
        Err(_) => return Err(missing()),
    };
    let put = |queue: &Arc<Queue>, message: &NewMessage<'_>| {
        call.turn.stage("", |staging: &mut Staging| staging.put(queue, message)).map(|(slot, _)| slot)
    };
    let Some(Ending { end, due_ms }) = request.carry_out(broker, &record, put)? else {
        // Already ended, possibly in this same turn, so respond after the append.
        call.turn.begin();
        return Ok(Reply::Turn(StagedResponse::End(StagedEnd { to: call.exchange(), slot: None })));
    };
    if let Some(due_ms) = due_ms {
        call.turn.record_delayed(due_ms);
    }
    let slot = end.slot;
    call.turn.end(end);
    Ok(Reply::Turn(StagedResponse::End(StagedEnd { to: call.exchange(), slot })))
}

/// The slow path, on a thread that may wait for the disk.
fn read_and_end(broker: &Broker, request: &EndRequest<'_>, responder: Responder) {
    request.transactions.wait_until_recovered();
    let mut staging = broker.core.store.staging().for_stored();
    let record = broker.core.store.local_record(request.log_offset).map_err(|_| missing());
    let ended = request.transactions.term.step(|| {
        let ending = request.carry_out(broker, &record?, |queue, message| staging.put(queue, message))?;
        let Some(Ending { end, due_ms }) = ending else { return Ok(None) };
        let slot = end.slot;
        redelivery::append(&broker.deferred, &mut staging);
        if let Some(due_ms) = due_ms {
            broker.deferred.alarm.ring(due_ms);
        }
        record_ends(&broker.deferred, vec![end], &staging, &mut broker.core.store.staging());
        Ok(slot)
    });
    match ended.unwrap_or_else(|| Err(not_master())) {
        Ok(slot) => finish(broker, responder, slot, &staging),
        Err(failure) => reject_pending(responder, &failure),
    }
}

fn missing() -> Failure {
    Failure::system("Find prepared transaction message failed")
}

/// The hashes of the ids in a request, one of which must be the half message's unique key. The offsets are not enough:
/// after a power loss or a promotion, another transaction may have those of a lost one.
///
/// `None` if the request has no such id.
fn named_keys(header: &EndTransactionRequestHeader<'_>) -> Option<[i32; 2]> {
    let names_offset = |id: &str| id.parse().is_ok_and(|id: OffsetMessageId| id.log_offset == header.commit_log_offset);
    let id = header.transaction_id.filter(|id| !(id.is_empty() || names_offset(id)))?;
    Some([id, header.msg_id].map(java_hash))
}

/// A producer's decision about a half message.
struct EndRequest<'a> {
    transactions: Arc<TransactionTerm>,
    sender: Sender,
    /// The half message's position in the commit log, and in its queue.
    log_offset: i64,
    half_offset: i64,
    producer_group: &'a str,
    /// See [`named_keys`].
    key_hashes: Option<[i32; 2]>,
    from_transaction_check: bool,
    is_commit: bool,
}

/// A transaction that ends once its message is stored.
struct Ending {
    end: End,
    /// When the message is due, if it is delayed.
    due_ms: Option<i64>,
}

impl EndRequest<'_> {
    /// Whether [`EndRequest::carry_out`] may wait for the disk, to search for an earlier commit.
    fn may_repeat_commit(&self, core: &Core, record: &[u8]) -> bool {
        self.is_commit && RecordView::parse(record).is_ok_and(|half| self.transactions.earlier.may_contain(core, &half))
    }

    /// Validates and claims the half message and, for a commit, passes the final message to `put`. Returns `None` if
    /// the transaction has already ended or is being ended.
    fn carry_out(
        &self,
        broker: &Broker,
        record: &[u8],
        put: impl FnOnce(&Arc<Queue>, &NewMessage<'_>) -> Result<Slot, PutError>,
    ) -> Result<Option<Ending>, Failure> {
        let half = RecordView::parse(record).map_err(|_| missing())?;
        if half.topic != names::TRANS_HALF_TOPIC {
            return Err(missing());
        }
        let text = half.properties();
        self.sender.may_end_transaction(&broker.core, &half)?;
        check(&broker.core, &half, Properties(&text), self)?;
        let waits_in = delay_of(broker, Properties(&text)).map(|_| names::SCHEDULE_TOPIC);
        let is_repeat = self.is_commit
            && self.transactions.earlier.contains(&broker.core, &half, waits_in).map_err(disk_failure)?;
        let Some(mut half_offsets) = self.transactions.claim(half.queue_offset, self.is_commit) else {
            return Ok(None);
        };
        let is_revocable = !self.is_commit && half_offsets.first() != Some(&half.queue_offset);
        let end =
            |half_offsets, slot| End { transactions: Arc::clone(&self.transactions), half_offsets, slot, is_revocable };
        if is_repeat || redelivery::is_of_earlier_topic(&broker.core, &half) {
            return Ok(Some(Ending { end: end(half_offsets, None), due_ms: None }));
        }
        if !self.is_commit {
            broker.stats.events.rolled_back(Properties(&text));
            return Ok(Some(Ending { end: end(half_offsets, None), due_ms: None }));
        }
        match stage(broker, &half, &text, put) {
            Ok((slot, due_ms)) => {
                self.transactions.claim_attempts(&mut half_offsets);
                Ok(Some(Ending { end: end(half_offsets, Some(slot)), due_ms }))
            }
            // The topic was deleted, so the message is dropped.
            Err(_)
                if Properties(&text)
                    .get(name::REAL_TOPIC)
                    .is_some_and(|topic| redelivery::is_deleted(&broker.core, topic)) =>
            {
                Ok(Some(Ending { end: end(half_offsets, None), due_ms: None }))
            }
            Err(failure) => {
                self.transactions.release(&half_offsets);
                Err(failure)
            }
        }
    }
}

fn check(
    core: &Core,
    half: &RecordView<'_>,
    half_properties: Properties<'_>,
    request: &EndRequest<'_>,
) -> Result<(), Failure> {
    if !request.from_transaction_check
        && let Some(immunity) = half_properties.get(name::CHECK_IMMUNITY_TIME_IN_SECONDS)
    {
        let timeout_ms = i64::try_from(core.settings().broker.transaction_time_out).unwrap_or(i64::MAX);
        if core.now_ms().saturating_sub(half.born_timestamp_ms) > immunity_ms(immunity, timeout_ms) {
            return Err(Failure::new(ResponseCode::ILLEGAL_OPERATION, ""));
        }
    }
    if half_properties.get(name::PGROUP) != Some(request.producer_group) {
        return Err(Failure::system("The producer group wrong"));
    }
    if half.queue_offset != request.half_offset {
        return Err(Failure::system("The transaction state table offset wrong"));
    }
    if let (Some(hashes), Some(key)) = (request.key_hashes, half_properties.get(name::UNIQ_KEY))
        && !hashes.contains(&java_hash(key))
    {
        return Err(Failure::system(format!(
            "the half message at log offset {} belongs to another transaction; this one was lost in a crash or a \
             failover, so send its message again",
            request.log_offset
        )));
    }
    Ok(())
}

/// Passes the committed message to `put`. Also returns its due time if it is delayed.
fn stage(
    broker: &Broker,
    half: &RecordView<'_>,
    text: &str,
    put: impl FnOnce(&Arc<Queue>, &NewMessage<'_>) -> Result<Slot, PutError>,
) -> Result<(Slot, Option<i64>), Failure> {
    let core = &*broker.core;
    let half_properties = Properties(text);
    let lost = || Failure::system("the half message has no valid REAL_TOPIC and REAL_QID properties");
    let topic = half_properties.get(name::REAL_TOPIC).ok_or_else(lost)?;
    let queue_id: i32 = half_properties.get(name::REAL_QID).and_then(|text| text.parse().ok()).ok_or_else(lost)?;
    let (queue, routing, due_ms) = match delay_of(broker, half_properties) {
        Some(delay) => {
            let due_ms = core.now_ms().saturating_add(delay.delay_ms);
            (Arc::clone(delay.queue), delay.routing(topic, queue_id), Some(due_ms))
        }
        None => (redelivery::destination(core, topic, queue_id).ok_or_else(lost)?, String::new(), None),
    };
    let pieces = [text, routing.as_str()];
    let message = NewMessage {
        sys_flag: (half.sys_flag & !sys_flag::TRANSACTION_MASK) | sys_flag::TRANSACTION_COMMIT,
        prepared_transaction_offset: half.log_offset,
        ..NewMessage::again(half, &pieces)
    };
    let slot = put(&queue, &message).map_err(|_| illegal(core))?;
    broker.stats.events.committed(core, topic, half.born_timestamp_ms);
    Ok((slot, due_ms))
}

/// The delay level in which a committed message waits, if it has one.
fn delay_of<'a>(broker: &'a Broker, half_properties: Properties<'_>) -> Option<Delay<'a>> {
    broker.deferred.schedule.delay(half_properties.get(name::DELAY)?.parse().ok()?)
}

fn illegal(core: &Core) -> Failure {
    let max = core.settings().store.max_message_size;
    let remark = format!(
        "The message is illegal, maybe msg body or properties length not matched. \
         msg body length limit {max}B, msg properties length limit 32KB."
    );
    Failure::new(ResponseCode::MESSAGE_ILLEGAL, remark)
}

/// Responds after the turn's append.
pub(crate) fn finish(broker: &Broker, responder: Responder, slot: Option<Slot>, staging: &Staging) {
    let status = slot.map_or(PutStatus::PutOk, |slot| staging.placed(slot).status);
    let failure = match status {
        PutStatus::PutOk => {
            return quorum::respond_when_confirmed(&broker.core, Scope::Log, responder, responses::write_success);
        }
        PutStatus::CreateMappedFileFailed => Failure::system("Create mapped file failed."),
        PutStatus::ServiceNotAvailable => {
            Failure::new(ResponseCode::SERVICE_NOT_AVAILABLE, "Service not available now.")
        }
        PutStatus::UnknownError | PutStatus::Staged => Failure::system("UNKNOWN_ERROR"),
        PutStatus::QueueDeleted => Failure::topic_deleted(),
    };
    broker.stats.counters.count_failed_append(&broker.core.store, status);
    reject_pending(responder, &failure);
}

/// RESUME_CHECK_HALF_MESSAGE (323): restarts the transaction checks of a discarded half message.
pub(crate) fn resume(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: ResumeCheckHalfMessageRequestHeader<'_>,
) -> Result<Reply, Failure> {
    let id = header.msg_id.unwrap_or_default();
    let message_id: OffsetMessageId = id.parse().map_err(|_| not_resumed())?;
    let sender = Sender::of(&broker.core, call.incoming())?;
    Ok(call.respond_later(broker, &broker.consumers.read_pools.admin, move |broker| {
        restore_half_message(broker, &sender, message_id.log_offset)?;
        quorum::wait_until_replicated(&broker.core)?;
        Ok(|to: Exchange, out: &mut Output| out.respond(to, ResponseCode::SUCCESS, None))
    }))
}

/// Appends a discarded half message to the half queue again. Unlike RocketMQ, this accepts no other message: a half
/// message that is still open would be delivered twice.
fn restore_half_message(broker: &Broker, sender: &Sender, log_offset: i64) -> Result<(), Failure> {
    let record = broker.core.store.local_record(log_offset).map_err(|_| not_resumed())?;
    let view = RecordView::parse(&record).map_err(|_| not_resumed())?;
    if view.topic != names::TRANS_CHECK_MAX_TIME_TOPIC {
        return Err(not_resumed());
    }
    sender.may_read(&broker.core, &record)?;
    let text = properties::changed(&view.properties(), &[(name::TRANSACTION_CHECK_TIMES, Some("0"))]);
    let mut staging = broker.core.store.staging();
    let put = staging.put(&broker.deferred.transactions.half, &NewMessage::again(&view, &[&text]));
    let slot = put.map_err(|_| not_resumed())?;
    broker.core.role.as_master(|| redelivery::append(&broker.deferred, &mut staging)).ok_or_else(not_master)?;
    match staging.placed(slot).status {
        PutStatus::PutOk => Ok(()),
        _ => Err(Failure::system("Put message back to RMQ_SYS_TRANS_HALF_TOPIC failed.")),
    }
}

fn not_resumed() -> Failure {
    Failure::system("Exception was thrown when putting message back to RMQ_SYS_TRANS_HALF_TOPIC.")
}
