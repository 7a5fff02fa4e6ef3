//! The group of controllers: founding it, its leader, and changes of its members.

use std::time::Duration;

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_remoting::{Request, Response};
use raptormq_wait::until;
use tokio::time::{Instant, sleep};

use super::requests::Broker;
use super::{ALL, N0, N1, N2, ONE, THREE, connection_of, id_of, one, stopped, three};
use crate::simulation::{Stub, World, address_of, controller_settings as settings};
use crate::steps::number;

const A_WHILE: Duration = Duration::from_secs(6);

fn others(host: usize) -> Vec<usize> {
    ALL.into_iter().filter(|other| *other != host).collect()
}

fn change_peers(action: &str, host: usize) -> Request {
    let request = Request::new(RequestCode::CHANGE_CONTROLLER_PEERS).field("action", action);
    request.field("id", &id_of(host)).field("address", &address_of(host))
}

/// Adds to the time that each message and each write takes. A write has two syncs.
fn slow_down(world: &World, delay_ms: u64) {
    world.net.quality.lock().process_delay_ms = delay_ms;
    for it in &world.controllers {
        it.hardware.lock().sync_ms = delay_ms / 2;
    }
}

fn assert_reports(world: &World, host: usize, problem: &str) {
    let health = world.node(host).health();
    assert!(health.is_live() && !health.is_ready() && health.to_string().contains(problem), "{health}");
}

#[tokio::test(start_paused = true)]
async fn a_blank_majority_founds_the_group_and_the_last_controller_joins() {
    let mut world = stopped();
    world.boot(N2, THREE).await;
    sleep(A_WHILE).await;
    assert_reports(&world, N2, "1 of 3 controllers");
    world.boot(N1, THREE).await;
    world.pair(Broker::ours).await;
    world.boot(N0, THREE).await;
    world.ready(&ALL).await;
    world.kill(N1).await;
    world.ok(Broker::ours(1).alter(1, &[1], 2)).await;
}

#[tokio::test(start_paused = true)]
async fn the_master_is_replaced_at_once_when_it_dies_together_with_the_leader() {
    let mut world = three().await;
    world.pair(Broker::ours).await;
    world.kill(world.elected_leader().await).await;
    world.kill_broker(1);
    assert!(world.master_becomes(Some(2)).await < Duration::from_millis(100));
    assert_eq!(world.roles().await, (Some(2), 2, vec![2]));
}

#[tokio::test(start_paused = true)]
async fn an_isolated_leader_is_replaced_commits_nothing_and_returns_as_a_follower() {
    let world = three().await;
    world.pair(Broker::ours).await;
    let old = world.elected_leader().await;
    let since = Instant::now();
    world.isolate(old);
    let stale = tokio::spawn(world.node(old).handle(0, Broker::ours(1).alter(1, &[1], 2)));
    let new = world.elected_leader().await;
    assert!(since.elapsed() < Duration::from_secs(1));
    assert_eq!(stale.await.unwrap().code, ResponseCode::SYSTEM_ERROR, "its result is unknown");
    assert!(!world.node(old).is_leader());

    world.net.heal();
    sleep(A_WHILE).await;
    assert_eq!(world.elected_leader().await, new);
    assert_eq!(world.roles().await, (Some(1), 1, vec![1, 2]));
    assert_eq!(world.node(old).status().groups, world.node(new).status().groups);
}

