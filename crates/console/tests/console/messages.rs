//! Search, live tail, dead letters, exports.

use std::io::{BufRead, BufReader};

use minreq::Method;
use raptormq_client::{Client, ConsumeFrom, Message, Retry};
use raptormq_testkit::{Peer, TIMEOUT};
use serde_json::{Value, json};

use crate::support::{Caller, column, escaped, row, with_topic};

/// The messages of all pages.
async fn search(caller: &Caller, query: &str) -> Value {
    let (mut all, mut cursor) = (Vec::new(), json!(""));
    while let Some(at) = cursor.as_str() {
        let page = caller.get(&format!("messages/search?topic=T&{query}&cursor={at}")).await;
        assert!(page["done"].is_object() && page["error"].is_null(), "{page}");
        all.extend(page["messages"].as_array().unwrap().clone());
        cursor = page["done"]["cursor"].clone();
    }
    all.into()
}

#[tokio::test]
async fn pages_of_a_search_have_each_message_once_in_the_order_of_time() {
    let (cluster, _site, caller) = with_topic().await;
    let (peer, mut bodies) =
        (Peer::new(cluster.broker_addr()), Vec::from_iter((0..120).map(|number| number.to_string())));
    for (queue, body) in [0, 0, 1, 0, 2].into_iter().cycle().zip(&bodies) {
        peer.send("T", queue, body.clone()).await;
    }
    let all = search(&caller, "order=oldest&limit=50").await;
    assert_eq!(column(&all, "body"), bodies);
    bodies.reverse();
    assert_eq!(column(&search(&caller, "limit=47").await, "body"), bodies);
    let (from, to) = (&all[30]["storeTime"], &all[90]["storeTime"]);
    let within =
        all.as_array().unwrap().iter().filter(|one| (from.as_i64()..=to.as_i64()).contains(&one["storeTime"].as_i64()));
    assert_eq!(search(&caller, &format!("order=oldest&from={from}&to={to}")).await, Value::from_iter(within.cloned()));
    assert_eq!(column(&search(&caller, "queueId=2&offset=22").await, "body"), ["114", "119"]);
    assert_eq!(column(&search(&caller, &format!("id={}", all[7]["offsetId"].as_str().unwrap())).await, "body"), ["7"]);
}

