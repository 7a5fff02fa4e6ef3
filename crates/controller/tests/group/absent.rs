//! When a majority resumes without an absent member, and when it must wait for it.

use raptormq_store::disk::memory::Fate;
use tokio::time::{Instant, sleep};

use crate::incomplete::crash;
use crate::simulation::{World, check, ms};
use crate::switches::{epoch_count, running};

/// Starts three members and stops a slave. Returns the master, the other slave and the absent one.
async fn in_maintenance(world: &mut World) -> [usize; 3] {
    let master = running(world).await;
    let machines = [0, 1, 2].map(|step| (master + step) % 3);
    world.kill(machines[2]).await;
    sleep(ms(1000)).await;
    machines
}

/// Checks that nobody is elected until the absent member returns, and that nothing is lost.
async fn assert_waits(world: &mut World) {
    let before = epoch_count(world);
    sleep(ms(15_000)).await;
    assert_eq!(epoch_count(world), before);
    world.start_all();
    world.verify().await;
}

#[test]
fn a_bare_majority_resumes_after_each_crash_of_its_master() {
    for count in [3, 5] {
        check(count, async |world| {
            running(world).await;
            for machine in 0..count / 2 {
                world.kill(machine).await;
            }

            for _ in 0..3 {
                sleep(ms(1000)).await;
                let master = world.served().await;
                crash(world, master, Fate::Lost).await;
                world.start(master);
                world.verify().await;
            }

            world.start_all();
            world.verify().await;
        });
    }
}

#[test]
fn a_restarted_master_resumes_with_a_slave_that_has_crashed() {
    check(3, async |world| {
        let [master, slave, _] = in_maintenance(world).await;
        world.kill(master).await;
        crash(world, slave, Fate::Lost).await;
        world.start(master);
        world.start(slave);
        world.verify().await;
    });
}

#[test]
fn a_member_that_has_returned_is_awaited_again() {
    for is_in_later_epoch in [false, true] {
        check(3, async |world| {
            let [master, slave, absent] = in_maintenance(world).await;
            let recorded = world.machines[master].hardware.lock().json()["departures"].clone();

            world.kill(slave).await;
            if is_in_later_epoch {
                world.kill(master).await;
                world.start(master);
            }
            world.start(absent);
            world.verify().await;

            crash(world, master, Fate::Lost).await;
            world.kill(absent).await;
            if is_in_later_epoch {
                // As if it had not written its departures since.
                world.machines[master].hardware.lock().set_field("departures", recorded);
            }

            world.start(master);
            world.start(slave);
            assert_waits(world).await;
        });
    }
}

#[test]
fn a_member_receives_nothing_while_its_departure_is_on_disk() {
    check(3, async |world| {
        let [master, slave, absent] = in_maintenance(world).await;
        world.kill(slave).await;
        world.machines[master].hardware.lock().refuses_votes = true;
        world.start(absent);
        let before = world.broker(absent).store.position();
        sleep(ms(3000)).await;
        assert_eq!(world.broker(absent).store.position(), before);
        world.machines[master].hardware.lock().refuses_votes = false;
        world.verify().await;
    });
}

#[test]
fn a_slave_that_lacks_what_the_absent_member_had_is_not_elected() {
    check(3, async |world| {
        let master = running(world).await;
        let [slave, absent] = [1, 2].map(|step| (master + step) % 3);

        world.machines[slave].hardware.lock().stalled_until = Some(Instant::now() + ms(2000));
        sleep(ms(100)).await;
        let flushed = world.machines[master].disk.after_crash(|_, _| Fate::Lost);
        world.served().await;

        world.kill(absent).await;
        let is_recorded = |world: &World| {
            world.machines[master].hardware.lock().json()["departures"].get(absent.to_string()).is_some()
        };
        world.until("the departure is recorded", is_recorded).await;

        world.kill(slave).await;
        world.kill(master).await;
        world.machines[master].disk = flushed;

        world.start(master);
        world.start(slave);
        assert_waits(world).await;
    });
}

#[test]
fn a_moved_store_joins_without_the_absent_member_only_at_an_operators_request() {
    for moved in 0..2 {
        check(3, async |world| {
            let moved = in_maintenance(world).await[moved];
            world.kill(moved).await;
            world.take_copy(moved);
            world.restore_copy(moved).await;
            world.start(moved);
            sleep(ms(15_000)).await;

            let member = world.broker(moved).member.clone().unwrap();
            assert!(member.awaits_absent_member());
            member.force_election();
            world.verify().await;

            world.start_all();
            world.verify().await;
        });
    }
}

#[test]
fn an_outdated_copy_that_is_forced_to_join_reuses_no_epoch() {
    check(3, async |world| {
        let [restored, witness, behind] = in_maintenance(world).await;
        world.take_copy(restored);
        world.kill(restored).await;
        world.start(restored);
        world.verify().await;
        let used = world.broker(witness).store.position().epoch;

        world.kill(witness).await;
        world.restore_copy(restored).await;
        world.ledger.lock().messages.clear();

        world.start(restored);
        world.start(behind);
        world.broker(restored).member.as_ref().unwrap().force_election();
        world.verify().await;
        assert!(world.broker(behind).store.position().epoch > used);
    });
}
