//! Routine retention drops no log and moves no master, and neither a repair nor full disks prevent an election.

use std::path::{Path, PathBuf};

use raptormq_store::CleanOptions;
use raptormq_store::disk::{Disk as _, Usage};
use tokio::time::sleep;

use crate::simulation::{Quality, Vendor, World, check, ms};
use crate::switches::{epoch_count, running};

/// Longer than every delay before a handover or a refill.
const QUIET_MS: u64 = 40_000;

/// Plays a script on a running group of three, in DLedger mode and in controller mode. The script gets the master.
fn check_both_modes(script: impl AsyncFn(&mut World, usize)) {
    for has_controllers in [false, true] {
        check(3, async |world| {
            world.send_period = ms(100);
            if has_controllers {
                world.add_controllers(Vendor::RaptorMq(1));
                world.start_all();
                world.synced().await;
            }
            let master = running_with_files(world).await;
            script(world, master).await;
        });
    }
}

/// Starts the group, and returns its master once the log has ten files.
async fn running_with_files(world: &mut World) -> usize {
    let master = running(world).await;
    let store = &world.broker(master).store;
    world.until("the log has ten files", |_| store.log_max_offset() as u64 > 10 * store.log_file_bytes()).await;
    master
}

fn first_file(world: &World, machine: usize) -> PathBuf {
    Path::new("/store/commitlog").join(format!("{:020}", world.broker(machine).store.log_min_offset()))
}

/// Makes a member delete its first file as expired, and then raises its retention. The others take that file for
/// unexpired, as they also do while they keep a file for timer messages.
async fn expire_first_file(world: &World, machine: usize) {
    let broker = world.broker(machine);
    // This exceeds the difference between the members' clocks.
    broker.clock.advance(1_200_000);
    broker.store.set_clean_options(CleanOptions { reserved_ms: 60_000, ..CleanOptions::default() });
    world.machines[machine].disk.set_modified(&first_file(world, machine), 0);
    run_deletion(world, machine).await;
    broker.store.set_clean_options(CleanOptions::default());
}

/// Makes a member lose exactly one unexpired file.
async fn lose_first_file(world: &World, machine: usize) {
    world.machines[machine].disk.remove(&first_file(world, machine)).unwrap();
    run_deletion(world, machine).await;
}

/// Fills every disk to 85 %, where the next file makes a member delete an unexpired one.
async fn fill_disks_to_limit(world: &World) {
    for (machine, broker) in world.brokers() {
        let usage = Usage { total_bytes: 100 << 30, used_bytes: 85 << 30, free_bytes: 15 << 30 };
        world.machines[machine].disk.set_usage(Path::new("/store"), usage);
        broker.store.set_clean_options(CleanOptions::default());
    }
    // The members report their space.
    sleep(ms(6000)).await;
}

async fn run_deletion(world: &World, machine: usize) {
    let store = &world.broker(machine).store;
    let start = store.log_min_offset();
    store.delete_expired_files();
    world.until("a file is deleted", |_| store.log_min_offset() > start).await;
}

/// Checks that the master keeps its role, and that no member drops its log or says that it lacks files.
async fn assert_stays_quiet(world: &World) {
    let restart_counts = || world.brokers().map(|(_, broker)| broker.store.log_restart_count()).collect::<Vec<_>>();
    let restarts_before = restart_counts();
    let epochs_before = epoch_count(world);

    sleep(ms(QUIET_MS)).await;

    assert_eq!(epoch_count(world), epochs_before);
    assert_eq!(restart_counts(), restarts_before);
    let warnings = world.ledger.lock().warnings.clone();
    assert!(warnings.iter().all(|(_, line)| !line.contains("lacks unexpired")), "{warnings:?}");
}

#[test]
fn a_master_does_not_hand_over_to_a_member_that_still_has_its_expired_files() {
    check_both_modes(async |world, master| {
        expire_first_file(world, master).await;
        assert_stays_quiet(world).await;
    });
}

#[test]
fn a_restarted_slave_does_not_refill_for_its_expired_files() {
    check_both_modes(async |world, master| {
        let slave = (master + 1) % 3;
        expire_first_file(world, slave).await;
        world.kill(slave).await;
        world.start(slave);
        assert_stays_quiet(world).await;
    });
}

#[test]
fn a_member_that_was_filled_after_files_had_expired_does_not_miss_them() {
    check_both_modes(async |world, master| {
        let new = (master + 1) % 3;
        world.has_expired_files = true;
        expire_first_file(world, master).await;
        world.wipe(new).await;
        world.start(new);
        world.verify().await;
        world.until("the new member adopts the expiry", |world| world.broker(new).store.expired_before() > 0).await;

        world.kill(master).await;
        world.served().await;
        world.start(master);
        assert_stays_quiet(world).await;
    });
}

#[test]
fn a_report_that_is_stale_for_a_second_causes_no_handover() {
    check_both_modes(async |world, master| {
        for _ in 0..3 {
            lose_first_file(world, master).await;
            sleep(ms(1100)).await;
            tokio::join!(lose_first_file(world, (master + 1) % 3), lose_first_file(world, (master + 2) % 3));
            sleep(ms(3000)).await;
        }
        assert_eq!(epoch_count(world), 1);
    });
}

