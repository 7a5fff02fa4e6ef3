//! Start, stop, persistence and name server registration.

use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use raptormq_broker::StartError;
use raptormq_protocol::body::*;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::{Command, Version};
use raptormq_protocol::header::*;
use raptormq_protocol::json;
use raptormq_remoting::{Connection, Listen, Outcome, Output, Request, Server, ServerOptions, Service};
use raptormq_store::disk::real::RealDisk;
use tempfile::TempDir;
use tokio::sync::mpsc;

use crate::support::*;

fn create_topic(name: &str) -> CreateTopicRequestHeader<'_> {
    CreateTopicRequestHeader {
        topic: name,
        default_topic: "TBW102",
        read_queue_nums: 2,
        write_queue_nums: 2,
        perm: 6,
        topic_filter_type: "SINGLE_TAG",
        ..CreateTopicRequestHeader::default()
    }
}

#[tokio::test]
async fn topics_groups_offsets_and_messages_come_back_after_a_restart() {
    let mut rig = Rig::new();
    let peer = rig.peer();
    let header = CreateTopicRequestHeader { attributes: Some("+message.type=FIFO"), ..create_topic("Made") };
    assert_eq!(peer.get(RequestCode::UPDATE_AND_CREATE_TOPIC, &header).await.code, ResponseCode::SUCCESS);
    peer.try_send("T", "kept").await;
    peer.heartbeat("c1", &[("g", &[("T", "*")])]).await;
    let update = UpdateConsumerOffsetRequestHeader {
        consumer_group: "g",
        topic: "T",
        queue_id: Some(0),
        commit_offset: Some(1),
    };
    peer.get(RequestCode::UPDATE_CONSUMER_OFFSET, &update).await;
    rig.restart().await;

    let peer = rig.peer();
    assert_eq!(bodies(&peer.try_pull(Pull::new("T", 0)).await), ["kept"]);
    let response = peer.get(RequestCode::GET_TOPIC_CONFIG, &GetTopicConfigRequestHeader { topic: "Made" }).await;
    let made: TopicConfig = json::from_slice(&response.body).unwrap();
    assert_eq!((made.read_queue_nums, made.attributes["message.type"].as_str()), (2, "FIFO"));
    let header = GetSubscriptionGroupConfigRequestHeader { group: "g" };
    let response = peer.get(RequestCode::GET_SUBSCRIPTIONGROUP_CONFIG, &header).await;
    assert_eq!(response.code, ResponseCode::SUCCESS);
    let header = QueryConsumerOffsetRequestHeader {
        consumer_group: "g",
        topic: "T",
        queue_id: 0,
        set_zero_if_not_found: Some(false),
    };
    assert_eq!(offset(&peer.get(RequestCode::QUERY_CONSUMER_OFFSET, &header).await), 1);
}

#[tokio::test]
async fn admin_changes_are_on_disk_before_the_response() {
    let rig = Rig::new();
    let peer = rig.peer();
    let response = peer.get(RequestCode::UPDATE_AND_CREATE_TOPIC, &create_topic("Made")).await;
    assert_eq!(response.code, ResponseCode::SUCCESS);
    assert!(rig.persisted("topics.json").contains("\"Made\":{"));
    let group = SubscriptionGroupConfig { group_name: "made".into(), ..SubscriptionGroupConfig::default() };
    let request = Request::new(RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP);
    peer.call(request.body(json::to_vec(&group).unwrap())).await;
    assert!(rig.persisted("subscriptionGroup.json").contains("\"made\":{"));

    peer.call(Message::new("Made").request("x")).await;
    let delete = DeleteTopicRequestHeader { topic: "Made" };
    assert_eq!(peer.get(RequestCode::DELETE_TOPIC_IN_BROKER, &delete).await.code, ResponseCode::SUCCESS);
    assert!(!rig.persisted("topics.json").contains("\"Made\":{"));
    assert_eq!(peer.try_pull(Pull::new("Made", 0)).await.code, ResponseCode::TOPIC_NOT_EXIST);
    // A new topic with the same name starts empty.
    peer.try_send("Made", "again").await;
    assert_eq!(bodies(&peer.try_pull(Pull::new("Made", 0)).await), ["again"]);
    let header = DeleteSubscriptionGroupRequestHeader { group_name: "made", clean_offset: true };
    assert_eq!(peer.get(RequestCode::DELETE_SUBSCRIPTIONGROUP, &header).await.code, ResponseCode::SUCCESS);
    assert!(!rig.persisted("subscriptionGroup.json").contains("\"made\":{"));
}

