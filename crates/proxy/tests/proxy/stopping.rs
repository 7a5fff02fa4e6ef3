//! A proxy that stops moves its clients to another, and fails none of their calls.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;

use futures_util::future::join_all;
use raptormq_grpc as pb;
use raptormq_grpc::receive_message_response::Content;
use raptormq_grpc::telemetry_command::Command;
use raptormq_protocol::code::RequestCode;
use raptormq_proxy::RunningProxy;
use raptormq_testkit::Impostor;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::lite::{lite, lite_fixture, synced};
use crate::receiving::{ack, fixture, receive, receive_request, store, take, wait_for_pops};
use crate::support::*;

const KEYS: [(&str, &str); 3] = [
    ("grpcShutdownTimeSeconds", "600"),
    ("defaultInvisibleTimeMills", "600000"),
    ("grpcClientConsumerMaxLongPollingTimeoutMillis", "600000"),
];

pub(crate) async fn stop(proxy: RunningProxy) {
    let stopping = std::thread::spawn(|| proxy.stop());
    until("the stop", async || stopping.is_finished()).await;
    stopping.join().unwrap();
}

/// One address for several proxies. Each new connection goes to the current backend.
async fn load_balancer(backend: watch::Receiver<SocketAddr>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let backend = *backend.borrow();
            let mut proxy = TcpStream::connect(backend).await.unwrap();
            [&client, &proxy].iter().for_each(|stream| stream.set_nodelay(true).unwrap());
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut proxy).await });
        }
    });
    address
}

/// `unrefused!(client.rpc(message))` makes a call as gRPC libraries do: it is repeated only if GOAWAY kept it from
/// reaching the server.
macro_rules! unrefused {
    ($client:ident.$rpc:ident($message:expr)) => {
        loop {
            match Box::pin($client.stub().$rpc($client.request($message.clone()))).await {
                Ok(response) => break response.into_inner(),
                Err(error) => {
                    let cause = format!("{error:?}");
                    assert!(["GoAway", "Canceled", "ChannelClosed"].iter().any(|one| cause.contains(one)), "{cause}");
                }
            }
        }
    };
}

/// Receives and acknowledges. Never returns.
async fn consume(client: &Client, request: pb::ReceiveMessageRequest, received: &RefCell<Vec<String>>) {
    loop {
        let (mut parts, mut entries) = (unrefused!(client.receive_message(request)), Vec::new());
        while let Some(part) = parts.message().await.unwrap() {
            match part.content.unwrap() {
                Content::Status(status) => assert!([20000, 40401].contains(&status.code), "{status:?}"),
                Content::Message(message) => {
                    let pb::SystemProperties { message_id, receipt_handle, .. } = message.system_properties.unwrap();
                    entries.push(pb::AckMessageEntry {
                        message_id,
                        receipt_handle: receipt_handle.unwrap(),
                        lite_topic: None,
                    });
                }
                Content::DeliveryTimestamp(_) => {}
            }
        }
        if !entries.is_empty() {
            let topic = request.message_queue.clone().unwrap().topic;
            let ack = pb::AckMessageRequest { group: request.group.clone(), topic, entries };
            assert_eq!(unrefused!(client.ack_message(ack)).status, Some(pb::Status::ok()));
            received.borrow_mut().extend(ack.entries.into_iter().map(|entry| entry.message_id));
        }
    }
}

