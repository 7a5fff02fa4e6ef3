//! Threads that use the disk or walk tables, so that no I/O thread waits for that.
//!
//! An I/O thread serves a pull from memory. If the messages are not cached ([`raptormq_store::Store::get_cached`]), it
//! passes the pull to [`ReadPools::pulls`]. The same goes for old messages that are sent back for retry, and old half
//! messages whose transaction ends. Queries and admin requests about queues always go to a pool. Each class of request
//! has its own pool, with limits on threads, queue length and queueing time. A request that has waited too long is
//! rejected without any effect. Reads of archived messages have a pool too, so that a slow bucket leaves the others free.
//! Java: the executors in `broker/BrokerController.java`, `broker/latency/BrokerFastFailure.java`.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use raptormq_config::BrokerConfig;
use raptormq_remoting::Responder;
use raptormq_store::Store;
use tokio::sync::Notify;

use super::Consumers;
use crate::base::failure::Failure;
use crate::base::responses::reject_pending;
use crate::core::Core;

/// An idle thread exits after this time.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// How often the queues are checked for overdue requests while all threads are busy. Java: 10 ms.
const OVERDUE_INTERVAL: Duration = Duration::from_millis(100);

/// Threads of a pool whose work needs only the CPU. Each may hold a copy of a table.
const TABLE_THREADS_MAX: u32 = 4;

/// Executes a request and responds.
type Work = Box<dyn FnOnce(Responder) + Send>;

/// A request that waits for a thread.
struct Job {
    since: Instant,
    responder: Responder,
    /// A rejection is not sent, because the client would take it for success.
    ignores_errors: bool,
    work: Work,
}

impl Job {
    fn reject(self, failure: &Failure) {
        if !self.ignores_errors {
            reject_pending(self.responder, failure);
        }
    }
}

/// For how many milliseconds a request may wait for a thread.
type WaitMax = fn(&BrokerConfig) -> u64;

/// All read pools.
pub(crate) struct ReadPools {
    /// For pulls (`pullMessageThreadPoolNums`, `pullThreadPoolQueueCapacity`, `waitTimeMillsInPullQueue`).
    pub(crate) pulls: ReadPool,
    /// For pulls of lite consumers (`litePullMessageThreadPoolNums`, `litePullThreadPoolQueueCapacity`,
    /// `waitTimeMillsInLitePullQueue`).
    pub(crate) lite_pulls: ReadPool,
    /// For messages that are sent back for retry (`sendMessageThreadPoolNums`, `sendThreadPoolQueueCapacity`,
    /// `waitTimeMillsInSendQueue`).
    pub(crate) send_backs: ReadPool,
    /// For ends of transactions (`endTransactionThreadPoolNums`, `endTransactionPoolQueueCapacity`,
    /// `waitTimeMillsInTransactionQueue`).
    pub(crate) ends: ReadPool,
    /// For queries (`queryMessageThreadPoolNums`, `queryThreadPoolQueueCapacity`).
    pub(crate) queries: ReadPool,
    /// For admin requests (`adminBrokerThreadPoolNums`, `adminBrokerThreadPoolQueueCapacity`,
    /// `waitTimeMillsInAdminBrokerQueue`).
    pub(crate) admin: ReadPool,
    /// For changes of topics, groups and users. It has the limits of `admin`.
    pub(crate) changes: ReadPool,
    /// For what the other brokers of the group copy, so that it does not queue behind searches. It has the limits of `admin`.
    pub(crate) replicas: ReadPool,
    /// For admin requests that read only memory, and so are served while reads of the disk hang.
    pub(crate) tables: ReadPool,
    /// For the broker's status, which operators and other brokers need most when the other pools are blocked.
    pub(crate) status: ReadPool,
    /// For pulls, send-backs and lookups of messages that have left the local disk. It has the limits of `pulls`.
    pub(crate) archive: ReadPool,
    /// Notified when a request is queued because no thread of its pool is free.
    crowded: Arc<Notify>,
}