#[tokio::test]
async fn a_change_that_cannot_be_persisted_fails_and_is_retried() {
    let rig = Rig::with(|settings| settings.broker.flush_consumer_offset_interval = 50);
    let peer = rig.peer();
    peer.try_send("T", "x").await;
    let config = rig.directory.path().join("store/config");
    std::fs::remove_dir_all(&config).unwrap();
    std::fs::write(&config, "no folder").unwrap();
    let rejected = [
        peer.get(RequestCode::UPDATE_AND_CREATE_TOPIC, &create_topic("Made")).await,
        peer.call(Message::new("New").request("x")).await,
    ];
    for rejected in rejected {
        let remark = rejected.remark.unwrap_or_default();
        assert_eq!(rejected.code, ResponseCode::SYSTEM_ERROR, "{remark}");
        assert!(remark.starts_with("cannot write ") && remark.contains("topics.json"), "{remark}");
    }
    assert_eq!(peer.try_send("T", "y").await.code, ResponseCode::SUCCESS, "nothing has to be kept for it");
    std::fs::remove_file(&config).unwrap();
    until("the topic is written", async || rig.persisted("topics.json").contains("\"Made\":{")).await;
}

#[tokio::test]
async fn invalid_topics_are_rejected() {
    let rig = Rig::new();
    let peer = rig.peer();
    let base = create_topic("T");
    let cases = [
        (CreateTopicRequestHeader { topic: "a b", ..base.clone() }, 29, "The specified topic contains"),
        (
            CreateTopicRequestHeader { topic: "TBW102", ..base.clone() },
            29,
            "The topic[TBW102] is conflict with system topic.",
        ),
        (CreateTopicRequestHeader { write_queue_nums: -1, ..base.clone() }, 29, "writeQueueNums is -1"),
        (CreateTopicRequestHeader { read_queue_nums: i32::MAX, ..base.clone() }, 29, "readQueueNums is 2147483647"),
        (CreateTopicRequestHeader { attributes: Some("+a=b"), ..base.clone() }, 1, "unsupported key: a"),
        (
            CreateTopicRequestHeader { attributes: Some("-message.type"), ..base.clone() },
            1,
            "only add attribute is supported",
        ),
        (
            CreateTopicRequestHeader { attributes: Some("+message.type=MIXED"), ..base },
            29,
            "MIXED message type is not supported.",
        ),
    ];
    for (header, code, begin) in cases {
        let rejected = peer.get(RequestCode::UPDATE_AND_CREATE_TOPIC, &header).await;
        let remark = rejected.remark.unwrap_or_default();
        assert!(rejected.code == ResponseCode(code) && remark.starts_with(begin), "{header:?}: {remark}");
    }
}

