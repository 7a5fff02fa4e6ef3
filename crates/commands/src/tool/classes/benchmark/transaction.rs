//! The transactional producer benchmark.
//!
//! Each message encodes the outcome of its transaction and the result of each transaction check, so that unexpected
//! checks can be detected.

use std::collections::{HashMap, VecDeque};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use fastrand::Rng;
use futures_util::future::join_all;
use parking_lot::Mutex;
use raptormq_client::{Client, Message, MessageView, TransactionProducer, TransactionState};

use super::{Args, COMMON, Counters, FAILURE_PAUSE, Row, Snapshot, client, now, read, watch};
use crate::argv::Invocation;
use crate::tool::classes::run_with;
use crate::tool::signals::Signals;

const OPTIONS: &[Row] = &[
    ("w", "threadCount", "Thread count, Default: 32"),
    ("s", "messageSize", "Message Size, Default: 2048"),
    ("sr", "send rollback rate", "Send rollback rate, Default: 0.0"),
    ("su", "send unknown rate", "Send unknown rate, Default: 0.0"),
    ("cr", "check rollback rate", "Check rollback rate, Default: 0.0"),
    ("cu", "check unknown rate", "Check unknown rate, Default: 0.0"),
    ("b", "test batch id", "test batch id, Default: System.currentMillis()"),
    ("i", "send interval", "sleep interval in millis between messages, Default: 0"),
];

/// `benchmark.TransactionProducer`.
pub(super) fn run(invocation: Invocation) -> ExitCode {
    match read(&invocation, "TransactionProducer", &[COMMON, OPTIONS]) {
        Ok(args) => run_with(&invocation, client(&args, &invocation), async |client| produce(&client, &args).await),
        Err(status) => status,
    }
}

/// The number of check results encoded in a message.
const CHECK_RESULTS: usize = 20;
/// Offset of the transaction's outcome in the body. The batch id and message number precede it; the check results
/// follow.
const RESULT_AT: usize = 16;
/// The number of messages whose checks are tracked to detect duplicates.
const REMEMBERED_MAX: usize = 200_000;

/// Message parameters, including the rollback and unknown rates of sends and checks.
#[derive(Clone, Copy)]
struct Rates {
    batch_id: u64,
    size: usize,
    send: [f64; 2],
    check: [f64; 2],
}

/// Ordinals of Java's `LocalTransactionState`.
fn state_of(ordinal: u8) -> TransactionState {
    match ordinal {
        0 => TransactionState::Commit,
        1 => TransactionState::Rollback,
        _ => TransactionState::Unknown,
    }
}

impl Rates {
    /// Builds a body that encodes the transaction's outcome and the result of each check.
    fn body(&self, random: &mut Rng, number: u64) -> Vec<u8> {
        let mut body: Vec<u8> = (0..self.size).map(|_| random.u8(..)).collect();
        body[..8].copy_from_slice(&self.batch_id.to_be_bytes());
        body[8..16].copy_from_slice(&number.to_be_bytes());
        let draw = |random: &mut Rng, [rollback, unknown]: [f64; 2]| {
            if random.f64() < rollback { 1 } else { u8::from(random.f64() < unknown) * 2 }
        };
        body[RESULT_AT] = draw(random, self.send);
        for result in &mut body[RESULT_AT + 1..=RESULT_AT + CHECK_RESULTS] {
            *result = draw(random, self.check);
        }
        body
    }
}

async fn produce(client: &Client, args: &Args) -> anyhow::Result<ExitCode> {
    let mut signals = Signals::catch()?;
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as u64;
    let rates = Rates {
        batch_id: args.number("b", now_ms)?,
        size: args.count("s", 2048, super::SIZE_BYTES_MAX)?.max(RESULT_AT + 1 + CHECK_RESULTS),
        send: [args.number("sr", 0.0)?, args.number("su", 0.0)?],
        check: [args.number("cr", 0.0)?, args.number("cu", 0.0)?],
    };
    let (threads, pause_ms): (usize, u64) = (args.count("w", 32, super::COUNT_MAX)?, args.number("i", 0)?);
    let (topic, interval) = (super::topic(args), super::report_interval(args)?);
    let counters = Arc::new(Counters::default());
    let checks = Arc::new(CheckLog { counters: counters.clone(), batch_id: rates.batch_id, seen: Mutex::default() });
    let builder = client.producer("benchmark_transaction_producer").accept_weak_ack().default_topic_queues(1000);
    let builder = if args.is_true("m") { builder.trace() } else { builder };
    let start = builder.start_transactional(move |message| {
        let state = checks.check(&message);
        async move { state }
    });
    let producer = signals.starting(start).await?;
    let next = AtomicU64::new(now_ms << 32);
    let workload = Workload { topic, rates, next, pause_ms };
    let one = || transaction_loop(&producer, &workload, &counters);
    let sending = async { drop(join_all((0..threads).map(|_| one())).await) };
    let line = |begin: Snapshot, end: Snapshot| {
        let since = |of: fn(&Snapshot) -> u64| of(&end) - of(&begin);
        format!(
            "Current Time: {} | Send TPS: {:5} | Max RT(ms): {:5} | AVG RT(ms): {:3.1} | Send Failed: {} | Check: {} | \
             UnexpectedCheck: {} | DuplicatedCheck: {}",
            now(),
            end.rate(&begin, |snapshot| snapshot.requests),
            counters.max_ms.swap(0, Ordering::Relaxed),
            end.average_ms(&begin, |snapshot| snapshot.requests),
            since(|snapshot| snapshot.failed + snapshot.response_failed),
            since(|snapshot| snapshot.checks[0]),
            since(|snapshot| snapshot.checks[1]),
            since(|snapshot| snapshot.checks[2])
        )
    };
    watch(interval, || counters.snapshot(), line, signals.interrupting(sending)).await;
    producer.shutdown().await;
    counters.unacknowledged.outcome()
}

