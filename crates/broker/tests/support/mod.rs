//! A separate broker for each test, and a client that sends exactly what the test specifies.
#![allow(dead_code, unreachable_pub)] // each test file uses its part
#![allow(clippy::unwrap_used)] // tests

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raptormq_broker::RunningBroker;
use raptormq_config::{BrokerSettings, Environment};
use raptormq_protocol::body::KVTable;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::{Command, Language};
use raptormq_protocol::header::*;
use raptormq_protocol::heartbeat::{
    ConsumeFromWhere, ConsumeType, ConsumerData, HeartbeatData, MessageModel, ProducerData, SubscriptionData,
};
use raptormq_protocol::json;
use raptormq_protocol::message::MessageExt;
use raptormq_protocol::message::properties;
use raptormq_remoting::{Client, ClientOptions, Connection, Inbound, Output, Request, Response};
use raptormq_store::clock::ManualClock;
use raptormq_store::disk::Disk;
use raptormq_store::disk::real::RealDisk;
use raptormq_store::{Clock, SystemClock};
use raptormq_testkit::until_blocking;
pub use raptormq_testkit::{free_broker_port as free_port, repeat_until, until};
use tempfile::TempDir;
use tokio::sync::mpsc;

/// A timeout that is generous even on a busy machine.
pub const LONG: Duration = Duration::from_secs(60);
/// Pull flags: the pull may be suspended, and it carries its own subscription.
pub const SUSPEND: i32 = 2;
pub const SUBSCRIPTION: i32 = 4;

pub struct Rig {
    broker: Option<RunningBroker>,
    pub settings: BrokerSettings,
    pub directory: TempDir,
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
}

impl Rig {
    pub fn new() -> Rig {
        Rig::with(|_| ())
    }

    pub fn with(change: impl FnOnce(&mut BrokerSettings)) -> Rig {
        Rig::with_clock(Arc::new(SystemClock), change)
    }

    /// A broker that uses the given clock.
    pub fn with_clock(clock: Arc<dyn Clock>, change: impl FnOnce(&mut BrokerSettings)) -> Rig {
        let directory = TempDir::new().unwrap();
        let mut settings = settings(&directory);
        change(&mut settings);
        let mut rig = Rig { broker: None, settings, directory, disk: Arc::new(RealDisk), clock };
        rig.start();
        rig
    }

    /// A broker that uses the given disk.
    pub fn on(settings: BrokerSettings, disk: Arc<dyn Disk>) -> Rig {
        Rig::on_with_clock(settings, disk, Arc::new(SystemClock))
    }

    pub fn on_with_clock(settings: BrokerSettings, disk: Arc<dyn Disk>, clock: Arc<dyn Clock>) -> Rig {
        let mut rig = Rig { broker: None, settings, directory: TempDir::new().unwrap(), disk, clock };
        rig.start();
        rig
    }

    pub fn start(&mut self) {
        self.settings.settle().unwrap();
        self.broker = Some(until_blocking("the broker starts", || {
            let started = raptormq_broker::start_with(self.settings.clone(), self.disk.clone(), self.clock.clone());
            started.inspect_err(|error| {
                if matches!(error, raptormq_broker::StartError::Server(_)) {
                    // Another process has taken the port before the broker bound it.
                    self.settings.server.listen_port = free_port();
                    self.settings.store.ha_listen_port = self.settings.server.listen_port + 1;
                } else {
                    // The threads of a killed broker, or a child process that is starting, still hold the store's lock.
                    assert!(error.to_string().contains("MQ already started"), "{error}");
                }
            })
        }));
    }

    pub async fn stop(&mut self) {
        self.broker.take().unwrap().shutdown().await;
    }

    /// Stops the broker abruptly. Its threads release the store a little later.
    pub fn kill(&mut self) {
        self.broker = None;
    }

    /// Kills the broker, and waits until it can be started again.
    pub async fn crash(&mut self) {
        self.kill();
        let root = std::path::Path::new(&self.settings.store.store_path_root_dir);
        until("the store is unlocked", async || self.disk.lock(root).is_ok()).await;
    }

    pub fn store_path(&self, name: &str) -> std::path::PathBuf {
        self.directory.path().join("store").join(name)
    }

