//! A topic is extended to a second broker while its groups are stopped.

use std::net::TcpListener;
use std::time::Duration;

use raptormq_client::Client;
use raptormq_protocol::body::{ConsumeStats, ConsumeStatsList, SubscriptionGroupConfig};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::PopMessageRequestHeader;
use raptormq_protocol::heartbeat::{ConsumeFromWhere, ConsumeType, ConsumerData, HeartbeatData};
use raptormq_protocol::json;
use raptormq_protocol::retirement::{REMAINING_FIELD, Remaining};
use raptormq_remoting::{Request, Response};
use raptormq_testkit::peer::{consumer_data, heartbeat_request};
use raptormq_testkit::{Cluster, Impostor, Peer, until};

/// Starts a broker with the topic T, none of whose queues counts as young.
async fn broker(name: &str, first: Option<&Cluster>) -> (Cluster, Peer) {
    broker_at(name, first.map(Cluster::namesrv_addr)).await
}

async fn broker_at(name: &str, name_servers: Option<&str>) -> (Cluster, Peer) {
    let mut builder = Cluster::builder().set("brokerName", name).set("accessMessageInMemoryMaxRatio", "0");
    if let Some(name_servers) = name_servers {
        builder = builder.set("namesrvAddr", name_servers);
    }
    let cluster = builder.start().await.unwrap();
    let peer = Peer::new(cluster.broker_addr());
    peer.create_topic("T", 1).await;
    (cluster, peer)
}

async fn create_group(peer: &Peer, name: &str) {
    let config = SubscriptionGroupConfig { group_name: name.to_owned(), ..SubscriptionGroupConfig::default() };
    peer.ok(Request::new(RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).body(json::to_vec(&config).unwrap())).await;
}

async fn send_three(peer: &Peer) {
    for body in ["a", "b", "c"] {
        peer.send("T", 0, body).await;
    }
}

fn about_queue(code: RequestCode, topic: &str) -> Request {
    Request::new(code).field("topic", topic).field("queueId", "0")
}

/// The query with which a pulling consumer begins.
async fn find_no_offset(peer: &Peer, group: &str, topic: &str) {
    let query = about_queue(RequestCode::QUERY_CONSUMER_OFFSET, topic).field("consumerGroup", group);
    assert_eq!(peer.offset(query).await, None, "the client must remain free to choose");
}

/// Where a pulling consumer starts that asks for the end.
async fn pull_start(peer: &Peer, group: &str) -> i64 {
    find_no_offset(peer, group, "T").await;
    assert_eq!(peer.max_offset("T", 0).await, 3);
    peer.start_at_end("T", 0).await
}

/// The offsets that a pop from the end gets.
async fn popped(peer: &Peer, group: &str) -> String {
    let header = PopMessageRequestHeader {
        consumer_group: group,
        topic: "T",
        queue_id: -1,
        max_msg_nums: 32,
        invisible_time: 600_000,
        born_time: i64::MAX / 2,
        init_mode: 1,
        ..PopMessageRequestHeader::default()
    };
    let response = peer.ok(Request::new(RequestCode::POP_MESSAGE).header(&header)).await;
    response.fields.get("msgOffsetInfo").unwrap().rsplit(' ').next().unwrap().to_owned()
}

async fn lag(peer: &Peer, group: &str) -> i64 {
    let response = peer.ok(Request::new(RequestCode::GET_CONSUME_STATS).field("consumerGroup", group)).await;
    let stats: ConsumeStats = json::from_slice(&response.body).unwrap();
    stats.offset_table.values().map(|offsets| offsets.broker_offset - offsets.consumer_offset).sum()
}

/// The progress of all groups, from which the tools and the console make their lists.
async fn all_progress(peer: &Peer) -> ConsumeStatsList {
    let response = peer.ok(Request::new(RequestCode::GET_BROKER_CONSUME_STATS).field("isOrder", "false")).await;
    json::from_slice(&response.body).unwrap()
}

async fn total_lag(peer: &Peer) -> i64 {
    all_progress(peer).await.total_diff
}

async fn lists(peer: &Peer, group: &str) -> bool {
    all_progress(peer).await.consume_stats_list.iter().any(|groups| groups.contains_key(group))
}