#[tokio::test]
async fn filters_match_properties_and_body_fields_and_key_search_is_not_capped() {
    let (_cluster, _site, caller) = with_topic().await;
    for (tag, body) in [("a", r#"{"sum":9.5,"items":[{"名":"x"}]}"#), ("b", r#"{"sum":3}"#), ("c", "plain text")] {
        caller.done("message/send", json!({ "topic": "T", "tag": tag, "keys": tag, "body": body })).await;
    }
    for (filter, tag) in [
        ("body.sum > 5", "a"),
        ("body.items.0.名 = 'x'", "a"),
        ("body.sum = 3 AND TAGS <> 'a'", "b"),
        ("body CONTAINS 'text'", "c"),
    ] {
        assert_eq!(column(&search(&caller, &format!("filter={}", escaped(filter))).await, "tag"), [tag], "{filter}");
    }
    caller.done("message/send", json!({ "topic": "T", "keys": "many", "body": "x", "copies": 70 })).await;
    assert_eq!(column(&search(&caller, "key=many").await, "id").len(), 70);
    assert_eq!(column(&search(&caller, "key=b").await, "tag"), ["b"]);
    for bad in ["filter=a%3D1+b%3D2", "filter=a%3E", "cursor=x", "limit=0", "from=x", "order=up", "form=1"] {
        let error = &caller.get(&format!("messages/search?topic=T&{bad}")).await["error"];
        assert!(error["message"].as_str().unwrap().starts_with(bad.split('=').next().unwrap()), "{error}");
    }
}

#[tokio::test]
async fn a_key_search_is_complete_with_repeated_keys_and_a_lower_limit() {
    let (cluster, _site, caller) = with_topic().await;
    caller.done("message/send", json!({ "topic": "T", "keys": "once twice twice", "body": "x", "copies": 40 })).await;
    let has_all = |page: &Value| column(&page["messages"], "id").len() == 40;
    caller.until("messages/search?topic=T&key=twice", has_all).await;
    let admin = Client::connect(cluster.namesrv_addr()).await.unwrap().admin();
    let settings = [("maxMsgsNumBatch".to_owned(), "10".to_owned())].into();
    admin.configure_broker(cluster.broker_addr(), &settings).await.unwrap();
    caller.until("messages/search?topic=T&key=once", has_all).await;
}

#[tokio::test]
async fn a_key_of_many_large_messages_is_searched_without_reading_them_all_at_once() {
    let (cluster, _site, caller) = with_topic().await;
    let client = Client::connect(cluster.namesrv_addr()).await.unwrap();
    let producer = client.producer("p").timeout(TIMEOUT).start().await.unwrap();
    for _ in 0..10 {
        producer.send(Message::new("T", vec![b'x'; 4_000_000]).key("file")).await.unwrap();
    }

    caller.until("messages/search?topic=T&key=file", |page| column(&page["messages"], "id").len() == 10).await;
    let legacy = caller.get("/message/queryMessageByTopicAndKey.query?topic=T&key=file").await;
    assert!(legacy["errMsg"].as_str().is_some_and(|error| error.contains("32 MiB")), "{}", legacy["status"]);
}

#[tokio::test]
async fn a_tail_streams_new_messages_counts_dropped_ones_and_releases_its_permit() {
    let (cluster, site, caller) = with_topic().await;
    let tail = || {
        minreq::get(format!("{}api/v1/messages/tail?topic=T&rate=2", site.console.url()))
            .with_timeout(120)
            .send_lazy()
            .unwrap()
    };
    let peer = Peer::new(cluster.broker_addr());
    peer.send("T", 0, "before").await;
    let lines = BufReader::with_capacity(1, tail()).lines().map(Result::unwrap);
    let mut events = lines.filter_map(|line| line.strip_prefix("data: ")?.parse::<Value>().ok());
    assert_eq!(events.next().unwrap()["scanned"], 0);
    for _ in 0..200 {
        peer.send("T", 1, "after").await;
    }
    assert_eq!(events.find(|event| event["type"] == "message").unwrap()["message"]["body"], "after");
    let last = events.find(|event| event["scanned"] == 200).unwrap();
    assert!(last["dropped"] != 0 && last["matched"] == 200 - last["dropped"].as_i64().unwrap(), "{last}");
    assert_eq!(caller.get("/topic/queryTopicConsumerInfo.query?topic=T").await["data"]["groupList"], json!([]));
    let others: Vec<_> = (0..32).map(|_| tail()).collect();
    assert_eq!((others[30].status_code, others[31].status_code), (200, 429));
    drop(others);
    caller.until("messages/search?topic=T&limit=1", |found| found["done"].is_object()).await;
}

#[tokio::test]
async fn a_dead_letter_is_traced_exported_edited_and_delivered_to_its_group() {
    let (cluster, _site, caller) = with_topic().await;
    let draft = json!({ "topic": "T", "tag": "t", "body": "=1+1", "properties": { "a": "1" }, "trace": true });
    let id = caller.done("message/send", draft).await["rows"][0]["id"].as_str().unwrap().to_owned();
    let (client, (got, mut received)) =
        (Client::connect(cluster.namesrv_addr()).await.unwrap(), tokio::sync::mpsc::channel(8));
    let consumer = client.consumer("g").subscribe("T", "*").from(ConsumeFrom::First).trace().start(move |message| {
        let outcome = if message.body() == "=1+1" {
            Err(Retry::DeadLetter)
        } else {
            got.try_send(message).map_err(|_| Retry::DeadLetter)
        };
        async { outcome }
    });
    let consumer = consumer.await.unwrap();
    caller.until("groups", |groups| row(groups, "g")["deadLetters"] == 1).await;
    let trace = caller
        .until(&format!("trace?id={id}"), |trace| {
            trace["spans"][1]["status"] == "failed" && trace["chain"][1].is_object()
        })
        .await;
    assert_eq!(column(&trace["chain"], "topic"), ["T", "%DLQ%g"]);
    let mut missing = trace["chain"][1].clone();
    missing["offset"] = 9.into();
    let chosen = json!([trace["chain"][1], missing]);
    let incomplete = caller.post("messages/export", json!({ "messages": chosen, "format": "csv" })).await;
    assert!(incomplete["error"]["message"].as_str().unwrap().contains("there is no message"), "{incomplete}");
    let export = json!({ "messages": [chosen[0]], "format": "csv", "timeZone": "Asia/Kolkata" });
    let csv = caller.request("messages/export", Some(export)).await;
    let csv = csv.as_str().unwrap();
    assert!(csv.contains(",\"'=1+1\",") && csv.contains("+05:30\","), "{csv}");
    let direct = caller.post("message/resend", json!({ "group": "g", "messages": chosen, "via": "direct" })).await;
    assert!(direct["results"][0]["detail"].as_str().unwrap().starts_with("CR_LATER"), "{direct}");
    let edit = json!({ "body": "2", "properties": { "b": "2", "WAIT": "false" } });
    let resent =
        caller.post("message/resend", json!({ "group": "g", "messages": chosen, "via": "retry", "edit": edit })).await;
    assert_eq!(column(&resent["results"], "ok"), [true, false], "{resent}");
    let message = tokio::time::timeout(TIMEOUT, received.recv()).await.unwrap().unwrap();
    assert_eq!(
        (message.topic(), message.message_id(), message.tag(), &message.body()[..]),
        ("T", &*id, Some("t"), &b"2"[..])
    );
    assert_eq!((message.property("a"), message.property("b")), (None, Some("2")));
    assert_eq!(column(&search(&caller, "").await, "body"), ["=1+1"]);
    consumer.shutdown().await;
}

#[tokio::test]
async fn a_dead_letter_from_a_pop_retry_topic_is_resent_under_its_real_topic() {
    let (cluster, _site, caller) = with_topic().await;
    let (peer, client) = (Peer::new(cluster.broker_addr()), Client::connect(cluster.namesrv_addr()).await.unwrap());
    peer.create_topic("%RETRY%pop_g_T", 1).await;
    peer.send("%RETRY%pop_g_T", 0, "dead").await;
    let consumer = client.consumer("pop_g").subscribe("%RETRY%pop_g_T", "*").from(ConsumeFrom::First);
    let consumer = consumer.start(|_| async { Err(Retry::DeadLetter) }).await.unwrap();
    caller.until("groups", |groups| row(groups, "pop_g")["deadLetters"] == 1).await;
    consumer.shutdown().await;

    let locations = json!([{ "topic": "%DLQ%pop_g", "broker": cluster.broker_name(), "queueId": 0, "offset": 0 }]);
    let resend =
        async |via| caller.post("message/resend", json!({ "messages": locations, "via": via, "group": "pop_g" })).await;
    assert_eq!(column(&resend("topic").await["results"], "ok"), [true]);
    assert_eq!(column(&search(&caller, "").await, "body"), ["dead"]);
    peer.join("puller", "pop_g", "%RETRY%pop_g", "*").await;
    assert_eq!(column(&resend("retry").await["results"], "ok"), [true]);
    assert_eq!(peer.pull("%RETRY%pop_g", 0, 0).await.messages[0].property("RETRY_TOPIC"), Some("T"));
}

#[tokio::test]
async fn an_argument_of_the_wrong_type_is_rejected_even_where_it_is_unused() {
    let (_cluster, _site, caller) = with_topic().await;
    let location = json!({ "topic": "T", "broker": "b", "queueId": 0, "offset": 0 });

    for (method, path, arguments) in [
        (Method::Get, "series", json!({ "kind": "cluster", "name": 1 })),
        (Method::Get, "message", json!({ "topic": "T", "id": "A", "queueId": [] })),
        (Method::Get, "messages/search", json!({ "topic": "T", "id": "A", "cursor": 1 })),
        (Method::Post, "message/resend", json!({ "messages": [location], "via": "topic", "clientId": 1 })),
    ] {
        let response = caller.send(method, path, Some(arguments.clone())).await;
        assert_eq!(response.status_code, 400, "{path} {arguments}");
    }
}

#[tokio::test]
async fn a_message_is_sent_in_each_delivery_mode() {
    let (_cluster, _site, caller) = with_topic().await;
    for (body, field, value) in [
        ("never", "transaction", json!("rollback")),
        ("kept", "transaction", json!("commit")),
        ("00ff", "encoding", json!("hex")),
        ("late", "delayLevel", json!(1)),
    ] {
        caller.done("message/send", json!({ "topic": "T", "body": body, field: value })).await;
    }
    let found = caller.until("messages/search?topic=T", |found| found["messages"][2].is_object()).await;
    let mut bodies = column(&found["messages"], "body");
    bodies.sort_by_key(Value::to_string);
    assert_eq!(bodies, ["00ff", "kept", "late"]);
    let sent = caller.done("message/send", json!({ "topic": "T", "body": "x", "orderKey": "k", "copies": 4 })).await;
    assert_eq!(column(&sent["rows"], "queueId"), vec![sent["rows"][0]["queueId"].clone(); 4]);
    assert_eq!(caller.post("message/send", json!({ "topic": "Typo", "body": "x" })).await["error"]["code"], "notFound");
}

#[tokio::test]
async fn an_order_key_is_hashed_as_the_chosen_protocol_does() {
    let (_cluster, _site, caller) = with_topic().await;
    let topic = json!({ "topic": "F", "readQueues": 8, "writeQueues": 8, "perm": 6, "messageType": "FIFO" });
    caller.done("topic/save", topic).await;
    caller.until("topic?topic=F", |detail| detail["queues"].is_array()).await;

    for (hash, queue_id) in [(None, 1), (Some("remoting"), 1), (Some("grpc"), 0)] {
        let request = json!({ "topic": "F", "body": "x", "orderKey": "a", "orderHash": hash });
        let sent = caller.done("message/send", request).await;
        assert_eq!(sent["rows"][0]["queueId"], queue_id, "{sent}");
        assert_eq!(sent["warning"].is_string(), hash.is_none(), "{sent}");
    }
}
