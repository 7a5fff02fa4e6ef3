use std::collections::{BTreeMap, BTreeSet};

use raptormq_wait::usual_or_full;

use super::*;

const QUEUES: [(&str, i32); 4] = [("A", 0), ("A", 1), ("B", 0), ("B", 7)];
const MARKS_MAX: usize = 24;

/// Keeps every run, and knows which are live.
#[derive(Default)]
struct Model {
    segments: Vec<(Segment, Vec<Run>)>,
    /// The live runs as they were uploaded.
    live: BTreeMap<usize, Vec<Run>>,
    ends: [i64; QUEUES.len()],
    log_end: i64,
    next_number: u64,
}

fn index_of(run: &Run) -> usize {
    QUEUES.iter().position(|queue| *queue == (run.topic.as_str(), run.queue_id)).unwrap()
}

impl Model {
    fn step(&mut self, rng: &mut fastrand::Rng) -> Vec<Change> {
        self.next_number += 1;
        match rng.u8(..20) {
            0 => vec![self.delete(rng, self.log_end)],
            // A deletion overtakes a segment that was read before it.
            1 => {
                let add = self.add(rng);
                [vec![self.delete(rng, self.log_end)], add].concat()
            }
            // A queue is recreated and uploaded before its deletion is committed.
            2 => {
                let delete = self.delete(rng, self.log_end);
                [self.add(rng), vec![delete]].concat()
            }
            3..6 if !self.segments.is_empty() => vec![self.replace(rng)],
            6 if !self.segments.is_empty() => vec![self.rewind(rng)],
            _ => self.add(rng),
        }
    }

    fn add(&mut self, rng: &mut fastrand::Rng) -> Vec<Change> {
        let (start, mut runs) = (self.log_end, Vec::new());
        for (index, (topic, queue_id)) in QUEUES.into_iter().enumerate() {
            if rng.usize(..5) >= index {
                let gap = if self.ends[index] > 0 && rng.u8(..8) == 0 { 3 } else { 0 };
                let offsets = self.ends[index] + gap..self.ends[index] + gap + rng.i64(1..5);
                self.ends[index] = offsets.end;
                runs.push(run(topic, queue_id, offsets, start + index as i64 * 10));
                self.live.entry(index).or_default().extend(runs.last().cloned());
            }
        }
        self.log_end += 100;
        let segment = segment(self.next_number, start..self.log_end);
        self.segments.push((segment.clone(), runs.clone()));
        vec![Change::Add(segment, runs), Change::Advance(progress(self.log_end))]
    }

    fn delete(&mut self, rng: &mut fastrand::Rng, log_end: i64) -> Change {
        let (topic, queue_id) = QUEUES[rng.usize(..QUEUES.len())];
        let queue_id = rng.bool().then_some(queue_id);
        for (index, queue) in QUEUES.iter().enumerate() {
            if queue.0 == topic && queue_id.is_none_or(|queue_id| queue_id == queue.1) {
                self.live.remove(&index);
                self.ends[index] = 0;
            }
        }
        Change::Delete(Deletion { topic: topic.into(), queue_id, log_end })
    }

    fn replace(&mut self, rng: &mut fastrand::Rng) -> Change {
        let start = rng.usize(..self.segments.len());
        let old: Vec<_> = self.segments.drain(start..self.segments.len().min(start + rng.usize(1..4))).collect();
        let expired = rng.usize(..QUEUES.len() * 3);
        let is_kept = |run: &Run| {
            index_of(run) != expired && self.live.get(&index_of(run)).is_some_and(|live| live.contains(run))
        };
        let (kept, dropped): (Vec<Run>, Vec<Run>) = old.iter().flat_map(|(_, runs)| runs.clone()).partition(is_kept);
        for run in &dropped {
            self.live.entry(index_of(run)).or_default().retain(|live| live.first_log_offset > run.first_log_offset);
        }
        let new =
            (!kept.is_empty()).then(|| segment(self.next_number, old[0].0.log.start..old[old.len() - 1].0.log.end));
        self.segments.splice(start..start, new.clone().map(|new| (new, kept)));
        Change::Replace { old: old.iter().map(|(segment, _)| segment.id).collect(), new, dropped }
    }