/// What the broker tells another about the groups of T.
async fn report(peer: &Peer, starting_group: &str) -> String {
    let request = Request::new(RequestCode::QUERY_TOPIC_CONSUME_BY_WHO).field("topic", "T");
    let response = peer.ok(request.field("startingGroup", starting_group)).await;
    String::from_utf8(response.body.to_vec()).unwrap()
}

/// What `retire` waits for.
async fn pending(peer: &Peer) -> Vec<String> {
    let response = peer.ok(Request::new(RequestCode::GET_BROKER_CONSUME_STATS).field(REMAINING_FIELD, "true")).await;
    json::from_slice::<Remaining>(&response.body).unwrap().pending.lines
}

#[tokio::test]
async fn a_group_that_exists_at_another_broker_gets_all_messages_and_a_new_one_starts_at_the_end() {
    let (first, a) = broker("broker-a", None).await;
    for group in ["pulling", "popping"] {
        create_group(&a, group).await;
    }
    let (_second, b) = broker("broker-b", Some(&first)).await;
    send_three(&b).await;

    assert_eq!(pull_start(&b, "pulling").await, 0);
    assert_eq!(b.start_at_end("T", 0).await, 3, "only the request that follows the query is a start");
    assert_eq!(popped(&b, "popping").await, "0,1,2");

    a.join("client", "new", "T", "*").await;
    assert_eq!(pull_start(&b, "new").await, 3);
    assert_eq!(popped(&b, "newer").await, "2");
}

#[tokio::test]
async fn a_simple_consumer_that_starts_at_the_end_gets_no_history_from_a_broker_that_was_down() {
    let (mut cluster, peer) = broker("broker-a", None).await;
    send_three(&peer).await;
    cluster.stop_broker().await;
    let client = Client::connect(cluster.namesrv_addr()).await.unwrap();
    let consumer = client.simple_consumer("late").subscribe("T", "*").start().await.unwrap();

    cluster.restart_broker().await.unwrap();
    let peer = Peer::new(cluster.broker_addr());
    for body in ["d", "e"] {
        peer.send("T", 0, body).await;
    }

    let first = until("a message is received", async || {
        let mut received = consumer.receive(1, Duration::from_millis(200)).await.ok()?;
        received.pop()
    })
    .await;
    // A start at the end includes the last message, which is "c" if the consumer has found the broker at once.
    assert!(matches!(&first.body()[..], b"c" | b"d"), "{:?}", first.body());
}

#[tokio::test]
async fn a_subscription_counts_as_lag_at_an_added_broker_until_it_is_deleted() {
    let (first, a) = broker("broker-a", None).await;
    create_group(&a, "idle").await;
    create_group(&a, "billing").await;
    a.join("client", "billing", "T", "*").await;
    let (mut second, b) = broker("broker-b", Some(&first)).await;
    send_three(&b).await;

    until("the added broker counts the lag", async || lag(&b, "billing").await == 3).await;
    assert_eq!(lag(&b, "idle").await, 0, "it has never subscribed");
    assert_eq!(total_lag(&b).await, 3);
    assert_eq!(pending(&b).await, ["backlog of billing in T: 3"]);

    let seek = Request::new(RequestCode::INVOKE_BROKER_TO_RESET_OFFSET).field("group", "billing").field("topic", "T");
    b.ok(seek.field("timestamp", "-1").field("isForce", "true").field("queueId", "-1")).await;
    assert_eq!(total_lag(&b).await, 0);
    send_three(&b).await;
    assert_eq!(total_lag(&b).await, 3);

    a.ok(Request::new(RequestCode::DELETE_SUBSCRIPTIONGROUP).field("groupName", "billing")).await;
    // The first round after a start is not delayed.
    second.restart_broker().await.unwrap();
    let b = Peer::new(second.broker_addr());
    until("the subscription is withdrawn", async || total_lag(&b).await == 0).await;
}

#[tokio::test]
async fn the_added_broker_remembers_a_subscription_while_the_first_is_down() {
    let (mut first, a) = broker("broker-a", None).await;
    create_group(&a, "billing").await;
    a.join("client", "billing", "T", "*").await;
    let (mut second, b) = broker("broker-b", Some(&first)).await;
    send_three(&b).await;
    until("the added broker counts the lag", async || lag(&b, "billing").await == 3).await;

    first.stop_broker().await;
    second.restart_broker().await.unwrap();
    assert_eq!(pull_start(&Peer::new(second.broker_addr()), "billing").await, 0);
}

