//! Real controllers, with sockets, files and threads.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use raptormq_auth::Credentials;
use raptormq_config::ControllerSettings;
use raptormq_controller_server::{RunningController, check_settings, start};
use raptormq_protocol::body::{BrokerGroupStatus, ControllerStatus, ReplicaStatus};
use raptormq_protocol::code::{RequestCode as Code, ResponseCode};
use raptormq_remoting::{Client, ClientOptions, Request, Response};
use raptormq_wait::until;

use super::requests::Broker;
use crate::simulation::controller_settings as settings;

const CREDENTIALS: &str = r#"{"accessKey":"admin","secretKey":"swordfish"}"#;

/// Free addresses on a loopback host that no other test uses, so that nothing takes the ports in the meantime.
fn free_addresses<const N: usize>() -> (String, [String; N]) {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let [_, _, high, low] = std::process::id().to_be_bytes();
    let host = Ipv4Addr::new(127, 128 | high, low, NEXT.fetch_add(1, Ordering::Relaxed));
    let listeners = [(); N].map(|()| TcpListener::bind((host, 0)).unwrap());
    (host.to_string(), listeners.each_ref().map(|listener| listener.local_addr().unwrap().to_string()))
}

/// Broker 1 or 2, at an address where nothing listens.
fn broker(id: i64) -> Broker {
    static ADDRESSES: LazyLock<[String; 2]> = LazyLock::new(|| free_addresses().1);
    Broker { address: ADDRESSES[id as usize - 1].clone(), ..Broker::java(id) }
}

fn stored(directory: &Path, mut settings: ControllerSettings) -> ControllerSettings {
    settings.controller.controller_store_path = directory.display().to_string();
    settings
}

fn client() -> Client {
    Client::new(ClientOptions::default(), Arc::new(()))
}

fn signed(request: Request) -> Request {
    let fields = Credentials::new("admin", "swordfish").sign(request.fields.iter(), &request.body);
    fields.into_iter().fold(request, |request, (key, value)| request.field(key, &value))
}

async fn call(client: &Client, controller: &RunningController, request: Request) -> Response {
    client.call(&controller.local_addr().to_string(), request, Duration::from_secs(30)).await.unwrap()
}

/// Repeats a request at each controller until the response meets the condition.
async fn call_until(
    controllers: &[RunningController],
    request: Request,
    is_done: impl Fn(&Response) -> bool,
) -> Response {
    let client = client();
    let mut controllers = controllers.iter().cycle();
    until("the expected response", async || {
        let response = call(&client, controllers.next().unwrap(), request.clone()).await;
        if is_done(&response) { Ok(response) } else { Err(format!("{response:?}")) }
    })
    .await
}

/// Imports a pair whose master is broker 1 in epoch 5.
fn import() -> Request {
    let replica = |broker_id| ReplicaStatus {
        broker_id,
        broker_address: broker(broker_id).address,
        in_sync: true,
        ..Default::default()
    };
    let group = BrokerGroupStatus {
        broker_name: "broker-a".to_owned(),
        cluster_name: "East".to_owned(),
        master_broker_id: Some(1),
        master_epoch: 5,
        next_broker_id: 3,
        replicas: vec![replica(1), replica(2)],
        sync_state_set_epoch: 9,
    };
    Request::new(Code::IMPORT_CONTROLLER_STATE).body(serde_json::to_vec(&[group]).unwrap())
}

