//! The flow control of pulls at the remoting port.

use std::collections::BTreeMap;

use raptormq_testkit::raw::{Outcome, frame};
use raptormq_testkit::requests::Pull;
use raptormq_testkit::{Raw, until};
use serde_json::json;

use super::*;

const PULL_COUNT: usize = 48;
const BODY_BYTES: usize = 1 << 20;
/// Together, the responses are several times as large as these budgets and the socket's buffers.
const SMALL_BUDGETS: [(&str, &str); 3] =
    [("outboxBytesMax", "1MiB"), ("unfinishedBytesMax", "4MiB"), ("grpcMaxInboundMessageSize", "4194304")];

pub(super) fn encoded(request: &Request, opaque: usize) -> Vec<u8> {
    let fields: BTreeMap<_, _> = request.fields.iter().collect();
    let header = json!({
        "code": request.code.0, "language": "JAVA", "version": 475, "opaque": opaque, "flag": 0, "extFields": fields
    });
    frame(header.to_string().as_bytes(), &[])
}

/// Sends long polls on one connection, and returns when the broker has suspended them all.
pub(super) async fn suspend_pulls(consumer: &mut Raw, broker: &Peer, pull_count: usize) {
    for opaque in 0..pull_count {
        consumer.say(&encoded(&long_poll(), opaque)).await;
    }
    broker.wait_for_suspended(pull_count).await;
}

/// Reads responses until each pull has returned a message, and repeats the pulls that are told to.
pub(super) async fn receive_for_each_pull(consumer: &mut Raw, pull_count: usize) {
    let mut received_count = 0;
    until("every pull has returned the message", async || {
        match consumer.outcome().await {
            Outcome::Answered(ResponseCode::SUCCESS, _) => received_count += 1,
            Outcome::Answered(ResponseCode::PULL_RETRY_IMMEDIATELY, _) => consumer.say(&encoded(&long_poll(), 0)).await,
            unexpected => panic!("{unexpected:?} after {received_count} responses"),
        }
        received_count == pull_count
    })
    .await;
}

#[tokio::test]
async fn pulls_that_complete_at_once_are_slowed_down_and_keep_their_connection() {
    let (cluster, proxy) = started(&SMALL_BUDGETS).await;
    let broker = Peer::new(cluster.broker_addr());
    let mut consumer = Raw::connect(&proxy.remoting_address().unwrap().to_string()).await.unwrap();
    suspend_pulls(&mut consumer, &broker, PULL_COUNT).await;
    broker.send("T", 0, vec![b'x'; BODY_BYTES]).await;
    broker.wait_for_suspended(0).await;

    // The consumer reads nothing while another client is served the same amount.
    let other = client(&proxy);
    for _ in 0..PULL_COUNT {
        assert!(other.ok(long_poll()).await.body.len() > BODY_BYTES);
    }

    receive_for_each_pull(&mut consumer, PULL_COUNT).await;
}

/// The running information of a Java consumer that subscribes to one tag of T.
const REPORT: &[u8] = br#"{"mqTable":{{"brokerName":"broker-a","queueId":0,"topic":"T"}:{"commitOffset":0}},"subscriptionSet":[
    {"codeSet":[-795015792],"expressionType":"TAG","subString":"wanted","subVersion":7,"tagsSet":["wanted"],"topic":"T"}]}"#;

fn pull_without_subscription(sub_version: i64) -> Request {
    let pull = Pull { group: "G", flags: 0, expression: "", sub_version, ..Pull::new("T", 0) };
    pull.request().field("bname", "broker-a")
}

#[tokio::test]
async fn a_consumer_that_pulls_before_its_first_heartbeat_is_asked_for_its_subscriptions() {
    let (cluster, proxy) = started(&[]).await;
    let broker = Peer::new(cluster.broker_addr());
    for tag in ["other", "wanted"] {
        broker.send_tagged("T", 0, tag, tag).await;
    }

    let consumer = Peer::responding(proxy.remoting_address().unwrap().to_string(), REPORT);
    for _ in 0..2 {
        assert_eq!(Pulled::of(consumer.ok(pull_without_subscription(7)).await).texts(), ["wanted"]);
    }
    let requests = Vec::from_iter(consumer.unread_notices().await.into_iter().map(|notice| notice.code));
    assert_eq!(requests, [Code::GET_CONSUMER_RUNNING_INFO]);

    let (code, _) = consumer.rejected(pull_without_subscription(8)).await;
    assert_eq!(code, ResponseCode::SUBSCRIPTION_NOT_EXIST, "the consumer has subscribed again since its report");

    let forbid = Request::new(Code::UPDATE_AND_GET_GROUP_FORBIDDEN).field("group", "G").field("topic", "T");
    broker.ok(forbid.field("readable", "false")).await;
    assert_eq!(consumer.rejected(pull_without_subscription(7)).await.0, ResponseCode::NO_PERMISSION);
}

#[tokio::test]
async fn a_consumer_that_reports_no_subscriptions_gets_the_rejection_of_its_broker() {
    let (_cluster, proxy) = started(&[]).await;
    let consumer = Peer::responding(proxy.remoting_address().unwrap().to_string(), b"not JSON");
    assert_eq!(consumer.rejected(pull_without_subscription(7)).await.0, ResponseCode::SUBSCRIPTION_NOT_EXIST);
}

#[tokio::test]
async fn a_proxy_that_stops_responds_to_long_polls_before_it_closes_their_connection() {
    let (cluster, proxy) = started(&[]).await;
    let mut consumer = Raw::connect(&proxy.remoting_address().unwrap().to_string()).await.unwrap();
    consumer.say(&encoded(&long_poll(), 0)).await;
    Peer::new(cluster.broker_addr()).wait_for_suspended(1).await;

    let (_, outcome) = tokio::join!(crate::stopping::stop(proxy), consumer.outcome());
    assert!(matches!(outcome, Outcome::Answered(ResponseCode::SERVICE_NOT_AVAILABLE, _)), "{outcome:?}");
}
