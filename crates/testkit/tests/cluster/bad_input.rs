//! Mistakes of the client's users. Each error names the cause and the remedy, and arrives within the timeout.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use pem::Pem;
use raptormq_client::{Client, ClientTls, Error, ErrorKind, Message, TlsConfig};
use raptormq_protocol::body::{RegisterBrokerBody, TopicConfig};
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::RegisterBrokerRequestHeader;
use raptormq_remoting::Request;
use raptormq_testkit::{Cluster, Peer, TIMEOUT};
use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::common::*;

/// A port on which nothing listens for as long as the socket exists.
fn closed_port() -> (tokio::net::TcpSocket, SocketAddr) {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = socket.local_addr().unwrap();
    (socket, address)
}

/// Asserts that `work` fails in time with an error that contains all these texts.
async fn fails<T>(words: &[&str], work: impl IntoFuture<Output = Result<T, Error>>) -> Error {
    let ended = tokio::time::timeout(TIMEOUT, work)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting for an error with {words:?}"));
    let Err(error) = ended else { panic!("expected an error with {words:?}") };
    for word in words {
        assert!(error.to_string().contains(word), "{word:?} is not in: {error}");
    }
    error
}

/// A web server that responds to anything with this page.
async fn web_server(page: &'static str) -> SocketAddr {
    server(move |mut stream| async move {
        let mut request = vec![0; 4096];
        let _ = stream.read(&mut request).await;
        let _ = stream.write_all(page.as_bytes()).await;
        let _ = stream.shutdown().await;
    })
    .await
}

/// A server that reads everything and never responds.
pub(crate) async fn silent_server() -> SocketAddr {
    server(|mut stream| async move {
        let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
    })
    .await
}

/// The registration of a broker at `address` with this topic.
pub(crate) fn registration(address: &str, topic: &str) -> Request {
    let header = RegisterBrokerRequestHeader {
        broker_name: "other",
        broker_addr: address,
        cluster_name: "C",
        ha_server_addr: "127.0.0.1:2",
        heartbeat_timeout_millis: Some(60_000),
        ..RegisterBrokerRequestHeader::default()
    };
    let mut body = RegisterBrokerBody::default();
    // A registration with a single topic would count as an incremental update.
    for topic in [topic, "Another"] {
        let config = TopicConfig { topic_name: topic.to_owned(), ..TopicConfig::default() };
        body.topic_config_serialize_wrapper.topic_config_table.insert(topic.to_owned(), config);
    }
    Request::new(RequestCode::REGISTER_BROKER).header(&header).body(body.encode().unwrap())
}

async fn send(client: &Client, message: Message) -> Result<(), Error> {
    let producer = client.producer("p").start().await?;
    producer.send(message).await.map(drop)
}

#[tokio::test]
async fn a_wrong_name_server() {
    let web = web_server("HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n").await;
    let (_socket, closed) = closed_port();
    let (silent, gone) = (silent_server().await, closed.to_string());
    let error = fails(&[&gone, "start a name server at that address"], Client::connect(&gone)).await;
    assert_eq!(error.kind(), ErrorKind::Unreachable);
    for other in [web, silent] {
        let address = other.to_string();
        fails(&[&address, "does not respond like a name server", "9876"], Client::connect(&address)).await;
    }
    // A name with an empty label fails without a DNS query.
    fails(&["no..host.invalid"], Client::connect("no..host.invalid:9876")).await;
    fails(&["expected host:port"], Client::connect("127.0.0.1:notaport")).await;
    fails(&["No name server address, please set it", "NAMESRV_ADDR"], Client::connect("")).await;
    // One working name server is enough.
    let cluster = Cluster::start().await.unwrap();
    let client = Client::connect(format!("{web};{gone};{}", cluster.namesrv_addr())).await.unwrap();
    send(&client, Message::new("T", "x")).await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test]
