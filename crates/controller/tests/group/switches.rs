//! When the master changes, and when it does not. Times are the simulated clock's, so they do not depend on the machine.

use std::time::Duration;

use raptormq_controller::Role;
use tokio::time::{Instant, sleep};

use crate::simulation::{Quality, World, check, ms, options};

/// Starts all members, and returns the master once the group is stable.
pub(crate) async fn running(world: &mut World) -> usize {
    world.start_all();
    world.verify().await;
    sleep(ms(400)).await;
    world.served().await
}

pub(crate) fn longest_pause(world: &World) -> Duration {
    world.ledger.lock().acks.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap()
}

pub(crate) fn epoch_count(world: &World) -> usize {
    world.ledger.lock().masters.len()
}

#[test]
fn a_killed_or_leaving_master_is_replaced_without_waiting_for_a_timeout() {
    check(3, async |world| {
        for round in 0..12 {
            let master = running(world).await;
            if round % 2 == 0 {
                world.broker(master).elector.leave().await;
                assert!(matches!(world.broker(master).role(), Role::Slave { .. }));
            }
            world.kill(master).await;
            assert_ne!(world.served().await, master);
        }
        assert!(longest_pause(world) < ms(200), "{:?}", longest_pause(world));
        assert_eq!(epoch_count(world), 13);
        assert_eq!(world.ledger.lock().warnings, []);
    });
}

#[test]
fn a_stopping_master_waits_for_slow_last_appends_but_not_for_hung_ones() {
    for (drain_ms, is_awaited) in [(3000, true), (60_000, false)] {
        check(3, async |world| {
            let master = running(world).await;
            world.machines[master].hardware.lock().drain_ms = Some(drain_ms);
            world.broker(master).elector.leave().await;
            assert!(matches!(world.broker(master).role(), Role::Slave { .. }));
            assert_eq!(world.machines[master].hardware.lock().drain_ms.take().is_none(), is_awaited);
            world.kill(master).await;
        });
    }
}

#[test]
fn a_master_that_is_cut_off_stops_by_itself_and_is_replaced() {
    check(5, async |world| {
        let master = running(world).await;
        world.isolate(master);
        // The Raft leader is cut off with it.
        world.isolate(usize::from(master == 0));
        sleep(ms(510)).await;
        assert!(world.broker(master).store.term().is_none());
        assert_ne!(world.served().await, master);
        assert!(longest_pause(world) < ms(700), "{:?}", longest_pause(world));
    });
}

#[test]
fn a_master_that_reaches_a_majority_stays() {
    check(3, async |world| {
        let master = running(world).await;
        let [first, second] = [1, 2].map(|step| (master + step) % 3);
        for ways in
            [&[(master, first)][..], &[(first, master)], &[(first, second)], &[(master, first), (first, master)]]
        {
            for route in ways {
                world.net.cut(*route);
            }
            sleep(ms(2000)).await;
            world.net.heal();
            world.verify().await;
        }

        world.net.reset(master);
        world.verify().await;

        for machine in &world.machines {
            machine.hardware.lock().stopped_until = Some(Instant::now() + ms(30_000));
        }
        world.verify().await;

        world.kill(first).await;
        world.kill(second).await;
        running(world).await;
        assert_eq!(epoch_count(world), 1);
    });
}

#[test]
fn a_group_on_overloaded_machines_settles() {
    check(3, async |world| {
        world.send_period = ms(300);
        *world.net.quality.lock() = Quality { delay_ms: 50, ..Quality::default() };
        for machine in &world.machines {
            machine.hardware.lock().sync_ms = 300;
        }
        world.start_all();

        let mut counts = Vec::new();
        for _ in 0..40 {
            for machine in &world.machines {
                machine.hardware.lock().stopped_until = Some(Instant::now() + ms(world.random.u64(..1200)));
            }
            sleep(ms(1500)).await;
            counts.push(epoch_count(world));
        }

        assert!(counts[19] > 0 && counts[39] <= counts[19] + 1, "{counts:?}");
        world.verify().await;
    });
}

#[test]
fn the_preferred_member_takes_over_once_it_has_caught_up() {
    check(3, async |world| {
        for machine in &mut world.machines {
            machine.options.group.preferred = vec![2];
        }
        assert_eq!(running(world).await, 2);
        world.kill(2).await;
        world.served().await;
        world.machines[2].hardware.lock().stalled_until = Some(Instant::now() + ms(4000));
        world.start(2);
        sleep(ms(3900)).await;
        assert_eq!(epoch_count(world), 2);
        world.until("n2 is master", |world| world.ledger.lock().newest.1 == 2).await;
        assert!(longest_pause(world) < ms(200), "{:?}", longest_pause(world));
        world.verify().await;
    });
}

#[test]
fn a_member_that_missed_many_elections_is_needed_for_the_next() {
    check(3, async |world| {
        running(world).await;
        world.kill(2).await;
        for round in 0..20 {
            let master = world.served().await;
            world.kill(master).await;
            world.start(if round < 19 { master } else { 2 });
        }
        world.verify().await;
    });
}

#[test]
fn a_group_of_one_serves_again_after_each_start() {
    check(1, async |world| {
        for _ in 0..3 {
            running(world).await;
            world.broker(0).elector.leave().await;
            world.kill(0).await;
        }
        assert_eq!(epoch_count(world), 3);
    });
}

#[test]
fn two_empty_members_of_three_begin_and_the_third_joins_later() {
    check(3, async |world| {
        world.start(1);
        world.start(2);
        let master = world.served().await;
        running(world).await;
        world.kill(master).await;
        world.verify().await;
    });
}

