//! Reads of a bucket that is large, slow or unreachable.

use std::collections::BTreeSet;

use raptormq_protocol::body::{ResetOffsetBody, TopicConfig};
use raptormq_testkit::peer::topic_request;

use super::*;
use crate::metrics;

#[tokio::test]
async fn a_query_by_key_returns_local_messages_without_the_bucket_and_says_that_others_may_be_missing() {
    let (mut tiered, _) = Tiered::with_archived(1).await;
    ok(&tiered.peer, Message::new("T").property("KEYS", "k0").request("local")).await;
    let whole = ok(&tiered.peer, query("k0")).await;
    assert!(bodies(&whole) == ["0", "local"] && whole.remark.is_none(), "{whole:?}");
    tiered.bucket.disconnect();
    tiered.restart().await;
    let partial = ok(&tiered.peer, query("k0")).await;
    assert_eq!(bodies(&partial), ["local"]);
    assert!(partial.remark.unwrap().starts_with("the result is incomplete"));
    assert_eq!(tiered.peer.call(query("other")).await.code, ResponseCode::SYSTEM_BUSY);
}

#[tokio::test]
async fn groups_that_pop_more_queues_than_the_cache_holds_download_a_backlog_about_once() {
    const MIB: i64 = 1 << 20;
    let (queue_count, count, body) = (24, 24 * 15, "x".repeat(16_000));
    let tiered = Tiered::new(|settings| {
        metrics::serve(settings);
        (settings.tier.memory_limit_bytes, settings.tier.upload_interval_ms) = (4 << 20, 1 << 30);
        (settings.store.mapped_file_size_commit_log, settings.store.max_message_size) = (MIB as u64, 1 << 19);
    });
    let peer = &tiered.peer;
    let (read_queue_nums, write_queue_nums) = (queue_count, queue_count);
    let topic =
        TopicConfig { topic_name: "T".into(), read_queue_nums, write_queue_nums, perm: 6, ..Default::default() };
    ok(peer, topic_request(&topic)).await;
    for number in 0..count {
        ok(peer, Message::new("T").queue(number / 15).request(&format!("{number:03}{body}"))).await;
    }
    let mut end = 0;
    for _ in 0..3 {
        end = log_offset(&ok(peer, Message::new("Filler").request(&"x".repeat(400_000))).await) / MIB * MIB;
    }
    delete_to(peer, &tiered.clock, end).await;

    let transferred =
        || metrics::values(&tiered.rig, "raptormq_tiered_store_transferred_bytes_total").iter().sum::<i64>();
    let (before, mut popped) = (transferred(), BTreeSet::new());
    // The second group gets messages although the first has the only turn.
    for _ in 0..count {
        for consumer_group in ["a", "b"] {
            let messages = pop(peer, PopMessageRequestHeader { consumer_group, ..long_pop(1) }).await;
            popped.insert((consumer_group, names(&messages)[..3].to_owned()));
        }
    }
    assert_eq!(popped.len(), 2 * count as usize);
    let (downloaded, delivered) = (transferred() - before, (popped.len() * body.len()) as i64);
    assert!(downloaded < delivered * 3 / 2, "{downloaded} bytes for {delivered}");
}

#[tokio::test]
async fn a_reset_by_time_finds_the_offset_of_each_archived_queue() {
    let tiered = Tiered::new(|_| ());
    let peer = &tiered.peer;
    ok(peer, create("T")).await;
    peer.heartbeat("client", &[("g", &[("T", "*")])]).await;
    for queue_id in [1, 2, 2] {
        ok(peer, Message::new("T").queue(queue_id).request("old")).await;
    }
    tiered.clock.advance(1000);
    let time_ms = tiered.clock.now_ms();
    for queue_id in 0..3 {
        ok(peer, Message::new("T").queue(queue_id).request("new")).await;
    }
    tiered.evict().await;
    let body: ResetOffsetBody = raptormq_protocol::json::from_slice(&ok(peer, reset(time_ms)).await.body).unwrap();
    assert_eq!(Vec::from_iter(body.offset_table.into_values()), [0, 1, 2]);
}

#[tokio::test]
#[cfg(target_os = "linux")] // macOS lacks `mkfifoat`.
async fn a_search_by_time_in_a_hanging_bucket_does_not_delay_statistics() {
    let tiered = Tiered::new(|settings| settings.broker.admin_broker_thread_pool_nums = 1);
    tiered.send(0..1).await;
    tiered.evict().await;
    // Opening a named pipe blocks until it has a writer.
    let mut pipes = Vec::from_iter(tiered.bucket.objects().into_iter().map(|(path, _)| path));
    pipes.retain(|path| path.parent().unwrap().ends_with("segments") && !path.to_str().unwrap().contains('#'));
    pipes.iter().for_each(|path| std::fs::remove_file(path).unwrap());
    pipes.iter().for_each(|path| rustix::fs::mkfifoat(rustix::fs::CWD, path, rustix::fs::Mode::RWXU).unwrap());

    let search = tiered.peer.call(about(RequestCode::SEARCH_OFFSET_BY_TIMESTAMP, "T").field("timestamp", "0"));
    let mut search = std::pin::pin!(search);
    tokio::select! {
        biased;
        response = &mut search => panic!("the statistics have waited for {response:?}"),
        _ = ok(&tiered.peer, about(RequestCode::GET_TOPIC_STATS_INFO, "T")) => {}
    }
    let _writers = Vec::from_iter(pipes.iter().map(|path| std::fs::File::options().read(true).write(true).open(path)));
    pipes.iter().for_each(|path| std::fs::remove_file(path).unwrap());
    assert_eq!(search.await.code, ResponseCode::SYSTEM_BUSY);
}
