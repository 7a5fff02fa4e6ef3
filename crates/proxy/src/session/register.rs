//! Registers this proxy's clients with brokers, using remoting heartbeats.
//!
//! RaptorMQ brokers list each client, so tools see the consumers of all proxies and proxies need no coordination. Java
//! brokers allow only one client per connection. There, only the proxy registers, as a producer of its clients' topics,
//! in order to receive their transaction checks.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use raptormq_protocol::body::ClientOrigin;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::{ProxiedClientHeader, ProxiedHeartbeatResponseHeader, UnregisterClientRequestHeader};
use raptormq_protocol::heartbeat::{HeartbeatData, ProducerData};
use raptormq_protocol::json;
use raptormq_protocol::route::BrokerData;
use raptormq_remoting::task;
use raptormq_remoting::{Request, Response};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::table::Client;
use crate::Proxy;
use crate::brokers::{Attributed, BrokerError, Route, TIMEOUT, success};

/// Changes within this time are sent together.
const PAUSE: Duration = Duration::from_millis(200);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(2);
/// How often the topics without a route are queried again.
const MISSING_TOPIC_INTERVAL: Duration = Duration::from_secs(2);
const CONCURRENT_REQUESTS_MAX: usize = 32;
/// The client id of RocketMQ's proxy.
const PROXY_ID: &str = "rmq-proxy-producer-client";

/// Keyed by client id and group. A missing client id stands for the proxy itself.
type Members = HashMap<(Option<Arc<str>>, Group), Arc<Client>>;

#[derive(Clone, PartialEq, Eq, Hash)]
enum Group {
    Producers(String),
    Consumers(String),
}

/// What has been registered with one broker.
#[derive(Default)]
struct Registered {
    members: Members,
    /// Whether the broker lists individual clients. `None` if everything must be sent again.
    lists_clients: Option<bool>,
}

/// What should be registered with one broker.
#[derive(Clone, Default)]
struct Desired {
    members: Members,
    /// Everything is sent again when this changes.
    round: u64,
}

/// Sends changes as they occur. Sends everything again periodically, after a disconnect, and after a change of master.
pub(super) async fn run(proxy: &Arc<Proxy>, disconnected: &Notify) {
    let period = Duration::from_secs(proxy.config.transaction_heartbeat_period_second);
    // A task for each broker name that clients have used, so that a silent broker does not delay the others.
    let (mut brokers, mut routes) = (HashMap::<String, watch::Sender<Desired>>::new(), HashMap::new());
    let (mut due, mut round, mut master_changes) = (Instant::now(), 0, proxy.brokers.master_changes());
    loop {
        let is_due = tokio::select! {
            () = proxy.sessions.changed.notified() => false,
            () = new_route(proxy, &mut routes) => false,
            () = disconnected.notified() => true,
            _ = master_changes.changed() => true,
            () = sleep_until(due) => true,
        };
        if is_due {
            (due, round) = (Instant::now() + period, round + 1);
            routes.clear();
        }
        let mut desired = members_by_broker(proxy, &mut routes).await;
        for broker in desired.keys() {
            brokers.entry(broker.clone()).or_insert_with(|| {
                let (sender, receiver) = watch::channel(Desired::default());
                task::spawn(keep_registered(proxy.clone(), broker.clone(), receiver));
                sender
            });
        }
        for (broker, sender) in &brokers {
            sender.send_replace(Desired { members: desired.remove(broker).unwrap_or_default(), round });
        }
        sleep(PAUSE).await;
    }
}

/// Returns once a topic that had no route has one, for example because its first send has created it.
async fn new_route(proxy: &Proxy, routes: &mut HashMap<String, Option<Arc<Route>>>) {
    let mut is_found = false;
    while !is_found {
        sleep(MISSING_TOPIC_INTERVAL).await;
        for (topic, route) in routes.iter_mut().filter(|(_, route)| route.is_none()) {
            *route = proxy.brokers.route(topic).await.ok();
            is_found |= route.is_some();
        }
    }
}

