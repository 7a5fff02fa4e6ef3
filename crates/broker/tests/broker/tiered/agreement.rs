//! A master agrees with its bucket before it acknowledges, and a slave that was long away catches up.

use raptormq_config::BrokerRole;
use raptormq_config::FlushDiskType::{AsyncFlush, SyncFlush};

use super::replicas::{catch_up, registered_pair, slave_of};
use super::*;
use crate::group::{Group, Mode};
use crate::metrics::probe;

pub(crate) async fn uploaded(peer: &Peer) {
    until("the log is uploaded", async || peer.runtime().await["tieredStoreLagBytes"] == "0").await;
}

/// Waits until sends are rejected with a remark that contains `text`.
pub(super) async fn rejected_with(peer: &Peer, text: &str) {
    repeat_until("sends are rejected", async || {
        let response = peer.call(filler()).await;
        response.code == ResponseCode::SERVICE_NOT_AVAILABLE && response.remark.unwrap().contains(text)
    })
    .await;
}

/// Waits until an operator is offered this loss, accepts it, and waits until the broker has resumed.
pub(super) async fn resume(peer: &Peer, loss: &str) {
    let ask = async |force| ok(peer, Request::new(RequestCode::RESUME_REPLICA).field("force", force)).await;
    until("the loss is named", async || {
        let response = ask("false").await;
        let is_named = response.fields.get("loss").is_some_and(|named| named.contains(loss));
        if is_named { Ok(()) } else { Err(format!("{response:?}")) }
    })
    .await;
    let mistaken = Request::new(RequestCode::RESUME_REPLICA).field("force", "true").field("loss", "another");
    assert!(!peer.call(mistaken).await.is_success());
    ask("true").await;
    until("it has resumed", async || ask("false").await.fields.get("reason").map_or(Ok(()), |it| Err(it.to_owned())))
        .await;
}

/// A stopped slave that has 3 of its lost master's 6 messages of T, and lacks the topic `Late`.
async fn stale_slave() -> (Tiered, Rig) {
    let mut master = Tiered::new(|_| ());
    master.send(0..3).await;
    let mut slave = slave_of(&master).await;
    slave.stop().await;
    master.send(3..6).await;
    ok(&master.peer, Message::new("Late").request("late")).await;
    master.evict().await;
    master.rig.stop().await;
    (master, slave)
}

fn make_master(rig: &mut Rig) {
    (rig.settings.store.broker_role, rig.settings.broker.broker_id) = (BrokerRole::AsyncMaster, 0);
}

#[tokio::test]
async fn a_stale_slave_continues_after_the_bucket_when_it_is_promoted_or_started_as_master() {
    for is_promoted in [true, false] {
        let (master, mut slave) = stale_slave().await;
        if !is_promoted {
            make_master(&mut slave);
        }
        slave.start();
        let peer = if is_promoted { promote(&slave).await } else { slave.peer() };
        until("a send is accepted", async || peer.call(numbered(6)).await.is_success()).await;
        assert_eq!(bodies(&peer.try_pull(Pull::new("Late", 0)).await), ["late"]);
        delete_to(&peer, &master.clock, roll(&peer).await).await;
        assert_eq!(read_all(&peer).await, numbers(0..7));
    }
}

#[tokio::test]
async fn a_stale_slave_does_not_revive_a_topic_that_was_deleted_meanwhile() {
    let mut master = Tiered::new(|_| ());
    ok(&master.peer, Message::new("Gone").request("old")).await;
    let mut slave = slave_of(&master).await;
    slave.stop().await;
    ok(&master.peer, about(RequestCode::DELETE_TOPIC_IN_BROKER, "Gone")).await;
    master.send(0..3).await;
    master.evict().await;
    master.rig.stop().await;

    make_master(&mut slave);
    slave.start();
    let peer = slave.peer();
    until("a send is accepted", async || peer.call(numbered(3)).await.is_success()).await;
    ok(&peer, Message::new("Gone").request("new")).await;
    assert_eq!(bodies(&peer.try_pull(Pull::new("Gone", 0)).await), ["new"]);
}

