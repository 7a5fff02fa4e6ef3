//! Clients as members of groups, their offsets and their locks.

use std::collections::BTreeSet;

use raptormq_protocol::body::*;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::*;
use raptormq_protocol::heartbeat::{HeartbeatData, SubscriptionData};
use raptormq_protocol::json;
use raptormq_remoting::{Request, Response};

use crate::support::*;

fn ids(response: &Response) -> Vec<String> {
    assert_eq!(response.code, ResponseCode::SUCCESS, "{:?}", response.remark);
    let mut ids = json::from_slice::<GetConsumerListByGroupResponseBody>(&response.body).unwrap().consumer_id_list;
    ids.sort();
    ids
}

/// The group of the next membership notification.
async fn changed_group(peer: &Peer) -> String {
    let notice = peer.notice().await;
    assert_eq!((notice.code, notice.is_oneway), (RequestCode::NOTIFY_CONSUMER_IDS_CHANGED, true));
    notice.field("consumerGroup").unwrap().to_owned()
}

#[tokio::test]
async fn members_are_notified_when_others_join_and_leave() {
    let rig = Rig::new();
    let (one, two, three) = (rig.peer(), rig.peer(), rig.peer());
    let nobody = one.consumer_ids("g").await;
    assert_rejected(&nobody, ResponseCode::SYSTEM_ERROR, "no consumer for this group, g");

    let subscribed: &[(&str, &[(&str, &str)])] = &[("g", &[("T", "*")])];
    one.heartbeat("c1", subscribed).await;
    assert_eq!(changed_group(&one).await, "g");
    two.heartbeat("c2", subscribed).await;
    assert_eq!((changed_group(&one).await, changed_group(&two).await), ("g".to_owned(), "g".to_owned()));
    assert_eq!(ids(&one.consumer_ids("g").await), ["c1", "c2"]);

    // An unchanged heartbeat causes no notification; leaving does.
    two.heartbeat("c2", subscribed).await;
    let leave = UnregisterClientRequestHeader { client_id: "c2", producer_group: None, consumer_group: Some("g") };
    assert_eq!(two.get(RequestCode::UNREGISTER_CLIENT, &leave).await.code, ResponseCode::SUCCESS);
    assert_eq!(changed_group(&one).await, "g");
    assert_eq!(ids(&one.consumer_ids("g").await), ["c1"]);

    // A closed connection and an added topic also cause notifications.
    three.heartbeat("c3", subscribed).await;
    assert_eq!(changed_group(&one).await, "g");
    three.disconnect();
    assert_eq!(changed_group(&one).await, "g");
    assert_eq!(ids(&one.consumer_ids("g").await), ["c1"]);
    one.heartbeat("c1", &[("g", &[("T", "*"), ("U", "*")])]).await;
    assert_eq!(changed_group(&one).await, "g");
}

#[tokio::test]
async fn members_that_join_or_leave_together_cause_few_notifications_and_learn_of_the_last_change() {
    const COUNT: usize = 200;
    let rig = Rig::new();
    let first = rig.peer();
    first.join("first", "g", "T", "*").await;
    let others = Vec::from_iter((0..COUNT).map(|_| rig.peer()));
    for peer in &others {
        // Connects, so that the heartbeats follow each other closely.
        peer.consumer_ids("g").await;
    }

    // Like a client, the first member lists the members after each notification.
    let rounds_until = async |member_count| {
        let mut round_count = 0;
        loop {
            changed_group(&first).await;
            round_count += 1 + first.unread_notices().await.len();
            if ids(&first.consumer_ids("g").await).len() == member_count {
                return round_count;
            }
        }
    };

    let mut heartbeats = Vec::new();
    for (number, peer) in others.iter().enumerate() {
        let consumer_data_set = vec![consumer("g", &[("T", "*")])];
        let data = HeartbeatData { client_id: format!("c{number}"), consumer_data_set, ..HeartbeatData::default() };
        heartbeats.push(peer.begin(&heartbeat_request(&data)).await);
    }
    let round_count = rounds_until(COUNT + 1).await;
    assert!(round_count < COUNT / 2, "{round_count} rounds for the joins");
    for peer in &others {
        assert_eq!(changed_group(peer).await, "g");
    }

    for peer in &others {
        peer.disconnect();
    }
    let round_count = rounds_until(1).await;
    assert!(round_count < COUNT / 2, "{round_count} rounds for the departures");
}

