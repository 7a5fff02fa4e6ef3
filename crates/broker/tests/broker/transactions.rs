//! Transactions and reply messages. The expectations were recorded from RocketMQ 5.3.3.

mod stalled;
mod undecided;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use raptormq_config::BrokerSettings;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::*;
use raptormq_protocol::message::{MessageExt, sys_flag};
use raptormq_remoting::{Request, Response};
use raptormq_store::clock::ManualClock;
use raptormq_store::disk::memory::{MemoryDisk, Plan};

use crate::support::*;

const HALF: &str = "RMQ_SYS_TRANS_HALF_TOPIC";
const OP: &str = "RMQ_SYS_TRANS_OP_HALF_TOPIC";
const GIVEN_UP: &str = "TRANS_CHECK_MAX_TIME_TOPIC";

/// A broker that checks transactions early and often.
fn with_short_timeouts() -> Rig {
    Rig::with(|settings| {
        settings.broker.transaction_check_interval = 50;
        settings.broker.transaction_time_out = 100;
    })
}

pub(crate) fn half(key: &str) -> Message {
    let now_ms = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_millis() as i64;
    let mut message = Message::new("T").queue(2).property("TRAN_MSG", "true").property("PGROUP", "producers");
    message.properties[0].1 = key.into();
    Message { sys_flag: sys_flag::TRANSACTION_PREPARED, born_timestamp_ms: now_ms, ..message }
}

/// The send result of a half message.
struct Sent {
    queue_offset: i64,
    log_offset: i64,
}

async fn send_half(peer: &Peer, key: &str) -> Sent {
    let sent = peer.call(half(key).request(key)).await;
    assert_eq!(sent.code, ResponseCode::SUCCESS, "{:?}", sent.remark);
    let header: SendMessageResponseHeader<'_> = sent.header().unwrap();
    assert_eq!((header.queue_id, header.transaction_id), (2, Some(key)));
    let log_offset = i64::from_str_radix(&header.msg_id[16..], 16).unwrap();
    Sent { queue_offset: header.queue_offset, log_offset }
}

fn end_of(sent: &Sent, what: i32) -> EndTransactionRequestHeader<'static> {
    EndTransactionRequestHeader {
        producer_group: "producers",
        tran_state_table_offset: sent.queue_offset,
        commit_log_offset: sent.log_offset,
        commit_or_rollback: what,
        msg_id: "k",
        ..EndTransactionRequestHeader::default()
    }
}

async fn end(peer: &Peer, sent: &Sent, what: i32) -> Response {
    peer.get(RequestCode::END_TRANSACTION, &end_of(sent, what)).await
}

async fn at(peer: &Peer, topic: &str, queue_id: i32) -> Vec<MessageExt> {
    messages(&peer.try_pull(Pull { queue_id, ..Pull::new(topic, 0) }).await)
}

#[tokio::test]
async fn a_half_message_is_visible_after_commit_and_never_after_rollback() {
    let rig = Rig::new();
    let peer = rig.peer();
    let (first, second) = (send_half(&peer, "one").await, send_half(&peer, "two").await);
    assert_eq!((first.queue_offset, second.queue_offset), (0, 1));
    assert!(at(&peer, "T", 2).await.is_empty());
    let stored = at(&peer, HALF, 0).await;
    let of = |message: &MessageExt, name: &str| message.property(name).unwrap_or("-").to_owned();
    for (name, value) in [("REAL_TOPIC", "T"), ("REAL_QID", "2"), ("TRAN_MSG", "true"), ("__transactionId__", "one")] {
        assert_eq!(of(&stored[0], name), value, "{name}");
    }
    assert_eq!(stored[0].sys_flag, 0);

    let ended = end(&peer, &second, sys_flag::TRANSACTION_ROLLBACK).await;
    assert_eq!((ended.code, ended.remark.as_deref()), (ResponseCode::SUCCESS, None));
    for _ in 0..2 {
        assert_eq!(end(&peer, &first, sys_flag::TRANSACTION_COMMIT).await.code, ResponseCode::SUCCESS);
    }
    let committed = at(&peer, "T", 2).await;
    assert_eq!(committed.len(), 1, "saying so twice does not deliver twice");
    let message = &committed[0];
    assert_eq!((&message.body[..], message.queue_offset), (&b"one"[..], 0));
    assert_eq!(
        (message.sys_flag, message.prepared_transaction_offset),
        (sys_flag::TRANSACTION_COMMIT, first.log_offset)
    );
    for (name, value) in [("REAL_TOPIC", "T"), ("REAL_QID", "2"), ("TRAN_MSG", "true"), ("UNIQ_KEY", "one")] {
        assert_eq!(of(message, name), value, "{name}");
    }
    let ops = at(&peer, OP, 0).await;
    let ops: Vec<_> = ops.iter().map(|op| (String::from_utf8_lossy(&op.body).into_owned(), op.tags())).collect();
    assert_eq!(ops, [("1".to_owned(), Some("d")), ("0".to_owned(), Some("d"))]);
}

