//! Receives, acks, retries and dead letters. No client here sends settings.

mod order;

use std::time::Duration;

use raptormq_grpc as pb;
use raptormq_grpc::receive_message_response::Content;
use raptormq_protocol::body::SubscriptionGroupConfig;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::json;
use raptormq_protocol::message::compress::{Compression, compress};
use raptormq_remoting::Request;

use crate::support::*;

const LONG_MS: i64 = 600_000;

pub(crate) async fn fixture(mode: Mode, keys: &[(&str, &str)]) -> Fixture {
    let defaults = [("grpcClientConsumerMinLongPollingTimeoutMillis", "0"), ("defaultInvisibleTimeMills", "600000")];
    let keys = [&defaults[..], keys].concat();
    Fixture::with(mode, &[("reviveInterval", "200")], &keys).await
}

async fn in_both_modes(keys: &[(&str, &str)], test: impl AsyncFn(&Fixture)) {
    let (local, cluster) = (fixture(Mode::Local, keys).await, fixture(Mode::Cluster, keys).await);
    tokio::join!(Box::pin(test(&local)), Box::pin(test(&cluster)));
}

/// Creates the group G with one retry.
async fn group(fixture: &Fixture, consume_message_orderly: bool) {
    let config = SubscriptionGroupConfig {
        group_name: "G".into(),
        consume_message_orderly,
        retry_max_times: 1,
        ..Default::default()
    };
    fixture
        .broker
        .ok(Request::new(RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).body(json::to_vec(&config).unwrap()))
        .await;
}

