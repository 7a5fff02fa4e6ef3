//! `raptormq group dead-letters`.

use std::fs::File;

use raptormq_testkit::{Cluster, Peer, until};

use super::{Brokers, assert_has};

/// Makes the first `count` messages of Orders on a broker dead letters of billing.
async fn fail(brokers: &Brokers, broker: &Cluster, count: usize) {
    let address = broker.broker_addr();
    for message in &Peer::new(address).pull("Orders", 0, 0).await.messages[..count] {
        brokers.admin.dead_letter_message(address, "billing", message).await.unwrap();
    }
    until("the dead letters have a route", async || {
        let routed = brokers.admin.topic_route("%DLQ%billing").await.unwrap_or_default().broker_datas;
        routed.iter().any(|group| group.broker_addrs[&0] == address)
    })
    .await;
}

#[tokio::test]
async fn each_dead_letter_is_resent_once_and_stays_until_it_is_discarded() {
    let brokers = Brokers::start().await;
    brokers.add_orders().await;
    brokers.ends("group dead-letters list billing", 0, "no dead letters");
    fail(&brokers, &brokers.a, 2).await;
    fail(&brokers, &brokers.b, 1).await;

    let list = brokers.ends("group dead-letters list billing --count 2", 0, "the newest 2 of 3");
    assert_eq!(list.matches(r" open - two\nlines").count(), 2, "{list}");
    for verb in ["resend", "discard"] {
        assert_has(&brokers.ok(&format!("group dead-letters {verb} billing --dry-run")), &["3 dead letters"]);
        brokers.ends(&format!("group dead-letters {verb} billing"), 2, "add --yes");
    }

    let on_a = Peer::new(brokers.a.broker_addr());
    assert_eq!(brokers.json("group dead-letters resend billing --yes")["resent"], 3);
    assert_eq!(brokers.json("group dead-letters resend billing --yes")["resent"], 0);
    assert_eq!(on_a.max_offset("%RETRY%billing", 0).await, 2);

    fail(&brokers, &brokers.a, 1).await;
    assert_eq!(brokers.json("group dead-letters resend billing --via topic --yes")["resent"], 1);
    assert_eq!(brokers.json("topic describe Orders")["topic"]["messages"], 7);
    assert_eq!(brokers.json("group dead-letters list billing")["counts"]["resent"], 4);

    assert_has(&brokers.ok("group dead-letters discard billing --yes"), &["discarded 4 dead letters"]);
    assert_eq!(brokers.json("group describe billing")["group"]["deadLetters"], 0);
    assert_eq!(on_a.max_offset("%RETRY%billing", 0).await, 2);

    // The new dead letter has the offset of one that was resent.
    fail(&brokers, &brokers.a, 1).await;
    assert_eq!(brokers.json("group dead-letters list billing")["counts"]["open"], 1);
}

#[tokio::test]
async fn a_resend_that_cannot_work_says_why_and_leaves_the_dead_letters_open() {
    let brokers = Brokers::start().await;
    brokers.add_orders().await;
    fail(&brokers, &brokers.a, 1).await;

    brokers.ok("topic delete Orders --yes");
    brokers.ends("group dead-letters resend billing --via topic --yes", 1, "not resent");
    assert_eq!(brokers.json("group dead-letters list billing")["counts"]["open"], 1);

    let lock = File::open(brokers.a.directory().join(".local/state/raptormq/dead-letters.lock")).unwrap();
    lock.lock().unwrap();
    brokers.ends("group dead-letters resend billing --yes", 1, "another resend is running");
}

#[tokio::test]
async fn a_copy_that_no_slave_has_does_not_count_as_resent() {
    let brokers = Brokers::start().await;
    brokers.add_orders().await;
    fail(&brokers, &brokers.a, 1).await;
    let role = [("brokerRole".to_owned(), "SYNC_MASTER".to_owned())].into();
    brokers.admin.configure_broker(brokers.a.broker_addr(), &role).await.unwrap();

    brokers.ends("group dead-letters resend billing --yes", 1, "SLAVE_NOT_AVAILABLE");
    assert_eq!(brokers.json("group dead-letters list billing")["counts"]["unconfirmed"], 1);
}
