//! A broker with a proxy, and a raw gRPC client that can send requests that official clients would reject.

use std::net::SocketAddr;
use std::time::SystemTime;

use raptormq_auth::Credentials;
use raptormq_config::{Environment, Properties, ProxySettings};
use raptormq_grpc as pb;
use raptormq_grpc::messaging_service_client::MessagingServiceClient;
use raptormq_grpc::receive_message_response::Content;
use raptormq_grpc::settings::PubSub;
use raptormq_grpc::telemetry_command::Command;
use raptormq_protocol::body::TopicConfig;
use raptormq_protocol::code::RequestCode;
use raptormq_proxy::{Local, LocalBroker, RunningProxy};
use raptormq_remoting::{Request, Response};
pub(crate) use raptormq_testkit::until;
use raptormq_testkit::{Cluster, Peer, TIMEOUT, peer};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::Streaming;
use tonic::transport::{Channel, Endpoint};

type Keys<'a> = &'a [(&'a str, &'a str)];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Mode {
    Local,
    Cluster,
}

/// The queue counts and the permission bits of a topic.
pub(crate) struct Queues {
    pub(crate) read: i32,
    pub(crate) write: i32,
    pub(crate) perm: i32,
}

/// A broker and a proxy, with a topic `T` of type MIXED that has one queue.
pub(crate) struct Fixture {
    pub(crate) proxy: RunningProxy,
    pub(crate) broker: Peer,
    pub(crate) cluster: Cluster,
}

impl Fixture {
    pub(crate) async fn start() -> Fixture {
        Fixture::with(Mode::Local, &[], &[]).await
    }

    pub(crate) async fn with(mode: Mode, broker_keys: Keys<'_>, proxy_keys: Keys<'_>) -> Fixture {
        let builder = broker_keys.iter().fold(Cluster::builder(), |builder, (key, value)| builder.set(key, value));
        let cluster = builder.set("enableMixedMessageType", "true").start().await.unwrap();
        let fixture =
            Fixture { proxy: proxy(&cluster, mode, proxy_keys), broker: Peer::new(cluster.broker_addr()), cluster };
        fixture.topic("T", "MIXED", Queues { read: 1, write: 1, perm: 6 }).await;
        fixture
    }

    /// Creates a topic with these queue counts and this permission, and waits for its route.
    pub(crate) async fn topic(&self, name: &str, kind: &str, queues: Queues) {
        let Queues { read: read_queue_nums, write: write_queue_nums, perm } = queues;
        let config =
            TopicConfig { topic_name: name.to_owned(), read_queue_nums, write_queue_nums, perm, ..Default::default() };
        let response =
            self.admin(peer::topic_request(&config).field("attributes", &format!("+message.type={kind}"))).await;
        assert!(response.is_success(), "{response:?}");
        let namesrv = Peer::new(self.cluster.namesrv_addr());
        let route = Request::new(RequestCode::GET_ROUTEINFO_BY_TOPIC).field("topic", name);
        until("a route", async || namesrv.call(route.clone()).await.is_success()).await;
    }

    /// Sends a request to the broker. It is signed, in case the broker has access control.
    pub(crate) async fn admin(&self, request: Request) -> Response {
        self.broker.call(as_operator(request)).await
    }

    pub(crate) fn client(&self, id: &str) -> Client {
        Client::new(&self.proxy, id)
    }
}

/// Signs a request as the administrator.
pub(crate) fn as_operator(request: Request) -> Request {
    let fields = Credentials::new("operator", "12345678").sign(request.fields.iter(), &request.body);
    fields.iter().fold(request, |request, (key, value)| request.field(key, value))
}

pub(crate) fn proxy(cluster: &Cluster, mode: Mode, keys: Keys<'_>) -> RunningProxy {
    let local = cluster.broker().filter(|_| mode == Mode::Local).map(|running| {
        let (name, address) = (cluster.broker_name().to_owned(), running.broker_addr().to_owned());
        Local { broker: LocalBroker { door: running.in_process(), name, address }, access: running.access_control() }
    });
    proxy_with(cluster, local, keys)
}

