//! Consuming: [`Consumer`], which pulls messages and hands them to an async function, and [`PullConsumer`], which is
//! polled.
//!
//! Where things are: [`builder`] has the settings; [`rebalance`] decides which queues are ours, by one of the ways of
//! [`allocate`], and where to begin in them; [`locks`] keeps those of ordered consumers to ourselves; each queue has a
//! task that [`pull`]s, at the [`pace`] of what comes; [`work`] and [`ordered`] run the [`handler`], and [`send_back`]
//! returns what it could not do; [`pull_consumer`] gives messages to who polls; [`process_queue`] knows what of a queue is
//! unfinished; [`commit`] and [`offsets`] keep where we are; [`commands`] answers what brokers ask of us;
//! [`idempotence`] helps handlers.

pub(crate) mod allocate;
mod builder;
pub(crate) mod calls;
pub(crate) mod commands;
mod commit;
mod handler;
pub(crate) mod idempotence;
mod locks;
mod offsets;
mod ordered;
mod pace;
mod process_queue;
pub(crate) mod pull;
pub(crate) mod pull_consumer;
mod rates;
mod rebalance;
mod send_back;
mod work;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use raptormq_protocol::body::MessageQueue;
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::heartbeat::{EXPRESSION_TAG, SubscriptionData};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::Instant;

use self::builder::Settings;
pub use self::builder::{ConsumeFrom, ConsumerBuilder};
use self::handler::Handler;
pub use self::handler::Retry;
use self::offsets::LocalOffsets;
use self::pace::Pace;
use self::process_queue::ProcessQueue;
use self::pull_consumer::Ready;
use self::rates::Rates;
use self::work::Concurrent;
use crate::client::Client;
use crate::clock;
use crate::error::{Error, ErrorKind, Result};
use crate::route::Route;
use crate::shutdown::Shutdown;
use crate::trace::Tracer;

/// How long a shutdown waits for handlers that run.
const HANDLERS_TIMEOUT: Duration = Duration::from_secs(30);

/// Where messages go that were pulled.
enum Sink {
    /// To a handler, in any order.
    Concurrent(Concurrent),
    /// To a handler, those of a queue in order.
    Ordered(Handler),
    /// To whoever polls.
    Ready(Box<Ready>),
}

impl Sink {
    fn handling(handler: Handler, in_order: bool) -> Sink {
        match in_order {
            true => Sink::Ordered(handler),
            false => Sink::Concurrent(Concurrent::new(handler)),
        }
    }
}

fn open_offsets(client: &Client, group: &str, home: Option<PathBuf>) -> Result<LocalOffsets> {
    let no_home = || Error::new(ErrorKind::Storage, "no home folder for broadcast offsets: call offsets_home()");
    let home = home.or_else(std::env::home_dir).ok_or_else(no_home)?;
    LocalOffsets::open(&home, client.stable_ids(), group)
}

/// Lets a broker read a filter that is not one of tags, so that a mistake is told to who made it.
pub(crate) async fn check_filter(client: &Client, route: &Route, group: &str, filter: &SubscriptionData) -> Result<()> {
    if filter.expression_type == EXPRESSION_TAG {
        return Ok(());
    }
    let explain = |error: Error| {
        let text = format!("the filter {:?} of topic {} is not accepted", filter.sub_string, filter.topic);
        match error.code() {
            Some(ResponseCode::SUBSCRIPTION_PARSE_FAILED) => error.during(text).with_kind(ErrorKind::InvalidArgument),
            Some(_) => error.during(format!("{text}; brokers need enablePropertyFilter=true for filters in SQL")),
            None => error.during(text),
        }
    };
    let mut checked = Ok(());
    for address in client.brokers_to_ask(route) {
        checked = calls::check_filter(client, address, group, filter).await;
        if !checked.as_ref().is_err_and(Error::is_retryable) {
            break;
        }
    }
    checked.map_err(explain)
}