#[tokio::test]
async fn a_stale_master_serves_in_an_outage_and_then_catches_up_or_rejects_sends() {
    for has_sent in [false, true] {
        let (master, mut slave) = stale_slave().await;
        master.bucket.disconnect();
        make_master(&mut slave);
        slave.start();
        let peer = slave.peer();
        until("it serves", async || peer.runtime().await["brokerActive"] == "true").await;
        if has_sent {
            ok(&peer, numbered(9)).await;
        }
        let objects = |bucket: &Bucket| bucket.objects().len();
        master.bucket.connect();
        let count = objects(&master.bucket);
        if has_sent {
            rejected_with(&peer, "To keep both").await;
            assert_eq!(names(&pop(&peer, wanted(32)).await), "0 1 2 9");
            assert_eq!(objects(&master.bucket), count);
            resume(&peer, "set aside").await;
            ok(&peer, numbered(10)).await;
            uploaded(&peer).await;
            assert_eq!(read_all(&peer).await, ["0", "1", "2", "9", "10"]);
        } else {
            until("it has caught up", async || read_all(&peer).await == numbers(0..6)).await;
            until("a send is accepted", async || peer.call(numbered(6)).await.is_success()).await;
            assert_eq!(read_all(&peer).await, numbers(0..7));
        }
    }
}

#[tokio::test]
async fn an_empty_master_rejects_its_first_send_with_a_remedy_that_works() {
    let (mut tiered, _) = Tiered::with_archived(3).await;
    tiered.rig.stop().await;
    let root = tiered.rig.store_path("");
    std::fs::remove_dir_all(&root).unwrap();
    tiered.rig.start();
    let response = tiered.rig.peer().call(numbered(9)).await;
    assert_eq!(response.code, ResponseCode::SERVICE_NOT_AVAILABLE);
    assert!(response.remark.unwrap().contains("raptormq store restore"));
    assert!(!tiered.rig.peer().call(about(RequestCode::DELETE_TOPIC_IN_BROKER, "T")).await.is_success());

    tiered.rig.stop().await;
    std::fs::remove_dir_all(&root).unwrap();
    let (settings, disk) = (tiered.rig.settings.clone(), Arc::new(raptormq_store::disk::real::RealDisk));
    std::thread::spawn(move || raptormq_broker::restore_store(&settings, disk)).join().unwrap().unwrap();
    tiered.rig.start();
    let peer = tiered.rig.peer();
    ok(&peer, numbered(3)).await;
    assert_eq!(read_all(&peer).await, numbers(0..4));
}

#[tokio::test]
async fn a_slave_keeps_its_topics_when_its_master_returns_empty() {
    let (names, mut master, mut slave) = registered_pair(|_| ()).await;
    master.send(0..3).await;
    master.evict().await;
    catch_up(&slave, &master).await;
    let has_topic = async |peer: Peer| peer.call(about(RequestCode::GET_TOPIC_CONFIG, "T")).await.is_success();
    slave.restart().await;
    until("the slave has the topic", async || has_topic(slave.peer()).await).await;
    master.rig.stop().await;
    std::fs::remove_dir_all(master.rig.store_path("")).unwrap();
    master.rig.start();
    slave.restart().await;
    probe(&slave, "/readyz", 503, "promote this slave").await;
    master.rig.stop().await;
    assert!(has_topic(slave.peer()).await);
    assert_eq!(read_all(&promote(&slave).await).await, numbers(0..3));
    names.shutdown().await;
}

#[tokio::test]
async fn a_master_copies_from_its_slave_what_neither_its_log_nor_the_bucket_has() {
    for is_promoted in [false, true] {
        let ((name_server, mut master, slave), backup) = (registered_pair(|_| ()).await, Backup::new());
        master.send(0..1).await;
        master.rig.stop().await;
        backup.save(&master.rig);
        master.rig.start();
        master.peer = master.rig.peer();
        ok(&master.peer, timed("waiting", HOUR_MS)).await;
        master.send(1..2).await;
        uploaded(&master.peer).await;
        master.bucket.disconnect();
        master.send(2..3).await;
        catch_up(&slave, &master).await;
        master.rig.kill();
        master.bucket.connect();

        backup.put_back(&master.rig);
        if is_promoted {
            let settings = &mut master.rig.settings;
            (settings.store.broker_role, settings.broker.broker_id) = (BrokerRole::Slave, 2);
        }
        master.rig.start();
        master.peer = if is_promoted { promote(&master.rig).await } else { master.rig.peer() };
        until("a send is accepted", async || master.peer.call(numbered(3)).await.is_success()).await;
        assert_eq!(read_all(&master.peer).await, numbers(0..4));
        until("the timer message waits", async || master.peer.runtime().await["timerCongestNum"] == "1").await;
        uploaded(&master.peer).await;
        name_server.shutdown().await;
    }
}

