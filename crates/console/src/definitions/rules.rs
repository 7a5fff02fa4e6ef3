//! What brokers would reject, so that it is found before the first write, and which changes lose data.

use raptormq_auth::{AclInfo, PolicyInfo, UserInfo, Users};
use raptormq_client::names::check_topic;
use raptormq_client::unstable::check_broker_group;
use raptormq_config::{RateLimits, Value as _};
use raptormq_protocol::attributes::{
    BATCH_QUEUES, CLEANUP_POLICY, COMPACTION, DEDUP_WINDOW, LITE, LITE_BIND_TOPIC, LITE_EXPIRATION, MESSAGE_TYPE,
    PRIORITY, PRIORITY_FACTOR, QUEUE_TYPE, RESERVE_TIME,
};
use raptormq_protocol::unstable::releases::Feature;
use serde::Serialize;
use serde_json::Value;

use super::fields::{self, ACTIONS, DECISION, READ_QUEUES, STATIC, WRITE_QUEUES};
use super::item::{Key, Kind, Settings};
use super::state::{Member, is_internal_group};
use super::yaml;

/// How a change can lose data.
#[derive(Clone, Copy, PartialEq, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "DataLoss"))]
#[serde(rename_all = "camelCase")]
pub(super) enum Loss {
    Messages,
    Offsets,
    Retention,
    Queues,
    LiteTopics,
    LiteOffsets,
    Keys,
}

impl Loss {
    pub(super) fn text(self) -> &'static str {
        match self {
            Loss::Messages => "its messages are deleted",
            Loss::Offsets => "its offsets, retries and dead letters are deleted",
            Loss::Retention => "messages may expire earlier",
            Loss::Queues => "the messages in the removed queues can no longer be consumed",
            Loss::LiteTopics => "its lite topics are deleted",
            Loss::LiteOffsets => "its progress in the lite topics of the previous parent is lost",
            Loss::Keys => "keys move to other queues, and their old values are never replaced",
        }
    }
}

/// The problems of giving an item these settings on a broker where it has others, or does not exist.
pub(super) fn check(member: &Member, key: &Key, after: &Settings) -> Vec<String> {
    let before = member.items.get(key);
    let changed = after.iter().filter(|(name, value)| before.and_then(|before| before.get(*name)) != Some(value));
    let invalid = changed.filter_map(|(name, value)| {
        let problem = fields::check(key.kind, name, value).and_then(|()| check_support(member, name, value)).err()?;
        Some(format!("{key}.{}: {problem}", yaml::word(name)))
    });
    let problems: Vec<_> = invalid.collect();
    if !problems.is_empty() {
        return problems;
    }
    let result = match key.kind {
        _ if !member.kinds.contains(&key.kind) => Err(unsupported(member, key.kind)),
        Kind::Topic => topic(member, &key.name, before, after),
        Kind::Group if is_internal_group(&key.name) => Err("this is a system group; remove it from the file".into()),
        // RocketMQ 4 creates groups of any name.
        Kind::Group if before.is_some() => Ok(()),
        Kind::Group => check_broker_group(&key.name).map_err(|error| error.to_string()),
        Kind::PopMode => Ok(()),
        Kind::Policy | Kind::DefaultPolicy => policy(member, key, after),
        _ => limit(key, after),
    };
    Vec::from_iter(result.err().map(|problem| format!("{key}: {problem}")))
}

/// What an update of an item can lose.
pub(super) fn losses(before: &Settings, after: &Settings) -> Vec<Loss> {
    let number = |settings: &Settings, name: &str| settings.get(name).and_then(Value::as_i64);
    let numbers = |name: &str| (number(before, name), number(after, name));
    // Without a `reserve.time`, the brokers' settings apply, which may be shorter or longer.
    let is_retention_shorter = match numbers(RESERVE_TIME) {
        (Some(old @ 1..), Some(new @ 1..)) => new < old,
        _ => before.get(RESERVE_TIME) != after.get(RESERVE_TIME),
    };
    let expires_earlier = match numbers(LITE_EXPIRATION) {
        (Some(old @ 1..), Some(new @ 1..)) => new < old,
        (_, new) => new > Some(0),
    };
    let parents = (before.get(LITE_BIND_TOPIC), after.get(LITE_BIND_TOPIC));
    let all = [
        (is_retention_shorter || expires_earlier, Loss::Retention),
        (number(after, READ_QUEUES) < number(before, READ_QUEUES), Loss::Queues),
        (is(before, MESSAGE_TYPE, LITE) && !is(after, MESSAGE_TYPE, LITE), Loss::LiteTopics),
        (parents.0.is_some() && parents.0 != parents.1, Loss::LiteOffsets),
    ];
    all.into_iter().filter_map(|(applies, loss)| applies.then_some(loss)).collect()
}