#[test]
fn a_migration_waits_for_all_and_the_fullest_store_wins() {
    check(3, async |world| {
        for machine in &mut world.machines {
            machine.options.group.preferred = vec![0];
        }
        world.give_store(1, 20);
        world.give_store(2, 30);
        world.start(0);
        world.start(1);
        sleep(ms(12_000)).await;
        assert_eq!(epoch_count(world), 0);
        world.start(2);
        assert_eq!(world.served().await, 2);
        world.verify().await;
    });
}

#[test]
fn a_classic_store_that_comes_after_the_group_has_begun_keeps_its_messages() {
    check(3, async |world| {
        world.give_store(0, 30);
        world.ledger.lock().messages.clear();
        world.start(1);
        world.start(2);
        world.served().await;
        // Its consumer reads other messages than the group's.
        let ledger = std::mem::take(&mut world.ledger);
        world.start(0);
        let before = world.broker(0).store.position();
        sleep(ms(2000)).await;
        assert_eq!((world.broker(0).store.position(), world.ledger.lock().end()), (before, 30));
        assert_eq!((epoch_count(world), ledger.lock().masters.len()), (0, 1));
    });
}

#[test]
fn members_are_added_and_removed_by_deleting_the_group_file_on_all() {
    check(5, async |world| {
        for count in [1, 3, 5, 3] {
            for machine in 0..5 {
                world.kill(machine).await;
            }
            for machine in 0..count {
                world.machines[machine].hardware.lock().saved = None;
                world.machines[machine].options = options(machine, count);
                world.start(machine);
            }
            world.verify().await;
        }
    });
}

#[test]
fn members_without_their_group_files_wait_for_the_one_that_has_the_last_messages() {
    check(5, async |world| {
        running(world).await;
        world.kill(0).await;
        world.kill(1).await;
        sleep(ms(500)).await;
        world.served().await;
        for machine in 2..5 {
            world.kill(machine).await;
        }

        let before = epoch_count(world);
        world.machines[2].hardware.lock().refuses_votes = true;
        for machine in 0..3 {
            world.machines[machine].hardware.lock().saved = None;
            world.machines[machine].options = options(machine, 3);
            world.start(machine);
        }
        sleep(ms(3000)).await;
        assert_eq!(epoch_count(world), before);

        world.machines[2].hardware.lock().refuses_votes = false;
        world.verify().await;
    });
}

#[test]
fn a_longer_log_of_another_group_with_the_same_epoch_is_never_elected() {
    check(3, async |world| {
        world.machines[0].options = options(0, 1);
        world.start(0);
        world.until("n0 has a long log", |world| world.ledger.lock().acks.len() > 300).await;
        world.kill(0).await;
        world.machines[0].hardware.lock().saved = None;
        world.machines[0].options = options(0, 3);

        let first = std::mem::take(&mut world.ledger);
        world.start(1);
        world.start(2);
        let master = world.served().await;

        let second = std::mem::replace(&mut world.ledger, first.clone());
        world.start(0);
        world.ledger = second;
        sleep(ms(300)).await;
        let [own, masters] = [0, master].map(|machine| world.broker(machine).store.position());
        assert!(own.epoch == masters.epoch && own.end > masters.end, "{own:?} {masters:?}");

        world.kill(master).await;
        world.start(master);
        world.served().await;
        let is_explained = |(_, line): &(usize, String)| line.contains("created without this broker's log");
        world.until("n0 reports why it stays out", |_| first.lock().warnings.iter().any(is_explained)).await;
        assert_eq!((world.broker(0).role(), world.broker(0).store.position()), (Role::None, own));
    });
}

#[test]
fn a_longer_log_of_another_group_is_not_elected_when_all_members_start_together() {
    check(3, async |world| {
        world.machines[0].options = options(0, 1);
        world.start(0);
        world.until("n0 has a long log", |world| world.ledger.lock().acks.len() > 300).await;
        world.kill(0).await;
        world.machines[0].hardware.lock().saved = None;
        world.machines[0].options = options(0, 3);

        let first = std::mem::take(&mut world.ledger);
        world.start(1);
        world.start(2);
        world.served().await;
        world.kill(1).await;
        world.kill(2).await;

        let second = std::mem::replace(&mut world.ledger, first);
        world.start(0);
        world.ledger = second;
        let log_end = world.broker(0).store.log_max_offset();
        world.start(1);
        world.start(2);

        // n0 joins before the others can elect one of them.
        world.net.cut((1, 2));
        world.net.cut((2, 1));
        sleep(ms(1000)).await;
        world.net.heal();

        assert_ne!(world.served().await, 0);
        assert_eq!(world.broker(0).store.log_max_offset(), log_end);
    });
}

#[test]
fn old_members_elect_no_master_beside_a_longer_log_of_a_single_broker() {
    check(3, async |world| {
        running(world).await;
        for machine in 0..3 {
            world.kill(machine).await;
        }

        world.wipe(0).await;
        world.ledger = Default::default();
        world.give_store(0, 500);

        // Their consumers read other messages than n0's.
        let single = std::mem::take(&mut world.ledger);
        world.start(1);
        world.start(2);
        let old = std::mem::replace(&mut world.ledger, single);
        world.start(0);

        let is_explained = |(_, line): &(usize, String)| line.contains("n0 has a longer log from outside the group");
        world.until("the members report it", |_| old.lock().warnings.iter().any(is_explained)).await;
        assert!(world.brokers().all(|(_, broker)| broker.role() == Role::None));

        world.wipe(1).await;
        world.wipe(2).await;
        assert_eq!(running(world).await, 0);
    });
}