#[tokio::test]
async fn a_half_message_is_delivered_only_once_it_is_committed() {
    let rig = Rig::with(with_default_flush);
    let peer = rig.peer();
    let rolled_back = send_half(&peer, "one").await;
    let committed = send_half(&peer, "two").await;
    assert!(end(&peer, &rolled_back, sys_flag::TRANSACTION_ROLLBACK).await.is_success());
    rig.settle().await;
    assert!(at(&peer, "T", 2).await.is_empty());

    assert!(end(&peer, &committed, sys_flag::TRANSACTION_COMMIT).await.is_success());
    let delivered = until("the committed message is on disk", async || at(&peer, "T", 2).await.pop()).await;
    assert_eq!((&delivered.body[..], delivered.queue_offset), (&b"two"[..], 0));
}

/// RocketMQ 4 parses the whole body as one number.
#[tokio::test]
async fn the_smallest_op_messages_have_one_offset_each() {
    let rig = Rig::with(|settings| {
        settings.broker.transaction_check_interval = 50;
        settings.broker.transaction_time_out = 100;
        settings.broker.transaction_op_msg_max_size = 1;
    });
    let peer = rig.peer();
    peer.heartbeat("p1", &[]).await;
    let sent = send_half(&peer, "one").await;
    until("the half message has copies", async || at(&peer, HALF, 0).await.len() > 2).await;
    assert!(end(&peer, &sent, sys_flag::TRANSACTION_COMMIT).await.is_success());
    assert_eq!(bodies(&peer.try_pull(Pull::new(OP, 0)).await)[..2], ["0", "1"]);
}

/// After a power loss, a new half message can have the offsets of one whose producer has yet to decide.
#[tokio::test]
async fn the_decision_about_a_lost_transaction_does_not_end_another_one_at_its_offsets() {
    let rig = Rig::new();
    let peer = rig.peer();
    let sent = send_half(&peer, "new").await;
    let end_as = async |id, what| {
        let header = EndTransactionRequestHeader { msg_id: id, transaction_id: Some(id), ..end_of(&sent, what) };
        peer.get(RequestCode::END_TRANSACTION, &header).await
    };
    for what in [sys_flag::TRANSACTION_ROLLBACK, sys_flag::TRANSACTION_COMMIT] {
        assert!(end_as("lost", what).await.remark.unwrap().contains("belongs to another transaction"));
    }
    let reply = EndTransactionRequestHeader {
        transaction_id: Some("lost"),
        from_transaction_check: true,
        ..end_of(&sent, sys_flag::TRANSACTION_COMMIT)
    };
    assert!(!peer.get(RequestCode::END_TRANSACTION, &reply).await.is_success());
    assert!(at(&peer, "T", 2).await.is_empty());
    assert!(end_as("new", sys_flag::TRANSACTION_COMMIT).await.is_success());
    assert_eq!(at(&peer, "T", 2).await.len(), 1);
}

#[tokio::test]
async fn a_stored_message_is_committed_and_sent_back_after_max_message_size_was_lowered() {
    let rig = Rig::new();
    let peer = rig.peer();
    assert!(peer.call(half("large").request(&"x".repeat(5000))).await.is_success());
    let log_offset = at(&peer, HALF, 0).await[0].commit_log_offset;
    assert!(peer.call(Request::new(RequestCode::UPDATE_BROKER_CONFIG).body("maxMessageSize=2048")).await.is_success());
    assert!(end(&peer, &Sent { queue_offset: 0, log_offset }, sys_flag::TRANSACTION_COMMIT).await.is_success());
    let offset = at(&peer, "T", 2).await[0].commit_log_offset;
    let header = ConsumerSendMsgBackRequestHeader { group: "g", offset, delay_level: -1, ..Default::default() };
    assert!(peer.get(RequestCode::CONSUMER_SEND_MSG_BACK, &header).await.is_success());
    assert_eq!(at(&peer, "%DLQ%g", 0).await.len(), 1);
}

