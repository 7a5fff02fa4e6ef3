//! A planned switch from RocketMQ, whose master cannot be paused or fenced. Its operator must stop it for good.

use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use raptormq_config::{Properties, host_port};
use raptormq_leadership::sides::report::Report;
use raptormq_leadership::switch::steps;
use raptormq_protocol::body::{HARuntimeInfo, KVTable, PERM_WRITE};
use raptormq_protocol::broker_status::BrokerStatus;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::GetRouteInfoRequestHeader;
use raptormq_protocol::json;
use raptormq_protocol::route::TopicRouteData;
use raptormq_protocol::standby::StandbyState;
use raptormq_remoting::Request;
use tokio::time::{Instant, sleep, timeout};

use super::group::{Check, Group, QUERY_TIMEOUT, STEP_TIMEOUT, until};
use super::survey::{self, Broker, Contact, Reporter, Survey};
use super::{CallFailure, FailureKind, Stopped, SwitchOptions, promotion, switch};
use crate::metadata::names::SELF_TEST_TOPIC;
use crate::peers::standby::command::Command;

/// How long the log must stay the same to count as quiet. A standby copies the offsets within this time too.
const STILL_MIN: Duration = Duration::from_secs(3);
/// How often the master is checked while its operator stops it.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn switch(
    group: &Group<'_>,
    survey: &Survey,
    target: Reporter<'_>,
    options: SwitchOptions,
) -> Result<(), Stopped> {
    let target_address = target.address;
    check_reachable(survey, target)?;
    if !group.begins(&format!("promote {target_address} once RocketMQ's master has stopped")) {
        return Ok(());
    }

    if survey.foreign_source().is_some() {
        switch::await_standbys(group, target).await?;
    }

    let survey = match end_master(group, survey, target_address, options.quiet).await {
        Ok(survey) => survey,
        Err(reason) => return Err(give_up(group, survey, reason).await),
    };
    let log_end = await_last_records(group, &survey, target_address).await?;

    // RocketMQ's name servers take the permissions from the new master's registration, but RaptorMQ's keep a drain.
    let _ = add_write_permission(group).await;
    let steps = steps::promote(&survey, target_address, log_end, promotion::next(&survey), steps::SourceEnd::Stopped);
    promotion::take(group, &steps).await
}

/// The standby may reach servers that reject this tool, or that a firewall hides from it.
fn check_reachable(survey: &Survey, target: Reporter<'_>) -> Result<(), Stopped> {
    let advice = "this command must reach it too, with the same TLS options and an administrator's account";
    if survey.peer_groups.is_none() {
        return Err(Stopped(format!("no name server of RocketMQ responds; {advice}")));
    }
    if survey.foreign_source().is_some() || target.report.awaits_source_stop {
        return Ok(());
    }

    let master = target.report.status.source.as_deref().and_then(|address| survey.find(address));
    let failure = master.and_then(Broker::failure).map(|failure| format!(" ({failure})")).unwrap_or_default();
    Err(Stopped(format!("RocketMQ's master does not respond{failure}; {advice}")))
}

/// Has the operator stop RocketMQ's master, if it still runs. Returns the survey that shows its end.
async fn end_master(group: &Group<'_>, survey: &Survey, target: &str, quiet: Duration) -> Result<Survey, Stopped> {
    let Some(master) = survey.foreign_source() else { return await_stop(group, target, None).await };
    let ha_address = ha_address_in(&settings_of(group, &master.address).await?);

    drain(group, &master.address, target, quiet).await?;
    group.command(target, &Command::AwaitSourceStop { is_set: true }).await?;
    group.say(&format!(
        "now stop RocketMQ's master {} for good, and keep its slaves and name servers running; to go on with it instead, \
         use --cancel",
        master.address
    ));
    await_stop(group, target, ha_address.as_deref()).await
}

/// Restores the write permission after a failure. `--cancel` could not do that while the standby is down.
async fn give_up(group: &Group<'_>, survey: &Survey, reason: Stopped) -> Stopped {
    match restore_write_permission(group, survey).await {
        Ok(()) => Stopped(format!("{reason}. The group has its write permission again")),
        Err(failure) => Stopped(format!("{reason}. If RocketMQ's master is still running: {failure}")),
    }
}