async fn three_fail_over(settings: [ControllerSettings; 3]) {
    let mut controllers = Vec::from(settings.map(|mut settings| {
        settings.controller.controller_write_credentials = CREDENTIALS.to_owned();
        start(settings).unwrap()
    }));
    until("readiness", async || controllers.iter().all(|controller| controller.health().is_ready()).then_some(()))
        .await;

    assert_eq!(call(&client(), &controllers[0], import()).await.code, ResponseCode::NO_PERMISSION);
    call_until(&controllers, signed(import()), Response::is_success).await;

    let master = client();
    let slave = client();
    for controller in &controllers {
        for (client, id) in [(&master, 1), (&slave, 2)] {
            let heartbeat = broker(id).heartbeat().field("heartbeatTimeoutMills", "600000");
            assert!(call(client, controller, signed(heartbeat)).await.is_success());
        }
    }

    let metadata = Request::new(Code::CONTROLLER_GET_METADATA_INFO);
    let leader = call_until(&controllers, metadata, |response| response.fields.get("isLeader") == Some("true")).await;
    let leader = leader.fields.get("controllerLeaderAddress").unwrap();
    drop(controllers.remove(controllers.iter().position(|one| one.local_addr().to_string() == leader).unwrap()));
    master.close();

    let info = broker(2).request(Code::CONTROLLER_GET_REPLICA_INFO);
    let elected = call_until(&controllers, info, |response| response.fields.get("masterBrokerId") == Some("2")).await;
    assert_eq!(elected.fields.get("masterEpoch"), Some("6"));

    for controller in controllers {
        controller.shutdown().await;
    }
}

#[tokio::test]
async fn three_dledger_controllers_with_credentials_fail_over() {
    let directory = tempfile::tempdir().unwrap();
    let (host, [a, b, c]) = free_addresses();
    three_fail_over(["n0", "n1", "n2"].map(|id| {
        let mut settings = stored(directory.path(), settings(id, &format!("n0-{a};n1-{b};n2-{c}")));
        settings.server.bind_address.clone_from(&host);
        settings
    }))
    .await;
}

#[tokio::test]
async fn three_jraft_controllers_with_credentials_fail_over() {
    let directory = tempfile::tempdir().unwrap();
    let (host, addresses) = free_addresses::<6>();
    three_fail_over([0, 1, 2].map(|index| {
        let mut settings = stored(directory.path(), settings("", ""));
        settings.server.bind_address.clone_from(&host);
        settings.controller.controller_type = "jRaft".to_owned();
        settings.controller.jraft_server_id.clone_from(&addresses[index]);
        settings.controller.jraft_init_conf = addresses[..3].join(",");
        settings.controller.jraft_controller_rpc_addr = addresses[3..].join(",");
        settings
    }))
    .await;
}

#[tokio::test]
async fn the_data_is_locked_and_survives_one_damaged_copy() {
    let directory = tempfile::tempdir().unwrap();
    let settings = stored(directory.path(), settings("n0", "n0-127.0.0.1:0"));
    let error = |settings: &ControllerSettings| start(settings.clone()).err().unwrap().to_string();
    let damage = |name: &str| std::fs::write(directory.path().join("raptormq-n0").join(name), "damaged").unwrap();
    let controller = [start(settings.clone()).unwrap()];
    call_until(&controller, import(), Response::is_success).await;
    assert!(error(&settings).contains("another controller with this id is using it"));
    drop(controller);

    for name in ["state.0", "state.1"] {
        damage(name);
        let controller = [start(settings.clone()).unwrap()];
        let address = controller[0].local_addr().to_string();
        call_until(&controller, Request::new(Code::GET_CONTROLLER_STATUS), |response| {
            let status: ControllerStatus = serde_json::from_slice(&response.body).unwrap();
            status.groups.first().is_some_and(|group| group.master_epoch == 5) && status.peers[0].address == address
        })
        .await;
    }
    let mut renamed = settings.clone();
    renamed.controller.controller_dleger_group = "group2".to_owned();
    assert!(error(&renamed).contains("it belongs to the controller n0 of the group group1"));
    ["state.0", "state.1"].into_iter().for_each(damage);
    assert!(error(&settings).contains("raptormq-n0: both copies of the state are corrupt; delete that directory"));
}

