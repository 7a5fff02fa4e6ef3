//! Unresponsive and stopped servers, and many concurrent readers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use raptormq_client::Client;
use raptormq_protocol::code::RequestCode;
use raptormq_remoting::Request;
use raptormq_testkit::{Cluster, Peer, until};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::support::{TestConsole, column, row};

/// A TCP relay between the console and a broker.
#[derive(Default)]
struct Relay {
    drops_requests: AtomicBool,
    requests: AtomicU64,
}

impl Relay {
    async fn pass(self: Arc<Self>, near: TcpStream, broker: String) -> std::io::Result<()> {
        let ((mut requests, mut back), (mut responses, mut on)) =
            (near.into_split(), TcpStream::connect(broker).await?.into_split());
        tokio::spawn(async move { tokio::io::copy(&mut responses, &mut back).await });
        loop {
            let length = requests.read_u32().await?;
            let mut frame = vec![0; length as usize];
            requests.read_exact(&mut frame).await?;
            self.requests.fetch_add(1, Relaxed);
            if !self.drops_requests.load(Relaxed) {
                on.write_all(&[&length.to_be_bytes()[..], &frame].concat()).await?;
            }
        }
    }
}

/// Two brokers with a message each in the topic Both; the first has the topic Near, too, and the second is behind a relay.
async fn two_brokers() -> (Cluster, Cluster, Arc<Relay>) {
    let near = Cluster::start().await.unwrap();
    let far = Cluster::builder()
        .set("namesrvAddr", near.namesrv_addr())
        .set("brokerName", "far")
        .set("brokerIP1", "127.0.0.2");
    let far = far.start().await.unwrap();
    let listener = TcpListener::bind(far.broker_addr().replace("127.0.0.1", "127.0.0.2")).await.unwrap();
    let (relay, broker) = (Arc::<Relay>::default(), far.broker_addr().to_owned());
    let passing = relay.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(passing.clone().pass(stream, broker.clone()));
        }
    });
    for (cluster, topic) in [(&near, "Near"), (&near, "Both"), (&far, "Both")] {
        let peer = Peer::new(cluster.broker_addr());
        peer.create_topic(topic, 1).await;
        peer.send(topic, 0, "x").await;
    }
    (near, far, relay)
}

#[tokio::test]
async fn data_of_an_unresponsive_or_stopped_broker_is_unknown_and_the_rest_is_shown() {
    let (mut near, mut far, relay) = two_brokers().await;
    let site = TestConsole::start(&near, |options| options.timeout = Duration::from_secs(2));
    let caller = site.caller();
    let whole =
        async || caller.until("topics", |all| row(all, "Both")["messages"] == 2 && all["errors"][0].is_null()).await;
    let without_far = async || {
        let all = caller.until("topics", |all| column(&all["errors"], "broker") == ["far"]).await;
        let both = row(&all, "Both");
        assert!(both["queues"] == 2 && both["messages"].is_null() && both["lag"].is_null(), "{both}");
        assert!(both["atLeast"]["messages"] == 1 && both["atLeast"]["without"] == json!(["far"]), "{both}");
        assert!(row(&all, "Near")["messages"] == 1 && row(&all, "Near")["atLeast"].is_null());
        caller
            .until("topic?topic=Both", |one| {
                one["queues"][0].is_object()
                    && one["topic"]["messages"].is_null()
                    && one["topic"]["atLeast"]["messages"] == 1
            })
            .await;
        caller
            .until("messages/search?topic=Both", |found| {
                found["messages"][0].is_object() && found["error"]["error"]["broker"] == "far"
            })
            .await;
        caller.until("overview", |all| all["findings"][0]["kind"] == "brokerDown" && all["inRate"].is_null()).await;
    };
    whole().await;
    relay.drops_requests.store(true, Relaxed);
    without_far().await;
    relay.drops_requests.store(false, Relaxed);
    whole().await;
    far.stop_broker().await;
    without_far().await;
    near.stop_name_server().await;
    caller.until("topics", |all| all["errors"][0]["broker"] == "" && row(all, "Near")["messages"] == 1).await;
    let site = site.restart();
    let overview = site.caller().get("overview").await;
    assert!(overview["findings"][0]["kind"] == "nameServerDown" && overview["topicCount"].is_null(), "{overview}");
}

