//! Subscriptions end with their client, follow its changes through any proxy, and do not depend on every broker.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use raptormq_protocol::header::LiteSessionHeader;
use raptormq_testkit::until;

use super::*;

const NO_MIN_POLL: (&str, &str) = ("grpcClientConsumerMinLongPollingTimeoutMillis", "0");

#[tokio::test]
async fn subscriptions_end_with_the_last_session_of_their_client() {
    for mode in [Mode::Local, Mode::Cluster] {
        let fixture = lite_fixture(mode, &[], &[("channelExpiredTimeout", "1000")]).await;
        let other = proxy(&fixture.cluster, Mode::Cluster, &[NO_MIN_POLL]);
        assert_nothing_arrives(&Client::new(&other, "alive")).await;
        synced(&fixture.client("alive"), PartialAdd, &["device-1"]).await;
        synced(&fixture.client("crashed"), PartialAdd, &["device-2"]).await;
        let is_gone = async || (subscription_count(&fixture.broker, "crashed").await == -1).then_some(());
        until("the broker has forgotten the client", is_gone).await;
        assert_eq!(subscription_count(&fixture.broker, "alive").await, 1);
    }
}

#[tokio::test]
async fn a_copy_that_another_proxy_has_outdated_is_not_restored() {
    let mut fixture = lite_fixture(Mode::Cluster, &[], &[]).await;
    let other = proxy(&fixture.cluster, Mode::Cluster, &[NO_MIN_POLL]);
    let (here, there) = (fixture.client("c"), Client::new(&other, "c"));
    synced(&here, CompleteAdd, &["alice"]).await;
    synced(&there, PartialRemove, &["alice"]).await;
    synced(&there, PartialAdd, &["bob"]).await;
    assert_nothing_arrives(&here).await;
    fixture.cluster.restart_broker().await.unwrap();
    there.send([lite("alice", "for-alice"), lite("bob", "for-bob")]).await;
    // Unlike a receive, this waits until the proxy has found the broker again.
    here.sent(lite("carol", "for-carol")).await;
    assert_nothing_arrives(&here).await;
    assert_eq!(consume(&there).await, ["for-bob:1"]);
}

#[tokio::test]
async fn a_change_applies_although_the_clock_of_another_proxy_is_ahead() {
    let fixture = lite_fixture(Mode::Local, &[], &[]).await;
    let body = r#"{"subscriptionSet":[{"action":"COMPLETE_ADD","clientId":"c","group":"G","topic":"T",
        "liteTopicSet":["alice"]}]}"#;
    let header = LiteSessionHeader { session: 2, version: 2000 * now_ms(), has_expired: false };
    fixture.broker.ok(Request::new(RequestCode::LITE_SUBSCRIPTION_CTL).header(&header).body(body)).await;
    let client = fixture.client("c");
    synced(&client, CompleteAdd, &["bob"]).await;
    client.send([lite("alice", "for-alice"), lite("bob", "for-bob")]).await;
    assert_eq!(consume(&client).await, ["for-bob:1"]);
}

#[tokio::test]
async fn a_copy_yields_to_a_change_after_a_restart_although_the_clock_of_that_proxy_is_behind() {
    let mut fixture = lite_fixture(Mode::Cluster, &[], &[]).await;
    let client = fixture.client("c");
    synced(&client, CompleteAdd, &["alice"]).await;
    fixture.cluster.restart_broker().await.unwrap();
    client.sent(lite("alice", "for-alice")).await;
    client.sent(lite("bob", "for-bob")).await;
    let body = r#"{"subscriptionSet":[{"action":"COMPLETE_ADD","clientId":"c","group":"G","topic":"T",
        "liteTopicSet":["bob"]}]}"#;
    let header = LiteSessionHeader { session: 2, version: 500 * now_ms(), has_expired: false };
    let broker = Peer::new(fixture.cluster.broker_addr());
    broker.ok(Request::new(RequestCode::LITE_SUBSCRIPTION_CTL).header(&header).body(body)).await;
    assert_eq!(consume(&client).await, ["for-bob:1"]);
}

