//! Tests of `docs/concepts/guarantees.md`: sentences about the defaults, and the rows with configured roles. The
//! simulation of broker groups tests the other rows.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raptormq_config::{BrokerRole, BrokerSettings, Environment, FlushDiskType, Properties};
use raptormq_protocol::body::HARuntimeInfo;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::Language;
use raptormq_protocol::header::PopMessageRequestHeader;
use raptormq_protocol::json;
use raptormq_remoting::Request;
use raptormq_store::disk::faulty::FaultyDisk;
use raptormq_store::disk::memory::{Fate, MemoryDisk};
use raptormq_store::{Store, StoreOptions, SystemClock};

use crate::backlog::site::wait_for;
use crate::group::{Group, Mode, about, commit, create, log_offset, send_back};
use crate::pop::wanted;
use crate::support::*;

const ROOT: &str = "/store";
const FILE_BYTES: u64 = 64 << 10;

fn start(flush: FlushDiskType, change: impl FnOnce(&mut BrokerSettings)) -> (Rig, MemoryDisk) {
    let (mut settings, disk) = (settings(&tempfile::tempdir().unwrap()), MemoryDisk::default());
    let store = &mut settings.store;
    (store.store_path_root_dir, store.flush_disk_type) = (ROOT.into(), flush);
    (store.mapped_file_size_commit_log, store.max_message_size) = (FILE_BYTES, 1024);
    (store.mapped_file_size_consume_queue, store.message_index_enable, store.timer_wheel_enable) = (2000, false, false);
    change(&mut settings);
    (Rig::on(settings, Arc::new(disk.clone())), disk)
}

fn default_flush() -> FlushDiskType {
    BrokerSettings::new(&Environment::default()).store.flush_disk_type
}

fn set_role(settings: &mut BrokerSettings, role: &str) {
    settings.load(&Properties::from_pairs("test", [("brokerRole", role)])).unwrap();
}

fn follow(master: &Rig, settings: &mut BrokerSettings) {
    (settings.store.broker_role, settings.broker.broker_id) = (BrokerRole::Slave, 1);
    settings.store.ha_master_address = format!("127.0.0.1:{}", master.settings.store.ha_listen_port);
}

/// How many messages a broker would recover from this disk.
fn recovered(disk: MemoryDisk) -> i64 {
    let mut options = StoreOptions::new(ROOT);
    (options.segment_bytes, options.queue_file_bytes, options.index_enabled) = (FILE_BYTES, 2000, false);
    let store = Store::open_manual(options, Arc::new(disk), Arc::new(SystemClock)).unwrap();
    store.queue("T", 0).map_or(0, |queue| queue.max_offset())
}

fn after_power_loss(disk: &MemoryDisk) -> MemoryDisk {
    disk.after_crash(|_, _| Fate::Lost)
}

/// Sends until a message is acknowledged, and returns how many the queue has with it.
async fn send(peer: &Peer) -> i64 {
    let mut count = None;
    until("a send is acknowledged", async || {
        let response = peer.try_send("T", "kept").await;
        count = response
            .fields
            .get("queueOffset")
            .filter(|_| response.is_success())
            .map(|it| it.parse::<i64>().unwrap() + 1);
        count.is_some()
    })
    .await;
    count.unwrap()
}

/// Waits until the master's sends wait for its slave, if they ever do.
async fn until_in_sync(master: &Rig, slave: &Rig) {
    let peer = master.peer();
    let log_end = async |rig: &Rig| rig.peer().runtime().await["commitLogMaxOffset"].clone();
    // The slave's report of the second message comes after the one with which it has caught up.
    for _ in 0..2 {
        send(&peer).await;
        until("the slave has reported the message", async || {
            let status = peer.ok(Request::new(RequestCode::GET_BROKER_HA_STATUS)).await;
            let status: HARuntimeInfo = json::from_slice(&status.body).unwrap();
            let is_reported = status.ha_connection_info.iter().any(|connection| connection.diff == 0);
            is_reported && log_end(slave).await == log_end(master).await
        })
        .await;
    }
}

