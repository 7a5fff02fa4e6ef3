//! The values of all metrics at one moment.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::ops::Range;

use foldhash::HashMap;
use foldhash::fast::FixedState;
use hashbrown::HashTable;
use raptormq_protocol::collections::{CollectTree, DynSort};

use crate::Buckets;
use crate::labels::{Key, LabelSets, SetId};
use crate::metric::{Kind, Metric};

/// OpenTelemetry's label for the series that aggregates all series beyond the limit.
const OVERFLOW: (&str, &str) = ("otel_metric_overflow", "true");

/// Values by metric and labels. A metric has a limited number of series; the rest are aggregated into one.
#[derive(Clone, Debug)]
pub struct Snapshot {
    families: HashMap<&'static str, Family>,
    pub(crate) sets: LabelSets,
    series_max: usize,
    /// Reused for the key of each added value.
    buffer: Vec<u8>,
}

/// The series of a metric in the order in which they were added, stored by column. A series is an index into those.
#[derive(Clone, Debug)]
pub(crate) struct Family {
    pub(crate) metric: Metric,
    pub(crate) sets: Vec<SetId>,
    /// For a histogram, the sum of its observations.
    pub(crate) numbers: Vec<f64>,
    /// For a histogram, the non-cumulative count of each bucket of each series.
    buckets: Vec<u64>,
    /// The start time of each series that appeared or was reset after the first export. Empty until it is set.
    start_ns: Vec<Option<u64>>,
    /// The series after the sorted start of `sets`, by the hash of their set. Sources mostly add all metrics of a new
    /// set together, which leaves this empty.
    index: HashTable<u32>,
}

impl Snapshot {
    pub(crate) fn new(labels: BTreeMap<String, String>, series_max: usize) -> Snapshot {
        Snapshot { families: HashMap::default(), sets: LabelSets::new(labels), series_max, buffer: Vec::new() }
    }

    /// Sets the shared labels of the series that are added from now on.
    pub fn set_node(&mut self, labels: &[(&str, &str)]) {
        self.sets.set_node(labels);
    }

