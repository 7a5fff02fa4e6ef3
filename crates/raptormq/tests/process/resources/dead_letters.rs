//! `raptormq group dead-letters`.

use std::fs;

use raptormq_client::{Message, MessageExt, MessageQueue};
use raptormq_protocol::code::RequestCode;
use raptormq_remoting::Request;
use raptormq_testkit::{Cluster, Peer, until};
use serde_json::{Value, json};

use super::{Brokers, assert_has};
use crate::common::run;

const DLQ: &str = "%DLQ%billing";

/// Makes the first `count` messages of Orders on a broker dead letters of billing.
async fn fail(brokers: &Brokers, broker: &Cluster, count: usize) {
    let address = broker.broker_addr();
    for message in &Peer::new(address).pull("Orders", 0, 0).await.messages[..count] {
        brokers.admin.dead_letter_message(address, "billing", message).await.unwrap();
    }
    until("the dead letters have a route", async || {
        let routed = brokers.admin.topic_route("%DLQ%billing").await.unwrap_or_default().broker_datas;
        routed.iter().any(|group| group.broker_addrs[&0] == address)
    })
    .await;
}

#[tokio::test]
async fn each_dead_letter_is_resent_once_and_stays_until_it_is_discarded() {
    let brokers = Brokers::start().await;
    brokers.add_orders().await;
    brokers.ends("group dead-letters list billing", 0, "no dead letters");
    fail(&brokers, &brokers.a, 2).await;
    fail(&brokers, &brokers.b, 1).await;

    let list = brokers.ends("group dead-letters list billing --count 2", 0, "the newest 2 of 3");
    assert_eq!(list.matches(r" open - two\nlines").count(), 2, "{list}");
    for verb in ["resend", "discard"] {
        assert_has(&brokers.ok(&format!("group dead-letters {verb} billing --dry-run")), &["3 dead letters"]);
        brokers.ends(&format!("group dead-letters {verb} billing"), 2, "add --yes");
    }

    let on_a = Peer::new(brokers.a.broker_addr());
    assert_eq!(brokers.json("group dead-letters resend billing --yes")["resent"], 3);
    assert_eq!(brokers.json("group dead-letters resend billing --yes")["resent"], 0);
    assert_eq!(on_a.max_offset("%RETRY%billing", 0).await, 2);

    fail(&brokers, &brokers.a, 1).await;
    assert_eq!(brokers.json("group dead-letters resend billing --via topic --yes")["resent"], 1);
    assert_eq!(brokers.json("topic describe Orders")["topic"]["messages"], 7);
    assert_eq!(brokers.json("group dead-letters list billing")["counts"]["resent"], 4);

    assert_has(&brokers.ok("group dead-letters discard billing --yes"), &["discarded 4 dead letters"]);
    assert_eq!(brokers.json("group describe billing")["group"]["deadLetters"], 0);
    assert_eq!(on_a.max_offset("%RETRY%billing", 0).await, 2);

    // The new dead letter has the offset of one that was resent.
    fail(&brokers, &brokers.a, 1).await;
    assert_eq!(brokers.json("group dead-letters list billing")["counts"]["open"], 1);
}

#[tokio::test]
async fn a_discard_that_has_reached_only_one_broker_can_be_completed() {
    let brokers = Brokers::start().await;
    brokers.add_orders().await;
    fail(&brokers, &brokers.a, 2).await;
    fail(&brokers, &brokers.b, 1).await;
    brokers.admin.delete_topic_in_broker(brokers.a.broker_addr(), DLQ).await.unwrap();

    assert_has(&brokers.ok("group dead-letters discard billing --yes"), &["discarded 1 dead letter"]);
    brokers.ends("group dead-letters list billing", 0, "no dead letters");
}

#[tokio::test]
async fn a_resend_that_cannot_work_says_why_and_leaves_the_dead_letters_open() {
    let brokers = Brokers::start().await;
    brokers.add_orders().await;
    fail(&brokers, &brokers.a, 1).await;

    brokers.ok("topic delete Orders --yes");
    brokers.ends("group dead-letters resend billing --via topic --yes", 1, "not resent");
    assert_eq!(brokers.json("group dead-letters list billing")["counts"]["open"], 1);
}

