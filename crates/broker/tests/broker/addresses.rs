//! IPv6 addresses, and the addresses of clients behind a load balancer, in messages and white lists.

use raptormq_protocol::code::RequestCode;
use raptormq_remoting::Request;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};

use crate::support::{Peer, Pull, Rig, messages};

/// A client whose load balancer reports the address `ip` through the PROXY protocol.
async fn proxied(rig: &Rig, ip: &str) -> Peer {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peer = Peer::new(listener.local_addr().unwrap().to_string());
    let mut broker = TcpStream::connect(("127.0.0.1", rig.settings.server.listen_port)).await.unwrap();
    broker.write_all(format!("PROXY TCP4 {ip} 127.0.0.1 7 8\r\n").as_bytes()).await.unwrap();
    tokio::spawn(async move { tokio::io::copy_bidirectional(&mut listener.accept().await?.0, &mut broker).await });
    peer
}

#[tokio::test]
async fn messages_name_their_client_and_their_broker() {
    let rig = Rig::with(|settings| settings.broker.broker_ip1 = "[::1]".into());
    rig.peer().try_send("T", "direct").await;
    proxied(&rig, "10.0.2.1").await.try_send("T", "proxied").await;
    let stored = messages(&rig.peer().try_pull(Pull::new("T", 0)).await);
    let born: Vec<_> = stored.iter().map(|message| message.born_host.ip().to_string()).collect();
    assert_eq!(born, ["127.0.0.1", "10.0.2.1"]);
    assert_eq!(stored[0].store_host.ip().to_string(), "::1");
}

#[tokio::test]
async fn a_white_list_must_have_both_the_client_and_its_load_balancer() {
    for (white, is_allowed) in [("192.0.2.1", false), ("127.0.0.1", false), ("127.0.0.1, 192.0.2.1", true)] {
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir(home.path().join("conf")).unwrap();
        std::fs::write(home.path().join("conf/plain_acl.yml"), format!("globalWhiteRemoteAddresses: [{white}]\n"))
            .unwrap();
        let rig = Rig::with(|settings| {
            settings.broker.acl_enable = true;
            settings.broker.rocketmq_home = home.path().to_string_lossy().into_owned();
        });
        let response = proxied(&rig, "192.0.2.1").await.call(Request::new(RequestCode::GET_BROKER_CONFIG)).await;
        assert_eq!(response.is_success(), is_allowed, "{white}: {:?}", response.remark);
    }
}
