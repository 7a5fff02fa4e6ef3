//! A replica that becomes master before it has copied a compacted topic.

use std::fs;

use raptormq_config::{BrokerRole, TlsMode};
use raptormq_testkit::Cluster;

use super::replicas::{group_with_history, in_cluster, name_server, values};
use super::*;
use crate::group::{Group, Mode};
use crate::metrics::{probe, serve};
use crate::pop::{names, pop, wanted};

async fn assert_retryable(peer: &Peer, request: Request) {
    let response = peer.call(request).await;
    let says_why = response.remark.as_ref().is_some_and(|remark| remark.contains("from its group yet"));
    assert!(response.code == ResponseCode::SYSTEM_ERROR && says_why, "{response:?}");
}

/// Wipes a member, which then cannot store its copy of T, because a file has the name of the directory.
async fn wipe_and_obstruct(group: &mut Group, member: usize) {
    group.rigs[member].stop().await;
    group.settled().await;
    let rig = &mut group.rigs[member];
    fs::remove_dir_all(rig.store_path("")).unwrap();
    fs::create_dir_all(rig.store_path("compacted")).unwrap();
    fs::write(rig.store_path("compacted/T"), "").unwrap();
    rig.settings.broker.broker_election_priority = 0;
    rig.start();
    let file = rig.store_path("raptormq.incomplete");
    until("it knows the ends", async || fs::read_to_string(&file).is_ok_and(|text| text == "T messages\n")).await;
    probe(rig, "/readyz", 503, "not copied yet: 1, such as T").await;
}

/// Member 0 would win by its preference or priority. The members copy from each other over TLS.
async fn group_after_a_failover(mode: Mode, cluster: &Cluster) -> (Group, usize) {
    let mut group = group_with_history(mode, cluster, |settings| {
        serve(settings);
        (settings.store.preferred_leader_id, settings.store.ha_tls_mode) = ("n0".into(), TlsMode::Enforcing);
        settings.tls.client_auth_server = false;
        // One test needs a master without a slave.
        settings.is_min_in_sync_replicas_set = true;
    })
    .await;
    wipe_and_obstruct(&mut group, 0).await;
    let first = group.settled().await;
    assert_ne!(first, 0);
    group.rigs[first].kill();
    until("the complete member is the master", async || group.settled().await == 3 - first).await;
    assert_eq!(values(&group.master().await).await, "a=2 c=1 d=1 b=4");
    (group, 3 - first)
}

#[tokio::test]
async fn a_preferred_dledger_member_is_not_elected_before_its_copy() {
    let cluster = name_server().await;
    let (group, _) = group_after_a_failover(Mode::Dledger, &cluster).await;
    fs::remove_file(group.rigs[0].store_path("compacted/T")).unwrap();
    until("the preferred member is the master", async || group.settled().await == 0).await;
    assert_eq!(values(&group.master().await).await, "a=2 c=1 d=1 b=4");
}

#[tokio::test]
async fn a_replica_that_is_elected_before_its_copy_moves_no_consumer_past_the_old_keys() {
    let cluster = name_server().await;
    let (mut group, complete) = group_after_a_failover(Mode::Controller, &cluster).await;
    group.rigs[complete].kill();
    let sent = group.ok(put("e=1")).await.fields.get("queueOffset").unwrap().parse().unwrap();
    let peer = group.master().await;
    assert_eq!(bodies(&ok(&peer, Pull::new("T", sent).request()).await), ["e=1"]);
    let from_start = || PopMessageRequestHeader { init_mode: 0, ..wanted(32) };
    for request in [
        Pull::new("T", 0).request(),
        Pull::new("T", sent - 1).request(),
        Request::new(RequestCode::POP_MESSAGE).header(&from_start()),
        about(RequestCode::GET_MIN_OFFSET, "T"),
        about(RequestCode::SEARCH_OFFSET_BY_TIMESTAMP, "T").field("timestamp", "0"),
    ] {
        assert_retryable(&peer, request).await;
    }

    fs::remove_file(group.rigs[0].store_path("compacted/T")).unwrap();
    group.rigs[complete].start();
    probe(&group.rigs[0], "/readyz", 200, "").await;
    // It may have been given the role during the copy.
    group.rigs[complete].stop().await;
    let peer = group.master().await;
    let mut popped = pop(&peer, from_start()).await;
    popped.extend(pop(&peer, from_start()).await);
    assert_eq!(names(&popped), "a=2 b=4 c=1 d=1 e=1");
}

#[tokio::test]
async fn a_replica_that_is_elected_before_its_copy_hands_over_to_a_complete_one() {
    let cluster = name_server().await;
    let (mut group, complete) = group_after_a_failover(Mode::Controller, &cluster).await;
    group.rigs[complete].kill();
    assert_eq!(group.settled().await, 0);
    group.rigs[complete].start();
    until("the complete member is the master again", async || group.settled().await == complete).await;
    assert_eq!(values(&group.master().await).await, "a=2 c=1 d=1 b=4");
}

