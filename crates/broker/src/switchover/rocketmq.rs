//! A planned switch from RocketMQ, whose master cannot be paused or fenced. Its operator must stop it for good.

use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use raptormq_config::{Properties, host_port};
use raptormq_protocol::body::KVTable;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::json;
use raptormq_protocol::unstable::BrokerStatus;
use raptormq_protocol::unstable::standby::StandbyState;
use raptormq_remoting::Request;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::group::{Check, Group, QUERY_TIMEOUT, STEP_TIMEOUT, until};
use super::survey::{self, Contact, Reporter, Survey};
use super::{CallFailure, FailureKind, Stopped, SwitchOptions, promotion, switch};
use crate::peers::standby::command::Command;
use crate::peers::standby::report::Report;

/// How long the log must stay the same to count as quiet. A standby copies the offsets within this time too.
const STILL_MIN: Duration = Duration::from_secs(3);
/// How often the master is checked while its operator stops it.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);

/// The standby for which an earlier run has already asked the operator to stop RocketMQ's master.
pub(super) fn awaiting_stop(survey: &Survey) -> Option<Reporter<'_>> {
    survey.in_state(&[StandbyState::Standby]).into_iter().find(|standby| standby.report.awaits_source_stop)
}

pub(super) async fn switch(
    group: &Group<'_>,
    survey: &Survey,
    target: Reporter<'_>,
    options: SwitchOptions,
) -> Result<(), Stopped> {
    let target_address = target.address;
    if !group.begins(&format!("promote {target_address} once RocketMQ's master has stopped")) {
        return Ok(());
    }

    let mut ha_address = None;
    if let Some(master) = survey.foreign_source() {
        ha_address = ha_address_in(&settings_of(group, &master.address).await?);
        switch::await_small_lag(group, target_address).await?;
        drain(group, target_address, options.quiet).await?;
        group.command(target_address, &Command::AwaitSourceStop { is_set: true }).await?;
        group.say(&format!(
            "now stop RocketMQ's master {} for good, and keep its slaves and name servers running; to go on with it \
             instead, use --cancel",
            master.address
        ));
    } else if !target.report.awaits_source_stop {
        return Err(Stopped("RocketMQ's master does not respond; start it, and repeat the command".to_owned()));
    }

    let survey = await_stop(group, target_address, ha_address.as_deref()).await?;
    let log_end = await_last_records(group, &survey, target_address).await?;

    // RocketMQ's name servers take the permissions from the new master's registration, but RaptorMQ's keep a drain.
    let _ = add_write_permission(group).await;
    promotion::promote(group, &survey, (target_address, log_end), promotion::next(&survey)).await
}

/// Sends producers elsewhere, and waits until the standby has all that they have sent.
async fn drain(group: &Group<'_>, target: &str, quiet: Duration) -> Result<(), Stopped> {
    remove_write_permission(group).await?;
    group.say(&format!("producers get no queues of this group now; waiting {} s for them to notice", quiet.as_secs()));

    let began = Instant::now();
    let mut log_end = 0;
    let mut changed_at = began;
    let still = until(2 * quiet + 2 * STILL_MIN, async || {
        let report = match group.report(target).await {
            Ok(report) => report,
            Err(failure) => return Check::NotYet(failure.text),
        };
        if report.position.log_end != log_end || report.status.lag_bytes != Some(0) {
            log_end = report.position.log_end;
            changed_at = Instant::now();
        }
        // A master restores the permission when it registers a changed topic. A failure was reported above.
        let _ = remove_write_permission(group).await;

        Check::that(began.elapsed() >= quiet && changed_at.elapsed() >= STILL_MIN, String::new)
    });
    if still.await.is_ok() {
        return Ok(());
    }

    group.warn(
        "RocketMQ's master still stores messages. Retries and due timers do no harm. But a producer with an order \
         configuration or a fixed queue ignores the routes, and an ASYNC_MASTER may stop before it has passed on that \
         producer's last messages, so stop such producers first",
    );
    switch::await_small_lag(group, target).await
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
            // The last round may have removed the permission after the other command had restored it.
            restore_write_permission(group, &survey).await?;
            return Err(Stopped("the switch was canceled".to_owned()));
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

        // The next round reports name servers that do not respond.
        let _ = remove_write_permission(group).await;
        sleep(WATCH_INTERVAL).await;
    }
}

/// Such a standby has the master's last records only when that connection has ended.
fn is_reading_from_master(standby: &Report) -> bool {
    standby.status.is_connected && standby.rocketmq_sender == standby.status.source
}

/// Sends nothing, because RocketMQ would take any bytes for a slave's acknowledgement.
async fn accepts_connections(address: Option<&str>) -> bool {
    let Some(address) = address else { return false };
    matches!(timeout(QUERY_TIMEOUT, TcpStream::connect(address)).await, Ok(Ok(_)))
}

/// Waits until the standby has all that the stopped master's slaves have, and returns where that ends.
async fn await_last_records(group: &Group<'_>, survey: &Survey, target: &str) -> Result<i64, Stopped> {
    let slaves = survey.brokers.iter().filter(|broker| !broker.is_on_this_side && broker.is_listed());
    let mut log_end = 0;
    for slave in slaves {
        let request = Request::new(RequestCode::GET_BROKER_RUNTIME_INFO);
        let response = group.operator.call(&slave.address, request, STEP_TIMEOUT).await?;
        let table = json::from_slice::<KVTable>(&response.body).unwrap_or_default();
        let slave_end = BrokerStatus::parse(&table.table).log_end;
        log_end = log_end.max(slave_end.ok_or_else(|| Stopped(format!("{} reports no commit log", slave.address)))?);
    }

    let caught_up = group.until_report(target, STEP_TIMEOUT, async |report| {
        let own_end = report.position.log_end;
        Check::that(own_end >= log_end, || format!("its log ends at offset {own_end}, and a slave's at {log_end}"))
    });
    caught_up.await.map_err(|obstacle| {
        Stopped(format!(
            "{target} lacks the last messages: {obstacle}; start RocketMQ's master, and repeat the command"
        ))
    })?;
    Ok(log_end)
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