#[tokio::test]
async fn a_slave_rejects_changes_that_its_master_would_undo() {
    let rig = Rig::with(|settings| {
        settings.store.broker_role = raptormq_config::BrokerRole::Slave;
        settings.broker.broker_id = 1;
    });
    let peer = rig.peer();
    let of_group = |code| Request::new(code).field("topic", "T").field("group", "g");
    for request in [
        Request::new(RequestCode::UPDATE_AND_CREATE_TOPIC).header(&create_topic("T")),
        Request::new(RequestCode::UPDATE_AND_CREATE_TOPIC_LIST).body("{topicConfigList:[{topicName:'T'}]}"),
        Request::new(RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).body("{groupName:'g'}"),
        Request::new(RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST).body("{groupConfigList:[{groupName:'g'}]}"),
        Request::new(RequestCode::SET_MESSAGE_REQUEST_MODE).body("{topic:'T',consumerGroup:'g',mode:'PULL'}"),
        Request::new(RequestCode::CLONE_GROUP_OFFSET).field("srcGroup", "g").field("destGroup", "h"),
        of_group(RequestCode::DELETE_CONSUMER_OFFSETS),
        of_group(RequestCode::PURGE_TOPIC),
        of_group(RequestCode::UPDATE_AND_GET_GROUP_FORBIDDEN).field("readable", "false"),
        of_group(RequestCode::INVOKE_BROKER_TO_RESET_OFFSET).field("timestamp", "0").field("isForce", "true"),
    ] {
        let (code, rejected) = (request.code, peer.call(request).await);
        let remark = rejected.remark.unwrap_or_default();
        assert!(
            rejected.code == ResponseCode::SYSTEM_ERROR && remark.ends_with("master of broker-a"),
            "{code}: {remark}"
        );
    }
    // Tools delete a topic at masters and slaves alike.
    let deleted = peer.get(RequestCode::DELETE_TOPIC_IN_BROKER, &DeleteTopicRequestHeader { topic: "T" }).await;
    assert_eq!(deleted.code, ResponseCode::SUCCESS);
}

#[tokio::test]
async fn tools_see_topics_groups_settings_and_state() {
    // With a stopped clock, no day ends and no rate is measured.
    let rig = Rig::with_clock(still_clock(), |_| ());
    let peer = rig.peer();
    peer.try_send("T", "x").await;
    let response = peer.call(Request::new(RequestCode::GET_ALL_TOPIC_CONFIG)).await;
    let all: TopicConfigAndMappingSerializeWrapper = json::from_slice(&response.body).unwrap();
    assert!(all.topic_config_table.contains_key("T") && all.topic_config_table.contains_key("TBW102"));
    assert_eq!(response.fields.get("totalTopicNum"), Some(all.topic_config_table.len().to_string().as_str()));
    let page = GetAllTopicConfigRequestHeader { topic_seq: Some(0), max_topic_num: Some(3), data_version: None };
    let response = peer.get(RequestCode::GET_ALL_TOPIC_CONFIG, &page).await;
    let page: TopicConfigAndMappingSerializeWrapper = json::from_slice(&response.body).unwrap();
    assert_eq!(page.topic_config_table.len(), 3);

    let response = peer.call(Request::new(RequestCode::GET_ALL_SUBSCRIPTIONGROUP_CONFIG)).await;
    let groups: SubscriptionGroupWrapper = json::from_slice(&response.body).unwrap();
    assert!(groups.subscription_group_table.contains_key("TOOLS_CONSUMER"));
    let response = peer.call(Request::new(RequestCode::GET_SYSTEM_TOPIC_LIST_FROM_BROKER)).await;
    let topics: TopicList = json::from_slice(&response.body).unwrap();
    assert!(topics.topic_list.contains(&"DefaultCluster".to_owned()));

    let response = peer.call(Request::new(RequestCode::GET_BROKER_CONFIG)).await;
    let text = String::from_utf8(response.body.to_vec()).unwrap();
    let port = rig.settings.server.listen_port;
    assert!(text.lines().any(|line| line == "brokerName=broker-a"), "{text}");
    assert!(text.lines().any(|line| line == format!("listenPort={port}")), "{text}");
    let runtime = peer.runtime().await;
    assert_eq!((runtime["putMessageTimesTotal"].as_str(), runtime["brokerVersionDesc"].as_str()), ("1", "V5_3_3"));
    assert_eq!(runtime["raptormqVersion"], env!("CARGO_PKG_VERSION"));
    assert_eq!(runtime["raptormqCommit"], "unknown", "only the binary records its commit");
    assert_eq!((runtime["putTps"].as_str(), runtime["msgPutTotalTodayNow"].as_str()), ("0.0 0.0 0.0", "1"));
    for missing in [RequestCode::GET_TOPIC_CONFIG, RequestCode::GET_TOPIC_STATS_INFO] {
        let response = peer.get(missing, &GetTopicConfigRequestHeader { topic: "Nothing" }).await;
        assert_eq!(response.code, ResponseCode::TOPIC_NOT_EXIST);
    }
}

/// Code, fields and body of a request.
type ReceivedRequest = (RequestCode, Vec<(String, String)>, Vec<u8>);

