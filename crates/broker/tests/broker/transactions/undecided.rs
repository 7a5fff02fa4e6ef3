//! Transactions that nobody decides.

use raptormq_store::Clock as _;

use super::*;
use crate::metrics::{get, serve};

const INTERVAL_MS: i64 = 30_000;
const ROUNDS_PER_HOUR: usize = 120;

struct Rounds {
    rig: Rig,
    clock: Arc<ManualClock>,
}

impl Rounds {
    fn new(change: impl FnOnce(&mut BrokerSettings)) -> Rounds {
        let clock = still_clock();
        let rig = Rig::with_clock(clock.clone(), |settings| {
            serve(settings);
            change(settings);
        });
        Rounds { rig, clock }
    }

    async fn open(&self, key: &str) -> Sent {
        let message = Message { born_timestamp_ms: self.clock.now_ms(), ..half(key) };
        let sent = self.rig.peer().ok(message.request(key)).await;
        let header: SendMessageResponseHeader<'_> = sent.header().unwrap();
        Sent { queue_offset: header.queue_offset, log_offset: i64::from_str_radix(&header.msg_id[16..], 16).unwrap() }
    }

    /// Runs rounds, and returns how many half messages and copies there are then.
    async fn run(&self, round_count: usize) -> i64 {
        for _ in 0..round_count {
            self.clock.advance(INTERVAL_MS);
            self.rig.settle().await;
        }
        self.rig.peer().max_offset(HALF, 0).await
    }

    fn health(&self) -> String {
        get(&self.rig, "/readyz").1
    }
}

/// The next check, as its number and its offsets.
async fn next_check(peer: &Peer) -> (String, Sent) {
    let (message, _) = MessageExt::decode(&peer.next_request().await.body, 1 << 20).unwrap();
    let number = message.property("TRANSACTION_CHECK_TIMES").unwrap().to_owned();
    (number, Sent { queue_offset: message.queue_offset, log_offset: message.commit_log_offset })
}

#[tokio::test]
async fn a_transaction_is_checked_with_growing_pauses_until_it_is_decided() {
    let rounds = Rounds::new(|_| ());
    let peer = rounds.rig.peer();
    rounds.open("open").await;

    let mut last = None;
    for (number, round_count) in (1_i64..).zip([1; 15].into_iter().chain([2, 4, 8])) {
        assert_eq!(rounds.run(round_count - 1).await, number, "check {number} is not due yet");
        peer.heartbeat("p1", &[]).await;
        rounds.run(1).await;
        let (received, copy) = next_check(&peer).await;
        assert_eq!(received, number.to_string());
        last = Some(copy);
    }
    assert_eq!(peer.runtime().await["undecidedTransactions"], "1");
    assert!(rounds.health().contains("[ok] transactions: transactions that stay undecided: 1; the oldest is \"open\""));

    assert!(end(&peer, &last.unwrap(), sys_flag::TRANSACTION_COMMIT).await.is_success());
    assert_eq!(at(&peer, "T", 2).await.len(), 1);
    rounds.run(1).await;
    assert!(!rounds.health().contains("undecided"));
}

#[tokio::test]
async fn without_a_producer_a_transaction_stores_one_copy_an_hour_and_uses_no_checks() {
    for limit in [15, 1] {
        let mut rounds = Rounds::new(|settings| settings.broker.transaction_check_max = limit);
        rounds.open("open").await;
        let late = rounds.open("late").await;
        assert_eq!(rounds.run(20).await, 4);
        assert!(rounds.health().contains("stay undecided: 2"));

        assert!(end(&rounds.rig.peer(), &late, sys_flag::TRANSACTION_COMMIT).await.is_success());
        rounds.rig.restart().await;
        assert_eq!(rounds.run(ROUNDS_PER_HOUR).await, 5);

        let peer = rounds.rig.peer();
        peer.heartbeat("p1", &[]).await;
        assert_eq!(rounds.run(1).await, 6);
        let (number, copy) = next_check(&peer).await;
        assert_eq!(number, "1");
        assert!(end(&peer, &copy, sys_flag::TRANSACTION_COMMIT).await.is_success());
        assert_eq!(bodies(&peer.try_pull(Pull { queue_id: 2, ..Pull::new("T", 0) }).await), ["late", "open"]);
    }
}

#[tokio::test]
async fn a_waiting_transaction_does_not_stay_behind_in_an_old_file() {
    let rounds = Rounds::new(|settings| settings.store.mapped_file_size_commit_log = 65_536);
    rounds.rig.peer().send("T", 0, "x".repeat(40_000)).await;
    rounds.open("open").await;
    assert_eq!(rounds.run(3).await, 2);

    rounds.rig.peer().send("T", 0, "x".repeat(30_000)).await;
    assert_eq!(rounds.run(3).await, 3);
}

