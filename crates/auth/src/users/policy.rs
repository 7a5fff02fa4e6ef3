//! The entries of a user's policies, and which of them decides. Java: `AclAuthorizationHandler.java` since 5.3.4.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{AclInfo, PolicyEntryInfo, PolicyInfo, Result, UserError, one_of};
use crate::want::{Action, Kind, Want};

/// The actions that `All` includes.
pub(super) const ACTIONS: [Action; 7] =
    [Action::Pub, Action::Sub, Action::Create, Action::Update, Action::Delete, Action::Get, Action::List];

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Entry {
    pub(super) policy_type: PolicyType,
    pub(super) resource: Resource,
    pub(super) actions: Vec<Action>,
    /// Empty for every address.
    pub(super) source_ips: Vec<Source>,
    pub(super) decision: Decision,
}

/// The greater value takes precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) enum PolicyType {
    Default,
    Custom,
}

/// The greater one wins a tie.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Decision {
    Allow,
    Deny,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(super) enum Resource {
    /// `*`.
    Any,
    /// `Topic:order-*`, and `Topic:*`.
    Prefixed(Kind, String),
    /// `Topic:order`.
    Literal(Kind, String),
}

/// An address or a network, and how it was written.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(super) struct Source(IpNet, String);

/// The decision of the best matching entry: Custom before Default, then the narrowest resource, then Deny.
pub(super) fn decide(entries: &[Entry], want: Want<'_>, address: IpAddr) -> Option<Decision> {
    deciding(entries, want, Some(address)).map(|index| entries[index].decision)
}

fn deciding(entries: &[Entry], want: Want<'_>, address: Option<IpAddr>) -> Option<usize> {
    let matching = entries.iter().enumerate().filter(|(_, entry)| entry.resource.matches(want.kind, want.name));
    let applying = matching.filter(|(_, entry)| entry.applies_to(want.actions, address));
    let (index, best) = applying.max_by_key(|(_, entry)| entry.rank())?;
    let denies_a_topic = |entry: &Entry| {
        matches!(entry.resource, Resource::Prefixed(Kind::Topic, _) | Resource::Literal(Kind::Topic, _))
            && entry.decision == Decision::Deny
            && entry.applies_to(&[Action::Sub], address)
            && entry.rank() > best.rank()
    };
    // An entry for all topics does not cover those in which the messages of a denied topic wait.
    let is_for_all = best.rank().1 <= 1;
    let denial = (is_for_all && want.reads_every_topic()).then(|| entries.iter().position(denies_a_topic));
    denial.flatten().or(Some(index))
}

impl AclInfo {
    /// The entry that a broker applies when this user attempts `action` (such as `Pub`) on `resource` (such as
    /// `Topic:Orders`), and the policy that contains it. `None` means that no entry matches, which denies access.
    ///
    /// Without a `source` address, entries that are limited to some addresses do not match. A resource of an unknown
    /// type matches only `*`. An unknown action matches nothing, and entries that cannot be parsed are skipped.
    pub fn deciding_entry(
        &self,
        resource: &str,
        action: &str,
        source: Option<IpAddr>,
    ) -> Option<(&PolicyInfo, &PolicyEntryInfo)> {
        static ALL_ACTIONS: [Action; 8] = {
            use Action::{All, Create, Delete, Get, List, Pub, Sub, Update};
            [All, Pub, Sub, Create, Update, Delete, Get, List]
        };
        let action = one_of("action", action, &ALL_ACTIONS).ok()?;
        let actions = ALL_ACTIONS.chunks(1).find(|one| *one == [action])?;
        let want =
            resource.split_once(':').and_then(|(kind, name)| Some(Want::new(parse_kind(kind).ok()?, name, actions)));
        let source = source.map(|address| address.to_canonical());
        let entries = self.policies.iter().flat_map(|policy| policy.entries.iter().map(move |info| (policy, info)));
        let parse = |(policy, info): (&PolicyInfo, _)| Entry::parse(&policy.policy_type, info).ok();
        let (infos, mut parsed): (Vec<_>, Vec<_>) = entries.filter_map(|pair| Some((pair, parse(pair)?))).unzip();
        if want.is_none() {
            // Only `*` matches a resource of an unknown type.
            parsed.iter_mut().filter(|entry| entry.resource != Resource::Any).for_each(|entry| entry.actions.clear());
        }
        deciding(&parsed, want.unwrap_or(Want::new(Kind::Namespace, "", actions)), source).map(|index| infos[index])
    }
}