async fn an_address_server_without_a_list() {
    let not_found = web_server("HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n").await;
    let page = web_server("HTTP/1.1 200 OK\r\nContent-Length: 13\r\n\r\n<html></html>").await;
    for (server, word) in [(not_found, "status 404"), (page, "invalid list")] {
        let url = format!("http://{server}/rocketmq/nsaddr");
        fails(&[&url, word, "host:port;host:port"], Client::builder().address_server(url.as_str()).connect()).await;
    }
    let cluster = Cluster::start().await.unwrap();
    let list = cluster.namesrv_addr();
    let text = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{list}\n", list.len() + 1);
    let right = web_server(String::leak(text)).await;
    let client = Client::builder().address_server(format!("http://{right}/rocketmq/nsaddr")).connect().await.unwrap();
    send(&client, Message::new("T", "x")).await.unwrap();
    cluster.shutdown().await;
}

/// The route names a broker that is down, is some other kind of server, or never responds.
#[tokio::test]
async fn an_unusable_broker() {
    let web = web_server("HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n").await;
    let silent = silent_server().await;
    let (_socket, gone) = closed_port();
    for (address, words) in
        [(gone, ["cannot connect", "brokerIP1"]), (web, ["closed before", "TLS"]), (silent, ["timed out", "log"])]
    {
        let cluster = Cluster::start().await.unwrap();
        // Keep the connection open, or the name server unregisters the broker.
        let broker = Peer::new(cluster.namesrv_addr());
        broker.ok(registration(&address.to_string(), "Elsewhere")).await;
        let client = client(&cluster).await;
        // Only the send that must time out gets a short timeout.
        let timeout = if address == silent { Duration::from_secs(1) } else { TIMEOUT };
        let producer = client.producer("p").timeout(timeout).start().await.unwrap();
        producer.queues("Elsewhere").await.unwrap();
        let text = address.to_string();
        let error = fails(&[&text, words[0], words[1]], producer.send(Message::new("Elsewhere", "x"))).await;
        assert_eq!(error.broker(), Some(text.as_str()));
        cluster.shutdown().await;
    }
}

#[tokio::test]
async fn an_invalid_topic() {
    let cluster = Cluster::builder().set("autoCreateTopicEnable", "false").start().await.unwrap();
    let client = client(&cluster).await;
    fails(&["My topic", "illegal characters"], send(&client, Message::new("My topic", "x"))).await;
    fails(&["topic", "blank"], send(&client, Message::new("", "x"))).await;
    let long = "t".repeat(200);
    fails(&[&long, "127"], send(&client, Message::new(long.as_str(), "x"))).await;
    fails(&["forbidden"], send(&client, Message::new("SCHEDULE_TOPIC_XXXX", "x"))).await;
    fails(&["my group"], client.producer("my group").start()).await;
    let error = fails(
        &["No route info of this topic: Absent", "autoCreateTopicEnable", "updateTopic"],
        send(&client, Message::new("Absent", "x")),
    )
    .await;
    assert_eq!(error.kind(), ErrorKind::TopicNotExist);
    cluster.shutdown().await;
}

#[tokio::test]
async fn an_oversized_or_empty_body() {
    let cluster = Cluster::start().await.unwrap();
    let client = client(&cluster).await;
    let five_megabytes = Message::new("T", vec![7; 5 << 20]);
    let error = fails(&["MAX: 4194304", "5242880 bytes"], send(&client, five_megabytes.clone())).await;
    assert_eq!(error.kind(), ErrorKind::TooLarge);
    fails(&["length is zero"], send(&client, Message::new("T", ""))).await;
    // If the producer's limit is higher, the broker rejects the message.
    let producer = client.producer("big").max_message_bytes(8 << 20).compress_from(usize::MAX).start().await.unwrap();
    fails(&[cluster.broker_addr(), "MESSAGE_ILLEGAL"], producer.send(five_megabytes)).await;
    cluster.shutdown().await;
}

#[tokio::test]
async fn an_invalid_sql_filter() {
    for (is_on, reason) in [("true", "cannot use filter"), ("false", "enablePropertyFilter=true")] {
        let cluster = Cluster::builder().set("enablePropertyFilter", is_on).start().await.unwrap();
        let client = client(&cluster).await;
        send(&client, Message::new("T", "x")).await.unwrap();
        let condition = "price > AND";
        let words = [cluster.broker_addr(), "\"price > AND\"", "topic T", reason];
        fails(&words, client.consumer("c").subscribe_sql("T", condition).start(|_| async { Ok(()) })).await;
        fails(&words, client.pull_consumer("c").subscribe_sql("T", condition).start()).await;
        fails(&words, client.reader("T").sql(condition).open()).await;
        cluster.shutdown().await;
    }
}