#[tokio::test]
async fn invalid_commits_get_rocketmq_remarks() {
    let rig = Rig::new();
    let peer = rig.peer();
    let sent = send_half(&peer, "one").await;
    let plain = peer.try_send("T", "plain").await;
    let plain: SendMessageResponseHeader<'_> = plain.header().unwrap();
    let plain_offset = i64::from_str_radix(&plain.msg_id[16..], 16).unwrap();
    let right = end_of(&sent, sys_flag::TRANSACTION_COMMIT);
    let cases = [
        (EndTransactionRequestHeader { producer_group: "other", ..right.clone() }, "The producer group wrong"),
        (
            EndTransactionRequestHeader { tran_state_table_offset: 777, ..right.clone() },
            "The transaction state table offset wrong",
        ),
        (
            EndTransactionRequestHeader { commit_log_offset: 99_999_999, ..right.clone() },
            "Find prepared transaction message failed",
        ),
        (
            EndTransactionRequestHeader { commit_log_offset: sent.log_offset + 1, ..right.clone() },
            "Find prepared transaction message failed",
        ),
        (
            EndTransactionRequestHeader { commit_log_offset: plain_offset, ..right.clone() },
            "Find prepared transaction message failed",
        ),
        (EndTransactionRequestHeader { commit_or_rollback: 5, ..right.clone() }, "commitOrRollback field wrong"),
    ];
    for (header, remark) in cases {
        let rejected = peer.get(RequestCode::END_TRANSACTION, &header).await;
        assert_rejected(&rejected, ResponseCode::SYSTEM_ERROR, remark);
    }
    assert!(at(&peer, "T", 2).await.is_empty() && at(&peer, OP, 0).await.is_empty());
}

#[tokio::test]
async fn open_transactions_are_checked() {
    let rig = with_short_timeouts();
    let peer = rig.peer();
    peer.heartbeat("p1", &[]).await;
    let sent = send_half(&peer, "one").await;
    let received = peer.next_request().await;
    let header: CheckTransactionStateRequestHeader<'_> = received.header().unwrap();
    assert_eq!((header.topic, header.msg_id, header.transaction_id), (HALF, Some("one"), Some("one")));
    assert_eq!((header.broker_name, header.tran_state_table_offset), (Some("broker-a"), 1));
    let id = header.offset_msg_id.unwrap();
    assert_eq!(i64::from_str_radix(&id[16..], 16).unwrap(), header.commit_log_offset);
    let (message, _) = MessageExt::decode(&received.body, 1 << 20).unwrap();
    assert_eq!((message.topic.as_str(), message.queue_id, &message.body[..]), ("T", 2, &b"one"[..]));
    assert_eq!((message.queue_offset, message.commit_log_offset), (1, header.commit_log_offset));
    assert_eq!(message.property("TRANSACTION_CHECK_TIMES"), Some("1"));

    // A late response for the first copy also ends the copy that was checked.
    assert_eq!(end(&peer, &sent, sys_flag::TRANSACTION_COMMIT).await.code, ResponseCode::SUCCESS);
    assert_eq!(at(&peer, "T", 2).await.len(), 1);
    let again = Sent { queue_offset: header.tran_state_table_offset, log_offset: header.commit_log_offset };
    assert_eq!(end(&peer, &again, sys_flag::TRANSACTION_COMMIT).await.code, ResponseCode::SUCCESS);
    assert_eq!(at(&peer, "T", 2).await.len(), 1);
}

#[tokio::test]
async fn the_commit_of_a_slow_transaction_counts_once_after_a_check_has_rolled_it_back() {
    let rig = Rig::with(|settings| {
        (settings.broker.transaction_check_interval, settings.broker.transaction_time_out) = (50, 0);
        settings.broker.transaction_check_max = 1_000;
    });
    let peer = rig.peer();
    peer.heartbeat("p1", &[]).await;
    let sent = send_half(&peer, "slow").await;
    let (message, _) = MessageExt::decode(&peer.next_request().await.body, 1 << 20).unwrap();
    let checked = Sent { queue_offset: message.queue_offset, log_offset: message.commit_log_offset };
    for _ in 0..2 {
        assert!(end(&peer, &checked, sys_flag::TRANSACTION_ROLLBACK).await.is_success());
    }
    assert!(at(&peer, "T", 2).await.is_empty());
    for _ in 0..2 {
        assert!(end(&peer, &sent, sys_flag::TRANSACTION_COMMIT).await.is_success());
        assert_eq!(at(&peer, "T", 2).await.len(), 1);
    }
}

