//! Topics that their first gRPC send creates (`grpcAutoCreateTopicEnable`).
//!
//! Clients query the route before they send or receive, and fail without one. So a missing topic gets the route that it
//! will have, with all message types, and nothing is stored. Only a send [creates](create) the topic. Until then it is
//! [`expected`], and receives wait for it.

mod create;
mod expected;
mod in_flight;

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use raptormq_config::ProxyConfig;
use raptormq_grpc::Code;
use raptormq_protocol::names;
use raptormq_protocol::route::{BrokerData, ClusterInfo};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::create::create;
use self::expected::ExpectedTopics;
use self::in_flight::InFlight;
use crate::Proxy;
use crate::brokers::own_cluster::ClusterName;
use crate::brokers::{BrokerError, Membership, Roster, Route, master_of};
use crate::status::{RpcError, require};

/// How often the name servers are queried for a topic that receives wait for. Another proxy may create it.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const CONCURRENT_POLLS_MAX: usize = 32;
/// How often new brokers are added to the roster.
const ROSTER_INTERVAL: Duration = Duration::from_secs(2);
/// How long a new topic may take to appear on all brokers. After that it is taken to be on some only.
const SPREAD_TIME: Duration = Duration::from_secs(1);
const SPREAD_PAUSE: Duration = Duration::from_millis(20);

pub(crate) struct AutoCreate {
    cluster: ClusterName,
    roster: Roster,
    expected: ExpectedTopics,
    in_flight: InFlight,
    /// Held while the topics are counted, so that concurrent creations cannot exceed the limit.
    counting: Mutex<()>,
}

/// The brokers that a new topic is created on.
struct Placement {
    /// Sorted by name, and not empty.
    brokers: Vec<BrokerData>,
    registered: Arc<ClusterInfo>,
}

impl AutoCreate {
    pub(crate) fn new(config: &ProxyConfig) -> AutoCreate {
        AutoCreate {
            cluster: ClusterName::new(&config.rocketmq_cluster_name),
            roster: Roster::default(),
            expected: ExpectedTopics::default(),
            in_flight: InFlight::default(),
            counting: Mutex::default(),
        }
    }
}

/// Whether a send would create this topic if it were missing.
pub(crate) fn applies_to(proxy: &Proxy, topic: &str) -> bool {
    proxy.config.grpc_auto_create_topic_enable && !is_reserved(topic)
}

/// Whether the topic was missing a short time ago, so that its consumers must begin with its first message.
pub(crate) fn is_new(proxy: &Proxy, topic: &str) -> bool {
    proxy.config.grpc_auto_create_topic_enable && proxy.auto_create.expected.contains(topic)
}

/// The route of an existing topic.
pub(crate) async fn route(proxy: &Proxy, topic: &str) -> Result<Arc<Route>, BrokerError> {
    let route = proxy.brokers.route(topic).await?;
    if proxy.config.grpc_auto_create_topic_enable && proxy.auto_create.expected.is_pending(topic) {
        // Boxed, so that the future of an ordinary call stays small.
        return Box::pin(complete_route(proxy, topic)).await;
    }
    Ok(route)
}

/// The route of a topic, or the one that it will have once a send has created it.
pub(crate) async fn route_or_planned(proxy: &Proxy, topic: &str) -> Result<Arc<Route>, RpcError> {
    match route(proxy, topic).await {
        Err(BrokerError::NoRoute(_)) if applies_to(proxy, topic) => {
            let Placement { brokers, .. } = placement(proxy, topic).await?;
            proxy.auto_create.expected.insert(topic);
            Ok(Arc::new(proxy.brokers.planned_route(brokers, proxy.config.grpc_auto_create_topic_queue_nums.into())))
        }
        result => Ok(result?),
    }
}