#[tokio::test]
async fn an_acknowledged_message_survives_what_its_row_promises() {
    // An empty role is the default one.
    for role in [None, Some(""), Some("ASYNC_MASTER"), Some("SYNC_MASTER")] {
        for flush in [FlushDiskType::AsyncFlush, default_flush()] {
            let (master, disk) = start(flush, |settings| set_role(settings, role.unwrap_or_default()));
            let slave = role.map(|_| start(flush, |settings| follow(&master, settings)));
            if let Some((slave, _)) = &slave {
                until_in_sync(&master, slave).await;
            }

            let peer = master.peer();
            let row = format!("{role:?}, {flush:?}");
            let mut count = 0;
            for _ in 0..5 {
                count = send(&peer).await;
                // All images are taken before the first is examined, which gives the brokers time.
                let mut images = vec![("a kill", disk.after_kill())];
                let is_sync_flush = flush == default_flush();
                images.extend(is_sync_flush.then(|| ("a power loss", after_power_loss(&disk))));
                if role != Some("ASYNC_MASTER")
                    && let Some((_, disk)) = &slave
                {
                    images.push(("the loss of the master", disk.after_kill()));
                    images.extend(is_sync_flush.then(|| ("that and a power loss", after_power_loss(disk))));
                }
                for (failure, image) in images {
                    assert_eq!(recovered(image), count, "{row}: after {failure}");
                }
            }
            // What is asynchronous is late, but needs no further send. `cargo xtask power` checks how late.
            until("the master has flushed", async || recovered(after_power_loss(&disk)) == count).await;
            if let Some((_, disk)) = &slave {
                until("the slave has copied", async || recovered(disk.after_kill()) == count).await;
            }
        }
    }
}

#[tokio::test]
async fn a_group_of_three_survives_the_loss_of_its_master_and_acknowledges_nothing_alone() {
    for mode in [Mode::Controller, Mode::Dledger] {
        let mut group = Group::in_mode(mode, 3, with_default_flush);
        let lost = until("a send is acknowledged", async || {
            let master = group.settled().await;
            let response = group.rigs[master].peer().try_send("T", "kept").await;
            response.is_success().then_some(master)
        })
        .await;
        group.rigs[lost].kill();
        assert_eq!(group.bodies("T", 0).await, ["kept"], "{mode:?}");
        group.ok(Message::new("T").request("with two copies")).await;

        let master = group.settled().await;
        group.rigs[3 - lost - master].kill();
        // The first send may still wait for the slave, and the second finds it gone.
        for _ in 0..2 {
            let response = group.rigs[master].peer().try_send("T", "alone").await;
            assert!(!response.is_success(), "{mode:?}");
        }
    }
}

#[tokio::test]
async fn a_subscribed_group_gets_each_message_again_while_it_sends_no_ack() {
    for is_killed in [false, true] {
        let clock = still_clock();
        let mut rig = Rig::with_clock(clock.clone(), with_default_flush);
        let peer = rig.peer();
        peer.ok(create("T")).await;
        assert!(peer.join("gone", "g", "T", "*").await.is_success());
        clock.advance(10);
        for body in ["a", "b", "c"] {
            peer.ok(Message::new("T").request(body)).await;
        }

        // It asks for the end, as a gRPC consumer does.
        let from_end = PopMessageRequestHeader { init_mode: 1, ..wanted(32) };
        assert_eq!(bodies(&peer.get(RequestCode::POP_MESSAGE, &from_end).await), ["a", "b", "c"]);
        if is_killed {
            rig.kill();
            rig.start();
        }

        let peer = rig.peer();
        let mut repeated = BTreeSet::new();
        repeat_until("all messages are delivered again", async || {
            clock.advance(5000);
            rig.settle().await;
            repeated.extend(bodies(&peer.get(RequestCode::POP_MESSAGE, &from_end).await));
            repeated.len() == 3
        })
        .await;
    }
}

#[tokio::test]
async fn a_failing_message_becomes_a_dead_letter_after_16_retries() {
    let clock = still_clock();
    let rig = Rig::with_clock(clock.clone(), with_default_flush);
    let peer = rig.peer();
    let mut failed = log_offset(&peer.ok(Message::new("T").request("poison")).await);

    for retry_offset in 0..16 {
        peer.ok(send_back(failed)).await;
        clock.advance(2000);
        rig.settle().await;
        let pull = Pull::new("%RETRY%g", retry_offset);
        let retry = until("the retry is delivered", async || messages(&peer.try_pull(pull).await).pop()).await;
        failed = retry.commit_log_offset;
    }

    peer.ok(send_back(failed)).await;
    wait_for(&peer, "%DLQ%g", 0, &["poison".to_owned()]).await;
}

