//! Producer configuration and startup.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use raptormq_protocol::message::compress::Compression;
use raptormq_remoting::task;
use tokio::sync::Semaphore;

use super::batching::{BatchLimits, Batcher};
use super::capacity::Capacity;
use super::fault::Faults;
use super::hook::ProducerHook;
use super::transaction::{CHECKS_RUNNING, TransactionChecker, TransactionProducer, TransactionState};
use super::{Producer, Shared, detect};
use crate::client::Client;
use crate::error::Result;
use crate::message::BODY_BYTES_MAX;
use crate::names;
use crate::shutdown::Shutdown;
use crate::trace::Tracer;
use crate::view::MessageView;

/// Configures a [`Producer`]. Created by [`Client::producer`].
#[must_use = "call start() to start the producer"]
pub struct ProducerBuilder {
    client: Client,
    settings: ProducerSettings,
    latency_faults: bool,
    detector: bool,
    trace_topic: Option<String>,
    checks_running: usize,
}

#[derive(Clone)]
pub(crate) struct ProducerSettings {
    /// Includes the namespace.
    pub(crate) group: String,
    pub(super) timeout: Duration,
    pub(super) try_timeout: Duration,
    pub(super) retries: u32,
    pub(super) weak_ack: bool,
    pub(super) retry_weak_ack: bool,
    pub(super) in_flight_max: usize,
    pub(super) in_flight_bytes_max: usize,
    pub(super) batch_limits: Option<BatchLimits>,
    pub(super) inner_batches: bool,
    pub(super) compress_from_bytes: usize,
    pub(super) compression: (Compression, i32),
    pub(super) body_bytes_max: usize,
    pub(super) default_topic_queues: i32,
    /// The topics whose routes are fetched at startup, including the namespace.
    topics: Vec<String>,
    pub(super) traces: bool,
    /// Set for the client's internal producers, whose topics get no namespace.
    pub(super) is_inner: bool,
    pub(super) hooks: Vec<Arc<dyn ProducerHook>>,
}

impl ProducerSettings {
    /// The default settings. Java: `DefaultMQProducer`.
    pub(crate) fn of_group(group: impl Into<String>) -> ProducerSettings {
        ProducerSettings {
            group: group.into(),
            timeout: Duration::from_secs(3),
            try_timeout: Duration::MAX,
            retries: 2,
            weak_ack: false,
            retry_weak_ack: false,
            in_flight_max: 1024,
            in_flight_bytes_max: 100 << 20,
            batch_limits: None,
            inner_batches: false,
            compress_from_bytes: 4096,
            compression: (Compression::Zlib, ZLIB_LEVEL),
            body_bytes_max: BODY_BYTES_MAX,
            default_topic_queues: DEFAULT_TOPIC_QUEUES,
            topics: Vec::new(),
            traces: false,
            is_inner: false,
            hooks: Vec::new(),
        }
    }
}

/// The number of queues per broker for an automatically created topic.
pub(crate) const DEFAULT_TOPIC_QUEUES: i32 = 4;

/// The limits of inner batches, unless the application sets them.
const INNER_BATCH_LIMITS: BatchLimits = BatchLimits { bytes_max: 256 << 10, linger: Duration::ZERO };

/// The zlib level that Java producers use.
const ZLIB_LEVEL: i32 = 5;

impl ProducerBuilder {
    pub(crate) fn new(client: Client, group: String) -> ProducerBuilder {
        let settings = ProducerSettings::of_group(client.with_namespace(&group).into_owned());
        let checks_running = CHECKS_RUNNING;
        ProducerBuilder { client, settings, latency_faults: false, detector: false, trace_topic: None, checks_running }
    }

    /// Creates an internal producer, whose group and topics get no namespace.
    pub(crate) fn inner(client: Client, group: String) -> ProducerBuilder {
        let mut builder = ProducerBuilder::new(client, String::new());
        builder.settings.group = group;
        builder.settings.is_inner = true;
        builder
    }

