//! A broker with many queues and few file descriptors. It registers the queues, stores and serves a message in each,
//! and restarts after a shutdown and after a crash. The test prints what that costs.
//!
//! Each topic has 4 queues. `cargo xtask queues` runs the release binary with 50,000 topics, also
//! measures idle CPU and the cost of sends to one and to many topics, and prints a summary. That takes six minutes plus
//! the cleanup, and needs an otherwise idle machine.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use raptormq_testkit::process::{Launcher, Server};
use raptormq_testkit::{Peer, free_broker_port, usual_or_full};

use crate::common::memory;

const QUEUES: i32 = 4;
/// Topics in the full run, without `RAPTORMQ_TOPICS`.
const TOPICS: usize = 4_000;
/// The open file limit without `RAPTORMQ_DESCRIPTORS`. It is far below the number of queues.
const DESCRIPTORS: usize = 256;
/// Requests in flight while topics are created. The broker writes its tables and registers once for many of them.
const CREATIONS_IN_FLIGHT: usize = 1_000;
/// Requests in flight at other times.
const REQUESTS_IN_FLIGHT: usize = 64;
/// The memory limit for each queue, from the goal of 200 MiB for 200,000 queues.
const QUEUE_BYTES_MAX: usize = 1_048;
/// The number of sends in one measurement.
const MEASURED_SENDS: usize = 60_000;
/// How often each measurement is repeated.
const ROUNDS: usize = 7;
/// The memory limit without queues.
const BASE_BYTES_MAX: usize = 24 << 20;
/// How long the broker must be idle, and the timeout for reaching that state.
const SETTLED: Duration = Duration::from_secs(10);
const SETTLED_MAX: Duration = Duration::from_secs(210);
/// The limit of its idle CPU use, in percent of a core.
const IDLE_PERCENT_MAX: f64 = 1.0;

fn topic(number: usize) -> String {
    format!("Topic{number:06}")
}

