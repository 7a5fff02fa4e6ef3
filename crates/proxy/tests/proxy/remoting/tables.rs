//! Responses that are larger than a frame.

use raptormq_protocol::body::ConsumerConnection;
use raptormq_protocol::code::{RequestCode as Code, ResponseCode};
use raptormq_protocol::json;
use raptormq_protocol::tables::FLAG_ACCEPTS_PARTS;
use raptormq_remoting::{Request, Response};
use raptormq_testkit::raw::{self, Outcome, Raw};
use raptormq_testkit::{Cluster, Peer};

use super::{call_until, client, heartbeat};
use crate::ports::proxy;

#[tokio::test]
async fn a_table_passes_in_parts_only_to_a_client_that_accepts_them() {
    let cluster = Cluster::builder().set("frameBytesMax", "2048").start().await.unwrap();
    Peer::new(cluster.broker_addr()).create_topic("T", 1).await;
    let members: Vec<_> = (0..12).map(|_| Peer::new(cluster.broker_addr())).collect();
    for (number, member) in members.iter().enumerate() {
        member.ok(heartbeat(&format!("{number:0>200}"), &["T"])).await;
    }
    let proxy = proxy(cluster.namesrv_addr(), &[("frameBytesMax", "2048")]);

    let request = Request::new(Code::GET_CONSUMER_CONNECTION_LIST).field("consumerGroup", "G");
    let response = call_until(&client(&proxy), request, Response::is_success).await;
    let listed: ConsumerConnection = json::from_slice(&response.body).unwrap();
    assert_eq!(listed.connection_set.len(), members.len());

    for (flag, second_code) in
        [(FLAG_ACCEPTS_PARTS, ResponseCode::SUCCESS), (0, ResponseCode::REQUEST_CODE_NOT_SUPPORTED)]
    {
        let mut socket = Raw::connect(&proxy.remoting_address().unwrap().to_string()).await.unwrap();
        let code = Code::GET_CONSUMER_CONNECTION_LIST.0;
        let header = format!(r#"{{"code":{code},"flag":{flag},"extFields":{{"consumerGroup":"G"}}}}"#);
        socket.say(&raw::frame(header.as_bytes(), b"")).await;
        assert_eq!(socket.outcome().await, Outcome::Answered(ResponseCode::SUCCESS, String::new()));
        // The rejection of this request follows all frames of the table.
        socket.say(&raw::frame(br#"{"code":7777}"#, b"")).await;
        assert!(matches!(socket.outcome().await, Outcome::Answered(code, _) if code == second_code), "flag {flag}");
    }
}