#[tokio::test]
async fn the_commit_of_a_slow_transaction_counts_after_the_rollback_of_its_check_and_a_crash() {
    let clock = still_clock();
    let mut rig = Rig::with_clock(clock.clone(), |settings| {
        (settings.broker.transaction_check_interval, settings.broker.transaction_time_out) = (50, 0);
        settings.broker.transaction_check_max = 1_000;
    });
    let peer = rig.peer();
    peer.heartbeat("p1", &[]).await;
    let sent = send_half(&peer, "slow").await;
    let (message, _) = MessageExt::decode(&next_check_as_time_passes(&peer, &clock).await.body, 1 << 20).unwrap();
    let checked = Sent { queue_offset: message.queue_offset, log_offset: message.commit_log_offset };
    assert!(end(&peer, &checked, sys_flag::TRANSACTION_ROLLBACK).await.is_success());
    rig.stop().await;
    // A crash may come before the progress of the checks is stored.
    for entry in std::fs::read_dir(rig.store_path("config")).unwrap().map(Result::unwrap) {
        if entry.file_name().to_string_lossy().contains("consumerOffset") {
            std::fs::remove_file(entry.path()).unwrap();
        }
    }
    rig.start();
    let peer = rig.peer();
    assert!(peer.try_send("T", "plain").await.is_success());
    assert!(at(&peer, "T", 2).await.is_empty());
    for _ in 0..2 {
        assert!(end(&peer, &sent, sys_flag::TRANSACTION_COMMIT).await.is_success());
        assert_eq!(at(&peer, "T", 2).await.len(), 1);
    }
}

#[tokio::test]
async fn a_half_message_with_the_properties_of_a_checked_one_is_checked() {
    let rig = Rig::with(|settings| {
        (settings.broker.transaction_check_interval, settings.broker.transaction_time_out) = (50, 0);
        settings.broker.transaction_check_max = 1_000;
    });
    let peer = rig.peer();
    let first = send_half(&peer, "first").await;
    assert!(end(&peer, &first, sys_flag::TRANSACTION_COMMIT).await.is_success());
    let next = half("next").property("TRAN_PREPARED_QUEUE_OFFSET", "0").property("TRANSACTION_CHECK_TIMES", "1000");
    peer.heartbeat("p1", &[]).await;
    assert!(peer.call(next.request("next")).await.is_success());
    let (message, _) = MessageExt::decode(&peer.next_request().await.body, 1 << 20).unwrap();
    assert_eq!((message.property("TRANSACTION_CHECK_TIMES"), &message.body[..]), (Some("1"), &b"next"[..]));
}

#[tokio::test]
async fn an_unanswered_transaction_is_discarded_after_max_checks_and_delays_no_other() {
    let rig = Rig::with(|settings| {
        settings.broker.transaction_check_interval = 30;
        settings.broker.transaction_time_out = 50;
        settings.broker.transaction_check_max = 2;
    });
    let peer = rig.peer();
    peer.heartbeat("p1", &[]).await;
    // One half message of a group without members, and one without a group.
    let groupless =
        Message { properties: vec![("UNIQ_KEY", "bad".into()), ("TRAN_MSG", "true".into())], ..half("bad") };
    assert_eq!(peer.call(groupless.request("bad")).await.code, ResponseCode::SUCCESS);
    send_half(&peer, "one").await;
    for times in ["1", "2"] {
        let (message, _) = MessageExt::decode(&peer.next_request().await.body, 1 << 20).unwrap();
        assert_eq!((message.property("TRANSACTION_CHECK_TIMES"), &message.body[..]), (Some(times), &b"one"[..]));
    }
    until("both are discarded", || async { at(&peer, GIVEN_UP, 0).await.len() == 2 }).await;
    let given_up = at(&peer, GIVEN_UP, 0).await;
    assert_eq!(given_up.iter().map(|message| &message.body[..]).collect::<Vec<_>>(), [&b"bad"[..], b"one"]);
    assert!(at(&peer, "T", 2).await.is_empty());

    // An administrator can resume checks, but only for a discarded half message.
    let resume = async |id: &str| {
        let header = ResumeCheckHalfMessageRequestHeader { topic: Some(GIVEN_UP), msg_id: Some(id) };
        peer.get(RequestCode::RESUME_CHECK_HALF_MESSAGE, &header).await
    };
    let half = at(&peer, HALF, 0).await.remove(0);
    for wrong in ["x", &half.msg_id] {
        let remark = "Exception was thrown when putting message back to RMQ_SYS_TRANS_HALF_TOPIC.";
        assert_rejected(&resume(wrong).await, ResponseCode::SYSTEM_ERROR, remark);
    }
    assert_eq!(resume(&given_up[1].msg_id).await.code, ResponseCode::SUCCESS);
    let (message, _) = MessageExt::decode(&peer.next_request().await.body, 1 << 20).unwrap();
    assert_eq!((message.property("TRANSACTION_CHECK_TIMES"), &message.body[..]), (Some("1"), &b"one"[..]));
    let open = Sent { queue_offset: message.queue_offset, log_offset: message.commit_log_offset };
    assert_eq!(end(&peer, &open, sys_flag::TRANSACTION_COMMIT).await.code, ResponseCode::SUCCESS);
    assert_eq!(at(&peer, "T", 2).await.len(), 1);
}

