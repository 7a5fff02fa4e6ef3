//! `benchmark.Consumer`: measures consume throughput, and the latency since each message was created and stored.
//!
//! The options and output match Java's `example/…/example/benchmark/Consumer.java`. `-c` selects client-side
//! rebalancing, which is the only kind supported here.

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::anyhow;
use jiff::Timestamp;
use raptormq_client::{Client, Consumer, MessageView, Retry};

use super::{Args, COMMON, Row, client, now, read, watch};
use crate::argv::Invocation;
use crate::tool::classes::run_with;
use crate::tool::signals::Signals;

const OPTIONS: &[Row] = &[
    ("w", "threadCount", "Thread count, Default: 20"),
    ("g", "group", "Consumer group name, Default: benchmark_consumer"),
    ("p", "group prefix enable", "Is group prefix enable, Default: false"),
    ("f", "filterType", "TAG, SQL92"),
    ("e", "expression", "filter expression content file path.ie: ./test/expr"),
    ("r", "fail rate", "consumer fail rate, default 0"),
    ("c", "clientRebalanceEnable", "Client rebalance enable, Default: true"),
];

/// Runs the benchmark until Ctrl-C.
pub(super) fn run(invocation: Invocation) -> ExitCode {
    match read(&invocation, "benchmarkConsumer", &[COMMON, OPTIONS]) {
        Ok(args) => run_with(&invocation, client(&args, &invocation), async |client| measure(&client, &args).await),
        Err(status) => status,
    }
}

/// The parsed options.
struct Plan {
    topic: String,
    threads: usize,
    group: String,
    /// The filter's type and expression.
    filter: Option<(String, String)>,
    fail_rate: f64,
    is_traced: bool,
    report_interval: Duration,
}

impl Plan {
    fn read(args: &Args) -> anyhow::Result<Plan> {
        let topic = super::topic(args);
        let threads = args.count("w", 20, super::COUNT_MAX)?;
        let suffix = args.text("p").unwrap_or("false");
        let mut group = args.text("g").unwrap_or("benchmark_consumer").to_owned();
        if args.is_true("p") {
            group = format!("{group}_{}", Timestamp::now().as_millisecond() % 100);
        }
        let (kind, file) = (args.text("f"), args.text("e"));
        if kind.is_some() != file.is_some() {
            eprintln!("warning: -f and -e are ignored unless both are given");
        }
        if args.text("c").is_some() && !args.is_true("c") {
            eprintln!("warning: -c is ignored; this consumer always assigns its queues itself");
        }
        let report_interval = super::report_interval(args)?;
        anyhow::ensure!(threads > 0, "-w must be at least 1");
        say!(
            "topic: {topic}, threadCount {threads}, group: {group}, suffix: {suffix}, filterType: {}, expression: {}, \
             msgTraceEnable: {}, aclEnable: {}, reportInterval: {}",
            kind.unwrap_or("null"),
            file.unwrap_or("null"),
            args.is_true("m"),
            args.is_true("a"),
            report_interval.as_millis(),
        );
        Ok(Plan {
            topic,
            threads,
            group,
            filter: kind.zip(file).map(|(kind, file)| read_filter(kind, file)).transpose()?,
            fail_rate: args.number("r", 0.0)?,
            is_traced: args.is_true("m"),
            report_interval,
        })
    }
}

/// Reads a filter expression from a file, and returns its type and text.
fn read_filter(kind: &str, file: &str) -> anyhow::Result<(String, String)> {
    anyhow::ensure!(matches!(kind, "TAG" | "SQL92"), "-f {kind}: the filter type must be TAG or SQL92");
    let unreadable = |error: &dyn std::error::Error| anyhow!("cannot read the filter in {file}: {error}");
    let bytes = raptormq_config::file::read(file.as_ref()).map_err(|error| unreadable(&error))?;
    let text = String::from_utf8(bytes).map_err(|error| unreadable(&error))?;
    say!("Expression: {text}");
    Ok((kind.to_owned(), text))
}

/// Cumulative counters.
#[derive(Default)]
struct Stats {
    received: AtomicU64,
    failed: AtomicU64,
    since_born_ms: AtomicI64,
    since_stored_ms: AtomicI64,
    max_since_born_ms: AtomicI64,
    max_since_stored_ms: AtomicI64,
}

/// The counters at one point in time.
#[derive(Clone, Copy)]
struct Snapshot {
    at_ms: i64,
    received: u64,
    failed: u64,
    since_born_ms: i64,
    since_stored_ms: i64,
}

