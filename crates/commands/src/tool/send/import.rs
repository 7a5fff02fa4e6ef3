//! `send --format json`: sends whole messages, and keeps the order of each queue that they were read from.
//!
//! Messages are sent in rounds, to all queues at once. The first bad line or failed send ends the import, because
//! continuing would break the order.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{anyhow, bail};
use futures_util::future::join_all;
use raptormq_client::unstable::roster::{self, Topics};
use raptormq_client::{Admin, Client, Error, Message, MessageQueue, SendReceipt};
use raptormq_config::backoff::Backoff;
use raptormq_operations::plan;
use raptormq_operations::resend::queue::Layout;
use raptormq_operations::resend::writer::{Writer, Written};
use raptormq_operations::resend::{self, Outgoing};
use raptormq_protocol::hash::{java_hash, jump_hash};
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::names::AUTO_CREATE_TOPIC;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::Options;
use super::entries::Entry;
use super::input::{LINES_MAX, LineNumber};
use super::outcome::Outcome;
use crate::tool::START_OR_FORGET;
use crate::tool::suggestion::TopicName;

/// The pause before a send is repeated after a transient failure.
const RETRY_BACKOFF: Backoff = Backoff { min: Duration::from_millis(100), max: Duration::from_secs(2) };
/// How long a send is repeated. That outlasts an election or the restart of a broker.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// The queue offset of a receipt whose position is unknown.
const UNKNOWN_OFFSET: i64 = -1;
/// The most queues of one broker, as in the client. An invalid route must not exhaust the memory.
const QUEUES_MAX: i32 = 65_536;

/// Sends every entry, or fails with the line at which to continue.
pub(super) async fn send_all(
    client: &Client,
    options: &Options,
    entries: mpsc::Receiver<anyhow::Result<Entry>>,
    name: &TopicName,
) -> anyhow::Result<ExitCode> {
    let admin = client.admin();
    let queues = admin.publish_queues(&options.topic).await.map_err(|error| anyhow!("{error}{}", name.guess()))?;
    let layout = Layout::new(&admin, queues).ok_or_else(|| anyhow!("topic {} has no queues", options.topic))?;
    let writers = layout.queues().iter().map(|queue| Writer::new(queue.clone(), &options.group, AUTO_CREATE_TOPIC));
    let outages = find_outages(client, &options.topic).await;
    let pinned = pinned_queues(&admin, &options.topic, &layout).await;
    let mut import = Import {
        writers: writers.collect(),
        chooser: QueueChooser {
            admin,
            topic: &options.topic,
            layout,
            outages,
            pinned,
            may_be_compacted: true,
            turn: 0,
        },
        outcome: Outcome::start(options, name)?,
    };

    let result = import.run(entries).await;
    let status = import.outcome.finish();
    if result.is_ok() && import.outcome.sent == 0 {
        // That is also what a failed export leaves.
        eprintln!("warning: the input has no messages");
    }
    result.map(|()| status)
}

/// Describes the topic's brokers that are down, by their names, and warns of them.
async fn find_outages(client: &Client, topic: &str) -> BTreeMap<String, String> {
    let roster = roster::read(client, Topics::One(topic)).await;
    let mut outages = BTreeMap::new();
    for broker in roster.unavailable_for(topic) {
        let outage = broker.describe(roster.now_ms);
        eprintln!("warning: {outage}, so messages may go to other queues than usual");
        outages.insert(broker.name.clone(), outage);
    }
    outages
}

/// All write queues of a topic whose keys must not move, if the layout lacks those of a broker that is down, drained or
/// read-only. Empty otherwise.
async fn pinned_queues(admin: &Admin, topic: &str, layout: &Layout) -> Vec<MessageQueue> {
    // The import may be about to create the topic.
    let Ok(route) = admin.topic_route(topic).await else { return Vec::new() };
    let mut queues = Vec::new();
    for (broker_name, count) in route.key_queue_counts() {
        let queue = |queue_id| MessageQueue { topic: topic.to_owned(), broker_name: broker_name.to_owned(), queue_id };
        queues.extend((0..count.min(QUEUES_MAX)).map(queue));
    }
    if queues.len() <= layout.queues().len() {
        return Vec::new();
    }

    let kind = plan::Layout::read(admin, topic, &route).await;
    // The logical queues of a static topic stay in its route anyway.
    if (kind.is_fifo || kind.is_compacted) && !kind.is_static { queues } else { Vec::new() }
}