#[tokio::test]
async fn a_delayed_message_is_hidden_until_it_is_due() {
    let clock = still_clock();
    let rig = Rig::with_clock(clock.clone(), with_default_flush);
    let peer = rig.peer();
    // Both wait for a minute.
    let kinds = [("Delayed", "DELAY", "5"), ("Timed", "TIMER_DELAY_MS", "60000")];
    for (topic, property, value) in kinds {
        peer.ok(Message::new(topic).property(property, value).request("due")).await;
    }

    // The second round flushes whatever the first one has delivered.
    for step_ms in [58_000, 0] {
        clock.advance(step_ms);
        rig.settle().await;
    }
    for (topic, ..) in kinds {
        assert_eq!(peer.max_offset(topic, 0).await, 0, "{topic}");
    }

    clock.advance(4000);
    for (topic, ..) in kinds {
        wait_for(&peer, topic, 0, &["due".to_owned()]).await;
    }
}

#[tokio::test]
async fn a_slave_follows_a_master_that_has_either_of_its_secrets() {
    for secret in ["old", "new"] {
        let (master, _) = start(FlushDiskType::AsyncFlush, |settings| {
            (settings.store.broker_role, settings.store.ha_shared_secret) = (BrokerRole::SyncMaster, secret.into());
        });
        let (_slave, disk) = start(FlushDiskType::AsyncFlush, |settings| {
            follow(&master, settings);
            (settings.store.ha_shared_secret, settings.store.ha_alternate_shared_secret) = ("new".into(), "old".into());
        });
        assert_eq!(send(&master.peer()).await, recovered(disk.after_kill()));
    }
}

/// A broker that has crashed, and recovered two messages and the offset 1 of the group `g`. It then got `new_count` more.
async fn after_crash(new_count: usize) -> Rig {
    let (mut rig, disk) = start(FlushDiskType::AsyncFlush, |_| ());
    let peer = rig.peer();
    peer.send_together("T", 2).await;
    peer.try_pull(Pull::new("T", 0)).await;
    peer.ok(commit(1)).await;
    // The stop writes the offset.
    rig.restart().await;
    rig.disk = Arc::new(disk.after_kill());
    rig.kill();
    rig.start();
    rig.peer().send_together("T", new_count).await;
    rig
}

/// The code and the next offset of a long poll.
async fn poll(peer: &Peer, pull: Pull<'_>) -> (ResponseCode, i64) {
    let response = peer.try_pull(pull.waiting(1)).await;
    (response.code, response.fields.get("nextBeginOffset").unwrap().parse().unwrap())
}

#[tokio::test]
async fn a_running_consumer_gets_the_messages_that_reuse_lost_offsets() {
    const COMMIT_OFFSET: i32 = 0x1;
    // The new queue ends before or after the consumer's position.
    for new_count in [1, 5] {
        let rig = after_crash(new_count).await;
        let peer = rig.peer();
        peer.join("member", "g", "T", "*").await;
        peer.ok(commit(5)).await;
        // A producer's probe is no seek.
        peer.max_offset("T", 0).await;
        let pull = Pull { flags: SUBSCRIPTION | COMMIT_OFFSET, ..Pull::new("T", 5) };
        assert_eq!(poll(&peer, pull).await, (ResponseCode::PULL_OFFSET_MOVED, 2));
        assert_eq!(peer.consumer_offset("g", "T", 0).await, Some(2));
        assert_eq!(bodies(&peer.try_pull(Pull::new("T", 2).waiting(1)).await).len(), new_count);
    }
}

#[tokio::test]
async fn a_member_is_moved_back_although_another_has_taken_over_its_queue() {
    let rig = after_crash(5).await;
    let early = rig.peer();
    assert_eq!(early.consumer_offset("g", "T", 0).await, Some(1));
    assert_eq!(poll(&early, Pull::new("T", 1)).await, (ResponseCode::SUCCESS, 7));
    assert_eq!(poll(&rig.peer(), Pull::new("T", 5)).await, (ResponseCode::PULL_RETRY_IMMEDIATELY, 2));
}

