//! Follows the group's state at the leader, and asks for an election when one is needed.
//!
//! A controller's notification is not signed, so it only starts a round of requests early.

use std::mem::{Discriminant, discriminant};
use std::time::Duration;

use raptormq_protocol::code::ResponseCode;
use tokio::time::{Instant, sleep_until, timeout};

use super::identity::Application;
use super::problem::Problem;
use super::requests::{Failure, Leader};
use super::view::{GroupState, Step, Vendor, View};
use super::{Node, registration, retry_delay};
use crate::{Epoch, MemberId, Role};

/// The shortest time between the starts of two rounds, however many notifications arrive.
const ROUND_INTERVAL_MIN: Duration = Duration::from_millis(5);
/// The longest delay between two rounds while something is wrong.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);
/// A problem that lasts this long is logged. Shorter problems are part of every start and election.
const WARNING_DELAY: Duration = Duration::from_secs(2);
/// Replaces [`WARNING_DELAY`] for a busy controller. A new controller is busy while it listens for running brokers.
const BUSY_WARNING_DELAY: Duration = Duration::from_secs(10);
/// A member that wants to be the master requests an election within this time. RocketMQ's brokers poll every 5 s.
const VACANCY_TIMEOUT: Duration = Duration::from_secs(6);
/// The longest time that a new broker waits for running brokers to claim their ids.
const ID_WAIT_MAX: Duration = Duration::from_secs(30);

pub(super) async fn run(node: &Node) {
    let application = node.shared.identity.application.clone();
    let mut session = Session {
        node,
        application,
        registered_with: None,
        is_admitted: false,
        vacancy: None,
        id_wait_began: None,
        id_in_use_since: None,
        lost_id: None,
    };
    let mut problem_since: Option<(Discriminant<Problem>, Instant)> = None;
    let mut woken_at = Instant::now();

    loop {
        let began = Instant::now();
        let problem = session.round().await.err();
        if let Some(problem) = &problem {
            let kind = discriminant(problem);
            let since = match problem_since {
                Some((last_kind, since)) if last_kind == kind => since,
                _ => began,
            };
            problem_since = Some((kind, since));
            if since.elapsed() >= warning_delay(problem) {
                node.warn(problem);
            }
        } else {
            problem_since = None;
        }

        let is_healthy = problem.is_none() && node.view().read(|view| view.role() != Role::None);
        node.shared.change(|view| view.problem = problem);

        let poll_interval = node.options().poll_interval;
        let delay_max = if is_healthy { poll_interval } else { poll_interval.min(RETRY_DELAY_MAX) };
        let delay = retry_delay(woken_at.elapsed(), delay_max);
        if timeout(delay, node.shared.refresh.notified()).await.is_ok() {
            woken_at = Instant::now();
            if began + ROUND_INTERVAL_MIN > woken_at {
                sleep_until(began + ROUND_INTERVAL_MIN).await;
            }
        }
    }
}

fn warning_delay(problem: &Problem) -> Duration {
    match problem {
        Problem::Request(failure) if failure.code() == Some(ResponseCode::SYSTEM_BUSY) => BUSY_WARNING_DELAY,
        _ => WARNING_DELAY,
    }
}

/// The state that is carried from one round of requests to the next.
struct Session<'a> {
    node: &'a Node,
    application: Option<Application>,
    /// The `leader_count` of the leader that has accepted the registration. The broker registers with each new leader,
    /// because that leader may have lost its data.
    registered_with: Option<u64>,
    /// Whether the group at the controllers is known to be this broker's.
    is_admitted: bool,
    /// The current epoch if it has no master, and when it was first seen.
    vacancy: Option<(Epoch, Instant)>,
    id_wait_began: Option<Instant>,
    /// When a registration was first rejected because a live broker has the id.
    id_in_use_since: Option<Instant>,
    /// Why this process takes no further part in its group.
    lost_id: Option<Problem>,
}

