//! Lite topics: sending one message to each, and consuming all of them in a wildcard group.
//!
//! These loads end after `--count` messages, at the first error, or when `--seconds` have passed.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::net::TcpStream;

use crate::conn;
use crate::message::StoredMessages;
use crate::wire::{self, RequestWriter, Response};
use crate::workload::{SendLoad, Target, now_ms};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The largest batch of a pop.
const POP_BATCH: i64 = 32;
const POLL_TIME_MS: i64 = 100;
/// Longer than any run, so that nothing is delivered twice.
const INVISIBLE_TIME_MS: i64 = 3_600_000;
/// As in the official clients. A broker forgets a client that does not repeat its subscription.
const SUBSCRIPTION_INTERVAL: Duration = Duration::from_secs(30);

/// What the connections of one run share.
pub struct Run {
    target: Target,
    goal: u64,
    begin: Instant,
    limit: Duration,
    claimed: AtomicU64,
    /// Messages whose send or ack has succeeded.
    pub done: AtomicU64,
    /// When the last of them succeeded, since the beginning.
    pub elapsed_us: AtomicU64,
}

impl Run {
    pub fn new(target: Target, goal: u64, limit: Duration) -> Arc<Run> {
        let (claimed, done, elapsed_us) = Default::default();
        Arc::new(Run { target, goal, begin: Instant::now(), limit, claimed, done, elapsed_us })
    }

    fn is_over(&self) -> bool {
        self.done.load(Ordering::Relaxed) >= self.goal || self.begin.elapsed() > self.limit
    }

    /// The next lite topics that no connection has sent to.
    fn claim(&self, count: u64) -> Option<Range<u64>> {
        let first = self.claimed.fetch_add(count, Ordering::Relaxed);
        (first < self.goal && !self.is_over()).then(|| first..self.goal.min(first + count))
    }

    /// Sends `count` requests at once, and counts a message for each. All must succeed.
    async fn complete(&self, stream: &TcpStream, frames: &[u8], count: usize) -> Result<(), String> {
        for (response, _) in conn::call_all(stream, frames, count, REQUEST_TIMEOUT).await? {
            succeeded(&response)?;
            self.done.fetch_add(1, Ordering::Relaxed);
        }
        self.elapsed_us.store(self.begin.elapsed().as_micros() as u64, Ordering::Relaxed);
        Ok(())
    }
}

pub async fn send(run: Arc<Run>, stream: TcpStream, mut load: SendLoad, depth: u64) -> Result<(), String> {
    let mut frames = Vec::new();
    while let Some(numbers) = run.claim(depth) {
        frames.clear();
        for number in numbers.clone() {
            load.lite_topic = Some(number);
            load.frame((number % u64::from(run.target.queues)) as u32, number, number as i32, &mut frames);
        }
        run.complete(&stream, &frames, numbers.count()).await?;
    }
    Ok(())
}

pub async fn receive(run: Arc<Run>, stream: TcpStream, client_id: String) -> Result<(), String> {
    let (target, mut next_subscription) = (&run.target, Instant::now());
    while !run.is_over() {
        if Instant::now() >= next_subscription {
            succeeded(&conn::call(&stream, &subscription_frame(target, &client_id), REQUEST_TIMEOUT).await?.0)?;
            next_subscription = Instant::now() + SUBSCRIPTION_INTERVAL;
        }
        let (response, body) = conn::call(&stream, &pop_frame(target, &client_id), REQUEST_TIMEOUT).await?;
        if response.code == wire::POLLING_TIMEOUT {
            continue;
        }
        succeeded(&response)?;
        let pop_time = response.pop_time.ok_or("a successful pop response has no popTime")?;
        let (mut acks, mut count) = (Vec::new(), 0);
        for stored in StoredMessages::new(&body) {
            let stored = stored?;
            let position = stored.property("__LITE_TOPIC").zip(stored.property("INNER_MULTI_QUEUE_OFFSET"));
            let (name, offset) = position.ok_or("a popped message has no lite topic, or no offset in it")?;
            let mut ack = RequestWriter::new(&mut acks, target.serialize, wire::ACK_MESSAGE, count);
            ack.field("consumerGroup", &target.group);
            ack.field("topic", &target.topic);
            ack.field("liteTopic", name);
            ack.field("queueId", "0");
            ack.field("offset", offset);
            ack.field("extraInfo", &format!("0 {pop_time} {INVISIBLE_TIME_MS} 999 0 broker 0 {offset}"));
            ack.finish(b"");
            count += 1;
        }
        run.complete(&stream, &acks, count as usize).await?;
    }
    Ok(())
}

fn subscription_frame(target: &Target, client_id: &str) -> Vec<u8> {
    let change = serde_json::json!({
        "action": "COMPLETE_ADD", "clientId": client_id, "group": target.group, "topic": target.topic, "liteTopicSet": [],
    });
    let (body, mut frame) = (serde_json::json!({ "subscriptionSet": [change] }).to_string(), Vec::new());
    RequestWriter::new(&mut frame, target.serialize, wire::LITE_SUBSCRIPTION_CTL, 1).finish(body.as_bytes());
    frame
}

fn pop_frame(target: &Target, client_id: &str) -> Vec<u8> {
    let mut frame = Vec::new();
    let mut request = RequestWriter::new(&mut frame, target.serialize, wire::POP_LITE_MESSAGE, 1);
    request.field("clientId", client_id);
    request.field("consumerGroup", &target.group);
    request.field("topic", &target.topic);
    request.number("maxMsgNum", POP_BATCH);
    request.number("invisibleTime", INVISIBLE_TIME_MS);
    request.number("pollTime", POLL_TIME_MS);
    request.number("bornTime", now_ms());
    request.finish(b"");
    frame
}

fn succeeded(response: &Response) -> Result<(), String> {
    match response.code {
        wire::SUCCESS => Ok(()),
        code => Err(format!("code {code}: {}", response.remark.as_deref().unwrap_or_default())),
    }
}
