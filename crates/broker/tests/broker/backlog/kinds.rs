//! Which messages are kept, and that each kind is still delivered.

use raptormq_protocol::heartbeat::{ConsumeType, ConsumerData, HeartbeatData, MessageModel, ProducerData};
use raptormq_protocol::message::sys_flag;
use raptormq_store::Clock as _;

use super::*;
use crate::pop::{RETRY, names, pop, wanted};
use crate::transactions::half;

/// Why the log files are deleted.
#[derive(Clone, Copy, Debug)]
enum Cause {
    Age,
    /// Other programs use this share of the disk, in percent.
    Space(u64),
}

impl Cause {
    async fn delete_log(self, site: &Site) {
        let end = site.roll().await;
        match self {
            Cause::Age => site.age(),
            Cause::Space(percent) => site.disks[0].set_foreign(percent),
        }
        site.delete_to(end).await;
    }
}

/// One backlog of each kind, in topics of their own.
pub(super) struct Backlogs {
    /// The log offset of the first message that `billing` has not consumed.
    order: i64,
}

impl Backlogs {
    pub(super) async fn leave(site: &Site) -> Backlogs {
        site.subscribe("billing", "Orders").await;
        let orders = site.send("Orders", 0..6).await;
        site.ok(commit("billing", "Orders", 2)).await;
        site.ok(send_back("billing", "Orders", orders[0], DEAD)).await;
        site.ok(send_back("billing", "Orders", orders[1], 1)).await;
        site.advance(2000);
        wait_for(&site.master().await, "%RETRY%billing", 0, &numbered("Orders", 1..2)).await;

        site.subscribe("g", "T").await;
        site.send("T", 0..2).await;
        join_and_leave(site, "late", "Events").await;
        site.send("Events", 0..3).await;
        leave_lite_backlog(site, 2).await;
        Backlogs { order: orders[2] }
    }

    /// Waits until a member has all that can be pulled.
    pub(super) async fn wait_at(peer: &Peer) {
        wait_for(peer, "Orders", 2, &numbered("Orders", 2..6)).await;
        wait_for(peer, "%DLQ%billing", 0, &numbered("Orders", 0..1)).await;
        wait_for(peer, "%RETRY%billing", 0, &numbered("Orders", 1..2)).await;
        wait_for(peer, "Events", 0, &numbered("Events", 0..3)).await;
    }

    pub(super) async fn assert_delivered(&self, site: &Site) {
        let peer = site.master().await;
        Backlogs::wait_at(&peer).await;
        assert_eq!(peer.consumer_offset("late", "Events", 0).await.unwrap_or(0), 0);
        assert_eq!(names(&pop(&peer, wanted(32)).await), numbered("T", 0..2).join(" "));
        assert_eq!(consume_lite(&peer, 2).await, numbered("P", 0..2));

        site.ok(send_back("billing", "Orders", self.order, 1)).await;
        site.advance(2000);
        wait_for(&peer, "%RETRY%billing", 0, &numbered("Orders", 1..3)).await;
        assert_eq!(expired(&site.surveyed(site.settled().await).await), [""; 0]);
    }
}

#[tokio::test]
async fn each_kind_of_backlog_survives_age_a_scarce_disk_and_a_restart() {
    for (cause, restarts) in [(Cause::Age, false), (Cause::Space(87), true), (Cause::Space(92), true)] {
        println!("{cause:?}");
        let mut site = Site::new(Roles::Alone, with_default_flush).await;
        let backlogs = Backlogs::leave(&site).await;
        cause.delete_log(&site).await;
        site.disks[0].set_foreign(0);

        if restarts {
            site.rig(0).settle().await;
            site.group.rigs[0].kill();
            site.group.rigs[0].start();
        }
        backlogs.assert_delivered(&site).await;
    }
}

