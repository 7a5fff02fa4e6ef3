//! What `authenticationEnabled` closes without any further key: permissions, replication and registration.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;

use raptormq_auth::{Credentials, GroupKey};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::route::{AUTHENTICATES_FIELD, CHECKS_ACCOUNTS_FIELD};
use raptormq_remoting::{Client, ClientOptions, Request};
use raptormq_testkit::peer::send_header;
use raptormq_testkit::{Cluster, Peer, TIMEOUT, free_broker_port};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::common::until;

const ON: (&str, &str) = ("authenticationEnabled", "true");
const INNER: &str = "innerClientAuthenticationCredentials";
const BROKERS: (&str, &str) = (INNER, r#"{"accessKey":"brokers","secretKey":"brokers-secret"}"#);

async fn cluster() -> Cluster {
    let builder = Cluster::builder().set(ON.0, ON.1).set(BROKERS.0, BROKERS.1).set("brokerRole", "SYNC_MASTER");
    builder.start().await.unwrap()
}

fn signed(user: &str, request: Request) -> Request {
    let signature = Credentials::new(user, &format!("{user}-secret")).sign(request.fields.iter(), &request.body);
    signature.into_iter().fold(request, |request, (key, value)| request.field(key, &value))
}

fn send(user: &str) -> Request {
    signed(user, Request::new(RequestCode::SEND_MESSAGE_V2).header(&send_header("p", "T")).body("x"))
}

async fn create_user(master: &Peer, name: &str, user_type: &str) {
    let body = format!(r#"{{"password":"{name}-secret","userType":"{user_type}"}}"#);
    master.ok(signed("brokers", Request::new(RequestCode::AUTH_CREATE_USER).field("username", name).body(body))).await;
}

/// Whether the replication port responds to RocketMQ's first report with anything.
async fn serves_plain_slave(master: &Peer) -> bool {
    // Not EXCHANGE_BROKER_HA_INFO, which would make this machine a replica's.
    let settings = master.ok(signed("brokers", Request::new(RequestCode::GET_BROKER_CONFIG))).await;
    let settings = String::from_utf8_lossy(&settings.body).into_owned();
    let port = settings.lines().find_map(|line| line.strip_prefix("haListenPort=")).unwrap();

    let mut stream = TcpStream::connect(format!("127.0.0.1:{port}")).await.unwrap();
    stream.write_i64(0).await.unwrap();
    stream.read_u8().await.is_ok()
}

fn registration(code: RequestCode, name: &str, address: &str, id: &str) -> Request {
    let request = Request::new(code).field("clusterName", "DefaultCluster").field("brokerName", name);
    request.field("brokerAddr", address).field("brokerId", id).field("haServerAddr", address)
}

#[tokio::test]
async fn permissions_follow_passwords_and_old_users_keep_their_access() {
    let mut cluster = Cluster::builder().set(ON.0, ON.1).set(BROKERS.0, BROKERS.1).start().await.unwrap();
    cluster.stop_broker().await;
    let old = r#"{"username":"old","password":"old-secret","userType":"Normal","userStatus":"enable","policies":[]}"#;
    std::fs::write(cluster.store_directory().join("config/auth.json"), format!(r#"{{"users":[{old}]}}"#)).unwrap();
    cluster.restart_broker().await.unwrap();
    create_user(&Peer::new(cluster.broker_addr()), "new", "Normal").await;

    cluster.stop_broker().await;
    cluster.restart_broker().await.unwrap();
    let master = Peer::new(cluster.broker_addr());
    master.ok(send("old")).await;
    assert_eq!(master.call(send("new")).await.code, ResponseCode::NO_PERMISSION);

    // A proxy of 1.0.0 would reject the old user if this were `true`.
    let is_listed_as_on = async || {
        let settings = master.ok(signed("brokers", Request::new(RequestCode::GET_BROKER_CONFIG))).await;
        String::from_utf8_lossy(&settings.body).contains("authorizationEnabled=true")
    };
    assert!(!is_listed_as_on().await);
    let policy = r#"{"policies":[{"entries":[{"resource":"Topic:U","actions":["Pub"],"decision":"Allow"}]}]}"#;
    master
        .ok(signed("brokers", Request::new(RequestCode::AUTH_CREATE_ACL).field("subject", "User:old").body(policy)))
        .await;
    assert_eq!(master.call(send("old")).await.code, ResponseCode::NO_PERMISSION);
    assert!(is_listed_as_on().await);
}

#[tokio::test]
async fn slaves_replicate_with_any_super_user_and_an_outsider_on_their_machine_does_not() {
    let cluster = cluster().await;
    let master = Peer::new(cluster.broker_addr());
    create_user(&master, "next", "Super").await;

    for (id, inner) in [(1, BROKERS), (2, (INNER, r#"{"accessKey":"next","secretKey":"next-secret"}"#))] {
        let mut slave = cluster.slave(id, &[ON, inner]).await.unwrap();
        until("the slave has a message", async || master.call(send("brokers")).await.is_success()).await;
        // A new slave can say that it has a proof only once it knows its master's user.
        until("its address is closed", async || !serves_plain_slave(&master).await).await;
        assert!(master.call(send("brokers")).await.is_success());
        slave.stop().await;
    }
}

#[tokio::test]
async fn a_slave_of_rocketmq_replicates_once_it_has_registered_or_signed() {
    for is_registered in [true, false] {
        let cluster = cluster().await;
        let master = Peer::new(cluster.broker_addr());
        let name_server = Peer::new(cluster.namesrv_addr());
        master.call(send("brokers")).await;
        assert!(!serves_plain_slave(&master).await);

        if is_registered {
            let address = format!("127.0.0.1:{}", free_broker_port());
            let request = registration(RequestCode::REGISTER_BROKER, cluster.broker_name(), &address, "1");
            name_server.ok(signed("brokers", request)).await;
        } else {
            master.ok(signed("brokers", Request::new(RequestCode::GET_ALL_DELAY_OFFSET))).await;
        }
        assert!(serves_plain_slave(&master).await);
    }
}

#[tokio::test]
async fn an_outsider_cannot_change_a_signed_group_even_while_it_is_down() {
    let mut cluster = cluster().await;
    create_user(&Peer::new(cluster.broker_addr()), "app", "Normal").await;
    let name = cluster.broker_name().to_owned();
    let other = format!("127.0.0.1:{}", free_broker_port());
    let join = |id| registration(RequestCode::REGISTER_BROKER, &name, &other, id);

    let outsider = Peer::new(cluster.namesrv_addr());
    for request in [
        join("1"),
        signed("app", join("1")),
        registration(RequestCode::REGISTER_BROKER, &name, cluster.broker_addr(), "0"),
        registration(RequestCode::REGISTER_BROKER, "another", cluster.broker_addr(), "0"),
        registration(RequestCode::UNREGISTER_BROKER, &name, cluster.broker_addr(), "0"),
    ] {
        assert_eq!(outsider.call(request).await.code, ResponseCode::NO_PERMISSION);
    }
    outsider.ok(registration(RequestCode::REGISTER_BROKER, "another", &other, "0")).await;

    cluster.stop_broker().await;
    cluster.stop_name_server().await;
    cluster.start_name_server().await.unwrap();
    let outsider = Peer::new(cluster.namesrv_addr());
    let (_, remark) = outsider.rejected(join("0")).await;
    assert!(remark.contains("mqadmin deleteKvConfig"), "{remark}");

    let release = Request::new(RequestCode::DELETE_KV_CONFIG).field("namespace", "AUTHENTICATING_BROKERS");
    outsider.ok(release.field("key", &name)).await;
    outsider.ok(join("0")).await;
}

#[tokio::test]
async fn a_group_without_a_secret_inner_password_is_closed_while_its_master_runs() {
    let sample = (INNER, r#"{"accessKey":"rocketmq","secretKey":"12345678"}"#);
    let first_user = ("initAuthenticationUser", r#"{"username":"admin","password":"admin-secret"}"#);
    for (key, value) in [first_user, sample] {
        let mut cluster = Cluster::builder().set(ON.0, ON.1).set(key, value).start().await.unwrap();
        let name = cluster.broker_name().to_owned();
        let other = format!("127.0.0.1:{}", free_broker_port());
        let join = |id| registration(RequestCode::REGISTER_BROKER, &name, &other, id);
        let peer = Peer::new(cluster.namesrv_addr());

        let request = join("1");
        let guessed = GroupKey::new(&Credentials::new("rocketmq", "12345678"), &name);
        let (field, signature) = guessed.sign(request.code, request.fields.iter(), &request.body);
        for request in [join("1"), request.field(field, &signature)] {
            assert_eq!(peer.call(request).await.code, ResponseCode::NO_PERMISSION, "{key}");
        }

        // The master cannot prove itself, and must be able to move.
        cluster.stop_broker().await;
        until("the master registers at a new address", async || peer.call(join("0")).await.is_success()).await;
    }
}

#[tokio::test]
async fn the_address_of_a_stopped_slave_admits_nobody_without_a_password() {
    let cluster = cluster().await;
    let master = Peer::new(cluster.broker_addr());
    let mut slave = cluster.slave(1, &[ON, BROKERS]).await.unwrap();
    until("the slave has a message", async || master.call(send("brokers")).await.is_success()).await;
    let address = slave.addr();
    slave.stop().await;

    let peer = Peer::new(cluster.namesrv_addr());
    let join = || registration(RequestCode::REGISTER_BROKER, cluster.broker_name(), &address, "1");
    assert_eq!(peer.call(join()).await.code, ResponseCode::NO_PERMISSION);
    peer.ok(signed("brokers", join())).await;

    let release = Request::new(RequestCode::DELETE_KV_CONFIG).field("namespace", "AUTHENTICATING_BROKERS");
    let (_, remark) = peer.rejected(release.field("key", cluster.broker_name())).await;
    assert!(remark.contains("stays protected"), "{remark}");
}

#[tokio::test]
async fn a_slave_of_a_group_without_inner_credentials_may_return_to_its_address() {
    let mut cluster = Cluster::builder().start().await.unwrap();
    cluster.stop_broker().await;
    let slave_address = format!("127.0.0.1:{}", free_broker_port());
    let request = |code, address: &str, id| {
        registration(code, cluster.broker_name(), address, id).field(CHECKS_ACCOUNTS_FIELD, "true")
    };
    let join = || request(RequestCode::REGISTER_BROKER, &slave_address, "1");

    let slave = Peer::new(cluster.namesrv_addr());
    let master = Peer::new(cluster.namesrv_addr());
    slave.ok(join()).await;
    master.ok(request(RequestCode::REGISTER_BROKER, cluster.broker_addr(), "0")).await;
    slave.ok(join()).await;

    slave.ok(request(RequestCode::UNREGISTER_BROKER, &slave_address, "1")).await;
    slave.ok(join()).await;
    assert!(master.unread_notices().await.is_empty(), "a real master would have rejected the unsigned request");
}

#[tokio::test]
async fn a_slave_joins_a_master_that_cannot_verify_it_as_during_a_rolling_upgrade() {
    let mut cluster = Cluster::builder().start().await.unwrap();
    cluster.stop_broker().await;
    let join = |address: &str, id| {
        let request = registration(RequestCode::REGISTER_BROKER, cluster.broker_name(), address, id);
        signed("brokers", request.field(AUTHENTICATES_FIELD, "true"))
    };

    // Like a broker of the last release, this client supports no request of a name server.
    let master = Client::new(ClientOptions::default(), Arc::new(()));
    let registered = master.call(cluster.namesrv_addr(), join(cluster.broker_addr(), "0"), TIMEOUT).await;
    assert!(registered.unwrap().is_success());

    let slave_address = format!("127.0.0.1:{}", free_broker_port());
    Peer::new(cluster.namesrv_addr()).ok(join(&slave_address, "1")).await;
}

#[tokio::test]
async fn a_master_may_return_to_its_address_with_another_password_or_none() {
    let mut cluster = cluster().await;
    cluster.stop_broker().await;
    let name = cluster.broker_name();
    let name_server = Peer::new(cluster.namesrv_addr());
    let with_password = |password: &str, address: &str, id: &str| {
        let request = registration(RequestCode::REGISTER_BROKER, name, address, id);
        let key = GroupKey::new(&Credentials::new("brokers", password), name);
        let (field, value) = key.sign(request.code, request.fields.iter(), &request.body);
        request.field(field, &value)
    };
    let other = format!("127.0.0.1:{}", free_broker_port());

    name_server.rejected(with_password("changed", &other, "0")).await;
    name_server.ok(with_password("changed", cluster.broker_addr(), "0")).await;

    // This peer would vouch for everybody.
    name_server.disconnect();
    let name_server = Peer::new(cluster.namesrv_addr());
    until("the master has left", async || {
        let brokers = name_server.ok(Request::new(RequestCode::GET_BROKER_CLUSTER_INFO)).await;
        !String::from_utf8_lossy(&brokers.body).contains(cluster.broker_addr())
    })
    .await;
    name_server.rejected(with_password("brokers-secret", &other, "1")).await;
    name_server.ok(with_password("changed", &other, "1")).await;

    let unsigned = |address: &str, id| registration(RequestCode::REGISTER_BROKER, name, address, id);
    name_server.ok(unsigned(cluster.broker_addr(), "0")).await;
    name_server.ok(unsigned(&format!("127.0.0.1:{}", free_broker_port()), "2")).await;
}

#[tokio::test]
async fn a_lone_master_may_move_with_both_passwords_of_a_rotation() {
    let mut cluster = cluster().await;
    cluster.stop_broker().await;
    let name = cluster.broker_name();
    let moved = format!("127.0.0.1:{}", free_broker_port());
    let with_old_password = |old: &str| {
        let end = r#""oldSecretKeyUntil":"2999-01-01T00:00:00Z""#;
        let text = format!(r#"{{"accessKey":"brokers","secretKey":"new","oldSecretKey":"{old}",{end}}}"#);
        let key = GroupKey::new(&Credentials::parse_list(&text).unwrap()[0], name);
        let request = registration(RequestCode::REGISTER_BROKER, name, &moved, "0");
        let (field, value) = key.sign(request.code, request.fields.iter(), &request.body);
        request.field(field, &value)
    };

    let name_server = Peer::new(cluster.namesrv_addr());
    name_server.rejected(with_old_password("mistyped")).await;
    name_server.ok(with_old_password("brokers-secret")).await;
}

#[tokio::test]
async fn a_dledger_member_without_a_proof_cannot_pose_as_one_that_is_connected() {
    let mut cluster = Cluster::builder().set(ON.0, ON.1).set(BROKERS.0, BROKERS.1).start().await.unwrap();
    cluster.stop_broker().await;
    let ports = [(); 3].map(|()| free_broker_port());
    let peers = format!("n0-127.0.0.1:{};n1-127.0.0.1:{};n2-127.0.0.1:{}", ports[0], ports[1], ports[2]);
    let mut members = Vec::new();
    for id in ["n0", "n1", "n2"] {
        members.push(cluster.member_with(id, &peers, &[ON, BROKERS]).unwrap());
    }
    until("a majority has a message", async || {
        Peer::new(members[0].addr()).call(send("brokers")).await.is_success()
            || Peer::new(members[1].addr()).call(send("brokers")).await.is_success()
            || Peer::new(members[2].addr()).call(send("brokers")).await.is_success()
    })
    .await;

    // What n1 would send with release 1.0.0.
    let serves_old_member = async || {
        let group = cluster.broker_name();
        let hello =
            format!(r#"{{"group":"{group}","broker_name":"b","peers":"{peers}","id":1,"wants":[0,"Heartbeats"]}}"#);
        let mut stream = TcpStream::connect(("127.0.0.1", ports[0])).await.unwrap();
        let greeting = [b"RaptorG1", &(hello.len() as u32).to_be_bytes()[..], hello.as_bytes()].concat();
        stream.write_all(&greeting).await.unwrap();
        stream.read_u64().await.unwrap();
        let mut theirs = vec![0; stream.read_u32().await.unwrap() as usize];
        stream.read_exact(&mut theirs).await.unwrap();
        stream.read_u32().await.is_ok()
    };
    until("the connected member is protected", async || !serves_old_member().await).await;
    members[1].stop().await;
    until("the member may return with the earlier release", serves_old_member).await;
}

#[tokio::test]
async fn no_other_account_can_enter_a_store_or_read_a_name_servers_files() {
    fn assert_closed(directory: &Path) {
        for entry in std::fs::read_dir(directory).unwrap().map(Result::unwrap) {
            assert_eq!(entry.metadata().unwrap().permissions().mode() & 0o007, 0, "{}", entry.path().display());
        }
    }

    let mut cluster = Cluster::start().await.unwrap();
    Peer::new(cluster.broker_addr()).send("T", 0, "x").await;
    let entry = Request::new(RequestCode::PUT_KV_CONFIG).field("namespace", "n").field("key", "k").field("value", "v");
    Peer::new(cluster.namesrv_addr()).ok(entry).await;
    cluster.stop_broker().await;

    let store = cluster.store_directory();
    assert_closed(&store.join("commitlog"));
    assert_closed(&store.join("config"));
    assert_closed(&cluster.directory().join("namesrv/namesrv"));

    std::fs::set_permissions(&store, std::fs::Permissions::from_mode(0o755)).unwrap();
    cluster.restart_broker().await.unwrap();
    assert_eq!(store.metadata().unwrap().permissions().mode() & 0o777, 0o750);
}
