//! What undoes a switch in each state of the two sides. A switch can be undone until its target has served.

use super::command::Command;
use super::error::PlanError;
use super::steps::{Step, is_sync};
use super::survey::{Reporter, Survey};

/// How the other side gets to serve again.
#[derive(Clone, Debug)]
pub enum Cancel<'a> {
    /// Its master has not handed over.
    Resume {
        /// That master.
        master: Reporter<'a>,
        /// They end with [`Step::Serve`].
        steps: Vec<Step>,
    },
    /// Its master has handed over, and is promoted again.
    TakeBack {
        /// That master.
        former: Reporter<'a>,
        /// They end with [`Step::Serve`].
        steps: Vec<Step>,
    },
    /// It is RocketMQ, whose write permission the tool restores.
    RocketMq,
}

/// Plans `switch --cancel`.
///
/// # Errors
/// This side may have accepted sends, or the other side has no broker that could serve, or one of another group.
pub fn plan(survey: &Survey, now_ms: i64) -> Result<Cancel<'_>, PlanError> {
    survey.check_one_group()?;

    let handover = survey.handover_to_this_side();
    let is_unelected_successor = |member: &Reporter<'_>| {
        let is_successor = handover.is_some_and(|(_, handover)| handover.successor == member.address);
        is_successor && member.report.awaits_first_term && !member.report.is_master
    };
    if !survey.active_here().iter().all(is_unelected_successor) {
        return Err(PlanError::Promoted);
    }

    if let Some((former, handover)) = handover {
        if survey.report_of(&handover.successor).is_none() {
            return Err(PlanError::SuccessorSilent(handover.successor.clone()));
        }

        let promotion = survey.next_promotion(now_ms);
        let is_sync = is_sync(survey.other_side());
        let log_end_min = handover.log_end;
        let promote = Command::Promote { promotion, log_end_min, is_sync, is_failover: false, is_handed_over: true };
        let steps = vec![
            // With the later promotion, the successor rejects a switch that is still running elsewhere.
            Step::send(&handover.successor, Command::Outrank { promotion, handover_end: Some(handover.log_end) }),
            Step::AwaitRestart(former.address.to_owned()),
            Step::send(former.address, promote),
            Step::serve(former.address, survey.other_side()),
        ];
        return Ok(Cancel::TakeBack { former, steps });
    }
    if survey.foreign_source().is_some() || survey.awaiting_stop().is_some() {
        return Ok(Cancel::RocketMq);
    }

    // An interrupted cancellation may have promoted the former master already.
    let unfinished = survey.other_side().find(|broker| broker.report.awaits_first_term);
    let master = survey.source().or(unfinished).ok_or(PlanError::NothingToResume)?;
    let steps = vec![Step::send(master.address, Command::Resume), Step::serve(master.address, survey.other_side())];
    Ok(Cancel::Resume { master, steps })
}
