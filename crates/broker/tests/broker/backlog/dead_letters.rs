//! The marks of dead letters, and what retention makes of them.

use raptormq_store::Clock as _;
use serde_json::json;

use super::*;
use crate::tables::probes::body;
use crate::users;

const DLQ: &str = "%DLQ%billing";

/// Makes these numbered messages of Orders dead letters of billing. Returns the offset and the store time of the last.
async fn bury(site: &Site, numbers: std::ops::Range<i64>) -> (i64, i64) {
    let end = numbers.end;
    for log_offset in site.send("Orders", numbers).await {
        site.ok(send_back("billing", "Orders", log_offset, DEAD)).await;
    }
    site.ok(commit("billing", "Orders", end)).await;

    let anchor = (end - 1, site.group.clock.now_ms());
    site.advance(10);
    anchor
}

/// The text of a request that marks ranges as handled.
fn mark(replaces: u64, revision: u64, (offset, store_ms): (i64, i64), handled: &[(i64, i64)]) -> String {
    let marks = json!([{ "offsets": handled, "isHandled": true, "note": "" }]);
    let anchor = json!({ "offset": offset, "storeMs": store_ms });
    let queue = json!({ "queueId": 0, "revision": revision, "anchor": anchor, "marks": marks });
    format!("29015 group=billing topic={DLQ} body={}", json!({ "replaces": replaces, "queue": queue }))
}

async fn outcome(site: &Site, text: &str) -> String {
    body(&site.ok(request(text)).await)
}

