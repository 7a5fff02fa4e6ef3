//! Sends and pulls while and after a queue moves.

use std::cell::{Cell, RefCell};
use std::time::{Duration, SystemTime};

use raptormq_auth::Credentials;
use raptormq_config::FlushDiskType;
use raptormq_store::disk::faulty::FaultyDisk;
use raptormq_store::disk::memory::MemoryDisk;

use super::*;
use crate::metrics::{probe, serve};

/// The responses are those of RocketMQ 5.3.3.
#[tokio::test]
async fn a_moved_queue_continues_at_its_new_broker_also_after_a_restart() {
    let mut pair = Pair::new().await;
    pair.fill_and_move().await;
    let remark = "S-1 does not exit in request process of current broker broker-a";
    for request in [message().request("x"), pull(0).request(), commit(1), about(RequestCode::GET_MAX_OFFSET)] {
        assert_rejected(&pair.peers[A].call(request).await, ResponseCode::NOT_LEADER_FOR_QUEUE, remark);
    }
    let old = pair.at_leader(pull(0).request()).await;
    assert_eq!(summary(&old), (0, [3, 0, 10_000, 0]));
    assert_eq!(bodies(&old), ["0.0", "0.1", "0.2"]);
    for offset in [3, 9_999] {
        assert_eq!(summary(&pair.at_leader(pull(offset).waiting(50_000).request()).await), (20, [10_000; 4]));
    }
    let send = async {
        pair.peers[B].wait_for_suspended(1).await;
        pair.send("new").await
    };
    let (new, offset) = tokio::join!(pair.at_leader(pull(10_000).waiting(50_000).request()), send);
    assert_eq!((summary(&new), offset), ((0, [10_001, 10_000, 10_001, 10_000]), 10_000));
    assert_eq!(messages(&new)[0].queue_offset, 0);
    assert_eq!(summary(&pair.at_leader(pull(10_001).request()).await).0, 19);

    for broker in [A, B] {
        pair.rigs[broker].restart().await;
        pair.peers[broker] = pair.rigs[broker].peer();
    }
    let id_maps = |route: &TopicRouteData| {
        let by_broker = route.topic_queue_mapping_by_broker.iter().flatten();
        by_broker.map(|(_, info)| (info.epoch, info.curr_id_map.clone())).collect::<Vec<_>>()
    };
    pair.wait_for_route(|route| id_maps(route) == [(2, [].into()), (2, [(QUEUE, 0)].into())]).await;
    assert_eq!(pair.send("after").await, 10_001);
    assert_eq!(bodies(&pair.at_leader(pull(2).request()).await), ["0.2"]);
}

#[tokio::test]
async fn during_a_move_the_new_leader_takes_sends_and_consumers_wait_at_the_old_end() {
    let mut pair = Pair::new().await;
    assert_eq!(pair.send("old").await, 0);
    let peer = pair.rigs[A].peer();
    let moving = async {
        pair.peers[A].wait_for_suspended(1).await;
        pair.begin_move().await;
    };
    let (ended, ()) = tokio::join!(peer.try_pull(pull(1).waiting(3_600_000)), moving);
    assert_eq!(summary(&ended), (19, [1, 0, 1, 0]));
    assert_eq!(pair.send("new").await, -1);
    assert_eq!(summary(&pair.at_leader(pull(1).waiting(50_000).request()).await), (19, [1, 0, 1, 0]));
    assert_eq!(offset(&pair.at_leader(about(RequestCode::GET_MAX_OFFSET)).await), 1);
    pair.finish_move(99).await;
    // The tool is run again from the start.
    ok(&pair.peers[B], update(&detail(B, &[item(0, A, 0, 0), item(1, B, 0, -1)]))).await;
    assert_eq!(bodies(&pair.at_leader(pull(100).request()).await), ["new"]);
}

