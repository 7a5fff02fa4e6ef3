//! The state that a DLedger group keeps when all members stop or all disks fill up, and requests that tools send to
//! every member.

use std::path::Path;
use std::sync::Arc;

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_remoting::Request;
use raptormq_store::disk::Usage;
use raptormq_store::disk::memory::MemoryDisk;

use crate::acl;
use crate::group::{Group, about, commit, create};
use crate::support::*;
use crate::users::{CREATE_APP, ROOT, checking};

/// Stores two messages, and commits the first one.
async fn consume(group: &Group) {
    for body in ["0", "1"] {
        group.ok(Message::new("T").request(body)).await;
    }
    group.master().await.heartbeat("client", &[("g", &[("T", "*")])]).await;
    group.ok(commit(1)).await;
}

async fn stop_together(group: &mut Group) {
    futures_util::future::join_all(group.rigs.iter_mut().map(Rig::stop)).await;
}

#[tokio::test]
async fn a_group_that_is_stopped_at_once_keeps_the_last_commit() {
    for count in [1, 3] {
        let mut group = Group::new(count, |_| ());
        consume(&group).await;
        group.ok(commit(2)).await;
        stop_together(&mut group).await;
        group.rigs.iter_mut().for_each(Rig::start);
        assert_eq!(offset(&group.ok(about(RequestCode::QUERY_CONSUMER_OFFSET, "T")).await), 2, "{count} members");
    }
}

#[tokio::test]
async fn offsets_reach_the_log_when_all_disks_are_too_full_for_producers() {
    let mut group = Group::new(3, |settings| settings.store.clean_resource_interval = 10);
    stop_together(&mut group).await;
    let disk = MemoryDisk::default();
    let on_disk = |rig: &Rig| Rig::on_with_clock(rig.settings.clone(), Arc::new(disk.clone()), group.clock.clone());
    let rigs = group.rigs.iter().map(on_disk).collect();
    // Keep the directories, which hold the election files.
    let _directories = std::mem::replace(&mut group.rigs, rigs);
    consume(&group).await;

    for rig in &group.rigs {
        let usage = Usage { total_bytes: 100 << 30, used_bytes: 95 << 30, free_bytes: 5 << 30 };
        disk.set_usage(Path::new(&rig.settings.store.store_path_root_dir), usage);
    }
    until("sends are rejected", async || !group.master().await.try_send("T", "more").await.is_success()).await;
    group.ok(commit(2)).await;
    stop_together(&mut group).await;
    group.rigs.iter_mut().for_each(Rig::start);
    assert_eq!(offset(&group.ok(about(RequestCode::QUERY_CONSUMER_OFFSET, "T")).await), 2);
}

#[tokio::test]
async fn every_member_takes_the_deletion_of_a_topic_and_of_a_group() {
    let group = Group::new(3, |settings| settings.broker.auto_create_subscription_group = false);
    let config = |code, field| Request::new(code).field(field, "g");
    for (_, rig) in group.running() {
        group.ok(create("T")).await;
        group.ok(Request::new(RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).body(r#"{"groupName":"g"}"#)).await;
        let peer = rig.peer();
        for delete in [
            about(RequestCode::DELETE_TOPIC_IN_BROKER, "T"),
            config(RequestCode::DELETE_SUBSCRIPTIONGROUP, "groupName"),
        ] {
            until("the deletion is taken", async || peer.call(delete.clone()).await.is_success()).await;
        }
        group.response_with(ResponseCode::TOPIC_NOT_EXIST, about(RequestCode::GET_TOPIC_CONFIG, "T")).await;
        let lookup = config(RequestCode::GET_SUBSCRIPTIONGROUP_CONFIG, "group");
        group.response_with(ResponseCode::SUBSCRIPTION_GROUP_NOT_EXIST, lookup).await;
    }
}

#[tokio::test]
async fn an_election_does_not_bring_back_the_initial_user() {
    let mut group = Group::new(3, checking);
    let everywhere = async |group: &Group, text: &str, code: i32| {
        for peer in group.running().map(|(_, rig)| rig.peer()) {
            until(text, async || acl::call(&peer, text).await.0 == code).await;
        }
    };
    let create = r#"3001 username=other body={"password":"other-secret","userType":"Super"}"#;
    everywhere(&group, &format!("{ROOT} {create}"), 0).await;
    everywhere(&group, "other other-secret 28", 0).await;
    everywhere(&group, "other other-secret 3003 username=root", 0).await;
    everywhere(&group, &format!("{ROOT} 28"), 16).await;
    let status = async |rig: &Rig| rig.peer().call(acl::request("other other-secret 28")).await.body;
    let mut master = 0;
    until("the master is found", async || {
        master = (master + 1) % 3;
        String::from_utf8_lossy(&status(&group.rigs[master]).await).contains(r#""brokerActive":"true""#)
    })
    .await;
    group.rigs[master].stop().await;
    everywhere(&group, &format!("other other-secret {CREATE_APP}"), 0).await;
    everywhere(&group, &format!("{ROOT} 28"), 16).await;
}
