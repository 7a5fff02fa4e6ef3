//! What is known of the backlogs. The layer `backlog` measures them, and the others only read this.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use raptormq_protocol::storage::{DiskUsage, TopicUsage};
use serde::{Deserialize, Serialize};

/// A slave's limit counts for this long after it was reported. Slaves report every ten seconds.
const MEMBER_LIMIT_AGE_MAX: Duration = Duration::from_secs(30);
/// The number of reported limits that are remembered.
const MEMBER_LIMITS_MAX: usize = 256;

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
    member_limits: Mutex<VecDeque<(Instant, u64)>>,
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
    /// The space that backlogs may take on this broker's disk.
    pub(crate) own_limit_bytes: u64,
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

    pub(crate) fn note_member_limit(&self, limit_bytes: u64) {
        let mut limits = self.member_limits.lock();
        if limits.len() == MEMBER_LIMITS_MAX {
            limits.pop_front();
        }
        limits.push_back((Instant::now(), limit_bytes));
    }

    /// The least space for backlogs that a slave has reported recently.
    pub(crate) fn member_limit_bytes(&self) -> Option<u64> {
        let mut limits = self.member_limits.lock();
        limits.retain(|(at, _)| at.elapsed() < MEMBER_LIMIT_AGE_MAX);
        limits.iter().map(|(_, limit_bytes)| *limit_bytes).min()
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