/// Waits until a missing topic exists. Returns `None` if it does not within `polling`.
pub(crate) async fn wait_for(proxy: &Proxy, topic: &str, polling: Duration) -> Result<Option<Arc<Route>>, RpcError> {
    let (expected, began) = (&proxy.auto_create.expected, Instant::now());
    placement(proxy, topic).await?;
    let mut exists = expected.insert(topic).ok_or_else(|| BrokerError::NoRoute(topic.to_owned()))?;
    if timeout(polling.saturating_sub(began.elapsed()), exists.wait_for(|exists| *exists)).await.is_ok() {
        return Ok(Some(proxy.brokers.route(topic).await?));
    }
    if expected.should_warn(topic) {
        tracing::warn!(topic, "a consumer is waiting for a topic that does not exist; its first send will create it");
    }
    Ok(None)
}

/// The brokers that are down, and so may have a topic that has no route.
pub(crate) async fn absent_brokers(proxy: &Proxy) -> Result<Vec<String>, BrokerError> {
    if proxy.config.grpc_auto_create_topic_enable {
        return Ok(proxy.auto_create.roster.update(&proxy.brokers).await?.absent);
    }
    proxy.brokers.cluster().await?;
    Ok(proxy.brokers.absent_brokers())
}

/// Keeps the roster current, and looks for the topics that receives wait for. Never returns.
pub(crate) async fn run(proxy: Arc<Proxy>) {
    let (proxy, AutoCreate { roster, expected, .. }) = (&*proxy, &proxy.auto_create);
    // Errors can be ignored in both loops: a call that is affected by one reports it.
    let record_brokers = async {
        loop {
            drop(roster.update(&proxy.brokers).await);
            sleep(ROSTER_INTERVAL).await;
        }
    };
    let find_topics = async {
        loop {
            sleep(POLL_INTERVAL).await;
            expected.expire();
            let poll = |topic: String| async move { drop(route(proxy, &topic).await) };
            stream::iter(expected.awaited()).for_each_concurrent(CONCURRENT_POLLS_MAX, poll).await;
        }
    };
    tokio::join!(record_brokers, find_topics);
}

/// The route of a topic that has just appeared, once it has all brokers. With a partial route, message groups would
/// move to other queues at the next refresh and lose their order.
async fn complete_route(proxy: &Proxy, topic: &str) -> Result<Arc<Route>, BrokerError> {
    let (registered, began) = (proxy.brokers.cluster().await.unwrap_or_default(), Instant::now());
    let members = proxy.auto_create.cluster.members(&registered).unwrap_or_default();
    loop {
        proxy.brokers.expire_topic(topic);
        let route = proxy.brokers.route(topic).await?;
        if members.iter().all(|broker| route.has_broker(&broker.broker_name)) || began.elapsed() >= SPREAD_TIME {
            proxy.auto_create.expected.mark_existing(topic);
            return Ok(route);
        }
        sleep(SPREAD_PAUSE).await;
    }
}

/// Fails while a broker is away. It may have the topic, and proxies could disagree about who decides a new one's type.
async fn placement(proxy: &Proxy, topic: &str) -> Result<Placement, RpcError> {
    const CODE: Code = Code::TopicNotFound;
    let Membership { registered, absent } = proxy.auto_create.roster.update(&proxy.brokers).await?;
    let prefix = format!("topic {topic} has no route, and is not created");
    if let Some(name) = absent.first() {
        let advice = format!("if it is gone for good, run raptormq retire {name} --force");
        return Err(RpcError::new(CODE, format!("{prefix} while {name} is down, which may have it; {advice}")));
    }
    let members = proxy.auto_create.cluster.members(&registered);
    let brokers: Vec<_> =
        members.map_err(|reason| RpcError::new(CODE, format!("{prefix}: {reason}")))?.into_iter().cloned().collect();
    require!(!brokers.is_empty(), CODE, "{prefix}: no broker is registered");
    for broker in &brokers {
        require!(master_of(broker).is_some(), CODE, "{prefix} while {} has no master", broker.broker_name);
    }
    Ok(Placement { brokers, registered })
}

/// Whether only brokers and operators create topics with this name. Retry, dead-letter and LMQ topics begin with `%`.
fn is_reserved(topic: &str) -> bool {
    topic.starts_with('%')
        || names::is_system_topic(topic)
        || topic.starts_with("RMQ_SYS_")
        || topic.ends_with(names::REPLY_TOPIC_SUFFIX)
        || topic == "DefaultHeartBeatSyncerTopic"
}
