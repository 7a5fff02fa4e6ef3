//! A broker whose store was restored from the bucket: alone, with a slave, and as the first member of a group.

use raptormq_broker::{Broker, restore_store};
use raptormq_config::BrokerRole;
use raptormq_protocol::body::TopicConfig;
use raptormq_store::disk::real::RealDisk;
use raptormq_testkit::peer::topic_request;
use raptormq_tier::offline::restore::Restored;

use super::agreement::{rejected_with, resume, uploaded};
use super::replicas::new_slave;
use super::*;
use crate::group::{Group, Mode};

/// The offsets that a restore leaves out.
const GAP: i64 = 1_200_000_001;

/// A bucket with three messages of T, whose broker is gone.
async fn abandoned() -> (Bucket, Arc<ManualClock>) {
    let (mut tiered, _) = Tiered::with_archived(3).await;
    tiered.rig.kill();
    (tiered.bucket, tiered.clock)
}

fn restore(settings: &BrokerSettings) -> Restored {
    std::thread::scope(|scope| scope.spawn(|| restore_store(settings, Arc::new(RealDisk))).join()).unwrap().unwrap()
}

/// A broker that is started on a restored store.
fn restored(bucket: &Bucket, clock: &Arc<ManualClock>, change: impl FnOnce(&mut BrokerSettings)) -> (Rig, Restored) {
    let mut result = Restored::default();
    let rig = Rig::with_clock(clock.clone(), |settings| {
        bucket.configure(settings);
        change(settings);
        result = restore(settings);
    });
    (rig, result)
}

fn queue_offset(sent: &Response) -> i64 {
    sent.fields.get("queueOffset").unwrap().parse().unwrap()
}

async fn create_compacted(peer: &Peer) {
    ok(peer, crate::compaction::create("+cleanup.policy=COMPACTION")).await;
}

/// Sends a message with the body `KEY=VALUE`.
async fn put(peer: &Peer, body: &str) {
    ok(peer, Message::new("T").property("KEYS", body.split('=').next().unwrap()).request(body)).await;
}

/// The directories of the bucket whose objects have this text.
fn directories_with(bucket: &Bucket, text: &str) -> Vec<String> {
    let found = bucket.objects().into_iter().filter(|(_, content)| String::from_utf8_lossy(content).contains(text));
    found.map(|(path, _)| path.parent().unwrap().file_name().unwrap().to_string_lossy().into_owned()).collect()
}

/// Sends a message, and waits until only the copy of its queue has it.
async fn put_and_expire(tiered: &Tiered, body: &str) {
    put(&tiered.peer, body).await;
    tiered.evict().await;
    repeat_until("only the copy has the value", async || {
        tiered.clock.advance(10);
        directories_with(&tiered.bucket, body) == ["compacted"]
    })
    .await;
}

/// A broker that compacts at once, and whose bucket keeps messages for these hours.
fn compacting(hours: u64) -> Tiered {
    // Messages expire only by a time that the bucket's clock has reached.
    Tiered::with_clock(Arc::new(ManualClock::new(still_clock().now_ms() - HOUR_MS)), |settings| {
        (settings.tier.file_reserved_time, settings.tier.reclaim_delay_ms) = (hours, 0);
        (settings.store.compaction_schedule_internal, settings.store.compaction_min_dirty_percent) = (100, 0);
        settings.store.max_offset_map_size = 1 << 20;
    })
}

#[tokio::test]
async fn a_restored_master_continues_the_bucket_and_takes_a_new_slave() {
    let (bucket, clock) = abandoned().await;
    let mut master = Rig::with_clock(clock.clone(), |settings| {
        bucket.configure(settings);
        restore(settings);
    });
    assert_eq!(read_all(&master.peer()).await, numbers(0..3));
    let slave = new_slave(&master, &bucket, &clock).await;
    assert_eq!(queue_offset(&ok(&master.peer(), numbered(3)).await), GAP + 3);
    let end = roll(&master.peer()).await;
    for peer in [master.peer(), slave.peer()] {
        delete_to(&peer, &clock, end).await;
        assert_eq!(read_all(&peer).await, numbers(0..4));
    }

    master.stop().await;
    std::fs::write(master.directory.path().join("store/raptormq.restoring"), "").unwrap();
    let error = Broker::new(master.settings.clone(), Arc::new(RealDisk), clock).err().unwrap().to_string();
    assert!(error.contains("run `raptormq store restore` again"), "{error}");
}

