//! What brokers and tools see.

use std::time::Duration;

use raptormq_controller::{Coverage, Mastership, ReplicaReport, Space};
use raptormq_protocol::body::{BrokerGroupStatus, ElectionCause, EpochEntryCache, EpochRange, ReplicaStatus};
use raptormq_protocol::code::{RequestCode as Code, ResponseCode};
use raptormq_remoting::{Request, Response};
use raptormq_wait::until;
use tokio::time::{Instant, advance, sleep};

use super::requests::Broker;
use super::{ALL, N0, ONE, connection_of, id_of, one, three};
use crate::simulation::{Stub, World, address_of};

async fn lose_data(world: &mut World) {
    world.wipe(N0).await;
    world.boot(N0, ONE).await;
}

/// The code, then the fields, the remark and the body.
fn text(response: &Response) -> String {
    let fields: Vec<String> = response.fields.iter().map(|(key, value)| format!("{key}={value}")).collect();
    let remark = response.remark.clone().unwrap_or_default();
    let body = String::from_utf8_lossy(&response.body);
    [response.code.0.to_string(), fields.join(" "), remark, body.into_owned()].join("|")
}

fn last_cause(world: &World) -> ElectionCause {
    world.node(N0).status().recent_elections[0].cause
}

/// Broker 1 as the master of epoch 1 with broker 2 in its set.
fn running_master() -> Broker {
    let mastership =
        Some(Mastership { epoch: 1, sync_state_set: [1, 2].into(), sync_state_set_epoch: 2, ..Default::default() });
    let report = Broker::ours(1).report.map(|report| ReplicaReport { fence: 1, mastership, ..report });
    Broker { epoch: 1, report, ..Broker::ours(1) }
}

