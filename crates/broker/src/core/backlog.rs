//! What is known of the backlogs. The layer `backlog` measures them, and the others only read this.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use raptormq_protocol::storage::{DiskUsage, TopicUsage};
use serde::{Deserialize, Serialize};

/// A slave's space counts for this long after it was reported. Slaves report every ten seconds.
const MEMBER_SPACE_AGE_MAX: Duration = Duration::from_secs(30);
/// The number of such reports that are remembered.
const MEMBER_SPACES_MAX: usize = 256;

#[derive(Default)]
pub(crate) struct Backlogs {
    /// `None` before the first one.
    pub(crate) survey: ArcSwapOption<Survey>,
    /// At a master with a bucket, the last floors that no seek had overtaken when they were complete.
    pub(crate) bucket_floors: ArcSwapOption<raptormq_tier::Floors>,
    /// At a slave, the last response of its master.
    pub(crate) of_master: ArcSwapOption<MasterBacklogs>,
    /// Whether a master has responded since the start. Until then, a new slave may not know the groups.
    pub(crate) has_asked_master: AtomicBool,
    /// Whether a replica waits for a newer survey.
    is_survey_wanted: AtomicBool,
    /// The space for backlogs that slaves have reported, oldest first.
    member_spaces: Mutex<VecDeque<(Instant, Space)>>,
    /// By topic and queue id: the offset before which this broker's own settings have deleted unconsumed messages.
    given_up: Mutex<HashMap<(String, i32), i64>>,
}

/// The backlogs at one moment.
#[derive(Default)]
pub(crate) struct Survey {
    pub(crate) measured_ms: i64,
    /// The end of the commit log at that moment. Any message after it may be unconsumed.
    pub(crate) log_end: i64,
    /// Whether the offsets were those of the group's master.
    pub(crate) is_authoritative: bool,
    /// The space on this broker's disk.
    pub(crate) own_space: Space,
    /// The least space of this broker and its slaves.
    pub(crate) space: Space,
    /// The part of the backlogs that sends can have added. The rest was on the disk before a group moved back to it.
    pub(crate) sent_bytes: u64,
    /// The part of the backlogs that waits for a group which makes no progress.
    pub(crate) stalled_bytes: u64,
    /// With a bucket, the age at which the backlogs of topics without a reserve time expire, if they do.
    pub(crate) bucket_reserved_ms: Option<i64>,
    pub(crate) disk: DiskUsage,
    /// The topics that have a backlog, or whose groups have retries or dead letters.
    pub(crate) topics: BTreeMap<String, TopicUsage>,
    pub(crate) starts: BacklogStarts,
    pub(crate) compacted_floors: CompactedFloors,
    /// The topics whose backlogs `starts` may lack, because this broker had yet to copy them. `None` if it did not know
    /// which those were.
    pub(crate) unmeasured: Option<BTreeSet<String>>,
}

/// The space for backlogs on a disk.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Space {
    /// What backlogs may take if all other files stay.
    pub(crate) limit_bytes: u64,
    /// What they may take if those are another broker's, which deletes them when space is low.
    pub(crate) shared_limit_bytes: u64,
    /// How much the usage may grow before the disk is about to reject all messages.
    pub(crate) margin_bytes: u64,
}

/// By topic and queue id. Queues without a backlog are omitted.
pub(crate) type BacklogStarts = BTreeMap<String, BTreeMap<i32, BacklogStart>>;

/// By compacted topic and queue id: the lowest offset or open pop of the groups that have an offset there.
pub(crate) type CompactedFloors = BTreeMap<(String, i32), i64>;

/// Where the backlog of a queue begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct BacklogStart {
    /// The lowest offset that a group has not consumed.
    pub(crate) wanted: i64,
    /// The first of those messages that the broker has.
    pub(crate) kept: i64,
    /// A commit log offset that this message is not before.
    pub(crate) log_offset: i64,
    /// If the queue's side log is older than the bucket, the offset from which replicas need no copy of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) archived_from: Option<i64>,
    /// If only the unconsumed messages of lite topics are needed at first, the offset from which all are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) whole_from: Option<i64>,
    /// If the side log has lost consumed messages of lite topics after `kept`, the offset from which it has all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) thinned_before: Option<i64>,
}

/// The master's backlogs that begin before a commit log offset.
pub(crate) struct MasterBacklogs {
    pub(crate) log_end: i64,
    pub(crate) starts: BacklogStarts,
    /// See [`Survey::unmeasured`].
    pub(crate) unmeasured: BTreeSet<String>,
}

impl Backlogs {
    pub(crate) fn request_survey(&self) {
        self.is_survey_wanted.store(true, Ordering::Release);
    }

    pub(crate) fn take_survey_request(&self) -> bool {
        self.is_survey_wanted.swap(false, Ordering::AcqRel)
    }

    pub(crate) fn note_member_space(&self, space: Space) {
        let mut spaces = self.member_spaces.lock();
        if spaces.len() == MEMBER_SPACES_MAX {
            spaces.pop_front();
        }
        spaces.push_back((Instant::now(), space));
    }

    /// The least of this broker's space, and those that slaves have reported recently.
    pub(crate) fn least_space(&self, own: Space) -> Space {
        let mut spaces = self.member_spaces.lock();
        spaces.retain(|(at, _)| at.elapsed() < MEMBER_SPACE_AGE_MAX);
        spaces.iter().fold(own, |least, (_, space)| Space {
            limit_bytes: least.limit_bytes.min(space.limit_bytes),
            shared_limit_bytes: least.shared_limit_bytes.min(space.shared_limit_bytes),
            margin_bytes: least.margin_bytes.min(space.margin_bytes),
        })
    }

    /// Keeps this broker from copying messages again that it has deleted on purpose.
    pub(crate) fn note_given_up(&self, topic: &str, queue_id: i32, before: i64) {
        self.given_up.lock().insert((topic.to_owned(), queue_id), before);
    }

    pub(crate) fn given_up_before(&self, topic: &str, queue_id: i32) -> i64 {
        self.given_up.lock().get(&(topic.to_owned(), queue_id)).copied().unwrap_or(0)
    }

    pub(crate) fn forget_topic(&self, topic: &str) {
        self.given_up.lock().retain(|(known, _), _| known != topic);
    }
}
