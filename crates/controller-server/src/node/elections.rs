//! CONTROLLER_ELECT_MASTER (1002), from a broker without a master, a master that hands over, or an operator.

use std::sync::Arc;
use std::time::Duration;

use raptormq_controller::Epoch;
use raptormq_protocol::body::{BrokerMemberGroup, ElectMasterResponseBody, ElectionCause};
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::collections::CollectTree;
use raptormq_protocol::header::ElectMasterRequestHeader;
use raptormq_remoting::{Request, Response};
use tokio::time::{Instant, timeout_at};

use super::decide::{Decided, master_header};
use super::{Controller, Handled, Handover, OwnEpoch, header, success_with};
use crate::policy::{Context, Decision, Rejection, election, reject};
use crate::state::{BrokerId, Group, Phase};

/// How long the controller waits for the master to hand over. `mqadmin` waits 3 s for the response.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a first election waits for the asker's heartbeat, which RocketMQ's brokers send from another thread.
const HEARTBEAT_WAIT: Duration = Duration::from_secs(1);

/// What an operator who designates a master has agreed to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Consent {
    None,
    /// The broker may lack confirmed records.
    Loss,
    /// The broker was a standby, so its log supersedes all that these controllers remember. That is no unclean election.
    Promotion,
}

impl Consent {
    fn of(request: &Request) -> Consent {
        let is_set = |field| request.fields.get(field) == Some("true");
        if is_set("promotesStandby") {
            Consent::Promotion
        } else if is_set("acceptsLoss") {
            Consent::Loss
        } else {
            Consent::None
        }
    }
}

impl Controller {
    pub(super) async fn elect_master(self: &Arc<Self>, request: &Request) -> Handled {
        let fields: ElectMasterRequestHeader<'_> = header(request)?;
        let (name, id) = (fields.broker_name, fields.broker_id);
        let decided = match (fields.drained_epoch, fields.designate_elect) {
            (Some(epoch), is_designated) => self.hand_over(name, epoch, is_designated.then_some(id)).await?,
            (None, true) => self.designate(name, id, Consent::of(request)).await?,
            (None, false) => self.elect_if_needed(name, id).await?,
        };
        let group = &decided.group;
        let Some(master) = group.master else {
            return match id {
                -1 => reject(
                    ResponseCode::CONTROLLER_MASTER_NOT_AVAILABLE,
                    "Old master has down and failed to elect a new broker master",
                ),
                _ => reject(ResponseCode::CONTROLLER_ELECT_MASTER_FAILED, FAILED),
            };
        };
        let broker_member_group = decided.is_changed.then(|| BrokerMemberGroup {
            broker_addrs: group.replicas.iter().map(|(id, replica)| (*id, replica.address.clone())).collect_tree(),
            broker_name: group.name.clone(),
            cluster: group.cluster.clone(),
        });
        let body = ElectMasterResponseBody { broker_member_group, sync_state_set: group.sync_state_set.clone() };
        let response = success_with(&body)?.with_header(&master_header(group));
        if decided.is_changed {
            return Ok(response);
        }
        self.counters.master_kept(&group.cluster, name);
        let remark = format!("The old master {master} is still alive, not need to elect new master for broker {name}");
        Ok(Response { code: ResponseCode::CONTROLLER_MASTER_STILL_EXIST, ..response }.remark(remark))
    }

    /// The handover that the controller is waiting for.
    pub(super) fn requested_handover(&self, group: &Group) -> Option<Handover> {
        let own = self.epochs.lock().get(&group.name).filter(|own| own.epoch == group.master_epoch)?.handover;
        own.filter(|handover| Instant::now() < handover.deadline)
    }

    /// Asks the master to hand over, and returns until when it may.
    pub(super) fn request_handover(&self, group: &Group, successor: BrokerId, cause: ElectionCause) -> Instant {
        let deadline = Instant::now() + HANDOVER_TIMEOUT;
        {
            let mut epochs = self.epochs.lock();
            let own = epochs.entry(group.name.clone()).or_default();
            if own.epoch != group.master_epoch {
                *own = OwnEpoch { epoch: group.master_epoch, ..OwnEpoch::default() };
            }
            own.handover = Some(Handover { successor, cause, deadline });
        }
        self.notify(group);
        deadline
    }

