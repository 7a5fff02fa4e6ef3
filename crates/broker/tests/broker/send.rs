//! Sends and their rejections.

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::*;
use raptormq_protocol::message::batch::{self, InnerMessage};
use raptormq_remoting::Request;

use crate::support::*;

const FAQ: &str = "\nSee https://rocketmq.apache.org/docs/bestPractice/06FAQ for further details.";

#[tokio::test]
async fn a_send_to_an_unknown_topic_creates_it_and_can_be_pulled() {
    let rig = Rig::new();
    let peer = rig.peer();
    let message = Message::new("Orders").queue(2).property("TAGS", "TagA").property("KEYS", "k1");
    let sent = peer.call(message.request("hello")).await;
    assert_eq!((sent.code, sent.remark.as_deref()), (ResponseCode::SUCCESS, None));
    let header: SendMessageResponseHeader<'_> = sent.header().unwrap();
    assert_eq!((header.queue_id, header.queue_offset, header.msg_id.len()), (2, 0, 32));
    assert_eq!(header.transaction_id, Some("7F0000010001"));
    assert_eq!((sent.fields.get("MSG_REGION"), sent.fields.get("TRACE_ON")), (Some("DefaultRegion"), Some("true")));
    assert!(rig.persisted("topics.json").contains("\"Orders\":{"), "the topic is persisted before the response");

    let pulled = peer.try_pull(Pull { queue_id: 2, ..Pull::new("Orders", 0) }).await;
    assert_eq!((pulled.code, pulled.remark.as_deref()), (ResponseCode::SUCCESS, Some("FOUND")));
    let pull_header: PullMessageResponseHeader = pulled.header().unwrap();
    assert_eq!((pull_header.next_begin_offset, pull_header.min_offset, pull_header.max_offset), (1, 0, 1));
    let message = &messages(&pulled)[0];
    assert_eq!((&message.body[..], message.tags(), message.keys()), (&b"hello"[..], Some("TagA"), Some("k1")));
    assert_eq!(message.property("CLUSTER"), Some("DefaultCluster"));
    assert_eq!(message.property("MSG_REGION"), Some("DefaultRegion"));
    assert_eq!(message.property("TRACE_ON"), Some("true"));

    let by_id = ViewMessageRequestHeader { offset: message.commit_log_offset, topic: None };
    let viewed = peer.get(RequestCode::VIEW_MESSAGE_BY_ID, &by_id).await;
    assert_eq!(bodies(&viewed), ["hello"]);
    let nothing = ViewMessageRequestHeader { offset: 77_777, topic: None };
    let rejected = peer.get(RequestCode::VIEW_MESSAGE_BY_ID, &nothing).await;
    assert_rejected(&rejected, ResponseCode::SYSTEM_ERROR, "can not find message by the offset, 77777");
}

#[tokio::test]
async fn a_changed_region_is_in_the_next_response_and_message() {
    let rig = Rig::new();
    let peer = rig.peer();
    let regions = ["DefaultRegion", "north", "south"];
    for region in regions {
        let update = Request::new(RequestCode::UPDATE_BROKER_CONFIG).body(format!("regionId={region}"));
        assert!(peer.call(update).await.is_success());
        let sent = peer.call(Message::new("Orders").request("hello")).await;
        assert_eq!(sent.fields.get("MSG_REGION"), Some(region));
    }
    let stored = messages(&peer.try_pull(Pull::new("Orders", 0)).await);
    assert_eq!(stored.iter().map(|message| message.property("MSG_REGION")).collect::<Vec<_>>(), regions.map(Some));
}

#[tokio::test]
async fn messages_are_found_by_their_keys() {
    let rig = Rig::new();
    let peer = rig.peer();
    for (body, keys) in [("one", "a b"), ("two", "b"), ("three", "c")] {
        let message = Message { properties: vec![("UNIQ_KEY", format!("id-{body}"))], ..Message::new("T") };
        peer.call(message.property("KEYS", keys).request(body)).await;
    }
    let find = async |topic, key| {
        let header = QueryMessageRequestHeader { topic, key, max_num: 32, begin_timestamp: 0, end_timestamp: i64::MAX };
        peer.get(RequestCode::QUERY_MESSAGE, &header).await
    };
    for (key, expected) in [("a", &["one"][..]), ("b", &["one", "two"]), ("id-three", &["three"])] {
        let found = find("T", key).await;
        assert_eq!(bodies(&found), expected, "{key}");
        assert!(found.header::<QueryMessageResponseHeader>().unwrap().index_last_update_timestamp > 0);
    }
    for (topic, key) in [("T", "d"), ("U", "a")] {
        let remark = "can not find message, maybe time range not correct";
        assert_rejected(&find(topic, key).await, ResponseCode::QUERY_NOT_FOUND, remark);
    }
}

