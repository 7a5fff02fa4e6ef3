//! Command lines from users' scripts and from guides, including on unhealthy clusters.

use std::sync::Arc;
use std::time::Duration;

use raptormq_client::{Client, Message};
use raptormq_protocol::code::RequestCode;
use raptormq_remoting::{ClientOptions, Request};
use raptormq_testkit::{Cluster, TIMEOUT, free_broker_port, until};

use crate::cluster::{call, nothing_found, ok, rejected};

/// A cluster whose topic Orders has one message, which the group readers has not consumed.
async fn with_orders() -> Cluster {
    let cluster = Cluster::start().await.unwrap();
    let (address, name) = (cluster.broker_addr(), cluster.broker_name());
    let created = call(&cluster, &format!("updateTopic -c NoSuchCluster -b {address} -t Orders -o true")).await;
    assert!(created.status == 0 && created.errors.contains("-c is ignored because of -b"), "{created:?}");
    ok(&cluster, &format!("updateTopic -b {address} -t %RETRY%readers")).await;
    assert!(ok(&cluster, &format!("updateSubGroup -b {address} -g readers -r -1")).await.contains("retryMaxTimes=-1"));
    until_shown(&cluster, "topicList", "%RETRY%readers").await;
    ok(&cluster, &format!("sendMessage -t Orders -p hello -b {name} -i 0")).await;
    ok(&cluster, &format!("resetOffsetByTime -g readers -t Orders -s 0 -c -b {address} -q 0 -o 0")).await;
    cluster
}

async fn until_shown(cluster: &Cluster, line: &str, text: &str) {
    until(text, async || call(cluster, line).await.out.contains(text)).await;
}

fn dead_address() -> String {
    format!("127.0.0.1:{}", free_broker_port())
}

/// Registers an unreachable broker with 64 queues of a topic. The registration lasts until the result is dropped.
pub(crate) async fn unreachable_broker(
    cluster: &Cluster,
    cluster_name: &str,
    id: &str,
    topic: &str,
) -> raptormq_remoting::Client {
    let config =
        |name: &str| serde_json::json!({"topicName": name, "readQueueNums": 64, "writeQueueNums": 64, "perm": 6});
    let body = serde_json::json!({"topicConfigSerializeWrapper": {"topicConfigTable": {topic: config(topic), "x": config("x")}}});
    let (address, client) = (dead_address(), raptormq_remoting::Client::new(ClientOptions::default(), Arc::new(())));
    let request = Request::new(RequestCode::REGISTER_BROKER).body(body.to_string()).field("brokerName", "a-ghost");
    let request = request.field("clusterName", cluster_name).field("brokerId", id);
    let request = request.field("brokerAddr", &address).field("haServerAddr", &address);
    assert!(client.call(cluster.namesrv_addr(), request, TIMEOUT).await.unwrap().is_success());
    client
}

#[tokio::test]
async fn forms_of_guides_and_scripts_work() {
    let cluster = with_orders().await;
    let producer = Client::connect(cluster.namesrv_addr()).await.unwrap().producer("P").start().await.unwrap();
    let sent = producer.send(Message::new("Orders", "x")).await.unwrap();
    let (id, offset_id) = (&sent.message_id, &sent.offset_message_id);
    for (line, shown) in [
        ("consumerList", "\nreaders "),
        ("consumerProgress -t Orders", "\nreaders "),
        ("brokerStatus", "brokerVersionDesc"),
        (&format!("consumeMessage -t Orders -s 1 -d {}", jiff::Timestamp::now().as_millisecond()), "BODY: hello"),
        ("allocateMQ -t Orders -i a,,b", "{\"result\":{\"a\":"),
        (&format!("queryMsgById -i {offset_id}"), "Topic:               Orders"),
        (&format!("queryMsgByUniqueKey -t Orders -i {id} -g readers"), "Topic:               Orders"),
        (&format!("queryMsgById -i {offset_id} -s true"), &format!("msgId={id}")),
        (&format!("sendMessage -t New -p x -b {} -i 0", cluster.broker_name()), "SEND_OK"),
    ] {
        let outcome = call(&cluster, line).await;
        assert!(outcome.status == 0 && outcome.out.contains(shown), "{line}: {outcome:?}");
    }
    assert!(call(&cluster, "sendMessage -t Orders -b hello").await.errors.contains("the body is given with -p"));
}

