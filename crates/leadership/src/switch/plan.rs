//! What `switch` does in each state of the two sides, and what it requires first.

use raptormq_protocol::standby::StandbyState;

use super::error::PlanError;
use super::steps::{self, Move, SourceEnd, Step};
use super::survey::{Contact, Reporter, Survey};
use crate::sides::report::Report;

/// What remains to be done.
#[derive(Clone, Debug)]
pub enum Plan<'a> {
    /// An earlier run has promoted this side.
    Promoted(Promoted<'a>),
    /// The other side's master has handed over in an earlier run.
    Promote {
        /// That master.
        former: Reporter<'a>,
        /// The address of the standby that it has named.
        successor: &'a str,
        /// The rest of the switch.
        steps: Vec<Step>,
    },
    /// An earlier run has asked the operator to stop RocketMQ's master, which this standby replaces.
    AwaitRocketMq(Reporter<'a>),
    /// This standby replaces RocketMQ's master.
    FromRocketMq(Reporter<'a>),
    /// The whole switch.
    Move(Move<'a>),
}

/// How far a side is whose brokers are members.
#[derive(Clone, Copy, Debug)]
pub enum Promoted<'a> {
    /// This broker accepts sends.
    Serving(Reporter<'a>),
    /// This broker needs the [last step](steps::finish).
    Unfinished(Reporter<'a>),
}

/// Plans a switch to this side. With `allows_loss`, the standby's log may begin later than its source's.
///
/// # Errors
/// A precondition does not hold.
pub fn plan(survey: &Survey, allows_loss: bool) -> Result<Plan<'_>, PlanError> {
    survey.check_one_group()?;
    survey.check_one_side_is_active()?;
    if let Some(promoted) = promoted(&survey.active_here())? {
        return Ok(Plan::Promoted(promoted));
    }
    if let Some((former, handover)) = survey.handover_to_this_side() {
        let promotion = former.report.promotion;
        let steps = steps::promote(survey, &handover.successor, handover.log_end, promotion, SourceEnd::HandedOver);
        return Ok(Plan::Promote { former, successor: &handover.successor, steps });
    }
    if let Some(target) = survey.awaiting_stop() {
        return Ok(Plan::AwaitRocketMq(target));
    }

    let target = choose_target(survey)?;
    if !allows_loss {
        check_log_start(target)?;
    }
    check_electable(target)?;
    check_broker_count(survey, target, survey.following().count())?;
    if target.report.rocketmq_sender.is_some() {
        return Ok(Plan::FromRocketMq(target));
    }

    let source = check_source(survey)?;
    Ok(Plan::Move(Move { source, target, survey }))
}

/// Whether the brokers have settled, for example after an earlier step has restarted them. The tool surveys them again
/// for some seconds until they have, and then [plans](plan) anyway.
pub fn is_settled(survey: &Survey) -> bool {
    // A broker may be about to adopt its master's id.
    if survey.check_one_group().is_err() {
        return false;
    }

    let active = survey.active_here();
    if !active.is_empty() {
        return active.iter().any(|member| member.report.is_master || member.report.awaits_first_term);
    }
    if let Some((_, handover)) = survey.handover_to_this_side() {
        return survey.report_of(&handover.successor).is_some();
    }
    if survey.awaiting_stop().is_some() {
        return true;
    }

    let is_following = |broker: Reporter<'_>| broker.report.status.problem.is_none() && !broker.report.is_restarting;
    let has_source = survey.foreign_source().is_some() || check_source(survey).is_ok();
    let standbys = survey.in_state(&[StandbyState::Standby]);
    has_source && !standbys.is_empty() && standbys.into_iter().all(is_following)
}

/// How far an earlier promotion has got, if this side has `members`.
///
/// # Errors
/// None of them is the master, or is about to be.
pub fn promoted<'a>(members: &[Reporter<'a>]) -> Result<Option<Promoted<'a>>, PlanError> {
    let Some(first) = members.first() else { return Ok(None) };
    let find = |is_wanted: fn(&Report) -> bool| members.iter().copied().find(|member| is_wanted(member.report));

    if let Some(master) = find(|report| report.accepts_sends) {
        return Ok(Some(Promoted::Serving(master)));
    }
    match find(|report| report.awaits_first_term).or_else(|| find(|report| report.is_master)) {
        Some(master) => Ok(Some(Promoted::Unfinished(master))),
        None => Err(PlanError::NoMasterHere(first.report.state())),
    }
}

