//! A promotion without the other side, which loses what no standby has copied.

use std::time::Duration;

use jiff::Timestamp;
use raptormq_protocol::unstable::standby::StandbyState;

use super::group::{Check, Group};
use super::survey::{self, Contact, Reporter, Survey};
use super::{CallFailure, FailureKind, Stopped, promotion};

/// How long a standby may take to notice that its source is gone.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(6);

pub(super) async fn run(group: &Group<'_>) -> Result<(), Stopped> {
    let survey = survey::take(group).await?;
    if let Some(outcome) = promotion::resume(group, &survey, &survey.active_here()).await {
        return outcome;
    }

    let candidates = survey.in_state(&[StandbyState::Standby, StandbyState::Replaced]);
    let target = promotion::fullest(candidates).ok_or_else(|| survey.no_standby())?;
    check_source_is_gone(group, &survey, target.address).await?;

    for (address, failure) in survey.silent(true) {
        group.warn(&format!("{address} may have more than {}, but does not respond: {failure}", target.address));
    }
    for difference in &target.report.status.differences {
        group.warn(&difference.to_string());
    }
    if target.report.has_trial_data {
        group.warn(&format!(
            "{} still has the messages and offsets of a trial, which become production's",
            target.address
        ));
    }
    state_loss(group, target);

    if !group.begins(&format!("promote {}", target.address)) {
        return Ok(());
    }
    let log_end = target.report.position.log_end;
    promotion::promote(group, &survey, (target.address, log_end), promotion::next(&survey)).await
}

async fn check_source_is_gone(group: &Group<'_>, survey: &Survey, target: &str) -> Result<(), Stopped> {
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
    let noticed = group.until_report(target, NOTICE_TIMEOUT, async |report| {
        Check::that(report.status.problem.is_some(), || {
            format!("{target} still follows the other side's master; {advice}")
        })
    });
    noticed.await.map(|_| ()).map_err(Stopped)
}

fn state_loss(group: &Group<'_>, Reporter { report, .. }: Reporter<'_>) {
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
