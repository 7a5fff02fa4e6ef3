//! The options and requests that RocketMQ 5.4 and 5.5 added to existing commands.

use raptormq_client::{Client, Message};
use raptormq_testkit::{Cluster, TIMEOUT};

use crate::cluster::{call, nothing_found, ok, rejected};

#[tokio::test]
async fn a_message_is_found_by_tag_by_time_and_in_its_lite_topic() {
    let cluster = Cluster::builder().set("indexTagsEnable", "true").start().await.unwrap();
    ok(&cluster, "updateTopic -c DefaultCluster -t Chats -r 1 -w 1 -a +message.type=LITE").await;
    let client = Client::connect(cluster.namesrv_addr()).await.unwrap();
    let producer = client.producer("senders").timeout(TIMEOUT).start().await.unwrap();
    producer.send(Message::new("Chats", "first").key("red").lite_topic("a")).await.unwrap();
    let id = producer.send(Message::new("Chats", "second").tag("red").lite_topic("b")).await.unwrap().message_id;

    let by_key = ok(&cluster, "queryMsgByKey -t Chats -k red").await;
    assert!(!by_key.contains(&id) && by_key.lines().next().unwrap().ends_with("#Offset"), "{by_key}");
    let by_tag = ok(&cluster, "queryMsgByKey -t Chats -k red -p T").await;
    let [heading, row] = by_tag.lines().collect::<Vec<_>>()[..] else { panic!("{by_tag}") };
    assert!(heading.contains(" #IndexKey ") && row.contains(&format!("00000@Chats@T@red@{id}@")), "{by_tag}");
    assert!(nothing_found(&cluster, "queryMsgByKey -t Chats -k blue -p T").await.contains("indexTagsEnable"));
    assert!(rejected(&cluster, "queryMsgByKey -t Chats -k red -p U").await.contains("-p U: expected K or T"));

    let by_id = format!("queryMsgByUniqueKey -t Chats -i {id}");
    assert_eq!(ok(&cluster, &format!("{by_id} --s")).await, ok(&cluster, &format!("{by_id} -a -s 1000")).await);
    assert!(nothing_found(&cluster, &format!("{by_id} -s 0 -e 1000")).await.contains("no message"));

    let in_lite_topic = ok(&cluster, "queryMsgByOffset -t %LMQ%$Chats$b -r Chats -b broker-a -i 0 -o 0 -f UTF-8").await;
    assert!(in_lite_topic.contains("Message Body:        second\n"), "{in_lite_topic}");
    for query in
        ["queryMsgByKey -k red -p T", &format!("queryMsgById -i {id}"), &format!("queryMsgByUniqueKey -i {id}")]
    {
        assert!(ok(&cluster, &format!("{query} -t %LMQ%$Chats$b -c Chats")).await.contains(&id), "{query}");
    }
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_group_keeps_its_attributes_in_a_list_and_on_another_broker() {
    let cluster = Cluster::start().await.unwrap();
    let list = cluster.directory().join("groups.json");
    let attributes = r#"{"priority.factor":"70","lite.sub.model":"Exclusive"}"#;
    std::fs::write(&list, format!(r#"[{{"groupName":"readers","attributes":{attributes}}}]"#)).unwrap();
    let listed = call(&cluster, &format!("updateSubGroupList -c DefaultCluster -f {}", list.display())).await;
    assert_eq!(listed.status, 0, "{listed:?}");

    let master = [("brokerName", "broker-b"), ("brokerRole", "ASYNC_MASTER")];
    let other = cluster.slave(0, &master).await.unwrap();
    ok(&cluster, "updateSubGroup -c DefaultCluster -g readers --attributes=-lite.sub.model").await;
    let admin = Client::connect(cluster.namesrv_addr()).await.unwrap().admin().with_timeout(TIMEOUT);
    for address in [cluster.broker_addr(), &other.addr()] {
        let group = admin.group_config(address, "readers").await.unwrap().unwrap();
        assert_eq!(group.attributes, [("priority.factor".to_owned(), "70".to_owned())].into());
    }
}

#[tokio::test]
async fn several_topics_and_groups_are_deleted_with_one_request() {
    let cluster = Cluster::start().await.unwrap();
    for name in ["a", "b", "c"] {
        ok(&cluster, &format!("updateTopic -c DefaultCluster -t {name}")).await;
        ok(&cluster, &format!("updateSubGroup -c DefaultCluster -g {name}")).await;
    }
    let admin = Client::connect(cluster.namesrv_addr()).await.unwrap().admin().with_timeout(TIMEOUT);
    let (address, names) = (cluster.broker_addr(), vec!["a".to_owned(), "b".to_owned()]);
    admin.delete_topics_in_broker(address, names.clone()).await.unwrap();
    admin.delete_groups(address, names, true).await.unwrap();
    let topics = admin.all_topics(address).await.unwrap().topic_config_table;
    let groups = admin.all_groups(address).await.unwrap().subscription_group_table;
    let kept = ["a", "b", "c"].map(|name| (topics.contains_key(name), groups.contains_key(name)));
    assert_eq!(kept, [(false, false), (false, false), (true, true)]);
    cluster.shutdown().await;
}