#[tokio::test]
async fn a_copy_that_no_slave_has_does_not_count_as_resent() {
    let brokers = Brokers::start().await;
    brokers.add_orders().await;
    fail(&brokers, &brokers.a, 1).await;
    let role = [("brokerRole".to_owned(), "SYNC_MASTER".to_owned())].into();
    brokers.admin.configure_broker(brokers.a.broker_addr(), &role).await.unwrap();

    brokers.ends("group dead-letters resend billing --yes", 1, "SLAVE_NOT_AVAILABLE");
    assert_eq!(brokers.json("group dead-letters list billing")["counts"]["unconfirmed"], 1);
    brokers.ends("group dead-letters resend billing --yes", 1, "another run is resending 1 dead letter");
}

fn first_queue(topic: &str) -> MessageQueue {
    MessageQueue { topic: topic.into(), broker_name: "broker-a".into(), queue_id: 0 }
}

/// Makes dead letters at `broker-a` with the keys `order-0`, `order-1` and so on, each in another millisecond.
async fn fail_orders(brokers: &Brokers, count: i64) -> Vec<MessageExt> {
    let address = brokers.a.broker_addr();
    let peer = Peer::new(address);
    brokers.add_orders().await;
    for number in 0..count {
        let order = Message::new("Orders", json!({ "amount": number }).to_string()).key(format!("order-{number}"));
        let sent = brokers.admin.send_to(address, &first_queue("Orders"), "shop", &order).await.unwrap();
        let stored = &peer.pull("Orders", 0, sent.queue_offset).await.messages[0];
        brokers.admin.dead_letter_message(address, "billing", stored).await.unwrap();

        let failed_ms = jiff::Timestamp::now().as_millisecond();
        until("the next millisecond", async || jiff::Timestamp::now().as_millisecond() > failed_ms).await;
    }

    until("the dead letters have a route", async || brokers.admin.topic_route(DLQ).await.is_ok()).await;
    peer.pull(DLQ, 0, 0).await.messages
}

/// Runs a command with another home directory.
fn elsewhere(brokers: &Brokers, words: &[&str]) -> Value {
    let exit = run(brokers.b.directory(), &[words, &["--json", "-n", brokers.a.namesrv_addr()]].concat());
    assert_eq!(exit.status, Some(0), "{words:?}: {exit:?}");
    serde_json::from_str(&exit.stdout).unwrap()
}

/// The states from the oldest dead letter to the newest, as another machine sees them.
fn states(brokers: &Brokers) -> Vec<Value> {
    let listing = elsewhere(brokers, &["group", "dead-letters", "list", "billing"]);
    listing["rows"].as_array().unwrap().iter().rev().map(|row| row["state"].clone()).collect()
}