#[tokio::test]
async fn a_rolling_restart_under_load_fails_no_call() {
    let fixture = lite_fixture(Mode::Cluster, &[], &[]).await;
    fixture.topic("U", "NORMAL", Queues { read: 1, write: 1, perm: 6 }).await;
    let start = || proxy(&fixture.cluster, Mode::Cluster, &KEYS);
    let (mut serving, mut standby) = (start(), start());
    let backend = watch::Sender::new(serving.grpc_address().unwrap());
    let address = load_balancer(backend.subscribe()).await;

    let ordinary = |group, auto_renew| {
        receive_request(|one| {
            (one.group, one.message_queue, one.auto_renew) = (pb::resource(group), queue("U"), auto_renew)
        })
    };
    let requests = [ordinary("simple", false), ordinary("push", true), receive_request(|one| one.auto_renew = true)];
    let consumers = ["simple", "push", "lite"].map(|id| (Client::at(address, id), RefCell::default()));
    synced(&consumers[2].0, pb::LiteSubscriptionAction::CompleteAdd, &["a"]).await;
    let consuming = consumers.iter().zip(requests).map(|((client, ids), request)| consume(client, request, ids));

    let (sent, is_done) = (Cell::new(0), Cell::new(false));
    let slowest = || consumers.iter().map(|(_, ids)| ids.borrow().len()).min().unwrap();
    let producing = async {
        let client = Client::at(address, "producer");
        while !is_done.get() {
            let id = sent.get().to_string();
            for message in [plain("U", &id), lite("a", &id)] {
                let request = pb::SendMessageRequest { messages: vec![message] };
                assert_eq!(unrefused!(client.send_message(request)).status, Some(pb::Status::ok()));
            }
            sent.set(sent.get() + 1);
        }
    };
    let progress = async || {
        let goal = sent.get() + 10;
        until("ten more messages at each consumer", async || slowest() >= goal).await;
    };
    let restarting = async {
        for _ in 0..2 {
            progress().await;
            backend.send_replace(standby.grpc_address().unwrap());
            stop(serving).await;
            (serving, standby) = (standby, start());
        }
        progress().await;
        is_done.set(true);
        (serving, standby)
    };
    let scenario = async {
        let ((), _running) = tokio::join!(producing, restarting);
        until("all messages", async || slowest() >= sent.get()).await;
    };
    tokio::select! {
        _ = join_all(consuming) => unreachable!(),
        () = Box::pin(scenario) => {}
    }
    for (_, ids) in consumers {
        let mut numbers: Vec<usize> = ids.take().iter().map(|id| id.parse().unwrap()).collect();
        numbers.sort_unstable();
        assert_eq!(numbers, Vec::from_iter(0..sent.get()));
    }
}

#[tokio::test]
async fn clients_are_told_to_reconnect_and_their_polls_end_without_an_error() {
    let fixture = fixture(Mode::Local, &[]).await;
    let stopping = proxy(&fixture.cluster, Mode::Cluster, &KEYS);
    let client = Client::new(&stopping, "c");
    let (mut stream, _) = client.exchange_settings(consumer("G", "T", "*")).await;
    let stop = async {
        wait_for_pops(&fixture, "1").await;
        stop(stopping).await;
    };
    let told = async {
        assert!(matches!(stream.command().await, Command::ReconnectEndpointsCommand(_)));
        // An error here would crash the Node client, which has removed its listeners.
        assert_eq!(stream.next().await.unwrap(), None);
        drop(stream);
    };
    assert_eq!(tokio::join!(receive(&client, receive_request(|_| ())), told, stop).0.code, 40401);
    store(&fixture, &["a"]).await;
    assert_eq!(take(&fixture.client("c"), receive_request(|_| ())).await.names, ["a:1"]);
}

#[tokio::test]
async fn a_stop_waits_for_renewed_messages_and_releases_the_rest_without_an_attempt() {
    for (seconds, is_acked) in [("600", true), ("0", false)] {
        let fixture = fixture(Mode::Local, &[]).await;
        let observer = Impostor::start(fixture.cluster.broker_addr(), |_| None);
        observer.register(fixture.cluster.namesrv_addr(), "observed").await;
        let renewing = [("renewAheadTimeMillis", "600000"), ("renewSchedulePeriodMillis", "100")];
        let stopping = proxy(
            &fixture.cluster,
            Mode::Cluster,
            &[&KEYS[..], &renewing, &[("grpcShutdownTimeSeconds", seconds)]].concat(),
        );
        let client = Client::new(&stopping, "c");
        store(&fixture, &["a"]).await;
        let request = receive_request(|request| {
            request.auto_renew = true;
            request.message_queue.as_mut().unwrap().broker.as_mut().unwrap().name = "observed".into();
        });
        let got = take(&client, request).await;
        observer.received(RequestCode::CHANGE_MESSAGE_INVISIBLETIME, 1).await;
        if is_acked {
            let late_ack = async {
                // Longer than a stop takes otherwise.
                tokio::time::sleep(std::time::Duration::from_secs(1)).await;
                ack(&client, "G", &[&got.handles[0]]).await
            };
            assert_eq!(tokio::join!(stop(stopping), late_ack).1, 20000);
        } else {
            stop(stopping).await;
            let mut requests = observer.exchanges().into_iter().map(|(request, _)| request);
            let release = requests.rfind(|request| request.code == RequestCode::CHANGE_MESSAGE_INVISIBLETIME).unwrap();
            assert_eq!(["suspend", "invisibleTime"].map(|name| release.fields.get(name)), [Some("true"), Some("1000")]);
        }
    }
}