fn parse_kind(word: &str) -> Result<Kind> {
    one_of("resource type", word, &[Kind::Cluster, Kind::Namespace, Kind::Topic, Kind::Group])
}

/// The entries of a request, if all are understood.
pub(super) fn parse(policies: &[PolicyInfo]) -> Result<Vec<Entry>> {
    let all =
        policies.iter().flat_map(|policy| policy.entries.iter().map(|entry| Entry::parse(&policy.policy_type, entry)));
    let entries: Vec<Entry> = all.collect::<Result<_>>()?;
    if entries.is_empty() { Err("The policies is empty.".into()) } else { Ok(entries) }
}

/// The entries of a broker's response, which may have none.
pub(super) fn entries_of(acl: &AclInfo) -> Result<Vec<Entry>> {
    if acl.policies.iter().all(|policy| policy.entries.is_empty()) { Ok(Vec::new()) } else { parse(&acl.policies) }
}

/// The entry of this policy type and resource.
pub(super) fn find<'e>(entries: &'e [Entry], policy_type: PolicyType, resource: &Resource) -> Option<&'e Entry> {
    entries.iter().find(|entry| entry.policy_type == policy_type && entry.resource == *resource)
}

/// Formats actions as a comma-separated list, as `mqadmin` accepts them.
pub(super) fn listed(actions: &[Action]) -> String {
    actions.iter().map(|action| format!("{action:?}")).collect::<Vec<_>>().join(",")
}

/// The new entries for a policy type and resource replace the old ones in order, and the rest are added. They never
/// replace each other: as in RocketMQ, a resource can have both a Deny and an Allow.
pub(super) fn merge(entries: &mut Vec<Entry>, new: Vec<Entry>) {
    let key = |entry: &Entry| (entry.policy_type, entry.resource.clone());
    let mut old_places: HashMap<_, VecDeque<usize>> = HashMap::new();
    for (place, entry) in entries.iter().enumerate() {
        old_places.entry(key(entry)).or_default().push_back(place);
    }
    let mut last_places: HashMap<_, usize> = HashMap::new();
    for entry in new {
        let name = key(&entry);
        let is_repeated = last_places.get(&name).is_some_and(|place| entries[*place] == entry);
        if is_repeated {
            continue;
        }
        let place = old_places.get_mut(&name).and_then(VecDeque::pop_front).unwrap_or(entries.len());
        last_places.insert(name, place);
        match entries.get_mut(place) {
            Some(old) => *old = entry,
            None => entries.push(entry),
        }
    }
}

/// The entries whose resource contains this text, for a response.
pub(super) fn show(entries: &[Entry], resource_part: &str) -> Vec<PolicyInfo> {
    let policies = [PolicyType::Custom, PolicyType::Default].into_iter().map(|policy_type| {
        let of_type = entries.iter().filter(|entry| entry.policy_type == policy_type).map(Entry::info);
        let entries = of_type.filter(|entry| entry.resource.contains(resource_part)).collect();
        PolicyInfo { policy_type: format!("{policy_type:?}"), entries }
    });
    policies.filter(|policy| !policy.entries.is_empty()).collect()
}

impl Entry {
    /// An entry without actions, which no request can create.
    pub(super) fn placeholder() -> Entry {
        Entry {
            policy_type: PolicyType::Default,
            resource: Resource::Any,
            actions: Vec::new(),
            source_ips: Vec::new(),
            decision: Decision::Deny,
        }
    }

