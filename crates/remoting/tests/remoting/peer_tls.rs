//! The negotiation of TLS between the brokers of a group.

use std::io::{self, ErrorKind};
use std::time::Duration;

use raptormq_config::TlsMode::{Enforcing, Permissive};
use raptormq_config::{TlsClientAuth, TlsConfig, TlsMode};
use raptormq_remoting::{PeerStream, PeerTls};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::support::LONG;
use crate::tls::{Files, trusting_all};

fn peer(mode: TlsMode, keys: &TlsConfig) -> PeerTls {
    PeerTls::new(mode, keys).unwrap().unwrap()
}

async fn listener() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").await.unwrap()
}

async fn connect(client: &PeerTls, listener: &TcpListener, host: &str) -> io::Result<PeerStream> {
    let address = listener.local_addr().unwrap();
    let stream = TcpStream::connect(address).await.unwrap();
    timeout(LONG, client.connect(stream, &format!("{host}:{}", address.port()))).await.unwrap()
}

/// The first connection that is more than a probe.
async fn accept(server: &PeerTls, listener: &TcpListener) -> io::Result<PeerStream> {
    loop {
        match server.accept(listener.accept().await.unwrap().0).await {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {}
            accepted => return accepted,
        }
    }
}

/// The client's end and the server's.
async fn negotiate(client: &PeerTls, server: &PeerTls, host: &str) -> [io::Result<PeerStream>; 2] {
    let listener = listener().await;
    tokio::join!(connect(client, &listener, host), accept(server, &listener)).into()
}

fn rejection(result: io::Result<PeerStream>) -> String {
    let error = result.err().expect("the negotiation fails");
    assert_eq!(error.kind(), ErrorKind::InvalidData, "{error}");
    error.to_string()
}

/// A RocketMQ master interprets any eight bytes as an acknowledged offset, and never forgets the highest one.
#[tokio::test]
async fn a_master_without_tls_never_receives_a_whole_report() {
    let listener = listener().await;
    for mode in [Enforcing, Permissive] {
        let master = async {
            let mut received = Vec::new();
            listener.accept().await.unwrap().0.read_to_end(&mut received).await.unwrap();
            received.len()
        };
        let client = peer(mode, &trusting_all());
        let (connected, received) = tokio::join!(connect(&client, &listener, "127.0.0.1"), master);
        assert!(received < 8, "{received} bytes");
        if mode == Enforcing {
            assert!(rejection(connected).contains("haTlsMode=enforcing"));
        } else {
            connected.unwrap().write_i64(42).await.unwrap();
            assert_eq!(listener.accept().await.unwrap().0.read_i64().await.unwrap(), 42);
        }
    }
}

#[tokio::test]
async fn a_slow_server_is_not_mistaken_for_one_without_tls() {
    let (listener, tls) = (listener().await, peer(Permissive, &trusting_all()));
    let server = async {
        let mut first = listener.accept().await.unwrap().0;
        // Responds only after the client has closed its side.
        first.read_to_end(&mut Vec::new()).await.unwrap();
        first.write_u8(b'T').await.unwrap();
        accept(&tls, &listener).await
    };
    let (client, server) = tokio::join!(connect(&tls, &listener, "127.0.0.1"), server);
    assert!(client.unwrap().is_encrypted() && server.unwrap().is_encrypted());
}

#[tokio::test]
async fn plain_text_is_accepted_unchanged_unless_tls_is_enforced() {
    let listener = listener().await;
    let offered = async |mode, bytes: &[u8]| {
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        client.write_all(bytes).await.unwrap();
        let keys = TlsConfig { server_handshake_timeout_millis: 100, ..trusting_all() };
        accept(&peer(mode, &keys), &listener).await
    };
    let mut plain = offered(Permissive, &7_i64.to_be_bytes()).await.unwrap();
    assert_eq!((plain.is_encrypted(), plain.read_i64().await.unwrap()), (false, 7));
    assert!(rejection(offered(Enforcing, &[0; 8]).await).contains("plain text, and this broker has haTlsMode"));
    assert!(rejection(offered(Permissive, &[0xF7; 8]).await).contains("invalid TLS offer"));
    assert!(rejection(offered(Permissive, b"\xF7RMQTLSno record").await).contains("invalid TLS record"));
    assert!(rejection(offered(Permissive, b"\xF7RMQTLS").await).contains("tls.server.handshakeTimeoutMillis=100"));
    assert!(PeerTls::new(TlsMode::Disabled, &trusting_all()).unwrap().is_none());
}

#[tokio::test]
async fn a_rejected_certificate_is_an_error_on_both_sides_and_no_reason_for_plain_text() {
    let files = Files::new();
    files.authority("a");
    files.authority("b");
    let server = TlsConfig {
        server_need_client_auth: TlsClientAuth::Require,
        server_auth_client: true,
        server_trust_cert_path: files.path("a.ca"),
        ..files.server_keys("a")
    };
    let server = peer(Permissive, &server);
    let client = |trusted, own| {
        let keys = files.client_keys(trusted, own);
        peer(Permissive, &TlsConfig { test_mode_enable: true, client_verify_hostname: Some(true), ..keys })
    };
    for end in negotiate(&client("a", Some("a")), &server, "broker.example").await {
        assert!(end.unwrap().is_encrypted());
    }
    for (client, host, key) in [
        (client("b", Some("a")), "broker.example", "tls.client.trustCertPath"),
        (client("a", Some("a")), "other.example", "tls.client.verifyHostname"),
        (client("a", Some("b")), "broker.example", "tls.server.trustCertPath"),
        (client("a", None), "broker.example", "tls.client.certPath"),
    ] {
        for reason in negotiate(&client, &server, host).await.map(rejection) {
            assert!(reason.contains("haTlsMode") && reason.contains(key), "{key}: {reason}");
        }
    }
}

#[tokio::test]
async fn a_renewed_certificate_is_used_for_new_connections() {
    let files = Files::new();
    files.authority("a");
    let server = peer(Enforcing, &files.server_keys("a"));
    files.authority("a");
    let client = peer(Enforcing, &TlsConfig { test_mode_enable: true, ..files.client_keys("a", None) });
    raptormq_wait::until("the renewed authority", async || negotiate(&client, &server, "127.0.0.1").await[0].is_ok())
        .await;
}

/// Replication and elections never flush, and cancel reads to send heartbeats.
#[tokio::test]
async fn records_that_a_full_socket_did_not_take_are_sent_while_the_writer_reads() {
    let tls = peer(Enforcing, &trusting_all());
    let [mut writer, mut reader] = negotiate(&tls, &tls, "127.0.0.1").await.map(Result::unwrap);
    let (chunk, mut written) = (vec![7; 100_000], 0);
    while let Ok(count) = timeout(Duration::from_millis(100), writer.write(&chunk)).await {
        written += count.unwrap();
    }
    let reading = async {
        let (mut buffer, mut read) = (vec![0; 70_000], 0);
        while read < written {
            let Ok(count) = timeout(Duration::from_millis(1), reader.read(&mut buffer)).await else { continue };
            let count = count.unwrap();
            assert!(count > 0 && buffer[..count].iter().all(|byte| *byte == 7));
            read += count;
        }
        reader.write_u64(read as u64).await.unwrap();
    };
    let (acknowledged, ()) = timeout(LONG, async { tokio::join!(writer.read_u64(), reading) }).await.unwrap();
    assert_eq!(acknowledged.unwrap(), written as u64);
}
