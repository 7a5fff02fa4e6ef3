//! CONSUMER_SEND_MSG_BACK (36): a consumer failed to process a message. The message is redelivered from the group's
//! retry topic after a delay, and goes to the dead-letter queue once its retries are exhausted. Java:
//! `processor/AbstractSendMessageProcessor.java`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raptormq_protocol::attributes::LiteGroup;
use raptormq_protocol::body::{PERM_WRITE, SubscriptionGroupConfig};
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::command::Version;
use raptormq_protocol::header::ConsumerSendMsgBackRequestHeader;
use raptormq_protocol::inner_batch;
use raptormq_protocol::message::identity::Identity;
use raptormq_protocol::message::properties::{self, Properties, name};
use raptormq_protocol::message::record::RecordView;
use raptormq_protocol::send_back::never_repeats;
pub(crate) use raptormq_protocol::send_back::{ignores_errors, is_temporary};
use raptormq_protocol::standby::StandbyState;
use raptormq_protocol::state::{ATTEMPTS_FIELD, ConsumeMode};
use raptormq_remoting::{Responder, task};
use raptormq_store::{NewMessage, PutError, PutStatus, Queue, ReadError, Slot, Staging, Wait, is_archive_error};
use tokio::runtime::Handle;
use tokio::time::Instant;

use super::call::{Call, Reply};
use super::send_result;
use super::staged::{StagedResponse, StagedRetry, StagedSendBack};
use crate::access::sender::Sender;
use crate::base::failure::Failure;
use crate::base::responses;
use crate::broker::Broker;
use crate::consume::reader::{purged_retries, shared_retries};
use crate::core::Core;
use crate::core::quorum::{self, Scope};
use crate::core::replicas::{self, SyncRule};
use crate::deferred::redelivery;
use crate::group_state::lite_group;
use crate::metadata::offsets::GroupQueue;
use crate::metadata::topics::UNIT_SUB;
use crate::metadata::{names, retry_topics};
use crate::pop::Pops;
use crate::pop::inspect::Popped;
use crate::stats::Event;

/// The delay level of a message's first retry.
const FIRST_LEVEL: i32 = 3;

/// CONSUMER_SEND_MSG_BACK (36).
pub(crate) fn send_back(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: ConsumerSendMsgBackRequestHeader<'_>,
) -> Result<Reply, Failure> {
    let group = broker.core.group_or_create(header.group).ok_or_else(|| Failure::no_group_to_retry(header.group))?;
    // A group without retry queues still keeps its dead letters: a pop consumer acknowledges the message next.
    let has_no_queue = group.retry_queue_nums <= 0 && header.delay_level >= 0;
    // A purged message is not retried. After an error, its consumer would send its own copy.
    let is_purged = header.origin_topic.is_some_and(|topic| broker.core.deletions.was_purged(topic, header.offset));
    if has_no_queue || is_purged {
        call.responder().write_response(responses::write_success);
        return Ok(Reply::Done);
    }
    let topic_name = names::retry_topic(header.group);
    let sys_flag = if header.unit_mode { UNIT_SUB } else { 0 };
    let mut queue_id = 0;
    if group.retry_queue_nums > 0 {
        let (topic, _) = broker.core.group_topic(&topic_name, group.retry_queue_nums, sys_flag)?;
        if !topic.is_writeable() {
            return Err(Failure::forbidden(format!("the topic[{topic_name}] sending message is forbidden")));
        }
        queue_id = call.turn.random_below(group.retry_queue_nums.min(topic.queue_count()) as u32) as i32;
    }
    let back = SendBack {
        sender: Sender::of(&broker.core, call.incoming())?,
        ignores_errors: ignores_errors(call.request),
        never_repeats: never_repeats(call.request),
        log_offset: header.offset,
        identity: Identity {
            id: header.origin_msg_id.unwrap_or_default().to_owned(),
            topic: header.origin_topic.unwrap_or_default().to_owned(),
        },
        delay_level: header.delay_level,
        max_reconsume_times: header.max_reconsume_times.filter(|_| call.request.version >= Version::V3_4_9),
        attempts: call.request.fields.get(ATTEMPTS_FIELD).and_then(|text| text.parse().ok()).filter(|count| *count > 0),
        queue_id,
        group,
        retry_topic: topic_name,
    };
    let (store, pools) = (&broker.core.store, &broker.consumers.read_pools);
    let record = match store.record_cached(back.log_offset) {
        Ok(Some(record)) if back.is_ordinary(&broker.core, &record) => record,
        _ => {
            let pool = pools.for_record(store, back.log_offset, &pools.send_backs);
            let runtime = Handle::current();
            pool.run_for(&broker.this, call.responder(), back.ignores_errors, move |broker, responder| {
                let _context = runtime.enter();
                read_and_store(broker, &back, responder);
            });
            return Ok(Reply::Done);
        }
    };
    let staged = back.stage(broker, &record, Wait::No, |queue, message| {
        call.turn.stage("", |staging: &mut Staging| staging.put(queue, message)).map(|(slot, _)| slot)
    });
    let staged = staged?;
    if let Some(due_ms) = staged.due_ms {
        call.turn.record_delayed(due_ms);
    }
    Ok(Reply::Turn(StagedResponse::SendBack(StagedSendBack { to: call.exchange(), staged })))
}