    /// Sets the total timeout of a send, including retries and the wait for [in-flight
    /// capacity](ProducerBuilder::max_in_flight). Defaults to 3 s; `Duration::MAX` disables it.
    #[doc(alias = "setSendMsgTimeout")]
    pub fn timeout(mut self, timeout: Duration) -> ProducerBuilder {
        self.settings.timeout = timeout;
        self
    }

    /// Sets the timeout of a single attempt, so that time remains to try another broker. Defaults to the total timeout.
    #[doc(alias = "setSendMsgMaxTimeoutPerRequest")]
    pub fn try_timeout(mut self, timeout: Duration) -> ProducerBuilder {
        self.settings.try_timeout = timeout;
        self
    }

    /// Sets how often a failed send is retried, on another broker if possible. Defaults to 2.
    #[doc(alias = "setRetryTimesWhenSendFailed")]
    #[doc(alias = "setRetryTimesWhenSendAsyncFailed")]
    pub fn retries(mut self, retries: u32) -> ProducerBuilder {
        self.settings.retries = retries;
        self
    }

    /// Treats a send as successful even if the broker could not flush or replicate the message as configured. Check the
    /// receipt's [`status`](super::SendReceipt::status) to detect this.
    pub fn accept_weak_ack(mut self) -> ProducerBuilder {
        self.settings.weak_ack = true;
        self
    }

    /// Retries on another broker if a message was stored, but not flushed or replicated as configured. The message is
    /// then stored twice. A half message is rolled back instead.
    #[doc(alias = "setRetryAnotherBrokerWhenNotStoreOK")]
    pub fn retry_weak_ack(mut self) -> ProducerBuilder {
        self.settings.retry_weak_ack = true;
        self
    }

    /// Limits the number and total body size of messages in flight. Defaults to 1024 messages and 100 MiB.
    ///
    /// Further sends wait for capacity. They fail if no earlier message is stored within their timeout.
    #[doc(alias = "setBackPressureForAsyncSendNum")]
    #[doc(alias = "setBackPressureForAsyncSendSize")]
    pub fn max_in_flight(mut self, messages: usize, bytes: usize) -> ProducerBuilder {
        self.settings.in_flight_max = messages.clamp(1, u32::MAX as usize >> 3);
        self.settings.in_flight_bytes_max = bytes.clamp(1, u32::MAX as usize >> 3);
        self
    }