#[tokio::test(start_paused = true)]
async fn a_java_pair_gets_rocketmqs_responses() {
    let world = one().await;
    let first = Broker::java(1);
    let second = Broker::java(2);
    let info = first.request(Code::CONTROLLER_GET_REPLICA_INFO);
    let expect = async |request: Request, expected: &str| assert_eq!(text(&world.call(request).await), expected);
    let names = "clusterName=East brokerName=broker-a";
    let master = "masterBrokerId=1 masterAddress=host1:2 masterEpoch=1";
    sleep(Duration::from_secs(5)).await;

    expect(info.clone(), "2008||Broker metadata is not existed|").await;
    expect(first.elect(), "2010||Broker hasn't been registered|").await;
    expect(first.request(Code::CONTROLLER_GET_NEXT_BROKER_ID), &format!("0|{names} nextBrokerId=1||")).await;
    expect(first.apply(), &format!("0|{names}||")).await;
    expect(first.apply(), &format!("0|{names}||")).await;
    expect(second.apply().field("appliedBrokerId", "1"), "2014||Fail to apply brokerId: 1 in broker-set: broker-a|")
        .await;
    expect(first.register(), &format!(r#"0|{names}||{{"syncStateSet":[],"syncStateSetEpoch":0}}"#)).await;
    world.run_broker(&first);
    let members = r#"{"brokerAddrs":{1:"host1:2"},"brokerName":"broker-a","cluster":"East"}"#;
    let body = format!(r#"{{"brokerMemberGroup":{members},"syncStateSet":[1]}}"#);
    expect(first.elect(), &format!("0|{master} syncStateSetEpoch=1||{body}")).await;

    world.ok(second.apply()).await;
    let set = r#"{"syncStateSet":[1],"syncStateSetEpoch":1}"#;
    expect(second.register(), &format!("0|{names} {master} syncStateSetEpoch=1||{set}")).await;
    let remark = "The old master 1 is still alive, not need to elect new master for broker broker-a";
    expect(second.elect(), &format!(r#"2011|{master} syncStateSetEpoch=1|{remark}|{{"syncStateSet":[1]}}"#)).await;
    world.run_broker(&second);
    let set = r#"{"syncStateSet":[1,2],"syncStateSetEpoch":2}"#;
    expect(first.alter(1, &[1, 2], 1), &format!("0|newSyncStateSetEpoch=2||{set}")).await;
    expect(info.clone(), &format!("0|{master}||{set}")).await;

    let slave = Stub::start(&world.net, 2, Response::new(ResponseCode::SUCCESS));
    world.kill_broker(1);
    world.master_becomes(Some(2)).await;
    let notice = until("a notice", async || slave.requests.lock().pop()).await;
    assert_eq!(notice.code, Code::NOTIFY_BROKER_ROLE_CHANGED);
    assert_eq!((notice.fields.get("masterBrokerId"), notice.fields.get("masterEpoch")), (Some("2"), Some("2")));
    assert_eq!(&notice.body[..], br#"{"syncStateSet":[2],"syncStateSetEpoch":3}"#);

    let replica = |alive, id| {
        format!(r#"[{{"alive":{alive},"brokerAddress":"host{id}:2","brokerId":{id},"brokerName":"broker-a"}}]"#)
    };
    let expected = format!(
        r#"0|||{{"replicasInfoTable":{{"broker-a":{{"inSyncReplicas":{},{},"notInSyncReplicas":{},{}}}}}}}"#,
        replica(true, 2),
        r#""masterAddress":"host2:2","masterBrokerId":2,"masterEpoch":2"#,
        replica(false, 1),
        r#""syncStateSetEpoch":3"#
    );
    expect(Request::new(Code::CONTROLLER_GET_SYNC_STATE_DATA).body(r#"["broker-a","other"]"#), &expected).await;
    world.kill_broker(2);
    world.master_becomes(None).await;
    expect(info, r#"0|masterEpoch=3||{"syncStateSet":[2],"syncStateSetEpoch":3}"#).await;
    expect(Request::new(Code(10)), "3|| request type 10 not supported|").await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_names_the_leader_and_decides_nothing() {
    let world = three().await;
    let leader = world.elected_leader().await;
    let follower = world.node(ALL.into_iter().find(|host| *host != leader).unwrap());
    let metadata = text(&follower.handle(0, Request::new(Code::CONTROLLER_GET_METADATA_INFO)).await);
    let id = id_of(leader);
    let address = address_of(leader);
    let expected = format!("0|group=group1 controllerLeaderId={id} controllerLeaderAddress={address} isLeader=false");
    let peers = "n0:host8:2;n1:host9:2;n2:host10:2;";
    assert!(metadata.starts_with(&format!("{expected} peers={peers} raptormqVersion=")), "{metadata}");
    for request in [Broker::java(1).apply(), Broker::java(1).register(), Broker::java(1).elect()] {
        assert_eq!(text(&follower.handle(0, request).await), "2007||The controller is not in leader state|");
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_master_is_replaced_after_its_timeout() {
    let world = one().await;
    world.pair(Broker::ours).await;
    world.silence_broker(1);
    assert!((9900..10_300).contains(&world.master_becomes(Some(2)).await.as_millis()));
    assert_eq!(last_cause(&world), ElectionCause::HeartbeatTimeout);
}

#[tokio::test(start_paused = true)]
async fn a_stalled_controller_deposes_nobody() {
    let world = one().await;
    world.pair(Broker::ours).await;
    world.silence_broker(1);
    advance(Duration::from_secs(60)).await;
    world.node(N0).closed(connection_of(1));
    sleep(Duration::from_secs(2)).await;
    world.run_broker(&Broker::ours(1));
    sleep(Duration::from_secs(20)).await;
    assert_eq!(world.roles().await, (Some(1), 1, vec![1, 2]));
}

#[tokio::test(start_paused = true)]
async fn a_master_that_died_while_the_controller_was_down_is_replaced_after_its_timeout() {
    let mut world = one().await;
    world.pair(Broker::ours).await;
    world.kill(N0).await;
    world.kill_broker(1);
    world.boot(N0, ONE).await;
    assert!((9900..10_300).contains(&world.master_becomes(Some(2)).await.as_millis()));
}

#[tokio::test(start_paused = true)]
async fn an_operators_election_lets_our_master_hand_over_first() {
    let world = one().await;
    world.pair(Broker::ours).await;
    let designate = |id| Broker::java(id).elect().field("designateElect", "true");
    let operator = tokio::spawn(world.node(N0).handle(0, designate(2)));
    sleep(Duration::from_millis(500)).await;
    let info = world.ok(Broker::ours(1).request(Code::CONTROLLER_GET_REPLICA_INFO)).await;
    assert_eq!((info.fields.get("masterBrokerId"), info.fields.get("handOverTo")), (Some("1"), Some("2")));
    world.ok(designate(2).field("drainedEpoch", "1")).await;
    assert!(operator.await.unwrap().is_success());
    assert_eq!((world.roles().await, last_cause(&world)), ((Some(2), 2, vec![1, 2]), ElectionCause::Operator));

    let repeated = world.call(designate(1).field("drainedEpoch", "1")).await;
    assert_eq!(repeated.code, ResponseCode::CONTROLLER_MASTER_STILL_EXIST);
    let since = Instant::now();
    world.ok(designate(1)).await;
    assert_eq!((world.roles().await.0, since.elapsed().as_secs()), (Some(1), 2), "the master did not hand over");
}

#[tokio::test(start_paused = true)]
async fn lost_data_is_rebuilt_from_our_running_master_and_a_blank_broker_waits() {
    let mut world = one().await;
    world.pair(Broker::ours).await;
    world.run_broker(&running_master());
    lose_data(&mut world).await;
    let blank = Broker { address: address_of(7), ..Broker::ours(1) };
    for _ in 0..3 {
        assert_eq!(world.call(blank.apply()).await.code, ResponseCode::SYSTEM_BUSY);
    }
    let heartbeat = world.node(N0).handle(connection_of(1), running_master().heartbeat()).await;
    assert_eq!(heartbeat.code, ResponseCode::CONTROLLER_BROKER_NEED_TO_BE_REGISTERED);
    world.ok(running_master().register()).await;
    world.master_becomes(Some(1)).await;
    assert_eq!((world.roles().await, last_cause(&world)), ((Some(1), 1, vec![1, 2]), ElectionCause::Adopted));
    assert_eq!(world.call(blank.apply()).await.code, ResponseCode::CONTROLLER_BROKER_ID_INVALID);
}

#[tokio::test(start_paused = true)]
async fn lost_data_is_rebuilt_from_a_running_java_master() {
    let world = one().await;
    for (id, broker_id) in [(1, 1), (2, 0)] {
        let broker = Broker { epoch: 7, ..Broker::java(id) };
        let epoch_list = vec![EpochRange { epoch: 7, ..Default::default() }];
        let cache = EpochEntryCache { broker_id, broker_name: "broker-a".to_owned(), epoch_list, ..Default::default() };
        let response = Response::new(ResponseCode::SUCCESS).body(serde_json::to_vec(&cache).unwrap());
        Stub::start(&world.net, id as usize, response);
        world.run_broker(&broker);
    }
    world.ok(Broker::java(1).register()).await;
    assert_eq!(world.call(Broker::java(1).elect()).await.code, ResponseCode::CONTROLLER_ELECT_MASTER_FAILED);
    world.master_becomes(Some(2)).await;
    assert_eq!(world.roles().await, (Some(2), 7, vec![2]));
    assert!(world.group().unwrap().sync_state_set_epoch >= 1_000_000, "the master takes only a higher one");
}

#[tokio::test(start_paused = true)]
async fn an_import_works_before_and_after_the_brokers_have_registered() {
    for registers_first in [false, true] {
        let mut world = one().await;
        world.pair(Broker::java).await;
        let state = serde_json::to_vec(&[world.group().unwrap()]).unwrap();
        let import = Request::new(Code::IMPORT_CONTROLLER_STATE).body(state);
        world.silence_broker(1);
        lose_data(&mut world).await;
        if registers_first {
            world.ok(Broker::java(2).register()).await;
        }
        assert_eq!(world.ok(import.clone()).await.remark.unwrap(), "broker groups imported: 1; already up to date: 0");
        sleep(Duration::from_secs(30)).await;
        assert_eq!(world.roles().await, (Some(1), 1, vec![1, 2]), "the master may be under the earlier controllers");
        assert_eq!(world.group().unwrap().next_broker_id, 3);

        world.run_broker(&Broker::java(1));
        world.kill_broker(1);
        world.master_becomes(Some(2)).await;
        assert_eq!(world.ok(import).await.remark.unwrap(), "broker groups imported: 0; already up to date: 1");
        assert_eq!(world.roles().await, (Some(2), 2, vec![2]));
    }
}

/// A broker that has restarted with a log of epoch 1.
fn restarted(id: i64, max_offset: i64) -> Broker {
    let report = Broker::ours(id).report.map(|report| ReplicaReport { boot: 2, fence: 1, resigned: 1, ..report });
    Broker { epoch: 1, max_offset, report, ..Broker::ours(id) }
}

async fn start_broker(world: &World, broker: &Broker) {
    world.ok(broker.register()).await;
    world.run_broker(broker);
}

/// The text of the response to `mqadmin electMaster`.
async fn designate(world: &World, id: i64) -> String {
    text(&world.call(Broker::java(id).elect().field("designateElect", "true")).await)
}

/// Imports the state of a pair into blank controllers, which hear neither broker.
async fn imported_pair() -> World {
    let mut world = one().await;
    world.pair(Broker::ours).await;
    let state = serde_json::to_vec(&[world.group().unwrap()]).unwrap();
    world.silence_broker(1);
    world.silence_broker(2);
    lose_data(&mut world).await;
    world.ok(Request::new(Code::IMPORT_CONTROLLER_STATE).body(state)).await;
    world
}

#[tokio::test(start_paused = true)]
async fn after_a_crash_the_operator_is_led_to_the_fullest_running_log() {
    for set in [&[1, 2, 3][..], &[1, 2]] {
        let world = one().await;
        world.pair(Broker::ours).await;
        world.ok(Broker::ours(3).apply()).await;
        start_broker(&world, &Broker::ours(3)).await;
        world.ok(Broker::ours(1).alter(1, set, 2)).await;

        for id in 1..=3 {
            world.kill_broker(id);
        }
        world.master_becomes(None).await;
        for (id, max_offset) in [(1, 70), (3, 80)] {
            start_broker(&world, &Broker { has_crashed: true, ..restarted(id, max_offset) }).await;
        }

        let advice = text(&world.call(Broker::ours(1).elect()).await);
        assert!(advice.contains("has crashed") && advice.contains("-bn broker-a -b 3"), "{advice}");
        assert!(designate(&world, 1).await.contains("broker 3 has a fuller log"));
        assert!(designate(&world, 3).await.starts_with("0|"));
    }
}

#[tokio::test(start_paused = true)]
async fn an_empty_broker_does_not_become_the_first_master_of_a_group_with_a_log() {
    let mut world = one().await;
    let empty = Broker::ours(2);
    let report = Broker::ours(1).report.map(|report| ReplicaReport { defers_first_election: true, ..report });
    for broker in [&Broker { max_offset: 100, report, ..Broker::ours(1) }, &empty] {
        world.ok(broker.apply()).await;
        start_broker(&world, broker).await;
    }
    assert!(designate(&world, 2).await.contains("broker 1 has a fuller log"));
    sleep(Duration::from_secs(1)).await;
    world.kill_broker(1);
    world.kill(N0).await;
    world.boot(N0, ONE).await;
    assert!(text(&world.call(empty.elect()).await).contains("waiting for its running master"));

    let master = Broker { max_offset: 200, ..Broker::ours(3) };
    world.ok(master.apply()).await;
    start_broker(&world, &master).await;
    world.ok(master.elect()).await;
    assert_eq!(world.roles().await.0, Some(3));
}

#[tokio::test(start_paused = true)]
async fn an_older_copy_is_not_elected_after_the_controllers_have_failed_with_the_master() {
    for (max_offset, expected) in [(100, Some(1)), (99, None)] {
        let mut world = one().await;
        world.pair(Broker::ours).await;
        world.run_broker(&Broker { max_offset: 100, ..running_master() });
        sleep(Duration::from_secs(15)).await;
        world.kill(N0).await;
        for id in 1..=2 {
            world.kill_broker(id);
        }
        world.boot(N0, ONE).await;
        start_broker(&world, &restarted(1, max_offset)).await;
        sleep(Duration::from_secs(15)).await;
        assert_eq!(world.roles().await.0, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn an_empty_broker_that_has_seen_the_earlier_master_does_not_win_after_a_restart() {
    let world = one().await;
    let empty = Broker::ours(1);
    let report = empty.report.clone().map(|it| ReplicaReport { boot: 2, defers_first_election: true, ..it });
    sleep(Duration::from_secs(5)).await;
    world.ok(empty.apply()).await;
    start_broker(&world, &Broker { report, ..empty.clone() }).await;
    sleep(Duration::from_secs(1)).await;
    world.kill_broker(1);
    start_broker(&world, &empty).await;
    assert!(text(&world.call(empty.elect()).await).contains("waiting for its running master"));

    // The master of an unused pair is empty too.
    let master = Broker::ours(2);
    world.ok(master.apply()).await;
    start_broker(&world, &master).await;
    world.ok(master.elect()).await;
    assert_eq!(world.roles().await.0, Some(2));
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_is_newer_than_the_saved_confirm_offset_loses_to_the_other_member() {
    for (copy, other_returns) in [(1, true), (2, true), (1, false)] {
        let mut world = one().await;
        let other = 3 - copy;
        world.pair(Broker::ours).await;
        world.kill(N0).await;
        for id in 1..=2 {
            world.kill_broker(id);
        }
        world.boot(N0, ONE).await;
        start_broker(&world, &restarted(copy, 99)).await;
        sleep(Duration::from_secs(2)).await;
        if other_returns {
            start_broker(&world, &restarted(other, 100)).await;
        }
        until("an election", async || world.group().filter(|group| group.master_epoch > 1)).await;
        assert_eq!(world.roles().await.0, Some(if other_returns { other } else { copy }));
    }
}

/// A pair whose master has died, and whose slave reports these flags.
async fn pair_without_master(flags: &'static [&'static str]) -> World {
    let world = one().await;
    world.pair(Broker::ours).await;
    world.run_broker(&Broker { flags, ..Broker::ours(2) });
    sleep(Duration::from_secs(1)).await;
    world.kill_broker(1);
    sleep(Duration::from_secs(10)).await;
    world
}

#[tokio::test(start_paused = true)]
async fn an_incomplete_member_waits_for_the_master_unless_it_keeps_less_by_choice() {
    let mut world = pair_without_master(&["isIncomplete"]).await;
    assert_eq!(world.roles().await.0, None);
    start_broker(&world, &restarted(1, 100)).await;
    world.master_becomes(Some(1)).await;

    world = pair_without_master(&["isIncomplete"]).await;
    sleep(Duration::from_secs(700)).await;
    assert!(text(&world.call(Broker::ours(2).elect()).await).contains("lacks unexpired log files"));
    assert!(designate(&world, 2).await.starts_with("0|"));

    world = pair_without_master(&["isIncomplete", "keepsLess"]).await;
    assert_eq!(world.roles().await.0, Some(2));
}

#[tokio::test(start_paused = true)]
async fn an_incomplete_member_still_waits_after_all_have_restarted_unless_it_has_refilled() {
    let starting_at = |start, broker: Broker| {
        let coverage = Some(Coverage { start, intact_from: start, unexpired_from: Some(start), space: Space::Enough });
        Broker { report: broker.report.clone().map(|report| ReplicaReport { coverage, ..report }), ..broker }
    };

    for (start, master) in [(50, None), (0, Some(2))] {
        let mut world = one().await;
        world.pair(Broker::ours).await;
        world.run_broker(&starting_at(0, Broker::ours(1)));
        world.run_broker(&starting_at(50, Broker { flags: &["isIncomplete"], ..Broker::ours(2) }));
        sleep(Duration::from_secs(1)).await;
        if start == 0 {
            world.run_broker(&starting_at(0, Broker::ours(2)));
            sleep(Duration::from_secs(1)).await;
        }

        world.kill(N0).await;
        for id in 1..=2 {
            world.kill_broker(id);
        }
        world.boot(N0, ONE).await;
        start_broker(&world, &starting_at(start, restarted(2, 100))).await;
        sleep(Duration::from_secs(60)).await;
        assert_eq!(world.roles().await.0, master);
    }
}

#[tokio::test(start_paused = true)]
async fn an_operator_who_accepts_a_loss_elects_a_copy_while_the_master_is_absent() {
    let world = pair_without_master(&["isCopy"]).await;
    assert!(designate(&world, 2).await.contains("is a copy"));
    let forced = || Broker::java(2).elect().field("designateElect", "true").field("acceptsLoss", "true");
    assert!(!world.call(forced()).await.is_success(), "its log is empty");
    world.run_broker(&Broker { flags: &["isCopy"], max_offset: 100, ..Broker::ours(2) });
    sleep(Duration::from_secs(1)).await;
    world.ok(forced()).await;
    assert_eq!(world.roles().await.0, Some(2));
}

#[tokio::test(start_paused = true)]
async fn an_incomplete_member_succeeds_only_a_master_that_is_short_of_space_too() {
    for (space, is_planned) in [(Space::Enough, true), (Space::Low, true), (Space::Low, false)] {
        let world = one().await;
        world.pair(Broker::ours).await;
        let coverage = Some(Coverage { start: 0, intact_from: 0, unexpired_from: Some(0), space });
        let report = Broker::ours(1).report.map(|report| ReplicaReport { is_leaving: is_planned, coverage, ..report });
        world.run_broker(&Broker { report, ..Broker::ours(1) });
        world.run_broker(&Broker { flags: &["isIncomplete"], ..Broker::ours(2) });
        sleep(Duration::from_secs(1)).await;

        if is_planned {
            let handover = world.call(Broker::ours(1).elect().field("drainedEpoch", "1")).await;
            assert_eq!(handover.is_success(), space == Space::Low);
        } else {
            world.kill_broker(1);
            assert!((19..=21).contains(&world.master_becomes(Some(2)).await.as_secs()));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_without_its_masters_state_does_not_take_over() {
    let world = pair_without_master(&["lacksMasterState"]).await;
    assert!(text(&world.call(Broker::ours(2).elect()).await).contains("in RocksDB"));
    start_broker(&world, &restarted(1, 0)).await;
    world.master_becomes(Some(1)).await;
}

#[tokio::test(start_paused = true)]
async fn the_operator_is_told_to_elect_a_master_that_was_killed_and_imported() {
    let world = pair_without_master(&["lacksMasterState"]).await;
    start_broker(&world, &Broker { has_crashed: true, ..restarted(1, 100) }).await;
    sleep(Duration::from_secs(60)).await;
    assert_eq!(world.roles().await.0, None);
    assert!(text(&world.call(Broker::ours(2).elect()).await).contains("-bn broker-a -b 1"));
    assert!(designate(&world, 1).await.starts_with("0|"));
}

#[tokio::test(start_paused = true)]
async fn a_member_without_the_bucket_gets_the_role_only_from_the_operator() {
    let world = pair_without_master(&["lacksBucketUrl"]).await;
    sleep(Duration::from_secs(60)).await;
    assert!(text(&world.call(Broker::ours(2).elect()).await).contains("it has no tieredStoreUrl"));
    start_broker(&world, &restarted(1, 0)).await;
    world.master_becomes(Some(1)).await;
    let epoch = world.roles().await.1.to_string();
    let handover = world.call(Broker::ours(1).elect().field("drainedEpoch", &epoch)).await;
    assert_eq!(handover.code, ResponseCode::CONTROLLER_ELECT_MASTER_FAILED);
    assert!(designate(&world, 2).await.starts_with("0|"));
}

#[tokio::test(start_paused = true)]
async fn an_imported_member_with_less_than_the_restarted_master_is_not_elected() {
    for has_crashed in [false, true] {
        let world = imported_pair().await;
        start_broker(&world, &restarted(2, 50)).await;
        start_broker(&world, &Broker { has_crashed, ..restarted(1, 100) }).await;
        until("an election", async || world.group().filter(|group| group.master_epoch > 1)).await;
        assert_eq!(world.roles().await, (Some(1), 2, vec![1]));
    }
}

#[tokio::test(start_paused = true)]
async fn an_imported_member_stays_in_the_set_while_it_runs_under_the_earlier_controllers() {
    let world = imported_pair().await;
    let master = running_master();
    start_broker(&world, &master).await;
    let other = Stub::start(&world.net, 2, Response::new(ResponseCode::SUCCESS));
    for (broker_name, expected) in [("broker-a", "2013||the broker at host2:2 is running"), ("broker-b", "0|")] {
        let cache = EpochEntryCache { broker_name: broker_name.to_owned(), ..Default::default() };
        *other.response.lock() = Response::new(ResponseCode::SUCCESS).body(serde_json::to_vec(&cache).unwrap());
        let response = text(&world.call(master.alter(1, &[1], 2)).await);
        assert!(response.starts_with(expected), "{response}");
    }

    let world = imported_pair().await;
    start_broker(&world, &master).await;
    assert!(world.call(master.alter(1, &[1], 2)).await.is_success(), "a member that is down must leave");
}

#[tokio::test(start_paused = true)]
async fn bad_requests_are_rejected_and_change_nothing() {
    let world = one().await;
    world.pair(Broker::ours).await;
    let before = until("the group", async || world.group()).await;
    let broker = Broker::ours(1);
    let clean = Broker::java(1).request(Code::CLEAN_BROKER_DATA);

    for (request, expected) in [
        (broker.register().field("clusterName", "West"), "2005||brokerName=broker-a belongs to the cluster East"),
        (broker.apply().field("clusterName", "West"), "2005||brokerName=broker-a belongs to the cluster East"),
        (broker.register().field("brokerAddress", &address_of(7)), "2014||broker 1 of broker-a is running at host1:2"),
        (broker.register().field("brokerName", &"x".repeat(999)), "2005||brokerName: expected 1 to 260 bytes"),
        (broker.register().field("brokerId", &i64::MAX.to_string()), "2010||BrokerId: "),
        (broker.heartbeat().field("epoch", &i32::MAX.to_string()), "2005||expected epochs below"),
        (broker.heartbeat().body("{"), "1||"),
        (broker.alter(1, &[1], 2).body("x"), "1||"),
        (clean.clone(), "2009||Broker broker-a is still alive, clean up failure"),
        (clean.clone().field("brokerControllerIdsToClean", "2"), "2009||Broker [broker-a,  2] is still alive"),
        (clean.field("brokerControllerIdsToClean", "1,2"), "2009||Please set the option"),
        (Request::new(Code::IMPORT_CONTROLLER_STATE).body("[{}]"), "2005||brokerName: expected"),
        (Request::new(Code::CHANGE_CONTROLLER_PEERS), "2005||the field action is missing"),
        (Request::new(Code::CONTROLLER_PEER_CALL).body("[]"), "1||invalid call from a controller"),
    ] {
        let response = text(&world.call(request).await);
        assert!(response.starts_with(expected), "{response}");
    }

    assert_eq!(world.group(), Some(before));
}

#[tokio::test(start_paused = true)]
async fn a_group_has_a_limited_number_of_replicas() {
    let world = one().await;
    let replica = |broker_id| ReplicaStatus { broker_id, broker_address: address_of(7), ..Default::default() };
    let broker_name = "broker-a".to_owned();
    let cluster_name = "East".to_owned();
    let group = BrokerGroupStatus {
        broker_name,
        cluster_name,
        replicas: (1..=127).map(replica).collect(),
        ..Default::default()
    };

    world.ok(Request::new(Code::IMPORT_CONTROLLER_STATE).body(serde_json::to_vec(&[group]).unwrap())).await;
    world.ok(Broker::java(128).apply()).await;

    for request in [Broker::java(129).apply(), Broker::java(129).register()] {
        let response = text(&world.call(request).await);
        assert!(response.starts_with("2005||the controllers manage at most 128 brokers with one name"), "{response}");
    }
}
