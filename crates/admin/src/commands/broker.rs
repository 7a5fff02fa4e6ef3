//! Commands for individual brokers: settings, statistics and cleanup.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raptormq_client::Admin;
use raptormq_client::unstable::configure_cold_reads;
use raptormq_protocol::collections::CollectTree;
use serde_json::json;

use crate::cluster::lag;
use crate::cluster::setting_change::{ServerKind, SettingChange, is_raptormq};
use crate::cluster::targets::{self, MASTER_ID};
use crate::command::{Arguments, Command, Kind, Opt, Run};
use crate::failure::{Failure, Result};
use crate::output::text::{self, truncate};
use crate::rules::Rule;
use crate::session::{Session, line, print, record};

const BROKER: Opt = Opt::value("b", "brokerAddr", "The broker, host:port");
const CLUSTER: Opt = Opt::value("c", "clusterName", "All brokers of this cluster").with(&[Rule::IgnoredWith("b")]);
const ALL: Opt = Opt::value("c", "cluster", "All brokers of this cluster (default without -b: all clusters)")
    .with(&[Rule::IgnoredWith("b"), Rule::Means("", "all clusters")]);

pub(crate) const UPDATE_CONFIG: Command = Command {
    name: "updateBrokerConfig",
    about: "Change a setting of brokers at runtime",
    kind: Kind::Changes,
    options: &[
        BROKER,
        Opt::value("c", "clusterName", "All masters of this cluster").with(&[Rule::IgnoredWith("b")]),
        Opt::value("a", "updateAllBroker", "With -c: whether to update slaves too, true or false")
            .with(&[Rule::IgnoredWith("b")]),
        Opt::value("k", "key", "Key of the setting").required(),
        Opt::value("v", "value", "The new value").required(),
    ],
    run: Run::Handler(|session, arguments| Box::pin(update_config(session, arguments))),
};

pub(crate) const GET_CONFIG: Command = Command {
    name: "getBrokerConfig",
    about: "Show the settings of brokers",
    kind: Kind::Shows,
    options: &[BROKER, CLUSTER],
    run: Run::Handler(|session, arguments| Box::pin(get_config(session, arguments))),
};

pub(crate) const STATUS: Command = Command {
    name: "brokerStatus",
    about: "Show the runtime statistics of brokers",
    kind: Kind::Shows,
    options: &[BROKER.one_of(), CLUSTER.one_of()],
    run: Run::Handler(|session, arguments| Box::pin(status(session, arguments))),
};

pub(crate) const CONSUME_STATS: Command = Command {
    name: "brokerConsumeStats",
    about: "Show the progress of all consumer groups on a broker",
    kind: Kind::Shows,
    options: &[
        BROKER.required(),
        Opt::number("t", "timeoutMillis", "Request timeout in milliseconds (default: 50000)"),
        Opt::number("l", "level", "Only queues whose lag is at least this many messages"),
        Opt::value("o", "order", "Whether to show only globally ordered topics, true or false"),
    ],
    run: Run::Handler(|session, arguments| Box::pin(consume_stats(session, arguments))),
};

pub(crate) const CLEAN_QUEUES: Command = Command {
    name: "cleanExpiredCQ",
    about: "Delete consume queue data of expired messages",
    kind: Kind::Changes,
    options: &[BROKER, ALL],
    run: Run::Handler(|session, arguments| Box::pin(clean(session, arguments, Task::Queues))),
};

pub(crate) const CLEAN_TOPICS: Command = Command {
    name: "cleanUnusedTopic",
    about: "Delete the consume queues of deleted topics",
    kind: Kind::Changes,
    options: &[BROKER, ALL],
    run: Run::Handler(|session, arguments| Box::pin(clean(session, arguments, Task::Topics))),
};

pub(crate) const DELETE_LOG: Command = Command {
    name: "deleteExpiredCommitLog",
    about: "Delete expired commit log files",
    kind: Kind::Changes,
    options: &[BROKER, ALL],
    run: Run::Handler(|session, arguments| Box::pin(clean(session, arguments, Task::Log))),
};