/// Consumes messages until it is shut down. Dropping it shuts it down, too, but waits for nothing.
///
/// ```no_run
/// # async fn example() -> raptormq_client::Result<()> {
/// use raptormq_client::{Client, ConsumeFrom};
///
/// let client = Client::connect("127.0.0.1:9876").await?;
/// let consumer = client
///     .consumer("billing")
///     .subscribe("TopicTest", "TagA || TagB")
///     .from(ConsumeFrom::First)
///     .start(|message| async move {
///         let text = std::str::from_utf8(message.body())?;
///         println!("{}: {text}", message.message_id());
///         Ok(())
///     })
///     .await?;
/// // …
/// consumer.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[must_use = "a consumer that is dropped stops"]
pub struct Consumer {
    shared: Arc<Shared>,
}

/// What the tasks of a consumer share.
struct Shared {
    client: Client,
    settings: Settings,
    subscriptions: BTreeMap<String, SubscriptionData>,
    sink: Sink,
    /// One for each handler that may run.
    permits: Arc<Semaphore>,
    /// The queues that are ours.
    queues: Mutex<BTreeMap<MessageQueue, Arc<ProcessQueue>>>,
    /// Asks to look at once which queues are ours.
    rebalance: Arc<Notify>,
    /// Held while the queues that are ours change.
    balancing: tokio::sync::Mutex<()>,
    /// Held while locks are renewed or given back, so that none is renewed that was just given back. Taken after
    /// `balancing`, which may be held for longer than a lock lives.
    renewing: tokio::sync::Mutex<()>,
    /// Only of a broadcasting group.
    local_offsets: Option<LocalOffsets>,
    rates: Rates,
    pace: Pace,
    tracer: Option<Tracer>,
    started_ms: i64,
    /// True while nothing is pulled because the user asked for that.
    suspended: watch::Sender<bool>,
    /// Becomes true when nothing new is begun any more.
    stopped: watch::Sender<bool>,
    shutdown: Shutdown,
}

impl Consumer {
    /// The queues that are consumed here at the moment.
    pub fn queues(&self) -> Vec<MessageQueue> {
        self.shared.queues_shown()
    }

    /// Begins no more pulls, until [`resume`](Consumer::resume). What was pulled is handled still.
    pub fn suspend(&self) {
        self.shared.suspended.send_replace(true);
    }

    /// Pulls again after [`suspend`](Consumer::suspend).
    pub fn resume(&self) {
        self.shared.suspended.send_replace(false);
    }

    /// Stops pulling, lets running handlers finish (for at most 30 s), commits offsets and leaves the group, so that
    /// the other members take over at once. Idempotent; it goes on when the future is dropped.
    pub async fn shutdown(&self) {
        shut_down(&self.shared).await;
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        abandon(&self.shared);
    }
}

/// Shuts a consumer down that was dropped, unless that was done before.
fn abandon(shared: &Arc<Shared>) {
    if !shared.shutdown.has_begun() {
        tracing::warn!(group = shared.settings.group, "a consumer is dropped without shutdown()");
        begin_shutdown(shared);
    }
}

async fn shut_down(shared: &Arc<Shared>) {
    begin_shutdown(shared);
    shared.shutdown.ended().await;
}

fn begin_shutdown(shared: &Arc<Shared>) {
    shared.stopped.send_replace(true);
    shared.shutdown.begin(shared.client.runtime(), leave(shared.clone()));
}

async fn leave(shared: Arc<Shared>) {
    // Whoever asks for locks now gets to know of the end, and gives them back.
    drop(shared.balancing.lock().await);
    let queues: Vec<Arc<ProcessQueue>> = std::mem::take(&mut *shared.queues.lock()).into_values().collect();
    queues.iter().for_each(|queue| queue.release());
    let handlers = shared.permits.acquire_many(shared.settings.concurrency as u32);
    if tokio::time::timeout(HANDLERS_TIMEOUT, handlers).await.is_err() {
        tracing::warn!(group = shared.settings.group, "handlers still run; their messages will be delivered again");
    }
    shared.auto_commit(&queues).await;
    if shared.needs_locks() && !queues.is_empty() {
        shared.unlock(&queues.iter().map(|queue| queue.queue.clone()).collect::<Vec<_>>()).await;
    }
    shared.client.registry().remove_consumer(&shared.settings.group);
    shared.client.unregister(None, Some(&shared.settings.group)).await;
    if let Some(tracer) = &shared.tracer {
        tracer.shutdown().await;
    }
}

