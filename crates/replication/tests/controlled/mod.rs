//! Replication in controller mode. Most tests run on Tokio's paused clock, so that no timeout depends on the machine.

mod group;
mod rocketmq;

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use raptormq_controller::AlterError;
use raptormq_replication::ControlledOptions;
use raptormq_store::disk::memory::{Fault, MemoryDisk};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, sleep, timeout};

use self::group::*;
use crate::support::*;
use crate::{assert_same, unflushed_node};

/// Longer than every timeout and backoff that could change the outcome.
const SETTLED: Duration = Duration::from_secs(20);

/// A master of epoch 1, and a slave in its set.
async fn pair(net: &Net) -> (Broker, Broker) {
    let a = net.start(1, store(0));
    let b = net.start(2, store(0));
    a.lead(1, &[1]).await;
    b.follow(1, &a.address).await;
    a.until_set_is(&[1, 2]).await;
    (a, b)
}

#[tokio::test]
async fn a_slave_with_the_shared_secret_joins_over_tcp() {
    let start = |id, is_sync_flush| {
        let node = node(None, |options| (options.shared_secret, options.is_sync_flush) = ("s".into(), is_sync_flush));
        node.store.enable_controller_epochs(None).unwrap();
        Broker::on_loopback(id, Arc::new(node))
    };
    let a = start(1, true);
    let b = start(2, false);
    a.lead(1, &[1]).await;
    a.put(100);
    a.node.store.flush_soon();
    until("the master has confirmed what it has flushed", async || a.visible() == 100).await;
    b.follow(1, &a.address).await;
    a.until_set_is(&[1, 2]).await;
    until("the slave shows it", async || b.visible() == 100).await;
    assert_same(&a.node.store, &b.node.store);
}

#[tokio::test(start_paused = true)]
async fn a_slave_joins_once_under_load_and_has_everything_that_is_confirmed_from_then_on() {
    let net = Net::default();
    let a = net.start(1, store(300));
    let b = net.start(2, store(0));
    a.lead(1, &[1]).await;
    a.put(1);
    assert_eq!(a.visible(), 301, "an append of a master that is alone confirms itself");

    b.follow(1, &a.address).await;
    for round in 0..600 {
        a.put(1);
        if !a.agent.proposals.lock().is_empty() {
            assert!(a.node.store.confirmed().unwrap().value() <= b.end() && !b.log.replica().is_filling);
        }
        if round % 2 == 0 { tokio::task::yield_now().await } else { sleep(Duration::from_millis(60)).await }
    }

    until("both show it", async || [a.visible(), b.visible()] == [901, 901]).await;
    assert_eq!(*a.agent.proposals.lock(), [[1, 2]]);
    assert!(a.node.slaves.status(i64::MAX)[0].is_in_sync);
    assert_eq!(a.node.slaves.replicated(1).unwrap().value(), a.end());
}

