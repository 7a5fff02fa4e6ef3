//! The two ports: protocols, limits, health checks and shutdown.

use std::net::SocketAddr;
use std::time::Duration;

use raptormq_config::{Environment, Properties, ProxySettings};
use raptormq_grpc::messaging_service_server::SERVICE_NAME;
use raptormq_proxy::RunningProxy;
use raptormq_testkit::{Cluster, TIMEOUT, free_broker_port};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::Streaming;
use tonic::transport::Endpoint;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

/// HTTP/2's preface and an empty SETTINGS frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const PING_FRAME: &[u8] = b"\0\0\x08\x06\0\0\0\0\0any text";
const PING: u8 = 6;
const GOAWAY: u8 = 7;

/// A proxy in cluster mode on free ports.
pub(crate) fn proxy(namesrv: &str, keys: &[(&str, &str)]) -> RunningProxy {
    let defaults =
        [("bindAddress", "127.0.0.1"), ("grpcServerPort", "0"), ("remotingListenPort", "0"), ("namesrvAddr", namesrv)];
    let mut settings = ProxySettings::new(&Environment::default());
    // Extends all timeouts towards brokers, in case the machine stalls.
    settings.client.connect_timeout_millis = 60_000;
    let remarks = settings.load(&Properties::from_pairs("test", defaults.iter().chain(keys).copied())).unwrap();
    assert_eq!(remarks.unknown, "");
    raptormq_proxy::start(settings, None).unwrap()
}

/// A proxy whose name server is down, with the addresses of its gRPC port and its remoting port.
fn without_name_server(keys: &[(&str, &str)]) -> (RunningProxy, [SocketAddr; 2]) {
    let proxy = proxy(&format!("127.0.0.1:{}", free_broker_port()), keys);
    let ports = [proxy.grpc_address().unwrap(), proxy.remoting_address().unwrap()];
    (proxy, ports)
}

/// Connects and writes each part in a separate packet. Write errors are ignored.
async fn connect_and_write(address: SocketAddr, parts: impl IntoIterator<Item = &[u8]>) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.set_nodelay(true).unwrap();
    for part in parts {
        drop(stream.write_all(part).await);
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    stream
}

/// Whether an HTTP/2 frame of this type arrives before the connection ends.
async fn receives_frame(stream: &mut TcpStream, frame_type: u8) -> bool {
    let mut head = [0; 9];
    while timeout(TIMEOUT, stream.read_exact(&mut head)).await.unwrap().is_ok() {
        stream.read_exact(&mut vec![0; u16::from_be_bytes([head[1], head[2]]).into()]).await.unwrap();
        if head[3] == frame_type {
            return true;
        }
    }
    false
}

async fn watch(address: SocketAddr, service: &str) -> Streaming<HealthCheckResponse> {
    let channel = Endpoint::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap();
    HealthClient::new(channel).watch(HealthCheckRequest { service: service.to_owned() }).await.unwrap().into_inner()
}

async fn next(watch: &mut Streaming<HealthCheckResponse>) -> Option<ServingStatus> {
    timeout(TIMEOUT, watch.message()).await.unwrap().unwrap().map(|response| response.status())
}

#[tokio::test]
async fn both_ports_serve_http2_after_any_proxy_header_however_fragmented() {
    let (_proxy, ports) = without_name_server(&[]);
    let version_2 = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\x0a\0\x02\x01\x0a\0\x02\x02\0\x07\0\x08";
    for header in [&b""[..], b"PROXY TCP4 10.0.2.1 10.0.2.2 7 8\r\n", version_2] {
        let bytes = [header, PREFACE, PING_FRAME].concat();
        for (port, piece) in ports.into_iter().flat_map(|port| [(port, 1), (port, bytes.len())]) {
            assert!(
                receives_frame(&mut connect_and_write(port, bytes.chunks(piece)).await, PING).await,
                "{header:?} in pieces of {piece}"
            );
        }
    }
}

#[tokio::test]
async fn a_public_client_of_a_proxy_without_passwords_may_only_check_its_health() {
    for (listed, expected) in [("", tonic::Code::PermissionDenied), ("203.0.113.7", tonic::Code::Ok)] {
        let (_proxy, [grpc, _]) = without_name_server(&[("allowedNetworks", listed)]);
        let balancer = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = Endpoint::from_shared(format!("http://{}", balancer.local_addr().unwrap())).unwrap();
        let mut server = connect_and_write(grpc, [&b"PROXY TCP4 203.0.113.7 10.0.0.1 7 8\r\n"[..]]).await;
        tokio::spawn(async move { tokio::io::copy_bidirectional(&mut balancer.accept().await?.0, &mut server).await });

        let mut client = HealthClient::new(endpoint.connect().await.unwrap());
        client.check(HealthCheckRequest::default()).await.unwrap();
        let status = client.watch(HealthCheckRequest::default()).await.err().unwrap_or_else(|| tonic::Status::ok(""));
        assert_eq!(status.code(), expected);
        assert_eq!(status.message().contains("allowedNetworks"), listed.is_empty());
    }
}

