//! Transactional messages, which are delivered only if a local transaction succeeds.
//!
//! The broker first stores a half message, which consumers cannot see. The producer then commits it or rolls it back.
//! If it does neither, the broker sends a transaction check to a producer of the group. Java:
//! `producer/TransactionMQProducer.java`, `impl/producer/DefaultMQProducerImpl.java` (`sendMessageInTransaction`,
//! `checkTransactionState`, `endTransaction`).

use std::fmt;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::{Arc, Weak};

use futures_util::FutureExt;
use raptormq_protocol::body::MessageQueue;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::{CheckTransactionStateRequestHeader, EndTransactionRequestHeader};
use raptormq_protocol::message::MessageExt;
use raptormq_protocol::message::id::OffsetMessageId;
use raptormq_protocol::message::properties::name;
use raptormq_protocol::message::sys_flag;
use raptormq_remoting::{Connection, Request};
use tokio::sync::Semaphore;

use super::hook::EndedContext;
use super::outgoing::Kind;
use super::{Producer, Send, SendReceipt, SendStatus, Shared};
use crate::client::for_broker;
use crate::error::{Error, ErrorKind, Result};
use crate::message::Message;
use crate::trace::TransactionEvent;
use crate::view::MessageView;

/// The default number of concurrent transaction checks.
pub(super) const CHECKS_RUNNING: usize = 16;
/// The maximum number of pending checks. Further ones are dropped, and the broker repeats them (Java:
/// `checkRequestHoldMax`).
const CHECKS_WAITING_MAX: usize = 2000;

/// The outcome of a local transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[doc(alias = "LocalTransactionState")]
pub enum TransactionState {
    /// It succeeded, so the message is delivered.
    Commit,
    /// It failed, so the message is discarded.
    Rollback,
    /// The outcome is not known yet. The broker will check again later.
    Unknown,
}

impl TransactionState {
    fn flag(self) -> i32 {
        match self {
            TransactionState::Commit => sys_flag::TRANSACTION_COMMIT,
            TransactionState::Rollback => sys_flag::TRANSACTION_ROLLBACK,
            TransactionState::Unknown => sys_flag::TRANSACTION_NONE,
        }
    }

    /// Java's name.
    fn name(self) -> &'static str {
        match self {
            TransactionState::Commit => "COMMIT_MESSAGE",
            TransactionState::Rollback => "ROLLBACK_MESSAGE",
            TransactionState::Unknown => "UNKNOW",
        }
    }
}

/// Prints Java's name.
impl fmt::Display for TransactionState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Sends transactional messages. Created by
/// [`ProducerBuilder::start_transactional`](super::ProducerBuilder::start_transactional). Cheap to clone.
///
/// ```no_run
/// # async fn example() -> raptormq_client::Result<()> {
/// use raptormq_client::{Client, Message, TransactionState};
///
/// let client = Client::connect("127.0.0.1:9876").await?;
/// // The check runs after a crash. A real one looks up whether the order was paid.
/// let producer = client.producer("pay").start_transactional(|_message| async { TransactionState::Rollback }).await?;
/// let transaction = producer.begin(Message::new("Paid", "order-42").key("order-42")).await?;
/// match std::fs::write("order-42", "paid") {
///     Ok(()) => transaction.commit().await?,
///     Err(_) => transaction.rollback().await?,
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[doc(alias = "TransactionMQProducer")]
pub struct TransactionProducer {
    pub(super) producer: Producer,
}

impl TransactionProducer {
    /// Stores a half message, which is not delivered until [`Transaction::commit`]. The message must not be delayed.
    ///
    /// If the broker cannot flush or replicate it as configured, it is rolled back and an error is returned. If the
    /// [outcome is unknown](Error::outcome_unknown) or the future is dropped, the broker may have stored it and will
    /// then check the transaction.
    pub async fn begin(&self, message: Message) -> Result<Transaction> {
        self.begin_in(message, None).await
    }