async fn retried_keys(brokers: &Brokers) -> Vec<String> {
    let retries = Peer::new(brokers.a.broker_addr()).pull("%RETRY%billing", 0, 0).await.messages;
    retries.iter().map(|copy| copy.keys().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn a_selection_changes_only_its_dead_letters_and_every_machine_sees_that() {
    let brokers = Brokers::start().await;
    let failed = fail_orders(&brokers, 6).await;
    let time = |index: usize| jiff::Timestamp::from_millisecond(failed[index].store_timestamp_ms).unwrap();

    for (options, status, error) in [
        ("--key order-1 --key oder-2", 3, "\"oder-2\""),
        ("--id order-1", 3, "nothing was changed"),
        ("--key=", 2, "not blank"),
        ("--sql=", 2, "expected a condition"),
        ("--sql amount>", 2, "--sql"),
        ("--since 1h --until 2h", 2, "earlier than --until"),
    ] {
        brokers.ends(&format!("group dead-letters discard billing --yes {options}"), status, error);
    }
    assert_eq!(brokers.json("group dead-letters discard billing --key order-0 --dry-run")["deadLetters"], 1);

    assert_eq!(brokers.json("group dead-letters resend billing --key order-1 --key order-3 --yes")["resent"], 2);
    let id = failed[3].unique_key().unwrap();
    let again = elsewhere(&brokers, &["group", "dead-letters", "resend", "billing", "--id", id, "--yes"]);
    assert_eq!(again["resent"], 0);

    let span = format!("--since {} --until {}", time(2), time(4));
    assert_eq!(brokers.json(&format!("group dead-letters list billing {span}"))["rows"].as_array().unwrap().len(), 2);
    assert_has(&brokers.ok(&format!("group dead-letters discard billing {span} --yes")), &["discarded 1 dead letter "]);
    assert_eq!(brokers.json("group dead-letters resend billing --sql body.amount>4 --yes")["resent"], 1);
    assert_eq!(states(&brokers), ["open", "resent", "dismissed", "resent", "open", "resent"]);

    let group = &elsewhere(&brokers, &["group", "list"])["rows"][0];
    assert_eq!([&group["deadLetters"], &group["openDeadLetters"]], [6, 2]);
    assert_has(&brokers.ok("group describe billing"), &["Dead letters 6 (4 resent or dismissed)\n"]);
    assert_has(&brokers.ok("cluster status"), &["group billing has open dead letters (2)\n"]);
    assert_eq!(elsewhere(&brokers, &["group", "dead-letters", "resend", "billing", "--yes"])["resent"], 2);
    assert_eq!(retried_keys(&brokers).await, ["order-1", "order-3", "order-5", "order-0", "order-4"]);
    assert!(!brokers.ok("cluster status").contains("dead letters"));
    assert!(!brokers.a.directory().join(".local/state/raptormq").exists());
}

#[tokio::test]
async fn an_interrupted_resend_is_completed_without_a_second_copy() {
    let brokers = Brokers::start().await;
    let failed = fail_orders(&brokers, 4).await;
    let address = brokers.a.broker_addr();

    // The run had marked all four, and had sent only the first. Nothing shows whether a consumer got the last one.
    let marked = |offsets: [i64; 2], via: &str| {
        let resent = json!({ "time": 1, "user": "", "via": via, "edited": false, "count": 1, "confirmed": false });
        json!({ "offsets": [offsets], "isHandled": false, "note": json!({ "resent": resent }).to_string() })
    };
    let marks = [marked([0, 3], "retry"), marked([3, 4], "direct")];
    let anchor = json!({ "offset": 3, "storeMs": failed[3].store_timestamp_ms });
    let body = json!({ "replaces": 0, "queue": { "queueId": 0, "revision": 1, "anchor": anchor, "marks": marks } });
    let request = Request::new(RequestCode::MARK_DEAD_LETTERS).field("group", "billing").field("topic", DLQ);
    Peer::new(address).ok(request.body(body.to_string())).await;

    let copy = Message::copy_of(&MessageExt { topic: "Orders".into(), ..failed[0].clone() }).only_for("billing");
    brokers.admin.send_to(address, &first_queue("%RETRY%billing"), "shop", &copy).await.unwrap();
    until("the copy has a route", async || brokers.admin.topic_route("%RETRY%billing").await.is_ok()).await;

    assert_eq!(brokers.json("group dead-letters resend billing --dry-run")["deadLetters"], 2);
    assert_eq!(states(&brokers), ["open"; 4]);
    let output = brokers.ends("group dead-letters resend billing --yes", 1, "with --id");
    assert_has(&output, &["resent 2 dead letters"]);
    assert_eq!(states(&brokers), ["resent", "resent", "resent", "open"]);

    brokers.ok(&format!("group dead-letters resend billing --id {} --yes", failed[3].unique_key().unwrap()));
    assert_eq!(retried_keys(&brokers).await, ["order-0", "order-1", "order-2", "order-3"]);
}

#[tokio::test]
async fn the_record_of_release_1_0_0_moves_to_the_broker() {
    let brokers = Brokers::start().await;
    let failed = fail_orders(&brokers, 3).await;
    let resent = json!({ "time": 1, "user": "", "via": "retry", "edited": false, "count": 1, "confirmed": true });
    let saved = |name_servers: &str| {
        json!({
            "nameServers": name_servers,
            "queue": { "topic": DLQ, "brokerName": "broker-a", "queueId": 0 },
            "anchor": { "offset": 1, "storeMs": failed[1].store_timestamp_ms },
            "changedMs": 1,
            "marks": [{ "offsets": { "start": 0, "end": 2 }, "resent": resent, "dismissed": null }],
        })
    };
    let path = brokers.a.directory().join(".local/state/raptormq/dead-letters.json");
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, json!({ "queues": [saved(brokers.a.namesrv_addr()), saved("other:9876")] }).to_string()).unwrap();

    assert_eq!(brokers.json("group dead-letters resend billing --dry-run")["deadLetters"], 1);
    assert_eq!(states(&brokers), ["open"; 3]);

    assert_eq!(brokers.json("group list")["rows"][0]["openDeadLetters"], 1);
    assert_eq!(states(&brokers), ["resent", "resent", "open"]);
    let file: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    assert_eq!(file["queues"], json!([saved("other:9876")]));
}
