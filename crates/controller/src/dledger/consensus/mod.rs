//! Raft behind a small trait. Outside this directory, only [`crate::raft_wire`] uses `openraft`.
//!
//! Raft's timers are off. Members send their own heartbeats, and a member becomes leader when it has something to
//! commit. So a dead Raft leader delays no election, and no fixed timeout keeps a slow group from ever having a leader.
//! Raft's safety does not depend on when votes take place, provided that no read relies on its lease, and none does.

mod network;
mod storage;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::{Config, EmptyNode, LogIdOptionExt as _, Raft, RaftMetrics, SnapshotPolicy};

pub(crate) use self::network::{RaftCall, Transport};
use self::storage::Storage;
pub(crate) use self::storage::{LogEnd, RaftState};
use crate::dledger::election::Election;
use crate::dledger::state::Persister;
use crate::{BoxFuture, MemberId};

/// The upper bound for a response that nobody needs any more. Callers time out earlier.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Raft's lease, which a leader needs for a write: ten years, since no heartbeats renew it.
const LEASE_MS: u64 = 10 * 365 * 24 * 3600 * 1000;
/// Entries between snapshots. A snapshot is hardly larger than an entry.
const ENTRIES_MAX: u64 = 8;

openraft::declare_raft_types!(pub(crate) Types: D = Election, R = Option<Election>, Node = EmptyNode);

/// Agreement on elections. Its futures wait for as long as no majority responds, and may be cancelled.
pub(crate) trait Consensus: Send + Sync {
    /// Becomes the leader, unless this member already leads.
    fn lead(&self) -> BoxFuture<'_, io::Result<()>>;

    /// Commits a proposal as the leader; returns the resulting state.
    fn propose(&self, election: Election) -> BoxFuture<'_, io::Result<Option<Election>>>;

    /// Handles a Raft request from another member.
    fn respond(&self, call: RaftCall) -> BoxFuture<'_, io::Result<Vec<u8>>>;
}

/// Starts Raft from the persisted state. It runs until the result is dropped.
pub(crate) async fn start(
    me: MemberId,
    persister: Arc<Persister>,
    transport: Arc<dyn Transport>,
) -> io::Result<Box<dyn Consensus>> {
    let timeout_ms = CALL_TIMEOUT.as_millis() as u64;
    let config = Config {
        enable_tick: false,
        enable_elect: false,
        heartbeat_interval: timeout_ms / 2,
        election_timeout_min: timeout_ms,
        election_timeout_max: LEASE_MS,
        install_snapshot_timeout: timeout_ms,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(ENTRIES_MAX),
        max_in_snapshot_log_to_keep: 2,
        // An emptied member continues from another's state, which may name it as the leader.
        enable_leader_restore: Some(false),
        // A member that was restored from a backup must not make the leader panic.
        allow_log_reversion: Some(true),
        ..Config::default()
    };
    let config = Arc::new(config.validate().map_err(io::Error::other)?);

    let storage = Storage(persister);
    let raft =
        Raft::<Types, Storage>::new(me.into(), config, network::Peers(transport), storage.clone(), storage).await;
    Ok(Box::new(raft.map_err(io::Error::other)?))
}

impl Consensus for Raft<Types, Storage> {
    fn lead(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async {
            let before = self.metrics().borrow_watched().clone();
            let term = before.current_term + u64::from(!before.state.is_leader());
            self.trigger().elect(false).await.map_err(io::Error::other)?;

            // A leader waits until all its log is applied, so that proposals do not pile up in the log.
            let is_decided = move |now: &RaftMetrics<Types>| {
                let is_behind = now.state.is_leader() && now.last_applied.index() < now.last_log_index;
                now.current_term >= term && !now.state.is_candidate() && !is_behind
            };
            let after = self.wait(None).metrics(is_decided, "votes").await.map_err(io::Error::other)?;
            if !after.state.is_leader() {
                return Err(io::Error::other("another member became the Raft leader"));
            }
            Ok(())
        })
    }

    fn propose(&self, election: Election) -> BoxFuture<'_, io::Result<Option<Election>>> {
        Box::pin(async move { Ok(self.client_write(election).await.map_err(io::Error::other)?.data) })
    }

    fn respond(&self, call: RaftCall) -> BoxFuture<'_, io::Result<Vec<u8>>> {
        Box::pin(network::respond(self, call))
    }
}