/// Whether a turn can store this record again. It applies `maxMessageSize`, which may have been lowered since.
pub(super) fn fits_turn(core: &Core, record: &[u8]) -> bool {
    record.len() <= core.settings().store.max_message_size as usize
}

fn missing(log_offset: i64) -> Failure {
    Failure::system(format!("look message by offset failed, {log_offset}"))
}

/// The slow path, on a thread that may wait for the disk or the archive.
fn read_and_store(broker: &Broker, back: &SendBack, responder: Responder) {
    let store = &broker.core.store;
    let read = store.record_expected_in(back.log_offset, &[&back.identity.topic, &back.retry_topic]);
    if back.is_lost(&broker.core, &read) {
        // The consumer has the last copy. After an error it sends that copy, and without a response it keeps it.
        if !back.ignores_errors {
            responses::reject_pending(responder, &missing(back.log_offset));
        }
        return;
    }

    let is_purged = match &read {
        Ok(record) => back.is_purged(&broker.core, record),
        Err(ReadError::NotThere(_)) if broker.core.deletions.has_purges() => {
            store.local_record(back.log_offset).is_ok_and(|record| back.is_purged(&broker.core, &record))
        }
        Err(_) => false,
    };
    if is_purged || read.as_ref().is_ok_and(|record| back.follows_skip(&broker.pops, record)) {
        return responder.write_response(responses::write_success);
    }

    let record = match read {
        Ok(record) => Ok(record),
        // An expired message is not retried. After an error, its consumer would send its own copy, or try for ever.
        Err(ReadError::NotThere(_)) if back.has_expired(&broker.core) => {
            return responder.write_response(responses::write_success);
        }
        Err(ReadError::Io(error)) if is_archive_error(&error) => Err(Failure::archive(error)),
        Err(_) => Err(missing(back.log_offset)),
    };
    let mut staging = store.staging().for_stored();
    let staged =
        record.and_then(|record| back.stage(broker, &record, Wait::Yes, |queue, message| staging.put(queue, message)));
    match staged {
        Ok(staged) => {
            redelivery::append(&broker.deferred, &mut staging);
            if let Some(due_ms) = staged.due_ms {
                broker.deferred.alarm.ring(due_ms);
            }
            finish(broker, responder, staged, &staging);
        }
        Err(failure) if back.ignores_errors && is_temporary(failure.code) => {}
        Err(failure) => responses::reject_pending(responder, &failure),
    }
}

/// A send-back request, before its message has been read.
struct SendBack {
    sender: Sender,
    ignores_errors: bool,
    never_repeats: bool,
    log_offset: i64,
    /// Also tells the messages of an inner batch apart.
    identity: Identity,
    group: Arc<SubscriptionGroupConfig>,
    retry_topic: String,
    /// The queue in the retry topic.
    queue_id: i32,
    delay_level: i32,
    /// The consumer's retry limit, if it sent one.
    max_reconsume_times: Option<i32>,
    /// How often the application has received the message, if the consumer says so.
    attempts: Option<i32>,
}

impl SendBack {
    /// Whether the turn can store this record again, without any of the decisions of the slow path.
    fn is_ordinary(&self, core: &Core, record: &[u8]) -> bool {
        self.log_offset >= core.store.log_min_offset()
            && fits_turn(core, record)
            && self.names(core, record)
            && !self.is_purged(core, record)
            && self.skipped(core, record).is_none()
    }

    fn names(&self, core: &Core, record: &[u8]) -> bool {
        let Ok(view) = RecordView::parse(record) else { return false };
        if self.identity.matches(&view) {
            return true;
        }

        // The pulls of a detached copy show its own store host, from which a client forms the offset id.
        core.standby.state_at_start == StandbyState::Detached
            && self.identity.matches(&RecordView { store_host: core.identity.store_host, ..view })
    }

