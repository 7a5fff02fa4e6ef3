//! `raptormq topic usage`, the findings about a broker's storage, and the commands that they advise.

use std::os::unix::fs::FileExt;
use std::sync::Arc;

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_remoting::{Request, Response};
use raptormq_store::disk::Usage;
use raptormq_store::disk::memory::MemoryDisk;
use raptormq_testkit::requests::Pull;
use raptormq_testkit::{Cluster, ClusterBuilder, Impostor, Peer, until};
use serde_json::Value;

use super::{Brokers, assert_has, squeezed};

fn with_small_files() -> ClusterBuilder {
    Cluster::builder().set("mappedFileSizeCommitLog", "65536").set("cleanResourceInterval", "100")
}

/// Sends more than two small files' worth of messages.
async fn fill(broker: &Cluster, topic: &str) {
    let peer = Peer::new(broker.broker_addr());
    for _ in 0..40 {
        peer.send(topic, 0, vec![b'x'; 4000]).await;
    }
}

impl Brokers {
    /// Repeats a command until its output has this text, and returns that output.
    async fn until_shown(&self, line: &str, part: &str) -> String {
        until(part, async || {
            let shown = squeezed(&self.run(line).stdout);
            if shown.contains(part) { Ok(shown) } else { Err(shown) }
        })
        .await
    }

    async fn until_backlog(&self, topic: &str, exists: bool) {
        until(topic, async || {
            let usage = self.json("topic usage");
            let has_backlog = |row: &Value| row["topic"] == topic && row["backlogBytes"] != 0;
            if usage["topics"].as_array().unwrap().iter().any(has_backlog) == exists { Ok(()) } else { Err(usage) }
        })
        .await;
    }
}

#[tokio::test]
async fn the_usage_shows_each_broker_and_names_those_that_cannot_report() {
    let brokers = Brokers::start().await;
    brokers.add_orders().await;

    let all = brokers.until_shown("topic usage", "Orders broker-b").await;
    assert_has(&all, &["SPACE FOR BACKLOGS GROWTH FULL IN\n", "Orders broker-a ", "SLOWEST GROUP OLDEST\n"]);
    brokers.until_shown("topic usage Orders", "billing broker-b 2 ").await;
    assert_eq!(brokers.json("topic usage Orders")["topics"][0]["groups"][0]["messages"], 2);
    assert_has(&brokers.ok("topic describe Orders"), &["3 days, or until consumed"]);
    brokers.ends("topic usage Ordres", 3, "Orders");

    let older = Impostor::start(brokers.a.broker_addr(), |request| {
        (request.code == RequestCode::GET_STORAGE_REPORT)
            .then(|| Response::new(ResponseCode::REQUEST_CODE_NOT_SUPPORTED))
    });
    older.register(brokers.a.namesrv_addr(), "older").await;
    let partial = brokers.ends("topic usage", 4, "older cannot be read (only brokers of RaptorMQ 2.0.0 or later");
    assert_has(&partial, &["Orders broker-a "]);
}

#[tokio::test]
async fn a_rejection_is_critical_and_ends_with_the_seek_that_it_advises() {
    let disk = MemoryDisk::default();
    let brokers = Brokers::with_second(with_small_files().on(Arc::new(disk.clone()))).await;
    brokers.add_orders().await;
    fill(&brokers.b, "Orders").await;
    let usage = Usage { total_bytes: 100 << 30, used_bytes: 89 << 30, free_bytes: 11 << 30 };
    disk.set_usage(&brokers.b.store_directory(), usage);

    let shown = brokers.until_shown("topic usage", " rejected billing ").await;
    let status = brokers.ends("cluster status", 5, "");
    assert_has(&status, &["critical broker broker-b rejects the sends to topic Orders"]);
    let peer = Peer::new(brokers.b.broker_addr());
    assert!(!peer.try_send("Orders", "more").await.is_success());

    let advice = shown.split('`').nth(1).unwrap().strip_prefix("raptormq ").unwrap();
    brokers.ok(&format!("{advice} --yes"));
    until("the topic accepts sends", async || peer.try_send("Orders", "more").await.is_success()).await;
}