pub(crate) const RESET_MASTER_FLUSH_OFFSET: Command = Command {
    name: "resetMasterFlushOffset",
    about: "Set the master flush offset on a slave; only RocketMQ's slaves use it",
    kind: Kind::Changes,
    options: &[Opt::value("b", "brokerAddr", "The broker, host:port"), Opt::number("o", "offset", "The offset")],
    run: Run::Handler(|session, arguments| Box::pin(reset_master_flush_offset(session, arguments))),
};

pub(crate) const SET_READ_AHEAD: Command = Command {
    name: "setCommitLogReadAheadMode",
    about: "Enable or disable read-ahead for the commit log",
    kind: Kind::Changes,
    options: &[
        BROKER,
        CLUSTER,
        Opt::number("m", "commitLogReadAheadMode", "0 enables read-ahead, 1 disables it").required(),
    ],
    run: Run::Handler(|session, arguments| Box::pin(set_read_ahead(session, arguments))),
};

pub(crate) const GET_COLD_DATA_FLOW_CTR_INFO: Command = Command {
    name: "getColdDataFlowCtrInfo",
    about: "Show the cold reads of groups, and what rate limits have affected",
    kind: Kind::Shows,
    options: &[BROKER, CLUSTER],
    run: Run::Handler(|session, arguments| Box::pin(cold_read_info(session, arguments))),
};

const MASTERS: Opt = Opt::value("c", "clusterName", "All masters of this cluster").with(&[Rule::IgnoredWith("b")]);
const GROUP: Opt = Opt::value("g", "consumerGroup", "Name of the group").required();

pub(crate) const UPDATE_COLD_DATA_FLOW_CTR_GROUP_CONFIG: Command = Command {
    name: "updateColdDataFlowCtrGroupConfig",
    about: "Set a group's threshold for cold reads",
    kind: Kind::Changes,
    options: &[BROKER, MASTERS, GROUP, Opt::number("v", "threshold", "Bytes per 5 seconds").required()],
    run: Run::Handler(|session, arguments| Box::pin(set_cold_read_threshold(session, arguments))),
};

pub(crate) const REMOVE_COLD_DATA_FLOW_CTR_GROUP_CONFIG: Command = Command {
    name: "removeColdDataFlowCtrGroupConfig",
    about: "Return a group to the default threshold for cold reads",
    kind: Kind::Changes,
    options: &[BROKER, MASTERS, GROUP],
    run: Run::Handler(|session, arguments| Box::pin(remove_cold_read_threshold(session, arguments))),
};

async fn broker_or_masters(session: &Session<'_>, arguments: &Arguments) -> Result<BTreeSet<String>> {
    match (arguments.get("b"), arguments.get("c")) {
        (Some(address), _) => Ok(BTreeSet::from([address.to_owned()])),
        (None, Some(cluster)) => targets::masters(session, cluster).await,
        (None, None) => Err(Failure::Usage),
    }
}

async fn set_cold_read_threshold(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let (group, text) = (arguments.require("g")?, arguments.require("v")?);
    let invalid = || Failure::argument(format!("-v {text}: expected a positive number of bytes per 5 seconds"));
    let bytes = arguments.number::<i64>("v")?.filter(|bytes| *bytes > 0).ok_or_else(invalid)?;
    for address in broker_or_masters(session, arguments).await? {
        let work = configure_cold_reads(&session.admin, &address, group, Some(bytes.unsigned_abs()));
        let remark = session
            .change(format_args!("set the cold read threshold of {group} to {bytes} on broker {address}"), work)
            .await?;
        if let Some(remark) = remark {
            session.report(&format!("{address}: {remark}"));
        }
        if !session.is_dry_run() {
            line!(session, "updateColdDataFlowCtrGroupConfig success, {address}");
        }
    }
    Ok(())
}

