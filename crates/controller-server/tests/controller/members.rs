//! The group of controllers: founding it, its leader, and changes of its members.

use std::time::Duration;

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_remoting::{Request, Response};
use tokio::time::{Instant, sleep};

use crate::broker::{Broker, settings};
use crate::world::{ALL, THREE, World, change_peers, until};

const A_WHILE: Duration = Duration::from_secs(6);

fn others(host: &str) -> Vec<&'static str> {
    ALL.into_iter().filter(|other| *other != host).collect()
}

fn assert_reports(world: &World, host: &str, problem: &str) {
    let health = world.node(host).health();
    assert!(health.is_live() && !health.is_ready() && health.to_string().contains(problem), "{health}");
}

#[tokio::test(start_paused = true)]
async fn a_blank_majority_founds_the_group_and_the_last_controller_joins() {
    let world = World::new();
    world.start("n2", THREE).await;
    sleep(A_WHILE).await;
    assert_reports(&world, "n2", "1 of 3 controllers");
    world.start("n1", THREE).await;
    world.pair(Broker::ours).await;
    world.start("n0", THREE).await;
    world.ready(&ALL).await;
    world.kill("n1");
    world.ok(Broker::ours(1).alter(1, &[1], 2)).await;
}

#[tokio::test(start_paused = true)]
async fn the_master_is_replaced_at_once_when_it_dies_together_with_the_leader() {
    let world = World::three().await;
    world.pair(Broker::ours).await;
    world.kill(&world.leader().await);
    world.kill_broker(1);
    assert!(world.master_becomes(Some(2)).await < Duration::from_millis(100));
    assert_eq!(world.roles().await, (Some(2), 2, vec![2]));
}

#[tokio::test(start_paused = true)]
async fn an_isolated_leader_is_replaced_commits_nothing_and_returns_as_a_follower() {
    let world = World::three().await;
    world.pair(Broker::ours).await;
    let (old, since) = (world.leader().await, Instant::now());
    world.with(|hosts| hosts.isolated.insert(old.clone()));
    let stale = tokio::spawn(world.node(&old).handle(0, Broker::ours(1).alter(1, &[1], 2)));
    let new = world.leader().await;
    assert!(since.elapsed() < Duration::from_secs(1));
    assert_eq!(stale.await.unwrap().code, ResponseCode::SYSTEM_ERROR, "its result is unknown");
    assert!(!world.node(&old).is_leader());

    world.with(|hosts| hosts.isolated.clear());
    sleep(A_WHILE).await;
    assert_eq!(world.leader().await, new);
    assert_eq!(world.roles().await, (Some(1), 1, vec![1, 2]));
    assert_eq!(world.node(&old).status().groups, world.node(&new).status().groups);
}

#[tokio::test(start_paused = true)]
async fn a_leader_lasts_on_a_machine_that_is_slower_than_the_first_timeout() {
    let world = World::three().await;
    world.with(|hosts| hosts.delay = Duration::from_millis(700));
    sleep(Duration::from_secs(30)).await;
    let leader = world.leader().await;
    for _ in 0..600 {
        sleep(Duration::from_millis(100)).await;
        assert_eq!(world.current_leader().as_ref(), Some(&leader));
    }
}

#[tokio::test(start_paused = true)]
async fn a_stopping_leader_has_a_successor_and_deposes_nobody() {
    let world = World::three().await;
    world.pair(Broker::ours).await;
    let (old, since) = (world.leader().await, Instant::now());
    world.kill(others(&old)[0]);
    world.node(&old).leave().await;
    world.node(&old).closed(1);
    assert_eq!(world.leader().await, others(&old)[1]);
    assert!(since.elapsed() < Duration::from_millis(100));
    assert_eq!(world.roles().await, (Some(1), 1, vec![1, 2]));
}

