//! Users and policies of access control 2.0 at a slave.

use raptormq_auth::Credentials;
use raptormq_protocol::code::RequestCode;
use raptormq_remoting::Request;
use raptormq_testkit::peer::send_header;
use raptormq_testkit::{Cluster, Peer};

use crate::common::until;

const CHECKING: &[(&str, &str)] = &[
    ("authenticationEnabled", "true"),
    ("authorizationEnabled", "true"),
    ("innerClientAuthenticationCredentials", r#"{"accessKey":"brokers","secretKey":"secret"}"#),
];

fn by(user: &str, code: RequestCode, body: &'static str) -> Request {
    signed(
        user,
        Request::new(code).field("username", "app").field("subject", "User:app").body(body.as_bytes().to_vec()),
    )
}

fn signed(user: &str, request: Request) -> Request {
    let signature = Credentials::new(user, "secret").sign(request.fields.iter(), &request.body);
    signature.into_iter().fold(request, |request, (key, value)| request.field(key, &value))
}

#[tokio::test]
async fn a_slave_follows_the_users_of_its_master_and_keeps_them_without_it() {
    let mut cluster = CHECKING
        .iter()
        .fold(Cluster::builder(), |builder, (key, value)| builder.set(key, value))
        .start()
        .await
        .unwrap();
    let create = by("brokers", RequestCode::AUTH_CREATE_USER, r#"{"password":"secret"}"#);
    let policy = r#"{"policies":[{"entries":[{"resource":"*","actions":["Get"],"decision":"Allow"}]}]}"#;
    Peer::new(cluster.broker_addr()).ok(create.clone()).await;
    Peer::new(cluster.broker_addr()).ok(by("brokers", RequestCode::AUTH_CREATE_ACL, policy)).await;
    let mut slave = cluster.slave(1, CHECKING).await.unwrap();
    let is_admitted =
        async |address| Peer::new(address).call(by("app", RequestCode::GET_BROKER_CONFIG, "")).await.is_success();
    until("user and policy are copied", async || is_admitted(slave.addr()).await).await;
    // `mqadmin createUser -c` may come after the copy.
    Peer::new(slave.addr()).ok(create).await;

    cluster.stop_broker().await;
    slave.stop().await;
    slave.start().await.unwrap();
    assert!(is_admitted(slave.addr()).await);

    slave.stop().await;
    cluster.restart_broker().await.unwrap();
    Peer::new(cluster.broker_addr()).ok(by("brokers", RequestCode::AUTH_DELETE_USER, "")).await;
    slave.start().await.unwrap();
    until("the user is deleted", async || !is_admitted(slave.addr()).await).await;
    let replaced = std::fs::read_to_string(slave.store_directory().join("config/auth.json.replaced")).unwrap();
    assert!(replaced.contains(r#""app""#), "{replaced}");
    let revisions = |store: std::path::PathBuf| std::fs::read(store.join("config/authRevisions.json")).unwrap();
    assert_eq!(revisions(slave.store_directory()), revisions(cluster.store_directory()));
}

#[tokio::test]
async fn a_slave_keeps_its_users_if_the_master_has_lost_its_store() {
    let builder = CHECKING.iter().fold(Cluster::builder(), |builder, (key, value)| builder.set(key, value));
    let mut cluster = builder.set("brokerRole", "SYNC_MASTER").start().await.unwrap();
    let master = Peer::new(cluster.broker_addr());
    master.ok(by("brokers", RequestCode::AUTH_CREATE_USER, r#"{"password":"secret"}"#)).await;
    let mut slave = cluster.slave(1, CHECKING).await.unwrap();
    let get_user = by("brokers", RequestCode::AUTH_GET_USER, "");
    let has_user = async |address| !Peer::new(address).ok(get_user.clone()).await.body.is_empty();
    until("the user is copied", async || has_user(slave.addr()).await).await;
    let send = signed("brokers", Request::new(RequestCode::SEND_MESSAGE_V2).header(&send_header("p", "T")).body("x"));
    until("the slave has a message", async || master.call(send.clone()).await.is_success()).await;

    slave.stop().await;
    cluster.stop_broker().await;
    std::fs::remove_dir_all(cluster.store_directory()).unwrap();
    cluster.restart_broker().await.unwrap();
    slave.start().await.unwrap();
    let checks = || slave.broker().unwrap().health().to_string();
    until("the slave rejects the master's tables", async || checks().contains("it has lost its store")).await;
    assert!(has_user(slave.addr()).await);
}

#[tokio::test]
async fn a_former_master_copies_the_users_of_its_demoted_successor() {
    let builder = CHECKING.iter().fold(Cluster::builder(), |builder, (key, value)| builder.set(key, value));
    let mut cluster = builder.set("brokerRole", "SYNC_MASTER").start().await.unwrap();
    let successor = cluster.slave(1, CHECKING).await.unwrap();
    let (master, peer) = (Peer::new(cluster.broker_addr()), Peer::new(successor.addr()));
    let send = signed("brokers", Request::new(RequestCode::SEND_MESSAGE_V2).header(&send_header("p", "T")).body("x"));
    until("the slave has a message", async || master.call(send.clone()).await.is_success()).await;
    cluster.stop_broker().await;
    peer.ok(by("brokers", RequestCode::UPDATE_BROKER_CONFIG, "brokerRole=ASYNC_MASTER\n")).await;
    until("the successor has a message", async || peer.call(send.clone()).await.is_success()).await;
    peer.ok(by("brokers", RequestCode::AUTH_CREATE_USER, r#"{"password":"secret"}"#)).await;
    peer.ok(by("brokers", RequestCode::UPDATE_BROKER_CONFIG, "brokerRole=SLAVE\nbrokerId=1\n")).await;
    let names = Peer::new(cluster.namesrv_addr());
    until("the successor is listed as a slave", async || {
        let listing = names.ok(Request::new(RequestCode::GET_BROKER_CLUSTER_INFO)).await.body;
        String::from_utf8_lossy(&listing).contains(&format!("1:\"{}", successor.addr()))
    })
    .await;

    cluster.restart_broker().await.unwrap();
    let master = Peer::new(cluster.broker_addr());
    until("sends are accepted", async || master.call(send.clone()).await.is_success()).await;
    assert!(!master.ok(by("brokers", RequestCode::AUTH_GET_USER, "")).await.body.is_empty());
}

#[tokio::test]
async fn a_replica_starts_without_the_access_control_of_its_group_only_if_its_settings_say_so() {
    let mut cluster = Cluster::builder().set("authenticationEnabled", "true").start().await.unwrap();
    let slave_error = cluster.slave(1, &[]).await.err().expect("the slave has started");
    cluster.stop_broker().await;
    let peers = format!("n0-127.0.0.1:{}", raptormq_testkit::free_broker_port());
    let member_error = cluster.member("n0", &peers).err().expect("the member has started");
    for error in [slave_error, member_error] {
        assert!(format!("{error:#}").contains("set authenticationEnabled=false"), "{error:#}");
    }

    let _open_slave = cluster.slave(1, &[("authenticationEnabled", "false")]).await.unwrap();
    assert!(cluster.slave(2, &[]).await.is_err());
    let _open_master = cluster.slave(0, &[("brokerRole", "ASYNC_MASTER")]).await.unwrap();
    cluster.slave(2, &[]).await.unwrap();
}
