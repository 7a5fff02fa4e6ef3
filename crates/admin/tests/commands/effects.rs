//! Commands say what they changed, and change no more than they were told to.

use raptormq_client::Client;
use raptormq_testkit::{Cluster, Peer};

use crate::cluster::{call, ok, rejected};
use crate::scripts::unreachable_broker;

const ALL: &str = "-c DefaultCluster";

/// The command line that submits this list of topics.
pub(crate) fn topic_list(cluster: &Cluster, json: &str) -> String {
    let file = cluster.directory().join("topics.json");
    std::fs::write(&file, json).unwrap();
    format!("updateTopicList -b {} -f {}", cluster.broker_addr(), file.display())
}

#[tokio::test]
async fn a_command_that_changes_nothing_does_not_print_success() {
    let cluster = Cluster::start().await.unwrap();
    let _other = unreachable_broker(&cluster, "Other", "0", "Elsewhere").await;
    for (line, status, reason) in [
        (&*format!("deleteTopic {ALL} -t Elsewhere"), 1, "is not in cluster DefaultCluster"),
        (&format!("updateTopicPerm {ALL} -t Elsewhere -p 4"), 1, "is not in cluster DefaultCluster"),
        ("updateOrderConf -t Orders -m delete", 1, "has no order configuration"),
        ("cloneGroupOffset -s same -d same -t Orders", 1, "nothing to copy"),
        ("updateTopic -c NoSuchCluster -t Orders -o true", 1, "does not exist"),
        (&topic_list(&cluster, "[]"), 0, "nothing was changed"),
    ] {
        let outcome = call(&cluster, line).await;
        assert!(outcome.status == status && outcome.errors.contains(reason), "{line}: {outcome:?}");
        assert!(!outcome.out.contains("success") && !outcome.out.contains("orderConf"), "{line}: {outcome:?}");
    }
    let stored = call(&cluster, &format!("updateBrokerConfig {ALL} -k useEpollNativeSelector -v true")).await;
    assert!(stored.status == 0 && stored.errors.contains("has no effect in RaptorMQ"), "{stored:?}");
    for _ in 0..2 {
        assert!(ok(&cluster, &format!("updateTopic {ALL} -t Orders")).await.contains("success"));
    }
}