#[test]
fn nearly_equal_disks_move_no_master_but_a_much_longer_log_does() {
    check_both_modes(async |world, master| {
        let slave = (master + 1) % 3;
        let emptiest = (master + 2) % 3;
        fill_disks_to_limit(world).await;
        lose_first_file(world, master).await;
        assert_stays_quiet(world).await;

        let middle = world.broker(master).store.log_max_offset() / 2;
        while world.broker(master).store.log_min_offset() < middle {
            tokio::join!(lose_first_file(world, master), lose_first_file(world, slave));
        }
        world.until("the longest log leads", |world| world.ledger.lock().newest.1 == emptiest).await;
    });
}

#[test]
fn a_slave_that_lacks_one_file_of_a_nearly_equal_disk_is_complete() {
    check_both_modes(async |world, master| {
        let slave = (master + 1) % 3;
        fill_disks_to_limit(world).await;
        lose_first_file(world, slave).await;
        assert_stays_quiet(world).await;
        if !world.controllers.is_empty() {
            assert!(!world.broker(slave).agent().is_incomplete(), "the slave would not be ready");
        }
    });
}

#[test]
fn a_preferred_member_with_the_fullest_disk_neither_gives_up_the_role_nor_takes_it_back() {
    check(3, async |world| {
        for machine in &mut world.machines {
            machine.options.group.preferred = vec![0];
        }
        assert_eq!(running_with_files(world).await, 0);
        fill_disks_to_limit(world).await;
        lose_first_file(world, 0).await;
        assert_stays_quiet(world).await;

        world.kill(0).await;
        world.served().await;
        world.start(0);
        fill_disks_to_limit(world).await;
        assert_ne!(world.served().await, 0);

        lose_first_file(world, 1).await;
        lose_first_file(world, 2).await;
        world.until("n0 leads once the logs are equal", |world| world.ledger.lock().newest.1 == 0).await;
    });
}

#[test]
fn a_master_that_fails_during_a_repair_is_replaced() {
    for restarts in [false, true] {
        check_both_modes(async |world, master| {
            let repaired = (master + 1) % 3;
            let complete = (master + 2) % 3;
            *world.net.quality.lock() = Quality { bytes_per_ms: Some(60), ..Quality::default() };
            lose_first_file(world, repaired).await;
            world.until("the log is dropped", |world| world.broker(repaired).store.position().is_filling).await;
            world.until("the copy is under way", |world| world.broker(repaired).store.log_max_offset() > 60_000).await;

            world.kill(master).await;
            if restarts {
                world.kill(repaired).await;
                world.start(repaired);
            }
            assert!(world.broker(repaired).store.position().is_filling);
            world.until("the complete member serves", |world| world.ledger.lock().newest.1 == complete).await;
            world.verify().await;
        });
    }
}

/// Waits for a master whose epoch a majority has reached, and checks that it shows all acknowledged messages.
async fn established_master(world: &World) -> usize {
    let find = |world: &World| {
        let mut terms = world.brokers().filter_map(|(machine, broker)| Some((machine, broker.store.term()?)));
        terms.find(|(_, term)| term.confirmed().value() >= term.start).map(|(machine, _)| machine)
    };
    world.until("a master is established", |world| find(world).is_some()).await;

    let master = find(world).unwrap();
    let store = &world.broker(master).store;
    assert!(store.visible_end(&store.queue("T", 0).unwrap()).unwrap() >= world.ledger.lock().end());
    master
}

async fn exhaust_disk(world: &World, machine: usize) {
    world.set_free_bytes(machine, 0);
    world.until("the disk is full", |world| !world.broker(machine).store.is_writeable()).await;
}

#[test]
fn a_group_with_full_disks_elects_a_master_that_rejects_sends() {
    check(3, async |world| {
        let master = running(world).await;
        for step in [1, 2, 0] {
            exhaust_disk(world, (master + step) % 3).await;
        }
        let appended_count = world.ledger.lock().appended_count;

        world.kill(master).await;
        established_master(world).await;
        sleep(ms(10_000)).await;
        assert_eq!(world.ledger.lock().appended_count, appended_count);

        for machine in 0..3 {
            world.set_free_bytes(machine, 1 << 40);
        }
        world.start(master);
        world.verify().await;
    });
}

#[test]
fn a_full_master_whose_log_fits_on_no_slave_gives_way() {
    check(3, async |world| {
        let master = running(world).await;
        let slaves = [1, 2].map(|step| (master + step) % 3);
        tokio::join!(exhaust_disk(world, slaves[0]), exhaust_disk(world, slaves[1]));
        let log_end = |machine| world.broker(machine).store.log_max_offset();
        world.until("the master is files ahead", |_| log_end(master) > log_end(slaves[0]) + (128 << 10)).await;
        exhaust_disk(world, master).await;

        // Without the third member, only the longest log is a safe choice.
        world.isolate(slaves[1]);
        let store = &world.broker(master).store;
        let epoch = store.fenced_epoch();
        world.broker(master).elector.resign(epoch);
        world.until("the master is elected again", |_| store.position().epoch > epoch).await;

        world.net.heal();
        assert_ne!(established_master(world).await, master);
    });
}
