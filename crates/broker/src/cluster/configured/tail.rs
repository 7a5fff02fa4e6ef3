//! A slave whose log has diverged saves and truncates the records that its master lacks, or records why it must wait.

use std::ops::Range;
use std::sync::Arc;

use raptormq_leadership::configured::report::{Report, Role};
use raptormq_leadership::configured::rules::{self, Objection, Tail};
use raptormq_protocol::names;
use raptormq_store::Queue;
use raptormq_tier::Tier;

use super::error::FollowError;
use super::log_comparison::{LogComparison, compare_logs};
use super::query::Query;
use super::remote::Remote;
use super::report::own_report;
use super::{catch_up, saved};
use crate::cluster::owner::clamp_offsets;
use crate::cluster::{Cluster, bucket_slave};
use crate::core::obstacle::{Difference, Divergence, Mismatch, Obstacle, Resolution};
use crate::deferred::timer;
use crate::metadata::persister::Table;
use crate::tables::peer::PeerError;

/// Saves and truncates what the master lacks, if the rules or an operator allow that.
pub(super) async fn give_up(remote: Remote<'_>, master: &Report, difference: Difference) -> Result<(), FollowError> {
    let cluster = remote.cluster;
    let own = own_report(cluster);

    let corrected = without_bucket_copy(remote, &own, master).await?;
    let Some(mut tail) = rules::tail(&own, &corrected) else {
        return Err(await_empty_store(cluster, difference, Some(Mismatch::UnknownParting), true));
    };

    if master.role == Role::IdleMaster && master.log_end() == tail.start {
        remote.query(&Query::SlaveHasMore).await?;
        return wait(cluster, difference, Resolution::MasterCopies);
    }

    if let Some(mismatch) = find_mismatch(remote, master, &tail).await? {
        return Err(await_empty_store(cluster, difference, Some(mismatch), true));
    }

    // The source's own replicas decide what counts as acknowledged. A standby only saves its tail.
    if tail.objection == Some(Objection::Acknowledged) && cluster.core.standby.is_standby() {
        tail.objection = None;
    }
    if let Some(objection) = tail.objection {
        wait(cluster, difference, Resolution::SaveTail { start: tail.start, objection })?;
    }

    if let Err(error) = saved::save_tail(cluster, &tail) {
        let needs_consent = tail.objection.is_some();
        wait(cluster, difference, Resolution::RetrySaving { error: error.to_string(), needs_consent })?;
        return Err(error.into());
    }
    fit_tables_to_log(cluster);

    if let LogComparison::Differs(difference) = compare_logs(cluster, remote.client).await {
        return Err(FollowError::StillDiffers(difference));
    }
    cluster.core.role.set_diverged(false);
    Ok(())
}

/// Records a wait, and fails unless an operator has accepted its loss.
fn wait(cluster: &Cluster, difference: Difference, resolution: Resolution) -> Result<(), FollowError> {
    let divergence = Divergence { difference, mismatch: None, resolution };
    if cluster.configured.must_wait(Obstacle::Diverged(divergence.clone())) {
        return Err(FollowError::Diverged(divergence));
    }
    Ok(())
}

/// Records the wait of a log that cannot be truncated to fit the master's. No store is given up for a master that is
/// empty, or that may still copy from this slave.
pub(super) fn await_empty_store(
    cluster: &Cluster,
    difference: Difference,
    mismatch: Option<Mismatch>,
    is_master_serving: bool,
) -> FollowError {
    let may_start_over = is_master_serving && cluster.core.role.has_diverged();
    let resolution = if may_start_over { Resolution::SaveStore } else { Resolution::KeepLog };
    let divergence = Divergence { difference, mismatch, resolution };

    let obstacle = Obstacle::Diverged(divergence.clone());
    if may_start_over {
        saved::offer_store(cluster, obstacle);
    } else {
        cluster.configured.must_wait(obstacle);
    }
    FollowError::Diverged(divergence)
}

