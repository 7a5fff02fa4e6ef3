//! A cluster of fake brokers on real sockets. They store messages in memory and respond like RocketMQ, unless a test
//! scripts another response.
#![allow(dead_code, unreachable_pub, clippy::unwrap_used)] // each test file uses its part; a failure ends the test

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use raptormq_client::MessageQueue;
use raptormq_protocol::body::{GetConsumerListByGroupResponseBody, LockBatchRequestBody, LockBatchResponseBody};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::Command;
use raptormq_protocol::header::*;
use raptormq_protocol::heartbeat::HeartbeatData;
use raptormq_protocol::json;
use raptormq_protocol::message::batch;
use raptormq_protocol::message::record::{self, Placement, RecordParts};
use raptormq_protocol::route::{BrokerData, ClusterInfo, QueueData, TopicRouteData};
use raptormq_remoting::{
    Connection, Exchange, Listen, Outcome, Output, Request, Responder, Response, Server, ServerOptions, Service,
};
pub use raptormq_wait::until;

/// Queues of a topic on each broker.
pub const QUEUES: i32 = 2;

/// How long a test waits for an expected event.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Awaits `work`, and panics if it times out.
pub async fn in_time<T>(work: impl IntoFuture<Output = T>) -> T {
    tokio::time::timeout(WAIT_TIMEOUT, work).await.expect("timed out")
}

/// Advances the client's clock.
pub async fn skip(time: Duration) {
    tokio::time::pause();
    tokio::time::advance(time).await;
    tokio::time::resume();
}

/// A port that refuses connections for as long as the socket lives.
pub fn closed_port() -> (tokio::net::TcpSocket, SocketAddr) {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = socket.local_addr().unwrap();
    (socket, address)
}

/// The state shared by all brokers, and the behavior that a test has scripted.
#[derive(Default)]
pub struct State {
    /// Topics that exist.
    pub topics: BTreeSet<String>,
    /// Records of each queue, from its first offset on.
    pub queues: HashMap<MessageQueue, Vec<Vec<u8>>>,
    /// First offset of queues that do not begin at 0.
    pub first_offsets: HashMap<MessageQueue, i64>,
    /// Group and queue to the committed offset.
    pub offsets: BTreeMap<(String, MessageQueue), i64>,
    /// Group to its members and their connections.
    pub members: BTreeMap<String, BTreeMap<String, Connection>>,
    /// The heartbeats received.
    pub heartbeats: Vec<HeartbeatData>,
    /// Every request: broker name and code.
    pub requests: Vec<(String, RequestCode)>,
    /// The namespace that each request names in its fields.
    pub namespaces: Vec<(RequestCode, Option<String>)>,
    /// Scripted response codes, by broker name and request code.
    pub scripted: HashMap<(String, RequestCode), Vec<ResponseCode>>,
    /// Request codes that get no response.
    pub silent: BTreeSet<RequestCode>,
    /// The commit log offset and delay level of each message that was sent back.
    pub sent_back: Vec<(i64, i32)>,
    /// Producers and consumers that left.
    pub left: Vec<String>,
    /// Brokers that never respond.
    pub hung: BTreeSet<String>,
    /// The requests that got no response.
    pub pending: Vec<Responder>,
    /// The id that all brokers have in routes: not 0 for slaves without a master.
    pub broker_id: i64,
    /// The broker group whose queues are not writable in routes.
    pub read_only: Option<&'static str>,
    /// Whether each member is listed twice, as with an old and a new connection.
    pub lists_twice: bool,
    /// Whether the topics have a deduplication window.
    pub has_dedup_window: bool,
    /// The byte limit of each pull.
    pub pull_bytes: Vec<Option<i32>>,
    /// The topic of each route request.
    pub route_requests: Vec<String>,
    /// The broker addresses that routes report.
    pub addresses: BTreeMap<String, SocketAddr>,
    suspended: Vec<SuspendedPull>,
    log_offset: i64,
}