#[tokio::test]
async fn a_failure_has_the_words_that_scripts_search_for() {
    let cluster = with_orders().await;
    let file = cluster.directory().join("topics.json");
    let of_notepad = "\u{feff}[{\"topicName\":\"T\",\r\n\"readQueueNum\":2}]".encode_utf16();
    std::fs::write(&file, of_notepad.flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
    for (line, cause) in [
        ("topicRoute -t Nothing", "CODE: 17  DESC: No topic route info"),
        ("consumerConnection -g nobody", "CODE: 17 "),
        ("queryMsgById -t Orders -i xyz -s true", "CODE: 208 "),
        ("queryMsgByUniqueKey -t Orders -i xyz -g readers -d client", "CODE: 208 "),
        ("queryMsgById -i xyz", "needs -t"),
        ("updateTopic -c DefaultCluster -t Orders -p 9", "permission 9"),
        ("updateTopicPerm -c DefaultCluster -t Orders -p 8", "permission 8"),
        (
            &format!("updateTopicList -c DefaultCluster -f {}", file.display()),
            "line 2: unknown key readQueueNum; did you",
        ),
    ] {
        let output = rejected(&cluster, line).await;
        assert!(["SubCommandException", "Caused by: ", cause].iter().all(|words| output.contains(words)), "{output}");
    }
}

#[tokio::test]
async fn a_query_that_finds_nothing_has_those_words_too_but_succeeds() {
    let cluster = with_orders().await;
    for (line, cause) in [
        ("consumerConnection -g readers", "CODE: 206 "),
        ("consumerStatus -g readers", "CODE: 206 "),
        ("producerConnection -g writers -t Orders", "no producer"),
        ("queryMsgByKey -t Orders -k none", "CODE: 208 "),
        (&format!("queryMsgByOffset -t Orders -b {} -i 0 -o 99", cluster.broker_name()), "no message"),
        ("updateOrderConf -t Unordered -m get", "no order configuration"),
    ] {
        let output = nothing_found(&cluster, line).await;
        assert!(output.contains("SubCommandException") && output.contains(cause), "{output}");
    }
}

#[tokio::test]
async fn a_list_without_an_end_is_rejected_with_the_limit() {
    let cluster = Cluster::start().await.unwrap();
    let output = rejected(&cluster, "updateTopicList -c DefaultCluster -f /dev/zero").await;
    assert!(output.contains("/dev/zero: the file is larger than 67108864 bytes"), "{output}");
}

#[tokio::test]
async fn dead_name_servers_are_named_and_hide_no_living_one() {
    let cluster = Cluster::start().await.unwrap();
    let (dead, living) = (dead_address(), cluster.namesrv_addr());
    assert!(
        call(&cluster, &format!("wipeWritePerm -b a -n {dead}")).await.out.ends_with(&format!("[{dead}] Failed\n"))
    );
    for both in [format!("{dead};{living}"), format!("{living};{dead}")] {
        let outcome = call(&cluster, &format!("getNamesrvConfig -n {both}")).await;
        assert!(outcome.out.contains(living) && outcome.errors.contains(&dead), "{outcome:?}");
    }
}

#[tokio::test]
async fn a_dead_broker_of_another_cluster_does_not_affect_sends_lag_or_queues() {
    let cluster = with_orders().await;
    let _unreachable = unreachable_broker(&cluster, "Other", "0", "Orders").await;
    assert!(ok(&cluster, "consumerProgress").await.ends_with(" 1\n"));
    for _ in 0..4 {
        assert!(ok(&cluster, "sendMessage -t Orders -p x").await.contains("SEND_OK"));
    }
    let topic = ok(&cluster, &format!("updateTopicPerm -b {} -t Orders -p 4", cluster.broker_addr())).await;
    assert!(topic.contains("readQueueNums=8, writeQueueNums=8, perm=R--") && topic.contains("order=true"), "{topic}");
    assert!(call(&cluster, "consumerProgress -t Orders").await.status > 0);
}

#[tokio::test]
async fn a_group_without_master_is_named_and_an_unknown_lag_is_not_zero() {
    let cluster = with_orders().await;
    let _slave = unreachable_broker(&cluster, "DefaultCluster", "1", "y").await;
    assert!(rejected(&cluster, "updateSubGroup -c DefaultCluster -g G").await.contains("a-ghost has no master"));
    let _master = unreachable_broker(&cluster, "DefaultCluster", "0", "%RETRY%readers").await;
    assert!(call(&cluster, "consumerProgress").await.out.ends_with(" N/A\n"));
}

#[tokio::test]
async fn a_new_address_is_registered_at_once_and_deferred_settings_are_reported() {
    let cluster = Cluster::start().await.unwrap();
    let set =
        async |change: &str| call(&cluster, &format!("updateBrokerConfig -b {} {change}", cluster.broker_addr())).await;
    let port = free_broker_port();
    assert_eq!(set("-k brokerIP1 -v localhost").await.errors, "");
    assert_eq!(set(&format!("-k listenPort -v {port}")).await.status, 0);
    until_shown(&cluster, "topicRoute -t TBW102", &format!("localhost:{port}")).await;
    let later = set("-k flushDiskType -v SYNC_FLUSH").await;
    assert!(later.status == 0 && later.errors.contains("flushDiskType takes effect at the next start"), "{later:?}");
}

#[tokio::test]
async fn progress_queries_have_a_longer_timeout() {
    let cluster = with_orders().await;
    let slow = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = slow.local_addr().unwrap().to_string();
    let mut broker = tokio::net::TcpStream::connect(cluster.broker_addr()).await.unwrap();
    tokio::spawn(async move {
        let mut client = slow.accept().await?.0;
        tokio::time::sleep(Duration::from_millis(5200)).await;
        tokio::io::copy_bidirectional(&mut client, &mut broker).await
    });
    let admin = Client::connect(cluster.namesrv_addr()).await.unwrap().admin().giving_up();
    match admin.consume_stats(&address, "readers", None).await {
        Ok(stats) => assert!(!stats.offset_table.is_empty()),
        // The machine may stall for the rest of the time.
        Err(error) => assert!(error.text().contains("timed out after 15000 ms"), "{error}"),
    }
}