struct Import<'a> {
    chooser: QueueChooser<'a>,
    /// In the order of the layout's queues.
    writers: Vec<Writer>,
    outcome: Outcome<'a>,
}

/// The messages of a round.
#[derive(Default)]
struct Round {
    /// By the index of their queue.
    messages: BTreeMap<usize, Vec<Outgoing>>,
    /// In the order of the input, each with the index of its queue.
    lines: Vec<(LineNumber, usize)>,
}

impl Import<'_> {
    async fn run(&mut self, mut entries: mpsc::Receiver<anyhow::Result<Entry>>) -> anyhow::Result<()> {
        let mut received = Vec::new();
        while entries.recv_many(&mut received, LINES_MAX).await > 0 {
            let mut round = Round::default();
            let mut memory = Vec::new();
            let mut bad_line = None;
            for entry in received.drain(..) {
                match self.place(entry).await {
                    Ok((entry, index)) => {
                        round.messages.entry(index).or_default().push(entry.message);
                        round.lines.push((entry.line, index));
                        memory.push(entry.memory);
                    }
                    Err(error) => {
                        bad_line = Some(error);
                        break;
                    }
                }
            }

            self.send(round).await?;
            drop(memory);
            if let Some(error) = bad_line {
                bail!("{error}\nnothing was sent from this line on; messages sent before it: {}", self.outcome.sent);
            }
        }
        Ok(())
    }

    async fn place(&mut self, entry: anyhow::Result<Entry>) -> anyhow::Result<(Entry, usize)> {
        let entry = entry?;
        let index = self.chooser.index_for(&entry).await.map_err(|error| anyhow!("{}: {error}", entry.line))?;
        Ok((entry, index))
    }

    /// Sends a round, and reports its results in the order of the input.
    async fn send(&mut self, round: Round) -> anyhow::Result<()> {
        let sends = self.writers.iter_mut().enumerate().filter_map(|(index, writer)| {
            let messages = round.messages.get(&index)?;
            Some(async move { (index, send_in_order(writer, messages).await.into_iter()) })
        });
        let mut results: BTreeMap<usize, _> = join_all(sends).await.into_iter().collect();

        let mut first_failure = None;
        for (line, index) in &round.lines {
            // The messages after a failure in their queue have no result.
            let Some(result) = results.get_mut(index).and_then(Iterator::next) else { continue };
            if result.is_err() {
                first_failure.get_or_insert(line);
            }
            self.outcome.record(Some(line), result);
        }

        let Some(line) = first_failure else { return Ok(()) };
        bail!("stopped at {line}; all messages before that line were sent, and some later ones may have been")
    }
}

/// Returns a result for each message up to the first failure.
async fn send_in_order(writer: &mut Writer, messages: &[Outgoing]) -> Vec<Result<SendReceipt, Error>> {
    let mut results = Vec::with_capacity(messages.len());
    while results.len() < messages.len() {
        let unsent = &messages[results.len()..];
        match write_with_retries(writer, unsent).await {
            Ok(written) => results.extend(receipts(writer, unsent, &written).into_iter().map(Ok)),
            Err(error) => {
                results.push(Err(error));
                break;
            }
        }
    }
    results
}

async fn write_with_retries(writer: &mut Writer, messages: &[Outgoing]) -> Result<Written, Error> {
    let mut failing_since = None;
    let mut pause = Duration::ZERO;
    loop {
        let error = match writer.write(messages).await {
            Err(error) if resend::is_transient(&error) => error,
            result => return result,
        };
        if failing_since.get_or_insert_with(Instant::now).elapsed() >= RETRY_TIMEOUT {
            return Err(error);
        }

        if error.outcome_unknown() {
            eprintln!("warning: repeating a send to {}, which may store it twice: {}", writer.target, error.text());
        } else if pause.is_zero() {
            eprintln!("warning: repeating a send to {}: {}", writer.target, error.text());
        }
        pause = RETRY_BACKOFF.after(pause);
        tokio::time::sleep(pause).await;
        writer.target.find_master().await;
    }
}

