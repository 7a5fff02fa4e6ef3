//! Requests that would take a multiple of their size in memory or in the store.

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::heartbeat::HeartbeatData;
use raptormq_protocol::message::batch::{self, InnerMessage};
use raptormq_remoting::Request;
use raptormq_testkit::peer::{consumer_data, heartbeat_request};

use crate::support::*;

/// A batch for the topic T, with the `header`'s properties and those that `own` returns for each message.
fn batch_of(count: usize, header: &str, own: impl Fn(usize) -> String) -> Request {
    let mut body = Vec::new();
    for number in 0..count {
        batch::encode(&InnerMessage { flag: 0, body: b"x", properties: &own(number) }, &mut body).unwrap();
    }
    Request::new(RequestCode::SEND_BATCH_MESSAGE).header(&Message::new("T").header(header)).body(body)
}

fn lmqs(numbers: std::ops::Range<usize>) -> String {
    let names: Vec<_> = numbers.map(|number| format!("%LMQ%{number}")).collect();
    format!("INNER_MULTI_DISPATCH\u{1}{}", names.join(","))
}

#[tokio::test]
async fn a_batch_beyond_a_limit_is_rejected_and_creates_no_lmq() {
    let rig = Rig::with(|settings| {
        let store = &mut settings.store;
        (store.enable_lmq, store.enable_multi_dispatch) = (true, true);
        (store.enable_lmq_quota, store.max_lmq_consume_queue_num) = (true, 1);
        store.mapped_file_size_commit_log = 4 << 20;
        store.max_message_size = 1 << 20;
    });
    let peer = rig.peer();
    peer.create_topic("T", 1).await;
    let none = |_| String::new();
    let keys = format!("KEYS\u{1}{}", ["k"; 10_000].join(" "));
    for (request, words) in [
        (
            batch_of(2000, &format!("note\u{1}{}", "v".repeat(30_000)), none),
            "stored, which exceeds the limit of 50331648",
        ),
        (batch_of(101, &keys, none), "1010000 keys and LMQ names"),
        (batch_of(1001, &lmqs(0..1000), none), "1001000 keys and LMQ names"),
        (batch_of(21, "", |number| lmqs(number * 1000..number * 1000 + 1000)), "21000 different LMQs"),
        (batch_of(10_000, &format!("__LITE_TOPIC\u{1}{}", "n".repeat(64)), none), "exceeds maxMessageSize=1048576"),
    ] {
        let (code, remark) = peer.rejected(request).await;
        assert!(code == ResponseCode::MESSAGE_ILLEGAL && remark.contains(words), "{remark}");
    }
    // The quota is unused.
    peer.ok(batch_of(1, &lmqs(7..8), none)).await;
    // As with Java's `autoBatch`, each message's own key replaces those of the header.
    peer.ok(batch_of(101, &keys, |number| format!("KEYS\u{1}{number}"))).await;
    assert_eq!(peer.max_offset("T", 0).await, 102);
}

#[tokio::test]
async fn a_batch_ack_may_name_any_number_of_whole_pops_but_no_dense_ranges() {
    let rig = Rig::new();
    let peer = rig.peer();
    peer.create_topic("T", 1).await;
    let acks = |count: usize, bit_set: &str| {
        let entry = format!(r#"{{"c":"G","t":"T","r":"0","b":"{bit_set}"}}"#);
        Request::new(RequestCode::BATCH_ACK_MESSAGE).body(format!(r#"{{"acks":[{}]}}"#, vec![entry; count].join(",")))
    };
    peer.ok(acks(1000, "/////w==")).await;
    let (_, remark) = peer.rejected(acks(5, &"/".repeat(168))).await;
    assert!(remark.contains("more than 4096 messages"), "{remark}");
}

#[tokio::test]
async fn a_heartbeat_with_more_groups_than_a_client_can_join_is_rejected() {
    let rig = Rig::new();
    let consumer_data_set = (0..4097).map(|number| consumer_data(&format!("G{number}"), "T", "*")).collect();
    let request = heartbeat_request(&HeartbeatData { consumer_data_set, ..HeartbeatData::default() });
    let (_, remark) = rig.peer().rejected(request).await;
    assert!(remark.contains("4097 groups, which exceeds the limit of 4096"), "{remark}");
}
