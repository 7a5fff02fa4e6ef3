//! A running member: a few loops around one [`View`], all in one future.
//!
//! `heartbeats` keeps the view current, `server` serves the peer port, and `calls` sends requests to other members.
//! Once `join` is done, `elections` elects a master when one is needed, `handover` passes the role on, `stall` detects
//! a master that confirms nothing, `refill` repairs an incomplete log, `departures` records who is absent, and
//! `shutdown` drains a group that is stopping.

mod calls;
pub(crate) mod departures;
mod elections;
mod handover;
mod heartbeats;
mod join;
pub(crate) mod operator;
mod progress;
mod refill;
mod server;
mod shutdown;
mod stall;

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::dledger::consensus::{self, Consensus};
use crate::dledger::election::{Ballot, Process};
use crate::dledger::peer::hello::Purpose;
use crate::dledger::state::{PersistentState, Persister};
use crate::dledger::view::{Status, TICK, View};
use crate::missing::Missing;
use crate::observed::Observed;
use crate::{
    BoxFuture, Connection, Disk, Elector, Epoch, Group, Host, Listener, MemberId, Network, Options, Position, Role,
    Space, Tls,
};

/// How long a stopping master waits for its successor to serve.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Within this time a warning is not repeated, and at most [`WARNINGS_MAX`] are logged.
const WARNING_PERIOD: Duration = Duration::from_secs(300);
const WARNINGS_MAX: usize = 64;

/// A handle on a member, for any thread and runtime.
#[derive(Clone)]
pub struct Member(Arc<Shared>);

/// What a member runs on. [`crate::Bound`] supplies the real one.
pub struct Machine {
    /// The connections to the other members.
    pub network: Arc<dyn Network>,
    /// Where the member saves its state.
    pub disk: Arc<dyn Disk>,
    /// The state that was last saved, if any.
    pub saved: Option<Vec<u8>>,
    /// A number that differs at each start.
    pub boot: u64,
}

impl Member {
    /// Fails if the saved state is corrupt or belongs to another member.
    pub fn new(options: Options, machine: Machine) -> Result<Member, String> {
        let group = &options.group;
        let saved = match &machine.saved {
            Some(content) => PersistentState::parse(group, content)?,
            None => PersistentState::new(group),
        };

        let me = Status {
            process: Process { id: group.me, boot: machine.boot },
            broker_address: options.broker_address.clone(),
            election: saved.election,
            departures: saved.departures.clone(),
            supports_batch_queues: true,
            ..Status::default()
        };
        Ok(Member(Arc::new(Shared {
            view: Observed::new(View::new(group, me)),
            beat: Notify::new(),
            role: watch::Sender::new(Role::None),
            persister: Arc::new(Persister::new(saved, machine.disk)),
            network: machine.network,
            tls: OnceLock::new(),
            passwords: OnceLock::new(),
            idle: Mutex::default(),
            log_file_bytes: OnceLock::new(),
            options,
        })))
    }

    /// Records that the saved state comes from a copy of its file. Must be called before [`Member::run`].
    pub(crate) fn set_copied(&self) {
        self.0.persister.with(|saved| saved.is_copy = true);
    }

    /// Must be called before [`Member::run`].
    pub(crate) fn set_tls(&self, tls: Arc<dyn Tls>) {
        self.0.tls.get_or_init(|| tls);
    }

    /// Must be called before [`Member::run`].
    pub(crate) fn set_passwords(&self, passwords: Arc<dyn crate::Passwords>) {
        self.0.passwords.get_or_init(|| passwords);
    }

    /// Participates in the group for as long as the future is polled. Must be called only once.
    pub fn run(&self, host: Arc<dyn Host>, listener: Box<dyn Listener>) -> BoxFuture<'static, ()> {
        let shared = self.0.clone();
        if let Some(bytes) = host.log_file_bytes() {
            shared.log_file_bytes.get_or_init(|| bytes);
        }

        let log = host.replica().log;
        let has_data = host.expects_log() || log != Position::default();
        shared.change(|view| {
            view.me.has_data = has_data;
            view.me.log_at_start = log;
        });

