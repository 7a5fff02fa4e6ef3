//! Fetches and caches routes, topic types, subscription groups and the list of brokers.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use raptormq_config::LOCAL_REFRESH_SECONDS_MAX;
use raptormq_protocol::attributes::{LiteGroup, MESSAGE_TYPE, dedup_window_seconds, is_compacted};
use raptormq_protocol::body::{
    PERM_READ, PERM_WRITE, SubscriptionGroupConfig, TopicConfig, TopicConfigAndQueueMapping, TopicList,
};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::collections::DynSort;
use raptormq_protocol::header::{
    GetRouteInfoRequestHeader, GetSubscriptionGroupConfigRequestHeader, GetTopicConfigRequestHeader,
};
use raptormq_protocol::json;
use raptormq_protocol::key_placement::{OUTAGES_FIELD, Outage, RESERVED_MAX};
use raptormq_protocol::route::{BrokerData, ClusterInfo, KEY_QUEUES_FIELD, QueueData, TopicRouteData};
use raptormq_remoting::task;
use raptormq_remoting::{Request, Response};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout, timeout_at};

use super::cache::{Cache, CacheLimits};
use super::masters::master_of;
use super::{Attributed, BrokerError, Brokers, BrokersOptions, LocalBroker, Route, TIMEOUT, success};

/// How long one broker of a topic has to respond before the next one is queried too.
const HEDGE_DELAY: Duration = Duration::from_millis(100);
/// How long a topic of the in-process broker may take to reach the name servers, and how often they are asked meanwhile.
const REGISTRATION_WAIT: Duration = Duration::from_secs(2);
const REGISTRATION_POLL: Duration = Duration::from_millis(50);
/// How long the other brokers of a topic have to report that a group is ordered.
const ORDER_WAIT: Duration = Duration::from_secs(1);

/// A topic's attribute `message.type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TopicType {
    /// An unrecognized type.
    Unspecified,
    /// Plain messages; also a topic without the attribute.
    Normal,
    /// Messages with a message group.
    Fifo,
    /// Messages with a delivery time.
    Delay,
    /// Transactional messages.
    Transaction,
    /// Messages with a priority.
    Priority,
    /// Messages for the lite topics of this parent topic.
    Lite,
    /// Messages of any type except `Priority` and `Lite`.
    Mixed,
}

/// The attributes of a topic that affect sends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TopicTraits {
    pub(crate) kind: TopicType,
    pub(crate) has_dedup_window: bool,
    pub(crate) is_compacted: bool,
}

pub(super) struct Metadata {
    routes: Arc<Cache<Arc<Route>>>,
    types: Arc<Cache<TopicTraits>>,
    optional_types: Arc<Cache<Option<TopicTraits>>>,
    groups: Arc<Cache<Arc<SubscriptionGroupConfig>>>,
    cluster: Arc<Cache<Arc<ClusterInfo>>>,
}

impl Metadata {
    pub(super) fn new(options: &BrokersOptions) -> Metadata {
        let local_refresh = Duration::from_secs(LOCAL_REFRESH_SECONDS_MAX);
        let broker_limits = |limits: CacheLimits| match options.local {
            Some(_) => CacheLimits { refresh: limits.refresh.min(local_refresh), ..limits },
            None => limits,
        };
        Metadata {
            routes: Cache::new(options.routes, |route: &Arc<Route>| route.is_incomplete()),
            types: Cache::new(broker_limits(options.topics), |_| false),
            optional_types: Cache::new(broker_limits(options.topics), |_| false),
            groups: Cache::new(broker_limits(options.groups), |_| false),
            cluster: Cache::new(CacheLimits::default(), |_| true),
        }
    }
}

impl Brokers {
    /// The route of a topic.
    pub(crate) async fn route(&self, topic: &str) -> Result<Arc<Route>, BrokerError> {
        self.shared.metadata.routes.get(topic, |old| self.clone().fetch_route(topic.to_owned(), old).boxed()).await
    }