#[tokio::test]
async fn a_round_that_exceeds_the_outbox_of_its_producer_loses_no_check() {
    let rig = Rig::with(|settings| {
        settings.broker.transaction_check_interval = 50;
        settings.broker.transaction_time_out = 3_600_000;
        settings.broker.transaction_check_max = 1;
        settings.server.outbox_bytes_max = 64 << 10;
    });
    let peer = rig.peer();
    peer.heartbeat("p1", &[]).await;
    for number in 0..30 {
        peer.ok(half(&number.to_string()).request(&"x".repeat(40_000))).await;
    }
    peer.ok(Request::new(RequestCode::UPDATE_BROKER_CONFIG).body("transactionTimeOut=0")).await;
    for _ in 0..30 {
        let (message, _) = MessageExt::decode(&peer.next_request().await.body, 1 << 20).unwrap();
        assert_eq!(message.property("TRANSACTION_CHECK_TIMES"), Some("1"));
    }
    until("all are discarded", async || peer.max_offset(GIVEN_UP, 0).await == 30).await;
}

#[tokio::test]
async fn with_a_limit_a_half_message_that_is_older_than_the_retention_is_discarded_without_a_producer() {
    let rig = Rig::with(|settings| {
        (settings.broker.transaction_check_interval, settings.broker.transaction_time_out) = (10, 0);
        settings.broker.transaction_check_max = 1;
    });
    let peer = rig.peer();
    assert!(peer.call(Message { born_timestamp_ms: 1, ..half("old") }.request("old")).await.is_success());
    let count = async || offset(&peer.call(crate::group::about(RequestCode::GET_MAX_OFFSET, GIVEN_UP)).await);
    until("it is discarded", async || count().await == 1).await;
}

#[tokio::test]
async fn the_check_immunity_time_is_honored() {
    let rig = with_short_timeouts();
    let peer = rig.peer();
    peer.heartbeat("p1", &[]).await;
    let message = half("one").property("CHECK_IMMUNITY_TIME_IN_SECONDS", "2");
    let started = Instant::now();
    let sent = peer.call(message.request("one")).await;
    let header: SendMessageResponseHeader<'_> = sent.header().unwrap();
    let log_offset = i64::from_str_radix(&header.msg_id[16..], 16).unwrap();
    let sent = Sent { queue_offset: header.queue_offset, log_offset };
    let (message, _) = MessageExt::decode(&peer.next_request().await.body, 1 << 20).unwrap();
    assert!(started.elapsed() >= Duration::from_millis(1_900), "{:?}", started.elapsed());
    assert_eq!(message.property("TRAN_PREPARED_QUEUE_OFFSET"), Some("0"));
    let late = end(&peer, &sent, sys_flag::TRANSACTION_COMMIT).await;
    assert_eq!(late.code, ResponseCode::ILLEGAL_OPERATION);
}

#[tokio::test]
async fn a_short_immunity_time_brings_the_check_forward() {
    let clock = still_clock();
    let rig = Rig::with_clock(clock.clone(), |settings| {
        settings.broker.transaction_check_interval = 50;
        settings.broker.transaction_time_out = 3_600_000;
    });
    let peer = rig.peer();
    peer.heartbeat("p1", &[]).await;
    peer.call(half("one").property("CHECK_IMMUNITY_TIME_IN_SECONDS", "5").request("one")).await;
    assert_eq!(bodies(&next_check_as_time_passes(&peer, &clock).await), ["one"]);
}

