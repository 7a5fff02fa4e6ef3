//! The keys after a restart, a crash, an election and a takeover.

use raptormq_protocol::json;
use raptormq_store::Clock;
use raptormq_store::disk::memory::{MemoryDisk, Plan};

use super::super::{crashes, roles};
use super::*;
use crate::backlog::site::Site;
use crate::group::{Group, Mode};

const BODIES: &str = "a1 b1 c1 a2 b2 c2 c3";
const ORDER_FILE: &str = "config/consumerOrderInfo.json";

impl Popper {
    pub(super) fn kill_and_start(&mut self) {
        self.rig.kill();
        self.rig.start();
        self.peer = self.rig.peer();
    }
}

/// Consumes until a1, b2 and c1 are held, and has extended the hold of a1 to a day. Returns those messages.
async fn hold_three_keys(peer: &Peer) -> Vec<PoppedMessage> {
    let mut held = pop(peer, wanted(32)).await;
    assert_eq!(names(&held), "a1 b1 c1");
    ack(peer, &held.remove(1)).await;
    held.extend(pop(peer, wanted(32)).await);

    let longer = Request::new(RequestCode::CHANGE_MESSAGE_INVISIBLETIME).header(&held[0].header(Some(DAY_MS)));
    peer.ok(longer).await;
    held
}

/// The next master honors each hold and each receipt, and repeats no acknowledged message.
async fn check_successor(peer: &Peer, clock: &ManualClock, held: &[PoppedMessage]) {
    assert_eq!(drain(peer).await, "");
    ack(peer, named(held, "c1")).await;
    assert_eq!(drain(peer).await, "c2 c3");

    clock.advance(INVISIBLE_MS);
    assert_eq!(drain(peer).await, "b2");
    ack(peer, named(held, "a1")).await;
    assert_eq!(drain(peer).await, "a2");
}

#[tokio::test]
async fn the_keys_stay_held_after_a_restart_or_a_kill() {
    for is_killed in [false, true] {
        // No round of the worker and no file saves anything in time.
        let popper = Popper::new(0, |settings| {
            settings.broker.revive_interval = 600_000;
            settings.broker.flush_consumer_offset_interval = 600_000;
        });
        let mut popper = popper.await.with_keys(BODIES).await;
        let held = hold_three_keys(&popper.peer).await;

        // The second start reads what the first one has written.
        for _ in 0..2 {
            if is_killed {
                popper.kill_and_start();
            } else {
                popper.restart().await;
            }
            assert_eq!(drain(&popper.peer).await, "");
        }
        check_successor(&popper.peer, &popper.clock, &held).await;
    }
}

#[tokio::test]
async fn a_crash_loses_no_unordered_pop_of_a_group_that_has_just_become_ordered() {
    let popper = Popper::new(0, |settings| settings.broker.revive_interval = 600_000);
    let mut popper = popper.await.with_keys("a1 b1 c1").await;
    popper.set_group("{groupName:'g',attributes:{'+consume.in.order':'false'}}").await;
    assert_eq!(names(&popper.pop(2).await), "a1 b1");
    until("the start is stored", async || popper.rig.persisted("consumerOffset.json").contains("T@g")).await;
    assert_eq!(names(&pop(&popper.peer, in_sequence()).await), "c1");

    popper.kill_and_start();
    popper.clock.advance(INVISIBLE_MS);
    assert_eq!(names(&pop(&popper.peer, in_sequence()).await), "a1");
}

#[tokio::test]
async fn the_keys_stay_held_after_an_election() {
    for mode in [Mode::Dledger, Mode::Controller] {
        let mut group = Group::in_mode(mode, 3, with_default_flush);
        group.ok(create_fifo(2)).await;
        for body in BODIES.split(' ') {
            group.ok(keyed(body).request(body)).await;
        }

        let master = group.settled().await;
        let held = hold_three_keys(&group.rigs[master].peer()).await;
        group.rigs[master].kill();
        group.ok(Message::new("T").queue(0).property("__SHARDINGKEY", "d").request("d1")).await;

        let peer = group.master().await;
        assert_eq!(drain(&peer).await, "d1", "{mode:?}");
        check_successor(&peer, &group.clock, &held).await;
    }
}

#[tokio::test]
async fn the_keys_stay_held_at_a_promoted_slave() {
    let (mut master, slave) = roles::pair().await;
    let peer = master.peer();
    let ordered = |count| PopMessageRequestHeader { order: true, ..wanted(count) };
    send(&peer, "a1 b1 a2").await;
    assert_eq!(names(&pop(&peer, ordered(32)).await), "0 1 2 3");
    let of_a = pop(&peer, ordered(1)).await;
    master.kill();

    let peer = roles::promote(&slave).await;
    assert_eq!(names(&pop(&peer, ordered(32)).await), "b1");
    assert_eq!(names(&pop(&peer, ordered(32)).await), "");
    ack(&peer, &of_a[0]).await;
    assert_eq!(names(&pop(&peer, ordered(32)).await), "a2");
}

#[tokio::test]
async fn a_master_that_cannot_confirm_a_hold_delivers_nothing() {
    let mut group = Group::new(3, |settings| settings.store.slave_timeout = 1000);
    group.ok(create_fifo(2)).await;
    group.ok(keyed("a1").request("a1")).await;
    let master = group.settled().await;
    let peer = group.rigs[master].peer();

    for member in (0..3).filter(|member| *member != master) {
        group.rigs[member].kill();
    }
    assert!(!peer.call(request(&wanted(32))).await.is_success());
}

