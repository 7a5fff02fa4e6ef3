//! Sends whose responses wait beyond their turn, for a flush or for replication. Timer messages, recalls and retries
//! always take this path, which keeps their extra work off the path of ordinary sends.
//!
//! One task completes all pending sends of a turn, in log order. A flush or a slave's acknowledgement therefore wakes
//! an I/O thread only once, and the responses for a connection go out in one write.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::command::SentIds;
use raptormq_protocol::header::SendMessageResponseHeader;
use raptormq_protocol::message::id::write_offset_ids;
use raptormq_remoting::Responder;
use raptormq_store::Term;
use tokio::task::spawn_local;
use tokio::time::Instant;

use super::recall_result;
use super::send_result::{is_usual, reject_pending, write_sent};
use super::staged::SendKind;
use crate::base::failure::Failure;
use crate::base::limits::Permit;
use crate::broker::Broker;
use crate::core::quorum::Quorum;
use crate::core::replicas::{self, SyncRule};
use crate::core::{Core, quorum};
use crate::metadata::persister::Table;
use crate::stats::Unconfirmed;

/// A send whose response is written after its turn.
pub(super) struct PendingSend {
    pub(super) responder: Responder,
    /// The offset message ids of a batch. That of a single message follows from `log_offset`.
    pub(super) batch_ids: Option<String>,
    pub(super) key: String,
    pub(super) kind: SendKind,
    pub(super) recall_handle: Option<String>,
    pub(super) is_inner_batch: bool,
    pub(super) queue_id: i32,
    pub(super) queue_offset: i64,
    pub(super) log_offset: i64,
    /// The log offset after the message.
    pub(super) log_end: i64,
    /// The response code if all remaining waits succeed.
    pub(super) code: ResponseCode,
    pub(super) flush: Flush,
    pub(super) slaves: Option<SyncRule>,
    /// The elected master's term. Its quorum must have the message, regardless of its `WAIT` property.
    pub(super) term: Option<Arc<Term>>,
    /// The quorum must have this form of the topic too.
    pub(super) topic_change_count: u64,
    pub(super) _permit: Permit,
}

/// The flush state of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flush {
    /// Flushed, or the sender does not wait for the flush.
    Done,
    /// Flushed, but later than `syncFlushTimeout`.
    Late,
    /// Not flushed yet.
    Waited,
}

/// The pending sends of the turn that is being finished.
#[derive(Clone, Default)]
pub(crate) struct PendingSends(Rc<RefCell<Vec<PendingSend>>>);

impl PendingSends {
    pub(super) fn push(&self, broker: &Arc<Broker>, pending_send: PendingSend) {
        let mut sends = self.0.borrow_mut();
        if sends.is_empty() {
            spawn_local(self.clone().respond(Arc::clone(broker)));
        }
        sends.push(pending_send);
    }

    /// First polled after the turn is finished, so it sees all pending sends of that turn.
    async fn respond(self, broker: Arc<Broker>) {
        // The next turn usually has about as many, and growing the list would copy them several times.
        let mut sends = self.0.replace_with(|sends| Vec::with_capacity(sends.len()));
        sends.sort_unstable_by_key(|pending_send| pending_send.log_end);
        let deadlines = Deadlines::of(&broker.core);
        for pending_send in sends {
            pending_send.respond(&broker, &deadlines).await;
        }
    }
}

/// How long a pending send waits for the flush and for replication.
struct Deadlines {
    flushed: Instant,
    replicated: Instant,
    /// Held, so that the sends that were confirmed before a handover are still acknowledged after it.
    quorum: Option<Arc<Quorum>>,
    sync_state_size_min: usize,
}

impl Deadlines {
    fn of(core: &Core) -> Deadlines {
        let settings = core.settings();
        let (store, now) = (&settings.store, Instant::now());
        Deadlines {
            flushed: now + Duration::from_millis(store.sync_flush_timeout),
            replicated: now + Duration::from_millis(store.slave_timeout),
            quorum: core.quorum.get(),
            sync_state_size_min: replicas::sync_state_size_min(core, &settings),
        }
    }
}

impl PendingSend {
    /// Waits until the newly created topic is persisted and registered, then responds as usual.
    pub(super) fn respond_after_topic(self, broker: &Arc<Broker>) {
        let broker = Arc::clone(broker);
        // Both begin now, so that topics created later are not waited for.
        let (persisted, registered) =
            (broker.core.persister.persisted(Table::Topics), broker.cluster.registrar.topics_registered());
        spawn_local(async move {
            if let Ok(Err(reason)) = persisted.await {
                return reject_pending(&broker.core, self.responder, &Failure::system(reason));
            }
            registered.await;
            self.respond(&broker, &Deadlines::of(&broker.core)).await;
        });
    }