/// A pull that waits for messages.
struct SuspendedPull {
    queue: MessageQueue,
    offset: i64,
    responder: Responder,
}

/// A name server and its brokers.
pub struct Cluster {
    pub state: Arc<Mutex<State>>,
    servers: Vec<Server>,
}

impl Cluster {
    /// A cluster of brokers `broker-0`, `broker-1`, …, and a name server.
    pub fn start(brokers: usize) -> Cluster {
        let state = Arc::new(Mutex::new(State::default()));
        let mut servers = Vec::new();
        for name in std::iter::once("namesrv".to_owned()).chain((0..brokers).map(|number| format!("broker-{number}"))) {
            let listen = vec![Listen { address: SocketAddr::from(([127, 0, 0, 1], 0)), key: "listenPort" }];
            let options = ServerOptions { listen, io_threads: 1, ..ServerOptions::default() };
            let (service_state, service_name) = (state.clone(), name.clone());
            let make = move |_| Broker { name: service_name.clone(), state: service_state.clone() };
            let server = Server::start(options, make).unwrap();
            state.lock().addresses.insert(name, server.local_addrs()[0]);
            servers.push(server);
        }
        state.lock().addresses.remove("namesrv");
        Cluster { state, servers }
    }

    /// The name server's address.
    pub fn namesrv(&self) -> String {
        self.servers[0].local_addrs()[0].to_string()
    }

    /// Creates topics.
    pub fn with_topics(self, topics: &[&str]) -> Cluster {
        self.state.lock().topics.extend(topics.iter().map(|topic| (*topic).to_owned()));
        self
    }

    /// Scripts a broker's next responses to a request code.
    pub fn script_responses(&self, broker: usize, code: RequestCode, scripted: &[ResponseCode]) {
        let scripted = scripted.iter().rev().copied().collect();
        self.state.lock().scripted.insert((format!("broker-{broker}"), code), scripted);
    }

    /// The number of requests received with this code.
    pub fn count(&self, code: RequestCode) -> usize {
        self.state.lock().requests.iter().filter(|(_, seen)| *seen == code).count()
    }

    /// Puts messages into a queue of `broker-0`.
    pub fn put(&self, topic: &str, queue_id: i32, bodies: &[&str]) {
        let queue = queue(topic, queue_id);
        let mut state = self.state.lock();
        for body in bodies {
            state.append(&queue, StoredMessage { body: body.as_bytes(), ..StoredMessage::default() });
        }
        state.wake(&queue);
    }
}

/// A queue of `broker-0`.
pub fn queue(topic: &str, queue_id: i32) -> MessageQueue {
    MessageQueue { topic: topic.to_owned(), broker_name: "broker-0".to_owned(), queue_id }
}

/// The message fields that the fake brokers store.
#[derive(Default)]
pub struct StoredMessage<'a> {
    pub body: &'a [u8],
    pub properties: &'a str,
    pub sys_flag: i32,
    pub reconsume_times: i32,
}

impl State {
    /// Appends a message and returns its queue offset and log offset.
    pub fn append(&mut self, queue: &MessageQueue, message: StoredMessage<'_>) -> (i64, i64) {
        let host = SocketAddr::from(([127, 0, 0, 1], 10911));
        let parts = RecordParts {
            topic: &queue.topic,
            queue_id: queue.queue_id,
            flag: 0,
            sys_flag: message.sys_flag,
            born_timestamp_ms: 1,
            born_host: host,
            store_host: host,
            reconsume_times: message.reconsume_times,
            prepared_transaction_offset: 0,
            body: message.body,
            properties: &[message.properties],
        };
        let mut bytes = Vec::new();
        record::encode(&parts, &mut bytes).unwrap();
        let first = self.first_offsets.get(queue).copied().unwrap_or(0);
        let records = self.queues.entry(queue.clone()).or_default();
        let queue_offset = first + records.len() as i64;
        let log_offset = self.log_offset;
        record::patch(&mut bytes, &Placement { queue_offset, log_offset, store_timestamp_ms: 2 });
        self.log_offset += bytes.len() as i64;
        records.push(bytes);
        (queue_offset, log_offset)
    }

