//! Delayed, timer and half messages and pop checkpoints whose commit log file is due for deletion.

use raptormq_config::BrokerRole;
use raptormq_protocol::heartbeat::{HeartbeatData, ProducerData};
use raptormq_protocol::message::sys_flag;
use raptormq_store::disk::Usage;
use raptormq_store::disk::memory::MemoryDisk;

use super::replicas::{catch_up, registered_pair};
use super::*;
use crate::backlog::consume_lite;
use crate::group::Group;
use crate::metrics::{get, serve, values};
use crate::tables::probes;
use crate::transactions::half;

const BLOCKING: &str = "raptormq_pending_blocking_messages";
const DELETED: &str = "raptormq_pending_deleted_messages_total";

/// Waits for two hours.
fn delayed(body: &str) -> Request {
    Message::new("T").property("DELAY", "18").request(body)
}

async fn count_of(peer: &Peer, topic: &str) -> i64 {
    offset(&peer.call(about(RequestCode::GET_MAX_OFFSET, topic)).await)
}

async fn arrived(peer: &Peer, topic: &str, count: i64) -> Vec<String> {
    until("the messages arrive", async || count_of(peer, topic).await >= count).await;
    pull_all(peer, Pull::new(topic, 0).header()).await
}

fn count_of_kind(rig: &Rig, metric: &str, kind: &str) -> i64 {
    let page = get(rig, &format!("/metrics?name[]={metric}")).1;
    let line = page.lines().find(|line| line.contains(&format!("kind=\"{kind}\""))).unwrap();
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

/// A broker on a disk whose usage the test sets. Only a lack of space deletes its files.
struct OnSmallDisk {
    rig: Rig,
    peer: Peer,
    clock: Arc<ManualClock>,
    disk: MemoryDisk,
    bucket: Bucket,
}

impl OnSmallDisk {
    fn new(change: impl FnOnce(&mut BrokerSettings)) -> OnSmallDisk {
        let (bucket, clock, disk) = (Bucket::new(), still_clock(), MemoryDisk::default());
        let mut settings = settings(&TempDir::new().unwrap());
        bucket.configure(&mut settings);
        serve(&mut settings);
        (settings.store.clean_file_forcibly_enable, settings.store.file_reserved_time) = (true, 1_000_000);
        settings.store.mapped_file_size_timer_log = 4096;
        change(&mut settings);
        let rig = Rig::on_with_clock(settings, Arc::new(disk.clone()), clock.clone());
        OnSmallDisk { peer: rig.peer(), rig, clock, disk, bucket }
    }

    async fn set_used(&self, percent: u64) {
        let usage = Usage { total_bytes: 100 << 30, used_bytes: percent << 30, free_bytes: (100 - percent) << 30 };
        self.set_usage(usage);
        repeat_until("the broker has noticed", async || self.accepts(filler()).await == (percent <= 90)).await;
    }

    fn set_usage(&self, usage: Usage) {
        self.disk.set_usage(Path::new(&self.rig.settings.store.store_path_root_dir), usage);
    }

    /// Makes the broker measure its disk, and returns whether a send succeeds.
    async fn accepts(&self, send: Request) -> bool {
        ok(&self.peer, Request::new(RequestCode::DELETE_EXPIRED_COMMITLOG)).await;
        self.peer.call(send).await.is_success()
    }

    /// Sends a delayed, a timer and a half message, and returns where their file ends.
    async fn send_pending(&self) -> i64 {
        for request in [delayed("delayed"), timed("timer", 3 * HOUR_MS), half("open").request("half")] {
            ok(&self.peer, request).await;
        }
        // On this disk the timer's first flush is slow, and a deletion does not wait long for a count.
        self.rig.settle().await;
        roll(&self.peer).await
    }
}

#[tokio::test]
async fn the_log_stays_short_with_a_timer_of_days_in_every_file() {
    let mut tiered = Tiered::new(serve);
    for number in 0..4 {
        ok(&tiered.peer, timed(&number.to_string(), 60 * HOUR_MS + number * 1000)).await;
        tiered.evict().await;
        if number == 1 {
            tiered.rig.kill();
            tiered.rig.start();
            tiered.peer = tiered.rig.peer();
        }
    }
    assert_eq!(tiered.peer.runtime().await["timerCongestNum"], "4");
    tiered.clock.advance(59 * HOUR_MS);
    tiered.evict().await;
    assert_eq!(count_of(&tiered.peer, "T").await, 0);
    tiered.clock.advance(2 * HOUR_MS);
    assert_eq!(arrived(&tiered.peer, "T", 4).await, numbers(0..4));
    assert_eq!(values(&tiered.rig, DELETED), [0; 5]);
}

#[tokio::test]
async fn a_log_of_pending_messages_shrinks_when_they_end_without_a_delivery() {
    let mut tiered = Tiered::new(serve);
    ok(&tiered.peer, timed("kept", 60 * HOUR_MS)).await;
    for _ in 0..40 {
        ok(&tiered.peer, Message::new("Gone").property("TIMER_DELAY_MS", "3600000").request(&"x".repeat(700))).await;
    }
    let Tiered { rig, peer, clock, .. } = &tiered;
    let log_end = async || peer.runtime().await["commitLogMaxOffset"].parse::<i64>().unwrap();
    // The copies are not copied again, because nothing else was appended.
    delete_to(peer, clock, log_end().await / FILE_BYTES as i64 * FILE_BYTES as i64).await;
    until("they keep their file", async || count_of_kind(rig, BLOCKING, "timer") > 0).await;

    ok(peer, about(RequestCode::DELETE_TOPIC_IN_BROKER, "Gone")).await;
    repeat_until("only the last file is left", async || {
        clock.advance(2);
        ok(peer, Request::new(RequestCode::DELETE_EXPIRED_COMMITLOG)).await;
        log_end().await - log_start(peer).await < FILE_BYTES as i64
    })
    .await;

    tiered.restart().await;
    until("the message waits for its topic", async || {
        let page = get(&tiered.rig, "/metrics?name[]=rocketmq_timing_messages").1;
        page.lines().any(|line| line.contains("topic=\"T\"") && line.ends_with(" 1"))
    })
    .await;
}

#[tokio::test]
async fn delayed_messages_and_retries_keep_their_due_time_when_their_file_goes() {
    let tiered = Tiered::new(|_| ());
    let Tiered { peer, clock, .. } = &tiered;
    let failed = log_offset(&ok(peer, numbered(0)).await);
    let back = ConsumerSendMsgBackRequestHeader { offset: failed, group: "g", delay_level: 18, ..Default::default() };
    let back = ConsumerSendMsgBackRequestHeader { max_reconsume_times: Some(16), ..back };
    ok(peer, Request::new(RequestCode::CONSUMER_SEND_MSG_BACK).header(&back)).await;
    ok(peer, delayed("1")).await;
    clock.advance(HOUR_MS);
    tiered.evict().await;
    assert_eq!((count_of(peer, "T").await, count_of(peer, "%RETRY%g").await), (1, 0));
    clock.advance(HOUR_MS + 1000);
    assert_eq!((arrived(peer, "T", 2).await, arrived(peer, "%RETRY%g", 1).await), (numbers(0..2), numbers(0..1)));
}

/// Advances the clock by an hour, to the first round of checks, and commits the transaction `open`.
async fn commit_when_checked(peer: &Peer, clock: &ManualClock) {
    let producers = vec![ProducerData { group_name: "producers".into() }];
    let data = HeartbeatData { client_id: "p".into(), producer_data_set: producers, ..Default::default() };
    clock.advance(HOUR_MS - 30_000);
    ok(peer, heartbeat_request(&data)).await;
    clock.advance(30_000);
    let check = peer.next_request().await;
    let check: CheckTransactionStateRequestHeader<'_> = check.header().unwrap();
    let end = EndTransactionRequestHeader {
        producer_group: "producers",
        tran_state_table_offset: check.tran_state_table_offset,
        commit_log_offset: check.commit_log_offset,
        commit_or_rollback: sys_flag::TRANSACTION_COMMIT,
        msg_id: "open",
        ..Default::default()
    };
    ok(peer, Request::new(RequestCode::END_TRANSACTION).header(&end)).await;
}

#[tokio::test]
async fn an_open_transaction_is_checked_and_committed_after_its_file_has_gone() {
    let tiered = Tiered::new(|settings| settings.broker.transaction_check_interval = HOUR_MS as u64);
    ok(&tiered.peer, half("open").queue(0).request("half")).await;
    tiered.evict().await;
    commit_when_checked(&tiered.peer, &tiered.clock).await;
    assert_eq!(read_all(&tiered.peer).await, ["half"]);
}

#[tokio::test]
async fn an_open_transaction_is_checked_and_committed_on_a_full_disk() {
    let small = OnSmallDisk::new(|settings| settings.broker.transaction_check_interval = HOUR_MS as u64);
    ok(&small.peer, half("open").queue(0).request("half")).await;
    small.set_used(92).await;
    commit_when_checked(&small.peer, &small.clock).await;
    assert_eq!(read_all(&small.peer).await, ["half"]);
}

#[tokio::test]
async fn checks_on_a_full_disk_leave_space_for_their_commits() {
    let small = OnSmallDisk::new(|settings| settings.broker.transaction_check_interval = HOUR_MS as u64);
    let OnSmallDisk { peer, clock, .. } = &small;
    for number in 0..8 {
        ok(peer, half(&number.to_string()).request(&"x".repeat(500))).await;
    }
    // Deliveries may add 3,000 bytes, which is enough for four of them.
    small.set_usage(Usage { total_bytes: 100_000, used_bytes: 92_000, free_bytes: 8000 });
    until("sends are rejected", async || !small.accepts(numbered(0)).await).await;
    clock.advance(HOUR_MS);
    until("the round has begun", async || count_of(peer, "RMQ_SYS_TRANS_HALF_TOPIC").await > 8).await;
    assert!(count_of(peer, "RMQ_SYS_TRANS_HALF_TOPIC").await < 8 + 4);
}

#[tokio::test]
async fn a_transaction_ends_when_the_space_for_deliveries_is_used_up() {
    let small = OnSmallDisk::new(|_| ());
    let sent = ok(&small.peer, half("open").request("half")).await;
    small.set_used(97).await;
    let end = EndTransactionRequestHeader {
        producer_group: "producers",
        commit_log_offset: log_offset(&sent),
        commit_or_rollback: sys_flag::TRANSACTION_ROLLBACK,
        msg_id: "open",
        ..Default::default()
    };
    ok(&small.peer, Request::new(RequestCode::END_TRANSACTION).header(&end)).await;
    until("its op message is stored", async || count_of(&small.peer, "RMQ_SYS_TRANS_OP_HALF_TOPIC").await == 1).await;
}

#[tokio::test]
async fn a_full_disk_carries_pending_messages_forward_and_delivers_them() {
    let small = OnSmallDisk::new(|_| ());
    let OnSmallDisk { rig, peer, clock, .. } = &small;
    ok(peer, numbered(0)).await;
    assert_eq!(names(&pop(peer, PopMessageRequestHeader { invisible_time: HOUR_MS, ..wanted(1) }).await), "0");
    repeat_until("the checkpoint is written", async || {
        clock.advance(100);
        count_of(peer, "rmq_sys_wheel_timer").await > 0
    })
    .await;
    let end = small.send_pending().await;
    small.set_used(92).await;
    delete_to(peer, clock, end).await;
    clock.advance(4 * HOUR_MS);
    assert_eq!(arrived(peer, "T", 3).await, ["0", "delayed", "timer"]);
    assert_eq!(arrived(peer, RETRY, 1).await, ["0"]);
    assert_eq!((values(rig, "rocketmq_half_messages"), values(rig, DELETED)), (vec![1], vec![0; 5]));
}

#[tokio::test]
async fn sends_leave_the_space_that_copies_of_pending_messages_need_unless_that_would_delete_them() {
    for pending in [timed("timer", 3 * HOUR_MS), half("open").request("half"), delayed("delayed")] {
        let small = OnSmallDisk::new(|_| ());
        let OnSmallDisk { rig, peer, .. } = &small;
        small.set_usage(Usage { total_bytes: 500, used_bytes: 350, free_bytes: 150 });
        ok(peer, pending).await;
        let is_accepted = async || small.accepts(numbered(0)).await;
        until("sends are rejected", async || !is_accepted().await).await;
        ok(peer, Request::new(RequestCode::UPDATE_BROKER_CONFIG).body("tieredStoreDeleteUnuploaded=true")).await;
        until("sends are accepted", is_accepted).await;
        assert_eq!(values(rig, DELETED), [0; 5]);
    }
}

#[tokio::test]
async fn what_cannot_be_carried_forward_rejects_sends_until_the_operator_gives_it_up() {
    let small = OnSmallDisk::new(|settings| settings.store.timer_wheel_enable = false);
    let OnSmallDisk { rig, peer, clock, .. } = &small;
    ok(peer, delayed("delayed")).await;
    let end = roll(peer).await;
    small.set_used(92).await;
    until("it blocks", async || count_of_kind(rig, BLOCKING, "delayed") == 1).await;
    assert_eq!(log_start(peer).await, 0);
    ok(peer, Request::new(RequestCode::UPDATE_BROKER_CONFIG).body("tieredStoreDeleteUnuploaded=true")).await;
    delete_to(peer, clock, end).await;
    until("it is counted", async || count_of_kind(rig, DELETED, "delayed") == 1).await;
}

/// They were not counted once another group had consumed their lite topic.
#[tokio::test]
async fn lite_messages_that_are_deleted_before_their_upload_count_for_a_group_without_an_offset() {
    let small = OnSmallDisk::new(|_| ());
    let OnSmallDisk { rig, peer, clock, bucket, .. } = &small;
    ok(peer, create("P").field("attributes", "+message.type=LITE")).await;
    for group in ["lite", "offline"] {
        let config = format!(r#"{{"groupName":"{group}","attributes":{{"+lite.bind.topic":"P"}}}}"#);
        ok(peer, probes::request(&format!("200 body={config}"))).await;
    }
    ok(peer, Message::new("P").property("__LITE_TOPIC", "a").request("lite")).await;
    assert_eq!(consume_lite(peer, 1).await, ["lite"]);

    bucket.disconnect();
    let end = roll(peer).await;
    ok(peer, Request::new(RequestCode::UPDATE_BROKER_CONFIG).body("tieredStoreDeleteUnuploaded=true")).await;
    small.set_used(92).await;
    delete_to(peer, clock, end).await;
    until("it is counted", async || count_of_kind(rig, DELETED, "lite") == 1).await;
}

#[tokio::test]
async fn without_a_bucket_a_full_disk_deletes_pending_messages_and_counts_them_if_told_to() {
    // On a busy machine, the broker may carry some of them forward before their file is deleted.
    until("each is counted", async || {
        let small = OnSmallDisk::new(|settings| {
            settings.tier.url.clear();
            settings.store.delete_backlog_when_full = true;
        });
        let end = small.send_pending().await;
        small.set_used(92).await;
        delete_to(&small.peer, &small.clock, end).await;
        small.rig.settle().await;

        let lost = ["delayed", "timer", "half", "pop"].map(|kind| count_of_kind(&small.rig, DELETED, kind));
        if lost == [1, 1, 1, 0] { Ok(()) } else { Err(format!("{lost:?}")) }
    })
    .await;
}

#[tokio::test]
async fn a_slave_keeps_a_file_until_its_master_has_emptied_it_and_delivers_after_an_election() {
    let bucket = Bucket::new();
    let mut group = Group::new(3, |settings| {
        bucket.configure(settings);
        serve(settings);
    });
    group.clock.advance(HOUR_MS);
    group.ok(delayed("delayed")).await;
    let last = log_offset(&group.ok(timed("timer", 3 * HOUR_MS)).await);
    let (master, filler_peer) = (group.settled().await, group.master().await);
    let slave = &group.rigs[(master + 1) % 3];
    // The journal's last snapshot is retained, and each new file gets one.
    let delete_at = async |rig: &Rig| {
        group.clock.advance(50);
        if filler_peer.runtime().await["commitLogMaxOffset"].parse::<i64>().unwrap() < last + 3 * FILE_BYTES as i64 {
            group.ok(filler()).await;
        }
        ok(&rig.peer(), Request::new(RequestCode::DELETE_EXPIRED_COMMITLOG)).await;
        log_start(&rig.peer()).await > last
    };
    until("the slave keeps its file", async || {
        assert!(!delete_at(slave).await);
        count_of_kind(slave, BLOCKING, "timer") == 1
    })
    .await;
    for rig in [master, master + 1, master + 2].map(|id| &group.rigs[id % 3]) {
        until("the file is deleted", async || delete_at(rig).await).await;
    }
    group.rigs[master].kill();
    let peer = group.master().await;
    group.clock.advance(4 * HOUR_MS);
    let mut all = Vec::new();
    until("both arrive", async || {
        all = read_all(&peer).await;
        all.len() >= 2
    })
    .await;
    assert_eq!(all, ["delayed", "timer"]);
}

#[tokio::test]
async fn a_full_slave_without_its_masters_progress_deletes_only_what_the_master_has_deleted() {
    let (master, disk) = (Tiered::new(|settings| settings.store.file_reserved_time = 100), MemoryDisk::default());
    let mut settings = settings(&TempDir::new().unwrap());
    master.bucket.configure(&mut settings);
    serve(&mut settings);
    (settings.store.broker_role, settings.broker.broker_id) = (BrokerRole::Slave, 1);
    settings.store.ha_master_address = format!("127.0.0.1:{}", master.rig.settings.store.ha_listen_port);
    settings.store.clean_file_forcibly_enable = true;
    let slave = Rig::on_with_clock(settings, Arc::new(disk.clone()), master.clock.clone());
    let peer = slave.peer();
    catch_up(&slave, &master).await;
    ok(&master.peer, timed("timer", 3 * HOUR_MS)).await;
    let end = roll(&master.peer).await;
    catch_up(&slave, &master).await;
    let usage = Usage { total_bytes: 100 << 30, used_bytes: 92 << 30, free_bytes: 8 << 30 };
    disk.set_usage(Path::new(&slave.settings.store.store_path_root_dir), usage);
    repeat_until("the slave keeps its file", async || {
        master.clock.advance(2);
        ok(&peer, Request::new(RequestCode::DELETE_EXPIRED_COMMITLOG)).await;
        count_of_kind(&slave, BLOCKING, "timer") == 1
    })
    .await;
    assert_eq!(log_start(&peer).await, 0);
    master.evict().await;
    delete_to(&peer, &master.clock, end).await;
}

#[tokio::test]
async fn a_slave_without_a_timer_wheel_deletes_the_files_that_its_master_has_emptied() {
    let (names, master, slave) = registered_pair(|settings| settings.store.timer_wheel_enable = false).await;
    let sent = log_offset(&ok(&master.peer, timed("timer", 3 * HOUR_MS)).await);
    master.evict().await;
    delete_to(&slave.peer(), &master.clock, sent + 1).await;
    assert_eq!(values(&slave, DELETED), [0; 5]);
    names.shutdown().await;
}
