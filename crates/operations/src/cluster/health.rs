//! Health findings for a cluster, most severe first. The web UI and `observer` have the text for each kind.
//! Those about a group's lag derive from its diagnosis in `lag`.

use std::collections::{BTreeMap, BTreeSet};

use raptormq_protocol::body::{PERM_READ, PERM_WRITE};
use raptormq_protocol::disagreement::{Disagreement, DisagreementKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::backlogs::MemberReport;
use super::controllers::{self, ControlledGroup, ControllerGroup};
use super::node::Node;
use super::replicas::{AckSettings, ReplicaGroup, Role, State};
use super::snapshot::{Group, Snapshot, Topic};
use super::standby::Standby;
use super::tier::TieredStorage;
use super::{Server, disagreements};
use crate::failure::{Reason, ServerError};
use crate::lag::{self, Cause, Verdict};
use crate::storage::{self, StorageFinding};
use crate::to_json;

/// The default disk usage ratios at which brokers delete files early and reject sends.
const DISK_WARNING: f64 = 0.75;
const DISK_CRITICAL: f64 = 0.9;
/// How far flushing or a slave may lag behind the commit log: the default of `haMaxGapNotInSync`.
const LAG_BYTES_MAX: i64 = 256 << 20;
/// How old a standby's consumer offsets may be. It copies them at least every ten seconds.
const OFFSETS_AGE_MS_MAX: u64 = 60_000;
/// How many topics a finding names.
const NAMED_TOPICS_MAX: usize = 10;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[schemars(rename = "FindingLevel")]
#[serde(rename_all = "camelCase")]
pub enum Level {
    Critical,
    Warning,
    Info,
}

#[derive(Clone, Copy, Serialize, JsonSchema)]
#[schemars(rename = "FindingKind")]
#[serde(rename_all = "camelCase")]
pub enum Kind {
    NameServerDown,
    NoBroker,
    BrokerDown,
    NoAccount,
    AccessDenied,
    ServerError,
    NoMaster,
    StoreFailure,
    Disk,
    FlushLag,
    SlaveLag,
    SlaveOutOfSync,
    MembersMissing,
    UnreadQueues,
    UnreadMessages,
    NoConsumer,
    LagGrowing,
    StuckQueue,
    SubscriptionsDiffer,
    TooFewConsumers,
    LagOverLimit,
    DeadLetters,
    RouteMismatch,
    PermissionsNotEnforced,
    VersionSkew,
    SingleBroker,
    ControllerDown,
    ControllerError,
    NoControllerLeader,
    NoCandidate,
    TooFewInSync,
    SingleCopy,
    UnsafeAcks,
    TierFailure,
    TierOutage,
    TierLag,
    CompactionFailure,
    CompactionIncomplete,
    DedupFull,
    UndecidedTransactions,
    NoWritableBroker,
    BrokerNotWritable,
    BrokerNotReadable,
    TopicNotWritable,
    TopicNotReadable,
    ConsumeDisabled,
    GroupCannotRead,
    DifferentFilters,
    DifferentTopics,
    RepeatedClientId,
    MixedMessageModels,
    MixedPullAndPop,
    MixedPushAndPull,
    StandbyNotFollowing,
    StandbyLag,
    StandbyOffsetsOld,
    StandbySettingsDiffer,
    Damage,
    TopicRejected,
    BacklogNearLimit,
    DiskFullSoon,
    BacklogExpiring,
    DeletedUnconsumed,
    BacklogIdle,
    BlockedKeys,
    KeyLimit,
}

/// A consumer group's alert thresholds: the minimum number of consumers and the maximum lag.
#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Monitor {
    pub min_count: i64,
    pub max_diff_total: i64,
}

#[derive(Clone, Serialize, JsonSchema)]
pub struct Finding {
    pub level: Level,
    pub kind: Kind,
    pub subject: String,
    #[schemars(with = "Option<f64>")]
    pub value: Value,
    /// A server's error message, an address or a list of names; may be empty.
    pub detail: String,
    /// The address of the server that failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    address: Option<String>,
    /// The cause of the error in `detail`.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<Reason>,
    /// Brokers that do not respond, and that `value` does not include.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    without: BTreeSet<String>,
    /// For `deadLetters`: how many of them are neither resent nor dismissed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) open: Option<i64>,
    /// For a finding about a group's lag: the `code` of the cause on the group's page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// For a finding from a storage report: the problem and its remedy, in English.
    #[serde(skip)]
    pub sentence: String,
}

