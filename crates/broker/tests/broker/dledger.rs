//! DLedger mode: preferred members, incomplete logs, and the behavior without a majority.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::Language;
use raptormq_remoting::Request;

use crate::group::{Group, Mode, about, commit, create, leave_dledger_mode, log_offset, send_back};
use crate::metrics;
use crate::support::*;

#[tokio::test]
async fn members_are_ready_with_a_majority_and_the_next_master_counts_no_copies() {
    let mut group = Group::new(3, metrics::serve);
    group.ok(Message::new("T").request("first")).await;
    for rig in &group.rigs {
        metrics::probe(rig, "/readyz", 200, "[ok] role").await;
    }
    let master = group.settled().await;
    group.rigs[master].stop().await;
    let next = group.settled().await;
    let page = metrics::get(&group.rigs[next], "/metrics").1;
    assert!(page.contains("raptormq_master_epoch{") && !page.contains("rocketmq_messages_in_total"), "{page}");
    group.rigs[3 - master - next].stop().await;
    metrics::probe(&group.rigs[next], "/readyz", 503, "[not ready] role: no master").await;
    assert_eq!(metrics::get(&group.rigs[next], "/healthz").0, 200);
}

#[tokio::test]
async fn a_preferred_member_that_was_away_takes_over_offsets_delay_levels_and_deletions() {
    let mut group = Group::new(3, |settings| settings.store.preferred_leader_id = "n0".into());
    for (topic, queue_id) in [("T", 0), ("Gone", 0), ("Again", 0), ("Again", 1)] {
        group.ok(Message::new(topic).queue(queue_id).request("old")).await;
    }
    until("n0 leads", async || group.settled().await == 0).await;
    group.rigs[0].stop().await;

    for topic in ["Gone", "Again"] {
        group.ok(about(RequestCode::DELETE_TOPIC_IN_BROKER, topic)).await;
    }
    group.ok(Message::new("Again").request("new")).await;
    group.ok(Message::new("T").queue(1).property("DELAY", "1").request("delayed")).await;
    group.clock.advance(24 * 3_600_000);
    assert_eq!(group.bodies("T", 1).await, ["delayed"]);
    until("a slave knows how far the group is", async || {
        group.ok(commit(1)).await;
        let slave = group.rigs[3 - group.settled().await].peer();
        String::from_utf8_lossy(&slave.call(Request::new(RequestCode::GET_ALL_CONSUMER_OFFSET)).await.body)
            .contains("T@g")
    })
    .await;
    group.ok(Message::new("T").queue(1).request("behind it")).await;

    group.rigs[0].start();
    until("n0 leads again", async || group.settled().await == 0).await;
    assert_eq!(offset(&group.ok(about(RequestCode::QUERY_CONSUMER_OFFSET, "T")).await), 1);
    group.response_with(ResponseCode::TOPIC_NOT_EXIST, about(RequestCode::GET_TOPIC_CONFIG, "Gone")).await;
    group.ok(Message::new("Again").queue(1).request("new")).await;
    assert_eq!([group.bodies("Again", 0).await, group.bodies("Again", 1).await], [["new"], ["new"]]);
    // Once the level delivers the second message, it has passed the first.
    group.ok(Message::new("T").queue(2).property("DELAY", "1").request("second")).await;
    group.clock.advance(2_000);
    assert_eq!(group.bodies("T", 2).await, ["second"]);
    assert_eq!(group.bodies("T", 1).await, ["delayed", "behind it"]);
}

#[tokio::test]
async fn without_a_majority_nothing_is_acknowledged_or_delivered_and_the_old_master_follows_the_next() {
    let mut group = Group::new(3, |settings| settings.broker.slave_read_enable = true);
    let sent = group.ok(Message::new("T").request("kept")).await;
    let master = group.settled().await;
    let others = [(master + 1) % 3, (master + 2) % 3];
    for other in others {
        group.rigs[other].stop().await;
    }
    let peer = group.rigs[master].peer();
    let responses = tokio::join!(
        peer.call(Message::new("T").queue(1).request("lost")),
        peer.call(Message::new("T").queue(1).property("WAIT", "false").request("lost")),
        peer.call(send_back(log_offset(&sent))),
        peer.call(create("Lost")),
        peer.call(about(RequestCode::DELETE_TOPIC_IN_BROKER, "T")),
    );
    assert_eq!([responses.0.code, responses.1.code, responses.2.code], [ResponseCode::SERVICE_NOT_AVAILABLE; 3]);
    assert!(!responses.3.is_success() && !responses.4.is_success());
    assert_eq!(peer.try_pull(Pull { queue_id: 1, ..Pull::new("T", 0) }).await.code, ResponseCode::PULL_NOT_FOUND);

    group.rigs[master].stop().await;
    others.iter().for_each(|other| group.rigs[*other].start());
    group.settled().await;
    group.rigs[master].start();
    group.settled().await;
    let peer = group.rigs[master].peer();
    until("its topic is gone", async || !peer.call(about(RequestCode::GET_TOPIC_CONFIG, "Lost")).await.is_success())
        .await;
    // A slave forwards the send, and wakes its own pulls when the message is confirmed.
    let sending = async {
        peer.wait_for_suspended(1).await;
        until("it is taken", async || peer.call(Message::new("T").queue(1).request("new")).await.is_success()).await;
    };
    let (pulled, ()) = tokio::join!(peer.try_pull(Pull { queue_id: 1, ..Pull::new("T", 0) }.waiting(90_000)), sending);
    assert_eq!(bodies(&pulled)[0], "new");
    assert_eq!(bodies(&peer.try_pull(Pull::new("T", 0)).await)[0], "kept");
}