    /// Completes the suspended pulls of a queue.
    pub fn wake(&mut self, queue: &MessageQueue) {
        for suspended in self.suspended.extract_if(.., |suspended| suspended.queue == *queue).collect::<Vec<_>>() {
            let response = self.pull(queue, suspended.offset);
            suspended.responder.respond_with(&response);
        }
    }

    fn pull(&self, queue: &MessageQueue, offset: i64) -> Response {
        let first = self.first_offsets.get(queue).copied().unwrap_or(0);
        let empty = Vec::new();
        let records = self.queues.get(queue).unwrap_or(&empty);
        let end = first + records.len() as i64;
        let (code, next, found) = match offset {
            _ if offset < first => (ResponseCode::PULL_OFFSET_MOVED, first, &[][..]),
            _ if offset > end => (ResponseCode::PULL_OFFSET_MOVED, end, &[][..]),
            _ if offset == end => (ResponseCode::PULL_NOT_FOUND, end, &[][..]),
            _ => (ResponseCode::SUCCESS, end, &records[(offset - first) as usize..]),
        };
        let header = PullMessageResponseHeader {
            next_begin_offset: next,
            min_offset: first,
            max_offset: end,
            ..PullMessageResponseHeader::default()
        };
        Response::new(code).with_header(&header).body(found.concat())
    }

    fn route(&self, queues: i32) -> TopicRouteData {
        let broker = |(name, address): (&String, &SocketAddr)| BrokerData {
            broker_addrs: [(self.broker_id, address.to_string())].into(),
            broker_name: name.clone(),
            cluster: "DefaultCluster".to_owned(),
            ..BrokerData::default()
        };
        let queue_data = |name: &String| QueueData {
            broker_name: name.clone(),
            perm: if self.read_only == Some(name.as_str()) { 4 } else { 6 },
            read_queue_nums: queues,
            write_queue_nums: queues,
            topic_sys_flag: 0,
        };
        TopicRouteData {
            broker_datas: self.addresses.iter().map(broker).collect(),
            queue_datas: self.addresses.keys().map(queue_data).collect(),
            ..TopicRouteData::default()
        }
    }

    fn notify(&self, group: &str) {
        let header = NotifyConsumerIdsChangedRequestHeader { consumer_group: group };
        let notice = Request::new(RequestCode::NOTIFY_CONSUMER_IDS_CHANGED).header(&header);
        for connection in self.members.get(group).into_iter().flat_map(BTreeMap::values) {
            let _ = connection.oneway(&notice); // a disconnected member needs no notification
        }
    }
}

/// One broker of the cluster.
struct Broker {
    name: String,
    state: Arc<Mutex<State>>,
}

impl Service for Broker {
    type Ticket = ();

    fn handle(&self, peer: &Connection, request: &Command<'_>, out: &mut Output) -> Outcome<()> {
        let code = RequestCode(request.code);
        let mut state = self.state.lock();
        state.requests.push((self.name.clone(), code));
        let namespace = request.fields.get("ns").filter(|_| request.fields.get("nsd") == Some("true"));
        state.namespaces.push((code, namespace.map(str::to_owned)));
        if state.silent.contains(&code) || state.hung.contains(&self.name) {
            state.pending.push(peer.responder(Exchange::from(request)));
            return Outcome::Done;
        }
        let forced = state.scripted.get_mut(&(self.name.clone(), code)).and_then(Vec::pop);
        let response = match forced {
            Some(code) => Some(Response::new(code).remark("scripted by the test")),
            None => self.respond(&mut state, peer, request),
        };
        if let Some(response) = response {
            out.respond_with(request, &response);
        }
        Outcome::Done
    }