#[tokio::test]
async fn an_idle_member_expires() {
    let clock = still_clock();
    let rig = Rig::with_clock(clock.clone(), |settings| settings.broker.channel_expired_timeout = 300);
    let (silent, lively) = (rig.peer(), rig.peer());
    silent.heartbeat("silent", &[("g", &[("T", "*")])]).await;
    clock.advance(200);
    lively.heartbeat("lively", &[("g", &[("T", "*")])]).await;
    clock.advance(200);
    until("only the silent one is gone", async || ids(&lively.consumer_ids("g").await) == ["lively"]).await;
    assert_eq!((changed_group(&lively).await, changed_group(&lively).await), ("g".to_owned(), "g".to_owned()));
}

#[tokio::test]
async fn a_client_that_has_connected_again_is_one_member() {
    let rig = Rig::new();
    let peers = [rig.peer(), rig.peer(), rig.peer()];
    for (peer, id) in peers.iter().zip(["c2", "c1", "c2"]) {
        peer.heartbeat(id, &[("g", &[("T", "*")])]).await;
    }
    assert_eq!(ids(&peers[2].consumer_ids("g").await), ["c1", "c2"]);
}

#[tokio::test]
async fn producers_are_left_out_only_where_transactions_are_rejected() {
    for (rejects, code) in [(false, ResponseCode::SUCCESS), (true, ResponseCode::SYSTEM_ERROR)] {
        let rig = Rig::with(|settings| {
            settings.broker.enable_register_producer = false;
            settings.broker.reject_transaction_message = rejects;
        });
        let peer = rig.peer();
        peer.heartbeat("c1", &[]).await;
        let header = GetProducerConnectionListRequestHeader { producer_group: "producers" };
        assert_eq!(peer.get(RequestCode::GET_PRODUCER_CONNECTION_LIST, &header).await.code, code);
    }
}

#[tokio::test]
async fn a_group_can_disable_notifications() {
    let rig = Rig::new();
    let (one, two) = (rig.peer(), rig.peer());
    let quiet = SubscriptionGroupConfig {
        group_name: "quiet".into(),
        notify_consumer_ids_changed_enable: false,
        ..SubscriptionGroupConfig::default()
    };
    let request = Request::new(RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP);
    assert_eq!(one.call(request.body(json::to_vec(&quiet).unwrap())).await.code, ResponseCode::SUCCESS);
    one.heartbeat("c1", &[("quiet", &[("T", "*")]), ("g", &[("T", "*")])]).await;
    assert_eq!(changed_group(&one).await, "g");
    two.heartbeat("c2", &[("quiet", &[("T", "*")]), ("g", &[("T", "*")])]).await;
    assert_eq!(changed_group(&one).await, "g");
}

#[tokio::test]
async fn a_heartbeat_creates_the_group_and_its_retry_topic() {
    let rig = Rig::new();
    let peer = rig.peer();
    let response = peer.heartbeat("c1", &[("g", &[("T", "TagA")])]).await;
    let fields = (response.fields.get("IS_SUPPORT_HEART_BEAT_V2"), response.fields.get("IS_SUB_CHANGE"));
    assert_eq!(fields, (Some("true"), Some("true")));

    let header = GetTopicConfigRequestHeader { topic: "%RETRY%g" };
    let response = peer.get(RequestCode::GET_TOPIC_CONFIG, &header).await;
    let retry: TopicConfig = json::from_slice(&response.body).unwrap();
    assert_eq!((retry.read_queue_nums, retry.write_queue_nums, retry.perm), (1, 1, 6));
    let header = GetSubscriptionGroupConfigRequestHeader { group: "g" };
    let response = peer.get(RequestCode::GET_SUBSCRIPTIONGROUP_CONFIG, &header).await;
    assert_eq!(json::from_slice::<SubscriptionGroupConfig>(&response.body).unwrap().group_name, "g");

    let header = GetConsumerConnectionListRequestHeader { consumer_group: "g" };
    let response = peer.get(RequestCode::GET_CONSUMER_CONNECTION_LIST, &header).await;
    let connections: ConsumerConnection = json::from_slice(&response.body).unwrap();
    assert_eq!(connections.connection_set[0].client_id, "c1");
    assert_eq!(connections.subscription_table["T"].sub_string, "TagA");
    let header = GetProducerConnectionListRequestHeader { producer_group: "producers" };
    let response = peer.get(RequestCode::GET_PRODUCER_CONNECTION_LIST, &header).await;
    let connections: ProducerConnection = json::from_slice(&response.body).unwrap();
    assert_eq!(connections.connection_set.len(), 1);

    let header = GetConsumerConnectionListRequestHeader { consumer_group: "h" };
    let rejected = peer.get(RequestCode::GET_CONSUMER_CONNECTION_LIST, &header).await;
    assert_rejected(&rejected, ResponseCode::CONSUMER_NOT_ONLINE, "the consumer group[h] not online");
    let header = GetProducerConnectionListRequestHeader { producer_group: "h" };
    let rejected = peer.get(RequestCode::GET_PRODUCER_CONNECTION_LIST, &header).await;
    assert_rejected(&rejected, ResponseCode::SYSTEM_ERROR, "the producer group[h] not exist");
}

