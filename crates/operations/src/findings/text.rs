//! Findings in English, for the commands. The console words them in its pages.

use std::collections::BTreeMap;

use raptormq_protocol::disagreement::DisagreementKind;
use serde_json::Value;

use crate::cluster::health::{Finding, Kind};
use crate::lag::Verdict;
use crate::lag::keys::BlockedKeys;

/// How many blocked keys a sentence names.
const NAMED_KEYS_MAX: usize = 3;

/// Any finding in English, also one that `doctor` leaves out.
pub(super) fn sentence(finding: &Finding, verdicts: &BTreeMap<String, Verdict>) -> String {
    if !finding.sentence.is_empty() {
        return finding.sentence.clone();
    }
    if let Some((sentence, _)) = describe(finding) {
        return with_cause(sentence, finding, verdicts);
    }

    let Finding { kind, subject, value, detail, .. } = finding;
    match kind {
        Kind::NameServerDown => format!("name server {subject} is down: {detail}"),
        Kind::NoBroker => "no broker is registered with the name servers".to_owned(),
        Kind::BrokerDown => format!("broker {subject} is down: {detail}"),
        Kind::NoAccount | Kind::AccessDenied => format!("{subject} denies access: {detail}"),
        Kind::StoreFailure => format!("the store of broker {subject} has failed: {detail}"),
        Kind::ControllerDown => format!("controller {subject} is down: {detail}"),
        Kind::NoControllerLeader => format!("the controllers have no leader ({detail})"),
        Kind::DeadLetters => format!("group {subject} has open dead letters ({})", finding.open.unwrap_or_default()),
        Kind::VersionSkew => format!("the brokers have different versions: {detail}"),
        Kind::SingleBroker => format!("some topics exist on only one broker ({value}): {detail}"),
        _ => format!("{subject} reports an error: {detail}"),
    }
}

fn with_cause(sentence: String, finding: &Finding, verdicts: &BTreeMap<String, Verdict>) -> String {
    match finding.cause.as_ref().and(verdicts.get(&finding.subject)) {
        Some(verdict) => format!("{sentence}: {}", verdict.cause),
        None => sentence,
    }
}

/// The first blocked keys, each with its message.
pub(super) fn name_keys(keys: &BlockedKeys) -> String {
    let named = Vec::from_iter(keys.rows.iter().take(NAMED_KEYS_MAX).map(ToString::to_string));
    match keys.count - named.len() as i64 {
        ..=0 => named.join(", "),
        more => format!("{}, and {more} more", named.join(", ")),
    }
}

fn describe_disagreement(kind: DisagreementKind, group: &str, since_ms: &Value, detail: &str) -> String {
    let seconds = crate::now_ms().saturating_sub(since_ms.as_i64().unwrap_or_default()).max(0) / 1000;
    format!("group {group}: {} (for {seconds} s, in topic {detail}); {}", kind.problem(), kind.remedy())
}