#[tokio::test]
async fn a_new_slave_that_is_killed_before_its_first_record_follows() {
    let cluster = name_server().await;
    let master = Compacted::with_history(|settings| in_cluster(settings, &cluster)).await;
    let mut slave = Rig::with_clock(master.clock.clone(), |settings| {
        configure(settings);
        serve(settings);
        (settings.store.broker_role, settings.broker.broker_id) = (BrokerRole::Slave, 1);
    });
    let prepared = slave.store_path("commitlog/00000000000000000000");
    until("it has prepared a file", async || prepared.exists()).await;
    slave.kill();
    assert!(prepared.exists());
    in_cluster(&mut slave.settings, &cluster);
    slave.start();
    until("it skips to the master's log", async || log_start(&slave.peer()).await > 0).await;
    probe(&slave, "/readyz", 200, "").await;
}

/// A stopped master, and its new slave, which was restarted as master when it had only the topics and the commit log.
async fn promoted_too_early(cluster: &Cluster) -> (Compacted, Rig) {
    replace_master(Compacted::with_history(|settings| in_cluster(settings, cluster)).await, cluster).await
}

async fn replace_master(mut old: Compacted, cluster: &Cluster) -> (Compacted, Rig) {
    let mut new = Rig::with_clock(old.clock.clone(), |settings| {
        configure(settings);
        serve(settings);
        (settings.store.broker_role, settings.broker.broker_id) = (BrokerRole::Slave, 1);
        // Without a name server it does not find the master's client port.
        settings.store.ha_master_address = format!("127.0.0.1:{}", old.rig.settings.store.ha_listen_port);
    });
    let log_end = async |peer: &Peer| peer.runtime().await["commitLogMaxOffset"].clone();
    until("the slave has the log", async || log_end(&new.peer()).await == log_end(&old.peer).await).await;
    old.rig.stop().await;
    new.stop().await;
    fs::copy(old.path("config/topics.json"), new.store_path("config/topics.json")).unwrap();
    (new.settings.store.broker_role, new.settings.broker.broker_id) = (BrokerRole::AsyncMaster, 0);
    (old.rig.settings.store.broker_role, old.rig.settings.broker.broker_id) = (BrokerRole::Slave, 1);
    in_cluster(&mut new.settings, cluster);
    new.start();
    (old, new)
}

#[tokio::test]
async fn a_new_slave_that_is_restarted_as_master_reuses_no_offset() {
    let cluster = name_server().await;
    let (mut old, new) = promoted_too_early(&cluster).await;
    let peer = new.peer();
    for request in [about(RequestCode::GET_MAX_OFFSET, "T"), put("a=3"), Pull::new("T", 8).request()] {
        assert_retryable(&peer, request).await;
    }
    ok(&peer, filler()).await;
    probe(&new, "/readyz", 503, "raptormq replicas resume").await;

    old.start();
    probe(&new, "/readyz", 200, "").await;
    ok(&peer, put("a=3")).await;
    wait_for(&peer, "3:c=1 6:d=1 7:b=4 8:a=3").await;
    assert!(!new.store_path("raptormq.incomplete").exists());
}

#[tokio::test]
async fn a_master_without_the_ends_of_ordinary_queues_serves_and_learns_them_when_a_member_returns() {
    let cluster = name_server().await;
    let old = Compacted::new(|settings| in_cluster(settings, &cluster)).await;
    ok(&old.peer, about(RequestCode::DELETE_TOPIC_IN_BROKER, "T")).await;
    ok(&old.peer, Message::new("Idle").request("expires")).await;
    old.expire().await;
    let (mut old, new) = replace_master(old, &cluster).await;
    probe(&new, "/readyz", 200, "").await;
    let peer = new.peer();
    ok(&peer, filler()).await;
    assert_eq!(peer.max_offset("Idle", 0).await, 0);
    old.start();
    until("the queue continues", async || peer.max_offset("Idle", 0).await == 1).await;
}

#[tokio::test]
async fn an_operator_can_give_up_the_old_keys_and_a_copy_that_returns_is_kept() {
    let cluster = name_server().await;
    let (mut old, new) = promoted_too_early(&cluster).await;
    probe(&new, "/readyz", 503, "not copied yet").await;
    ok(&new.peer(), Request::new(RequestCode::RESUME_REPLICA).field("force", "true")).await;
    ok(&new.peer(), put("a=3")).await;
    assert_eq!(content(&new.peer()).await, "0:a=3");
    probe(&new, "/readyz", 200, "").await;

    serve(&mut old.rig.settings);
    old.start();
    probe(&old.rig, "/readyz", 200, "compacted/T/0.aside-").await;
}

#[tokio::test]
async fn a_master_that_awaits_a_queue_takes_the_partial_copy_of_its_slave() {
    let cluster = name_server().await;
    let mut old = Compacted::with_history(|settings| in_cluster(settings, &cluster)).await;
    old.rig.stop().await;
    fs::remove_dir_all(old.path("compacted/T/0")).unwrap();
    old.start();
    old.send(&["e=1"]).await;
    old.expire().await;
    let (mut old, new) = replace_master(old, &cluster).await;
    old.start();
    probe(&new, "/readyz", 200, "").await;
    assert_eq!(content(&new.peer()).await, "8:e=1");
}