#[tokio::test]
async fn omitted_subscriptions_are_requested_when_unknown() {
    let rig = Rig::new();
    let peer = rig.peer();
    let full = HeartbeatData {
        client_id: "c1".into(),
        heartbeat_fingerprint: 5,
        consumer_data_set: vec![consumer("g", &[("T", "*")])],
        ..HeartbeatData::default()
    };
    let mut short = HeartbeatData { without_sub: true, ..full.clone() };
    short.consumer_data_set[0].subscription_data_set.clear();
    let changed = |response: &Response| response.fields.get("IS_SUB_CHANGE").unwrap().to_owned();

    assert_eq!(changed(&peer.call(heartbeat_request(&short)).await), "true");
    assert_eq!(changed(&peer.call(heartbeat_request(&full)).await), "false");
    assert_eq!(changed(&peer.call(heartbeat_request(&short)).await), "false");
    peer.try_send("T", "x").await;
    let pulled = peer.try_pull(Pull { flags: 0, ..Pull::new("T", 0) }).await;
    assert_eq!(bodies(&pulled), ["x"], "the short form leaves the subscription as it is");
}

#[tokio::test]
async fn a_new_group_starts_at_0_unless_it_opts_out() {
    let rig = Rig::new();
    let peer = rig.peer();
    peer.try_send("T", "x").await;
    peer.heartbeat("c1", &[("g", &[("T", "*")])]).await;
    let call = |topic, queue_id, zero| QueryConsumerOffsetRequestHeader {
        consumer_group: "g",
        topic,
        queue_id,
        set_zero_if_not_found: zero,
    };
    for (topic, queue_id) in [("T", 0), ("T", 3)] {
        let response = peer.get(RequestCode::QUERY_CONSUMER_OFFSET, &call(topic, queue_id, None)).await;
        assert_eq!(offset(&response), 0, "{topic} {queue_id}");
    }
    let rejected = peer.get(RequestCode::QUERY_CONSUMER_OFFSET, &call("T", 0, Some(false))).await;
    let remark = "Not found, do not set to zero, maybe this group boot first";
    assert_rejected(&rejected, ResponseCode::QUERY_NOT_FOUND, remark);
    let rejected = peer.get(RequestCode::QUERY_CONSUMER_OFFSET, &call("Nothing", 0, None)).await;
    let remark = "Not found, V3_0_6_SNAPSHOT maybe this group consumer boot first";
    assert_rejected(&rejected, ResponseCode::QUERY_NOT_FOUND, remark);

    let update = |group, topic, commit| UpdateConsumerOffsetRequestHeader {
        consumer_group: group,
        topic,
        queue_id: Some(0),
        commit_offset: commit,
    };
    let response = peer.get(RequestCode::UPDATE_CONSUMER_OFFSET, &update("g", "T", Some(1))).await;
    assert_eq!(response.code, ResponseCode::SUCCESS);
    assert_eq!(offset(&peer.get(RequestCode::QUERY_CONSUMER_OFFSET, &call("T", 0, None)).await), 1);
    let cases = [
        (update("absent", "T", Some(1)), 26, "Group absent not exist!"),
        (update("g", "Nothing", Some(1)), 17, "Topic Nothing not exist!"),
        (update("g", "T", None), 29, "Offset is null, topic is T"),
    ];
    for (header, code, remark) in cases {
        assert_rejected(&peer.get(RequestCode::UPDATE_CONSUMER_OFFSET, &header).await, ResponseCode(code), remark);
    }

    // A pull can commit an offset.
    let header = PullMessageRequestHeader { commit_offset: 5, ..Pull { flags: 5, ..Pull::new("T", 0) }.header() };
    peer.get(RequestCode::PULL_MESSAGE, &header).await;
    assert_eq!(offset(&peer.get(RequestCode::QUERY_CONSUMER_OFFSET, &call("T", 0, None)).await), 5);
    let all = peer.call(Request::new(RequestCode::GET_ALL_CONSUMER_OFFSET)).await;
    let all: ConsumerOffsetSerializeWrapper = json::from_slice(&all.body).unwrap();
    assert_eq!(all.offset_table["T@g"][&0], 5);
}