/// The value of an environment variable.
fn env_var(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Whether the broker is a debug build, which uses another allocator and more memory.
fn is_debug() -> bool {
    cfg!(debug_assertions) && env_var("RAPTORMQ_BIN").is_none()
}

/// Starts a role with few descriptors.
fn start(home: &Path, role: &str, settings: &str) -> Server {
    let binary = env_var("RAPTORMQ_BIN").unwrap_or_else(|| env!("CARGO_BIN_EXE_raptormq").to_owned());
    let descriptors = env_var("RAPTORMQ_DESCRIPTORS").unwrap_or_else(|| DESCRIPTORS.to_string());
    let script = format!(r#"ulimit -n {descriptors}; exec "$0" "$@""#);
    Server::start(Launcher::new(binary, home).wrap(["sh", "-c", &script]).role(role, settings).unwrap())
}

/// Calls `work` for every number below `count`, with up to `at_once` calls in flight.
async fn each<F: Future<Output = ()> + Send>(count: usize, at_once: usize, work: impl Fn(usize) -> F) {
    let next = Arc::new(AtomicUsize::new(0));
    let worker = || async {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= count {
                return;
            }
            work(number).await;
        }
    };
    futures_util::future::join_all((0..at_once.min(count)).map(|_| worker())).await;
}

/// CPU time of a process in ticks of 10 ms.
fn ticks(id: u32) -> u64 {
    let stat = std::fs::read_to_string(format!("/proc/{id}/stat")).unwrap();
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap().split_whitespace().collect();
    fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap()
}

/// Waits until the broker has created its queue files, which it defers for a minute and which takes the kernel about 50
/// µs each. Prints and returns its idle CPU use, in percent of a core.
async fn idle(id: u32, last_queue: &Path) -> f64 {
    let (begun, first) = (Instant::now(), ticks(id));
    let mut before = first;
    loop {
        tokio::time::sleep(SETTLED).await;
        let now = ticks(id);
        let percent = (now - before) as f64 / SETTLED.as_secs_f64();
        if last_queue.exists() && percent < IDLE_PERCENT_MAX || begun.elapsed() > SETTLED_MAX {
            let settling = Duration::from_millis(10 * (before - first));
            println!("queue files created in {:?}, {settling:?} of processor time", begun.elapsed() - SETTLED);
            println!("idle {percent:.2} % of a core");
            assert!(last_queue.exists() && percent < IDLE_PERCENT_MAX);
            return percent;
        }
        before = now;
    }
}

/// Starts the broker and sends one message. Prints the elapsed time and the CPU time, and returns the former.
async fn start_and_send(home: &Path, settings: &str, address: &str, topic: &str, when: &str) -> (Server, Duration) {
    let begun = Instant::now();
    let broker = start(home, "broker", settings);
    Peer::new(address).send(topic, 0, "first").await;
    let took = begun.elapsed();
    let processor = Duration::from_millis(10 * ticks(broker.id()));
    println!("start to first accepted send {when}: {took:?}, {processor:?} of processor time");
    (broker, took)
}

/// Anonymous memory of a process in MiB.
fn anonymous_mib(id: u32) -> f64 {
    memory(id, "RssAnon") as f64 / f64::from(1 << 20)
}

/// The CPU cost of a send for several topic counts, and its ratio to the cost with one topic. These are medians of
/// interleaved rounds, because the processor's speed varies from minute to minute.
async fn send_costs(broker: u32, peer: &Peer, topics: usize) -> String {
    let counts = [1, 1_000, 10_000, topics];
    // Warm up: the first send to a queue allocates its tail.
    send_cost(broker, peer, topics).await;
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        let mut costs = [0.0; 4];
        for (cost, count) in costs.iter_mut().zip(counts) {
            *cost = send_cost(broker, peer, count).await;
        }
        rounds.push(costs);
    }
    let mut text = format!("{:.1} µs to 1 topic", median(rounds.iter().map(|costs| costs[0])));
    for (index, count) in counts.iter().enumerate().skip(1) {
        let cost = median(rounds.iter().map(|costs| costs[index]));
        let times = median(rounds.iter().map(|costs| costs[index] / costs[0]));
        text += &format!("; to {count}: {cost:.1} µs, {times:.2} times");
    }
    text
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// The broker's CPU time in µs for one send, with sends spread over this many topics.
async fn send_cost(broker: u32, peer: &Peer, topics: usize) -> f64 {
    let before = ticks(broker);
    each(MEASURED_SENDS, REQUESTS_IN_FLIGHT, |number| async move {
        // Consecutive sends go to topics that are far apart in the broker's tables.
        let topic = topic(number.wrapping_mul(7919) % topics);
        peer.send(&topic, (number % QUEUES as usize) as i32, "measured").await;
    })
    .await;
    (ticks(broker) - before) as f64 * 10_000.0 / MEASURED_SENDS as f64
}

/// The first message of each queue is the one that was sent to it.
async fn check(peer: &Peer, topics: usize, step: usize) {
    each(topics.div_ceil(step) * QUEUES as usize, REQUESTS_IN_FLIGHT, move |number| async move {
        let (number, queue_id) = (number / QUEUES as usize * step, (number % QUEUES as usize) as i32);
        let texts = peer.pull(&topic(number), queue_id, 0).await.texts();
        assert_eq!(texts.first().map(String::as_str), Some(format!("{number}-{queue_id}").as_str()));
    })
    .await;
}

#[tokio::test]
async fn many_queues_cost_little_and_start_at_once() {
    let topics = env_var("RAPTORMQ_TOPICS").map_or(usual_or_full(TOPICS / 8, TOPICS), |text| text.parse().unwrap());
    let queues = topics * QUEUES as usize;
    let home = tempfile::tempdir().unwrap();
    let (namesrv_port, port) = (free_broker_port(), free_broker_port());
    let address = format!("127.0.0.1:{port}");
    let namesrv = start(home.path(), "namesrv", &format!("listenPort={namesrv_port}\nbindAddress=127.0.0.1\n"));
    let settings = format!(
        "listenPort={port}\nbindAddress=127.0.0.1\nbrokerIP1=127.0.0.1\nnamesrvAddr=127.0.0.1:{namesrv_port}\n\
         mappedFileSizeCommitLog=67108864\nmappedFileSizeConsumeQueue=20000\n"
    );
    let (broker, start_empty) = start_and_send(home.path(), &settings, &address, "Another", "without topics").await;
    let anonymous_empty = anonymous_mib(broker.id());
    let peer = Peer::new(address.clone());

    let begun = Instant::now();
    each(topics, CREATIONS_IN_FLIGHT, |number| {
        let peer = &peer;
        async move { peer.create_topic(&topic(number), QUEUES).await }
    })
    .await;
    println!("{topics} topics created and registered in {:?}", begun.elapsed());

    let begun = Instant::now();
    each(queues, REQUESTS_IN_FLIGHT, |number| {
        let peer = &peer;
        async move {
            let (number, queue_id) = (number / QUEUES as usize, (number % QUEUES as usize) as i32);
            assert_eq!(peer.send(&topic(number), queue_id, format!("{number}-{queue_id}")).await, 0);
        }
    })
    .await;
    println!("{queues} sends in {:?}", begun.elapsed());
    let begun = Instant::now();
    check(&peer, topics, 1).await;
    println!("{queues} pulls in {:?}", begun.elapsed());

    let anonymous = memory(broker.id(), "RssAnon");
    println!("anonymous memory {} MiB", anonymous >> 20);
    let mut summary = Vec::new();
    let queue_bytes_max = QUEUE_BYTES_MAX * if is_debug() { 2 } else { 1 };
    assert!(anonymous < BASE_BYTES_MAX + queues * queue_bytes_max, "{anonymous} bytes");
    if topics > TOPICS {
        let last_queue = home.path().join("store/consumequeue").join(topic(topics - 1)).join((QUEUES - 1).to_string());
        summary.push(format!("idle with {topics} topics: {:.2} % of a core", idle(broker.id(), &last_queue).await));
        summary.push(format!("processor time of a send: {}", send_costs(broker.id(), &peer, topics).await));
    }

    let sent = peer.max_offset(&topic(0), 0).await;
    peer.leave();
    assert_eq!(broker.stop("TERM").status, Some(0));
    assert!(home.path().join("store/raptormq.queues").exists());
    let (broker, start_stopped) = start_and_send(home.path(), &settings, &address, &topic(0), "after a stop").await;
    let peer = Peer::new(address.clone());
    check(&peer, topics, topics.div_ceil(100)).await;
    let anonymous_started = anonymous_mib(broker.id());

    broker.stop("KILL");
    let (broker, start_killed) = start_and_send(home.path(), &settings, &address, &topic(0), "after kill -9").await;
    let peer = Peer::new(address.clone());
    check(&peer, topics, topics.div_ceil(100)).await;
    assert_eq!(peer.max_offset(&topic(0), 0).await, sent + 2);
    assert_eq!(broker.stop("TERM").status, Some(0));
    assert_eq!(namesrv.stop("TERM").status, Some(0));
    summary.push(format!(
        "start to first accepted send: {start_empty:.0?} without topics; with {topics} {start_stopped:.0?} after a stop, \
         {start_killed:.0?} after kill -9"
    ));
    summary.push(format!(
        "anonymous memory: {anonymous_empty:.1} MiB without topics; with {queues} queues {} MiB loaded, \
         {anonymous_started:.0} MiB after a start",
        anonymous >> 20
    ));
    println!("== {}", summary.join("\n== "));
}
