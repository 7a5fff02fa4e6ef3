//! How many slaves must have a message before a master acknowledges it.
//! Java: `store/CommitLog.java` (`handleDiskFlushAndHA`).

use std::sync::atomic::Ordering;
use std::time::Duration;

use raptormq_config::{BrokerRole, BrokerSettings};
use raptormq_protocol::code::ResponseCode;
use tokio::time::Instant;

use super::Core;
use crate::base::failure::Failure;

/// How many slaves a send waits for, and how it fails without them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SyncRule {
    /// Slaves that must have the message.
    slaves: usize,
    without_slave: WithoutSlave,
}

/// What a send does while no slave is in sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WithoutSlave {
    Succeeds,
    /// With SLAVE_NOT_AVAILABLE.
    FailsAtOnce,
    TimesOut,
}

impl SyncRule {
    /// The rule of a master without a `brokerRole`.
    const DEFAULT: SyncRule = SyncRule { slaves: 1, without_slave: WithoutSlave::Succeeds };

    /// The rule of a SYNC_MASTER; `None` if a send can succeed without a slave.
    ///
    /// `inSyncReplicas` counts the master. Where it is not set, SYNC_MASTER means what it meant in 4.x: one slave has
    /// the message.
    pub(crate) fn of(settings: &BrokerSettings) -> Option<SyncRule> {
        if settings.store.broker_role != BrokerRole::SyncMaster || settings.elects_master() {
            return None;
        }
        SyncRule::of_sync_master(settings)
    }

    fn of_sync_master(settings: &BrokerSettings) -> Option<SyncRule> {
        if !settings.is_in_sync_replicas_set {
            return Some(SyncRule { slaves: 1, without_slave: WithoutSlave::FailsAtOnce });
        }
        SyncRule::of_replicas(settings.store.in_sync_replicas as usize)
    }

    /// The rule for this many replicas, including the master.
    fn of_replicas(count: usize) -> Option<SyncRule> {
        (count > 1).then(|| SyncRule { slaves: count - 1, without_slave: WithoutSlave::TimesOut })
    }

    /// Whether a send can succeed without a slave.
    pub(crate) fn is_optional(self) -> bool {
        self.without_slave == WithoutSlave::Succeeds
    }

    /// Whether too few slaves are in sync for a send to succeed now.
    fn lacks_slaves(self, core: &Core) -> bool {
        !self.is_optional() && core.slaves.in_sync_count(core.store.log_max_offset()) < self.slaves
    }
}

/// How many replicas a send needs when a slave may act as master. That depends on the live members, and is checked
/// before the message is stored. Java: `CommitLog.asyncPutMessage` under `enableSlaveActingMaster`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GroupRule {
    /// `inSyncReplicas`.
    wanted: usize,
    /// `minInSyncReplicas`, if `enableAutoInSyncReplicas` allows fewer replicas.
    minimum: Option<usize>,
}

impl GroupRule {
    pub(crate) fn of(settings: &BrokerSettings) -> Option<GroupRule> {
        let store = &settings.store;
        let is_used = settings.broker.enable_slave_acting_master
            && settings.is_in_sync_replicas_set
            && store.broker_role == BrokerRole::SyncMaster;
        is_used.then_some(GroupRule {
            wanted: store.in_sync_replicas as usize,
            minimum: store.enable_auto_in_sync_replicas.then_some(store.min_in_sync_replicas as usize),
        })
    }

    /// The number of replicas, including the master, that must have a message; `None` if `in_sync` is too low.
    fn needed(self, in_sync: usize) -> Option<usize> {
        let needed = self.minimum.map_or(self.wanted, |minimum| self.wanted.min(in_sync).max(minimum));
        (needed <= in_sync).then_some(needed)
    }
}

/// The fewest slaves with which a master with a configured role acknowledges a send; `None` if it can do without.
pub(crate) fn slaves_needed(settings: &BrokerSettings) -> Option<usize> {
    let lowered = GroupRule::of(settings).and_then(|rule| rule.minimum).map(|minimum| minimum.saturating_sub(1));
    Some(lowered.unwrap_or(SyncRule::of(settings)?.slaves)).filter(|count| *count > 0)
}

/// The fewest replicas with which this broker would confirm a send, if it became a SYNC_MASTER or an elected master.
pub(crate) fn replica_count_min(settings: &BrokerSettings) -> usize {
    let store = &settings.store;
    if sends_await_quorum(settings) {
        return 1;
    }
    if !settings.elects_master() && !settings.is_in_sync_replicas_set {
        return 2;
    }
    if store.enable_auto_in_sync_replicas {
        store.min_in_sync_replicas as usize
    } else {
        store.in_sync_replicas as usize
    }
}