    fn rewind(&mut self, rng: &mut fastrand::Rng) -> Change {
        let old = self.segments.split_off(self.segments.len().saturating_sub(rng.usize(1..3)));
        self.log_end = old[0].0.log.start;
        for (index, end) in self.ends.iter_mut().enumerate() {
            let live = self.live.entry(index).or_default();
            live.retain(|run| run.first_log_offset < self.log_end);
            *end = live.last().map_or(0, |run| run.offsets.end);
        }
        Change::Rewind { to: progress(self.log_end), dropped: old.into_iter().flat_map(|(_, runs)| runs).collect() }
    }

    fn compare(&self, catalog: &Catalog) {
        assert!(catalog.segments().iter().eq(self.segments.iter().map(|(segment, _)| segment)));
        let mut bytes = BTreeMap::new();
        for run in self.segments.iter().flat_map(|(_, runs)| runs) {
            *bytes.entry(&run.topic).or_default() += run.bytes;
            assert_eq!(catalog.is_live(run), self.live.get(&index_of(run)).is_some_and(|live| live.contains(run)));
        }
        assert_eq!(catalog.topic_bytes().collect::<BTreeMap<_, _>>(), bytes);
        for (index, live) in self.live.iter().filter(|(_, live)| !live.is_empty()) {
            let queue = catalog.queue(QUEUES[*index].0, QUEUES[*index].1).unwrap();
            let (first, last) = (&live[0], &live[live.len() - 1]);
            let marks: Vec<_> =
                live.iter().map(|run| Mark { offset: run.offsets.start, log_offset: run.first_log_offset }).collect();
            assert!(queue.marks.iter().all(|mark| marks.contains(mark)) && queue.marks.is_sorted_by_key(|m| m.offset));
            assert!(marks.iter().all(|mark| mark.log_offset < queue.sampled_to || queue.marks.contains(mark)));
            assert!(queue.offsets.start <= first.offsets.start && queue.last_log_offset >= last.last_log_offset);
            assert!(!queue.has_all_marks() || queue.offsets.start == first.offsets.start);
            assert!(
                queue.offsets.end == last.offsets.end || (queue.is_rewound && queue.offsets.end > last.offsets.end)
            );
        }
        let mark_count: usize = catalog.queues().map(|(.., queue)| queue.marks.len()).sum();
        assert_eq!((catalog.queues.queue_count, catalog.queues.mark_count), (catalog.queues().count(), mark_count));
        assert!(mark_count <= MARKS_MAX);
    }
}

#[test]
fn the_state_follows_a_model_and_survives_snapshots() {
    for seed in 0..usual_or_full(20, 100) {
        println!("seed {seed}");
        let mut rng = fastrand::Rng::with_seed(seed);
        let (mut model, mut catalog) = (Model::default(), Catalog::with_marks_max(MARKS_MAX));
        for _ in 0..100 {
            let (changes, mut changed) = (model.step(&mut rng), BTreeSet::new());
            let mut restored = snapshot::decode(catalog.version(), &encoded(&catalog)).unwrap();
            restored.queues.marks_max = MARKS_MAX;
            catalog
                .apply_entry(&changes, &mut |topic, queue_id| _ = changed.insert((topic.clone(), queue_id)))
                .unwrap();
            model.compare(&catalog);
            for (topic, queue_id) in QUEUES {
                let offsets = |catalog: &Catalog| catalog.queue(topic, queue_id).map(|queue| queue.offsets.clone());
                assert!(offsets(&restored) == offsets(&catalog) || changed.contains(&(topic.into(), queue_id)));
            }
            let mut entry = Encoder::default();
            entry::encode(&mut entry, &changes);
            restored.apply(&entry::decode(&entry.0).unwrap()).unwrap();
            assert_eq!(encoded(&restored), encoded(&catalog));
        }
    }
}

