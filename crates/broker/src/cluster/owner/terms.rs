//! Fits a new master's tables to its log, and records its term.

use std::sync::Arc;

use crate::cluster::Cluster;
use crate::consume::positions::Missing;
use crate::consume::start_log;
use crate::core::Core;
use crate::core::members::MASTER_ID;
use crate::core::quorum::Quorum;
use crate::core::replicas::SyncRule;
use crate::metadata::lineage::NewTerm;
use crate::metadata::persister::Table;
use crate::metadata::standby::FILE;
use crate::pop::revive;
use crate::tables::files;
use crate::tables::merge::Base;

/// Takes the master's id, and begins a term. An elected master has a quorum.
pub(super) fn begin(cluster: &Cluster, quorum: Option<Arc<Quorum>>) {
    let core = &*cluster.core;
    let was_slave = core.is_slave();
    if was_slave {
        take_over(cluster);
    }

    start_log::restore(core);
    let missing = missing_messages(cluster, quorum.as_deref(), was_slave);
    cluster.consumers.positions.begin_term(core, missing);

    if quorum.is_none() {
        record_term(cluster);
    }
    if awaits_first_term(cluster) {
        note_first_term(cluster);
    }
    core.role.set_broker_id(MASTER_ID);

    // Only now are commits checked, so no old one can follow.
    if missing != Missing::Nothing {
        clamp_offsets(cluster);
        write_offsets(cluster);
    }
    cluster.terms.begin(quorum);
}

/// Takes the master's id, and prepares a configured master to serve consumers before its term.
pub(super) fn await_begin(cluster: &Cluster) {
    let core = &*cluster.core;
    let was_slave = core.is_slave();
    if was_slave {
        take_over(cluster);
    }

    let missing = missing_messages(cluster, None, was_slave);
    cluster.consumers.positions.await_term(core, missing);
    core.role.set_broker_id(MASTER_ID);
}

/// What consumers may have read, and the log of a new master lacks.
fn missing_messages(cluster: &Cluster, quorum: Option<&Quorum>, was_slave: bool) -> Missing {
    let core = &*cluster.core;
    let side = core.standby.record();
    // Even an elected master may lack what consumers have read on the other side.
    match side.first_term {
        Some(first_term) if first_term.is_lossless => return Missing::Nothing,
        Some(_) if side.has_failed_over => return Missing::MessagesAndRetries,
        Some(_) => return Missing::Messages,
        None => {}
    }

    if *cluster.configured.handed_over_end.lock() == Some(core.store.log_max_offset()) {
        return Missing::Nothing;
    }

    let may_lack_messages = match quorum {
        Some(quorum) => quorum.term.may_lack_confirmed,
        None => was_slave || may_lack_consumed(core),
    };
    if may_lack_messages { Missing::Messages } else { Missing::Nothing }
}

/// Whether consumers may have read beyond the log with which a configured master begins its term.
fn may_lack_consumed(core: &Core) -> bool {
    let record = core.lineage.snapshot(&core.store);
    let may_have_lost = record.may_lack_tail(core.identity.is_sync_flush) || core.store.recovered().may_reuse_offsets();
    record.is_follower || record.is_copy || may_have_lost
}

/// Adds a configured master's term to its history. A broker that no other broker can find needs no history.
fn record_term(cluster: &Cluster) {
    let core = &*cluster.core;
    let settings = core.settings();
    let record = core.lineage.snapshot(&core.store);
    if record.history.terms.is_empty() && !cluster.registrar.has_name_servers() {
        return;
    }

    let has_base = record.is_follower && save_base(cluster);
    let is_sync = SyncRule::of(&settings).is_some();
    let is_forced = cluster.configured.end_wait();
    core.lineage.begin(&settings, &core.store, NewTerm { is_sync, is_forced, has_base });
}

/// Saves the tables with which a term begins. Returns whether that has succeeded.
fn save_base(cluster: &Cluster) -> bool {
    if let Err(error) = Base::save(cluster.tables()) {
        tracing::warn!(%error, "cannot record the tables with which this term begins");
        return false;
    }
    true
}

/// Whether this broker was promoted, and has not begun a term since.
fn awaits_first_term(cluster: &Cluster) -> bool {
    cluster.core.standby.record().first_term.is_some()
}

/// Records that a promoted broker has begun its first term. From now on, only ordinary elections and switches apply.
fn note_first_term(cluster: &Cluster) {
    if let Err(error) = cluster.core.standby.update(|record| record.first_term = None) {
        tracing::warn!(%error, "cannot write {FILE}; the next start repeats the promotion");
    }
    cluster.standby.look_again.notify_one();
}

/// Fits the tables that a slave has copied to its log. Recovery does this for a broker that starts as the master. The
/// tier must be promoted first, because it continues the queues that exist only in the bucket.
fn take_over(cluster: &Cluster) {
    cluster.stats.events.promoted(&cluster.core);
    clamp_offsets(cluster);
    // The queues that pops have registered with may have been replaced.
    cluster.core.persister.rules_changed();
}

/// Moves offsets back to the ends of their queues, because new messages will reuse the later offsets.
pub(in crate::cluster) fn clamp_offsets(cluster: &Cluster) {
    let core = &*cluster.core;
    core.offsets.clamp_to(|topic, id| core.store.max_possible_offset(topic, id));
    cluster.deferred.schedule.clamp_to_queues();
    revive::clamp_offsets(&core.settings().broker, &core.store, &core.offsets, core.now_ms());
}

/// Makes the clamped offsets durable. Once the queues have grown, recovery could no longer recognize the old ones.
fn write_offsets(cluster: &Cluster) {
    for table in [Table::Offsets, Table::DelayOffsets] {
        cluster.core.persister.write_now(table, || files::write(cluster.tables(), table));
    }
}
