//! What a peer can do with the signed requests of tools and slaves, and which user tables a slave accepts.

use raptormq_auth::Credentials;
use raptormq_client::{Client, ClientBuilder, Message};
use raptormq_protocol::code::{RequestCode as Code, ResponseCode};
use raptormq_protocol::heartbeat::HeartbeatData;
use raptormq_remoting::{Request, Response};
use raptormq_testkit::peer::{consumer_data, heartbeat_request, send_header};
use raptormq_testkit::{Cluster, Impostor, Peer, TIMEOUT};

use crate::common::until;

const PASSWORD: &str = "inner-secret";
const CHECKING: &[(&str, &str)] = &[
    ("brokerName", "broker-a"),
    ("authenticationEnabled", "true"),
    ("authorizationEnabled", "true"),
    ("innerClientAuthenticationCredentials", r#"{"accessKey":"inner","secretKey":"inner-secret"}"#),
];

async fn checking() -> Cluster {
    CHECKING.iter().fold(Cluster::builder(), |builder, (key, value)| builder.set(key, value)).start().await.unwrap()
}

fn builder(cluster: &Cluster) -> ClientBuilder {
    Client::builder().namesrv(cluster.namesrv_addr()).credentials("inner", PASSWORD)
}

/// With RocketMQ's signature.
fn unbound(request: Request) -> Request {
    let signature = Credentials::new("inner", PASSWORD).sign(request.fields.iter(), &request.body);
    signature.into_iter().fold(request, |request, (key, value)| request.field(key, &value))
}

fn success(body: &'static str) -> Option<Response> {
    Some(Response::new(ResponseCode::SUCCESS).body(body))
}

async fn assert_rejected(broker: &Peer, request: Request, reason: &str) {
    let (code, remark) = broker.rejected(request).await;
    assert!(code == ResponseCode::NO_PERMISSION && remark.contains(reason), "{code}: {remark}");
}

#[tokio::test]
async fn a_request_of_a_tool_is_valid_only_at_the_broker_that_name_servers_list_for_its_address() {
    let cluster = checking().await;
    let (broker, impostor) =
        (Peer::new(cluster.broker_addr()), Impostor::start(cluster.broker_addr(), |_| success("")));
    impostor.register(cluster.namesrv_addr(), "broker-0").await;
    let admin = builder(&cluster).connect().await.unwrap().admin().with_timeout(TIMEOUT);
    // Each new tool is given the address. On a busy machine its lookup of the name may time out.
    until("the tool has learned the name of the address", async || {
        let admin = builder(&cluster).lazy().connect().await.unwrap().admin().with_timeout(TIMEOUT);
        admin.users(&impostor.addr()).await.unwrap();
        !broker.call(impostor.exchanges().pop().unwrap().0).await.is_success()
    })
    .await;
    assert_rejected(&broker, impostor.exchanges().pop().unwrap().0, "receiver broker:broker-0, not broker:broker-a")
        .await;

    admin.name_server_config(&impostor.addr()).await.unwrap();
    let for_name_server = impostor.received(Code::GET_NAMESRV_CONFIG, 1).await;
    assert_rejected(&broker, for_name_server.clone(), "receiver namesrv").await;
    assert_rejected(&broker, Request { code: Code::AUTH_LIST_USER, ..for_name_server }, "request code 319").await;
    assert_eq!(admin.users(cluster.broker_addr()).await.unwrap()[0].password.as_deref(), Some(PASSWORD));
}

#[tokio::test]
async fn a_mapped_port_and_the_vip_port_work_and_a_relay_sees_no_password() {
    let cluster = checking().await;
    let mapped = Impostor::start(cluster.broker_addr(), |_| None);
    let client = builder(&cluster).bind_signatures().vip_channel().connect().await.unwrap();
    client.producer("P").start().await.unwrap().send(Message::new("T", "text")).await.unwrap();
    let users = client.admin().with_timeout(TIMEOUT).users(&mapped.addr()).await.unwrap();
    assert_eq!(users[0].password.as_deref(), Some(PASSWORD));
    let (request, response) = mapped.exchanges().pop().unwrap();
    assert!(!String::from_utf8_lossy(&response.body).contains(PASSWORD));
    assert_rejected(&Peer::new(cluster.broker_addr()), Request { code: Code::AUTH_LIST_ACL, ..request }, "code").await;
}

#[tokio::test]
async fn requests_to_a_consumer_carry_no_credentials() {
    let cluster = checking().await;
    let (tool, consumer) = (Peer::new(cluster.broker_addr()), Peer::new(cluster.broker_addr()));
    let sent = tool.ok(unbound(Request::new(Code::SEND_MESSAGE_V2).header(&send_header("P", "T")).body("text"))).await;
    let consumer_data_set = vec![consumer_data("G", "T", "*")];
    let data = HeartbeatData { client_id: "reader".into(), consumer_data_set, ..HeartbeatData::default() };
    consumer.ok(unbound(heartbeat_request(&data))).await;
    for code in [Code::GET_CONSUMER_RUNNING_INFO, Code::CONSUME_MESSAGE_DIRECTLY] {
        let request = Request::new(code).field("consumerGroup", "G").field("clientId", "reader");
        tool.ok(unbound(request.field("msgId", sent.fields.get("msgId").unwrap()).field("SecurityToken", "t"))).await;
        let notice = consumer.unread_notices().await.into_iter().find(|notice| notice.code == code).unwrap();
        assert_eq!(notice.field("clientId"), Some("reader"));
        assert!(notice.fields.iter().all(|(key, _)| !raptormq_auth::is_identity_field(key)), "{notice:?}");
    }
}

/// Whether a slave admits `intruder` after an impostor has taken the place of its master, and a second copy has begun.
async fn admits_intruder(respond: fn(&Request) -> Option<Response>) -> bool {
    let real = checking().await;
    // No master has signed here, so its name server admits the impostor, as RocketMQ's would.
    let mut cluster = Cluster::builder().set("brokerName", "broker-a").start().await.unwrap();
    let intruder = Request::new(Code::AUTH_CREATE_USER).field("username", "intruder").body(r#"{"password":"known"}"#);
    Peer::new(real.broker_addr()).ok(unbound(intruder)).await;
    cluster.stop_broker().await;
    let impostor = Impostor::start(real.broker_addr(), respond);
    impostor.register(cluster.namesrv_addr(), "broker-a").await;
    let slave = cluster.slave(1, CHECKING).await.unwrap();
    impostor.received(Code::AUTH_LIST_USER, 2).await;
    for (_, response) in impostor.exchanges() {
        assert!(!String::from_utf8_lossy(&response.body).contains(PASSWORD));
    }
    let request = Request::new(Code::GET_BROKER_CONFIG);
    let signature = Credentials::new("intruder", "known").sign(request.fields.iter(), b"");
    let request = signature.into_iter().fold(request, |request, (key, value)| request.field(key, &value));
    Peer::new(slave.addr()).call(request).await.is_success()
}

#[tokio::test]
async fn a_slave_accepts_neither_forged_users_nor_forged_policies_for_relayed_users() {
    const USERS: &str = r#"[{"username":"intruder","password":"known","userType":"Super"},
        {"username":"inner","password":"a guess","userType":"Super"}]"#;
    const ACLS: &str = r#"[{"subject":"User:intruder","policies":[{"entries":[
        {"resource":"*","actions":["Get"],"decision":"Allow"}]}]}]"#;
    let admitted = tokio::join!(
        admits_intruder(|request| match request.code {
            Code::GET_REPLICA_STATE => Some(Response::new(ResponseCode::REQUEST_CODE_NOT_SUPPORTED)),
            Code::AUTH_LIST_USER => success(USERS),
            _ => success(""),
        }),
        admits_intruder(|request| success(ACLS).filter(|_| request.code == Code::AUTH_LIST_ACL)),
    );
    assert_eq!(admitted, (false, false));
}
