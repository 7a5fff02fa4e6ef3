//! Lite messages whose commit log file is deleted.

use super::*;
use crate::metrics::{serve, values};
use crate::tiered::{Bucket, clock_ahead, delete_to, roll};

async fn fixture(bucket: &Bucket, change: impl FnOnce(&mut BrokerSettings)) -> Fixture {
    let clock = clock_ahead();
    let rig = Rig::with_clock(clock.clone(), |settings| {
        bucket.configure(settings);
        serve(settings);
        settings.broker.lite_ttl_check_interval = 10;
        change(settings);
    });
    let fixture = Fixture::on(rig, clock, &[]).await;
    fixture.send("a0 a1 a2 b0").await;
    fixture.ok(subscribe("c", PartialAdd, "a b")).await;
    while fixture.pop("c", 32).await.is_empty() {}
    fixture
}

/// Consumes until the client has all of these. An outage of the bucket may cause errors meanwhile.
async fn consume_all(fixture: &Fixture, expected: &str) {
    let mut all = Vec::new();
    repeat_until(expected, async || {
        fixture.clock.advance(100);
        let response = fixture.peer.call(pop("c", 32)).await;
        if response.code != ResponseCode::SYSTEM_ERROR {
            fixture.ack(&deliveries(&response)).await;
            all.extend(bodies(&response));
        }
        all.len() >= expected.split(' ').count()
    })
    .await;
    assert_eq!(all.join(" "), expected);
}

async fn has_lite_topic(fixture: &Fixture, name: &str) -> bool {
    offset(&fixture.peer.call(crate::group::about(RequestCode::GET_MAX_OFFSET, &format!("%LMQ%$P${name}"))).await) > 0
}

/// Stops a broker once it has noticed that a backlog is only in the bucket.
async fn stop_with_backlog(rig: &mut Rig) {
    until("the backlog is recorded", async || rig.store_path("raptormq.lite-backlog").exists()).await;
    rig.stop().await;
}

/// Follows the remedy of a broker that awaits the backlog.
async fn give_up_backlog(fixture: &mut Fixture) {
    fixture.rig.stop().await;
    std::fs::remove_file(fixture.rig.store_path("raptormq.incomplete")).unwrap();
    fixture.rig.start();
    fixture.peer = fixture.rig.peer();
}

#[tokio::test]
async fn with_a_bucket_a_backlog_outlives_its_file_a_restart_and_an_outage() {
    let bucket = Bucket::new();
    let mut fixture = fixture(&bucket, |_| ()).await;
    fixture.send("z0").await;
    fixture.ok(subscribe("other", PartialAdd, "z")).await;
    assert_eq!(fixture.consume("other").await, "z0");
    assert!(has_lite_topic(&fixture, "z").await);
    delete_to(&fixture.peer, &fixture.clock, roll(&fixture.peer).await).await;
    until("the consumed lite topic is deleted", async || !has_lite_topic(&fixture, "z").await).await;
    fixture.send("a3").await;

    fixture.rig.stop().await;
    bucket.disconnect();
    fixture.rig.start();
    fixture.peer = fixture.rig.peer();
    fixture.ok(subscribe("c", PartialAdd, "a")).await;
    assert_eq!(fixture.code(pop("c", 32)).await, ResponseCode::SYSTEM_ERROR);
    bucket.connect();
    consume_all(&fixture, "a0 a1 a2 a3").await;
    fixture.ok(subscribe("c", PartialAdd, "b")).await;
    consume_all(&fixture, "b0").await;
    assert_eq!(values(&fixture.rig, "raptormq_pending_deleted_messages_total"), [0; 5]);
}

/// The unread messages kept the links of all later ones.
#[tokio::test]
async fn with_a_bucket_a_backlog_keeps_only_its_own_links() {
    let bucket = Bucket::new();
    let mut fixture = fixture(&bucket, |settings| settings.store.mapped_file_size_consume_queue = 200).await;
    fixture.ok(subscribe("other", PartialAdd, "z")).await;
    for _ in 0..10 {
        fixture.send("z0 z1 z2").await;
        assert_eq!(fixture.consume("other").await, "z0 z1 z2");
    }
    delete_to(&fixture.peer, &fixture.clock, roll(&fixture.peer).await).await;

    until("one file of ten links is left", async || {
        fixture.clock.advance(1000);
        let files = std::fs::read_dir(fixture.rig.store_path("consumequeue/raptormq.lite")).unwrap();
        files.flatten().filter(|file| file.file_name().to_string_lossy().starts_with("links.")).count() == 1
    })
    .await;

    fixture.rig.restart().await;
    fixture.peer = fixture.rig.peer();
    fixture.ok(subscribe("c", PartialAdd, "a")).await;
    consume_all(&fixture, "a0 a1 a2").await;
}