/// A name server that reports the requests that it receives.
struct NameServer(mpsc::UnboundedSender<ReceivedRequest>);

impl Service for NameServer {
    type Ticket = ();

    fn handle(&self, _peer: &Connection, request: &Command<'_>, out: &mut Output) -> Outcome<()> {
        let fields = request.fields.iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        let _ = self.0.send((RequestCode(request.code), fields, request.body.to_vec()));
        out.respond(request, ResponseCode::SUCCESS, None);
        Outcome::Done
    }

    fn end_turn(&self) {}
    fn finish(&self, _peer: &Connection, _ticket: (), _out: &mut Output) {}
    fn closed(&self, _peer: &Connection) {}
}

#[tokio::test]
async fn the_broker_is_registered_with_every_name_server_and_leaves_them() {
    let (sender, mut received) = mpsc::unbounded_channel();
    let listen = Listen { address: "127.0.0.1:0".parse().unwrap(), key: "listenPort" };
    let options = ServerOptions { listen: vec![listen], io_threads: 1, ..ServerOptions::default() };
    let name_server = Server::start(options, move |_| NameServer(sender.clone())).unwrap();
    // A name server that accepts connections and never responds must not keep the broker from the other.
    let dead = TcpListener::bind("127.0.0.1:0").unwrap();
    let addresses = format!("{};{}", dead.local_addr().unwrap(), name_server.local_addrs()[0]);
    let mut rig = Rig::with(|settings| settings.broker.namesrv_addr = addresses);

    let mut next = async || tokio::time::timeout(LONG, received.recv()).await.unwrap().unwrap();
    // A master first looks for the other brokers of its group.
    assert_eq!(next().await.0, RequestCode::GET_BROKER_CLUSTER_INFO);
    let (code, fields, body) = next().await;
    assert_eq!(code, RequestCode::REGISTER_BROKER);
    let field = |name: &str| fields.iter().find(|(key, _)| key == name).unwrap().1.clone();
    let port = rig.settings.server.listen_port;
    assert_eq!((field("brokerName"), field("brokerId")), ("broker-a".to_owned(), "0".to_owned()));
    assert_eq!(field("brokerAddr"), format!("127.0.0.1:{port}"));
    assert_eq!(field("haServerAddr"), format!("127.0.0.1:{}", port + 1));
    let registered = RegisterBrokerBody::decode(&body, Version::CURRENT).unwrap().topic_config_serialize_wrapper;
    assert!(registered.topic_config_table.contains_key("TBW102"));

    // A new topic is registered at once, alone and with a new version, if the name server has the last version.
    rig.peer().try_send("T", "x").await;
    assert_eq!(next().await.0, RequestCode::QUERY_DATA_VERSION);
    let (code, _, body) = next().await;
    assert_eq!(code, RequestCode::REGISTER_BROKER);
    let again = RegisterBrokerBody::decode(&body, Version::CURRENT).unwrap().topic_config_serialize_wrapper;
    assert_eq!(Vec::from_iter(again.topic_config_table.keys()), ["T"]);
    assert!(again.data_version.counter > registered.data_version.counter);
    // A small table follows whole.
    let (code, _, body) = next().await;
    assert_eq!(code, RequestCode::REGISTER_BROKER);
    let whole = RegisterBrokerBody::decode(&body, Version::CURRENT).unwrap().topic_config_serialize_wrapper;
    assert!(["T", "TBW102"].iter().all(|topic| whole.topic_config_table.contains_key(*topic)));

    tokio::time::timeout(LONG, rig.stop()).await.unwrap();
    assert_eq!(next().await.0, RequestCode::UNREGISTER_BROKER);
    name_server.shutdown().await;
}

