//! Every way of reading reaches messages that have left the local disk.

use raptormq_protocol::body::{QueryConsumeQueueResponseBody, TopicStatsTable};
use raptormq_protocol::message::batch::{self, InnerMessage};

use super::*;
use crate::acl::request;
use crate::users::{self, APP, CREATE_APP, ROOT, SEND};

#[tokio::test]
async fn pulls_and_filters_read_across_the_bucket_and_the_disk_before_and_after_a_restart() {
    let mut tiered = Tiered::new(|settings| settings.broker.enable_property_filter = true);
    for part in [0..150, 150..300] {
        tiered.send(part).await;
        tiered.evict().await;
    }
    tiered.send(300..310).await;
    for _ in 0..2 {
        let peer = &tiered.peer;
        assert_eq!(min_offset(peer).await, 0);
        assert_eq!(read_all(peer).await, numbers(0..310));
        let even = pull_all(peer, Pull { expression: "even", ..Pull::new("T", 0) }.header()).await;
        assert_eq!(even, Vec::from_iter(numbers(0..310).into_iter().step_by(2)));
        let sql = Pull { expression: "n = 7 OR n = 299 OR n = 305", ..Pull::new("T", 0) }.header();
        let sql = PullMessageRequestHeader { expression_type: Some("SQL92"), ..sql };
        assert_eq!(pull_all(peer, sql).await, ["7", "299", "305"]);
        tiered.restart().await;
    }
}

#[tokio::test]
async fn pops_filter_and_keep_their_order() {
    let mut tiered = Tiered::new(|settings| settings.broker.enable_property_filter = true);
    for part in [0..3, 3..6] {
        tiered.send(part).await;
        tiered.evict().await;
    }
    tiered.send(6..8).await;
    for (consumer_group, kind, text, expected) in [("a", "TAG", "odd", "1 3 5 7"), ("b", "SQL92", "n > 6", "7")] {
        tiered.restart().await;
        let header = PopMessageRequestHeader { consumer_group, exp_type: Some(kind), exp: Some(text), ..long_pop(32) };
        let mut all = Vec::new();
        while !names(&all).ends_with('7') {
            all.extend(pop(&tiered.peer, header.clone()).await);
        }
        assert_eq!(names(&all), expected);
    }
    tiered.restart().await;
    for body in numbers(0..8) {
        let got = pop(&tiered.peer, PopMessageRequestHeader { order: true, ..long_pop(1) }).await;
        assert_eq!(names(&got), body);
        assert!(tiered.peer.get(RequestCode::ACK_MESSAGE, &got[0].header(None)).await.is_success());
    }
}

#[tokio::test]
async fn a_new_group_that_starts_at_the_end_does_not_get_the_archive() {
    let (tiered, _) = Tiered::with_archived(3).await;
    // The queue is trimmed a moment after the log.
    until("the queue no longer counts as new", async || {
        tiered.peer.call(about(RequestCode::QUERY_CONSUMER_OFFSET, "T")).await.code == ResponseCode::QUERY_NOT_FOUND
    })
    .await;
    assert_eq!(names(&pop(&tiered.peer, PopMessageRequestHeader { init_mode: 1, ..long_pop(32) }).await), "2");
}

#[tokio::test]
async fn unacknowledged_messages_are_revived_after_a_restart() {
    let (mut tiered, _) = Tiered::with_archived(3).await;
    let got = pop_all(&tiered.peer, 3).await;
    assert!(tiered.peer.get(RequestCode::ACK_MESSAGE, &got[0].header(None)).await.is_success());
    let change = got[1].header(Some(INVISIBLE_MS));
    assert!(tiered.peer.get(RequestCode::CHANGE_MESSAGE_INVISIBLETIME, &change).await.is_success());
    tiered.restart().await;
    assert_eq!(names(&tiered.revived(2).await), "1 2");
}

#[tokio::test]
async fn messages_are_sent_back_and_dead_lettered_and_archived_retries_reach_a_group_that_pops() {
    let (tiered, sent) = Tiered::with_archived(2).await;
    let peer = &tiered.peer;
    ok(peer, send_back(log_offset(&sent[0]))).await;
    let header = ConsumerSendMsgBackRequestHeader {
        offset: log_offset(&sent[1]),
        group: "g",
        delay_level: -1,
        ..Default::default()
    };
    ok(peer, Request::new(RequestCode::CONSUMER_SEND_MSG_BACK).header(&header)).await;
    tiered.clock.advance(2000);
    tiered.rig.settle().await;
    assert_eq!(offset(&peer.call(about(RequestCode::GET_MAX_OFFSET, "%RETRY%g")).await), 1);
    tiered.evict().await;
    assert_eq!(pull_all(peer, Pull::new("%DLQ%g", 0).header()).await, ["1"]);
    assert_eq!(names(&pop_all(peer, 3).await), "0 0 1");
}