#[tokio::test]
async fn a_seek_releases_retries_and_a_discard_releases_dead_letters() {
    let brokers = Brokers::with_second(Cluster::builder().set("enableRetryTopicV2", "true")).await;
    brokers.add_orders().await;
    let address = brokers.b.broker_addr();
    let peer = Peer::new(address);

    let release = async |topic: &str| {
        brokers.until_backlog(topic, true).await;
        brokers.ok(&format!("group seek billing --topic {topic} --to last --yes"));
        brokers.until_backlog(topic, false).await;
    };

    // The group has no offset in this topic.
    peer.create_topic("%RETRY%billing", 1).await;
    peer.send("%RETRY%billing", 0, "retry").await;
    release("%RETRY%billing").await;

    for (broker, retry_topic) in [(&brokers.a, "%RETRY%billing_Orders"), (&brokers.b, "%RETRY%billing+Orders")] {
        let fields = [("consumerGroup", "billing"), ("topic", "Orders"), ("queueId", "0"), ("maxMsgNums", "1")];
        let times = [("invisibleTime", "100"), ("pollTime", "0"), ("bornTime", "0"), ("initMode", "0")];
        let pop = Request::new(RequestCode::POP_MESSAGE);
        let pop = fields.iter().chain(&times).fold(pop, |pop, (name, value)| pop.field(name, value));
        Peer::new(broker.broker_addr()).ok(pop).await;
        release(retry_topic).await;
    }

    let message = &peer.pull("Orders", 0, 0).await.messages[0];
    brokers.admin.dead_letter_message(address, "billing", message).await.unwrap();
    brokers.until_backlog("%DLQ%billing", true).await;
    brokers.until_shown("group dead-letters discard billing --yes", "discarded 1 dead letter").await;
    brokers.until_backlog("%DLQ%billing", false).await;
}

#[tokio::test]
async fn messages_that_expire_unconsumed_are_shown_for_their_group() {
    let brokers = Brokers::with_second(with_small_files().set("fileReservedTime", "0")).await;
    brokers.add_orders().await;
    assert!(!brokers.ok("group describe billing").contains("DELETED"));
    fill(&brokers.b, "Orders").await;

    until("the deleted messages are counted", async || {
        brokers.admin.delete_expired_log(brokers.b.broker_addr()).await.unwrap();
        let detail = brokers.json("group describe billing");
        let start = brokers.json("topic describe Orders")["queues"][1]["minOffset"].as_i64().unwrap();
        let is_counted = start > 30 && detail["deletedUnconsumed"][0]["messages"] == start - 1;
        if is_counted { Ok(()) } else { Err(format!("from {start}: {}", detail["deletedUnconsumed"])) }
    })
    .await;
    assert_has(&brokers.ok("group describe billing"), &["DELETED UNCONSUMED LAST DELETED\nOrders broker-b "]);
    brokers.until_shown("cluster status", "of topic Orders that broker broker-b deleted unconsumed").await;
}

#[tokio::test]
async fn damage_is_critical_and_names_its_record_and_command() {
    let mut brokers = Brokers::start().await;
    brokers.add_orders().await;
    for body in ["pay 100", "pay 200"] {
        Peer::new(brokers.b.broker_addr()).send("Orders", 0, body).await;
    }

    brokers.b.stop_broker().await;
    let path = brokers.b.store_directory().join("commitlog/00000000000000000000");
    let at = std::fs::read(&path).unwrap().windows(7).position(|bytes| bytes == b"pay 100").unwrap();
    std::fs::File::options().write(true).open(&path).unwrap().write_all_at(b"pay 900", at as u64).unwrap();
    brokers.b.restart_broker().await.unwrap();
    let address = brokers.b.broker_addr();
    Peer::new(address).try_pull(Pull::new("Orders", 3)).await;

    brokers.until_shown("cluster status", "critical broker broker-b has damage").await;
    let status = brokers.ends("cluster status", 5, "");
    let parts = ["(offset 3 in queue 0 of topic Orders)", "`raptormq replicas void ", &format!(" --broker {address}`")];
    assert_has(&status, &parts);
}
