//! Replication in a group that elects its master.

use std::sync::Arc;
use std::time::Duration;

use raptormq_replication::{Master, StreamEnd, follow_epoch};
use raptormq_store::disk::memory::{Fate, MemoryDisk};
use raptormq_store::{EpochError, QueueType, Stopped};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::support::*;
use crate::{assert_same, unflushed_node};

/// A member that stored `count` messages before it joined the group.
fn member(count: usize, body_len: usize) -> Arc<Node> {
    let node = node(None, |_| ());
    put(&node.store, count, body_len);
    node.store.enable_epochs().unwrap();
    Arc::new(node)
}

fn lead(node: &Arc<Node>, epoch: i32, member_count: usize) -> Arc<Master<Node>> {
    Arc::new(Master::begin(node.clone(), epoch, member_count).unwrap())
}

fn serve(master: &Arc<Master<Node>>, id: u64) -> tokio::io::DuplexStream {
    let master = master.clone();
    let (near, far) = duplex(1000);
    tokio::spawn(async move { master.serve(near, id, "127.0.0.1:1".parse().unwrap()).await });
    far
}

fn connect(master: &Arc<Master<Node>>, slave: &Arc<Node>, id: u64) -> JoinHandle<StreamEnd> {
    let stream = serve(master, id);
    let slave = slave.clone();
    let epoch = master.term().epoch;
    tokio::spawn(async move { timeout(TIMEOUT, follow_epoch(&slave, stream, epoch, "master")).await.unwrap() })
}

fn visible(node: &Node) -> i64 {
    node.store.queue("T", 0).map_or(0, |queue| node.store.visible_end(&queue).unwrap())
}

#[tokio::test]
async fn a_send_of_a_deposed_master_is_not_acknowledged_by_the_records_that_replace_it() {
    let a = member(100, 1000);
    let b = member(0, 0);
    let first = lead(&a, 1, 3);
    let link = connect(&first, &b, 1);
    put(&a.store, 5, 100);
    until("both show it", async || [visible(&a), visible(&b)] == [105, 105]).await;
    assert!(b.store.log_min_offset() == 0 && !b.store.position().is_filling);

    let second = lead(&b, 2, 3);
    put(&a.store, 3, 100);
    let waiting = first.term().confirmed().reached(a.store.log_max_offset());
    assert!(!link.await.unwrap().needs_operator);
    assert!(connect(&first, &b, 1).await.unwrap().reason.contains("fenced for epoch 2"));
    put(&b.store, 10, 200);
    assert_eq!([visible(&a), visible(&b)], [105, 105]);
    connect(&second, &a, 0);
    until("both show the new ones", async || [visible(&a), visible(&b)] == [115, 115]).await;
    assert_eq!(waiting.await, Err(Stopped));
    assert_same(&b.store, &a.store);
}

#[tokio::test]
async fn a_refilled_slave_has_the_ends_of_expired_queues_before_it_can_be_elected() {
    let expired = [("Simple", QueueType::Simple, 5), ("Batch", QueueType::Batch, 8)];
    let a = node(None, |_| ());
    a.store.begin_log_after(1).unwrap();
    let b = member(0, 0);
    for (topic, queue_type, end) in expired {
        a.store.continue_queue_at(topic, 0, queue_type, end).unwrap();
    }
    // An earlier topic with this name had simple queues.
    b.store.queue_or_create("Batch", 0).unwrap();
    put(&a.store, 5, 100);
    a.store.enable_epochs().unwrap();

    connect(&lead(&Arc::new(a), 1, 3), &b, 1);
    until("the slave has the log", async || visible(&b) == 5).await;

    for (topic, queue_type, end) in expired {
        let queue = b.store.queue(topic, 0).unwrap();
        assert_eq!((queue.queue_type, queue.max_offset()), (queue_type, end));
    }
}

