//! The message traces that the proxy writes for gRPC clients.

use std::io::{self, Write as _};
use std::net::TcpStream;
use std::sync::atomic::{AtomicUsize, Ordering};

use raptormq_client::TraceKind::{EndTransaction, Pub, SubAfter, SubBefore};
use raptormq_client::{TraceKind, TraceRecord};
use raptormq_grpc::{self as pb, MessageType, TransactionResolution};
use raptormq_metrics::{Exporter, Options};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::message::MessageExt;
use raptormq_protocol::names::TRACE_TOPIC;
use raptormq_proxy::RunningProxy;
use raptormq_remoting::{Request, Response};
use raptormq_testkit::{Impostor, free_broker_port, peer};

use crate::failover::register;
use crate::permissions::{ACCOUNTS, PASSWORD, signed};
use crate::receiving::{change, fixture, forward, receive_request, take};
use crate::support::{Client, Fixture, Mode, call, code, message, now_ms, plain, proxy, until};

const ENABLED: (&str, &str) = ("grpcMsgTraceEnable", "true");
const WRITTEN: &str = "raptormq_proxy_trace_records_total";

async fn stored(fixture: &Fixture, topic: &str) -> Vec<MessageExt> {
    let pull = Request::new(RequestCode::PULL_MESSAGE).header(&peer::pull_header("readers", topic));
    MessageExt::decode_all(&fixture.admin(pull).await.body, 1 << 20).unwrap()
}

/// Waits for the records of a message, and checks their kinds. Like a query, it finds them only by their key.
async fn records<const N: usize>(fixture: &Fixture, id: &str, kinds: [TraceKind; N]) -> [TraceRecord; N] {
    let mut found: Vec<TraceRecord> = Vec::new();
    until("the trace records", async || {
        let mut traces = stored(fixture, TRACE_TOPIC).await;
        traces.retain(|trace| trace.keys().unwrap().split(' ').any(|key| key == id));
        found = traces.iter().flat_map(|trace| TraceRecord::read(id, trace)).collect();
        found.len() >= N
    })
    .await;
    assert!(found.iter().map(|record| record.kind).eq(kinds), "{found:?}");
    found.try_into().unwrap()
}

async fn next_handle(client: &Client, is_push: bool) -> String {
    take(client, receive_request(|request| request.auto_renew = is_push)).await.handles.remove(0)
}

async fn ack(client: &Client, id: &str, handle: &str) -> i32 {
    let entry = pb::AckMessageEntry { message_id: id.into(), receipt_handle: handle.into(), ..Default::default() };
    let request = pb::AckMessageRequest { group: pb::resource("G"), topic: pb::resource("T"), entries: vec![entry] };
    code(call!(client.ack_message(request)).status)
}

/// The value of the series whose name or labels contain `text`.
fn metric(proxy: &RunningProxy, text: &str) -> Option<u64> {
    let options = Options { exporter_type: "PROM".into(), host: "127.0.0.1".into(), port: 0, ..Options::default() };
    let exporter = Exporter::start(options).unwrap();
    exporter.add(proxy.metrics());
    let mut stream = TcpStream::connect(exporter.local_addr().unwrap()).unwrap();
    stream.write_all(b"GET /metrics HTTP/1.1\r\n\r\n").unwrap();
    let page = io::read_to_string(stream).unwrap();
    let line = page.lines().find(|line| !line.starts_with('#') && line.contains(text))?;
    Some(line.rsplit(' ').next().unwrap().parse().unwrap())
}