#[tokio::test]
async fn pings_without_calls_are_all_acknowledged() {
    let (_proxy, [grpc, _]) = without_name_server(&[]);
    let mut stream = connect_and_write(grpc, [PREFACE]).await;
    for _ in 0..20 {
        stream.write_all(PING_FRAME).await.unwrap();
        assert!(receives_frame(&mut stream, PING).await);
    }
}

#[tokio::test]
async fn connections_with_an_unsupported_protocol_are_closed() {
    let (_proxy, [grpc, remoting]) = without_name_server(&[("enableRemotingLocalProxyGrpc", "false")]);
    let (_enforcing, [encrypted, _]) = without_name_server(&[("tls.server.mode", "enforcing")]);
    for (port, before) in [(remoting, ""), (encrypted, ""), (grpc, "GET / HTTP/1.1\r\n\r\n"), (grpc, "PROXY what\r\n")]
    {
        assert!(
            !receives_frame(&mut connect_and_write(port, [before.as_bytes(), PREFACE, PING_FRAME]).await, PING).await,
            "{port} {before}"
        );
    }
}

#[tokio::test]
async fn connections_are_limited_over_both_ports() {
    let (_proxy, [grpc, remoting]) = without_name_server(&[("connectionsMax", "1")]);
    let is_served = async || receives_frame(&mut connect_and_write(remoting, [PREFACE, PING_FRAME]).await, PING).await;
    let mut first = connect_and_write(grpc, [PREFACE, PING_FRAME]).await;
    assert!(receives_frame(&mut first, PING).await);
    assert!(!is_served().await);
    drop(first);
    timeout(TIMEOUT, async { while !is_served().await {} }).await.unwrap();
}

#[tokio::test]
async fn silent_and_idle_connections_are_closed() {
    let (_proxy, [grpc, _]) = without_name_server(&[("grpcClientIdleTimeMills", "300")]);
    for begun in [&b""[..], b"PROXY TC", &PREFACE[..10]] {
        assert!(!receives_frame(&mut connect_and_write(grpc, [begun]).await, GOAWAY).await);
    }
    // If the machine stalls, the preface arrives too late.
    timeout(TIMEOUT, async { while !receives_frame(&mut connect_and_write(grpc, [PREFACE]).await, GOAWAY).await {} })
        .await
        .unwrap();
    let (_proxy, [grpc, _]) = without_name_server(&[("tls.server.handshakeTimeoutMillis", "100")]);
    assert!(!receives_frame(&mut connect_and_write(grpc, [&b"\x16\x03\x01"[..]]).await, GOAWAY).await);
}

#[tokio::test]
async fn health_follows_the_brokers_and_shutdown_does_not_wait_for_an_unresponsive_client() {
    let mut cluster = Cluster::start().await.unwrap();
    cluster.stop_broker().await;
    cluster.stop_name_server().await;
    let proxy = proxy(cluster.namesrv_addr(), &[("grpcShutdownTimeSeconds", "600")]);
    let grpc = proxy.grpc_address().unwrap();
    assert_eq!(next(&mut watch(grpc, "").await).await, Some(ServingStatus::Serving));
    let mut messaging = watch(proxy.remoting_address().unwrap(), SERVICE_NAME).await;
    assert_eq!(next(&mut messaging).await, Some(ServingStatus::NotServing));
    cluster.start_name_server().await.unwrap();
    cluster.restart_broker().await.unwrap();
    assert_eq!(next(&mut messaging).await, Some(ServingStatus::Serving));

    let mut unresponsive = connect_and_write(grpc, [PREFACE, PING_FRAME]).await;
    assert!(receives_frame(&mut unresponsive, PING).await);
    let stopping = std::thread::spawn(|| proxy.stop());
    assert_eq!(next(&mut messaging).await, Some(ServingStatus::NotServing));
    assert!(receives_frame(&mut unresponsive, GOAWAY).await);
    while receives_frame(&mut unresponsive, GOAWAY).await {}
    stopping.join().unwrap();
}
