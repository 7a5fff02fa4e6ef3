//! Makes a side that has served without its source a standby again. Each broker first saves what only it has.

use futures_util::future::try_join_all;
use raptormq_leadership::sides::record::Promotion;
use raptormq_protocol::standby::StandbyState;

use super::Stopped;
use super::group::{Check, Group, RESTART_TIMEOUT, STEP_TIMEOUT};
use super::survey::{self, Reporter};
use crate::peers::standby::command::Command;

pub(super) async fn run(group: &Group<'_>) -> Result<(), Stopped> {
    let survey = survey::take(group).await?;
    survey.check_one_side_is_active()?;
    if !survey.active_here().is_empty() {
        let advice = "select the side that must become a standby with -n";
        return Err(Stopped(format!("this side is active, and no later promotion has replaced it; {advice}")));
    }

    let brokers: Vec<Reporter<'_>> = survey.this_side().collect();
    if brokers.is_empty() {
        return Err(survey.no_standby().into());
    }
    if let Some(broker) = brokers.iter().find(|broker| broker.report.peer_name_servers.is_empty()) {
        let advice = "set it to the other side's name servers, with `mqadmin updateBrokerConfig -b` for example";
        return Err(Stopped(format!("{} has no peerNamesrvAddr, so it could not follow; {advice}", broker.address)));
    }
    let Some((source, promotion)) = survey.any_source() else {
        if let Some(rejection) = survey.account_rejection() {
            return Err(rejection.into());
        }
        let advice = "start it, check peerNamesrvAddr, or use `raptormq standby failover` if that side is lost";
        return Err(Stopped(format!("the other side has no master to follow; {advice}")));
    };
    for (address, failure) in survey.missing_here() {
        group.warn(&format!("repeat the command for {address} when it responds: {failure}"));
    }
    if !survey.in_state(&[StandbyState::Detached]).is_empty() {
        group.warn("stop the trial's clients first: these name servers may lead them to production again");
    }

    let addresses = Vec::from_iter(brokers.iter().map(|broker| broker.address)).join(", ");
    if !group.begins(&format!("have {addresses} follow {source}, and save what only they have in raptormq.saved")) {
        return Ok(());
    }

    // A standby would join a master of its own side that still serves.
    leave_all(group, &brokers).await?;
    try_join_all(brokers.iter().map(|broker| follow(group, broker.address, promotion))).await?;

    group.say(&format!("this side is a standby of {source}"));
    Ok(())
}

/// Waits until none of the brokers is a member of its side. Slaves go first, so that none is elected.
pub(super) async fn leave_all(group: &Group<'_>, brokers: &[Reporter<'_>]) -> Result<(), Stopped> {
    for is_master in [false, true] {
        let members = brokers.iter().filter(|broker| broker.report.state().is_member());
        let leaving = members.filter(|member| member.report.is_master == is_master);
        try_join_all(leaving.map(|member| leave(group, *member))).await?;
    }
    Ok(())
}

/// A member of a detached copy needs a command to stop serving. An active member steps aside by itself.
async fn leave(group: &Group<'_>, Reporter { address, report }: Reporter<'_>) -> Result<(), Stopped> {
    if report.state() == StandbyState::Detached {
        // The broker may be restarting already, because it has seen another member leave.
        let _ = group.command(address, &Command::LeaveCopy).await;
    }

    let left = group.until_report(address, STEP_TIMEOUT, async |report| {
        Check::that(!report.state().is_member(), || "it does not reach the other side; see its log".to_owned())
    });
    left.await.map(|_| ()).map_err(|obstacle| Stopped(format!("{address} has not stepped aside: {obstacle}")))
}

async fn follow(group: &Group<'_>, address: &str, promotion: Promotion) -> Result<(), Stopped> {
    let following = group.until_report(address, RESTART_TIMEOUT, async |report| {
        let needs_consent = report.has_diverged && !report.is_rejoining;
        if needs_consent || report.state() != StandbyState::Standby || report.promotion > promotion {
            return match group.command(address, &Command::Rejoin { promotion }).await {
                Ok(_) => Check::NotYet("it is restarting".to_owned()),
                Err(reason) => Check::NotYet(reason.to_string()),
            };
        }

        match &report.status.problem {
            Some(problem) => Check::NotYet(problem.clone()),
            None => Check::Met(()),
        }
    });
    following.await.map(|_| ()).map_err(|obstacle| Stopped(format!("{address} does not follow yet: {obstacle}")))
}
