//! The exact words in which a waiting replica reports its reason, its loss and its remedy.
//!
//! Released tools send the loss back, and operators search for the reasons, so none of these texts may change.

use raptormq_config::BrokerRole;

use crate::metrics;
use crate::returning_master::{lead, pair};
use crate::support::*;
use crate::tables::probes::request;

const RESUME_HINT: &str = ". To continue without them, run `raptormq replicas resume`";
const SLAVE_LOSS: &str = "the messages and changes that only that slave has. It keeps or saves them";
const DIVERGED: &str = "the commit log has diverged from the master's";

/// Waits until RESUME_REPLICA reports this reason, and checks the loss.
async fn assert_waits(rig: &Rig, reason: &str, loss: Option<&str>) {
    let response = until(reason, async || {
        let response = rig.peer().ok(request("29032")).await;
        match response.fields.get("reason") {
            Some(reported) if reported == reason => Ok(response),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    assert_eq!(response.fields.get("loss"), loss);
}

async fn assert_rejects_sends(master: &Rig, remark: &str) {
    metrics::probe(master, "/readyz", 503, &format!("role: master, rejecting sends: {remark}\n")).await;
    assert_eq!(master.peer().try_send("T", "rejected").await.remark.as_deref(), Some(remark));
}

async fn assert_master_waits(master: &Rig, reason: &str, loss: &str) {
    assert_waits(master, reason, Some(loss)).await;
    assert_rejects_sends(master, &format!("{reason}{RESUME_HINT}")).await;
}

async fn assert_slave_waits(slave: &Rig, reason: &str, loss: Option<&str>) {
    assert_waits(slave, reason, loss).await;
    metrics::probe(slave, "/readyz", 503, &format!("replication: {reason}\n")).await;
}

#[tokio::test]
async fn a_slave_without_a_master() {
    let (_names, mut master, mut slave) = pair().await;
    master.stop().await;
    slave.start();

    assert_waits(&slave, "not connected to a master; start it, or promote a slave", None).await;
    metrics::probe(&slave, "/readyz", 503, "replication: not connected to a master\n").await;
}

#[tokio::test]
async fn a_synchronous_master_after_a_crash() {
    let (_names, mut master, _slave) = pair().await;
    master.kill();
    master.settings.store.broker_role = BrokerRole::SyncMaster;
    master.start();

    let reason = "this SYNC_MASTER has crashed, and its slaves may have acknowledged messages that it lacks; waiting for \
                  a slave to respond";
    let loss = "the last messages before the crash, if only a slave has them. It saves them when it returns";
    assert_master_waits(&master, reason, loss).await;
}

#[tokio::test]
async fn an_empty_master_and_its_slave() {
    let (_names, mut master, mut slave) = pair().await;
    master.stop().await;
    std::fs::remove_dir_all(master.store_path("")).unwrap();
    slave.start();
    slave.broker().registered().await;
    master.start();

    let reason = format!(
        "this master's store is empty, but the slave at {} has messages; stop this broker and promote that slave",
        slave.addr()
    );
    assert_master_waits(&master, &reason, SLAVE_LOSS).await;

    let reason = format!(
        "{DIVERGED}: the master's log ends at offset 0; it has lost its store. See the master's /readyz; to keep these \
         messages, stop it and promote this slave"
    );
    assert_slave_waits(&slave, &reason, None).await;
}

#[tokio::test]
async fn a_master_that_cannot_copy() {
    let (_names, mut master, mut slave) = pair().await;
    master.stop().await;
    lead(&mut slave, &[]).await;
    slave.settings.store.ha_shared_secret = "the secret of another group".into();
    slave.restart().await;
    master.start();

    let reason = format!(
        "this master is copying messages or changes that it lacks from the slave at {}, which has failed: authentication \
         failed: its haSharedSecret is missing or different",
        slave.addr()
    );
    assert_master_waits(&master, &reason, SLAVE_LOSS).await;
}

#[tokio::test]
async fn a_replaced_master_and_then_an_outdated_one() {
    let (_names, mut master, mut slave) = pair().await;
    master.peer().send("T", 0, "never copied").await;
    master.stop().await;
    lead(&mut slave, &[]).await;
    slave.peer().create_topic("Registered", 1).await;
    master.start();

    let reason = format!(
        "the master at {} has the same brokerName and other messages; run `raptormq replicas resume` to make this \
         broker its slave, or restart it with another brokerName",
        slave.addr()
    );
    let loss = "this broker's role as master. As a slave, it keeps or saves what only it has";
    assert_waits(&master, &reason, Some(loss)).await;
    assert_rejects_sends(&master, &reason).await;
    assert_eq!(master.peer().ok(request("29032")).await.fields.get("brokerRole"), Some("SLAVE"));

    slave.restart().await;
    slave.broker().registered().await;
    master.restart().await;
    let reason = format!(
        "the slave at {} has later messages, and its log does not continue this master's; demote this broker and \
         promote that slave",
        slave.addr()
    );
    assert_master_waits(&master, &reason, SLAVE_LOSS).await;
}

#[tokio::test]
async fn a_slave_with_a_foreign_log() {
    let (_names, mut master, mut slave) = pair().await;
    master.stop().await;
    std::fs::remove_dir_all(master.store_path("")).unwrap();
    master.start();
    master.peer().send("T", 0, "foreign").await;
    slave.start();

    let reason = format!(
        "{DIVERGED}: the messages at log offset 0 differ; their histories do not show where they part. To copy the \
         master's log, run `raptormq replicas resume`, unless the master has lost its own"
    );
    let loss = "all that only this slave has. It restarts, saves its whole store for `raptormq store dump`, and copies the \
                master's. Its disks need space for both";
    assert_slave_waits(&slave, &reason, Some(loss)).await;
}
