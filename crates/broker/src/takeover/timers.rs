//! Timer messages that wait: the records of the timer topic that `config/timercheck` does not say are done.

use std::collections::{BTreeSet, HashMap};
use std::io;

use jiff::Timestamp;
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::record::RecordView;

use super::pops::{Pops, REVIVE_PREFIX};
use super::{MATCHED_MAX, RECENT_COUNT, Takeover, Unserved, Waiting};

/// Longest `timercheck`, which has one page.
const CHECKPOINT_BYTES_MAX: u64 = 1 << 16;
/// The checkpoint is written each second. What was due up to so long after it may have been delivered before a kill.
const CHECKPOINT_LAG_MS: i64 = 10_000;
/// A message leaves when its slot is over, which is a second long at most (`timerPrecisionMs`).
const SLOT_MS: i64 = 1_000;

/// How far RocketMQ's timer was.
#[derive(Clone, Copy)]
pub(super) struct Checkpoint {
    /// Slots of the wheel before this time are delivered: `lastReadTimeMs`.
    read_ms: i64,
    /// Records before this offset of the timer topic have entered the wheel: `lastTimerQueueOffset`.
    queue_offset: i64,
}

impl Checkpoint {
    /// `None` when no timer has run on the store.
    pub(super) fn read(takeover: &Takeover<'_>) -> io::Result<Option<Checkpoint>> {
        let bytes = takeover.config_file("timercheck", CHECKPOINT_BYTES_MAX)?;
        let [read_ms, _, queue_offset, ..] = bytes.as_chunks::<8>().0 else { return Ok(None) };
        Ok(Some(Checkpoint { read_ms: i64::from_be_bytes(*read_ms), queue_offset: i64::from_be_bytes(*queue_offset) }))
    }
}

/// Counts timer messages.
pub(super) struct Timers {
    checkpoint: Checkpoint,
    /// By slot and `topic+unique key`, which is how a recall names them.
    timers: HashMap<(i64, String), Timer>,
    unmatched: Waiting,
    /// The last slot of the unmatched.
    last_ms: i64,
    /// Queues that may have got messages since the checkpoint; no more than there are `timers`.
    targets: BTreeSet<(String, i32)>,
}

#[derive(Default)]
struct Timer {
    waiting: Waiting,
    is_recalled: bool,
}

impl Timers {
    /// Without a checkpoint the records are copies from a master, which has delivered what was due.
    pub(super) fn new(checkpoint: Option<Checkpoint>, now_ms: i64) -> Timers {
        let checkpoint = checkpoint.unwrap_or(Checkpoint { read_ms: now_ms, queue_offset: i64::MAX });
        Timers {
            checkpoint,
            timers: HashMap::new(),
            unmatched: Waiting::default(),
            last_ms: 0,
            targets: BTreeSet::new(),
        }
    }

    /// Notes a record of the timer topic. Those that are on their way to the revive topic go to `pops`.
    pub(super) fn note(&mut self, record: &RecordView<'_>, pops: &mut Pops) {
        let text = record.properties();
        let properties = Properties(&text);
        let (Some(slot_ms), Some(topic)) = (slot_of(properties), properties.get(name::REAL_TOPIC)) else { return };
        if slot_ms < self.checkpoint.read_ms && record.queue_offset < self.checkpoint.queue_offset {
            return;
        }
        if topic.starts_with(REVIVE_PREFIX) {
            return pops.note(record);
        }
        if self.timers.len() >= MATCHED_MAX {
            self.last_ms = self.last_ms.max(slot_ms);
            return self.unmatched.add(1, record.log_offset);
        }
        let timer = self.timers.entry((slot_ms, key_of(topic, properties))).or_default();
        timer.is_recalled |= properties.get(name::TIMER_DEL_UNIQKEY).is_some();
        // One that waits for days is stored again on its way.
        if timer.waiting.count == 0 || properties.get(name::TIMER_ROLL_TIMES).is_none() {
            timer.waiting.add(1, record.log_offset);
        }
        if slot_ms < self.checkpoint.read_ms.saturating_add(CHECKPOINT_LAG_MS)
            && let Some(queue_id) = properties.get(name::REAL_QID).and_then(|text| text.parse().ok())
        {
            self.targets.insert((topic.to_owned(), queue_id));
        }
    }

    /// Those that were neither recalled nor delivered.
    pub(super) fn finish(mut self, takeover: &Takeover<'_>) -> io::Result<Option<Unserved>> {
        for (topic, queue_id) in std::mem::take(&mut self.targets) {
            if let Some(queue) = takeover.store.queues_of(&topic).iter().find(|queue| queue.queue_id == queue_id) {
                takeover.store.read(queue, queue.max_offset() - RECENT_COUNT, |record| self.note_delivered(record))?;
            }
        }
        let (mut waiting, mut last_ms) = (self.unmatched, self.last_ms);
        for ((slot_ms, _), timer) in self.timers {
            if !timer.is_recalled && timer.waiting.count > 0 {
                waiting.add(timer.waiting.count, timer.waiting.log_offset);
                last_ms = last_ms.max(slot_ms);
            }
        }
        let last = Timestamp::from_millisecond(last_ms.saturating_add(SLOT_MS)).unwrap_or(Timestamp::MAX);
        Ok(waiting
            .unserved("timer message", &format!("waiting (let RocketMQ deliver them; the last is due at {last})")))
    }

    fn note_delivered(&mut self, record: &RecordView<'_>) {
        let text = record.properties();
        let key = slot_of(Properties(&text)).map(|slot_ms| (slot_ms, key_of(record.topic, Properties(&text))));
        if let Some(timer) = key.and_then(|key| self.timers.get_mut(&key)) {
            timer.waiting.count = timer.waiting.count.saturating_sub(1);
        }
    }
}

fn slot_of(properties: Properties<'_>) -> Option<i64> {
    properties.get(name::TIMER_OUT_MS)?.parse().ok()
}

/// `topic+unique key` of a message, or of the one that it recalls. Later releases recall without the topic.
fn key_of(topic: &str, properties: Properties<'_>) -> String {
    let key = properties.get(name::TIMER_DEL_UNIQKEY).or(properties.get(name::UNIQ_KEY)).unwrap_or_default();
    let key = key.strip_prefix(topic).and_then(|rest| rest.strip_prefix('+')).unwrap_or(key);
    format!("{topic}+{key}")
}
