//! The state that a member persists across restarts. It is a few KiB, and is always written whole.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::dledger::consensus::RaftState;
use crate::dledger::election::{Departures, Election};
use crate::{BoxFuture, Group, MemberId};

/// The delay after a failed write.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// What to do about a file that cannot be used.
pub(crate) const REMEDY: &str = "delete this file, and the broker will restore it from the other members";

/// Where a member persists its state.
pub trait Disk: Send + Sync + 'static {
    /// Replaces the content durably and atomically. Writes take effect in the order of the calls.
    fn write(&self, content: Vec<u8>) -> BoxFuture<'_, io::Result<()>>;
}

/// The content of `raptormq.group`, as JSON.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct PersistentState {
    group: String,
    me: String,
    members: String,
    /// The members that have ever joined; empty until this member has joined.
    pub known: BTreeSet<MemberId>,
    /// A committed election, not always the last.
    pub election: Option<Election>,
    pub raft: RaftState,
    /// Whether this state comes from a copy of the file, and the member has not joined again since.
    #[serde(default)]
    pub is_copy: bool,
    /// The departures that this member has recorded as master.
    #[serde(default)]
    pub departures: Departures,
}

impl PersistentState {
    /// The state of a member that has never run.
    pub(crate) fn new(group: &Group) -> PersistentState {
        PersistentState {
            group: group.name.clone(),
            me: group.name_of(group.me),
            members: group.names(|_| true),
            known: BTreeSet::new(),
            election: None,
            raft: RaftState::new(group),
            is_copy: false,
            departures: Departures::new(),
        }
    }

    /// Parses the file's content, and checks that it belongs to this member.
    pub(crate) fn parse(group: &Group, content: &[u8]) -> Result<PersistentState, String> {
        let found: PersistentState = serde_json::from_slice(content).map_err(|error| format!("{error}; {REMEDY}"))?;

        let own = PersistentState::new(group);
        if found.group != own.group || found.me != own.me {
            return Err(format!(
                "the store belongs to {} of the group {}, not to dLegerSelfId={} of dLegerGroup={}; correct these keys \
                 or storePathRootDir. If the store is a copy of that member's, delete this file instead",
                found.me, found.group, own.me, own.group
            ));
        }
        if found.members != own.members {
            return Err(format!(
                "the group has the members {}, but dLegerPeers names {}; to change the members, stop all of them and \
                 delete this file on each",
                found.members, own.members
            ));
        }

        Ok(found)
    }
}

/// Holds the state in memory and writes it to the disk.
pub(crate) struct Persister {
    saved: Mutex<PersistentState>,
    /// Locked before `saved` is read, so that no write overtakes a write with newer content.
    disk: tokio::sync::Mutex<Arc<dyn Disk>>,
    failure: Mutex<Option<String>>,
}

impl Persister {
    pub(crate) fn new(saved: PersistentState, disk: Arc<dyn Disk>) -> Persister {
        Persister { saved: Mutex::new(saved), disk: disk.into(), failure: Mutex::new(None) }
    }

    /// Reads or changes the content in memory.
    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut PersistentState) -> T) -> T {
        work(&mut self.saved.lock())
    }

    /// Returns when all changes so far are durable. A failing disk is treated like a slow one: the member promises
    /// nothing until a write succeeds. Retrying after a failed sync is safe, because every byte is written again.
    pub(crate) async fn save(&self) {
        loop {
            let disk = self.disk.lock().await;
            let content = self.with(|saved| serde_json::to_vec(saved)).expect("all keys are strings or numbers");
            let written = disk.write(content).await;
            drop(disk);

            *self.failure.lock() = written.as_ref().err().map(ToString::to_string);
            if written.is_ok() {
                return;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Why the last write failed, if it did.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.lock().clone()
    }
}