#[tokio::test]
async fn a_member_that_has_missed_a_response_after_the_crash_repeats_only_what_it_has_not_committed() {
    let rig = after_crash(5).await;
    let first = rig.peer();
    assert_eq!(first.consumer_offset("g", "T", 0).await, Some(1));
    assert_eq!(poll(&first, Pull::new("T", 1)).await, (ResponseCode::SUCCESS, 7));
    first.ok(commit(6)).await;
    first.send_together("T", 2).await;
    assert_eq!(poll(&first, Pull::new("T", 7)).await, (ResponseCode::SUCCESS, 9));

    let second = rig.peer();
    assert_eq!(poll(&second, Pull::new("T", 7)).await, (ResponseCode::PULL_RETRY_IMMEDIATELY, 6));
    assert_eq!(poll(&second, Pull::new("T", 6)).await, (ResponseCode::SUCCESS, 9));
    assert_eq!(poll(&second, Pull::new("T", 9)).await, (ResponseCode::PULL_NOT_FOUND, 9));
}

#[tokio::test]
async fn a_member_that_was_moved_back_commits_only_beyond_its_old_position() {
    let rig = after_crash(5).await;
    let owner = rig.peer();
    owner.join("member", "g", "T", "*").await;
    assert_eq!(poll(&owner, Pull::new("T", 5)).await, (ResponseCode::PULL_RETRY_IMMEDIATELY, 2));
    assert_eq!(poll(&owner, Pull::new("T", 2)).await, (ResponseCode::SUCCESS, 7));

    let successor = rig.peer();
    for (committed, stored) in [(5, 2), (4, 2), (6, 6)] {
        owner.ok(commit(committed)).await;
        assert_eq!(successor.consumer_offset("g", "T", 0).await, Some(stored));
    }
}

#[tokio::test]
async fn a_consumer_that_returns_after_a_further_restart_is_moved_back() {
    let mut rig = after_crash(5).await;
    rig.restart().await;

    let pull = Pull { group: "broadcast", ..Pull::new("T", 5) };
    assert_eq!(poll(&rig.peer(), pull).await, (ResponseCode::PULL_RETRY_IMMEDIATELY, 2));
}

#[tokio::test]
async fn consumers_with_their_own_offsets_continue_at_the_first_reused_one() {
    let rig = after_crash(5).await;
    for group in ["g", "broadcast", "broadcast"] {
        let member = rig.peer();
        let from = |offset| Pull { group, ..Pull::new("T", offset) };
        assert_eq!(poll(&member, from(5)).await, (ResponseCode::PULL_RETRY_IMMEDIATELY, 2), "{group}");
        assert_eq!(poll(&member, from(2)).await, (ResponseCode::SUCCESS, 7), "{group}");
        assert_eq!(poll(&member, from(7)).await, (ResponseCode::PULL_NOT_FOUND, 7), "{group}");
    }
}

#[tokio::test]
async fn a_tool_commits_what_it_has_read_from_the_statistics_after_a_crash() {
    let rig = after_crash(5).await;
    let tool = rig.peer();
    tool.ok(Request::new(RequestCode::GET_CONSUME_STATS).field("consumerGroup", "g")).await;
    tool.ok(commit(7)).await;
    assert_eq!(tool.consumer_offset("g", "T", 0).await, Some(7));
}

#[tokio::test]
async fn a_program_learns_that_its_commit_after_a_crash_needs_a_query() {
    let rig = after_crash(5).await;
    let program = rig.peer();
    assert_eq!(program.call(commit(7)).await.code, ResponseCode::SYSTEM_ERROR);
    assert_eq!(program.consumer_offset("g", "T", 0).await, Some(1));

    program.ok(commit(7)).await;
    assert_eq!(program.consumer_offset("g", "T", 0).await, Some(7));
}

