//! Why a consumer group is behind, and the changes that get one of its queues moving.
//!
//! [`diagnose`] combines a live inspection with what surveys remember: the rates, and the offsets that stand still.
//! `queues` interprets each queue, and `cause` picks the answer. `skip` and `reset` change one queue.

mod cause;
mod queues;
pub(crate) mod reset;
pub(crate) mod skip;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use raptormq_client::state::GroupState;
use raptormq_protocol::names::RETRY_PREFIX;
use serde::Serialize;

use self::cause::{Cause, Evidence, Listing};
use self::queues::{Head, LaggingQueue, Mode, QueueFacts};
use crate::cluster::flow::Rates;
use crate::cluster::groups::Inspection;
use crate::cluster::limits::{FlowControl, Throttle};
use crate::cluster::snapshot::Group;
use crate::cluster::{Cluster, Server};
use crate::failure::Errors;

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub(crate) struct Diagnosis {
    cause: Cause,
    /// Null until the console has watched the group for ten seconds. Unlike `outRate`, `consumed` counts a message when
    /// the group has finished it, and only once.
    rates: Option<Rates>,
    /// How the group reads its topics. Null if that is unknown.
    mode: Option<Mode>,
    /// The oldest unconsumed message of each queue with lag, the longest-waiting first.
    heads: Vec<Head>,
}

/// Explains a group's lag, and corrects the inspection's counts of messages in flight. `proxy` is where its members were
/// read from.
pub(crate) async fn diagnose(
    cluster: &Cluster,
    group: &Group,
    proxy: Option<&Server>,
    inspection: &mut Inspection,
) -> Diagnosis {
    let states = states(cluster, group, &inspection.errors).await;
    let known: BTreeMap<_, _> = states
        .iter()
        .flat_map(|(broker, state)| {
            state.queues.iter().map(|one| ((broker.as_str(), one.topic.as_str(), one.queue_id), one))
        })
        .collect();
    let (mut lagging, mut mode) = (Vec::new(), None);
    for (queue, progress) in &mut inspection.queues {
        let facts = QueueFacts {
            queue,
            state: known.get(&(queue.broker_name.as_str(), queue.topic.as_str(), queue.queue_id)).copied(),
            report: progress.client.as_ref().and_then(|client| inspection.reports.get(client)),
            has_members: !inspection.members.connection_set.is_empty(),
            is_fifo: group.kind == "FIFO",
        };
        progress.in_flight = facts.in_flight(progress);
        mode = mode.or(facts.mode().filter(|_| !queue.topic.starts_with(RETRY_PREFIX)));
        lagging.extend((progress.lag > 0).then(|| facts.interpret(progress)));
    }
    lagging.sort_by_key(|queue| Reverse(queue.head.waiting_seconds));
    let disabled = group.configs.iter().filter(|(_, config)| !config.consume_enable);
    let listing = match lagging.iter().all(|queue| states.contains_key(&queue.head.broker)) {
        _ if group.configs.iter().any(|(server, _)| server.check_master().is_err()) => Listing::Slave,
        _ if proxy.is_some() => Listing::OneProxy,
        false => Listing::WithoutProxies,
        // RocketMQ's proxy pops for its clients without registering them at any broker.
        true if group.proxies.all.is_empty() && matches!(mode, Some(Mode::Pop | Mode::PopOrderly)) => {
            Listing::WithoutProxies
        }
        true => Listing::Complete,
    };
    let throttle = throttle(cluster, group, &lagging).await;
    let cause = cause::find(Evidence {
        inspection,
        queues: &lagging,
        disabled_on: disabled.map(|(server, _)| server.name.clone()).collect(),
        rates: group.rates,
        listing,
        throttle,
    });
    // The sums over a group's lite topics have the queue id -1, and no head.
    let heads = lagging.into_iter().map(|queue| queue.head).filter(|head| head.queue_id >= 0).collect();
    Diagnosis { cause, rates: group.rates, mode, heads }
}

/// A limit that slows the group down at a broker where it lags. As for the states, a failure is not an error.
async fn throttle(cluster: &Cluster, group: &Group, lagging: &[LaggingQueue]) -> Option<Throttle> {
    let topics_at = |server: &Server| -> Vec<_> {
        lagging.iter().filter(|queue| queue.head.broker == server.name).map(|queue| queue.head.topic.as_str()).collect()
    };
    let (admin, mut servers, ignored) = (cluster.fail_fast_admin(), group.servers(), &mut Errors::default());
    servers.retain(|server| !topics_at(server).is_empty());
    let reports = cluster.query_each(&servers, ignored, |address| FlowControl::query(&admin, address)).await;
    reports.into_iter().find_map(|(server, flow)| flow.throttle(&server.name, &group.name, &topics_at(server)))
}

/// The group's state at each broker that reports it, by broker name. The lag is known without it, so a failure is not
/// an error. Brokers that have `failed` already are not waited for again.
async fn states(cluster: &Cluster, group: &Group, failed: &Errors) -> BTreeMap<String, GroupState> {
    let (admin, mut servers) = (cluster.fail_fast_admin(), group.servers());
    servers.retain(|server| failed.0.iter().all(|error| error.address != server.address));
    let ignored = &mut Errors::default();
    let states = cluster.query_each(&servers, ignored, |address| admin.group_state(address, &group.name)).await;
    states.into_iter().filter_map(|(server, state)| Some((server.name.clone(), state?))).collect()
}