#[tokio::test(start_paused = true)]
async fn a_lost_member_holds_up_confirmations_until_its_removal_is_committed() {
    let (a, b) = pair(&Net::default()).await;
    *a.agent.error.lock() = Some(AlterError::Rejected("no controller".to_owned()));
    drop(b);
    a.put(1);
    sleep(SETTLED).await;
    assert_eq!((a.visible(), a.node.slaves.sync_state_size(), *a.agent.resigned.lock()), (0, 2, None));
    *a.agent.error.lock() = None;
    until("it is confirmed", async || a.visible() == 1).await;
    assert_eq!(a.node.slaves.sync_state_size(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_master_whose_disk_has_failed_keeps_its_successor_in_the_set() {
    let net = Net::default();
    let disk = MemoryDisk::default();
    let node = node_on(Arc::new(disk.clone()), None, |options| options.is_sync_flush = true);
    node.store.enable_controller_epochs(None).unwrap();
    let a = net.start(1, Arc::new(node));
    let b = net.start(2, store(0));
    a.lead(1, &[1, 2]).await;
    b.follow(1, &a.address).await;
    until("the slave is connected", async || !a.node.slaves.status(0).is_empty()).await;

    // The store's threads run in real time, and not every sync that fails is fatal.
    while a.node.store.watermarks().flushed.reached(i64::MAX).now_or_never().is_none() {
        disk.fail_next(Fault::Sync);
        a.put(1);
        std::thread::sleep(Duration::from_millis(1));
    }

    sleep(SETTLED).await;
    assert!(*b.agent.refresh_count.lock() > 0, "the master has closed the connection");
    assert!(a.agent.proposals.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_master_resigns_if_rocketmqs_controller_cannot_rule_out_a_lost_newcomer() {
    let net = Net::default();
    let a = net.start(1, store(0));
    let b = net.start(2, store(0));
    *a.agent.error.lock() = Some(AlterError::Unconfirmed("timed out".to_owned()));
    a.lead(1, &[1]).await;
    b.follow(1, &a.address).await;
    until("it was proposed twice", async || a.agent.proposals.lock().len() == 2).await;
    drop(b);
    a.put(1);
    sleep(SETTLED).await;
    assert_eq!((a.visible(), *a.agent.resigned.lock()), (0, None));
    let remark = "The newSyncStateSet is equal with oldSyncStateSet, no needed to update syncStateSet";
    *a.agent.error.lock() = Some(AlterError::Unconfirmed(remark.to_owned()));
    until("it has resigned", async || *a.agent.resigned.lock() == Some(1)).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_master_confirms_at_once_whoever_learns_of_it_first_and_the_old_one_truncates() {
    for is_slave_first in [true, false] {
        let net = Net::default();
        let (a, b) = pair(&net).await;
        let c = net.start(3, store(0));
        c.follow(1, &a.address).await;
        a.until_set_is(&[1, 2, 3]).await;
        a.put(5);
        until("it is confirmed", async || a.visible() == 5).await;
        b.log.fence(2).await.unwrap();
        *a.agent.error.lock() = Some(AlterError::Rejected("fenced".to_owned()));
        a.put(3);
        until("one slave has the tail", async || c.end() == a.end()).await;

        let began = Instant::now();
        if is_slave_first {
            c.follow(2, &b.address).await;
            until("the winner was told to ask", async || *b.agent.refresh_count.lock() > 1).await;
        }
        b.lead(2, &[2, 3]).await;
        put(&b.node.store, 30, 100);
        assert!(b.visible() <= 5);
        c.follow(2, &b.address).await;
        until("it is confirmed", async || b.visible() == 35).await;
        assert!(began.elapsed() < Duration::from_millis(10), "{:?}", began.elapsed());
        assert_eq!((a.visible(), b.agent.proposals.lock().len()), (5, 0));

        a.follow(2, &b.address).await;
        b.until_set_is(&[1, 2, 3]).await;
        [a, c].iter().for_each(|slave| assert_same(&b.node.store, &slave.node.store));
    }
}

#[tokio::test(start_paused = true)]
async fn a_drain_ends_when_the_whole_set_has_the_end_of_the_log() {
    let net = Net::default();
    let a = net.start(1, store(0));
    let b = net.start(2, store(0));
    a.lead(1, &[1, 2]).await;
    a.put(50);
    let mut drain = a.log.drain();
    assert!(timeout(Duration::from_secs(1), &mut drain).await.is_err() && a.node.store.term().is_none());
    b.follow(1, &a.address).await;
    drain.await;
    assert_eq!((b.end(), a.visible()), (a.end(), 50));
}

#[tokio::test(start_paused = true)]
async fn nothing_confirmed_is_truncated_after_an_unclean_election() {
    let net = Net::default();
    let (a, b) = pair(&net).await;
    let c = net.start(3, store(0));
    a.put(5);
    until("the slave shows it", async || b.visible() == 5).await;
    c.lead(2, &[3]).await;
    put(&c.node.store, 100, 77);
    b.follow(2, &c.address).await;
    sleep(SETTLED).await;
    assert_same(&a.node.store, &b.node.store);
    assert_eq!((b.visible(), c.agent.proposals.lock().len()), (5, 0));
}

#[tokio::test(start_paused = true)]
async fn a_learner_copies_from_the_last_file_and_never_joins() {
    let net = Net::default();
    let a = net.start(1, store(200));
    let b = net.start_with(2, store(0), ControlledOptions { is_learner: true, starts_at_last_file: true, ..options() });
    a.lead(1, &[1]).await;
    b.follow(1, &a.address).await;
    sleep(SETTLED).await;
    assert_eq!((b.node.store.log_min_offset(), b.visible()), (a.node.store.log_last_file_start(), 200));
    assert!(a.agent.proposals.lock().is_empty() && !a.node.slaves.status(0)[0].is_in_sync);
}

#[tokio::test(start_paused = true)]
async fn a_former_slave_keeps_its_log() {
    let net = Net::default();
    let a = net.start(1, store(200));
    let former = node(None, |_| ());
    let from = a.node.store.log_last_file_start();
    let mut copy = former.store.log_copy();
    let part = a.node.store.log_part(from, 5000).unwrap().unwrap();
    former.store.append_copy(&mut copy, from, &part, &mut |_| ()).unwrap();
    former.store.enable_controller_epochs(None).unwrap();
    let b = net.start(2, Arc::new(former));
    a.lead(1, &[1]).await;
    b.follow(1, &a.address).await;
    a.until_set_is(&[1, 2]).await;
    assert_eq!((b.node.store.log_min_offset(), b.end()), (from, a.end()));
}

#[tokio::test(start_paused = true)]
async fn a_slave_drops_the_padding_of_a_file_in_which_the_new_master_has_written_records() {
    const FILE_END: i64 = 64 << 10;
    let net = Net::default();
    let a = net.start(1, store(0));
    a.lead(1, &[1]).await;
    a.put(1);
    let record_end = a.end();
    put(&a.node.store, 1, 65_000);

    let slave_until = |id, end: i64| {
        let node = store(0);
        let master = &a.node.store;
        let log = raptormq_store::MasterLog { entries: master.epochs(), min: 0, end: a.end() };
        let mut copy = node.store.log_copy_in(node.store.follow(&log, &[]).unwrap());
        node.store.append_copy(&mut copy, 0, &master.log_part(0, end as usize).unwrap().unwrap(), &mut |_| ()).unwrap();
        assert_eq!(node.store.log_max_offset(), end);
        net.start(id, node)
    };
    let b = slave_until(2, record_end);
    let c = slave_until(3, FILE_END);

    b.lead(2, &[2]).await;
    b.put(100);
    c.follow(2, &b.address).await;
    b.until_set_is(&[2, 3]).await;
    until("the slave shows it", async || c.visible() == 101).await;
    assert_same(&b.node.store, &c.node.store);
}

#[tokio::test(start_paused = true)]
async fn brokers_of_other_groups_and_classic_slaves_are_rejected() {
    let net = Net::default();
    let a = net.start(1, store(1));
    a.lead(1, &[1]).await;

    let greeting = b"\xD2aptorC1";
    let hello = |id: u32, file_bytes: u64, names: &[u8]| {
        [&greeting[..], &1_i32.to_be_bytes(), &id.to_be_bytes(), &[0], &file_bytes.to_be_bytes(), names].concat()
    };
    let cases = [
        (hello(2, 64 << 10, b"\0\x05other\0\x01a"), r#"brokerClusterName is "other" on the slave and "cluster" on"#),
        (hello(2, 64 << 10, b"\0\x07cluster\0\x01b"), r#"brokerName is "b" on the slave"#),
        (hello(2, 4096, b"\0\x07cluster\0\x01a"), "mappedFileSizeCommitLog is 4096 on the slave and 65536 on"),
        (hello(1, 64 << 10, b"\0\x07cluster\0\x01a"), "both have the id 1"),
        (vec![0; 8], ""),
        ([(1_i64 << 32).to_be_bytes(); 2].concat(), ""),
    ];

    for (request, reason) in cases {
        let mut stream = net.open(&a.address).unwrap();
        let mut response = Vec::new();
        stream.write_all(&request).await.unwrap();
        timeout(Duration::from_secs(1), stream.read_to_end(&mut response)).await.unwrap().unwrap();
        let text = String::from_utf8_lossy(&response);
        assert!(text.contains(reason) && text.is_empty() == reason.is_empty(), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_master_that_may_replace_its_successor_sends_only_what_it_has_flushed() {
    for (promised_size_min, sends_unflushed) in [(0, true), (usize::MAX, false)] {
        let net = Net::default();
        let node = unflushed_node(&MemoryDisk::default());
        node.store.enable_controller_epochs(None).unwrap();
        let a = net.start(1, Arc::new(node));
        let b = net.start(2, store(0));
        *a.agent.promised_size_min.lock() = promised_size_min;
        a.lead(1, &[1]).await;

        // The first change of the set ends that promise, and the slave connects later.
        *a.agent.promised_size_min.lock() = 0;
        b.follow(1, &a.address).await;
        a.until_set_is(&[1, 2]).await;

        a.put(1);
        sleep(SETTLED).await;
        assert_eq!((b.end() == a.end(), a.visible(), b.visible()), (sends_unflushed, 0, 0));

        a.node.store.sync_log().unwrap();
        until("both show it", async || [a.visible(), b.visible()] == [1, 1]).await;
    }
}