pub(super) fn is_compacted(settings: &Settings) -> bool {
    is(settings, CLEANUP_POLICY, COMPACTION)
}

fn is(settings: &Settings, name: &str, word: &str) -> bool {
    settings.get(name).is_some_and(|value| value == word)
}

fn unsupported(member: &Member, kind: Kind) -> String {
    let reason = match kind {
        Kind::PopMode => "has no pop consumption",
        Kind::ColdReadLimit => "has no flow control of cold reads",
        Kind::Policy | Kind::DefaultPolicy => "does not have access control 2.0 enabled",
        _ => "has no rate limits, which need RaptorMQ",
    };
    format!("{} {reason}; remove this entry, or list other brokers in it", member.label())
}

/// Rejects a setting that this broker lacks.
fn check_support(member: &Member, name: &str, value: &Value) -> Result<(), String> {
    let lacks = |feature: Feature| member.rocketmq_version.is_some_and(|version| !feature.is_in(version));
    let is_type = |word: &str| name == MESSAGE_TYPE && value == word;
    let is_elected = ["enableDLegerCommitLog", "enableControllerMode"].map(|key| member.is_enabled(key));
    let needed = match name {
        DEDUP_WINDOW if member.rocketmq_version.is_some() => "RaptorMQ",
        _ if (name.starts_with("lite.") || is_type(LITE)) && lacks(Feature::LiteTopics) => "RaptorMQ or RocketMQ 5.5",
        _ if (name == PRIORITY_FACTOR || is_type(PRIORITY)) && lacks(Feature::Priorities) => "RaptorMQ or RocketMQ 5.4",
        _ if name.contains('.') && lacks(Feature::TopicAttributes) => "RaptorMQ or RocketMQ 5",
        _ if fields::is_group_policy(name) && lacks(Feature::GroupPolicies) => "RaptorMQ or RocketMQ 5",
        _ if is_type("MIXED") && member.is_enabled("enableMixedMessageType") == Some(false) => {
            "enableMixedMessageType=true"
        }
        QUEUE_TYPE if member.rocketmq_version.is_none() && is_elected.contains(&Some(true)) => {
            "a broker that is not in DLedger or controller mode"
        }
        _ => return Ok(()),
    };
    Err(format!("{} does not support this, which needs {needed}; remove it", member.label()))
}

fn topic(member: &Member, name: &str, before: Option<&Settings>, after: &Settings) -> Result<(), String> {
    check_topic(name).map_err(|error| error.to_string())?;
    if member.is_internal_topic(name) {
        return Err("brokers manage system, retry and dead-letter topics themselves; remove it from the file".into());
    }
    let counts = |settings: &Settings| [READ_QUEUES, WRITE_QUEUES].map(|name| settings.get(name)?.as_i64());
    let (broker, is_static) = (member.label(), after.contains_key(STATIC));
    if is_static != before.is_some_and(|before| before.contains_key(STATIC)) {
        return Err(match is_static {
            true => format!("{broker} has no such static topic; create it first with mqadmin updateStaticTopic"),
            false => "this is a static topic; expected `static: true` in place of the queues".into(),
        });
    }
    if is_static && counts(after) != [None; 2] {
        return Err("a static topic has no queue counts here; change them with mqadmin updateStaticTopic".into());
    }
    if !is_static && counts(after).contains(&None) {
        return Err(format!("expected queues, or both {READ_QUEUES} and {WRITE_QUEUES}"));
    }
    if let Some(before) = before {
        if let Some(name) = [CLEANUP_POLICY, QUEUE_TYPE].iter().find(|name| before.get(**name) != after.get(**name)) {
            let value = before.get(*name).map(yaml::inline);
            let value = value.as_deref().or(fields::default(Kind::Topic, name)).unwrap_or_default();
            return Err(format!("{name} is {value} on {broker} and cannot be changed; keep it, or use a new topic"));
        }
        if is_compacted(before) && counts(before) != counts(after) {
            return Err(format!(
                "a change of a compacted topic's queues on {broker} would move its keys; keep the queue counts, or \
                 change them with mqadmin updateTopic"
            ));
        }
    }
    match conflict(after).filter(|found| before.and_then(conflict) != Some(*found)) {
        Some((one, other)) => Err(format!("{one} cannot be combined with {other}; remove one of the two")),
        None => Ok(()),
    }
}