    async fn respond(mut self, broker: &Broker, deadlines: &Deadlines) {
        let core = &*broker.core;
        if let Some(term) = self.term.as_ref().filter(|_| core.role.sends_await_quorum()) {
            if let Err(failure) = quorum::has_message(
                deadlines.quorum.as_deref(),
                term,
                self.log_end,
                self.topic_change_count,
                deadlines.replicated,
            )
            .await
            {
                broker.stats.counters.count_unconfirmed(Unconfirmed::NoMajority);
                return reject_pending(core, self.responder, &failure);
            }
            // The wait also ends when a lagging slave is removed from the set.
            if let Err(failure) = replicas::check_sync_state_size(core, deadlines.sync_state_size_min) {
                broker.stats.counters.count_unconfirmed(Unconfirmed::InSyncReplicasNotEnough);
                return reject_pending(core, self.responder, &failure);
            }
            // Under SYNC_FLUSH the quorum has it on disk.
            self.flush = Flush::Done;
        }
        let (flushed, replicated) = if self.slaves.is_some_and(SyncRule::is_optional) {
            let flushed = self.flushed(core, deadlines.flushed).await;
            let replicated = if flushed.is_ok() { self.replicated(core, deadlines.replicated).await } else { Ok(()) };
            (flushed, replicated)
        } else {
            tokio::join!(self.flushed(core, deadlines.flushed), self.replicated(core, deadlines.replicated))
        };
        // What slaves have acknowledged since may be another master's records.
        if self.slaves.is_some() && self.term.as_ref().is_some_and(|term| term.is_over()) {
            return reject_pending(core, self.responder, &quorum::unconfirmed());
        }
        // If both failed, RocketMQ reports the replication failure.
        let confirmed = replicated.and(flushed).inspect_err(|code| broker.stats.counters.count_response(*code));
        let code = confirmed.err().unwrap_or(ResponseCode::SUCCESS);
        if self.kind == SendKind::Recall {
            return recall_result::respond(core, self.responder, code, &self.key);
        }
        if self.kind == SendKind::Retry && code != ResponseCode::SUCCESS {
            return reject_pending(core, self.responder, &replicas::retry_not_durable(code));
        }
        let PendingSend { log_offset, queue_id, queue_offset, .. } = self;
        let key = self.key.as_str();
        self.responder.write_response(|to, out| {
            if is_usual(code, self.kind, key, out) {
                let ids = SentIds { opaque: to.opaque, log_offset, queue_id, queue_offset, key };
                return core.identity.precomputed.load().sent.write(out.buffer(), &ids);
            }
            let mut message_ids = self.batch_ids.unwrap_or_default();
            if message_ids.is_empty() {
                write_offset_ids(&core.identity.message_id_prefix, std::iter::once(log_offset), &mut message_ids);
            }
            let header = SendMessageResponseHeader {
                msg_id: &message_ids,
                queue_id,
                queue_offset,
                transaction_id: (!key.is_empty()).then_some(key),
                batch_uniq_id: self.is_inner_batch.then_some(key),
                recall_handle: self.recall_handle.as_deref(),
            };
            if let Some(writer) = out.write_response(to, code, replicas::remark(code)) {
                write_sent(core, writer, &header);
            }
        });
    }

    /// Waits until the message is on disk. On failure the message is stored but may not be durable, which RocketMQ
    /// reports as FLUSH_DISK_TIMEOUT.
    async fn flushed(&self, core: &Core, deadline: Instant) -> Result<(), ResponseCode> {
        match self.flush {
            Flush::Done => Ok(()),
            Flush::Late => Err(ResponseCode::FLUSH_DISK_TIMEOUT),
            Flush::Waited => replicas::flushed(core, self.log_end, deadline).await,
        }
    }

    /// Waits until slaves have the message.
    async fn replicated(&self, core: &Core, deadline: Instant) -> Result<(), ResponseCode> {
        match (self.slaves, self.code) {
            (Some(rule), _) => replicas::replicated(core, rule, self.log_end, deadline).await,
            (None, ResponseCode::SUCCESS) => Ok(()),
            (None, code) => Err(code),
        }
    }
}