#[tokio::test]
async fn a_consumer_commits_on_the_vip_port_what_it_has_pulled_after_a_crash() {
    let rig = after_crash(5).await;
    let vip = rig.vip_peer();
    vip.join("member", "g", "T", "*").await;
    vip.ok(commit(4)).await;
    assert_eq!(poll(&rig.peer(), Pull::new("T", 2)).await, (ResponseCode::SUCCESS, 7));

    for (committed, stored) in [(4, 2), (6, 6), (8, 6)] {
        vip.ok(commit(committed)).await;
        assert_eq!(rig.peer().consumer_offset("g", "T", 0).await, Some(stored));
    }
}

/// RocketMQ's proxy picks a connection from a pool for each request.
#[tokio::test]
async fn a_consumer_continues_on_another_connection_after_a_crash() {
    let rig = after_crash(5).await;
    assert_eq!(poll(&rig.peer(), Pull::new("T", 2)).await, (ResponseCode::SUCCESS, 7));
    rig.peer().send_together("T", 2).await;

    let second = rig.peer();
    assert_eq!(poll(&second, Pull::new("T", 7)).await, (ResponseCode::SUCCESS, 9));
    second.ok(commit(6)).await;
    assert_eq!(rig.peer().consumer_offset("g", "T", 0).await, Some(6));

    // Any other offset may be an old position.
    assert_eq!(poll(&rig.peer(), Pull::new("T", 8)).await, (ResponseCode::PULL_RETRY_IMMEDIATELY, 6));

    rig.peer().ok(commit(9)).await;
    assert_eq!(rig.peer().consumer_offset("g", "T", 0).await, Some(9));
}

#[tokio::test]
async fn a_crash_does_not_undo_a_skip_through_the_clients() {
    let mut rig = after_crash(5).await;
    rig.settings.broker.use_server_side_reset_offset = false;
    rig.restart().await;
    let member = rig.peer();
    member.join("member", "g", "T", "*").await;

    let skip = about(RequestCode::INVOKE_BROKER_TO_RESET_OFFSET, "T").field("group", "g").field("offset", "7");
    rig.peer().ok(skip.field("timestamp", "-1").field("isForce", "true")).await;

    // Java's client goes on committing its old offset for ten seconds.
    for (committed, stored) in [(5, 2), (7, 7)] {
        member.ok(commit(committed)).await;
        assert_eq!(rig.peer().consumer_offset("g", "T", 0).await, Some(stored));
    }
}

#[tokio::test]
async fn a_crash_does_not_disturb_a_seek() {
    let rig = after_crash(5).await;
    let seeker = rig.peer();
    seeker.max_offset("T", 1).await;
    assert_eq!(poll(&seeker, Pull::new("T", 5)).await, (ResponseCode::PULL_RETRY_IMMEDIATELY, 2), "another queue");

    seeker.max_offset("T", 0).await;
    assert_eq!(poll(&seeker, Pull::new("T", 5)).await, (ResponseCode::SUCCESS, 7));
}

/// A master with this role and its slave, each with a disk that can hang.
async fn pair_on_faulty_disks(role: &str) -> [(Rig, FaultyDisk); 2] {
    let on_faulty_disk = async |(mut rig, disk): (Rig, MemoryDisk)| {
        let disk = FaultyDisk::new(disk, None);
        rig.disk = Arc::new(disk.clone());
        rig.restart().await;
        (rig, disk)
    };
    let configure = |settings: &mut BrokerSettings| {
        set_role(settings, role);
        settings.store.sync_flush_timeout = 2500;
        settings.store.slave_timeout = 2500;
    };

    let master = on_faulty_disk(start(default_flush(), configure)).await;
    let slave = on_faulty_disk(start(default_flush(), |settings| follow(&master.0, settings))).await;
    until_in_sync(&master.0, &slave.0).await;
    [master, slave]
}

/// The new settings once took effect before the pause of the term, and sends in between waited for no slave.
#[tokio::test]
async fn a_sync_master_acknowledges_nothing_alone_while_it_is_demoted() {
    let (master, _) = start(FlushDiskType::AsyncFlush, |settings| set_role(settings, "SYNC_MASTER"));
    let operator = master.peer();
    let producers = [(); 8].map(|()| master.peer());
    let configure = async |keys: &str| {
        operator.ok(Request::new(RequestCode::UPDATE_BROKER_CONFIG).body(keys.to_owned())).await;
    };

    let sending = futures_util::future::join_all(producers.iter().map(async |producer| {
        loop {
            assert!(!producer.try_send("T", "alone").await.is_success());
        }
    }));
    let changing = async {
        for _ in 0..20 {
            configure("brokerRole=SLAVE\nbrokerId=1").await;
            configure("brokerRole=SYNC_MASTER\nbrokerId=0").await;
        }
    };
    tokio::select! {
        _ = sending => {}
        () = changing => {}
    }
}