/// The sentence, and the words of a command that fixes or shows the finding.
///
/// `None` for what `doctor` checks itself, and for what needs the console's settings or is only information.
pub(super) fn describe(Finding { kind, subject, value, detail, cause, .. }: &Finding) -> Option<(String, Vec<&str>)> {
    let broker = |text: String| (format!("broker {subject} {text}"), vec!["mqadmin", "clusterList"]);
    let topic = |text: String| (format!("topic {subject} {text}"), vec!["mqadmin", "topicRoute", "-t", subject]);
    let group = |text: String| (format!("group {subject} {text}"), vec!["raptormq", "group", "describe", subject]);
    let blocked =
        |text: String| (format!("group {subject} {text}"), vec!["raptormq", "group", "skip", subject, "--dry-run"]);
    let cluster = |text: String| (text, vec!["mqadmin", "clusterList"]);
    let reopen = |text: String, name| {
        (
            format!("{text}; if that is not from wipeWritePerm, see brokerPermission"),
            vec!["mqadmin", "addWritePerm", "-b", name],
        )
    };
    let members =
        |kind| (describe_disagreement(kind, subject, value, detail), vec!["raptormq", "group", "describe", subject]);
    Some(match kind {
        Kind::DifferentFilters => members(DisagreementKind::DifferentFilters),
        Kind::DifferentTopics => members(DisagreementKind::DifferentTopics),
        Kind::RepeatedClientId => members(DisagreementKind::RepeatedClientId),
        Kind::MixedMessageModels => members(DisagreementKind::MixedMessageModels),
        Kind::MixedPullAndPop => members(DisagreementKind::MixedPullAndPop),
        Kind::MixedPushAndPull => members(DisagreementKind::MixedPushAndPull),
        Kind::NoWritableBroker => reopen(format!("no broker accepts sends ({detail})"), detail.split(", ").next()?),
        Kind::BrokerNotWritable => reopen(format!("broker {subject} accepts no sends"), subject),
        Kind::BrokerNotReadable => broker("is not readable; see brokerPermission".into()),
        Kind::PermissionsNotEnforced => broker(format!(
            "enforces no permissions at {detail}, although other brokers do; set authenticationEnabled=true and authorizationEnabled=true"
        )),
        Kind::NoMaster if detail.is_empty() => broker("has no master".into()),
        Kind::NoMaster => broker(format!("has no master that serves: {detail}")),
        Kind::Disk => broker(format!("has used {:.0} % of its disk at {detail}", value.as_f64()? * 100.0)),
        Kind::FlushLag => broker(format!("has {value} bytes of unflushed data at {detail}")),
        Kind::SlaveLag => broker(format!("has a slave that is {value} bytes behind: {detail}")),
        Kind::SlaveOutOfSync => broker(format!("has a slave that is not in sync: {detail}")),
        Kind::MembersMissing if detail.is_empty() => broker(format!("is missing {value} of its replicas")),
        Kind::MembersMissing => broker(format!("is missing {value} of its replicas: {detail}")),
        Kind::StandbyNotFollowing => broker(format!("has a standby that is not ready to take over: {detail}")),
        Kind::StandbyLag => broker(format!(
            "has a standby that is {} s behind, more than half of its source's retention",
            value.as_u64()? / 1000
        )),
        Kind::StandbyOffsetsOld => {
            broker(format!("has a standby whose consumer offsets are {} s old", value.as_u64()? / 1000))
        }
        Kind::StandbySettingsDiffer => {
            broker(format!("has a standby whose settings differ from its source's: {detail}"))
        }
        Kind::NoCandidate => broker("has no replica that the controller may elect".into()),
        Kind::TooFewInSync => broker(format!("rejects sends, because fewer than {value} replicas are in sync")),
        Kind::SingleCopy => broker("has only its master in the sync state set".into()),
        Kind::UnsafeAcks => broker(format!("can lose acknowledged messages in a failover; set {detail}")),
        Kind::TierFailure => broker(format!("cannot use its tiered storage: {detail}")),
        Kind::TierOutage => broker(format!("cannot reach its tiered storage: {detail}")),
        Kind::TierLag => broker(format!("is late in uploading {value} bytes to tiered storage")),
        Kind::CompactionFailure => broker(format!("cannot compact a topic: {detail}")),
        Kind::CompactionIncomplete => broker(format!("lacks older messages in {value} of its compacted queues")),
        Kind::DedupFull => broker(format!("may store duplicates, because it has reached dedupMaxEntries={value}")),
        Kind::UndecidedTransactions => broker(format!(
            "has transactions that stay undecided: {value}. Run a producer that commits or rolls back the oldest: {detail}"
        )),
        Kind::RouteMismatch => cluster(format!("name server {subject} lacks the brokers {detail}")),
        Kind::TopicNotWritable => topic(format!("is not writable on any of its brokers ({detail})")),
        Kind::TopicNotReadable => topic(format!("is not readable on any of its brokers ({detail})")),
        Kind::UnreadQueues => topic(format!("has more write queues than read queues on {detail}")),
        Kind::UnreadMessages => topic(format!("has {value} of its messages beyond its read queues on {detail}")),
        Kind::StuckQueue if cause.as_deref() == Some("blocked") => {
            blocked(format!("is stuck in {value} of its queues"))
        }
        Kind::StuckQueue => group(format!("is stuck in {value} of its queues")),
        Kind::BlockedKeys => blocked(format!("has blocked keys ({value})")),
        Kind::KeyLimit => group(format!("has reached the key limit in {value} of its queues")),
        Kind::LagGrowing => group(format!("is falling behind, with a lag of {value}")),
        Kind::ConsumeDisabled => {
            (format!("group {subject} has a lag of {value}"), vec!["raptormq", "group", "resume", subject])
        }
        Kind::NoConsumer | Kind::GroupCannotRead | Kind::SubscriptionsDiffer => group(format!("has a lag of {value}")),
        Kind::NameServerDown
        | Kind::NoBroker
        | Kind::BrokerDown
        | Kind::NoAccount
        | Kind::AccessDenied
        | Kind::ServerError
        | Kind::StoreFailure
        | Kind::ControllerDown
        | Kind::ControllerError
        | Kind::NoControllerLeader
        | Kind::TooFewConsumers
        | Kind::LagOverLimit
        | Kind::DeadLetters
        | Kind::Damage
        | Kind::TopicRejected
        | Kind::BacklogNearLimit
        | Kind::DiskFullSoon
        | Kind::BacklogExpiring
        | Kind::DeletedUnconsumed
        | Kind::BacklogIdle
        | Kind::VersionSkew
        | Kind::SingleBroker => return None,
    })
}
