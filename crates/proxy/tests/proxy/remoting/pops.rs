//! The flow control of pops at the remoting port.

use futures_util::future::join_all;
use raptormq_protocol::header::PopMessageRequestHeader;

use super::*;

#[tokio::test]
async fn concurrent_pops_beyond_the_limit_get_every_message_as_its_first_attempt() {
    const COUNT: usize = 24;
    let (cluster, proxy) = started(&[("outboxBytesMax", "128KiB")]).await;
    let broker = Peer::new(cluster.broker_addr());
    let peer = client(&proxy);
    // With and without reservations.
    for bytes in [300_000, 200_000] {
        for _ in 0..COUNT {
            broker.send("T", 0, vec![b'x'; bytes]).await;
        }
        let header = PopMessageRequestHeader {
            consumer_group: "G",
            topic: "T",
            max_msg_nums: 1,
            invisible_time: 3_600_000,
            poll_time: 60_000,
            born_time: crate::support::now_ms() - 5000,
            ..Default::default()
        };
        let pop = Request::new(Code::POP_MESSAGE).header(&header).field("bname", "broker-a");
        for response in join_all((0..COUNT).map(|_| peer.ok(pop.clone()))).await {
            assert_eq!(response.body.len() / bytes, 1);
        }
    }
}