#[tokio::test(start_paused = true)]
async fn the_state_survives_a_restart_of_all_controllers_and_the_log_stays_short() {
    let world = World::three().await;
    world.pair(Broker::ours).await;
    let absent = others(&world.leader().await)[0];
    world.kill(absent);
    for set_epoch in 2..60 {
        world.ok(Broker::ours(1).alter(1, &[1, 2], set_epoch)).await;
    }
    // Entries are kept while a call that carries them is in flight.
    sleep(Duration::from_secs(10)).await;
    world.ok(Broker::ours(1).alter(1, &[1, 2], 60)).await;
    for (host, content) in world.with(|hosts| hosts.disks.clone()) {
        let entry_count =
            serde_json::from_slice::<serde_json::Value>(&content).unwrap()["log"].as_object().unwrap().len();
        assert!(entry_count <= 24, "{host} has {entry_count} entries");
    }
    ALL.into_iter().for_each(|host| world.kill(host));
    for host in ALL {
        world.start(host, THREE).await;
    }
    sleep(A_WHILE).await;
    assert_eq!(world.roles().await, (Some(1), 1, vec![1, 2]));
    assert_eq!(world.node(absent).status().groups[0].sync_state_set_epoch, 61);
}

#[tokio::test(start_paused = true)]
async fn a_wiped_controller_does_not_vote_until_it_has_caught_up() {
    let world = World::three().await;
    world.pair(Broker::ours).await;
    let leader = world.leader().await;
    let (wiped, behind) = (others(&leader)[0], others(&leader)[1]);
    world.kill(behind);
    world.ok(Broker::ours(1).alter(1, &[1], 2)).await;
    world.kill(&leader);
    world.wipe(wiped);
    world.start(wiped, THREE).await;
    world.start(behind, THREE).await;
    sleep(A_WHILE).await;
    assert_eq!(world.current_leader(), None, "only the old leader has the last commit");
    assert_reports(&world, behind, &format!("cannot vote before the group has had a leader; start {leader},"));

    world.start(&leader, THREE).await;
    world.ready(&ALL).await;
    world.kill(&leader);
    assert_eq!(world.roles().await, (Some(1), 1, vec![1]));
}

#[tokio::test(start_paused = true)]
async fn the_leader_can_be_replaced_as_soon_as_the_previous_replacement_is_ready() {
    let world = World::three().await;
    world.pair(Broker::ours).await;
    world.with(|hosts| hosts.delay = Duration::from_millis(50));
    let mut last = world.leader().await;
    for _ in 0..6 {
        let leader = world.leader().await;
        last = if leader == last { others(&leader)[0].to_owned() } else { leader };
        world.wipe(&last);
        world.start(&last, THREE).await;
        world.ready(&[&last]).await;
    }
    assert_eq!(world.roles().await, (Some(1), 1, vec![1, 2]));
}

#[tokio::test(start_paused = true)]
async fn a_wiped_majority_founds_no_second_group() {
    let world = World::three().await;
    for host in ["n0", "n1"] {
        world.wipe(host);
    }
    for host in ["n0", "n1"] {
        world.start(host, THREE).await;
    }
    sleep(A_WHILE).await;
    assert_eq!(world.current_leader(), None);
    assert_reports(&world, "n2", "have lost their data");
}

#[tokio::test(start_paused = true)]
async fn controllers_are_added_and_removed_one_at_a_time() {
    let world = World::new();
    world.start("n0", "n0-n0:1").await;
    world.pair(Broker::ours).await;
    let remark = |response: Response| response.remark.unwrap();
    assert!(remark(world.call(change_peers("add", "n1")).await).contains("start it first"));
    assert!(remark(world.call(change_peers("remove", "n0")).await).contains("no majority"));
    assert!(remark(world.call(change_peers("remove", "n7")).await).contains("there is no controller"));

    world.start("n1", THREE).await;
    world.start("n2", THREE).await;
    sleep(A_WHILE).await;
    assert_reports(&world, "n1", "not a member");
    for id in ["n1", "n2", "n2"] {
        world.ok(change_peers("add", id)).await;
    }
    world.ready(&ALL).await;
    // Its list is out of date, but must not make it found a group of its own.
    world.wipe("n0");
    world.start("n0", "n0-n0:1").await;
    world.ready(&ALL).await;
    assert_eq!(world.node("n0").status().groups.len(), 1);

    world.ok(change_peers("remove", "n0")).await;
    sleep(A_WHILE).await;
    assert_reports(&world, "n0", "not a member");
    world.kill("n0");
    let metadata = world.ok(Request::new(RequestCode::CONTROLLER_GET_METADATA_INFO)).await;
    assert_eq!(metadata.fields.get("peers"), Some("n1:n1:1;n2:n2:1;"));

    world.ok(change_peers("remove", &world.leader().await)).await;
    sleep(A_WHILE).await;
    world.ok(Broker::ours(1).alter(1, &[1], 2)).await;
}