/// The standby that a switch would promote.
///
/// # Errors
/// No standby follows without a problem.
pub fn choose_target(survey: &Survey) -> Result<Reporter<'_>, PlanError> {
    let best = survey.in_state(&[StandbyState::Standby]).into_iter().max_by_key(|Reporter { report, .. }| {
        let is_following = report.status.problem.is_none();
        let is_fit = (!report.is_learner, is_following, !has_shorter_log(report));
        (is_fit, report.configured_role.is_master(), report.position.log_end)
    });
    let target = best.ok_or_else(|| survey.no_standby())?;

    let Some(problem) = target.report.status.problem.clone() else { return Ok(target) };
    let address = target.address.to_owned();
    if survey.any_source().is_some() {
        return Err(PlanError::Unfit { address, problem });
    }
    Err(PlanError::UnfitWithoutSource { address, problem })
}

/// Whether the source still has unexpired messages that the standby has nowhere.
fn has_shorter_log(standby: &Report) -> bool {
    let begins_later = standby.source_log_start.is_some_and(|start| start < standby.log_start);
    begins_later && !standby.has_bucket && !standby.lacks_only_expired
}

/// Checks that a standby has the oldest messages of its source.
///
/// # Errors
/// Its promotion would lose them.
pub fn check_log_start(Reporter { address, report }: Reporter<'_>) -> Result<(), PlanError> {
    if has_shorter_log(report) {
        return Err(PlanError::ShorterLog { address: address.to_owned(), log_start: report.log_start });
    }
    Ok(())
}

/// Checks that controllers may elect the broker, which is too late to find out after its promotion.
///
/// # Errors
/// It is a learner.
pub fn check_electable(Reporter { address, report }: Reporter<'_>) -> Result<(), PlanError> {
    if report.is_learner { Err(PlanError::Learner(address.to_owned())) } else { Ok(()) }
}

/// Checks that `broker_count` brokers of this side suffice for the sends of a promoted broker.
///
/// # Errors
/// Every send would fail.
pub fn check_broker_count(survey: &Survey, target: Reporter<'_>, broker_count: usize) -> Result<(), PlanError> {
    let address = target.address.to_owned();
    let size_min = target.report.sync_state_size_min;
    if broker_count < size_min {
        return Err(PlanError::TooFewBrokers { address, size_min, broker_count });
    }

    let waits_for_slaves = target.report.controllers.is_some() || steps::is_sync(survey.this_side());
    let count_min = target.report.replica_count_min;
    if waits_for_slaves && broker_count < count_min {
        return Err(PlanError::TooFewReplicas { address, count_min, broker_count });
    }
    Ok(())
}

/// Returns the other side's master, if each of its members can become a standby, and a member again.
fn check_source(survey: &Survey) -> Result<Reporter<'_>, PlanError> {
    if let Some((address, failure)) = survey.silent(false).next() {
        return Err(PlanError::MemberSilent { address: address.to_owned(), failure: failure.to_string() });
    }
    if survey.peer_groups.is_none() {
        return Err(PlanError::MembersUnknown);
    }

    for broker in survey.brokers.iter().filter(|broker| !broker.is_on_this_side) {
        let error = match &broker.contact {
            Contact::Foreign => PlanError::MemberIsRocketMq,
            Contact::Report(report) if report.peer_name_servers.is_empty() => PlanError::MemberHasNoPeer,
            Contact::Report(report) if report.lacks_controllers => PlanError::MemberLacksControllers,
            Contact::Report(_) | Contact::Failed(_) => continue,
        };
        return Err(error(broker.address.clone()));
    }

    survey.source().ok_or(PlanError::NoSource)
}
