//! What brokers report about proxies and the clients behind them.

use raptormq_auth::Credentials;
use raptormq_grpc as pb;
use raptormq_protocol::body::{ProxyInfo, ProxyTable};
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::heartbeat::{HeartbeatData, ProducerData};
use raptormq_protocol::json;
use raptormq_remoting::Request;
use raptormq_testkit::Peer;
use raptormq_testkit::peer::heartbeat_request;

use crate::support::{Fixture, Mode, producer, until};

async fn reported(fixture: &Fixture, client_count: usize) -> ProxyTable {
    let mut table = ProxyTable::default();
    until("the broker reports the proxy and its clients", async || {
        let request = Request::new(RequestCode::GET_BROKER_RUNTIME_INFO).field(ProxyTable::FIELD, "true");
        table = json::from_slice(&fixture.admin(request).await.body).unwrap();
        table.proxies.as_ref().is_some_and(|all| !all.is_empty()) && table.clients.len() == client_count
    })
    .await;
    table
}

#[tokio::test]
async fn a_broker_reports_a_proxy_with_its_ports_and_the_origins_of_its_clients() {
    for (mode, host) in [(Mode::Local, ""), (Mode::Cluster, "127.0.0.1")] {
        let fixture = Fixture::with(mode, &[], &[]).await;
        let proxy = reported(&fixture, 0).await.proxies.unwrap().remove(0);
        let (grpc, remoting) = (fixture.proxy.grpc_address().unwrap(), fixture.proxy.remoting_address().unwrap());
        assert_eq!((proxy.grpc_port, proxy.remoting_port), (grpc.port(), remoting.port()));
        assert_eq!((&*proxy.host, proxy.local), (host, mode == Mode::Local));

        let agent = pb::Ua { language: pb::Language::Golang.into(), version: "v5.1.12".into(), ..Default::default() };
        let settings = pb::Settings { user_agent: Some(agent), ..producer("T") };
        let _stream = fixture.client("grpc").exchange_settings(settings).await;
        let producer_data_set = vec![ProducerData { group_name: "P".into() }];
        let data = HeartbeatData { client_id: "remoting".into(), producer_data_set, ..Default::default() };
        let client = Peer::new(remoting.to_string());
        client.ok(heartbeat_request(&data).field(ProxyInfo::FIELD, r#"{"id":"a client"}"#)).await;

        let table = reported(&fixture, 2).await;
        assert_eq!(table.proxies.unwrap(), std::slice::from_ref(&proxy));
        let described: Vec<_> = table
            .clients
            .values()
            .map(|one| (one.grpc, &*one.proxy_id, &*one.sdk_language, &*one.sdk_version))
            .collect();
        assert_eq!(described, [(true, &*proxy.id, "GOLANG", "v5.1.12"), (false, &*proxy.id, "", "")]);
    }
}

#[tokio::test]
async fn an_ordinary_user_cannot_announce_a_proxy() {
    let operator = r#"{"accessKey":"operator","secretKey":"12345678"}"#;
    let inner = ("innerClientAuthenticationCredentials", operator);
    let keys = [("authenticationEnabled", "true"), ("authorizationEnabled", "true"), inner];
    let fixture = Fixture::with(Mode::Cluster, &keys, &[inner]).await;
    let user = r#"{"username":"app","password":"12345678","userType":"Normal"}"#;
    let create = Request::new(RequestCode::AUTH_CREATE_USER).field("username", "app").body(user);
    assert!(fixture.admin(create).await.is_success());

    let request = heartbeat_request(&HeartbeatData::default()).field(ProxyInfo::FIELD, r#"{"id":"planted"}"#);
    let signature = Credentials::new("app", "12345678").sign(request.fields.iter(), &request.body);
    let app = Peer::new(fixture.cluster.broker_addr());
    app.ok(signature.iter().fold(request, |request, (key, value)| request.field(key, value))).await;
    let proxies = reported(&fixture, 0).await.proxies.unwrap();
    assert!(proxies.iter().all(|proxy| proxy.id != "planted"), "{proxies:?}");
}
