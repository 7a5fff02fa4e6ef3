//! Throughput and latency statistics, and the [`events`] that lower layers record for metrics.
//!
//! Hot paths only increment counters that they touch anyway: those of a queue under the append lock, those of a group's
//! progress in a queue, which one connection uses at a time, and a few broker-wide [`totals`]. Every ten seconds the
//! housekeeping thread samples the counters that have changed ([`series`]); minute, hour and day are computed from the
//! samples on request. [`put_times`] records how long appends take.
//! Java: `store/stats/BrokerStatsManager.java`.
//!
//! Layer: above `core`.

pub(crate) mod events;
mod failures;
pub(crate) mod histograms;
pub(crate) mod labels;
pub(crate) mod promotion_baseline;
mod put_times;
mod samples;
mod series;
pub(crate) mod stalls;
mod totals;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_config::BrokerConfig;
use raptormq_protocol::body::BrokerStatsData;
use raptormq_store::{Puts, Queue};

use self::events::Events;
pub(crate) use self::failures::Unconfirmed;
pub(crate) use self::put_times::PutTimes;
use self::samples::Samples;
use self::series::{Count, Selector};
pub(crate) use self::totals::{Counters, History, Totals};
use crate::base::io_thread::assert_off_io_thread;
use crate::core::Core;
use crate::metadata::offsets::Reads;

/// How often samples are taken.
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_secs(series::TICK_SECONDS);

/// Maximum number of event counters.
const EVENTS_MAX: usize = 1 << 20;

/// Events that are counted by topic and group, in addition to puts and gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Event {
    SendBack,
    Checkpoint,
    Ack,
}

/// An event with its topic and group, which are empty for the whole broker.
type EventKey = (Event, Arc<str>, Arc<str>);

/// The subject of a statistic. Queue id -1 means all queues of the topic.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Subject {
    /// Messages that were stored.
    Put { topic: Arc<str>, queue_id: i32 },
    /// Messages that were delivered to a group.
    Get { topic: Arc<str>, group: Arc<str>, queue_id: i32 },
    /// Events of a group.
    Event(EventKey),
    /// Messages of the whole broker, with or without system topics.
    Broker { is_put: bool, with_system: bool },
}

/// The queue id for all queues of a topic.
const ALL_QUEUES: i32 = -1;

/// The samples of all statistics.
pub(crate) struct Stats {
    pub(crate) counters: Counters,
    pub(crate) history: History,
    pub(crate) events: Events,
    samples: Mutex<Samples>,
    pub(crate) put_times: PutTimes,
    /// The longest read of a pull, in ms.
    get_time_max_ms: AtomicU64,
    event_counts: papaya::HashMap<EventKey, AtomicU64>,
}

impl Stats {
    pub(crate) fn new(config: &BrokerConfig) -> Stats {
        Stats {
            counters: Counters::default(),
            history: History::default(),
            events: Events::new(config),
            samples: Mutex::default(),
            put_times: PutTimes::default(),
            get_time_max_ms: AtomicU64::new(0),
            event_counts: papaya::HashMap::default(),
        }
    }

    /// Counts `count` events for the topic and group.
    pub(crate) fn note(&self, event: Event, topic: &Arc<str>, group: &Arc<str>, count: u64) {
        if count == 0 {
            return;
        }
        let pin = self.event_counts.pin();
        for key in [(event, Arc::default(), Arc::default()), (event, topic.clone(), group.clone())] {
            if pin.len() < EVENTS_MAX || pin.contains_key(&key) {
                pin.get_or_insert_with(key, AtomicU64::default).fetch_add(count, Ordering::Relaxed);
            }
        }
    }

    /// Records the duration of a read.
    pub(crate) fn note_get_time(&self, took: Duration) {
        let ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        if ms > self.get_time_max_ms.load(Ordering::Relaxed) {
            self.get_time_max_ms.fetch_max(ms, Ordering::Relaxed);
        }
    }

    /// The longest read of a pull, in ms.
    pub(crate) fn get_time_max_ms(&self) -> u64 {
        self.get_time_max_ms.load(Ordering::Relaxed)
    }

    /// Messages per second stored in the topic in the last minute.
    pub(crate) fn topic_put_tps(&self, topic: &str) -> f64 {
        self.tps(&Subject::Put { topic: topic.into(), queue_id: ALL_QUEUES })
    }

    /// Messages per second delivered from the topic to the group in the last minute.
    pub(crate) fn group_get_tps(&self, group: &str, topic: &str) -> f64 {
        self.tps(&Subject::Get { topic: topic.into(), group: group.into(), queue_id: ALL_QUEUES })
    }

