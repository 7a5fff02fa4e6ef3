//! A map by queue id that stores consecutive queues with equal values as one entry. A group usually has the same
//! history in all queues of a topic.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Serialized as a plain map.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct QueueMap<T> {
    /// Sorted and disjoint. Adjacent runs have different values.
    runs: Vec<Run<T>>,
}

#[derive(Clone, Debug, PartialEq)]
struct Run<T> {
    first: i32,
    last: i32,
    value: T,
}

impl<T: Clone + PartialEq> QueueMap<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    pub(super) fn get(&self, queue_id: i32) -> Option<&T> {
        self.runs.get(self.position(queue_id)).filter(|run| run.first <= queue_id).map(|run| &run.value)
    }

    pub(super) fn insert(&mut self, queue_id: i32, value: T) {
        let mut at = self.position(queue_id);
        if self.runs.get(at).is_some_and(|run| run.first <= queue_id) {
            let old = self.runs.remove(at);
            if queue_id < old.last {
                self.runs.insert(at, Run { first: queue_id + 1, ..old.clone() });
            }
            if old.first < queue_id {
                self.runs.insert(at, Run { last: queue_id - 1, ..old });
                at += 1;
            }
        }
        self.runs.insert(at, Run { first: queue_id, last: queue_id, value });
        self.join_with_previous(at + 1);
        self.join_with_previous(at);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (i32, &T)> {
        self.runs.iter().flat_map(|run| (run.first..=run.last).map(|queue_id| (queue_id, &run.value)))
    }

    /// The index of the first run that does not end before the queue.
    fn position(&self, queue_id: i32) -> usize {
        self.runs.partition_point(|run| run.last < queue_id)
    }

    fn join_with_previous(&mut self, at: usize) {
        if let Some([previous, run]) = at.checked_sub(1).and_then(|before| self.runs.get_mut(before..=at))
            && previous.last + 1 == run.first
            && previous.value == run.value
        {
            previous.last = run.last;
            self.runs.remove(at);
        }
    }
}

impl<T: Clone + PartialEq> FromIterator<(i32, T)> for QueueMap<T> {
    fn from_iter<I: IntoIterator<Item = (i32, T)>>(entries: I) -> QueueMap<T> {
        let mut map = QueueMap { runs: Vec::new() };
        entries.into_iter().for_each(|(queue_id, value)| map.insert(queue_id, value));
        map.runs.shrink_to_fit();
        map
    }
}

impl<T: Clone + PartialEq + Serialize> Serialize for QueueMap<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

impl<'de, T: Clone + PartialEq + Deserialize<'de>> Deserialize<'de> for QueueMap<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<QueueMap<T>, D::Error> {
        Ok(BTreeMap::<i32, T>::deserialize(deserializer)?.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_behaves_and_is_serialized_like_a_plain_map() {
        let (mut map, mut plain) = (QueueMap::default(), BTreeMap::new());
        let queue_ids = [i32::MIN, 0, 1, 2, 3, 4, 5, 7, i32::MAX];
        for step in 0..500_u32 {
            let number = (step.wrapping_mul(0x9E37_79B9) >> 8) as usize;
            let (queue_id, value) = (queue_ids[number % queue_ids.len()], number / 16 % 2);
            map.insert(queue_id, value);
            plain.insert(queue_id, value);
            assert!((-1..9).all(|queue_id| map.get(queue_id) == plain.get(&queue_id)), "{map:?}");
            let text = serde_json::to_string(&plain).unwrap();
            assert_eq!(serde_json::to_string(&map).unwrap(), text);
            assert_eq!(serde_json::from_str::<QueueMap<usize>>(&text).unwrap(), map);
        }
    }

    #[test]
    fn queues_with_one_value_take_one_entry() {
        let map: QueueMap<i64> = (0..64).map(|number| (number * 5 % 64, 0)).collect();
        assert_eq!(map.runs, [Run { first: 0, last: 63, value: 0 }]);
    }
}