#[tokio::test]
async fn messages_are_found_by_their_tag_only_if_tags_are_indexed() {
    for is_indexed in [true, false] {
        let rig = Rig::with(|settings| settings.store.index_tags_enable = is_indexed);
        let peer = rig.peer();
        for (name, body) in [("TAGS", "tagged"), ("KEYS", "keyed")] {
            peer.call(Message::new("T").property(name, "A").request(body)).await;
        }
        let query =
            QueryMessageRequestHeader { topic: "T", key: "A", max_num: 9, begin_timestamp: 0, end_timestamp: i64::MAX };
        let find = async |kind| {
            peer.get(RequestCode::QUERY_MESSAGE, &(query.clone(), IndexTypeHeader { index_type: Some(kind) })).await
        };
        assert_eq!(bodies(&find("K").await), ["keyed"]);
        match is_indexed {
            true => assert_eq!(bodies(&find("T").await), ["tagged"]),
            false => assert!(find("T").await.remark.unwrap().contains("indexTagsEnable")),
        }
    }
}

#[tokio::test]
async fn a_message_without_id_or_queue_gets_them() {
    let rig = Rig::new();
    let peer = rig.peer();
    let message = Message { properties: vec![], ..Message::new("T").queue(-1) };
    let sent = peer.call(message.request("x")).await;
    let header: SendMessageResponseHeader<'_> = sent.header().unwrap();
    assert!((0..4).contains(&header.queue_id));
    let key = header.transaction_id.unwrap();
    assert_eq!(key.len(), 32);
    let pulled = peer.try_pull(Pull { queue_id: header.queue_id, ..Pull::new("T", 0) }).await;
    assert_eq!(messages(&pulled)[0].unique_key(), Some(key));
}

#[tokio::test]
async fn old_headers_and_oneway_sends_are_stored() {
    let rig = Rig::new();
    let peer = rig.peer();
    let header = SendMessageRequestHeader {
        producer_group: "p",
        topic: "T",
        default_topic: "TBW102",
        default_topic_queue_nums: 1,
        ..SendMessageRequestHeader::default()
    };
    let request = Request::new(RequestCode::SEND_MESSAGE).header(&header);
    assert_eq!(peer.call(request.clone().body("one")).await.code, ResponseCode::SUCCESS);
    peer.oneway(&request.clone().body("two")).await;
    // A later request on the connection is completed after it.
    assert_eq!(peer.call(request.body("three")).await.code, ResponseCode::SUCCESS);
    assert_eq!(bodies(&peer.try_pull(Pull::new("T", 0)).await), ["one", "two", "three"]);
}

#[tokio::test]
async fn a_batch_is_stored_as_its_messages() {
    let rig = Rig::new();
    let peer = rig.peer();
    peer.try_send("T", "before").await;
    let mut body = Vec::new();
    for text in ["a", "b", "c"] {
        let properties = format!("UNIQ_KEY\u{1}key-{text}\u{2}");
        let inner = InnerMessage { flag: 0, body: text.as_bytes(), properties: &properties };
        batch::encode(&inner, &mut body).unwrap();
    }
    let message = Message { properties: vec![], ..Message::new("T") };
    let header = SendMessageRequestHeaderV2 { batch: Some(true), ..message.header("WAIT\u{1}true\u{2}") };
    let request = Request::new(RequestCode::SEND_BATCH_MESSAGE).header(&header);
    let sent = peer.call(request.clone().body(body.clone())).await;
    let response: SendMessageResponseHeader<'_> = sent.header().unwrap();
    assert_eq!((response.queue_offset, response.transaction_id), (1, None));
    let ids: Vec<&str> = response.msg_id.split(',').collect();
    assert!(ids.len() == 3 && ids.iter().all(|id| id.len() == 32) && ids[0] < ids[1], "{ids:?}");

    let pulled = peer.try_pull(Pull::new("T", 0)).await;
    assert_eq!(bodies(&pulled), ["before", "a", "b", "c"]);
    assert_eq!(messages(&pulled)[2].unique_key(), Some("key-b"));
    assert_eq!(messages(&pulled)[2].property("CLUSTER"), Some("DefaultCluster"));

    body.truncate(body.len() - 1);
    let rejected = peer.call(request.body(body)).await;
    assert_rejected(&rejected, ResponseCode::MESSAGE_ILLEGAL, ILLEGAL);
}

