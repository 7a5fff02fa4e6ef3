//! Delays are honored when the consume queue does not hold the due time: with extension files, and after the clock was
//! ahead. A lagging slave does not count delayed messages as delivered.

use raptormq_config::BrokerRole;
use raptormq_protocol::body::DelayOffsetSerializeWrapper;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::json;
use raptormq_remoting::Request;
use raptormq_store::clock::ManualClock;
use raptormq_testkit::Cluster;

use crate::support::*;
use crate::transactions::half;

const HOUR_MS: i64 = 3_600_000;
/// Levels are served in order: once a message of the second level arrives, the first level has been checked.
const LEVELS: &str = "2h 1s";

async fn send(rig: &Rig, topic: &str, level: &str) {
    let sent = rig.peer().call(Message::new(topic).property("DELAY", level).request("x")).await;
    assert_eq!(sent.code, ResponseCode::SUCCESS);
}

async fn has_come(peer: &Peer, topic: &str) -> bool {
    peer.try_pull(Pull::new(topic, 0)).await.code == ResponseCode::SUCCESS
}

/// Asserts that the message for "Late" is overtaken by one with a short delay, and arrives within three hours.
async fn assert_waits(rig: &Rig, clock: &ManualClock) {
    let peer = rig.peer();
    send(rig, "Soon", "2").await;
    repeat_until("the short delay is over", async || {
        clock.advance(50);
        has_come(&peer, "Soon").await
    })
    .await;
    assert!(!has_come(&peer, "Late").await);
    clock.advance(3 * HOUR_MS);
    until("the long delay is over", async || has_come(&peer, "Late").await).await;
}

#[tokio::test]
async fn the_messages_that_rocketmq_has_skipped_while_it_stopped_are_delivered() {
    for has_index in [true, false] {
        let clock = still_clock();
        let mut rig = Rig::with_clock(clock.clone(), |settings| {
            settings.store.message_delay_level = LEVELS.into();
            settings.store.message_index_enable = has_index;
        });
        send(&rig, "Delivered", "2").await;
        clock.advance(1_000);
        until("the delay is over", async || has_come(&rig.peer(), "Delivered").await).await;
        send(&rig, "Skipped", "2").await;
        send(&rig, "Last", "2").await;
        rig.stop().await;

        std::fs::write(rig.store_path("config/delayOffset.json"), r#"{"offsetTable":{2:3}}"#).unwrap();
        std::fs::write(rig.store_path("abort.bak"), "1").unwrap();
        std::fs::remove_file(rig.store_path("raptormq.queues")).unwrap();
        clock.advance(5_000);
        rig.start();

        let peer = rig.peer();
        until("the last message has come", async || has_come(&peer, "Last").await).await;
        for topic in ["Delivered", "Skipped"] {
            assert_eq!(peer.max_offset(topic, 0).await, 1, "{topic}, with an index: {has_index}");
        }
    }
}

#[tokio::test]
async fn delays_are_honored_with_extension_files_and_after_their_loss() {
    for are_lost in [false, true] {
        let clock = still_clock();
        let mut rig = Rig::with_clock(clock.clone(), |settings| {
            settings.store.message_delay_level = LEVELS.into();
            settings.store.enable_consume_queue_ext = true;
        });
        send(&rig, "Late", "1").await;
        if are_lost {
            rig.stop().await;
            std::fs::remove_dir_all(rig.directory.path().join("store/consumequeue_ext")).unwrap();
            rig.start();
        }
        assert_waits(&rig, &clock).await;
    }
}

#[tokio::test]
async fn delays_are_honored_after_the_clock_was_ahead() {
    for restarts in [false, true] {
        let clock = still_clock();
        let mut rig = Rig::with_clock(clock.clone(), |settings| settings.store.message_delay_level = LEVELS.into());
        rig.peer().try_send("T", "ahead").await;
        clock.advance(-8 * HOUR_MS);
        send(&rig, "Late", "1").await;
        if restarts {
            rig.restart().await;
        }
        assert_waits(&rig, &clock).await;
    }
}

async fn first_level_offset(peer: &Peer) -> i64 {
    let response = peer.call(Request::new(RequestCode::GET_ALL_DELAY_OFFSET)).await;
    let delays: DelayOffsetSerializeWrapper = json::from_slice(&response.body).unwrap();
    delays.offset_table.get(&1).copied().unwrap_or(0)
}

#[tokio::test]
async fn a_slave_takes_delay_and_revive_offsets_only_with_the_deliveries() {
    const REVIVE_GROUP: &str = "CID_RMQ_SYS_REVIVE_GROUP";
    let cluster = Cluster::start().await.unwrap();
    let master = Peer::new(cluster.broker_addr());
    assert!(master.call(Message::new("T").property("DELAY", "1").request("x")).await.is_success());
    until("the master has delivered", async || first_level_offset(&master).await == 1).await;
    let cursor = [("consumerGroup", REVIVE_GROUP), ("topic", "T"), ("queueId", "0"), ("commitOffset", "1")];
    let request = |code| cursor.iter().fold(Request::new(code), |request, (key, value)| request.field(key, value));
    master.try_pull(Pull { group: REVIVE_GROUP, ..Pull::new("T", 0) }).await;
    assert!(master.call(request(RequestCode::UPDATE_CONSUMER_OFFSET)).await.is_success());
    let has_cursor = async |peer: &Peer| {
        let offsets = peer.call(Request::new(RequestCode::GET_ALL_CONSUMER_OFFSET)).await;
        String::from_utf8_lossy(&offsets.body).contains(REVIVE_GROUP)
    };
    // Request modes are copied after all offsets.
    let mode = r#"{"topic":"T","consumerGroup":"marker","mode":"POP","popShareQueueNum":0}"#;
    assert!(master.call(Request::new(RequestCode::SET_MESSAGE_REQUEST_MODE).body(mode)).await.is_success());

    // The slave replicates from a port that accepts the connection but sends nothing.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut slave = Rig::with(|settings| {
        (settings.broker.broker_id, settings.store.broker_role) = (1, BrokerRole::Slave);
        settings.broker.broker_name = cluster.broker_name().into();
        settings.broker.namesrv_addr = cluster.namesrv_addr().into();
        settings.store.ha_master_address = silent.local_addr().unwrap().to_string();
    });
    until("the metadata is copied", async || slave.persisted("messageRequestMode.json").contains("marker")).await;
    assert_eq!(first_level_offset(&slave.peer()).await, 0);
    assert!(!has_cursor(&slave.peer()).await);

    slave.settings.store.ha_master_address.clear();
    slave.restart().await;
    let peer = slave.peer();
    until("the offset follows the log", async || first_level_offset(&peer).await == 1).await;
    until("the revive offset follows", async || has_cursor(&peer).await).await;
    let end = peer.call(Request::new(RequestCode::GET_MAX_OFFSET).field("topic", "T").field("queueId", "0")).await;
    assert_eq!(offset(&end), 1);
    slave.stop().await;
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_delayed_message_keeps_its_expired_file_until_it_is_delivered() {
    assert_keeps_expired_file(Message::new("T").property("DELAY", "1"), "T", 0).await;
}