    pub fn is_running(&self) -> bool {
        self.broker.is_some()
    }

    pub async fn restart(&mut self) {
        self.stop().await;
        self.start();
    }

    pub fn broker(&self) -> &RunningBroker {
        self.broker.as_ref().unwrap()
    }

    pub fn peer(&self) -> Peer {
        Peer::new(self.settings.server.listen_port)
    }

    pub fn vip_peer(&self) -> Peer {
        Peer::new(self.settings.server.listen_port - 2)
    }

    /// The content of a persisted metadata file.
    pub fn persisted(&self, name: &str) -> String {
        std::fs::read_to_string(self.directory.path().join("store/config").join(name)).unwrap_or_default()
    }
}

pub fn settings(directory: &TempDir) -> BrokerSettings {
    let mut settings = BrokerSettings::new(&Environment::default());
    settings.server.listen_port = free_port();
    settings.server.io_threads = 2;
    settings.broker.broker_name = "broker-a".into();
    settings.store.store_path_root_dir = directory.path().join("store").to_str().unwrap().into();
    settings.store.mapped_file_size_commit_log = 16 << 20;
    settings.store.max_hash_slot_num = 1000;
    settings.store.max_index_num = 4000;
    settings
}

/// A clock that starts at the current time and only advances when the test moves it.
pub fn still_clock() -> Arc<ManualClock> {
    Arc::new(ManualClock::new(SystemClock.now_ms()))
}

/// A client with one connection.
pub struct Peer {
    client: Client,
    address: String,
    /// Groups for which the broker sent a membership notification.
    notices: tokio::sync::Mutex<mpsc::UnboundedReceiver<String>>,
    /// Requests received from the broker.
    received: tokio::sync::Mutex<mpsc::UnboundedReceiver<Response>>,
}

struct Notices(mpsc::UnboundedSender<String>, mpsc::UnboundedSender<Response>);

impl Inbound for Notices {
    fn handle(&self, _server: &Connection, request: &Command<'_>, out: &mut Output) {
        match RequestCode(request.code) {
            RequestCode::CHECK_TRANSACTION_STATE | RequestCode::NOTIFY_UNSUBSCRIBE_LITE => {
                assert!(request.is_oneway());
                return drop(self.1.send(copied(request)));
            }
            RequestCode::PUSH_REPLY_MESSAGE_TO_CLIENT => {
                out.respond(request, ResponseCode::SUCCESS, None);
                return drop(self.1.send(copied(request)));
            }
            RequestCode::GET_CONSUMER_RUNNING_INFO => {
                let body = br#"{"statusTable":{"T":{"consumeFailedMsgs":7},"Unsubscribed":{}}}"#;
                out.write_response(request, ResponseCode::SUCCESS, None).unwrap().finish(body);
                return;
            }
            code => assert_eq!(code, RequestCode::NOTIFY_CONSUMER_IDS_CHANGED),
        }
        assert!(request.is_oneway());
        let _ = self.0.send(request.fields.get("consumerGroup").unwrap().to_owned());
    }
}

/// Copies a request into a `Response`, which has the fields that tests inspect.
fn copied(request: &Command<'_>) -> Response {
    let copy = Response::new(ResponseCode(request.code)).body(request.body.to_vec());
    request.fields.iter().fold(copy, |copy, (key, value)| copy.field(key, value))
}

impl Peer {
    pub fn new(port: u16) -> Peer {
        Peer::speaking(port, ClientOptions::default().language)
    }

    pub fn speaking(port: u16, language: Language) -> Peer {
        let (notice, notices) = mpsc::unbounded_channel();
        let (call, received) = mpsc::unbounded_channel();
        let client = Client::new(
            ClientOptions { connect_timeout: LONG, language, ..ClientOptions::default() },
            Arc::new(Notices(notice, call)),
        );
        let address = format!("127.0.0.1:{port}");
        Peer { client, address, notices: tokio::sync::Mutex::new(notices), received: tokio::sync::Mutex::new(received) }
    }

    pub async fn call(&self, request: Request) -> Response {
        self.client.call(&self.address, request, LONG).await.unwrap()
    }

