//! `consumerProgress`: the offsets and lag of consumer groups.

use std::collections::BTreeMap;
use std::pin::pin;

use futures_util::StreamExt as _;
use futures_util::stream;
use raptormq_client::ResponseCode;
use raptormq_protocol::body::{ConsumerConnection, MessageQueue};
use raptormq_protocol::heartbeat::ConsumeType;

use crate::cluster::consumers;
use crate::cluster::group_names;
use crate::cluster::lag;
use crate::cluster::static_topics::Progress;
use crate::cluster::targets;
use crate::command::{Arguments, Command, Kind, Opt, Run};
use crate::failure::Result;
use crate::output::text::{self, truncate};
use crate::rules::Rule;
use crate::session::{CONCURRENT_QUERIES_MAX, Session, line, record};

pub(crate) const COMMAND: Command = Command {
    name: "consumerProgress",
    about: "Show the offsets and lag of consumer groups",
    kind: Kind::Gathers,
    options: &[
        Opt::value("g", "groupName", "Only this group, with its queues"),
        Opt::value("t", "topicName", "Only this topic"),
        Opt::value("s", "showClientIP", "Whether to show the client assigned to each queue, true or false")
            .with(&[Rule::IgnoredWithout("g")]),
        Opt::value("c", "cluster", "The cluster, for topics that have no route of their own")
            .with(&[Rule::IgnoredWithout("g"), Rule::IgnoredWithout("t")]),
    ],
    run: Run::Handler(|session, arguments| Box::pin(run(session, arguments))),
};

async fn run(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    match arguments.get("g") {
        Some(group) => one_group(session, arguments, group).await,
        None => all_groups(session, arguments).await,
    }
}

async fn one_group(session: &Session<'_>, arguments: &Arguments, group: &str) -> Result<()> {
    let stats = match arguments.get("t") {
        Some(topic) => match targets::route(session, topic, arguments.get("c")).await {
            Ok(route) => session.admin.counting_unacked().topic_progress(group, topic, &route).await?,
            // A topic that does not exist has no offsets.
            Err(failure) => session.or_default(Err(failure)),
        },
        None => session.admin.counting_unacked().group_progress(group).await?,
    };
    let progress = Progress::of(session, group, stats).await?;
    let stats = &progress.stats;
    if stats.offset_table.is_empty() && arguments.get("t").is_none() {
        // The broker has no offsets. The group may still be online: broadcasting consumers store them locally.
        let address = session.admin.broker_of_group(group).await?;
        consumers::members(session, &address, group).await?;
    }
    let owners = match arguments.boolean("s") {
        Some(true) => Some(session.or_default(owners(session, group).await)),
        _ => None,
    };
    let owner = |text: &str| if owners.is_some() { format!("{text:<20} ") } else { String::new() };
    line!(
        session,
        "{:<64}  {:<32}  {:<4}  {:<20}  {:<20}  {}{:<20} {:<20}#LastTime",
        "#Topic",
        "#Broker Name",
        "#QID",
        "#Broker Offset",
        "#Consumer Offset",
        owner("#Client IP"),
        "#Diff",
        "#Inflight"
    );
    let (mut diff_total, mut inflight_total) = (0, 0);
    for (queue, offset) in &stats.offset_table {
        let diff = progress.lag(queue, offset);
        let inflight = lag::in_flight(offset).min(diff);
        (diff_total, inflight_total) = (diff_total + diff, inflight_total + inflight);
        let last_time = match offset.last_timestamp {
            0 => "N/A".to_owned(),
            time => text::time(time),
        };
        let client = owners.as_ref().and_then(|owners| owners.get(queue)).map_or("N/A", String::as_str);
        record!(
            session,
            "group": group,
            "topic": queue.topic,
            "brokerName": queue.broker_name,
            "queueId": queue.queue_id,
            "brokerOffset": offset.broker_offset,
            "consumerOffset": offset.consumer_offset,
            "clientIP": owners.as_ref().and_then(|owners| owners.get(queue)),
            "diff": diff,
            "inflight": inflight,
            "lastTimestamp": offset.last_timestamp,
        );
        line!(
            session,
            "{:<64}  {:<32}  {:<4}  {:<20}  {:<20}  {}{diff:<20} {inflight:<20} {last_time}",
            truncate(&queue.topic, 64),
            truncate(&queue.broker_name, 32),
            queue.queue_id,
            offset.broker_offset,
            offset.consumer_offset,
            owner(client)
        );
    }
    line!(session, "\nConsume TPS: {:.2}", stats.consume_tps);
    line!(session, "Consume Diff Total: {diff_total}");
    line!(session, "Consume Inflight Total: {inflight_total}");
    Ok(())
}