#[tokio::test]
async fn a_half_message_keeps_its_expired_file_until_a_round_of_checks_has_copied_it() {
    assert_keeps_expired_file(half("open"), "RMQ_SYS_TRANS_HALF_TOPIC", 1).await;
}

/// Asserts that a message's file is deleted only after the message has moved on to this topic and offset.
async fn assert_keeps_expired_file(message: Message, next_topic: &str, next_offset: i64) {
    const FILE_BYTES: usize = 65_536;
    let clock = still_clock();
    let rig = Rig::with_clock(clock.clone(), |settings| {
        let store = &mut settings.store;
        (store.message_delay_level, store.mapped_file_size_commit_log) = ("7d".into(), FILE_BYTES as u64);
        (store.clean_file_forcibly_enable, store.delete_commit_log_files_interval) = (false, 0);
    });
    let (peer, large) = (rig.peer(), "x".repeat(FILE_BYTES * 2 / 3));
    // The message is in the second of three files.
    for _ in 0..2 {
        assert!(peer.try_send("Other", &large).await.is_success());
    }
    assert!(peer.call(message.request("waits")).await.is_success());
    assert!(peer.try_send("Other", &large).await.is_success());
    for entry in std::fs::read_dir(rig.store_path("commitlog")).unwrap() {
        let file = std::fs::File::options().write(true).open(entry.unwrap().path()).unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
    }
    let expire = async || {
        let request = Request::new(RequestCode::DELETE_EXPIRED_COMMITLOG);
        assert!(peer.call(request).await.is_success());
        peer.runtime().await["commitLogMinOffset"].parse::<usize>().unwrap() / FILE_BYTES
    };
    until("the first file is deleted", async || expire().await > 0).await;
    for _ in 0..20 {
        assert_eq!(expire().await, 1);
    }
    clock.advance(7 * 86_400_000);
    rig.settle().await;
    assert_eq!(bodies(&peer.try_pull(Pull::new(next_topic, next_offset)).await), ["waits"]);
    until("its file is deleted", async || expire().await == 2).await;
}