#[tokio::test]
async fn marks_are_replaced_only_as_they_were_read_and_end_with_a_purge() {
    let site = Site::alone().await;
    site.subscribe("billing", "Orders").await;
    let anchor = bury(&site, 0..4).await;

    assert_eq!(outcome(&site, &mark(0, 7, anchor, &[(0, 1)])).await, r#""saved""#);
    assert_eq!(outcome(&site, &mark(0, 7, anchor, &[(0, 1)])).await, r#""saved""#, "a repetition");
    assert_eq!(outcome(&site, &mark(0, 8, anchor, &[(0, 4)])).await, r#""conflict""#);
    assert_eq!(outcome(&site, &mark(7, 8, anchor, &[(0, 1), (2, 4)])).await, r#""saved""#);

    for (text, reason) in [
        (mark(8, 9, anchor, &[(0, 5)]), "after the anchor"),
        (mark(8, 9, anchor, &[(0, 2), (1, 3)]), "overlap"),
        (mark(8, 9, (4, anchor.1), &[]), "has no offset 4"),
        (mark(8, 0, anchor, &[]), "revision"),
        (mark(8, 9, anchor, &[]).replace(DLQ, "Orders"), "topic must be"),
    ] {
        let (_, remark) = site.master().await.rejected(request(&text)).await;
        assert!(remark.contains(reason), "{text}: {remark}");
    }
    assert_eq!(outcome(&site, "29016").await, r#"{"billing":3}"#);

    site.ok(request(&format!("29011 topic={DLQ} purgeId=1 groupCount=1"))).await;
    assert_eq!(outcome(&site, "29016").await, "{}");
}

#[tokio::test]
async fn acknowledged_marks_survive_a_crash_and_a_change_of_master() {
    for (name, roles) in
        [("alone", Roles::Alone), ("configured", Roles::Configured), ("elected", Roles::Elected(Mode::Controller))]
    {
        let mut site = Site::new(roles, |_| ()).await;
        site.subscribe("billing", "Orders").await;
        let anchor = bury(&site, 0..3).await;
        if roles == Roles::Configured {
            wait_until_slave_is_awaited(&site).await;
        }
        site.ok(request(&mark(0, 7, anchor, &[(1, 3)]))).await;

        if roles == Roles::Alone {
            site.group.rigs[0].kill();
            site.group.rigs[0].start();
        } else {
            let slave = site.slave().await;
            site.fail_over_to(slave).await;
        }
        assert_eq!(outcome(&site, "29016").await, r#"{"billing":2}"#, "{name}");
    }
}

/// A change waits only for a slave that has finished its first copy of the tables.
async fn wait_until_slave_is_awaited(site: &Site) {
    let slave = site.rig(site.slave().await).peer();
    let mut number = 0;
    until("two changes in a row are at the slave when they are acknowledged", async || {
        for _ in 0..2 {
            number += 1;
            site.ok(create(&format!("Probe{number}"))).await;
            if !slave.call(request(&format!("351 topic=Probe{number}"))).await.is_success() {
                return false;
            }
        }
        true
    })
    .await;
}

#[tokio::test]
async fn dead_letters_are_kept_from_the_first_open_one_on() {
    let site = Site::alone().await;
    site.subscribe("billing", "Orders").await;
    let anchor = bury(&site, 0..5).await;
    site.surveyed(0).await;
    site.ok(request(&mark(0, 7, anchor, &[(0, 2), (3, 4)]))).await;

    site.age();
    site.evict().await;
    wait_for(&site.master().await, DLQ, 0, &numbered("Orders", 2..5)).await;
    assert_eq!(outcome(&site, "29016").await, r#"{"billing":1}"#);

    // The anchor is now in a side log.
    site.ok(request(&mark(7, 8, anchor, &[(2, 5)]))).await;
    wait_until_no_side_log(&site).await;
    assert_eq!(expired(&site.surveyed(0).await), [""; 0]);
}

/// A reader that started at the end released all older dead letters.
#[tokio::test]
async fn dead_letters_stay_until_they_are_handled_whoever_reads_their_topic() {
    for reader in ["alerts", "billing"] {
        println!("{reader}");
        let site = Site::alone().await;
        site.subscribe("billing", "Orders").await;
        let anchor = bury(&site, 0..3).await;
        site.subscribe(reader, "Orders").await;
        site.ok(commit(reader, "Orders", 3)).await;
        site.ok(commit(reader, DLQ, 3)).await;

        site.age();
        site.evict().await;
        wait_for(&site.master().await, DLQ, 0, &numbered("Orders", 0..3)).await;

        site.ok(request(&mark(0, 7, anchor, &[(0, 3)]))).await;
        wait_until_no_side_log(&site).await;
        assert_eq!(expired(&site.surveyed(0).await), [""; 0]);
    }
}

#[tokio::test]
async fn marks_of_lost_messages_do_not_release_those_that_took_their_offsets() {
    let site = Site::alone().await;
    site.subscribe("billing", "Orders").await;
    let (_, old_ms) = bury(&site, 0..1).await;
    bury(&site, 1..3).await;
    site.ok(request(&mark(0, 7, (2, old_ms), &[(0, 3)]))).await;

    site.age();
    site.evict().await;
    wait_for(&site.master().await, DLQ, 0, &numbered("Orders", 1..3)).await;
}

#[tokio::test]
async fn marking_needs_the_group_and_its_dead_letters() {
    let (_rig, peer) = users::rig(&[("Group:other", "All")]).await;
    let grant = async |resource| users::ok(&peer, users::ROOT, &users::allow(resource, "Sub", "127.0.0.0/8")).await;
    let topic = "defaultTopic=TBW102 readQueueNums=1 writeQueueNums=1 perm=6 topicFilterType=SINGLE_TAG order=false";
    users::ok(&peer, users::ROOT, &format!("17 topic={DLQ} {topic}")).await;
    users::ok(&peer, users::ROOT, &users::SEND.replace("a=p", &format!("a=p b={DLQ}"))).await;
    users::ok(&peer, users::ROOT, &mark(0, 7, (0, i64::MAX), &[(0, 1)])).await;

    let change = mark(7, 8, (0, i64::MAX), &[]);
    assert_eq!(users::ok(&peer, users::APP, "29016").await, "{}");
    users::rejected(&peer, users::APP, "29003 group=billing deadLetterMarks=true", "Group:billing").await;
    users::rejected(&peer, users::APP, &change, "Group:billing").await;

    grant("Group:billing").await;
    assert_eq!(users::ok(&peer, users::APP, "29016").await, r#"{"billing":1}"#);
    users::rejected(&peer, users::APP, &change, DLQ).await;

    grant("Topic:%DLQ%billing").await;
    assert_eq!(users::ok(&peer, users::APP, &change).await, r#""saved""#);
}