    fn tps(&self, subject: &Subject) -> f64 {
        let samples = self.samples.lock();
        samples.get(subject).map_or(0.0, |series| series.view(samples.tick, |count| count.messages)[0].tps)
    }

    /// Takes the samples for this tick and records the totals.
    pub(crate) fn sample(&self, core: &Core) {
        let mut samples = self.samples.lock();
        let (system_messages_in, system_messages_out) = samples.take(core, self);
        self.put_times.tick(samples.tick);
        drop(samples);
        let totals = self.counters.totals(core.store.statistics().appended_count);
        self.history.note(core.now_ms(), Totals { system_messages_in, system_messages_out, ..totals });
    }

    /// The totals since the start. Messages delivered since the last sample count as messages of user topics.
    pub(crate) fn totals(&self, core: &Core) -> Totals {
        assert_off_io_thread();
        let Totals { system_messages_in, system_messages_out, .. } = self.history.last();
        let system_messages_in = system_messages_in + self.unsampled_system_puts(core);
        let now = self.counters.totals(core.store.statistics().appended_count);
        Totals { system_messages_in, system_messages_out, ..now }
    }

    /// How many messages the broker itself has put since the last sample.
    fn unsampled_system_puts(&self, core: &Core) -> u64 {
        let mut queues = core.store.queues_of_topics(&|topic| is_put_by_broker(core, topic));
        queues.retain(|queue| count_of_puts(&queue.puts).times > 0);
        let samples = self.samples.lock();
        let unsampled = queues.iter().map(|queue| {
            let sampled = samples.get(&put(&queue.topic, queue.queue_id)).map_or(0, |series| series.last().messages);
            count_of_puts(&queue.puts).messages.saturating_sub(sampled)
        });
        unsampled.sum()
    }

    /// The statistic with that name and key; `None` if nothing was counted for it since the start.
    pub(crate) fn view(&self, core: &Core, name: &str, key: &str) -> Option<BrokerStatsData> {
        let (subject, of) = parse_subject(core, name, key)?;
        let samples = self.samples.lock();
        let found = samples.get(&subject).map(|series| series.view(samples.tick, of));
        drop(samples);
        // A deleted topic or group may still have samples, and a new one may have none yet.
        let is_of_broker = matches!(subject, Subject::Broker { .. }) && found.is_some();
        if !is_of_broker && !has_counted(self, core, &subject) {
            return None;
        }
        let [minute, hour, day] = found.unwrap_or_default();
        Some(BrokerStatsData { stats_minute: Some(minute), stats_hour: Some(hour), stats_day: Some(day) })
    }
}

/// Maps one of RocketMQ's statistic names and its key to a subject.
fn parse_subject(core: &Core, name: &str, key: &str) -> Option<(Subject, Selector)> {
    let messages: Selector = |count| count.messages;
    let bytes: Selector = |count| count.bytes;
    let latency: Selector = |count| count.latency_ms;
    let detailed = |found: (Subject, Selector)| core.settings().broker.enable_detail_stat.then_some(found);
    match name {
        "TOPIC_PUT_NUMS" => Some((put(key, ALL_QUEUES), messages)),
        "TOPIC_PUT_SIZE" => Some((put(key, ALL_QUEUES), bytes)),
        "GROUP_GET_NUMS" => Some((get(key)?, messages)),
        "GROUP_GET_SIZE" => Some((get(key)?, bytes)),
        "QUEUE_PUT_NUMS" => detailed((put_of_queue(key)?, messages)),
        "QUEUE_PUT_SIZE" => detailed((put_of_queue(key)?, bytes)),
        "QUEUE_GET_NUMS" => detailed((get_of_queue(key)?, messages)),
        "QUEUE_GET_SIZE" => detailed((get_of_queue(key)?, bytes)),
        "TOPIC_PUT_LATENCY" => {
            let (queue_id, topic) = key.split_once('@')?;
            Some((put(topic, queue_id.parse().ok()?), latency))
        }
        "GROUP_GET_LATENCY" => {
            let (queue_id, rest) = key.split_once('@')?;
            let (topic, group) = rest.split_once('@')?;
            Some((get_subject(topic, group, queue_id.parse().ok()?), latency))
        }
        "SNDBCK_PUT_NUMS" => Some((event(Event::SendBack, key)?, messages)),
        "GROUP_CK_NUMS" => Some((event(Event::Checkpoint, key)?, messages)),
        "GROUP_ACK_NUMS" => Some((event(Event::Ack, key)?, messages)),
        _ if key != core.settings().broker.broker_cluster_name => None,
        "BROKER_CK_NUMS" => Some((event(Event::Checkpoint, "@")?, messages)),
        "BROKER_ACK_NUMS" => Some((event(Event::Ack, "@")?, messages)),
        "BROKER_PUT_NUMS" => Some((Subject::Broker { is_put: true, with_system: true }, messages)),
        "BROKER_GET_NUMS" => Some((Subject::Broker { is_put: false, with_system: true }, messages)),
        "BROKER_PUT_NUMS_WITHOUT_SYSTEM_TOPIC" => {
            Some((Subject::Broker { is_put: true, with_system: false }, messages))
        }
        "BROKER_GET_NUMS_WITHOUT_SYSTEM_TOPIC" => {
            Some((Subject::Broker { is_put: false, with_system: false }, messages))
        }
        _ => None,
    }
}

