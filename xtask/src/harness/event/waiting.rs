//! Settings change and a topic is recreated while delayed, timer, half and popped messages wait.

use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result};
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::{SendMessageRequestHeaderV2, SendMessageResponseHeader};
use raptormq_protocol::message::{properties, sys_flag};
use raptormq_protocol::names::TRANS_HALF_TOPIC;
use raptormq_remoting::{Request, Response};
use raptormq_store::DELAY_LEVELS;
use raptormq_testkit::peer::send_header;

use super::{Scene, disk};
use crate::harness::oracle::Kind;
use crate::harness::replicas::Replicas;
use crate::harness::topology::{ROLL_WINDOW_S, Topology};
use crate::harness::workload::Workload;
use crate::harness::{archive, within, witness};

pub(super) const TOPIC: &str = "waiting";
/// Long enough for a roll, and for all steps of an event.
const DELAY_S: u64 = ROLL_WINDOW_S + 20;
/// The level after the default ones, which the brokers have only at first.
const EXTRA_LEVEL: &str = "19";
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(DELAY_S + 30);

/// A bucket and policies are bound to the cluster's name.
pub(super) fn prepare(topology: &mut Topology, _: &mut Workload) {
    (topology.is_tiered, topology.has_access_control) = (false, false);
}

/// The cluster also has another name for a while. The oracle misses the workload's unacknowledged pops if that loses
/// them. The name must return, because the proxy serves only its own cluster.
pub(super) fn change_settings(scene: &mut Scene<'_>) -> Result<()> {
    let keys = Vec::from_iter(scene.members().iter().map(|member| member.keys.clone()));
    let levels = format!("messageDelayLevel={DELAY_LEVELS} {DELAY_S}s");
    restart_with(scene, &format!("{levels}\ntimerPrecisionMs=100\nrecallMessageEnable=true\n"))?;
    let replicas = scene.replicas();
    recreate_topic(replicas)?;
    commit_after_lost_transaction(replicas)?;
    send(replicas, "level", &[("DELAY", EXTRA_LEVEL)])?;
    let due_ms = ((SystemTime::UNIX_EPOCH.elapsed()?.as_secs() + DELAY_S) * 1000 + 550).to_string();
    let timed = [("TIMER_DELIVER_MS", &*due_ms)];
    let first = send(replicas, "again", &timed)?;
    recall(replicas, &first)?;
    send(replicas, "again", &timed)?;
    let recalled = send(replicas, "recalled", &timed)?;
    send(replicas, "last", &[("TIMER_DELAY_SEC", &(DELAY_S + 2).to_string())])?;
    for (more, serves_ms) in [("brokerClusterName=Renamed\n", 7_000..9_000), ("recallMessageEnable=true\n", 0..1)] {
        scene.replicas().members.iter_mut().zip(&keys).for_each(|(member, keys)| member.keys.clone_from(keys));
        restart_with(scene, more)?;
        scene.wait(serves_ms);
    }
    recall(scene.replicas(), &recalled)?;
    let slow = roll_back_at_check(scene.replicas(), "slow")?;
    scene.replicas().command(&end(&slow, "slow", sys_flag::TRANSACTION_COMMIT)?)?;
    expect_only(scene.replicas(), &["again", "half", "last", "level", "slow"])
}

/// The message must keep its file.
pub(super) fn expire_delayed(scene: &mut Scene<'_>) -> Result<()> {
    let replicas = scene.replicas();
    for create in archive::create_topics().into_iter().chain([witness::create_topic(TOPIC, 1)]) {
        replicas.command(&create)?;
    }
    // The fourth level has 30 s.
    send(replicas, "level", &[("DELAY", "4")])?;
    archive::fill_file(replicas)?;
    disk::expire_files(scene)?;
    expect_only(scene.replicas(), &["level"])
}

/// Leaves waiting messages of a deleted topic, which the new one must not get.
fn recreate_topic(replicas: &mut Replicas) -> Result<()> {
    replicas.command(&witness::create_topic(TOPIC, 1))?;
    send(replicas, "old-level", &[("DELAY", EXTRA_LEVEL)])?;
    send(replicas, "old-timer", &[("TIMER_DELAY_SEC", &DELAY_S.to_string())])?;
    let half = send_half(replicas, "old-half")?;
    replicas.command(&Request::new(RequestCode::DELETE_TOPIC_IN_BROKER).field("topic", TOPIC))?;
    replicas.command(&witness::create_topic(TOPIC, 1))?;
    replicas.command(&end(&half, "old-half", sys_flag::TRANSACTION_COMMIT)?).map(drop)
}