    /// Replaces an [outdated](Route::is_outdated) route that [`Brokers::route`] has returned because the name server is slow.
    pub(crate) async fn refreshed_route(&self, topic: &str, old: Arc<Route>) -> Result<Arc<Route>, BrokerError> {
        self.shared.metadata.routes.refreshed(topic).await.unwrap_or(Ok(old))
    }

    /// The route of a topic that has `queue_count` queues on each of these brokers.
    pub(crate) fn planned_route(&self, broker_datas: Vec<BrokerData>, queue_count: i32) -> Route {
        let queues = |broker: &BrokerData| QueueData {
            broker_name: broker.broker_name.clone(),
            perm: PERM_READ | PERM_WRITE,
            read_queue_nums: queue_count,
            write_queue_nums: queue_count,
            topic_sys_flag: 0,
        };
        let queue_datas = broker_datas.iter().map(queues).collect();
        let data = TopicRouteData { broker_datas, queue_datas, ..Default::default() };
        Route::new(data, Vec::new(), None, &self.shared.masters)
    }

    /// Marks the cached route and type of a topic as stale.
    pub(crate) fn expire_topic(&self, topic: &str) {
        self.shared.metadata.routes.expire(topic);
        self.shared.metadata.types.expire(topic);
        self.shared.metadata.optional_types.expire(topic);
    }

    /// Marks the cached config of a group as stale.
    pub(crate) fn expire_group(&self, group: &str) {
        self.shared.metadata.groups.expire(group);
    }

