//! Directs gRPC clients to the proxy of each broker (`grpcAdvertiseLocalProxies`), so that they survive the loss of the
//! broker at their endpoint.
//!
//! The proxy of each master stores an [`announcement`] at the name servers. A periodic [`survey`] reads all
//! announcements, and finds the proxies that clients can use. Routes and assignments then name those proxies.

mod announcement;
mod survey;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raptormq_config::TlsConfig;
use raptormq_grpc as pb;
use raptormq_protocol::route::BrokerData;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use self::announcement::Announcement;
use self::survey::Survey;
use crate::Proxy;
use crate::brokers::{Route, master_of};

/// The longest and the shortest pause between two surveys.
const SURVEY_INTERVAL: Duration = Duration::from_secs(2);
const SURVEY_PAUSE_MIN: Duration = Duration::from_millis(100);
/// How long a route query waits for a survey. Clients allow 3 s for the query.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(1);

/// The proxies that clients can use.
#[derive(Default)]
pub(crate) struct LocalProxies {
    /// By the address of the master in the same process.
    usable: watch::Sender<BTreeMap<String, pb::Endpoints>>,
    survey_wanted: Notify,
}

/// The proxies that serve the brokers of one route, by broker name.
#[derive(Default)]
pub(crate) struct RouteEndpoints(BTreeMap<String, pb::Endpoints>);

impl LocalProxies {
    /// Whether clients are directed to a proxy in the process of this broker's master.
    pub(crate) fn has_proxy(&self, broker: &BrokerData) -> bool {
        self.endpoints_of(broker).is_some()
    }

    fn endpoints_of(&self, broker: &BrokerData) -> Option<pb::Endpoints> {
        self.usable.borrow().get(master_of(broker)?).cloned()
    }

    async fn wait_for_survey(&self) {
        let mut surveys = self.usable.subscribe();
        self.survey_wanted.notify_one();
        // After a timeout, the result of the previous survey applies.
        drop(timeout(SURVEY_TIMEOUT, surveys.changed()).await);
    }
}

impl RouteEndpoints {
    /// Finds the proxies for a route. The result is empty without `grpcAdvertiseLocalProxies`.
    pub(crate) async fn find(proxy: &Proxy, route: &Route) -> RouteEndpoints {
        if !proxy.config.grpc_advertise_local_proxies || proxy.brokers.local().is_none() {
            return RouteEndpoints::default();
        }

        // A missing proxy may have just started, and the client will keep this route for 30 s.
        let proxies = &proxy.local_proxies;
        if !route.data.broker_datas.iter().all(|broker| proxies.has_proxy(broker)) {
            proxies.wait_for_survey().await;
        }

        let mut by_broker = BTreeMap::new();
        for broker in &route.data.broker_datas {
            if let Some(endpoints) = proxies.endpoints_of(broker) {
                by_broker.insert(broker.broker_name.clone(), endpoints);
            }
        }
        RouteEndpoints(by_broker)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Replaces the client's own endpoints in a queue, unless the route has no usable proxy.
    ///
    /// The first proxy of the route serves the brokers that have no proxy. All proxies must make the same choice,
    /// because a push consumer queries any of them, and drops its cached messages when its assignments change.
    pub(crate) fn apply(&self, queue: &mut pb::MessageQueue) {
        let broker = queue.broker.get_or_insert_default();
        if let Some(endpoints) = self.0.get(&broker.name).or_else(|| self.0.values().next()) {
            broker.endpoints = Some(endpoints.clone());
        }
    }
}

/// Announces this proxy, and follows the other proxies. `tls` has the settings of the proxy's ports.
pub(crate) async fn run(proxy: Arc<Proxy>, tls: TlsConfig) {
    let Some(local) = proxy.brokers.local() else { return };
    if !proxy.config.grpc_advertise_local_proxies {
        announcement::withdraw(&proxy.brokers, local).await;
        return;
    }

    let own = Announcement::new(&proxy, local, &tls);
    tokio::join!(announcement::maintain(&proxy.brokers, local, &own), repeat_surveys(&proxy, &own));
}

async fn repeat_surveys(proxy: &Proxy, own: &Announcement) {
    let LocalProxies { usable, survey_wanted } = &proxy.local_proxies;
    let mut survey = Survey::default();
    loop {
        let found = survey.run(&proxy.brokers, own).await;
        usable.send_replace(found);

        sleep(SURVEY_PAUSE_MIN).await;
        timeout(SURVEY_INTERVAL, survey_wanted.notified()).await.unwrap_or_default();
    }
}