#[tokio::test]
async fn a_third_broker_learns_a_subscription_while_the_first_is_down() {
    let (mut first, a) = broker("broker-a", None).await;
    a.join("client", "billing", "T", "*").await;
    let (_second, b) = broker("broker-b", Some(&first)).await;
    send_three(&b).await;
    until("the second broker counts the lag", async || lag(&b, "billing").await == 3).await;

    first.stop_broker().await;
    let (_third, c) = broker("broker-c", Some(&first)).await;
    send_three(&c).await;
    until("the third broker counts the lag", async || lag(&c, "billing").await == 3).await;
}

#[tokio::test]
async fn a_subscription_outlasts_the_topic_at_the_broker_that_reported_it() {
    let (first, a) = broker("broker-a", None).await;
    a.join("client", "billing", "T", "*").await;
    let (_second, b) = broker("broker-b", Some(&first)).await;
    send_three(&b).await;
    until("the added broker counts the lag", async || lag(&b, "billing").await == 3).await;

    a.ok(Request::new(RequestCode::DELETE_TOPIC_IN_BROKER).field("topic", "T")).await;
    a.create_topic("T", 1).await;
    a.join("other", "marker", "T", "*").await;
    // A change of the topic makes the broker ask. It has applied one report completely once it shows the next.
    b.create_topic("T", 2).await;
    until("a report is adopted", async || lists(&b, "marker").await).await;
    a.join("last", "second-marker", "T", "*").await;
    b.create_topic("T", 3).await;
    until("the next report is adopted", async || lists(&b, "second-marker").await).await;
    assert_eq!(lag(&b, "billing").await, 3);
}

#[tokio::test]
async fn a_group_gets_a_topic_that_its_own_broker_lacks() {
    let (first, a) = broker("broker-a", None).await;
    create_group(&a, "billing").await;
    let (_second, b) = broker("broker-b", Some(&first)).await;
    b.create_topic("OnlyHere", 1).await;
    b.send("OnlyHere", 0, "a").await;

    find_no_offset(&b, "billing", "OnlyHere").await;
    assert_eq!(b.start_at_end("OnlyHere", 0).await, 0);
}

#[tokio::test]
async fn a_consumer_that_requests_a_time_passes_nothing_since_its_group_subscribed() {
    let (first, a) = broker("broker-a", None).await;
    a.join("client", "billing", "T", "*").await;
    create_group(&a, "late").await;
    let (_second, b) = broker("broker-b", Some(&first)).await;
    send_three(&b).await;
    let search = about_queue(RequestCode::SEARCH_OFFSET_BY_TIMESTAMP, "T").field("timestamp", "99999999999999");

    // Java's lite pull consumer reports this, wherever it starts.
    let lite = ConsumerData {
        consume_type: ConsumeType::ConsumeActively,
        consume_from_where: ConsumeFromWhere::ConsumeFromLastOffset,
        ..consumer_data("billing", "T", "*")
    };
    let heartbeat =
        HeartbeatData { client_id: "client".to_owned(), consumer_data_set: vec![lite], ..HeartbeatData::default() };
    b.ok(heartbeat_request(&heartbeat)).await;

    find_no_offset(&b, "billing", "T").await;
    assert_eq!(b.offset(search.clone()).await, Some(0));
    assert_eq!(b.offset(search.clone()).await, Some(3), "only the request that follows the query is a start");

    find_no_offset(&b, "late", "T").await;
    assert_eq!(b.offset(search).await, Some(3), "a group's first start is at the time that it requests");
}

#[tokio::test]
async fn no_other_broker_undoes_a_deletion_of_offsets() {
    let (first, a) = broker("broker-a", None).await;
    let (_second, b) = broker("broker-b", Some(&first)).await;
    for group in ["pulling", "popping"] {
        create_group(&a, group).await;
        create_group(&b, group).await;
    }
    send_three(&b).await;
    // A deletion counts from the next millisecond, so it excludes all three messages.
    for group in ["pulling", "popping"] {
        let commit = about_queue(RequestCode::UPDATE_CONSUMER_OFFSET, "T").field("consumerGroup", group);
        b.ok(commit.field("commitOffset", "3")).await;
        b.ok(Request::new(RequestCode::DELETE_CONSUMER_OFFSETS).field("group", group).field("topic", "T")).await;
    }

    b.join("client", "pulling", "T", "*").await;
    assert_eq!(pull_start(&b, "pulling").await, 3);
    assert_eq!(popped(&b, "popping").await, "2");
}