#[tokio::test(start_paused = true)]
async fn a_longer_list_on_all_controllers_adds_the_blank_ones_but_a_shorter_one_removes_none() {
    let world = World::new();
    world.start("n0", "n0-n0:1").await;
    world.pair(Broker::ours).await;
    for host in ALL {
        world.start(host, THREE).await;
    }
    world.ready(&ALL).await;
    world.kill("n0");
    assert_eq!(world.roles().await, (Some(1), 1, vec![1, 2]));

    ALL.into_iter().for_each(|host| world.kill(host));
    world.start("n0", "n0-n0:1").await;
    sleep(A_WHILE).await;
    assert_reports(&world, "n0", "raptormq-n0 is of a group with the controllers n0, n1, n2");
}

#[tokio::test(start_paused = true)]
async fn new_controllers_wait_for_the_old_one_while_it_restarts() {
    let world = World::new();
    world.start("n0", "n0-n0:1").await;
    world.pair(Broker::ours).await;
    world.start("n1", THREE).await;
    world.start("n2", THREE).await;
    sleep(A_WHILE).await;
    world.kill("n0");
    sleep(A_WHILE).await;
    assert_eq!(world.current_leader(), None);
    assert_reports(&world, "n1", "waits for n0");
    world.start("n0", THREE).await;
    world.ready(&ALL).await;
    assert_eq!(world.roles().await, (Some(1), 1, vec![1, 2]));
}