#[tokio::test]
async fn a_send_outlasts_a_short_loss_of_the_majority() {
    let mut group = Group::new(2, |_| ());
    group.ok(create("T")).await;
    // On a busy machine, the slave can return too late.
    until("a held send succeeds", async || {
        let master = group.settled().await;
        let peer = group.rigs[master].peer();
        let slave = &mut group.rigs[1 - master];
        slave.kill();
        until("the majority is lost", async || peer.runtime().await["brokerActive"] == "false").await;
        let restarting = async {
            // This follows the send on the same connection.
            peer.runtime().await;
            slave.start();
        };
        tokio::join!(biased; peer.try_send("T", "held"), restarting).0.is_success()
    })
    .await;
}

#[tokio::test]
async fn a_retry_of_the_go_client_gets_a_response_only_if_it_is_safe() {
    let mut group = Group::new(3, |_| ());
    let retry = send_back(log_offset(&group.ok(Message::new("T").request("kept")).await));
    let master = group.settled().await;
    let (go, other) = (Peer::speaking(group.rigs[master].addr(), Language(9)), group.rigs[master].peer());
    let call = || tokio::time::timeout(Duration::from_secs(5), go.call(retry.clone()));
    until("a retry is taken", async || call().await.is_ok_and(|response| response.is_success())).await;
    for slave in [1, 2] {
        group.rigs[(master + slave) % 3].stop().await;
    }
    // Check twice: while the master waits for a majority, and after it has given up its role.
    for _ in 0..2 {
        let rejected_twice = async { [other.call(retry.clone()).await.code, other.call(retry.clone()).await.code] };
        tokio::select! {
            biased;
            response = go.call(retry.clone()) => panic!("unexpected response {:?}", response.code),
            codes = rejected_twice => assert_eq!(codes, [ResponseCode::SERVICE_NOT_AVAILABLE; 2]),
        }
    }
}

#[tokio::test]
async fn metadata_survives_joining_and_leaving_a_group_and_no_client_writes_it() {
    let mut group = Group::new(1, |_| ());
    group.ok(create("Inside")).await;
    group.response_with(ResponseCode::NO_PERMISSION, Message::new("rmq_sys_GROUP_METADATA").request("{}")).await;
    let rig = &mut group.rigs[0];
    rig.stop().await;
    leave_dledger_mode(rig);
    rig.start();
    assert!(rig.peer().call(create("Outside")).await.is_success());
    rig.settings.store.enable_dleger_commit_log = true;
    rig.restart().await;
    for topic in ["Inside", "Outside"] {
        group.ok(about(RequestCode::GET_TOPIC_CONFIG, topic)).await;
    }
}

#[tokio::test]
async fn the_journal_of_an_earlier_group_does_not_undo_what_rocketmq_has_changed_since() {
    let mut group = Group::new(1, |_| ());
    group.ok(create("Older")).await;
    let rig = &mut group.rigs[0];
    rig.stop().await;
    leave_dledger_mode(rig);
    let topics = rig.persisted("topics.json").replace("Older", "Newer");
    std::fs::write(rig.store_path("config/topics.json"), topics).unwrap();
    rig.settings.store.enable_dleger_commit_log = true;
    rig.start();
    for _ in 0..2 {
        group.ok(about(RequestCode::GET_TOPIC_CONFIG, "Newer")).await;
        group.response_with(ResponseCode::TOPIC_NOT_EXIST, about(RequestCode::GET_TOPIC_CONFIG, "Older")).await;
        group.rigs[0].restart().await;
    }
}

#[tokio::test]
async fn a_restored_copy_of_a_store_does_not_elect_a_member_that_lags() {
    let mut group = Group::new(3, |_| ());
    group.ok(Message::new("T").request("old")).await;
    group.settled().await;
    group.rigs[0].stop().await;
    let (store, backups) = (group.rigs[0].store_path(""), tempfile::tempdir().unwrap());
    copy_directory(&store, backups.path());
    group.rigs[0].start();
    group.settled().await;
    group.rigs[1].stop().await;
    group.ok(Message::new("T").request("new")).await;
    for member in [0, 2] {
        group.rigs[member].stop().await;
    }
    // The old files keep their inodes, in case the file system records no creation times.
    let aside = tempfile::tempdir().unwrap();
    std::fs::rename(&store, aside.path().join("store")).unwrap();
    copy_directory(backups.path(), &store);

    group.rigs[..2].iter_mut().for_each(Rig::start);
    let election = tokio::time::timeout(Duration::from_secs(3), group.settled()).await;
    assert_eq!(election.ok(), None, "only the third member has the last message");
    group.rigs[2].start();
    assert_eq!(group.bodies("T", 0).await, ["old", "new"]);

    // The copy is an ordinary member from now on.
    group.rigs[2].stop().await;
    group.rigs[0].restart().await;
    assert_eq!(group.bodies("T", 0).await, ["old", "new"]);
}