#[tokio::test]
async fn the_gap_does_not_count_as_messages_that_were_deleted_unconsumed() {
    // Messages expire only by a time that the bucket's clock has reached.
    let clock = Arc::new(ManualClock::new(still_clock().now_ms() - 1000 * HOUR_MS));
    let mut tiered = Tiered::with_clock(clock.clone(), |_| ());
    tiered.send(0..3).await;
    tiered.evict().await;
    tiered.rig.kill();

    let (rig, _) = restored(&tiered.bucket, &clock, |settings| {
        settings.store.backlog_reserved_time = 72;
        settings.store.clean_resource_interval = 100;
    });
    let peer = rig.peer();
    assert_eq!(read_all(&peer).await, numbers(0..3));
    peer.heartbeat("client", &[("g", &[("T", "*")])]).await;
    ok(&peer, crate::group::commit(1)).await;
    // The gap ends only when a later segment has expired.
    ok(&peer, filler()).await;

    clock.advance(100 * HOUR_MS);
    repeat_until("the queue begins after its gap", async || {
        clock.advance(1000);
        min_offset(&peer).await == GAP + 3
    })
    .await;
    let report = async || super::backlog::report(&peer).await;
    // The second survey has begun after that.
    for _ in 0..2 {
        clock.advance(1);
        until("a new survey", async || report().await.measured_ms == Some(clock.now_ms())).await;
    }
    assert_eq!(report().await.expired.pop().unwrap().count, 2);
}

#[tokio::test]
async fn a_restored_store_seeds_a_group() {
    for mode in [Mode::Dledger, Mode::Controller] {
        let (bucket, clock) = abandoned().await;
        // The controller elects the first broker that registers, so there each member is restored before any starts.
        let directories = [(); 3].map(|()| TempDir::new().unwrap());
        let mut members = directories.each_ref().map(settings);
        for member in members.iter_mut().take(if mode == Mode::Controller { 3 } else { 1 }) {
            bucket.configure(member);
            restore(member);
        }
        let stores = std::cell::RefCell::new(members.into_iter().map(|member| member.store.store_path_root_dir));
        let mut group = Group::in_mode(mode, 3, |settings| {
            bucket.configure(settings);
            settings.store.store_path_root_dir = stores.borrow_mut().next().unwrap();
        });
        group.clock.advance(clock.now_ms() - group.clock.now_ms());
        assert_eq!(queue_offset(&group.ok(numbered(3)).await), GAP + 3);
        repeat_until("the new message is uploaded", async || {
            group.clock.advance(2);
            bucket.contains("ID3")
        })
        .await;
        let master = group.settled().await;
        group.rigs[master].kill();
        assert_eq!(read_all(&group.master().await).await, numbers(0..4));
    }
}

#[tokio::test]
async fn neither_a_kill_nor_a_restore_gives_a_recreated_topic_old_messages_or_offsets() {
    let (mut tiered, _) = Tiered::with_archived(3).await;
    tiered.send(3..5).await;
    tiered.peer.heartbeat("c", &[("g", &[("T", "*")])]).await;
    for request in [crate::group::commit(2), about(RequestCode::DELETE_TOPIC_IN_BROKER, "T"), create("T")] {
        ok(&tiered.peer, request).await;
    }
    tiered.rig.kill();
    tiered.rig.start();
    tiered.peer = tiered.rig.peer();
    assert_eq!(read_all(&tiered.peer).await, numbers(0..0));
    tiered.send(5..8).await;
    tiered.evict().await;
    tiered.rig.kill();
    let restored = Rig::with_clock(tiered.clock.clone(), |settings| {
        tiered.bucket.configure(settings);
        restore(settings);
    });
    let offsets: serde_json::Value =
        raptormq_protocol::json::from_slice(restored.persisted("consumerOffset.json").as_bytes()).unwrap();
    assert_ne!(offsets["offsetTable"]["T@g"]["0"], 2);
    assert_eq!(read_all(&restored.peer()).await, numbers(5..8));
}

#[tokio::test]
async fn no_offset_is_used_again_after_a_restore_or_a_second_one() {
    let (mut lost, _) = Tiered::with_archived(3).await;
    // Only the topic's settings name its second queue, and a stop waits for their upload.
    lost.restart().await;
    lost.rig.kill();
    let Tiered { bucket, clock, .. } = lost;

    let (mut first, _) = restored(&bucket, &clock, |_| ());
    let peer = first.peer();
    until("the gaps are recorded", async || {
        peer.runtime().await["tieredStoreUploadedOffset"].parse::<i64>().unwrap() > log_start(&peer).await
    })
    .await;
    ok(&peer, Request::new(RequestCode::UPDATE_BROKER_CONFIG).body("tieredStoreUploadInterval=3600000")).await;
    first.settle().await;
    let mut ends = Vec::new();
    // The second queue has never had a message.
    for queue_id in [0, 1] {
        ends.push(queue_offset(&ok(&peer, Message::new("T").queue(queue_id).request("lost")).await) + 1);
    }
    assert_eq!(ends, [GAP + 4, GAP + 1]);
    first.kill();

    let (second, result) = restored(&bucket, &clock, |_| ());
    assert!(result.message_count < 100 && result.losses.is_empty(), "{result:?}");
    let peer = second.peer();
    assert_eq!(queue_offset(&ok(&peer, Message::new("T").queue(1).request("new")).await), 2 * GAP);
    ok(&peer, numbered(3)).await;
    for running_at in [3, 50, ends[0]] {
        assert_eq!(pull_with_retries(&peer, Pull::new("T", running_at).header()).await.0, numbers(3..4));
    }
    assert_eq!(read_all(&peer).await, numbers(0..4));
    let header = PopMessageRequestHeader { queue_id: 0, ..long_pop(32) };
    let mut count = 0;
    repeat_until("a pop passes the gaps", async || {
        count += pop(&peer, header.clone()).await.len();
        count == 4
    })
    .await;
}