#[tokio::test(start_paused = true)]
async fn a_controller_makes_way_for_a_group_that_was_founded_in_its_absence() {
    for list in ["n0-n0:1", THREE] {
        let world = World::new();
        world.start("n0", "n0-n0:1").await;
        world.ready(&["n0"]).await;
        sleep(A_WHILE).await;
        world.kill("n0");
        world.start("n1", THREE).await;
        world.start("n2", THREE).await;
        world.ready(&["n1", "n2"]).await;
        world.start("n0", list).await;
        for _ in 0..15 {
            sleep(Duration::from_secs(1)).await;
            assert!(!world.node("n0").is_leader() && world.current_leader().is_some());
        }
        assert_reports(&world, "n0", "leads a new group");
        world.wipe("n0");
        world.start("n0", THREE).await;
        world.ready(&ALL).await;
        ALL.into_iter().for_each(|host| world.kill(host));
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_reports_does_not_delay_other_requests() {
    let world = World::three().await;
    let node = world.node(&world.leader().await);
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
    let world = World::three().await;
    world.kill("n2");
    world.start_with("new", settings("n2", "n0-n0:1;n1-n1:1;n2-new:1")).await;
    world.ready(&["n0", "n1", "new"]).await;
    until("the new address", async || (world.node("n0").status().peers[2].address == "new:1").then_some(())).await;

    world.start_with("twin", settings("n1", "n0-n0:1;n1-twin:1;n2-new:1")).await;
    sleep(A_WHILE).await;
    assert_reports(&world, "twin", "another controller with the id n1");
}

#[tokio::test(start_paused = true)]
async fn controllers_that_disagree_found_no_group() {
    let mut renamed = settings("n1", THREE);
    renamed.controller.controller_dleger_group = "group2".to_owned();
    for (other, problem) in [
        (renamed, "has controllerDLegerGroup=group2"),
        (settings("n2", THREE), "has controllerDLegerSelfId=n2"),
        (settings("n1", "n0-n0:1;n1-n1:1"), "names n0, n1, n2 here, but n0, n1 at the controller n1"),
    ] {
        let world = World::new();
        world.start("n0", THREE).await;
        world.start_with("n1", other).await;
        sleep(A_WHILE).await;
        assert_eq!(world.current_leader(), None);
        assert_reports(&world, "n0", problem);
    }
}

#[tokio::test(start_paused = true)]
async fn no_group_is_founded_beside_a_java_controller() {
    let world = World::new();
    world
        .with(|hosts| hosts.servers.insert("n2:1".to_owned(), Response::new(ResponseCode::REQUEST_CODE_NOT_SUPPORTED)));
    world.start("n0", THREE).await;
    world.start("n1", THREE).await;
    sleep(A_WHILE).await;
    assert_eq!(world.current_leader(), None);
    assert_reports(&world, "n0", "is not a RaptorMQ controller");
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_a_full_disk_makes_way() {
    let world = World::three().await;
    world.pair(Broker::ours).await;
    let full = world.leader().await;
    world.with(|hosts| hosts.full_disks.insert(full.clone()));
    world.kill_broker(1);
    until("a master", async || {
        let node = world.node(others(&full)[0]);
        node.status().groups.into_iter().find(|group| group.master_broker_id == Some(2))
    })
    .await;
    assert_reports(&world, &full, "no storage space");

    // Long enough for Raft's queue to fill up. RocketMQ's brokers believe the first controller that names a leader.
    sleep(Duration::from_secs(70)).await;
    let successor = world.leader().await;
    world.kill(&successor);
    until("no leader", async || world.node(&full).status().leader_id.is_none().then_some(())).await;
    world.start(&successor, THREE).await;
    world.with(|hosts| hosts.full_disks.clear());
    world.ready(&ALL).await;
}

/// Whatever happens to a minority at a time, an acknowledged change is never lost, and the group recovers.
#[tokio::test(start_paused = true)]
async fn random_faults_lose_no_commit() {
    let seeds = std::env::var("SEEDS").map_or(2, |count| count.parse().unwrap());
    for seed in 0..seeds {
        println!("seed {seed}");
        let (mut random, world) = (fastrand::Rng::with_seed(seed), World::new());
        let pause =
            |random: &mut fastrand::Rng| sleep(Duration::from_millis(random.u64(..1 << random.clone().u32(..12))));
        // Isolation during the founding makes rival founders.
        for host in ALL {
            world.with(|hosts| hosts.isolated = [ALL[random.usize(..3)].to_owned()].into());
            world.start(host, THREE).await;
            pause(&mut random).await;
        }
        world.with(|hosts| hosts.isolated.clear());
        world.ready(&ALL).await;
        world.pair(Broker::ours).await;
        let mut acknowledged = 2;
        for _ in 0..12 {
            let (host, alter) = (ALL[random.usize(..3)], Broker::ours(1).alter(1, &[1, 2], acknowledged));
            let pending = tokio::spawn(world.node(&world.leader().await).handle(0, alter));
            sleep(Duration::from_millis(random.u64(..8))).await;
            let fault = random.u8(..4);
            match fault {
                0 => world.kill(host),
                1 => world.wipe(host),
                2 => drop(world.with(|hosts| hosts.isolated.insert(host.to_owned()))),
                _ => ALL.into_iter().for_each(|host| world.kill(host)),
            }
            pause(&mut random).await;
            world.with(|hosts| hosts.isolated.clear());
            for stopped in ALL.into_iter().filter(|other| fault == 3 || (fault < 2 && *other == host)) {
                world.start(stopped, THREE).await;
            }
            acknowledged += i32::from(pending.await.unwrap().is_success());
            sleep(Duration::from_secs(2)).await;
            world.ready(&ALL).await;
            let group = until("the group", async || world.group()).await;
            assert!(group.sync_state_set_epoch >= acknowledged && group.master_epoch == 1, "{group:?}");
            acknowledged = group.sync_state_set_epoch;
        }
        ALL.into_iter().for_each(|host| world.kill(host));
    }
}