impl ReadPools {
    pub(crate) fn new(core: &Weak<Core>, config: &BrokerConfig) -> ReadPools {
        let crowded = Arc::<Notify>::default();
        let pool = |name, threads_max: u32, waiting_max: u32, wait_max: Option<WaitMax>| {
            let shared = Shared {
                name,
                core: core.clone(),
                threads_max: threads_max.max(1) as usize,
                waiting_max: waiting_max as usize,
                wait_max,
                crowded: Arc::clone(&crowded),
                ..Shared::default()
            };
            ReadPool { shared: Arc::new(shared) }
        };
        let admin_pool = |name, threads_max| {
            let waiting_max = config.admin_broker_thread_pool_queue_capacity;
            pool(name, threads_max, waiting_max, Some(|config| config.wait_time_mills_in_admin_broker_queue))
        };
        ReadPools {
            pulls: pool(
                "broker-read",
                config.pull_message_thread_pool_nums,
                config.pull_thread_pool_queue_capacity,
                Some(|config| config.wait_time_mills_in_pull_queue),
            ),
            lite_pulls: pool(
                "broker-lite",
                config.lite_pull_message_thread_pool_nums,
                config.lite_pull_thread_pool_queue_capacity,
                Some(|config| config.wait_time_mills_in_lite_pull_queue),
            ),
            send_backs: pool(
                "broker-back",
                config.send_message_thread_pool_nums,
                config.send_thread_pool_queue_capacity,
                Some(|config| config.wait_time_mills_in_send_queue),
            ),
            ends: pool(
                "broker-end",
                config.end_transaction_thread_pool_nums,
                config.end_transaction_pool_queue_capacity,
                Some(|config| config.wait_time_mills_in_transaction_queue),
            ),
            queries: pool(
                "broker-query",
                config.query_message_thread_pool_nums,
                config.query_thread_pool_queue_capacity,
                None,
            ),
            admin: admin_pool("broker-tools", config.admin_broker_thread_pool_nums),
            changes: admin_pool("broker-change", config.admin_broker_thread_pool_nums),
            replicas: admin_pool("broker-replicas", config.admin_broker_thread_pool_nums),
            tables: admin_pool("broker-tables", TABLE_THREADS_MAX),
            status: admin_pool("broker-status", TABLE_THREADS_MAX),
            archive: pool(
                "broker-cold",
                config.pull_message_thread_pool_nums,
                config.pull_thread_pool_queue_capacity,
                Some(|config| config.wait_time_mills_in_pull_queue),
            ),
            crowded,
        }
    }

    /// The pool for reading the record at a log offset: `local`, unless only the archive can have it.
    pub(crate) fn for_record<'a>(&'a self, store: &Store, log_offset: i64, local: &'a ReadPool) -> &'a ReadPool {
        if store.has_archive() && log_offset < store.log_min_offset() { &self.archive } else { local }
    }

    /// The pool for a search by time: `admin`, unless the search may wait for the archive.
    pub(crate) fn for_time(&self, store: &Store, timestamp_ms: i64) -> &ReadPool {
        if may_search_archive(store, timestamp_ms) { &self.archive } else { &self.admin }
    }

    fn all(&self) -> [&ReadPool; 11] {
        [
            &self.pulls,
            &self.lite_pulls,
            &self.send_backs,
            &self.ends,
            &self.queries,
            &self.admin,
            &self.changes,
            &self.replicas,
            &self.tables,
            &self.status,
            &self.archive,
        ]
    }

    /// Stops each thread after its current job. Queued jobs are dropped. Waits for the running changes, so that the
    /// last write of the tables includes them.
    pub(crate) fn stop(&self) {
        for pool in self.all() {
            pool.stop();
        }

        let changes = &self.changes.shared;
        changes.thread_ended.wait_while(&mut changes.state.lock(), |state| state.threads > 0);
    }

    /// Rejects overdue requests; returns whether any request is still queued.
    fn reject_overdue(&self, config: &BrokerConfig) -> bool {
        let mut has_queued = false;
        for pool in self.all() {
            has_queued |= pool.shared.reject_overdue(config);
        }
        has_queued
    }
}

/// Whether the messages of this time may have left the local disk for the archive.
pub(crate) fn may_search_archive(store: &Store, timestamp_ms: i64) -> bool {
    store.has_archive() && store.log_min_offset() > 0 && !(0..timestamp_ms).contains(&store.log_earliest_time())
}

/// Rejects overdue requests, for as long as this is polled. Sleeps while nothing is queued.
pub(crate) async fn reject_overdue(consumers: Arc<Consumers>) {
    loop {
        consumers.read_pools.crowded.notified().await;
        while consumers.read_pools.reject_overdue(&consumers.core.settings().broker) {
            tokio::time::sleep(OVERDUE_INTERVAL).await;
        }
    }
}

/// A bounded number of threads, started when there is work for them.
pub(crate) struct ReadPool {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    name: &'static str,
    core: Weak<Core>,
    threads_max: usize,
    waiting_max: usize,
    wait_max: Option<WaitMax>,
    crowded: Arc<Notify>,
    state: Mutex<State>,
    wake: Condvar,
    thread_ended: Condvar,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<Job>,
    threads: usize,
    /// Threads that wait for work.
    idle: usize,
    is_stopped: bool,
}