#[tokio::test]
async fn a_timer_message_of_a_master_that_caught_up_survives_a_failback() {
    let mut old = Tiered::new(|settings| settings.store.file_reserved_time = 100);
    ok(&old.peer, timed("both", HOUR_MS)).await;
    let mut slave = slave_of(&old).await;
    slave.stop().await;
    ok(&old.peer, timed("missed", HOUR_MS)).await;
    until("both wait", async || old.peer.runtime().await["timerCongestNum"] == "2").await;
    old.send(0..1).await;
    uploaded(&old.peer).await;
    old.rig.stop().await;

    make_master(&mut slave);
    slave.settings.store.file_reserved_time = 100;
    slave.start();
    let mut new = Tiered { peer: slave.peer(), rig: slave, clock: old.clock, bucket: old.bucket };
    until("a send is accepted", async || new.peer.call(numbered(1)).await.is_success()).await;
    let mut old = old.rig;
    (old.settings.store.broker_role, old.settings.broker.broker_id) = (BrokerRole::Slave, 1);
    old.settings.store.ha_master_address = format!("127.0.0.1:{}", new.rig.settings.store.ha_listen_port);
    old.start();
    // It gets the queue offset that `missed` has at the old master.
    ok(&new.peer, timed("new", HOUR_MS)).await;
    catch_up(&old, &new).await;
    new.rig.stop().await;
    let peer = promote(&old).await;
    new.clock.advance(2 * HOUR_MS);
    until("the timer messages arrive", async || {
        let all = read_all(&peer).await;
        ["both", "new"].iter().all(|body| all.iter().any(|found| found == body))
    })
    .await;
}

#[tokio::test]
async fn a_slave_that_was_away_for_longer_than_the_local_retention_catches_up() {
    let (mut master, mut slave) = stale_slave().await;
    master.rig.start();
    master.peer = master.rig.peer();
    slave.start();
    master.send(6..7).await;
    catch_up(&slave, &master).await;
    uploaded(&master.peer).await;
    assert!(log_start(&slave.peer()).await > 0);
    assert_eq!(read_all(&slave.peer()).await, numbers(0..7));
    slave.restart().await;
    master.rig.kill();
    let peer = promote(&slave).await;
    ok(&peer, numbered(7)).await;
    assert_eq!(read_all(&peer).await, numbers(0..8));
}

#[tokio::test]
async fn an_elected_master_stays_when_it_deletes_uploaded_files_and_an_absent_member_catches_up() {
    let bucket = Bucket::new();
    let mut group = Group::new(3, |settings| {
        bucket.configure(settings);
        settings.store.file_reserved_time = 1;
    });
    let master = group.settled().await;
    let (peer, absent) = (group.rigs[master].peer(), (master + 1) % 3);
    group.ok(numbered(0)).await;
    group.rigs[absent].stop().await;
    let last = log_offset(&group.ok(numbered(1)).await);
    let end = (last / FILE_BYTES as i64 + 2) * FILE_BYTES as i64;
    // Only the master's files are old.
    repeat_until("the master has deleted its files", async || {
        group.clock.advance(2);
        group.ok(filler()).await;
        for file in std::fs::read_dir(group.rigs[master].store_path("commitlog")).unwrap().flatten() {
            drop(std::fs::File::open(file.path()).and_then(|file| file.set_modified(std::time::UNIX_EPOCH)));
        }
        ok(&peer, Request::new(RequestCode::DELETE_EXPIRED_COMMITLOG)).await;
        log_start(&peer).await >= end
    })
    .await;
    group.rigs[absent].start();
    let returned = group.rigs[absent].peer();
    until("the member has caught up", async || log_start(&returned).await >= end).await;
    // A master looks for a better member once a second.
    let begun = std::time::Instant::now();
    repeat_until("the master has had time to hand over", async || {
        group.clock.advance(100);
        assert_eq!(peer.runtime().await["brokerActive"], "true");
        begun.elapsed().as_millis() > 2500
    })
    .await;
    group.rigs[master].stop().await;
    assert_eq!(read_all(&group.master().await).await, numbers(0..2));
}