/// Commits a transaction after the rollback of a lost one, which had the same offsets.
fn commit_after_lost_transaction(replicas: &mut Replicas) -> Result<()> {
    let half = send_half(replicas, "half")?;
    for is_reply in ["false", "true"] {
        replicas
            .call_master(end(&half, "lost", sys_flag::TRANSACTION_ROLLBACK)?.field("fromTransactionCheck", is_reply));
    }
    replicas.command(&end(&half, "half", sys_flag::TRANSACTION_COMMIT)?).map(drop)
}

/// Sends a half message, and rolls back the copy that is stored for its check. Returns the response to the send.
pub(super) fn roll_back_at_check(replicas: &mut Replicas, id: &str) -> Result<Response> {
    let half = send_half(replicas, id)?;
    let copy = within(DELIVERY_TIMEOUT, || {
        let mut records = replicas.read(replicas.master, TRANS_HALF_TOPIC)?.into_iter();
        Ok(records.find(|half| half.body == id.as_bytes() && half.property("TRANSACTION_CHECK_TIMES").is_some()))
    })?;
    let copy = copy.context("the transaction is not checked")?;
    replicas.command(&end_at((copy.queue_offset, copy.commit_log_offset), id, sys_flag::TRANSACTION_ROLLBACK))?;
    Ok(half)
}

fn restart_with(scene: &mut Scene<'_>, keys: &str) -> Result<()> {
    scene.log(&format!("all members restart with {keys:?}"));
    scene.allow_crash();
    let replicas = scene.replicas();
    replicas.members.iter_mut().for_each(|member| member.keys += keys);
    replicas.stop_all()?;
    replicas.start_all()?;
    replicas.settle().map(drop)
}

/// The id is also the body.
pub(super) fn send(replicas: &mut Replicas, id: &str, more: &[(&str, &str)]) -> Result<Response> {
    let text = properties::encode([("UNIQ_KEY", id)].into_iter().chain(more.iter().copied()));
    let born_timestamp = SystemTime::UNIX_EPOCH.elapsed()?.as_millis() as i64;
    let header =
        SendMessageRequestHeaderV2 { properties: Some(&text), born_timestamp, ..send_header(witness::GROUP, TOPIC) };
    replicas.command(&Request::new(RequestCode::SEND_MESSAGE_V2).header(&header).body(id.to_owned()))
}

pub(super) fn send_half(replicas: &mut Replicas, id: &str) -> Result<Response> {
    send(replicas, id, &[("TRAN_MSG", "true"), ("PGROUP", TOPIC)])
}

/// The decision about the transaction `id`, at the offsets of a half message.
pub(super) fn end(half: &Response, id: &str, decision: i32) -> Result<Request> {
    let SendMessageResponseHeader { msg_id, queue_offset, .. } = half.header()?;
    Ok(end_at((queue_offset, u128::from_str_radix(msg_id, 16)? as i64), id, decision))
}

fn end_at((queue_offset, log_offset): (i64, i64), id: &str, decision: i32) -> Request {
    Request::new(RequestCode::END_TRANSACTION)
        .field("producerGroup", TOPIC)
        .field("tranStateTableOffset", &queue_offset.to_string())
        .field("commitLogOffset", &log_offset.to_string())
        .field("commitOrRollback", &decision.to_string())
        .field("msgId", id)
        .field("transactionId", id)
}

fn recall(replicas: &mut Replicas, sent: &Response) -> Result<()> {
    let handle = sent.fields.get("recallHandle").context("no recallHandle")?;
    let request = Request::new(RequestCode::RECALL_MESSAGE).field("topic", TOPIC).field("recallHandle", handle);
    replicas.command(&request).map(drop)
}

/// Waits for these messages. Any other one was due before the last of them.
pub(super) fn expect_only(replicas: &Replicas, expected: &[&str]) -> Result<()> {
    let mut found = Vec::new();
    let complete = within(DELIVERY_TIMEOUT, || {
        let messages = replicas.read(replicas.master, TOPIC)?;
        found = Vec::from_iter(messages.iter().map(|message| String::from_utf8_lossy(&message.body).into_owned()));
        Ok(expected.iter().all(|id| found.iter().any(|body| body == id)).then_some(()))
    })?;
    let detail = format!("{TOPIC} has {found:?}, expected {expected:?}");
    replicas.expect(complete.is_some(), Kind::Lost, detail.clone());
    replicas.expect(found.iter().all(|body| expected.contains(&&**body)), Kind::Resurrected, detail);
    Ok(())
}