#[tokio::test]
async fn a_skip_of_unread_lite_topics_holds_in_the_bucket() {
    let bucket = Bucket::new();
    let fixture = fixture(&bucket, |_| ()).await;
    fixture.send("y0 z0 z1").await;
    let skip = crate::group::about(RequestCode::INVOKE_BROKER_TO_RESET_OFFSET, "P");
    fixture.ok(skip.field("group", "g").field("queueId", "-1").field("timestamp", "-1").field("isForce", "true")).await;
    fixture.send("z2").await;
    delete_to(&fixture.peer, &fixture.clock, roll(&fixture.peer).await).await;
    until("the skipped lite topic is deleted", async || !has_lite_topic(&fixture, "y").await).await;
    fixture.ok(subscribe("c", PartialAdd, "z")).await;
    consume_all(&fixture, "z2").await;
}

/// A replica that has deleted a lite topic before its master did also lacks the beginning.
#[tokio::test]
async fn an_offset_outlives_its_file_in_a_lite_topic_whose_beginning_is_unknown() {
    let bucket = Bucket::new();
    let mut fixture = fixture(&bucket, |_| ()).await;
    fixture.send("z0").await;
    let first_end = roll(&fixture.peer).await;
    fixture.send("y0 z1").await;
    fixture.ok(subscribe("other", PartialAdd, "z")).await;
    assert_eq!(fixture.consume("other").await, "z0 z1");
    delete_to(&fixture.peer, &fixture.clock, first_end).await;

    // The lite topics are rebuilt from the rest of the log.
    stop_with_backlog(&mut fixture.rig).await;
    let root = std::path::Path::new(&fixture.rig.settings.store.store_path_root_dir);
    for entry in std::fs::read_dir(root.join("consumequeue/raptormq.lite")).unwrap().map(Result::unwrap) {
        if entry.file_name().to_string_lossy().starts_with("heads") {
            std::fs::remove_file(entry.path()).unwrap();
        }
    }
    fixture.rig.start();
    give_up_backlog(&mut fixture).await;
    assert!(has_lite_topic(&fixture, "z").await);
    delete_to(&fixture.peer, &fixture.clock, roll(&fixture.peer).await).await;
    until("the consumed lite topic is deleted", async || !has_lite_topic(&fixture, "z").await).await;
    fixture.ok(subscribe("c", PartialAdd, "y z")).await;
    consume_all(&fixture, "y0").await;
}

#[tokio::test]
async fn without_a_bucket_the_unconsumed_messages_are_counted() {
    let fixture = fixture(&Bucket::new(), |settings| settings.tier.url.clear()).await;
    fixture.send("z0").await;
    fixture.ok(subscribe("other", PartialAdd, "z")).await;
    assert_eq!(fixture.consume("other").await, "z0");
    delete_to(&fixture.peer, &fixture.clock, roll(&fixture.peer).await).await;
    let lost = || values(&fixture.rig, "raptormq_expired_unconsumed_messages_total").iter().sum::<i64>();
    until("they are counted", async || lost() > 0).await;
    assert_eq!(lost(), 4);
}

/// A master whose backlog is in the bucket, except for `a3`, and a new slave that has copied it.
async fn pair_with_backlog(bucket: &Bucket, namesrv_addr: &str) -> (Fixture, Fixture) {
    let register = |settings: &mut BrokerSettings| {
        settings.broker.namesrv_addr = namesrv_addr.into();
        (settings.broker.broker_ip1, settings.broker.broker_ip2) = ("127.0.0.1".into(), "127.0.0.1".into());
    };
    let master = fixture(bucket, register).await;
    master.ok(create_group("behind", &[])).await;
    master.send("z0 z1").await;
    master.ok(subscribe("other", PartialAdd, "z")).await;
    let first = master.pop("other", 1).await;
    master.ack(&first).await;
    delete_to(&master.peer, &master.clock, roll(&master.peer).await).await;
    master.send("a3").await;

    let rig = Rig::with_clock(master.clock.clone(), |settings| {
        bucket.configure(settings);
        register(settings);
        (settings.store.broker_role, settings.broker.broker_id) = (raptormq_config::BrokerRole::Slave, 1);
    });
    let slave = Fixture { peer: rig.peer(), rig, clock: master.clock.clone() };
    let about = |code, name| crate::group::about(code, &format!("%LMQ%$P${name}"));
    repeat_until("the slave has the backlog and the offsets", async || {
        master.clock.advance(100);
        let consumed = slave.peer.call(about(RequestCode::QUERY_CONSUMER_OFFSET, "z")).await;
        let group = Request::new(RequestCode::GET_LITE_GROUP_INFO).field("group", "g").field("topK", "1");
        consumed.fields.get("offset") == Some("1")
            && !slave.rig.store_path("raptormq.incomplete").exists()
            && slave.peer.call(group).await.is_success()
            && has_lite_topic(&slave, "b").await
            && offset(&slave.peer.call(about(RequestCode::GET_MIN_OFFSET, "a")).await) == 0
            && offset(&slave.peer.call(about(RequestCode::GET_MAX_OFFSET, "a")).await) == 4
    })
    .await;
    (master, slave)
}