async fn remove_cold_read_threshold(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let group = arguments.require("g")?;
    for address in broker_or_masters(session, arguments).await? {
        let work = configure_cold_reads(&session.admin, &address, group, None);
        let remark =
            session.change(format_args!("remove the cold read threshold of {group} on broker {address}"), work).await?;
        if let Some(remark) = remark {
            session.report(&format!("{address}: {remark}"));
        }
        if !session.is_dry_run() {
            line!(session, "remove broker cold read threshold success, {address}");
        }
    }
    Ok(())
}

async fn cold_read_info(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let brokers = match (arguments.get("b"), arguments.get("c")) {
        (Some(address), _) => vec![(format!("============{address}============"), Some(address.to_owned()))],
        (None, Some(cluster)) => brokers_with_headings(session, cluster).await?,
        (None, None) => return Err(Failure::argument("specify a broker with -b HOST:PORT or a cluster with -c NAME")),
    };
    for (head, address) in brokers {
        line!(session, " {head}");
        let Some(address) = address else { continue };
        let info = session.admin.cold_read_info(&address).await?;
        let readers = info.readers.iter().map(|(group, reader)| {
            let (first, last) = (text::time(reader.first_read_ms), text::time(reader.last_read_ms));
            (group, json!({"coldAcc": reader.bytes, "createTimeFormat": first, "lastColdReadTimeFormat": last}))
        });
        let limited = info.limited.iter().map(|limited| {
            json!({
                "scope": limited.scope, "name": limited.name, "operation": limited.operation,
                "rejected": limited.rejected, "delayed": limited.delayed, "lastLimitedAgoMs": limited.last_limited_ago_ms,
            })
        });
        // In RocketMQ's order.
        let mut fields = vec![
            ("globalAcc", json!(info.global_bytes)),
            ("cgColdReadThreshold", json!(info.default_threshold)),
            ("configTable", json!(info.group_thresholds)),
            ("globalColdReadThreshold", json!(info.global_threshold)),
            ("runtimeTable", json!(readers.collect_tree::<BTreeMap<_, _>>())),
        ];
        if !info.limited.is_empty() {
            fields.push(("rateLimitTable", limited.collect()));
        }
        let lines: Vec<_> = fields.iter().map(|(key, value)| format!("\t\"{key}\":{value}")).collect();
        line!(session, "{{\n{}\n}}", lines.join(",\n"));
        if session.is_json() {
            fields.insert(0, ("brokerAddr", json!(address)));
            session.record(&fields)?;
        }
    }
    Ok(())
}

async fn set_read_ahead(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let reads_ahead = match arguments.number::<i64>("m")? {
        Some(0) => true,
        Some(1) => false,
        _ => {
            line!(session, "set the read mode error; 0 is default, 1 random read");
            return Err(Failure::argument(format!("-m {}: expected 0 or 1", arguments.require("m")?)));
        }
    };
    let brokers = match (arguments.get("b"), arguments.get("c")) {
        (Some(address), _) => vec![(format!("============{address}============"), Some(address.to_owned()))],
        (None, Some(cluster)) => brokers_with_headings(session, cluster).await?,
        (None, None) => return Err(Failure::Usage),
    };
    for (head, address) in brokers {
        line!(session, " {head}");
        let Some(address) = address else { continue };
        if session.is_dry_run() {
            let what = if reads_ahead { "enable" } else { "disable" };
            session.change(format_args!("{what} commit log read-ahead on broker {address}"), async { Ok(()) }).await?;
            continue;
        }
        let response = session.admin.set_read_ahead(&address, reads_ahead).await?;
        line!(session, "commitLog set readAhead mode rstStr{response}");
    }
    Ok(())
}

async fn reset_master_flush_offset(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let address = arguments.require("b")?;
    let missing = || Failure::argument("missing required option -o");
    let offset = arguments.number("o")?.ok_or_else(missing)?;
    let work = session.admin.reset_master_flush_offset(address, offset);
    session.change(format_args!("set the master flush offset of {address} to {offset}"), work).await?;
    match is_raptormq(session, address).await {
        true => {
            line!(session, "nothing was changed: {address} runs RaptorMQ, which has no master flush offset to reset")
        }
        false => line!(session, "reset master flush offset to {offset} success"),
    }
    Ok(())
}