#[tokio::test]
async fn a_slave_names_the_groups_of_a_master_that_is_down() {
    let (mut first, a) = broker("broker-a", None).await;
    let slave = first.slave(1, &[]).await.unwrap();
    create_group(&a, "billing").await;
    let slave_peer = Peer::new(slave.addr());
    until("the slave has the group", async || report(&slave_peer, "billing").await.contains("startingSinceMs\":1"))
        .await;

    first.stop_broker().await;
    let (_second, b) = broker("broker-b", Some(&first)).await;
    send_three(&b).await;
    assert_eq!(pull_start(&b, "billing").await, 0);
}

#[tokio::test]
async fn the_report_for_a_starting_group_lists_no_others() {
    let (_cluster, peer) = broker("broker-a", None).await;
    for group in ["billing", "shipping"] {
        peer.join("client", group, "T", "*").await;
    }

    let limited = report(&peer, "billing").await;
    assert!(limited.contains("billing") && !limited.contains("shipping"), "{limited}");
    assert!(report(&peer, "").await.contains("shipping"));
}

#[tokio::test]
async fn a_name_server_that_hangs_makes_no_group_skip() {
    let (first, a) = broker("broker-a", None).await;
    create_group(&a, "billing").await;
    let hanging = TcpListener::bind("127.0.0.1:0").unwrap();
    let name_servers = format!("{};{}", hanging.local_addr().unwrap(), first.namesrv_addr());
    let (_second, b) = broker_at("broker-b", Some(&name_servers)).await;
    send_three(&b).await;

    assert_eq!(pull_start(&b, "billing").await, 0);
}

#[tokio::test]
async fn a_seek_gets_the_true_end_while_its_client_is_starting() {
    let (_cluster, peer) = broker("broker-a", None).await;
    for group in ["seeking", "pushed"] {
        create_group(&peer, group).await;
    }
    send_three(&peer).await;
    let ask_for_start = async || peer.ok(about_queue(RequestCode::GET_MIN_OFFSET, "T")).await;

    ask_for_start().await;
    find_no_offset(&peer, "seeking", "T").await;
    assert_eq!([peer.start_at_end("T", 0).await, peer.start_at_end("T", 0).await], [3, 3]);

    find_no_offset(&peer, "seeking", "T").await;
    ask_for_start().await;
    assert_eq!([peer.start_at_end("T", 0).await, peer.start_at_end("T", 0).await], [3, 3]);

    peer.join("client", "pushed", "T", "*").await;
    find_no_offset(&peer, "pushed", "T").await;
    ask_for_start().await;
    assert_eq!(peer.start_at_end("T", 0).await, 0, "a push consumer does not seek");
}

#[tokio::test]
async fn the_groups_of_a_rocketmq_master_get_all_messages_of_an_added_broker() {
    let (hidden, behind) = broker("old", None).await;
    for group in ["billing", "stopped"] {
        create_group(&behind, group).await;
    }
    let old = Impostor::start(hidden.broker_addr(), |request| {
        let groups = Response::new(ResponseCode::SUCCESS).body(r#"{"groupList":["T","billing","deleted","stopped"]}"#);
        (request.code == RequestCode::QUERY_TOPIC_CONSUME_BY_WHO).then_some(groups)
    });
    let names = Cluster::start().await.unwrap();
    old.register(names.namesrv_addr(), "old").await;

    let (_added, b) = broker("broker-b", Some(&names)).await;
    send_three(&b).await;
    assert_eq!(pull_start(&b, "billing").await, 0);
    assert_eq!(lag(&b, "billing").await, 3);
    assert_eq!(pull_start(&b, "new").await, 3);

    until("the stopped group is adopted", async || lists(&b, "stopped").await).await;
    assert_eq!(pending(&b).await, ["backlog of billing in T: 3", "backlog of stopped in T: 3"]);
}