/// Returns the IP address of each queue's consumer, as reported by the members.
async fn owners(session: &Session<'_>, group: &str) -> Result<BTreeMap<MessageQueue, String>> {
    let address = session.admin.broker_of_group(group).await?;
    let mut owners = BTreeMap::new();
    for member in consumers::members(session, &address, group).await?.connection_set {
        let info = session.admin.running_info(&address, group, &member.client_id, false).await?;
        let ip = member.client_id.split('@').next().unwrap_or_default();
        owners.extend(info.mq_table.into_keys().map(|queue| (queue, ip.to_owned())));
    }
    Ok(owners)
}

/// Returns the members of a group; empty if it is offline.
async fn members_of(session: &Session<'_>, group: &str) -> Result<ConsumerConnection> {
    let members =
        async { session.admin.consumer_connections(&session.admin.broker_of_group(group).await?, group).await };
    match members.await {
        Err(error)
            if matches!(error.code(), Some(ResponseCode::CONSUMER_NOT_ONLINE | ResponseCode::TOPIC_NOT_EXIST)) =>
        {
            Ok(ConsumerConnection::default())
        }
        members => Ok(members?),
    }
}

async fn all_groups(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    line!(
        session,
        "{:<64}  {:<6}  {:<24} {:<5}  {:<14}  {:<7}  #Diff Total",
        "#Group",
        "#Count",
        "#Version",
        "#Type",
        "#Model",
        "#TPS"
    );
    let route = &match arguments.get("t").filter(|topic| !topic.is_empty()) {
        Some(topic) => Some((topic, session.admin.topic_route(topic).await?)),
        None => None,
    };
    let groups = match route {
        Some((topic, route)) => session.admin.consumer_groups(topic, route).await?,
        None => group_names::all(session).await?,
    };
    let known = stream::iter(groups.iter().enumerate()).map(|(at, group)| {
        session.progress(|| format!("group {} of {}: {group}", at + 1, groups.len()));
        async move {
            let stats = match route {
                Some((topic, route)) => session.admin.counting_unacked().topic_progress(group, topic, route).await,
                None => session.admin.counting_unacked().group_progress(group).await,
            };
            // Keep only the totals, since there may be many queues.
            let progress = async { Progress::of(session, group, stats?).await }.await;
            let stats = progress.map(|progress| (progress.stats.consume_tps, Some(progress.total_lag())));
            (group, stats, members_of(session, group).await)
        }
    });
    let mut known = pin!(known.buffered(CONCURRENT_QUERIES_MAX));
    while let Some((group, stats, members)) = known.next().await {
        // Omit whatever could not be fetched, and report the reason once.
        let (tps, diff) = session.or_default(stats);
        let members = session.or_default(members);
        let count = members.connection_set.len();
        let oldest = members.connection_set.iter().map(|member| member.version).min();
        let version = oldest.map_or_else(|| "OFFLINE".to_owned(), text::version);
        let kind = match members.consume_type {
            _ if count == 0 => "",
            Some(ConsumeType::ConsumeActively) => "PULL",
            _ => "PUSH",
        };
        let is_push = count > 0 && members.consume_type == Some(ConsumeType::ConsumePassively);
        let model = members.message_model.filter(|_| is_push);
        let model = model.map(|model| text::enum_name(&model)).unwrap_or_default();
        record!(
            session,
            "group": group,
            "count": count,
            "version": version,
            "consumeType": kind,
            "messageModel": model,
            "tps": tps,
            "diffTotal": diff,
        );
        // An alerting script would mistake 0 for no lag.
        let diff = diff.map_or_else(|| "N/A".to_owned(), |diff| diff.to_string());
        let (group, tps) = (truncate(group, 64), tps as i64);
        line!(session, "{group:<64}  {count:<6}  {version:<24} {kind:<5}  {model:<14}  {tps:<7}  {diff}");
    }
    Ok(())
}