#[tokio::test]
async fn an_elected_master_on_an_old_copy_of_its_store_continues_after_the_bucket() {
    for (mode, flush) in [(Mode::Dledger, AsyncFlush), (Mode::Controller, AsyncFlush), (Mode::Controller, SyncFlush)] {
        let (bucket, backup) = (Bucket::new(), Backup::new());
        let mut group = Group::in_mode(mode, 1, |settings| {
            bucket.configure(settings);
            settings.store.flush_disk_type = flush;
        });
        for part in [0..2, 2..4, 4..6] {
            for number in part.clone() {
                group.ok(numbered(number)).await;
            }
            uploaded(&group.master().await).await;
            group.rigs[0].stop().await;
            if part.start == 0 {
                backup.save(&group.rigs[0]);
            } else if part.end == 6 {
                backup.put_back(&group.rigs[0]);
            }
            group.rigs[0].start();
        }
        group.ok(numbered(6)).await;
        uploaded(&group.master().await).await;
        assert_eq!(read_all(&group.master().await).await, numbers(0..7));
    }
}

#[tokio::test]
async fn a_master_on_an_old_copy_that_is_elected_before_it_has_read_the_catalog_uploads_again() {
    let (bucket, backup) = (Bucket::new(), Backup::new());
    let mut group = Group::new(1, |settings| bucket.configure(settings));
    group.ok(numbered(0)).await;
    uploaded(&group.master().await).await;
    group.rigs[0].stop().await;
    backup.save(&group.rigs[0]);
    // The catalog gets an epoch that the copy does not reach in one election.
    for _ in 0..3 {
        group.rigs[0].start();
        group.ok(create("T")).await;
        uploaded(&group.master().await).await;
        group.rigs[0].stop().await;
    }
    backup.put_back(&group.rigs[0]);
    bucket.disconnect();
    group.rigs[0].start();
    group.settled().await;
    bucket.connect();
    group.ok(Message::new("T").request("after the outage")).await;
    until("the message is uploaded", async || bucket.contains("after the outage")).await;
}

#[tokio::test]
async fn a_master_that_does_not_know_where_its_queues_end_waits_for_the_catalog() {
    let (mut master, _) = Tiered::with_archived(3).await;
    master.bucket.disconnect();
    let mut slave = slave_of(&master).await;
    master.rig.kill();
    slave.stop().await;
    make_master(&mut slave);
    slave.start();
    let peer = slave.peer();
    rejected_with(&peer, "lacks the start of the commit log").await;

    let mut empty = Rig::with_clock(master.clock.clone(), |settings| master.bucket.configure(settings));
    rejected_with(&empty.peer(), "this store is empty, and cannot read").await;
    empty.kill();

    master.bucket.connect();
    until("a send is accepted", async || peer.call(numbered(3)).await.is_success()).await;
    assert_eq!(read_all(&peer).await, numbers(0..4));
}

#[tokio::test]
async fn a_bucket_from_a_backup_is_continued_without_the_topics_that_were_deleted_since() {
    let (mut tiered, backup) = (Tiered::new(|_| ()), Backup::new());
    let (objects, copy) = (tiered.bucket.0.path().join("objects"), backup.0.path().join("objects"));
    ok(&tiered.peer, Message::new("Gone").request("deleted")).await;
    tiered.send(0..3).await;
    tiered.rig.stop().await;
    copy_directory(&objects, &copy);
    tiered.rig.start();
    tiered.peer = tiered.rig.peer();
    until("a send is accepted", async || tiered.peer.call(filler()).await.is_success()).await;
    ok(&tiered.peer, about(RequestCode::DELETE_TOPIC_IN_BROKER, "Gone")).await;
    tiered.send(3..5).await;
    tiered.evict().await;
    tiered.rig.stop().await;
    std::fs::remove_dir_all(&objects).unwrap();
    copy_directory(&copy, &objects);

    for file in std::fs::read_dir(tiered.rig.store_path("raptormq.tier")).unwrap().flatten() {
        if file.file_name().to_string_lossy().starts_with("catalog.") {
            std::fs::remove_file(file.path()).unwrap();
        }
    }
    tiered.rig.start();
    let peer = tiered.rig.peer();
    until("a send is accepted", async || peer.call(numbered(5)).await.is_success()).await;
    uploaded(&peer).await;
    assert_eq!(read_all(&peer).await, ["0", "1", "2", "5"]);
    ok(&peer, Message::new("Gone").request("new")).await;
    let start = offset(&peer.call(about(RequestCode::GET_MIN_OFFSET, "Gone")).await);
    assert_eq!(bodies(&peer.try_pull(Pull::new("Gone", start)).await), ["new"]);
}