#[tokio::test]
async fn no_power_loss_frees_a_key_that_a_consumer_has_received() {
    let disk = MemoryDisk::default();
    let mut popper = crashes::on_with(&disk, still_clock(), 0, with_default_flush).await.with_keys(BODIES).await;
    popper.restart().await;

    let is_held = Arc::new(std::sync::atomic::AtomicU64::new(0));
    let stamp = is_held.clone();
    disk.record(move || stamp.load(std::sync::atomic::Ordering::SeqCst));
    let held = hold_three_keys(&popper.peer).await;
    is_held.store(1, std::sync::atomic::Ordering::SeqCst);
    popper.rig.stop().await;

    let mut images = Vec::new();
    disk.recorded().images(&Plan { kind_max: 1, drawn: 1, seed: 1 }, &mut |image| {
        if image.stamp == 1 && !image.is_whole {
            images.push(image.disk());
        }
        images.len() < 4
    });
    assert!(!images.is_empty());
    for disk in images {
        let mut crashed = crashes::on(&disk, Arc::new(ManualClock::new(popper.clock.now_ms())), 0).await;
        check_successor(&crashed.peer, &crashed.clock, &held).await;
        crashed.rig.stop().await;
    }
}

#[tokio::test]
async fn a_full_disk_stops_no_consumer_and_a_clean_stop_then_repeats_nothing() {
    let disk = MemoryDisk::default();
    let mut popper = crashes::on(&disk, still_clock(), 0).await.with_keys(BODIES).await;
    popper.peer.try_send("Other", "x").await;
    crashes::set_free_bytes(&popper, &disk, 1 << 35).await;

    let held = hold_three_keys(&popper.peer).await;
    popper.restart().await;
    check_successor(&popper.peer, &popper.clock, &held).await;
}

#[tokio::test]
async fn the_keys_stay_held_after_a_kill_while_the_disk_is_too_full_for_producers() {
    let disk = MemoryDisk::default();
    let mut popper = crashes::on(&disk, still_clock(), 0).await.with_keys(BODIES).await;
    popper.peer.try_send("Other", "x").await;
    crashes::set_free_bytes(&popper, &disk, (1 << 40) / 100 * 8).await;

    let held = hold_three_keys(&popper.peer).await;
    popper.kill_and_start();
    check_successor(&popper.peer, &popper.clock, &held).await;
}

/// With a record of its own, a master that was replaced could not follow its successor.
#[tokio::test]
async fn a_restart_appends_nothing_until_a_key_changes() {
    let mut popper = Popper::keyed(BODIES).await;
    let held = hold_three_keys(&popper.peer).await;
    popper.rig.settle().await;
    let log_end = async |peer: &Peer| peer.runtime().await.remove("commitLogMaxOffset");
    let old_end = log_end(&popper.peer).await;

    popper.kill_and_start();
    popper.rig.settle().await;
    assert_eq!(log_end(&popper.peer).await, old_end);

    ack(&popper.peer, named(&held, "c1")).await;
    popper.restart().await;
    assert_eq!(drain(&popper.peer).await, "c2 c3");
}

/// A scarce disk loses log files of any age, and with them the last copy of the windows.
#[tokio::test]
async fn the_keys_outlive_the_log_file_of_their_records() {
    for is_killed in [false, true] {
        let mut site = Site::alone().await;
        site.ok(create_fifo(2)).await;
        let peer = site.master().await;
        send(&peer, BODIES).await;
        let held = hold_three_keys(&peer).await;
        site.rig(0).settle().await;

        let end = site.roll().await;
        site.disks[0].set_foreign(87);
        site.delete_to(end).await;
        site.disks[0].set_foreign(0);

        if is_killed {
            site.rig(0).settle().await;
            site.group.rigs[0].kill();
            site.group.rigs[0].start();
        } else {
            site.group.rigs[0].restart().await;
        }
        check_successor(&site.master().await, &site.group.clock, &held).await;
    }
}

/// RocketMQ knows only the group's offset and the file of locks.
#[tokio::test]
async fn another_program_finds_the_queue_locked_from_its_first_open_message() {
    let mut popper = Popper::keyed(BODIES).await;
    let held = hold_three_keys(&popper.peer).await;
    assert!(held.iter().all(|got| got.handle.split(' ').nth(3) != Some("999")));
    popper.rig.stop().await;

    let read = |name: &str| json::parse_value(&std::fs::read(popper.rig.store_path(name)).unwrap()).unwrap();
    assert_eq!(read("config/consumerOffset.json")["offsetTable"]["T@g"]["0"], 0);
    let lock = &read(ORDER_FILE)["table"]["T@g"]["0"];
    assert_eq!(lock["o"], serde_json::json!([0]));
    assert_eq!(lock["popTime"].as_i64().unwrap() + lock["i"].as_i64().unwrap(), popper.clock.now_ms() + DAY_MS);
}

#[tokio::test]
async fn a_lock_that_another_program_has_taken_since_replaces_the_keys() {
    let mut popper = Popper::keyed(BODIES).await;
    hold_three_keys(&popper.peer).await;
    popper.rig.stop().await;

    popper.clock.advance(2 * DAY_MS);
    let pop_time_ms = popper.clock.now_ms();
    let lock = format!(r#"{{"table":{{"T@g":{{0:{{"cm":1,"i":60000,"o":[0,1,2],"popTime":{pop_time_ms}}}}}}}}}"#);
    std::fs::write(popper.rig.store_path(ORDER_FILE), lock).unwrap();
    popper.rig.start();
    popper.peer = popper.rig.peer();
    assert_eq!(drain(&popper.peer).await, "");

    for offset in [1, 2] {
        let handle = format!("0 {pop_time_ms} 60000 999 0 broker-a 0 {offset}");
        popper.ack(&PoppedMessage { body: String::new(), topic: "T", queue_id: 0, offset, handle }).await;
    }
    assert_eq!(names(&popper.pop(32).await), "a2 b2 c2");
}