    /// Like [`Peer::call`], for a broker that may go away.
    pub async fn try_call(&self, request: Request) -> Result<Response, raptormq_remoting::CallError> {
        self.client.call(&self.address, request, LONG).await
    }

    pub async fn oneway(&self, request: Request) {
        self.client.oneway(&self.address, &request).await.unwrap();
    }

    pub async fn get<'h>(&self, code: RequestCode, header: &impl Header<'h>) -> Response {
        self.call(Request::new(code).header(header)).await
    }

    pub fn disconnect(&self) {
        self.client.disconnect(&self.address);
    }

    /// The group of the next membership notification.
    pub async fn notice(&self) -> String {
        tokio::time::timeout(LONG, self.notices.lock().await.recv()).await.unwrap().unwrap()
    }

    /// The next request from the broker, as a `Response`.
    pub async fn next_request(&self) -> Response {
        tokio::time::timeout(LONG, self.received.lock().await.recv()).await.unwrap().unwrap()
    }

    pub async fn send(&self, topic: &str, body: &str) -> Response {
        self.call(Message::new(topic).request(body)).await
    }

    /// Sends this many messages, pipelined on one connection.
    pub async fn send_together(&self, topic: &str, count: usize) -> Vec<Response> {
        let mut sends = tokio::task::JoinSet::new();
        for number in 0..count {
            let (client, address) = (self.client.clone(), self.address.clone());
            let request = Message::new(topic).request(&number.to_string());
            sends.spawn(async move { client.call(&address, request, LONG).await.unwrap() });
        }
        sends.join_all().await
    }

    pub async fn pull(&self, pull: Pull<'_>) -> Response {
        self.call(pull.request()).await
    }

    pub async fn heartbeat(&self, client_id: &str, groups: &[(&str, &[(&str, &str)])]) -> Response {
        let consumers = groups.iter().map(|(group, topics)| consumer(group, topics)).collect();
        let data = HeartbeatData {
            client_id: client_id.into(),
            consumer_data_set: consumers,
            producer_data_set: vec![ProducerData { group_name: "producers".into() }],
            ..HeartbeatData::default()
        };
        self.call(heartbeat_request(&data)).await
    }

    pub async fn consumer_ids(&self, group: &str) -> Response {
        let header = GetConsumerListByGroupRequestHeader { consumer_group: group };
        self.get(RequestCode::GET_CONSUMER_LIST_BY_GROUP, &header).await
    }

    /// The broker's runtime information.
    pub async fn runtime(&self) -> BTreeMap<String, String> {
        let response = self.call(Request::new(RequestCode::GET_BROKER_RUNTIME_INFO)).await;
        json::from_slice::<KVTable>(&response.body).unwrap().table
    }

    /// Waits until this many pulls are suspended.
    pub async fn wait_for_suspended(&self, count: usize) {
        until("the suspended pulls", async || self.runtime().await["pullRequestsHeld"] == count.to_string()).await;
    }
}

pub fn heartbeat_request(data: &HeartbeatData) -> Request {
    Request::new(RequestCode::HEART_BEAT).body(json::to_vec(data).unwrap())
}

pub fn consumer(group: &str, topics: &[(&str, &str)]) -> ConsumerData {
    ConsumerData {
        group_name: group.into(),
        consume_type: ConsumeType::ConsumePassively,
        message_model: MessageModel::Clustering,
        consume_from_where: ConsumeFromWhere::ConsumeFromFirstOffset,
        unit_mode: false,
        subscription_data_set: topics
            .iter()
            .map(|(topic, expression)| SubscriptionData {
                sub_version: 7,
                ..SubscriptionData::parse(topic, expression).unwrap()
            })
            .collect(),
    }
}

/// A send request as the Java client builds it.
#[derive(Clone, Debug)]
pub struct Message {
    pub topic: String,
    pub queue_id: i32,
    pub properties: Vec<(&'static str, String)>,
    pub default_topic: &'static str,
    pub queues: i32,
    pub sys_flag: i32,
    pub born_timestamp_ms: i64,
    pub reconsume_times: Option<i32>,
    pub max_reconsume_times: Option<i32>,
}

impl Message {
    pub fn new(topic: &str) -> Message {
        Message {
            topic: topic.into(),
            queue_id: 0,
            properties: vec![("UNIQ_KEY", "7F0000010001".into())],
            default_topic: "TBW102",
            queues: 4,
            sys_flag: 0,
            born_timestamp_ms: 1_700_000_000_000,
            reconsume_times: None,
            max_reconsume_times: None,
        }
    }