    /// Whether the log has lost the message, as opposed to deleted it: something else is at its offset, or the log ends
    /// before that. `read` is what a reader gets there.
    fn is_lost(&self, core: &Core, read: &Result<Bytes, ReadError>) -> bool {
        match read {
            Ok(record) => return !self.names(core, record),
            // The offset is within another record, or only the consumer has the message intact.
            Err(ReadError::Damaged { .. }) => return true,
            Err(ReadError::NotThere(_)) if self.log_offset >= core.store.log_min_offset() => {}
            Err(_) => return false,
        }

        // The log still has a message that has expired or was purged.
        match core.store.local_record(self.log_offset) {
            Ok(record) => !self.names(core, &record),
            Err(error) => !matches!(error, ReadError::Io(_)),
        }
    }

    /// Whether a message that is not at its offset has passed its topic's `reserve.time`. The conversion of a store moves
    /// messages instead.
    fn has_expired(&self, core: &Core) -> bool {
        let Identity { id, topic } = &self.identity;
        let is_gone = || core.store.query(topic, id, 1, 0..=i64::MAX).is_ok_and(|found| found.records.is_empty());
        let may_expire = !topic.is_empty() && core.store.reserve_time(topic).is_some();
        may_expire && (0..core.store.log_max_offset()).contains(&self.log_offset) && (id.is_empty() || is_gone())
    }

    /// Whether the record is a purged message, or the retry of one. Not every client names the original topic.
    fn is_purged(&self, core: &Core, record: &[u8]) -> bool {
        if !core.deletions.has_purges() {
            return false;
        }
        let Ok(view) = RecordView::parse(record) else { return false };
        core.deletions.was_purged(view.topic, view.log_offset)
            || purged_retries::is_purged(core, &self.group.group_name, &view)
    }