/// Starts with a transaction that rests, because its group has no producer. Returns a later one after three checks, and
/// its last copy.
async fn checked_behind_a_resting_one(rounds: &Rounds, peer: &Peer) -> (Sent, Sent) {
    let mut orphan = Message { born_timestamp_ms: rounds.clock.now_ms(), ..half("orphan") };
    orphan.properties.retain(|(name, _)| *name != "PGROUP");
    peer.ok(orphan.property("PGROUP", "gone").request("orphan")).await;
    assert_eq!(rounds.run(1).await, 2);

    let first = rounds.open("open").await;
    let mut last = None;
    for _ in 0..3 {
        peer.heartbeat("p1", &[]).await;
        rounds.run(1).await;
        last = Some(next_check(peer).await.1);
    }
    (first, last.unwrap())
}

/// RocketMQ would check and deliver each copy behind the stored offset that no op message lists.
#[tokio::test]
async fn the_copies_behind_a_resting_transaction_are_listed_once_and_do_not_end_their_own() {
    let mut rounds = Rounds::new(|_| ());
    let (first, _) = checked_behind_a_resting_one(&rounds, &rounds.rig.peer()).await;
    rounds.rig.restart().await;
    assert_eq!(rounds.run(2).await, 6);

    let peer = rounds.rig.peer();
    assert_eq!(bodies(&peer.try_pull(Pull::new(OP, 0)).await), ["２", "３", "４"]);
    assert!(end(&peer, &first, sys_flag::TRANSACTION_COMMIT).await.is_success());
    assert_eq!(at(&peer, "T", 2).await.len(), 1);

    peer.heartbeat("p1", &[]).await;
    assert_eq!(rounds.run(1).await, 6, "the commit has ended the last copy too");
}

#[tokio::test]
async fn a_rollback_behind_a_resting_transaction_outlasts_a_restart_and_yields_to_the_producers_commit() {
    let mut rounds = Rounds::new(|_| ());
    let peer = rounds.rig.peer();
    let (first, copy) = checked_behind_a_resting_one(&rounds, &peer).await;
    assert!(end(&peer, &copy, sys_flag::TRANSACTION_ROLLBACK).await.is_success());
    rounds.rig.restart().await;

    let peer = rounds.rig.peer();
    peer.heartbeat("p1", &[]).await;
    assert_eq!(rounds.run(2).await, 6, "no check has stored a copy");
    assert!(end(&peer, &first, sys_flag::TRANSACTION_COMMIT).await.is_success());
    assert_eq!(at(&peer, "T", 2).await.len(), 1);
}

#[tokio::test]
async fn a_written_limit_applies_even_if_it_is_the_default() {
    let rounds = Rounds::new(|_| ());
    let peer = rounds.rig.peer();
    peer.ok(Request::new(RequestCode::UPDATE_BROKER_CONFIG).body("transactionCheckMax=15")).await;
    rounds.open("open").await;
    for _ in 0..15 {
        peer.heartbeat("p1", &[]).await;
        rounds.run(1).await;
        next_check(&peer).await;
    }

    rounds.run(1).await;
    assert_eq!(peer.max_offset(GIVEN_UP, 0).await, 1);
}

/// After a failover, the copy of another transaction can have the offsets that an earlier check has named.
#[tokio::test]
async fn the_response_to_a_lost_check_does_not_end_another_transaction() {
    let rounds = Rounds::new(|_| ());
    let peer = rounds.rig.peer();
    peer.heartbeat("p1", &[]).await;
    rounds.open("new").await;
    rounds.run(1).await;
    let (_, copy) = next_check(&peer).await;

    let respond = async |id, decision| {
        let header = EndTransactionRequestHeader {
            msg_id: id,
            transaction_id: Some(id),
            from_transaction_check: true,
            ..end_of(&copy, decision)
        };
        peer.get(RequestCode::END_TRANSACTION, &header).await.is_success()
    };
    assert!(!respond("lost", sys_flag::TRANSACTION_ROLLBACK).await);
    assert!(respond("new", sys_flag::TRANSACTION_COMMIT).await);
    assert_eq!(at(&peer, "T", 2).await.len(), 1);
}

#[tokio::test]
async fn a_damaged_half_or_op_message_holds_up_no_other_check() {
    // An op message's body ends two bytes before its topic. Without that message, both transactions are open.
    for (text, distance, copy_count) in [("damaged", 0, 1), (OP, 2, 2)] {
        let mut rounds = Rounds::new(|settings| settings.store.mapped_file_size_commit_log = 65_536);
        let first = rounds.open("damaged").await;
        if text == OP {
            assert!(end(&rounds.rig.peer(), &first, sys_flag::TRANSACTION_ROLLBACK).await.is_success());
        }
        rounds.open("intact").await;

        rounds.rig.stop().await;
        let path = rounds.rig.store_path("commitlog/00000000000000000000");
        let mut log = std::fs::read(&path).unwrap();
        let at = log.windows(text.len()).position(|window| window == text.as_bytes()).unwrap();
        log[at - distance] = b'#';
        std::fs::write(&path, log).unwrap();
        rounds.rig.start();
        assert_eq!(rounds.run(2).await, 2 + copy_count, "{text}");

        let peer = rounds.rig.peer();
        peer.heartbeat("p1", &[]).await;
        rounds.run(1).await;
        assert_eq!(next_check(&peer).await.0, "1");
    }
}