/// Writes a key and a certificate that expired in 2020, and returns their paths.
fn expired_certificate(directory: &Path) -> (String, String) {
    let key = KeyPair::generate().unwrap();
    let mut parameters = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    (parameters.not_before, parameters.not_after) = (date_time_ymd(2019, 1, 1), date_time_ymd(2020, 1, 1));
    let certificate = parameters.self_signed(&key).unwrap();
    let (key_file, certificate_file) = (directory.join("expired.key"), directory.join("expired.pem"));
    std::fs::write(&key_file, Pem::new("PRIVATE KEY", key.serialize_der()).to_string()).unwrap();
    std::fs::write(&certificate_file, Pem::new("CERTIFICATE", certificate.der().to_vec()).to_string()).unwrap();
    (key_file.to_string_lossy().into_owned(), certificate_file.to_string_lossy().into_owned())
}

#[tokio::test]
async fn an_expired_certificate_and_a_tls_mismatch() {
    let directory = tempfile::tempdir().unwrap();
    let (key, certificate) = expired_certificate(directory.path());
    let builder = Cluster::builder()
        .set_namesrv("tls.test.mode.enable", "false")
        .set_namesrv("tls.server.mode", "permissive")
        .set_namesrv("tls.server.keyPath", &key)
        .set_namesrv("tls.server.certPath", &certificate);
    let cluster = builder.start().await.unwrap();
    let keys = TlsConfig {
        test_mode_enable: false,
        client_auth_server: true,
        client_trust_cert_path: certificate,
        ..TlsConfig::default()
    };
    let client = Client::builder().namesrv(cluster.namesrv_addr()).tls(ClientTls::new(&keys).unwrap());
    fails(&[cluster.namesrv_addr(), "its certificate expired at Unix time 1577836800"], client.connect()).await;
    cluster.shutdown().await;
    // One side only uses TLS.
    let enforcing = Cluster::builder().set_namesrv("tls.server.mode", "disabled").start().await.unwrap();
    let client = Client::builder().namesrv(enforcing.namesrv_addr());
    let client = client.tls(ClientTls::new(&TlsConfig::default()).unwrap());
    fails(&[enforcing.namesrv_addr(), "TLS"], client.connect()).await;
    enforcing.shutdown().await;
}

#[tokio::test]
async fn a_wrong_key() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::create_dir(directory.path().join("conf")).unwrap();
    let accounts = "accounts:\n- accessKey: RocketMQ\n  secretKey: 12345678\n  admin: false\n  defaultTopicPerm: DENY\n  \
                    defaultGroupPerm: PUB|SUB\n  topicPerms:\n  - topicB=PUB|SUB\n";
    std::fs::write(directory.path().join("conf/plain_acl.yml"), accounts).unwrap();
    let home = directory.path().to_string_lossy().into_owned();
    let builder = Cluster::builder().set("aclEnable", "true").set("rocketmqHome", &home);
    let cluster = builder.start().await.unwrap();
    let signed = |key: &'static str, secret: &'static str| {
        let builder = Client::builder().namesrv(cluster.namesrv_addr());
        builder.credentials(key, secret).connect()
    };
    let right = signed("RocketMQ", "12345678").await.unwrap();
    send(&right, Message::new("topicB", "x")).await.unwrap();
    for (key, secret, topic) in
        [("RocketMQ", "wrong678", "topicB"), ("nobody", "12345678", "topicB"), ("RocketMQ", "12345678", "topicA")]
    {
        let client = signed(key, secret).await.unwrap();
        let words = [cluster.broker_addr(), "access key", "secret"];
        let error = fails(&words, send(&client, Message::new(topic, "x"))).await;
        assert_eq!(error.kind(), ErrorKind::NotPermitted, "{error}");
    }
    let anonymous = client(&cluster).await;
    fails(&[cluster.broker_addr(), "access key"], send(&anonymous, Message::new("topicB", "x"))).await;
    cluster.shutdown().await;
}
