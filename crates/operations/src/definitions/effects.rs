//! Puts the items of a file to the [planner](plan), and collects the settings that have no effect.

use std::collections::BTreeMap;
use std::fmt;

use raptormq_client::Admin;
use raptormq_client::unstable::kv_table;
use raptormq_protocol::attributes::has_ordered_keys;
use raptormq_protocol::route::{COMPACTED_TOPICS, FIFO_TOPICS, parse_queue_counts};
use schemars::JsonSchema;
use serde::Serialize;

use super::fields::{self, STATIC};
use super::item::{Key, Kind, Settings, grouped};
use super::parse::{Definitions, Variant, wanted};
use super::plan::Change;
use super::state::{Member, is_internal_group};
use super::yaml;
use crate::enforcement::Unenforced;
use crate::failure::Result;
use crate::plan::{self, Cause, Ignored, Layout, Plan};
use crate::topics::fifo::{self, NewQueues, QueueChanges};

/// A setting in the file that has no effect, whether or not it changes.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "DefinitionWarning")]
pub(super) struct Warning {
    #[serde(flatten)]
    key: Key,
    brokers: Vec<String>,
    ignored: Ignored,
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}: {}", self.key.title(), self.brokers.join(", "), self.ignored)
    }
}

pub(super) fn layout(members: &[Member], key: &Key) -> Layout {
    let all = || members.iter().filter_map(|member| member.items.get(key));
    Layout {
        is_static: all().any(|settings| settings.contains_key(STATIC)),
        is_compacted: all().any(fields::is_compacted),
        is_fifo: members.iter().any(|member| member.topics.get(&key.name).is_some_and(has_ordered_keys)),
    }
}

/// The topics that are compacted on other brokers than these, which may be down, each with one such broker.
pub(super) async fn compacted_elsewhere(admin: &Admin, brokers: &[String]) -> Result<BTreeMap<String, String>> {
    let remembered = kv_table(admin, COMPACTED_TOPICS).await?.table;
    let topics = remembered.iter().filter_map(|(topic, counts)| {
        let (other, _) =
            parse_queue_counts(counts).find(|(name, _)| brokers.iter().all(|own| own.as_str() != *name))?;
        Some((topic.clone(), other.to_owned()))
    });
    Ok(topics.collect())
}

/// The plan for giving an item these settings. It is empty for other kinds than topics and groups, and for invalid values.
pub(super) fn of_update(member: &Member, key: &Key, layout: Layout, after: &Settings) -> Plan {
    let broker = Some(&member.broker);
    let layout = Layout { is_static: after.contains_key(STATIC), ..layout };
    let plan = match key.kind {
        Kind::Topic => member
            .topic_request(key, after)
            .map(|request| plan::topic(broker, layout, member.topics.get(&key.name), &request)),
        Kind::Group => {
            member.group_request(key, after).map(|request| plan::group(broker, member.groups.get(&key.name), &request))
        }
        _ => return Plan::default(),
    };
    plan.unwrap_or_default()
}

/// The plan for deleting an item wherever the file lacks it. `elsewhere` keeps it, and is not among the members.
pub(super) fn of_deletion(members: &[Member], key: &Key, variants: &[Variant], elsewhere: Option<&String>) -> Plan {
    let remaining = members.iter().find(|member| wanted(variants, &member.server.name).is_some());
    let remaining = remaining.map(|member| &member.server.name).or(elsewhere).map(String::as_str);
    match key.kind {
        Kind::Topic => plan::topic_deletion(&key.name, layout(members, key), remaining),
        Kind::Group => plan::group_deletion(&key.name),
        _ => Plan::default(),
    }
}

/// Why the plan of an update cannot be applied. A setting that the broker does not store would differ forever.
pub(super) fn problems(member: &Member, key: &Key, plan: &Plan) -> Vec<String> {
    let broker = member.label();
    let unsupported = plan.ignored.iter().filter_map(|Ignored { setting, cause }| {
        let Cause::Unsupported(needed) = cause else { return None };
        Some(format!("{key}.{}: {broker} does not support this, which needs {needed}; remove it", yaml::word(setting)))
    });
    // A compacted topic may be extended to another broker, with `--allow-data-loss`.
    let rejection = if member.items.contains_key(key) { plan.strict_rejection() } else { plan.rejection.clone() };
    let rejection = plan.conflict.clone().or(rejection);
    unsupported.chain(rejection.map(|rejection| format!("{key} on {broker}: {rejection}"))).collect()
}

