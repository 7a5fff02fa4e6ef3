//! Why a group is behind, and the changes to one of its queues.

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::{PopMessageRequestHeader, PullMessageRequestHeader};
use raptormq_remoting::{Request, Response};
use raptormq_testkit::peer::pull_header;
use raptormq_testkit::{Cluster, Impostor, Peer};
use serde_json::{Value, json};

use crate::safety::basic;
use crate::support::{Caller, TestConsole, column};

const BROKER: &str = "broker-a";

/// The group g at the start of topic T, whose queue 0 has the messages a to d, and whose queue 1 has one.
async fn with_backlog(settings: &[(&str, &str)]) -> (Cluster, Peer) {
    let builder = Cluster::builder().set("brokerName", BROKER);
    let cluster = settings.iter().fold(builder, |builder, (key, value)| builder.set(key, value)).start().await.unwrap();
    let peer = Peer::new(cluster.broker_addr());
    peer.create_topic("T", 2).await;
    for (queue_id, body) in [(0, "a"), (0, "b"), (0, "c"), (0, "d"), (1, "e")] {
        peer.send("T", queue_id, body).await;
    }
    peer.ok(Request::new(RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).body(r#"{"groupName":"g"}"#)).await;
    for queue_id in ["0", "1"] {
        let commit = Request::new(RequestCode::UPDATE_CONSUMER_OFFSET).field("consumerGroup", "g").field("topic", "T");
        peer.ok(commit.field("queueId", queue_id).field("commitOffset", "0")).await;
    }
    (cluster, peer)
}

async fn console(cluster: &Cluster) -> (TestConsole, Caller) {
    let site = TestConsole::start(cluster, |_| {});
    let caller = site.caller();
    caller.until("group?group=g", |group| group["group"]["lag"] == 5).await;
    (site, caller)
}

/// Arguments that name queue 0, and `more`.
fn in_queue(more: Value) -> Value {
    let mut all = json!({ "group": "g", "topic": "T", "broker": BROKER, "queueId": 0 });
    all.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    all
}

async fn offsets(peer: &Peer) -> [i64; 2] {
    [peer.consumer_offset("g", "T", 0).await.unwrap(), peer.consumer_offset("g", "T", 1).await.unwrap()]
}

async fn pop(peer: &Peer, order: bool) {
    let header = PopMessageRequestHeader {
        consumer_group: "g",
        topic: "T",
        queue_id: 0,
        max_msg_nums: 3,
        invisible_time: 600_000,
        order,
        ..PopMessageRequestHeader::default()
    };
    peer.ok(Request::new(RequestCode::POP_MESSAGE).header(&header)).await;
}

/// Skips a, and dead-letters b. Stale and premature requests change nothing.
async fn check_skips(caller: &Caller, peer: &Peer) {
    let skip = async |offset: i64, dead_letter: bool| {
        let response =
            caller.post("group/skip", in_queue(json!({ "offset": offset, "deadLetter": dead_letter }))).await;
        response["results"][0].clone()
    };
    for (offset, dead_letter, is_ok, after) in
        [(1, true, false, 0), (0, false, true, 1), (0, true, false, 1), (1, true, true, 2), (1, true, false, 2)]
    {
        let result = skip(offset, dead_letter).await;
        assert_eq!((&result["ok"], offsets(peer).await), (&json!(is_ok), [after, 0]), "{offset}: {result}");
        assert_eq!(result["detail"].as_str().unwrap().starts_with("nothing was changed"), !is_ok, "{result}");
    }
    let letters = peer.pull("%DLQ%g", 0, 0).await;
    assert_eq!(letters.texts(), ["b"]);
    assert_eq!(letters.messages[0].property("RETRY_TOPIC"), Some("T"));
    assert!(letters.messages[0].property("ORIGIN_MESSAGE_ID").is_some());
}

#[tokio::test]
async fn the_cause_is_a_code_with_numbers() {
    let (cluster, peer) = with_backlog(&[]).await;
    let (_site, caller) = console(&cluster).await;
    let pull = PullMessageRequestHeader { queue_id: 0, ..pull_header("g", "T") };
    peer.ok(Request::new(RequestCode::PULL_MESSAGE).header(&pull)).await;
    let detail = caller.until("group?group=g", |group| group["diagnosis"]["mode"] == "pull").await;
    assert_eq!(detail["diagnosis"]["cause"], json!({ "code": "noConsumer", "lag": 5, "mayBeUnlisted": false }));
    assert_eq!(detail["group"]["inFlight"], 0, "no consumer holds what was pulled");
    assert_eq!(crate::support::row(&caller.get("groups").await, "g")["inFlight"], 0);
    assert_eq!(caller.get("topic?topic=T").await["groups"][0]["queues"][0]["inFlight"], 0);

    let cause = async || caller.get("group?group=g").await["diagnosis"]["cause"].clone();
    caller.done("group/reset", json!({ "group": "g", "topic": "T", "time": -1 })).await;
    assert_eq!(cause().await, json!({ "code": "notBehind", "lag": 0 }));
    caller.done("group/save", json!({ "group": "g", "config": { "consumeEnable": false } })).await;
    assert_eq!(cause().await, json!({ "code": "disabled", "lag": 0, "brokers": [BROKER] }));
}

#[tokio::test]
async fn popped_messages_are_in_flight_and_block_nothing() {
    let (cluster, peer) = with_backlog(&[]).await;
    pop(&peer, false).await;
    let (_site, caller) = console(&cluster).await;
    let detail = caller.get("group?group=g").await;
    assert_eq!((&detail["diagnosis"]["mode"], &detail["group"]["inFlight"]), (&json!("pop"), &json!(3)));
    assert_eq!(column(&detail["queues"], "inFlight"), [3, 0]);
    let cause = &detail["diagnosis"]["cause"];
    assert!(cause["mayBeUnlisted"] == true || cause["reason"] == "unlistedConsumers", "a proxy may pop: {cause}");
    assert_eq!(caller.post("group/skip", in_queue(json!({ "offset": 0 }))).await["results"][0]["ok"], false);
}

#[tokio::test]
async fn only_the_oldest_message_is_skipped() {
    for is_fifo in [false, true] {
        let (cluster, peer) = with_backlog(&[]).await;
        if is_fifo {
            pop(&peer, true).await;
        }
        let (_site, caller) = console(&cluster).await;
        check_skips(&caller, &peer).await;
    }
}

#[tokio::test]
async fn a_confined_user_changes_no_other_group_and_copies_no_other_topic() {
    let (cluster, peer) = with_backlog(&[]).await;
    peer.create_topic("%RETRY%other", 1).await;
    peer.send("%RETRY%other", 0, "private").await;
    let site = TestConsole::start(&cluster, |options| {
        options.login_required = true;
        let users = "topic=pw,operator,T\ngroup=pw,operator,g\nboth=pw,operator,g,T\n";
        std::fs::write(options.data_dir.join("users.properties"), users).unwrap();
    });
    let [topic, group, both] = ["topic:pw", "group:pw", "both:pw"].map(|credentials| basic(&site, credentials));
    both.until("group?group=g", |detail| detail["group"]["lag"] == 5).await;
    for (caller, path, more) in [
        (&topic, "group/reset", json!({ "offset": 1 })),
        (&topic, "group/skip", json!({ "offset": 0 })),
        (&group, "group/skip", json!({ "offset": 0, "deadLetter": true })),
        (&both, "group/skip", json!({ "offset": 0, "deadLetter": true, "topic": "%RETRY%other" })),
    ] {
        let response = caller.post(path, in_queue(more)).await;
        assert_eq!(response["error"]["code"], "forbidden", "{response}");
    }
    check_skips(&both, &peer).await;
    group.done("group/reset", in_queue(json!({ "offset": 1 }))).await;
    assert_eq!(offsets(&peer).await, [1, 0]);
}

#[tokio::test]
async fn the_lag_is_known_without_the_state_of_the_group() {
    let (cluster, _peer) = with_backlog(&[]).await;
    let busy = Impostor::start(cluster.broker_addr(), |request| {
        (request.code == RequestCode::QUERY_GROUP_STATE).then(|| Response::new(ResponseCode::SYSTEM_BUSY))
    });
    let mut front = Cluster::start().await.unwrap();
    front.stop_broker().await;
    busy.register(front.namesrv_addr(), BROKER).await;
    let (_site, caller) = console(&front).await;
    let detail = caller.get("group?group=g").await;
    assert_eq!((&detail["errors"], &detail["diagnosis"]["cause"]["code"]), (&json!([]), &json!("noConsumer")));
}

#[tokio::test]
async fn a_slave_cannot_tell_whether_a_group_is_behind() {
    let mut cluster = Cluster::start().await.unwrap();
    let _slave = cluster.slave(1, &[]).await.unwrap();
    cluster.stop_broker().await;
    let site = TestConsole::start(&cluster, |_| {});
    // Every broker has this group from its start.
    let detail = site.caller().until("group?group=TOOLS_CONSUMER", |detail| detail["errors"] == json!([])).await;
    assert_eq!(detail["diagnosis"]["cause"], json!({ "code": "unknown", "reason": "incomplete" }));
}

#[tokio::test]
async fn a_broker_without_our_requests_skips_in_steps() {
    let (cluster, peer) = with_backlog(&[]).await;
    let older = Impostor::start(cluster.broker_addr(), |request| {
        let is_ours = [RequestCode::QUERY_GROUP_STATE, RequestCode::SKIP_MESSAGE].contains(&request.code);
        is_ours.then(|| Response::new(ResponseCode::REQUEST_CODE_NOT_SUPPORTED))
    });
    let mut front = Cluster::start().await.unwrap();
    front.stop_broker().await;
    older.register(front.namesrv_addr(), BROKER).await;
    let (_site, caller) = console(&front).await;
    assert_eq!(caller.get("group?group=g").await["diagnosis"]["cause"]["mayBeUnlisted"], true);
    check_skips(&caller, &peer).await;
}

#[tokio::test]
async fn one_queue_is_reset_as_previewed() {
    for is_server_side in ["true", "false"] {
        let (cluster, peer) = with_backlog(&[("useServerSideResetOffset", is_server_side)]).await;
        let (_site, caller) = console(&cluster).await;
        let mut from = 0;
        for (field, value, to) in [("offset", 3, 3), ("time", 0, 0), ("time", -1, 4), ("time", 1000, 0)] {
            let preview = caller.done("group/reset", in_queue(json!({ field: value, "dryRun": true }))).await;
            assert_eq!(preview["rows"], json!([{ "broker": BROKER, "queueId": 0, "from": from, "to": to }]));
            assert_eq!(offsets(&peer).await, [from, 0]);
            assert_eq!(caller.done("group/reset", in_queue(json!({ field: value }))).await, preview);
            assert_eq!(offsets(&peer).await, [to, 0]);
            from = to;
        }
    }
}

#[tokio::test]
async fn the_preview_of_a_skip_counts_unacknowledged_pops_and_retries() {
    let (cluster, peer) = with_backlog(&[]).await;
    let (_site, caller) = console(&cluster).await;
    pop(&peer, false).await;
    peer.create_topic("%RETRY%g_T", 1).await;
    peer.send("%RETRY%g_T", 0, "retry").await;
    let commit = Request::new(RequestCode::UPDATE_CONSUMER_OFFSET).field("consumerGroup", "g");
    peer.ok(commit.field("topic", "%RETRY%g_T").field("queueId", "0").field("commitOffset", "0")).await;
    for (mut request, count) in [
        (json!({ "group": "g", "topic": "T", "time": -1 }), 4),
        (json!({ "group": "g", "topic": "T", "time": 0 }), 0),
        (in_queue(json!({ "time": -1 })), 3),
        (in_queue(json!({ "time": -1, "queueId": 1 })), 0),
        (in_queue(json!({ "offset": 4 })), 0),
    ] {
        request["dryRun"] = json!(true);
        assert_eq!(caller.done("group/reset", request.clone()).await["discardedAtMost"], count, "{request}");
    }
}

#[tokio::test]
async fn a_reset_that_could_move_other_queues_is_rejected() {
    let (cluster, peer) = with_backlog(&[("useServerSideResetOffset", "false")]).await;
    let (_site, caller) = console(&cluster).await;
    peer.join("client", "g", "T", "*").await;
    for (more, message) in [
        (json!({ "time": -1 }), "broker-a cannot move the offset of one queue while g has consumers"),
        (json!({ "time": -1, "broker": null }), "broker: this argument is required"),
        (json!({ "time": -1, "queueId": null }), "queueId: this argument is required"),
        (json!({ "offset": 1, "broker": null, "queueId": null }), "broker: this argument is required"),
        (json!({ "time": -1, "offset": 1 }), "offset: expected either"),
        (json!({}), "time: this argument is required"),
        (json!({ "offset": 5 }), "offset: expected 0 to 4"),
        (json!({ "offset": 0, "queueId": 2 }), "topic T has no queue 2"),
        (json!({ "offset": 0, "broker": "other" }), "consumer group g does not exist on broker other"),
    ] {
        let response = caller.post("group/reset", in_queue(more)).await;
        assert!(response["error"]["message"].as_str().is_some_and(|text| text.starts_with(message)), "{response}");
    }
    assert_eq!(offsets(&peer).await, [0, 0]);
}