    /// Adds to the series of a counter or gauge, or records one observation in a histogram.
    pub fn add(&mut self, metric: Metric, labels: &[(&'static str, &str)], number: f64) {
        self.add_many(metric, labels, 1, number);
    }

    /// Records `count` observations with this sum in a histogram. All are counted in the bucket of their mean.
    pub fn add_many(&mut self, metric: Metric, labels: &[(&'static str, &str)], count: u64, sum: f64) {
        let key = self.sets.key_of(labels, &mut self.buffer);
        let family = self.families.entry(metric.name).or_insert_with(|| Family::new(metric));
        let series = family.add(&mut self.sets, key, self.series_max, sum);
        if let Kind::Histogram(bounds) = family.metric.kind {
            family.buckets_mut(series)[bounds.partition_point(|bound| *bound < sum / count as f64)] += count;
        }
    }

    /// Adds observations that were already sorted into the buckets of this histogram.
    pub fn add_buckets<const N: usize>(&mut self, metric: Metric, labels: &[(&'static str, &str)], added: &Buckets<N>) {
        let key = self.sets.key_of(labels, &mut self.buffer);
        let family = self.families.entry(metric.name).or_insert_with(|| Family::new(metric));
        let series = family.add(&mut self.sets, key, self.series_max, added.sum);
        let counts = family.buckets_mut(series);
        debug_assert_eq!(counts.len(), N + 1, "the buckets have the bounds of the metric");
        counts.iter_mut().zip(added.counts.iter().chain([&added.above])).for_each(|(count, more)| *count += more);
    }

    /// Adds all series of another snapshot, under the current node.
    pub(crate) fn merge(&mut self, other: &Snapshot) {
        for from in other.families.values() {
            let family = self.families.entry(from.metric.name).or_insert_with(|| Family::new(from.metric));
            for (added, set) in from.sets.iter().enumerate() {
                let key = other.sets.key(*set);
                let shape = self.sets.shape_of(other.sets.shapes[key.shape].names.iter().copied());
                let series = family.add(&mut self.sets, Key { shape, ..key }, self.series_max, from.numbers[added]);
                family.buckets_mut(series).iter_mut().zip(from.buckets(added)).for_each(|(count, more)| *count += more);
            }
        }
    }

    /// Converts counters and histograms to deltas. A series that was reset keeps its full value.
    pub(crate) fn subtract(&mut self, earlier: &Snapshot) {
        for family in self.families.values_mut().filter(|family| family.metric.is_cumulative()) {
            for series in 0..family.sets.len() {
                let Some((before, at)) = earlier.predecessor(&self.sets, family, series) else { continue };
                family.numbers[series] -= before.numbers[at];
                let buckets = family.buckets_mut(series).iter_mut().zip(before.buckets(at));
                buckets.for_each(|(now, then)| *now = now.saturating_sub(*then));
            }
        }
    }

    /// Sets the start times of counters and histograms. A series that is new or was reset, for example because its
    /// topic was deleted, starts at `earlier_ns`, the time of the earlier snapshot.
    pub(crate) fn set_start_times(&mut self, earlier: &Snapshot, earlier_ns: u64) {
        for family in self.families.values_mut().filter(|family| family.metric.is_cumulative()) {
            let before = (0..family.sets.len()).map(|series| earlier.predecessor(&self.sets, family, series));
            let starts = before.map(|before| before.map_or(Some(earlier_ns), |(before, at)| before.start_ns(at)));
            family.start_ns = starts.collect();
        }
    }

    /// Finds a counter or histogram series of a later snapshot in this one, unless it has been reset in between.
    fn predecessor(&self, sets: &LabelSets, later: &Family, series: usize) -> Option<(&Family, usize)> {
        let family = self.families.get(later.metric.name)?;
        let at = family.find(self.sets.find_same(sets, later.sets[series])?)?;
        let continues = family.numbers[at] <= later.numbers[series] && family.count(at) <= later.count(series);
        continues.then_some((family, at))
    }

    /// The families, sorted by name.
    pub(crate) fn families(&self) -> Vec<&Family> {
        let mut families: Vec<_> = self.families.values().collect();
        families.dyn_sort_by_key(|family| family.metric.name);
        families
    }

    /// The label sets, and the families sorted by name.
    pub(crate) fn into_parts(self) -> (LabelSets, Vec<Family>) {
        let families: BTreeMap<_, _> = self.families.into_iter().collect_tree();
        (self.sets, families.into_values().collect())
    }
}

impl Family {
    fn new(metric: Metric) -> Family {
        let (sets, numbers, buckets, start_ns, index) = Default::default();
        Family { metric, sets, numbers, buckets, start_ns, index }
    }

    /// Adds to the series with these labels, or beyond the limit to the overflow series, and returns it.
    fn add(&mut self, sets: &mut LabelSets, key: Key<'_>, series_max: usize, number: f64) -> usize {
        let set = sets.find(key);
        let series = match set.and_then(|set| self.find(set)) {
            Some(series) => series,
            None if (self.sets.len() + 1) * self.metric.line_count() > series_max => {
                let mut buffer = Vec::new();
                let key = sets.key_of(&[OVERFLOW], &mut buffer);
                return self.add(sets, key, usize::MAX, number);
            }
            None => self.push(set.unwrap_or_else(|| sets.insert(key))),
        };
        let value = &mut self.numbers[series];
        *value = if let Kind::Age = self.metric.kind { value.max(number) } else { *value + number };
        series
    }

    fn find(&self, set: SetId) -> Option<usize> {
        let sorted = &self.sets[..self.sets.len() - self.index.len()];
        let found = if sorted.last() < Some(&set) { None } else { sorted.binary_search(&set).ok() };
        found.or_else(|| Some(*self.index.find(hash(set), |series| self.sets[*series as usize] == set)? as usize))
    }

    fn push(&mut self, set: SetId) -> usize {
        let series = self.sets.len();
        if !self.index.is_empty() || self.sets.last() > Some(&set) {
            self.index.insert_unique(hash(set), series as u32, |series| hash(self.sets[*series as usize]));
        }
        self.sets.push(set);
        self.numbers.push(0.0);
        self.buckets.resize(self.bucket_range(series).end, 0);
        series
    }

    fn bucket_range(&self, series: usize) -> Range<usize> {
        let count = if let Kind::Histogram(bounds) = self.metric.kind { bounds.len() + 1 } else { 0 };
        series * count..(series + 1) * count
    }

    pub(crate) fn buckets(&self, series: usize) -> &[u64] {
        &self.buckets[self.bucket_range(series)]
    }

    fn buckets_mut(&mut self, series: usize) -> &mut [u64] {
        let range = self.bucket_range(series);
        &mut self.buckets[range]
    }

    /// The number of a histogram's observations.
    pub(crate) fn count(&self, series: usize) -> u64 {
        self.buckets(series).iter().sum()
    }

    pub(crate) fn start_ns(&self, series: usize) -> Option<u64> {
        self.start_ns.get(series).copied().flatten()
    }
}

fn hash(set: SetId) -> u64 {
    FixedState::default().hash_one(set)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delta_is_the_increase_of_counters() {
        let snapshot = |numbers: [f64; 3]| {
            let mut snapshot = Snapshot::new(BTreeMap::new(), 10);
            let metrics = [Metric::counter("a_grown", ""), Metric::counter("b_reset", ""), Metric::gauge("c", "")];
            metrics.into_iter().zip(numbers).for_each(|(metric, number)| snapshot.add(metric, &[], number));
            snapshot
        };
        let mut now = snapshot([7.0, 2.0, 7.0]);
        now.subtract(&snapshot([4.0; 3]));
        assert_eq!(Vec::from_iter(now.families().iter().map(|family| family.numbers[0])), [3.0, 2.0, 7.0]);
    }

    #[test]
    fn a_series_is_found_whichever_metric_had_its_labels_first() {
        let mut snapshot = Snapshot::new(BTreeMap::new(), 10);
        for (name, values) in [("a", "01234"), ("b", "1304213042")] {
            for value in values.chars() {
                snapshot.add(Metric::gauge(name, ""), &[("n", &value.to_string())], 1.0);
            }
        }
        assert_eq!(snapshot.families()[1].numbers, [2.0; 5]);
    }

    #[test]
    fn series_are_matched_by_their_labels_in_any_order() {
        let snapshot = |values: &[(&'static str, &str, f64)]| {
            let (mut snapshot, metric) = (Snapshot::new(BTreeMap::new(), 10), Metric::counter("a", ""));
            values.iter().for_each(|(name, value, number)| snapshot.add(metric, &[(name, value)], *number));
            snapshot
        };
        let mut now = snapshot(&[("group", "x", 10.0), ("topic", "y", 20.0)]);
        now.merge(&snapshot(&[("topic", "x", 30.0), ("group", "x", 5.0)]));
        now.subtract(&snapshot(&[("topic", "x", 1.0), ("group", "y", 2.0), ("group", "x", 3.0)]));
        assert_eq!(now.families()[0].numbers, [12.0, 20.0, 29.0]);
    }
}