/// Starts a proxy at the cluster's name server, in local mode if there is a `local` broker.
pub(crate) fn proxy_with(cluster: &Cluster, local: Option<Local>, keys: Keys<'_>) -> RunningProxy {
    let defaults = [
        ("bindAddress", "127.0.0.1"),
        ("grpcServerPort", "0"),
        ("remotingListenPort", "0"),
        ("namesrvAddr", cluster.namesrv_addr()),
        // Keeps a stalled machine from causing timeouts in the proxy.
        ("connectTimeoutMillis", "60000"),
        // Stopping blocks the test's thread, whose clients then cannot respond to GOAWAY.
        ("grpcShutdownTimeSeconds", "0"),
    ];
    let mut settings = ProxySettings::new(&Environment::default());
    let remarks = settings.load(&Properties::from_pairs("test", defaults.iter().chain(keys).copied())).unwrap();
    assert_eq!(remarks.unknown, "");
    raptormq_proxy::start(settings, local).unwrap()
}

#[derive(Clone)]
pub(crate) struct Client {
    channel: Channel,
    headers: Vec<(&'static str, String)>,
}

/// `call!(client.rpc(message))` makes the call and returns its response.
macro_rules! call {
    ($client:ident.$rpc:ident($message:expr)) => {{
        let mut stub = $client.stub();
        let response = tokio::time::timeout(raptormq_testkit::TIMEOUT, Box::pin(stub.$rpc($client.request($message))));
        response.await.unwrap().unwrap().into_inner()
    }};
}
pub(crate) use call;

impl Client {
    pub(crate) fn new(proxy: &RunningProxy, id: &str) -> Client {
        Client::at(proxy.grpc_address().unwrap(), id)
    }

    pub(crate) fn at(address: SocketAddr, id: &str) -> Client {
        let channel = Endpoint::from_shared(format!("http://{address}")).unwrap().connect_lazy();
        Client { channel, headers: Vec::new() }.with("x-mq-client-id", id)
    }

    /// A client whose calls accept 64 KiB each until the test reads them.
    pub(crate) fn with_small_window(proxy: &RunningProxy, id: &str) -> Client {
        let endpoint = Endpoint::from_shared(format!("http://{}", proxy.grpc_address().unwrap())).unwrap();
        Client { channel: endpoint.initial_stream_window_size(65_535).connect_lazy(), ..Client::new(proxy, id) }
    }

    /// The same connection with one more header.
    pub(crate) fn with(&self, name: &'static str, value: &str) -> Client {
        let mut client = self.clone();
        client.headers.push((name, value.to_owned()));
        client
    }

    pub(crate) fn stub(&self) -> MessagingServiceClient<Channel> {
        MessagingServiceClient::new(self.channel.clone())
    }

    pub(crate) fn request<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        for (name, value) in &self.headers {
            request.metadata_mut().insert(*name, value.parse().unwrap());
        }
        request
    }

    pub(crate) async fn send(&self, messages: impl Into<Vec<pb::Message>>) -> pb::SendMessageResponse {
        call!(self.send_message(pb::SendMessageRequest { messages: messages.into() }))
    }

    /// Sends a message, and asserts that it is accepted.
    pub(crate) async fn sent(&self, message: pb::Message) -> pb::SendResultEntry {
        let mut response = self.send([message]).await;
        assert_eq!(response.status, Some(pb::Status::ok()));
        response.entries.remove(0)
    }

    pub(crate) async fn heartbeat(&self) -> i32 {
        code(call!(self.heartbeat(pb::HeartbeatRequest::default())).status)
    }

    pub(crate) async fn terminate(&self) -> i32 {
        code(call!(self.notify_client_termination(pb::NotifyClientTerminationRequest::default())).status)
    }

    /// The code and the messages of one receive.
    pub(crate) async fn receive(&self, group: &str, topic: &str) -> (i32, Vec<pb::Message>) {
        let request = pb::ReceiveMessageRequest {
            group: pb::resource(group),
            message_queue: queue(topic),
            batch_size: 32,
            invisible_duration: Some(pb::duration(600_000)),
            ..Default::default()
        };
        let (mut parts, mut code, mut messages) = (call!(self.receive_message(request)), 0, Vec::new());
        while let Some(part) = timeout(TIMEOUT, parts.message()).await.unwrap().unwrap() {
            match part.content.unwrap() {
                Content::Status(status) => code = status.code,
                Content::Message(message) => messages.push(message),
                Content::DeliveryTimestamp(_) => {}
            }
        }
        (code, messages)
    }