#[tokio::test]
async fn waiting_messages_and_an_open_pop_survive_and_are_delivered() {
    for cause in [Cause::Age, Cause::Space(87), Cause::Space(92)] {
        println!("{cause:?}");
        let site = Site::new(Roles::Alone, |settings| {
            with_default_flush(settings);
            settings.broker.transaction_check_interval = 3_600_000;
        })
        .await;
        if matches!(cause, Cause::Age) {
            site.age();
        }
        let unneeded_end = site.roll().await;
        let peer = site.master().await;
        site.subscribe("g", "T").await;
        site.send("T", 0..1).await;
        assert_eq!(pop(&peer, PopMessageRequestHeader { invisible_time: 3 * HOUR_MS, ..wanted(1) }).await.len(), 1);

        site.ok(Message::new("Delayed").property("DELAY", "18").request("delayed")).await;
        site.ok(Message::new("Timed").property("TIMER_DELAY_MS", "10800000").request("timed")).await;
        let born_timestamp_ms = site.group.clock.now_ms();
        site.ok(Message { topic: "Decided".into(), born_timestamp_ms, ..half("open").queue(0) }.request("half")).await;
        site.advance(1000);
        site.rig(0).settle().await;
        if matches!(cause, Cause::Age) {
            // While there is space, they keep their file instead of being copied.
            site.roll().await;
            site.delete_to(unneeded_end).await;
            site.surveyed(0).await;
            assert_eq!(log_start(&peer).await, unneeded_end);
        } else {
            cause.delete_log(&site).await;
        }

        commit_when_checked(&site, &peer).await;
        site.advance(4 * HOUR_MS);
        for (topic, body) in [("Delayed", "delayed"), ("Timed", "timed"), ("Decided", "half"), (RETRY, "T pays 000")] {
            wait_for(&peer, topic, 0, &[body.to_owned()]).await;
        }
    }
}

/// Connects a producer, and commits the transaction `open` when the broker asks for it.
async fn commit_when_checked(site: &Site, peer: &Peer) {
    let producers = vec![ProducerData { group_name: "producers".into() }];
    let data = HeartbeatData { client_id: "p".into(), producer_data_set: producers, ..Default::default() };
    let check = repeat_until("the transaction is checked", async || {
        peer.ok(heartbeat_request(&data)).await;
        site.advance(60_000);
        peer.unread_notices().await.into_iter().find(|notice| notice.code == RequestCode::CHECK_TRANSACTION_STATE)
    })
    .await;

    let number = |key| check.field(key).unwrap().parse().unwrap();
    let end = EndTransactionRequestHeader {
        producer_group: "producers",
        tran_state_table_offset: number("tranStateTableOffset"),
        commit_log_offset: number("commitLogOffset"),
        commit_or_rollback: sys_flag::TRANSACTION_COMMIT,
        msg_id: "open",
        ..Default::default()
    };
    peer.ok(Request::new(RequestCode::END_TRANSACTION).header(&end)).await;
}

#[tokio::test]
async fn a_pop_that_was_open_at_a_restart_keeps_its_message() {
    let mut site = Site::alone().await;
    site.subscribe("g", "T").await;
    site.send("T", 0..1).await;
    site.age();
    site.evict().await;
    pop(&site.master().await, PopMessageRequestHeader { invisible_time: HOUR_MS, ..wanted(1) }).await;
    site.surveyed(0).await;

    site.group.rigs[0].restart().await;
    site.surveyed(0).await;
    site.advance(2 * HOUR_MS);
    wait_for(&site.master().await, RETRY, 0, &numbered("T", 0..1)).await;
    wait_until_no_side_log(&site).await;
}

#[tokio::test]
async fn nothing_is_copied_for_groups_that_keep_up_or_need_nothing() {
    let site = Site::alone().await;
    let peer = site.master().await;
    for (group, topic) in [("quick", "Consumed"), ("deleted", "Left")] {
        site.subscribe(group, topic).await;
    }
    join_and_leave(&site, "unstarted", "Left").await;
    site.ok(create("Broadcast")).await;
    peer.ok(broadcasting_heartbeat("all", "Broadcast")).await;
    site.advance(10);

    let topics = ["Consumed", "Left", "Broadcast", "Inspected", "Unread"];
    for topic in topics {
        site.send(topic, 0..3).await;
    }
    peer.ok(Pull { group: "all", ..Pull::new("Broadcast", 0) }.request()).await;
    // A tool resets the group.
    site.ok(commit("all", "Broadcast", 1)).await;
    site.ok(commit("quick", "Consumed", 3)).await;
    site.ok(commit("TOOLS_CONSUMER", "Inspected", 1)).await;
    site.ok(delete_group("deleted")).await;
    site.ok(delete_group("unstarted")).await;

    Cause::Age.delete_log(&site).await;
    let report = site.surveyed(0).await;
    assert_eq!(site.disks[0].side_log_write_count(), 0, "{report:?}");
    assert_eq!((report.disk.backlog_bytes, expired(&report)), (0, Vec::new()));
    for topic in topics {
        wait_for(&peer, topic, 0, &[]).await;
    }
}

