//! Agreement among the controllers. Nothing outside this directory uses `openraft`.
//!
//! Raft's timers are off. The controllers watch each other with long polls ([`peers`]), so they notice a crash when its
//! connections close, and one of them stands for election when a majority has no leader ([`leadership`]). Raft's safety
//! does not depend on when votes take place, provided that nothing relies on its lease, and nothing does.
//!
//! A Raft node is a controller's *data*, not its name: blank data gets a random node id. So a controller that has lost
//! its data cannot forget a vote. It is a new node, and the leader exchanges it for the old one once it has caught up
//! ([`membership`]).

mod hearing;
mod leadership;
mod membership;
mod peers;
mod poll_timeout;
mod storage;
mod transport;

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::{Config, Raft, SnapshotPolicy};
use raptormq_metrics::{Health, Status as CheckStatus};
use tokio::sync::watch;

pub(crate) use self::hearing::Hearing;
use self::peers::Peers;
pub(crate) use self::storage::REMEDY;
use self::storage::Storage;
use crate::machine::Machine;
use crate::roster::{Peer, Roster};
use crate::state::{Command, State};

/// How long a proposal waits for a majority.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);
/// Raft's lease, which a leader needs for a write: ten years, since no heartbeats renew it.
const LEASE_MS: u64 = 10 * 365 * 24 * 3600 * 1000;
/// Raft's timeout for a call. The transport's is shorter.
const RAFT_TIMEOUT_MS: u64 = 30_000;
/// Entries between snapshots. The log is part of every write, and a snapshot costs none.
const ENTRIES_MAX: u64 = 16;

/// Random for a real node. Ids up to [`crate::roster::PEERS_MAX`] stand for founders that have not started yet.
type NodeId = u64;

openraft::declare_raft_types!(pub(crate) Types: D = Command, R = bool, Node = Peer);

pub(crate) struct Consensus {
    raft: Raft<Types, Storage>,
    storage: Storage,
    peers: Arc<Peers>,
    standing: watch::Sender<Standing>,
    is_leaving: watch::Sender<bool>,
    hearing: watch::Sender<Hearing>,
    /// Held during a change of the members.
    changing: tokio::sync::Mutex<()>,
}

/// This controller's place in its group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Standing {
    /// A leader that is in contact with a majority and with this controller.
    pub leader: Option<Peer>,
    pub is_leader: bool,
    /// Whether it is the leader, and has applied everything that earlier leaders committed.
    pub is_deciding: bool,
    /// Whether it is a voter, and has applied the entry that made it one.
    pub is_member: bool,
    /// Whether it counts toward the majority: the leader reaches it, and it has caught up in that leader's term.
    pub is_in_step: bool,
    pub term: u64,
    /// The voters, by name; the configured controllers until the group is known.
    pub members: Vec<Peer>,
    /// How many of them are in contact, including this one.
    pub reachable_count: usize,
    /// Why the operator is needed.
    pub problem: Option<String>,
}

impl Standing {
    /// The term, if this controller decides in it.
    pub(crate) fn led_term(&self) -> Option<u64> {
        self.is_deciding.then_some(self.term)
    }
}

impl Consensus {
    /// Loads the state and starts Raft, which stays passive until [`Consensus::run`].
    pub(crate) async fn open(roster: Roster, machine: &Machine) -> Result<Consensus, String> {
        let new_id = membership::new_node_id(machine.seed);
        let storage = Storage::new(&roster, machine.disk.clone(), machine.content.as_deref(), new_id)?;
        storage.try_save().await.map_err(|error| format!("{error}; check the free space and the permissions"))?;
        let config = Config {
            enable_tick: false,
            enable_elect: false,
            heartbeat_interval: RAFT_TIMEOUT_MS / 2,
            election_timeout_min: RAFT_TIMEOUT_MS,
            election_timeout_max: LEASE_MS,
            install_snapshot_timeout: RAFT_TIMEOUT_MS,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(ENTRIES_MAX),
            max_in_snapshot_log_to_keep: ENTRIES_MAX / 4,
            max_payload_entries: 64,
            api_channel_size: Some(1024),
            notification_channel_size: Some(1024),
            enable_leader_restore: Some(false),
            // A controller that was restored from a backup must not make the leader panic.
            allow_log_reversion: Some(true),
            ..Config::default()
        };
        let config = Arc::new(config.validate().map_err(|error| error.to_string())?);
        let standing = watch::Sender::new(Standing { members: roster.peers.clone(), ..Standing::default() });
        let peers = Arc::new(Peers::new(roster, storage.node_id(), machine.network.clone()));
        let network = transport::Transport(peers.clone());
        let raft = Raft::new(storage.node_id(), config, network, storage.clone(), storage.clone()).await;
        let raft = raft.map_err(|error| format!("{error}; {REMEDY}"))?;
        Ok(Consensus {
            raft,
            storage,
            peers,
            standing,
            is_leaving: watch::Sender::new(false),
            hearing: watch::Sender::default(),
            changing: Default::default(),
        })
    }