#[tokio::test]
async fn a_member_does_not_start_without_elections() {
    for mode in [Mode::Dledger, Mode::Controller] {
        let mut group = Group::in_mode(mode, 1, |_| ());
        group.ok(Message::new("T").request("kept")).await;
        group.rigs[0].stop().await;
        let mut settings = group.rigs[0].settings.clone();
        (settings.store.enable_dleger_commit_log, settings.broker.enable_controller_mode) = (false, false);
        let error = raptormq_broker::start(settings).err().unwrap().to_string();
        assert!(error.contains("raptormq.fence: expected enableDLegerCommitLog=true or"), "{error}");
        group.rigs[0].start();
        assert_eq!(group.bodies("T", 0).await, ["kept"]);
    }
}

#[tokio::test]
async fn timer_messages_outlast_a_master_whose_deliveries_are_truncated() {
    let mut group = Group::new(3, |settings| {
        settings.store.preferred_leader_id = "n0".into();
        settings.broker.recall_message_enable = true;
    });
    let timed =
        |key, seconds| Message::new("T").property("UNIQ_KEY", key).property("TIMER_DELAY_SEC", seconds).request(key);
    for (key, seconds) in [("done", "1"), ("cut", "11"), ("last", "21")] {
        group.ok(timed(key, seconds)).await;
    }
    let sent = group.ok(timed("recalled", "11")).await;
    group
        .ok(about(RequestCode::RECALL_MESSAGE, "T").field("recallHandle", sent.fields.get("recallHandle").unwrap()))
        .await;
    group.clock.advance(10_000);
    assert_eq!(group.bodies("T", 0).await, ["done"]);
    until("n0 leads", async || group.settled().await == 0).await;
    let has_caught_up =
        |info: &BTreeMap<String, String>| info["timerOffsetBehind"] == "0" && info["timerReadBehind"] == "0";
    for rig in &group.rigs[1..] {
        until("a slave knows what is done", async || has_caught_up(&rig.peer().runtime().await)).await;
    }

    group.rigs[1..].iter_mut().for_each(Rig::kill);
    group.clock.advance(10_000);
    until("n0 delivers alone, unless its lease ends first", async || {
        let info = group.rigs[0].peer().runtime().await;
        has_caught_up(&info) || info["brokerActive"] == "false"
    })
    .await;
    group.rigs[0].kill();
    for rig in &mut group.rigs[1..] {
        // This ensures that n0 is the member whose log has diverged.
        rig.settings.store.timer_stop_dequeue = true;
        rig.start();
    }
    group.settled().await;
    group.rigs[0].start();
    until("n0 delivers again", async || group.bodies("T", 0).await.len() > 1).await;
    assert_eq!(group.bodies("T", 0).await, ["done", "cut"]);

    group.rigs[0].stop().await;
    for rig in &group.rigs[1..] {
        rig.peer().call(Request::new(RequestCode::UPDATE_BROKER_CONFIG).body("timerStopDequeue=false")).await;
    }
    group.clock.advance(10_000);
    until("the next master delivers", async || group.bodies("T", 0).await.len() > 2).await;
    assert_eq!(group.bodies("T", 0).await, ["done", "cut", "last"]);
}

#[tokio::test]
async fn a_member_that_lacks_old_log_files_refills_and_delivers_their_timer_messages() {
    let mut group = Group::new(3, |settings| {
        settings.store.preferred_leader_id = "n0".into();
        settings.store.clean_file_forcibly_enable = false;
    });
    let timed = |key| Message::new("T").property("UNIQ_KEY", key).property("TIMER_DELAY_SEC", "60").request(key);
    group.ok(timed("early")).await;
    group.ok(Message::new("T").queue(1).request("backlog")).await;
    for _ in 0..40 {
        group.ok(Message::new("Filler").request(&"x".repeat(500))).await;
    }
    group.ok(timed("late")).await;
    until("n0 leads", async || group.settled().await == 0).await;
    group.rigs[0].stop().await;
    // Simulate a store that was replicated from a master that had already deleted the first file.
    let store = Path::new(&group.rigs[0].settings.store.store_path_root_dir).to_owned();
    std::fs::remove_file(store.join("commitlog/00000000000000000000")).unwrap();
    std::fs::remove_dir_all(store.join("timerlog")).ok();

    group.rigs[0].start();
    until("n0 leads again", async || group.settled().await == 0).await;
    assert_eq!(group.bodies("T", 1).await, ["backlog"]);
    group.clock.advance(62_000);
    until("both are delivered", async || group.bodies("T", 0).await.len() > 1).await;
    assert_eq!(group.bodies("T", 0).await, ["early", "late"]);
}
