//! Members whose log lacks records, and masters that cannot confirm.

use raptormq_controller::Role;
use raptormq_store::disk::memory::Fate;
use tokio::time::sleep;

use crate::bad_input::assert_warned_once;
use crate::simulation::{Quality, World, check, ms};
use crate::switches::{epoch_count, running};

async fn delete_files(world: &World, machine: usize) {
    world.crowd_disk(machine);
    world.until("files are deleted", |world| world.broker(machine).store.log_min_offset() > 0).await;
}

#[test]
fn a_preferred_member_that_deleted_files_leads_again_only_after_it_has_space_and_has_refilled() {
    check(3, async |world| {
        world.machines.iter_mut().for_each(|machine| machine.options.group.preferred = vec![0]);
        assert_eq!(running(world).await, 0);
        delete_files(world, 0).await;
        sleep(ms(8000)).await;
        assert_ne!(world.served().await, 0);
        assert_warned_once(world, 0, "it copies them when its disk has space");
        world.set_free_bytes(0, 1 << 40);
        world.until("n0 is master", |world| world.ledger.lock().newest.1 == 0).await;
        assert_eq!((world.log_starts(), world.ledger.lock().served_from), (vec![0; 3], 0));
        assert_eq!(epoch_count(world), 3);
        world.verify().await;
    });
}

#[test]
fn a_member_refills_only_while_a_majority_remains_without_it() {
    check(3, async |world| {
        let master = running(world).await;
        let [incomplete, other] = [1, 2].map(|step| (master + step) % 3);
        delete_files(world, incomplete).await;
        world.kill(other).await;
        world.set_free_bytes(incomplete, 1 << 40);
        sleep(ms(10_000)).await;
        assert!(world.broker(incomplete).store.log_min_offset() > 0);
        assert_warned_once(world, incomplete, "when a majority of the group is up to date without it");
        world.start(other);
        world.verify().await;
        assert_eq!(world.log_starts(), [0; 3]);
    });
}

#[test]
fn the_role_stays_when_all_disks_fill_together() {
    check(3, async |world| {
        running(world).await;
        (0..3).for_each(|machine| world.crowd_disk(machine));
        sleep(ms(40_000)).await;
        assert!(world.log_starts().iter().all(|start| *start > 0));
        assert_eq!(epoch_count(world), 1);
    });
}

#[test]
fn an_incomplete_member_serves_when_the_complete_one_copies_nothing() {
    check(3, async |world| {
        let master = running(world).await;
        let [incomplete, stuck] = [1, 2].map(|step| (master + step) % 3);
        delete_files(world, incomplete).await;
        world.net.cut((master, stuck));
        world.served().await;
        world.served().await;
        world.net.wrong_mtus.lock().insert(incomplete);
        world.kill(master).await;
        world.until("it serves", |world| world.broker(incomplete).store.term().is_some()).await;
        assert_warned_once(world, incomplete, "serves as master although it lacks unexpired log files");
    });
}

#[test]
fn blank_members_wait_for_one_that_is_recovering() {
    check(3, async |world| {
        world.give_store(0, 30);
        let port = world.net.listen(0);
        world.start(1);
        world.start(2);
        sleep(ms(30_000)).await;
        assert_warned_once(world, 1, "does not respond, as during recovery; waiting for n0");
        drop(port);
        world.start(0);
        assert_eq!(world.served().await, 0);
        world.verify().await;
    });
}

#[test]
fn a_member_with_copied_metadata_waits_for_the_log() {
    check(3, async |world| {
        world.give_store(0, 30);
        world.machines[1].hardware.lock().has_copied_config = true;
        world.start(1);
        world.start(2);
        sleep(ms(30_000)).await;
        assert_warned_once(world, 2, "with existing messages or topics needs all its members; start or reconnect n0");
        world.start(0);
        assert_eq!(world.served().await, 0);
        world.verify().await;
    });
}

#[test]
fn a_preferred_master_that_confirms_nothing_warns_hands_over_and_does_not_come_back_at_once() {
    check(3, async |world| {
        world.machines.iter_mut().for_each(|machine| machine.options.group.preferred = vec![0]);
        assert_eq!(running(world).await, 0);
        world.net.wrong_mtus.lock().insert(0);
        world.until("another member serves", |world| world.ledger.lock().newest.1 != 0).await;
        assert_warned_once(
            world,
            0,
            "do not confirm this master's log, so sends fail, and it is handing over its role",
        );
        sleep(ms(15_000)).await;
        assert_eq!(epoch_count(world), 2);
    });
}

#[test]
fn a_long_first_copy_is_reported_and_is_no_reason_to_hand_over() {
    check(3, async |world| {
        world.send_period = ms(1000);
        world.give_store(0, 400);
        *world.net.quality.lock() = Quality { bytes_per_ms: Some(60), ..Quality::default() };
        world.start_all();
        world.served().await;
        assert_warned_once(world, 0, "rejects sends until a majority has copied its log; waiting for n1, n2");
        assert!(matches!(world.broker(0).role(), Role::Master { epoch: 1, .. }));
    });
}

pub(crate) async fn crash(world: &mut World, machine: usize, fate: Fate) {
    world.kill(machine).await;
    world.machines[machine].disk = world.machines[machine].disk.after_crash(|_, _| fate);
}

#[test]
fn a_member_that_lost_power_does_not_elect_one_that_lags() {
    for (victim, whole) in [(0, 1), (1, 0)] {
        check(3, async |world| {
            let master = running(world).await;
            let [victim, whole, behind] = [victim, whole, 2].map(|step| (master + step) % 3);
            world.kill(behind).await;
            world.served().await;
            world.kill(whole).await;
            crash(world, victim, Fate::Lost).await;
            world.start(victim);
            world.start(behind);
            sleep(ms(30_000)).await;
            assert_eq!(epoch_count(world), 1);
            assert_warned_once(world, behind, &format!("may have cost n{victim} the last messages"));
            world.start(whole);
            world.verify().await;
        });
    }
}

#[test]
fn a_group_that_lost_power_everywhere_resumes_with_all_members_or_later_with_a_majority() {
    for (returning, pause_ms) in [(3, 0..3000), (2, 9000..13_000)] {
        check(3, async |world| {
            running(world).await;
            for machine in 0..3 {
                crash(world, machine, Fate::Kept).await;
            }
            let began = tokio::time::Instant::now();
            (0..returning).for_each(|machine| world.start(machine));
            world.verify().await;
            assert!(pause_ms.contains(&began.elapsed().as_millis()), "{:?}", began.elapsed());
            world.start_all();
            world.verify().await;
            world.kill(world.served().await).await;
            world.served().await;
        });
    }
}