impl Level {
    fn with_value(self, kind: Kind, subject: &str, value: impl Into<Value>) -> Finding {
        Finding {
            level: self,
            kind,
            subject: subject.to_owned(),
            value: value.into(),
            detail: String::new(),
            address: None,
            reason: None,
            without: BTreeSet::new(),
            open: None,
            cause: None,
            sentence: String::new(),
        }
    }

    fn with_detail(self, kind: Kind, subject: &str, detail: &str) -> Finding {
        Finding { detail: detail.to_owned(), ..self.with_value(kind, subject, Value::Null) }
    }
}

/// `handled` has each group's number of dead letters that were resent or dismissed.
pub fn findings(
    snapshot: &Snapshot,
    verdicts: &BTreeMap<String, Verdict>,
    monitors: &BTreeMap<String, Monitor>,
    handled: &BTreeMap<String, i64>,
) -> Vec<Finding> {
    let mut all: Vec<_> = snapshot.errors.0.iter().map(|error| of_error(error, snapshot.has_account)).collect();
    if snapshot.nodes.is_empty() && snapshot.is_complete {
        all.push(Level::Critical.with_detail(Kind::NoBroker, "", ""));
    }
    all.extend(
        snapshot
            .mismatches
            .iter()
            .map(|(server, missing)| Level::Warning.with_detail(Kind::RouteMismatch, server, missing)),
    );
    for members in snapshot.nodes.chunk_by(|one, next| one.server.name == next.server.name) {
        of_broker(members, &mut all);
    }
    all.extend(of_storage(snapshot));
    snapshot.replica_groups.iter().for_each(|group| of_replicas(group, &mut all));
    all.extend(of_controller_mode(snapshot));
    of_permissions(snapshot, &mut all);
    for server in &snapshot.unenforcing {
        all.push(Level::Warning.with_detail(Kind::PermissionsNotEnforced, &server.name, &server.address));
    }
    all.extend(snapshot.topics.values().filter_map(of_topic));
    let versions: BTreeSet<_> = snapshot.nodes.iter().filter_map(|node| node.text("brokerVersionDesc")).collect();
    if versions.len() > 1 {
        all.push(Level::Info.with_detail(Kind::VersionSkew, "", &Vec::from_iter(versions).join(", ")));
    }
    all.extend(of_single_brokers(snapshot));
    all.extend(disagreements::all(snapshot).iter().map(of_disagreement));
    let mut groups: Vec<_> = snapshot.user_groups().filter(|group| !is_only_at_standbys(snapshot, group)).collect();
    groups.sort_by_key(|group| std::cmp::Reverse(group.known_lag()));
    for group in groups {
        all.extend(verdicts.get(&group.name).and_then(|verdict| of_lag(group, verdict)));
        of_group(group, monitors.get(&group.name), handled.get(&group.name).copied().unwrap_or(0), &mut all);
    }
    all.sort_by_key(|finding| finding.level);
    all
}

/// The consumers of such a group are connected to the other side, which does not register here.
fn is_only_at_standbys(snapshot: &Snapshot, group: &Group) -> bool {
    // The comparison of ids spares most groups the search.
    let is_standby = |server: &Server| server.id != 0 && snapshot.node(&server.address).is_ok_and(Node::is_standby);
    !group.configs.is_empty() && group.configs.iter().all(|(server, _)| is_standby(server))
}

fn of_single_brokers(snapshot: &Snapshot) -> Option<Finding> {
    let names: Vec<_> = snapshot.on_single_broker().map(|topic| topic.name.as_str()).collect();
    let detail = names.chunks(NAMED_TOPICS_MAX).next()?.join(", ");
    Some(Finding { detail, ..Level::Info.with_value(Kind::SingleBroker, "", names.len()) })
}