fn broadcasting_heartbeat(group: &str, topic: &str) -> Request {
    let member = ConsumerData { message_model: MessageModel::Broadcasting, ..consumer(group, &[(topic, "*")]) };
    heartbeat_request(&HeartbeatData { client_id: "b".into(), consumer_data_set: vec![member], ..Default::default() })
}

/// One heartbeat of a misconfigured program released the backlog of the members that were offline.
#[tokio::test]
async fn a_broadcasting_member_releases_no_backlog_of_its_group() {
    let site = Site::alone().await;
    site.subscribe("billing", "Orders").await;
    join_and_leave(&site, "late", "Events").await;
    for (group, topic) in [("billing", "Orders"), ("late", "Events")] {
        site.send(topic, 0..3).await;
        site.ok(broadcasting_heartbeat(group, topic)).await;
    }

    Cause::Age.delete_log(&site).await;
    for topic in ["Orders", "Events"] {
        wait_for(&site.master().await, topic, 0, &numbered(topic, 0..3)).await;
    }
}

#[tokio::test]
async fn a_broadcasting_member_lets_no_key_move_under_its_groups_backlog() {
    let site = Site::alone().await;
    site.ok(create("Orders").field("attributes", "+message.type=FIFO")).await;
    site.subscribe("billing", "Orders").await;
    site.send("Orders", 0..3).await;
    site.ok(broadcasting_heartbeat("billing", "Orders")).await;

    let resize = request(
        "17 topic=Orders defaultTopic=TBW102 readQueueNums=4 writeQueueNums=4 perm=6 topicFilterType=SINGLE_TAG order=false",
    );
    let (_, remark) = site.master().await.rejected(resize).await;
    assert!(remark.contains("would move the keys"), "{remark}");
}

/// Its backlog grew for ever, unless all its members were stopped.
#[tokio::test]
async fn a_group_that_has_changed_to_broadcasting_gives_up_its_backlog_while_it_runs() {
    let site = Site::alone().await;
    site.subscribe("screens", "Orders").await;
    let member = site.master().await;
    member.ok(broadcasting_heartbeat("screens", "Orders")).await;
    site.send("Orders", 0..3).await;

    let deletion = || request("29010 group=screens topic=Orders");
    assert_eq!(site.ok(deletion()).await.fields.get("lag"), Some("3"));

    member.ok(broadcasting_heartbeat("screens", "Orders")).await;
    site.send("Orders", 3..4).await;
    assert_eq!(site.ok(deletion()).await.fields.get("lag"), None);
}

/// A first commit in one queue made all old messages of the others a backlog, which could get the topic rejected.
#[tokio::test]
async fn a_queue_without_an_offset_keeps_only_what_was_sent_since_the_group_was_created() {
    let site = Site::alone().await;
    site.ok(create("Orders")).await;
    site.ok(Message::new("Orders").queue(1).request("old")).await;
    site.advance(10);
    site.subscribe("billing", "Orders").await;
    site.advance(10);
    site.ok(Message::new("Orders").queue(1).request("new")).await;

    Cause::Age.delete_log(&site).await;
    let pull = Pull { group: "billing", queue_id: 1, ..Pull::new("Orders", 1) };
    assert_eq!(bodies(&site.ok(pull.request()).await), ["new"]);

    let report = site.surveyed(0).await;
    let usage = report.topics.iter().find(|usage| usage.topic == "Orders").unwrap();
    assert_eq!(usage.groups[0].message_count, 1);
    assert_eq!(expired(&report), [""; 0]);
}

/// Java's lite pull consumer commits only what it has polled, so with a rare tag it held the whole topic.
#[tokio::test]
async fn messages_that_a_pull_consumers_filter_has_passed_are_not_kept() {
    for has_committed in [true, false] {
        println!("has committed: {has_committed}");
        let mut site = Site::alone().await;
        site.ok(create("Orders")).await;

        let member =
            ConsumerData { consume_type: ConsumeType::ConsumeActively, ..consumer("refunds", &[("Orders", "refund")]) };
        let data = HeartbeatData { client_id: "c".into(), consumer_data_set: vec![member], ..Default::default() };
        let peer = site.master().await;
        peer.ok(heartbeat_request(&data)).await;
        if has_committed {
            site.ok(commit("refunds", "Orders", 0)).await;
        }

        site.advance(10);
        for tag in ["paid", "paid", "refund", "paid"] {
            site.ok(Message::new("Orders").property("TAGS", tag).request(tag)).await;
        }
        site.roll().await;

        // The refund is delivered, but not committed.
        let pull = Pull { group: "refunds", expression: "refund", ..Pull::new("Orders", 0) };
        assert_eq!(bodies(&peer.ok(pull.request()).await), ["refund"]);
        site.surveyed(0).await;
        Cause::Age.delete_log(&site).await;

        site.group.rigs[0].restart().await;
        wait_for(&site.master().await, "Orders", 0, &["refund".to_owned(), "paid".to_owned()]).await;
        assert_eq!(expired(&site.surveyed(0).await), [""; 0]);
    }
}

