//! Runs commands against a RaptorMQ name server and broker, and checks their output, effects and errors.

use std::collections::BTreeMap;

use raptormq_admin::{Invocation, run_on};
use raptormq_client::{Client, ConsumeFrom, Message};
use raptormq_testkit::{Cluster, until};

/// The result of a command line.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) status: u8,
    pub(crate) out: String,
    pub(crate) errors: String,
}

impl Outcome {
    pub(crate) fn success(self, line: &str) -> String {
        assert_eq!((self.status, self.errors.as_str()), (0, ""), "{line}: {self:?}");
        self.out
    }

    pub(crate) fn failure(self, line: &str) -> String {
        assert_eq!((self.status, self.errors.lines().count()), (1, 1), "{line}: {self:?}");
        self.errors
    }
}

/// Runs a space-separated command line on a separate thread, because it starts a runtime.
pub(crate) async fn call(cluster: &Cluster, line: &str) -> Outcome {
    call_with(cluster, line, BTreeMap::new()).await
}

/// As [`call`], with system properties.
pub(crate) async fn call_with(cluster: &Cluster, line: &str, system_properties: BTreeMap<String, String>) -> Outcome {
    let mut words: Vec<String> = line.split_ascii_whitespace().map(str::to_owned).collect();
    if !words.iter().any(|word| word == "-n") {
        words.extend(["-n".to_owned(), cluster.namesrv_addr().to_owned()]);
    }
    let (done, outcome) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        let (mut out, mut errors) = (Vec::new(), Vec::new());
        let invocation = Invocation { words, system_properties };
        let status = run_on(invocation, &mut out, &mut errors);
        let text = |bytes| String::from_utf8(bytes).expect("commands print text");
        // The receiver is dropped if the test has already ended.
        drop(done.send(Outcome { status, out: text(out), errors: text(errors) }));
    });
    outcome.await.expect("a command ends")
}

/// Like [`call`], but asserts success and returns standard output.
pub(crate) async fn ok(cluster: &Cluster, line: &str) -> String {
    call(cluster, line).await.success(line)
}

/// Like [`call`], but asserts a failure with a one-line error, and returns that line.
pub(crate) async fn rejected(cluster: &Cluster, line: &str) -> String {
    call(cluster, line).await.failure(line)
}

/// Like [`call`], but asserts a query that succeeds without a result, and returns the line that says so.
pub(crate) async fn nothing_found(cluster: &Cluster, line: &str) -> String {
    let outcome = call(cluster, line).await;
    assert_eq!((outcome.status, outcome.errors.lines().count()), (0, 1), "{line}: {outcome:?}");
    outcome.errors
}