/// A server that responds with an error is not down.
fn of_error(ServerError { broker, address, cause }: &ServerError, has_account: bool) -> Finding {
    let kind = match cause.reason {
        Some(Reason::NotPermitted) if has_account => Kind::AccessDenied,
        Some(Reason::NotPermitted) => Kind::NoAccount,
        _ if cause.is_response() => Kind::ServerError,
        _ if broker.is_empty() => Kind::NameServerDown,
        _ => Kind::BrokerDown,
    };
    let finding = Level::Critical.with_detail(kind, if broker.is_empty() { address } else { broker }, &cause.message);
    Finding { address: Some(address.clone()), reason: cause.reason, ..finding }
}

fn of_broker(members: &[Node], all: &mut Vec<Finding>) {
    let name = &members[0].server.name;
    // A standby's master is on the other side, and need not register here.
    let first = members.iter().find(|node| node.is_running());
    if first.is_some_and(|node| node.server.id != 0 && !node.is_standby()) {
        all.push(Level::Critical.with_detail(Kind::NoMaster, name, ""));
    }
    all.extend(of_waiting_master(members));
    for node in members {
        let mut add = |finding: Finding| all.push(Finding { detail: node.server.address.clone(), ..finding });
        if let Some(ratio) = node.disk_ratio().filter(|ratio| *ratio > DISK_WARNING) {
            add(if ratio > DISK_CRITICAL { Level::Critical } else { Level::Warning }.with_value(
                Kind::Disk,
                name,
                ratio,
            ));
        }
        if let Some(bytes) = node.bytes("remainHowManyDataToFlush", "").filter(|bytes| *bytes > LAG_BYTES_MAX) {
            add(Level::Warning.with_value(Kind::FlushLag, name, bytes));
        }
        all.extend(
            node.text("storeFailure").map(|failure| Level::Critical.with_detail(Kind::StoreFailure, name, failure)),
        );
        all.extend([of_tier(node), of_compaction(node), of_dedup(node), of_transactions(node)].into_iter().flatten());
        all.extend(of_standby(node));
    }
}

/// A master that rejects all sends leaves its group without one, unless another has taken its place.
fn of_waiting_master(members: &[Node]) -> Option<Finding> {
    let masters = || members.iter().filter(|node| node.server.id == 0 && node.is_running());
    if masters().any(|master| master.text("masterObstacle").is_none()) {
        return None;
    }

    let master = masters().next()?;
    // That is a critical finding of its own.
    if master.text("tieredStoreFailure").is_some() {
        return None;
    }

    let Server { name, address, .. } = &master.server;
    let detail = format!("{address} rejects sends, because {}", master.text("masterObstacle")?);
    Some(Level::Critical.with_detail(Kind::NoMaster, name, &detail))
}

/// A problem explains a lag, and a lag explains old offsets, so only the first of those is reported.
fn of_standby(node: &Node) -> Vec<Finding> {
    let Some(standby) = Standby::of(node) else { return Vec::new() };
    let name = &node.server.name;
    let mut found = Vec::new();

    if let Some(problem) = &standby.problem {
        found.push(Level::Warning.with_detail(Kind::StandbyNotFollowing, name, problem));
    } else if let Some((lag_ms, retention_ms)) = standby.lag_ms.zip(standby.source_retention_ms)
        && lag_ms > retention_ms / 2
    {
        found.push(Level::Warning.with_value(Kind::StandbyLag, name, lag_ms));
    } else if let Some(age_ms) = standby.offsets_age_ms
        && age_ms > OFFSETS_AGE_MS_MAX
    {
        found.push(Level::Warning.with_value(Kind::StandbyOffsetsOld, name, age_ms));
    }

    if !standby.differences.is_empty() {
        let keys = Vec::from_iter(standby.differences.iter().map(|difference| difference.key.as_str()));
        found.push(Level::Warning.with_detail(Kind::StandbySettingsDiffer, name, &keys.join(", ")));
    }

    for finding in &mut found {
        finding.address = Some(node.server.address.clone());
    }
    found
}