    /// Combines the messages for each queue into batches of up to `bytes` bytes. A message waits up to `linger` for
    /// others, and at most half of its timeout. Off by default.
    ///
    /// Each message still has its own receipt or error, timeout, retries, hook calls and trace. A queue's messages are
    /// stored in the order in which they were enqueued, except for retries. Round-robin advances with each batch.
    /// The timeout of a waiting message restarts whenever an earlier request for its queue is stored.
    ///
    /// Use [`Producer::enqueue`] or concurrent sends, and raise [`max_in_flight`](ProducerBuilder::max_in_flight) so
    /// that it holds several batches. Each queue has one request in flight, so messages that cannot be in a batch, such
    /// as compressed ones and those for lite topics, are sent faster without this option.
    ///
    /// ```no_run
    /// # async fn example(client: raptormq_client::Client) -> raptormq_client::Result<()> {
    /// let linger = std::time::Duration::from_millis(5);
    /// let producer = client.producer("events").auto_batch(256 << 10, linger).max_in_flight(8192, 100 << 20);
    /// let producer = producer.start().await?;
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "setAutoBatch")]
    #[doc(alias = "batchMaxBytes")]
    #[doc(alias = "batchMaxDelayMs")]
    pub fn auto_batch(mut self, bytes: usize, linger: Duration) -> ProducerBuilder {
        self.settings.batch_limits = Some(BatchLimits { bytes_max: bytes, linger });
        self
    }

    /// Sends each batch so that a topic with `queue.type=BatchCQ` stores it as one record, which takes less of the
    /// broker's CPU and disk. Use this producer only for such topics.
    ///
    /// Unless [`auto_batch`](ProducerBuilder::auto_batch) is set, batches have up to 256 KiB and do not linger.
    ///
    /// - A batch has one tag, so a change of the tag starts a new batch.
    /// - Brokers neither index the messages' keys and ids, nor see their properties in an SQL filter.
    /// - The messages of a batch share an offset id. They time out with the first, and are retried together.
    /// - Bodies are not compressed. Messages that cannot be in a batch, such as delayed ones, are rejected.
    #[doc(alias = "BatchCQ")]
    pub fn inner_batches(mut self) -> ProducerBuilder {
        self.settings.inner_batches = true;
        self.settings.batch_limits.get_or_insert(INNER_BATCH_LIMITS);
        self
    }

    /// Sets the body size at which compression starts. Defaults to 4096 bytes; `usize::MAX` disables compression.
    /// Batches are never compressed.
    #[doc(alias = "setCompressMsgBodyOverHowmuch")]
    pub fn compress_from(mut self, bytes: usize) -> ProducerBuilder {
        self.settings.compress_from_bytes = bytes;
        self
    }

    /// Sets the compression algorithm and level: 0 to 9 for zlib, 1 to 22 for zstd, ignored for LZ4.
    ///
    /// Defaults to zlib at level 5, which consumers of every version can read. LZ4 and zstd require consumers of
    /// RocketMQ 5.0 or later.
    #[doc(alias = "setCompressType")]
    #[doc(alias = "setCompressLevel")]
    pub fn compression(mut self, compression: Compression, level: i32) -> ProducerBuilder {
        self.settings.compression = (compression, level);
        self
    }

    /// Sets the maximum size of a body or batch before compression. Defaults to 4 MiB. The broker enforces its own
    /// limit.
    #[doc(alias = "setMaxMessageSize")]
    pub fn max_message_bytes(mut self, bytes: usize) -> ProducerBuilder {
        self.settings.body_bytes_max = bytes;
        self
    }

    /// Sets the number of queues per broker for topics that a send creates automatically. Defaults to 4.
    #[doc(alias = "setDefaultTopicQueueNums")]
    pub fn default_topic_queues(mut self, queues: u16) -> ProducerBuilder {
        self.settings.default_topic_queues = queues.into();
        self
    }

    /// Temporarily avoids slow or failing brokers, as the Java client does: from 2 s after a 550 ms response up to 30 s
    /// after a 15 s response, and for 10 s after a failure.
    #[doc(alias = "setSendLatencyFaultEnable")]
    pub fn latency_faults(mut self) -> ProducerBuilder {
        self.latency_faults = true;
        self
    }

    /// Like [`ProducerBuilder::latency_faults`], but also avoids an unreachable broker until it responds to a probe,
    /// which is sent every 2 s.
    #[doc(alias = "setStartDetectorEnable")]
    pub fn detect_faults(mut self) -> ProducerBuilder {
        (self.latency_faults, self.detector) = (true, true);
        self
    }

    /// Enables message tracing. The destination and latency of each send are recorded in the topic
    /// `RMQ_SYS_TRACE_TOPIC`, which `mqadmin queryMsgTraceById` queries.
    #[doc(alias = "setEnableTrace")]
    #[doc(alias = "enableMsgTrace")]
    pub fn trace(self) -> ProducerBuilder {
        self.trace_to(names::TRACE_TOPIC)
    }

    /// Like [`ProducerBuilder::trace`], with a custom trace topic.
    #[doc(alias = "setTraceTopic")]
    pub fn trace_to(mut self, topic: impl Into<String>) -> ProducerBuilder {
        self.trace_topic = Some(topic.into());
        self
    }

    /// Adds a hook that can inspect, modify or reject outgoing messages.
    #[doc(alias = "registerSendMessageHook")]
    pub fn hook(mut self, hook: impl ProducerHook) -> ProducerBuilder {
        self.settings.hooks.push(Arc::new(hook));
        self
    }

    /// Sets how many transaction checks run concurrently. Defaults to 16. See [`ProducerBuilder::start_transactional`].
    #[doc(alias = "setCheckThreadPoolMaxSize")]
    pub fn checks_at_once(mut self, checks: usize) -> ProducerBuilder {
        self.checks_running = checks.clamp(1, Semaphore::MAX_PERMITS);
        self
    }

    /// Declares the topics that the producer will use. It fetches their routes at startup and registers with their
    /// brokers before the first send. It can still send to other topics.
    #[doc(alias = "setTopics")]
    pub fn topics(mut self, topics: impl IntoIterator<Item = impl AsRef<str>>) -> ProducerBuilder {
        let topics = topics.into_iter().map(|topic| self.client.with_namespace(topic.as_ref()).into_owned());
        self.settings.topics = topics.collect();
        self
    }

    /// Starts the producer and registers it with the brokers.
    #[doc(alias = "DefaultMQProducer.start")]
    pub async fn start(self) -> Result<Producer> {
        let shared = Arc::new(self.build()?);
        Shared::announce(&shared, None).await;
        Ok(Producer { shared })
    }

    /// Starts a transactional producer.
    ///
    /// `check` is called when a broker checks a transaction that was neither committed nor rolled back, for example
    /// because this or another producer of the group crashed or lost its connection.
    ///
    /// Brokers send checks only to registered producers. The producer therefore sends heartbeats to all masters that
    /// the name servers list or, if [`topics`](ProducerBuilder::topics) is set, to the masters of those topics.
    #[doc(alias = "TransactionMQProducer")]
    #[doc(alias = "setTransactionListener")]
    pub async fn start_transactional<C, F>(self, check: C) -> Result<TransactionProducer>
    where
        C: Fn(MessageView) -> F + Send + Sync + 'static,
        F: Future<Output = TransactionState> + Send + 'static,
    {
        let running = self.checks_running;
        let shared = Arc::new(self.build()?);
        let checks = TransactionChecker::new(Arc::downgrade(&shared), running, move |message| Box::pin(check(message)));
        Shared::announce(&shared, Some(Arc::new(checks))).await;
        Ok(TransactionProducer { producer: Producer { shared } })
    }

    fn build(self) -> Result<Shared> {
        let ProducerBuilder { client, mut settings, latency_faults, detector, trace_topic, .. } = self;
        names::check_group(&settings.group)?;
        settings.topics.iter().try_for_each(|topic| names::check_send_topic(topic))?;
        settings.traces = trace_topic.is_some();
        let tracer = trace_topic.map(|topic| Tracer::start(&client, &settings.group, "PRODUCE", &topic)).transpose()?;
        let limits = settings.batch_limits.unwrap_or_default();
        Ok(Shared {
            batcher: Batcher::new(BatchLimits { bytes_max: limits.bytes_max.min(settings.body_bytes_max), ..limits }),
            capacity: Arc::new(Capacity::new(&settings)),
            next_queue: AtomicUsize::new(crate::clock::now_ms() as usize),
            shutdown: Shutdown::default(),
            faults: latency_faults.then(|| Faults::new(detector)),
            detects: detector,
            topic_configs: Default::default(),
            tracer,
            client,
            settings,
        })
    }
}

impl Shared {
    /// Registers the producer with the client and the brokers.
    async fn announce(shared: &Arc<Shared>, checks: Option<Arc<TransactionChecker>>) {
        let Shared { client, settings, .. } = &**shared;
        let is_transactional = checks.is_some();
        // Register before the first await, because dropping the producer unregisters it.
        let is_first = client.registry().add_producer(&settings.group, checks);
        let mut knows_brokers = !settings.topics.is_empty();
        for topic in &settings.topics {
            if let Err(error) = client.publish_route(topic, settings.default_topic_queues).await {
                tracing::warn!(topic, %error, "cannot fetch the route at startup; the first send will retry");
                knows_brokers = false;
            }
        }
        if is_first {
            client.heartbeat().await;
        }
        if is_transactional && !knows_brokers {
            client.register_with_all_masters();
        }
        if shared.detects {
            task::spawn_on(shared.client.runtime(), detect::run(Arc::downgrade(shared)));
        }
    }
}
