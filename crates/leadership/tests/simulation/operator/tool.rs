//! Models `switchover`: `raptormq standby` carries out the steps that the real plans name.

use std::rc::Rc;

use raptormq_leadership::sides::report::{Position, Report};
use raptormq_leadership::switch::cancel::{self, Cancel};
use raptormq_leadership::switch::command::Command;
use raptormq_leadership::switch::error::PlanError;
use raptormq_leadership::switch::plan::{self, Plan, Promoted};
use raptormq_leadership::switch::steps::{self, Move, Step};
use raptormq_leadership::switch::survey::{Reporter, Survey};
use raptormq_protocol::route::MASTER_ID;
use raptormq_protocol::standby::StandbyState::{Detached, Detaching, Replaced, Standby};

use super::{ADDRESS, Operator};
use crate::broker::send_command;
use crate::checks;
use crate::executor::{eventually, join_all, now_ms};
use crate::setup::Defect;
use crate::trace::note;
use crate::world::Cluster;

const CATCH_UP_TIMEOUT_MS: u64 = 7500;
const NOTICE_TIMEOUT_MS: u64 = 6000;
/// Shorter than the tool's, so that more runs reach what follows a timeout.
const STEP_TIMEOUT_MS: u64 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Procedure {
    Switch,
    Cancel,
    Failover,
    Detach,
}

/// Why the tool has stopped.
type Outcome = Result<(), String>;

impl Operator {
    /// Starts a procedure for the side that is not active.
    pub(crate) fn begin(self: &Rc<Operator>, procedure: Procedure) {
        self.run(procedure, 1 - self.world.active_side());
    }

    /// Starts a procedure for the side of the last one, if there was one.
    pub(crate) fn repeat(self: &Rc<Operator>, procedure: Procedure) {
        if let Some(side) = self.selected_side.get() {
            self.run(procedure, side);
        }
    }

    pub(super) fn run(self: &Rc<Operator>, procedure: Procedure, side: usize) {
        self.interrupt();
        self.selected_side.set(Some(side));
        self.is_busy.set(true);
        self.may_be_needed.set(true);

        let operator = self.clone();
        self.terminal.spawn(async move {
            note!("standby {procedure:?} -n {}", operator.world.clusters[side].name_servers[0].address);
            let outcome = match procedure {
                Procedure::Switch => operator.switch(side).await,
                Procedure::Cancel => operator.cancel(side).await,
                Procedure::Failover => operator.fail_over(side).await,
                Procedure::Detach => operator.detach(side).await,
            };
            note!("standby {procedure:?} ends with {outcome:?}");

            let is_undone = outcome.is_err() || procedure == Procedure::Cancel;
            if is_undone && operator.world.active_side() != side {
                checks::after_unfinished_switch(&operator).await;
            }
            operator.is_busy.set(false);
        });
    }

    async fn switch(&self, side: usize) -> Outcome {
        let survey = self.settled_survey(side, plan::is_settled).await?;
        let outcome = match plan::plan(&survey, false).map_err(text)? {
            Plan::Promoted(promoted) => return self.resume(&survey, promoted).await,
            Plan::Promote { steps, .. } => self.take(&steps).await,
            Plan::Move(planned) => {
                self.check_controllers(planned.target).await?;
                if !self.world.has_defect(Defect::SwitchNeedsControllers) {
                    self.check_controllers(planned.source).await?;
                }
                self.move_master(planned).await
            }
            Plan::AwaitRocketMq(_) | Plan::FromRocketMq(_) => unreachable!("no broker of the model is RocketMQ"),
        };

        let Err(reason) = outcome else { return Ok(()) };
        note!("undoing the switch: {reason}");
        let brokers = survey.this_side().chain(survey.other_side());
        join_all(brokers.map(|broker| self.until_report(broker.address, STEP_TIMEOUT_MS, |_| true))).await;
        Err(format!("{reason}, and the undoing ends with {:?}", self.cancel(side).await))
    }

    async fn move_master(&self, planned: Move<'_>) -> Outcome {
        let moving = async {
            let position = self.pause(planned).await?;
            self.take(&planned.after_pause(position, now_ms() as i64)).await
        };

        let outcome = moving.await;
        if outcome.is_err() {
            // A master that misses this resumes by itself.
            let _ = self.command(planned.source.address, Command::Resume).await;
        }
        outcome
    }

    /// Pauses the source, and returns its position once the target has reached that.
    async fn pause(&self, planned: Move<'_>) -> Result<Position, String> {
        let position = self.command(planned.source.address, Command::Pause).await?.position;
        self.until_report(planned.target.address, CATCH_UP_TIMEOUT_MS, |target| target.position == position).await?;
        Ok(position)
    }

    async fn cancel(&self, side: usize) -> Outcome {
        let is_settled = |survey: &Survey| matches!(cancel::plan(survey, 0), Ok(_) | Err(PlanError::Promoted));
        let survey = self.settled_survey(side, is_settled).await?;

        match cancel::plan(&survey, now_ms() as i64).map_err(text)? {
            Cancel::Resume { steps, .. } => self.take(&steps).await,
            Cancel::TakeBack { former, steps } => {
                self.check_controllers(former).await?;
                self.take(&steps).await
            }
            Cancel::RocketMq => unreachable!("no broker of the model is RocketMQ"),
        }
    }