    fn parse(policy_type: &str, info: &PolicyEntryInfo) -> Result<Entry> {
        use Action::{All, Create, Delete, Get, List, Pub, Sub, Update};
        let action = |word: &String| match word.eq_ignore_ascii_case("Any") {
            true => Err("The actions can not be Any.".into()),
            false => one_of("action", word, &[All, Pub, Sub, Create, Update, Delete, Get, List]),
        };
        if info.actions.is_empty() {
            return Err("The actions is empty.".into());
        }
        let entry = Entry {
            policy_type: PolicyType::parse(policy_type)?,
            resource: Resource::parse(&info.resource)?,
            actions: info.actions.iter().map(action).collect::<Result<_>>()?,
            source_ips: info.source_ips.iter().cloned().map(Source::try_from).collect::<Result<_>>()?,
            decision: one_of("decision", &info.decision, &[Decision::Allow, Decision::Deny])
                .map_err(|_| "The decision is null or illegal. Expected Allow or Deny.")?,
        };
        // A prefix ends at the first `*`, so `Topic:*test*` would allow every topic.
        let is_cut =
            matches!(entry.resource, Resource::Prefixed(..)) && info.resource.trim_end_matches('*').contains('*');
        if is_cut && entry.decision == Decision::Allow {
            return Err(UserError(format!(
                "The resource {:?} would allow all of {}. Use * only at the end of a name.",
                info.resource, entry.resource
            )));
        }
        Ok(entry)
    }

    /// Whether the entry covers one of these actions from this address.
    #[inline]
    fn applies_to(&self, actions: &[Action], address: Option<IpAddr>) -> bool {
        let has_address = |source: &Source| address.is_some_and(|address| source.0.contains(&address));
        self.actions.iter().any(|action| *action == Action::All || actions.contains(action))
            && (self.source_ips.is_empty() || self.source_ips.iter().any(has_address))
    }

    pub(super) fn has(&self, action: Action) -> bool {
        self.actions.contains(&action) || self.actions.contains(&Action::All)
    }

    /// Of the entries that match a request, the one with the greatest rank decides.
    pub(super) fn rank(&self) -> (PolicyType, usize, Decision) {
        let narrowness = match &self.resource {
            Resource::Any => 0,
            Resource::Prefixed(_, prefix) => 1 + prefix.len(),
            Resource::Literal(..) => usize::MAX,
        };
        (self.policy_type, narrowness, self.decision)
    }

    pub(super) fn info(&self) -> PolicyEntryInfo {
        PolicyEntryInfo {
            resource: self.resource.clone().into(),
            actions: self.actions.iter().map(|action| format!("{action:?}")).collect(),
            source_ips: self.source_ips.iter().cloned().map(String::from).collect(),
            decision: format!("{:?}", self.decision),
        }
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Entry { policy_type, resource, actions, source_ips, decision } = self;
        let sources: Vec<&str> = source_ips.iter().map(|source| source.1.as_str()).collect();
        let from = if sources.is_empty() { String::new() } else { format!(" from {}", sources.join(",")) };
        write!(f, "the {policy_type:?} entry [{decision:?} {} on {resource}{from}]", listed(actions))
    }
}

impl PolicyType {
    pub(super) fn parse(word: &str) -> Result<PolicyType> {
        match word {
            "" => Ok(PolicyType::Custom),
            word => one_of("policy type", word, &[PolicyType::Custom, PolicyType::Default]),
        }
    }
}

impl Resource {
    pub(super) fn parse(text: &str) -> Result<Resource> {
        let (kind, name) = text.split_once(':').unwrap_or_default();
        match (parse_kind(kind), name.split_once('*')) {
            _ if text == "*" => Ok(Resource::Any),
            (Ok(kind), Some((prefix, _))) if name.ends_with('*') => Ok(Resource::Prefixed(kind, prefix.to_owned())),
            (Ok(kind), _) if !name.is_empty() => Ok(Resource::Literal(kind, name.to_owned())),
            _ => Err(UserError(format!(
                "The resource is null. Expected Topic:NAME, Group:NAME, Cluster:NAME or *, not {text:?}."
            ))),
        }
    }

