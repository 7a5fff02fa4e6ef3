//! The benchmark's consumers: members of one group, running on dedicated threads.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use parking_lot::Mutex;
use raptormq_client::{Client, ConsumeFrom, Consumer, MessageView};
use tokio::sync::watch;

use super::{Plan, histogram};

/// Timeout for the initial rebalance. A Java broker needs 20 to 40 s to admit a new group.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait without progress before the missing messages count as lost.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often to check for progress.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The byte limit of a pull with `--fetch`.
const FETCH_BYTES: u32 = 4 << 20;

/// The measurements of one consumer, or of all.
pub(super) struct EndToEnd {
    /// Nanoseconds from when a message was sent, or was due, until it reached a handler.
    pub(super) latencies: Histogram<u64>,
    /// The number of this run's messages that were received.
    pub(super) received: u64,
    /// How many of them had been received before, or had been reported as failed.
    pub(super) duplicates: u64,
    /// How many of them arrived within the measured time.
    pub(super) received_in_window: u64,
    /// When the last one arrived, since the start.
    pub(super) elapsed: Duration,
}

/// Running consumers, distributed over threads.
pub(super) struct Consuming {
    threads: Vec<JoinHandle<anyhow::Result<()>>>,
    stats: Vec<Arc<ConsumerStats>>,
    /// Set to true to stop the consumers.
    done: watch::Sender<bool>,
}

/// The measurements of one consumer.
type ConsumerStats = Mutex<EndToEnd>;

/// The number of queues assigned to the consumers of each thread.
type Shares = Arc<[AtomicUsize]>;

/// One thread's slot in [`Shares`].
struct Share<'a> {
    all: &'a Shares,
    thread: usize,
}

impl Consuming {
    /// Starts the consumers and waits until all queues of the topic are assigned.
    pub(super) fn start(plan: &Arc<Plan>, consumers: usize, threads: usize) -> anyhow::Result<Consuming> {
        let threads = threads.min(consumers);
        let one = || anyhow::Ok(Arc::new(Mutex::new(EndToEnd::new()?)));
        let stats: Vec<Arc<ConsumerStats>> = (0..consumers).map(|_| one()).collect::<anyhow::Result<_>>()?;
        let shares: Shares = (0..threads).map(|_| AtomicUsize::new(0)).collect();
        let (done, _) = watch::channel(false);
        let (ready, readiness) = mpsc::channel();
        let start = |thread: usize| {
            let mine: Vec<Arc<ConsumerStats>> = stats.iter().skip(thread).step_by(threads).cloned().collect();
            let (plan, shares, ready, done) = (plan.clone(), shares.clone(), ready.clone(), done.subscribe());
            let work = move || work(&plan, mine, Share { all: &shares, thread }, ready, done);
            anyhow::Ok(std::thread::Builder::new().name(format!("bench-c-{thread}")).spawn(work)?)
        };
        let handles = (0..threads).map(start).collect::<anyhow::Result<_>>()?;
        drop(ready);
        let consuming = Consuming { threads: handles, stats, done };
        match readiness.iter().take(threads).all(|is_ready| is_ready) {
            true => Ok(consuming),
            // The thread that failed returns its error when it is joined.
            false => Err(consuming.end().err().unwrap_or_else(|| anyhow::anyhow!("the consumers did not start"))),
        }
    }

    /// Waits for the outstanding messages, then stops the consumers.
    pub(super) fn finish(self, plan: &Plan) -> anyhow::Result<EndToEnd> {
        let (mut last, mut since) = (plan.missing(), Instant::now());
        while last > 0 && since.elapsed() < IDLE_TIMEOUT {
            std::thread::sleep(POLL_INTERVAL);
            if plan.missing() < last {
                (last, since) = (plan.missing(), Instant::now());
            }
        }
        let stats = self.end()?;
        let mut all = EndToEnd::new()?;
        for one in stats {
            let one = one.lock();
            all.latencies.add(&one.latencies)?;
            all.received += one.received;
            all.duplicates += one.duplicates;
            all.received_in_window += one.received_in_window;
            all.elapsed = all.elapsed.max(one.elapsed);
        }
        Ok(all)
    }