        let node = Node { shared, host, consensus: OnceLock::new(), greeted: Notify::new(), warned: Mutex::default() };
        Box::pin(async move {
            if let Some(line) = node.group().warning() {
                node.warn(line);
            }

            let mut loops = FuturesUnordered::<BoxFuture<'_, ()>>::new();
            loops.push(Box::pin(heartbeats::tick(&node)));
            loops.push(Box::pin(node.participate()));
            loops.push(Box::pin(departures::run(&node)));
            loops.push(Box::pin(shutdown::run(&node)));
            loops.push(Box::pin(server::run(&node, listener)));
            for peer in node.group().others() {
                loops.push(Box::pin(heartbeats::listen(&node, peer)));
            }
            loops.next().await;
        })
    }

    /// The member's group.
    pub fn group(&self) -> &Group {
        &self.0.options.group
    }

    /// Watches this member's role.
    pub fn role(&self) -> watch::Receiver<Role> {
        self.0.role.subscribe()
    }

    /// Reports that clients can find and use this broker as the master of `epoch`, so its predecessor may leave.
    pub fn ready(&self, epoch: Epoch) {
        self.0.change(|view| view.me.served = view.me.served.max(epoch));
    }

    /// Reports whether the last registration has failed at every name server, so that clients cannot find this broker.
    pub fn set_unlisted(&self, is_unlisted: bool) {
        self.0.change(|view| view.me.is_unlisted = is_unlisted);
    }

    /// This broker cannot be the master of `epoch`: the group holds a new election.
    pub fn resign(&self, epoch: Epoch) {
        self.0.change(|view| view.me.resigned = view.me.resigned.max(epoch));
    }

    /// Before a planned stop: returns when another master serves or, if too few members stay for that, when a majority
    /// has the master's last records; at the latest after ten seconds.
    pub async fn leave(&self) {
        self.0.change(|view| view.me.is_leaving = true);

        let is_master = self.0.view.read(|view| view.master() == Some(&view.me));
        let is_done = |view: &View| view.is_released() && (!is_master || self.is_replaced(view));
        if timeout(LEAVE_TIMEOUT, self.0.view.until(is_done)).await.is_err() && is_master {
            tracing::warn!("no other member has taken over as master within {LEAVE_TIMEOUT:?}");
        }
    }

    /// Whether a successor serves, or too few members stay to elect one.
    fn is_replaced(&self, view: &View) -> bool {
        let willing_count = view.voters().filter(|status| status.is_willing()).count();
        if willing_count < self.group().majority() {
            return true;
        }

        let Some(master) = view.master() else { return false };
        !master.is_leaving && master.served == view.me.epoch() && view.role != Role::None
    }

    /// Opens a connection that the other member passes to [`Host::accept`]. Waits until that member is reachable.
    pub fn connect(&self, to: MemberId) -> BoxFuture<'_, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            self.0.view.until(|view| view.link(to).is_some()).await;
            self.0.dial(to, Purpose::Log).await.map_err(io::Error::other)
        })
    }
}

impl Elector for Member {
    fn role(&self) -> watch::Receiver<Role> {
        self.role()
    }

    /// Java: `DLedgerCommitLog`.
    fn slave_id(&self) -> Option<i64> {
        Some(i64::from(self.group().me) + 1)
    }

    fn ready(&self, epoch: Epoch) {
        self.ready(epoch);
    }

    fn resign(&self, epoch: Epoch) {
        self.resign(epoch);
    }

    fn leave(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.leave())
    }
}

/// The state that handles, loops and Raft share. It does not hold the host, which may hold a handle.
struct Shared {
    options: Options,
    network: Arc<dyn Network>,
    /// Empty with `haTlsMode=disabled`.
    tls: OnceLock<Arc<dyn Tls>>,
    /// Empty without access control and inner credentials.
    passwords: OnceLock<Arc<dyn crate::Passwords>>,
    persister: Arc<Persister>,
    view: Observed<View>,
    /// Notified when a heartbeat is due.
    beat: Notify,
    role: watch::Sender<Role>,
    /// Idle connections, which later calls reuse.
    idle: Mutex<Vec<calls::Idle>>,
    /// The size of the host's log files, if it reports one.
    log_file_bytes: OnceLock<u64>,
}

impl Shared {
    /// Changes the view, and publishes what follows from it.
    fn change(&self, change: impl FnOnce(&mut View)) {
        let has_changed = self.view.change(|view| {
            let before = view.me.clone();
            change(view);
            view.settle();

            // Under the lock, so that two threads cannot publish their roles in the wrong order.
            if *self.role.borrow() != view.role {
                self.role.send_replace(view.role.clone());
            }
            view.me != before
        });

        if has_changed {
            self.beat.notify_waiters();
        }
    }
}

/// The context of the loops.
struct Node {
    shared: Arc<Shared>,
    host: Arc<dyn Host>,
    /// Set once the member has joined.
    consensus: OnceLock<Box<dyn Consensus>>,
    /// Notified when a member requests heartbeats, which suggests that an unreachable member is back.
    greeted: Notify,
    warned: Mutex<Vec<(Instant, String)>>,
}