impl Stats {
    /// Counts a successful or failed delivery.
    fn count(&self, message: &MessageView, is_failed: bool) {
        let now_ms = Timestamp::now().as_millisecond();
        let (born, stored) = (now_ms - message.ext().born_timestamp_ms, now_ms - message.ext().store_timestamp_ms);
        self.received.fetch_add(1, Ordering::Relaxed);
        self.since_born_ms.fetch_add(born, Ordering::Relaxed);
        self.since_stored_ms.fetch_add(stored, Ordering::Relaxed);
        self.max_since_born_ms.fetch_max(born, Ordering::Relaxed);
        self.max_since_stored_ms.fetch_max(stored, Ordering::Relaxed);
        self.failed.fetch_add(is_failed.into(), Ordering::Relaxed);
    }

    fn snapshot(&self) -> Snapshot {
        Snapshot {
            at_ms: Timestamp::now().as_millisecond(),
            received: self.received.load(Ordering::Relaxed),
            failed: self.failed.load(Ordering::Relaxed),
            since_born_ms: self.since_born_ms.load(Ordering::Relaxed),
            since_stored_ms: self.since_stored_ms.load(Ordering::Relaxed),
        }
    }

    /// Formats the report for the interval between two snapshots.
    fn report(&self, begin: Snapshot, end: Snapshot) -> String {
        let count = end.received - begin.received;
        let rate = count as f64 / (end.at_ms - begin.at_ms).max(1) as f64 * 1000.0;
        // Java prints NaN for a division by zero.
        let mean = |sum: i64| match count {
            0 => "    NaN".to_owned(),
            count => format!("{:7.3}", sum as f64 / count as f64),
        };
        format!(
            "Current Time: {} | Consume TPS: {} | AVG(B2C) RT(ms): {} | AVG(S2C) RT(ms): {} | MAX(B2C) RT(ms): {} | \
             MAX(S2C) RT(ms): {} | Consume Fail: {}",
            now(),
            rate as u64,
            mean(end.since_born_ms - begin.since_born_ms),
            mean(end.since_stored_ms - begin.since_stored_ms),
            self.max_since_born_ms.swap(0, Ordering::Relaxed),
            self.max_since_stored_ms.swap(0, Ordering::Relaxed),
            end.failed - begin.failed,
        )
    }
}

async fn measure(client: &Client, args: &Args) -> anyhow::Result<ExitCode> {
    let mut signals = Signals::catch()?;
    let plan = Plan::read(args)?;
    let stats = Arc::<Stats>::default();
    let consumer = signals.starting(start(client, &plan, &stats)).await?;
    say!("Consumer Started.");
    let line = |begin, end| stats.report(begin, end);
    watch(plan.report_interval, || stats.snapshot(), line, signals.wait()).await;
    consumer.shutdown().await;
    Ok(ExitCode::SUCCESS)
}

async fn start(client: &Client, plan: &Plan, stats: &Arc<Stats>) -> raptormq_client::Result<Consumer> {
    let builder = client.consumer(&plan.group).concurrency(plan.threads);
    let builder = match &plan.filter {
        None => builder.subscribe(&plan.topic, "*"),
        Some((kind, text)) if kind == "TAG" => builder.subscribe(&plan.topic, text),
        Some((_, text)) => builder.subscribe_sql(&plan.topic, text),
    };
    let builder = if plan.is_traced { builder.trace() } else { builder };
    let (stats, fail_rate, deliveries) = (stats.clone(), plan.fail_rate, AtomicU64::new(0));
    let handle = move |message: MessageView| {
        let delivery = deliveries.fetch_add(1, Ordering::Relaxed);
        let is_failed = fails(delivery, fail_rate);
        stats.count(&message, is_failed);
        async move { if is_failed { Err(Retry::Default) } else { Ok(()) } }
    };
    builder.start(handle).await
}

/// Whether this delivery should fail. Failures are spread evenly at the given rate.
fn fails(delivery: u64, rate: f64) -> bool {
    ((delivery + 1) as f64 * rate) as u64 > (delivery as f64 * rate) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_matches_the_java_format() {
        let stats = Stats::default();
        stats.max_since_born_ms.store(9, Ordering::Relaxed);
        let begin = Snapshot { at_ms: 0, received: 0, failed: 0, since_born_ms: 0, since_stored_ms: 0 };
        let end = Snapshot { at_ms: 9000, received: 18, failed: 3, since_born_ms: 36, since_stored_ms: 9 };
        let line = stats.report(begin, end);
        let (time, rest) = line.split_once(" | ").unwrap();
        assert!(time.starts_with("Current Time: ") && time.len() == "Current Time: 2026-11-21 12:28:33,640".len());
        assert_eq!(
            rest,
            "Consume TPS: 2 | AVG(B2C) RT(ms):   2.000 | AVG(S2C) RT(ms):   0.500 | MAX(B2C) RT(ms): 9 | MAX(S2C) \
             RT(ms): 0 | Consume Fail: 3"
        );
    }

    #[test]
    fn failures_match_the_requested_rate() {
        let failed = |rate| (0..1000).filter(|delivery| fails(*delivery, rate)).count();
        assert_eq!((failed(0.0), failed(0.25), failed(1.0)), (0, 250, 1000));
    }
}
