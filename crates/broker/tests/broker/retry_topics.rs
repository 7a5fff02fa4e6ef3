//! Retries are readable for any group name and any number of retry queues.

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::*;
use raptormq_remoting::Request;

use crate::support::*;

/// Sends the log's first message back for retry.
async fn send_back(peer: &Peer, group: &str, delay_level: i32) -> ResponseCode {
    let header = ConsumerSendMsgBackRequestHeader { offset: 0, group, delay_level, ..Default::default() };
    peer.get(RequestCode::CONSUMER_SEND_MSG_BACK, &header).await.code
}

#[tokio::test]
async fn groups_with_long_names_get_messages_retries_and_dead_letters() {
    let mut rig = Rig::new();
    let peer = rig.peer();
    peer.try_send("T", "x").await;
    for (length, code) in
        [(121, ResponseCode::SUCCESS), (248, ResponseCode::SUCCESS), (255, ResponseCode::INVALID_PARAMETER)]
    {
        let group = &"g".repeat(length);
        peer.heartbeat("c1", &[(group, &[("T", "*")])]).await;
        assert_eq!(bodies(&peer.try_pull(Pull { group, flags: 0, ..Pull::new("T", 0) }).await), ["x"], "{length}");
        assert_eq!([send_back(&peer, group, 1).await, send_back(&peer, group, -1).await], [code; 2], "{length}");
    }
    rig.restart().await;
    let peer = rig.peer();
    for prefix in ["%RETRY%", "%DLQ%"] {
        let topic = format!("{prefix}{}", "g".repeat(248));
        until(prefix, async || bodies(&peer.try_pull(Pull::new(&topic, 0)).await) == ["x"]).await;
    }
    assert!(!rig.persisted("topics.json").contains(&"g".repeat(255)), "no directory could have that name");
}

#[tokio::test]
async fn the_retry_topic_grows_with_the_retry_queues_of_its_group() {
    let rig = Rig::new();
    let peer = rig.peer();
    peer.try_send("T", "x").await;
    peer.heartbeat("c1", &[("g", &[("T", "*")])]).await;
    let update = Request::new(RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP);
    assert_eq!(peer.call(update.body("{groupName:'g',retryQueueNums:4}")).await.code, ResponseCode::SUCCESS);
    for _ in 0..20 {
        assert_eq!(send_back(&peer, "g", 1).await, ResponseCode::SUCCESS);
    }
    until("all retries can be read", async || {
        let mut count = 0;
        for queue_id in 0..4 {
            count += messages(&peer.try_pull(Pull { queue_id, ..Pull::new("%RETRY%g", 0) }).await).len();
        }
        count == 20
    })
    .await;
}

#[tokio::test]
async fn groups_with_names_that_only_rocketmq_4_allows_keep_working() {
    let mut rig = Rig::new();
    rig.stop().await;
    let table = r#"{"subscriptionGroupTable":{"app:订单":{"groupName":"app:订单"}}}"#;
    std::fs::write(rig.store_path("config/subscriptionGroup.json"), table).unwrap();
    rig.start();
    let peer = rig.peer();
    peer.try_send("T", "x").await;
    for group in ["app.orders", "app:订单"] {
        peer.heartbeat("c1", &[(group, &[("T", "*")])]).await;
        assert_eq!(bodies(&peer.try_pull(Pull { group, flags: 0, ..Pull::new("T", 0) }).await), ["x"], "{group}");
        let update = Request::new(RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP);
        peer.ok(update.body(format!("{{groupName:'{group}',retryMaxTimes:3}}"))).await;
        for (prefix, level) in [("%RETRY%", 1), ("%DLQ%", -1)] {
            let topic = &format!("{prefix}{group}");
            assert_eq!(send_back(&peer, group, level).await, ResponseCode::SUCCESS);
            until(topic, async || bodies(&peer.try_pull(Pull::new(topic, 0)).await) == ["x"]).await;
            peer.ok(Request::new(RequestCode::DELETE_TOPIC_IN_BROKER).field("topic", topic)).await;
            assert_eq!(peer.try_pull(Pull::new(topic, 0)).await.code, ResponseCode::TOPIC_NOT_EXIST);
        }
    }
}