/// Sends a message and fails it, and waits until the group's pull retry topic ends at `end`.
async fn retry(peer: &Peer, clock: &ManualClock, number: i64, end: i64) {
    let sent = ok(peer, numbered(number)).await;
    ok(peer, send_back(log_offset(&sent))).await;
    repeat_until("the retry is due", async || {
        clock.advance(100);
        offset(&peer.call(about(RequestCode::GET_MAX_OFFSET, "%RETRY%g")).await) == end
    })
    .await;
}

/// A lost broker and its restored successor, which has an unread pull retry on each side of the gap.
async fn retries_around_gap() -> (Tiered, Rig) {
    let mut lost = Tiered::new(|_| ());
    retry(&lost.peer, &lost.clock, 0, 1).await;
    lost.evict().await;
    lost.rig.kill();
    let (rig, _) = restored(&lost.bucket, &lost.clock, |_| ());
    retry(&rig.peer(), &lost.clock, 1, GAP + 2).await;
    (lost, rig)
}

#[tokio::test]
async fn pull_retries_after_the_gap_reach_a_group_that_pops() {
    let (_lost, rig) = retries_around_gap().await;
    assert_eq!(names(&pop_all(&rig.peer(), 4).await), "0 0 1 1");
}

#[tokio::test]
async fn a_reset_skips_the_pull_retries_after_the_gap() {
    let (lost, rig) = retries_around_gap().await;
    let peer = rig.peer();
    ok(&peer, crate::group::commit(0)).await;
    lost.clock.advance(1000);
    ok(&peer, reset(lost.clock.now_ms())).await;
    let stored = ok(&peer, about(RequestCode::QUERY_CONSUMER_OFFSET, "%RETRY%g")).await;
    assert_eq!(offset(&stored), GAP + 2);
}

#[tokio::test]
async fn a_new_slave_of_a_restored_master_continues_after_the_gap() {
    let (bucket, clock) = abandoned().await;
    let (mut master, _) = restored(&bucket, &clock, |_| ());
    let slave = new_slave(&master, &bucket, &clock).await;
    let peer = slave.peer();
    until("it knows the end", async || offset(&peer.call(about(RequestCode::GET_MAX_OFFSET, "T")).await) > GAP).await;
    master.kill();
    let peer = promote(&slave).await;
    assert_eq!(queue_offset(&ok(&peer, numbered(3)).await), GAP + 3);
    assert_eq!(read_all(&peer).await, numbers(0..4));
}

#[tokio::test]
async fn compacted_keys_outlive_their_segments_and_replaced_values_leave_the_bucket() {
    let mut tiered = compacting(0);
    create_compacted(&tiered.peer).await;
    for body in ["old=one", "new=first", "new=second"] {
        put_and_expire(&tiered, body).await;
    }
    repeat_until("the replaced value is gone", async || {
        tiered.clock.advance(10);
        !tiered.bucket.contains("new=first")
    })
    .await;
    tiered.rig.kill();
    let (rig, result) = restored(&tiered.bucket, &tiered.clock, |settings| settings.tier.reclaim_delay_ms = 0);
    assert_eq!((result.compacted_queue_count, result.losses), (2, vec![]));
    let peer = rig.peer();
    put(&peer, "late=third").await;
    assert_eq!(read_all(&peer).await, ["old=one", "new=second", "late=third"]);
    assert_eq!(peer.runtime().await["compactionIncompleteQueues"], "0");

    ok(&peer, about(RequestCode::DELETE_TOPIC_IN_BROKER, "T")).await;
    until("the copy is deleted", async || !tiered.bucket.contains("old=one")).await;
}

#[tokio::test]
async fn a_stale_master_keeps_the_compacted_keys_that_only_the_bucket_has() {
    let (mut tiered, backup) = (compacting(0), Backup::new());
    create_compacted(&tiered.peer).await;
    put_and_expire(&tiered, "old=one").await;
    tiered.rig.stop().await;
    backup.save(&tiered.rig);
    tiered.rig.start();
    tiered.peer = tiered.rig.peer();
    put_and_expire(&tiered, "missed=two").await;
    tiered.rig.stop().await;
    backup.put_back(&tiered.rig);
    tiered.rig.start();
    tiered.peer = tiered.rig.peer();
    repeat_until("a send is accepted", async || tiered.peer.call(filler()).await.is_success()).await;
    put_and_expire(&tiered, "late=three").await;
    tiered.rig.kill();
    let (rig, _) = restored(&tiered.bucket, &tiered.clock, |_| ());
    assert_eq!(read_all(&rig.peer()).await, ["old=one", "missed=two", "late=three"]);
}