#[tokio::test]
async fn a_failed_start_reports_the_cause_and_releases_everything() {
    let rig = Rig::new();
    let error = |change: &dyn Fn(&mut raptormq_config::BrokerSettings)| {
        let directory = TempDir::new().unwrap();
        let mut settings = settings(&directory);
        change(&mut settings);
        let error = raptormq_broker::start(settings.clone()).map(|_| ()).unwrap_err();
        (error, settings, directory)
    };
    let taken = rig.settings.server.listen_port;
    let (rejected, mut settings, _directory) = error(&|settings| settings.server.listen_port = taken);
    assert!(matches!(rejected, StartError::Server(_)));
    assert!(rejected.to_string().contains(&format!("cannot listen on 0.0.0.0:{taken}")), "{rejected}");
    // The store was released, so the broker starts once the port is free.
    settings.server.listen_port = free_port();
    Rig::on(settings, Arc::new(RealDisk)).stop().await;

    let root = rig.settings.store.store_path_root_dir.clone();
    let (rejected, ..) = error(&|settings| settings.store.store_path_root_dir.clone_from(&root));
    assert!(rejected.to_string().starts_with("Lock failed,MQ already started"), "{rejected}");
    let (rejected, ..) = error(&|settings| settings.server.bind_address = "everywhere".into());
    assert!(rejected.to_string().starts_with("bindAddress=everywhere is not an IP address"), "{rejected}");
    let (rejected, ..) = error(&|settings| settings.store.ha_bind_address = "localhost".into());
    assert!(rejected.to_string().starts_with("haBindAddress=localhost is not an IP address"), "{rejected}");
    let (rejected, ..) = error(&|settings| {
        let config = format!("{}/config", settings.store.store_path_root_dir);
        std::fs::create_dir_all(&config).unwrap();
        std::fs::write(format!("{config}/subscriptionGroup.json"), "{\"subscription").unwrap();
    });
    assert!(rejected.to_string().contains("subscriptionGroup.json is damaged"), "{rejected}");
    assert_eq!(rig.peer().try_send("T", "x").await.code, ResponseCode::SUCCESS);
}

/// The replication port is bound to the advertised and the loopback address; the client port to all addresses.
#[tokio::test]
async fn the_port_for_slaves_is_open_at_the_broker_s_own_address() {
    let open_at = |ip2: &'static str, bind: &'static str, ha_bind: &'static str| {
        let rig = Rig::with(|settings| {
            settings.broker.broker_ip2 = ip2.into();
            settings.server.bind_address = bind.into();
            settings.store.ha_bind_address = ha_bind.into();
        });
        let is_open = |host: &str, port| std::net::TcpStream::connect((host, port)).is_ok();
        let of_slaves = ["127.0.0.1", "127.0.0.2", "127.0.0.3"];
        let of_slaves = of_slaves.map(|host| is_open(host, rig.settings.store.ha_listen_port));
        (of_slaves, is_open("127.0.0.3", rig.settings.server.listen_port))
    };
    assert_eq!(open_at("127.0.0.2", "0.0.0.0", ""), ([true, true, false], true));
    assert_eq!(open_at("127.0.0.1", "0.0.0.0", ""), ([true, false, false], true));
    // A non-local address belongs to a device in front of this machine, and a host name does not identify an interface.
    for elsewhere in ["192.0.2.1", "broker.example", "0.0.0.0", ""] {
        assert_eq!(open_at(elsewhere, "0.0.0.0", ""), ([true, true, true], true), "{elsewhere}");
    }
    assert_eq!(open_at("127.0.0.2", "127.0.0.3", ""), ([false, false, true], true), "where clients are");
    assert_eq!(open_at("127.0.0.2", "0.0.0.0", "127.0.0.3"), ([false, false, true], true));
    assert_eq!(open_at("127.0.0.2", "127.0.0.3", "0.0.0.0"), ([true, true, true], true));
}

#[tokio::test]
async fn a_stop_rejects_suspended_pulls_instead_of_waiting_for_them() {
    let mut rig = Rig::new();
    let peer = rig.peer();
    peer.try_send("T", "x").await;
    let other = rig.peer();
    let held = tokio::spawn(async move { other.try_call(Pull::new("T", 1).waiting(60_000).request()).await });
    peer.wait_for_suspended(1).await;
    tokio::time::timeout(Duration::from_secs(20), rig.stop()).await.unwrap();
    assert_eq!(held.await.unwrap().unwrap().code, ResponseCode::SERVICE_NOT_AVAILABLE);
}