#[tokio::test]
async fn settings_change_at_runtime_and_metrics_are_served() {
    let directory = tempfile::tempdir().unwrap();
    let (host, [metrics]) = free_addresses();
    let file = directory.path().join("controller.conf");
    std::fs::write(&file, "# mine\n").unwrap();
    let mut settings = stored(directory.path(), settings("n0", "n0-127.0.0.1:0"));
    settings.controller.config_store_path = file.display().to_string();
    settings.controller.metrics_exporter_type = "PROM".to_owned();
    settings.controller.metrics_prom_exporter_host = host;
    settings.controller.metrics_prom_exporter_port = metrics.rsplit_once(':').unwrap().1.parse().unwrap();
    let controller = [start(settings).unwrap()];
    let client = client();
    let update =
        |text: &'static str| call(&client, &controller[0], Request::new(Code::UPDATE_CONTROLLER_CONFIG).body(text));

    assert!(update("enableElectUncleanMaster=true").await.is_success());
    assert_eq!(update("configStorePath=/x").await.remark.unwrap(), "Can not update config in black list.");
    for invalid in ["controllerDLegerSelfId=n1", "listenPort=9878", "metricsExporterType=bogus"] {
        assert_eq!(update(invalid).await.code, ResponseCode::INVALID_PARAMETER, "{invalid}");
    }
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "# mine\nenableElectUncleanMaster=true\n");
    let shown = call(&client, &controller[0], Request::new(Code::GET_CONTROLLER_CONFIG)).await.body;
    let port = format!("listenPort={}", controller[0].local_addr().port());
    for line in ["enableElectUncleanMaster=true", &port] {
        assert!(String::from_utf8_lossy(&shown).lines().any(|shown| shown == line), "{line}");
    }

    call_until(&controller, import(), Response::is_success).await;
    let mut stream = TcpStream::connect(metrics).unwrap();
    let mut page = String::new();
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    stream.read_to_string(&mut page).unwrap();
    for (name, label, value) in [
        ("role", r#"peer_id="n0""#, "3"),
        ("raptormq_health_check", r#"node_id="n0""#, "1"),
        ("raptormq_controller_master_epoch", r#"broker_set="broker-a""#, "5"),
        ("raptormq_controller_elections_total", r#"cause="adopted""#, "1"),
        ("request_total", r#"request_type="CONTROLLER_GET_CONTROLLER_CONFIG""#, "1"),
        ("dledger_disk_usage_bytes", r#"group="group1""#, "524288"),
    ] {
        let line = page.lines().find(|line| line.starts_with(&format!("{name}{{")) && line.contains(label));
        assert_eq!(line.and_then(|line| line.rsplit(' ').next()), Some(value), "{name} in\n{page}");
    }
}

#[test]
fn invalid_settings_name_their_key() {
    let error = |settings: ControllerSettings| check_settings(&settings).unwrap_err().to_string();
    for (id, peers, expected) in [
        ("n0", "", "controllerDLegerPeers=: expected id-host:port"),
        ("n0", "n0-host", "controllerDLegerPeers=n0-host: expected host:port"),
        ("n0", "n0-a:1,n1-b:1", "controllerDLegerPeers=n0-a:1,n1-b:1: expected host:port"),
        ("n0", "n0-a:1;n0-b:1", "controllerDLegerPeers=n0-a:1;n0-b:1: n0 appears twice"),
        ("n0", "n0-a:1;n1-a:1", "controllerDLegerPeers=n0-a:1;n1-a:1: a:1 appears twice"),
        ("n1", "n0-a:1", "controllerDLegerSelfId=n1: expected one of the ids"),
    ] {
        assert!(error(settings(id, peers)).starts_with(expected), "{}", error(settings(id, peers)));
    }

    let mut settings = settings("n0", "n0-mq-controller-0.mq.svc:9878; n1-[::1]:9878;");
    check_settings(&settings).unwrap();
    settings.controller.controller_write_credentials = "swordfish".to_owned();
    assert!(error(settings.clone()).starts_with("controllerWriteCredentials=******: expected"));

    settings.controller.controller_type = "jRaft".to_owned();
    settings.controller.jraft_controller_rpc_addr = "a:1".to_owned();
    assert!(
        error(settings.clone()).starts_with("jRaftControllerRPCAddr=a:1: expected one host:port for each of the 3")
    );

    settings.controller.controller_type = "Paxos".to_owned();
    assert_eq!(error(settings), "controllerType=Paxos: expected DLedger or jRaft");
}