/// Whether an elected master acknowledges a send only when its [quorum](super::quorum) has the message.
pub(crate) fn sends_await_quorum(settings: &BrokerSettings) -> bool {
    let store = &settings.store;
    store.enable_dleger_commit_log || settings.broker.enable_controller_mode && store.all_ack_in_sync_state_set
}

/// The smallest sync state set with which a send succeeds; 0 outside controller mode.
pub(crate) fn sync_state_size_min(core: &Core, settings: &BrokerSettings) -> usize {
    size_min_or(settings, core.slaves.sync_state_size_min())
}

/// `minInSyncReplicas`, or the group's `default` if that key is not set; 0 outside controller mode.
pub(crate) fn size_min_or(settings: &BrokerSettings, default: usize) -> usize {
    if !settings.broker.enable_controller_mode {
        return 0;
    }

    let configured = settings.store.min_in_sync_replicas as usize;
    if settings.is_min_in_sync_replicas_set { configured } else { configured.max(default) }
}

/// Fails if the sync state set has fewer than `size_min` members. The master alone is always enough for 1.
#[inline]
pub(crate) fn check_sync_state_size(core: &Core, size_min: usize) -> Result<(), Failure> {
    if size_min > 1 && core.slaves.sync_state_size() < size_min { Err(too_few_in_sync()) } else { Ok(()) }
}

fn too_few_in_sync() -> Failure {
    Failure::system("in-sync replicas not enough")
}

/// Whether a send may have to wait for slaves now. This is cheaper than asking for its [rule](sync_rule).
#[inline]
pub(crate) fn may_wait(core: &Core) -> bool {
    core.role.is_sync() || core.slaves.any_keeps_up()
}

/// The rule for a send. Fails if too few replicas are in sync.
pub(crate) fn sync_rule(core: &Core) -> Result<Option<SyncRule>, Failure> {
    let settings = core.settings();
    if core.role.is_elected() {
        check_sync_state_size(core, sync_state_size_min(core, &settings))?;
        let replica_count = settings.store.in_sync_replicas as usize;
        return Ok(if core.role.sends_await_quorum() { None } else { SyncRule::of_replicas(replica_count) });
    }
    if settings.has_default_role() {
        return Ok(core.slaves.any_keeps_up().then_some(SyncRule::DEFAULT));
    }

    // The settings of a SYNC_MASTER that is demoted name a slave before its term is paused.
    if settings.store.broker_role == BrokerRole::Slave && core.role.is_sync() && !core.is_slave() {
        return Ok(SyncRule::of_sync_master(&settings));
    }

    let Some(rule) = GroupRule::of(&settings) else { return Ok(SyncRule::of(&settings)) };
    let log_end = core.store.log_max_offset();
    let in_sync = core.members.alive().min(1 + core.slaves.in_sync_count(log_end));
    rule.needed(in_sync).map(SyncRule::of_replicas).ok_or_else(too_few_in_sync)
}

/// Like [`sync_rule`], for a retry. Fails as soon as slaves are missing, because a consumer takes a status such as
/// SLAVE_NOT_AVAILABLE for success, and moves past the original message.
pub(crate) fn retry_rule(core: &Core) -> Result<Option<SyncRule>, Failure> {
    match sync_rule(core) {
        Ok(rule) if !rule.is_some_and(|rule| rule.lacks_slaves(core)) => Ok(rule),
        _ => Err(Failure::new(
            ResponseCode::SERVICE_NOT_AVAILABLE,
            "the retry was not stored, because too few slaves are in sync; start the slaves",
        )),
    }
}

/// The error for a stored retry where a send would get the status `code`, which a consumer would take for success.
pub(crate) fn retry_not_durable(code: ResponseCode) -> Failure {
    let remark = format!("the retry was stored, but may be lost ({code}); consume the message again");
    Failure::new(ResponseCode::SERVICE_NOT_AVAILABLE, remark)
}

/// Whether a message that ends at `log_end` must wait for slaves. The error is the response code if none is available.
pub(crate) fn waits_for_slaves(core: &Core, rule: SyncRule, log_end: i64) -> Result<bool, ResponseCode> {
    let Some(replicated) = core.slaves.replicated(rule.slaves) else { return Ok(true) };
    if replicated.value() >= log_end {
        return Ok(false);
    }
    if rule.without_slave != WithoutSlave::FailsAtOnce {
        return Ok(true);
    }

    let expects_slave = core.standby.expects_slave.load(Ordering::Relaxed);
    if !core.slaves.is_slave_ok(log_end) {
        return if expects_slave { Ok(true) } else { Err(ResponseCode::SLAVE_NOT_AVAILABLE) };
    }
    if expects_slave {
        core.standby.expects_slave.store(false, Ordering::Relaxed);
    }
    Ok(true)
}

