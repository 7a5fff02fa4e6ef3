//! The flow control of pulls at the remoting port.

use std::collections::BTreeMap;

use raptormq_testkit::raw::{Outcome, frame};
use raptormq_testkit::{Raw, until};
use serde_json::json;

use super::*;

const PULL_COUNT: usize = 48;
const BODY_BYTES: usize = 1 << 20;
/// Together, the responses are several times as large as these budgets and the socket's buffers.
const SMALL_BUDGETS: [(&str, &str); 3] =
    [("outboxBytesMax", "1MiB"), ("unfinishedBytesMax", "4MiB"), ("grpcMaxInboundMessageSize", "4194304")];

fn encoded(request: &Request, opaque: usize) -> Vec<u8> {
    let fields: BTreeMap<_, _> = request.fields.iter().collect();
    let header = json!({
        "code": request.code.0, "language": "JAVA", "version": 475, "opaque": opaque, "flag": 0, "extFields": fields
    });
    frame(header.to_string().as_bytes(), &[])
}

#[tokio::test]
async fn pulls_that_complete_at_once_are_slowed_down_and_keep_their_connection() {
    let (cluster, proxy) = started(&SMALL_BUDGETS).await;
    let broker = Peer::new(cluster.broker_addr());
    let mut consumer = Raw::connect(&proxy.remoting_address().unwrap().to_string()).await.unwrap();
    for opaque in 0..PULL_COUNT {
        consumer.say(&encoded(&long_poll(), opaque)).await;
    }
    broker.wait_for_suspended(PULL_COUNT).await;
    broker.send("T", 0, vec![b'x'; BODY_BYTES]).await;
    broker.wait_for_suspended(0).await;

    // The consumer reads nothing while another client is served the same amount.
    let other = client(&proxy);
    for _ in 0..PULL_COUNT {
        assert!(other.ok(long_poll()).await.body.len() > BODY_BYTES);
    }

    let mut received_count = 0;
    until("every pull has returned the message", async || {
        match consumer.outcome().await {
            Outcome::Answered(ResponseCode::SUCCESS, _) => received_count += 1,
            Outcome::Answered(ResponseCode::SYSTEM_BUSY, _) => consumer.say(&encoded(&long_poll(), 0)).await,
            unexpected => panic!("{unexpected:?} after {received_count} responses"),
        }
        received_count == PULL_COUNT
    })
    .await;
}
