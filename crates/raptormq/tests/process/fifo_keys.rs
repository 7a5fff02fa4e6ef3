//! The tools move the keys of a FIFO topic only while no key can have a backlog.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use raptormq_client::Client;
use raptormq_protocol::body::TopicConfig;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::key_placement::ROUTE_AGE_MAX;
use raptormq_remoting::Request;
use raptormq_testkit::peer::topic_request;
use raptormq_testkit::requests::Message;
use raptormq_testkit::{Cluster, Peer, until};

use crate::common::run;

const PAUSE: &str = "topic set T --permission read";
const RESUME: &str = "topic set T --permission read-write";
/// Longer than any run of a test, so that no pause ends by itself.
const LAG_MS: i64 = 3_600_000;

/// The name server with `broker-a`, and `broker-b`.
struct Brokers {
    a: Cluster,
    b: Cluster,
    /// How far the clocks of both brokers are behind.
    lag_ms: Arc<AtomicI64>,
}

impl Brokers {
    /// The FIFO topic T has two queues at the brokers of `scope`, and one message at `broker-a`.
    async fn start(scope: &str) -> Brokers {
        let mut a = Cluster::builder().set("brokerName", "broker-a").start().await.unwrap();
        let b = Cluster::builder().set("brokerName", "broker-b").set("namesrvAddr", a.namesrv_addr());
        let mut b = b.start().await.unwrap();
        let lag_ms = Arc::new(AtomicI64::new(LAG_MS));
        for cluster in [&mut a, &mut b] {
            cluster.restart_broker_with_lag(Arc::clone(&lag_ms)).await.unwrap();
        }

        let brokers = Brokers { a, b, lag_ms };
        brokers.ok(&format!("topic create T --type fifo --queues 1 {scope}"));
        // A topic without messages needs no pause.
        brokers.ok("topic set T --queues 2");
        Peer::new(brokers.a.broker_addr()).send("T", 0, "created").await;
        brokers
    }

    fn ends(&self, line: &str, is_success: bool, text: &str) {
        let words = Vec::from_iter(line.split_whitespace().chain(["-n", self.a.namesrv_addr()]));
        let exit = run(self.a.directory(), &words);
        let output = format!("{}{}", exit.stdout, exit.stderr);
        assert!((exit.status == Some(0)) == is_success && output.contains(text), "{line}: {:?}, {output}", exit.status);
    }

    fn ok(&self, line: &str) {
        self.ends(line, true, "");
    }

    fn rejects(&self, line: &str, reason: &str) {
        self.ends(line, false, reason);
    }

    /// The path of a new file.
    fn file(&self, name: &str, text: &str) -> String {
        let path = self.a.directory().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    }

    async fn commit(&self, offset: i64) {
        self.ok(&format!("admin updateSubGroup -b {} -g shipping", self.a.broker_addr()));
        let request =
            Request::new(RequestCode::UPDATE_CONSUMER_OFFSET).field("consumerGroup", "shipping").field("topic", "T");
        Peer::new(self.a.broker_addr())
            .ok(request.field("queueId", "0").field("commitOffset", &offset.to_string()))
            .await;
    }

    fn let_routes_expire(&self) {
        self.lag_ms.fetch_sub(ROUTE_AGE_MAX.as_millis() as i64, Ordering::Relaxed);
    }

    /// The write queues in the route, by broker name.
    async fn counts(&self) -> Vec<i32> {
        let admin = Client::connect(self.a.namesrv_addr()).await.unwrap().admin();
        let mut queues = admin.topic_route("T").await.unwrap().queue_datas;
        queues.sort_by(|one, other| one.broker_name.cmp(&other.broker_name));
        queues.iter().map(|queues| queues.write_queue_nums).collect()
    }
}

