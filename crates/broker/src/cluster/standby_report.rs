//! Builds this broker's own [`Report`] for the other side and for the tools. Nothing here waits for a peer.

use raptormq_leadership::sides::report::Report;
use raptormq_protocol::message::record::RecordView;
use raptormq_protocol::standby::StandbyStatus;

use super::standby::copy::position;
use super::standby::last_stored_ms;
use super::{Cluster, missing, obstacles};
use crate::core::obstacle::StandbyObstacle;
use crate::core::{Core, replicas};
use crate::peers::standby::{Progress, Stream};

/// An elected master appends its changed offsets at this interval.
const JOURNAL_INTERVAL_MS: u64 = 1000;

pub(crate) fn of(cluster: &Cluster) -> Report {
    let core = &*cluster.core;
    let settings = core.settings();
    let record = core.standby.record();
    let members = cluster.standby.members.lock().clone();
    let progress = cluster.standby.progress.lock().clone();
    let is_member = record.state.is_member();

    let rocketmq_sender = match cluster.standby.source.borrow().as_ref().map(|source| &source.stream) {
        Some(Stream::RocketMq { sender, .. }) => Some(sender.clone()),
        _ => None,
    };
    let is_waiting = !is_member && !cluster.following.status().is_connected;
    let wait = if is_waiting { cluster.configured.wait() } else { None };
    let loss = wait.and_then(|obstacle| obstacle.remedy().loss());

    Report {
        status: status(cluster),
        is_restarting: record.state != core.standby.state_at_start,
        promotion: record.promotion,
        awaits_first_term: record.first_term.is_some(),
        handover: record.handover,
        awaits_source_stop: progress.awaits_stop_until.is_some(),
        registers_at_peer: record.registers_at_peer,
        ended_copy: record.ended_copy,
        replaced_by: record.replaced_by,
        sources: record.sources,
        has_failed_over: record.has_failed_over,
        is_master: is_member && !core.is_slave(),
        accepts_sends: is_member && core.role.takes_sends(),
        configured_role: core.standby.configured_role(),
        controllers: settings.broker.enable_controller_mode.then(|| settings.broker.controller_addr.clone()),
        candidate_id: cluster.controlled().and_then(|controlled| controlled.candidate_id()),
        is_learner: settings.broker.enable_controller_mode && settings.store.async_learner,
        sync_state_size_min: cluster.sync_state_size_min(),
        in_sync_replicas: (!replicas::sends_await_quorum(&settings))
            .then_some(settings.store.in_sync_replicas as usize),
        replica_count_min: replicas::replica_count_min(&settings),
        lacks_controllers: cluster.controlled().is_some_and(|controlled| controlled.agent.is_out_of_contact()),
        lacks_master: is_member && core.is_slave() && !cluster.following.status().is_connected,
        group_id: core.lineage.group_id.get(),
        cluster_name: settings.broker.broker_cluster_name.clone(),
        broker_name: settings.broker.broker_name.clone(),
        ha_address: cluster.registrar.ha_server_addr(),
        position: position(cluster),
        log_start: core.store.log_min_offset(),
        has_bucket: cluster.tiering.tier().is_some(),
        name_servers: cluster.registrar.names(),
        peer_name_servers: cluster.peer_name_servers(),
        own_members: members.own,
        peer_members: members.peer,
        listed_members: members.listed,
        has_source: progress.obstacle.is_none(),
        source_log_start: progress.source_log_start,
        lacks_only_expired: lacks_only_expired(core, &progress),
        missing_parts: missing::parts(cluster).iter().map(ToString::to_string).collect(),
        source_log_end: progress.source_log_end,
        rocketmq_sender,
        shares_name_servers: progress.obstacle == Some(StandbyObstacle::SharedNameServers),
        has_diverged: loss.is_some_and(|loss| loss.is_saved()),
        is_rejoining: record.is_rejoining,
        has_trial_data: record.has_trial_data,
    }
}

/// Each side deletes expired files at its own hour. The [backlog](crate::cluster::snapshot) covers unconsumed messages.
fn lacks_only_expired(core: &Core, progress: &Progress) -> bool {
    let log_start = core.store.log_min_offset();
    let (Some(source_start), Some(retention_ms)) = (progress.source_log_start, progress.source_retention_ms) else {
        return false;
    };
    if log_start <= source_start {
        return false;
    }

    // No missing record is younger than the first one that follows.
    let Ok(record) = core.store.local_record(log_start) else { return false };
    let Ok(first) = RecordView::parse(&record) else { return false };
    first.store_timestamp_ms.saturating_add_unsigned(retention_ms) <= core.now_ms()
}

/// What the tool, the console and the metrics show.
pub(crate) fn status(cluster: &Cluster) -> StandbyStatus {
    let core = &*cluster.core;
    let state = core.standby.state();
    if state.is_member() {
        return StandbyStatus { state, ..StandbyStatus::default() };
    }

    let progress = cluster.standby.progress.lock().clone();
    // Offsets are applied only once the log has the records that they imply.
    let offsets_age_ms = if core.role.is_elected() {
        progress.lag_ms.map(|lag_ms| lag_ms + JOURNAL_INTERVAL_MS)
    } else {
        let copy_age_ms = progress.tables_copied_ms.map(|ms| u64::try_from(core.now_ms() - ms).unwrap_or(0));
        copy_age_ms.map(|age_ms| age_ms.max(progress.lag_ms.unwrap_or(0)))
    };

    // The first look at the other side can take seconds, above all while that side is lost.
    let complete_until_ms = progress.complete_until_ms.or_else(|| last_stored_ms(cluster));

    StandbyStatus {
        state,
        source: progress.source_address,
        is_connected: cluster.following.status().is_connected,
        lag_bytes: progress.lag_bytes,
        lag_ms: progress.lag_ms,
        complete_until_ms,
        offsets_age_ms,
        source_retention_ms: progress.source_retention_ms,
        differences: progress.differences,
        problem: obstacles::ranked(cluster).first().map(|(obstacle, _)| obstacle.to_string()),
    }
}