    fn end_turn(&self) {}

    fn finish(&self, _peer: &Connection, (): (), _out: &mut Output) {}

    fn closed(&self, _peer: &Connection) {}
}

impl Broker {
    fn respond(&self, state: &mut State, peer: &Connection, request: &Command<'_>) -> Option<Response> {
        let ok = || Response::new(ResponseCode::SUCCESS);
        Some(match RequestCode(request.code) {
            RequestCode::GET_ROUTEINFO_BY_TOPIC => {
                let header: GetRouteInfoRequestHeader<'_> = request.header().unwrap();
                state.route_requests.push(header.topic.to_owned());
                if !state.topics.contains(header.topic) {
                    return Some(Response::new(ResponseCode::TOPIC_NOT_EXIST).remark("No topic route info"));
                }
                let queues = if header.topic == "TBW102" { 8 } else { QUEUES };
                ok().body(json::to_vec(&state.route(queues)).unwrap())
            }
            RequestCode::GET_BROKER_CLUSTER_INFO => {
                let brokers =
                    state.route(1).broker_datas.into_iter().map(|broker| (broker.broker_name.clone(), broker));
                let cluster = ClusterInfo { broker_addr_table: brokers.collect(), ..ClusterInfo::default() };
                // A cluster without topics simulates one whose brokers have not registered yet.
                let cluster = if state.topics.is_empty() { ClusterInfo::default() } else { cluster };
                ok().body(json::to_vec(&cluster).unwrap())
            }
            RequestCode::HEART_BEAT => {
                let data: HeartbeatData = json::from_slice(request.body).unwrap();
                for consumer in &data.consumer_data_set {
                    let group = state.members.entry(consumer.group_name.clone()).or_default();
                    if group.insert(data.client_id.clone(), peer.clone()).is_none() {
                        state.notify(&consumer.group_name);
                    }
                }
                state.heartbeats.push(data);
                ok()
            }
            RequestCode::UNREGISTER_CLIENT => {
                let header: UnregisterClientRequestHeader<'_> = request.header().unwrap();
                for group in header.producer_group.iter().chain(&header.consumer_group) {
                    state.left.push((*group).to_owned());
                    if let Some(members) = state.members.get_mut(*group) {
                        members.remove(header.client_id);
                        state.notify(group);
                    }
                }
                ok()
            }
            RequestCode::SEND_MESSAGE_V2 | RequestCode::SEND_BATCH_MESSAGE => self.send(state, request),
            RequestCode::LOCK_BATCH_MQ => {
                let body: LockBatchRequestBody = json::from_slice(request.body).unwrap();
                ok().body(json::to_vec(&LockBatchResponseBody { lock_ok_mq_set: body.mq_set }).unwrap())
            }
            RequestCode::GET_TOPIC_CONFIG => {
                let seconds = u8::from(state.has_dedup_window);
                ok().body(format!(r#"{{"topicName":"T","attributes":{{"dedup.window.seconds":"{seconds}"}}}}"#))
            }
            RequestCode::UNLOCK_BATCH_MQ | RequestCode::CHECK_CLIENT_CONFIG => ok(),
            RequestCode::PULL_MESSAGE | RequestCode::LITE_PULL_MESSAGE => return self.pull(state, peer, request),
            RequestCode::GET_CONSUMER_LIST_BY_GROUP => {
                let header: GetConsumerListByGroupRequestHeader<'_> = request.header().unwrap();
                let members = state.members.get(header.consumer_group).into_iter().flat_map(BTreeMap::keys);
                let members = members.flat_map(|id| std::iter::repeat_n(id, 1 + usize::from(state.lists_twice)));
                let body = GetConsumerListByGroupResponseBody { consumer_id_list: members.cloned().collect() };
                ok().body(json::to_vec(&body).unwrap())
            }
            RequestCode::QUERY_CONSUMER_OFFSET => {
                let header: QueryConsumerOffsetRequestHeader<'_> = request.header().unwrap();
                let key = (header.consumer_group.to_owned(), self.queue(header.topic, header.queue_id));
                match state.offsets.get(&key) {
                    Some(offset) => ok().with_header(&OffsetResponseHeader { offset: *offset }),
                    None => Response::new(ResponseCode::QUERY_NOT_FOUND),
                }
            }
            RequestCode::UPDATE_CONSUMER_OFFSET => {
                let header: UpdateConsumerOffsetRequestHeader<'_> = request.header().unwrap();
                let queue = self.queue(header.topic, header.queue_id.unwrap());
                state.offsets.insert((header.consumer_group.to_owned(), queue), header.commit_offset.unwrap());
                ok()
            }
            RequestCode::GET_MAX_OFFSET => {
                let header: GetMaxOffsetRequestHeader<'_> = request.header().unwrap();
                let queue = self.queue(header.topic, header.queue_id);
                let count = state.queues.get(&queue).map_or(0, Vec::len) as i64;
                let offset = count + state.first_offsets.get(&queue).copied().unwrap_or(0);
                ok().with_header(&OffsetResponseHeader { offset })
            }
            RequestCode::CONSUMER_SEND_MSG_BACK => {
                let header: ConsumerSendMsgBackRequestHeader<'_> = request.header().unwrap();
                state.sent_back.push((header.offset, header.delay_level));
                ok()
            }
            code => Response::new(ResponseCode::REQUEST_CODE_NOT_SUPPORTED).remark(format!("{code}")),
        })
    }

    fn queue(&self, topic: &str, queue_id: i32) -> MessageQueue {
        MessageQueue { topic: topic.to_owned(), broker_name: self.name.clone(), queue_id }
    }

    fn send(&self, state: &mut State, request: &Command<'_>) -> Response {
        let header: SendMessageRequestHeaderV2<'_> = request.header().unwrap();
        let queue = self.queue(header.topic, header.queue_id);
        state.topics.insert(header.topic.to_owned());
        let mut places = Vec::new();
        if header.batch == Some(true) {
            for inner in batch::decode(request.body) {
                let inner = inner.unwrap();
                let stored =
                    StoredMessage { body: inner.body, properties: inner.properties, ..StoredMessage::default() };
                places.push(state.append(&queue, stored));
            }
        } else {
            let properties = header.properties.unwrap_or_default();
            let stored =
                StoredMessage { body: request.body, properties, sys_flag: header.sys_flag, ..StoredMessage::default() };
            places.push(state.append(&queue, stored));
        }
        state.wake(&queue);
        let ids: Vec<String> = places.iter().map(|(_, log_offset)| format!("{log_offset:032X}")).collect();
        let header = SendMessageResponseHeader {
            msg_id: &ids.join(","),
            queue_id: queue.queue_id,
            queue_offset: places[0].0,
            ..SendMessageResponseHeader::default()
        };
        Response::new(ResponseCode::SUCCESS).with_header(&header)
    }

    fn pull(&self, state: &mut State, peer: &Connection, request: &Command<'_>) -> Option<Response> {
        let header: PullMessageRequestHeader<'_> = request.header().unwrap();
        let queue = self.queue(header.topic, header.queue_id);
        state.pull_bytes.push(header.max_msg_bytes);
        if header.sys_flag & 1 != 0 {
            state.offsets.insert((header.consumer_group.to_owned(), queue.clone()), header.commit_offset);
        }
        let response = state.pull(&queue, header.queue_offset);
        if response.code != ResponseCode::PULL_NOT_FOUND {
            return Some(response);
        }
        let responder = peer.responder(Exchange::from(request));
        state.suspended.push(SuspendedPull { queue, offset: header.queue_offset, responder });
        None
    }
}

/// A message body as text.
pub fn text(body: &Bytes) -> String {
    String::from_utf8_lossy(body).into_owned()
}