/// Java producers give the list an id of its own, which used to replace those of its messages.
#[tokio::test]
async fn each_message_of_a_batch_keeps_its_own_properties_but_cannot_replace_the_brokers() {
    let mut body = Vec::new();
    for properties in ["UNIQ_KEY\u{1}ID0\u{2}KEYS\u{1}own", "UNIQ_KEY\u{1}ID1\u{2}CLUSTER\u{1}other\u{2}", ""] {
        batch::encode(&InnerMessage { flag: 0, body: b"x", properties }, &mut body).unwrap();
    }
    let rig = Rig::new();
    let peer = rig.peer();
    let list = Message::new("T");
    let header = list.header("UNIQ_KEY\u{1}LIST\u{2}KEYS\u{1}all");
    assert!(peer.call(Request::new(RequestCode::SEND_BATCH_MESSAGE).header(&header).body(body)).await.is_success());
    let stored = messages(&peer.try_pull(Pull::new("T", 0)).await);
    let values = |name| stored.iter().map(|message| message.property(name).unwrap()).collect::<Vec<_>>();
    assert_eq!(values("UNIQ_KEY"), ["ID0", "ID1", "LIST"]);
    assert_eq!(values("KEYS"), ["own", "all", "all"]);
    assert_eq!(values("CLUSTER"), ["DefaultCluster"; 3]);
    let query =
        [("topic", "T"), ("key", "ID1"), ("maxNum", "32"), ("beginTimestamp", "0"), ("endTimestamp", "9000000000000")];
    let query =
        query.iter().fold(Request::new(RequestCode::QUERY_MESSAGE), |query, (key, value)| query.field(key, value));
    assert_eq!(messages(&peer.call(query).await).iter().map(|found| found.queue_offset).collect::<Vec<_>>(), [1]);
}

const ILLEGAL: &str = "the message is illegal, maybe msg body or properties length not matched. \
                       msg body length limit 4194304B, msg properties length limit 32KB.";

#[tokio::test]
async fn sends_are_rejected_with_rocketmq_remarks() {
    let rig = Rig::new();
    let peer = rig.peer();
    assert_eq!(peer.try_send("T", "x").await.code, ResponseCode::SUCCESS);
    let local = "TopicConfig [topicName=T, readQueueNums=4, writeQueueNums=4, perm=RW-, topicFilterType=SINGLE_TAG, \
                 topicSysFlag=0, order=false, attributes={}] Producer: 127.0.0.1:";
    let rejected = peer.call(Message::new("T").queue(4).request("x")).await;
    let remark = rejected.remark.as_deref().unwrap();
    assert_eq!(rejected.code, ResponseCode::INVALID_PARAMETER);
    assert!(remark.starts_with(&format!("request queueId[4] is illegal, {local}")), "{remark}");

    let no_template = Message { default_topic: "T", ..Message::new("New") };
    let not_there = format!("topic[New] not exist, apply first please!{FAQ}");
    let long = "t".repeat(128);
    let too_long = "The specified topic is longer than topic max length.";
    let cases = [
        (Message::new(""), "x", 29, "The specified topic is blank."),
        (
            Message::new("../T"),
            "x",
            29,
            "The specified topic contains illegal characters, allowing only ^[%|a-zA-Z0-9_-]+$",
        ),
        (Message::new(&long), "x", 29, too_long),
        (Message::new("SELF_TEST_TOPIC"), "x", 16, "Sending message to topic[SELF_TEST_TOPIC] is forbidden."),
        (no_template, "x", 17, &not_there),
    ];
    for (message, body, code, remark) in cases {
        let rejected = peer.call(message.request(body)).await;
        assert_rejected(&rejected, ResponseCode(code), remark);
    }
    assert_eq!(bodies(&peer.try_pull(Pull::new("T", 0)).await), ["x"], "no rejected message is stored");
}

#[tokio::test]
async fn too_long_messages_are_rejected_and_others_of_the_turn_are_not() {
    let rig = Rig::with(|settings| settings.store.max_message_size = 1000);
    let peer = rig.peer();
    peer.try_send("T", "first").await;
    let (long, properties) = ("x".repeat(1001), "x".repeat(32_767));
    let wide = Message::new("T").property("wide", &properties);
    let (rejected, too_wide, taken) =
        tokio::join!(peer.try_send("T", &long), peer.call(wide.request("x")), peer.try_send("T", "second"));
    let remark = ILLEGAL.replace("4194304", "1000");
    assert_rejected(&rejected, ResponseCode::MESSAGE_ILLEGAL, &remark);
    assert!(rejected.fields.iter().eq([("MSG_REGION", "DefaultRegion"), ("TRACE_ON", "true")]));
    assert_rejected(&too_wide, ResponseCode::MESSAGE_ILLEGAL, &remark);
    assert_eq!(taken.code, ResponseCode::SUCCESS);
    assert_eq!(bodies(&peer.try_pull(Pull::new("T", 0)).await), ["first", "second"]);
}