    /// Stops and joins the threads.
    fn end(self) -> anyhow::Result<Vec<Arc<ConsumerStats>>> {
        self.done.send_replace(true);
        for thread in self.threads {
            thread.join().map_err(|_| anyhow::anyhow!("a benchmark thread panicked"))??;
        }
        Ok(self.stats)
    }
}

/// Runs one thread's consumers in a single runtime until `done` is set.
fn work(
    plan: &Arc<Plan>,
    stats: Vec<Arc<ConsumerStats>>,
    share: Share<'_>,
    ready: mpsc::Sender<bool>,
    mut done: watch::Receiver<bool>,
) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let started = async {
            let mut members = Vec::with_capacity(stats.len());
            for one in stats {
                members.push(start_one(plan, one).await?);
            }
            wait_for_rebalance(plan, &members, share, &done).await?;
            anyhow::Ok(members)
        };
        let started = started.await;
        // The receiver is dropped only if another thread failed to start.
        let _ = ready.send(started.is_ok());
        let members = started?;
        // This also returns when the sender is dropped.
        let _ = done.wait_for(|done| *done).await;
        for (client, consumer) in &members {
            consumer.shutdown().await;
            client.shutdown().await;
        }
        Ok(())
    })
}

/// Starts one consumer. Without producers, it starts at the first message of the topic.
async fn start_one(plan: &Arc<Plan>, stats: Arc<ConsumerStats>) -> anyhow::Result<(Client, Consumer)> {
    let client = plan.connect().await?;
    let from = if plan.is_stamped { ConsumeFrom::Last } else { ConsumeFrom::First };
    let counted = plan.clone();
    let handle = move |messages: Vec<MessageView>| {
        counted.consumed.fetch_add(messages.len() as u64, Ordering::Relaxed);
        if counted.is_stamped {
            stats.lock().count(&counted, &messages);
        }
        async { Ok(()) }
    };
    let group = format!("raptormq_bench_{}", plan.run);
    let consumer = client.consumer(group).subscribe(&plan.topic, "*").from(from);
    let consumer = match plan.fetch {
        Some(messages) => consumer.pull_batch(messages).pull_bytes(FETCH_BYTES).batch(messages),
        None => consumer,
    };
    Ok((client, consumer.start_batch(handle).await?))
}

impl EndToEnd {
    fn new() -> anyhow::Result<EndToEnd> {
        let latencies = histogram()?;
        Ok(EndToEnd { latencies, received: 0, duplicates: 0, received_in_window: 0, elapsed: Duration::ZERO })
    }

    /// Counts the messages that belong to this run.
    fn count(&mut self, plan: &Plan, messages: &[MessageView]) {
        // Messages of other runs may arrive before the start.
        let Some(begun) = plan.begun.get() else { return };
        let (now, window) = (begun.elapsed(), plan.warmup..=plan.warmup + plan.measured);
        let mut settled = plan.settled.lock();
        for (number, sent) in messages.iter().filter_map(|message| plan.read_stamp(message.body())) {
            self.received += 1;
            self.duplicates += u64::from(!settled.insert(number));
            self.received_in_window += u64::from(window.contains(&now));
            self.elapsed = now;
            if window.contains(&sent) {
                self.latencies.saturating_record(now.saturating_sub(sent).as_nanos() as u64);
            }
        }
    }
}

/// Waits until every queue of the topic is assigned to a consumer on some thread.
async fn wait_for_rebalance(
    plan: &Plan,
    members: &[(Client, Consumer)],
    share: Share<'_>,
    done: &watch::Receiver<bool>,
) -> anyhow::Result<()> {
    let Some((client, _)) = members.first() else { return Ok(()) };
    let all = client.admin().subscribe_queues(&plan.topic).await?.len();
    let began = Instant::now();
    loop {
        let queues = members.iter().flat_map(|(_, consumer)| consumer.queues());
        share.all[share.thread].store(queues.filter(|queue| queue.topic == plan.topic).count(), Ordering::Relaxed);
        let assigned: usize = share.all.iter().map(|count| count.load(Ordering::Relaxed)).sum();
        if assigned == all || *done.borrow() {
            return Ok(());
        }
        anyhow::ensure!(
            began.elapsed() < REBALANCE_TIMEOUT,
            "only {assigned} of {all} queues were assigned to consumers"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