/// Gives the group G a lag of two in the topic Both.
async fn fall_behind(cluster: &Cluster) {
    let peer = Peer::new(cluster.broker_addr());
    peer.ok(Request::new(RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).body(r#"{"groupName":"G"}"#)).await;
    peer.send("Both", 0, "x").await;
    let fields = [("consumerGroup", "G"), ("topic", "Both"), ("queueId", "0"), ("commitOffset", "0")];
    let commit = Request::new(RequestCode::UPDATE_CONSUMER_OFFSET);
    peer.ok(fields.iter().fold(commit, |request, (key, value)| request.field(key, value))).await;
}

fn no_consumer(overview: &Value) -> &Value {
    let findings = overview["findings"].as_array().unwrap();
    findings.iter().find(|finding| finding["kind"] == "noConsumer").unwrap_or(&Value::Null)
}

#[tokio::test]
async fn lag_has_a_lower_bound_until_a_stopped_broker_is_forgotten() {
    let (near, mut far, _relay) = two_brokers().await;
    fall_behind(&near).await;
    fall_behind(&far).await;
    let site = TestConsole::start(&near, |_| {});
    let caller = site.caller();
    let whole = caller.until("overview", |all| all["lag"] == 4).await;
    assert!(whole["atLeast"].is_null() && no_consumer(&whole)["without"].is_null(), "{whole}");
    let forget = json!({ "address": far.broker_addr().replace("127.0.0.1", "127.0.0.2") });
    assert_eq!(caller.post("broker/forget", forget.clone()).await["error"]["code"], "invalid");

    far.stop_broker().await;
    let partial = caller.until("overview", |all| all["errors"][0]["reason"] == "unregistered").await;
    let (finding, without) = (no_consumer(&partial), json!(["far"]));
    assert!(finding["value"] == 2 && finding["without"] == without, "{partial}");
    let (group, topic) = (caller.get("group?group=G").await, caller.get("topic?topic=Both").await);
    for one in [&partial, &partial["topGroups"][0], &group["group"], &topic["topic"], &topic["groups"][0]] {
        assert!(one["lag"].is_null() && one["atLeast"]["lag"] == 2 && one["atLeast"]["without"] == without, "{one}");
    }

    caller.done("broker/forget", forget.clone()).await;
    let rest = caller.get("overview").await;
    assert!(rest["lag"] == 2 && rest["atLeast"].is_null() && rest["errors"][0].is_null(), "{rest}");
    assert!(caller.get("audit").await["rows"][0].to_string().contains("broker/forget"));
    assert_eq!(caller.post("broker/forget", forget).await["error"]["code"], "notFound");

    far.restart_broker().await.unwrap();
    caller.until("overview", |all| all["lag"] == 4).await;
}

#[tokio::test]
async fn a_change_reports_a_broker_that_has_just_stopped() {
    let (near, mut far, _relay) = two_brokers().await;
    fall_behind(&near).await;
    fall_behind(&far).await;
    let site = TestConsole::start(&near, |_| {});
    let caller = site.caller();
    caller.until("overview", |all| all["lag"] == 4).await;
    far.stop_broker().await;
    let admin = Client::connect(near.namesrv_addr()).await.unwrap().admin();
    until("it is unregistered", async || admin.cluster_info().await.unwrap().broker_addr_table.len() == 1).await;

    let reset = caller.post("group/reset", json!({ "group": "G", "topic": "Both", "time": -1 })).await;
    assert_eq!(column(&reset["errors"], "broker"), ["far"], "{reset}");
    let topics = caller.post("topic/delete", json!({ "topics": ["Both", "Near"] })).await;
    assert_eq!(column(&topics["results"], "ok"), [false, true], "{topics}");
    let groups = caller.post("group/delete", json!({ "groups": ["G"] })).await;
    assert_eq!(column(&groups["results"], "ok"), [false], "{groups}");
    caller.done("topic/delete", json!({ "topics": ["Both"], "brokers": [near.broker_name()] })).await;
}

#[tokio::test]
async fn a_clone_includes_a_topic_that_the_last_survey_lacks() {
    let (near, _far, _relay) = two_brokers().await;
    let site = TestConsole::start(&near, |_| {});
    let caller = site.caller();
    for group in ["G", "heirs"] {
        caller.done("group/save", json!({ "group": group })).await;
    }
    caller.until("groups", |all| row(all, "heirs").is_object()).await;
    fall_behind(&near).await;
    let cloned = caller.done("group/clone", json!({ "group": "heirs", "from": "G" })).await;
    assert_eq!(column(&cloned["results"], "target"), ["Both"]);
}

#[tokio::test]
async fn a_broker_that_has_never_responded_is_missing_from_every_total_of_its_cluster() {
    let (near, _far, relay) = two_brokers().await;
    fall_behind(&near).await;
    relay.drops_requests.store(true, Relaxed);
    let site = TestConsole::start(&near, |options| options.timeout = Duration::from_secs(2));
    let caller = site.caller();
    let overview = caller.until("overview", |all| no_consumer(all)["value"] == 2).await;
    assert!(overview["groupCount"].is_null() && overview["atLeast"]["groupCount"] == 1, "{overview}");
    assert_eq!(overview["findings"][0]["reason"], "timeout");
    caller.until("topics", |all| row(all, "Near")["atLeast"]["without"] == json!(["far"])).await;
}

#[tokio::test]
async fn many_readers_cause_no_more_requests_than_one() {
    let (near, _far, relay) = two_brokers().await;
    let site = TestConsole::start(&near, |options| options.collects = false);
    let (caller, pages) = (site.caller(), ["overview", "topics", "groups", "clients", "topic?topic=Both"]);
    let read = |readers| futures_util::future::join_all(pages.repeat(readers).into_iter().map(|page| caller.get(page)));
    let started = Instant::now();
    read(1).await;
    let of_one = relay.requests.load(Relaxed);
    read(20).await;
    let (of_all, rounds) = (relay.requests.load(Relaxed), 1 + started.elapsed().as_secs() / 2);
    assert!(of_one > 0 && of_all <= of_one * rounds, "{of_all} requests in {rounds} rounds of {of_one}");
}
