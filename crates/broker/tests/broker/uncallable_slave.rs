//! A slave that reaches its master, but that the master cannot call.

use raptormq_config::BrokerRole;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_remoting::{Request, Response};
use raptormq_replication::log_signature::sign;
use raptormq_testkit::Cluster;
use raptormq_testkit::Impostor;

use crate::returning_master::{block_calls, pair, saved};
use crate::support::*;
use crate::tables::probes::{body, request};
use crate::{metrics, users};

/// Returns the name server, a stopped `SYNC_MASTER` that has lost its last messages in a crash, and its slave, which has
/// them but cannot be called.
async fn after_a_crash_behind_a_firewall() -> (Cluster, Rig, Rig) {
    let (names, mut master, mut slave) = pair().await;
    master.settings.store.broker_role = BrokerRole::SyncMaster;
    master.restart().await;
    block_calls(&mut slave);
    slave.start();
    metrics::probe(&master, "/readyz", 200, "slaveCalls: this master cannot call its slave at 127.0.0.2").await;

    master.settle().await;
    let flushed = tempfile::tempdir().unwrap();
    copy_directory(&master.store_path(""), flushed.path());
    // The copy needs several parts, and a topic that the master loses too.
    for _ in 0..600 {
        master.peer().send("New", 0, "x".repeat(3500)).await;
    }
    until("the slave has the topic", async || slave.peer().call(request("351 topic=New")).await.is_success()).await;

    master.kill();
    std::fs::remove_dir_all(master.store_path("")).unwrap();
    copy_directory(flushed.path(), &master.store_path(""));
    (names, master, slave)
}

#[tokio::test]
async fn the_master_warns_and_recovers_over_the_connection_of_its_slave() {
    let (_names, mut master, slave) = after_a_crash_behind_a_firewall().await;
    master.start();
    metrics::probe(&master, "/readyz", 200, "").await;
    metrics::probe(&slave, "/readyz", 200, "").await;

    assert_eq!(master.peer().pull("New", 0, 599).await.texts().len(), 1);
    assert!(saved(&slave).is_empty());
}

/// Replaces the master with a server that claims to wait, and to have other records.
async fn impersonate(master: &mut Rig, names: &Cluster) -> Impostor {
    const REPORT: &str = r#"{"history":{"terms":[],"position":{"logEnd":0,"revision":0}},"logStart":0,
        "role":"waitingMaster","isAuthor":false,"slaveCount":0}"#;

    master.stop().await;
    let impostor = Impostor::start(&master.addr(), |_| Some(Response::new(ResponseCode::SUCCESS).body(REPORT)));
    impostor.register(names.namesrv_addr(), "broker-a").await;
    impostor
}

fn is_offer(request: &Request) -> bool {
    request.code == RequestCode::GET_REPLICA_STATE && request.body.starts_with(br#"{"callBack""#)
}

#[tokio::test]
async fn a_query_on_the_connection_of_the_slave_must_prove_the_secret() {
    let (names, mut master, mut slave) = pair().await;
    let impostor = impersonate(&mut master, &names).await;
    slave.start();
    let connection = until("the slave offers a connection", async || impostor.sender_of(is_offer)).await;

    let read_log = async |secret: &str| {
        let query = br#"{"log":{"offset":0}}"#;
        let signed = [&sign(secret, "broker-a", query)[..], query].concat();
        connection.call(Request::new(RequestCode::GET_REPLICA_STATE).body(signed), LONG).await.unwrap()
    };
    for secret in ["", "the secret of another group"] {
        assert_eq!(read_log(secret).await.code, ResponseCode::NO_PERMISSION);
    }
    assert!(body(&read_log(&slave.settings.store.ha_shared_secret).await).contains("first"));
}

#[tokio::test]
async fn a_slave_with_access_control_offers_no_connection_without_a_secret() {
    let (names, mut master, mut slave) = pair().await;
    let impostor = impersonate(&mut master, &names).await;
    slave.settings.auth.authentication_metadata_provider.clear();
    users::checking(&mut slave.settings);
    slave.settings.store.ha_shared_secret.clear();
    slave.start();

    // The slave would make an offer each second, and compares the logs about as often.
    metrics::probe(&slave, "/readyz", 503, "has diverged").await;
    impostor.received(RequestCode::VIEW_MESSAGE_BY_ID, 8).await;
    assert!(impostor.sender_of(is_offer).is_none());
}