fn of_tier(node: &Node) -> Option<Finding> {
    let (tier, name) = (TieredStorage::of(node)?, &node.server.name);
    let finding = match (&tier.failure, &tier.outage) {
        (Some(failure), _) => Level::Critical.with_detail(Kind::TierFailure, name, failure),
        (_, Some(outage)) => Level::Warning.with_detail(Kind::TierOutage, name, outage),
        _ if tier.late => Level::Warning.with_value(Kind::TierLag, name, tier.lag_bytes),
        _ => return None,
    };
    Some(Finding { address: Some(node.server.address.clone()), ..finding })
}

fn of_compaction(node: &Node) -> Option<Finding> {
    let name = &node.server.name;
    let finding = match (node.text("compactionFailure"), node.count("compactionIncompleteQueues")) {
        (Some(failure), _) => Level::Critical.with_detail(Kind::CompactionFailure, name, failure),
        (_, Some(count @ 1..)) => Level::Warning.with_value(Kind::CompactionIncomplete, name, count),
        _ => return None,
    };
    Some(Finding { address: Some(node.server.address.clone()), ..finding })
}

/// The count of evictions never falls, so the finding lasts only while the table is at least nine tenths full.
fn of_dedup(node: &Node) -> Option<Finding> {
    let (entries, entries_max) = (node.count("dedupEntries")?, node.count("dedupMaxEntries")?);
    let is_full = node.count("dedupEvictedEarly")? > 0 && entries >= entries_max - entries_max / 10;
    let finding = Level::Warning.with_value(Kind::DedupFull, &node.server.name, entries_max);
    is_full.then(|| Finding { address: Some(node.server.address.clone()), ..finding })
}

/// The detail names the oldest one.
fn of_transactions(node: &Node) -> Option<Finding> {
    let count = node.count("undecidedTransactions")?;
    let detail = node.text("undecidedTransactionOldest")?.to_owned();
    let finding = Level::Warning.with_value(Kind::UndecidedTransactions, &node.server.name, count);
    Some(Finding { detail, address: Some(node.server.address.clone()), ..finding })
}

fn of_storage(snapshot: &Snapshot) -> Vec<Finding> {
    let now_ms = crate::now_ms();
    let mut all = Vec::new();
    for MemberReport { server, is_leading, report } in &snapshot.storage {
        // Each member has its own damage, but its master's backlogs. A standby's master is on the other side.
        let owns_backlogs = *is_leading && !snapshot.node(&server.address).is_ok_and(Node::is_standby);
        for found in storage::findings(report, now_ms) {
            if owns_backlogs || matches!(found, StorageFinding::Damage(_)) {
                all.push(of_storage_finding(server, &found));
            }
        }
    }
    all
}

fn of_storage_finding(server: &Server, found: &StorageFinding<'_>) -> Finding {
    let Server { name, address, .. } = server;
    let level = if found.is_critical() { Level::Critical } else { Level::Warning };
    let of_broker = |finding| Finding { address: Some(address.clone()), ..finding };
    let in_topic = |topic: &str, finding| Finding { detail: format!("{topic} ({name})"), ..finding };

    let finding = match *found {
        StorageFinding::Damage(damage) => {
            let named =
                damage.messages.iter().map(|one| format!("{}/{}/{}", one.topic, one.queue_id, one.queue_offset));
            let detail = format!("{} ({})", storage::void_command(damage, address), Vec::from_iter(named).join(", "));
            of_broker(Finding { detail, ..level.with_value(Kind::Damage, name, damage.message_count) })
        }
        StorageFinding::FullSoon { full_in_ms } => of_broker(level.with_value(Kind::DiskFullSoon, name, full_in_ms)),
        StorageFinding::Rejected { topic, rejection } => {
            level.with_detail(Kind::TopicRejected, topic, &format!("{name}: {}", storage::without_prefix(rejection)))
        }
        StorageFinding::NearLimit { topic, percent } => Finding {
            detail: name.clone(),
            ..level.with_value(Kind::BacklogNearLimit, topic, f64::from(percent) / 100.0)
        },
        StorageFinding::ExpiresSoon { topic, backlog, expires_in_ms } => {
            in_topic(topic, level.with_value(Kind::BacklogExpiring, &backlog.group, expires_in_ms))
        }
        StorageFinding::Expired { messages, .. } => {
            in_topic(&messages.topic, level.with_value(Kind::DeletedUnconsumed, &messages.group, messages.count))
        }
        StorageFinding::Idle { topic, backlog, idle_ms } => {
            in_topic(topic, level.with_value(Kind::BacklogIdle, &backlog.group, idle_ms))
        }
    };
    Finding { sentence: format!("{}; {}", found.problem(name), found.remedy(address)), ..finding }
}

