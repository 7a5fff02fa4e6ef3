//! A promotion without the other side, which loses what no standby has copied.

use std::time::Duration;

use jiff::Timestamp;
use raptormq_leadership::sides::report::Report;
use raptormq_leadership::switch::{plan, steps};
use raptormq_protocol::standby::StandbyState;

use super::group::{Check, Group};
use super::survey::{self, Contact, Reporter, Survey};
use super::{CallFailure, FailureKind, Stopped, controllers, promotion, rejoin, rocketmq};
use crate::peers::standby::command::Command;

/// How long a standby may take to notice that its source is gone.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(6);

pub(super) async fn run(group: &Group<'_>, survey: &Survey) -> Result<(), Stopped> {
    survey.check_one_side_is_active()?;
    if let Some(promoted) = plan::promoted(&survey.active_here())? {
        return promotion::resume(group, survey, promoted).await;
    }

    // During a drill, the copy is all that is left.
    let candidates = survey.in_state(&[
        StandbyState::Standby,
        StandbyState::Replaced,
        StandbyState::Detaching,
        StandbyState::Detached,
    ]);
    let target = promotion::fullest(candidates).ok_or_else(|| survey.no_standby())?;
    check_source_is_gone(group, survey, target).await?;
    plan::check_electable(target)?;
    controllers::check(group, survey, target).await?;

    for (address, failure) in survey.missing_here() {
        group.warn(&format!("{address} may have more than {}, but does not respond: {failure}", target.address));
    }
    for Reporter { address, report } in survey.in_state(&[StandbyState::Standby]) {
        if report.is_learner && report.position.log_end > target.report.position.log_end {
            group.warn(&format!(
                "{address} has a longer log, but is a learner; restart it without asyncLearner to lose less"
            ));
        }
    }
    warn_of_survivors(group, survey, target).await;
    for difference in &target.report.status.differences {
        group.warn(&difference.to_string());
    }
    if detached_at_ms(target.report).is_some() {
        group.warn(&format!(
            "{} still has the messages and offsets of a trial, which become production's",
            target.address
        ));
    }
    promotion::warn_of_role(group, survey, target);
    state_loss(group, target);
    warn_of_missing_parts(group, target);

    if !group.begins(&format!("promote {}", target.address)) {
        return Ok(());
    }
    copy_rest_from_rocketmq(group, target).await?;
    rejoin::leave_all(group, &survey.in_state(&[StandbyState::Detached])).await?;

    let command = Command::Promote {
        promotion: promotion::next(survey),
        log_end_min: target.report.position.log_end,
        is_sync: steps::is_sync(survey.this_side()),
        is_failover: true,
        is_handed_over: false,
    };
    group.command(target.address, &command).await?;
    promotion::finish(group, survey, target.address).await
}

async fn check_source_is_gone(group: &Group<'_>, survey: &Survey, target: Reporter<'_>) -> Result<(), Stopped> {
    let advice = "use `raptormq standby switch`, which loses nothing, or stop it first";

    // A broker that rejects the operator's account is running too.
    let rejects = survey.brokers.iter().find(|broker| {
        let is_rejection =
            matches!(broker.contact, Contact::Failed(CallFailure { kind: FailureKind::Rejected(_), .. }));
        is_rejection && broker.is_listed_master()
    });
    let foreign = survey.foreign_source().or(rejects).map(|master| master.address.as_str());
    if let Some(master) = survey.source().map(|master| master.address).or(foreign) {
        return Err(Stopped(format!("the other side's master {master} responds; {advice}")));
    }

    // The operator's machine may be the one that is cut off.
    let noticed = group.until_report(target.address, NOTICE_TIMEOUT, async |report| {
        Check::that(!report.has_source, || {
            format!("{} still follows the other side's master; {advice}", target.address)
        })
    });
    noticed.await.map(|_| ()).map_err(Stopped)
}

/// Lets the standby read what a slave of RocketMQ's lost master still has. Fails if that master returns meanwhile.
async fn copy_rest_from_rocketmq(group: &Group<'_>, target: Reporter<'_>) -> Result<(), Stopped> {
    let Some(sender) = &target.report.rocketmq_sender else { return Ok(()) };
    if !target.report.status.is_connected {
        return Ok(());
    }

    if let Err(reason) = rocketmq::await_rest_from_slave(group, target, sender).await {
        group.warn(&format!("no longer waiting for {} to copy the log of {sender}: {reason}", target.address));
    }
    check_source_is_gone(group, &survey::take(group).await?, target).await
}

/// Warns of the other side's slaves that have more than the standby, and that it does not read from.
async fn warn_of_survivors(group: &Group<'_>, survey: &Survey, target: Reporter<'_>) {
    let Report { status, position, rocketmq_sender, .. } = target.report;

    for broker in survey.brokers.iter().filter(|broker| !broker.is_on_this_side) {
        let address = &broker.address;
        let log_end = match &broker.contact {
            Contact::Report(report) => Some(report.position.log_end),
            Contact::Foreign => rocketmq::log_end_of(group, address).await.ok(),
            Contact::Failed(_) => None,
        };

        let is_being_read = status.is_connected && rocketmq_sender.as_ref() == Some(address);
        if log_end > Some(position.log_end) && !is_being_read {
            let advice = "making it that side's master may lose less";
            group.warn(&format!("{address} on the other side responds, and has a longer log; {advice}"));
        }
    }
}

/// The time of the loss does not cover what is older than the standby's log.
fn warn_of_missing_parts(group: &Group<'_>, Reporter { address, report }: Reporter<'_>) {
    if report.missing_parts.is_empty() {
        return;
    }

    let parts = report.missing_parts.join("; ");
    group.warn(&format!(
        "{address} lacks older data too ({parts}). Consumers of that wait, unless another standby has it. If the other \
         side returns, `rejoin` it and `switch` back; otherwise see `raptormq replicas resume -b {address}`"
    ));
}

/// When the trial began whose data the broker still has.
fn detached_at_ms(report: &Report) -> Option<i64> {
    if report.state() == StandbyState::Detached {
        return Some(report.promotion.at_ms);
    }
    if !report.has_trial_data {
        return None;
    }
    report.ended_copy.map(|copy| copy.at_ms)
}

fn state_loss(group: &Group<'_>, Reporter { report, .. }: Reporter<'_>) {
    if let Some(detached_at) = detached_at_ms(report).and_then(|at_ms| Timestamp::from_millisecond(at_ms).ok()) {
        group.say(&format!("what the other side has stored since `detach`, shortly before {detached_at:.3}, is lost"));
        return;
    }

    let status = &report.status;
    match status.complete_until_ms.and_then(|until_ms| Timestamp::from_millisecond(until_ms).ok()) {
        Some(until) => group.say(&format!("messages that the other side has stored after {until:.3} are lost")),
        None => group.say("the standby has copied no message, so all messages of the other side are lost"),
    }
    if let Some(lag_bytes @ 1..) = status.lag_bytes {
        group.say(&format!("the standby lacked {lag_bytes} bytes when its source last responded"));
    }

    match status.offsets_age_ms {
        Some(age_ms) => group.say(&format!(
            "the consumer offsets are {} s old; consumers repeat what they have received since",
            age_ms.div_ceil(1000)
        )),
        None => group.say("the age of the consumer offsets is unknown; consumers repeat what they have received since"),
    }
}
