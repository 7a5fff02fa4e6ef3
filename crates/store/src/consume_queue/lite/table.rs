//! All lite topics, by name.

use std::borrow::Borrow;
use std::collections::{BTreeMap, HashSet};
use std::hash::{BuildHasher, Hash, Hasher};
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use foldhash::quality::{FixedState, RandomState};
use parking_lot::{Mutex, RwLock};

use crate::base::entry::QueueType;
use crate::consume_queue::Queue;
use crate::consume_queue::table::new_queue;

/// Number of separately locked sets. Growing or listing one of them takes a fraction of a millisecond.
pub(crate) const PARTS: usize = 256;

/// All lite topics. Each costs its queue, its name and about two words.
#[derive(Default)]
pub(crate) struct LiteTable {
    /// Allocated with the first lite topic.
    parts: OnceLock<Box<[Part]>>,
    /// Selects a name's part. It is fixed, so that a restart fills one part at a time, within the CPU's cache.
    hasher: FixedState,
    count: AtomicUsize,
    /// The number of lite topics of each parent. Locked after a part.
    parents: Mutex<BTreeMap<String, usize>>,
    /// Lite topics that may still be empty.
    created: Mutex<Vec<Arc<Queue>>>,
}

type Part = RwLock<HashSet<ByName, RandomState>>;

struct ByName(Arc<Queue>);

impl LiteTable {
    fn part_of(&self, name: &str) -> &Part {
        let parts = self.parts.get_or_init(|| (0..PARTS).map(|_| Part::default()).collect());
        &parts[self.hasher.hash_one(name) as usize % PARTS]
    }

    pub(crate) fn get(&self, name: &str) -> Option<Arc<Queue>> {
        self.parts.get()?;
        self.part_of(name).read().get(name).map(|found| found.0.clone())
    }

    /// Gets or creates a lite topic with a [valid](super::names::is_lite) name. If it never gets a message,
    /// [`LiteTable::sweep`] removes it.
    pub(crate) fn get_or_create(&self, name: &str) -> Arc<Queue> {
        let queue = self.get_or_insert(name);
        if queue.max_offset() == 0 && !queue.is_filled.swap(true, Ordering::Relaxed) {
            self.created.lock().push(queue.clone());
        }
        queue
    }

    /// Like `get_or_create`, for a caller that fills the lite topic.
    pub(crate) fn get_or_insert(&self, name: &str) -> Arc<Queue> {
        let mut part = self.part_of(name).write();
        if let Some(found) = part.get(name) {
            return found.0.clone();
        }
        // Serial numbers identify a queue's own files, and a lite topic has none.
        let queue = new_queue(&name.into(), QueueType::Simple, 0, u64::MAX);
        let queue = Arc::new(Queue { is_lite: true, origin: AtomicI64::new(-1), ..queue });
        part.insert(ByName(queue.clone()));
        self.count.fetch_add(1, Ordering::Relaxed);
        let mut parents = self.parents.lock();
        match parents.get_mut(parent_of(&queue)) {
            Some(count) => *count += 1,
            None => drop(parents.insert(parent_of(&queue).to_owned(), 1)),
        }
        queue
    }

    /// Removes a lite topic and marks it as deleted, unless another one has replaced it. Returns whether it did.
    pub(crate) fn remove(&self, queue: &Arc<Queue>) -> bool {
        self.remove_if(queue, || true)
    }

    fn remove_if(&self, queue: &Arc<Queue>, is_due: impl FnOnce() -> bool) -> bool {
        let mut part = self.part_of(&queue.topic).write();
        if !part.get(&*queue.topic).is_some_and(|found| Arc::ptr_eq(&found.0, queue)) || !is_due() {
            return false;
        }
        part.remove(&*queue.topic);
        if part.len() < part.capacity() / 8 {
            part.shrink_to_fit();
        }
        queue.mark_deleted();
        self.count.fetch_sub(1, Ordering::Relaxed);
        let mut parents = self.parents.lock();
        match parents.get_mut(parent_of(queue)) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(parents.remove(parent_of(queue))),
        }
        true
    }

    /// Removes the lite topics that never got a message and that nobody uses, such as those of rejected sends.
    pub(crate) fn sweep(&self) {
        let mut created = std::mem::take(&mut *self.created.lock());
        // The two references are the table's and this list's. While the part is locked, nobody can take another one.
        let is_unused = |queue: &Arc<Queue>| Arc::strong_count(queue) == 2 && queue.head().max_offset == 0;
        created.retain(|queue| {
            queue.max_offset() == 0 && !queue.is_deleted() && !self.remove_if(queue, || is_unused(queue))
        });
        self.created.lock().append(&mut created);
    }

    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    pub(crate) fn count_of(&self, parent: &str) -> usize {
        self.parents.lock().get(parent).copied().unwrap_or(0)
    }

    /// The parents by name, each with its number of lite topics.
    pub(crate) fn parents(&self) -> Vec<(String, usize)> {
        self.parents.lock().iter().map(|(parent, count)| (parent.clone(), *count)).collect()
    }

    /// The lite topics of one of the [`PARTS`].
    pub(crate) fn part(&self, number: usize) -> Option<Vec<Arc<Queue>>> {
        Some(self.parts.get()?.get(number)?.read().iter().map(|found| found.0.clone()).collect())
    }

    /// Every lite topic, in no particular order. No lock is held between two items.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Arc<Queue>> {
        (0..PARTS).map_while(|number| self.part(number)).flatten()
    }

    /// The lite topics of a parent, in no particular order.
    pub(crate) fn of_parent(&self, parent: &str) -> Vec<Arc<Queue>> {
        if self.count_of(parent) == 0 {
            return Vec::new();
        }
        self.iter().filter(|queue| super::names::begins_with_own(&queue.topic, parent)).collect()
    }
}

fn parent_of(queue: &Queue) -> &str {
    queue.lite_topic().map_or("", |(parent, _)| parent)
}

impl Borrow<str> for ByName {
    fn borrow(&self) -> &str {
        &self.0.topic
    }
}

impl Hash for ByName {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.topic.as_str().hash(state);
    }
}

impl PartialEq for ByName {
    fn eq(&self, other: &ByName) -> bool {
        self.0.topic == other.0.topic
    }
}

impl Eq for ByName {}
