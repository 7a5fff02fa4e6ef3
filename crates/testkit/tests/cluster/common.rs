//! Helpers for the cluster tests.

use std::collections::BTreeSet;
use std::future::Future;
use std::net::SocketAddr;

use raptormq_client::{Client, ConsumeFrom, Consumer, ConsumerBuilder, Message, MessageView, SendReceipt};
use raptormq_protocol::body::KVTable;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::json;
use raptormq_remoting::Request;
pub(crate) use raptormq_testkit::until;
use raptormq_testkit::{Cluster, Peer, TIMEOUT};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

/// Starts a server that calls `serve` for each connection.
pub(crate) async fn server<F>(serve: impl Fn(TcpStream) -> F + Send + 'static) -> SocketAddr
where
    F: Future<Output = ()> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream));
        }
    });
    address
}

/// Waits until the broker has exactly this many suspended pulls.
pub(crate) async fn wait_for_suspended(peer: &Peer, count: usize) {
    until("pulls are suspended", async || runtime_info(peer, "pullRequestsHeld").await == count.to_string()).await;
}

/// A value of the broker's runtime statistics.
pub(crate) async fn runtime_info(peer: &Peer, key: &str) -> String {
    let response = peer.ok(Request::new(RequestCode::GET_BROKER_RUNTIME_INFO)).await;
    let mut info: KVTable = json::from_slice(&response.body).unwrap();
    info.table.remove(key).unwrap()
}

/// A client of the cluster.
pub(crate) async fn client(cluster: &Cluster) -> Client {
    Client::connect(cluster.namesrv_addr()).await.unwrap()
}

/// A message whose body contains its number.
pub(crate) fn numbered(topic: &str, number: usize) -> Message {
    Message::new(topic, format!("message {number}"))
}

/// Sends these messages concurrently, and waits until they are stored.
pub(crate) async fn send_numbered(client: &Client, topic: &str, numbers: std::ops::Range<usize>) -> Vec<SendReceipt> {
    let producer = client.producer("producers").start().await.unwrap();
    let mut acks = Vec::new();
    for number in numbers {
        acks.push(producer.enqueue(numbered(topic, number)).await.unwrap());
    }
    let mut receipts = Vec::new();
    for ack in acks {
        receipts.push(ack.await.unwrap());
    }
    producer.shutdown().await;
    receipts
}

/// The ids of sent messages, which must all be different.
pub(crate) fn ids_sent(receipts: &[SendReceipt]) -> BTreeSet<String> {
    let ids: BTreeSet<String> = receipts.iter().map(|receipt| receipt.message_id.clone()).collect();
    assert_eq!(ids.len(), receipts.len(), "two messages have the same id");
    ids
}

/// The ids of received messages. Fails on a duplicate.
pub(crate) fn ids_received<'m>(messages: impl IntoIterator<Item = &'m MessageView>) -> BTreeSet<String> {
    let mut ids = BTreeSet::new();
    for message in messages {
        assert!(ids.insert(message.message_id().to_owned()), "received twice: {message}");
    }
    ids
}

/// Collects the messages that consumers receive.
pub(crate) struct Inbox {
    sender: mpsc::UnboundedSender<MessageView>,
    messages: mpsc::UnboundedReceiver<MessageView>,
}

impl Inbox {
    pub(crate) fn new() -> Inbox {
        let (sender, messages) = mpsc::unbounded_channel();
        Inbox { sender, messages }
    }

    /// Starts a consumer that begins at the first message and puts everything here.
    pub(crate) async fn consume(&self, client: &Client, group: &str, topic: &str) -> Consumer {
        self.fill(client.consumer(group).subscribe(topic, "*")).await
    }

    /// As [`Inbox::consume`], with a custom consumer.
    pub(crate) async fn fill(&self, consumer: ConsumerBuilder) -> Consumer {
        let sender = self.sender.clone();
        let put = move |message| {
            // The test may have ended.
            let _ = sender.send(message);
            async { Ok(()) }
        };
        consumer.from(ConsumeFrom::First).start(put).await.unwrap()
    }

    /// Waits for the next `count` messages.
    pub(crate) async fn take(&mut self, count: usize) -> Vec<MessageView> {
        let mut taken = Vec::with_capacity(count);
        while taken.len() < count {
            let next = tokio::time::timeout(TIMEOUT, self.messages.recv()).await;
            let have = taken.len();
            taken.push(next.unwrap_or_else(|_| panic!("only {have} of {count} messages were delivered")).unwrap());
        }
        taken
    }

    /// The messages that have arrived and have not been taken.
    pub(crate) fn rest(&mut self) -> Vec<MessageView> {
        std::iter::from_fn(|| self.messages.try_recv().ok()).collect()
    }
}

/// Asserts that a group has committed the end of each queue, so that no message is delivered again.
pub(crate) async fn assert_consumed(cluster: &Cluster, group: &str, topic: &str, queues: i32) {
    let peer = Peer::new(cluster.broker_addr());
    for queue_id in 0..queues {
        let end = peer.max_offset(topic, queue_id).await;
        let at = peer.consumer_offset(group, topic, queue_id).await;
        assert_eq!(at.unwrap_or(0), end, "group {group} in queue {queue_id} of {topic}");
    }
}

/// Changes a broker's settings.
pub(crate) async fn update_settings(peer: &Peer, lines: &'static str) {
    peer.ok(Request::new(RequestCode::UPDATE_BROKER_CONFIG).body(lines)).await;
}

/// Stops the broker, copies its store and starts it again. Returns a function that puts the copy back.
pub(crate) async fn back_up_store(cluster: &mut Cluster) -> impl FnOnce() + use<> {
    cluster.stop_broker().await;
    let (store, copy) = (cluster.store_directory(), cluster.directory().join("backup"));
    assert!(std::process::Command::new("cp").arg("-R").args([&store, &copy]).status().unwrap().success());
    cluster.restart_broker().await.unwrap();
    move || std::fs::remove_dir_all(&store).and_then(|()| std::fs::rename(copy, store)).unwrap()
}