async fn update_config(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let change =
        SettingChange { kind: ServerKind::Broker, key: arguments.require("k")?, value: arguments.require("v")? };
    if let Some(address) = arguments.get("b") {
        change.apply(session, address).await?;
        line!(session, "update broker config success, {address}");
        return Ok(());
    }
    let Some(cluster) = arguments.get("c") else { return Err(Failure::Usage) };
    // RocketMQ ignores the value of -a, so scripts pass any word.
    let includes_slaves = arguments.has("a") && !arguments.is("a", "false");
    let addresses = if includes_slaves {
        running_members(session, cluster).await?
    } else {
        targets::masters(session, cluster).await?
    };
    for address in addresses {
        match change.apply(session, &address).await {
            Ok(()) => line!(session, "update broker config success, {address}"),
            Err(failure) => session.report_failure(&failure),
        }
    }
    Ok(())
}

/// The registered brokers of a cluster, with a failure for each master that is missing among them.
async fn running_members(session: &Session<'_>, cluster: &str) -> Result<BTreeSet<String>> {
    let groups = targets::groups_with_slaves(session, cluster).await?;
    for group in groups.iter().filter(|group| !group.broker_addrs.contains_key(&MASTER_ID)) {
        session.missed_brokers.mark_reported(&group.broker_name);
        let text = format!("broker {} has no master; repeat the command when it is back", group.broker_name);
        session.report_failure(&Failure::argument(text));
    }
    Ok(groups.into_iter().flat_map(|group| group.broker_addrs.into_values()).collect_tree())
}

async fn get_config(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    if let Some(address) = arguments.get("b") {
        return print_config(session, &format!("============{address}============"), address).await;
    }
    let Some(cluster) = arguments.get("c") else {
        return Err(Failure::argument("specify a broker with -b HOST:PORT or a cluster with -c NAME"));
    };
    for (head, address) in brokers_with_headings(session, cluster).await? {
        match address {
            Some(address) => print_config(session, &head, &address).await?,
            None => line!(session, "{head}"),
        }
    }
    Ok(())
}

/// Returns a heading and an address for each broker of a cluster, with slaves after their master. A missing master has
/// no address.
async fn brokers_with_headings(session: &Session<'_>, cluster: &str) -> Result<Vec<(String, Option<String>)>> {
    let mut all = Vec::new();
    for group in targets::groups_with_slaves(session, cluster).await? {
        let master = group.broker_addrs.get(&MASTER_ID);
        let name = master.map_or("NO_MASTER", String::as_str);
        all.push((format!("============Master: {name}============"), master.cloned()));
        for slave in group.broker_addrs.iter().filter(|(id, _)| **id != MASTER_ID).map(|(_, address)| address) {
            all.push((format!("============My Master: {name}=====Slave: {slave}============"), Some(slave.clone())));
        }
    }
    Ok(all)
}

async fn print_config(session: &Session<'_>, head: &str, address: &str) -> Result<()> {
    line!(session, "{head}");
    let settings = session.admin.broker_config(address).await?;
    record!(session, "address": address, "settings": settings);
    for (key, value) in settings {
        line!(session, "{key:<50}=  {value}");
    }
    line!(session);
    Ok(())
}

async fn status(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    if let Some(address) = arguments.get("b") {
        let statistics = session.admin.runtime_info(address).await?;
        record!(session, "address": address, "figures": statistics);
        for (key, value) in statistics {
            line!(session, "{key:<32}: {value}");
        }
        return Ok(());
    }
    let addresses = match arguments.get("c") {
        Some(cluster) => targets::members(session, cluster).await?,
        None => {
            let groups = session.admin.cluster_info().await?.broker_addr_table.into_values();
            groups.flat_map(|group| group.broker_addrs.into_values()).collect_tree()
        }
    };
    if addresses.is_empty() && !session.has_failed() {
        return Err(Failure::argument(
            "no broker is registered; start one with -n and the address of this name server",
        ));
    }
    for address in addresses {
        match session.admin.runtime_info(&address).await {
            Ok(statistics) => {
                record!(session, "address": address, "figures": statistics);
                for (key, value) in statistics {
                    line!(session, "{address:<24} {key:<32}: {value}");
                }
            }
            Err(error) => session.report_failure(&error.into()),
        }
    }
    Ok(())
}