    /// Takes part in the group until the future is dropped.
    pub(crate) async fn run(&self) {
        tokio::join!(biased; self.steer(), self.peers.watch_all(), self.reconcile_members());
    }

    pub(crate) fn roster(&self) -> &Roster {
        &self.peers.roster
    }

    pub(crate) fn standing(&self) -> watch::Receiver<Standing> {
        self.standing.subscribe()
    }

    /// Reports how many brokers this controller hears. It leaves the lead to one that hears more.
    pub(crate) fn set_hearing(&self, hearing: Hearing) {
        self.hearing.send_if_modified(|before| std::mem::replace(before, hearing) != hearing);
    }

    /// Reads what this controller has applied, which is stale at a follower or a deposed leader.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        self.storage.read(read)
    }

    /// Commits a command, and returns whether its condition held. After an error it may still take effect.
    pub(crate) async fn propose(&self, command: Command) -> Result<bool, String> {
        match tokio::time::timeout(COMMIT_TIMEOUT, self.raft.client_write(command)).await {
            Ok(Ok(response)) => Ok(response.data),
            Ok(Err(_)) => Err("the controllers' leader has changed".to_owned()),
            Err(_) => Err(self.delay_reason()),
        }
    }

    /// Why a proposal is not committed yet.
    pub(crate) fn delay_reason(&self) -> String {
        match self.storage.failure() {
            Some(failure) => format!("the controller cannot save its state: {failure}"),
            None => "no majority of the controllers has saved the change in time".to_owned(),
        }
    }

    /// Before a planned stop: stops deciding, and waits briefly for a successor, who may need this controller's vote.
    pub(crate) async fn leave(&self) {
        const SUCCESSION_TIMEOUT: Duration = Duration::from_secs(2);
        self.is_leaving.send_replace(true);
        self.standing.send_modify(|standing| standing.is_deciding = false);
        let mut standing = self.standing();
        let is_settled = |now: &Standing| {
            !now.is_leader && (now.leader.is_some() || now.reachable_count <= (now.members.len() / 2).max(1))
        };
        // Without a successor the controller stops all the same.
        let _ = tokio::time::timeout(SUCCESSION_TIMEOUT, standing.wait_for(is_settled)).await;
    }

    pub(crate) fn check(&self, health: &mut Health) {
        let standing = self.standing.borrow().clone();
        match self.raft.metrics().borrow_watched().running_state.clone() {
            Ok(()) => health.note("consensus", CheckStatus::Ok, "running"),
            Err(error) => health.note("consensus", CheckStatus::Failed, error.to_string()),
        }
        match self.storage.failure() {
            None => health.note("disk", CheckStatus::Ok, "writable"),
            Some(failure) => health.note("disk", CheckStatus::NotReady, failure),
        }
        let waiting = |otherwise: String| standing.problem.clone().unwrap_or(otherwise);
        match standing.is_member {
            true => health.note("membership", CheckStatus::Ok, "a voting member"),
            false => health.note("membership", CheckStatus::NotReady, waiting("joining the group".to_owned())),
        }
        let contact = format!("{} of {} controllers are in contact", standing.reachable_count, standing.members.len());
        match &standing.leader {
            Some(leader) if !standing.is_in_step => {
                let reason =
                    format!("{} does not reach this controller yet, or it is catching up; check DNS", leader.name);
                health.note("leader", CheckStatus::NotReady, reason);
            }
            Some(leader) => health.note("leader", CheckStatus::Ok, format!("{}; {contact}", leader.name)),
            None => health.note("leader", CheckStatus::NotReady, waiting(format!("none; {contact}"))),
        }
    }
}
