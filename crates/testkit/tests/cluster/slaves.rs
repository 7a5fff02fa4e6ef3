//! A master and its slaves: replication, what a slave serves and rejects, and the responses of a synchronous master.

use std::collections::BTreeSet;
use std::path::Path;

use raptormq_client::PullFrom;
use raptormq_protocol::body::{HARuntimeInfo, KVTable};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::{PopMessageRequestHeader, UpdateConsumerOffsetRequestHeader};
use raptormq_protocol::json;
use raptormq_remoting::Request;
use raptormq_testkit::peer::send_header;
use raptormq_testkit::{Cluster, Peer, free_broker_port};

use crate::common::*;
use crate::registration::{LONG_PERIOD, before_the_period};

const READS: &[(&str, &str)] = &[("slaveReadEnable", "true")];

async fn ha_status(peer: &Peer) -> HARuntimeInfo {
    json::from_slice(&peer.ok(Request::new(RequestCode::GET_BROKER_HA_STATUS)).await.body).unwrap()
}

/// Waits until a slave has the whole log of its master.
async fn caught_up(master: &Peer, slave: &Peer) {
    until("the slave has everything", async || {
        let log_end = ha_status(master).await.master_commit_log_max_offset;
        ha_status(slave).await.ha_client_runtime_info.max_offset == log_end
    })
    .await;
}

/// Waits until `count` slaves are in sync.
async fn in_sync(master: &Peer, count: i32) {
    until("the slaves are in sync", async || ha_status(master).await.in_sync_slave_nums == count).await;
}