#[tokio::test]
async fn a_retry_fails_where_a_send_would() {
    const TAKEN_FOR_SUCCESS: [ResponseCode; 4] = [
        ResponseCode::SUCCESS,
        ResponseCode::FLUSH_DISK_TIMEOUT,
        ResponseCode::FLUSH_SLAVE_TIMEOUT,
        ResponseCode::SLAVE_NOT_AVAILABLE,
    ];
    let [(master, own), (mut slave, other)] = pair_on_faulty_disks("SYNC_MASTER").await;
    let peer = master.peer();
    let failed = log_offset(&peer.try_send("T", "failed").await);
    peer.ok(send_back(failed)).await;

    // After a failed send-back, Java's consumer sends its own copy, and takes every send status for success.
    let inherited = |topic| Message::new(topic).property("RETRY_TOPIC", "T").property("WAIT", "false");
    let copy = || Message { reconsume_times: Some(2), ..inherited("%RETRY%g") }.request("copy");
    peer.ok(copy()).await;

    for disk in [other, own] {
        disk.hang(true);
        // An I/O thread may itself be in the sync, and then responds only when that has ended.
        let call = |request| tokio::time::timeout(Duration::from_secs(4), peer.call(request));
        let (returned, copied, requeued) =
            tokio::join!(call(send_back(failed)), call(copy()), call(inherited("T").request("requeued")));
        disk.hang(false);

        for response in [returned, copied].into_iter().flatten() {
            assert!(!TAKEN_FOR_SUCCESS.contains(&response.code), "{response:?}");
        }
        assert!(!requeued.as_ref().is_ok_and(|response| response.is_success()), "{requeued:?}");
    }

    slave.stop().await;
    let has_no_slave = async || peer.try_send("T", "alone").await.code == ResponseCode::SLAVE_NOT_AVAILABLE;
    until("the slave is gone", has_no_slave).await;
    let response = peer.call(send_back(failed)).await;
    assert_eq!(response.code, ResponseCode::SERVICE_NOT_AVAILABLE);
    assert!(response.remark.unwrap().starts_with("the retry was not stored"));

    assert_eq!(peer.call(copy()).await.code, ResponseCode::SERVICE_NOT_AVAILABLE);
    assert_eq!(peer.call(inherited("T").request("requeued")).await.code, ResponseCode::SLAVE_NOT_AVAILABLE);

    // This client would commit the offset even after an error.
    let log_end = async || peer.runtime().await["commitLogMaxOffset"].clone();
    let before = log_end().await;
    Peer::speaking(master.addr(), Language::CPP).ok(send_back(failed)).await;
    assert_ne!(log_end().await, before);
}

#[tokio::test]
async fn a_master_without_a_role_waits_for_its_slave_only_while_that_is_in_sync() {
    const LAG_MAX: Duration = Duration::from_millis(1250);
    let [(master, _), (mut slave, disk)] = pair_on_faulty_disks("").await;
    let peer = master.peer();
    let failed = log_offset(&peer.try_send("T", "failed").await);
    let duration_of = async |request: Request| {
        let began = Instant::now();
        peer.ok(request).await;
        began.elapsed()
    };

    for request in [Message::new("T").request("sent"), send_back(failed)] {
        disk.hang(true);
        let first = duration_of(request.clone()).await;
        let mut later = Duration::ZERO;
        for _ in 0..10 {
            later += duration_of(request.clone()).await;
        }
        disk.hang(false);
        assert!(first >= LAG_MAX && later < LAG_MAX * 10, "{first:?}, {later:?}");
        until_in_sync(&master, &slave).await;
    }

    slave.stop().await;
    peer.ok(Message::new("T").request("alone")).await;
    peer.ok(send_back(failed)).await;
}