fn receipts(writer: &Writer, messages: &[Outgoing], written: &Written) -> Vec<SendReceipt> {
    let position = written.position.as_ref();
    let mut offset_ids = position.map_or("", |position| position.offset_message_ids.as_str()).split(',');
    let mut queue = writer.target.queue.clone();
    if let Some(position) = position {
        // A priority topic chooses the queue itself.
        queue.queue_id = position.queue_id;
    }

    let receipt = |(index, message): (i64, &Outgoing)| SendReceipt {
        status: written.status,
        message_id: Properties(&message.properties).get(name::UNIQ_KEY).unwrap_or_default().to_owned(),
        offset_message_id: offset_ids.next().unwrap_or_default().to_owned(),
        queue: queue.clone(),
        queue_offset: position.map_or(UNKNOWN_OFFSET, |position| position.queue_offset.saturating_add(index)),
        recall_handle: None,
    };
    (0..).zip(&messages[..written.count]).map(receipt).collect()
}

/// Chooses the queue of each message.
struct QueueChooser<'a> {
    admin: Admin,
    topic: &'a str,
    layout: Layout,
    /// See [`find_outages`].
    outages: BTreeMap<String, String>,
    /// See [`pinned_queues`].
    pinned: Vec<MessageQueue>,
    /// False once the topic is known not to be compacted.
    may_be_compacted: bool,
    /// Counts the messages that may go to any queue.
    turn: usize,
}

impl QueueChooser<'_> {
    /// The index of the entry's queue in the layout.
    async fn index_for(&mut self, entry: &Entry) -> anyhow::Result<usize> {
        if let Some((broker_name, queue_id)) = &entry.origin {
            return self.index_of_origin(broker_name, *queue_id);
        }

        let properties = Properties(&entry.message.properties);
        let keys = properties.get(name::KEYS);
        let message_group = properties.get(name::SHARDING_KEY);
        if let Some(keys) = keys
            && let Some(index) = self.compacted_index(keys, message_group).await?
        {
            return Ok(index);
        }

        if let Some(key) = message_group.or(properties.get(name::LITE_TOPIC)).or(keys) {
            return self.index_of_key(key);
        }
        self.turn = (self.turn + 1) % self.layout.queues().len();
        Ok(self.turn)
    }

    fn index_of_origin(&self, broker_name: &str, queue_id: i32) -> anyhow::Result<usize> {
        if let Some(outage) = self.outages.get(broker_name) {
            bail!("{outage}, and another queue would break the message's order; {START_OR_FORGET}");
        }

        let index = self.layout.index_for(broker_name, queue_id);
        if self.layout.queues()[index].queue.broker_name == broker_name {
            return Ok(index);
        }

        // The choice of another broker depends on which ones are available.
        match self.pinned.iter().find(|queue| self.position(queue).is_none()) {
            Some(queue) => Err(not_writable(queue)),
            None => Ok(index),
        }
    }

    fn index_of_key(&self, key: &str) -> anyhow::Result<usize> {
        if self.pinned.is_empty() {
            return Ok(jump_hash(java_hash(key), self.layout.queues().len()));
        }

        let queue = &self.pinned[jump_hash(java_hash(key), self.pinned.len())];
        self.position(queue).ok_or_else(|| not_writable(queue))
    }

    fn position(&self, queue: &MessageQueue) -> Option<usize> {
        self.layout.queues().iter().position(|known| known.queue == *queue)
    }

    /// The queue that has the key, if the topic is compacted.
    async fn compacted_index(&mut self, keys: &str, message_group: Option<&str>) -> anyhow::Result<Option<usize>> {
        if !self.may_be_compacted {
            return Ok(None);
        }
        let Some(found) = self.admin.key_queue(&Message::new(self.topic, "").key(keys), message_group).await? else {
            self.may_be_compacted = false;
            return Ok(None);
        };
        self.position(&found.queue).map(Some).ok_or_else(|| not_writable(&found.queue))
    }
}

fn not_writable(MessageQueue { topic, broker_name, .. }: &MessageQueue) -> anyhow::Error {
    anyhow!(
        "{broker_name} accepted no messages of {topic} at the start, and another queue would break the order of the \
         message's key; continue when that broker is neither down, drained nor read-only"
    )
}