#[tokio::test]
async fn what_only_the_slave_has_flushed_is_not_confirmed_and_is_truncated_if_the_master_loses_it() {
    let start = |disk: &MemoryDisk| {
        let node = unflushed_node(disk);
        node.store.enable_epochs().unwrap();
        Arc::new(node)
    };
    let disk = MemoryDisk::default();
    let a = start(&disk);
    let b = member(0, 0);
    let first = lead(&a, 1, 3);
    let link = connect(&first, &b, 1);
    let replicate = async |count| {
        put(&a.store, count, 100);
        until("the slave has reported it", async || first.term().replicated().value() == a.store.log_max_offset())
            .await;
    };
    replicate(2).await;
    assert_eq!([visible(&a), visible(&b)], [0, 0]);
    a.store.sync_log().unwrap();
    assert_eq!((visible(&a), first.term().confirmed().value()), (2, a.store.log_max_offset()));
    replicate(3).await;
    until("the slave shows the flushed ones", async || visible(&b) == 2).await;

    link.abort();
    let a = start(&disk.after_crash(|_, _| Fate::Lost));
    assert!(a.store.log_max_offset() < b.store.log_max_offset());
    assert!(matches!(Master::begin(a.clone(), 1, 3), Err(EpochError::Used(1))));
    let second = lead(&a, 2, 3);
    put(&a.store, 4, 200);
    a.store.sync_log().unwrap();
    connect(&second, &b, 1);
    until("both show the new ones", async || [visible(&a), visible(&b)] == [6, 6]).await;
    assert_same(&a.store, &b.store);
}

#[tokio::test]
async fn copies_of_older_records_confirm_nothing_before_the_epoch_is_reached() {
    let a = member(0, 0);
    let _first = lead(&a, 1, 3);
    put(&a.store, 2, 100);
    let master = lead(&a, 3, 3);
    let end = a.store.log_max_offset();
    let mut slave = serve(&master, 1);
    slave.write_all(&[0xFF; 41]).await.unwrap();
    slave.write_i64(end / 2).await.unwrap();
    slave.read_exact(&mut [0; 100]).await.unwrap();
    assert_eq!((a.slaves.status(end)[0].acked, visible(&a)), (end / 2, 0));
    slave.write_i64(end).await.unwrap();
    until("both are confirmed", async || visible(&a) == 2).await;
}

#[tokio::test]
async fn a_majority_is_counted_by_members_and_not_by_connections() {
    let a = member(0, 0);
    let master = lead(&a, 1, 5);
    put(&a.store, 1, 100);
    let end = a.store.log_max_offset();
    let _twins = [1, 1].map(|id| connect(&master, &member(0, 0), id));
    until("both have it", async || a.slaves.status(end).iter().filter(|slave| slave.acked == end).count() == 2).await;
    assert_eq!(visible(&a), 0);
    connect(&master, &member(0, 0), 2);
    until("three of five have it", async || visible(&a) == 1).await;

    let alone = lead(&a, 2, 1);
    tokio::spawn(async move { alone.run().await });
    put(&a.store, 1, 100);
    until("one of one has it", async || visible(&a) == 2).await;
}

#[tokio::test(start_paused = true)]
async fn a_master_paces_only_the_slave_that_the_majority_does_not_need() {
    let a = Arc::new(node(None, |options| options.sends_wait = true));
    a.store.enable_epochs().unwrap();
    let master = lead(&a, 1, 3);
    let slaves = [member(0, 0), member(0, 0)];
    let links = [0, 1].map(|number| connect(&master, &slaves[number], number as u64));
    master.established().await.unwrap();
    let has_all = |slave: &Arc<Node>| slave.store.log_max_offset() == a.store.log_max_offset();
    let send = async || {
        put(&a.store, 1, 100);
        master.term().confirmed().reached(a.store.log_max_offset()).await.unwrap();
    };
    send().await;
    until("both have it", async || slaves.iter().all(has_all)).await;
    sleep(Duration::from_millis(20)).await;

    // The paused clock moves only if a send waits for a timer.
    let before = Instant::now();
    for _ in 0..20 {
        send().await;
    }
    assert_eq!(Instant::now(), before);
    let needed = slaves.iter().position(has_all).unwrap();
    assert!(!has_all(&slaves[1 - needed]));

    links[needed].abort();
    send().await;
    send().await;
    assert_same(&a.store, &slaves[1 - needed].store);
}

#[tokio::test]
async fn a_log_from_before_the_group_is_never_truncated() {
    let master = lead(&member(5, 100), 1, 3);
    for (count, reason) in [(9, "is confirmed up to"), (1, "the records at log offset 0 differ")] {
        let outsider = member(count, 101);
        let end = connect(&master, &outsider, 1).await.unwrap();
        assert!(end.needs_operator && end.reason.contains(reason), "{end}");
        assert_eq!((visible(&outsider), outsider.store.epochs()), (count as i64, vec![]));
    }
}