/// The gap between two items is one offset, so any append after the old end was read would be lost.
#[tokio::test]
async fn moves_under_load_lose_and_reorder_nothing() {
    for flush in [FlushDiskType::AsyncFlush, FlushDiskType::SyncFlush] {
        let mut pair = Pair::with(|settings| settings.store.flush_disk_type = flush).await;
        let ports = [A, B].map(|broker| pair.rigs[broker].settings.server.listen_port);
        let (counts, is_done) = (RefCell::new([0; 4]), Cell::new(false));
        let produce = async |producer: usize| {
            let (peers, mut broker) = (ports.map(loopback).map(Peer::new), A);
            while !is_done.get() {
                let number = counts.borrow()[producer];
                match peers[broker].call(message().request(&format!("{producer} {number}"))).await.code {
                    ResponseCode::SUCCESS | ResponseCode::FLUSH_DISK_TIMEOUT => counts.borrow_mut()[producer] += 1,
                    ResponseCode::NOT_LEADER_FOR_QUEUE => broker = 1 - broker,
                    code => panic!("{code}"),
                }
            }
        };
        let total = || counts.borrow().iter().sum::<i64>();
        let remap = async {
            for _ in 0..5 {
                let before = total();
                until("the leader has had sends", async || total() > before + 20).await;
                pair.begin_move().await;
                pair.finish_move(1).await;
            }
            is_done.set(true);
        };
        let consume = async {
            let (peers, mut broker, mut next, mut seen) = (ports.map(loopback).map(Peer::new), A, 0, [0; 4]);
            // A send that is in flight at the end is counted before its producer stops.
            while !is_done.get() || seen != *counts.borrow() {
                let response = peers[broker].try_pull(pull(next).waiting(20)).await;
                if response.code == ResponseCode::NOT_LEADER_FOR_QUEUE {
                    broker = 1 - broker;
                    continue;
                }
                assert_ne!(response.code, ResponseCode::PULL_OFFSET_MOVED);
                next = summary(&response).1[0];
                for body in bodies(&response) {
                    let producer: usize = body[..1].parse().unwrap();
                    assert_eq!(body, format!("{producer} {}", seen[producer]));
                    seen[producer] += 1;
                }
            }
        };
        let all = async { tokio::join!(produce(0), produce(1), produce(2), produce(3), remap, consume) };
        tokio::time::timeout(3 * LONG, all).await.expect("the consumer gets every message");
    }
}

#[tokio::test]
async fn a_batch_and_a_send_to_any_queue_get_logical_offsets() {
    let mut pair = Pair::new().await;
    pair.fill_and_move().await;
    let batch = Request::new(RequestCode::SEND_BATCH_MESSAGE).header(&message().header(""));
    for (request, expected) in [
        (batch.body(raptormq_testkit::raw::batch_of(["a", "b"])), "10000"),
        (message().queue(-1).request("c"), "10002"),
    ] {
        let sent = ok(&pair.peers[B], request).await;
        assert_eq!([sent.fields.get("queueId"), sent.fields.get("queueOffset")], [Some("1"), Some(expected)]);
    }
    assert_eq!(pair.peers[A].call(message().queue(-1).request("x")).await.code, ResponseCode::NOT_LEADER_FOR_QUEUE);
}

#[tokio::test]
async fn without_the_old_broker_its_messages_are_an_error_and_are_not_skipped() {
    let mut pair = Pair::new().await;
    pair.fill_and_move().await;
    pair.rigs[A].stop().await;
    for request in [pull(3).request(), about(RequestCode::QUERY_CONSUMER_OFFSET), commit(1)] {
        let response = pair.at_leader(request).await;
        assert_eq!(response.code, ResponseCode::SYSTEM_ERROR);
        assert!(response.remark.unwrap().starts_with("a request to broker-a, which has earlier messages"));
    }
    assert_eq!(pair.send("new").await, 10_000);
    assert_eq!(bodies(&pair.at_leader(pull(10_000).request()).await), ["new"]);
}

