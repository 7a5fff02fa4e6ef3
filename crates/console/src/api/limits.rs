//! The rate limits of topics, groups and users, and the cold-read thresholds of groups.

use std::collections::BTreeMap;

use raptormq_config::{RateLimits, Value as _};
use raptormq_protocol::collections::CollectTree;
use serde::{Deserialize, Serialize};

use super::Rows;
use crate::cluster::limits::{self, FlowControl, LimitHits, Scope};
use crate::cluster::{Cluster, Server, Targets, concurrently};
use crate::failure::{Errors, Outcomes, Result};
use crate::http::call::{Call, NATURAL, expected};
use crate::http::reply::Json;
use crate::http::request::Integer;

const QUANTITIES: [&str; 4] = ["sendMessages", "sendBytes", "consumeMessages", "consumeBytes"];

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(super) struct LimitsRequest {
    name: String,
}

/// The limits of a topic, group or user at one broker.
#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub(super) struct BrokerLimits {
    broker: String,
    /// The name's own rates per second, by quantity. Null if the broker has no rate limits.
    rates: Option<BTreeMap<String, String>>,
    /// The rates that apply, including the defaults. Unlimited quantities are omitted.
    effective: BTreeMap<&'static str, u64>,
    /// Null unless the name is a group's and the broker has flow control of cold reads.
    cold_reads: Option<ColdReads>,
    hits: Vec<LimitHits>,
}

/// The thresholds are in bytes per 5 seconds.
#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
struct ColdReads {
    enabled: bool,
    /// The group's own.
    threshold: Option<i64>,
    default_threshold: i64,
}

pub(super) async fn of_topic(call: &Call, request: LimitsRequest) -> Result<Json<Rows<BrokerLimits>>> {
    call.permit(&request.name)?;
    show(&call.cluster, &call.cluster.brokers_of(&request.name).await?, Scope::Topic, &request.name).await
}

pub(super) async fn of_group(call: &Call, request: LimitsRequest) -> Result<Json<Rows<BrokerLimits>>> {
    call.permit(&request.name)?;
    let servers = call.cluster.snapshot().await.group(&request.name)?.servers();
    show(&call.cluster, &servers, Scope::Group, &request.name).await
}

pub(super) async fn of_user(call: &Call, request: LimitsRequest) -> Result<Json<Rows<BrokerLimits>>> {
    show(&call.cluster, &call.cluster.brokers(&Targets::default()).await?, Scope::User, &request.name).await
}

async fn show(cluster: &Cluster, servers: &[Server], scope: Scope, name: &str) -> Result<Json<Rows<BrokerLimits>>> {
    let (admin, mut errors) = (&cluster.admin, Errors::default());
    let query =
        |address| async move { tokio::try_join!(admin.broker_config(address), FlowControl::query(admin, address)) };
    let rows = cluster.query_each(servers, &mut errors, query).await.into_iter().map(|(server, (config, flow))| {
        let value = config.get(scope.key());
        let all = value.and_then(|value| RateLimits::read(value)).unwrap_or_default();
        let effective = QUANTITIES.into_iter().zip([all.send(name), all.consume(name)].concat());
        let own_rates = |value: &String| {
            let rates = limits::entries(value).remove(name).unwrap_or_default().split(',');
            rates.filter_map(|rate| rate.split_once('=')).map(|(key, rate)| (key.into(), rate.into())).collect_tree()
        };
        BrokerLimits {
            broker: server.name.clone(),
            rates: value.map(own_rates),
            effective: effective.filter_map(|(quantity, rate)| Some((quantity, rate?))).collect_tree(),
            cold_reads: flow.0.as_ref().filter(|_| scope == Scope::Group).map(|info| ColdReads {
                enabled: config.get("coldDataFlowControlEnable").is_some_and(|value| value == "true"),
                threshold: info.group_thresholds.get(name).copied(),
                default_threshold: info.default_threshold,
            }),
            hits: flow.hits(scope, name),
        }
    });
    Ok(Json(Rows { rows: rows.collect(), errors }))
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(super) struct SaveLimitsRequest {
    scope: Scope,
    /// `*` sets the defaults of the scope.
    name: String,
    /// Replaces the name's rates. The keys are `sendMessages`, `sendBytes`, `consumeMessages` and `consumeBytes`. A value
    /// is a number per second, for bytes also with `KiB`, `MiB` or `GiB`, or `unlimited`.
    rates: BTreeMap<String, String>,
    clusters: Option<Vec<String>>,
    brokers: Option<Vec<String>>,
}

/// Also changes the slaves, which have their own configuration and may become masters.
pub(super) async fn save(call: &Call, request: SaveLimitsRequest) -> Result<Outcomes> {
    let SaveLimitsRequest { scope, name, rates, clusters, brokers } = request;
    if !RateLimits::read(&format!("{name}:sendMessages=1")).is_some_and(|limits| limits.contains(&name)) {
        return Err(expected("name", "* or a name of up to 255 bytes without any of ; , = *"));
    }
    let mut entry = Vec::new();
    for (quantity, rate) in &rates {
        if !QUANTITIES.contains(&quantity.as_str()) {
            return Err(expected("rates", &format!("only the keys {}", QUANTITIES.join(", "))));
        }
        if rate.contains([';', ',', ':']) || RateLimits::read(&format!("*:{quantity}={rate}")).is_none() {
            return Err(expected(
                quantity,
                "a positive whole number, for bytes also with KiB, MiB or GiB, or unlimited",
            ));
        }
        entry.push(format!("{quantity}={}", rate.trim()));
    }
    let entry = entry.join(",");

    let targets = super::targets(clusters, brokers)?;
    let servers = call.cluster.members(&targets).await?;
    let editing = call.cluster.editing_limits.lock().await;
    let results =
        concurrently(&servers, |server| limits::replace_entry(&call.cluster, server, scope, &name, &entry)).await;
    drop(editing);

    Ok(call.cluster.note_missed(outcomes(&servers, results), &targets).await)
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(super) struct ColdReadsRequest {
    group: String,
    /// Bytes per 5 seconds. Omit it to restore the brokers' default.
    threshold: Option<Integer<1, { *NATURAL.end() }>>,
    clusters: Option<Vec<String>>,
    brokers: Option<Vec<String>>,
}

pub(super) async fn save_cold_reads(call: &Call, request: ColdReadsRequest) -> Result<Outcomes> {
    let (cluster, group) = (&call.cluster, request.group.as_str());
    raptormq_client::unstable::check_broker_group(group)?;
    let bytes = request.threshold.map(|bytes| bytes.0.unsigned_abs());
    let targets = super::targets(request.clusters, request.brokers)?;
    let servers = cluster.members(&targets).await?;
    let results = concurrently(&servers, |server| async move {
        cluster.check_responsive(server)?;
        Ok(raptormq_client::unstable::configure_cold_reads(&cluster.slow_admin, &server.address, group, bytes).await?)
    });
    Ok(cluster.note_missed(outcomes(&servers, results.await), &targets).await)
}

fn outcomes(servers: &[Server], results: Vec<Result<Option<String>>>) -> Outcomes {
    let mut outcomes = Outcomes::default();
    for (server, result) in servers.iter().zip(results) {
        outcomes.0.push((format!("{} ({})", server.name, server.address), result.map(Option::unwrap_or_default)));
    }
    outcomes
}