/// The filter of the group's latest pull decided about all queues, and released what another consumer had yet to commit.
#[tokio::test]
async fn pull_consumers_with_assigned_queues_keep_what_their_own_filters_select() {
    let site = Site::alone().await;
    site.subscribe("billing", "Orders").await;
    site.advance(10);
    for (queue_id, tag) in [(0, "paid"), (1, "refund")] {
        site.ok(Message::new("Orders").queue(queue_id).property("TAGS", tag).request(tag)).await;
        let pull = Pull { group: "billing", queue_id, expression: tag, ..Pull::new("Orders", 0) };
        assert_eq!(bodies(&site.ok(pull.request()).await), [tag]);
    }

    site.roll().await;
    site.surveyed(0).await;
    Cause::Age.delete_log(&site).await;
    wait_for(&site.master().await, "Orders", 0, &["paid".to_owned()]).await;
}

#[tokio::test]
async fn a_group_that_moves_back_keeps_what_it_has_moved_to() {
    let site = Site::alone().await;
    site.subscribe("billing", "Orders").await;
    site.send("Orders", 0..6).await;
    site.ok(commit("billing", "Orders", 6)).await;
    site.surveyed(0).await;

    site.ok(request("222 topic=Orders group=billing queueId=0 offset=1 timestamp=-1 isForce=true")).await;
    Cause::Age.delete_log(&site).await;
    wait_for(&site.master().await, "Orders", 1, &numbered("Orders", 1..6)).await;
}

#[tokio::test]
async fn a_group_that_had_left_before_the_upgrade_holds_nothing_until_it_reads_again() {
    let mut site = Site::new(Roles::Alone, |settings| settings.store.file_reserved_time = 48).await;
    site.subscribe("g", "T").await;
    site.send("T", 0..2).await;
    Cause::Age.delete_log(&site).await;

    // Release 1.0.0 has recorded no subscriptions.
    let rig = &mut site.group.rigs[0];
    rig.stop().await;
    std::fs::write(rig.store_path("config/groupSubscriptions.json"), "{}").unwrap();
    rig.settings.store.file_reserved_time = 72;
    rig.start();
    site.send("T", 2..4).await;
    site.evict().await;
    assert_eq!(site.disks[0].side_log_write_count(), 0);

    let peer = site.master().await;
    assert!(peer.join("back", "g", "T", "*").await.is_success());
    site.send("T", 4..6).await;
    site.evict().await;
    wait_for(&peer, "T", 0, &numbered("T", 4..6)).await;
    assert_eq!(expired(&site.surveyed(0).await), ["g T 4"]);
}

#[tokio::test]
async fn a_lite_topic_is_kept_for_a_group_without_an_offset_after_another_group_has_consumed_it() {
    let site = Site::alone().await;
    leave_lite_backlog(&site, 2).await;
    site.ok(request(r#"200 body={"groupName":"offline","attributes":{"+lite.bind.topic":"P"}}"#)).await;
    assert_eq!(consume_lite(&site.master().await, 2).await, numbered("P", 0..2));

    Cause::Age.delete_log(&site).await;
    assert_eq!(consume_lite_topic(&site.master().await, "offline", "a", 2).await, numbered("P", 0..2));
}

#[tokio::test]
async fn other_messages_stay_for_72_hours_or_until_the_disk_is_85_percent_full() {
    for cause in [Cause::Age, Cause::Space(87)] {
        println!("{cause:?}");
        let site = Site::new(Roles::Alone, with_default_flush).await;
        site.send("Unread", 0..3).await;
        let end = site.roll().await;

        site.advance(71 * HOUR_MS);
        site.disks[0].set_foreign(83);
        site.surveyed(0).await;
        assert_eq!(log_start(&site.master().await).await, 0);

        match cause {
            Cause::Age => site.advance(2 * HOUR_MS),
            Cause::Space(percent) => site.disks[0].set_foreign(percent),
        }
        site.delete_to(end).await;
    }
}
