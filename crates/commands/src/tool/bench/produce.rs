//! The benchmark's producers, in a closed loop or at a fixed rate.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use raptormq_client::{Ack, Client, Producer, Result, SendStatus};
use tokio::sync::mpsc;
use tokio::task::LocalSet;

use super::{Options, Plan, Tally};

/// The delay after a failed send, which prevents a busy loop while the cluster is down.
const FAILURE_PAUSE: Duration = Duration::from_millis(10);
/// Maximum backlog of due messages per producer at a fixed rate.
const DUE_MAX: usize = 1 << 16;

/// The times at which a producer's messages are due, or `None` in a closed loop.
type Due = Option<mpsc::Receiver<Instant>>;

/// Starts the threads and distributes the producers among them.
pub(super) fn start(
    plan: &Arc<Plan>,
    options: &Options,
    threads: usize,
) -> anyhow::Result<Vec<JoinHandle<anyhow::Result<Tally>>>> {
    let mut dues: Vec<Due> = (0..options.producers).map(|_| None).collect();
    if let Some(rate) = options.rate {
        let (senders, receivers): (Vec<_>, Vec<_>) = dues.iter().map(|_| mpsc::channel(DUE_MAX)).unzip();
        dues = receivers.into_iter().map(Some).collect();
        let plan = plan.clone();
        std::thread::Builder::new().name("bench-pacer".into()).spawn(move || pace(&plan, rate, &senders))?;
    }
    let mut shares: Vec<Vec<Due>> = (0..threads).map(|_| Vec::new()).collect();
    for (number, due) in dues.into_iter().enumerate() {
        shares[number % threads].push(due);
    }
    let start = |(thread, share): (usize, Vec<Due>)| {
        let plan = plan.clone();
        let work = move || work(&plan, share);
        Ok(std::thread::Builder::new().name(format!("bench-{thread}")).spawn(work)?)
    };
    shares.into_iter().enumerate().map(start).collect()
}

/// Sends due times to the producers in round-robin order. A producer that falls behind delays the others, and that
/// delay is included in their latencies.
fn pace(plan: &Plan, rate: u32, producers: &[mpsc::Sender<Instant>]) {
    plan.begin();
    let (_, until) = plan.window();
    for number in 0_u64.. {
        let due = plan.begun() + Duration::from_nanos(number.saturating_mul(1_000_000_000) / u64::from(rate));
        if due >= until {
            return;
        }
        let wait = due.saturating_duration_since(Instant::now());
        if !wait.is_zero() {
            std::thread::sleep(wait);
        }
        if producers[number as usize % producers.len()].blocking_send(due).is_err() {
            return;
        }
    }
}

/// Runs one thread's producers in a single runtime.
fn work(plan: &Arc<Plan>, dues: Vec<Due>) -> anyhow::Result<Tally> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let started = runtime.block_on(start_producers(plan, dues.len()));
    // Reach the barrier even if startup failed, because the other threads wait for it.
    plan.begin();
    let clients = started?;
    let tally = Rc::new(RefCell::new(Tally::new()?));
    LocalSet::new().block_on(&runtime, async {
        let begin = |((_, producer), due): (&(Client, Producer), Due)| {
            let worker = Worker { plan: plan.clone(), producer: producer.clone(), tally: tally.clone() };
            tokio::task::spawn_local(async move {
                match due {
                    None => worker.produce().await,
                    Some(due) => worker.produce_at_rate(due).await,
                }
            })
        };
        let sending: Vec<_> = clients.iter().zip(dues).map(begin).collect();
        for sends in sending {
            sends.await?;
        }
        for (client, producer) in &clients {
            producer.shutdown().await;
            client.shutdown().await;
        }
        anyhow::Ok(())
    })?;
    Ok(tally.replace(Tally::new()?))
}

