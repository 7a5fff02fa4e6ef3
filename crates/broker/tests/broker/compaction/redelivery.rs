//! Deferred messages that a new master delivers again. The ordinary topic `Plain` shows that it has done so.

use raptormq_config::BrokerRole;
use raptormq_protocol::message::sys_flag;
use raptormq_store::Clock as _;

use super::*;
use crate::group;

async fn broker(change: impl FnOnce(&mut BrokerSettings)) -> Compacted {
    let broker = Compacted::new(change).await;
    ok(&broker.peer, group::create("Plain")).await;
    broker
}

fn plain(message: Message) -> Message {
    Message { topic: "Plain".into(), ..message }
}

async fn count(peer: &Peer, topic: &str) -> i64 {
    offset(&ok(peer, about(RequestCode::GET_MAX_OFFSET, topic)).await)
}

#[tokio::test]
async fn a_promoted_slave_delivers_only_the_delayed_and_timer_messages_that_its_master_has_not() {
    tokio::join!(promote_after_deliveries(true), promote_after_deliveries(false));
}

/// Without a name server, the slave never learns the progress of its master's deliveries.
async fn promote_after_deliveries(has_index: bool) {
    let start = async || broker(|settings| settings.store.message_index_enable = has_index).await;
    let (mut master, mut slave) = (start().await, start().await);
    let settings = &mut slave.rig.settings;
    (settings.store.broker_role, settings.broker.broker_id) = (BrokerRole::Slave, 1);
    settings.store.ha_master_address = format!("127.0.0.1:{}", master.rig.settings.store.ha_listen_port);
    slave.restart().await;
    let send = async |bodies: [&str; 2]| {
        for (body, delay) in bodies.into_iter().zip(["DELAY", "TIMER_DELAY_SEC"]) {
            ok(&master.peer, keyed(body).property(delay, "1").request(body)).await;
            ok(&master.peer, plain(keyed(body)).property(delay, "1").request(body)).await;
        }
    };
    send(["a=old", "b=old"]).await;
    master.clock.advance(3000);
    master.rig.settle().await;
    assert_eq!(count(&master.peer, "Plain").await, 2);
    ok(&master.peer, keyed("a").property("TOMBSTONE", "true").request("deleted")).await;
    ok(&master.peer, put("b=new")).await;
    send(["c=1", "c=1"]).await;
    let log_end = async |peer: &Peer| peer.runtime().await["commitLogMaxOffset"].clone();
    until("the slave has the log", async || log_end(&slave.peer).await == log_end(&master.peer).await).await;
    master.rig.kill();

    let peer = promote(&slave.rig).await;
    slave.clock.advance(60_000);
    slave.rig.settle().await;
    assert_eq!(count(&peer, "Plain").await, 6);
    wait_for(&peer, "2:deleted 3:b=new 5:c=1").await;
}

#[tokio::test]
async fn a_commit_that_is_repeated_after_a_restart_does_not_supersede_a_later_value() {
    tokio::join!(commit_again_after_a_restart(true), commit_again_after_a_restart(false));
}

/// A restart forgets the ends of the half messages that the checks have passed.
async fn commit_again_after_a_restart(has_index: bool) {
    let mut broker = broker(|settings| {
        (settings.broker.transaction_check_interval, settings.store.message_index_enable) = (50, has_index);
    })
    .await;
    let commit_of = async |peer: &Peer, message: Message, body| {
        let message = message.property("TRAN_MSG", "true").property("PGROUP", "producers");
        let half = ok(peer, Message { born_timestamp_ms: broker.clock.now_ms(), ..message }.request(body)).await;
        Request::new(RequestCode::END_TRANSACTION).header(&EndTransactionRequestHeader {
            producer_group: "producers",
            tran_state_table_offset: half.fields.get("queueOffset").unwrap().parse().unwrap(),
            commit_log_offset: log_offset(&half),
            commit_or_rollback: sys_flag::TRANSACTION_COMMIT,
            ..EndTransactionRequestHeader::default()
        })
    };
    let commits =
        [commit_of(&broker.peer, keyed("a"), "a=old").await, commit_of(&broker.peer, plain(keyed("a")), "x").await];
    for request in commits.iter().cloned().chain([put("a=new")]) {
        ok(&broker.peer, request).await;
    }
    let progress = about(RequestCode::QUERY_CONSUMER_OFFSET, "RMQ_SYS_TRANS_HALF_TOPIC");
    repeat_until("the checks have passed both", async || {
        broker.clock.advance(1000);
        let response = broker.peer.call(progress.clone().field("consumerGroup", "CID_RMQ_SYS_TRANS")).await;
        response.is_success() && offset(&response) == 2
    })
    .await;
    let open = commit_of(&broker.peer, keyed("b"), "b=1").await;
    broker.restart().await;
    for request in commits.into_iter().chain([open]) {
        ok(&broker.peer, request).await;
    }
    assert_eq!(count(&broker.peer, "Plain").await, 2);
    wait_for(&broker.peer, "1:a=new 2:b=1").await;
}
