//! `recv --format json` and `send --format json`: export, import and replay.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::process::Stdio;

use raptormq_testkit::process::Process;
use raptormq_testkit::until_blocking;
use serde_json::json;

use crate::site::{Site, dealt, json_lines, numbered, send_every_kind};

/// A line of an old export, of a transactional message whose producer also asked for a delay of two hours.
const OLD_LINE: &str = r#"{"body":"paid","bornHost":"127.0.0.1:50000","bornTimestamp":1700000000000,"brokerName":"broker-z","keys":["order-1"],"msgId":"7F000001000100000000000000000001","offsetMsgId":"7F00000100002A9F0000000000000000","properties":{"CLUSTER":"DefaultCluster","DELAY":"18","KEYS":"order-1","PGROUP":"shop","REAL_QID":"5","REAL_TOPIC":"Orders","TAGS":"Paid","TRAN_MSG":"true","UNIQ_KEY":"7F000001000100000000000000000001","WAIT":"true","region":"EU"},"queueId":5,"queueOffset":9,"reconsumeTimes":0,"storeHost":"127.0.0.1:10911","storeTimestamp":1700000000001,"tags":"Paid","topic":"Orders"}"#;

#[tokio::test]
async fn recv_piped_into_send_loses_nothing() {
    let site = Site::start(&[]).await;
    site.create("Orders", 3, "");
    site.create("Archive", 3, "");
    send_every_kind(&site, "Orders").await;
    assert_eq!(site.import("Orders", numbered(0..300, 3)).status, Some(0));

    let mut recv = Process::start(&mut site.command("recv Orders --until last --format json"));
    let pipe = recv.child.stdout.take().unwrap();
    let sent = Process::start(site.command("send Archive --format json --quiet").stdin(pipe)).wait();
    assert_eq!((recv.wait().status, sent.status, sent.stderr.as_str()), (Some(0), Some(0), ""));
    assert!(site.contents("Archive") == site.contents("Orders"));
    assert!(site.export("Archive").contains(r#""flag":7"#));
}

#[tokio::test]
async fn an_old_export_is_delivered_at_once_and_is_no_duplicate() {
    let site = Site::start(&[]).await;
    site.create("Orders", 4, "-a +dedup.window.seconds=600");
    for _ in 0..2 {
        assert_eq!(site.import("Orders", OLD_LINE).status, Some(0));
    }

    let expected = json!({
        "body": "paid", "bornTimestamp": 1_700_000_000_000_i64, "keys": ["order-1"], "tags": "Paid",
        "msgId": "7F000001000100000000000000000001", "properties": { "region": "EU" },
    });
    let queues = site.contents("Orders");
    assert!(queues.values().flatten().eq([&expected, &expected]), "{queues:?}");
}

#[tokio::test]
async fn a_dead_letter_keeps_its_retry_history_only_in_a_topic_of_a_group() {
    let site = Site::start(&[]).await;
    for topic in ["%DLQ%billing", "Repair", "Copied"] {
        site.create(topic, 1, "");
    }
    let history = ["RETRY_TOPIC", "ORIGIN_MESSAGE_ID", "ORIGIN_GROUP", "__RAPTORMQ_ATTEMPTS"];
    let mut dead_letter = json!({ "body": "poison", "properties": { "1ST_POP_TIME": "1" } });
    for name in history {
        dead_letter["properties"][name] = "1".into();
    }
    let kept = |topic: &str| {
        let message = json_lines(&site.export(topic)).remove(0);
        Vec::from_iter(history.into_iter().filter(|name| message["properties"][name].is_string()))
    };

    for topic in ["%DLQ%billing", "Repair"] {
        assert_eq!(site.import(topic, dead_letter.to_string()).status, Some(0));
    }
    assert_eq!(kept("%DLQ%billing"), history);
    assert_eq!(kept("Repair"), [""; 0]);

    // A message that was never popped again has its group from the application.
    site.succeed("copy --topic %DLQ%billing --to-topic Copied --until last");
    assert_eq!(kept("Copied"), ["ORIGIN_GROUP"]);
}

#[tokio::test]
async fn a_file_imports_however_it_was_saved() {
    let site = Site::start(&[]).await;
    site.create("Orders", 1, "");
    let text = "{\"body\":\"上海\"}\n{\"body\":\"b\"}\n";
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let files: [Vec<u8>; 6] = [
        windows.clone().into(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        text.trim_end().into(),
        text.replace('\n', "\r").into(),
        format!("\n \t\n{}", text.replace('\n', " \n\n")).into(),
        format!("{}\u{1a}", text.replace('{', "\u{feff}{")).into(),
    ];
    for file in &files {
        let sent = site.import("Orders", file);
        assert_eq!(sent.status, Some(0), "{file:?}: {sent:?}");
    }
    assert_eq!(site.succeed("recv Orders --until last").stdout, "上海\nb\n".repeat(files.len()));
}

#[tokio::test]
async fn the_first_bad_line_is_named_and_ends_the_import() {
    let site = Site::start(&[]).await;
    let sent = site.import("New", "{\"body\":\"0\"}\n\n{\"body\":\"1\",\"tag\":\"A\"}\n{\"body\":\"2\"}\n");
    assert!(sent.status == Some(1) && sent.stderr.contains("stdin line 3: unknown field \"tag\""), "{sent:?}");
    site.wait_for_route("New");
    assert_eq!(site.numbers("New"), [[0]]);

    // The broker rejects a whole batch because of the message without a key.
    site.create("Prices", 1, "-a +cleanup.policy=COMPACTION");
    let keyless = numbered(0..10, 1).replace("\"k6\"", "");
    let sent = site.import("Prices --json", keyless);
    assert!(sent.status == Some(1) && sent.stderr.contains("stopped at stdin line 7;"), "{sent:?}");
    assert_eq!(site.numbers("Prices"), dealt(0..6, 1));
    let results = json_lines(&sent.stdout);
    assert_eq!((&results[5]["queueOffset"], &results[6]["line"]), (&json!(5), &json!(7)));
    assert!(results[6]["error"].as_str().unwrap().contains("key"), "{results:?}");

    assert!(site.import("New", "").stderr.contains("no messages"));
    let sent = site.import("New --tag A", "");
    assert!(sent.status == Some(2) && sent.stderr.contains("--tag cannot"), "{sent:?}");
}

#[tokio::test]
async fn the_order_survives_a_rate_limit_a_size_limit_and_fewer_queues() {
    let limits =
        [("topicRateLimits", "Fifo:sendMessages=200"), ("rateLimitBurstMillis", "100"), ("maxMessageSize", "1024")];
    let site = Site::start(&limits).await;
    site.create("Fifo", 2, "-a +message.type=FIFO");

    let sent = site.import("Fifo", numbered(0..300, 4));
    assert_eq!((sent.status, sent.stdout.lines().count()), (Some(0), 300), "{}", sent.stderr);
    assert_eq!(site.numbers("Fifo"), dealt(0..300, 2));
}

#[tokio::test]
async fn a_line_without_a_queue_follows_its_key_in_a_compacted_topic() {
    let site = Site::start(&[]).await;
    site.create("Prices", 4, "-a +cleanup.policy=COMPACTION");
    let placed = numbered(0..8, 4);
    let unplaced: String = (0..8).map(|number| format!("{{\"body\":\"{number}\",\"keys\":\"k{number}\"}}\n")).collect();
    for input in [placed, unplaced] {
        assert_eq!(site.import("Prices", input).status, Some(0));
    }

    for (queue_id, numbers) in site.numbers("Prices").iter().enumerate() {
        assert!(numbers.len() >= 2 && numbers.iter().all(|number| number % 4 == queue_id), "{numbers:?}");
    }
}

#[tokio::test]
async fn an_import_outlasts_the_restart_of_its_broker() {
    let mut site = Site::start(&[]).await;
    site.create("Orders", 2, "");
    let log = site.cluster.directory().join("send.log");
    let mut command = site.command("send Orders --format json --quiet");
    let mut send = Process::start(command.stdin(Stdio::piped()).stderr(std::fs::File::create(&log).unwrap()));
    let mut input = send.child.stdin.take().unwrap();
    input.write_all(numbered(0..20, 2).as_bytes()).unwrap();
    until_blocking("the first messages have arrived", || site.numbers("Orders") == dealt(0..20, 2));

    site.cluster.stop_broker().await;
    input.write_all(numbered(20..40, 2).as_bytes()).unwrap();
    drop(input);
    until_blocking("a send has failed", || std::fs::read_to_string(&log).unwrap().contains("repeating a send"));
    site.cluster.restart_broker().await.unwrap();

    assert_eq!(send.wait().status, Some(0));
    site.wait_for_route("Orders");
    assert_eq!(site.numbers("Orders"), dealt(0..40, 2));
}

#[tokio::test]
async fn a_message_of_a_stopped_broker_is_not_imported_into_another_queue() {
    let site = Site::start(&[]).await;
    let other = [("brokerName", "broker-b"), ("brokerRole", "ASYNC_MASTER")];
    let mut other = site.cluster.slave(0, &other).await.unwrap();
    site.create("Orders", 1, "");
    let has_other = || site.succeed("admin topicRoute -t Orders").stdout.contains("broker-b");
    until_blocking("both brokers have the topic", has_other);
    other.stop().await;
    until_blocking("the route lacks the stopped broker", || !has_other());

    let line = |name| format!("{{\"body\":\"0\",\"brokerName\":\"{name}\",\"queueId\":0}}\n");
    let sent = site.import("Orders", line("broker-a") + &line("broker-b"));
    assert!(sent.status == Some(1) && sent.stderr.contains("line 2: broker-b has been down"), "{sent:?}");
    let exported = site.run("recv Orders --until last");
    assert_eq!((exported.status, exported.stdout.as_str()), (Some(4), "0\n"), "{exported:?}");
}

#[tokio::test]
async fn an_import_keeps_the_keys_of_a_fifo_topic_in_their_queues_while_a_broker_is_drained() {
    let site = Site::start(&[]).await;
    let other = [("brokerName", "broker-b"), ("brokerRole", "ASYNC_MASTER")];
    let _other = site.cluster.slave(0, &other).await.unwrap();
    for (topic, options) in [("Steps", "-a +message.type=FIFO"), ("Orders", "")] {
        site.create(topic, 2, options);
        until_blocking("both brokers have the topic", || {
            let route = site.succeed(&format!("admin topicRoute -t {topic}")).stdout;
            route.contains("broker-a") && route.contains("broker-b")
        });
    }

    let line = |key| format!("{}\n", json!({ "body": key, "properties": { "__SHARDINGKEY": key } }));
    let keyed: String = (0..12).map(|number| line(format!("order-{number}"))).collect();
    assert_eq!(site.import("Steps", &keyed).status, Some(0));
    let exported = site.export("Steps");

    site.succeed("admin wipeWritePerm -b broker-b");
    for input in [&keyed, &exported] {
        let sent = site.import("Steps", input);
        assert!(sent.status == Some(1) && sent.stderr.contains("broker-b accepted no messages"), "{sent:?}");
        assert_eq!(site.import("Orders", input).status, Some(0));
    }

    let place = |message: &serde_json::Value| ["body", "brokerName", "queueId"].map(|field| message[field].to_string());
    assert_eq!(BTreeSet::from_iter(json_lines(&site.export("Steps")).iter().map(place)).len(), 12);
}

#[tokio::test]
async fn an_interrupted_export_fails() {
    let site = Site::start(&[]).await;
    site.create("Orders", 1, "");
    // More than the buffers between the broker and the pipe can take.
    assert_eq!(site.import("Orders --quiet", numbered(0..8000, 1)).status, Some(0));

    let mut recv = Process::start(&mut site.command("recv Orders --until last"));
    recv.child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    recv.signal("TERM");
    let ended = recv.wait();
    assert!(ended.status == Some(1) && ended.stderr.contains("incomplete"), "{:?} {}", ended.status, ended.stderr);
}

#[tokio::test]
async fn a_message_that_no_slave_has_is_imported_once_and_fails_the_import() {
    let site = Site::start(&[("brokerRole", "SYNC_MASTER")]).await;
    site.create("Orders", 1, "");
    let sent = site.import("Orders", numbered(0..3, 1));
    assert!(sent.status == Some(1) && sent.stderr.contains("3 of 3"), "{sent:?}");
    assert_eq!(site.numbers("Orders"), dealt(0..3, 1));
}

#[tokio::test]
async fn until_ends_each_queue_at_the_same_time() {
    let site = Site::start(&[]).await;
    site.create("Orders", 4, "");
    let mut times = Vec::new();
    for numbers in [0..100, 100..200, 200..300] {
        // The last queue stays empty.
        assert_eq!(site.import("Orders", numbered(numbers, 3)).status, Some(0));
        let stored_ms = json_lines(&site.export("Orders")).into_iter().map(|it| it["storeTimestamp"].as_i64().unwrap());
        let end = jiff::Timestamp::from_millisecond(stored_ms.max().unwrap() + 1).unwrap();
        until_blocking("the clock has advanced", || jiff::Timestamp::now() > end);
        times.push(end);
    }

    let read = |range: String| {
        let printed = site.succeed(&format!("recv Orders {range}")).stdout;
        let mut numbers: Vec<usize> = printed.lines().map(|line| line.trim().parse().unwrap()).collect();
        numbers.sort_unstable();
        numbers
    };
    assert_eq!(read(format!("--until {}", times[0])), Vec::from_iter(0..100));
    assert_eq!(read(format!("--from {} --until {}", times[0], times[1])), Vec::from_iter(100..200));
    assert_eq!(read(format!("--from {} --until {}", times[1], times[2])), Vec::from_iter(200..300));
    assert!(read("--until 1h".to_owned()).is_empty());

    for (line, advice) in [("--from 1h --until 2h", "swap"), ("--until 1h -g G", "--no-commit")] {
        let ended = site.run(&format!("recv Orders {line}"));
        assert!(ended.status == Some(1) && ended.stderr.contains(advice), "{ended:?}");
    }
}

#[tokio::test]
async fn plain_lines_get_results_in_json_with_their_numbers() {
    let site = Site::start(&[("maxMessageSize", "1024")]).await;
    std::fs::write(site.cluster.directory().join("lines.txt"), format!("a\n\n{}\n", "b".repeat(2000))).unwrap();
    let sent = site.run("send Orders --lines lines.txt --json");
    assert!(sent.status == Some(1) && sent.stderr.contains("lines.txt line 3: "), "{sent:?}");

    let results = json_lines(&sent.stdout);
    assert_eq!((&results[0]["sendStatus"], &results[0]["line"]), (&json!("SEND_OK"), &json!(1)));
    assert!(results[1]["error"].is_string() && results[1]["line"] == 3, "{results:?}");
}