    /// Whether the master of `broker` has the topic. Not cached.
    pub(crate) async fn has_topic(&self, broker: &str, topic: &str) -> Result<bool, BrokerError> {
        match success(self.call(broker, Attributed::to_proxy(topic_request(topic)), TIMEOUT).await?) {
            Err(error) if error.is_missing() => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// The names of all topics that have a route. Not cached.
    pub(crate) async fn topic_names(&self) -> Result<Vec<String>, BrokerError> {
        let response = self.call_name_server(Request::new(RequestCode::GET_ALL_TOPIC_LIST_FROM_NAMESERVER)).await?;
        body(response).map(|list: TopicList| list.topic_list.into_iter().collect())
    }

    /// How many topics have a route that can be used without a name server.
    pub(crate) fn cached_route_count(&self) -> usize {
        self.shared.metadata.routes.usable_count()
    }

    /// The type of a topic, according to one of its brokers.
    pub(crate) async fn topic_type(&self, topic: &str) -> Result<TopicType, BrokerError> {
        self.topic_traits(topic).await.map(|traits| traits.kind)
    }

    /// The traits of a topic, according to one of its brokers.
    pub(crate) async fn topic_traits(&self, topic: &str) -> Result<TopicTraits, BrokerError> {
        let fetch = |_| {
            let config = self.clone().query_any(Some(topic.to_owned()), topic_request(topic));
            config.map(|config| config.map(TopicTraits::of)).boxed()
        };
        self.shared.metadata.types.get(topic, fetch).await
    }

    /// Whether the topic is a parent of lite topics at this broker, which may differ from its other brokers.
    pub(crate) async fn is_lite_parent_at(&self, broker: &str, topic: &str) -> Result<bool, BrokerError> {
        // No topic has a slash in its name.
        let (types, key) = (&self.shared.metadata.types, [topic, broker].join("/"));
        let fetch = |_| {
            let (brokers, broker, request) = (self.clone(), broker.to_owned(), topic_request(topic));
            async move { body(brokers.call(&broker, Attributed::to_proxy(request), TIMEOUT).await?).map(TopicTraits::of) }
                .boxed()
        };
        if types.get(&key, fetch).await?.kind == TopicType::Lite {
            return Ok(true);
        }
        // The operator may have just corrected it.
        types.expire(&key);
        Ok(types.get(&key, fetch).await?.kind == TopicType::Lite)
    }

    /// Like [`Brokers::topic_traits`], but `None` if the topic is yet to be created, its brokers are too old, or the
    /// proxy's account may not read it. The last two are cached, so that they do not cost each send a request.
    pub(crate) async fn optional_topic_traits(&self, topic: &str) -> Result<Option<TopicTraits>, BrokerError> {
        let traits_of = |config| match config {
            Ok(config) => Ok(Some(TopicTraits::of(config))),
            Err(BrokerError::Rejected {
                code: ResponseCode::REQUEST_CODE_NOT_SUPPORTED | ResponseCode::NO_PERMISSION,
                ..
            }) => Ok(None),
            Err(error) if BrokerError::is_denied(&error) => Ok(None),
            Err(error) => Err(error),
        };
        let fetch = |_| self.clone().query_any(Some(topic.to_owned()), topic_request(topic)).map(traits_of).boxed();
        match self.shared.metadata.optional_types.get(topic, fetch).await {
            Err(error) if error.is_missing() => Ok(None),
            traits => traits,
        }
    }

    /// A subscription group's config from a broker of `topic`, or else from any broker. The query creates the group on
    /// brokers with `autoCreateSubscriptionGroup`, without order. So a broker at which it is ordered takes precedence.
    pub(crate) async fn group(
        &self,
        group: &str,
        topic: Option<&str>,
    ) -> Result<Option<Arc<SubscriptionGroupConfig>>, BrokerError> {
        let Some(topic) = topic else { return Box::pin(self.uncached_group(group, None)).await };
        let fetch = |old: Option<Arc<SubscriptionGroupConfig>>| {
            let (brokers, topic, request) = (self.clone(), topic.to_owned(), group_request(group));
            async move {
                let first: Arc<SubscriptionGroupConfig> =
                    match brokers.clone().query_any(Some(topic.clone()), request.clone()).await {
                        // The brokers of the topic may be down.
                        Err(error @ BrokerError::NoRoute(_)) => {
                            return old.filter(|old| old.consume_message_orderly).ok_or(error);
                        }
                        result => result?,
                    };
                if LiteGroup::of(&first).is_some() {
                    return Ok(first);
                }
                // An ordinary pop would give a lite consumer the messages of all lite topics.
                if brokers.is_spread_parent(&topic).await
                    && let Some(bound) =
                        brokers.group_where(&topic, &request, old.clone(), |it| LiteGroup::of(it).is_some()).await
                {
                    return Ok(bound);
                }
                if first.consume_message_orderly {
                    return Ok(first);
                }
                Ok(brokers.group_where(&topic, &request, old, |it| it.consume_message_orderly).await.unwrap_or(first))
            }
            .boxed()
        };
        match self.shared.metadata.groups.get(group, fetch).await {
            // The fetch may have been another caller's, for another topic.
            Err(BrokerError::NoRoute(missing)) => {
                Box::pin(self.uncached_group(group, Some(topic).filter(|topic| *topic != missing))).await
            }
            Err(error) if error.is_missing() => Ok(None),
            result => result.map(Some),
        }
    }

    /// A broker that lacks the group's topics may have just created it with defaults, which must not apply to pops.
    async fn uncached_group(
        &self,
        group: &str,
        topic: Option<&str>,
    ) -> Result<Option<Arc<SubscriptionGroupConfig>>, BrokerError> {
        match self.clone().query_any(topic.map(str::to_owned), group_request(group)).await {
            Err(error) if error.is_missing() => Ok(None),
            result => result.map(Some),
        }
    }

    /// The config of a group at any broker where it is ordered. Not cached.
    pub(crate) async fn ordered_group(&self, group: &str) -> Option<Arc<SubscriptionGroupConfig>> {
        let names = self.masters().await.ok()?;
        self.group_among(&names, &group_request(group), None, |it| it.consume_message_orderly).await
    }

    /// The brokers that this proxy has seen, and that have no master now but do not count as removed yet.
    pub(crate) fn absent_brokers(&self) -> Vec<String> {
        self.shared.masters.vacant(RESERVED_MAX)
    }

    /// Whether this is a parent of lite topics with several brokers.
    async fn is_spread_parent(&self, topic: &str) -> bool {
        self.route(topic).await.is_ok_and(|route| route.data.broker_datas.len() > 1)
            && self.optional_topic_traits(topic).await.ok().flatten().is_some_and(|it| it.kind == TopicType::Lite)
    }

    /// The config of a group at a broker of `topic` where it has a setting. One that had it keeps it while any broker
    /// fails to respond.
    async fn group_where(
        &self,
        topic: &str,
        request: &Request,
        old: Option<Arc<SubscriptionGroupConfig>>,
        has_setting: fn(&SubscriptionGroupConfig) -> bool,
    ) -> Option<Arc<SubscriptionGroupConfig>> {
        let route = self.route(topic).await.ok().filter(|route| route.data.broker_datas.len() > 1)?;
        let names: Vec<_> = route.data.broker_datas.iter().map(|broker| broker.broker_name.clone()).collect();
        self.group_among(&names, request, old, has_setting).await
    }

    async fn group_among(
        &self,
        names: &[String],
        request: &Request,
        old: Option<Arc<SubscriptionGroupConfig>>,
        has_setting: fn(&SubscriptionGroupConfig) -> bool,
    ) -> Option<Arc<SubscriptionGroupConfig>> {
        // The caller has already queried the only broker of a confined proxy.
        if self.confined_to().is_some() {
            return None;
        }

        let mut calls = FuturesUnordered::new();
        for name in names.iter().filter(|name| !self.shared.masters.is_hung(name)) {
            let (brokers, name, request) = (self.clone(), name.clone(), Attributed::to_proxy(request.clone()));
            // Spawned, so that a timeout is recorded.
            calls.push(task::spawn(async move { brokers.call_unless(&name, request, TIMEOUT, || true).await }));
        }
        let (deadline, mut without_count) = (Instant::now() + ORDER_WAIT, 0);
        while let Ok(Some(joined)) = timeout_at(deadline, calls.next()).await {
            match joined.map_err(BrokerError::malformed).flatten().and_then(body::<SubscriptionGroupConfig>) {
                Ok(config) if has_setting(&config) => return Some(Arc::new(config)),
                Ok(_) => without_count += 1,
                Err(error) => without_count += usize::from(error.is_missing()),
            }
        }
        old.filter(|old| has_setting(old) && without_count < names.len())
    }

    /// All brokers registered with the name servers. Cached for a second.
    pub(crate) async fn cluster(&self) -> Result<Arc<ClusterInfo>, BrokerError> {
        self.shared.metadata.cluster.get("", |old| self.clone().fetch_cluster(old).boxed()).await
    }

    /// Like [`Brokers::cluster`], but no older than `age`.
    pub(crate) async fn refresh_cluster(&self, age: Duration) -> Result<Arc<ClusterInfo>, BrokerError> {
        self.shared.metadata.cluster.expire_after(age);
        self.cluster().await
    }

    /// The names of all brokers that have a master, and of the one in this process.
    pub(crate) async fn masters(&self) -> Result<Vec<String>, BrokerError> {
        let cluster = self.cluster().await.or_else(|error| self.local().map(|_| Arc::default()).ok_or(error))?;
        let with_master = cluster.broker_addr_table.values().filter(|broker| master_of(broker).is_some());
        let mut names: Vec<_> = with_master.map(|broker| broker.broker_name.clone()).collect();
        names.extend(self.local().map(|local| local.name.clone()).filter(|name| !names.contains(name)));
        Ok(names)
    }

    async fn fetch_cluster(self, old: Option<Arc<ClusterInfo>>) -> Result<Arc<ClusterInfo>, BrokerError> {
        let new: ClusterInfo = body(self.call_name_server(Request::new(RequestCode::GET_BROKER_CLUSTER_INFO)).await?)?;
        self.shared.signing.iter().for_each(|signing| signing.learn(new.broker_addr_table.values()));
        self.shared.masters.learn_all(&new);
        if old.as_deref() != Some(&new) {
            self.shared.metadata.routes.expire_after(Duration::ZERO);
        }
        Ok(Arc::new(new))
    }

    async fn fetch_route(self, topic: String, old: Option<Arc<Route>>) -> Result<Arc<Route>, BrokerError> {
        let deadline = tokio::time::Instant::now() + REGISTRATION_WAIT;
        let (data, outages) = loop {
            let (registered, outages) = self.registered_route(&topic).await;
            let (error, local) = match (registered, self.local()) {
                (Err(error), Some(local)) if old.is_none() || error.is_missing() => (error, local),
                (registered, _) => break (registered, outages),
            };
            if let Some(data) = self.local_route(local, &topic, &error).await.transpose() {
                break (data, outages);
            }

            // Name servers learn of a new topic a moment after its broker.
            if old.is_some() || !error.is_missing() || tokio::time::Instant::now() >= deadline {
                let remark = format!(
                    "no name server reports the brokers of the compacted, FIFO or static topic {topic}; retry when one does"
                );
                return Err(BrokerError::Rejected { code: ResponseCode::SERVICE_NOT_AVAILABLE, remark });
            }
            tokio::time::sleep(REGISTRATION_POLL).await;
        };

        let data = match data {
            Err(BrokerError::Rejected { code: ResponseCode::TOPIC_NOT_EXIST, .. }) => TopicRouteData::default(),
            data => data?,
        };
        if old.as_ref().is_some_and(|old| old.has_more_brokers_than(&data)) {
            // Distinguishes a broker that has left from one whose topic was deleted. If the query fails, the previous
            // state decides.
            drop(self.refresh_cluster(Duration::ZERO).await);
        }
        let route = Route::new(data, outages, old.as_deref(), &self.shared.masters);
        if route.data.broker_datas.is_empty() { Err(BrokerError::NoRoute(topic)) } else { Ok(Arc::new(route)) }
    }

    /// The route that a name server reports, and the outages that it reports with or without one.
    async fn registered_route(&self, topic: &str) -> (Result<TopicRouteData, BrokerError>, Vec<Outage>) {
        let header = GetRouteInfoRequestHeader { topic, accept_standard_json_only: None };
        let request = Request::new(RequestCode::GET_ROUTEINFO_BY_TOPIC).header(&header).field(KEY_QUEUES_FIELD, "true");
        let result = self.call_name_server(request).await;
        let outages = Outage::decode(result.as_ref().ok().and_then(|response| response.fields.get(OUTAGES_FIELD)));

        let registered = result.and_then(body).inspect(|data: &TopicRouteData| {
            self.shared.signing.iter().for_each(|signing| signing.learn(&data.broker_datas));
            self.shared.masters.learn(&data.broker_datas);
        });
        (registered, outages)
    }

    /// A route with only the in-process broker, for a topic that no name server reports. `None` for a compacted, FIFO,
    /// lite or static topic, whose keys it would move to other queues.
    async fn local_route(
        &self,
        local: &LocalBroker,
        topic: &str,
        cause: &BrokerError,
    ) -> Result<Option<TopicRouteData>, BrokerError> {
        let request = Attributed::to_proxy(topic_request(topic).field("lo", "true"));
        let TopicConfigAndQueueMapping { topic: config, mapping_detail } =
            body(self.call_at(&local.address, request, TIMEOUT).await?)?;
        let has_fixed_keys = is_compacted(&config) || TopicType::of(&config).has_ordered_keys();
        if (has_fixed_keys || mapping_detail.is_some()) && !matches!(cause, BrokerError::NoNameServer) {
            return Ok(None);
        }
        let TopicConfig { perm, read_queue_nums, write_queue_nums, topic_sys_flag, .. } = config;
        let (broker_name, broker_addrs) = (local.name.clone(), [(0, local.address.clone())].into());
        Ok(Some(TopicRouteData {
            broker_datas: vec![BrokerData { broker_name: broker_name.clone(), broker_addrs, ..BrokerData::default() }],
            queue_datas: vec![QueueData { broker_name, perm, read_queue_nums, topic_sys_flag, write_queue_nums }],
            ..TopicRouteData::default()
        }))
    }

    /// Returns the first successful response from the brokers of `topic`, or from all brokers without a topic.
    async fn query_any<T: DeserializeOwned>(self, topic: Option<String>, request: Request) -> Result<T, BrokerError> {
        let mut names = match &topic {
            Some(topic) => {
                self.route(topic).await?.data.broker_datas.iter().map(|one| one.broker_name.clone()).collect()
            }
            None => self.masters().await?,
        };
        if let Some(own) = self.confined_to()
            && request.code == RequestCode::GET_SUBSCRIPTIONGROUP_CONFIG
        {
            // Consumers query their endpoint for assignments, even if its broker lacks their topic.
            names = vec![own.to_owned()];
        }
        names.dyn_sort_by_cached_key(|name| {
            (self.is_failing(name), self.local().is_none_or(|local| local.name != *name))
        });
        // Brokers without the topic may have other settings for a group, so those are queried strictly in order.
        let delay = if topic.is_some() { HEDGE_DELAY } else { Duration::MAX };
        let (mut names, mut calls, mut errors) = (names.into_iter(), FuturesUnordered::new(), Vec::new());
        loop {
            if let Some(name) = names.next() {
                let (brokers, request, has_next) = (self.clone(), request.clone(), names.len() > 0);
                // Spawned, so that a timeout is recorded even after another broker has responded.
                calls.push(task::spawn(async move {
                    brokers.call_unless(&name, Attributed::to_proxy(request), TIMEOUT, || has_next).await
                }));
            }
            let Ok(next) = timeout(delay, calls.next()).await else { continue };
            let Some(joined) = next else { break };
            match joined.map_err(BrokerError::malformed).flatten().and_then(body) {
                Ok(value) => return Ok(value),
                Err(error) => errors.push(error),
            }
        }
        // Report "not found" only if all brokers agree.
        let error = errors.into_iter().min_by_key(BrokerError::is_missing);
        Err(error.unwrap_or_else(|| BrokerError::UnknownBroker("with a master".to_owned())))
    }
}

fn group_request(group: &str) -> Request {
    Request::new(RequestCode::GET_SUBSCRIPTIONGROUP_CONFIG).header(&GetSubscriptionGroupConfigRequestHeader { group })
}

fn topic_request(topic: &str) -> Request {
    Request::new(RequestCode::GET_TOPIC_CONFIG).header(&GetTopicConfigRequestHeader { topic })
}

pub(super) fn body<T: DeserializeOwned>(response: Response) -> Result<T, BrokerError> {
    json::from_slice(&success(response)?.body).map_err(BrokerError::malformed)
}

impl TopicTraits {
    fn of(topic: TopicConfig) -> TopicTraits {
        TopicTraits {
            kind: TopicType::of(&topic),
            has_dedup_window: dedup_window_seconds(&topic).is_some(),
            is_compacted: is_compacted(&topic),
        }
    }
}

impl TopicType {
    const NAMES: [(TopicType, &str); 7] = [
        (TopicType::Normal, "NORMAL"),
        (TopicType::Fifo, "FIFO"),
        (TopicType::Delay, "DELAY"),
        (TopicType::Transaction, "TRANSACTION"),
        (TopicType::Priority, "PRIORITY"),
        (TopicType::Lite, "LITE"),
        (TopicType::Mixed, "MIXED"),
    ];

    /// Whether a topic of this type accepts such a message.
    pub(crate) fn accepts(self, message: TopicType) -> bool {
        self == message || (self == TopicType::Mixed && !matches!(message, TopicType::Priority | TopicType::Lite))
    }

    /// See [`raptormq_protocol::attributes::has_ordered_keys`].
    pub(crate) fn has_ordered_keys(self) -> bool {
        matches!(self, TopicType::Fifo | TopicType::Lite)
    }

    fn of(topic: &TopicConfig) -> TopicType {
        let Some(value) = topic.attributes.get(MESSAGE_TYPE) else { return TopicType::Normal };
        TopicType::NAMES.iter().find(|(_, name)| name == value).map_or(TopicType::Unspecified, |(known, _)| *known)
    }
}

impl fmt::Display for TopicType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(TopicType::NAMES.iter().find(|(known, _)| known == self).map_or("UNSPECIFIED", |(_, name)| name))
    }
}