    fn matches(&self, wanted: Kind, name: &str) -> bool {
        match self {
            Resource::Any => true,
            Resource::Prefixed(kind, prefix) => *kind == wanted && name.starts_with(prefix),
            Resource::Literal(kind, literal) => *kind == wanted && literal == name,
        }
    }

    /// Whether it matches everything that `other` matches.
    pub(super) fn covers(&self, other: &Resource) -> bool {
        match (self, other) {
            (Resource::Literal(..), _) | (_, Resource::Any) => self == other,
            (_, Resource::Prefixed(kind, name) | Resource::Literal(kind, name)) => self.matches(*kind, name),
        }
    }

    /// Whether it matches some resources of this kind.
    pub(super) fn is_of(&self, wanted: Kind) -> bool {
        match self {
            Resource::Any => true,
            Resource::Prefixed(kind, _) | Resource::Literal(kind, _) => *kind == wanted,
        }
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Resource::Any => f.write_str("*"),
            Resource::Prefixed(kind, prefix) => write!(f, "{kind:?}:{prefix}*"),
            Resource::Literal(kind, name) => write!(f, "{kind:?}:{name}"),
        }
    }
}

impl TryFrom<String> for Resource {
    type Error = UserError;

    fn try_from(text: String) -> Result<Resource> {
        Resource::parse(&text)
    }
}

impl From<Resource> for String {
    fn from(resource: Resource) -> String {
        resource.to_string()
    }
}

impl Source {
    /// Whether it includes every address of `other`.
    pub(super) fn covers(&self, other: &Source) -> bool {
        self.0.contains(&other.0)
    }
}

impl TryFrom<String> for Source {
    type Error = UserError;

    fn try_from(text: String) -> Result<Source> {
        match text.parse::<IpNet>().or_else(|_| text.parse().map(|address: IpAddr| address.to_canonical().into())) {
            Ok(network) => Ok(Source(network, text)),
            Err(_) if text.trim().is_empty() => Err("The source ip is empty.".into()),
            Err(_) => Err(UserError(format!(
                "The source ip is invalid. Expected one like 10.0.0.1 or 10.0.0.0/8, not {text:?}."
            ))),
        }
    }
}

impl From<Source> for String {
    fn from(source: Source) -> String {
        source.1
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The resource of the deciding entry.
    fn deciding(resource: &str, action: &str, source: &str) -> Option<String> {
        let entry = |resource, action, ips: &[&str]| json!({ "resource": resource, "actions": [action], "sourceIps": ips, "decision": "Allow" });
        let custom = [
            entry("Topic:pay", "Pub", &["10.0.0.0/8"]),
            entry("Topic:pay*", "Pub", &[]),
            entry("Topic:%RETRY%g", "All", &[]),
            entry("Group:g", "Sub", &[]),
        ];
        let acl: AclInfo = serde_json::from_value(json!({ "policies": [
            { "policyType": "Default", "entries": [entry("*", "All", &[])] },
            { "policyType": "Custom", "entries": custom },
        ] }))
        .unwrap();
        acl.deciding_entry(resource, action, source.parse().ok()).map(|(_, entry)| entry.resource.clone())
    }

    #[test]
    fn the_narrowest_custom_entry_that_applies_decides() {
        for (action, source, expected) in [
            ("Pub", "10.9.9.9", "Topic:pay"),
            ("Pub", "::ffff:10.9.9.9", "Topic:pay"),
            ("Pub", "11.0.0.1", "Topic:pay*"),
            ("Pub", "", "Topic:pay*"),
            ("Sub", "", "*"),
        ] {
            assert_eq!(deciding("Topic:pay", action, source).as_deref(), Some(expected), "{action} from {source}");
        }
        assert_eq!(deciding("pay", "Pub", "").as_deref(), Some("*"));
        assert_eq!(deciding("Topic:pay", "Publish", ""), None);
    }

    #[test]
    fn a_retry_topic_is_checked_as_its_group() {
        for (action, expected) in [("Pub", "Group:g"), ("Sub", "Group:g"), ("Get", "*")] {
            assert_eq!(deciding("Topic:%RETRY%g", action, "").as_deref(), Some(expected), "{action}");
        }
    }
}