fn of_replicas(group: &ReplicaGroup, all: &mut Vec<Finding>) {
    // A member that is down or missing has a finding of its own.
    for member in group.members.iter().filter(|member| matches!(member.state, State::Up | State::Error)) {
        let finding = match member.lag_bytes {
            _ if member.role == Some(Role::Standby) => continue,
            Some(bytes) if bytes > LAG_BYTES_MAX => Level::Warning.with_value(Kind::SlaveLag, &group.name, bytes),
            _ if member.in_sync == Some(false) && !member.learner => {
                Level::Warning.with_detail(Kind::SlaveOutOfSync, &group.name, "")
            }
            _ => continue,
        };
        all.push(Finding { detail: member.address.clone(), ..finding });
    }
    let missing: Vec<_> = group.members.iter().filter(|member| member.state == State::Missing).collect();
    if !missing.is_empty() {
        let peers = missing.iter().filter_map(|member| Some(format!("{} ({})", member.peer.as_ref()?, member.address)));
        let detail = Vec::from_iter(peers).join(", ");
        all.push(Finding { detail, ..Level::Warning.with_value(Kind::MembersMissing, &group.name, missing.len()) });
    }
}

/// The findings of the controllers, and of the broker groups that they manage.
pub fn of_controller_mode(snapshot: &Snapshot) -> Vec<Finding> {
    let mut all = Vec::new();
    snapshot.controllers.iter().for_each(|group| of_controllers(group, &mut all));
    // The controllers of a standby side remember a group as it was when that side was last active.
    for group in snapshot.replica_groups.iter().filter(|group| !group.is_standby_side) {
        let controlled = controllers::controlled(&snapshot.controllers, &group.name);
        all.extend(controlled.and_then(|controlled| of_sync_state_set(controlled, group.acks)));
        all.extend(group.acks.filter(|_| group.members.len() > 1).and_then(|acks| of_acks(&group.name, acks)));
    }
    all.sort_by_key(|finding| finding.level);
    all
}

fn of_controllers(group: &ControllerGroup, all: &mut Vec<Finding>) {
    if group.leader.is_none() && group.members.iter().all(|member| member.state.is_some()) {
        let addresses = Vec::from_iter(group.members.iter().map(|member| member.address.as_str()));
        all.push(Level::Critical.with_detail(Kind::NoControllerLeader, "", &addresses.join(", ")));
    }
    for member in &group.members {
        let Some(failure) = &member.error else { continue };
        let kind = if failure.is_response() { Kind::ControllerError } else { Kind::ControllerDown };
        let finding = Level::Warning.with_detail(kind, &member.address, &failure.message);
        all.push(Finding { address: Some(member.address.clone()), reason: failure.reason, ..finding });
    }
}

fn of_sync_state_set(group: &ControlledGroup, acks: Option<AckSettings>) -> Option<Finding> {
    let set: Vec<_> = group.replicas.iter().filter(|replica| replica.in_sync).map(|one| one.address.as_str()).collect();
    let size_min = acks.map_or(0, |acks| acks.min_in_sync_replicas);
    let finding = match group.master_id {
        None => Level::Critical.with_value(Kind::NoCandidate, &group.name, Value::Null),
        Some(_) if set.len() < size_min => Level::Critical.with_value(Kind::TooFewInSync, &group.name, size_min),
        Some(_) if set.len() == 1 => {
            let has_slave = group.replicas.iter().filter(|replica| !replica.learner).count() > 1;
            if has_slave { Level::Warning } else { Level::Info }.with_value(Kind::SingleCopy, &group.name, Value::Null)
        }
        Some(_) => return None,
    };
    Some(Finding { detail: set.join(", "), ..finding })
}