/// The remark for a send whose message was stored. RocketMQ has none.
#[inline]
pub(crate) fn remark(code: ResponseCode) -> Option<&'static str> {
    (code == ResponseCode::SLAVE_NOT_AVAILABLE).then_some(
        "the message was stored, but this SYNC_MASTER has no slave in sync; start its slave, or set inSyncReplicas=1 to \
         run without one",
    )
}

/// Waits until the slaves have everything before `log_end`. The error is the response code for a timeout. With an
/// [optional](SyncRule::is_optional) rule, wait for the flush first: a slave gets only what is flushed here, and must
/// not be blamed for a slow disk.
pub(crate) async fn replicated(
    core: &Core,
    rule: SyncRule,
    log_end: i64,
    deadline: Instant,
) -> Result<(), ResponseCode> {
    if rule.is_optional() {
        // As in controller mode, the sends that waited for a hanging slave succeed before their clients give up.
        let lag_max = Duration::from_millis(core.settings().store.slave_timeout / 2);
        core.slaves.copied_unless_behind(log_end, lag_max).await;
        return Ok(());
    }

    let reached = async {
        match core.slaves.replicated(rule.slaves) {
            Some(replicated) if replicated.value() >= log_end => true,
            Some(replicated) => replicated.reached(log_end).await.is_ok(),
            // That many slaves can never be connected.
            None => std::future::pending().await,
        }
    };
    match tokio::time::timeout_at(deadline, reached).await {
        Ok(true) => Ok(()),
        Ok(false) | Err(_) => {
            core.standby.expects_slave.store(false, Ordering::Relaxed);
            Err(ResponseCode::FLUSH_SLAVE_TIMEOUT)
        }
    }
}

/// Waits until the disk has everything before `log_end`. The error is the response code for a timeout or a failed disk.
pub(crate) async fn flushed(core: &Core, log_end: i64, deadline: Instant) -> Result<(), ResponseCode> {
    let flushed = core.store.watermarks().flushed;
    if flushed.value() >= log_end {
        return Ok(());
    }

    match tokio::time::timeout_at(deadline, flushed.reached(log_end)).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) | Err(_) => Err(ResponseCode::FLUSH_DISK_TIMEOUT),
    }
}

#[cfg(test)]
mod tests {
    use raptormq_config::Environment;

    use super::*;

    #[test]
    fn without_in_sync_replicas_one_slave_must_have_a_message() {
        let rule = |role, replicas: Option<u32>| {
            let mut settings = BrokerSettings::new(&Environment::default());
            settings.store.broker_role = role;
            settings.is_in_sync_replicas_set = replicas.is_some();
            settings.store.in_sync_replicas = replicas.unwrap_or(1);
            SyncRule::of(&settings)
        };
        assert_eq!(rule(BrokerRole::AsyncMaster, Some(2)), None);
        assert_eq!(
            rule(BrokerRole::SyncMaster, None),
            Some(SyncRule { slaves: 1, without_slave: WithoutSlave::FailsAtOnce })
        );
        assert_eq!(rule(BrokerRole::SyncMaster, Some(1)), None);
        assert_eq!(
            rule(BrokerRole::SyncMaster, Some(3)),
            Some(SyncRule { slaves: 2, without_slave: WithoutSlave::TimesOut })
        );
    }

    #[test]
    fn with_acting_masters_the_live_replicas_decide() {
        let strict = GroupRule { wanted: 2, minimum: None };
        assert_eq!([1, 2, 3].map(|in_sync| strict.needed(in_sync)), [None, Some(2), Some(2)]);
        let lenient = GroupRule { wanted: 3, minimum: Some(2) };
        assert_eq!([1, 2, 3, 4].map(|in_sync| lenient.needed(in_sync)), [None, Some(2), Some(3), Some(3)]);
        let mut settings = BrokerSettings::new(&Environment::default());
        settings.store.broker_role = BrokerRole::SyncMaster;
        settings.broker.enable_slave_acting_master = true;
        assert_eq!(GroupRule::of(&settings), None, "without inSyncReplicas one slave must have it, as ever");
        settings.is_in_sync_replicas_set = true;
        assert_eq!(GroupRule::of(&settings), Some(GroupRule { wanted: 1, minimum: None }));
    }
}