#[tokio::test]
async fn a_member_with_another_bucket_leaves_the_master_role_to_the_others() {
    let (bucket, other) = (Bucket::new(), Bucket::new());
    let mut group = Group::new(3, |settings| bucket.configure(settings));
    group.ok(numbered(0)).await;
    let master = group.settled().await;
    uploaded(&group.rigs[master].peer()).await;
    // Among equal logs, the lowest id is elected.
    let odd = usize::from(master == 0);
    group.rigs[odd].stop().await;
    std::fs::remove_dir_all(group.rigs[odd].store_path("raptormq.tier")).unwrap();
    other.configure(&mut group.rigs[odd].settings);
    group.rigs[odd].start();
    let peer = group.rigs[odd].peer();
    until("it knows that", async || peer.runtime().await.contains_key("tieredStoreFailure")).await;
    assert_eq!(group.settled().await, master);
    group.rigs[master].stop().await;
    group.ok(numbered(1)).await;
    assert_ne!(group.settled().await, odd);
}

#[tokio::test]
async fn a_former_master_saves_the_waiting_messages_that_its_successor_lacks_and_follows() {
    for has_unuploaded_tail in [false, true] {
        let (name_server, mut old, mut slave) = registered_pair(|_| ()).await;
        ok(&old.peer, timed("both", HOUR_MS)).await;
        catch_up(&slave, &old).await;
        probe(&slave, "/readyz", 200, "").await;
        slave.stop().await;
        old.send(0..1).await;
        ok(&old.peer, timed("missed", HOUR_MS)).await;
        old.send(1..2).await;
        uploaded(&old.peer).await;
        old.bucket.disconnect();
        if has_unuploaded_tail {
            old.send(9..10).await;
        }
        old.rig.kill();
        old.bucket.connect();

        make_master(&mut slave);
        slave.start();
        let mut new = Tiered { peer: slave.peer(), rig: slave, clock: old.clock, bucket: old.bucket };
        until("a send is accepted", async || new.peer.call(numbered(2)).await.is_success()).await;
        ok(&new.peer, timed("new", HOUR_MS)).await;
        let mut old = old.rig;
        (old.settings.store.broker_role, old.settings.broker.broker_id) = (BrokerRole::Slave, 1);
        old.start();
        catch_up(&old, &new).await;
        uploaded(&old.peer()).await;
        let mut saved = std::fs::read_dir(old.store_path("raptormq.saved")).unwrap().map(|entry| entry.unwrap().path());
        let tail = saved.find(|path| path.is_dir()).unwrap();
        let records = std::fs::read(std::fs::read_dir(tail).unwrap().next().unwrap().unwrap().path()).unwrap();
        let records = String::from_utf8_lossy(&records);
        assert!(records.contains("missed") && !records.contains("ID0"));

        new.rig.stop().await;
        let peer = promote(&old).await;
        new.clock.advance(2 * HOUR_MS);
        until("the timer messages arrive", async || read_all(&peer).await == ["0", "1", "2", "both", "new"]).await;
        name_server.shutdown().await;
    }
}

#[tokio::test]
async fn an_operator_lets_a_slave_follow_that_cannot_show_its_log_to_be_uploaded() {
    let other = Bucket::new();
    let (name_server, master, mut slave) = registered_pair(|settings| other.configure(settings)).await;
    probe(&slave, "/readyz", 503, "tables: copied from the master").await;
    slave.stop().await;
    master.evict().await;
    slave.start();
    probe(&slave, "/readyz", 503, "raptormq replicas resume").await;
    resume(&slave.peer(), "whole commit log").await;
    catch_up(&slave, &master).await;
    name_server.shutdown().await;
}