#[tokio::test]
async fn a_restore_adds_the_segments_to_a_copy_and_names_a_topic_that_lacks_keys() {
    let mut tiered = compacting(72);
    create_compacted(&tiered.peer).await;
    put(&tiered.peer, "a=copied").await;
    until("the copy is listed", async || directories_with(&tiered.bucket, "wholeEnd") == ["compacted"]).await;
    put(&tiered.peer, "b=uploaded").await;
    tiered.rig.stop().await;
    assert_eq!(directories_with(&tiered.bucket, "b=uploaded"), ["segments"]);
    // By then, both have expired.
    tiered.clock.advance(100 * HOUR_MS);
    let read_only = |settings: &mut BrokerSettings| settings.tier.read_only = true;
    let (rig, result) = restored(&tiered.bucket, &tiered.clock, read_only);
    assert_eq!(read_all(&rig.peer()).await, ["a=copied", "b=uploaded"]);
    assert!(result.losses.is_empty(), "{result:?}");

    let objects = tiered.bucket.objects();
    std::fs::write(&objects.iter().find(|(path, _)| path.extension() == Some("records".as_ref())).unwrap().0, "x")
        .unwrap();
    let (rig, result) = restored(&tiered.bucket, &tiered.clock, read_only);
    assert!(result.losses.concat().ends_with("compacted topics, or their last values: T"), "{result:?}");
    assert_eq!(read_all(&rig.peer()).await, ["b=uploaded"]);
}

#[tokio::test]
async fn a_restore_misses_no_purged_key_and_leaves_its_gap_after_the_purged_offsets() {
    let mut tiered = compacting(72);
    create_compacted(&tiered.peer).await;
    put(&tiered.peer, "a=purged").await;
    ok(&tiered.peer, Message::new("T").queue(1).property("KEYS", "b").request("b=purged")).await;
    ok(&tiered.peer, about(RequestCode::PURGE_TOPIC, "T").field("purgeId", "1").field("groupCount", "1")).await;
    put(&tiered.peer, "c=kept").await;
    tiered.rig.stop().await;

    let (rig, result) = restored(&tiered.bucket, &tiered.clock, |_| ());
    assert!(result.losses.is_empty(), "{result:?}");
    let peer = rig.peer();
    assert_eq!(read_all(&peer).await, ["c=kept"]);
    assert_eq!(peer.runtime().await["compactionIncompleteQueues"], "0");

    let sent = ok(&peer, Message::new("T").queue(1).property("KEYS", "b").request("b=new")).await;
    assert_eq!(queue_offset(&sent), GAP + 1);
}

#[tokio::test]
async fn a_rehearsal_disturbs_neither_the_master_nor_its_cluster() {
    let (tiered, _) = Tiered::with_archived(3).await;
    let name_server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (mut copy, _) = restored(&tiered.bucket, &tiered.clock, |settings| {
        settings.broker.namesrv_addr = name_server.local_addr().unwrap().to_string();
        settings.broker.broker_ip1 = "127.0.0.9".to_owned();
        settings.tier.read_only = true;
    });
    // The copied address would lead consumers to the master.
    assert!(copy.broker().broker_addr().starts_with("127.0.0.1:"), "{}", copy.broker().broker_addr());
    let peer = copy.peer();
    assert_eq!((read_all(&peer).await, copy.broker().registrations()), (numbers(0..3), vec![]));
    let remark = "this broker accepts no messages, because it has tieredStoreReadOnly=true";
    assert_rejected(&peer.call(numbered(9)).await, ResponseCode::NO_PERMISSION, remark);

    // The master's log passes that of the copy.
    roll(&tiered.peer).await;
    roll(&tiered.peer).await;
    tiered.send(3..5).await;
    tiered.evict().await;
    assert_eq!(read_all(&tiered.peer).await, numbers(0..5));
    let bytes = async |peer: &Peer| peer.runtime().await["tieredStoreBytes"].clone();
    until("the copy has read the catalog", async || bytes(&peer).await == bytes(&tiered.peer).await).await;
    assert_eq!(read_all(&peer).await, numbers(0..3));
    copy.stop().await;
    assert!(tiered.bucket.objects().iter().all(|(path, _)| !path.to_string_lossy().contains("0000000002-")));

    copy.settings.broker.enable_controller_mode = true;
    let error = Broker::new(copy.settings.clone(), Arc::new(RealDisk), tiered.clock).err().unwrap().to_string();
    assert!(error.contains("enableControllerMode=false"), "{error}");
}