/// A member that brokers are being told of. When the start is dropped meanwhile, it leaves the group again.
struct Joining<'a> {
    client: &'a Client,
    group: &'a str,
}

impl Joining<'_> {
    async fn tell_brokers(self) {
        self.client.heartbeat().await;
        std::mem::forget(self);
    }
}

impl Drop for Joining<'_> {
    fn drop(&mut self) {
        // At once, so that another start may follow.
        self.client.registry().remove_consumer(self.group);
        let (client, group) = (self.client.clone(), self.group.to_owned());
        self.client.runtime().spawn(async move { client.unregister(None, Some(&group)).await });
    }
}

impl Shared {
    /// Makes a consumer known to the brokers and starts its tasks. In a box, so that all of it is compiled here, once, and
    /// not in each program that has a consumer.
    fn start(
        client: Client,
        settings: Settings,
        subscriptions: BTreeMap<String, SubscriptionData>,
        (sink, offsets_home): (Sink, Option<PathBuf>),
    ) -> BoxFuture<'static, Result<Arc<Shared>>> {
        Box::pin(async move {
            let local_offsets = match settings.broadcast {
                true => Some(open_offsets(&client, &settings.group, offsets_home)?),
                false => None,
            };
            let trace = |topic: &str| Tracer::start(&client, &settings.group, "CONSUME", topic);
            let tracer = settings.trace_topic.as_deref().map(trace).transpose()?;
            // Brokers can be told of us only once we know which there are.
            for (topic, filter) in &subscriptions {
                if let Some(route) = client.subscribe_route(topic).await? {
                    check_filter(&client, &route, &settings.group, filter).await?;
                }
            }
            let rebalance = Arc::new(Notify::new());
            let data = settings.consumer_data(&subscriptions);
            let (calls, called) = commands::channel();
            client.registry().add_consumer(data, rebalance.clone(), calls)?;
            Joining { client: &client, group: &settings.group }.tell_brokers().await;
            let shared = Arc::new(Shared {
                permits: Arc::new(Semaphore::new(settings.concurrency)),
                client,
                settings,
                subscriptions,
                sink,
                queues: Mutex::default(),
                rebalance,
                balancing: tokio::sync::Mutex::default(),
                renewing: tokio::sync::Mutex::default(),
                local_offsets,
                rates: Rates::default(),
                pace: Pace::new(Instant::now()),
                tracer,
                started_ms: clock::now_ms(),
                suspended: watch::channel(false).0,
                stopped: watch::channel(false).0,
                shutdown: Shutdown::default(),
            });
            if shared.needs_locks() {
                tokio::spawn(locks::keep_locked(shared.clone()));
            }
            tokio::spawn(rebalance::keep_balanced(shared.clone()));
            tokio::spawn(commit::keep_committed(shared.clone()));
            tokio::spawn(commands::answer(shared.clone(), called));
            Ok(shared)
        })
    }

    /// The queues that are ours, as users know them.
    fn queues_shown(&self) -> Vec<MessageQueue> {
        self.queues.lock().keys().map(|queue| self.client.queue_without_namespace(queue)).collect()
    }

    fn is_stopped(&self) -> bool {
        *self.stopped.borrow()
    }

    /// Waits until the consumer stops.
    async fn stopped(&self) {
        let mut stopped = self.stopped.subscribe();
        // The sender lives as long as `self`, so waiting ends only with the value.
        let _ = stopped.wait_for(|stopped| *stopped).await;
    }
}
