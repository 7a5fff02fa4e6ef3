//! `adaptBrokerAddress`: replaces the broker addresses in a response with those that its recipient can reach.

use std::net::SocketAddr;

use raptormq_config::host_port;
use raptormq_protocol::route::{BrokerData, TopicRouteData};

use super::Call;
use crate::name_server::NameServer;
use crate::networks::Endpoints;

/// Adapts broker addresses for the sender of one request.
pub(super) struct Adapter<'n> {
    namesrv: &'n NameServer,
    client: Endpoints,
}

impl<'n> Adapter<'n> {
    /// `None` if the sender gets all addresses as they are registered.
    pub(super) fn of(namesrv: &'n NameServer, call: &Call<'_, '_>) -> Option<Adapter<'n>> {
        let client = call.endpoints.filter(|_| namesrv.adapts_broker_address())?;
        Some(Adapter { namesrv, client })
    }

    pub(super) fn adapt_route(&self, route: &mut TopicRouteData) {
        for group in &mut route.broker_datas {
            for addr in group.broker_addrs.values_mut() {
                let filter_servers = route.filter_server_table.remove(addr);
                self.adapt(&group.cluster, addr);
                route.filter_server_table.extend(filter_servers.map(|servers| (addr.clone(), servers)));
            }
        }
    }

    pub(super) fn adapt_group(&self, group: &mut BrokerData) {
        group.broker_addrs.values_mut().for_each(|addr| self.adapt(&group.cluster, addr));
    }

    /// Replaces the host of a registered address. The port is kept.
    pub(super) fn adapt(&self, cluster: &str, addr: &mut String) {
        let broker = self.namesrv.routes.read().endpoints(cluster, addr);
        let ip = broker.and_then(|broker| self.namesrv.networks.read().broker_ip(self.client, broker));
        if let Some((ip, port)) = ip.zip(host_port::port(addr)) {
            *addr = SocketAddr::new(ip, port).to_string();
        }
    }
}

#[cfg(test)]
mod tests {
    use raptormq_protocol::code::RequestCode;
    use raptormq_protocol::command::Head;

    use super::super::testing::{register_master, send, send_from, text};
    use crate::name_server::testing::Fixture;
    use crate::networks::testing::{container, endpoints};

    /// The master's address in each kind of response to `client`.
    fn addresses(fixture: &Fixture, client: Option<&str>) -> Vec<String> {
        let fields = [
            ("topic", "A"),
            ("clusterName", "C"),
            ("brokerName", "a"),
            ("brokerId", "1"),
            ("brokerAddr", "slave:11911"),
            ("haServerAddr", "ha"),
        ];
        let send = |code: RequestCode| {
            send_from(&fixture.namesrv, client.map(endpoints), Head::request(code.0, 1), &fields, b"")
        };
        let queries = [
            RequestCode::GET_ROUTEINFO_BY_TOPIC,
            RequestCode::GET_BROKER_CLUSTER_INFO,
            RequestCode::GET_BROKER_MEMBER_GROUP,
            RequestCode::GET_SYSTEM_TOPIC_LIST_FROM_NS,
        ];
        let master_in = |body: &str| body.split('"').find(|word| word.ends_with(":10911")).unwrap().to_owned();
        let mut found = queries.map(|code| master_in(text(&send(code)))).to_vec();
        found.push(send(RequestCode::REGISTER_BROKER).fields.get("masterAddr").unwrap().to_owned());
        found
    }

    #[test]
    fn every_response_has_the_address_that_fits_its_recipient() {
        let fixture = Fixture::new();
        register_master(&fixture.namesrv, "a", "outside.example:10911");
        let neighbor = Some("172.18.0.3>172.18.0.2");
        *fixture.namesrv.networks.write() = container();
        assert_eq!(addresses(&fixture, neighbor), ["outside.example:10911"; 5], "the key is off by default");

        send(&fixture.namesrv, RequestCode::UPDATE_NAMESRV_CONFIG, &[], b"adaptBrokerAddress=true");
        *fixture.namesrv.networks.write() = container();
        assert_eq!(addresses(&fixture, neighbor), ["172.18.0.2:10911"; 5]);
        assert_eq!(addresses(&fixture, Some("fd00::3>fd00::2")), ["[fd00::2]:10911"; 5]);
        assert_eq!(addresses(&fixture, Some("172.18.0.1>172.18.0.2")), ["outside.example:10911"; 5]);
        assert_eq!(addresses(&fixture, None), ["outside.example:10911"; 5], "through a load balancer");
    }
}