#[tokio::test]
async fn a_client_without_permission_on_the_trace_topic_is_traced_from_send_to_ack() {
    for mode in [Mode::Local, Mode::Cluster] {
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir(home.path().join("conf")).unwrap();
        std::fs::write(home.path().join("conf/plain_acl.yml"), ACCOUNTS).unwrap();
        let broker_keys = [
            ("rocketmqHome", home.path().to_str().unwrap()),
            ("authenticationEnabled", "true"),
            ("authorizationEnabled", "true"),
            ("migrateAuthFromV1Enabled", "true"),
        ];
        let inner = ("innerClientAuthenticationCredentials", r#"{"accessKey":"operator","secretKey":"12345678"}"#);
        let fixture = Fixture::with(mode, &broker_keys, &[ENABLED, inner]).await;
        let outsider = signed(&fixture.client("outsider"), "outsider", PASSWORD);
        assert_eq!(code(outsider.send([plain("T", "id")]).await.status), 40100);

        let client = signed(&fixture.client("client"), "shopping", PASSWORD);
        let order = message("T", "id", |system| {
            system.tag = Some("paid".into());
            system.keys = vec!["a".into(), "b".into()];
        });
        client.sent(order).await;
        assert_eq!(ack(&client, "id", "malformed").await, 40013);
        assert_eq!(ack(&client, "id", &next_handle(&client, false).await).await, 20000);

        let [sent, before, after] = records(&fixture, "id", [Pub, SubBefore, SubAfter]).await;
        assert_eq!([sent.group, sent.topic, sent.tags, sent.keys], ["T", "T", "paid", "a b"]);
        assert_eq!(sent.store_host, fixture.cluster.broker_addr());
        assert_eq!([before.group, after.group, after.client_host], ["G", "G", "127.0.0.1"]);
        assert_eq!(before.request_id, after.request_id);
        assert!(!sent.has_failed && !after.has_failed);
        until("the count", async || metric(&fixture.proxy, WRITTEN) == Some(3)).await;
    }
}

#[tokio::test]
async fn each_message_of_a_send_has_its_own_type_location_and_outcome() {
    let fixture = Fixture::with(Mode::Cluster, &[("maxMessageSize", "65536")], &[ENABLED]).await;
    let delayed = message("T", "delayed", |system| system.delivery_timestamp = Some(pb::timestamp(now_ms() + 600_000)));
    let large = pb::Message { body: vec![0_u8; 100_000].into(), ..plain("T", "large") };
    fixture.client("client").send([plain("T", "first"), plain("T", "second"), delayed, large]).await;

    let mut offset_ids = Vec::new();
    for (id, kind, has_failed) in [("first", 0, false), ("second", 0, false), ("delayed", 3, false), ("large", 0, true)]
    {
        let [sent] = records(&fixture, id, [Pub]).await;
        assert_eq!((sent.message_type, sent.has_failed), (Some(kind), has_failed), "{id}");
        assert!(!offset_ids.contains(&sent.offset_id), "{id}");
        offset_ids.push(sent.offset_id);
    }
}

#[tokio::test]
async fn each_resolution_of_a_transaction_is_recorded() {
    let fixture = fixture(Mode::Local, &[ENABLED]).await;
    let client = fixture.client("client");
    for (state, resolution) in [
        ("COMMIT_MESSAGE", TransactionResolution::Commit),
        ("ROLLBACK_MESSAGE", TransactionResolution::Rollback),
        ("UNKNOW", TransactionResolution::Unspecified),
    ] {
        let half = client.sent(message("T", state, |system| system.set_message_type(MessageType::Transaction))).await;
        let request = pb::EndTransactionRequest {
            topic: pb::resource("T"),
            message_id: half.message_id,
            transaction_id: half.transaction_id,
            resolution: resolution.into(),
            source: pb::TransactionSource::SourceServerCheck.into(),
            ..Default::default()
        };
        assert_eq!(code(call!(client.end_transaction(request)).status), 20000);
        let [sent, ended] = records(&fixture, state, [Pub, EndTransaction]).await;
        assert_eq!(sent.message_type, Some(1));
        assert_eq!((ended.transaction_state.as_deref(), ended.is_from_check), (Some(state), true));
    }
}

#[tokio::test]
async fn a_push_consumers_retry_and_dead_letter_are_failed_attempts() {
    let fixture = fixture(Mode::Local, &[ENABLED]).await;
    let client = fixture.client("client");
    client.sent(plain("T", "id")).await;
    assert_eq!(change(&client, &next_handle(&client, true).await, 1).await.0, 20000);
    assert_eq!(forward(&client, "id", &next_handle(&client, true).await).await, 20000);

    let [_, first, retried, second, dead] =
        records(&fixture, "id", [Pub, SubBefore, SubAfter, SubBefore, SubAfter]).await;
    assert_eq!((first.retries, second.retries), (0, 1));
    assert!(retried.has_failed && dead.has_failed);
    assert_ne!(first.request_id, second.request_id);
    assert_eq!([first.request_id, second.request_id], [retried.request_id, dead.request_id]);
}

#[tokio::test]
async fn an_attempt_continues_after_extensions_and_at_another_proxy() {
    let fixture = fixture(Mode::Local, &[ENABLED]).await;
    let client = fixture.client("client");
    let other = proxy(&fixture.cluster, Mode::Cluster, &[ENABLED]);
    for (id, extension_count, acking) in [("extended", 2, &client), ("moved", 0, &Client::new(&other, "client"))] {
        client.sent(plain("T", id)).await;
        let mut handle = next_handle(&client, false).await;
        records(&fixture, id, [Pub, SubBefore]).await;
        for _ in 0..extension_count {
            handle = change(&client, &handle, 600_000).await.1;
        }
        assert_eq!(ack(acking, id, &handle).await, 20000);
        let [_, before, after] = records(&fixture, id, [Pub, SubBefore, SubAfter]).await;
        assert_eq!((after.request_id, after.has_failed), (before.request_id, false), "{id}");
    }
}

#[tokio::test]
async fn records_that_cannot_be_written_are_counted_and_fail_no_call() {
    let fixture = Fixture::with(Mode::Cluster, &[("autoCreateTopicEnable", "false")], &[ENABLED]).await;
    let client = fixture.client("client");
    client.sent(plain("T", "id")).await;
    assert_eq!(ack(&client, &"x".repeat(1000), &next_handle(&client, false).await).await, 20000);
    until("the drops", async || metric(&fixture.proxy, "send_failed") == Some(2)).await;
    assert_eq!(metric(&fixture.proxy, "invalid_id"), Some(1));
}

#[tokio::test]
async fn a_batch_over_the_brokers_frame_limit_leaves_the_connection_of_clients_open() {
    let fixture = Fixture::with(Mode::Cluster, &[("frameBytesMax", "16384")], &[ENABLED]).await;
    let client = fixture.client("client");
    // A trace has the key twice: in its body, and in its own keys.
    client.sent(message("T", "large", |system| system.keys = vec!["k".repeat(10_000)])).await;
    until("the drop", async || metric(&fixture.proxy, "send_failed") == Some(1)).await;
    client.sent(plain("T", "later")).await;
    records(&fixture, "later", [Pub]).await;

    let messages = stored(&fixture, "T").await;
    assert_eq!(messages[0].born_host, messages[1].born_host);
}

#[tokio::test]
async fn records_wait_while_the_brokers_are_down_or_busy() {
    let fixture = Fixture::with(Mode::Cluster, &[("traceTopicEnable", "false")], &[ENABLED]).await;
    // The writer alternates between failing brokers, so it tries the stopped one after the first rejection at the latest.
    let send_count = AtomicUsize::new(0);
    let busy = Impostor::start(fixture.cluster.broker_addr(), move |request| {
        (request.code == RequestCode::SEND_MESSAGE_V2).then(|| match send_count.fetch_add(1, Ordering::Relaxed) {
            0 => Response::new(ResponseCode::SYSTEM_BUSY),
            _ => Response::new(ResponseCode::SUCCESS),
        })
    });
    let _registrations = [
        register(&fixture.cluster, "busy", &busy.addr(), TRACE_TOPIC).await,
        register(&fixture.cluster, "stopped", &format!("127.0.0.1:{}", free_broker_port()), TRACE_TOPIC).await,
    ];
    fixture.client("client").sent(plain("T", "id")).await;
    until("the count", async || metric(&fixture.proxy, WRITTEN) == Some(1)).await;
    let rejected = busy.received(RequestCode::SEND_MESSAGE_V2, 1).await;
    assert_eq!(busy.received(RequestCode::SEND_MESSAGE_V2, 2).await.body, rejected.body);
}

#[tokio::test]
async fn a_stopping_proxy_writes_its_records_and_has_none_by_default() {
    let fixture = Fixture::start().await;
    for (id, keys) in [("untraced", vec![]), ("traced", vec![ENABLED])] {
        let proxy = proxy(&fixture.cluster, Mode::Cluster, &keys);
        Client::new(&proxy, "client").sent(plain("T", id)).await;
        proxy.stop();
    }
    records(&fixture, "traced", [Pub]).await;
    assert_eq!(stored(&fixture, TRACE_TOPIC).await.len(), 1);
}