    /// Receives from `T` in the group `G` until `count` messages have arrived.
    pub(crate) async fn received(&self, count: usize) -> Vec<pb::Message> {
        let mut all = Vec::new();
        until("the messages", async || {
            let (code, messages) = self.receive("G", "T").await;
            assert!([20000, 40401].contains(&code), "{code}");
            all.extend(messages);
            all.len() >= count
        })
        .await;
        all
    }

    /// Waits for the response headers before it sends anything, as the official Rust client does.
    pub(crate) async fn telemetry(&self) -> Telemetry {
        let (sender, mut receiver) = mpsc::unbounded_channel();
        let commands = call!(self.telemetry(futures_util::stream::poll_fn(move |context| receiver.poll_recv(context))));
        Telemetry { sender, commands }
    }

    /// Opens a stream and exchanges settings. Returns the stream and the proxy's settings.
    pub(crate) async fn exchange_settings(&self, settings: pb::Settings) -> (Telemetry, pb::Settings) {
        let mut stream = self.telemetry().await;
        stream.send(Command::Settings(settings));
        loop {
            if let Command::Settings(settings) = stream.command().await {
                return (stream, settings);
            }
        }
    }
}

pub(crate) struct Telemetry {
    sender: mpsc::UnboundedSender<pb::TelemetryCommand>,
    commands: Streaming<pb::TelemetryCommand>,
}

impl Telemetry {
    /// Does nothing on a stream that the proxy has ended.
    pub(crate) fn send(&self, command: Command) {
        drop(self.sender.send(pb::TelemetryCommand { status: Some(pb::Status::ok()), command: Some(command) }));
    }

    pub(crate) async fn next(&mut self) -> Result<Option<pb::TelemetryCommand>, tonic::Status> {
        timeout(TIMEOUT, self.commands.message()).await.unwrap()
    }

    pub(crate) async fn command(&mut self) -> Command {
        let next = self.next().await.unwrap().unwrap();
        assert_eq!(next.status, Some(pb::Status::ok()));
        next.command.unwrap()
    }
}

/// A message whose id is also its body.
pub(crate) fn message(topic: &str, id: &str, change: impl FnOnce(&mut pb::SystemProperties)) -> pb::Message {
    let mut system = pb::SystemProperties { message_id: id.to_owned(), ..Default::default() };
    change(&mut system);
    pb::Message {
        topic: pb::resource(topic),
        system_properties: Some(system),
        body: id.to_owned().into(),
        ..Default::default()
    }
}

pub(crate) fn plain(topic: &str, id: &str) -> pb::Message {
    message(topic, id, |_| ())
}

pub(crate) fn queue(topic: &str) -> Option<pb::MessageQueue> {
    let broker = Some(pb::Broker { name: "broker-a".to_owned(), ..Default::default() });
    Some(pb::MessageQueue { topic: pb::resource(topic), broker, ..Default::default() })
}

pub(crate) fn producer(topic: &str) -> pb::Settings {
    let publishing = pb::Publishing { topics: pb::resource(topic).into_iter().collect(), ..Default::default() };
    pb::Settings {
        client_type: Some(pb::ClientType::Producer.into()),
        pub_sub: Some(PubSub::Publishing(publishing)),
        ..Default::default()
    }
}

pub(crate) fn consumer(group: &str, topic: &str, tags: &str) -> pb::Settings {
    let expression = Some(pb::FilterExpression { expression: tags.to_owned(), ..Default::default() });
    let subscriptions = vec![pb::SubscriptionEntry { topic: pb::resource(topic), expression }];
    let subscription = pb::Subscription { group: pb::resource(group), subscriptions, ..Default::default() };
    pb::Settings {
        client_type: Some(pb::ClientType::PushConsumer.into()),
        pub_sub: Some(PubSub::Subscription(subscription)),
        ..Default::default()
    }
}

pub(crate) fn code(status: Option<pb::Status>) -> i32 {
    status.unwrap().code
}

pub(crate) fn now_ms() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64
}
