//! The consumer, which is in a group, commits its offsets and checks each message.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use raptormq_client::{Client, ConsumeFrom, Consumer, MessageView};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Notify;

use crate::round::{Round, STALL};

const FETCH_BYTES: u32 = 4 << 20;

pub struct Receiver {
    tally: Arc<Mutex<Tally>>,
    progress: Arc<Notify>,
    consumer: Consumer,
    client: Client,
    runtime: Runtime,
}

impl Receiver {
    /// Connects, and receives message 0.
    pub fn connect(round: &Round) -> Result<Receiver> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let client = runtime.block_on(Client::connect(&round.address))?;
        let tally = Arc::new(Mutex::new(Tally::new(round)));
        let progress = Arc::new(Notify::new());
        let handler = {
            let tally = tally.clone();
            let progress = progress.clone();
            move |messages: Vec<MessageView>| {
                tally.lock().add(&messages);
                progress.notify_one();
                async { Ok(()) }
            }
        };
        let builder = client
            .consumer(&round.topic)
            .subscribe(&round.topic, "*")
            .from(ConsumeFrom::First)
            .pull_batch(round.fetch_messages)
            .pull_bytes(FETCH_BYTES)
            .batch(round.fetch_messages);
        let consumer = runtime.block_on(builder.start_batch(handler))?;
        let receiver = Receiver { tally, progress, consumer, client, runtime };
        receiver.run(async { Ok(0) })?;
        Ok(receiver)
    }

    /// Starts the round's clock.
    pub fn begin(&self) -> Instant {
        let now = Instant::now();
        self.tally.lock().began = now;
        now
    }

    /// Consumes until the number of the last message is known, and all messages up to it have arrived.
    pub fn run(&self, last: impl Future<Output = Result<u32>>) -> Result<()> {
        self.runtime.block_on(async {
            let count = last.await? + 1;
            while self.tally.lock().distinct < count {
                if tokio::time::timeout(STALL, self.progress.notified()).await.is_err() {
                    break;
                }
            }
            self.tally.lock().check(count)
        })
    }

    /// The fields of `Outcome`, as JSON.
    pub fn outcome(&self) -> String {
        let mut tally = self.tally.lock();
        tally.latencies.sort_unstable();
        format!(
            r#"{{"messages": {}, "seconds": {}, "p50_ms": {}, "p99_ms": {}}}"#,
            tally.distinct - 1,
            tally.elapsed.as_secs_f64(),
            tally.percentile_millis(50),
            tally.percentile_millis(99)
        )
    }

    pub fn close(self) {
        self.runtime.block_on(self.consumer.shutdown());
        self.runtime.block_on(self.client.shutdown());
    }
}

/// What has been received.
struct Tally {
    round: Round,
    began: Instant,
    /// Until the last new message arrived.
    elapsed: Duration,
    /// A bit for each number.
    seen: Vec<u64>,
    distinct: u32,
    highest: u32,
    changed: u32,
    latencies: Vec<Duration>,
}

impl Tally {
    fn new(round: &Round) -> Tally {
        Tally {
            round: round.clone(),
            began: Instant::now(),
            elapsed: Duration::ZERO,
            seen: Vec::new(),
            distinct: 0,
            highest: 0,
            changed: 0,
            latencies: Vec::with_capacity((round.rate * round.seconds) as usize),
        }
    }

    fn add(&mut self, messages: &[MessageView]) {
        let now = self.began.elapsed();
        for message in messages {
            match self.round.number(message.body()) {
                Some(number) => self.record(number, now),
                None => self.changed += 1,
            }
        }
    }

    fn record(&mut self, number: u32, now: Duration) {
        let word = (number / u64::BITS) as usize;
        let bit = 1 << (number % u64::BITS);
        if word >= self.seen.len() {
            self.seen.resize(word + 1, 0);
        }
        if self.seen[word] & bit != 0 {
            return;
        }
        self.seen[word] |= bit;
        self.distinct += 1;
        self.highest = self.highest.max(number);
        self.elapsed = now;
        if self.round.rate > 0 && number > self.round.rate * self.round.warmup_seconds {
            self.latencies.push(now.saturating_sub(self.round.due(number)));
        }
    }

    /// Fails unless exactly the messages from 0 to `count - 1` have arrived unchanged.
    fn check(&self, count: u32) -> Result<()> {
        ensure!(self.changed == 0, "{} bodies have changed", self.changed);
        ensure!(self.highest < count, "message {} was never sent", self.highest);
        ensure!(self.distinct == count, "{count} acknowledged, {} received", self.distinct);
        Ok(())
    }

    /// The latencies must be sorted.
    fn percentile_millis(&self, percent: usize) -> f64 {
        self.latencies.get(self.latencies.len() * percent / 100).map_or(0.0, |latency| latency.as_secs_f64() * 1e3)
    }
}