/// The detail has the settings that the master lacks. A RocketMQ master needs both to lose no acknowledged message.
fn of_acks(name: &str, acks: AckSettings) -> Option<Finding> {
    let lacking = [
        (!acks.is_all_ack).then_some("allAckInSyncStateSet=true"),
        (!acks.is_raptormq && acks.min_in_sync_replicas < 2).then_some("minInSyncReplicas=2"),
    ];
    let detail = Vec::from_iter(lacking.into_iter().flatten()).join(", ");
    (!detail.is_empty()).then(|| Level::Warning.with_detail(Kind::UnsafeAcks, name, &detail))
}

/// If no broker accepts sends, that is one finding and not one for each topic.
fn of_permissions(snapshot: &Snapshot, all: &mut Vec<Finding>) {
    let masters = snapshot.nodes.iter().filter(|node| node.server.id == 0 && node.is_running());
    let masters: Vec<_> = masters.map(|node| node.server.name.as_str()).collect();
    let lacks = |broker: &str, perm| snapshot.permissions.of_broker(broker).is_some_and(|granted| granted & perm == 0);
    let is_closed = !masters.is_empty()
        && masters.iter().all(|broker| lacks(broker, PERM_WRITE))
        && snapshot.user_topics().all(|topic| snapshot.denies(topic, PERM_WRITE));
    if is_closed {
        all.push(Level::Critical.with_detail(Kind::NoWritableBroker, "", &masters.join(", ")));
    }
    let write = (!is_closed).then_some((PERM_WRITE, Kind::BrokerNotWritable, Kind::TopicNotWritable));
    for (perm, of_broker, of_topic) in
        write.into_iter().chain([(PERM_READ, Kind::BrokerNotReadable, Kind::TopicNotReadable)])
    {
        let brokers = masters.iter().filter(|broker| lacks(broker, perm));
        all.extend(brokers.map(|broker| Level::Warning.with_detail(of_broker, broker, "")));
        let topics = snapshot.user_topics().filter(|topic| snapshot.denies(topic, perm));
        all.extend(topics.map(|topic| Level::Warning.with_detail(of_topic, &topic.name, &topic.brokers.join(", "))));
    }
}

fn of_topic(topic: &Topic) -> Option<Finding> {
    let unread = topic.unread.as_ref().filter(|_| topic.kind != "SYSTEM")?;
    let finding = match unread.messages {
        0 => Level::Warning.with_value(Kind::UnreadQueues, &topic.name, unread.queues),
        messages => {
            let uncounted = topic.at_least.iter().flat_map(|at_least| &at_least.without);
            let without = uncounted.filter(|name| unread.brokers.contains(name)).cloned().collect();
            Finding { without, ..Level::Warning.with_value(Kind::UnreadMessages, &topic.name, messages) }
        }
    };
    Some(Finding { detail: unread.brokers.join(", "), ..finding })
}

/// In an outage, the findings are those of the brokers that respond.
fn about_group(group: &Group, level: Level, kind: Kind, value: Option<i64>) -> Finding {
    let without = group.at_least.as_ref().map(|at_least| at_least.without.clone()).unwrap_or_default();
    Finding { without, ..level.with_value(kind, &group.name, value) }
}

/// The value is the time when the disagreement began. The detail has the topic and two members.
pub(crate) fn of_disagreement(found: &Disagreement) -> Finding {
    let kind = match found.kind {
        DisagreementKind::DifferentFilters => Kind::DifferentFilters,
        DisagreementKind::DifferentTopics => Kind::DifferentTopics,
        DisagreementKind::RepeatedClientId => Kind::RepeatedClientId,
        DisagreementKind::MixedMessageModels => Kind::MixedMessageModels,
        DisagreementKind::MixedPullAndPop => Kind::MixedPullAndPop,
        DisagreementKind::MixedPushAndPull => Kind::MixedPushAndPull,
    };
    let members: Vec<String> = found.members.iter().map(ToString::to_string).collect();
    let detail = format!("{}: {}", found.topic, members.join("; "));
    Finding { detail, ..Level::Warning.with_value(kind, &found.group, found.since_ms) }
}