/// Whether a topic's messages come from the broker rather than from producers: system topics and dead letters.
fn is_put_by_broker(core: &Core, topic: &str) -> bool {
    topic.starts_with(crate::metadata::names::DEAD_LETTER_PREFIX) || core.topics.system.contains(topic)
}

fn put(topic: &str, queue_id: i32) -> Subject {
    Subject::Put { topic: topic.into(), queue_id }
}

fn get_subject(topic: &str, group: &str, queue_id: i32) -> Subject {
    Subject::Get { topic: topic.into(), group: group.into(), queue_id }
}

/// Parses a key of the form `topic@queueId`.
fn put_of_queue(key: &str) -> Option<Subject> {
    let (topic, queue_id) = key.split_once('@')?;
    Some(put(topic, queue_id.parse().ok()?))
}

/// Parses a key of the form `topic@group`.
fn get(key: &str) -> Option<Subject> {
    let (topic, group) = key.split_once('@')?;
    Some(get_subject(topic, group, ALL_QUEUES))
}

/// Parses a key of the form `topic@group`.
fn event(event: Event, key: &str) -> Option<Subject> {
    let (topic, group) = key.split_once('@')?;
    Some(Subject::Event((event, topic.into(), group.into())))
}

/// Parses a key of the form `topic@queueId@group`.
fn get_of_queue(key: &str) -> Option<Subject> {
    let (topic, rest) = key.split_once('@')?;
    let (queue_id, group) = rest.split_once('@')?;
    Some(get_subject(topic, group, queue_id.parse().ok()?))
}

/// Whether anything was counted for the subject since the start.
fn has_counted(stats: &Stats, core: &Core, subject: &Subject) -> bool {
    let has_puts = |queue: &Arc<Queue>| count_of_puts(&queue.puts).times > 0;
    let mut has_reads = false;
    match subject {
        Subject::Put { topic, queue_id } => {
            let mut queues = core.store.queues_of(topic).into_iter();
            queues.any(|queue| [ALL_QUEUES, queue.queue_id].contains(queue_id) && has_puts(&queue))
        }
        Subject::Get { topic, group, queue_id } => {
            core.offsets.for_each_of(group, topic, |id, progress| {
                has_reads |= [ALL_QUEUES, id].contains(queue_id) && count_of_reads(&progress.reads).times > 0;
            });
            has_reads
        }
        Subject::Event(key) => stats.event_counts.pin().contains_key(key),
        Subject::Broker { is_put: true, with_system } => {
            let counts = |topic: &str| *with_system || !is_put_by_broker(core, topic);
            core.store.queues().iter().any(|queue| counts(&queue.topic) && has_puts(queue))
        }
        Subject::Broker { is_put: false, with_system } => {
            core.offsets.for_each(|_, topic, _, progress| {
                let counts = *with_system || !core.topics.system.contains(topic);
                has_reads |= counts && count_of_reads(&progress.reads).times > 0;
            });
            has_reads
        }
    }
}

fn count_of_puts(puts: &Puts) -> Count {
    Count {
        times: puts.entries.load(Ordering::Relaxed),
        messages: puts.messages.load(Ordering::Relaxed),
        bytes: puts.bytes.load(Ordering::Relaxed),
        latency_ms: puts.latency_ms.load(Ordering::Relaxed),
    }
}

fn count_of_reads(reads: &Reads) -> Count {
    Count {
        times: reads.responses.load(Ordering::Relaxed),
        messages: reads.messages.load(Ordering::Relaxed),
        bytes: reads.bytes.load(Ordering::Relaxed),
        latency_ms: reads.latency_ms.load(Ordering::Relaxed),
    }
}
