//! Runs the planner and the writer against model brokers, with a failure at every step.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use futures_util::FutureExt as _;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use raptormq_protocol::body::TopicConfigAndQueueMapping;

use super::apply::{Brokers, apply, next_block};
use super::file;
use super::layout::{Copies, Layout, broker_of, is_same, led_segment};
use crate::failure::{Failure, Result};

const TOPIC: &str = "T";
const NAMES: [&str; 4] = ["a", "b", "c", "d"];

/// Brokers that check a mapping as RocketMQ's do. Every leader receives messages between any two requests.
#[derive(Default)]
struct Model {
    copies: RefCell<Copies>,
    ends: RefCell<BTreeMap<(String, i32), i64>>,
    /// Physical queues that were handed over by a request that failed. Sends that are in flight still reach them.
    unsettled: RefCell<BTreeSet<(String, i32)>>,
    /// The number of requests until one fails.
    budget: Cell<Option<usize>>,
    /// Whether RocketMQ's tool has started a successor before stopping the old leader.
    has_two_writers: Cell<bool>,
}

impl Model {
    fn request(&self) -> Result<()> {
        let copies = self.copies.borrow();
        for id in 0..self.layout().total {
            let writers: Vec<_> = NAMES.iter().filter_map(|broker| led_segment(&copies, broker, id)).collect();
            assert!(writers.len() <= 1 || self.has_two_writers.get(), "queue {id} has the writers {writers:?}");
            for segment in writers {
                *self.ends.borrow_mut().entry((broker_of(segment).to_owned(), segment.queue_id)).or_default() += 7001;
            }
        }
        for queue in self.unsettled.borrow().iter() {
            *self.ends.borrow_mut().entry(queue.clone()).or_default() += 7001;
        }
        let budget = self.budget.get();
        self.budget.set(budget.and_then(|left| left.checked_sub(1)));
        if budget == Some(0) { Err(Failure::argument("interrupted")) } else { Ok(()) }
    }

    fn layout(&self) -> Layout {
        Layout::merge(TOPIC, &self.copies.borrow()).unwrap()
    }

    fn write(&self, layout: Layout) -> Result<()> {
        let copies = self.copies.borrow().clone();
        apply(self, &brokers(0b1111), &copies, layout.in_next_epoch(0)).now_or_never().unwrap().map(drop)
    }

    fn remap(&self, targets: &BTreeSet<String>) -> Result<()> {
        if self.layout().is_interrupted(&self.copies.borrow()) {
            self.write(self.layout())?;
        }
        self.has_two_writers.set(false);
        self.write(self.layout().spread(targets)?)
    }

    /// The first steps of RocketMQ's tool: new leaders without offsets, then old leaders.
    fn begin_as_rocketmq(&self, targets: &BTreeSet<String>, steps: usize) {
        let (copies, layout) = (self.copies.borrow().clone(), self.layout().spread(targets).unwrap().in_next_epoch(0));
        self.has_two_writers.set(true);
        for broker in layout.succeeding(&copies).into_iter().chain(layout.resigning(&copies)).take(steps) {
            self.put(broker, &layout.copy_for(broker, &copies)).now_or_never().unwrap().unwrap();
        }
    }

    /// Asserts that all brokers agree, and that every message has its own logical offset.
    fn assert_settled(&self) {
        let (layout, copies, ends) = (self.layout(), self.copies.borrow(), self.ends.borrow());
        assert!(!layout.is_interrupted(&copies) && layout.missing().next().is_none());
        assert!(copies.iter().all(|(broker, copy)| *copy == layout.copy_for(broker, &copies)));
        let mut unmapped = ends.clone();
        for chain in layout.queues.values() {
            let mut next = 0;
            for segment in chain.segments() {
                assert!(segment.logic_offset >= next, "{chain:?} overlaps with the ends {ends:?}");
                let length = unmapped.remove(&(broker_of(segment).to_owned(), segment.queue_id));
                next = segment.logic_offset + length.unwrap_or(0);
            }
        }
        assert!(unmapped.is_empty(), "the messages in {unmapped:?} belong to no queue");
    }
}

impl Brokers for Model {
    async fn put(&self, broker: &str, copy: &TopicConfigAndQueueMapping) -> Result<()> {
        self.request()?;
        if let Some(old) = self.copies.borrow_mut().insert(broker.to_owned(), copy.clone()) {
            let (old, new) = (old.mapping_detail.unwrap(), copy.mapping_detail.as_ref().unwrap());
            assert!(new.epoch >= old.epoch);
            for (id, segments) in &old.hosted_queues {
                let (was, is) = (segments.last().unwrap(), new.hosted_queues[id].last().unwrap());
                assert!(is_same(was, is) || (new.epoch > old.epoch && is.generation > was.generation));
                if broker_of(was) == broker && !is_same(was, is) {
                    self.unsettled.borrow_mut().insert((broker.to_owned(), was.queue_id));
                }
                assert!(!is_same(was, is) || [-1, is.logic_offset].contains(&was.logic_offset));
            }
        }
        // The broker may also fail while it waits for earlier sends.
        self.request()?;
        self.unsettled.borrow_mut().retain(|(other, _)| other != broker);
        Ok(())
    }