#[tokio::test]
async fn transactions_are_checked_after_the_clock_was_set_back() {
    const AHEAD_MS: i64 = 8 * 3_600_000;
    let clock = still_clock();
    clock.advance(AHEAD_MS);
    let rig = Rig::with_clock(clock.clone(), |settings| settings.broker.transaction_check_interval = 50);
    let peer = rig.peer();
    peer.try_send("T", "ahead").await;
    clock.advance(-AHEAD_MS);
    peer.heartbeat("p1", &[]).await;
    send_half(&peer, "one").await;
    assert_eq!(bodies(&next_check_as_time_passes(&peer, &clock).await), ["one"]);
}

/// Waits for the next transaction check while the clock runs twenty times as fast.
async fn next_check_as_time_passes(peer: &Peer, clock: &ManualClock) -> Response {
    let mut received = std::pin::pin!(peer.next_request());
    loop {
        match tokio::time::timeout(Duration::from_millis(10), &mut received).await {
            Ok(question) => return question,
            Err(_) => clock.advance(200),
        }
    }
}

#[tokio::test]
async fn open_and_ended_transactions_survive_restarts() {
    let mut rig = Rig::with(|settings| {
        settings.broker.transaction_check_interval = 100;
        settings.broker.transaction_time_out = 3_000;
    });
    let peer = rig.peer();
    let mut sent = Vec::new();
    for key in ["one", "two", "three"] {
        sent.push(send_half(&peer, key).await);
    }
    end(&peer, &sent[0], sys_flag::TRANSACTION_COMMIT).await;
    end(&peer, &sent[2], sys_flag::TRANSACTION_ROLLBACK).await;
    rig.restart().await;
    let peer = rig.peer();
    peer.heartbeat("p1", &[]).await;
    let (message, _) = MessageExt::decode(&peer.next_request().await.body, 1 << 20).unwrap();
    assert_eq!(&message.body[..], b"two", "the others were ended");
    let open = Sent { queue_offset: message.queue_offset, log_offset: message.commit_log_offset };
    assert_eq!(end(&peer, &open, sys_flag::TRANSACTION_COMMIT).await.code, ResponseCode::SUCCESS);
    rig.restart().await;
    let peer = rig.peer();
    let bodies: Vec<_> = at(&peer, "T", 2).await.into_iter().map(|message| message.body).collect();
    assert_eq!(bodies, [&b"one"[..], b"two"]);
    until("all half messages are done", || async {
        rig.persisted("consumerOffset.json").contains("RMQ_SYS_TRANS_HALF_TOPIC@CID_RMQ_SYS_TRANS")
    })
    .await;
}

#[tokio::test]
async fn a_reply_goes_to_the_client_that_waits() {
    let rig = Rig::new();
    let (requester, replier) = (rig.peer(), rig.peer());
    requester.heartbeat("asker", &[]).await;
    let reply = async |client: Option<&str>| {
        let mut message = Message::new("DefaultCluster_REPLY_TOPIC").property("CORRELATION_ID", "c1");
        if let Some(client) = client {
            message = message.property("REPLY_TO_CLIENT", client);
        }
        let request = message.request("pong");
        replier.call(Request { code: RequestCode::SEND_REPLY_MESSAGE_V2, ..request }).await
    };
    let response = reply(Some("asker")).await;
    assert_eq!((response.code, response.remark.as_deref()), (ResponseCode::SUCCESS, None));
    let header: SendMessageResponseHeader<'_> = response.header().unwrap();
    assert_eq!((header.queue_id, header.queue_offset, header.msg_id.len()), (0, 0, 32));
    let pushed = requester.next_request().await;
    assert_eq!(&pushed.body[..], b"pong");
    let text = pushed.fields.get("properties").unwrap();
    let properties = raptormq_protocol::message::properties::Properties(text);
    assert_eq!((properties.get("CORRELATION_ID"), properties.get("PUSH_REPLY_TIME").is_some()), (Some("c1"), true));

    let rejected = reply(Some("nobody")).await;
    assert_rejected(&rejected, ResponseCode::SYSTEM_ERROR, "push reply message fail, channel of <nobody> not found.");
    let rejected = reply(None).await;
    assert_rejected(&rejected, ResponseCode::SYSTEM_ERROR, "reply message properties[REPLY_TO_CLIENT] is null");
    assert_eq!(bodies(&replier.try_pull(Pull::new("DefaultCluster_REPLY_TOPIC", 0)).await), ["pong"; 3]);
}

