//! A received message, and the requests that acknowledge it or change its invisible time.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::{
    AckMessageRequestHeader, ChangeInvisibleTimeResponseHeader, ConsumerSendMsgBackRequestHeader,
};
use raptormq_protocol::message::properties::name;
use raptormq_protocol::state::{ATTEMPTS_FIELD, RENEWAL_FIELD};
use raptormq_remoting::{PopAck, Request, Response};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

use super::Shared;
use super::batch::{Place, Receipt};
use super::sources::Source;
use crate::clock::TIMEOUT_MAX;
use crate::error::{Error, ErrorKind, Result};
use crate::name_server::CALL_TIMEOUT;
use crate::names::RETRY_PREFIX;
use crate::view::MessageView;

/// The pauses between the attempts of a request to an unavailable broker.
const RETRY_PAUSES_MS: [u64; 4] = [100, 300, 600, 2000];
/// The shortest pause between two attempts to renew the invisible time.
const RENEWAL_PAUSE_MIN: Duration = Duration::from_millis(100);
/// The delay level that moves a message to the dead-letter topic.
const DEAD_LETTER_LEVEL: i32 = -1;

/// A message that a [`SimpleConsumer`](crate::SimpleConsumer) has received. It dereferences to the [`MessageView`].
///
/// Unless it is acknowledged, the message is delivered again when its invisible time ends. Dropping it changes nothing.
///
/// All methods retry for a few seconds while the broker is unavailable, and can be called again after an error. They
/// fail with [`ErrorKind::Expired`] once the invisible time has ended.
#[must_use = "the message is delivered again unless it is acknowledged"]
pub struct Delivery {
    message: MessageView,
    lease: Arc<Lease>,
    popped_at: Instant,
}

impl Delivery {
    pub(super) fn new(message: MessageView, lease: Arc<Lease>, popped_at: Instant) -> Delivery {
        Delivery { message, lease, popped_at }
    }

    pub(super) fn age(&self, now: Instant) -> Duration {
        now - self.popped_at
    }

    /// The number of this delivery to the group, starting at 1.
    #[doc(alias = "getDeliveryAttempt")]
    pub fn attempt(&self) -> u32 {
        u32::try_from(self.message.reconsume_times()).unwrap_or(0) + 1
    }

    /// Marks the message as consumed. Idempotent and cancel safe.
    ///
    /// Concurrent acks share requests to a RaptorMQ broker, so awaiting many together is much cheaper than awaiting one
    /// after another.
    pub async fn ack(&self) -> Result<()> {
        self.lease.ack().await
    }

    /// Keeps the message invisible for `time` from now: to get more time for it, or to have it redelivered after that
    /// delay. It can still be acknowledged until then.
    ///
    /// Cancel safe: the change continues if the future is dropped, and a later call on this delivery waits for it.
    #[doc(alias = "changeInvisibleDuration")]
    #[doc(alias = "nack")]
    pub async fn change_invisible_time(&self, time: Duration) -> Result<()> {
        self.lease.change(time, Change::Postponement).await
    }

    /// Like [`change_invisible_time`](Delivery::change_invisible_time), but the next delivery does not count as another
    /// attempt. RocketMQ counts it anyway before 5.5, and in an ordered group.
    pub async fn suspend(&self, time: Duration) -> Result<()> {
        self.lease.change(time, Change::Suspension).await
    }

    /// Moves the message to the group's dead-letter topic without further attempts. Calling this again after an error
    /// or a cancellation can store a second copy there.
    pub async fn dead_letter(&self) -> Result<()> {
        self.lease.dead_letter(self.message.property(name::UNIQ_KEY), self.attempt().into()).await
    }

    /// Repeats an ack that has failed, for as long as the broker is unavailable and the invisible time lasts. The future
    /// does not keep the message's body.
    pub(in crate::consumer) fn ack_until_expired(&self) -> impl Future<Output = Result<()>> + use<> {
        let lease = Arc::clone(&self.lease);
        async move {
            loop {
                match lease.ack().await {
                    Err(error) if error.is_retryable() => {}
                    result => return result,
                }
            }
        }
    }

    /// How long the message stays invisible after a pop or a renewal.
    pub(in crate::consumer) fn invisible_time(&self) -> Duration {
        self.lease.shared.settings.invisible_time
    }

    /// Whether the message blocks the later ones of its key.
    pub(in crate::consumer) fn is_ordered(&self) -> bool {
        self.lease.is_ordered
    }

    /// Whether the group allows no further delivery.
    pub(in crate::consumer) fn is_last_attempt(&self) -> bool {
        let redeliveries_max = self.lease.source.session.lock().redeliveries_max();
        redeliveries_max.is_some_and(|max| self.message.reconsume_times() >= max)
    }

