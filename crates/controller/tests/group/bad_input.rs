//! Misconfigured members: one clear warning, and never a second master.

use raptormq_controller::{Options, Role};
use tokio::io::AsyncWriteExt as _;
use tokio::time::sleep;

use crate::simulation::{World, check, ms, options};
use crate::switches::{epoch_count, running};

pub(crate) fn assert_warned_once(world: &World, machine: usize, fragment: &str) {
    let count =
        world.ledger.lock().warnings.iter().filter(|(at, line)| *at == machine && line.contains(fragment)).count();
    assert_eq!(count, 1, "n{machine}: {fragment}");
}

#[test]
fn a_misconfigured_member_is_rejected_and_the_group_continues() {
    type Mistake = fn(&mut Options);
    let mistakes: [(Mistake, &str); 5] = [
        (|it| it.group.name = "other".into(), "it has dLegerGroup=other, but this broker has dLegerGroup=g"),
        (|it| it.secret = "other".into(), "authentication failed: its haSharedSecret differs"),
        (|it| it.secret.clear(), "authentication failed: its haSharedSecret differs"),
        (
            |it| it.group.peers.truncate(1),
            "it has dLegerPeers=n0-host0:1, but this broker has dLegerPeers=n0-host0:1;n1-",
        ),
        (|it| it.group.me = 2, "the broker at the address of n0 has dLegerSelfId=n2"),
    ];

    for (mistake, fragment) in mistakes {
        check(3, async |world| {
            world.send_period = ms(300);
            for machine in &mut world.machines {
                machine.options.secret = "secret".into();
            }
            running(world).await;

            world.wipe(0).await;
            mistake(&mut world.machines[0].options);
            world.start(0);
            sleep(ms(3000)).await;

            assert_warned_once(world, 1, &format!("n0 at host0:1 was rejected as a member: {fragment}"));
            assert_eq!(world.broker(0).role(), Role::None);
            assert_ne!(world.served().await, 0);
        });
    }
}

#[test]
fn members_with_different_broker_names_form_a_group_and_warn() {
    check(3, async |world| {
        world.machines[0].options.broker_name = "other".into();
        running(world).await;
        world.verify().await;
        assert_warned_once(world, 1, "n0 has brokerName=other, but this broker has brokerName=b");
    });
}

#[test]
fn a_member_with_another_log_file_size_is_rejected_before_it_copies() {
    check(3, async |world| {
        running(world).await;
        world.wipe(0).await;
        world.machines[0].hardware.lock().log_file_bytes = Some(4096);
        world.start(0);
        sleep(ms(1000)).await;
        assert_warned_once(
            world,
            0,
            "n1 at host1:1 was rejected as a member: it has mappedFileSizeCommitLog=32768, but",
        );
        assert_eq!(world.broker(0).store.log_max_offset(), 0);
    });
}

#[test]
fn a_majority_founds_no_group_beside_a_master_with_another_list() {
    check(3, async |world| {
        world.send_period = ms(300);
        world.machines[0].options = options(0, 1);
        world.start(0);
        world.served().await;
        world.start_all();
        sleep(ms(12_000)).await;
        assert_eq!([1, 2].map(|machine| world.broker(machine).role()), [Role::None, Role::None]);
        assert_warned_once(world, 2, "it has dLegerPeers=n0-host0:1,");
    });
}

#[test]
fn a_copy_of_the_master_on_another_machine_does_not_join() {
    check(4, async |world| {
        for machine in 0..3 {
            world.machines[machine].options = options(machine, 3);
            world.start(machine);
        }
        let master = world.served().await;
        world.machines[3].options = options(master, 3);
        world.machines[3].disk = world.machines[master].disk.after_kill();
        world.machines[3].hardware.lock().saved = world.machines[master].hardware.lock().saved.clone();
        world.start(3);
        sleep(ms(6000)).await;
        assert_warned_once(world, 3, &format!("another broker runs with dLegerSelfId=n{master}"));
        assert_eq!((world.broker(3).role(), epoch_count(world)), (Role::None, 1));
    });
}

#[test]
fn a_store_of_an_earlier_group_with_the_same_name_is_rejected_and_unchanged() {
    check(3, async |world| {
        running(world).await;
        world.kill(0).await;
        world.wipe(1).await;
        world.wipe(2).await;

        let earlier = std::mem::take(&mut world.ledger);
        world.start(1);
        world.start(2);
        world.served().await;

        world.ledger = earlier;
        world.start(0);
        let before = world.broker(0).store.position();
        sleep(ms(1000)).await;
        assert_warned_once(world, 0, "n1 at host1:1 was rejected as a member: its store is from another group");
        assert_eq!((world.broker(0).role(), world.broker(0).store.position()), (Role::None, before));
    });
}

#[test]
fn an_emptied_member_does_not_form_a_majority_and_the_warning_names_the_missing_one() {
    check(3, async |world| {
        running(world).await;
        world.kill(0).await;
        world.wipe(1).await;
        world.start(1);
        let count = epoch_count(world);
        sleep(ms(12_000)).await;
        assert_warned_once(world, 2, "store (n1) counts only when all members are connected; start or reconnect n0");
        assert_eq!(epoch_count(world), count);
        running(world).await;
    });
}

#[test]
fn a_group_of_two_gets_a_warning_and_needs_both() {
    check(2, async |world| {
        running(world).await;
        assert_warned_once(world, 0, "an even number of members: 2 of the 2 must be running");
        world.kill(1).await;
        sleep(ms(6000)).await;
        assert_warned_once(world, 0, "it needs 2 of 2 members; start or reconnect n1");
        assert!(world.broker(0).store.term().is_none());
    });
}

#[test]
fn idle_or_foreign_connections_do_not_lock_out_members() {
    check(3, async |world| {
        let master = running(world).await;
        let mut peers = Vec::new();
        for bytes in [&b""[..], b"GET / HTTP/1.1\r\n", b"RaptorG1\xff\xff\xff\xff"].into_iter().cycle().take(450) {
            let mut peer = world.net.connect((9, (master + 1) % 3)).await.unwrap();
            peer.write_all(bytes).await.unwrap();
            peers.push(peer);
        }
        world.kill(master).await;
        sleep(ms(200)).await;
        assert_ne!(world.ledger.lock().newest.1, master);
        assert_eq!(world.ledger.lock().warnings, []);
    });
}
