//! Creates a topic on all brokers of the proxy's cluster, without ever changing an existing one.
//!
//! The first broker by name decides between concurrent sends, also those of different proxies. Only the send that
//! creates the topic there goes on to the other brokers, so all get the same type.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use raptormq_grpc::Code;
use raptormq_protocol::body::{PERM_READ, PERM_WRITE, TopicFilterType};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::CreateTopicRequestHeader;
use raptormq_protocol::names;
use raptormq_protocol::route::ClusterInfo;
use raptormq_remoting::Request;
use tokio::time::{Instant, sleep};

use super::{AutoCreate, Placement, SPREAD_PAUSE, complete_route, is_reserved, placement};
use crate::Proxy;
use crate::brokers::{Attributed, BrokerError, TopicType, success};
use crate::call::Call;
use crate::status::{RpcError, require};

/// The request that creates a topic also replaces one, but brokers reject it for an existing topic if it sets an
/// attribute that cannot be changed. This one has its default value, so it has no other effect.
const ONLY_IF_ABSENT: &str = "+queue.type=SimpleCQ";
/// How long a broker may take to persist a new topic and register it with the name servers.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Creates the topic unless a broker has it, and waits for its route. The caller must have the permission to send to
/// it.
pub(crate) async fn create(proxy: &Arc<Proxy>, call: &Call, topic: &str, kind: TopicType) -> Result<(), RpcError> {
    let creation = {
        let (proxy, call, topic) = (proxy.clone(), call.clone(), topic.to_owned());
        async move { create_if_absent(&proxy, &call, &topic, kind).await }
    };
    proxy.auto_create.in_flight.join(topic, creation)?.await?;
    let deadline = Instant::now() + call.timeout(TIMEOUT);
    loop {
        match complete_route(proxy, topic).await {
            Err(BrokerError::NoRoute(_)) if Instant::now() < deadline => sleep(SPREAD_PAUSE).await,
            result => return Ok(result.map(drop)?),
        }
    }
}

async fn create_if_absent(proxy: &Proxy, call: &Call, topic: &str, kind: TopicType) -> Result<(), RpcError> {
    let Placement { brokers, registered } = placement(proxy, topic).await?;
    let names: Vec<&str> = brokers.iter().map(|broker| broker.broker_name.as_str()).collect();
    let failed = |broker: &str, error: BrokerError| {
        let is_denied = matches!(error, BrokerError::Rejected { code: ResponseCode::NO_PERMISSION, .. });
        let code = if is_denied { Code::Unauthorized } else { Code::InternalServerError };
        RpcError::new(code, format!("cannot create topic {topic} on {broker}: {error}"))
    };
    // Name servers learn of a topic later than its broker does.
    let has_topic = async |name| proxy.brokers.has_topic(name, topic).await.map_err(|error| failed(name, error));
    if try_join_all(names.iter().copied().map(has_topic)).await?.contains(&true) {
        return Ok(());
    }
    admit(proxy, topic, &registered).await?;

    proxy.auto_create.expected.insert(topic);
    let request = request(proxy, call, topic, kind);
    let create_on = async |name| proxy.brokers.call(name, request.clone(), TIMEOUT).await.and_then(success);
    let (first, others) = (names[0], &names[1..]);
    if let Err(error) = create_on(first).await {
        let has_lost_race = proxy.brokers.has_topic(first, topic).await.unwrap_or(false);
        return if has_lost_race { Ok(()) } else { Err(failed(first, error)) };
    }
    let (client_id, user) = (&*call.client_id, call.caller.name());
    tracing::info!(topic, message_type = %kind, client_id, user, "created a topic for its first send");
    for (broker, result) in others.iter().zip(join_all(others.iter().copied().map(create_on)).await) {
        if let Err(error) = result {
            tracing::warn!(topic, broker, %error, "cannot create a new topic on one broker; use mqadmin updateTopic -b");
        }
    }
    Ok(())
}

/// Checks the limit on topics. It counts those on the name servers, so it holds across proxies and restarts.
async fn admit(proxy: &Proxy, topic: &str, registered: &ClusterInfo) -> Result<(), RpcError> {
    let AutoCreate { in_flight, counting, .. } = &proxy.auto_create;
    let _counting = counting.lock().await;
    // Read first, so that a creation that ends meanwhile is in one of the two lists.
    let admitted = in_flight.admitted();
    let listed = proxy.brokers.topic_names().await.map_err(|error| {
        let text = format!("topic {topic} is not created, because the name servers do not list their topics: {error}");
        RpcError::new(Code::InternalServerError, text)
    })?;
    let topics: HashSet<String> = listed.into_iter().chain(admitted).filter(|name| name != topic).collect();
    // Each cluster and each broker has a topic with its name.
    let is_built_in = |name: &String| {
        is_reserved(name)
            || registered.cluster_addr_table.contains_key(name)
            || registered.broker_addr_table.contains_key(name)
    };
    let (count, max) =
        (topics.iter().filter(|name| !is_built_in(name)).count(), proxy.config.grpc_auto_create_topics_max);
    require!(
        count < max as usize,
        Code::Forbidden,
        "topic {topic} is not created, because there are {count} topics and grpcAutoCreateTopicsMax is {max}; raise it, \
         or create the topic with mqadmin updateTopic"
    );
    in_flight.admit(topic);
    Ok(())
}

fn request(proxy: &Proxy, call: &Call, topic: &str, kind: TopicType) -> Attributed {
    let queue_count = proxy.config.grpc_auto_create_topic_queue_nums.into();
    let request = Request::new(RequestCode::UPDATE_AND_CREATE_TOPIC).header(&CreateTopicRequestHeader {
        topic,
        default_topic: names::AUTO_CREATE_TOPIC,
        read_queue_nums: queue_count,
        write_queue_nums: queue_count,
        perm: PERM_READ | PERM_WRITE,
        topic_filter_type: TopicFilterType::default().name(),
        attributes: Some(&format!("+message.type={kind},{ONLY_IF_ABSENT}")),
        ..Default::default()
    });
    // The proxy lends its own permissions only to a client that it has identified.
    if call.caller.name().is_some() { Attributed::to_proxy(request) } else { call.on_behalf(request) }
}