#[tokio::test]
async fn a_restore_does_not_open_the_files_of_a_read_only_directory() {
    let (tiered, _) = Tiered::with_archived(3).await;
    let of_master = format!("{}/commitlog", tiered.rig.settings.store.store_path_root_dir);
    let (copy, _) = restored(&tiered.bucket, &tiered.clock, |settings| {
        settings.tier.read_only = true;
        let mut copied = settings.clone();
        copied.store.read_only_commit_log_store_paths = of_master;
        let result = std::thread::scope(|scope| scope.spawn(|| restore_store(&copied, Arc::new(RealDisk))).join());
        let error = result.unwrap().unwrap_err().to_string();
        assert!(error.contains("remove readOnlyCommitLogStorePaths"), "{error}");
    });
    assert_eq!(read_all(&copy.peer()).await, numbers(0..3));
}

#[tokio::test]
async fn a_store_that_was_restored_before_the_last_upload_rejects_sends() {
    let (mut tiered, _) = Tiered::with_archived(3).await;
    let (mut copy, _) = restored(&tiered.bucket, &tiered.clock, |settings| settings.tier.read_only = true);
    tiered.send(3..4).await;
    tiered.rig.settle().await;
    assert!(tiered.bucket.contains("ID3"));
    tiered.rig.stop().await;
    copy.settings.tier.read_only = false;
    copy.restart().await;
    let peer = copy.peer();
    rejected_with(&peer, "since this store was restored").await;
    resume(&peer, "set aside").await;
    ok(&peer, numbered(4)).await;
    uploaded(&peer).await;
    assert_eq!(read_all(&peer).await, ["0", "1", "2", "4"]);
}

#[tokio::test]
async fn a_copy_that_is_started_by_mistake_leaves_the_bucket_to_its_running_master() {
    // The copy cannot reach it at that address.
    let mut tiered = Tiered::new(|settings| {
        (settings.broker.broker_ip1, settings.server.bind_address) = ("127.0.0.9".into(), "127.0.0.1".into());
    });
    tiered.send(0..3).await;
    uploaded(&tiered.peer).await;
    // With the default interval, the master has 15 s to respond.
    let (copy, _) = restored(&tiered.bucket, &tiered.clock, |settings| settings.tier.upload_interval_ms = 300_000);
    rejected_with(&copy.peer(), "tieredStoreReadOnly=true for a rehearsal").await;
    tiered.restart().await;
    tiered.rig.settle().await;
    assert_eq!(tiered.peer.runtime().await["tieredStoreUploader"], "true");

    resume(&copy.peer(), "has not uploaded").await;
    assert_eq!(queue_offset(&ok(&copy.peer(), numbered(3)).await), GAP + 3);
}

#[tokio::test]
async fn a_copy_that_cannot_ask_through_the_bucket_asks_its_master_or_waits() {
    let mut tiered = Tiered::new(|settings| settings.broker.broker_ip1 = "127.0.0.1".into());
    tiered.send(0..3).await;
    tiered.rig.settle().await;
    std::fs::create_dir_all(tiered.bucket.path().join("claim/obstacle")).unwrap();
    let (mut copy, _) = restored(&tiered.bucket, &tiered.clock, |_| ());
    rejected_with(&copy.peer(), "tieredStoreReadOnly=true for a rehearsal").await;

    tiered.rig.stop().await;
    copy.restart().await;
    rejected_with(&copy.peer(), "see the health check tier").await;
    resume(&copy.peer(), "has not uploaded").await;
    ok(&copy.peer(), numbered(3)).await;
}

/// Runs a restored copy until it has uploaded a message.
async fn upload_from_copy(bucket: &Bucket, clock: &Arc<ManualClock>) {
    let (mut copy, _) = restored(bucket, clock, |_| ());
    let peer = copy.peer();
    until("a send is accepted", async || peer.call(Message::new("T").request("rehearsal")).await.is_success()).await;
    uploaded(&peer).await;
    copy.stop().await;
}

#[tokio::test]
async fn an_operator_lets_the_master_set_aside_what_a_copy_has_uploaded() {
    let (mut tiered, _) = Tiered::with_archived(3).await;
    tiered.rig.stop().await;
    upload_from_copy(&tiered.bucket, &tiered.clock).await;
    tiered.rig.start();
    tiered.peer = tiered.rig.peer();
    rejected_with(&tiered.peer, "raptormq replicas resume").await;
    resume(&tiered.peer, "the last 1 of").await;
    assert_eq!(queue_offset(&ok(&tiered.peer, numbered(3)).await), 3);
    tiered.evict().await;
    tiered.restart().await;
    assert_eq!(read_all(&tiered.peer).await, numbers(0..4));

    tiered.rig.stop().await;
    let (rig, _) = restored(&tiered.bucket, &tiered.clock, |_| ());
    assert_eq!(read_all(&rig.peer()).await, numbers(0..4));
    assert_eq!(directories_with(&tiered.bucket, "rehearsal"), ["segments"]);
}

