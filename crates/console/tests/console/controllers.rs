//! Controller mode.

use std::net::TcpListener;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use raptormq_console::Options;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_remoting::Response;
use raptormq_testkit::{Cluster, Controllers, Impostor, Slave, TIMEOUT, until};
use serde_json::{Value, json};

use crate::support::{Caller, TestConsole, column, findings_of};
use crate::topology::{finding, members};

/// Waits until controller mode has exactly these findings, and returns the whole response.
async fn findings(caller: &Caller, kinds: &[&str]) -> Value {
    caller.until("controllers", |all| column(&all["findings"], "kind") == kinds).await
}

/// Waits until the only broker group has this sync state set.
async fn sync_state_set(caller: &Caller, in_sync: &[bool]) -> Value {
    let is_expected = |all: &Value| column(&all["rows"][0]["brokerGroups"][0]["replicas"], "inSync") == in_sync;
    caller.until("controllers", is_expected).await["rows"][0].take()
}

/// A cluster whose only brokers are those that the test starts.
async fn without_brokers() -> Cluster {
    let mut cluster = Cluster::start().await.unwrap();
    cluster.stop_broker().await;
    cluster
}

fn replica(cluster: &Cluster, controllers: &Controllers, pairs: &[(&str, &str)]) -> Slave {
    // A stalled machine must not cause an election.
    let own = [("brokerName", "a"), ("forwardSendsOnStopMillis", "0"), ("controllerHeartBeatTimeoutMills", "120000")];
    cluster.controlled(controllers, &[&own, pairs].concat()).unwrap()
}

#[tokio::test]
async fn an_admin_changes_the_master_and_the_findings_follow_the_sync_state_set() {
    let account = r#"{"accessKey":"ops","secretKey":"12345678"}"#;
    let controllers = Controllers::start_with(1, &[("controllerWriteCredentials", account)]).unwrap();
    let (cluster, signed) = (without_brokers().await, ("innerClientAuthenticationCredentials", account));
    let site = TestConsole::start(&cluster, |options| {
        (options.access_key, options.secret_key) = ("ops".into(), "12345678".into());
    });
    let caller = site.caller();
    let unused = json!({ "address": cluster.broker_addr() });
    until("the stopped broker is forgotten", async || {
        caller.post("broker/forget", unused.clone()).await["error"].is_null()
    })
    .await;
    let mut first = replica(&cluster, &controllers, &[signed]);
    assert_eq!(findings(&caller, &["singleCopy"]).await["findings"][0]["level"], "info");
    let second = replica(&cluster, &controllers, &[signed]);
    sync_state_set(&caller, &[true, true]).await;
    let _learner = replica(&cluster, &controllers, &[signed, ("asyncLearner", "true")]);
    let (master, slave) = (json!(["master", "up", null]), json!(["slave", "up", true]));
    let group = members(&caller, json!([master, slave, ["slave", "up", false]])).await;
    assert!(group["controlled"] == true && column(&group["members"], "learner") == [false, false, true], "{group}");
    caller.until("overview", |all| findings_of(all) == json!([])).await;

    let elect = |id: i64| json!({ "broker": "a", "id": id });
    let unsigned = TestConsole::start(&cluster, |_| {});
    sync_state_set(&unsigned.caller(), &[true, true, false]).await;
    assert_eq!(unsigned.caller().post("controller/elect", elect(2)).await["results"][0]["reason"], "notPermitted");
    assert_eq!(caller.post("controller/elect", elect(3)).await["error"]["code"], "invalid");
    assert_eq!(caller.done("controller/elect", elect(2)).await["results"][0]["target"], second.addr());
    let entry = &caller.get("audit").await["rows"][0];
    assert!(entry["action"] == "controller/elect" && entry["arguments"] == elect(2), "{entry}");
    let all = caller.until("controllers", |all| all["rows"][0]["elections"][0]["masterId"] == 2).await;
    assert_eq!(column(&all["rows"][0]["elections"], "cause"), ["operator", "firstMaster"]);
    assert_eq!(caller.done("controller/elect", elect(2)).await["results"][0]["detail"], "nothing to change");
    let group = members(&caller, json!([master, slave, ["slave", "up", false]])).await;
    assert_eq!(column(&group["members"], "peer"), ["2", "1", "3"]);

    first.stop().await;
    caller.until("controllers", |all| all["findings"][0]["level"] == "warning").await;
    assert_eq!(findings(&caller, &["singleCopy"]).await["findings"][0]["detail"], second.addr());
    let changes = json!({ "address": second.addr(), "changes": { "minInSyncReplicas": "2" } });
    caller.done("broker/config", changes).await;
    assert_eq!(finding(&caller, "tooFewInSync").await["value"], 2);
}