    /// The record, if this request would make a dead letter of a message that an operator has skipped.
    fn skipped<'r>(&self, core: &Core, record: &'r [u8]) -> Option<RecordView<'r>> {
        if self.delay_level >= 0 {
            return None;
        }

        let view = RecordView::parse(record).ok()?;
        // The offset of an inner batch is only that of its first message.
        if inner_batch::is_flagged(view.sys_flag) {
            return None;
        }

        let histories = &core.offsets.histories;
        let queue = GroupQueue { group: &self.group.group_name, topic: view.topic, queue_id: view.queue_id };
        if !histories.is_skipped(queue, view.queue_offset) {
            return None;
        }

        let is_lite = LiteGroup::of(&self.group).is_some();
        let is_ordered_pop = histories.mode(queue.group, queue.topic) == Some(ConsumeMode::PopOrderly);
        (is_lite || is_ordered_pop).then_some(view)
    }

    /// Whether a consumer that retries by itself gives up a message which an operator has skipped meanwhile. The skip has
    /// already dropped or dead-lettered it. May wait for the disk.
    fn follows_skip(&self, pops: &Pops, record: &[u8]) -> bool {
        let Some(view) = self.skipped(&pops.core, record) else { return false };

        // A reset or a crash may have undone the skip.
        if LiteGroup::of(&self.group).is_some() {
            return lite_group::has_passed(&pops.core, &self.group.group_name, &view);
        }

        let progress = pops.core.offsets.progress(&self.group.group_name, view.topic, view.queue_id);
        let Some(progress) = progress else { return false };
        progress.consumed() > Some(view.queue_offset)
            || matches!(pops.popped(&progress, view.queue_offset), Popped::AckedInOrder)
    }

    /// Builds the retry or dead letter and passes it to `put`.
    fn stage(
        &self,
        broker: &Broker,
        record: &[u8],
        wait: Wait,
        put: impl FnOnce(&Arc<Queue>, &NewMessage<'_>) -> Result<Slot, PutError>,
    ) -> Result<StagedRetry, Failure> {
        let view = RecordView::parse(record).map_err(|_| missing(self.log_offset))?;
        self.sender.may_send_back(&broker.core, record, &self.group.group_name, wait)?;
        if self.sender.restricted().is_some() && shared_retries::is_foreign(&broker.core, &self.group.group_name, &view)
        {
            let failure = Failure::forbidden("no permission to send back another group's retry; check the offset");
            self.sender.logged(&broker.core, Err(failure))?;
        }
        let inner = inner_batch::record_with_id(&view, &self.identity.id);
        let view = inner.as_deref().and_then(|record| RecordView::parse(record).ok()).unwrap_or(view);
        let level = self.level(&view);
        // A broker that is being drained rejects a retry, which the consumer then sends to another broker. A dead
        // letter, or a retry from a consumer that mistakes the error for success, has no such fallback and is accepted.
        let config = &broker.core.settings().broker;
        if config.broker_permission & PERM_WRITE as u32 == 0 && level.is_some() && !self.ignores_errors {
            return Err(Failure::forbidden(format!("the broker[{}] sending message is forbidden", config.broker_ip1)));
        }
        let slaves = match slaves_to_await(&broker.core) {
            // One copy is better than none.
            Err(_) if self.never_repeats => None,
            slaves => slaves?,
        };
        let delay = level.and_then(|level| broker.deferred.schedule.delay(level));
        let (queue, routing) = match (level, &delay) {
            (None, _) => (dead_letters(&broker.core, &self.group.group_name)?, String::new()),
            (_, Some(delay)) => (Arc::clone(delay.queue), delay.routing(&self.retry_topic, self.queue_id)),
            (_, None) => (queue_of(&broker.core, &self.retry_topic, self.queue_id)?, String::new()),
        };
        let text = view.properties();
        let view_properties = Properties(&text);
        let mut first_topic = view_properties.get(name::RETRY_TOPIC).unwrap_or(view.topic);
        if level.is_none() {
            first_topic = retry_topics::dead_letter_origin(view.topic, first_topic, &self.group.group_name);
        }
        let mut text = changed(&broker.core, &view, view_properties, level, first_topic);
        if delay.is_some() {
            // Those of earlier attempts would add up until the properties are too long.
            text = properties::changed(&text, &[(name::REAL_TOPIC, None), (name::REAL_QID, None)]);
        }
        if let Some(attempts) = self.attempts.filter(|count| level.is_none() && *count - 1 != view.reconsume_times) {
            let counted = properties::changed(&text, &[(name::ATTEMPTS, Some(&attempts.to_string()))]);
            // The count is only displayed, so it must not make the dead letter too long.
            if counted.len() <= properties::BYTES_MAX {
                text = counted;
            }
        }
        let pieces = [text.as_str(), routing.as_str()];
        let message = next_attempt(&broker.core, &view, &pieces);
        let slot = put(&queue, &message).map_err(|_| Failure::system("MESSAGE_ILLEGAL"))?;
        if level.is_none() {
            broker.stats.events.dead_letter(&broker.core, &self.group.group_name, view.topic, view_properties.0);
        }
        let due_ms = delay.map(|delay| broker.core.now_ms().saturating_add(delay.delay_ms));
        Ok(StagedRetry {
            slot,
            slaves,
            ignores_errors: self.ignores_errors,
            topic: Arc::from(first_topic),
            group: self.group.group_name.as_str().into(),
            due_ms,
        })
    }

    /// The delay level of the next retry, or `None` if the retries are exhausted.
    fn level(&self, view: &RecordView<'_>) -> Option<i32> {
        let max = self.max_reconsume_times.unwrap_or(self.group.retry_max_times);
        match self.delay_level {
            level if level < 0 || view.reconsume_times >= max => None,
            0 => Some(view.reconsume_times.saturating_add(FIRST_LEVEL)),
            level => Some(level),
        }
    }
}

/// Copies a message to the group's dead-letter queue, as a send-back without retries would. May wait for the disk.
pub(super) fn dead_letter(broker: &Broker, group: &str, record: &[u8]) -> Result<(), Failure> {
    let core = &*broker.core;
    let view = RecordView::parse(record).map_err(Failure::encoding)?;
    let text = view.properties();
    let first_topic = Properties(&text).get(name::RETRY_TOPIC).unwrap_or(view.topic);
    let first_topic = retry_topics::dead_letter_origin(view.topic, first_topic, group);
    let changed = changed(core, &view, Properties(&text), None, first_topic);
    let (mut staging, pieces) = (core.store.staging().for_stored(), [changed.as_str()]);
    let put = staging.put(&dead_letters(core, group)?, &next_attempt(core, &view, &pieces));
    let slot = put.map_err(|error| Failure::system(format!("cannot store the dead letter: {error}")))?;
    redelivery::append(&broker.deferred, &mut staging);
    match staging.placed(slot).status {
        PutStatus::PutOk => broker.stats.events.dead_letter(core, group, view.topic, &text),
        status => return Err(Failure::system(format!("cannot store the dead letter: {}", status.name()))),
    }

    // The caller moves the group's offset past the original next, and that offset is synced.
    core.store.sync_log().map_err(|error| Failure::system(format!("cannot sync the dead letter: {error}")))
}

/// The message that stores `view` again after a failed attempt.
fn next_attempt<'a>(core: &Core, view: &RecordView<'a>, properties: &'a [&'a str]) -> NewMessage<'a> {
    NewMessage {
        reconsume_times: view.reconsume_times.saturating_add(1),
        store_host: core.identity.store_host,
        ..NewMessage::again(view, properties)
    }
}

