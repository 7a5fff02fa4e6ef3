//! A master with a configured role that returns after its slave has had a term of its own.

use raptormq_config::{BrokerRole, FlushDiskType};
use raptormq_protocol::code::ResponseCode;
use raptormq_testkit::Cluster;

use crate::compaction::replicas::name_server;
use crate::group::commit;
use crate::support::*;
use crate::tables::probes::{body, request};
use crate::users::{ROOT, checking, ok};
use crate::{acl, metrics, tables};

/// A master with one message and the users `a`, `b` and `c`, and its slave, which is stopped.
pub(crate) async fn pair() -> (Cluster, Rig, Rig) {
    let names = name_server().await;
    let [master, mut slave] = [(0, BrokerRole::AsyncMaster), (1, BrokerRole::Slave)].map(|role| {
        Rig::with(|settings| {
            tables::configure(settings);
            metrics::serve(settings);
            settings.broker.namesrv_addr = names.namesrv_addr().into();
            (settings.broker.broker_ip1, settings.broker.broker_ip2) = ("127.0.0.1".into(), "127.0.0.1".into());
            (settings.broker.broker_id, settings.store.broker_role) = role;
            settings.store.ha_shared_secret = "the secret of this group".into();
        })
    });
    master.peer().send("T", 0, "first").await;
    for name in ["a", "b", "c"] {
        master.peer().ok(request(&format!(r#"3001 username={name} body={{"password":"initial"}}"#))).await;
    }
    until("the slave has the revision", async || {
        std::fs::read_to_string(slave.store_path("config/terms.json")).is_ok_and(|it| it.contains(r#""revision":3"#))
            && slave.peer().max_offset("T", 0).await == 1
    })
    .await;
    slave.stop().await;
    (names, master, slave)
}

/// Starts the slave, and has it make changes and store a message as master. Its next start is as a slave again.
pub(crate) async fn lead(slave: &mut Rig, changes: &[&str]) {
    slave.start();
    let peer = promote(slave).await;
    for change in changes {
        peer.ok(request(change)).await;
    }
    peer.send("T", 0, "second").await;
}

async fn users(rig: &Rig) -> String {
    let all: Vec<serde_json::Value> = serde_json::from_str(&body(&rig.peer().ok(request("3005")).await)).unwrap();
    Vec::from_iter(all.iter().map(|user| format!("{}:{}", user["username"], user["password"])))
        .join(" ")
        .replace('"', "")
}

pub(crate) fn saved(rig: &Rig) -> Vec<std::path::PathBuf> {
    let entries = std::fs::read_dir(rig.store_path("raptormq.saved")).into_iter().flatten();
    let mut paths = Vec::from_iter(entries.map(|entry| entry.unwrap().path()));
    paths.sort();
    paths
}

#[tokio::test]
async fn it_keeps_the_changes_that_were_never_copied_and_saves_those_that_are_overruled() {
    for starts_first in [false, true] {
        let (_names, mut master, mut slave) = pair().await;
        for change in ["3003 username=a", r#"3002 username=c body={"password":"earlier"}"#] {
            master.peer().ok(request(change)).await;
        }
        master.stop().await;
        lead(&mut slave, &["3003 username=b", r#"3002 username=c body={"password":"later"}"#]).await;
        slave.stop().await;
        for rig in if starts_first { [&mut master, &mut slave] } else { [&mut slave, &mut master] } {
            rig.start();
            rig.broker().registered().await;
        }
        metrics::probe(&slave, "/readyz", 200, "").await;
        assert_eq!([users(&master).await, users(&slave).await], ["c:later"; 2]);
        assert_eq!(master.peer().send("T", 0, "third").await, 2);
        assert!(std::fs::read_to_string(&saved(&master)[0]).unwrap().contains("earlier"));
        assert!(saved(&slave).is_empty());
    }
}

#[tokio::test]
async fn as_a_slave_it_saves_the_messages_and_changes_that_its_successor_lacks() {
    let (_names, mut former, mut successor) = pair().await;
    former.peer().send("T", 0, "never copied").await;
    former.peer().ok(request("3003 username=a")).await;
    former.kill();
    lead(&mut successor, &[]).await;
    (former.settings.broker.broker_id, former.settings.store.broker_role) = (1, BrokerRole::Slave);
    former.settings.broker.slave_read_enable = true;
    former.start();
    metrics::probe(&former, "/readyz", 200, "raptormq.saved").await;
    until("it follows", async || former.peer().pull("T", 0, 0).await.texts() == ["first", "second"]).await;
    let [_tables, tail] = &saved(&former)[..] else { panic!("{:?}", saved(&former)) };
    let records = std::fs::read(std::fs::read_dir(tail).unwrap().next().unwrap().unwrap().path()).unwrap();
    assert!(String::from_utf8_lossy(&records).contains("never copied"));
}

#[tokio::test]
async fn it_does_not_revive_a_user_that_was_deleted_at_the_slave_before_the_promotion() {
    let (_names, mut master, mut slave) = pair().await;
    master.stop().await;
    slave.start();
    slave.peer().ok(request("3003 username=a")).await;
    promote(&slave).await.send("T", 0, "second").await;
    slave.restart().await;
    master.start();
    metrics::probe(&slave, "/readyz", 200, "").await;
    assert_eq!(users(&master).await, "b:initial c:initial");
}

#[tokio::test]
async fn it_copies_nothing_from_a_slave_with_another_secret_and_accepts_no_change_meanwhile() {
    let (_names, mut master, mut slave) = pair().await;
    master.stop().await;
    lead(&mut slave, &[]).await;
    slave.settings.store.ha_shared_secret = "the secret of another group".into();
    slave.restart().await;
    master.start();
    metrics::probe(&master, "/readyz", 503, "is copying").await;
    metrics::probe(&master, "/readyz", 503, "haSharedSecret is missing or different").await;
    let peer = master.peer();
    assert!(peer.rejected(request("3003 username=a")).await.1.starts_with("nothing was changed"));
    // It serves what it has, and does not move a consumer back that has read more at the slave.
    assert_eq!(peer.pull("T", 0, 0).await.texts(), ["first"]);
    assert_eq!(peer.pull("T", 0, 2).await.code, ResponseCode::SYSTEM_ERROR);
    peer.ok(request("29032 force=true")).await;
    metrics::probe(&master, "/readyz", 200, "").await;
    assert_eq!(peer.send("T", 0, "other").await, 1);
}

#[tokio::test]
async fn a_commit_before_its_term_skips_no_message_of_that_term() {
    let (_names, mut master, _slave) = pair().await;
    master.settings.store.flush_disk_type = FlushDiskType::AsyncFlush;
    master.restart().await;
    master.peer().send("T", 0, "second").await;
    master.peer().try_pull(Pull::new("T", 0)).await;
    master.kill();
    master.settings.store.broker_role = BrokerRole::SyncMaster;
    master.start();
    metrics::probe(&master, "/readyz", 503, "has crashed").await;

    let consumer = master.peer();
    consumer.join("member", "g", "T", "*").await;
    for (committed, stored) in [(1, 1), (5, 2)] {
        consumer.ok(commit(committed)).await;
        assert_eq!(master.peer().consumer_offset("g", "T", 0).await, Some(stored));
    }
    assert_eq!(consumer.try_pull(Pull::new("T", 5).waiting(1)).await.code, ResponseCode::SYSTEM_ERROR);
}

#[tokio::test]
async fn a_crash_counts_although_the_next_start_has_sync_flush() {
    let (_names, mut master, _slave) = pair().await;
    master.settings.store.flush_disk_type = FlushDiskType::AsyncFlush;
    master.restart().await;
    master.peer().send("T", 0, "second").await;
    master.kill();
    master.settings.store.flush_disk_type = FlushDiskType::SyncFlush;
    master.start();
    let peer = master.peer();
    until("the term begins", async || peer.try_send("T", "third").await.is_success()).await;

    let moved = peer.try_pull(Pull::new("T", 3).waiting(1)).await;
    assert_eq!(moved.fields.get("nextBeginOffset"), Some("2"));
}

#[tokio::test]
async fn a_promoted_slave_writes_its_clamped_offsets_before_it_appends() {
    let (_names, mut master, mut slave) = pair().await;
    master.peer().try_pull(Pull::new("T", 0)).await;
    slave.start();
    until("the slave has the group", async || slave.peer().call(commit(1)).await.is_success()).await;
    master.stop().await;
    slave.peer().ok(commit(3)).await;
    // The stop writes the offset.
    slave.restart().await;

    let peer = promote(&slave).await;
    for body in ["second", "third", "fourth"] {
        peer.send("T", 0, body).await;
    }
    slave.kill();
    slave.start();
    assert_eq!(slave.peer().consumer_offset("g", "T", 0).await, Some(1));
}

#[tokio::test]
async fn neither_side_of_a_fork_is_given_up() {
    let (_names, mut master, mut slave) = pair().await;
    master.stop().await;
    lead(&mut slave, &[]).await;
    slave.stop().await;
    master.start();
    master.peer().send("T", 0, "other").await;
    slave.start();
    metrics::probe(&slave, "/readyz", 503, "did not know of each other").await;
    master.restart().await;
    until("the master serves", async || master.peer().try_send("T", "more").await.is_success()).await;
    assert!(saved(&slave).is_empty());
}

#[tokio::test]
async fn only_a_member_of_the_group_reads_a_replica_and_never_its_users() {
    use crate::users::{APP, allow, rejected, rig};

    let (_rig, peer) = rig(&[("Topic:*", "All"), ("Group:*", "All")]).await;
    ok(&peer, ROOT, &allow("Cluster:*", "Get", "127.0.0.0/8")).await;
    rejected(&peer, APP, r#"29031 body={"log":{"offset":0}}"#, "only the brokers").await;
    rejected(&peer, APP, "29032 force=true", "Cluster").await;
    let open = Rig::with(tables::configure);
    let (_, remark) = open.peer().rejected(request(r#"29031 body={"rows":{"of":{"table":"users"}}}"#)).await;
    assert!(remark.contains("no such table"));
}

#[tokio::test]
async fn while_it_stays_aside_it_accepts_no_password_that_its_successor_has_revoked() {
    let with_passwords = |rig: &mut Rig| {
        rig.settings.auth.authentication_metadata_provider.clear();
        checking(&mut rig.settings);
    };

    let (_names, mut former, mut successor) = pair().await;
    former.stop().await;
    lead(&mut successor, &[]).await;
    with_passwords(&mut successor);
    successor.settings.broker.broker_id = 0;
    successor.settings.store.broker_role = BrokerRole::AsyncMaster;
    successor.restart().await;
    metrics::probe(&successor, "/readyz", 200, "").await;
    ok(&successor.peer(), ROOT, r#"3002 username=a body={"password":"later"}"#).await;

    with_passwords(&mut former);
    former.start();
    metrics::probe(&former, "/readyz", 503, "has the same brokerName").await;
    let rejects =
        async |password: &str| acl::call(&former.peer(), &format!("a {password} 26")).await.1.contains("signature");
    until("the password has ended", async || rejects("initial").await).await;
    assert!(!rejects("later").await);
}

/// Returns the name server, a master that has stepped aside, and its successor, which has restarted as a slave.
async fn after_the_successor_became_a_slave(uncopied: &[&str]) -> (Cluster, Rig, Rig) {
    let (names, mut former, mut successor) = pair().await;
    for text in uncopied {
        former.peer().send("T", 0, text.to_string()).await;
    }
    former.stop().await;
    lead(&mut successor, &[]).await;

    former.start();
    metrics::probe(&former, "/readyz", 503, "has the same brokerName").await;
    successor.restart().await;
    (names, former, successor)
}

#[tokio::test]
async fn it_takes_the_role_back_when_its_successor_restarts_as_a_slave() {
    let (_names, former, successor) = after_the_successor_became_a_slave(&[]).await;
    metrics::probe(&former, "/readyz", 200, "").await;
    metrics::probe(&successor, "/readyz", 200, "").await;
    assert_eq!(former.peer().pull("T", 0, 0).await.texts(), ["first", "second"]);
}

#[tokio::test]
async fn it_advises_a_promotion_if_it_cannot_continue_the_log_of_its_demoted_successor() {
    let (_names, former, successor) = after_the_successor_became_a_slave(&["never copied"]).await;
    metrics::probe(&former, "/readyz", 503, "is now a slave; promote that slave").await;
    assert!(former.peer().runtime().await["masterObstacle"].contains("promote that slave"));
    assert!(!successor.peer().runtime().await.contains_key("masterObstacle"));

    assert_eq!(promote(&successor).await.send("T", 0, "third").await, 2);
    metrics::probe(&former, "/readyz", 503, "has the same brokerName").await;
}

#[tokio::test]
async fn it_is_told_to_step_aside_if_it_cannot_call_its_successor() {
    let (names, mut former, mut successor) = pair().await;
    former.stop().await;
    let other_names = name_server().await;
    successor.settings.broker.namesrv_addr = other_names.namesrv_addr().into();
    block_calls(&mut successor);
    lead(&mut successor, &[]).await;
    former.start();
    metrics::probe(&former, "/readyz", 200, "").await;

    let both = format!("namesrvAddr={};{}", other_names.namesrv_addr(), names.namesrv_addr());
    successor.peer().ok(request("25").body(both)).await;
    metrics::probe(&former, "/readyz", 503, "has the same brokerName").await;
    metrics::probe(&successor, "/readyz", 200, "registered with 2 of 2").await;
}

/// From its next start, the broker registers an address at which it does not listen.
pub(crate) fn block_calls(rig: &mut Rig) {
    rig.settings.server.bind_address = "127.0.0.1".into();
    rig.settings.broker.broker_ip1 = "127.0.0.2".into();
}