#[tokio::test]
async fn settings_can_forbid_sends() {
    let rig = Rig::with(|settings| settings.broker.auto_create_topic_enable = false);
    let rejected = rig.peer().try_send("T", "x").await;
    assert_rejected(&rejected, ResponseCode::TOPIC_NOT_EXIST, &format!("topic[T] not exist, apply first please!{FAQ}"));

    let rig = Rig::with(|settings| settings.broker.start_accept_send_request_time_stamp = i64::MAX / 1_000_000);
    let rejected = rig.peer().try_send("T", "x").await;
    let remark = rejected.remark.unwrap();
    assert!(remark.starts_with("broker unable to service, until 2262-") && remark.contains(','), "{remark}");

    let rig = Rig::with(|settings| settings.broker.reject_transaction_message = true);
    let rejected = rig.peer().call(Message::new("T").property("TRAN_MSG", "true").request("x")).await;
    let remark = "the broker[127.0.0.1] sending transaction message is forbidden";
    assert_rejected(&rejected, ResponseCode::NO_PERMISSION, remark);
}

#[tokio::test]
async fn exhausted_retries_go_to_the_dead_letter_queue() {
    let rig = Rig::new();
    let peer = rig.peer();
    peer.heartbeat("c1", &[("g", &[("T", "*")])]).await;
    let retry = Message {
        reconsume_times: Some(4),
        max_reconsume_times: Some(3),
        ..Message::new("%RETRY%g").property("DELAY", "6").property("RETRY_TOPIC", "T")
    };
    let sent = peer.call(retry.request("dead")).await;
    assert_eq!(sent.code, ResponseCode::SUCCESS, "{:?}", sent.remark);
    let pulled = peer.try_pull(Pull::new("%DLQ%g", 0)).await;
    assert_eq!(bodies(&pulled), ["dead"]);
    let message = &messages(&pulled)[0];
    assert_eq!((message.property("RETRY_TOPIC"), message.property("DELAY")), (Some("T"), Some("-1")));
    assert_eq!(message.reconsume_times, 4);
}

#[tokio::test]
async fn with_sync_flush_a_response_means_that_the_message_is_on_disk() {
    let rig = Rig::with(|settings| {
        settings.store.flush_disk_type = raptormq_config::FlushDiskType::SyncFlush;
        settings.store.flush_interval_commit_log = 3_600_000;
    });
    let peer = rig.peer();
    for body in ["one", "two"] {
        assert_eq!(peer.try_send("T", body).await.code, ResponseCode::SUCCESS);
        assert_eq!(peer.runtime().await["remainHowManyDataToFlush"], "0 B");
    }
    let without_waiting = Message::new("T").property("WAIT", "false");
    assert_eq!(peer.call(without_waiting.request("three")).await.code, ResponseCode::SUCCESS);
    // It becomes readable after the flush that it triggered.
    assert_eq!(bodies(&peer.try_pull(Pull::new("T", 2).waiting(60_000)).await), ["three"]);
    assert_eq!(bodies(&peer.try_pull(Pull::new("T", 0)).await), ["one", "two", "three"]);
}

#[tokio::test]
async fn sends_are_rejected_before_they_are_stored_while_too_many_responses_wait() {
    // A name server that accepts connections and never responds, so a send that creates a topic has to wait.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap().to_string();
    let rig = Rig::with(|settings| {
        settings.broker.send_thread_pool_queue_capacity = 1;
        settings.broker.namesrv_addr = address;
    });
    let peer = rig.peer();
    assert_eq!(peer.try_send("T", "first").await.code, ResponseCode::SUCCESS);
    let busy = (ResponseCode::SYSTEM_BUSY, Some("[OVERLOAD]system busy, start flow control for a while".to_owned()));
    let (made, (stored, rejected)) = tokio::join!(peer.try_send("New", "waits"), async {
        let (mut stored, begun) = (1, std::time::Instant::now());
        loop {
            assert!(begun.elapsed() < LONG, "no send was rejected");
            let response = peer.try_send("T", "more").await;
            if response.code != ResponseCode::SUCCESS {
                return (stored, (response.code, response.remark));
            }
            stored += 1;
        }
    });
    assert_eq!((made.code, rejected), (ResponseCode::SUCCESS, busy));
    assert_eq!(peer.try_send("T", "last").await.code, ResponseCode::SUCCESS);
    let mut found = Vec::new();
    for queue_id in 0..4 {
        found.extend(bodies(&peer.try_pull(Pull { queue_id, count: 32, ..Pull::new("T", 0) }).await));
    }
    assert!(found.len() <= stored + 1, "no rejected message is stored: {found:?}");
}