impl Session<'_> {
    async fn round(&mut self) -> Result<(), Problem> {
        if let Some(problem) = &self.lost_id {
            return Err(problem.clone());
        }

        let leader = self.node.leader().await?;
        self.wait_for_earlier_ids(&leader).await?;
        let id = registration::obtain_id(&leader, &mut self.application).await?;

        let registered = self.register(&leader, id).await;
        if let Err(problem) = &registered
            && problem.is_id_in_use()
        {
            self.note_id_in_use(problem);
            return registered;
        }
        if registered.is_err() && !self.is_admitted {
            return registered;
        }

        // A broker that cannot register again must still learn that it was deposed.
        let followed = self.follow(&leader, id).await;
        registered.and(followed)
    }

    /// Gives the running brokers time to claim their ids before this new broker applies for an id.
    ///
    /// If RocketMQ's controller does not know the group's master, the controller may have lost its data. It would then
    /// give a new broker the id of a running broker.
    async fn wait_for_earlier_ids(&mut self, leader: &Leader<'_>) -> Result<(), Problem> {
        let is_newcomer = self.node.view().read(|view| view.id.is_none() && view.defers_first_election);
        if leader.vendor == Vendor::RaptorMq || !is_newcomer {
            return Ok(());
        }

        if self.id_wait_began.is_none() {
            match leader.group_state().await {
                Ok(state) if state.epoch() > 0 => return Ok(()),
                Err(failure) if !failure.is_unknown_broker() => return Err(failure.into()),
                _ => self.id_wait_began = Some(Instant::now()),
            }
        }

        let wait = self.node.options().poll_interval.saturating_mul(2).min(ID_WAIT_MAX);
        if self.id_wait_began.is_some_and(|began| began.elapsed() < wait) {
            return Err(Problem::Deferring);
        }
        Ok(())
    }

    /// Gives up the id if another live broker keeps it.
    ///
    /// A broker that has moved waits for its earlier process to time out. If the holder of the id outlives that
    /// timeout, two stores have the same id. This store lacks the newer records, so it must not take the id when the
    /// other broker pauses or restarts.
    fn note_id_in_use(&mut self, problem: &Problem) {
        let since = *self.id_in_use_since.get_or_insert_with(Instant::now);
        let has_outlived = since.elapsed() > self.node.options().heartbeat_timeout.saturating_mul(2);
        if has_outlived || self.node.view().read(|view| view.is_registered) {
            self.node.shared.change(View::give_up_id);
            self.lost_id = Some(problem.clone());
        }
    }

    async fn register(&mut self, leader: &Leader<'_>, id: MemberId) -> Result<(), Problem> {
        let leader_count = Some(self.node.links.read(|links| links.leader_count));
        if self.registered_with != leader_count {
            registration::register(leader, id).await?;
            self.registered_with = leader_count;
        }
        Ok(())
    }

    async fn follow(&mut self, leader: &Leader<'_>, id: MemberId) -> Result<(), Problem> {
        let node = self.node;
        let state = leader.group_state().await;
        let must_register_again = match &state {
            Ok(state) => node.view().read(|view| view.is_behind(state)),
            Err(failure) => failure.is_unknown_broker(),
        };
        if must_register_again {
            self.registered_with = None;
        }
        let state = state?;

        node.read_replica();
        self.track_vacancy(&state);
        node.shared.change(|view| {
            view.note(&state);
            view.long_vacant = self.long_vacant_epoch();
        });

        if !self.is_admitted {
            registration::check_cluster(leader, id).await?;
            self.is_admitted = true;
        }

        let step = node.shared.change(|view| {
            view.adopt(&state, leader.vendor);
            view.next_step(&state, leader.vendor)
        });
        match step? {
            Step::Nothing => return Ok(()),
            Step::AskForElection => ask_for_election(leader, id, &state).await?,
            Step::EndEpoch => {
                node.shared.change(View::note_ending);
                if let Err(failure) = leader.end_epoch().await {
                    node.shared.change(|view| view.unended = Some(state.epoch()));
                    return Err(failure.into());
                }
            }
        }

        node.shared.refresh.notify_one();
        Ok(())
    }

    fn track_vacancy(&mut self, state: &GroupState) {
        if state.master.is_some() {
            self.vacancy = None;
        } else if self.vacancy.is_none_or(|(epoch, _)| epoch != state.epoch()) {
            self.vacancy = Some((state.epoch(), Instant::now()));
        }
    }

    /// The current epoch, if it has had no master for [`VACANCY_TIMEOUT`].
    fn long_vacant_epoch(&self) -> Option<Epoch> {
        let (epoch, since) = self.vacancy?;
        if since.elapsed() >= VACANCY_TIMEOUT { Some(epoch) } else { None }
    }
}

/// Requests an election, and explains the failure if the controller elects no master.
async fn ask_for_election(leader: &Leader<'_>, id: MemberId, state: &GroupState) -> Result<(), Problem> {
    let remark = match leader.ask_for_election(id).await {
        Ok(()) => return Ok(()),
        Err(Failure::Rejected { code: ResponseCode::CONTROLLER_ELECT_MASTER_FAILED, remark, .. }) => remark,
        Err(failure) => return Err(failure.into()),
    };

    if let Some((_, reason)) = remark.split_once(": ") {
        return Err(Problem::NoElection(reason.to_owned()));
    }
    leader.node.view().read(|view| {
        if view.is_behind(state) { Err(view.behind(state, leader.vendor)) } else { Err(Problem::NoMaster) }
    })
}
