//! One entry of the table of topics.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use raptormq_protocol::attributes::has_ordered_keys;
use raptormq_protocol::body::{PERM_READ, PERM_WRITE, TopicConfig};
use raptormq_store::{Queue, QueueType, Store};
use smallvec::SmallVec;

use super::{QUEUES_MAX, TopicKind};
use crate::metadata::names;
use crate::metadata::policy::TopicPolicy;
use crate::metadata::queue_mappings::Mapping;

/// For how long a topic stores a repeated send only once.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DedupWindow {
    pub(crate) seconds: u32,
    /// Changes when the topic is recreated or purged, or its window is turned off and on, but not with other updates.
    pub(crate) generation: u64,
}

/// An immutable snapshot of a topic.
#[derive(Debug)]
pub(crate) struct Topic {
    pub(crate) config: TopicConfig,
    /// Whether clients may send to this name, and the topic is not paused. Precomputed, because every message needs it.
    pub(crate) accepts_sends: bool,
    /// A time since which the topic has been [paused](Topic::is_paused): the first that this process has noted.
    pub(super) paused_since_ms: OnceLock<i64>,
    pub(crate) policy: TopicPolicy,
    pub(crate) dedup: Option<DedupWindow>,
    /// Whether the policy affects sends, or they may go to a dead-letter topic. An ordinary send needs only this test.
    pub(crate) has_special_sends: bool,
    /// The entry was made during a [purge](Topics::purge), so a send may have to wait.
    pub(crate) is_from_purge: bool,
    /// `None` unless the topic is static.
    pub(crate) mapping: Option<Arc<Mapping>>,
    /// The table's [`Revision::change_count`] since which the topic has this form. A quorum that has the topics of that
    /// revision can serve the topic's messages.
    pub(crate) change_count: u64,
    /// Whether this is still the table's entry for the name.
    pub(super) is_current: AtomicBool,
    /// The store's queues by queue id, opened on demand. For most topics they are stored inline, which avoids a cache
    /// miss.
    pub(super) queues: SmallVec<OnceLock<Arc<Queue>>, 4>,
    /// The readable queues, once a pop has asked for all of them.
    pub(super) readable: OnceLock<Arc<[Arc<Queue>]>>,
}

impl Topic {
    pub(super) fn new(config: TopicConfig, mapping: Option<Arc<Mapping>>) -> Topic {
        let count = config.read_queue_nums.max(config.write_queue_nums).clamp(0, QUEUES_MAX);
        // No request can create the metadata topic, but `topics.json` or a master may list it. It gets no queues, so
        // that it cannot be read.
        let count = if config.topic_name == names::METADATA_TOPIC { 0 } else { count };
        let queues = (0..count).map(|_| OnceLock::new()).collect();
        let accepts_sends = names::check_topic_to_send(&config.topic_name).is_ok()
            && config.topic_name != names::TIMER_TOPIC
            && !is_paused(&config);
        let policy = TopicPolicy::new(&config, mapping.is_some());
        let is_current = AtomicBool::new(false);
        // A consumer's retry has the id of the original message.
        let seconds = policy.dedup_seconds.filter(|_| !policy.is_of_group);
        let dedup = seconds.map(|seconds| DedupWindow { seconds, generation: 0 });
        let has_special_sends = policy.kind != TopicKind::Ordinary
            || policy.is_compacted
            || policy.is_static
            || policy.is_of_group
            || dedup.is_some();
        let readable = OnceLock::new();
        Topic {
            config,
            accepts_sends,
            paused_since_ms: OnceLock::new(),
            policy,
            dedup,
            has_special_sends,
            is_from_purge: false,
            mapping,
            change_count: 0,
            is_current,
            queues,
            readable,
        }
    }

    /// The number of queues that exist for reading or writing.
    pub(crate) fn queue_count(&self) -> i32 {
        // At most QUEUES_MAX, see `new`.
        self.queues.len() as i32
    }