/// Go and C++ programs send keys in GBK, or cut within a character.
#[tokio::test]
async fn a_batch_whose_properties_are_not_utf8_is_stored_as_it_is() {
    let mut body = Vec::new();
    for properties in ["KEYS\u{1}a\u{2}", "TAGS\u{1}B\u{2}KEYS\u{1}??"] {
        batch::encode(&InnerMessage { flag: 0, body: b"x", properties }, &mut body).unwrap();
    }
    *body.last_chunk_mut().unwrap() = [0xc4, 0xe3];
    let rig = Rig::new();
    let peer = rig.peer();
    for (topic, expression) in [("SimpleCQ", "B"), ("BatchCQ", "*")] {
        let header = CreateTopicRequestHeader {
            topic,
            read_queue_nums: 1,
            write_queue_nums: 1,
            perm: 6,
            topic_filter_type: "SINGLE_TAG",
            attributes: Some(&format!("+queue.type={topic}")),
            ..CreateTopicRequestHeader::default()
        };
        assert_eq!(peer.get(RequestCode::UPDATE_AND_CREATE_TOPIC, &header).await.code, ResponseCode::SUCCESS);
        let mut request = Message::new(topic).request("").body(body.clone());
        request.code = RequestCode::SEND_BATCH_MESSAGE;
        assert_eq!(peer.call(request).await.code, ResponseCode::SUCCESS, "{topic}");
        let pulled = peer.try_pull(Pull { expression, ..Pull::new(topic, 0) }).await;
        assert!(pulled.body.windows(7).any(|bytes| bytes == b"KEYS\x01\xc4\xe3"), "{topic}");
        assert_eq!(messages(&pulled)[0].property("UNIQ_KEY"), Some("7F0000010001"), "{topic}");
    }
}

#[tokio::test]
async fn a_slave_that_may_act_as_master_does_not_respond_to_a_retry_of_the_go_client() {
    let rig = Rig::with(|settings| {
        (settings.store.broker_role, settings.broker.broker_id) = (raptormq_config::BrokerRole::Slave, 1);
        settings.broker.enable_slave_acting_master = true;
    });
    let header = ConsumerSendMsgBackRequestHeader { group: "g", ..Default::default() };
    let retry = Request::new(RequestCode::CONSUMER_SEND_MSG_BACK).header(&header);
    assert_eq!(rig.peer().call(retry.clone()).await.code, ResponseCode::SYSTEM_ERROR);
    let go = Peer::speaking(rig.addr(), raptormq_protocol::command::Language(9));
    go.runtime().await;
    // A rejection would come before the response to the next request on the connection.
    tokio::select! {
        biased;
        response = go.call(retry) => panic!("the client would take {:?} for success", response.code),
        _ = go.runtime() => {}
    }
}

#[tokio::test]
async fn without_auto_creation_only_an_operators_template_creates_topics() {
    let rig = Rig::with(|settings| settings.broker.auto_create_topic_enable = false);
    let peer = rig.peer();
    let own = "- - 17 topic=Own defaultTopic=TBW102 readQueueNums=1 writeQueueNums=1 perm=7 topicFilterType=SINGLE_TAG order=false";
    assert!(peer.call(crate::acl::request(own)).await.is_success());
    for template in ["TBW102", "broker-a", "DefaultCluster", "rmq_sys_SYNC_BROKER_MEMBER_broker-a", "Own"] {
        let send = format!("- - 310 a=p b=New c={template} d=1 e=0 f=0 g=0 h=0 body=x");
        let expected = if template == "Own" { ResponseCode::SUCCESS } else { ResponseCode::TOPIC_NOT_EXIST };
        assert_eq!(peer.call(crate::acl::request(&send)).await.code, expected, "{template}");
    }
}

#[tokio::test]
async fn a_topic_without_queues_rejects_a_delayed_message_for_any_queue() {
    let rig = Rig::new();
    let peer = rig.peer();
    peer.ok(crate::acl::request("- - 17 topic=T readQueueNums=0 writeQueueNums=0 perm=6")).await;
    let (_, remark) = peer.rejected(Message::new("T").queue(-1).property("DELAY", "1").request("x")).await;
    assert!(remark.contains("has no queues"), "{remark}");
}