#[tokio::test]
async fn a_termination_outdates_the_copy_of_another_proxy() {
    let fixture = lite_fixture(Mode::Cluster, &[], &[]).await;
    let other = proxy(&fixture.cluster, Mode::Cluster, &[NO_MIN_POLL]);
    let (here, there) = (fixture.client("c"), Client::new(&other, "c"));
    assert_nothing_arrives(&there).await;
    synced(&here, CompleteAdd, &["alice"]).await;
    assert_eq!(there.terminate().await, 20000);
    here.sent(lite("alice", "for-the-next-subscriber")).await;
    assert_nothing_arrives(&here).await;
}

#[tokio::test]
async fn a_broker_that_returns_to_the_route_gets_the_changes_of_its_absence() {
    let fixture = lite_fixture(Mode::Cluster, &[], &[("topicRouteServiceCacheRefreshSeconds", "1")]).await;
    let second = fixture.cluster.slave(0, &[("brokerRole", "ASYNC_MASTER"), ("brokerName", "broker-b")]).await.unwrap();
    let (peer, client) = (Peer::new(second.addr()), fixture.client("c"));
    let readable_count_is = async |count| {
        let is_readable = |queue: &&pb::MessageQueue| queue.permission() == pb::Permission::ReadWrite;
        let is_so = async || route(&client, "T").await.message_queues.iter().filter(is_readable).count() == count;
        until("the proxy has the route", is_so).await;
    };
    set_up(&peer, &[]).await;
    readable_count_is(2).await;
    synced(&client, CompleteAdd, &[]).await;
    let write_only =
        TopicConfig { topic_name: "T".into(), read_queue_nums: 1, write_queue_nums: 1, perm: 2, ..Default::default() };
    peer.ok(peer::topic_request(&write_only)).await;
    readable_count_is(1).await;
    synced(&client, PartialAdd, &["device-1"]).await;
    peer.ok(parent_request()).await;
    let has_subscription = async || {
        assert_nothing_arrives(&client).await;
        subscription_count(&peer, "c").await == 1
    };
    until("the broker has the subscription", has_subscription).await;
}

#[tokio::test]
async fn a_broker_that_has_missed_a_takeover_or_a_removal_gets_it_before_the_next_receive() {
    miss_takeover_and_removal(false).await;
}

#[tokio::test]
async fn a_missed_removal_resets_the_offset_although_a_complete_set_arrives_first() {
    miss_takeover_and_removal(true).await;
}

async fn miss_takeover_and_removal(syncs_before_receiving: bool) {
    let exclusive = [("lite.sub.model", "Exclusive"), ("lite.sub.reset.offset.unsubscribe", "true")];
    let fixture = lite_fixture(Mode::Cluster, &exclusive, &[]).await;
    let alone = [("brokerRole", "ASYNC_MASTER"), ("brokerName", "broker-b"), ("namesrvAddr", "")];
    let second = fixture.cluster.slave(0, &alone).await.unwrap();
    let (peer, is_down) = (Peer::new(second.addr()), Arc::new(AtomicBool::new(false)));
    set_up(&peer, &exclusive).await;
    let gate = Impostor::start(&second.addr(), {
        let is_down = is_down.clone();
        move |_| is_down.load(Ordering::Relaxed).then(|| Response::new(ResponseCode::SLAVE_NOT_AVAILABLE))
    });
    gate.register(fixture.cluster.namesrv_addr(), "broker-b").await;
    let name = (0..).map(|number| format!("session-{number}")).find(|name| jump_hash(java_hash(name), 2) == 1).unwrap();
    let (old, new) = (fixture.client("old"), fixture.client("new"));
    synced(&old, CompleteAdd, &[&name]).await;
    synced(&new, CompleteAdd, &[]).await;
    old.sent(lite(&name, "skipped")).await;
    old.sent(lite(&name, "wanted")).await;

    is_down.store(true, Ordering::Relaxed);
    let offset_option = Some(pb::OffsetOption { offset_type: Some(OffsetType::Offset(1)) });
    let request = pb::SyncLiteSubscriptionRequest { offset_option, ..sync_request(PartialAdd, &[&name]) };
    assert_eq!(sync(&new, request).await, pb::Status::ok());
    assert_eq!(subscription_count(&peer, "new").await, 0);
    is_down.store(false, Ordering::Relaxed);
    assert_eq!(consume(&new).await, ["wanted:1"]);
    assert_eq!(subscription_count(&peer, "old").await, 0);

    is_down.store(true, Ordering::Relaxed);
    synced(&new, PartialRemove, &[&name]).await;
    synced(&new, CompleteAdd, &[]).await;
    is_down.store(false, Ordering::Relaxed);
    if syncs_before_receiving {
        synced(&new, CompleteAdd, &[]).await;
    }
    let is_removed = async || {
        assert_nothing_arrives(&new).await;
        (subscription_count(&peer, "new").await == 0).then_some(())
    };
    until("the broker has got the removal", is_removed).await;
    synced(&old, CompleteAdd, &[]).await;
    synced(&old, PartialAdd, &[&name]).await;
    assert_eq!(consume(&old).await, ["skipped:1", "wanted:1"]);
}

