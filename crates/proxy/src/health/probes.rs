//! The probes that determine whether a proxy can serve clients. Each returns the reason if it cannot.

use futures_util::future::join_all;
use raptormq_protocol::body::ProxyInfo;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::GetRouteInfoRequestHeader;
use raptormq_protocol::names::AUTO_CREATE_TOPIC;
use raptormq_remoting::Request;
use tokio::time::timeout;

use super::{Cause, Obstacle};
use crate::access::Access;
use crate::brokers::{Attributed, BrokerError, Brokers, TIMEOUT, serving_address, success};

/// Names no group, so brokers do not list it as a client.
const HEARTBEAT: &str = r#"{"clientID":"rmq-proxy-health-check"}"#;
const CREDENTIALS_ADVICE: &str =
    "if brokers have access control, innerClientAuthenticationCredentials must name a Super user or an admin account";

/// Without a name server, only topics with cached routes are served. An in-process broker has its own check.
pub(super) async fn name_servers(brokers: &Brokers) -> Option<String> {
    if brokers.local().is_some() {
        return None;
    }
    // Whether the topic exists does not matter.
    let header = GetRouteInfoRequestHeader { topic: AUTO_CREATE_TOPIC, accept_standard_json_only: None };
    let error =
        brokers.call_name_server(Request::new(RequestCode::GET_ROUTEINFO_BY_TOPIC).header(&header)).await.err()?;
    Some(format!("no name server responds: {error}"))
}

/// At least one master must accept a request with the proxy's credentials. Being registered is not enough: name servers
/// list a dead master for two minutes. The request also announces the proxy, so that the console can list it.
pub(super) async fn masters(brokers: &Brokers, cluster_name: &str, announcement: &str) -> Option<Obstacle> {
    let addresses = master_addresses(brokers, cluster_name).await;
    let results = join_all(addresses.iter().map(|address| master(brokers, address, announcement))).await;
    if results.iter().any(Result::is_ok) {
        return None;
    }
    let first = results.into_iter().find_map(Result::err);
    first.or_else(|| Some(Obstacle::new(Cause::NoMasterRegistered, "no master is registered with the name servers")))
}

/// The proxy must be able to authenticate clients.
pub(super) async fn access(access: &Access) -> Option<Obstacle> {
    access.obstacle()?;
    let failure = timeout(TIMEOUT, access.retry()).await.ok().flatten();
    let obstacle = access.obstacle()?;
    let Some(failure) = failure else { return Some(obstacle) };
    let message = format!(
        "all clients are rejected because no broker provides its access control: {failure} ({CREDENTIALS_ADVICE})"
    );
    Some(Obstacle::new(Cause::AccessFetchFailed, message))
}

/// The masters of the proxy's cluster, or of all clusters if none has that name, plus the in-process broker unless a
/// master is registered for it. A slave that acts as master counts, as it serves consumers.
async fn master_addresses(brokers: &Brokers, cluster_name: &str) -> Vec<String> {
    let cluster = brokers.cluster().await.unwrap_or_default();
    let master_of = |name: &String| serving_address(cluster.broker_addr_table.get(name)?);
    let local = brokers.local().filter(|local| master_of(&local.name).is_none()).map(|local| local.address.as_str());
    let own = cluster.cluster_addr_table.get(cluster_name);
    let names = cluster.broker_addr_table.keys().filter(|name| own.is_none_or(|own| own.contains(*name)));
    let names = names.filter(|name| brokers.may_use(name));
    names.filter_map(master_of).chain(local).map(str::to_owned).collect()
}

async fn master(brokers: &Brokers, address: &str, announcement: &str) -> Result<(), Obstacle> {
    let request = Request::new(RequestCode::HEART_BEAT).field(ProxyInfo::FIELD, announcement).body(HEARTBEAT);
    let call = brokers.call_at(address, Attributed::to_proxy(request), TIMEOUT);
    // `connectTimeoutMillis` may extend the call's own timeout to minutes.
    let error = match timeout(TIMEOUT, call).await.map(|response| response.and_then(success)) {
        Ok(Ok(_)) => return Ok(()),
        Ok(Err(error @ BrokerError::Rejected { .. })) => {
            let message = format!(
                "no master accepts the proxy's requests; {address} responded with {error} ({CREDENTIALS_ADVICE})"
            );
            return Err(Obstacle::new(Cause::MasterRejects, message));
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("{address} timed out after {} s", TIMEOUT.as_secs()),
    };
    Err(Obstacle::new(Cause::MasterUnreachable, format!("no master responds: {error}")))
}