    /// The number of readable queues.
    pub(crate) fn readable_count(&self) -> usize {
        self.config.read_queue_nums.clamp(0, QUEUES_MAX) as usize
    }

    /// Whether the topic has a queue of that id.
    pub(crate) fn has_queue(&self, queue_id: i32) -> bool {
        (0..self.queue_count()).contains(&queue_id)
    }

    /// The store's queue, created if necessary. `None` if the topic has no queue with that id, or the store rejects its
    /// name.
    #[inline]
    pub(crate) fn queue(&self, store: &Store, queue_id: i32) -> Option<&Arc<Queue>> {
        let slot = self.queues.get(names::queue_index(queue_id)?)?;
        slot.get().or_else(|| self.open_queue(store, queue_id).map(|queue| slot.get_or_init(|| queue)))
    }

    /// The [`queue`](Topic::queue) of each readable id. All pops of the topic share this list.
    pub(crate) fn readable_queues(&self, store: &Store) -> Arc<[Arc<Queue>]> {
        if let Some(queues) = self.readable.get() {
            return Arc::clone(queues);
        }
        let ids = 0..self.config.read_queue_nums.min(self.queue_count());
        let queues: Arc<[_]> = ids.clone().filter_map(|id| self.queue(store, id).cloned()).collect();
        if queues.len() == ids.len() { Arc::clone(self.readable.get_or_init(|| queues)) } else { queues }
    }

    #[cold]
    fn open_queue(&self, store: &Store, queue_id: i32) -> Option<Arc<Queue>> {
        let name = &self.config.topic_name;
        let is_current = self.is_current.load(Ordering::Acquire);
        store.set_queue_type(name, self.queue_type());
        // A topic whose creation was truncated from the log may have left empty queues.
        if is_current && let Err(error) = store.retype_unused_queues(name, self.queue_type()) {
            tracing::error!(topic = name, %error, "cannot replace the empty queues that have the wrong queue.type");
            return None;
        }

        // The store must know this before the first message, but the topics are passed on to it in the background.
        if self.policy.is_compacted && is_current {
            store.set_compacted(name, true);
        }
        store.queue_or_create(name, queue_id).ok()
    }

    pub(crate) fn queue_type(&self) -> QueueType {
        if self.is_batch() { QueueType::Batch } else { QueueType::Simple }
    }

    /// Whether its queues are batch queues.
    pub(crate) fn is_batch(&self) -> bool {
        self.policy.is_batch
    }

    pub(crate) fn is_writeable(&self) -> bool {
        self.config.perm & PERM_WRITE != 0
    }

    pub(crate) fn is_readable(&self) -> bool {
        self.config.perm & PERM_READ != 0
    }

    /// Whether this is a FIFO topic or a lite parent without the write permission. Unlike other topics, it also rejects the
    /// producers whose routes are outdated, so that its queues can change while no key has a backlog.
    pub(crate) fn is_paused(&self) -> bool {
        is_paused(&self.config)
    }

    /// How long the topic is known to have been paused. The first call starts the count.
    pub(crate) fn note_pause(&self, now_ms: i64) -> Option<u64> {
        if !self.is_paused() {
            return None;
        }

        let since_ms = *self.paused_since_ms.get_or_init(|| now_ms);
        Some(u64::try_from(now_ms - since_ms).unwrap_or(0))
    }
}

fn is_paused(config: &TopicConfig) -> bool {
    config.perm & PERM_WRITE == 0 && has_ordered_keys(config)
}

/// The implicit topic of an LMQ. Java: `topic/LmqTopicConfigManager.java`.
pub(super) fn lmq_topic(name: &str) -> Topic {
    let config = TopicConfig {
        topic_name: name.to_owned(),
        read_queue_nums: 1,
        write_queue_nums: 1,
        perm: PERM_READ | PERM_WRITE,
        ..TopicConfig::default()
    };
    Topic::new(config, None)
}