async fn keep_registered(proxy: Arc<Proxy>, broker: String, mut desired: watch::Receiver<Desired>) {
    let (mut registered, mut last_round) = (Registered::default(), 0);
    while desired.changed().await.is_ok() {
        let Desired { members, round } = desired.borrow_and_update().clone();
        if members.is_empty() && registered.members.is_empty() {
            continue;
        }
        let is_new_round = std::mem::replace(&mut last_round, round) != round;
        if is_new_round {
            registered.lists_clients = None;
        }
        if let Err(error) = registered.update(&proxy, &broker, members).await {
            // A stopping proxy closes its connections to the brokers.
            if is_new_round && !proxy.sessions.is_closed() {
                tracing::warn!(%error, "cannot register gRPC clients with a broker; its transaction checks are delayed");
            }
            drop(timeout(PAUSE_AFTER_FAILURE, desired.wait_for(|desired| desired.round != round)).await);
            desired.mark_changed();
        }
    }
}

/// Each client is registered with the brokers of its topics. `routes` avoids querying missing topics again at every
/// change.
async fn members_by_broker(
    proxy: &Proxy,
    routes: &mut HashMap<String, Option<Arc<Route>>>,
) -> HashMap<String, Members> {
    let clients = proxy.sessions.clients();
    let topics: HashSet<&String> =
        clients.iter().flat_map(|(client, has_stream)| groups(client, *has_stream)).map(|(topic, _)| topic).collect();
    routes.retain(|topic, _| topics.contains(topic));
    let new: Vec<String> = topics.into_iter().filter(|topic| !routes.contains_key(*topic)).cloned().collect();
    let fetched = stream::iter(new).map(|topic| async move { (topic.clone(), proxy.brokers.route(&topic).await.ok()) });
    routes.extend(fetched.buffer_unordered(CONCURRENT_REQUESTS_MAX).collect::<Vec<_>>().await);

    let mut desired = HashMap::<String, Members>::new();
    for (client, has_stream) in &clients {
        for (topic, group) in groups(client, *has_stream) {
            for broker in routes[topic].iter().flat_map(|route| &route.data.broker_datas) {
                if !is_responsible(proxy, broker, &group) {
                    continue;
                }
                let members = desired.entry(broker.broker_name.clone()).or_default();
                members.insert((Some(Arc::clone(&client.id)), group.clone()), Arc::clone(client));
            }
        }
    }
    desired
}

/// Whether this proxy registers its members of the group with the broker.
fn is_responsible(proxy: &Proxy, broker: &BrokerData, group: &Group) -> bool {
    if !proxy.brokers.may_use(&broker.broker_name) {
        return false;
    }

    match group {
        // The proxy that has stored a half message must be able to relay its check.
        Group::Producers(_) => true,
        // A consumer has a session at each advertised proxy, and tools should list the consumer only once.
        Group::Consumers(_) => {
            let is_local = proxy.brokers.local().is_some_and(|local| local.name == broker.broker_name);
            is_local || !proxy.local_proxies.has_proxy(broker)
        }
    }
}

/// A client's topics, each with the group in which it uses it. Without a stream it does not count as a producer: it would
/// use up transaction checks that cannot reach it. The Python client replaces a stream only after minutes.
fn groups(client: &Client, has_stream: bool) -> impl Iterator<Item = (&String, Group)> {
    let consumed = client.roles.consumes.iter().flat_map(|consumer| {
        consumer.subscription_data_set.iter().map(|one| (&one.topic, Group::Consumers(consumer.group_name.clone())))
    });
    let published = client.roles.publishes.iter().filter(move |_| has_stream);
    published.map(|topic| (topic, Group::Producers(topic.clone()))).chain(consumed)
}