    /// Like [`TransactionProducer::begin`], in a specific queue if one is given.
    #[doc(hidden)]
    pub async fn begin_in(&self, message: Message, queue: Option<MessageQueue>) -> Result<Transaction> {
        if message.is_delayed() {
            return Err(Error::invalid("a transactional message cannot be delayed"));
        }
        let shared = self.producer.shared.clone();
        let (tags, keys) = (message.get(name::TAGS).map(str::to_owned), message.get(name::KEYS).map(str::to_owned));
        let topic = shared.client.with_namespace(message.topic()).into_owned();
        let half = message.system_property(name::TRAN_MSG, "true");
        let half = half.system_property(name::PGROUP, shared.settings.group.as_str());
        let send = queue.into_iter().fold(Send::one(&self.producer, half).kind(Kind::Half), Send::to_queue);
        let (receipt, weak) = match send.await {
            Ok(receipt) if receipt.status == SendStatus::SendOk => (receipt, None),
            Ok(receipt) => {
                let error =
                    Error::new(ErrorKind::ServiceUnavailable, format!("the broker returned {}", receipt.status));
                (receipt.clone(), Some(error.with_receipt(receipt)))
            }
            Err(error) => match error.receipt().cloned() {
                Some(receipt) => (receipt, Some(error)),
                None => return Err(error),
            },
        };
        let transaction = Transaction { shared, receipt, topic, tags, keys };
        let Some(weak) = weak else { return Ok(transaction) };
        Err(match transaction.rollback().await {
            Ok(()) => weak.during("the half message was rolled back"),
            Err(error) => {
                let text = format!("cannot roll back the half message ({}); the broker will check it", error.text());
                weak.during(text).with_outcome_unknown()
            }
        })
    }

    /// Stores a half message, runs `work`, and commits or rolls back according to its result.
    #[doc(alias = "sendMessageInTransaction")]
    pub async fn send<F>(&self, message: Message, work: F) -> Result<(SendReceipt, TransactionState)>
    where
        F: Future<Output = TransactionState>,
    {
        let transaction = self.begin(message).await?;
        let state = work.await;
        let receipt = transaction.receipt.clone();
        transaction.end(state).await?;
        Ok((receipt, state))
    }

    /// The underlying producer, for non-transactional messages in the same group.
    pub fn producer(&self) -> &Producer {
        &self.producer
    }

    /// See [`Producer::shutdown`].
    pub async fn shutdown(&self) {
        self.producer.shutdown().await;
    }
}

/// An open transaction. If it is dropped, its half message stays pending until the broker checks the transaction.
#[must_use = "commit or roll back the transaction, or it stays open until the broker checks it"]
pub struct Transaction {
    shared: Arc<Shared>,
    receipt: SendReceipt,
    topic: String,
    tags: Option<String>,
    keys: Option<String>,
}

impl Transaction {
    /// The receipt of the half message. Its `message_id` is also the transaction id.
    pub fn receipt(&self) -> &SendReceipt {
        &self.receipt
    }

    /// Commits the message and waits for the broker to confirm. If this fails, the broker checks the transaction later.
    pub async fn commit(self) -> Result<()> {
        self.end(TransactionState::Commit).await
    }

    /// Discards the message. If this fails, the broker checks the transaction later.
    pub async fn rollback(self) -> Result<()> {
        self.end(TransactionState::Rollback).await
    }

    async fn end(self, state: TransactionState) -> Result<()> {
        let Transaction { shared, receipt, topic, tags, keys } = &self;
        if state == TransactionState::Unknown {
            return Ok(());
        }
        let broker = &receipt.queue.broker_name;
        let Some(address) = shared.client.known_route(topic).and_then(|route| route.master(broker).map(str::to_owned))
        else {
            let text =
                format!("broker {broker} is no longer in the route of {topic}; it will check the transaction later");
            return Err(Error::new(ErrorKind::NoRoute, text));
        };
        let half: OffsetMessageId = receipt
            .offset_message_id
            .parse()
            .map_err(|error| Error::protocol("invalid offset message id for the half message").with_source(error))?;
        let header = EndTransactionRequestHeader {
            topic: Some(topic),
            producer_group: &shared.settings.group,
            tran_state_table_offset: receipt.queue_offset,
            commit_log_offset: half.log_offset,
            commit_or_rollback: state.flag(),
            from_transaction_check: false,
            msg_id: &receipt.message_id,
            transaction_id: Some(&receipt.message_id),
        };
        let request = for_broker(Request::new(RequestCode::END_TRANSACTION).header(&header), broker);
        shared.client.call_within(&address, request, shared.settings.timeout).await?;
        let ended = TransactionEvent {
            topic,
            message_id: &receipt.message_id,
            tags: tags.as_deref(),
            keys: keys.as_deref(),
            broker_address: &address,
            transaction_id: &receipt.message_id,
            state: state.name(),
            from_check: false,
        };
        shared.ended(&ended, state);
        Ok(())
    }
}

impl Shared {
    /// Reports the end of a transaction to hooks and traces.
    fn ended(&self, ended: &TransactionEvent<'_>, state: TransactionState) {
        if let Some(tracer) = &self.tracer {
            tracer.ended(ended);
        }
        for hook in &self.settings.hooks {
            hook.after_end_transaction(&EndedContext {
                group: &self.settings.group,
                topic: ended.topic,
                message_id: ended.message_id,
                state,
                from_check: ended.from_check,
            });
        }
    }
}