async fn start_producers(plan: &Plan, count: usize) -> anyhow::Result<Vec<(Client, Producer)>> {
    let mut started = Vec::with_capacity(count);
    for _ in 0..count {
        let client = plan.connect().await?;
        let producer = client.producer("raptormq_bench").accept_weak_ack().compress_from(usize::MAX);
        let producer = match plan.batching {
            Some((bytes, linger)) => producer.auto_batch(bytes, linger),
            None => producer,
        };
        started.push((client, producer.max_in_flight(plan.depth, usize::MAX).start().await?));
    }
    Ok(started)
}

/// A message in flight.
#[derive(Clone, Copy)]
struct Sent {
    number: u64,
    /// The time from which its latency is measured.
    since: Instant,
}

/// One producer.
struct Worker {
    plan: Arc<Plan>,
    producer: Producer,
    tally: Rc<RefCell<Tally>>,
}

impl Worker {
    /// Keeps `depth` messages in flight until the run ends.
    async fn produce(self) {
        let (_, until) = self.plan.window();
        let mut in_flight: VecDeque<(Sent, Ack)> = VecDeque::with_capacity(self.plan.depth);
        while Instant::now() < until && !self.plan.has_sent_all() {
            while in_flight.len() < self.plan.depth {
                match self.enqueue(Instant::now()).await {
                    Some(sent) => in_flight.push_back(sent),
                    None => break,
                }
            }
            // Acknowledgements come in about the order of the messages.
            let Some((sent, ack)) = in_flight.pop_front() else { continue };
            self.record(sent, ack.status().await);
        }
        self.wait_for(in_flight).await;
    }

    /// Sends messages as they become due, up to the in-flight limit, until the run ends.
    async fn produce_at_rate(self, mut due: mpsc::Receiver<Instant>) {
        let (from, until) = self.plan.window();
        let mut in_flight: VecDeque<(Sent, Ack)> = VecDeque::with_capacity(self.plan.depth);
        while Instant::now() < until && !self.plan.has_sent_all() {
            let has_capacity = in_flight.len() < self.plan.depth;
            let first_ack = async {
                match in_flight.front_mut() {
                    Some((sent, ack)) => (*sent, ack.await.map(|receipt| receipt.status)),
                    None => std::future::pending().await,
                }
            };
            let since = tokio::select! {
                biased;
                (sent, outcome) = first_ack => {
                    in_flight.pop_front();
                    self.record(sent, outcome);
                    continue;
                }
                since = due.recv(), if has_capacity => since,
            };
            // The pacer has finished.
            let Some(since) = since else { break };
            in_flight.extend(self.enqueue(since).await);
        }
        while let Ok(since) = due.try_recv() {
            self.tally.borrow_mut().unsent += u64::from(since >= from && !self.plan.has_sent_all());
        }
        self.wait_for(in_flight).await;
    }

    /// Enqueues a message whose latency is measured from `since`.
    async fn enqueue(&self, since: Instant) -> Option<(Sent, Ack)> {
        let sent = Sent { number: self.plan.next_number()?, since };
        match self.producer.enqueue(self.plan.message(sent.number, since)).await {
            Ok(ack) => Some((sent, ack)),
            Err(error) => {
                self.record(sent, Err(error));
                tokio::time::sleep(FAILURE_PAUSE).await;
                None
            }
        }
    }

    /// Records the result of a send.
    fn record(&self, Sent { number, since }: Sent, outcome: Result<SendStatus>) {
        let now = Instant::now();
        let (from, until) = self.plan.window();
        let mut tally = self.tally.borrow_mut();
        match outcome {
            Ok(status) => {
                tally.weak_acks += u64::from(status != SendStatus::SendOk);
                tally.last_ack = Some(now);
                self.plan.acknowledged.fetch_add(1, Ordering::Relaxed);
                if since >= from && now <= until {
                    tally.latencies.saturating_record((now - since).as_nanos() as u64);
                }
            }
            Err(error) => {
                tally.fail(&error);
                if self.plan.is_stamped {
                    self.plan.settled.lock().insert(number);
                }
            }
        }
    }

    /// Waits for the messages that are still in flight at the end of the run.
    async fn wait_for(&self, in_flight: VecDeque<(Sent, Ack)>) {
        for (sent, ack) in in_flight {
            self.record(sent, ack.status().await);
        }
    }
}