    /// Fails if the invisible time has ended. While a change of that time is in flight, it counts as running.
    pub(in crate::consumer) fn check_invisible(&self) -> Result<()> {
        match self.lease.term.try_lock().as_deref() {
            Ok(Some(term)) if Instant::now() >= term.ends => Err(self.lease.expired()),
            _ => Ok(()),
        }
    }

    /// Renews the invisible time whenever half of what is left has passed. Returns only if it has ended all the same.
    /// Cancel safe.
    pub(in crate::consumer) async fn keep_invisible(&self) -> Error {
        let lease = &self.lease;
        let mut last_error = None;
        loop {
            let Some(Term { ends, .. }) = *lease.term.lock().await else { return already_acknowledged() };
            sleep(((ends - Instant::now()) / 2).max(RENEWAL_PAUSE_MIN)).await;

            match timeout_at(ends, lease.change(lease.shared.settings.invisible_time, Change::Renewal)).await {
                Ok(Ok(())) => last_error = None,
                Ok(Err(error)) if error.kind() != ErrorKind::Expired => last_error = Some(error),
                Ok(Err(_)) | Err(_) => break,
            }
        }
        last_error.unwrap_or_else(|| lease.expired()).during("cannot renew the invisible time")
    }
}

impl Deref for Delivery {
    type Target = MessageView;

    fn deref(&self) -> &MessageView {
        &self.message
    }
}

impl fmt::Debug for Delivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Delivery").field("message", &self.message).finish_non_exhaustive()
    }
}

/// The consumer's hold on a popped message.
pub(super) struct Lease {
    shared: Arc<Shared>,
    source: Arc<Source>,
    place: Place,
    is_ordered: bool,
    /// `None` once the message is acknowledged. Locked during each request, because a change replaces the receipt and
    /// brokers ignore an ack with the previous one.
    term: Arc<Mutex<Option<Term>>>,
}

#[derive(Clone, Copy)]
struct Term {
    receipt: Receipt,
    /// Measured from the broker's response, so that the clocks of the two machines need not agree.
    ends: Instant,
}

/// Why the invisible time changes.
#[derive(Clone, Copy)]
enum Change {
    /// The application needs more time, or wants a retry.
    Postponement,
    /// The next delivery does not count as another attempt.
    Suspension,
    /// A handler has the message, or is about to get it.
    Renewal,
}

impl Lease {
    pub(super) fn new(shared: Arc<Shared>, source: Arc<Source>, place: Place, receipt: Receipt, now: Instant) -> Lease {
        let time = Duration::from_millis(receipt.invisible_ms.try_into().unwrap_or(0)).min(TIMEOUT_MAX);
        let term = Term { receipt, ends: now + time };
        Lease { shared, source, place, is_ordered: receipt.is_ordered(), term: Arc::new(Mutex::new(Some(term))) }
    }

    pub(super) async fn ack(&self) -> Result<()> {
        self.end(&mut *self.term.lock().await).await
    }

    /// The application has received the message `attempts` times.
    pub(super) async fn dead_letter(&self, message_id: Option<&str>, attempts: i64) -> Result<()> {
        let mut held = self.term.lock().await;
        let term = held.ok_or_else(already_acknowledged)?;
        let header = ConsumerSendMsgBackRequestHeader {
            offset: self.place.log_offset,
            group: &self.shared.settings.group,
            delay_level: DEAD_LETTER_LEVEL,
            origin_msg_id: message_id,
            origin_topic: Some(&self.stored_topic()),
            unit_mode: false,
            max_reconsume_times: Some(0),
        };
        let request = Request::new(RequestCode::CONSUMER_SEND_MSG_BACK).header(&header);
        self.call(term, request.field(ATTEMPTS_FIELD, &attempts.to_string())).await?;
        self.end(&mut held).await
    }

    async fn end(&self, held: &mut Option<Term>) -> Result<()> {
        let Some(term) = *held else { return Ok(()) };
        self.retrying(term, Error::is_retryable, || self.send_ack(term.receipt)).await?;
        *held = None;
        self.unblock_queue();
        Ok(())
    }

    async fn send_ack(&self, receipt: Receipt) -> Result<()> {
        let ack = PopAck {
            group: &self.shared.settings.group,
            topic: &self.source.topic,
            retry_kind: self.place.retry_kind,
            queue_id: self.place.queue_id,
            queue_offset: self.place.queue_offset,
            start_offset: receipt.start_offset,
            pop_time_ms: receipt.pop_time_ms,
            invisible_ms: receipt.invisible_ms,
            revive_queue_id: receipt.revive_queue_id,
        };

        let send_alone = |field: Option<(&'static str, &'static str)>| {
            let mut request = self.request(receipt, None);
            if let Some((key, value)) = field {
                request = request.field(key, value);
            }
            // Boxed, so that the future of a combined ack stays small.
            Box::pin(self.source.master.call(request, CALL_TIMEOUT))
        };
        self.source.acks.ack(ack, send_alone).await
    }