#[tokio::test]
async fn an_operator_lets_an_elected_master_set_aside_what_a_copy_has_uploaded() {
    for mode in [Mode::Dledger, Mode::Controller] {
        let bucket = Bucket::new();
        let mut group = Group::in_mode(mode, 1, |settings| bucket.configure(settings));
        group.ok(numbered(0)).await;
        uploaded(&group.master().await).await;
        group.rigs[0].stop().await;
        upload_from_copy(&bucket, &group.clock).await;
        group.rigs[0].start();
        let peer = group.rigs[0].peer();
        resume(&peer, "set aside").await;
        assert_eq!(queue_offset(&group.ok(numbered(1)).await), 1);
        uploaded(&peer).await;
    }
}

#[tokio::test]
async fn the_gaps_of_a_copy_that_was_started_by_mistake_are_taken_back() {
    let mut tiered = Tiered::new(|_| ());
    tiered.send(0..3).await;
    tiered.rig.stop().await;
    let (mut copy, _) = restored(&tiered.bucket, &tiered.clock, |_| ());
    let peer = copy.peer();
    until("the gaps are recorded", async || {
        peer.runtime().await["tieredStoreUploadedOffset"].parse::<i64>().unwrap() > log_start(&peer).await
    })
    .await;
    copy.stop().await;

    (tiered.rig.settings.store.broker_role, tiered.rig.settings.broker.broker_id) = (BrokerRole::Slave, 1);
    tiered.rig.start();
    tiered.peer = promote(&tiered.rig).await;
    tiered.evict().await;
    (tiered.rig.settings.store.broker_role, tiered.rig.settings.broker.broker_id) = (BrokerRole::AsyncMaster, 0);
    tiered.restart().await;
    assert_eq!(queue_offset(&ok(&tiered.peer, numbered(3)).await), 3);
}

#[tokio::test]
async fn lmqs_continue_after_every_earlier_offset_at_a_restored_master_and_its_slave() {
    const LMQ: &str = "%LMQ%lamp";
    let with_lmqs = |settings: &mut BrokerSettings| {
        (settings.store.enable_lmq, settings.store.enable_multi_dispatch) = (true, true);
    };
    let publish = |body| Message::new("T").property("INNER_MULTI_DISPATCH", LMQ).request(body);
    let bound = async |peer: &Peer, code| offset(&peer.call(about(code, LMQ)).await);
    let Tiered { mut rig, bucket, clock, .. } = Tiered::new(with_lmqs);
    ok(&rig.peer(), publish("old")).await;
    for _ in 0..2 {
        let end = bound(&rig.peer(), RequestCode::GET_MAX_OFFSET).await;
        rig.settle().await;
        assert_eq!(rig.peer().runtime().await["tieredStoreLagBytes"], "0");
        rig.kill();
        rig = restored(&bucket, &clock, with_lmqs).0;
        ok(&rig.peer(), publish("new")).await;
        assert!(bound(&rig.peer(), RequestCode::GET_MIN_OFFSET).await >= end);
    }
    let start = bound(&rig.peer(), RequestCode::GET_MIN_OFFSET).await;
    let slave = Rig::with_clock(clock, |settings| {
        bucket.configure(settings);
        with_lmqs(settings);
        (settings.store.broker_role, settings.broker.broker_id) = (BrokerRole::Slave, 1);
        settings.store.ha_master_address = format!("127.0.0.1:{}", rig.settings.store.ha_listen_port);
    });
    let peer = slave.peer();
    until("the slave has the LMQ", async || bound(&peer, RequestCode::GET_MAX_OFFSET).await == start + 1).await;
}

#[tokio::test]
async fn the_compacted_copy_of_a_store_that_was_started_by_mistake_hides_no_later_value() {
    let mut tiered = compacting(0);
    create_compacted(&tiered.peer).await;
    put_and_expire(&tiered, "key=old").await;
    tiered.rig.stop().await;
    let (mut copy, _) = restored(&tiered.bucket, &tiered.clock, |_| ());
    until("it has copied the queue", async || tiered.bucket.contains(&format!("\"end\":{}", GAP + 1))).await;
    copy.stop().await;

    (tiered.rig.settings.store.broker_role, tiered.rig.settings.broker.broker_id) = (BrokerRole::Slave, 1);
    tiered.rig.start();
    tiered.peer = promote(&tiered.rig).await;
    put(&tiered.peer, "key=new").await;
    until("a copy has the value", async || directories_with(&tiered.bucket, "key=new").contains(&"compacted".into()))
        .await;
    tiered.rig.stop().await;
    let (rig, _) = restored(&tiered.bucket, &tiered.clock, |_| ());
    assert_eq!(read_all(&rig.peer()).await.last().unwrap(), "key=new");
}

/// Waits until the bucket's catalog has the current offsets. One object is committed before the next is written.
async fn commit_offsets(tiered: &Tiered) {
    for _ in 0..2 {
        tiered.clock.advance(1);
        let topic = format!("Marker{}", tiered.clock.now_ms());
        ok(&tiered.peer, create(&topic)).await;
        until("the metadata is written", async || tiered.bucket.contains(&topic)).await;
    }
}