pub(crate) fn of_lag(group: &Group, Verdict { cause, stuck_count, blocked_keys }: &Verdict) -> Option<Finding> {
    let lag = group.known_lag()?;
    let (kind, value, detail) = match cause {
        Cause::Paused { brokers, .. } | Cause::Disabled { brokers, .. } => {
            (Kind::ConsumeDisabled, lag, brokers.join(", "))
        }
        Cause::Unreadable { topic, .. } => (Kind::GroupCannotRead, lag, topic.clone()),
        Cause::NoConsumer { .. } => (Kind::NoConsumer, lag, String::new()),
        // The finding says that the group is stuck.
        Cause::DifferentSubscriptions { .. } if !group.unmoved.is_empty() => {
            (Kind::SubscriptionsDiffer, lag, String::new())
        }
        Cause::BlockedKeys { .. } => (Kind::BlockedKeys, blocked_keys.count, String::new()),
        Cause::KeyLimit { .. } => (Kind::KeyLimit, *stuck_count as i64, String::new()),
        _ if *stuck_count > 0 => (Kind::StuckQueue, *stuck_count as i64, String::new()),
        Cause::NotBehind { .. } | Cause::CatchingUp { .. } | Cause::Unknown { reason: lag::Reason::Broadcasting } => {
            return None;
        }
        _ if group.is_lag_growing => (Kind::LagGrowing, lag, String::new()),
        _ => return None,
    };
    let cause = to_json(cause)["code"].as_str().map(str::to_owned);
    Some(Finding { detail, cause, ..about_group(group, Level::Warning, kind, Some(value)) })
}

