//! Other queue types, and RocketMQ files of features that this broker does not implement.

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::*;
use raptormq_protocol::message::{batch, sys_flag};
use raptormq_remoting::Request;

use crate::support::*;

#[tokio::test]
async fn a_batch_to_a_batch_topic_is_one_record_and_stays_one() {
    let mut rig = Rig::new();
    let peer = rig.peer();
    let topic = CreateTopicRequestHeader {
        topic: "B",
        default_topic: "TBW102",
        read_queue_nums: 1,
        write_queue_nums: 1,
        perm: 6,
        topic_filter_type: "SINGLE_TAG",
        attributes: Some("+queue.type=BatchCQ"),
        ..CreateTopicRequestHeader::default()
    };
    assert_eq!(peer.get(RequestCode::UPDATE_AND_CREATE_TOPIC, &topic).await.code, ResponseCode::SUCCESS);
    let mut body = Vec::new();
    for text in [b"one".as_slice(), b"two", b"three"] {
        batch::encode(&batch::InnerMessage { flag: 0, body: text, properties: "" }, &mut body).unwrap();
    }
    let message = Message::new("B").queue(0);
    let header =
        SendMessageRequestHeaderV2 { batch: Some(true), ..message.header("UNIQ_KEY\u{1}batch\u{2}TAGS\u{1}A\u{2}") };
    for base in [0, 3] {
        let request = Request::new(RequestCode::SEND_BATCH_MESSAGE).header(&header).body(body.clone());
        let response = peer.call(request).await;
        assert_eq!(response.code, ResponseCode::SUCCESS, "{:?}", response.remark);
        let field = |name: &str| response.fields.get(name).unwrap_or_default().to_owned();
        assert_eq!((field("queueOffset"), field("batchUniqId")), (base.to_string(), "batch".to_owned()));
        assert!(!field("msgId").contains(','), "one record has one id");
    }
    rig.restart().await;
    let found = messages(&rig.peer().try_pull(Pull::new("B", 1)).await);
    assert_eq!(found.iter().map(|record| record.queue_offset).collect::<Vec<_>>(), [0, 3]);
    assert_ne!(found[1].sys_flag & sys_flag::INNER_BATCH, 0);
    assert_eq!(batch::decode(&found[1].body).count(), 3);
}

#[tokio::test]
async fn an_lmq_is_pulled_as_a_topic() {
    let rig = Rig::with(|settings| {
        settings.store.enable_lmq = true;
        settings.store.enable_multi_dispatch = true;
    });
    let peer = rig.peer();
    peer.try_send("T", "for all").await;
    let message = Message::new("T").queue(0).property("INNER_MULTI_DISPATCH", "%LMQ%a,%LMQ%b");
    assert_eq!(peer.call(message.request("for two as well")).await.code, ResponseCode::SUCCESS);
    let response = peer.try_pull(Pull::new("%LMQ%b", 0)).await;
    assert_eq!(bodies(&response), ["for two as well"]);
    assert_eq!(messages(&response)[0].property("INNER_MULTI_QUEUE_OFFSET"), Some("0,0"));
}

#[tokio::test]
async fn files_of_unsupported_features_are_left_unchanged() {
    let mut rig = Rig::new();
    let peer = rig.peer();
    peer.try_send("T", "kept").await;
    rig.stop().await;
    let directory = rig.directory.path().join("store/config");
    let names = ["consumerOrderInfo.json", "topicQueueMapping.json"];
    let others = ["lmqConsumerOffset.json", "timermetrics", "timercheck", "tools.yml"];
    let names: Vec<_> =
        names.iter().chain(&others).flat_map(|name| [name.to_string(), format!("{name}.bak")]).collect();
    for name in &names {
        std::fs::write(directory.join(name), format!("{{\n\t\"of\":\"{name}\"\n}}")).unwrap();
    }
    rig.start();
    rig.peer().try_send("T", "more").await;
    rig.restart().await;
    for name in &names {
        let text = std::fs::read_to_string(directory.join(name)).unwrap();
        assert_eq!(text, format!("{{\n\t\"of\":\"{name}\"\n}}"), "{name}");
    }
}

#[tokio::test]
async fn a_store_of_rocketmq_4_with_its_log_elsewhere_is_rejected() {
    let directory = tempfile::TempDir::new().unwrap();
    let settings = settings(&directory);
    let queue = std::path::Path::new(&settings.store.store_path_root_dir).join("consumequeue/T/0");
    std::fs::create_dir_all(&queue).unwrap();
    let error = raptormq_broker::start(settings).map(drop).unwrap_err();
    assert!(error.to_string().contains("set storePathCommitLog"), "{error}");
    assert!(queue.exists());
}