#[tokio::test]
async fn queue_offsets_are_reported() {
    let rig = Rig::new();
    let peer = rig.peer();
    for body in ["a", "b", "c"] {
        peer.try_send("T", body).await;
    }
    let stored = messages(&peer.try_pull(Pull::new("T", 0)).await)[0].store_timestamp_ms;
    let max = GetMaxOffsetRequestHeader { topic: "T", queue_id: 0, committed: true };
    assert_eq!(offset(&peer.get(RequestCode::GET_MAX_OFFSET, &max).await), 3);
    let min = GetMinOffsetRequestHeader { topic: "T", queue_id: 0 };
    assert_eq!(offset(&peer.get(RequestCode::GET_MIN_OFFSET, &min).await), 0);
    let search =
        |timestamp, boundary_type| SearchOffsetRequestHeader { topic: "T", queue_id: 0, timestamp, boundary_type };
    for (timestamp, boundary, expected) in [
        (stored, None, 0),
        (0, Some("LOWER"), 0),
        (stored + 3_600_000, None, 3),
        (stored + 3_600_000, Some("UPPER"), 2),
    ] {
        let response = peer.get(RequestCode::SEARCH_OFFSET_BY_TIMESTAMP, &search(timestamp, boundary)).await;
        assert_eq!(offset(&response), expected, "{timestamp} {boundary:?}");
    }
    for (queue_id, expected) in [(0, stored), (3, -1), (-1, -1)] {
        let earliest = GetEarliestMsgStoretimeRequestHeader { topic: "T", queue_id };
        let response = peer.get(RequestCode::GET_EARLIEST_MSG_STORETIME, &earliest).await;
        assert_eq!(response.header::<GetEarliestMsgStoretimeResponseHeader>().unwrap().timestamp, expected);
    }
    let stats = GetTopicStatsInfoRequestHeader { topic: "T" };
    let response = peer.get(RequestCode::GET_TOPIC_STATS_INFO, &stats).await;
    let stats: TopicStatsTable = json::from_slice(&response.body).unwrap();
    assert_eq!(stats.offset_table.len(), 4);
    assert_eq!(stats.offset_table.values().map(|offsets| offsets.max_offset).sum::<i64>(), 3);
}

#[tokio::test]
async fn a_queue_is_locked_by_one_client_at_a_time() {
    let clock = still_clock();
    let rig = Rig::with_clock(clock.clone(), |settings| settings.system.lock_max_live_time_ms = 5000);
    let peer = rig.peer();
    let queues = |ids: &[i32]| -> BTreeSet<MessageQueue> {
        let queue = |id: &i32| MessageQueue { topic: "T".into(), broker_name: "broker-a".into(), queue_id: *id };
        ids.iter().map(queue).collect()
    };
    let lock = async |client: &str, ids: &[i32]| {
        let body = LockBatchRequestBody {
            client_id: client.into(),
            consumer_group: "g".into(),
            mq_set: queues(ids),
            only_this_broker: false,
        };
        let request = Request::new(RequestCode::LOCK_BATCH_MQ).body(json::to_vec(&body).unwrap());
        json::from_slice::<LockBatchResponseBody>(&peer.call(request).await.body).unwrap().lock_ok_mq_set
    };
    assert_eq!(lock("c1", &[0, 1]).await, queues(&[0, 1]));
    assert_eq!(lock("c2", &[1, 2]).await, queues(&[2]));
    let body = UnlockBatchRequestBody {
        client_id: "c1".into(),
        consumer_group: "g".into(),
        mq_set: queues(&[1]),
        only_this_broker: false,
    };
    let request = Request::new(RequestCode::UNLOCK_BATCH_MQ).body(json::to_vec(&body).unwrap());
    assert_eq!(peer.call(request).await.code, ResponseCode::SUCCESS);
    assert_eq!(lock("c2", &[0, 1, 2]).await, queues(&[1, 2]));
    clock.advance(5000);
    assert_eq!(lock("c2", &[0]).await, queues(&[]));
    clock.advance(1);
    assert_eq!(lock("c2", &[0]).await, queues(&[0]), "lockMaxLiveTime is over");
}