    async fn elect_if_needed(self: &Arc<Self>, name: &str, asker: BrokerId) -> Result<Decided, Rejection> {
        let is_new = |group: &Group| group.phase == Phase::Active && group.master_epoch == 0 && asker != -1;
        self.ensure_leader().await?;
        self.wait_until(name, Instant::now() + HEARTBEAT_WAIT, |group| {
            !is_new(group) || self.observe(group, |view, _| view.alive(asker).is_some())
        })
        .await;
        self.decide(name, unregistered(), &|group, view, context| match is_new(group) {
            true => election::elect_first(group, view, asker).map_err(failed),
            false => match election::review(group, view, context) {
                Ok(decision @ Decision::Elect { .. }) => Ok(decision),
                Err(reason) if group.master.is_none() && asker != -1 => Err(failed(reason)),
                // The supervisor sees to the rest.
                _ => Ok(Decision::Keep),
            },
        })
        .await
    }

    async fn hand_over(
        self: &Arc<Self>,
        name: &str,
        epoch: Epoch,
        successor: Option<BrokerId>,
    ) -> Result<Decided, Rejection> {
        let requested = self.group(name).and_then(|group| self.requested_handover(&group));
        let cause =
            requested.filter(|it| Some(it.successor) == successor).map_or(ElectionCause::Handover, |it| it.cause);
        self.decide(name, unregistered(), &|group, view, _| match group.master.is_some() && group.master_epoch == epoch
        {
            true => election::hand_over(group, view, successor, cause).map_err(failed),
            false => Ok(Decision::Keep),
        })
        .await
    }

    /// A RaptorMQ master is first asked to hand over, so that no send in flight fails.
    async fn designate(self: &Arc<Self>, name: &str, id: BrokerId, consent: Consent) -> Result<Decided, Rejection> {
        self.ensure_leader().await?;
        let serving = self.group(name).filter(|group| {
            self.observe(group, |view, context| {
                let master = group.master.filter(|master| *master != id).and_then(|master| view.alive(master));
                let decision = election::designate(group, view, context, id);
                master.is_some_and(|master| master.report.is_some())
                    && matches!(decision, Ok(Decision::Elect { is_unclean: false, .. }))
            })
        });
        if let Some(before) = &serving {
            let deadline = self.request_handover(before, id, ElectionCause::Operator);
            self.wait_until(name, deadline, |now| now.master_epoch != before.master_epoch).await;
        }
        let decided = self
            .decide(name, unregistered(), &|group, view, context| {
                let context = Context { accepts_loss: consent != Consent::None, ..context };
                let mut decision = election::designate(group, view, context, id).map_err(failed)?;
                if let (Consent::Promotion, Decision::Elect { is_unclean, .. }) = (consent, &mut decision) {
                    *is_unclean = false;
                }
                Ok(decision)
            })
            .await?;
        Ok(Decided { is_changed: decided.is_changed || serving.is_some(), ..decided })
    }

    /// Waits until the group meets the condition or is removed, or until the deadline.
    async fn wait_until(&self, name: &str, deadline: Instant, condition: impl Fn(&Group) -> bool) {
        let mut progress = self.progress.subscribe();
        while self.group(name).is_some_and(|group| !condition(&group)) {
            if timeout_at(deadline, progress.changed()).await.is_err() {
                return;
            }
        }
    }
}

/// RocketMQ's remark.
const FAILED: &str = "Failed to elect a new master";

fn failed(reason: String) -> Rejection {
    Rejection { code: ResponseCode::CONTROLLER_ELECT_MASTER_FAILED, remark: format!("{FAILED}: {reason}") }
}

fn unregistered() -> Result<Group, Rejection> {
    reject(ResponseCode::CONTROLLER_BROKER_NEED_TO_BE_REGISTERED, "Broker hasn't been registered")
}