/// Kills the process between every two steps of two transactions.
#[tokio::test]
async fn a_transaction_survives_the_death_of_the_process_between_any_two_steps() {
    let directory = tempfile::TempDir::new().unwrap();
    let mut settings = settings(&directory);
    settings.broker.transaction_check_interval = 20;
    settings.broker.transaction_time_out = 0;
    settings.broker.transaction_check_max = 1_000;
    let disk = Arc::new(MemoryDisk::default());
    let acknowledged = Arc::new(AtomicU64::new(0));
    let mut rig = Rig::on(settings.clone(), disk.clone());
    let peer = rig.peer();
    let shown = Arc::clone(&acknowledged);
    disk.record(move || shown.load(Ordering::SeqCst));
    for (key, what) in [("one", sys_flag::TRANSACTION_COMMIT), ("two", sys_flag::TRANSACTION_ROLLBACK)] {
        let sent = send_half(&peer, key).await;
        acknowledged.fetch_add(1, Ordering::SeqCst);
        assert_eq!(end(&peer, &sent, what).await.code, ResponseCode::SUCCESS);
        acknowledged.fetch_add(1, Ordering::SeqCst);
    }
    let trace = disk.recorded();
    rig.stop().await;

    let mut images = Vec::new();
    let plan = Plan { kind_max: 0, drawn: 0, ..Plan::default() };
    trace.images(&plan, &mut |image| {
        if image.is_whole {
            images.push((image.stamp, image.disk()));
        }
        true
    });
    assert!(images.len() >= 5, "{}", images.len());
    for (stamp, image) in images {
        check_after_death(settings.clone(), stamp, image).await;
    }
}

/// Acknowledged messages are present, open transactions are checked, and nothing is delivered twice.
async fn check_after_death(settings: BrokerSettings, stamp: u64, image: MemoryDisk) {
    let mut rig = Rig::on(settings, Arc::new(image));
    let peer = rig.peer();
    peer.heartbeat("p1", &[]).await;
    let half_messages = at(&peer, HALF, 0).await;
    let ended: Vec<String> =
        at(&peer, OP, 0).await.iter().map(|op| String::from_utf8_lossy(&op.body).into_owned()).collect();
    let delivered = at(&peer, "T", 2).await.len();
    let first_half_messages =
        half_messages.iter().filter(|half| half.property("TRANSACTION_CHECK_TIMES").is_none()).count();
    assert!(first_half_messages as u64 >= stamp.div_ceil(2), "{stamp}: {first_half_messages} half messages");
    assert!(delivered <= 1 && (delivered == 1 || stamp < 2), "{stamp}: {delivered} delivered");
    assert!(!ended.iter().any(|offsets| offsets == "0") || delivered == 1, "{stamp}: ended without its message");
    assert!(ended.len() as u64 >= stamp / 2, "{stamp}: {ended:?}");
    // Exactly the open transactions are checked.
    let open = first_half_messages.saturating_sub(ended.len());
    let expected: &[u8] = match (open, first_half_messages) {
        (0, _) => {
            // Checks are in the order of the queue, so that of an ended transaction would arrive first.
            send_half(&peer, "marker").await;
            b"marker"
        }
        (_, 1) => b"one",
        _ => b"two",
    };
    let (message, _) = MessageExt::decode(&peer.next_request().await.body, 1 << 20).unwrap();
    assert_eq!(&message.body[..], expected, "{stamp}");
    rig.stop().await;
}