#[tokio::test(start_paused = true)]
async fn a_leader_lasts_on_a_machine_that_is_slower_than_the_first_timeout() {
    let world = three().await;
    slow_down(&world, 700);
    assert_leader_lasts(&world, 30).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_lasts_on_a_network_that_is_slower_than_the_first_timeout() {
    // The timeouts of contacts, polls and elections grow one after the other.
    for (delay_ms, settling_s) in [(700, 30), (1200, 60)] {
        let world = three().await;
        world.net.quality.lock().delay_ms = delay_ms;
        assert_leader_lasts(&world, settling_s).await;
    }
}

async fn assert_leader_lasts(world: &World, settling_s: u64) {
    sleep(Duration::from_secs(settling_s)).await;
    let leader = world.elected_leader().await;
    for check in 0..600 {
        sleep(Duration::from_millis(100)).await;
        let quality = *world.net.quality.lock();
        assert_eq!(world.reachable_leader(), Some(leader), "at check {check}, with {quality:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stopping_leader_has_a_successor_and_deposes_nobody() {
    let mut world = three().await;
    world.pair(Broker::ours).await;
    let old = world.elected_leader().await;
    let since = Instant::now();
    world.kill(others(old)[0]).await;
    world.node(old).leave().await;
    world.node(old).closed(connection_of(1));
    assert_eq!(world.elected_leader().await, others(old)[1]);
    assert!(since.elapsed() < Duration::from_millis(100));
    assert_eq!(world.roles().await, (Some(1), 1, vec![1, 2]));
}

#[tokio::test(start_paused = true)]
async fn the_state_survives_a_restart_of_all_controllers_and_the_log_stays_short() {
    let mut world = three().await;
    world.pair(Broker::ours).await;
    let absent = others(world.elected_leader().await)[0];
    world.kill(absent).await;

    for set_epoch in 2..60 {
        world.ok(Broker::ours(1).alter(1, &[1, 2], set_epoch)).await;
    }
    // Entries are kept while a call that carries them is in flight.
    sleep(Duration::from_secs(10)).await;
    world.ok(Broker::ours(1).alter(1, &[1, 2], 60)).await;

    for host in ALL {
        let content = world.controller(host).hardware.lock().saved.clone().unwrap();
        let entry_count =
            serde_json::from_slice::<serde_json::Value>(&content).unwrap()["log"].as_object().unwrap().len();
        assert!(entry_count <= 24, "host{host} has {entry_count} entries");
    }

    world.kill_controllers().await;
    world.boot_three().await;
    sleep(A_WHILE).await;
    assert_eq!(world.roles().await, (Some(1), 1, vec![1, 2]));
    assert_eq!(world.node(absent).status().groups[0].sync_state_set_epoch, 61);
}

#[tokio::test(start_paused = true)]
async fn a_wiped_controller_does_not_vote_until_it_has_caught_up() {
    let mut world = three().await;
    world.pair(Broker::ours).await;
    let leader = world.elected_leader().await;
    let wiped = others(leader)[0];
    let behind = others(leader)[1];
    world.kill(behind).await;
    world.ok(Broker::ours(1).alter(1, &[1], 2)).await;
    world.kill(leader).await;
    world.wipe(wiped).await;
    world.boot(wiped, THREE).await;
    world.boot(behind, THREE).await;
    sleep(A_WHILE).await;
    assert_eq!(world.reachable_leader(), None, "only the old leader has the last commit");
    assert_reports(&world, behind, &format!("cannot vote before the group has had a leader; start {},", id_of(leader)));

    world.boot(leader, THREE).await;
    world.ready(&ALL).await;
    world.kill(leader).await;
    assert_eq!(world.roles().await, (Some(1), 1, vec![1]));
}

#[tokio::test(start_paused = true)]
async fn the_leader_can_be_replaced_as_soon_as_the_previous_replacement_is_ready() {
    let mut world = three().await;
    world.pair(Broker::ours).await;
    let mut last = world.elected_leader().await;
    for _ in 0..6 {
        let leader = world.elected_leader().await;
        last = if leader == last { others(leader)[0] } else { leader };
        world.wipe(last).await;
        slow_down(&world, 50);
        world.boot(last, THREE).await;
        world.ready(&[last]).await;
    }
    assert_eq!(world.roles().await, (Some(1), 1, vec![1, 2]));
}

#[tokio::test(start_paused = true)]
async fn a_wiped_majority_founds_no_second_group() {
    let mut world = three().await;
    for host in [N0, N1] {
        world.wipe(host).await;
    }
    for host in [N0, N1] {
        world.boot(host, THREE).await;
    }
    sleep(A_WHILE).await;
    assert_eq!(world.reachable_leader(), None);
    assert_reports(&world, N2, "have lost their data");
}

#[tokio::test(start_paused = true)]
async fn controllers_are_added_and_removed_one_at_a_time() {
    let mut world = one().await;
    world.pair(Broker::ours).await;
    let remark = |response: Response| response.remark.unwrap();
    assert!(remark(world.call(change_peers("add", N1)).await).contains("start it first"));
    assert!(remark(world.call(change_peers("remove", N0)).await).contains("no majority"));
    assert!(remark(world.call(change_peers("remove", N0 + 7)).await).contains("there is no controller"));

    world.boot(N1, THREE).await;
    world.boot(N2, THREE).await;
    sleep(A_WHILE).await;
    assert_reports(&world, N1, "not a member");
    for host in [N1, N2, N2] {
        world.ok(change_peers("add", host)).await;
    }
    world.ready(&ALL).await;
    // Its list is out of date, but must not make it found a group of its own.
    world.wipe(N0).await;
    world.boot(N0, ONE).await;
    world.ready(&ALL).await;
    assert_eq!(world.node(N0).status().groups.len(), 1);

    world.ok(change_peers("remove", N0)).await;
    sleep(A_WHILE).await;
    assert_reports(&world, N0, "not a member");
    world.kill(N0).await;
    let metadata = world.ok(Request::new(RequestCode::CONTROLLER_GET_METADATA_INFO)).await;
    assert_eq!(metadata.fields.get("peers"), Some("n1:host9:2;n2:host10:2;"));

    world.ok(change_peers("remove", world.elected_leader().await)).await;
    sleep(A_WHILE).await;
    world.ok(Broker::ours(1).alter(1, &[1], 2)).await;
}

#[tokio::test(start_paused = true)]
async fn a_longer_list_on_all_controllers_adds_the_blank_ones_but_a_shorter_one_removes_none() {
    let mut world = one().await;
    world.pair(Broker::ours).await;
    world.boot_three().await;
    world.ready(&ALL).await;
    world.kill(N0).await;
    assert_eq!(world.roles().await, (Some(1), 1, vec![1, 2]));

    world.kill_controllers().await;
    world.boot(N0, ONE).await;
    sleep(A_WHILE).await;
    assert_reports(&world, N0, "raptormq-n0 is of a group with the controllers n0, n1, n2");
}

#[tokio::test(start_paused = true)]
async fn new_controllers_wait_for_the_old_one_while_it_restarts() {
    let mut world = one().await;
    world.pair(Broker::ours).await;
    world.boot(N1, THREE).await;
    world.boot(N2, THREE).await;
    sleep(A_WHILE).await;
    world.kill(N0).await;
    sleep(A_WHILE).await;
    assert_eq!(world.reachable_leader(), None);
    assert_reports(&world, N1, "waits for n0");
    world.boot(N0, THREE).await;
    world.ready(&ALL).await;
    assert_eq!(world.roles().await, (Some(1), 1, vec![1, 2]));
}

#[tokio::test(start_paused = true)]
async fn a_controller_makes_way_for_a_group_that_was_founded_in_its_absence() {
    for list in [ONE, THREE] {
        let mut world = one().await;
        world.ready(&[N0]).await;
        sleep(A_WHILE).await;

        world.kill(N0).await;
        world.boot(N1, THREE).await;
        world.boot(N2, THREE).await;
        world.ready(&[N1, N2]).await;

        world.boot(N0, list).await;
        for _ in 0..15 {
            sleep(Duration::from_secs(1)).await;
            assert!(!world.node(N0).is_leader() && world.reachable_leader().is_some());
        }
        assert_reports(&world, N0, "leads a new group");

        world.wipe(N0).await;
        world.boot(N0, THREE).await;
        world.ready(&ALL).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_reports_does_not_delay_other_requests() {
    let world = three().await;
    let node = world.node(world.elected_leader().await);
    let request = |code| tokio::spawn(node.handle(0, Request::new(code)));
    let reports: Vec<_> = (0..100).map(|_| request(RequestCode::GET_CONTROLLER_STATUS)).collect();
    assert!(request(RequestCode::CONTROLLER_GET_METADATA_INFO).await.unwrap().is_success());
    assert!(reports.iter().filter(|report| report.is_finished()).count() < 10);
    for report in reports {
        assert!(report.await.unwrap().is_success());
    }
}

#[tokio::test(start_paused = true)]
async fn a_controller_moves_to_another_host_without_a_restart_of_the_others() {
    let mut world = three().await;
    let [new, twin] = [N2 + 1, N2 + 2];
    world.kill(N2).await;
    world.boot_with(new, settings("n2", "n0-host8:2;n1-host9:2;n2-host11:2")).await;
    world.ready(&[N0, N1, new]).await;
    until("the new address", async || world.node(N0).status().peers[2].address == "host11:2").await;

    world.boot_with(twin, settings("n1", "n0-host8:2;n1-host12:2;n2-host11:2")).await;
    sleep(A_WHILE).await;
    assert_reports(&world, twin, "another controller with the id n1");
}

#[tokio::test(start_paused = true)]
async fn controllers_that_disagree_found_no_group() {
    let mut renamed = settings("n1", THREE);
    renamed.controller.controller_dleger_group = "group2".to_owned();
    for (other, problem) in [
        (renamed, "has controllerDLegerGroup=group2"),
        (settings("n2", THREE), "has controllerDLegerSelfId=n2"),
        (settings("n1", "n0-host8:2;n1-host9:2"), "names n0, n1, n2 here, but n0, n1 at the controller n1"),
    ] {
        let mut world = stopped();
        world.boot(N0, THREE).await;
        world.boot_with(N1, other).await;
        sleep(A_WHILE).await;
        assert_eq!(world.reachable_leader(), None);
        assert_reports(&world, N0, problem);
    }
}

#[tokio::test(start_paused = true)]
async fn no_group_is_founded_beside_a_java_controller() {
    let mut world = stopped();
    Stub::start(&world.net, N2, Response::new(ResponseCode::REQUEST_CODE_NOT_SUPPORTED));
    world.boot(N0, THREE).await;
    world.boot(N1, THREE).await;
    sleep(A_WHILE).await;
    assert_eq!(world.reachable_leader(), None);
    assert_reports(&world, N0, "is not a RaptorMQ controller");
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_a_full_disk_makes_way() {
    let mut world = three().await;
    world.pair(Broker::ours).await;
    let full = world.elected_leader().await;
    world.controller(full).hardware.lock().refuses_votes = true;
    world.kill_broker(1);
    until("a master", async || {
        let node = world.node(others(full)[0]);
        node.status().groups.into_iter().find(|group| group.master_broker_id == Some(2))
    })
    .await;
    assert_reports(&world, full, "no storage space");

    // Long enough for Raft's queue to fill up. RocketMQ's brokers believe the first controller that names a leader.
    sleep(Duration::from_secs(70)).await;
    let successor = world.elected_leader().await;
    world.kill(successor).await;
    until("no leader", async || world.node(full).status().leader_id.is_none().then_some(())).await;
    world.boot(successor, THREE).await;
    world.controller(full).hardware.lock().refuses_votes = false;
    world.ready(&ALL).await;
}

/// Whatever happens to a minority at a time, an acknowledged change is never lost, and the group recovers.
#[tokio::test(start_paused = true)]
async fn random_faults_lose_no_commit() {
    for seed in 0..number("SEEDS").unwrap_or(raptormq_wait::usual_or_full(1, 2)) {
        println!("seed {seed}");
        let mut random = fastrand::Rng::with_seed(seed);
        let mut world = stopped();
        let pause =
            |random: &mut fastrand::Rng| sleep(Duration::from_millis(random.u64(..1 << random.clone().u32(..12))));

        // Isolation during the founding makes rival founders.
        for host in ALL {
            world.net.heal();
            world.isolate(ALL[random.usize(..3)]);
            world.boot(host, THREE).await;
            pause(&mut random).await;
        }
        world.net.heal();
        world.ready(&ALL).await;
        world.pair(Broker::ours).await;

        let mut acknowledged = 2;
        for _ in 0..12 {
            let host = ALL[random.usize(..3)];
            let alter = Broker::ours(1).alter(1, &[1, 2], acknowledged);
            let pending = tokio::spawn(world.node(world.elected_leader().await).handle(0, alter));
            sleep(Duration::from_millis(random.u64(..8))).await;

            let fault = random.u8(..4);
            match fault {
                0 => world.kill(host).await,
                1 => world.wipe(host).await,
                2 => world.isolate(host),
                _ => world.kill_controllers().await,
            }
            pause(&mut random).await;

            world.net.heal();
            for stopped in ALL.into_iter().filter(|other| fault == 3 || (fault < 2 && *other == host)) {
                world.boot(stopped, THREE).await;
            }

            acknowledged += i32::from(pending.await.unwrap().is_success());
            sleep(Duration::from_secs(2)).await;
            world.ready(&ALL).await;
            let group = until("the group", async || world.group()).await;
            assert!(group.sync_state_set_epoch >= acknowledged && group.master_epoch == 1, "{group:?}");
            acknowledged = group.sync_state_set_epoch;
        }
    }
}