/// Parameters and state shared by all senders.
struct Workload {
    topic: String,
    rates: Rates,
    /// The number of the next message.
    next: AtomicU64,
    pause_ms: u64,
}

async fn transaction_loop(producer: &TransactionProducer, workload: &Workload, counters: &Counters) {
    let Workload { topic, rates, next, pause_ms } = workload;
    let mut random = super::random();
    loop {
        let body = rates.body(&mut random, next.fetch_add(1, Ordering::Relaxed));
        let state = state_of(body[RESULT_AT]);
        let began = Instant::now();
        match producer.send(Message::new(topic, body), async { state }).await {
            Ok((receipt, _)) => counters.stored(&receipt, began, 1),
            Err(error) => {
                counters.failed(&error, 1);
                tokio::time::sleep(FAILURE_PAUSE).await;
            }
        }
        if *pause_ms > 0 {
            tokio::time::sleep(Duration::from_millis(*pause_ms)).await;
        }
    }
}

/// The transaction checks received so far.
struct CheckLog {
    counters: Arc<Counters>,
    batch_id: u64,
    /// Maps a message number to a bit for each check received. The oldest entries are evicted.
    seen: Mutex<(HashMap<u64, u32>, VecDeque<u64>)>,
}

impl CheckLog {
    /// Returns the result encoded in the message, and counts unexpected and duplicate checks.
    fn check(&self, message: &MessageView) -> TransactionState {
        let body = message.body();
        let number = |at: usize| body.get(at..at + 8).and_then(|bytes| bytes.try_into().ok()).map(u64::from_be_bytes);
        let times = message.property("TRANSACTION_CHECK_TIMES").and_then(|times| times.parse::<usize>().ok());
        let (Some(batch), Some(id), Some(times)) = (number(0), number(8), times) else {
            return TransactionState::Rollback;
        };
        if batch != self.batch_id || body.len() <= RESULT_AT + CHECK_RESULTS {
            return TransactionState::Rollback;
        }
        self.counters.checks[0].fetch_add(1, Ordering::Relaxed);
        let times = times.clamp(1, CHECK_RESULTS);
        if self.is_duplicate(id, times) {
            self.counters.checks[2].fetch_add(1, Ordering::Relaxed);
        }
        let sent = state_of(body[RESULT_AT]);
        let before = body[RESULT_AT + 1..RESULT_AT + times].iter().map(|ordinal| state_of(*ordinal));
        let settled = std::iter::once(sent).chain(before).find(|state| *state != TransactionState::Unknown);
        if let Some(state) = settled {
            self.counters.checks[1].fetch_add(1, Ordering::Relaxed);
            return state;
        }
        state_of(body[RESULT_AT + times])
    }

    fn is_duplicate(&self, id: u64, times: usize) -> bool {
        let mut guard = self.seen.lock();
        let (seen, order) = &mut *guard;
        if !seen.contains_key(&id) {
            order.push_back(id);
            if order.len() > REMEMBERED_MAX
                && let Some(oldest) = order.pop_front()
            {
                seen.remove(&oldest);
            }
        }
        let bits = seen.entry(id).or_default();
        let bit = 1 << (times - 1);
        let is_duplicate = *bits & bit != 0;
        *bits |= bit;
        is_duplicate
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_carries_its_check_results() {
        let rates = Rates { batch_id: 7, size: 100, send: [0.0, 1.0], check: [1.0, 0.0] };
        let body = rates.body(&mut Rng::with_seed(1), 9);
        assert_eq!((body.len(), body[RESULT_AT], body[RESULT_AT + 1]), (100, 2, 1));
        assert_eq!(state_of(body[RESULT_AT + 1]), TransactionState::Rollback);
    }
}