/// Half messages that checks append again also survive: one is checked and then committed, the other is discarded.
#[tokio::test]
async fn checked_half_messages_survive_a_crash_between_any_two_steps() {
    let directory = tempfile::TempDir::new().unwrap();
    let mut settings = settings(&directory);
    settings.broker.transaction_check_interval = 20;
    settings.broker.transaction_time_out = 0;
    settings.broker.transaction_check_max = 1_000;
    let disk = Arc::new(MemoryDisk::default());
    let acknowledged = Arc::new(AtomicU64::new(0));
    let mut rig = Rig::on(settings.clone(), disk.clone());
    let peer = rig.peer();
    peer.heartbeat("p1", &[]).await;
    let shown = Arc::clone(&acknowledged);
    disk.record(move || shown.load(Ordering::SeqCst));
    for key in ["one", "two"] {
        send_half(&peer, key).await;
        acknowledged.fetch_add(1, Ordering::SeqCst);
    }
    commit_when_checked(&peer, b"one", LONG).await;
    acknowledged.fetch_add(1, Ordering::SeqCst);
    give_up_soon(&peer).await;
    until("the other is discarded", || async { has(&peer, GIVEN_UP, b"two").await }).await;
    let trace = disk.recorded();
    rig.stop().await;

    let mut images = Vec::new();
    trace.images(&Plan { kind_max: 0, drawn: 0, ..Plan::default() }, &mut |image| {
        if image.is_whole {
            images.push((image.stamp, image.disk()));
        }
        true
    });
    assert!(images.len() >= 8, "{}", images.len());
    for (stamp, image) in images {
        verify_checked_after_crash(settings.clone(), stamp, image).await;
    }
}

async fn has(peer: &Peer, topic: &str, body: &[u8]) -> bool {
    at(peer, topic, 0).await.iter().any(|message| &message.body[..] == body)
}

/// Lowers `transactionCheckMax`. Until then a transaction keeps being checked, however slow the machine is.
async fn give_up_soon(peer: &Peer) {
    let update = Request::new(RequestCode::UPDATE_BROKER_CONFIG).body("transactionCheckMax=2");
    assert_eq!(peer.call(update).await.code, ResponseCode::SUCCESS);
}

/// Responds to the next checks of this half message with a commit. Returns `false` if none arrives in time.
async fn commit_when_checked(peer: &Peer, body: &[u8], within: Duration) -> bool {
    let deadline = Instant::now() + within;
    while let Some(left) = deadline.checked_duration_since(Instant::now()) {
        let Ok(received) = tokio::time::timeout(left, peer.next_request()).await else { return false };
        let header: CheckTransactionStateRequestHeader<'_> = received.header().unwrap();
        let (message, _) = MessageExt::decode(&received.body, 1 << 20).unwrap();
        if &message.body[..] == body {
            let open = Sent { queue_offset: header.tran_state_table_offset, log_offset: header.commit_log_offset };
            assert_eq!(end(peer, &open, sys_flag::TRANSACTION_COMMIT).await.code, ResponseCode::SUCCESS);
            return true;
        }
    }
    false
}

/// If they were stored at all, the committed message is delivered once and the other is discarded. As in RocketMQ, only
/// a message whose commit was not recorded may be delivered twice.
async fn verify_checked_after_crash(settings: BrokerSettings, stamp: u64, image: MemoryDisk) {
    let mut rig = Rig::on(settings, Arc::new(image));
    let peer = rig.peer();
    // Before the first half message is acknowledged, the topic may not be persisted yet.
    assert_eq!(peer.try_send("T", "plain").await.code, ResponseCode::SUCCESS);
    let (has_one, has_two) = (has(&peer, HALF, b"one").await, has(&peer, HALF, b"two").await);
    assert!((has_one || stamp < 1) && (has_two || stamp < 2), "{stamp}: an acknowledged half is lost");
    let delivered = at(&peer, "T", 2).await.len();
    assert!(delivered <= 1 && (delivered == 1 || stamp < 3), "{stamp}: {delivered} delivered");
    // Op messages in other digits list superseded copies, not ends.
    let is_noted = at(&peer, OP, 0).await.iter().any(|op| op.body.is_ascii());
    assert!(is_noted || stamp < 3, "{stamp}: an acknowledged end is lost");
    peer.heartbeat("p1", &[]).await;
    if has_one && delivered == 0 {
        assert!(commit_when_checked(&peer, b"one", LONG).await, "{stamp}: no transaction check arrived");
    }
    if has_two {
        give_up_soon(&peer).await;
        until("it is discarded", || async { has(&peer, GIVEN_UP, b"two").await }).await;
    }
    // Responding again to checks that were in flight delivers nothing.
    while commit_when_checked(&peer, b"one", Duration::from_millis(80)).await {}
    let in_the_end = at(&peer, "T", 2).await.len();
    let may_repeat = delivered == 1 && !is_noted;
    assert!(in_the_end == usize::from(has_one) || (may_repeat && in_the_end == 2), "{stamp}: {in_the_end} delivered");
    rig.stop().await;
}