    async fn ends(&self, broker: &str, queue_ids: &BTreeSet<i32>) -> Result<BTreeMap<i32, i64>> {
        self.request()?;
        let end = |id| self.ends.borrow().get(&(broker.to_owned(), id)).copied().unwrap_or(0);
        Ok(queue_ids.iter().map(|&id| (id, end(id))).collect())
    }
}

fn brokers(bits: u8) -> BTreeSet<String> {
    (0..NAMES.len()).filter(|bit| bits >> bit & 1 == 1).map(|bit| NAMES[bit].to_owned()).collect()
}

fn created(total: i32, bits: u8) -> Model {
    let model = Model::default();
    model.write(Layout::empty(TOPIC).grown(total, &brokers(bits)).unwrap()).unwrap();
    model
}

fn loads(layout: &Layout, targets: &BTreeSet<String>) -> Vec<usize> {
    targets.iter().map(|broker| layout.queues.values().filter(|chain| chain.leader() == broker).count()).collect()
}

fn assert_balanced(layout: &Layout, targets: &BTreeSet<String>) {
    let loads = loads(layout, targets);
    assert_eq!(loads.iter().sum::<usize>(), layout.total as usize);
    assert!(loads.iter().max().unwrap() - loads.iter().min().unwrap() <= 1, "{loads:?}");
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn a_plan_is_balanced_and_moves_the_fewest_queues(total in 1..20, from in 1..16_u8, to in 1..16_u8) {
        let (old, targets) = (created(total, from).layout(), brokers(to));
        assert_balanced(&old, &brokers(from));
        let new = old.clone().spread(&targets).unwrap();
        assert_balanced(&new, &targets);
        let (share, larger) = (total as usize / targets.len(), total as usize % targets.len());
        let loads = loads(&old, &targets);
        let kept_max = loads.iter().map(|load| share.min(*load)).sum::<usize>()
            + loads.iter().filter(|load| **load > share).count().min(larger);
        prop_assert_eq!(new.queues.iter().filter(|(id, chain)| old.queues[id] == **chain).count(), kept_max);
        let grown = old.clone().grown(total + 3, &brokers(from)).unwrap();
        assert_balanced(&grown, &brokers(from));
        prop_assert!(old.queues.iter().all(|(id, chain)| grown.queues[id] == *chain));
    }

    #[test]
    fn interrupted_remappings_are_completed(
        total in 1..7,
        from in 1..16_u8,
        (first, rocketmq_steps) in (1..16_u8, 0..5_usize),
        attempts in prop::collection::vec((1..16_u8, 0..24_usize), 0..4),
        to in 1..16_u8,
    ) {
        let model = created(total, from);
        model.begin_as_rocketmq(&brokers(first), rocketmq_steps);
        for (targets, budget) in attempts {
            model.budget.set(Some(budget));
            if let Err(failure) = model.remap(&brokers(targets)) {
                prop_assert_eq!(failure.to_string(), "interrupted");
            }
        }
        model.budget.set(None);
        model.remap(&brokers(to)).unwrap();
        model.assert_settled();
        assert_balanced(&model.layout(), &brokers(to));
    }
}

#[test]
fn a_file_completes_its_remapping_after_any_step_and_is_then_outdated() {
    for budget in 0..20 {
        let model = created(4, 0b0011);
        let planned = model.layout().spread(&brokers(0b1100)).unwrap();
        let text = file::after(&planned, &brokers(0b1111), &model.copies.borrow()).unwrap();
        let from_file = || model.layout().advanced_to(file::parse(TOPIC, &text).unwrap());
        model.budget.set(Some(budget));
        drop(model.write(planned));
        model.budget.set(None);
        model.write(from_file().unwrap()).unwrap();
        model.assert_settled();
        assert_balanced(&model.layout(), &brokers(0b1100));
        model.remap(&brokers(0b0001)).unwrap();
        assert!(from_file().unwrap_err().to_string().contains("-fr true"));
    }
}

#[test]
fn invalid_files_are_rejected() {
    for text in ["", "[]", "7", r#"{"topic":"Other"}"#, r#"{"topic":"T"}"#, r#"{"topic":"T","brokerConfigMap":{}}"#] {
        assert!(file::parse(TOPIC, text.as_bytes()).is_err(), "{text}");
    }
}

#[test]
fn segments_begin_where_they_do_in_rocketmq() {
    assert_eq!([0, 3, 4999, 5000, 10_000].map(next_block), [10_000, 10_000, 10_000, 20_000, 20_000]);
}
