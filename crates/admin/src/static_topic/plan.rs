//! Changes to a layout. Each is a pure function of the old layout and the operator's request.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use raptormq_protocol::collections::{CollectTree, DynSort};
use raptormq_protocol::route::LogicQueueMappingItem as Segment;

use super::layout::{Chain, Copies, Layout, QUEUES_MAX, UNDECIDED, is_same};
use crate::failure::{Failure, Result};

/// The minimum increase of the epoch, as in RocketMQ.
const EPOCH_STEP_MS: i64 = 1000;

impl Layout {
    /// The same layout in a new epoch. The epoch is a timestamp, but rises even if the clock is behind.
    pub(crate) fn in_next_epoch(mut self, now_ms: i64) -> Layout {
        self.epoch = now_ms.max(self.epoch.saturating_add(EPOCH_STEP_MS));
        self
    }

    /// Adds queues until there are `total`. Each goes to the broker that leads the fewest.
    pub(crate) fn grown(mut self, total: i32, brokers: &BTreeSet<String>) -> Result<Layout> {
        if total < self.total {
            return Err(Failure::argument(format!(
                "-qn {total}: topic {} has {} queues, and a static topic cannot shrink",
                self.topic(),
                self.total
            )));
        }
        self.total = total;
        let mut loads: BTreeSet<(usize, &str)> =
            self.led_by(brokers).into_iter().map(|(broker, ids)| (ids.len(), broker)).collect_tree();
        for id in self.missing().collect::<Vec<_>>() {
            let (load, broker) = loads.pop_first().ok_or_else(no_brokers)?;
            let last = self.new_segment(broker)?;
            self.put(id, Chain { sealed: Vec::new(), last });
            loads.insert((load + 1, broker));
        }
        Ok(self)
    }

    /// Spreads the queues evenly over `brokers`, and moves as few as possible. All offsets must be decided.
    pub(crate) fn spread(mut self, brokers: &BTreeSet<String>) -> Result<Layout> {
        let share = self.queues.len().checked_div(brokers.len()).ok_or_else(no_brokers)?;
        let remainder = self.queues.len() % brokers.len();
        let mut led: Vec<(&str, Vec<i32>)> = self.led_by(brokers).into_iter().collect();
        // The larger shares go to the brokers that already lead the most.
        led.dyn_sort_by_key(|(_, ids)| Reverse(ids.len()));
        let mut moving: BTreeSet<i32> = self.queues.keys().copied().collect_tree();
        let mut vacancies = Vec::new();
        for (rank, (broker, ids)) in led.iter().enumerate() {
            let share = share + usize::from(rank < remainder);
            for id in ids.iter().take(share) {
                moving.remove(id);
            }
            vacancies.extend(std::iter::repeat_n(*broker, share.saturating_sub(ids.len())));
        }
        for (id, broker) in moving.into_iter().zip(vacancies) {
            let Chain { mut sealed, last } = self.queues[&id].clone();
            let next =
                Segment { generation: last.generation + 1, logic_offset: UNDECIDED, ..self.new_segment(broker)? };
            sealed.push(last);
            self.put(id, Chain { sealed, last: next });
        }
        Ok(self)
    }

    /// Takes the new queues and the moves of a mapping file. Each of its chains must equal the current one or extend it
    /// by one segment.
    pub(crate) fn advanced_to(mut self, file: Layout) -> Result<Layout> {
        let mismatch = |what: String| {
            Failure::argument(format!(
                "-mf: {what}; use a file of the current mapping, or -fr true to replace it, which can lose messages"
            ))
        };
        if self.total == 0 {
            return Ok(file);
        }
        if file.total < self.total || file.scope != self.scope {
            return Err(mismatch("the file has fewer queues than the topic, or another scope".to_owned()));
        }
        self.total = file.total;
        let used = self.physical.clone();
        for (id, chain) in file.queues {
            let current = self.queues.get(&id);
            if current.is_some_and(|current| is_same(&current.last, &chain.last)) {
                continue;
            }
            if used.get(chain.leader()).is_some_and(|&count| chain.last.queue_id < count) {
                return Err(mismatch(format!("queue {id} would get a physical queue that has been used before")));
            }
            let chain = match (current, chain.sealed.last()) {
                (None, _) => chain,
                (Some(current), Some(previous)) if current.is_decided() && is_same(previous, &current.last) => Chain {
                    sealed: current.segments().cloned().collect(),
                    // Only the old leader's final offset can tell where the new segment may begin.
                    last: Segment { logic_offset: UNDECIDED, ..chain.last },
                },
                _ => return Err(mismatch(format!("the file does not continue the history of queue {id}"))),
            };
            self.put(id, chain);
        }
        self.check_physical_queues()?;
        Ok(self)
    }

    /// Prepares this layout to replace whatever the brokers have: it continues their epochs and their physical queues.
    pub(crate) fn replacing(mut self, copies: &Copies) -> Layout {
        for (broker, copy) in copies {
            self.reserve(broker, copy.topic.read_queue_nums.max(copy.topic.write_queue_nums));
            let epoch = copy.mapping_detail.as_ref().map_or(0, |mapping| mapping.epoch);
            self.epoch = self.epoch.max(epoch);
        }
        self
    }

    /// The queues that each of `brokers` leads.
    fn led_by<'b>(&self, brokers: &'b BTreeSet<String>) -> BTreeMap<&'b str, Vec<i32>> {
        let mut led: BTreeMap<&str, Vec<i32>> =
            brokers.iter().map(|broker| (broker.as_str(), Vec::new())).collect_tree();
        for (&id, chain) in &self.queues {
            led.get_mut(chain.leader()).into_iter().for_each(|ids| ids.push(id));
        }
        led
    }

    /// A first segment in a broker's next unused physical queue.
    fn new_segment(&self, broker: &str) -> Result<Segment> {
        let queue_id = self.physical.get(broker).copied().unwrap_or(0);
        if queue_id >= QUEUES_MAX {
            let text = format!("broker {broker} has used all {QUEUES_MAX} physical queues of topic {}", self.topic());
            return Err(Failure::argument(text));
        }
        Ok(Segment { bname: Some(broker.to_owned()), queue_id, ..Segment::default() })
    }
}

fn no_brokers() -> Failure {
    Failure::argument("no broker was given; name brokers with -b or clusters with -c")
}
