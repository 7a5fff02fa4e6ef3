//! A master that stops, loses data or is replaced, and the slave that takes its role.

use raptormq_client::MessageQueue;
use raptormq_testkit::requests::Pull;

use super::*;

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

/// The consumer has read the lost message, and asks for the next one.
#[tokio::test]
async fn a_master_that_starts_without_its_store_skips_no_new_message() {
    let mut cluster = master_with_message().await;
    cluster.stop_broker().await;
    std::fs::remove_dir_all(cluster.store_directory()).unwrap();
    cluster.restart_broker().await.unwrap();
    let record = cluster.store_directory().join("config/lostTail.json");
    until("the master knows of the loss", async || record.exists()).await;

    let master = Peer::new(cluster.broker_addr());
    master.create_topic("T", 1).await;
    master.send("T", 0, "new").await;
    master.send("T", 0, "newer").await;

    let moved = master.try_pull(Pull::new("T", 1).waiting(1000)).await;
    assert_eq!(moved.fields.get("nextBeginOffset"), Some("0"));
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

#[tokio::test]
async fn an_administrator_moves_a_group_forwards_after_a_promotion() {
    let mut cluster = master_with_message().await;
    let slave = cluster.slave(1, READS).await.unwrap();
    let peer = Peer::new(slave.addr());
    serves(&peer, &["first"]).await;
    cluster.stop_broker().await;
    update_settings(&peer, PROMOTION).await;
    peer.send("T", 0, "second").await;
    peer.ok(Request::new(RequestCode::GET_SUBSCRIPTIONGROUP_CONFIG).field("group", "moved")).await;

    let client = client(&cluster).await;
    let queue = MessageQueue { topic: "T".to_owned(), broker_name: cluster.broker_name().to_owned(), queue_id: 0 };
    client.admin().commit_offset(&slave.addr(), "moved", &queue, 2).await.unwrap();

    assert_eq!(peer.consumer_offset("moved", "T", 0).await, Some(2));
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