#[tokio::test]
async fn a_send_does_not_create_a_static_or_compacted_topic_that_the_broker_has_lost() {
    let mut pair = Pair::new().await;
    pair.fill_and_move().await;
    ok(&pair.peers[A], crate::compaction::create("+cleanup.policy=COMPACTION")).await;
    let remembered = Request::new(RequestCode::GET_KV_CONFIG).field("namespace", "COMPACTED_TOPICS").field("key", "T");
    until("the topic is remembered", async || pair.name_server().call(remembered.clone()).await.is_success()).await;
    pair.rigs[A].stop().await;
    let wiped = Rig::with(|settings| in_cluster(settings, &pair.names, NAMES[A]));
    let peer = wiped.peer();
    for topic in ["T", TOPIC] {
        let response = peer.try_send(topic, "old route").await;
        assert_eq!(response.code, ResponseCode::TOPIC_NOT_EXIST);
        assert!(response.remark.unwrap().contains("compacted or static"));
    }
    assert!(peer.try_send("Other", "x").await.is_success());

    ok(&pair.name_server(), Request::new(RequestCode::DELETE_TOPIC_IN_NAMESRV).field("topic", "T")).await;
    // This causes a registration.
    assert!(peer.try_send("Another", "x").await.is_success());
    until("the name is free", async || peer.try_send("T", "x").await.is_success()).await;
    assert!(!peer.try_send(TOPIC, "x").await.is_success());
}

/// Acknowledged messages are invisible too, after a restart with an old confirm offset.
#[tokio::test]
async fn a_pull_does_not_leave_an_item_that_has_invisible_messages() {
    let mut pair = Pair::new().await;
    pair.rigs[A].stop().await;
    let (disk, mut settings) = (FaultyDisk::new(MemoryDisk::default(), None), pair.rigs[A].settings.clone());
    serve(&mut settings);
    (settings.broker.health_stall_timeout_millis, settings.store.flush_disk_type) = (1000, FlushDiskType::SyncFlush);
    pair.rigs[A] = Rig::on(settings, std::sync::Arc::new(disk.clone()));
    pair.peers[A] = pair.rigs[A].peer();
    pair.publish(A).await;
    pair.send("first").await;
    pair.wait_for_route(|route| route.broker_datas.len() == 2).await;
    pair.items.push(item(1, B, 0, 10_000));
    pair.publish(B).await;
    assert_eq!(bodies(&pair.at_leader(pull(0).request()).await), ["first"]);
    // The leader's connection could be on the thread that hangs.
    pair.rigs[B].restart().await;
    pair.peers[B] = pair.rigs[B].peer();

    disk.hang(true);
    let read = async {
        probe(&pair.rigs[A], "/readyz", 503, "a disk sync has been stalled").await;
        let response = pair.at_leader(pull(1).request()).await;
        disk.hang(false);
        response
    };
    let (_, response) = tokio::join!(pair.peers[A].call(message().request("last")), read);
    assert_eq!(summary(&response), (19, [1, 0, 10_000, 0]));
    until("it is visible", async || bodies(&pair.at_leader(pull(1).request()).await) == ["last"]).await;
    assert_eq!(summary(&pair.at_leader(pull(2).request()).await), (20, [10_000; 4]));
}

/// A broker that starts without its store gets such a topic from a producer, unless a name server prevents that.
#[tokio::test]
async fn an_ordinary_topic_at_the_old_broker_is_not_taken_for_its_item() {
    let mut pair = Pair::new().await;
    pair.fill_and_move().await;
    ok(&pair.peers[A], about(RequestCode::DELETE_TOPIC_IN_BROKER)).await;
    ok(&pair.peers[A], message().queue(0).request("other")).await;
    pair.wait_for_route(|route| route.queue_datas.iter().any(|it| it.broker_name == NAMES[A])).await;
    for request in [pull(0).request(), pull(1).request(), about(RequestCode::QUERY_CONSUMER_OFFSET)] {
        let response = pair.at_leader(request).await;
        assert_eq!(response.code, ResponseCode::SYSTEM_ERROR);
        assert!(response.remark.unwrap().contains("has the topic S and its mapping"));
    }
}