/// A takeover of `alice` through another proxy, which has requested it at this time.
fn takeover(client_id: &str, requested_ms: i64) -> Request {
    let body = format!(
        r#"{{"subscriptionSet":[{{"action":"PARTIAL_ADD","clientId":"{client_id}","group":"G","topic":"T",
        "liteTopicSet":["alice"]}}]}}"#
    );
    let header = LiteSessionHeader { session: 2, version: 1000 * requested_ms, has_expired: false };
    Request::new(RequestCode::LITE_SUBSCRIPTION_CTL).header(&header).body(body)
}

#[tokio::test]
async fn takeovers_that_arrive_together_apply_in_the_order_of_their_requests() {
    let fixture = lite_fixture(Mode::Local, &[("lite.sub.model", "Exclusive")], &[]).await;
    let (broker, now_ms) = (&fixture.broker, now_ms());
    tokio::join!(biased; broker.ok(takeover("later", now_ms)), broker.ok(takeover("earlier", now_ms - 1000)));
    assert_eq!((subscription_count(broker, "later").await, subscription_count(broker, "earlier").await), (1, 0));
}

#[tokio::test]
async fn a_client_that_has_taken_a_lite_topic_back_ignores_a_late_report_of_its_loss() {
    let exclusive = [("lite.sub.model", "Exclusive")];
    let fixture = lite_fixture(Mode::Cluster, &exclusive, &[("topicRouteServiceCacheRefreshSeconds", "1")]).await;
    let second = fixture.cluster.slave(0, &[("brokerRole", "ASYNC_MASTER"), ("brokerName", "broker-b")]).await.unwrap();
    let (peer, client) = (Peer::new(second.addr()), fixture.client("c"));
    set_up(&peer, &exclusive).await;
    route_is(&fixture.cluster, |route| route.queue_datas.len() == 2).await;
    synced(&client, PartialAdd, &["alice"]).await;
    let taken_ms = now_ms() + 1;
    let with_perm = |perm| {
        peer::topic_request(&TopicConfig {
            topic_name: "T".into(),
            read_queue_nums: 1,
            write_queue_nums: 1,
            perm,
            ..Default::default()
        })
    };
    // The second broker misses the next addition, and only then applies a takeover that came before it.
    peer.ok(with_perm(2)).await;
    let is_absent = async || {
        let queues = route(&client, "T").await.message_queues;
        queues.iter().any(|queue| queue.permission() == pb::Permission::Write)
    };
    until("the broker is not readable", is_absent).await;
    synced(&client, PartialAdd, &["alice"]).await;
    peer.ok(takeover("other", taken_ms)).await;
    assert_eq!(subscription_count(&peer, "c").await, 0);
    peer.ok(with_perm(6)).await;
    let has_subscription = async || {
        assert_nothing_arrives(&client).await;
        subscription_count(&peer, "c").await == 1
    };
    until("the broker has the subscription again", has_subscription).await;
    assert_eq!(subscription_count(&peer, "other").await, 0);
}