    async fn fail_over(&self, side: usize) -> Outcome {
        let survey = self.survey(side).await?;
        survey.check_one_side_is_active().map_err(text)?;
        if let Some(promoted) = plan::promoted(&survey.active_here()).map_err(text)? {
            return self.resume(&survey, promoted).await;
        }

        let target = fullest(survey.in_state(&[Standby, Replaced, Detaching])).ok_or("no standby runs")?;
        if survey.source().is_some() {
            return Err("the other side's master responds".to_owned());
        }
        self.until_report(target.address, NOTICE_TIMEOUT_MS, |target| !target.has_source).await?;
        self.check_controllers(target).await?;

        let command = Command::Promote {
            promotion: survey.next_promotion(now_ms() as i64),
            log_end_min: target.report.position.log_end,
            is_sync: steps::is_sync(survey.this_side()),
            is_failover: true,
            is_handed_over: false,
        };
        self.command(target.address, command).await?;
        self.serve(target.address).await
    }

    async fn detach(&self, side: usize) -> Outcome {
        let survey = self.survey(side).await?;
        if let Some(promoted) = plan::promoted(&survey.in_state(&[Detached])).map_err(text)? {
            return self.resume(&survey, promoted).await;
        }

        let standbys = survey.in_state(&[Standby, Replaced, Detaching]);
        if standbys.len() < survey.this_side().count() || survey.silent(true).next().is_some() {
            return Err("this side is active, or a standby does not respond".to_owned());
        }
        survey.check_no_handover().map_err(text)?;
        let target = fullest(standbys.clone()).ok_or("no standby runs")?;
        self.check_controllers(target).await?;

        for standby in standbys {
            self.command(standby.address, Command::StopCopying).await?;
            self.until_report(standby.address, STEP_TIMEOUT_MS, |standby| standby.state() == Detaching).await?;
        }
        self.until_master_is_unlisted(&self.world.clusters[side]).await?;

        let promotion = survey.next_promotion(now_ms() as i64);
        self.command(target.address, Command::Detach { promotion, is_sync: steps::is_sync(survey.this_side()) })
            .await?;
        self.serve(target.address).await
    }

    async fn until_master_is_unlisted(&self, side: &Cluster) -> Outcome {
        let names = side.name_server_addresses();
        let is_unlisted = async || {
            let listing = self.world.members_at_any(ADDRESS, &names).await;
            listing.is_some_and(|listing| listing.iter().all(|(id, _)| *id != MASTER_ID))
        };
        if eventually(STEP_TIMEOUT_MS, is_unlisted).await { Ok(()) } else { Err("production is listed".to_owned()) }
    }

    async fn resume(&self, survey: &Survey, promoted: Promoted<'_>) -> Outcome {
        match promoted {
            Promoted::Serving(_) => Ok(()),
            Promoted::Unfinished(master) => self.take(&[steps::finish(survey, master.address)]).await,
        }
    }

    async fn take(&self, steps: &[Step]) -> Outcome {
        for step in steps {
            match step {
                Step::Send(commands) => {
                    let sends = commands.iter().map(|(address, command)| self.command(address, command.clone()));
                    join_all(sends).await.into_iter().try_for_each(|response| response.map(drop))?;
                }
                Step::AwaitRestart(address) => self.until_report(address, STEP_TIMEOUT_MS, |_| true).await?,
                Step::Serve { master, .. } => self.serve(master).await?,
            }
        }
        Ok(())
    }

    /// Waits until a broker accepts sends, and has its controllers elect it if it was promoted.
    async fn serve(&self, address: &str) -> Outcome {
        let machine = self.world.machine(address);
        let controllers = &self.world.clusters[machine.side].controllers;

        let is_serving = async || {
            let Some(report) = self.report(address).await else { return false };
            if report.awaits_first_term && report.candidate_id.is_some() {
                let elect = |_: &Rc<()>| machine.node.process().inspect(|broker| controllers.designate(broker));
                self.world.network.call(ADDRESS, &controllers.node, elect).await;
            }
            report.accepts_sends && !report.awaits_first_term
        };
        if eventually(STEP_TIMEOUT_MS, is_serving).await { Ok(()) } else { Err(format!("{address} does not serve")) }
    }

    async fn check_controllers(&self, broker: Reporter<'_>) -> Outcome {
        if broker.report.controllers.is_some() {
            self.command(broker.address, Command::CheckControllers).await?;
        }
        Ok(())
    }

    async fn until_report(&self, address: &str, timeout_ms: u64, check: impl Fn(&Report) -> bool) -> Outcome {
        let is_met = async || self.report(address).await.is_some_and(|report| check(&report));
        if eventually(timeout_ms, is_met).await { Ok(()) } else { Err(format!("{address} is not ready in time")) }
    }

    async fn command(&self, address: &str, command: Command) -> Result<Report, String> {
        send_command(&self.world, ADDRESS, address, command).await
    }
}

/// Models `fullest` of `switchover/promotion.rs`.
fn fullest(candidates: Vec<Reporter<'_>>) -> Option<Reporter<'_>> {
    candidates.into_iter().max_by_key(|Reporter { report, .. }| {
        let log = (report.position.epoch, report.position.log_end);
        (!report.has_trial_data, report.promotion, log, report.configured_role.is_master())
    })
}

fn text(error: PlanError) -> String {
    error.to_string()
}