fn delete(log_end: i64) -> Vec<Change> {
    vec![Change::Delete(Deletion { topic: "T".into(), queue_id: None, log_end })]
}

fn catalog_of(entries: impl IntoIterator<Item = Vec<Change>>) -> Catalog {
    let mut catalog = Catalog::with_marks_max(100);
    entries.into_iter().for_each(|changes| catalog.apply(&changes).unwrap());
    catalog
}

#[test]
fn a_deleted_topic_leaves_nothing_once_it_is_reclaimed() {
    let mut catalog = catalog_of([delete(50), upload(0)]);
    assert_eq!((catalog.queues().count(), catalog.topic_bytes().count()), (0, 1));
    let old = segment(0, 0..100);
    let replace = Change::Replace { old: vec![old.id], new: None, dropped: vec![run("T", 0, 0..1, 0)] };
    catalog.apply(&[replace]).unwrap();
    assert_eq!(catalog.garbage(), [old.name()]);
    catalog.apply(&[Change::Purge(vec![old.name()])]).unwrap();
    assert_eq!(encoded(&catalog), encoded(&catalog_of([vec![Change::Advance(progress(100))]])));
}

#[test]
fn a_deletion_spares_later_records_and_those_of_a_new_master() {
    let catalog = catalog_of([delete(3), vec![Change::Add(segment(0, 0..100), vec![run("T", 0, 0..10, 0)])]]);
    let queue = catalog.queue("T", 0).unwrap();
    assert_eq!((queue.live_from, queue.offsets.clone(), queue.has_all_marks()), (3, 1..10, false));
    assert!(catalog_of([delete(500), take_over(0), upload(0)]).queue("T", 0).is_some());
}

#[test]
fn an_unreadable_segment_that_is_given_up_takes_only_its_own_messages() {
    let give_up = |n| vec![Change::Replace { old: vec![segment(n, 0..1).id], new: None, dropped: Vec::new() }];
    let mut catalog = catalog_of((0..4).map(upload));
    for (n, offsets, mark_count) in [(1, 0..4, 3), (0, 2..4, 2), (3, 2..4, 1), (2, 4..4, 0)] {
        catalog.apply(&give_up(n)).unwrap();
        let queue = catalog.queue("T", 0).unwrap();
        assert_eq!((queue.offsets.clone(), queue.marks.len()), (offsets, mark_count));
    }
}

#[test]
fn marks_are_thinned_evenly_and_only_where_there_are_many() {
    let rare = vec![Change::Add(segment(9999, -100..0), vec![run("U", 0, 0..1, -100)])];
    let catalog = catalog_of([rare].into_iter().chain((0..5000).map(upload)));
    let marks = &catalog.queue("T", 0).unwrap().marks;
    assert!(marks.len() <= 100 && marks[0].offset == 0 && marks[marks.len() - 1].offset == 4999);
    assert!(marks.windows(2).all(|pair| pair[1].offset - pair[0].offset <= 5000 / 30), "{marks:?}");
    assert!(catalog.queue("U", 0).unwrap().has_all_marks() && !catalog.queue("T", 0).unwrap().has_all_marks());
}

#[test]
fn an_entry_that_does_not_fit_changes_nothing() {
    let mut catalog = catalog_of((0..3).map(upload));
    let before = encoded(&catalog);
    let replace = |old: &[u64], new| {
        vec![Change::Replace { old: old.iter().map(|n| segment(*n, 0..1).id).collect(), new, dropped: Vec::new() }]
    };
    let invalid = [
        upload(2),
        [upload(3), upload(3)].concat(),
        vec![Change::Add(segment(3, 300..400), vec![run("T", 0, 3..5, 399)])],
        replace(&[], None),
        replace(&[0, 2], None),
        replace(&[1], Some(segment(9, 100..201))),
        [replace(&[1], None), replace(&[1], None)].concat(),
        vec![Change::Rewind { to: progress(150), dropped: Vec::new() }],
    ];
    for changes in invalid {
        assert!(catalog.apply(&[delete(1000), changes].concat()).is_err());
        assert_eq!(encoded(&catalog), before);
    }
}