fn dead_letters(core: &Core, group: &str) -> Result<Arc<Queue>, Failure> {
    let name = names::dead_letter_topic(group);
    core.group_topic(&name, 1, 0)?;
    queue_of(core, &name, 0)
}

fn queue_of(core: &Core, topic: &str, queue_id: i32) -> Result<Arc<Queue>, Failure> {
    redelivery::destination(core, topic, queue_id)
        .ok_or_else(|| Failure::system("cannot open the consume queue: invalid topic name or queue id"))
}

/// The properties of the retry or dead letter, which record its original topic and message id.
fn changed(
    core: &Core,
    view: &RecordView<'_>,
    view_properties: Properties<'_>,
    level: Option<i32>,
    first_topic: &str,
) -> String {
    let level = level.unwrap_or_default().to_string();
    let origin = match view_properties.get(name::ORIGIN_MESSAGE_ID) {
        Some(id) if !id.trim().is_empty() => id.to_owned(),
        _ => core.message_id(view.log_offset),
    };
    let changes = [
        (name::RETRY_TOPIC, Some(first_topic)),
        (name::WAIT, Some("false")),
        (name::DELAY, Some(level.as_str())),
        (name::ORIGIN_MESSAGE_ID, Some(origin.as_str())),
        (name::ATTEMPTS, None),
        // With these, a dead letter would be added to the message's LMQs or lite topic again.
        (name::INNER_MULTI_DISPATCH, None),
        (name::INNER_MULTI_QUEUE_OFFSET, None),
    ];
    properties::changed(view_properties.0, &changes)
}

/// Responds after the turn's append.
pub(crate) fn finish(broker: &Broker, responder: Responder, staged: StagedRetry, staging: &Staging) {
    let failure = match staging.placed(staged.slot).status {
        PutStatus::PutOk => {
            broker.stats.note(Event::SendBack, &staged.topic, &staged.group, 1);
            let permit = broker.core.limits.sends.acquire();
            return when_durable(&broker.core, staged.slaves, move |outcome| {
                drop(permit);
                staged.respond(responder, outcome);
            });
        }
        PutStatus::ServiceNotAvailable if broker.core.role.is_elected() => send_result::not_available(&broker.core),
        status => Failure::system(status.name()),
    };
    broker.stats.counters.count_failed_append(&broker.core.store, staging.placed(staged.slot).status);
    staged.respond(responder, Err(failure));
}

/// The slaves for which a retry waits at a master with a configured role. Fails in every mode if replicas are missing,
/// before the retry is stored: after an error the consumer repeats the message itself, so a stored retry would double it
/// at each attempt.
fn slaves_to_await(core: &Core) -> Result<Option<SyncRule>, Failure> {
    let rule = replicas::retry_rule(core)?;
    Ok(if core.role.is_elected() { None } else { rule })
}

/// Calls `next` with whether a retry is as durable as an acknowledged send, because its consumer then commits the offset.
fn when_durable(core: &Arc<Core>, slaves: Option<SyncRule>, next: impl FnOnce(Result<(), Failure>) + Send + 'static) {
    if core.role.is_elected() {
        return quorum::on_confirmation(core, Scope::Log, next);
    }
    if slaves.is_none() && !core.identity.is_sync_flush {
        return next(Ok(()));
    }

    let log_end = core.store.log_max_offset();
    let core = Arc::clone(core);
    task::spawn(async move {
        next(durable(&core, slaves, log_end).await.map_err(replicas::retry_not_durable));
    });
}

/// Waits for the disk and the slaves. The error is the response code that a send would get.
async fn durable(core: &Core, slaves: Option<SyncRule>, log_end: i64) -> Result<(), ResponseCode> {
    let began = Instant::now();
    let flushed_by = began + Duration::from_millis(core.settings().store.sync_flush_timeout);
    let replicated_by = began + Duration::from_millis(core.settings().store.slave_timeout);

    if core.identity.is_sync_flush {
        replicas::flushed(core, log_end, flushed_by).await?;
    }
    match slaves {
        Some(rule) => replicas::replicated(core, rule, log_end, replicated_by).await,
        None => Ok(()),
    }
}

impl StagedRetry {
    fn respond(&self, responder: Responder, outcome: Result<(), Failure>) {
        match outcome {
            Ok(()) => responder.write_response(responses::write_success),
            Err(_) if self.ignores_errors => {}
            Err(failure) => responses::reject_pending(responder, &failure),
        }
    }
}