/// The combinations of a topic's settings that RaptorMQ's brokers reject.
fn conflict(settings: &Settings) -> Option<(&'static str, &'static str)> {
    let has_special_type = is(settings, MESSAGE_TYPE, LITE) || is(settings, MESSAGE_TYPE, PRIORITY);
    let (compacted, special_type) = ("cleanup.policy COMPACTION", "message.type LITE or PRIORITY");
    let is_compacted = is_compacted(settings);
    let all = [
        (settings.contains_key(STATIC) && has_special_type, STATIC, special_type),
        (is_compacted && has_special_type, compacted, special_type),
        (is_compacted && is(settings, QUEUE_TYPE, BATCH_QUEUES), compacted, "queue.type BatchCQ"),
        (is_compacted && settings.get(RESERVE_TIME).and_then(Value::as_i64) > Some(0), compacted, RESERVE_TIME),
    ];
    all.into_iter().find_map(|(applies, one, other)| applies.then_some((one, other)))
}

fn limit(key: &Key, settings: &Settings) -> Result<(), String> {
    if settings.is_empty() {
        let names = Vec::from_iter(fields::of(key.kind).iter().map(|field| field.name));
        return Err(format!("expected {}; to remove the limit, remove this entry", names.join(" or ")));
    }
    let name = &key.name;
    match key.kind {
        Kind::ColdReadLimit => check_broker_group(name).map_err(|error| error.to_string()),
        _ if RateLimits::read(&format!("{name}:sendMessages=1")).is_some_and(|all| all.contains(name)) => Ok(()),
        _ => Err("expected \"*\" or a name of up to 255 bytes without any of ; , = *".into()),
    }
}

fn policy(member: &Member, key: &Key, settings: &Settings) -> Result<(), String> {
    if !settings.contains_key(DECISION) || !settings.contains_key(ACTIONS) {
        return Err("expected a decision (Allow or Deny) and actions, such as [Pub, Sub]".into());
    }
    let resource = key.resource.as_deref().unwrap_or_default();
    let stored = stored_resource(resource, settings).map_err(|error| error.to_string())?;
    if stored != resource {
        return Err(format!("brokers store this resource as {}; write it that way", yaml::word(&stored)));
    }
    match member.users.contains(&key.name) {
        true => Ok(()),
        false => Err(format!(
            "{} has no such user; the file holds no passwords, so create the user first with mqadmin createUser",
            member.label()
        )),
    }
}

/// Validates a policy entry as a broker does, and returns its resource as the broker would list it.
fn stored_resource(resource: &str, settings: &Settings) -> anyhow::Result<String> {
    let (mut users, subject) = (Users::default(), "User:anyone");
    users.create(&UserInfo { username: "anyone".into(), password: Some("unused".into()), ..UserInfo::default() })?;
    let policy = PolicyInfo { entries: vec![fields::to_policy(resource, settings)?], ..PolicyInfo::default() };
    users.put_acl(&AclInfo { subject: subject.into(), policies: vec![policy] })?;
    let policies = users.acl(subject)?.unwrap_or_default().policies;
    Ok(policies.into_iter().flat_map(|policy| policy.entries).map(|entry| entry.resource).collect())
}