/// Sends producers elsewhere, and waits until the standby has all that they have sent.
async fn drain(group: &Group<'_>, master: &str, target: &str, quiet: Duration) -> Result<(), Stopped> {
    remove_write_permission(group).await?;
    group.say(&format!("producers get no queues of this group now; waiting {} s for them to notice", quiet.as_secs()));

    let began = Instant::now();
    let mut log_end = 0;
    let mut changed_at = began;
    let still = until(2 * quiet + 2 * STILL_MIN, async || {
        let report = match switch::await_following(group, target).await {
            Ok(report) => report,
            Err(reason) => return Check::Met(Err(reason)),
        };
        if report.position.log_end != log_end || report.status.lag_bytes != Some(0) {
            log_end = report.position.log_end;
            changed_at = Instant::now();
        }
        // A master restores the permission when it registers a changed topic. A failure was reported above.
        let _ = remove_write_permission(group).await;

        let is_still = began.elapsed() >= quiet && changed_at.elapsed() >= STILL_MIN;
        if is_still { Check::Met(Ok(())) } else { Check::NotYet(String::new()) }
    });
    if let Ok(outcome) = still.await {
        outcome?;
        return await_present_end(group, master, target).await;
    }

    await_present_end(group, master, target).await?;
    group.warn(
        "RocketMQ's master still stores messages. Retries and due timers do no harm. But a producer with an order \
         configuration or a fixed queue ignores the routes, and an ASYNC_MASTER may stop before it has passed on that \
         producer's last messages, so stop such producers first",
    );
    switch::await_small_lag(group, target).await
}

/// Fails unless the standby gets what RocketMQ's master has now. A small lag may be out of date, or be that of a slave that is
/// stuck.
async fn await_present_end(group: &Group<'_>, master: &str, target: &str) -> Result<(), Stopped> {
    let master_end = log_end_of(group, master).await?;
    let caught_up = group.until_report(target, STEP_TIMEOUT, async |report| {
        Check::that(report.position.log_end >= master_end, || {
            if let Some(problem) = &report.status.problem {
                return problem.clone();
            }
            let sender = report.rocketmq_sender.as_deref().unwrap_or(master);
            format!("it reads from {sender}, so check that this broker keeps up with the master")
        })
    });
    caught_up.await.map(|_| ()).map_err(|obstacle| Stopped(format!("{target} does not catch up: {obstacle}")))
}

/// Waits until RocketMQ's master rejects connections, and its name servers list no master.
///
/// A stopping master closes its replication port last, and stores due delayed messages until then. `ha_address` is that
/// port; it is unknown only if the master had stopped before this run.
async fn await_stop(group: &Group<'_>, target: &str, ha_address: Option<&str>) -> Result<Survey, Stopped> {
    loop {
        let survey = survey::take(group).await?;
        let Some(standby) = survey.find(target).and_then(|target| target.report()) else {
            return Err(Stopped(format!("{target} does not respond; start it, and repeat the command")));
        };
        if !standby.awaits_source_stop {
            return Err(Stopped(format!("the switch was canceled, or {target} has restarted")));
        }
        if survey.peer_groups.is_none() {
            let reason = "no name server of RocketMQ responds, so nothing proves that its master has stopped";
            return Err(Stopped(format!("{reason}; start one, and repeat the command")));
        }

        let may_run = survey.brokers.iter().filter(|broker| !broker.is_on_this_side).any(|broker| {
            let refuses = matches!(broker.contact, Contact::Failed(CallFailure { kind: FailureKind::Unreachable, .. }));
            broker.is_listed_master() || (!broker.is_listed() && !refuses)
        });
        let has_noticed = standby.status.problem.is_some() && !is_reading_from_master(standby);
        if !may_run && has_noticed && !accepts_connections(ha_address).await {
            return Ok(survey);
        }

        note_master_end(group, &survey, Reporter { address: target, report: standby }).await;
        // The next round reports servers that do not respond.
        if remove_write_permission(group).await.is_ok() {
            let _ = group.command(target, &Command::KeepAwaiting).await;
        }
        sleep(WATCH_INTERVAL).await;
    }
}

/// Tells the standby how far the master's log has grown, because the standby may have lost its own link to that master.
async fn note_master_end(group: &Group<'_>, survey: &Survey, standby: Reporter<'_>) {
    let Some(master) = survey.foreign_source() else { return };
    // The master may stop at any moment.
    let Ok(Ok(log_end)) = timeout(QUERY_TIMEOUT, log_end_of(group, &master.address)).await else { return };

    if Some(log_end) > standby.report.source_log_end {
        let _ = group.command(standby.address, &Command::NoteSourceEnd { log_end }).await;
    }
}