#[tokio::test]
async fn controllers_are_found_through_one_of_them_and_outlive_the_brokers() {
    let (cluster, mut controllers) = (without_brokers().await, Controllers::start(3).unwrap());
    let mut broker = replica(&cluster, &controllers, &[]);
    let site = TestConsole::start(&cluster, |_| {});
    let caller = site.caller();
    let group = sync_state_set(&caller, &[true]).await;
    assert_eq!(column(&group["members"], "id"), ["n0", "n1", "n2"]);

    broker.stop().await;
    finding(&caller, "noCandidate").await;
    let forget = json!({ "address": broker.addr() });
    until("it is forgotten", async || caller.post("broker/forget", forget.clone()).await["error"].is_null()).await;
    let has_no_master = |all: &Value| all["rows"][0]["brokerGroups"][0].get("masterId") == Some(&Value::Null);
    caller.until("controllers", has_no_master).await;

    let named = TestConsole::start(&cluster, |options| {
        assert!(options.set("rocketmq.config.controllerAddr", &format!("localhost:{}", controllers.port(0))).unwrap());
    });
    let is_whole = |all: &Value| column(&all["rows"][0]["members"], "state") == ["up"; 3] && all["rows"][1].is_null();
    named.caller().until("controllers", is_whole).await;
    controllers.stop(0).await;
    let all = findings(&named.caller(), &["controllerDown"]).await;
    assert_eq!(all["findings"][0]["subject"], all["rows"][0]["members"][0]["address"]);
    controllers.stop(1).await;
    findings(&caller, &["noControllerLeader", "controllerDown", "controllerDown"]).await;
    let all = caller.until("controllers", has_no_master).await;
    assert_eq!(all["rows"][0]["source"], all["rows"][0]["members"][2]["address"]);
    assert_eq!(caller.post("controller/elect", json!({ "broker": "a", "id": 1 })).await["error"]["code"], "cluster");
}

/// A RocketMQ broker with these settings, registered as the master of `name`. A real broker serves its tables.
async fn rocketmq_master(cluster: &Cluster, name: &str, settings: String) -> Impostor {
    let broker = Impostor::start(cluster.broker_addr(), move |request| {
        let body = match request.code {
            RequestCode::GET_BROKER_CONFIG => format!("enableControllerMode=true\n{settings}"),
            RequestCode::GET_BROKER_RUNTIME_INFO => r#"{"table":{"brokerVersionDesc":"V5_3_3"}}"#.to_owned(),
            _ => return None,
        };
        Some(Response::new(ResponseCode::SUCCESS).body(body))
    });
    broker.register(cluster.namesrv_addr(), name).await;
    broker
}

/// A RocketMQ controller that leads a group of one, and responds to request 1006 with the table that is set.
struct RocketMqController {
    server: Impostor,
    table: Arc<Mutex<Value>>,
}

impl RocketMqController {
    /// With jRaft, a peer has no id.
    fn start(peer_prefix: &'static str) -> RocketMqController {
        let (address, table) = (Arc::new(OnceLock::<String>::new()), Arc::new(Mutex::new(json!({}))));
        let (own, current) = (address.clone(), table.clone());
        let server = Impostor::start("", move |request| {
            let (own, ok) = (own.wait(), Response::new(ResponseCode::SUCCESS));
            Some(match request.code {
                RequestCode::CONTROLLER_GET_METADATA_INFO => ok
                    .field("group", "group1")
                    .field("controllerLeaderAddress", own)
                    .field("isLeader", "true")
                    .field("peers", &format!("{peer_prefix}{own};")),
                RequestCode::CONTROLLER_GET_SYNC_STATE_DATA => {
                    ok.body(json!({ "replicasInfoTable": *current.lock() }).to_string())
                }
                RequestCode::CONTROLLER_ELECT_MASTER => {
                    Response::new(ResponseCode::CONTROLLER_ELECT_MASTER_FAILED).remark("nobody is electable")
                }
                _ => Response::new(ResponseCode::REQUEST_CODE_NOT_SUPPORTED),
            })
        });
        address.set(server.addr()).unwrap();
        RocketMqController { server, table }
    }

    /// Replica 1 is at `address`, and replica 2 is not running.
    fn set(&self, name: &str, address: &str, master_id: Option<i64>) {
        self.table.lock()[name] = json!({
            "inSyncReplicas": [{ "alive": master_id.is_some(), "brokerAddress": address, "brokerId": 1 }],
            "notInSyncReplicas": [{ "alive": false, "brokerAddress": "127.0.0.1:1", "brokerId": 2 }],
            "masterBrokerId": master_id,
            "masterEpoch": 5,
            "syncStateSetEpoch": 9,
        });
    }
}