#[tokio::test]
async fn forwarded_requests_are_signed() {
    let mut pair = Pair::new().await;
    pair.fill_and_move().await;
    for broker in [A, B] {
        let auth = &mut pair.rigs[broker].settings.auth;
        (auth.authentication_enabled, auth.authorization_enabled) = (true, true);
        auth.inner_client_authentication_credentials = r#"{"accessKey":"inner","secretKey":"inner-secret"}"#.into();
        pair.rigs[broker].restart().await;
        pair.peers[broker] = pair.rigs[broker].peer();
    }
    pair.wait_for_route(|route| route.broker_datas.len() == 2).await;
    for request in [pull(0).request(), commit(1), about(RequestCode::GET_MIN_OFFSET), update(&detail(B, &pair.items))] {
        assert_eq!(pair.at_leader(request.clone()).await.code, ResponseCode::NO_PERMISSION);
        let signature = Credentials::new("inner", "inner-secret").sign(request.fields.iter(), &request.body);
        ok(&pair.peers[B], signature.into_iter().fold(request, |request, (key, value)| request.field(key, &value)))
            .await;
    }
}

#[tokio::test]
async fn an_expired_item_is_dropped_and_its_groups_continue_in_the_next() {
    let mut pair = Pair::with(|settings| {
        let store = &mut settings.store;
        (store.mapped_file_size_commit_log, store.clean_resource_interval) = (65_536, 10);
        (store.delete_when, store.clean_file_forcibly_enable) = (String::new(), false);
        store.backlog_reserved_time = 72;
    })
    .await;
    pair.fill_and_move().await;
    ok(&pair.peers[B], commit(1)).await;
    pair.send("new").await;
    for _ in 0..4 {
        ok(&pair.peers[A], Message::new("Filler").request(&"x".repeat(32_768))).await;
    }
    let long_ago = SystemTime::now() - Duration::from_secs(73 * 3600);
    let first = pair.rigs[A].directory.path().join("store/commitlog/00000000000000000000");
    std::fs::File::options().write(true).open(first).unwrap().set_modified(long_ago).unwrap();
    ok(&pair.peers[A], Request::new(RequestCode::DELETE_EXPIRED_COMMITLOG)).await;
    until("they expire", async || offset(&pair.at_leader(about(RequestCode::GET_MIN_OFFSET)).await) == 3).await;
    assert_eq!(summary(&pair.at_leader(pull(1).request()).await), (21, [3, 3, 10_000, 0]));

    ok(&pair.peers[B], Request::new(RequestCode::CLEAN_EXPIRED_CONSUMEQUEUE)).await;
    until("the item is dropped", async || mapping_at(&pair.peers[B]).await.unwrap().hosted_queues[&QUEUE].len() == 1)
        .await;
    pair.rigs[A].stop().await;
    let query = about(RequestCode::QUERY_CONSUMER_OFFSET).field("setZeroIfNotFound", "false");
    assert_eq!(offset(&pair.at_leader(query).await), 10_000);
    assert_eq!(summary(&pair.at_leader(pull(1).request()).await), (21, [10_000, 10_000, 10_001, 10_000]));
}

#[tokio::test]
async fn an_item_is_dropped_by_the_age_of_its_last_message_though_its_file_remains() {
    let mut pair = Pair::with(|settings| {
        // Only the old broker's retention counts.
        settings.store.file_reserved_time = u32::from(settings.broker.broker_name == NAMES[A]);
    })
    .await;
    pair.fill_and_move().await;
    let unexpired =
        about(RequestCode::GET_MIN_OFFSET).field("queueId", "0").field("lo", "false").field("unexpired", "true");
    pair.clock.advance(3_600_000 - 1_500);
    assert_eq!(offset(&pair.peers[A].call(unexpired).await), 2);
    pair.clock.advance(1_000);
    ok(&pair.peers[B], Request::new(RequestCode::CLEAN_EXPIRED_CONSUMEQUEUE)).await;
    until("the item is dropped", async || mapping_at(&pair.peers[B]).await.unwrap().hosted_queues[&QUEUE].len() == 1)
        .await;
}