#[tokio::test]
async fn a_restore_repeats_the_pops_that_were_not_acknowledged() {
    let mut tiered = Tiered::new(|_| ());
    tiered.send(0..3).await;
    let popped = pop_all(&tiered.peer, 3).await;
    ok(&tiered.peer, Request::new(RequestCode::ACK_MESSAGE).header(&popped[0].header(None))).await;
    uploaded(&tiered.peer).await;
    tiered.rig.stop().await;
    assert!(tiered.rig.persisted("consumerOffset.json").contains("T@g"));
    let (rig, _) = restored(&tiered.bucket, &tiered.clock, |_| ());
    assert_eq!(names(&pop_all(&rig.peer(), 2).await), "1 2");
}

#[tokio::test]
async fn a_restore_repeats_the_unacknowledged_pops_of_an_earlier_run() {
    let mut tiered = Tiered::new(|_| ());
    tiered.send(0..3).await;
    let popped = pop_all(&tiered.peer, 3).await;
    ok(&tiered.peer, Request::new(RequestCode::ACK_MESSAGE).header(&popped[0].header(None))).await;
    tiered.restart().await;
    commit_offsets(&tiered).await;
    tiered.rig.stop().await;
    let (rig, _) = restored(&tiered.bucket, &tiered.clock, |_| ());
    assert_eq!(names(&pop_all(&rig.peer(), 2).await), "1 2");
}

/// The number of checkpoints and acks that were given to the timer.
async fn timer_record_count(peer: &Peer) -> i64 {
    offset(&peer.call(about(RequestCode::GET_MAX_OFFSET, "rmq_sys_wheel_timer")).await)
}

#[tokio::test]
async fn a_restore_repeats_a_pop_whose_revival_is_overdue() {
    let mut tiered = Tiered::new(|settings| settings.store.timer_stop_dequeue = true);
    tiered.send(0..1).await;
    pop_all(&tiered.peer, 1).await;
    tiered.clock.advance(1000);
    until("the checkpoint is written", async || timer_record_count(&tiered.peer).await == 1).await;
    uploaded(&tiered.peer).await;
    tiered.clock.advance(HOUR_MS);
    commit_offsets(&tiered).await;
    tiered.rig.stop().await;
    let (rig, _) = restored(&tiered.bucket, &tiered.clock, |_| ());
    assert_eq!(names(&pop_all(&rig.peer(), 1).await), "0");
}

#[tokio::test]
async fn a_restore_repeats_a_pop_whose_revival_an_outage_postponed() {
    let (mut tiered, _) = Tiered::with_archived(2).await;
    let popped = pop_all(&tiered.peer, 2).await;
    ok(&tiered.peer, Request::new(RequestCode::ACK_MESSAGE).header(&popped[0].header(None))).await;
    tiered.restart().await;
    commit_offsets(&tiered).await;
    tiered.bucket.disconnect();
    let count = timer_record_count(&tiered.peer).await;
    tiered.clock.advance(2 * wanted(1).invisible_time);
    until("the revival is postponed", async || timer_record_count(&tiered.peer).await > count).await;
    tiered.bucket.connect();
    commit_offsets(&tiered).await;
    tiered.rig.stop().await;
    let (rig, _) = restored(&tiered.bucket, &tiered.clock, |_| ());
    assert_eq!(names(&pop_all(&rig.peer(), 1).await), "1");
}

#[tokio::test]
async fn a_restore_repeats_a_revived_message_whose_retry_was_not_uploaded() {
    let (mut tiered, backup) = (Tiered::new(|_| ()), Backup::new());
    let (segments, copy) = (tiered.bucket.path().join("segments"), backup.0.path().join("segments"));
    tiered.send(0..1).await;
    pop_all(&tiered.peer, 1).await;
    uploaded(&tiered.peer).await;
    // No more segments can be written.
    std::fs::rename(&segments, &copy).unwrap();
    std::fs::write(&segments, "").unwrap();
    repeat_until("the message is revived", async || {
        tiered.clock.advance(1000);
        offset(&tiered.peer.call(about(RequestCode::GET_MAX_OFFSET, RETRY)).await) == 1
    })
    .await;
    ok(&tiered.peer, create("AfterRevival")).await;
    tiered.rig.stop().await;
    std::fs::remove_file(&segments).unwrap();
    std::fs::rename(&copy, &segments).unwrap();

    let (rig, _) = restored(&tiered.bucket, &tiered.clock, |_| ());
    assert_eq!(names(&pop_all(&rig.peer(), 1).await), "0");
}