#[tokio::test]
async fn every_tool_rejects_a_change_that_moves_keys_with_a_backlog() {
    let brokers = Brokers::start("--broker broker-a").await;
    let resized = brokers.file(
        "resized.yaml",
        "version: 1\ntopics:\n  T:\n    brokers: [broker-a]\n    queues: 4\n    message.type: FIFO\n",
    );
    let extended = brokers.file("extended.yaml", "version: 1\ntopics:\n  T:\n    queues: 2\n    message.type: FIFO\n");
    let list = brokers.file("list.json", r#"[{"topicName": "T", "readQueueNums": 2, "writeQueueNums": 2}]"#);
    brokers.rejects("topic set T --queues 4", "a backlog of 1 waits for its first consumer group");

    brokers.commit(0).await;
    for line in [
        "topic set T --queues 4",
        "topic set T --queues 1 --type normal",
        "topic create T --type fifo --queues 2",
        &format!("definitions apply {resized} --allow-data-loss"),
        &format!("definitions apply {extended} --allow-data-loss"),
        "admin updateTopic -c DefaultCluster -t T -r 2 -w 2",
        &format!("admin updateTopic -b {} -t T -a +message.type=FIFO", brokers.b.broker_addr()),
        &format!("admin updateTopicList -c DefaultCluster -f {list}"),
    ] {
        brokers.rejects(
            line,
            "at broker-a the group shipping has a backlog of 1; pause its sends with `raptormq topic set T",
        );
    }

    // RocketMQ's mqadmin asks for 8 queues unless it is given a number.
    let request = topic_request(&TopicConfig {
        topic_name: "T".into(),
        read_queue_nums: 8,
        write_queue_nums: 8,
        ..Default::default()
    });
    let (_, remark) = Peer::new(brokers.a.broker_addr()).rejected(request).await;
    assert!(remark.contains("keep its queues with -r 2 -w 2"), "{remark}");

    // These move no key.
    brokers.ok(&format!("admin updateTopic -b {} -t T -p 6", brokers.a.broker_addr()));
    brokers.ok("topic set T --attribute dedup.window.seconds=60");
    assert_eq!(brokers.counts().await, [2]);
}

#[tokio::test]
async fn a_paused_topic_gets_more_queues_and_another_broker() {
    let brokers = Brokers::start("--broker broker-a").await;
    let at_a = Peer::new(brokers.a.broker_addr());
    brokers.commit(1).await;
    brokers.rejects("topic set T --queues 4", "broker-a still accepts their messages");

    brokers.ok(PAUSE);
    assert_eq!(at_a.try_send("T", "from an outdated route").await.code, ResponseCode::NO_PERMISSION);
    // Moved back, so that a slow machine does not end the pause.
    brokers.lag_ms.fetch_add(LAG_MS, Ordering::Relaxed);
    brokers.rejects("topic set T --queues 4", "producers may use its old route for another");
    brokers.lag_ms.fetch_sub(LAG_MS, Ordering::Relaxed);

    brokers.let_routes_expire();
    brokers.rejects("topic set T --queues 4 --permission read-write", "before every broker has changed");
    brokers.ok("topic set T --queues 4");
    brokers.rejects("topic create T --type fifo --queues 4 --broker broker-b", "before every broker has changed");
    brokers.ok("topic create T --type fifo --queues 4 --permission read");

    brokers.ok(RESUME);
    assert_eq!(brokers.counts().await, [4, 4]);
    at_a.send("T", 3, "paid").await;
}

#[tokio::test]
async fn lite_topics_move_to_another_broker_only_in_a_pause() {
    let brokers = Brokers::start("--broker broker-a").await;
    brokers.ok("topic create Chat --type lite --queues 1 --broker broker-a");
    brokers.ok("group create Sessions --attribute lite.bind.topic=Chat");
    let message = Message::new("Chat").property("__LITE_TOPIC", "one");
    Peer::new(brokers.a.broker_addr()).ok(message.request("hello")).await;

    // At its only broker, the queue of a lite topic does not matter.
    brokers.ok("topic set Chat --queues 2");

    let extend = "topic create Chat --type lite --queues 2 --permission read --broker broker-b";
    brokers.rejects(extend, "at broker-a the group Sessions has a backlog of 1");
    brokers.ok("topic purge Chat --yes");
    brokers.rejects(extend, "broker-a still accepts their messages");

    brokers.ok("topic set Chat --permission read");
    brokers.let_routes_expire();
    brokers.ok(extend);
}

#[tokio::test]
async fn a_broker_is_retired_once_its_keys_have_moved() {
    let brokers = Brokers::start("").await;
    let retire = "retire broker-b --drain-only --quiet-seconds 0";
    let release = format!("admin updateTopic -b {} -t T -w 0 -p 4", brokers.b.broker_addr());
    brokers.rejects(retire, "mqadmin updateTopic -b MASTER -t T -w 0 -p 4");
    brokers.rejects(&release, "a backlog of 1");

    brokers.ok(PAUSE);
    brokers.commit(1).await;
    brokers.let_routes_expire();
    brokers.ok(&release);
    brokers.ok(RESUME);
    brokers.ends(retire, true, "broker-b is drained");
    assert_eq!(brokers.counts().await, [2, 0]);
}

#[tokio::test]
async fn a_broker_that_deletes_the_topic_in_a_pause_keeps_no_keys() {
    let brokers = Brokers::start("").await;
    let text =
        "version: 1\ntopics:\n  T:\n    brokers: [broker-a]\n    queues: 2\n    perm: R\n    message.type: FIFO\n";
    let delete = format!("definitions apply {} --delete", brokers.file("reduced.yaml", text));
    brokers.ok(PAUSE);
    brokers.rejects(&delete, "a backlog of 1");

    brokers.commit(1).await;
    brokers.let_routes_expire();
    brokers.ok(&delete);
    brokers.ok(RESUME);
    for key in ["a", "b", "c", "d"] {
        brokers.ends(&format!("send T paid -o {key} --hash remoting"), true, "broker-a");
    }
}

#[tokio::test]
async fn a_lost_broker_is_given_up_only_in_a_pause() {
    let mut brokers = Brokers::start("").await;
    brokers.b.stop_broker().await;
    until("the broker has left", async || brokers.counts().await == [2]).await;
    brokers.rejects("topic set T --queues 4 --broker broker-a", "broker-b, which may have a backlog, has no master");
    brokers.rejects("retire broker-b --force", "a backlog of 1");
    brokers.rejects("topic delete T --yes", "broker-b has keys of the FIFO or lite topic T, and no master");

    brokers.ok(&format!("{PAUSE} --broker broker-a"));
    brokers.commit(1).await;
    brokers.let_routes_expire();
    brokers.ends("retire broker-b --force", true, "restart them before you resume the topics T");
    brokers.ok(RESUME);

    let admin = Client::connect(brokers.a.namesrv_addr()).await.unwrap().admin();
    assert_eq!(admin.topic_route("T").await.unwrap().order_topic_conf, None);
}

#[tokio::test]
async fn two_lost_brokers_are_given_up_together() {
    let mut brokers = Brokers::start("").await;
    let c = Cluster::builder().set("brokerName", "broker-c").set("namesrvAddr", brokers.a.namesrv_addr());
    let mut c = c.start().await.unwrap();
    brokers.ok(PAUSE);
    brokers.commit(1).await;
    brokers.let_routes_expire();
    brokers.ok("topic create T --type fifo --queues 2 --permission read --broker broker-c");

    brokers.b.stop_broker().await;
    c.stop_broker().await;
    until("the brokers have left", async || brokers.counts().await == [2]).await;
    brokers.rejects("retire broker-b --force", "`--allow-data-loss` if several groups are lost");
    brokers.ok("retire broker-b --force --allow-data-loss");
    brokers.ok("retire broker-c --force");
}

#[tokio::test]
async fn a_purge_does_not_replace_the_pause() {
    let brokers = Brokers::start("--broker broker-a").await;
    brokers.ok("topic purge T --yes");
    brokers.rejects("topic set T --queues 4", "broker-a still accepts their messages");
}
