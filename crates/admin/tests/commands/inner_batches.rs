//! Commands and consumers read the messages of a batch that a `BatchCQ` topic stores as one record.

use raptormq_client::Client;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::SendMessageRequestHeaderV2;
use raptormq_protocol::message::batch::{self, InnerMessage};
use raptormq_remoting::Request;
use raptormq_testkit::{Cluster, Peer, TIMEOUT};

use crate::cluster::ok;

const BODIES: [&str; 3] = ["first", "second", "third"];

/// Also returns the batch's offset id.
async fn cluster_with_batch() -> (Cluster, String) {
    let cluster = Cluster::start().await.unwrap();
    ok(&cluster, "updateTopic -c DefaultCluster -t Events -r 1 -w 1 -a +queue.type=BatchCQ").await;
    let mut body = Vec::new();
    for text in BODIES {
        let properties = format!("UNIQ_KEY\u{1}{text}\u{2}");
        batch::encode(&InnerMessage { flag: 0, body: text.as_bytes(), properties: &properties }, &mut body).unwrap();
    }
    let header = SendMessageRequestHeaderV2 {
        producer_group: "senders",
        topic: "Events",
        default_topic: "TBW102",
        properties: Some("UNIQ_KEY\u{1}whole\u{2}"),
        batch: Some(true),
        ..SendMessageRequestHeaderV2::default()
    };
    let request = Request::new(RequestCode::SEND_BATCH_MESSAGE).header(&header).body(body);
    let sent = Peer::new(cluster.broker_addr()).ok(request).await;
    (cluster, sent.fields.get("msgId").unwrap().to_owned())
}

#[tokio::test]
async fn commands_print_the_messages_of_a_batch() {
    let (cluster, offset_id) = cluster_with_batch().await;
    let broker = cluster.broker_name();
    for (line, label, expected) in [
        ("printMsg -t Events".to_owned(), "BODY:", &BODIES[..]),
        (format!("consumeMessage -t Events -b {broker} -i 0 -o 1 -c 1"), "BODY:", &BODIES[1..2]),
        (format!("queryMsgByOffset -t Events -b {broker} -i 0 -o 2 -f UTF-8"), "Message Body:", &BODIES[2..]),
        (format!("queryMsgById -t Events -i {offset_id} -f UTF-8"), "Message Body:", &BODIES[..]),
        ("queryMsgById -t Events -i whole -f UTF-8".to_owned(), "Message Body:", &BODIES[..]),
    ] {
        let printed = ok(&cluster, &line).await;
        let bodies = Vec::from_iter(printed.lines().filter_map(|row| Some(row.split_once(label)?.1.trim())));
        assert_eq!(bodies, expected, "{line}");
    }
}

#[tokio::test]
async fn a_consumer_continues_within_a_batch() {
    let (cluster, _) = cluster_with_batch().await;
    ok(&cluster, "updateSubGroup -c DefaultCluster -g readers").await;
    let client = Client::connect(cluster.namesrv_addr()).await.unwrap();
    let (queue, address) = client.admin().subscribe_queues("Events").await.unwrap().remove(0);
    client.admin().commit_offset(&address, "readers", &queue, 1).await.unwrap();
    let consumer = client.pull_consumer("readers").subscribe("Events", "*").start().await.unwrap();
    let received = consumer.poll(TIMEOUT).await.unwrap();
    assert_eq!(Vec::from_iter(received.iter().map(|message| String::from_utf8_lossy(message.body()))), BODIES[1..]);
}
