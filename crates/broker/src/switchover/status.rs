//! The state of every broker on both sides.

use std::time::Duration;

use raptormq_leadership::sides::report::Report;
use raptormq_leadership::switch::plan;
use raptormq_protocol::standby::{StandbyState, StandbyStatus};
use serde::Serialize;

use super::group::{Check, Group};
use super::survey::{Broker, Contact, Reporter, Survey};
use super::{Operator, Selection, Stopped, controllers, no_standbys, rocketmq, select, settings, survey_all};

/// How long a master may take to find a standby that has just registered.
const LOOK_TIMEOUT: Duration = Duration::from_secs(3);

/// One broker, as `raptormq standby status` shows it.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct BrokerStatus {
    /// Its group.
    pub broker_name: String,
    /// The address for clients.
    pub address: String,
    /// Whether it belongs to the selected name servers.
    pub is_on_this_side: bool,
    /// Whether it is the master of its side.
    pub is_master: bool,
    /// `None` if the broker is RocketMQ, or has not responded.
    #[serde(flatten)]
    pub status: Option<StandbyStatus>,
    /// Why the broker has not responded.
    pub error: Option<String>,
    /// What would make a switch or a failover fail or unsafe, and shows only in a comparison of the two sides.
    pub pairing_problem: Option<String>,
}

/// Lists the brokers of the selected groups, those of this side first.
///
/// # Errors
/// No name server of this side responds, or no group has a standby.
pub async fn status(operator: &dyn Operator, selection: Selection<'_>) -> Result<Vec<BrokerStatus>, Stopped> {
    let surveyed = select(survey_all(operator, selection.name_servers).await?, selection)?;
    if selection.broker_name.is_none() && !surveyed.iter().any(|(_, survey)| survey.is_paired()) {
        return Err(no_standbys());
    }

    let mut brokers = Vec::new();
    for (group, mut survey) in surveyed {
        survey.brokers.sort_by_key(|broker| (!broker.is_on_this_side, broker.address.clone()));
        let mut pairing_problems = Vec::new();
        for broker in &survey.brokers {
            pairing_problems.push(pairing_problem(&group, &survey, broker).await);
        }

        for (broker, pairing_problem) in survey.brokers.into_iter().zip(pairing_problems) {
            let is_master = broker.report().map_or(broker.is_listed_master(), |report| report.is_master);
            let (status, error) = match broker.contact {
                Contact::Report(report) => (Some(report.status), None),
                Contact::Foreign => (None, None),
                Contact::Failed(failure) => (None, Some(failure.text)),
            };
            brokers.push(BrokerStatus {
                broker_name: group.name.clone(),
                address: broker.address,
                is_on_this_side: broker.is_on_this_side,
                is_master,
                status,
                error,
                pairing_problem,
            });
        }
    }
    Ok(brokers)
}

async fn pairing_problem(group: &Group<'_>, survey: &Survey, broker: &Broker) -> Option<String> {
    if !survey.is_paired() {
        return problem_of_unpaired(survey, broker);
    }
    if survey.foreign_source().is_some_and(|master| master.address == broker.address) {
        return problem_of_rocketmq(group, survey, &broker.address).await;
    }

    let report = broker.report()?;
    if report.is_active_master()
        && let Some(problem) = problem_of_master(group, survey, broker, report).await
    {
        return Some(problem);
    }
    match report.state() {
        StandbyState::Active => problem_of_member(report).map(str::to_owned),
        StandbyState::Standby => problem_of_standby(group, survey, broker, report).await,
        StandbyState::Replaced | StandbyState::Detaching | StandbyState::Detached => None,
    }
}

/// Reported once for a group: at its master, or else at its first broker.
fn problem_of_unpaired(survey: &Survey, broker: &Broker) -> Option<String> {
    let master = survey.brokers.iter().find(|broker| broker.is_listed_master());
    let first = master.or(survey.brokers.first())?;
    if first.address != broker.address {
        return None;
    }
    Some("this group has no standby, so a switch or a failover would leave it out; start one".to_owned())
}