impl Node {
    fn group(&self) -> &Group {
        &self.shared.options.group
    }

    async fn participate(&self) {
        join::run(self).await;

        let started = consensus::start(self.group().me, self.shared.persister.clone(), self.shared.clone()).await;
        let consensus = match started {
            Ok(consensus) => &**self.consensus.get_or_init(|| consensus),
            Err(error) => {
                self.warn(format!("raptormq.group cannot be used: {error}; {}", crate::dledger::state::REMEDY));
                return;
            }
        };
        self.refresh(|view| view.me.has_joined = true);

        tokio::join!(
            biased;
            self.apply_fences(),
            self.persist_history(),
            elections::run(self, consensus),
            handover::run(self),
            crate::refill::run(self),
        );
    }

    /// Changes the view, and updates this member's own status in it.
    fn refresh(&self, change: impl FnOnce(&mut View)) {
        // The order of these reads matters: a host is marked as filling before it drops its log, so the coverage of the
        // new copy never looks complete.
        let coverage = self.host.coverage();
        let condition = self.host.condition();
        let replica = self.host.replica();
        let failure = self.shared.persister.failure();
        let missing = Missing::of_host(&*self.host, &condition);
        let knows_acknowledged_max = self.host.acknowledged_max().is_some();
        let raft = self.shared.persister.with(|saved| saved.raft.end());

        self.shared.change(|view| {
            view.me.raft = raft;
            view.me.fence = view.me.fence.max(replica.fence);
            view.me.coverage = coverage;
            view.me.missing = missing;
            view.me.is_filling = replica.is_filling;
            view.me.has_crashed = condition.has_crashed && !replica.is_filling;
            view.me.knows_acknowledged_max = knows_acknowledged_max;
            view.is_new &= replica.is_filling;
            view.me.is_writable = replica.is_writable && failure.is_none();
            change(view);
        });

        if let Some(failure) = failure {
            self.warn(format!("this broker cannot vote until it can write {failure}"));
        }
    }

    fn ballot(&self) -> Ballot {
        // This flag is read before the log, because the log is complete by the time the flag is cleared.
        let has_crashed = self.host.condition().has_crashed;
        let replica = self.host.replica();
        let acknowledged_max = self.host.acknowledged_max();
        let known = self.shared.persister.with(|saved| saved.known.clone());

        self.shared.view.read(|View { me, is_new, .. }| Ballot {
            process: me.process,
            log: replica.log,
            is_filling: replica.is_filling || has_crashed,
            has_crashed: has_crashed && !replica.is_filling,
            acknowledged_max,
            is_unverified: *is_new && replica.is_filling,
            is_willing: me.is_willing(),
            missing: me.missing,
            is_out_of_space: me.space() == Some(Space::Exhausted),
            is_unlisted: me.is_unlisted,
            is_preferred: me.is_preferred,
            known,
            departures: me.departures.clone(),
        })
    }

    /// Returns when the host is fenced for the epoch.
    async fn fence(&self, epoch: Epoch) -> Ballot {
        self.shared.change(|view| view.me.fence = view.me.fence.max(epoch));
        self.shared.view.until(|view| view.fenced >= epoch).await;
        self.ballot()
    }

    async fn apply_fences(&self) {
        loop {
            let epoch = self.shared.view.find(|view| (view.me.fence > view.fenced).then_some(view.me.fence)).await;
            self.fence_host(epoch).await;
        }
    }

    async fn fence_host(&self, epoch: Epoch) {
        self.retry_write(&|| self.host.fence(epoch)).await;
        self.shared.change(|view| view.fenced = epoch);
    }

    async fn retry_write<'a>(&self, write: &(dyn Fn() -> BoxFuture<'a, io::Result<()>> + Sync)) {
        while let Err(error) = write().await {
            self.warn(format!("this broker cannot join its group until its store can be written: {error}"));
            sleep(5 * TICK).await;
        }
    }

    /// Saves which group of this name the member belongs to, once that is decided and the host has a fence.
    async fn persist_history(&self) {
        let election = self.shared.view.find(|view| if view.fenced > 0 { view.me.election } else { None }).await;
        let previous = self.shared.persister.with(|saved| saved.election.replace(election));
        if previous.is_none() {
            self.shared.persister.save().await;
        }
    }

    fn warn(&self, line: String) {
        let mut warned = self.warned.lock();
        warned.retain(|(at, _)| at.elapsed() < WARNING_PERIOD);
        if warned.len() >= WARNINGS_MAX || warned.iter().any(|(_, message)| *message == line) {
            return;
        }

        warned.push((Instant::now(), line.clone()));
        drop(warned);
        self.host.warn(&line);
    }
}