async fn consume_stats(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let address = arguments.require("b")?;
    let level: i64 = arguments.number("l")?.unwrap_or(0);
    let timeout = Duration::from_millis(arguments.number("t")?.unwrap_or(50_000));
    let admin = session.admin.with_timeout(timeout);
    let stats = admin.counting_unacked().all_consume_stats(address, arguments.boolean("o").unwrap_or(false)).await?;
    line!(
        session,
        "{:<64}  {:<64}  {:<32}  {:<4}  {:<20}  {:<20}  {:<20}  #LastTime",
        "#Topic",
        "#Group",
        "#Broker Name",
        "#QID",
        "#Broker Offset",
        "#Consumer Offset",
        "#Diff"
    );
    // The response's own total is lowered by offsets beyond the end of a queue.
    let (groups, mut total) = (stats.consume_stats_list.iter().flatten(), 0);
    for (group, queues) in groups.flat_map(|(group, stats)| stats.iter().map(move |stats| (group, stats))) {
        for (queue, offset) in &queues.offset_table {
            let diff = lag::diff(offset);
            total += diff;
            if diff < level || offset.last_timestamp <= 0 {
                continue;
            }
            record!(
                session,
                "topic": queue.topic,
                "group": group,
                "brokerName": queue.broker_name,
                "queueId": queue.queue_id,
                "brokerOffset": offset.broker_offset,
                "consumerOffset": offset.consumer_offset,
                "diff": diff,
                "lastTimestamp": offset.last_timestamp,
            );
            line!(
                session,
                "{:<64}  {group:<64}  {:<32}  {:<4}  {:<20}  {:<20}  {diff:<20}  {}",
                truncate(&queue.topic, 64),
                truncate(&queue.broker_name, 32),
                queue.queue_id,
                offset.broker_offset,
                offset.consumer_offset,
                text::time(offset.last_timestamp)
            );
        }
    }
    line!(session, "\nDiff Total: {total}");
    Ok(())
}

/// A cleanup task for brokers.
#[derive(Clone, Copy)]
enum Task {
    Queues,
    Topics,
    Log,
}

impl Task {
    fn what(self) -> &'static str {
        match self {
            Task::Queues => "delete consume queue data of expired messages",
            Task::Topics => "delete the consume queues of deleted topics",
            Task::Log => "delete expired commit log files",
        }
    }
}

async fn clean(session: &Session<'_>, arguments: &Arguments, task: Task) -> Result<()> {
    let addresses = match (arguments.get("b"), arguments.get("c").filter(|cluster| !cluster.is_empty())) {
        (Some(address), _) => BTreeSet::from([address.to_owned()]),
        (None, wanted) => {
            let info = session.admin.cluster_info().await?;
            targets::report_stopped_members(session, wanted).await;
            let clusters = info.cluster_addr_table.iter().filter(|(name, _)| wanted.is_none_or(|one| one == *name));
            let groups = clusters.flat_map(|(_, names)| names).filter_map(|name| info.broker_addr_table.get(name));
            groups.flat_map(|group| group.broker_addrs.values().cloned()).collect_tree()
        }
    };
    for address in &addresses {
        session.change(format_args!("{} on broker {address}", task.what()), run(&session.admin, address, task)).await?;
    }
    if addresses.is_empty() {
        print!(session, "false");
        return Err(targets::no_such_cluster(arguments.get("c").unwrap_or("with a broker")));
    }
    print!(session, "success");
    Ok(())
}

async fn run(admin: &Admin, address: &str, task: Task) -> raptormq_client::Result<()> {
    match task {
        Task::Queues => admin.clean_expired_queues(address).await,
        Task::Topics => admin.clean_unused_topics(address).await,
        Task::Log => admin.delete_expired_log(address).await,
    }
}