/// Moves all positions back into the truncated log.
fn fit_tables_to_log(cluster: &Cluster) {
    let core = &*cluster.core;
    core.slaves.reset();
    catch_up::apply_deletions(cluster);
    timer::take_progress(&cluster.deferred, 0, 0);
    core.lite_offsets.clamp_to_log(&core.store);
    clamp_offsets(cluster);

    core.persister.changed(Table::Offsets);
    core.persister.changed(Table::DelayOffsets);
}

/// The master's report, as if its branch began at the first record that it lacks. Before its term, a master may have
/// copied a part of this log from the bucket, which has no waiting messages.
async fn without_bucket_copy(remote: Remote<'_>, own: &Report, master: &Report) -> Result<Report, FollowError> {
    let mut corrected = master.clone();
    if remote.cluster.tiering.tier().is_none() {
        return Ok(corrected);
    }
    let Some(parting) = own.parting(master) else { return Ok(corrected) };

    let shared_count = master.history.terms.len() - parting.other.terms.len();
    let comparable = own.log_start.max(master.log_start)..parting.common.log_end;
    if let Some(term) = corrected.history.terms.get_mut(shared_count)
        && let Some(log_offset) = first_lacked(remote, comparable).await?
    {
        term.start.log_end = log_offset;
    }
    Ok(corrected)
}

/// The first record in a range of the log that is not uploaded, and that the master lacks.
async fn first_lacked(remote: Remote<'_>, log: Range<i64>) -> Result<Option<i64>, FollowError> {
    let mut first = None;
    for queue in remote.cluster.core.store.queues() {
        if Tier::uploads(&queue.topic) || names::is_lmq(&queue.topic) {
            continue;
        }

        let before_first = log.start..first.unwrap_or(log.end);
        if let Some(log_offset) = first_lacked_of_queue(remote, &queue, before_first).await? {
            first = Some(log_offset);
        }
    }
    Ok(first)
}

/// A master that lacks one of these records lacks all later ones too, so a binary search finds the first.
async fn first_lacked_of_queue(
    remote: Remote<'_>,
    queue: &Arc<Queue>,
    log: Range<i64>,
) -> Result<Option<i64>, FollowError> {
    let store = &remote.cluster.core.store;
    let unreadable = |error| FollowError::UnreadableQueue { queue: Arc::clone(queue), error };
    let mut offsets = store.offsets_in_log(queue, 0, log).map_err(unreadable)?;
    let mut first = None;

    while !offsets.is_empty() {
        let middle = offsets.start.midpoint(offsets.end);
        if let Some(log_offset) = store.local_log_offset_of(queue, middle).map_err(unreadable)?
            && !remote.has_same_record(log_offset).await?
        {
            first = Some(log_offset);
            offsets.end = middle;
        } else {
            offsets.start = middle + 1;
        }
    }
    Ok(first)
}

/// Why the log would not be a part of the master's even without this tail.
async fn find_mismatch(remote: Remote<'_>, master: &Report, tail: &Tail) -> Result<Option<Mismatch>, PeerError> {
    if !is_confirmed(remote, master, tail).await? {
        return Ok(Some(Mismatch::ContradictedHistory));
    }

    let deletions = remote.cluster.core.deletions.applied();
    if deletions.values().any(|deletion| deletion.log_offset > tail.start) {
        return Ok(Some(Mismatch::DeletedTopic));
    }
    Ok(None)
}

/// Whether the records show the logs to part where the histories do, and the master has what was uploaded of the tail.
async fn is_confirmed(remote: Remote<'_>, master: &Report, tail: &Tail) -> Result<bool, PeerError> {
    let Ok(last_common) = remote.cluster.core.store.record_before(tail.start) else { return Ok(false) };
    if last_common >= master.log_start && !remote.has_same_record(last_common).await? {
        return Ok(false);
    }

    if let Some(tier) = remote.cluster.tiering.tier() {
        let uploaded_to = tier.status().uploaded_to;
        if uploaded_to > tail.start {
            return Ok(bucket_slave::has_master_verified(tier, remote.client, remote.address, uploaded_to).await);
        }
    }

    Ok(!remote.has_same_record(tail.start).await?)
}
