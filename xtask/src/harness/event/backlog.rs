//! While lite consumers are away, the master rebuilds its queues, and its slave is replaced and promoted. They must get
//! their whole backlog.

use std::fs;
use std::time::Duration;

use anyhow::Result;

use super::{Scene, bucket};
use crate::harness::ledger::Allowance;
use crate::harness::topology::{HA_PORT, Topology, pair_keys};
use crate::harness::workload::{Attendance, Workload};
use crate::harness::{TIMEOUT, archive, timeout, until, within};

/// Other messages would keep the log files that the event deletes.
pub(super) fn with_only_lite_topics(topology: &mut Topology, workload: &mut Workload) {
    bucket::with_archive(topology, workload);
    (topology.has_compacted_topic, topology.has_sessions, topology.has_access_control) = (false, false, false);
    let parent = workload.lite_parent();
    workload.topics = Vec::from_iter(parent.map(|parent| workload.topics[parent].clone()));
    workload.consumers.retain(|consumer| Some(consumer.topic) == parent);
    workload.consumers.iter_mut().for_each(|consumer| (consumer.topic, consumer.attendance) = (0, Attendance::Backlog));
}

/// The backlog is only in the bucket, and the slave has copied nothing but the log when it starts as master.
pub(super) fn promote_before_copy(scene: &mut Scene<'_>) -> Result<()> {
    let outages = scene.stage.outage_lock.clone();
    let _no_outage = outages.lock();
    let (master, slave) = (scene.master, scene.slave());
    // A new store has no record of earlier deliveries.
    scene.allow(Allowance { broker: Some(scene.broker), loses_index: true, ..Allowance::rewind() });
    // The consumers leave meanwhile.
    scene.wait(14_000..16_000);
    if !archive::evict(scene.replicas(), TIMEOUT)? {
        return Err(timeout("the members delete their files"));
    }
    rebuild_queues(scene)?;
    scene.set_sending(false);
    let source = format!("namesrvAddr=\nhaMasterAddress={}:{HA_PORT}\n", scene.member(master).host.address);
    let node = scene.member(slave);
    node.stop()?;
    fs::remove_dir_all(node.store())?;
    node.role_keys += &source;
    node.start()?;
    let replicas = scene.replicas();
    until("the slave has the log", || Ok((replicas.log_end(slave)? == replicas.log_end(master)?).then_some(())))?;
    replicas.stop_all()?;

    let [old, new] = [master, slave].map(|member| replicas.members[member].store().join("config"));
    fs::create_dir_all(&new)?;
    for table in ["topics.json", "subscriptionGroup.json"] {
        fs::copy(old.join(table), new.join(table))?;
    }
    for member in [master, slave] {
        scene.member(member).role_keys = pair_keys(member, slave).to_owned();
    }
    scene.member(slave).start()?;
    scene.set_sending(true);
    scene.wait(3_000..5_000);
    scene.replicas().settle()?;
    scene.replicas().share_metadata()
}

/// The master finds only the messages in its log, and must copy the other entries from its slave.
fn rebuild_queues(scene: &mut Scene<'_>) -> Result<()> {
    let store = scene.member(scene.master).store();
    // If the consumers have left nothing, there is no such file.
    within(Duration::from_secs(10), || Ok(store.join("raptormq.lite-backlog").exists().then_some(())))?;
    scene.member(scene.master).stop()?;
    fs::remove_dir_all(store.join("consumequeue"))?;
    scene.replicas().settle()?;
    until("the master has the backlog", || Ok((!store.join("raptormq.incomplete").exists()).then_some(())))
}
