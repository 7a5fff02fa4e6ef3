//! A broker is restored from its bucket while it has state that the uploaded tables do not simply describe.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::{PopMessageRequestHeader, PullMessageRequestHeader, SendMessageRequestHeaderV2};
use raptormq_protocol::names::RETRY_PREFIX;
use raptormq_remoting::{Request, Response};
use raptormq_testkit::peer::{pull_header, send_header};

use super::{Scene, bucket, lite, retention, retries, topics};
use crate::harness::oracle::Kind;
use crate::harness::replicas::Replicas;
use crate::harness::topology::Topology;
use crate::harness::workload::Workload;
use crate::harness::{sequence, until, within, witness};
use crate::process::tool;

/// Topics with a popped message that is not acknowledged: from before the broker's last start, and from after it.
const POPPED: [&str; 2] = ["poppedEarlier", "poppedLater"];
/// Its popped message is not revived, because the timer is stopped.
const OVERDUE: &str = "overdue";
/// It gets its second queue after the last upload of the tables.
const GROWN: &str = "grown";

pub(super) fn prepare(topology: &mut Topology, workload: &mut Workload) {
    bucket::without_pending_messages(topology, workload);
    (topology.has_compacted_topic, topology.has_sessions, topology.has_limits) = (true, true, false);
}

/// The store is lost with open pops, a new queue, and the earlier segment of a static topic.
pub(super) fn restore_busy_broker(scene: &mut Scene<'_>) -> Result<()> {
    scene.allow_crash();
    let (master, outages) = (scene.master, scene.stage.outage_lock.clone());
    let no_outage = outages.lock();
    topics::create_moved(scene, &[0, 1])?;
    leave_pop_open(scene.replicas(), POPPED[0])?;
    scene.member(master).stop()?;
    scene.replicas().settle()?;
    leave_pop_open(scene.replicas(), POPPED[1])?;
    leave_pop_overdue(scene)?;
    let tables = scene.member(master).home.join("cold/bucket/metadata");
    grow_after_upload(scene.replicas(), &tables)?;
    drop(no_outage);
    retention::lose_and_restore(scene, |_| Ok(()), |_, _| tool(Command::new("umount").arg("--lazy").arg(&tables)))?;

    let replicas = scene.replicas();
    replicas.configure(master, "timerStopDequeue=false")?;
    for topic in POPPED.into_iter().chain([OVERDUE]) {
        let is_repeated = within(Duration::from_secs(10), || Ok(pop(replicas, topic)))?.is_some();
        replicas.expect(is_repeated, Kind::Lost, format!("the restore has skipped the open pop of {topic}"));
    }
    let pull = PullMessageRequestHeader { queue_id: 1, ..pull_header(witness::GROUP, GROWN) };
    let pull = Request::new(RequestCode::PULL_MESSAGE).header(&pull);
    let found =
        within(Duration::from_secs(10), || Ok(replicas.call_master(pull.clone()).filter(Response::is_success)))?;
    replicas.expect(found.is_some(), Kind::Lost, format!("the restore has left out the new queue of {GROWN}"));
    topics::check_moved(scene, 2)?;
    lose_retry(scene)
}

/// The store is lost again, when a popped message has become a retry and the bucket accepts only tables.
fn lose_retry(scene: &mut Scene<'_>) -> Result<()> {
    const NAME: &str = "revived";
    let (segments, pop) =
        (scene.member(scene.master).home.join("cold/bucket/segments"), retries::pop(NAME, NAME, false));
    retries::create_with_message(scene.replicas(), NAME)?;
    let revive = |scene: &mut Scene<'_>| {
        tool(Command::new("mount").args(["--bind", "-o", "ro"]).args([&segments, &segments]))?;
        scene.replicas().command(&pop)?;
        let retry_topic = format!("{RETRY_PREFIX}{NAME}_{NAME}");
        until("the message is revived", || Ok((lite::end_of(scene.replicas(), &retry_topic)? > 0).then_some(())))?;
        // The tables are uploaded every two seconds.
        scene.wait(7_000..8_000);
        Ok(())
    };
    retention::lose_and_restore(scene, revive, |_, _| tool(Command::new("umount").arg("--lazy").arg(&segments)))?;
    retries::expect_message(scene.replicas(), pop, "a restored message whose retry was not uploaded")
}

pub(super) fn leave_pop_open(replicas: &mut Replicas, topic: &str) -> Result<()> {
    replicas.command(&witness::create_topic(topic, 1))?;
    replicas.command(&sequence::send(topic, "", 0))?;
    until("a message is popped", || Ok(pop(replicas, topic)))
}

/// Returns when the revival is more than ten seconds late.
fn leave_pop_overdue(scene: &mut Scene<'_>) -> Result<()> {
    let replicas = scene.replicas();
    replicas.configure(replicas.master, "timerStopDequeue=true")?;
    retries::create_with_message(replicas, OVERDUE)?;
    // With a shorter time, the checkpoint would be due when it is written, and bypass the timer.
    until("a message is popped", || Ok(pop_for(replicas, OVERDUE, 10_000)))?;
    scene.wait(23_000..24_000);
    Ok(())
}

/// Hides a message for longer than the schedule lasts.
fn pop(replicas: &mut Replicas, topic: &str) -> Option<()> {
    pop_for(replicas, topic, 3_600_000)
}

fn pop_for(replicas: &mut Replicas, topic: &str, invisible_time: i64) -> Option<()> {
    let consumer_group = witness::GROUP;
    let header =
        PopMessageRequestHeader { consumer_group, topic, max_msg_nums: 1, invisible_time, ..Default::default() };
    replicas.call_master(Request::new(RequestCode::POP_MESSAGE).header(&header)).filter(Response::is_success).map(drop)
}

/// Leaves the directory of the uploaded tables read-only.
fn grow_after_upload(replicas: &mut Replicas, tables: &Path) -> Result<()> {
    replicas.command(&witness::create_topic(GROWN, 1))?;
    let has_topic = |object: fs::DirEntry| {
        let is_complete = object.file_name().to_string_lossy().chars().all(|it| it.is_ascii_digit() || it == '-');
        is_complete && fs::read(object.path()).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(GROWN))
    };
    until("the tables are uploaded", || Ok(fs::read_dir(tables)?.flatten().any(has_topic).then_some(())))?;
    tool(Command::new("mount").args(["--bind", "-o", "ro"]).args([tables, tables]))?;
    replicas.command(&witness::create_topic(GROWN, 2))?;
    let header = SendMessageRequestHeaderV2 { queue_id: 1, ..send_header(witness::GROUP, GROWN) };
    replicas.command(&Request::new(RequestCode::SEND_MESSAGE_V2).header(&header).body("0")).map(drop)
}