/// Such a standby has the master's last records only when that connection has ended.
fn is_reading_from_master(standby: &Report) -> bool {
    standby.status.is_connected && standby.rocketmq_sender == standby.status.source
}

/// Sends nothing, because RocketMQ would take any bytes for a slave's acknowledgement.
async fn accepts_connections(address: Option<&str>) -> bool {
    let Some(address) = address else { return false };
    matches!(timeout(QUERY_TIMEOUT, raptormq_remoting::connect(address)).await, Ok(Ok(_)))
}

/// Waits until the standby has all that the stopped master has reported or its slaves have, and returns where that ends.
async fn await_last_records(group: &Group<'_>, survey: &Survey, target: &str) -> Result<i64, Stopped> {
    let slaves = survey.brokers.iter().filter(|broker| !broker.is_on_this_side && broker.is_listed());
    let mut log_end = survey.find(target).and_then(|target| target.report()?.source_log_end).unwrap_or(0);
    for slave in slaves {
        log_end = log_end.max(log_end_of(group, &slave.address).await?);
    }

    let caught_up = group.until_report(target, STEP_TIMEOUT, async |report| {
        let own_end = report.position.log_end;
        Check::that(own_end >= log_end, || format!("its log ends at offset {own_end}, and RocketMQ's at {log_end}"))
    });
    caught_up.await.map_err(|obstacle| {
        Stopped(format!(
            "{target} lacks the last messages: {obstacle}; start RocketMQ's master, and repeat the command"
        ))
    })?;
    Ok(log_end)
}

/// Before a failover: waits until the standby has all that `sender`, a slave of the lost master, has. Fails if the standby
/// gets no record for too long.
pub(super) async fn await_rest_from_slave(
    group: &Group<'_>,
    standby: Reporter<'_>,
    sender: &str,
) -> Result<(), Stopped> {
    let address = standby.address;
    let sender_end = log_end_of(group, sender).await?;

    let mut log_end = standby.report.position.log_end;
    let mut changed_at = Instant::now();
    while log_end < sender_end {
        let missing_bytes = sender_end - log_end;
        if changed_at.elapsed() >= STEP_TIMEOUT {
            let waited_s = STEP_TIMEOUT.as_secs();
            return Err(Stopped(format!("it lacks {missing_bytes} bytes, and has got no record for {waited_s} s")));
        }
        group.say(&format!("waiting for {address}, which still gets {missing_bytes} bytes from {sender}"));
        sleep(STILL_MIN).await;

        if let Ok(report) = group.report(address).await
            && report.position.log_end > log_end
        {
            log_end = report.position.log_end;
            changed_at = Instant::now();
        }
    }
    Ok(())
}

/// Where the commit log of one of RocketMQ's brokers ends.
pub(super) async fn log_end_of(group: &Group<'_>, address: &str) -> Result<i64, Stopped> {
    // RocketMQ 5 reads its whole timer wheel for the runtime information, so its master gets a cheaper query.
    let request = Request::new(RequestCode::GET_BROKER_HA_STATUS);
    if let Ok(response) = group.operator.call(address, request, QUERY_TIMEOUT).await
        && let Ok(status) = json::from_slice::<HARuntimeInfo>(&response.body)
        && status.master
    {
        return Ok(status.master_commit_log_max_offset);
    }

    let request = Request::new(RequestCode::GET_BROKER_RUNTIME_INFO);
    let response = group.operator.call(address, request, STEP_TIMEOUT).await?;

    let table = json::from_slice::<KVTable>(&response.body).unwrap_or_default();
    BrokerStatus::parse(&table.table).log_end.ok_or_else(|| Stopped(format!("{address} reports no commit log")))
}

pub(super) async fn cancel(group: &Group<'_>, survey: &Survey) -> Result<(), Stopped> {
    if !group.begins("let producers use RocketMQ's master again") {
        return Ok(());
    }

    for standby in survey.in_state(&[StandbyState::Standby]) {
        group.command(standby.address, &Command::AwaitSourceStop { is_set: false }).await?;
    }
    if survey.foreign_source().is_none() {
        group.say("no switch is in progress; start RocketMQ's master");
        return Ok(());
    }

    restore_write_permission(group, survey).await?;
    group.say("no switch is in progress, and producers may use RocketMQ's master");
    Ok(())
}