impl ReadPool {
    /// Runs `work` on one of the threads, or responds SYSTEM_BUSY if the queue is full.
    ///
    /// `work` borrows `owner`, which a waiting job does not keep alive.
    pub(crate) fn run<T: Send + Sync + 'static>(
        &self,
        owner: &Weak<T>,
        responder: Responder,
        work: impl FnOnce(&T, Responder) + Send + 'static,
    ) {
        self.run_for(owner, responder, false, work);
    }

    /// Like [`ReadPool::run`], but a client that `ignores_errors` gets no response if its request is rejected.
    pub(crate) fn run_for<T: Send + Sync + 'static>(
        &self,
        owner: &Weak<T>,
        responder: Responder,
        ignores_errors: bool,
        work: impl FnOnce(&T, Responder) + Send + 'static,
    ) {
        let owner = owner.clone();
        let work = Box::new(move |responder| {
            if let Some(owner) = owner.upgrade() {
                work(&owner, responder);
            }
        });
        self.submit(Job { since: Instant::now(), responder, ignores_errors, work });
    }

    fn submit(&self, job: Job) {
        let shared = &self.shared;
        let mut state = shared.state.lock();
        let has_capacity = state.waiting.len() < shared.waiting_max.max(1) && !state.is_stopped;
        let needs_thread = state.idle <= state.waiting.len() && state.threads < shared.threads_max;
        if has_capacity && needs_thread && start(shared) {
            state.threads += 1;
        }

        // A failure to start a thread only matters if there is no other.
        if !has_capacity || state.threads == 0 {
            drop(state);
            return job.reject(&Failure::overload());
        }

        state.waiting.push_back(job);
        let is_crowded = state.waiting.len() > state.idle;
        drop(state);

        if is_crowded {
            shared.crowded.notify_one();
        }
        shared.wake.notify_one();
    }

    /// The number of queued requests, and how long the first has waited in milliseconds.
    pub(crate) fn waiting(&self) -> (usize, u128) {
        let state = self.shared.state.lock();
        (state.waiting.len(), state.waiting.front().map_or(0, |job| job.since.elapsed().as_millis()))
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.shared.state.lock().is_stopped
    }

    fn stop(&self) {
        let mut state = self.shared.state.lock();
        state.is_stopped = true;
        let dropped = std::mem::take(&mut state.waiting);
        drop(state);
        self.shared.wake.notify_all();
        drop(dropped);
    }
}

impl Drop for ReadPool {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Starts a thread; returns whether that succeeded.
fn start(shared: &Arc<Shared>) -> bool {
    let own = Arc::clone(shared);
    let started = std::thread::Builder::new().name(shared.name.to_owned()).spawn(move || own.work());
    if let Err(error) = &started {
        tracing::warn!(name = shared.name, %error, "cannot start a read thread");
    }
    started.is_ok()
}

/// Rejects an overdue request, which has had no effect. `left` requests are still queued.
fn reject(job: Job, left: usize) {
    let failure = Failure::waited_too_long(job.since.elapsed(), left);
    job.reject(&failure);
}

impl Shared {
    fn work(&self) {
        while let Some(job) = self.next() {
            // Once the broker is dropped, nobody waits for a response.
            let Some(core) = self.core.upgrade() else { break };
            let settings = core.settings();
            let is_overdue = self.wait_max(&settings.broker).is_some_and(|wait_max| job.since.elapsed() > wait_max);
            if is_overdue {
                reject(job, self.state.lock().waiting.len());
                continue;
            }

            // A thread that a panic had ended would still be counted. The panic hook has logged the panic.
            drop(catch_unwind(AssertUnwindSafe(|| (job.work)(job.responder))));
        }
    }

    /// How long a request may wait, if there is a limit.
    fn wait_max(&self, config: &BrokerConfig) -> Option<Duration> {
        if !config.broker_fast_failure_enable {
            return None;
        }
        self.wait_max.map(|wait_max| Duration::from_millis(wait_max(config)))
    }

    /// Rejects overdue requests; returns whether any request is still queued.
    fn reject_overdue(&self, config: &BrokerConfig) -> bool {
        let wait_max = self.wait_max(config).unwrap_or(Duration::MAX);
        loop {
            let mut state = self.state.lock();
            let Some(job) = state.waiting.pop_front_if(|job| job.since.elapsed() > wait_max) else {
                return !state.waiting.is_empty();
            };
            let left = state.waiting.len();
            drop(state);
            reject(job, left);
        }
    }

    /// The next job; `None` if the thread should exit.
    fn next(&self) -> Option<Job> {
        let mut state = self.state.lock();
        loop {
            if let Some(job) = state.waiting.pop_front() {
                return Some(job);
            }
            if state.is_stopped {
                break;
            }

            state.idle += 1;
            debug_assert!(state.idle <= state.threads, "a thread is counted before it can lock the state");
            let is_late = self.wake.wait_for(&mut state, IDLE_MAX).timed_out();
            state.idle -= 1;
            if is_late && state.waiting.is_empty() {
                break;
            }
        }

        state.threads -= 1;
        self.thread_ended.notify_all();
        None
    }
}