#[tokio::test]
async fn a_batch_queue_is_read_from_the_middle_of_a_batch() {
    let tiered = Tiered::new(|_| ());
    ok(&tiered.peer, create("T").field("attributes", "+queue.type=BatchCQ")).await;
    let mut body = Vec::new();
    for _ in 0..3 {
        batch::encode(&InnerMessage { flag: 0, body: b"x", properties: "" }, &mut body).unwrap();
    }
    for is_archived in [true, true, false] {
        let mut request = Message::new("T").request("").body(body.clone());
        request.code = RequestCode::SEND_BATCH_MESSAGE;
        ok(&tiered.peer, request).await;
        if is_archived {
            tiered.evict().await;
        }
    }
    for (from, first) in [(0, 0), (4, 3), (8, 6)] {
        let pulled = ok(&tiered.peer, Pull { count: 1, ..Pull::new("T", from) }.request()).await;
        assert_eq!(messages(&pulled)[0].queue_offset, first);
        assert_eq!(pulled.header::<PullMessageResponseHeader>().unwrap().next_begin_offset, first + 3);
    }
}

#[tokio::test]
async fn tools_find_messages_by_time_id_and_key() {
    let tiered = Tiered::new(|_| ());
    let (peer, begun_ms) = (&tiered.peer, tiered.clock.now_ms());
    let sent = tiered.send(0..5).await;
    tiered.evict().await;
    let stats: TopicStatsTable =
        raptormq_protocol::json::from_slice(&ok(peer, about(RequestCode::GET_TOPIC_STATS_INFO, "T")).await.body)
            .unwrap();
    let (_, first) = stats.offset_table.iter().find(|(queue, _)| queue.queue_id == 0).unwrap();
    assert_eq!((first.min_offset, first.max_offset, first.last_update_timestamp), (0, 5, begun_ms + 5000));
    let earliest = ok(peer, about(RequestCode::GET_EARLIEST_MSG_STORETIME, "T")).await;
    assert_eq!(earliest.fields.get("timestamp"), Some(&*(begun_ms + 1000).to_string()));
    tiered.send(5..7).await;

    assert_eq!(bodies(&ok(peer, view(&sent[1])).await), ["1"]);
    assert_eq!(bodies(&ok(peer, query("k2")).await), ["2"]);
    assert_eq!(bodies(&ok(peer, query("ID3").field("_UNIQUE_KEY_QUERY", "true")).await), ["3"]);
    assert_eq!(peer.call(query("k9")).await.code, ResponseCode::QUERY_NOT_FOUND);
    let entries = ok(peer, about(RequestCode::QUERY_CONSUME_QUEUE, "T").field("index", "1").field("count", "2")).await;
    let entries: QueryConsumeQueueResponseBody = raptormq_protocol::json::from_slice(&entries.body).unwrap();
    let found = entries.queue_data.unwrap().into_iter().map(|entry| entry.physic_offset);
    assert!(found.eq(sent[1..3].iter().map(log_offset)));
    let state = ok(peer, about(RequestCode::QUERY_MESSAGE_STATE, "T").field("uniqueKey", "ID4")).await;
    assert_eq!(json(&state)["copies"].as_array().unwrap().len(), 1);

    peer.heartbeat("client", &[("g", &[("T", "*")])]).await;
    for (time_ms, expected) in [(begun_ms + 2500, 2), (0, 0), (begun_ms + 5001, 5), (i64::MAX, 7)] {
        ok(peer, reset(time_ms)).await;
        assert_eq!(offset(&peer.call(about(RequestCode::QUERY_CONSUMER_OFFSET, "T")).await), expected);
    }
}

#[tokio::test]
async fn permissions_apply_to_archived_messages_and_no_user_is_uploaded() {
    let tiered = Tiered::new(users::checking);
    let peer = &tiered.peer;
    users::ok(peer, ROOT, CREATE_APP).await;
    for resource in ["Topic:T", "Group:g"] {
        users::ok(peer, ROOT, &users::allow(resource, "All", "127.0.0.0/8")).await;
    }
    let root = async |text: &str| ok(peer, request(&format!("{ROOT} {text}"))).await;
    let (own, other) = (root(&format!("{SEND} b=T")).await, root(&format!("{SEND} b=Other")).await);
    while log_offset(&root(&format!("{SEND} b=Filler")).await) < FILE_BYTES as i64 {}
    let first = Path::new(&tiered.rig.settings.store.store_path_root_dir).join(format!("commitlog/{:020}", 0));
    repeat_until("the first file is deleted", async || {
        tiered.clock.advance(2);
        root("329").await;
        !first.exists()
    })
    .await;
    for text in ["33 topic=T offset=", "36 group=g delayLevel=1 unitMode=false offset="] {
        users::ok(peer, APP, &format!("{text}{}", log_offset(&own))).await;
        users::rejected(peer, APP, &format!("{text}{}", log_offset(&other)), "Other").await;
    }
    assert!(!tiered.bucket.contains("-secret"));
}

#[tokio::test]
async fn a_deduplication_window_covers_only_the_local_log() {
    let mut tiered = Tiered::new(|_| ());
    ok(&tiered.peer, create("T").field("attributes", "+dedup.window.seconds=86400")).await;
    tiered.send(0..1).await;
    tiered.evict().await;
    let local = log_offset(&ok(&tiered.peer, numbered(1)).await);
    tiered.rig.restart().await;
    let peer = tiered.rig.peer();
    assert_eq!(log_offset(&ok(&peer, numbered(1)).await), local);
    assert!(log_offset(&ok(&peer, numbered(0)).await) > local);
}