#[tokio::test]
async fn two_groups_of_rocketmq_controllers_are_shown_without_a_history() {
    let cluster = Cluster::start().await.unwrap();
    let [one, other] = ["n0:", ""].map(RocketMqController::start);
    let safe = format!("controllerAddr={}\nallAckInSyncStateSet=true\nminInSyncReplicas=2", other.server.addr());
    let a = rocketmq_master(&cluster, "a", format!("controllerAddr={}", one.server.addr())).await;
    let b = rocketmq_master(&cluster, "b", safe).await;
    one.set("a", &a.addr(), Some(1));
    other.set("b", &b.addr(), Some(1));
    // The second broker has moved from these controllers to the others.
    one.set("b", &b.addr(), None);
    let site = TestConsole::start(&cluster, |_| {});
    let caller = site.caller();

    let all = findings(&caller, &["tooFewInSync", "singleCopy", "unsafeAcks"]).await;
    assert_eq!(column(&all["findings"], "subject"), ["b", "a", "a"]);
    assert_eq!(all["findings"][2]["detail"], "allAckInSyncStateSet=true, minInSyncReplicas=2");
    let row = |controller: &RocketMqController| {
        all["rows"].as_array().unwrap().iter().find(|row| row["leader"] == controller.server.addr()).unwrap()
    };
    let member = json!({ "id": "n0", "address": one.server.addr(), "state": "up", "raptormqVersion": null });
    assert_eq!(row(&one)["members"], json!([member]));
    assert!(row(&other)["members"][0]["id"].is_null() && row(&other)["elections"].is_null(), "{all}");
    let group = &row(&other)["brokerGroups"][0];
    assert!(group["cluster"] == "DefaultCluster" && group["masterEpoch"] == 5 && group["syncStateSetEpoch"] == 9);
    assert_eq!(column(&group["replicas"], "inSync"), [true, false]);

    for (request, code) in [
        (json!({ "broker": "b", "id": 1 }), "invalid"),
        (json!({ "broker": "a", "id": 2 }), "invalid"),
        (json!({ "broker": "a", "id": 3 }), "notFound"),
        (json!({ "broker": "c", "id": 1 }), "notFound"),
        (json!({ "broker": "a", "id": 1, "controller": b.addr() }), "notFound"),
    ] {
        assert_eq!(caller.post("controller/elect", request.clone()).await["error"]["code"], code, "{request}");
    }
    let request = json!({ "broker": "b", "id": 1, "controller": other.server.addr() });
    let result = &caller.post("controller/elect", request).await["results"][0];
    assert!(result["ok"] == false && result["detail"].as_str().unwrap().contains("nobody is electable"), "{result}");
    assert!(one.server.exchanges().iter().all(|(request, _)| request.code != RequestCode::CONTROLLER_ELECT_MASTER));

    one.set("a", &a.addr(), None);
    assert_eq!(finding(&caller, "noCandidate").await["detail"], a.addr());
}

#[tokio::test]
async fn a_silent_controller_delays_nothing() {
    let cluster = Cluster::start().await.unwrap();
    let (silent, working) = (TcpListener::bind("127.0.0.1:0").unwrap(), RocketMqController::start("n0:"));
    let settings = format!("controllerAddr={}", silent.local_addr().unwrap());
    let _broker = rocketmq_master(&cluster, "a", settings).await;
    let site = TestConsole::start(&cluster, |options| {
        // A call that waited for this timeout would fail the test.
        options.timeout = 10 * TIMEOUT;
        assert!(options.set("rocketmq.config.controllerAddr", &working.server.addr()).unwrap());
    });
    let has_state = |all: &Value| column(&all["rows"], "brokerGroups").contains(&json!([]));
    let all = site.caller().until("controllers", has_state).await;
    let pending = all["rows"].as_array().unwrap().iter().find(|row| row["leader"].is_null()).unwrap();
    assert!(pending["members"][0]["state"].is_null() && all["findings"] == json!([]), "{all}");
    drop(silent);
    findings(&site.caller(), &["noControllerLeader", "controllerDown"]).await;
}

#[tokio::test]
async fn the_setting_must_name_controllers() {
    let error = Options::default().set("rocketmq.config.controllerAddr", "a:9878;b").unwrap_err();
    assert!(error.to_string().contains("expected host:port"), "{error}");
    let cluster = Cluster::start().await.unwrap();
    assert_eq!(TestConsole::start(&cluster, |_| {}).caller().get("controllers").await["rows"], json!([]));
    let site = TestConsole::start(&cluster, |options| {
        assert!(options.set("ROCKETMQ_CONFIG_CONTROLLERADDR", cluster.namesrv_addr()).unwrap());
    });
    findings(&site.caller(), &["noControllerLeader", "controllerError"]).await;
}