    async fn change(self: &Arc<Self>, time: Duration, change: Change) -> Result<()> {
        let (lease, time, mut held) = (self.clone(), time.min(TIMEOUT_MAX), self.term.clone().lock_owned().await);
        // In a task, so that the new receipt is not lost if the caller is cancelled.
        let changing = self.shared.client.runtime().spawn(async move {
            let term = held.ok_or_else(already_acknowledged)?;
            let request = lease.request(term.receipt, Some(time));
            let request = match change {
                Change::Postponement => request,
                Change::Suspension => request.field("suspend", "true"),
                Change::Renewal => request.field(RENEWAL_FIELD, "true"),
            };
            let response = lease.call(term, request).await?;
            let invalid = |error| Error::protocol("invalid response to a change of invisible time").with_source(error);
            let header: ChangeInvisibleTimeResponseHeader = response.header().map_err(invalid)?;
            let receipt = Receipt {
                start_offset: lease.place.queue_offset,
                pop_time_ms: header.pop_time,
                invisible_ms: header.invisible_time,
                revive_queue_id: header.revive_qid,
            };
            *held = Some(Term { receipt, ends: Instant::now() + time });
            if !matches!(change, Change::Renewal) {
                lease.unblock_queue();
            }
            Ok(())
        });
        changing.await.map_err(|error| Error::closed("client's runtime").with_source(error))?
    }

    /// RocketMQ sends no notification when an ordered queue can be popped again.
    fn unblock_queue(&self) {
        let is_ordered = self.source.session.lock().is_ordered();
        if is_ordered {
            self.shared.update_sources(|sources| sources.set_ready(&self.source));
        }
    }

    /// Builds a change of the invisible time if one is given, and otherwise an ack.
    fn request(&self, receipt: Receipt, invisible_time: Option<Duration>) -> Request {
        let code = invisible_time.map_or(RequestCode::ACK_MESSAGE, |_| RequestCode::CHANGE_MESSAGE_INVISIBLETIME);
        let Receipt { start_offset, pop_time_ms, invisible_ms, revive_queue_id } = receipt;
        let Place { retry_kind, queue_id, queue_offset, .. } = self.place;
        let handle = format!(
            "{start_offset} {pop_time_ms} {invisible_ms} {revive_queue_id} {retry_kind} {} {queue_id} {queue_offset}",
            self.source.broker_name
        );
        Request::new(code).header(&AckMessageRequestHeader {
            consumer_group: &self.shared.settings.group,
            topic: &self.stored_topic(),
            queue_id,
            extra_info: &handle,
            offset: queue_offset,
            invisible_time: invisible_time.map(|time| time.as_millis() as i64),
            suspend: None,
        })
    }

    /// The topic that stores the message. Java: `KeyBuilder.buildPopRetryTopic`.
    fn stored_topic(&self) -> String {
        let (group, topic) = (&self.shared.settings.group, &self.source.topic);
        match self.place.retry_kind {
            0 => topic.clone(),
            _ if topic.starts_with(RETRY_PREFIX) => topic.clone(),
            1 => format!("{RETRY_PREFIX}{group}_{topic}"),
            _ => format!("{RETRY_PREFIX}{group}+{topic}"),
        }
    }

    /// Sends a request other than an ack. It is not repeated if it may have arrived, which could duplicate the message.
    async fn call(&self, term: Term, request: Request) -> Result<Response> {
        let may_retry = |error: &Error| error.is_retryable() && !error.outcome_unknown();
        // Boxed, because a task that handles a message would otherwise be as large as this future.
        Box::pin(self.retrying(term, may_retry, || self.source.master.call(request.clone(), CALL_TIMEOUT))).await
    }

    /// Makes attempts, unless the term has ended: brokers accept an expired receipt, and redeliver all the same.
    async fn retrying<T, F>(&self, term: Term, may_retry: fn(&Error) -> bool, attempt: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let mut pauses = RETRY_PAUSES_MS.into_iter().map(Duration::from_millis);
        let began = Instant::now();
        let mut now = began;
        loop {
            if now >= term.ends {
                return Err(self.expired());
            }
            let response = attempt().await;
            match pauses.next() {
                Some(pause) if response.as_ref().is_err_and(may_retry) && began.elapsed() < 2 * CALL_TIMEOUT => {
                    sleep(pause).await;
                    now = Instant::now();
                }
                _ => return response,
            }
        }
    }

    fn expired(&self) -> Error {
        let Place { queue_id, queue_offset, .. } = self.place;
        let message = format!("the message at offset {queue_offset} in queue {queue_id} of {}", self.stored_topic());
        let text = format!("the invisible time of {message} has ended, so it is delivered again");
        let advice = "set a longer invisible_time, or call change_invisible_time before it ends";
        Error::new(ErrorKind::Expired, text).with_advice(advice)
    }
}

fn already_acknowledged() -> Error {
    Error::invalid("the message has already been acknowledged")
}