#[tokio::test]
async fn a_restore_adds_the_queues_that_got_messages_after_the_topics_were_uploaded() {
    let (mut tiered, backup) = (Tiered::new(|_| ()), Backup::new());
    let (objects, copy) = (tiered.bucket.path().join("metadata"), backup.0.path().join("metadata"));
    let with_queues = |topic: &str, count| {
        let (read_queue_nums, write_queue_nums) = (count, count);
        let topic_name = topic.into();
        topic_request(&TopicConfig { topic_name, read_queue_nums, write_queue_nums, perm: 6, ..TopicConfig::default() })
    };
    let shrink = [with_queues("Shrunk", 8), Message::new("Shrunk").queue(5).request("old"), with_queues("Shrunk", 2)];
    for request in shrink.into_iter().chain([with_queues("T", 2), create("LastTopic")]) {
        ok(&tiered.peer, request).await;
        tiered.clock.advance(1000);
    }
    until("the topics are uploaded", async || tiered.bucket.contains("LastTopic")).await;
    uploaded(&tiered.peer).await;
    tiered.rig.stop().await;
    // No more metadata can be written.
    std::fs::rename(&objects, &copy).unwrap();
    std::fs::write(&objects, "").unwrap();
    tiered.rig.start();
    let peer = tiered.rig.peer();
    until("a send is accepted", async || peer.call(filler()).await.is_success()).await;
    ok(&peer, with_queues("T", 8)).await;
    ok(&peer, Message::new("T").queue(5).request("new")).await;
    uploaded(&peer).await;
    tiered.rig.stop().await;
    std::fs::remove_file(&objects).unwrap();
    std::fs::rename(&copy, &objects).unwrap();

    let (rig, result) = restored(&tiered.bucket, &tiered.clock, |_| ());
    assert!(matches!(&result.losses[..], [loss] if loss.ends_with("need: T (6)")), "{result:?}");
    let header = PullMessageRequestHeader { queue_id: 5, ..Pull::new("T", 0).header() };
    assert_eq!(pull_with_retries(&rig.peer(), header).await.0, ["new"]);
}

#[tokio::test]
async fn the_segments_that_an_older_catalog_lacks_stay_unless_they_are_uploaded_again() {
    let mut tiered = Tiered::new(|_| ());
    let catalog = tiered.bucket.path().join("catalog");
    tiered.send(0..1).await;
    uploaded(&tiered.peer).await;
    // Entries never change, so an older catalog consists of the first ones.
    let count = std::fs::read_dir(catalog.join("entries")).unwrap().count();
    ok(&tiered.peer, Message::new("Late").request("only in the bucket")).await;
    tiered.evict().await;
    uploaded(&tiered.peer).await;
    ok(&tiered.peer, Message::new("T").request("also on the disk")).await;
    uploaded(&tiered.peer).await;
    tiered.rig.stop().await;
    for entry in std::fs::read_dir(catalog.join("entries")).unwrap().flatten() {
        if entry.file_name().to_string_lossy().parse().is_ok_and(|number: usize| number > count) {
            std::fs::remove_file(entry.path()).unwrap();
        }
    }
    for file in std::fs::read_dir(tiered.rig.store_path("raptormq.tier")).unwrap().flatten() {
        if file.file_name().to_string_lossy().starts_with("catalog.") {
            std::fs::remove_file(file.path()).unwrap();
        }
    }
    let copies = |text| directories_with(&tiered.bucket, text).len();
    let of_first_run = |text: &str| {
        let mut objects = tiered.bucket.objects().into_iter();
        objects.any(|(path, content)| {
            path.to_string_lossy().contains("segments/0000000001-") && String::from_utf8_lossy(&content).contains(text)
        })
    };
    tiered.rig.start();
    until("the local message is uploaded again", async || copies("also on the disk") > 1).await;
    repeat_until("its first segment is deleted", async || {
        tiered.clock.advance(30_000);
        !of_first_run("also on the disk")
    })
    .await;
    // The sweep examines a segment in each step, and each upload takes at least one.
    for _ in 0..directories_with(&tiered.bucket, "RMQTSEG").len() {
        ok(&tiered.rig.peer(), numbered(1)).await;
        uploaded(&tiered.rig.peer()).await;
    }
    assert!(of_first_run("only in the bucket") && copies("also on the disk") > 0);
}

#[tokio::test]
async fn a_search_by_time_finds_the_last_message_before_the_gap() {
    let (bucket, clock) = abandoned().await;
    let (rig, _) = restored(&bucket, &clock, |_| ());
    let header =
        SearchOffsetRequestHeader { topic: "T", queue_id: 0, timestamp: clock.now_ms(), boundary_type: Some("UPPER") };
    clock.advance(1000);
    ok(&rig.peer(), numbered(3)).await;
    // A read of the gap fails while the master is recording it.
    rig.settle().await;
    assert_eq!(rig.peer().runtime().await["tieredStoreLagBytes"], "0");
    assert_eq!(offset(&rig.peer().get(RequestCode::SEARCH_OFFSET_BY_TIMESTAMP, &header).await), 2);
}