/// Whether a name server withholds a write permission that the master grants. A switch and `mqadmin wipeWritePerm` leave
/// the same traces.
pub(super) async fn is_drained(group: &Group<'_>, master: &str) -> bool {
    let names = group.peer_name_servers();
    let listings = join_all(names.iter().map(|name| lists_as_read_only(group, name))).await;
    if !listings.contains(&true) {
        return false;
    }

    let Ok(settings) = settings_of(group, master).await else { return true };
    let permission = settings.get("brokerPermission").and_then(|permission| permission.trim().parse::<i32>().ok());
    permission.is_none_or(|permission| permission & PERM_WRITE != 0)
}

/// Queries the route of a topic that every broker registers as writable.
async fn lists_as_read_only(group: &Group<'_>, name_server: &str) -> bool {
    let header = GetRouteInfoRequestHeader { topic: SELF_TEST_TOPIC, accept_standard_json_only: None };
    let request = Request::new(RequestCode::GET_ROUTEINFO_BY_TOPIC).header(&header);
    let Ok(response) = group.operator.call(name_server, request, QUERY_TIMEOUT).await else { return false };

    let route = json::from_slice::<TopicRouteData>(&response.body).unwrap_or_default();
    route.queue_datas.iter().any(|queues| queues.broker_name == group.name && queues.perm & PERM_WRITE == 0)
}

async fn remove_write_permission(group: &Group<'_>) -> Result<(), CallFailure> {
    call_name_servers(group, Request::new(RequestCode::WIPE_WRITE_PERM_OF_BROKER)).await
}

/// Name servers before 4.9.2 cannot add the permission, and later ones add it to read-only topics too. So the master must
/// also register all of its topics again, which it does when its `brokerPermission` is set, even to the same value.
async fn restore_write_permission(group: &Group<'_>, survey: &Survey) -> Result<(), Stopped> {
    let failed = |failure| Stopped(format!("cannot restore the write permission: {failure}; repeat --cancel"));
    if let Err(failure) = add_write_permission(group).await
        && failure.kind != FailureKind::Rejected(ResponseCode::REQUEST_CODE_NOT_SUPPORTED)
    {
        return Err(failed(failure));
    }

    // A master that starts registers all of its topics anyway.
    let Some(master) = survey.foreign_source() else { return Ok(()) };
    let settings = settings_of(group, &master.address).await?;
    let Some(permission) = settings.get("brokerPermission") else {
        return Err(Stopped(format!("{} reports no brokerPermission; restart it", master.address)));
    };

    let body = format!("brokerPermission={permission}\n").into_bytes();
    let request = Request::new(RequestCode::UPDATE_BROKER_CONFIG).body(body);
    group.operator.call(&master.address, request, STEP_TIMEOUT).await.map_err(failed)?;
    Ok(())
}

async fn add_write_permission(group: &Group<'_>) -> Result<(), CallFailure> {
    call_name_servers(group, Request::new(RequestCode::ADD_WRITE_PERM_OF_BROKER).field("keepTopicPerm", "true")).await
}

async fn settings_of(group: &Group<'_>, address: &str) -> Result<Properties, Stopped> {
    let response = group.operator.call(address, Request::new(RequestCode::GET_BROKER_CONFIG), QUERY_TIMEOUT).await?;
    Properties::parse(Path::new(address), &response.body)
        .map_err(|error| Stopped(format!("cannot read the settings of {address}: {error}")))
}

fn ha_address_in(settings: &Properties) -> Option<String> {
    let port = settings.get("haListenPort")?.trim().parse::<u16>().ok()?;
    Some(host_port::join(settings.get("brokerIP2")?.trim(), port))
}

/// Name servers do not replicate, so each one that is running must accept the request.
async fn call_name_servers(group: &Group<'_>, request: Request) -> Result<(), CallFailure> {
    let request = request.field("brokerName", &group.name);
    let names = group.peer_name_servers();
    let outcomes = join_all(names.iter().map(|name| group.operator.call(name, request.clone(), QUERY_TIMEOUT))).await;

    let is_accepted = outcomes.iter().any(Result::is_ok);
    let mut failures = outcomes.into_iter().filter_map(Result::err);
    failures.find(|failure| !is_accepted || failure.kind != FailureKind::Unreachable).map_or(Ok(()), Err)
}