#[tokio::test]
async fn groups_get_an_offset_in_an_added_queue_but_not_in_one_that_moves_in() {
    let mut pair = Pair::new().await;
    ok(&pair.peers[A], commit(0)).await;
    pair.fill_and_move().await;
    pair.begin_move().await;
    let mut grown = detail(A, &pair.items);
    grown.hosted_queues.insert(0, vec![item(0, A, 2, 0)]);
    ok(&pair.peers[A], update(&grown)).await;
    for (queue_id, code) in [("1", ResponseCode::QUERY_NOT_FOUND), ("2", ResponseCode::SUCCESS)] {
        let query = about(RequestCode::QUERY_CONSUMER_OFFSET).field("queueId", queue_id).field("lo", "false");
        assert_eq!(pair.peers[A].call(query.field("setZeroIfNotFound", "false")).await.code, code);
    }
}

#[tokio::test]
async fn an_expired_item_stays_while_it_has_messages_that_a_group_has_not_read() {
    let mut pair = Pair::with(|settings| settings.store.file_reserved_time = 0).await;
    pair.fill_and_move().await;
    pair.fill_and_move().await;
    ok(&pair.peers[A], commit(10_001)).await;
    for count in [2, 1] {
        until("the items that the group has read are dropped", async || {
            ok(&pair.peers[A], Request::new(RequestCode::CLEAN_EXPIRED_CONSUMEQUEUE)).await;
            mapping_at(&pair.peers[A]).await.unwrap().hosted_queues[&QUEUE].len() == count
        })
        .await;
        ok(&pair.peers[A], commit(10_003)).await;
    }
}

/// Java's lite pull consumer stores no offset until it has polled a message.
#[tokio::test]
async fn an_expired_item_stays_for_a_group_that_has_subscribed_without_an_offset() {
    let mut pair = Pair::with(|settings| settings.store.file_reserved_time = 0).await;
    pair.fill_and_move().await;
    for peer in &pair.peers {
        peer.join("gone", "late", TOPIC, "*").await;
    }
    pair.clock.advance(10);
    pair.fill_and_move().await;

    until("only the item from before the group's creation is dropped", async || {
        ok(&pair.peers[A], Request::new(RequestCode::CLEAN_EXPIRED_CONSUMEQUEUE)).await;
        mapping_at(&pair.peers[A]).await.unwrap().hosted_queues[&QUEUE].len() == 2
    })
    .await;
    assert_eq!(bodies(&pair.at_leader(pull(10_000).request()).await), ["1.0", "1.1", "1.2"]);
}

#[tokio::test]
async fn a_dropped_item_leaves_no_backlog_at_a_broker_that_has_missed_the_last_commit() {
    let mut pair = Pair::with(|settings| settings.store.file_reserved_time = 0).await;
    pair.fill_and_move().await;
    // Unlike a logical commit, one to the leader's physical queue does not reach the earlier item.
    let physical = |request: Request| request.field("queueId", "0").field("lo", "false");
    ok(&pair.peers[A], physical(commit(1))).await;
    ok(&pair.peers[B], physical(commit(0))).await;

    until("the item is dropped", async || {
        ok(&pair.peers[B], Request::new(RequestCode::CLEAN_EXPIRED_CONSUMEQUEUE)).await;
        mapping_at(&pair.peers[B]).await.unwrap().hosted_queues[&QUEUE].len() == 1
    })
    .await;
    assert_eq!(offset(&ok(&pair.peers[A], physical(about(RequestCode::QUERY_CONSUMER_OFFSET))).await), 3);
}
