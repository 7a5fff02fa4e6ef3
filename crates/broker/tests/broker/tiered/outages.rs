//! While the bucket cannot be read or written, nothing is skipped or lost.

use raptormq_store::disk::Usage;
use raptormq_store::disk::memory::MemoryDisk;

use super::*;
use crate::group::commit;

#[tokio::test]
async fn reads_fail_and_local_traffic_goes_on_until_the_bucket_returns() {
    let (mut tiered, sent) = Tiered::with_archived(3).await;
    tiered.bucket.disconnect();
    tiered.restart().await;
    let peer = &tiered.peer;
    tiered.send(3..4).await;
    peer.heartbeat("client", &[("g", &[("T", "*")])]).await;
    ok(peer, commit(1)).await;
    let failed = tokio::join!(
        peer.try_pull(Pull::new("T", 0)),
        peer.call(Request::new(RequestCode::POP_MESSAGE).header(&wanted(32))),
        peer.call(view(&sent[0])),
        peer.call(send_back(log_offset(&sent[0]))),
        peer.call(query("k0")),
        peer.call(reset(tiered.clock.now_ms() - 2500)),
    );
    assert_eq!([failed.0.code, failed.1.code], [ResponseCode::SYSTEM_ERROR; 2]);
    assert_eq!([failed.2.code, failed.3.code, failed.4.code, failed.5.code], [ResponseCode::SYSTEM_BUSY; 4]);
    assert_eq!(min_offset(peer).await, 0);
    assert_eq!(offset(&peer.call(about(RequestCode::QUERY_CONSUMER_OFFSET, "T")).await), 1);
    assert_eq!(bodies(&peer.try_pull(Pull::new("T", 3)).await), ["3"]);
    for code in [
        RequestCode::GET_TOPIC_STATS_INFO,
        RequestCode::GET_CONSUME_STATS,
        RequestCode::QUERY_CONSUME_TIME_SPAN,
        RequestCode::QUERY_GROUP_STATE,
    ] {
        ok(peer, about(code, "T").field("group", "g")).await;
    }
    ok(peer, Message::new("T").queue(1).request("local")).await;
    assert_eq!(names(&pop(peer, wanted(32)).await), "local");

    let reconnect = async {
        let count = about(RequestCode::POLLING_INFO, "T").field("queueId", "-1");
        until("the pop waits", async || peer.call(count.clone()).await.fields.get("pollingNum") == Some("1")).await;
        tiered.bucket.connect();
    };
    assert_eq!(names(&tokio::join!(pop_all(peer, 2), reconnect).0), "1 2");
    assert_eq!(read_all(peer).await, numbers(0..4));
}

#[tokio::test]
async fn a_revival_is_postponed_without_blocking_others() {
    let mut tiered = Tiered::new(|settings| settings.broker.revive_queue_num = 1);
    tiered.send(0..1).await;
    tiered.evict().await;
    assert_eq!(names(&pop(&tiered.peer, long_pop(1)).await), "0");
    tiered.send(1..2).await;
    assert_eq!(names(&pop(&tiered.peer, long_pop(1)).await), "1");
    tiered.bucket.disconnect();
    tiered.restart().await;
    let local = tiered.revived(1).await;
    assert_eq!(names(&local), "1");
    assert!(tiered.peer.get(RequestCode::ACK_MESSAGE, &local[0].header(None)).await.is_success());
    tiered.bucket.connect();
    repeat_until("the archived message is revived", async || {
        tiered.clock.advance(5000);
        names(&pop(&tiered.peer, wanted(32)).await).contains('0')
    })
    .await;
}

#[tokio::test]
async fn a_corrupt_object_is_an_error_until_it_is_repaired() {
    let tiered = Tiered::new(|_| ());
    ok(&tiered.peer, Message::new("T").request("precious")).await;
    tiered.evict().await;
    let position = |content: &[u8]| content.windows(8).position(|bytes| bytes == b"precious");
    let (path, content) = tiered.bucket.objects().into_iter().find(|(_, content)| position(content).is_some()).unwrap();
    let mut corrupt = content.clone();
    corrupt[position(&content).unwrap()] = b'P';
    std::fs::write(&path, corrupt).unwrap();
    assert_eq!(tiered.peer.try_pull(Pull::new("T", 0)).await.code, ResponseCode::SYSTEM_ERROR);
    std::fs::write(&path, content).unwrap();
    assert_eq!(read_all(&tiered.peer).await, ["precious"]);
}

#[tokio::test]
async fn a_full_disk_rejects_sends_and_keeps_what_is_not_uploaded() {
    let (bucket, clock, disk, directory) =
        (Bucket::new(), clock_ahead(), MemoryDisk::default(), TempDir::new().unwrap());
    let mut settings = settings(&directory);
    bucket.configure(&mut settings);
    settings.store.clean_file_forcibly_enable = true;
    let (root, disk) = (PathBuf::from(&settings.store.store_path_root_dir), Arc::new(disk));
    let set_used = |percent: u64| {
        disk.set_usage(
            &root,
            Usage { total_bytes: 100 << 30, used_bytes: percent << 30, free_bytes: (100 - percent) << 30 },
        );
    };
    let rig = Rig::on_with_clock(settings, disk.clone(), clock.clone());
    let peer = rig.peer();
    ok(&peer, numbered(0)).await;
    bucket.disconnect();
    let end = roll(&peer).await;
    set_used(99);
    repeat_until("sends are rejected", async || {
        clock.advance(20_000);
        ok(&peer, Request::new(RequestCode::DELETE_EXPIRED_COMMITLOG)).await;
        !peer.call(filler()).await.is_success()
    })
    .await;
    assert_eq!((log_start(&peer).await, read_all(&peer).await), (0, numbers(0..1)));

    bucket.connect();
    delete_to(&peer, &clock, end).await;
    set_used(10);
    until("sends are accepted", async || peer.call(numbered(1)).await.is_success()).await;
    assert_eq!(read_all(&peer).await, numbers(0..2));
}