pub(crate) async fn store(fixture: &Fixture, bodies: &[&'static str]) {
    for body in bodies {
        fixture.broker.send_tagged("T", 0, body, *body).await;
    }
}

pub(crate) async fn wait_for_pops(fixture: &Fixture, count: &str) {
    let request =
        Request::new(RequestCode::POLLING_INFO).field("consumerGroup", "G").field("topic", "T").field("queueId", "-1");
    until("the expected number of waiting pops", async || {
        fixture.broker.ok(request.clone()).await.fields.get("pollingNum") == Some(count)
    })
    .await;
}

/// A request to receive from T in the group G.
pub(crate) fn receive_request(change: impl FnOnce(&mut pb::ReceiveMessageRequest)) -> pb::ReceiveMessageRequest {
    let mut request = pb::ReceiveMessageRequest {
        group: pb::resource("G"),
        message_queue: queue("T"),
        batch_size: 100,
        invisible_duration: Some(pb::duration(LONG_MS)),
        long_polling_timeout: Some(pb::duration(LONG_MS)),
        ..Default::default()
    };
    change(&mut request);
    request
}

fn filter(kind: pb::FilterType, text: &str) -> Option<pb::FilterExpression> {
    Some(pb::FilterExpression { r#type: kind.into(), expression: text.to_owned() })
}

#[derive(Default)]
pub(crate) struct Received {
    pub(crate) code: i32,
    /// `body:attempt` of each message.
    pub(crate) names: Vec<String>,
    pub(crate) handles: Vec<String>,
}

pub(crate) async fn receive(client: &Client, request: pb::ReceiveMessageRequest) -> Received {
    let mut got = Received::default();
    let (mut stream, mut parts) = (call!(client.receive_message(request.clone())), Vec::new());
    while let Some(part) = stream.message().await.unwrap() {
        parts.extend(part.content);
    }
    let [Content::Status(status), messages @ .., Content::DeliveryTimestamp(_)] = &parts[..] else {
        panic!("{parts:?}")
    };
    for part in messages {
        let Content::Message(pb::Message { topic, body, system_properties: Some(system), .. }) = part else {
            panic!("{part:?}")
        };
        assert_eq!(*topic, request.message_queue.as_ref().unwrap().topic);
        got.names.push(format!("{}:{}", str::from_utf8(body).unwrap(), system.delivery_attempt()));
        got.handles.push(system.receipt_handle().to_owned());
    }
    Received { code: status.code, ..got }
}

/// Receives until messages arrive.
pub(crate) async fn take(client: &Client, request: pb::ReceiveMessageRequest) -> Received {
    let mut got = Received::default();
    until("messages", async || {
        got = receive(client, request.clone()).await;
        got.code == 20000
    })
    .await;
    got
}

pub(crate) async fn ack(client: &Client, group: &str, handles: &[&str]) -> i32 {
    let entries =
        handles.iter().map(|handle| pb::AckMessageEntry { receipt_handle: (*handle).into(), ..Default::default() });
    let request =
        pb::AckMessageRequest { group: pb::resource(group), topic: pb::resource("T"), entries: entries.collect() };
    let response = call!(client.ack_message(request));
    assert!(response.entries.iter().map(|entry| &entry.receipt_handle).eq(handles));
    if !handles.is_empty() {
        let status = response.status.as_ref().unwrap();
        assert_eq!(status.message, status.code().as_str_name());
    }
    code(response.status)
}

/// Changes the invisible time. Returns the code and the new handle.
pub(crate) async fn change(client: &Client, handle: &str, invisible_ms: i64) -> (i32, String) {
    let request = pb::ChangeInvisibleDurationRequest {
        group: pb::resource("G"),
        topic: pb::resource("T"),
        receipt_handle: handle.to_owned(),
        invisible_duration: Some(pb::duration(invisible_ms)),
        ..Default::default()
    };
    let response = call!(client.change_invisible_duration(request));
    (code(response.status), response.receipt_handle)
}

/// Changes the invisible time without counting a delivery attempt.
pub(crate) async fn suspend(client: &Client, handle: &str, invisible_ms: i64) -> i32 {
    let request = pb::ChangeInvisibleDurationRequest {
        group: pb::resource("G"),
        topic: pb::resource("T"),
        receipt_handle: handle.to_owned(),
        invisible_duration: Some(pb::duration(invisible_ms)),
        suspend: Some(true),
        ..Default::default()
    };
    code(call!(client.change_invisible_duration(request)).status)
}

pub(crate) async fn forward(client: &Client, message_id: &str, handle: &str) -> i32 {
    let request = pb::ForwardMessageToDeadLetterQueueRequest {
        group: pb::resource("G"),
        topic: pb::resource("T"),
        receipt_handle: handle.to_owned(),
        message_id: message_id.to_owned(),
        ..Default::default()
    };
    code(call!(client.forward_message_to_dead_letter_queue(request)).status)
}

async fn dead_letters(fixture: &Fixture) -> Vec<String> {
    let mut texts = fixture.broker.pull("%DLQ%G", 0, 0).await.texts();
    texts.dedup();
    texts
}

#[tokio::test]
async fn an_unacknowledged_message_is_redelivered_until_it_is_a_dead_letter() {
    in_both_modes(&[], async |fixture| {
        let client = fixture.client("c");
        group(fixture, false).await;
        store(fixture, &["good", "bad"]).await;
        let first = take(&client, receive_request(|_| ())).await;
        assert_eq!(first.names, ["good:1", "bad:1"]);
        assert_eq!(ack(&client, "G", &[&first.handles[0], "broken"]).await, 30000);
        change(&client, &first.handles[1], 0).await;
        let second = take(&client, receive_request(|_| ())).await;
        assert_eq!(second.names, ["bad:2"]);
        change(&client, &second.handles[0], 0).await;
        until("a dead letter", async || {
            assert_eq!(receive(&client, receive_request(|_| ())).await.code, 40401);
            fixture.broker.max_offset("%DLQ%G", 0).await > 0
        })
        .await;

        // The attempts of a dead letter's reader are counted from the start.
        let dead_letters = receive_request(|request| request.message_queue = queue("%DLQ%G"));
        assert_eq!(take(&client, dead_letters).await.names, ["bad:1"]);
    })
    .await;
}

#[tokio::test]
async fn an_ordered_queue_waits_for_acks_and_repeats_a_lost_response() {
    in_both_modes(&[], async |fixture| {
        let client = fixture.client("c");
        group(fixture, true).await;
        store(fixture, &["a", "b", "c"]).await;
        let attempt = |id: &str| receive_request(|request| request.attempt_id = Some(id.to_owned()));
        take(&client, attempt("1")).await;
        let got = take(&client, attempt("1")).await;
        assert_eq!(got.names, ["a:1"]);
        assert_eq!(
            receive(&client, receive_request(|request| request.long_polling_timeout = Some(pb::duration(100))))
                .await
                .code,
            40401
        );
        assert_eq!(ack(&client, "G", &[&got.handles[0]]).await, 20000);
        change(&client, &take(&client, attempt("2")).await.handles[0], 0).await;
        let got = take(&client, attempt("3")).await;
        assert_eq!(got.names, ["b:2"]);
        assert_eq!(forward(&client, "", &got.handles[0]).await, 20000);
        assert_eq!(take(&client, attempt("4")).await.names, ["c:1"]);
        assert_eq!(dead_letters(fixture).await, ["b"]);
    })
    .await;
}

#[tokio::test]
async fn a_filter_delivers_exactly_the_matching_messages() {
    let fixture = fixture(Mode::Local, &[]).await;
    // The first two have the same hash code.
    store(&fixture, &["Aa", "BB", "C"]).await;
    for (group, kind, text) in
        [("tags", pb::FilterType::Tag, " BB || C "), ("sql", pb::FilterType::Sql, "TAGS <> 'Aa'")]
    {
        let request = receive_request(|request| {
            (request.group, request.filter_expression) = (pb::resource(group), filter(kind, text))
        });
        assert_eq!(take(&fixture.client("c"), request).await.names, ["BB:1", "C:1"]);
    }
}

#[tokio::test]
async fn a_message_that_only_another_member_wants_reaches_that_member() {
    in_both_modes(&[], async |fixture| {
        // The two tags have the same hash code.
        let with_tags = |tags| receive_request(|request| request.filter_expression = filter(pb::FilterType::Tag, tags));
        store(fixture, &["Aa"]).await;
        let old = fixture.client("old");
        let new = fixture.client("new");
        let _old_stream = old.exchange_settings(consumer("G", "T", "Aa")).await;
        let _new_stream = new.exchange_settings(consumer("G", "T", "BB")).await;
        until("both are members", async || {
            let members = fixture.broker.consumer_ids("G").await.body;
            String::from_utf8_lossy(&members).contains(',')
        })
        .await;
        assert_eq!(take(&old, with_tags("Aa")).await.names, ["Aa:1"]);

        store(fixture, &["BB", "Aa"]).await;
        assert_eq!(take(&old, with_tags("Aa")).await.names, ["Aa:1"]);
        assert_eq!(take(&new, with_tags("BB")).await.names, ["BB:1"]);
    })
    .await;
}

#[tokio::test]
async fn the_first_handle_stays_valid_while_it_is_renewed_but_not_beyond_the_limit() {
    let keys =
        [("defaultInvisibleTimeMills", "2000"), ("renewSchedulePeriodMillis", "200"), ("receiptHandlesMax", "1")];
    in_both_modes(&keys, async |fixture| {
        store(fixture, &["renewed", "left out"]).await;
        let (client, mut round) = (fixture.client("c"), 0);
        until("a round without a stall", async || {
            round += 1;
            let group = format!("G{round}");
            let got = take(
                &client,
                receive_request(|request| (request.group, request.auto_renew) = (pb::resource(&group), true)),
            )
            .await;
            let again = take(&client, receive_request(|request| request.group = pb::resource(&group))).await;
            let codes =
                [ack(&client, &group, &[&got.handles[0]]).await, ack(&client, &group, &[&got.handles[1]]).await];
            again.names == ["left out:2"] && codes == [20000, 40013]
        })
        .await;
    })
    .await;
}

#[tokio::test]
async fn the_messages_of_a_client_that_leaves_are_redelivered() {
    in_both_modes(&[("grpcClientConsumerMaxLongPollingTimeoutMillis", "600000")], async |fixture| {
        let (gone, push, other) = (fixture.client("gone"), fixture.client("push"), fixture.client("other"));
        tokio::select! {
            got = receive(&gone, receive_request(|_| ())) => panic!("{}", got.code),
            () = wait_for_pops(fixture, "1") => {}
        }
        wait_for_pops(fixture, "0").await;
        store(fixture, &["a"]).await;
        assert_eq!(take(&push, receive_request(|request| request.auto_renew = true)).await.names, ["a:1"]);
        push.terminate().await;
        assert_eq!(take(&other, receive_request(|_| ())).await.names, ["a:2"]);

        let leave = async {
            wait_for_pops(fixture, "1").await;
            gone.terminate().await;
            store(fixture, &["b"]).await;
        };
        assert_eq!(tokio::join!(receive(&gone, receive_request(|_| ())), leave).0.code, 40401);
        assert_eq!(take(&other, receive_request(|_| ())).await.names, ["b:2"]);
    })
    .await;
}

#[tokio::test]
async fn a_handle_outlasts_its_proxy() {
    let mut fixture = fixture(Mode::Local, &[]).await;
    group(&fixture, true).await;
    store(&fixture, &["a"]).await;
    let got = take(&fixture.client("c"), receive_request(|request| request.auto_renew = true)).await;
    fixture.proxy = proxy(&fixture.cluster, Mode::Cluster, &[]);
    assert_eq!(ack(&fixture.client("c"), "G", &[&got.handles[0]]).await, 20000);
    // Larger than the buffer of the in-process connection.
    let long = "x".repeat(600_000);
    fixture.broker.send("T", 0, long.clone()).await;
    fixture.proxy = proxy(&fixture.cluster, Mode::Local, &[]);
    assert!(take(&fixture.client("c"), receive_request(|_| ())).await.names == [long + ":1"]);
}

#[tokio::test]
async fn a_dead_letter_is_the_message_of_its_handle_or_id() {
    let fixture = fixture(Mode::Local, &[]).await;
    let client = fixture.client("c");
    store(&fixture, &["a", "b"]).await;
    client.sent(plain("T", "c")).await;
    let got = take(&client, receive_request(|request| request.auto_renew = true)).await;
    let [(front, _), (_, of_other)] = [0, 1].map(|at| got.handles[at].rsplit_once(' ').unwrap());
    for wrong in [front, "", &format!("{front} {of_other}"), &format!("{front} 7")] {
        assert_eq!(forward(&client, "unknown", wrong).await, 40013, "{wrong}");
    }
    let (_, changed) = change(&client, &got.handles[1], LONG_MS).await;
    assert_eq!([forward(&client, "", &changed).await, forward(&client, "c", "").await], [20000; 2]);
    assert_eq!(dead_letters(&fixture).await, ["b", "c"]);
}

/// A FIFO consumer repeats a failed call forever.
#[tokio::test]
async fn the_dead_letter_of_a_lost_message_succeeds_and_leaves_its_successor_alone() {
    let fixture = fixture(Mode::Local, &[]).await;
    let client = fixture.client("c");
    client.sent(plain("T", "new")).await;
    let handle = take(&client, receive_request(|_| ())).await.handles.remove(0);
    let fields = Vec::from_iter(handle.split(' '));
    let earlier_pop_ms = fields[1].parse::<i64>().unwrap() - 20_000;

    // The lost message had the same offsets, only the same queue offset, or a queue offset that is still unused.
    let log_offset = fields[8];
    for (queue_offset, log_offset) in [(0, log_offset), (0, "7"), (1, "7000")] {
        let middle = fields[2..7].join(" ");
        let of_lost = format!("{queue_offset} {earlier_pop_ms} {middle} {queue_offset} {log_offset}");
        assert_eq!(forward(&client, "lost", &of_lost).await, 20000, "{of_lost}");
    }

    assert_eq!(forward(&client, "new", &handle).await, 20000);
    assert_eq!(fixture.broker.pull("%DLQ%G", 0, 0).await.texts(), ["new"]);
}

#[tokio::test]
async fn bad_requests_get_their_codes() {
    let keys = [
        ("grpcClientConsumerMinLongPollingTimeoutMillis", "100000"),
        ("grpcClientConsumerMaxLongPollingTimeoutMillis", "100000"),
    ];
    let fixture = Fixture::with(Mode::Cluster, &[("autoCreateSubscriptionGroup", "false")], &keys).await;
    let client = fixture.client("c");
    fixture.topic("WriteOnly", "NORMAL", Queues { read: 1, write: 1, perm: 2 }).await;
    for (request, expected) in [
        (receive_request(|request| request.message_queue = None), 40002),
        (receive_request(|request| request.group = None), 40003),
        (receive_request(|request| request.invisible_duration = Some(pb::duration(9999))), 40011),
        (receive_request(|request| request.invisible_duration = Some(pb::duration(i64::MAX))), 40011),
        (receive_request(|request| request.filter_expression = filter(pb::FilterType::Sql, "a >")), 40010),
        (receive_request(|request| request.batch_size = 0), 40000),
        (receive_request(|request| request.message_queue = queue("WriteOnly")), 40300),
        (receive_request(|request| request.message_queue = queue("Missing")), 40402),
        (receive_request(|_| ()), 40403),
    ] {
        assert_eq!(receive(&client, request.clone()).await.code, expected, "{request:?}");
    }
    assert_eq!(receive(&client.with("grpc-timeout", "90S"), receive_request(|_| ())).await.code, 40018);
    let handle = |pop_time: i64, rest: &str| format!("0 {pop_time} {LONG_MS} 0 0 {rest}");
    for (handle, expected) in [
        (handle(1, "broker-a 0 0 0"), 40013),
        (handle(now_ms(), "broker-a 0 77 0"), 40013),
        (handle(now_ms(), "broker-a 77 0 0"), 40013),
        (handle(now_ms(), "unknown 0 0 0"), 40000),
    ] {
        assert_eq!(
            [ack(&client, "G", &[&handle]).await, change(&client, &handle, 0).await.0],
            [expected; 2],
            "{handle}"
        );
    }
    assert_eq!([ack(&client, "G", &[]).await, change(&client, "", -1).await.0], [40000, 40011]);
}

#[tokio::test]
async fn a_consumer_follows_a_dead_and_a_silent_master_to_the_next_one() {
    let mut fixture =
        fixture(Mode::Cluster, &[("topicRouteServiceCacheRefreshSeconds", "200"), ("connectTimeoutMillis", "3000")])
            .await;
    let client = fixture.client("c");
    store(&fixture, &["old"]).await;
    let got = take(&client, receive_request(|_| ())).await;
    fixture.cluster.stop_broker().await;
    until("a failure", async || ack(&client, "G", &[&got.handles[0]]).await == 50001).await;
    // The kernel accepts connections, but nothing responds.
    let _silent = std::net::TcpListener::bind(fixture.cluster.broker_addr()).unwrap();
    until("a timeout", async || change(&client, &got.handles[0], 0).await.0 == 50400).await;

    let next = fixture.cluster.slave(0, &[("brokerRole", "ASYNC_MASTER")]).await.unwrap();
    fixture.broker = raptormq_testkit::Peer::new(next.addr());
    fixture.topic("T", "NORMAL", Queues { read: 1, write: 1, perm: 6 }).await;
    let quick = receive_request(|request| request.long_polling_timeout = Some(pb::duration(0)));
    until("a message of the next master", async || {
        store(&fixture, &["new"]).await;
        receive(&client, quick.clone()).await.code == 20000
    })
    .await;
}

#[tokio::test]
async fn consumers_continue_without_name_servers() {
    for mode in [Mode::Local, Mode::Cluster] {
        let mut fixture = fixture(mode, &[("topicRouteServiceCacheRefreshSeconds", "1")]).await;
        store(&fixture, &["a", "b"]).await;
        let one = receive_request(|request| request.batch_size = 1);
        take(&fixture.client("c"), one.clone()).await;
        fixture.cluster.stop_name_server().await;
        match mode {
            Mode::Local => fixture.proxy = proxy(&fixture.cluster, mode, &[]),
            // Let the route become stale.
            Mode::Cluster => tokio::time::sleep(Duration::from_secs(1)).await,
        }
        assert_eq!(take(&fixture.client("c"), one).await.names, ["b:1"]);
    }
}

#[tokio::test]
async fn an_overlong_id_is_rejected_and_ends_no_other_call() {
    in_both_modes(&[("grpcClientConsumerMaxLongPollingTimeoutMillis", "600000")], async |fixture| {
        let (client, other) = (fixture.client("c"), fixture.client("other"));
        store(fixture, &["a"]).await;
        let got = take(&client, receive_request(|_| ())).await;
        let rejected = async {
            wait_for_pops(fixture, "1").await;
            for id in ["x".repeat(1 << 20), "\u{1}".repeat(200_000)] {
                assert_eq!(forward(&client, &id, &got.handles[0]).await, 40000);
                assert_eq!(
                    receive(&client, receive_request(|request| request.attempt_id = Some(id))).await.code,
                    40000
                );
            }
            store(fixture, &["b"]).await;
        };
        assert_eq!(tokio::join!(receive(&other, receive_request(|_| ())), rejected).0.names, ["b:1"]);
    })
    .await;
}

#[tokio::test]
async fn without_a_stream_renewal_ends_with_the_connection() {
    let fixture =
        fixture(Mode::Local, &[("defaultInvisibleTimeMills", "2000"), ("renewSchedulePeriodMillis", "200")]).await;
    store(&fixture, &["a"]).await;
    take(&fixture.client("c"), receive_request(|request| request.auto_renew = true)).await;
    assert_eq!(take(&fixture.client("c"), receive_request(|_| ())).await.names[0], "a:2");
}

/// Proxies such as nginx open a connection for each call.
#[tokio::test]
async fn with_a_stream_renewal_outlasts_the_connection() {
    let fixture =
        fixture(Mode::Local, &[("defaultInvisibleTimeMills", "2000"), ("renewSchedulePeriodMillis", "200")]).await;
    store(&fixture, &["renewed", "expired"]).await;
    let mut round = 0;
    until("a round without a stall", async || {
        round += 1;
        assert!(round <= 5, "the message is not renewed");
        let group = format!("G{round}");
        let one = receive_request(|request| {
            (request.group, request.auto_renew, request.batch_size) = (pb::resource(&group), true, 1)
        });
        let _stream = fixture.client(&group).exchange_settings(consumer(&group, "T", "*")).await;
        let got = take(&fixture.client(&group), one.clone()).await;
        take(&fixture.client("streamless"), one).await;
        let again =
            take(&fixture.client("other"), receive_request(|request| request.group = pb::resource(&group))).await;
        again.names == ["expired:2"] && ack(&fixture.client(&group), &group, &[&got.handles[0]]).await == 20000
    })
    .await;
}

#[tokio::test]
async fn a_repeated_attempt_id_releases_the_messages_of_its_lost_response() {
    let fixture = fixture(Mode::Local, &[]).await;
    let client = fixture.client("c");
    let attempt =
        |id: &str| receive_request(|request| (request.auto_renew, request.attempt_id) = (true, Some(id.to_owned())));
    store(&fixture, &["arrived"]).await;
    take(&client, attempt("1")).await;
    store(&fixture, &["lost"]).await;
    take(&client, attempt("2")).await;
    assert_eq!(take(&client, attempt("2")).await.names, ["lost:2"]);
}

#[tokio::test]
async fn a_message_acknowledged_at_another_proxy_is_not_redelivered() {
    let fixture = fixture(Mode::Local, &[("channelExpiredTimeout", "2000")]).await;
    let other = proxy(&fixture.cluster, Mode::Cluster, &[]);
    let moved = Client::new(&other, "c");
    store(&fixture, &["acked", "marker"]).await;
    let got = take(&fixture.client("c"), receive_request(|request| request.auto_renew = true)).await;
    assert_eq!(ack(&moved, "G", &[&got.handles[0]]).await, 20000);
    let list = Request::new(RequestCode::GET_CONSUMER_CONNECTION_LIST).field("consumerGroup", "G");
    // Without this, the broker's list could be empty because the session has not been registered yet.
    until("the broker knows the session", async || {
        assert_eq!(fixture.client("c").heartbeat().await, 20000);
        fixture.broker.call(list.clone()).await.is_success()
    })
    .await;
    until("the end of the session", async || !fixture.broker.call(list.clone()).await.is_success()).await;
    // The marker would arrive after any message that was released.
    change(&moved, &got.handles[1], 3000).await;
    assert_eq!(take(&moved, receive_request(|_| ())).await.names, ["marker:2"]);
}

#[tokio::test]
async fn a_connection_that_does_not_read_blocks_only_itself() {
    let fixture = fixture(Mode::Local, &[]).await;
    let client = fixture.client("c");
    let body = compress(Compression::Zlib, 1, &vec![0; 3 << 20]).unwrap().into();
    client.sent(pb::Message { body, ..message("T", "a", |system| system.set_body_encoding(pb::Encoding::Gzip)) }).await;
    let mut slow = Client::with_small_window(&fixture.proxy, "c").stub();
    let mut round = 0;
    // Reads only the status. Each new group gets the message.
    let mut begin = async || {
        round += 1;
        let request = client.request(receive_request(|request| {
            request.group = pb::resource(format!("G{round}"));
            request.long_polling_timeout = Some(pb::duration(0));
        }));
        let mut parts = slow.receive_message(request).await.unwrap().into_inner();
        let Some(Content::Status(status)) = parts.message().await.unwrap().unwrap().content else {
            panic!("no status")
        };
        (status.code, parts)
    };
    let mut unread = Vec::new();
    // 66 MiB when decompressed.
    for _ in 0..22 {
        let (code, parts) = begin().await;
        assert_eq!(code, 20000);
        unread.push(parts);
    }
    assert_eq!(begin().await.0, 40401);
    assert_eq!(take(&client, receive_request(|_| ())).await.names.len(), 1);
    drop(unread);
    until("free capacity", async || begin().await.0 == 20000).await;
}

#[tokio::test]
async fn a_pop_may_be_larger_than_the_frames_that_the_proxy_accepts_from_clients() {
    let fixture = fixture(Mode::Cluster, &[("frameBytesMax", "65536")]).await;
    fixture.broker.send("T", 0, vec![b'x'; 100_000]).await;
    assert_eq!(fixture.client("c").received(1).await[0].body.len(), 100_000);
}