#[tokio::test]
async fn more_write_queues_than_read_queues_get_a_warning() {
    let cluster = Cluster::start().await.unwrap();
    for (line, warning) in [
        (format!("updateTopic {ALL} -t Orders -r 4"), "Orders has 8 write queues but 4 read queues"),
        (format!("updateTopic {ALL} -t Orders -r 4 -w 8"), "Orders has 8 write queues but 4 read queues"),
        (topic_list(&cluster, r#"[{"topicName": "Bills", "readQueueNums": 4}]"#), "Bills has 16 write queues but 4"),
    ] {
        let outcome = call(&cluster, &line).await;
        assert!(
            outcome.status == 0 && outcome.out.contains("success") && outcome.errors.contains(warning),
            "{outcome:?}"
        );
    }
    ok(&cluster, &format!("updateTopic {ALL} -t Orders -w 4")).await;
}

#[tokio::test]
async fn pausing_a_group_keeps_its_other_settings() {
    let cluster = Cluster::start().await.unwrap();
    let admin = Client::connect(cluster.namesrv_addr()).await.unwrap().admin();
    let stored = async || {
        let group = admin.group_config(cluster.broker_addr(), "G").await.unwrap().unwrap();
        (group.consume_enable, group.consume_message_orderly, group.retry_max_times)
    };
    ok(&cluster, &format!("updateSubGroup {ALL} -g G -o true -r 5")).await;
    let printed = ok(&cluster, &format!("updateSubGroup {ALL} -g G -s false")).await;
    assert!(printed.contains("consumeMessageOrderly=true, retryQueueNums=1, retryMaxTimes=5"), "{printed}");
    assert_eq!(stored().await, (false, true, 5));
    let resumed = call(&cluster, &format!("updateSubGroup {ALL} -g G -o false")).await;
    assert!(resumed.status == 0 && resumed.errors.contains("was paused"), "{resumed:?}");
    assert_eq!(stored().await, (true, false, 5));
}

#[tokio::test]
async fn a_misspelled_boolean_is_false_with_a_warning() {
    let cluster = Cluster::start().await.unwrap();
    let outcome = call(&cluster, &format!("updateSubGroup {ALL} -g G -s ture -o TRUE -d False")).await;
    assert!(outcome.status == 0 && outcome.out.contains("consumeEnable=false"), "{outcome:?}");
    assert!(outcome.errors.contains("-s ture is read as false") && outcome.errors.lines().count() == 1, "{outcome:?}");
}

#[tokio::test]
async fn a_list_needs_its_numbers_but_no_plus_before_attributes() {
    let cluster = Cluster::start().await.unwrap();
    for missing in ["null", "NaN"] {
        let list = topic_list(&cluster, &format!(r#"[{{"topicName": "T", "readQueueNums": {missing}}}]"#));
        assert!(rejected(&cluster, &list).await.contains("line 1: readQueueNums has no value"));
    }
    ok(&cluster, &topic_list(&cluster, r#"[{"topicName": "T", "attributes": {"message.type": "FIFO"}}]"#)).await;
    let admin = Client::connect(cluster.namesrv_addr()).await.unwrap().admin();
    assert_eq!(admin.topic_config(cluster.broker_addr(), "T").await.unwrap().attributes["message.type"], "FIFO");
}

#[tokio::test]
async fn a_topic_without_write_queues_stays_so_until_a_count_is_given() {
    let cluster = Cluster::start().await.unwrap();
    ok(&cluster, &format!("updateTopic {ALL} -t Orders -r 2 -w 2")).await;
    for (options, write) in [("-w 0", 0), ("-p 6", 0), ("-w 2", 2)] {
        let printed = ok(&cluster, &format!("updateTopic {ALL} -t Orders {options}")).await;
        assert!(printed.contains(&format!("readQueueNums=2, writeQueueNums={write},")), "{options}: {printed}");
    }
}

#[tokio::test]
async fn a_group_name_may_have_dots_between_words() {
    let cluster = Cluster::start().await.unwrap();
    for (name, is_legal) in [("shop.orders", true), ("shop..orders", false), (".shop", false), ("shop.a/b", false)] {
        assert_eq!(raptormq_client::unstable::check_broker_group(name).is_ok(), is_legal, "{name}");
    }
    let printed = ok(&cluster, &format!("updateSubGroup {ALL} -g shop.orders")).await;
    assert!(printed.contains("success"), "{printed}");
}

#[tokio::test]
async fn offsets_with_a_lag_are_only_deleted_by_force() {
    let cluster = Cluster::start().await.unwrap();
    ok(&cluster, &format!("updateTopic {ALL} -t Orders")).await;
    ok(&cluster, &format!("updateSubGroup {ALL} -g readers")).await;
    ok(&cluster, "sendMessage -t Orders -p order").await;
    ok(&cluster, "resetOffsetByTime -g readers -t Orders -s 0").await;
    let delete = "deleteGroupOffset -g readers -t Orders";
    let shown = call(&cluster, delete).await;
    assert!(shown.status == 1 && shown.out.contains("broker-a: 1") && shown.errors.contains("--force"), "{shown:?}");
    ok(&cluster, &format!("{delete} --force")).await;
    assert!(rejected(&cluster, delete).await.contains("has no offsets"));
}

#[tokio::test]
async fn a_dry_run_names_a_broker_that_it_cannot_check() {
    let cluster = Cluster::start().await.unwrap();
    let _unreachable = unreachable_broker(&cluster, "DefaultCluster", "0", "Other").await;
    let file = cluster.directory().join("list.json");
    for (command, list) in [
        ("updateTopic -t T -r 1 -w 1".to_owned(), ""),
        (format!("updateTopicList -f {}", file.display()), r#"[{"topicName": "T"}]"#),
        (format!("updateSubGroupList -f {}", file.display()), r#"[{"groupName": "g"}]"#),
    ] {
        std::fs::write(&file, list).unwrap();
        let outcome = call(&cluster, &format!("{command} {ALL} --dry-run")).await;
        assert_eq!((outcome.status, outcome.out.lines().count()), (0, 2), "{outcome:?}");
        assert!(outcome.errors.contains("cannot check the change"), "{outcome:?}");
    }
}

#[tokio::test]
async fn a_dry_run_predicts_whether_a_system_topic_is_rejected() {
    let cluster = Cluster::builder().set("traceTopicEnable", "true").start().await.unwrap();
    for (line, is_rejected) in [
        (format!("updateTopic {ALL} -t DefaultCluster"), true),
        (format!("updateTopic {ALL} -t DefaultCluster_REPLY_TOPIC"), true),
        (format!("updateTopicPerm {ALL} -t TBW102 -p 4"), true),
        (format!("deleteTopic {ALL} -t TBW102"), true),
        (topic_list(&cluster, r#"[{"topicName": "rmq_sys_new"}]"#), true),
        (format!("updateTopic {ALL} -t RMQ_SYS_TRACE_TOPIC -a +reserve.time=1"), false),
        (format!("updateBrokerConfig {ALL} -k validateSystemTopicWhenUpdateTopic -v false"), false),
        (format!("updateTopic {ALL} -t DefaultCluster"), false),
    ] {
        let predicted = call(&cluster, &format!("{line} --dry-run")).await;
        assert_eq!((predicted.status, predicted.errors.contains("broker rejects")), (0, is_rejected), "{line}");
        assert_eq!(call(&cluster, &line).await.status != 0, is_rejected, "{line}");
    }
}

#[tokio::test]
async fn a_rejected_reset_keeps_the_offset() {
    let cluster = Cluster::start().await.unwrap();
    let peer = Peer::new(cluster.broker_addr());
    ok(&cluster, &format!("updateTopic {ALL} -t Orders -r 1 -w 1")).await;
    ok(&cluster, &format!("updateSubGroup {ALL} -g readers")).await;
    let before = peer.consumer_offset("readers", "Orders", 0).await;
    for offset in [9999, -5, -1] {
        let line = format!("resetOffsetByTime -g readers -t Orders -s 0 -b {} -q 0 -o {offset}", cluster.broker_addr());
        assert!(rejected(&cluster, &line).await.contains(&format!("-o {offset}: ")));
        assert_eq!(peer.consumer_offset("readers", "Orders", 0).await, before);
    }
}

#[tokio::test]
async fn a_repeated_deletion_removes_what_is_left_of_a_group() {
    let cluster = Cluster::start().await.unwrap();
    ok(&cluster, &format!("updateTopic {ALL} -t Orders")).await;
    ok(&cluster, &format!("updateTopic {ALL} -t %DLQ%readers")).await;
    ok(&cluster, &format!("updateSubGroup {ALL} -g readers")).await;
    ok(&cluster, "resetOffsetByTime -g readers -t Orders -s 0").await;
    let broker = format!("-b {}", cluster.broker_addr());
    for options in [broker.as_str(), &format!("{broker} -r true"), ALL] {
        let line = format!("deleteSubGroup -g readers {options}");
        ok(&cluster, &line).await;
        assert!(rejected(&cluster, &line).await.contains("does not exist"), "{line}");
    }
}

#[tokio::test]
async fn a_repeated_deletion_reaches_the_name_server_that_missed_it() {
    let cluster = Cluster::start().await.unwrap();
    let stale = Cluster::start().await.unwrap();
    let _registration = unreachable_broker(&stale, "DefaultCluster", "0", "Orders").await;
    ok(&stale, "updateKvConfig -s N -k k -v v").await;
    for line in ["deleteTopic -c DefaultCluster -t Orders", "deleteKvConfig -s N -k k"] {
        call(&cluster, &format!("{line} -n {};{}", cluster.namesrv_addr(), stale.namesrv_addr())).await;
    }
    rejected(&stale, "topicRoute -t Orders").await;
    rejected(&stale, "deleteKvConfig -s N -k k").await;
}

#[tokio::test]
async fn a_topic_can_be_closed_to_producers_and_consumers() {
    let cluster = Cluster::start().await.unwrap();
    for line in [
        format!("updateTopic {ALL} -t Orders -p 0"),
        format!("updateTopicPerm {ALL} -t Orders -p 0"),
        topic_list(&cluster, r#"[{"topicName": "Orders", "perm": 0}]"#),
    ] {
        ok(&cluster, &format!("updateTopic {ALL} -t Orders")).await;
        assert_eq!(call(&cluster, &line).await.status, 0, "{line}");
        let admin = Client::connect(cluster.namesrv_addr()).await.unwrap().admin();
        assert_eq!(admin.topic_config(cluster.broker_addr(), "Orders").await.unwrap().perm, 0, "{line}");
    }
}

#[tokio::test]
async fn a_queue_reset_sets_a_first_offset_without_server_side_reset() {
    let cluster = Cluster::builder().set("useServerSideResetOffset", "false").start().await.unwrap();
    let address = cluster.broker_addr();
    ok(&cluster, &format!("updateTopic {ALL} -t Orders")).await;
    ok(&cluster, &format!("updateSubGroup {ALL} -g readers")).await;
    ok(&cluster, "sendMessage -t Orders -p order -b broker-a -i 0").await;
    ok(&cluster, &format!("resetOffsetByTime -g readers -t Orders -s 0 -b {address} -q 0 -o 1")).await;
    assert_eq!(Peer::new(address).consumer_offset("readers", "Orders", 0).await, Some(1));
}