/// The application's type-erased check function.
type Check = dyn Fn(MessageView) -> Pin<Box<dyn Future<Output = TransactionState> + std::marker::Send>>
    + std::marker::Send
    + Sync;

/// Runs the transaction checks of a producer group.
pub(crate) struct TransactionChecker {
    producer: Weak<Shared>,
    check: Box<Check>,
    running: Arc<Semaphore>,
    waiting: Arc<Semaphore>,
}

/// A transaction check from a broker.
pub(crate) struct CheckRequest {
    message: MessageExt,
    tran_state_table_offset: i64,
    commit_log_offset: i64,
    transaction_id: Option<String>,
    /// The connection to send the result on.
    broker: Connection,
}

impl CheckRequest {
    /// Returns the producer group and the check, or `None` if the message does not name its group.
    pub(crate) fn of(
        broker: &Connection,
        header: &CheckTransactionStateRequestHeader<'_>,
        message: MessageExt,
    ) -> Option<(String, CheckRequest)> {
        let group = message.property(name::PGROUP)?.to_owned();
        let pending = CheckRequest {
            message,
            tran_state_table_offset: header.tran_state_table_offset,
            commit_log_offset: header.commit_log_offset,
            transaction_id: header.transaction_id.map(str::to_owned),
            broker: broker.clone(),
        };
        Some((group, pending))
    }
}

impl TransactionChecker {
    pub(super) fn new<C>(producer: Weak<Shared>, running: usize, check: C) -> TransactionChecker
    where
        C: Fn(MessageView) -> Pin<Box<dyn Future<Output = TransactionState> + std::marker::Send>>
            + std::marker::Send
            + Sync
            + 'static,
    {
        TransactionChecker {
            producer,
            check: Box::new(check),
            running: Arc::new(Semaphore::new(running)),
            waiting: Arc::new(Semaphore::new(CHECKS_WAITING_MAX)),
        }
    }

    pub(crate) fn has_producer(&self) -> bool {
        self.producer.strong_count() > 0
    }

    /// Queues a check, to run when the concurrency limit allows.
    pub(crate) fn submit(self: Arc<Self>, pending: CheckRequest) {
        let Some(shared) = self.producer.upgrade() else { return };
        let Ok(permit) = self.waiting.clone().try_acquire_owned() else {
            let group = &shared.settings.group;
            return tracing::warn!(group, "too many pending transaction checks; the broker will check again");
        };
        let runtime = shared.client.runtime().clone();
        runtime.spawn(async move {
            if let Ok(_running) = self.running.acquire().await {
                self.run(&shared, pending).await;
            }
            drop(permit);
        });
    }

    async fn run(&self, shared: &Shared, pending: CheckRequest) {
        let CheckRequest { mut message, .. } = pending;
        shared.client.strip_namespace(&mut message.topic);
        let message_id = message.unique_key().unwrap_or(&message.msg_id).to_owned();
        let transaction_id = pending.transaction_id.unwrap_or_else(|| message_id.clone());
        message.transaction_id = Some(transaction_id.clone());
        let message = MessageView::new(message);
        let checking = AssertUnwindSafe(async { (self.check)(message.clone()).await });
        let state = checking.catch_unwind().await.unwrap_or_else(|_| {
            tracing::error!(message_id, "the transaction check panicked; the broker will check again");
            TransactionState::Unknown
        });
        let topic = shared.client.with_namespace(message.topic());
        let header = EndTransactionRequestHeader {
            topic: Some(&topic),
            producer_group: &shared.settings.group,
            tran_state_table_offset: pending.tran_state_table_offset,
            commit_log_offset: pending.commit_log_offset,
            commit_or_rollback: state.flag(),
            from_transaction_check: true,
            msg_id: &message_id,
            transaction_id: Some(&transaction_id),
        };
        let request = Request::new(RequestCode::END_TRANSACTION).header(&header);
        if let Err(error) = shared.client.remoting().oneway_on(&pending.broker, &request) {
            return tracing::warn!(%error, message_id, "cannot send the transaction state; the broker will check again");
        }
        let ended = TransactionEvent {
            topic: &topic,
            message_id: &message_id,
            tags: message.tag(),
            keys: message.property(name::KEYS),
            broker_address: &pending.broker.peer_addr().to_string(),
            transaction_id: &transaction_id,
            state: state.name(),
            from_check: true,
        };
        shared.ended(&ended, state);
    }
}