#[tokio::test]
async fn a_new_slave_copies_the_backlog_that_is_only_in_the_bucket() {
    let (bucket, names) = (Bucket::new(), crate::compaction::replicas::name_server().await);
    let (mut master, mut slave) = pair_with_backlog(&bucket, names.namesrv_addr()).await;
    master.rig.kill();
    slave.rig.restart().await;
    slave.peer = promote(&slave.rig).await;
    repeat_until("the new master accepts a message", async || {
        slave.clock.advance(100);
        slave.peer.call(message("b").request("b1")).await.is_success()
    })
    .await;
    for (name, expected) in [("a", "a0 a1 a2 a3"), ("b", "b0 b1"), ("z", "z1")] {
        slave.ok(subscribe("c", PartialAdd, name)).await;
        consume_all(&slave, expected).await;
    }
}

#[tokio::test]
async fn a_slave_that_is_promoted_before_its_copy_waits_for_the_backlog() {
    use raptormq_config::BrokerRole;

    let (bucket, names) = (Bucket::new(), crate::compaction::replicas::name_server().await);
    let register = |settings: &mut BrokerSettings| {
        settings.broker.namesrv_addr = names.namesrv_addr().into();
        (settings.broker.broker_ip1, settings.broker.broker_ip2) = ("127.0.0.1".into(), "127.0.0.1".into());
    };
    let mut old = fixture(&bucket, register).await;
    delete_to(&old.peer, &old.clock, roll(&old.peer).await).await;
    old.send("a3").await;
    let mut rig = Rig::with_clock(old.clock.clone(), |settings| {
        bucket.configure(settings);
        (settings.store.broker_role, settings.broker.broker_id) = (BrokerRole::Slave, 1);
        // Without a name server it copies only the commit log.
        settings.store.ha_master_address = format!("127.0.0.1:{}", old.rig.settings.store.ha_listen_port);
    });
    let log_end = async |peer: &Peer| peer.runtime().await["commitLogMaxOffset"].clone();
    until("the slave has the log", async || log_end(&rig.peer()).await == log_end(&old.peer).await).await;
    old.rig.stop().await;
    rig.stop().await;
    for table in ["config/topics.json", "config/subscriptionGroup.json"] {
        std::fs::copy(old.rig.store_path(table), rig.store_path(table)).unwrap();
    }
    (rig.settings.store.broker_role, rig.settings.broker.broker_id) = (BrokerRole::AsyncMaster, 0);
    register(&mut rig.settings);
    rig.start();
    let new = Fixture { peer: rig.peer(), rig, clock: old.clock.clone() };
    let send = async |body: &str| {
        repeat_until(body, async || {
            new.clock.advance(100);
            new.peer.call(message(&body[..1]).request(body)).await.is_success()
        })
        .await;
    };
    send("a4").await;
    new.ok(subscribe("c", PartialAdd, "a")).await;
    for request in [message("b").request("rejected"), pop("c", 32)] {
        assert!(new.peer.call(request).await.remark.unwrap().contains("has not copied the backlog"));
    }

    (old.rig.settings.store.broker_role, old.rig.settings.broker.broker_id) = (BrokerRole::Slave, 1);
    old.rig.start();
    send("b1").await;
    consume_all(&new, "a0 a1 a2 a3 a4").await;
    new.ok(subscribe("c", PartialAdd, "b")).await;
    consume_all(&new, "b0 b1").await;
}

#[tokio::test]
async fn a_master_that_rebuilds_its_queues_copies_the_backlog_from_its_slave() {
    let (bucket, names) = (Bucket::new(), crate::compaction::replicas::name_server().await);
    let (mut master, _slave) = pair_with_backlog(&bucket, names.namesrv_addr()).await;
    stop_with_backlog(&mut master.rig).await;
    std::fs::remove_dir_all(master.rig.store_path("consumequeue")).unwrap();
    master.rig.start();
    master.peer = master.rig.peer();
    repeat_until("the master accepts a message", async || {
        master.clock.advance(100);
        master.peer.call(message("b").request("b1")).await.is_success()
    })
    .await;
    for (name, expected) in [("a", "a0 a1 a2 a3"), ("b", "b0 b1"), ("z", "z1")] {
        master.ok(subscribe("c", PartialAdd, name)).await;
        consume_all(&master, expected).await;
    }
}

#[tokio::test]
async fn a_single_broker_that_rebuilds_its_queues_skips_the_backlog_only_when_told_to() {
    let bucket = Bucket::new();
    let mut fixture = fixture(&bucket, |_| ()).await;
    delete_to(&fixture.peer, &fixture.clock, roll(&fixture.peer).await).await;
    stop_with_backlog(&mut fixture.rig).await;
    std::fs::remove_dir_all(fixture.rig.store_path("consumequeue")).unwrap();
    fixture.rig.start();
    fixture.rig.restart().await;
    assert!(fixture.rig.peer().call(pop("c", 32)).await.remark.unwrap().contains("has not copied the backlog"));

    give_up_backlog(&mut fixture).await;
    repeat_until("the broker accepts a message", async || {
        fixture.clock.advance(100);
        fixture.peer.call(message("a").request("a3")).await.is_success()
    })
    .await;
    fixture.ok(subscribe("c", PartialAdd, "a")).await;
    consume_all(&fixture, "a3").await;
}