pub(super) fn warnings(members: &[Member], file: &Definitions) -> Vec<Warning> {
    let mut warnings = Vec::new();
    for (key, variants) in &file.items {
        let is_unknown = limits_unknown_name(members, file, key);
        let mut found = Vec::new();
        for member in members.iter().filter(|member| member.is_master()) {
            let Some(settings) = wanted(variants, &member.server.name) else { continue };
            let unknown = |name: &String| Ignored { setting: name.clone(), cause: Cause::UnknownName };
            let ignored: Vec<Ignored> = match is_unknown {
                true => settings.keys().map(unknown).collect(),
                false => of_update(member, key, Layout::default(), settings).ignored,
            };
            found.extend(ignored.into_iter().map(|ignored| (ignored, member.label())));
        }
        let own = grouped(found).into_iter().map(|(ignored, brokers)| Warning { key: key.clone(), brokers, ignored });
        warnings.extend(own);
    }
    warnings
}

/// The brokers that store policies without enforcing them.
pub(super) fn unenforced(members: &[Member]) -> Vec<String> {
    members.iter().filter(|member| Unenforced::of(&member.broker.config).is_some()).map(Member::label).collect()
}

/// Why these updates must not be made: each would move keys of a FIFO topic that may have a backlog.
pub(super) async fn moved_keys(admin: &Admin, members: &[Member], updates: &[Change]) -> Result<Vec<String>> {
    let mut topics = BTreeMap::<&Key, QueueChanges>::new();
    for Change { key, after, targets, .. } in updates.iter().filter(|change| change.key.kind == Kind::Topic) {
        for member in targets.iter().map(|at| &members[*at]).filter(|member| member.is_master()) {
            let request = member.topic_request(key, after)?;
            topics.entry(key).or_default().insert(member.server.name.clone(), NewQueues::of(&request));
        }
    }
    if topics.is_empty() {
        return Ok(Vec::new());
    }

    // The brokers that have a topic may be down, or not be listed in the file.
    let remembered = kv_table(admin, FIFO_TOPICS).await?.table;
    let mut problems = Vec::new();
    for (key, changes) in topics {
        if !remembered.contains_key(&key.name) && !layout(members, key).is_fifo {
            continue;
        }
        if let Some(rejection) = fifo::rejection(admin, &key.name, &changes).await {
            problems.push(format!("{key}: {rejection}. Or keep the topic's current brokers and queues in its entry"));
        }
    }
    Ok(problems)
}

/// The ordered topics whose keys these updates move to other queues.
pub(super) fn reordered(members: &[Member], updates: &[Change]) -> Vec<String> {
    let mut topics = Vec::new();
    for Change { key, after, targets, .. } in updates {
        let is_ordered = |member: &Member| member.topics.get(&key.name).is_some_and(plan::keeps_order);
        let is_extended = key.kind == Kind::Topic
            && members.iter().any(is_ordered)
            && targets.iter().any(|at| !members[*at].topics.contains_key(&key.name));
        if is_extended || targets.iter().any(|at| of_update(&members[*at], key, Layout::default(), after).reorders) {
            topics.push(key.name.clone());
        }
    }
    topics.dedup();
    topics
}

/// Whether this is a limit for a topic or group that neither the file nor a broker has. A client may still create it.
fn limits_unknown_name(members: &[Member], file: &Definitions, key: &Key) -> bool {
    let name = key.name.as_str();
    let limited = match key.kind {
        _ if name == "*" => return false,
        Kind::TopicLimit if !members.iter().any(|member| member.is_internal_topic(name)) => Key::new(Kind::Topic, name),
        Kind::GroupLimit | Kind::ColdReadLimit if !is_internal_group(name) => Key::new(Kind::Group, name),
        _ => return false,
    };
    !file.items.contains_key(&limited) && !members.iter().any(|member| member.items.contains_key(&limited))
}