fn of_group(group: &Group, monitor: Option<&Monitor>, handled_count: i64, all: &mut Vec<Finding>) {
    let (at_least, lag, consumers) = (group.at_least.as_deref(), group.known_lag(), group.known_consumers());
    let finding = |level, kind, value| about_group(group, level, kind, value);
    if monitor.zip(consumers).is_some_and(|(monitor, count)| count < monitor.min_count) {
        all.push(finding(Level::Warning, Kind::TooFewConsumers, consumers));
    }
    if monitor.is_some_and(|monitor| lag > Some(monitor.max_diff_total)) {
        all.push(finding(Level::Warning, Kind::LagOverLimit, lag));
    }
    let dead_letters = group.dead_letters.or_else(|| at_least?.dead_letters);
    if let open @ Some(1..) = dead_letters.map(|total| total - handled_count) {
        all.push(Finding { open, ..finding(Level::Info, Kind::DeadLetters, dead_letters) });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::configs::Configs;
    use crate::cluster::partial::AtLeast;

    fn node(name: &str, id: i64, runtime: &[(&str, &str)]) -> Node {
        let runtime = runtime.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
        Node {
            server: Server { name: name.into(), id, ..Server::default() },
            is_registered: true,
            is_roster_only: false,
            runtime: Ok(runtime),
        }
    }

    #[test]
    fn broker_findings_come_from_runtime_statistics_most_severe_first() {
        let nodes = vec![
            node("a", 0, &[("commitLogMaxOffset", "900000000"), ("remainHowManyDataToFlush", "1,5 GiB")]),
            node(
                "a",
                1,
                &[("commitLogMaxOffset", "0"), ("commitLogDiskRatio", "0.8"), ("brokerVersionDesc", "V4_9_8")],
            ),
            node("b", 1, &[("commitLogDiskRatio", "0.2"), ("brokerVersionDesc", "V5_3_3")]),
        ];
        let replica_groups = vec![ReplicaGroup::new(&nodes[..2], &Configs::default(), None)];
        let snapshot = Snapshot { nodes, replica_groups, ..Snapshot::default() };
        let found = findings(&snapshot, &BTreeMap::new(), &BTreeMap::new(), &BTreeMap::new());
        let found: Vec<_> = found
            .iter()
            .map(|one| format!("{} {} {}", to_json(&one.kind).as_str().unwrap(), one.subject, one.value))
            .collect();
        assert_eq!(
            found,
            ["noMaster b null", "flushLag a 1610612736", "disk a 0.8", "slaveLag a 900000000", "versionSkew  null"]
        );
    }

    #[test]
    fn tiered_storage_has_one_finding_and_a_lag_within_its_interval_has_none() {
        let kind = |entry| {
            let usual = [
                ("tieredStoreUrl", "s3://b"),
                ("tieredStoreLagMillis", "3000000"),
                ("tieredStoreUploadIntervalMillis", "3600000"),
            ];
            to_json(&of_tier(&node("a", 0, &[&usual[..], &[entry]].concat())))["kind"].clone()
        };
        assert!(kind(("tieredStoreErrors", "3")).is_null());
        assert_eq!(kind(("tieredStoreLagMillis", "4300000")), "tierLag");
        assert_eq!(kind(("tieredStoreOutage", "timed out")), "tierOutage");
        assert_eq!(kind(("tieredStoreFailure", "404 NoSuchBucket")), "tierFailure");
    }

    #[test]
    fn a_standby_lacks_no_master_and_reports_only_the_cause() {
        let kinds = |fields: &str| {
            let status = format!(r#"{{"state":"standby","sourceRetentionMs":3600000,{fields}}}"#);
            let mut found = Vec::new();
            of_broker(&[node("a", 100_001, &[("standbyStatus", &status)])], &mut found);
            Vec::from_iter(found.iter().map(|finding| to_json(&finding.kind)))
        };
        assert!(kinds(r#""lagMs":900,"offsetsAgeMs":9000"#).is_empty());
        assert_eq!(kinds(r#""lagMs":900,"offsetsAgeMs":90000"#), ["standbyOffsetsOld"]);
        assert_eq!(kinds(r#""lagMs":1900000,"offsetsAgeMs":1900000"#), ["standbyLag"]);
        assert_eq!(kinds(r#""lagMs":1900000,"problem":"no source""#), ["standbyNotFollowing"]);
    }

    /// An empty master rejected all sends, and there was no critical finding.
    #[test]
    fn a_master_that_rejects_sends_is_no_master() {
        let waiting = || node("a", 0, &[("masterObstacle", "its store is empty")]);
        let finding = of_waiting_master(&[waiting(), node("a", 1, &[])]).unwrap();
        assert!(finding.level == Level::Critical && finding.detail.ends_with("because its store is empty"));

        assert!(of_waiting_master(&[node("a", 0, &[])]).is_none());
        assert!(of_waiting_master(&[waiting(), node("a", 0, &[])]).is_none(), "its successor serves");
    }

    #[test]
    fn deduplication_is_reported_while_it_forgets_ids_early() {
        let is_reported = |entries, evicted| {
            let status = [("dedupEntries", entries), ("dedupMaxEntries", "1000"), ("dedupEvictedEarly", evicted)];
            of_dedup(&node("a", 0, &status)).is_some()
        };
        assert!(is_reported("1000", "5") && !is_reported("1000", "0") && !is_reported("10", "5"));
    }

    #[test]
    fn a_failed_compaction_is_reported_before_missing_messages() {
        let status = [("compactionIncompleteQueues", "2"), ("compactionFailure", "No space left on device")];
        let kind = |status| to_json(&of_compaction(&node("a", 0, status)))["kind"].clone();
        assert_eq!([kind(&status), kind(&status[..1])], ["compactionFailure", "compactionIncomplete"]);
        assert!(kind(&[("compactionIncompleteQueues", "0")]).is_null());
    }

    #[test]
    fn a_growing_lag_is_reported_with_its_lower_bound_and_never_as_unknown() {
        let found = |at_least| {
            let group = Group { consumers: Some(1), is_lag_growing: true, at_least, ..Group::default() };
            let verdict = Verdict::of(Cause::Unknown { reason: lag::Reason::Incomplete });
            to_json(&Vec::from_iter(of_lag(&group, &verdict)))
        };
        let bounded =
            found(Some(Box::new(AtLeast { without: ["b".into()].into(), lag: Some(950), ..AtLeast::default() })));
        assert!(bounded[0]["kind"] == "lagGrowing" && bounded[0]["value"] == 950 && bounded[0]["without"][0] == "b");
        assert!(found(None)[0].is_null());
    }
}
