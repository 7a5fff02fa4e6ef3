//! Mistakes in the settings and files. Each gets one warning, and leaves the running group alone.

use raptormq_controller::Role;
use tokio::time::{Instant, sleep};

use super::{VENDORS, check, running, warned};
use crate::simulation::{Vendor, World, address_of, ms};
use crate::switches::epoch_count;

/// The machine with the mistake. The group runs on the two before it.
const NEWCOMER: usize = 2;

/// Starts a broker that `prepare` has misconfigured beside a running group, given its master.
fn check_newcomer(vendor: Vendor, warning: &str, prepare: impl FnOnce(&mut World, usize)) {
    check(vendor, 3, async |world| {
        let newcomer = world.machines.pop().unwrap();
        let master = running(world).await;
        world.machines.push(newcomer);
        prepare(world, master);
        world.start(NEWCOMER);
        warned(world, NEWCOMER, warning).await;
        let newcomer = world.broker(NEWCOMER);
        assert!(newcomer.agent().problem().unwrap().contains(warning));
        assert_eq!((newcomer.role(), newcomer.store.fenced_epoch()), (Role::None, 0));
        world.kill(NEWCOMER).await;
        sleep(ms(200)).await;
        assert_eq!((world.served().await, epoch_count(world)), (master, 1));
    });
}

#[test]
fn an_address_at_which_no_controller_listens() {
    for (machine, warning) in
        [(7, "no controller responds (cannot connect to host7:2"), (0, "host0:2 is not a controller")]
    {
        check_newcomer(Vendor::RocketMq, warning, |world, _| {
            *world.settings(NEWCOMER).controllers.lock() = vec![address_of(machine)];
        });
    }
}

#[test]
fn a_copied_identity_file() {
    for vendor in VENDORS {
        check_newcomer(vendor, "brokerIdentity", |world, master| {
            let identity = world.machines[master].hardware.lock().identity.clone();
            world.machines[NEWCOMER].hardware.lock().identity = identity;
        });
    }
}

/// Starts a running group, and gives the stopped newcomer the identity of its slave, which it returns.
async fn copy_slaves_identity(world: &mut World) -> usize {
    let newcomer = world.machines.pop().unwrap();
    let slave = 1 - running(world).await;
    world.machines.push(newcomer);
    let identity = world.machines[slave].hardware.lock().identity.clone();
    world.machines[NEWCOMER].hardware.lock().identity = identity;
    slave
}

#[test]
fn a_rejected_copy_does_not_take_the_id_when_the_original_stops() {
    for vendor in VENDORS {
        check(vendor, 3, async |world| {
            let original = copy_slaves_identity(world).await;
            world.start(NEWCOMER);
            warned(world, NEWCOMER, "brokerIdentity").await;
            sleep(ms(2000)).await;
            world.kill(original).await;
            sleep(ms(5000)).await;
            assert_eq!(world.broker(NEWCOMER).role(), Role::None);
            world.kill(NEWCOMER).await;
        });
    }
}

#[test]
fn a_broker_whose_id_was_taken_while_it_was_cut_off_gives_up_its_role() {
    check(Vendor::RaptorMq(1), 3, async |world| {
        let original = copy_slaves_identity(world).await;
        world.isolate(original);
        world.start(NEWCOMER);
        world.until("the copy follows", |world| world.broker(NEWCOMER).role() != Role::None).await;
        world.net.heal();
        world.until("the original gives up", |world| world.broker(original).role() == Role::None).await;
        assert!(world.broker(original).agent().problem().unwrap().contains("brokerIdentity"));
        world.kill(original).await;
    });
}

#[test]
fn a_broker_name_of_another_cluster() {
    for vendor in VENDORS {
        check_newcomer(vendor, "cluster", |world, _| world.settings(NEWCOMER).options.cluster_name = "West".into());
    }
}

#[test]
fn a_broker_that_is_killed_at_any_step_of_its_first_start_takes_one_id_and_becomes_master() {
    for vendor in [Vendor::RaptorMq(1), Vendor::RocketMq] {
        for delay_ms in (0..60).step_by(4) {
            check(vendor, 1, async |world| {
                for controller in world.all_controllers() {
                    world.start(controller);
                }
                sleep(ms(3000)).await;

                world.start(0);
                sleep(ms(delay_ms)).await;
                world.cut_power(0).await;

                let began = Instant::now();
                world.start(0);
                world.served().await;
                assert!(began.elapsed() < ms(1000));
                assert_eq!(world.machines[0].hardware.lock().identity.assigned, "East#b#1");
            });
        }
    }
}
