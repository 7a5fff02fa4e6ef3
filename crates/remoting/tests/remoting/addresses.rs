//! Peer addresses over IPv4, over IPv6 and behind a load balancer.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use raptormq_config::{Networks, TlsConfig, TlsMode, Value as _};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::Head;
use raptormq_remoting::{Acceptor, Client, ClientOptions, Gate, Passwords, Perimeter, Request, reject_requests};
use tokio::io::AsyncReadExt;

use crate::support::*;

const HEADER: &[u8] = b"PROXY TCP4 10.0.2.1 10.0.2.2 1 2\r\n";

#[tokio::test]
async fn a_wildcard_address_listens_on_both_families_and_ipv4_stays_ipv4() {
    if TcpListener::bind("[::1]:0").is_err() {
        assert!(std::env::var_os("CI").is_none(), "loopback has no IPv6");
        return eprintln!("SKIPPED: loopback has no IPv6");
    }
    for every in ["0.0.0.0:0", "[::]:0"] {
        let every: SocketAddr = every.parse().unwrap();
        let (server, seen) = server(|options| options.listen[0].address = every);
        assert_eq!(server.local_addrs()[0].ip(), every.ip());
        let client = Client::new(ClientOptions::default(), Arc::new(()));
        for host in ["127.0.0.1", "[::1]"] {
            let address = format!("{host}:{}", server.local_addrs()[0].port());
            client.call(&address, Request::new(RequestCode(NOW)), LONG).await.unwrap();
            let connection = seen.connections.lock().pop().unwrap();
            assert_eq!(Some(connection.peer_addr()), client.local_addr(&address));
            assert_eq!(connection.local_addr().to_string(), address);
        }
        server.shutdown().await;
    }
}

#[tokio::test]
async fn a_proxy_header_names_the_client_and_the_peer_stays_known() {
    let (server, seen) = server(|_| {});
    let mut other = Raw::served(&server).await;
    for cut in 0..=HEADER.len() {
        let mut raw = Raw::connect(&server).await;
        raw.send(&HEADER[..cut]).await;
        other.round_trip().await;
        raw.send(&[&HEADER[cut..], &request(Head::request(NOW, 1), b"x")].concat()).await;
        assert_eq!(raw.read().await.unwrap().body, b"x");
        let connection = seen.connections.lock().pop().unwrap();
        assert_eq!(connection.client_addr().to_string(), "10.0.2.1:1");
        assert_eq!(connection.peer_addr(), raw.stream.local_addr().unwrap());
    }
    let mut twice = Raw::connect(&server).await;
    twice.send(&HEADER.repeat(2)).await;
    assert_eq!(twice.read().await, None, "a client cannot overrule its load balancer");
    server.shutdown().await;
}

#[tokio::test]
async fn tls_is_accepted_and_enforced_after_a_proxy_header() {
    let keys = TlsConfig { server_mode: TlsMode::Enforcing, ..TlsConfig::default() };
    let (server, _) = server(|options| options.tls = Some(keys));
    let mut raw = Raw::connect(&server).await;
    raw.send(&[HEADER, &client_hello()].concat()).await;
    assert_eq!(tokio::time::timeout(LONG, raw.stream.read_u8()).await.unwrap().unwrap(), 0x16, "the server's hello");
    let mut raw = Raw::connect(&server).await;
    raw.send(&[HEADER, &request(Head::request(NOW, 1), b"")].concat()).await;
    assert_eq!(raw.read().await, None);
    server.shutdown().await;
}

#[tokio::test]
async fn a_public_client_of_a_load_balancer_needs_passwords_or_the_list() {
    for (has_passwords, listed, is_served) in [(false, "", false), (true, "", true), (false, "203.0.113.0/24", true)] {
        let perimeter = Perimeter::new(Networks::read(listed).unwrap(), &[]);
        let gate = Gate { perimeter, passwords: Passwords::new(has_passwords, "someKey") };
        let (server, _) = server(|options| options.gate = gate);
        for header in ["PROXY TCP4 203.0.113.7 10.0.0.1 1 2\r\n", "PROXY TCP6 ::ffff:203.0.113.7 fd00::1 1 2\r\n"] {
            let mut raw = Raw::connect(&server).await;
            raw.send(&[header.as_bytes(), &request(Head::request(NOW, 1), b"x")].concat()).await;
            assert_eq!(raw.read().await.unwrap().body == b"x", is_served, "{has_passwords} {listed} {header}");
        }
        server.shutdown().await;
    }
}

#[tokio::test]
async fn each_request_of_a_rejected_connection_gets_the_reason() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let outsider = "203.0.113.7".parse().unwrap();
    let gate = Gate { passwords: Passwords::Off("someKey"), ..Gate::default() };
    tokio::spawn(async move {
        let acceptor = Acceptor::new(&TlsConfig::default()).unwrap();
        let connection = acceptor.accept(listener.accept().await.unwrap().0).await.unwrap();
        reject_requests(connection, gate.check((outsider, outsider)).unwrap_err()).await;
    });

    let client = Client::new(ClientOptions::default(), Arc::new(()));
    // The last body is more than is ever read.
    for body_bytes in [0, 100_000, 4 << 20] {
        let request = Request::new(RequestCode(NOW)).body(vec![0; body_bytes]);
        let response = client.call(&address, request, LONG).await.unwrap();
        let remark = response.remark.unwrap();
        assert_eq!(response.code, ResponseCode::NO_PERMISSION);
        assert!(["203.0.113.7", "someKey", "allowedNetworks"].iter().all(|word| remark.contains(word)), "{remark}");
    }
}
