//! A standby side, with and without its source's master.

use raptormq_protocol::code::RequestCode;
use raptormq_remoting::Request;
use raptormq_testkit::{Cluster, Peer};
use serde_json::json;

use crate::support::{TestConsole, column, findings_of};
use crate::topology::{finding, members};

#[tokio::test]
async fn a_standby_is_no_slave_and_its_side_lacks_nothing() {
    let mut source = Cluster::builder().set("totalReplicas", "3").start().await.unwrap();
    let master = Peer::new(source.broker_addr());
    master.create_topic("T", 1).await;
    master.send("T", 0, "x").await;
    let commit = Request::new(RequestCode::UPDATE_CONSUMER_OFFSET).field("consumerGroup", "G").field("topic", "T");
    master.ok(Request::new(RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).body(r#"{"groupName":"G"}"#)).await;
    master.ok(commit.field("queueId", "0").field("commitOffset", "0")).await;

    let builder =
        Cluster::builder().set("peerNamesrvAddr", source.namesrv_addr()).set("brokerName", source.broker_name());
    let side = builder.set("totalReplicas", "3").set("timerMaxDelaySec", "1234").start().await.unwrap();
    let site = TestConsole::start(&side, |_| {});
    let caller = site.caller();

    // A source without peerNamesrvAddr does not register here, just as RocketMQ does not.
    members(&caller, json!([["standby", "up", null]])).await;
    let has_caught_up = |all: &serde_json::Value| {
        let standby = &all["rows"][0]["standby"];
        standby["lagBytes"] == 0 && standby["problem"].is_null() && standby["offsetsAgeMs"].is_number()
    };
    let broker = caller.until("brokers", has_caught_up).await["rows"][0].take();
    assert!(broker["isStandby"] == true && broker["standby"]["source"] == source.broker_addr(), "{broker}");
    assert_eq!(broker["standby"]["differences"][0]["standby"], "1234");

    let overview = caller.until("overview", |overview| overview["lag"] == 1).await;
    assert_eq!(column(&findings_of(&overview), "kind"), ["standbySettingsDiffer"], "{overview}");

    let update = Request::new(RequestCode::UPDATE_BROKER_CONFIG);
    master.ok(update.body(format!("peerNamesrvAddr={}", side.namesrv_addr()))).await;
    members(&caller, json!([["master", "up", null], ["standby", "up", null]])).await;

    source.stop_broker().await;
    assert_eq!(finding(&caller, "standbyNotFollowing").await["address"], side.broker_addr());
}