    pub fn queue(self, queue_id: i32) -> Message {
        Message { queue_id, ..self }
    }

    pub fn property(mut self, name: &'static str, value: &str) -> Message {
        self.properties.push((name, value.into()));
        self
    }

    pub fn request(&self, body: &str) -> Request {
        let text = properties::encode(self.properties.iter().map(|(name, value)| (*name, value.as_str())));
        let header = self.header(&text);
        Request::new(RequestCode::SEND_MESSAGE_V2).header(&header).body(body.to_owned())
    }

    pub fn header<'a>(&'a self, properties: &'a str) -> SendMessageRequestHeaderV2<'a> {
        SendMessageRequestHeaderV2 {
            producer_group: "producers",
            topic: &self.topic,
            default_topic: self.default_topic,
            default_topic_queue_nums: self.queues,
            queue_id: self.queue_id,
            sys_flag: self.sys_flag,
            born_timestamp: self.born_timestamp_ms,
            properties: Some(properties),
            reconsume_times: self.reconsume_times,
            max_reconsume_times: self.max_reconsume_times,
            ..SendMessageRequestHeaderV2::default()
        }
    }
}

/// A pull with its own subscription.
#[derive(Clone, Copy, Debug)]
pub struct Pull<'a> {
    pub group: &'a str,
    pub topic: &'a str,
    pub queue_id: i32,
    pub offset: i64,
    pub flags: i32,
    pub expression: &'a str,
    pub suspend_ms: i64,
    pub sub_version: i64,
    pub count: i32,
}

impl<'a> Pull<'a> {
    pub fn new(topic: &'a str, offset: i64) -> Pull<'a> {
        Pull {
            group: "g",
            topic,
            queue_id: 0,
            offset,
            flags: SUBSCRIPTION,
            expression: "*",
            suspend_ms: 0,
            sub_version: 0,
            count: 32,
        }
    }

    pub fn waiting(self, suspend_ms: i64) -> Pull<'a> {
        Pull { suspend_ms, flags: self.flags | SUSPEND, ..self }
    }

    pub fn header(&self) -> PullMessageRequestHeader<'a> {
        PullMessageRequestHeader {
            consumer_group: self.group,
            topic: self.topic,
            queue_id: self.queue_id,
            queue_offset: self.offset,
            max_msg_nums: self.count,
            sys_flag: self.flags,
            suspend_timeout_millis: self.suspend_ms,
            subscription: Some(self.expression),
            sub_version: self.sub_version,
            ..PullMessageRequestHeader::default()
        }
    }

    pub fn request(&self) -> Request {
        Request::new(RequestCode::PULL_MESSAGE).header(&self.header())
    }
}

pub fn messages(response: &Response) -> Vec<MessageExt> {
    MessageExt::decode_all(&response.body, 8 << 20).unwrap()
}

pub fn bodies(response: &Response) -> Vec<String> {
    messages(response).iter().map(|message| String::from_utf8_lossy(&message.body).into_owned()).collect()
}

/// The offset in a response.
pub fn offset(response: &Response) -> i64 {
    assert_eq!(response.code, ResponseCode::SUCCESS, "{:?}", response.remark);
    response.header::<OffsetResponseHeader>().unwrap().offset
}

#[track_caller]
pub fn assert_rejected(response: &Response, code: ResponseCode, remark: &str) {
    assert_eq!((response.code, response.remark.as_deref().unwrap_or_default()), (code, remark));
}

/// Makes a slave the master by hand.
pub async fn promote(slave: &Rig) -> Peer {
    let peer = slave.peer();
    let request = Request::new(RequestCode::UPDATE_BROKER_CONFIG).body("brokerRole=ASYNC_MASTER\nbrokerId=0");
    let response = peer.call(request).await;
    assert!(response.is_success(), "{:?}", response.remark);
    until("it is the master", async || peer.runtime().await["brokerActive"] == "true").await;
    peer
}