/// The log files of a store, which must not be empty.
fn log_of(directory: &Path) -> Vec<(String, Vec<u8>)> {
    let mut files: Vec<_> = std::fs::read_dir(directory.join("commitlog"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .map(|path| (path.file_name().unwrap().to_string_lossy().into_owned(), std::fs::read(&path).unwrap()))
        .collect();
    files.sort();
    assert!(files.iter().any(|(_, bytes)| bytes.iter().any(|byte| *byte != 0)));
    files
}

async fn send_code(peer: &Peer, topic: &str, body: &'static str) -> ResponseCode {
    let header = send_header("producers", topic);
    peer.call(Request::new(RequestCode::SEND_MESSAGE_V2).header(&header).body(body)).await.code
}

#[tokio::test]
async fn a_slave_has_the_same_bytes_and_serves_them() {
    let mut cluster = Cluster::start().await.unwrap();
    let master = Peer::new(cluster.broker_addr());
    master.create_topic("Old", 2).await;
    for number in 0..50 {
        master.send("Old", number % 2, format!("old {number}")).await;
    }
    let mut slave = cluster.slave(1, READS).await.unwrap();
    let peer = Peer::new(slave.addr());
    caught_up(&master, &peer).await;
    for number in 0..50 {
        master.send("Old", number % 2, format!("new {number}")).await;
    }
    caught_up(&master, &peer).await;
    let texts = async |peer: &Peer| {
        until("the topic is known", async || peer.pull("Old", 0, 0).await.code == ResponseCode::SUCCESS).await;
        [peer.pull("Old", 0, 0).await.texts(), peer.pull("Old", 1, 0).await.texts()].concat()
    };
    let of_master = texts(&master).await;
    assert_eq!((of_master.len(), texts(&peer).await), (64, of_master));

    slave.stop().await;
    master.send("Old", 0, "while it was away").await;
    slave.start().await.unwrap();
    caught_up(&master, &Peer::new(slave.addr())).await;
    slave.stop().await;
    let directory = cluster.store_directory();
    cluster.stop_broker().await;
    assert!(log_of(&directory) == log_of(&slave.store_directory()), "the logs are not the same");
}

#[tokio::test]
async fn a_slave_redirects_a_pull_beyond_the_end_of_a_queue_to_the_master() {
    let cluster = Cluster::start().await.unwrap();
    let master = Peer::new(cluster.broker_addr());
    master.create_topic("T", 1).await;
    master.send("T", 0, "first").await;
    let at_master = master.pull("T", 0, 9).await;
    assert_eq!((at_master.code, at_master.header.next_begin_offset), (ResponseCode::PULL_OFFSET_MOVED, 1));
    let checks = [("slaveReadEnable", "true"), ("offsetCheckInSlave", "true")];
    for (id, settings, code, next_offset) in
        [(1, READS, ResponseCode::PULL_RETRY_IMMEDIATELY, 9), (2, &checks, ResponseCode::PULL_OFFSET_MOVED, 1)]
    {
        let slave = cluster.slave(id, settings).await.unwrap();
        let peer = Peer::new(slave.addr());
        caught_up(&master, &peer).await;
        until("the topic is known", async || peer.pull("T", 0, 0).await.code == ResponseCode::SUCCESS).await;
        let pulled = peer.pull("T", 0, 9).await;
        assert_eq!((pulled.code, pulled.header.next_begin_offset), (code, next_offset));
        assert_eq!(pulled.header.suggest_which_broker_id, 0);
        // A pull at the end of the queue is not redirected.
        assert_eq!(peer.pull("T", 0, 1).await.header.next_begin_offset, 1);
    }
}

#[tokio::test]
async fn a_slave_copies_topics_groups_and_offsets_and_rejects_sends() {
    let cluster = Cluster::start().await.unwrap();
    let master = Peer::new(cluster.broker_addr());
    let slave = cluster.slave(3, READS).await.unwrap();
    let peer = Peer::new(slave.addr());
    master.create_topic("Orders", 3).await;
    master.send("Orders", 2, "one").await;
    master.join("client", "readers", "Orders", "*").await;
    let header = UpdateConsumerOffsetRequestHeader {
        consumer_group: "readers",
        topic: "Orders",
        queue_id: Some(2),
        commit_offset: Some(1),
    };
    master.ok(Request::new(RequestCode::UPDATE_CONSUMER_OFFSET).header(&header)).await;
    until("offsets are copied", async || peer.consumer_offset("readers", "Orders", 2).await == Some(1)).await;
    assert_eq!(peer.pull("Orders", 2, 0).await.texts(), ["one"]);

    let header = send_header("producers", "Orders");
    let rejection = peer.rejected(Request::new(RequestCode::SEND_MESSAGE_V2).header(&header).body("two")).await;
    let words = "[REJECTREQUEST]system busy, start flow control for a while".to_owned();
    assert_eq!(rejection, (ResponseCode::SYSTEM_BUSY, words));
    let silent = cluster.slave(4, &[("slaveReadEnable", "false")]).await.unwrap();
    let at_silent = Peer::new(silent.addr());
    assert_eq!(at_silent.pull("Orders", 2, 0).await.code, ResponseCode::PULL_RETRY_IMMEDIATELY);
    let pulled = at_silent.pull("Orders", 2, 0).await;
    assert_eq!(pulled.code, ResponseCode::SYSTEM_BUSY);
    assert!(pulled.remark.unwrap().contains("a slave with slaveReadEnable=false"));
    assert_eq!(master.max_offset("Orders", 2).await, 1);
}

#[tokio::test]
async fn a_long_poll_at_a_slave_returns_when_the_message_is_replicated() {
    let cluster = Cluster::start().await.unwrap();
    let master = Peer::new(cluster.broker_addr());
    master.create_topic("T", 1).await;
    master.send("T", 0, "first").await;
    let slave = cluster.slave(1, READS).await.unwrap();
    let peer = Peer::new(slave.addr());
    until("the topic is known", async || peer.pull("T", 0, 0).await.code == ResponseCode::SUCCESS).await;
    let header = raptormq_protocol::header::PullMessageRequestHeader {
        queue_offset: 1,
        ..raptormq_testkit::peer::long_poll_header("readers", "T", 20_000)
    };
    let waiting = peer.begin(&Request::new(RequestCode::PULL_MESSAGE).header(&header)).await;
    wait_for_suspended(&peer, 1).await;
    master.send("T", 0, "second").await;
    let pulled = raptormq_testkit::peer::Pulled::of(waiting.await.unwrap());
    assert_eq!(pulled.texts(), ["second"]);
}

#[tokio::test]
async fn a_synchronous_master_reports_whether_a_slave_has_the_message() {
    let cluster =
        Cluster::builder().set("brokerRole", "SYNC_MASTER").set("slaveTimeout", "60000").start().await.unwrap();
    let master = Peer::new(cluster.broker_addr());
    master.create_topic("T", 1).await;
    assert_eq!(send_code(&master, "T", "alone").await, ResponseCode::SLAVE_NOT_AVAILABLE);
    let mut slave = cluster.slave(1, READS).await.unwrap();
    in_sync(&master, 1).await;
    for _ in 0..20 {
        assert_eq!(send_code(&master, "T", "both have it").await, ResponseCode::SUCCESS);
        let log_end = ha_status(&master).await.master_commit_log_max_offset;
        let of_slave = ha_status(&Peer::new(slave.addr())).await.ha_client_runtime_info.max_offset;
        assert_eq!(of_slave, log_end, "it was acknowledged before the slave had it");
    }
    slave.stop().await;
    in_sync(&master, 0).await;
    assert_eq!(send_code(&master, "T", "alone again").await, ResponseCode::SLAVE_NOT_AVAILABLE);
    assert_eq!(master.max_offset("T", 0).await, 22, "messages are stored in any case");
}

#[tokio::test]
async fn in_sync_replicas_follows_the_rule_of_rocketmq_5() {
    let (late, stored) = (ResponseCode::FLUSH_SLAVE_TIMEOUT, ResponseCode::SUCCESS);
    for (count, timeout_ms, code) in [(0, "300", late), (1, "300", late), (2, "60000", stored)] {
        let builder = Cluster::builder().set("brokerRole", "SYNC_MASTER").set("slaveTimeout", timeout_ms);
        let cluster = builder.set("inSyncReplicas", "3").start().await.unwrap();
        let master = Peer::new(cluster.broker_addr());
        master.create_topic("T", 1).await;
        let mut slaves = Vec::new();
        for id in 1..=count {
            slaves.push(cluster.slave(id.into(), READS).await.unwrap());
        }
        in_sync(&master, count).await;
        assert_eq!(send_code(&master, "T", "m").await, code, "{count} slaves");
    }
}

#[tokio::test]
async fn a_slave_finds_a_master_that_starts_later_or_moves_without_waiting_for_its_period() {
    let mut cluster = Cluster::start().await.unwrap();
    cluster.stop_broker().await;
    let _slave = cluster.slave(1, &[LONG_PERIOD, ("forceRegister", "false")]).await.unwrap();
    before_the_period(async {
        cluster.restart_broker().await.unwrap();
        in_sync(&Peer::new(cluster.broker_addr()), 1).await;
        cluster.stop_broker().await;
        let moved = Cluster::builder().set("namesrvAddr", cluster.namesrv_addr()).start().await.unwrap();
        in_sync(&Peer::new(moved.broker_addr()), 1).await;
    })
    .await;
}

#[tokio::test]
async fn slaves_of_both_address_families_are_served() {
    if std::net::TcpListener::bind("[::1]:0").is_err() {
        return raptormq_testkit::skip("this machine has no IPv6");
    }
    // RocketMQ registers an address with the name of an interface that only its own machine has.
    for (announced, seen) in [("::1%elsewhere0", "[::1]:"), ("127.0.0.1", "127.0.0.1:")] {
        let cluster =
            Cluster::builder().set("haBindAddress", "0.0.0.0").set("brokerIP2", announced).start().await.unwrap();
        let master = Peer::new(cluster.broker_addr());
        let _slave = cluster.slave(1, READS).await.unwrap();
        in_sync(&master, 1).await;
        let address = ha_status(&master).await.ha_connection_info.remove(0).addr;
        assert!(address.starts_with(seen), "{address}");
    }
}

async fn commit(peer: &Peer, consumer_group: &str, offset: i64) {
    peer.join("client", consumer_group, "T", "*").await;
    let header = UpdateConsumerOffsetRequestHeader {
        consumer_group,
        topic: "T",
        queue_id: Some(0),
        commit_offset: Some(offset),
    };
    peer.ok(Request::new(RequestCode::UPDATE_CONSUMER_OFFSET).header(&header)).await;
}

#[tokio::test]
async fn commits_at_the_slave_reach_the_master_that_returns_and_its_resets_reach_the_slave() {
    let mut cluster = Cluster::start().await.unwrap();
    let master = Peer::new(cluster.broker_addr());
    master.create_topic("T", 1).await;
    for _ in 0..10 {
        master.send("T", 0, "m").await;
    }
    commit(&master, "readers", 2).await;
    commit(&master, "reset", 9).await;
    let slave = cluster.slave(1, READS).await.unwrap();
    let peer = Peer::new(slave.addr());
    caught_up(&master, &peer).await;
    until("offsets are copied", async || peer.consumer_offset("reset", "T", 0).await == Some(9)).await;
    commit(&master, "readers", 3).await;
    commit(&master, "reset", 1).await;

    cluster.stop_broker().await;
    commit(&peer, "readers", 10).await;
    commit(&peer, "new", 7).await;
    cluster.restart_broker().await.unwrap();
    for peer in [Peer::new(cluster.broker_addr()), peer] {
        for (group, offset) in [("reset", 1), ("readers", 10), ("new", 7)] {
            until(group, async || peer.consumer_offset(group, "T", 0).await == Some(offset)).await;
        }
    }
}

#[tokio::test]
async fn a_slave_drops_the_offsets_of_a_topic_that_its_master_has_deleted() {
    // Without the wait, the slave is promoted before its next copy of the offsets.
    for waits_for_copy in [true, false] {
        let mut cluster = Cluster::start().await.unwrap();
        let master = Peer::new(cluster.broker_addr());
        let fill = async |count: usize| {
            master.create_topic("T", 1).await;
            for _ in 0..count {
                master.send("T", 0, "m").await;
            }
        };
        fill(10).await;
        commit(&master, "readers", 10).await;
        let slave = cluster.slave(1, &[("initPopOffsetByCheckMsgInMem", "false")]).await.unwrap();
        let peer = Peer::new(slave.addr());
        caught_up(&master, &peer).await;
        let has_offset = async |text: &str| {
            let table = peer.ok(Request::new(RequestCode::GET_ALL_CONSUMER_OFFSET)).await;
            String::from_utf8_lossy(&table.body).contains(text)
        };
        until("offsets are copied", async || has_offset(r#""T@readers":{0:10}"#).await).await;
        if !waits_for_copy {
            // The first copy may have come before the log. The second shows in this offset.
            commit(&master, "others", 1).await;
            until("offsets are copied again", async || has_offset("T@others").await).await;
        }
        master.ok(Request::new(RequestCode::DELETE_TOPIC_IN_BROKER).field("topic", "T")).await;
        fill(15).await;
        caught_up(&master, &peer).await;
        if waits_for_copy {
            until("the offset is deleted", async || !has_offset("T@readers").await).await;
        }
        cluster.stop_broker().await;
        peer.ok(Request::new(RequestCode::UPDATE_BROKER_CONFIG).body("brokerRole=ASYNC_MASTER\nbrokerId=0")).await;
        // As a gRPC client does, which would begin at the end if its group were new.
        let header = PopMessageRequestHeader {
            consumer_group: "readers",
            topic: "T",
            queue_id: -1,
            max_msg_nums: 32,
            invisible_time: 60_000,
            init_mode: 1,
            ..PopMessageRequestHeader::default()
        };
        let pop = Request::new(RequestCode::POP_MESSAGE).header(&header);
        until("it is master", async || send_code(&peer, "Other", "m").await == ResponseCode::SUCCESS).await;
        assert!(peer.ok(pop).await.fields.get("msgOffsetInfo").unwrap().starts_with("0 0 0,1,"));
    }
}

#[test]
fn the_shipped_slaves_serve_consumers() {
    for directory in ["2m-2s-async", "2m-2s-sync"] {
        for name in ["broker-a-s", "broker-b-s"] {
            let path = format!("{}/../../distribution/conf/{directory}/{name}.properties", env!("CARGO_MANIFEST_DIR"));
            let text = std::fs::read_to_string(&path).unwrap();
            assert!(text.lines().any(|line| line == "slaveReadEnable=true"), "{path}");
        }
    }
}

/// A reader is far behind when its messages are no longer in memory. With a ratio of 0, that is every message.
#[tokio::test]
async fn a_reader_that_is_far_behind_is_sent_to_the_slave() {
    for (reads, suggested) in [("true", 1), ("false", 0)] {
        let builder = Cluster::builder().set("slaveReadEnable", reads).set("accessMessageInMemoryMaxRatio", "0");
        let cluster = builder.start().await.unwrap();
        let master = Peer::new(cluster.broker_addr());
        master.create_topic("T", 1).await;
        master.send("T", 0, "first").await;
        let pulled = master.pull("T", 0, 0).await;
        assert_eq!((pulled.texts().len(), pulled.header.suggest_which_broker_id), (1, suggested), "{reads}");
        // There is nothing that it could read from there.
        assert_eq!(master.pull("T", 0, 1).await.header.suggest_which_broker_id, 0, "{reads}");
    }
    let cluster = Cluster::builder().set("slaveReadEnable", "true").start().await.unwrap();
    let master = Peer::new(cluster.broker_addr());
    master.create_topic("T", 1).await;
    master.send("T", 0, "first").await;
    assert_eq!(master.pull("T", 0, 0).await.header.suggest_which_broker_id, 0, "it is in memory");
}

#[tokio::test]
async fn our_consumer_follows_a_referral_and_a_tool_gets_the_error() {
    let builder = Cluster::builder().set("slaveReadEnable", "true").set("accessMessageInMemoryMaxRatio", "0");
    let cluster = builder.start().await.unwrap();
    Peer::new(cluster.broker_addr()).create_topic("T", 1).await;
    let slave = cluster.slave(1, &[("slaveReadEnable", "false")]).await.unwrap();
    let client = client(&cluster).await;
    let sent = send_numbered(&client, "T", 0..200).await;

    let mut inbox = Inbox::new();
    let consumer = inbox.consume(&client, "readers", "T").await;
    assert_eq!(ids_received(&inbox.take(200).await), ids_sent(&sent));
    consumer.shutdown().await;
    assert_consumed(&cluster, "readers", "T", 1).await;

    let from = PullFrom { queue: &sent[0].queue, group: "TOOLS_CONSUMER", expression: "*", offset: 0, messages_max: 1 };
    let error = client.admin().pull(&slave.addr(), from).await.unwrap_err();
    assert_eq!(error.code(), Some(ResponseCode::SYSTEM_BUSY));
}

/// The number of messages that a broker has delivered since its start. Despite its name, the statistic ignores
/// midnight.
async fn delivered_count(peer: &Peer) -> u64 {
    let response = peer.ok(Request::new(RequestCode::GET_BROKER_RUNTIME_INFO)).await;
    let info: KVTable = json::from_slice(&response.body).unwrap();
    info.table["msgGetTotalTodayNow"].parse().unwrap()
}

/// Waits until all these messages have arrived. Some may arrive twice when the consumer changes brokers.
async fn receive(inbox: &mut Inbox, mut ids: BTreeSet<String>) {
    while !ids.is_empty() {
        ids.remove(inbox.take(1).await[0].message_id());
    }
}

#[tokio::test]
async fn groups_continue_at_the_slave_and_commit_to_the_master_when_it_returns() {
    let mut cluster = Cluster::start().await.unwrap();
    let master = Peer::new(cluster.broker_addr());
    master.create_topic("T", 2).await;
    let slave = cluster.slave(1, READS).await.unwrap();
    let peer = Peer::new(slave.addr());
    let client = client(&cluster).await;
    let mut inbox = Inbox::new();
    let consumer = inbox.consume(&client, "readers", "T").await;
    let first = send_numbered(&client, "T", 0..10).await;
    receive(&mut inbox, ids_sent(&first)).await;
    consumer.suspend();
    let second = send_numbered(&client, "T", 10..30).await;
    caught_up(&master, &peer).await;
    until("the topic is known", async || peer.pull("T", 0, 0).await.code == ResponseCode::SUCCESS).await;

    cluster.stop_broker().await;
    consumer.resume();
    receive(&mut inbox, ids_sent(&second)).await;
    // One that begins now gets everything there.
    let before = delivered_count(&peer).await;
    let mut late = Inbox::new();
    let later = late.consume(&client, "late", "T").await;
    receive(&mut late, ids_sent(&[first, second].concat())).await;
    assert!(delivered_count(&peer).await >= before + 30);

    cluster.restart_broker().await.unwrap();
    let third = send_numbered(&client, "T", 30..40).await;
    receive(&mut inbox, ids_sent(&third)).await;
    receive(&mut late, ids_sent(&third)).await;
    consumer.shutdown().await;
    later.shutdown().await;
    assert_consumed(&cluster, "readers", "T", 2).await;
    assert_consumed(&cluster, "late", "T", 2).await;
}

#[tokio::test]
async fn a_promoted_slave_delivers_only_the_pending_timer_messages() {
    let mut cluster = Cluster::start().await.unwrap();
    let follower = cluster.slave(1, READS).await.unwrap();
    let (master, slave) = (Peer::new(cluster.broker_addr()), Peer::new(follower.addr()));
    let set = |text: &'static str| Request::new(RequestCode::UPDATE_BROKER_CONFIG).body(text);
    let timed = |body: &'static str| {
        let mut header = send_header("producers", "T");
        (header.queue_id, header.properties) = (0, Some("TIMER_DELAY_MS\u{1}1"));
        Request::new(RequestCode::SEND_MESSAGE_V2).header(&header).body(body)
    };
    master.ok(timed("done")).await;
    until("it is delivered", async || master.max_offset("T", 0).await == 1).await;
    master.ok(set("timerStopDequeue=true")).await;
    master.ok(timed("waits")).await;
    until("the slave has both in its wheel", async || {
        slave.max_offset("rmq_sys_wheel_timer", 0).await == 2 && runtime_info(&slave, "timerOffsetBehind").await == "0"
    })
    .await;
    cluster.stop_broker().await;
    slave.ok(set("brokerRole=ASYNC_MASTER\nbrokerId=0")).await;
    slave.create_topic("T", 4).await;
    until("nothing waits", async || runtime_info(&slave, "timerCongestNum").await == "0").await;
    assert_eq!(slave.pull("T", 0, 0).await.texts(), ["done", "waits"]);
}

const PROMOTION: &str = "brokerRole=ASYNC_MASTER\n";

/// A master with one message in the topic `T`.
async fn master_with_message() -> Cluster {
    let cluster = Cluster::start().await.unwrap();
    let master = Peer::new(cluster.broker_addr());
    master.create_topic("T", 1).await;
    master.send("T", 0, "first").await;
    cluster
}

/// Waits until a broker serves exactly these messages of `T`.
async fn serves(peer: &Peer, texts: &[&str]) {
    until("the broker has the messages", async || peer.pull("T", 0, 0).await.texts() == texts).await;
}

#[tokio::test]
async fn a_master_that_has_lost_the_end_of_its_log_copies_it_from_its_slave() {
    let mut cluster = master_with_message().await;
    let restore = back_up_store(&mut cluster).await;
    let slave = cluster.slave(1, READS).await.unwrap();
    let peer = Peer::new(slave.addr());
    Peer::new(cluster.broker_addr()).send("T", 0, "second").await;
    serves(&peer, &["first", "second"]).await;

    cluster.stop_broker().await;
    restore();
    cluster.restart_broker().await.unwrap();
    let master = Peer::new(cluster.broker_addr());
    until("sends are accepted", async || send_code(&master, "T", "third").await == ResponseCode::SUCCESS).await;
    for peer in [master, peer] {
        serves(&peer, &["first", "second", "third"]).await;
    }
}

#[tokio::test]
async fn a_promoted_slave_copies_what_another_slave_has_more() {
    let mut cluster = master_with_message().await;
    let (mut shorter, longer) = (cluster.slave(1, READS).await.unwrap(), cluster.slave(2, READS).await.unwrap());
    serves(&Peer::new(shorter.addr()), &["first"]).await;
    shorter.stop().await;
    Peer::new(cluster.broker_addr()).send("T", 0, "second").await;
    serves(&Peer::new(longer.addr()), &["first", "second"]).await;
    cluster.stop_broker().await;

    shorter.start().await.unwrap();
    let promoted = Peer::new(shorter.addr());
    update_settings(&promoted, PROMOTION).await;
    until("sends are accepted", async || send_code(&promoted, "T", "third").await == ResponseCode::SUCCESS).await;
    serves(&promoted, &["first", "second", "third"]).await;
}

#[tokio::test]
async fn an_empty_master_rejects_sends_and_its_slave_keeps_its_topics() {
    let mut cluster = master_with_message().await;
    let slave = cluster.slave(1, READS).await.unwrap();
    let peer = Peer::new(slave.addr());
    serves(&peer, &["first"]).await;
    cluster.stop_broker().await;
    std::fs::remove_dir_all(cluster.store_directory()).unwrap();
    cluster.restart_broker().await.unwrap();
    assert_eq!(send_code(&Peer::new(cluster.broker_addr()), "T", "lost").await, ResponseCode::SERVICE_NOT_AVAILABLE);
    let health = || format!("{:?}", slave.broker().unwrap().health());
    until("the slave has declined to copy the tables", async || health().contains("it has lost its store")).await;
    assert_eq!(peer.pull("T", 0, 0).await.texts(), ["first"]);

    cluster.stop_broker().await;
    update_settings(&peer, PROMOTION).await;
    assert_eq!(peer.send("T", 0, "second").await, 1);
}

#[tokio::test]
async fn a_replica_without_its_store_does_not_describe_groups() {
    let mut cluster = master_with_message().await;
    let slave = cluster.slave(1, READS).await.unwrap();
    serves(&Peer::new(slave.addr()), &["first"]).await;
    cluster.stop_broker().await;
    std::fs::remove_dir_all(cluster.store_directory()).unwrap();
    cluster.restart_broker().await.unwrap();
    let master = Peer::new(cluster.broker_addr());
    let lookup = Request::new(RequestCode::GET_SUBSCRIPTIONGROUP_CONFIG).field("group", "g");
    let offset = Request::new(RequestCode::QUERY_CONSUMER_OFFSET).field("consumerGroup", "g").field("topic", "T");
    for request in [lookup.clone(), offset.field("queueId", "0")] {
        assert_eq!(master.call(request).await.code, ResponseCode::SERVICE_NOT_AVAILABLE);
    }

    cluster.stop_broker().await;
    let blank = cluster.slave(2, READS).await.unwrap();
    assert_eq!(Peer::new(blank.addr()).call(lookup.clone()).await.code, ResponseCode::SERVICE_NOT_AVAILABLE);
    Peer::new(slave.addr()).ok(lookup).await;
}

#[tokio::test]
async fn a_replaced_master_rejects_sends_and_does_not_take_over_when_its_successor_stops() {
    restart_replaced_master(true).await;
}

#[tokio::test]
async fn a_replaced_master_rejects_sends_before_its_successor_has_a_message() {
    restart_replaced_master(false).await;
}

async fn restart_replaced_master(sends_to_successor: bool) {
    let mut cluster = master_with_message().await;
    let mut successor = cluster.slave(1, READS).await.unwrap();
    let (peer, names) = (Peer::new(successor.addr()), Peer::new(cluster.namesrv_addr()));
    let listing = async || names.ok(Request::new(RequestCode::GET_BROKER_CLUSTER_INFO)).await.body;
    let is_listed = async |entry: String| String::from_utf8_lossy(&listing().await).contains(&entry);
    serves(&peer, &["first"]).await;
    cluster.stop_broker().await;
    update_settings(&peer, PROMOTION).await;
    if sends_to_successor {
        peer.send("T", 0, "second").await;
    }
    until("the successor is registered", async || is_listed(format!("0:\"{}", successor.addr())).await).await;

    cluster.restart_broker().await.unwrap();
    let former = Peer::new(cluster.broker_addr());
    assert_eq!(send_code(&former, "T", "stray").await, ResponseCode::SERVICE_NOT_AVAILABLE);
    successor.stop().await;
    // Each response waits up to a second for the next attempt to register, and those are three seconds apart.
    for queues in 2..6 {
        former.create_topic("T", queues).await;
    }
    assert!(!is_listed(cluster.broker_addr().to_owned()).await);
}

#[tokio::test]
async fn a_master_that_starts_on_the_store_of_a_lagging_slave_skips_no_new_message() {
    let mut cluster = master_with_message().await;
    // Like an offset that the slave has copied before the messages.
    commit(&Peer::new(cluster.broker_addr()), "readers", 5).await;
    let mut slave = cluster.slave(1, READS).await.unwrap();
    let peer = Peer::new(slave.addr());
    serves(&peer, &["first"]).await;
    until("offsets are copied", async || peer.consumer_offset("readers", "T", 0).await == Some(5)).await;
    slave.stop().await;
    cluster.stop_broker().await;

    let store = slave.store_directory();
    let promoted = Cluster::builder().set("storePathRootDir", store.to_str().unwrap()).start().await.unwrap();
    assert_eq!(Peer::new(promoted.broker_addr()).consumer_offset("readers", "T", 0).await, Some(1));
}

#[tokio::test]
async fn a_promoted_slave_serves_a_queue_that_was_added_after_its_last_copy_of_the_topics() {
    let mut cluster = master_with_message().await;
    let slave = cluster.slave(1, READS).await.unwrap();
    let (master, peer) = (Peer::new(cluster.broker_addr()), Peer::new(slave.addr()));
    serves(&peer, &["first"]).await;
    master.create_topic("T", 2).await;
    master.send("T", 1, "second").await;
    caught_up(&master, &peer).await;
    cluster.stop_broker().await;
    update_settings(&peer, PROMOTION).await;
    assert_eq!(peer.pull("T", 1, 0).await.texts(), ["second"]);
}

/// Waits until sends are rejected with a remark that contains `text`.
async fn rejects_sends(peer: &Peer, text: &str) {
    let request = Request::new(RequestCode::SEND_MESSAGE_V2).header(&send_header("producers", "Probe")).body("m");
    until("sends are rejected", async || peer.call(request.clone()).await.remark.is_some_and(|it| it.contains(text)))
        .await;
}

#[tokio::test]
async fn a_slave_is_not_promoted_while_its_master_is_running() {
    let cluster = master_with_message().await;
    let slave = cluster.slave(1, READS).await.unwrap();
    let peer = Peer::new(slave.addr());
    let response = peer.call(Request::new(RequestCode::UPDATE_BROKER_CONFIG).body(PROMOTION)).await;
    assert!(response.remark.unwrap().contains("stop or demote"));
    Peer::new(cluster.broker_addr()).send("T", 0, "second").await;
    serves(&peer, &["first", "second"]).await;
}

#[tokio::test]
async fn a_second_master_rejects_sends_once_the_first_has_other_messages() {
    let cluster = Cluster::start().await.unwrap();
    let second = cluster.slave(0, &[("brokerRole", "ASYNC_MASTER")]).await.unwrap();
    Peer::new(cluster.broker_addr()).send("T", 0, "first").await;
    rejects_sends(&Peer::new(second.addr()), "other messages").await;
}

#[tokio::test]
async fn a_former_master_copies_the_topics_groups_and_offsets_of_its_demoted_successor() {
    let mut cluster = master_with_message().await;
    let successor = cluster.slave(1, READS).await.unwrap();
    let peer = Peer::new(successor.addr());
    serves(&peer, &["first"]).await;
    cluster.stop_broker().await;
    update_settings(&peer, PROMOTION).await;
    peer.create_topic("T", 2).await;
    peer.send("T", 1, "second").await;
    commit(&peer, "readers", 1).await;
    update_settings(&peer, "brokerRole=SLAVE\nbrokerId=1\n").await;
    let names = Peer::new(cluster.namesrv_addr());
    until("the successor is listed as a slave", async || {
        let listing = names.ok(Request::new(RequestCode::GET_BROKER_CLUSTER_INFO)).await.body;
        String::from_utf8_lossy(&listing).contains(&format!("1:\"{}", successor.addr()))
    })
    .await;

    cluster.restart_broker().await.unwrap();
    let master = Peer::new(cluster.broker_addr());
    until("sends are accepted", async || send_code(&master, "Other", "m").await == ResponseCode::SUCCESS).await;
    let groups = master.ok(Request::new(RequestCode::GET_ALL_SUBSCRIPTIONGROUP_CONFIG)).await.body;
    assert!(String::from_utf8_lossy(&groups).contains("readers"));
    assert_eq!(master.pull("T", 1, 0).await.texts(), ["second"]);
    assert_eq!(master.consumer_offset("readers", "T", 0).await, Some(1));
}

#[tokio::test]
async fn a_former_master_rejects_sends_while_a_slave_has_a_later_log() {
    let mut cluster = master_with_message().await;
    let mut successor = cluster.slave(1, READS).await.unwrap();
    serves(&Peer::new(successor.addr()), &["first"]).await;
    successor.stop().await;
    Peer::new(cluster.broker_addr()).send("T", 0, "a long message that was not copied").await;
    cluster.stop_broker().await;
    successor.start().await.unwrap();
    let peer = Peer::new(successor.addr());
    update_settings(&peer, PROMOTION).await;
    peer.send("T", 0, "second").await;
    successor.stop().await;
    successor.start().await.unwrap();

    cluster.restart_broker().await.unwrap();
    let master = Peer::new(cluster.broker_addr());
    rejects_sends(&master, "has later messages").await;
    successor.stop().await;
    until("sends are accepted", async || send_code(&master, "T", "m").await == ResponseCode::SUCCESS).await;
}

#[tokio::test]
async fn a_synchronous_master_that_has_crashed_waits_for_a_name_server() {
    let mut cluster = Cluster::builder().set("brokerRole", "SYNC_MASTER").start().await.unwrap();
    let slave = cluster.slave(1, READS).await.unwrap();
    let master = Peer::new(cluster.broker_addr());
    master.create_topic("T", 1).await;
    in_sync(&master, 1).await;
    master.send("T", 0, "first").await;
    let restore = back_up_store(&mut cluster).await;
    let master = Peer::new(cluster.broker_addr());
    in_sync(&master, 1).await;
    master.send("T", 0, "second").await;
    serves(&Peer::new(slave.addr()), &["first", "second"]).await;

    cluster.stop_broker().await;
    cluster.stop_name_server().await;
    restore();
    std::fs::write(cluster.store_directory().join("abort"), "").unwrap();
    cluster.restart_broker().await.unwrap();
    let master = Peer::new(cluster.broker_addr());
    rejects_sends(&master, "waiting for a name server").await;
    cluster.start_name_server().await.unwrap();
    serves(&master, &["first", "second"]).await;
    until("sends are accepted", async || send_code(&master, "T", "m").await == ResponseCode::SUCCESS).await;
}

#[tokio::test]
async fn an_empty_slave_copies_the_files_of_waiting_timer_messages() {
    const SMALL_FILES: (&str, &str) = ("mappedFileSizeCommitLog", "65536");
    let builder = Cluster::builder().set(SMALL_FILES.0, SMALL_FILES.1).set("syncFromLastFile", "true");
    let mut cluster = builder.start().await.unwrap();
    let master = Peer::new(cluster.broker_addr());
    let mut header = send_header("producers", "T");
    header.properties = Some("TIMER_DELAY_MS\u{1}3600000");
    master.ok(Request::new(RequestCode::SEND_MESSAGE_V2).header(&header).body("waits")).await;
    for _ in 0..4 {
        master.send("T", 0, "m".repeat(30_000)).await;
    }
    // After a start, the file is kept whether or not the timer has been flushed.
    cluster.restart_broker().await.unwrap();
    let slave = cluster.slave(1, &[SMALL_FILES]).await.unwrap();
    let peer = Peer::new(slave.addr());
    caught_up(&Peer::new(cluster.broker_addr()), &peer).await;
    assert_eq!(runtime_info(&peer, "commitLogMinOffset").await, "0");
}

#[tokio::test]
async fn an_empty_slave_copies_the_backlog_of_groups_without_offsets() {
    const SMALL_FILES: (&str, &str) = ("mappedFileSizeCommitLog", "65536");
    let mut cluster = Cluster::builder().set(SMALL_FILES.0, SMALL_FILES.1).start().await.unwrap();
    let master = Peer::new(cluster.broker_addr());
    master.create_topic("T", 1).await;
    for _ in 0..8 {
        master.send("T", 0, "m".repeat(30_000)).await;
    }
    // Another group may not have started yet.
    commit(&master, "readers", 8).await;
    let slave = cluster.slave(1, &[SMALL_FILES]).await.unwrap();
    let peer = Peer::new(slave.addr());
    caught_up(&master, &peer).await;
    assert_eq!(runtime_info(&peer, "commitLogMinOffset").await, "0");
    cluster.stop_broker().await;
}

#[tokio::test]
async fn a_demoted_master_hands_over_its_latest_topics() {
    let cluster = master_with_message().await;
    let slave = cluster.slave(1, READS).await.unwrap();
    let (master, peer) = (Peer::new(cluster.broker_addr()), Peer::new(slave.addr()));
    serves(&peer, &["first"]).await;
    master.create_topic("New", 1).await;
    master.send("New", 0, "second").await;
    caught_up(&master, &peer).await;
    update_settings(&master, "brokerRole=SLAVE\nbrokerId=2\n").await;
    until("the master is demoted", async || !ha_status(&master).await.master).await;
    update_settings(&peer, PROMOTION).await;
    let topic = Request::new(RequestCode::GET_TOPIC_CONFIG).field("topic", "New");
    until("the topic is known", async || peer.call(topic.clone()).await.is_success()).await;
    assert_eq!(peer.pull("New", 0, 0).await.texts(), ["second"]);
}

#[tokio::test]
async fn a_stopping_master_waits_for_a_slave_that_is_catching_up() {
    let mut cluster = master_with_message().await;
    let slave = cluster.slave(1, READS).await.unwrap();
    let (master, peer) = (Peer::new(cluster.broker_addr()), Peer::new(slave.addr()));
    serves(&peer, &["first"]).await;
    update_settings(&master, "haFlowControlEnable=true\nmaxHaTransferByteInSecond=500000\n").await;
    for _ in 0..10 {
        master.send("T", 0, "m".repeat(200_000)).await;
    }
    cluster.stop_broker().await;
    until("the slave has everything", async || peer.max_offset("T", 0).await == 11).await;
}

#[tokio::test]
async fn a_dledger_master_that_reaches_no_name_server_hands_over() {
    let mut cluster = Cluster::start().await.unwrap();
    cluster.stop_broker().await;
    let peers = [0, 1, 2].map(|id| format!("n{id}-127.0.0.1:{}", free_broker_port())).join(";");
    let members = ["n0", "n1", "n2"].map(|id| cluster.member(id, &peers).unwrap());
    let names = Peer::new(cluster.namesrv_addr());
    let master_except = async |except: &str| {
        until("a master is registered", async || {
            let listing = names.ok(Request::new(RequestCode::GET_BROKER_CLUSTER_INFO)).await.body;
            let is_listed = |addr: &String| String::from_utf8_lossy(&listing).contains(&format!("0:\"{addr}\""));
            members.iter().map(|member| member.addr()).find(|addr| addr != except && is_listed(addr))
        })
        .await
    };
    let first = master_except("").await;
    let mistyped = format!("namesrvAddr=127.0.0.1:{}\n", free_broker_port());
    Peer::new(&first).ok(Request::new(RequestCode::UPDATE_BROKER_CONFIG).body(mistyped)).await;
    master_except(&first).await;
}