#[tokio::test]
async fn a_lock_outlasts_a_crash_of_its_broker_but_not_its_lifetime() {
    async fn is_granted(rig: &Rig, client_id: &str) -> bool {
        let body = LockBatchRequestBody {
            client_id: client_id.into(),
            consumer_group: "g".into(),
            mq_set: [MessageQueue { topic: "T".into(), broker_name: "broker-a".into(), queue_id: 0 }].into(),
            only_this_broker: false,
        };
        let request = Request::new(RequestCode::LOCK_BATCH_MQ).body(json::to_vec(&body).unwrap());
        let response = rig.peer().ok(request).await;
        !json::from_slice::<LockBatchResponseBody>(&response.body).unwrap().lock_ok_mq_set.is_empty()
    }

    let clock = still_clock();
    let mut rig = Rig::with_clock(clock.clone(), |_| ());
    // The renewals alone keep the lock beyond its first lifetime.
    for _ in 0..5 {
        clock.advance(20_000);
        assert!(is_granted(&rig, "holder").await);
    }
    rig.kill();
    clock.advance(30_000);
    rig.start();
    assert!(!is_granted(&rig, "other").await);
    assert!(is_granted(&rig, "holder").await);

    rig.kill();
    clock.advance(80_000);
    rig.start();
    assert!(is_granted(&rig, "other").await);
}

#[tokio::test]
async fn only_tag_filters_are_accepted() {
    let rig = Rig::new();
    let peer = rig.peer();
    let check = async |expression_type: &str| {
        let subscription = SubscriptionData::build("T", "a > 1", expression_type).unwrap();
        let body = CheckClientRequestBody { subscription_data: Some(subscription), ..Default::default() };
        peer.call(Request::new(RequestCode::CHECK_CLIENT_CONFIG).body(json::to_vec(&body).unwrap())).await
    };
    assert_eq!(check("TAG").await.code, ResponseCode::SUCCESS);
    let remark = "The broker does not support consumer to filter message by SQL92";
    assert_rejected(&check("SQL92").await, ResponseCode::SYSTEM_ERROR, remark);
}

#[tokio::test]
async fn malformed_requests_get_errors_and_affect_nobody_else() {
    let rig = Rig::new();
    let peer = rig.peer();
    for code in [RequestCode::HEART_BEAT, RequestCode::LOCK_BATCH_MQ, RequestCode::CHECK_CLIENT_CONFIG] {
        let nested = "[".repeat(10_000);
        for body in ["", "{", "[1,2]", "\u{0}\u{1}", nested.as_str()] {
            let response = peer.call(Request::new(code).body(body.to_owned())).await;
            let has_nothing_to_check = code == RequestCode::CHECK_CLIENT_CONFIG && body.is_empty();
            let expected = if has_nothing_to_check { ResponseCode::SUCCESS } else { ResponseCode::SYSTEM_ERROR };
            assert_eq!(response.code, expected, "{code} {body:.10}");
        }
    }
    let unknown = peer.call(Request::new(RequestCode(7777))).await;
    assert_rejected(&unknown, ResponseCode::REQUEST_CODE_NOT_SUPPORTED, " request type 7777 not supported");
    let bad = peer.call(Request::new(RequestCode::SEND_MESSAGE_V2).field("e", "zero")).await;
    assert_eq!(bad.code, ResponseCode::SYSTEM_ERROR);
    assert_eq!(peer.try_send("T", "x").await.code, ResponseCode::SUCCESS);
}