impl Registered {
    /// After a failure, everything is sent again. A member whose departure was not sent then expires on the broker.
    async fn update(&mut self, proxy: &Proxy, broker: &str, mut desired: Members) -> Result<(), BrokerError> {
        let (before, known) = (std::mem::take(&mut self.members), self.lists_clients.take());
        let lists_clients = match known {
            Some(known) => known,
            None => lists_clients(proxy, broker).await?,
        };
        if !lists_clients {
            let producers = desired.into_iter().filter(|((_, group), _)| matches!(group, Group::Producers(_)));
            desired = producers.map(|((_, group), client)| ((None, group), client)).collect();
        }
        let left = before.keys().filter(|member| !desired.contains_key(member));
        let mut requests: Vec<_> = left.map(|(id, group)| leave(id.as_deref(), group)).collect();
        for (member @ (id, group), client) in &desired {
            if known.is_none() || !before.get(member).is_some_and(|registered| Arc::ptr_eq(registered, client)) {
                let origin = proxy.sessions.identity.grpc_origin(&client.roles.sdk);
                requests.push(join(id.as_deref(), group, client).field(ClientOrigin::FIELD, &origin));
            }
        }
        let calls =
            stream::iter(requests).map(|request| proxy.brokers.call(broker, Attributed::to_proxy(request), TIMEOUT));
        let (mut responses, mut rejection) = (calls.buffer_unordered(CONCURRENT_REQUESTS_MAX), None);
        while let Some(response) = responses.next().await {
            rejection = rejection.or(success(response?).err());
        }
        if let Some(error) = rejection {
            tracing::warn!(broker, %error, "a broker rejected the registration of a gRPC client");
        }
        *self = Registered { members: desired, lists_clients: Some(lists_clients) };
        Ok(())
    }
}

/// Finds out whether the broker lists individual clients, using a heartbeat that joins no group. Java's do not.
pub(crate) async fn lists_clients(proxy: &Proxy, broker: &str) -> Result<bool, BrokerError> {
    let request = heartbeat(&HeartbeatData { client_id: PROXY_ID.to_owned(), ..Default::default() }).header(&proxied());
    let response: Response = success(proxy.brokers.call(broker, Attributed::to_proxy(request), TIMEOUT).await?)?;
    Ok(response.header().is_ok_and(|header: ProxiedHeartbeatResponseHeader| header.proxied == Some(true)))
}

fn join(id: Option<&str>, group: &Group, client: &Client) -> Request {
    let mut data = HeartbeatData { client_id: id.unwrap_or(PROXY_ID).to_owned(), ..Default::default() };
    match group {
        Group::Producers(group) => data.producer_data_set.push(ProducerData { group_name: group.clone() }),
        Group::Consumers(_) => data.consumer_data_set.extend(client.roles.consumes.clone()),
    }
    for subscription in data.consumer_data_set.iter_mut().flat_map(|consumer| &mut consumer.subscription_data_set) {
        subscription.sub_version = client.since_ms;
    }
    heartbeat(&data).header(&ProxiedClientHeader {
        proxied: Some(true),
        address: Some(&client.address.to_string()),
        language: Some(client.language.name()),
        version: Some(client.version.0),
    })
}

fn leave(id: Option<&str>, group: &Group) -> Request {
    let mut header = UnregisterClientRequestHeader { client_id: id.unwrap_or(PROXY_ID), ..Default::default() };
    match group {
        Group::Producers(group) => header.producer_group = Some(group),
        Group::Consumers(group) => header.consumer_group = Some(group),
    }
    Request::new(RequestCode::UNREGISTER_CLIENT).header(&header).header(&proxied())
}

fn heartbeat(data: &HeartbeatData) -> Request {
    Request::new(RequestCode::HEART_BEAT)
        .body(json::to_vec(data).expect("a heartbeat has only strings, numbers and lists"))
}

fn proxied() -> ProxiedClientHeader<'static> {
    ProxiedClientHeader { proxied: Some(true), ..Default::default() }
}