/// What an unfinished switch leaves behind, or would.
fn problem_of_member(member: &Report) -> Option<&'static str> {
    if member.lacks_controllers {
        return Some("this broker has no contact with its controllers; start them, or correct its controllerAddr");
    }
    if member.awaits_first_term {
        return Some("this broker was promoted, but does not serve yet; repeat the command that has promoted it");
    }
    if member.is_master && !member.accepts_sends {
        return Some("this master accepts no sends; if a switch was interrupted, finish it, or add --cancel");
    }
    None
}

async fn problem_of_standby(group: &Group<'_>, survey: &Survey, broker: &Broker, report: &Report) -> Option<String> {
    if report.awaits_source_stop {
        return Some("a switch waits for RocketMQ's master to stop; finish it, or add --cancel".to_owned());
    }

    let standby = Reporter { address: &broker.address, report };
    if broker.is_on_this_side
        && let Err(reason) = check_promotion(group, survey, standby).await
    {
        return Some(reason.to_string());
    }
    settings::problem_of(survey, standby, broker.is_on_this_side)
}

async fn check_promotion(group: &Group<'_>, survey: &Survey, standby: Reporter<'_>) -> Result<(), Stopped> {
    let replica_count = survey.replicas().count();
    if replica_count == 0 {
        plan::check_electable(standby)?;
    }
    plan::check_broker_count(survey, standby, replica_count)?;
    if plan::choose_target(survey).is_ok_and(|target| target.address == standby.address) {
        plan::check_log_start(standby)?;
    }
    controllers::check_address(group, survey, standby).await
}

async fn problem_of_rocketmq(group: &Group<'_>, survey: &Survey, master: &str) -> Option<String> {
    let has_standby = survey.brokers.iter().any(|broker| broker.is_on_this_side) && survey.active_here().is_empty();
    // A standby that waits for the stop reports the switch itself.
    if !has_standby || survey.awaiting_stop().is_some() || !rocketmq::is_drained(group, master).await {
        return None;
    }

    let problem = "its name servers give producers no queues of this group. Unless you have removed the write permission \
                   yourself, a switch is running or was interrupted; finish it, or add --cancel";
    Some(problem.to_owned())
}

async fn problem_of_master(group: &Group<'_>, survey: &Survey, master: &Broker, report: &Report) -> Option<String> {
    if let Err(reason) = survey.check_one_side_is_active() {
        return master.is_on_this_side.then(|| reason.to_string());
    }
    if report.accepts_sends
        && let Some(successor) = survey.successor_of(report)
    {
        let advice = "stop it if it does not step aside, and give it the current files and peerNamesrvAddr";
        return Some(format!(
            "this master accepts sends beside {}, which was promoted later; {advice}",
            successor.address
        ));
    }
    if let Some(rival) = survey.foreign_source()
        && master.is_on_this_side
    {
        return Some(format!("RocketMQ's master {} accepts sends beside this one; stop it for good", rival.address));
    }

    let opposite = survey.brokers.iter().filter(|broker| broker.is_on_this_side != master.is_on_this_side);
    let opposite: Vec<&Broker> = opposite.filter(|broker| broker.report().is_some()).collect();
    if opposite.is_empty() {
        // A master that has replaced RocketMQ keeps the key for the clients of RocketMQ's name servers.
        let has_replaced_rocketmq = report.promotion.number > 0 && report.sources.is_empty();
        let problem = "this master has no running standby; start one, or check its peerNamesrvAddr";
        return (!has_replaced_rocketmq).then(|| problem.to_owned());
    }
    if opposite.iter().any(|broker| broker.is_listed_master()) {
        return None;
    }

    let found = group.until_report(&master.address, LOOK_TIMEOUT, async |report| {
        Check::that(opposite.iter().any(|standby| report.peer_members.contains(&standby.address)), || {
            let advice = "set its peerNamesrvAddr to their name servers, and let it reach those";
            format!("this master has not found its standbys, so it could not become a standby itself; {advice}")
        })
    });
    found.await.err()
}