#[tokio::test]
async fn a_topic_is_created_changed_and_deleted() {
    let cluster = Cluster::start().await.unwrap();
    let address = cluster.broker_addr().to_owned();
    let made = ok(&cluster, "updateTopic -c DefaultCluster -t Orders -r 2 -w 2").await;
    assert_eq!(
        made,
        format!(
            "create topic to {address} success.\nTopicConfig [topicName=Orders, readQueueNums=2, writeQueueNums=2, \
             perm=RW-, topicFilterType=SINGLE_TAG, topicSysFlag=0, order=false, attributes={{}}]\n"
        )
    );
    assert!(ok(&cluster, "topicList").await.lines().any(|topic| topic == "Orders"));
    assert_eq!(ok(&cluster, "topicClusterList -t Orders").await, "DefaultCluster\n");
    assert!(ok(&cluster, "topicRoute -t Orders").await.contains("\t\t\t\"writeQueueNums\":2\n"));
    let perm = ok(&cluster, &format!("updateTopicPerm -b {address} -t Orders -p 4")).await;
    assert!(perm.starts_with(&format!("update topic perm from 6 to 4 in {address} success.\n")), "{perm}");
    let order = "updateOrderConf -t Orders -m put -v broker-a:2";
    assert_eq!(ok(&cluster, order).await, "update orderConf success. topic=[Orders], orderConf=[broker-a:2]");
    let deleted = ok(&cluster, "deleteTopic -c DefaultCluster -t Orders").await;
    assert!(deleted.ends_with("delete topic [Orders] from NameServer success.\n"), "{deleted}");
    assert!(rejected(&cluster, "deleteTopic -c DefaultCluster -t Orders").await.contains("Orders"));
    assert!(rejected(&cluster, "topicRoute -t Orders").await.contains("topicList shows"));
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_message_is_sent_and_found_in_every_way() {
    let cluster = Cluster::start().await.unwrap();
    let name = cluster.broker_name().to_owned();
    ok(&cluster, "updateTopic -c DefaultCluster -t Orders -r 2 -w 2").await;
    let sent = ok(&cluster, &format!("sendMessage -t Orders -p hello -c TagA -k k1 -b {name} -i 1")).await;
    let row = sent.lines().nth(1).unwrap();
    assert!(row.starts_with(&format!("{name:<32}  1     SEND_OK                 ")), "{row}");
    let id = row.rsplit(' ').next().unwrap().to_owned();
    let shown = ok(&cluster, &format!("queryMsgById -t Orders -i {id} -f UTF-8")).await;
    assert!(shown.contains("Tags:                [TagA]\n") && shown.ends_with("\n\n\nWARN: No Consumer"), "{shown}");
    assert!(shown.contains("Message Body:        hello\n"), "{shown}");
    let offset_id = shown.lines().next().unwrap().rsplit(' ').next().unwrap();
    let by_offset_id = ok(&cluster, &format!("queryMsgById -t Orders -i {offset_id}")).await;
    assert!(by_offset_id.contains(&format!("UNIQ_KEY={id}")), "{by_offset_id}");
    let by_key = ok(&cluster, "queryMsgByKey -t Orders -k k1").await;
    assert!(by_key.lines().nth(1).unwrap().starts_with(&id), "{by_key}");
    assert!(
        ok(&cluster, &format!("queryMsgByUniqueKey -t Orders -i {id}"))
            .await
            .starts_with("Topic:               Orders")
    );
    let by_offset = ok(&cluster, &format!("queryMsgByOffset -t Orders -b {name} -i 1 -o 0")).await;
    assert!(by_offset.contains("MAX_OFFSET=1"), "{by_offset}");
    let printed = ok(&cluster, "printMsg -t Orders").await;
    assert!(printed.contains(&format!("MSGID: {id} MessageExt [brokerName={name}")), "{printed}");
    // This tag has the hash of TagA.
    assert!(!ok(&cluster, "printMsg -t Orders -s UBgA").await.contains("MSGID"));
    let counted = ok(&cluster, &format!("printMsgByQueue -t Orders -a {name} -i 1 -f true")).await;
    assert_eq!(counted, format!("Tag: {:<30} Count: 1\n", "TagA"));
    assert!(ok(&cluster, &format!("consumeMessage -t Orders -b {name} -i 1")).await.starts_with("Consume ok\nMSGID: "));
    assert!(ok(&cluster, "queryCq -t Orders -q 1 -i 0 -c 1").await.starts_with("Queue data: \nmax: 1, min: 0\n"));
    assert!(nothing_found(&cluster, "queryMsgById -t Orders -i xyz").await.contains("no message xyz in topic Orders"));
    assert!(
        nothing_found(&cluster, &format!("queryMsgByOffset -t Orders -b {name} -i 1 -o 9"))
            .await
            .contains("from 0 to 1")
    );
    assert!(rejected(&cluster, "printMsgByQueue -t Orders -a nobody -i 1").await.contains("it is on"));
    cluster.shutdown().await;
}

#[tokio::test]
async fn groups_brokers_and_name_servers_are_administrated() {
    let cluster = Cluster::start().await.unwrap();
    let (address, server) = (cluster.broker_addr().to_owned(), cluster.namesrv_addr().to_owned());
    ok(&cluster, "updateTopic -c DefaultCluster -t Orders -r 1 -w 1").await;
    ok(&cluster, "sendMessage -t Orders -p hello").await;
    assert!(ok(&cluster, "updateSubGroup -c DefaultCluster -g readers -r 3").await.contains("retryMaxTimes=3"));
    let reset = ok(&cluster, &format!("resetOffsetByTime -g readers -t Orders -s 0 -b {address} -q 0 -o 1")).await;
    assert!(reset.ends_with("reset consumer offset to 1\n"), "{reset}");
    let progress = ok(&cluster, "consumerProgress -g readers").await;
    assert!(progress.contains("Consume Diff Total: 0\n"), "{progress}");
    ok(&cluster, "updateSubGroup -c DefaultCluster -g heirs").await;
    ok(&cluster, "cloneGroupOffset -s readers -d heirs -t Orders").await;
    assert!(ok(&cluster, "consumerProgress -g heirs").await.contains("Orders"));
    ok(&cluster, "resetOffsetByTime -g heirs -t Orders -s 0").await;
    ok(&cluster, "cloneGroupOffset -s readers -d heirs -t Orders").await;
    let progress = ok(&cluster, "consumerProgress -g heirs").await;
    assert!(progress.contains("Consume Diff Total: 0\n"), "a clone replaces a reset: {progress}");
    assert!(
        ok(&cluster, "getConsumerConfig -g readers").await.contains("retryMaxTimes                           =  3\n")
    );
    ok(&cluster, &format!("deleteSubGroup -b {address} -g readers -r true")).await;
    for (line, hint) in [
        (format!("deleteSubGroup -b {address} -g readers"), "consumer group readers does not exist"),
        ("consumerConnection -g nobody".to_owned(), "consumer group nobody does not exist"),
        ("updateSubGroup -c DefaultCluster -g a/b".to_owned(), "letters, digits"),
        (format!("updateBrokerConfig -b {address} -k noSuchKey -v 1"), "no setting noSuchKey"),
        ("wipeWritePerm -b nobody".to_owned(), "unknown broker nobody"),
        ("deleteKvConfig -s N -k k".to_owned(), "key k does not exist"),
        ("updateTopic -c DefaultCluster -t T -r four".to_owned(), "-r four: expected an integer"),
        ("updateTopic -c DefaultCluster -t T -r -1".to_owned(), "-r -1: must be at least 0"),
        ("updateTopic -c DefaultCluster -t T -w -3".to_owned(), "-w -3: must be at least 0"),
        ("updateSubGroup -c DefaultCluster -g g -r -2".to_owned(), "-r -2: must be at least -1"),
        // RocketMQ reports these only on standard output.
        ("consumeMessage -t Orders -i 0".to_owned(), "-i needs -b"),
        ("consumeMessage -t Orders -c 0".to_owned(), "-c must be 1 or more"),
        ("sendMessage -t Orders -p hello -i 0".to_owned(), "-i needs -b"),
        ("updateTopicList -c DefaultCluster -f /no/such/file".to_owned(), "/no/such/file: No such file"),
        ("updateSubGroupList -c DefaultCluster -f /no/such/file".to_owned(), "/no/such/file: No such file"),
        ("dumpCompactionLog".to_owned(), "use -f FILE"),
        ("dumpCompactionLog -f /no/such/file".to_owned(), "/no/such/file: No such file"),
        ("dumpCompactionLog -f /".to_owned(), "/: not a regular file"),
        ("resetOffsetByTime -g g -t Orders -s yesterday".to_owned(), "expected a time"),
        (format!("sendMsgStatus -b nobody -n {server}"), "unknown broker nobody"),
    ] {
        let output = rejected(&cluster, &line).await;
        assert!(output.contains(hint), "{line}: {output}");
    }
    // The broker does not list this key while it has its default.
    for hours in [100, 72] {
        ok(&cluster, &format!("updateBrokerConfig -b {address} -k tieredStoreFileReservedTime -v {hours}")).await;
    }
    ok(&cluster, &format!("updateBrokerConfig -b {address} -k waitTimeMillsInSendQueue -v 321")).await;
    let settings = ok(&cluster, &format!("getBrokerConfig -b {address}")).await;
    assert!(settings.contains(&format!("{:<50}=  321\n", "waitTimeMillsInSendQueue")), "{settings}");
    for limits in ["T:sendBytes=1MiB;*:sendMessages=100000", "none"] {
        ok(&cluster, &format!("updateBrokerConfig -b {address} -k topicRateLimits -v {limits}")).await;
    }
    let mode = ok(&cluster, &format!("setCommitLogReadAheadMode -b {address} -m 1")).await;
    assert!(mode.ends_with("rstStrset commitlog readahead mode success, mode: 1\n"), "{mode}");
    let settings = ok(&cluster, &format!("getBrokerConfig -b {address}")).await;
    assert!(settings.contains(&format!("{:<50}=  false\n", "dataReadAheadEnable")), "{settings}");
    assert!(rejected(&cluster, "setCommitLogReadAheadMode -c DefaultCluster -m 7").await.contains("0 or 1"));
    ok(&cluster, "updateKvConfig -s N -k k -v v").await;
    ok(&cluster, "deleteKvConfig -s N -k k").await;
    assert!(ok(&cluster, "getNamesrvConfig").await.starts_with(&format!("============{server}============\n")));
    assert!(ok(&cluster, "clusterList").await.contains(&address));
    assert!(
        ok(&cluster, &format!("brokerStatus -b {address}"))
            .await
            .contains("brokerVersionDesc               : V5_3_3\n")
    );
    assert_eq!(ok(&cluster, "cleanUnusedTopic").await, "success");
    assert!(ok(&cluster, "statsAll -t Orders").await.starts_with("#Topic "));
    cluster.shutdown().await;
}

#[tokio::test]
async fn cluster_list_names_both_masters_of_one_name() {
    let cluster = Cluster::start().await.unwrap();
    assert_eq!(call(&cluster, "clusterList").await.errors, "");
    let second = Cluster::builder().set("namesrvAddr", cluster.namesrv_addr()).start().await.unwrap();
    let Outcome { status, out, errors } = call(&cluster, "clusterList").await;
    assert!(status == 0 && out.contains(cluster.broker_addr()) && !out.contains(second.broker_addr()), "{out}");
    assert!(errors.contains(cluster.broker_addr()) && errors.contains(second.broker_addr()), "{errors}");
}

#[tokio::test]
async fn topic_and_group_changes_on_a_slave_are_rejected() {
    let cluster = Cluster::start().await.unwrap();
    ok(&cluster, "updateTopic -c DefaultCluster -t Orders -r 1 -w 1").await;
    ok(&cluster, "updateSubGroup -c DefaultCluster -g readers").await;
    let mut slave = cluster.slave(1, &[]).await.unwrap();
    let address = slave.addr();
    let directory = tempfile::tempdir().unwrap();
    let list = directory.path().join("list.json").display().to_string();
    std::fs::write(&list, r#"[{"topicName":"More","groupName":"more"}]"#).unwrap();
    for line in [
        "updateTopic -t More".to_owned(),
        format!("updateTopicList -f {list}"),
        "updateSubGroup -g more".to_owned(),
        format!("updateSubGroupList -f {list}"),
        "deleteSubGroup -g readers".to_owned(),
    ] {
        let output = rejected(&cluster, &format!("{line} -b {address}")).await;
        assert!(output.contains(&format!("{address} is a slave")), "{line}: {output}");
    }
    slave.stop().await;
    cluster.shutdown().await;
}

/// Topics are queried concurrently, and those without groups finish first.
#[tokio::test]
async fn many_topics_and_groups_are_shown_in_the_order_of_their_list() {
    let cluster = Cluster::start().await.unwrap();
    let address = cluster.broker_addr().to_owned();
    for number in 0..40 {
        ok(&cluster, &format!("updateTopic -b {address} -t Topic{number} -r 1 -w 1")).await;
        // Each topic has 0, 1 or 2 groups.
        for group in 0..number % 3 {
            let group = format!("group{number}-{group}");
            ok(&cluster, &format!("updateTopic -b {address} -t %RETRY%{group} -r 1 -w 1")).await;
            ok(&cluster, &format!("updateSubGroup -b {address} -g {group}")).await;
            let reset = format!("resetOffsetByTime -g {group} -t Topic{number} -s 0 -b {address} -q 0 -o 0");
            ok(&cluster, &reset).await;
        }
    }
    let topics = ok(&cluster, "topicList").await;
    let mut one_by_one = String::new();
    for topic in topics.lines().filter(|topic| !topic.starts_with('%')) {
        let shown = ok(&cluster, &format!("statsAll -t {topic}")).await;
        one_by_one.extend(shown.lines().skip(1).map(|line| format!("{line}\n")));
    }
    let shown = ok(&cluster, "statsAll").await;
    let (_, rows) = shown.split_once('\n').unwrap();
    assert_eq!(rows, one_by_one);
    assert_eq!(rows.lines().filter(|row| row.contains(" group")).count(), 39);
    let shown = ok(&cluster, "consumerProgress").await;
    let groups: Vec<_> = shown.lines().skip(1).filter_map(|row| row.split(' ').next()).collect();
    let expected: Vec<_> = topics.lines().filter_map(|topic| topic.strip_prefix("%RETRY%")).collect();
    assert_eq!((groups.len(), groups), (39, expected));
    cluster.shutdown().await;
}

/// The records that a command prints with `--json`.
async fn records(cluster: &Cluster, line: &str) -> Vec<serde_json::Value> {
    let out = ok(cluster, &format!("{line} --json")).await;
    out.lines().map(|line| serde_json::from_str(line).expect("each line is a record")).collect()
}

#[tokio::test]
async fn output_is_available_as_json() {
    let cluster = Cluster::start().await.unwrap();
    let address = cluster.broker_addr().to_owned();
    ok(&cluster, "updateTopic -c DefaultCluster -t Orders -r 1 -w 1").await;
    assert!(records(&cluster, "topicList").await.contains(&serde_json::json!({ "topic": "Orders" })));
    let route = records(&cluster, "topicRoute -t Orders").await;
    assert_eq!((route.len(), &route[0]["readQueueNums"], &route[0]["perm"]), (1, &1.into(), &6.into()));
    let sent = records(&cluster, "sendMessage -t Orders -p hello").await;
    assert_eq!(sent[0]["sendResult"], "SEND_OK");
    let found = records(&cluster, &format!("queryMsgById -t Orders -i {}", sent[0]["msgId"].as_str().unwrap())).await;
    assert_eq!((&found[0]["queueOffset"], &found[0]["tracks"]), (&0.into(), &serde_json::json!([])));
    let printed = records(&cluster, "printMsg -t Orders").await;
    assert_eq!((printed.len(), &printed[0]["body"]), (1, &"hello".into()));
    let status = records(&cluster, &format!("brokerStatus -b {address}")).await;
    assert_eq!(status[0]["figures"]["brokerVersionDesc"], "V5_3_3");
    let replication = records(&cluster, "haStatus -c DefaultCluster").await;
    assert_eq!((&replication[0]["address"], &replication[0]["haStatus"]["master"]), (&address.into(), &true.into()));
    let output = rejected(&cluster, "updateTopic -c DefaultCluster -t Orders --json").await;
    assert_eq!(output, "mqadmin updateTopic: --json is not supported by this command; it accepts --dry-run\n");
    assert!(rejected(&cluster, "topicList --watch 0").await.contains("expected a number of seconds"));
    cluster.shutdown().await;
}

/// Captures the state that the modifying commands could change.
async fn state(cluster: &Cluster) -> Vec<String> {
    let mut all = Vec::new();
    for line in [
        "topicList",
        "topicRoute -t Orders",
        "topicStatus -t Orders",
        "getConsumerConfig -g readers",
        "consumerProgress -g readers",
        &format!("getBrokerConfig -b {}", cluster.broker_addr()),
    ] {
        all.push(ok(cluster, line).await);
    }
    all
}

#[tokio::test]
async fn a_dry_run_says_what_would_be_done_and_does_nothing() {
    let cluster = Cluster::start().await.unwrap();
    let address = cluster.broker_addr().to_owned();
    ok(&cluster, "updateTopic -c DefaultCluster -t Orders -r 1 -w 1").await;
    ok(&cluster, "sendMessage -t Orders -p hello").await;
    ok(&cluster, "updateSubGroup -c DefaultCluster -g readers").await;
    ok(&cluster, &format!("resetOffsetByTime -g readers -t Orders -s 0 -b {address} -q 0 -o 1")).await;
    ok(&cluster, "updateKvConfig -s N -k k -v v").await;
    ok(&cluster, "updateOrderConf -t Orders -m put -v broker-a:1").await;
    let before = state(&cluster).await;
    for line in [
        "deleteTopic -c DefaultCluster -t Orders".to_owned(),
        "deleteSubGroup -c DefaultCluster -g readers -r true".to_owned(),
        "resetOffsetByTime -g readers -t Orders -s 0".to_owned(),
        format!("resetOffsetByTime -g readers -t Orders -s 0 -b {address} -q 0 -o 0"),
        "skipAccumulatedMessage -g readers -t Orders".to_owned(),
        "cloneGroupOffset -s readers -d heirs -t Orders".to_owned(),
        "updateTopic -c DefaultCluster -t More -o true".to_owned(),
        "updateTopicPerm -c DefaultCluster -t Orders -p 4".to_owned(),
        "updateOrderConf -t Orders -m delete".to_owned(),
        "deleteKvConfig -s N -k k".to_owned(),
        format!("wipeWritePerm -b {}", cluster.broker_name()),
        format!("updateBrokerConfig -b {address} -k waitTimeMillsInSendQueue -v 321"),
        "cleanUnusedTopic".to_owned(),
        "cleanExpiredCQ".to_owned(),
        "deleteExpiredCommitLog".to_owned(),
        "setConsumeMode -c DefaultCluster -t Orders -g readers -m POP".to_owned(),
    ] {
        let output = ok(&cluster, &format!("{line} --dry-run")).await;
        assert!(!output.is_empty() && output.lines().all(|output| output.starts_with("would ")), "{line}: {output}");
    }
    assert_eq!(state(&cluster).await, before);
    cluster.shutdown().await;
}

#[tokio::test]
async fn the_drain_of_a_stopped_broker_can_be_ended() {
    let mut cluster = Cluster::start().await.unwrap();
    let name = cluster.broker_name().to_owned();
    ok(&cluster, &format!("wipeWritePerm -b {name}")).await;
    cluster.stop_broker().await;
    until("the broker is unregistered", async || !call(&cluster, "clusterList").await.out.contains(&name)).await;
    let error = rejected(&cluster, &format!("addWritePerm -b {name}")).await;
    assert!(error.contains("that drain has ended"), "{error}");
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_setting_that_is_rejected_for_missing_credentials_says_so() {
    let writers = r#"{"accessKey":"servers","secretKey":"12345678"}"#;
    let builder = Cluster::builder().set("innerClientAuthenticationCredentials", writers);
    let cluster = builder.set_namesrv("namesrvWriteCredentials", writers).start().await.unwrap();
    let outcome = call_with(&cluster, "updateNamesrvConfig -k orderMessageEnable -v true", BTreeMap::new()).await;
    assert!(outcome.status == 1 && outcome.errors.contains("namesrvWriteCredentials"), "{outcome:?}");
    cluster.shutdown().await;
}

#[tokio::test]
async fn requests_are_signed_with_the_keys_of_tools_yml() {
    let home = tempfile::tempdir().unwrap();
    std::fs::create_dir(home.path().join("conf")).unwrap();
    let accounts = "accounts:\n- accessKey: operators\n  secretKey: 12345678\n  admin: true\n";
    std::fs::write(home.path().join("conf/plain_acl.yml"), accounts).unwrap();
    let path = home.path().to_str().unwrap().to_owned();
    let cluster = Cluster::builder().set("aclEnable", "true").set("rocketmqHome", &path).start().await.unwrap();
    let line = "updateTopic -c DefaultCluster -t Orders -r 1 -w 1";
    let properties = BTreeMap::from([("rocketmq.home.dir".to_owned(), path)]);
    // The file does not exist yet.
    let rejected = call_with(&cluster, line, properties.clone()).await;
    assert_eq!((rejected.status, rejected.errors.lines().count()), (1, 1), "{rejected:?}");
    for (secret, status) in [("87654321", 1), ("12345678", 0)] {
        let keys = format!("accessKey: operators\nsecretKey: {secret}\n");
        std::fs::write(home.path().join("conf/tools.yml"), keys).unwrap();
        let outcome = call_with(&cluster, line, properties.clone()).await;
        assert_eq!((outcome.status, outcome.errors.is_empty()), (status, status == 0), "{outcome:?}");
    }
    cluster.shutdown().await;
}

#[tokio::test]
async fn metadata_settings_and_metrics_are_exported() {
    let cluster = Cluster::start().await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let (path, address) = (directory.path().display(), cluster.broker_addr());
    ok(&cluster, "updateTopic -c DefaultCluster -t Orders -r 1 -w 1").await;
    ok(&cluster, "updateSubGroup -c DefaultCluster -g readers").await;
    let read = |name: &str| -> serde_json::Value {
        serde_json::from_slice(&std::fs::read(directory.path().join(name)).unwrap()).unwrap()
    };
    let output = ok(&cluster, &format!("exportMetadata -b {address} -t -f {path}")).await;
    assert_eq!(output, format!("export {path}/topic.json success"));
    let topics = read("topic.json")["topicConfigTable"].as_object().unwrap().clone();
    assert_eq!(topics.keys().collect::<Vec<_>>(), ["Orders"]);
    ok(&cluster, &format!("exportMetadata -b {address} -g -f {path}")).await;
    assert_eq!(read("subscriptionGroup.json")["subscriptionGroupTable"].as_object().unwrap().len(), 1);
    ok(&cluster, &format!("exportMetadata -c DefaultCluster -f {path}")).await;
    assert_eq!(read("metadata.json")["subscriptionGroupTable"]["readers"]["retryMaxTimes"], 16);
    ok(&cluster, &format!("exportConfigs -c DefaultCluster -f {path}")).await;
    assert_eq!(read("configs.json")["clusterScale"]["masterBrokerSize"], 1);
    ok(&cluster, &format!("exportMetrics -c DefaultCluster -f {path}")).await;
    let metrics = read("metrics.json");
    assert_eq!(metrics["evaluateReport"][cluster.broker_name()]["runtimeQuota"]["topicSize"], 1);
    assert_eq!(metrics["totalData"]["totalOneDayNum"]["normalOneDayInNum"], 0);
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_message_is_found_by_its_id_on_a_broker_that_is_registered_by_host_name() {
    let cluster = Cluster::builder().set("brokerIP1", "localhost").start().await.unwrap();
    ok(&cluster, "updateTopic -c DefaultCluster -t Orders -r 1 -w 1").await;
    let client = Client::connect(cluster.namesrv_addr()).await.unwrap();
    let producer = client.producer("senders").start().await.unwrap();
    let id = producer.send(Message::new("Orders", "hello")).await.unwrap().offset_message_id;
    let query = format!("queryMsgById -t Orders -i {id}");
    assert_eq!(records(&cluster, &format!("{query} -f UTF-8")).await[0]["body"], "hello");
    let of_another_host = format!("queryMsgById -t Orders -i 7F000002{}", &id[id.len() - 24..]);
    assert!(nothing_found(&cluster, &of_another_host).await.contains("none of its brokers has it"));

    let consumer = client.consumer("readers").subscribe("Orders", "*").from(ConsumeFrom::First);
    let consumer = consumer.start(|_| async { Ok(()) }).await.unwrap();
    until("it is shown as consumed", async || ok(&cluster, &query).await.contains("trackType=CONSUMED,")).await;
    assert!(ok(&cluster, &format!("{query} -g readers -d {}", client.id())).await.contains("CR_SUCCESS"));
    consumer.shutdown().await;
    producer.shutdown().await;
    client.shutdown().await;
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_message_that_is_sent_again_keeps_its_id() {
    let cluster = Cluster::start().await.unwrap();
    ok(&cluster, "updateTopic -c DefaultCluster -t Orders -r 1 -w 1").await;
    let sent = records(&cluster, "sendMessage -t Orders -p hello -c TagA -k k1").await;
    let id = sent[0]["msgId"].as_str().unwrap();
    let again = records(&cluster, &format!("queryMsgById -t Orders -i {id} -s true")).await;
    assert_eq!(again[0]["msgId"], id);
    let both = records(&cluster, &format!("queryMsgByUniqueKey -t Orders -i {id} -a")).await;
    assert_eq!(both.len(), 2, "{both:?}");
    assert_eq!(both[0]["properties"], both[1]["properties"]);
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_space_outside_ascii_belongs_to_its_tag() {
    let cluster = Cluster::start().await.unwrap();
    ok(&cluster, "updateTopic -c DefaultCluster -t Orders -r 1 -w 1").await;
    let producer = Client::connect(cluster.namesrv_addr()).await.unwrap().producer("P").start().await.unwrap();
    producer.send(Message::new("Orders", "x").tag("paid\u{3000}")).await.unwrap();
    for (expression, is_printed) in [("paid\u{3000}", true), ("paid\u{3000}||new", true), ("paid", false)] {
        let printed = ok(&cluster, &format!("printMsg -t Orders -s {expression}")).await;
        assert_eq!(printed.contains("MSGID"), is_printed, "{expression}");
    }
}
