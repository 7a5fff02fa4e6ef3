//! Detects policy changes that a broker accepts but that do not have the apparent effect. Brokers report success for
//! them, as RocketMQ's do, so tools check beforehand.

use raptormq_protocol::lite::QUEUE_PREFIX;
use raptormq_protocol::names::{LMQ_PREFIX, RETRY_PREFIX};

use super::policy::{self, Decision, Entry, PolicyType, Resource};
use super::{AclInfo, Result, UserError};
use crate::want::Kind;

impl AclInfo {
    /// Returns a warning, if any, about deleting the entry with this policy type and resource from these policies.
    /// Invalid input is left for the broker to reject.
    ///
    /// # Errors
    /// There is no such entry, but a Default entry for the resource that would continue to allow access.
    pub fn check_deletion(&self, policy_type: &str, resource: &str) -> Result<Option<String>> {
        let (Ok(entries), Ok(policy_type), Ok(resource)) =
            (policy::entries_of(self), PolicyType::parse(policy_type), Resource::parse(resource))
        else {
            return Ok(None);
        };
        check_default_allow(&entries, policy_type, &resource)?;
        let other = entries.iter().find(|entry| entry.resource == resource && entry.policy_type != policy_type);
        Ok(match (policy::find(&entries, policy_type, &resource), other) {
            (Some(_), None) => None,
            (Some(_), Some(other)) => Some(format!("{other} remains")),
            (None, Some(other)) => Some(format!("nothing to delete: there is only {other}")),
            (None, None) => Some(format!("nothing to delete: there is no entry for {resource}")),
        })
    }

    /// Returns warnings about adding the entries of `new` to these policies.
    pub fn check_addition(&self, new: &AclInfo) -> Vec<String> {
        let (Ok(entries), Ok(new)) = (policy::entries_of(self), policy::entries_of(new)) else { return Vec::new() };
        let warning = |entry: &Entry| {
            never_matches(&entry.resource)
                .or_else(|| leaves_default(&entries, entry))
                .or_else(|| replaces_other_actions(&entries, entry))
        };
        new.iter().filter_map(warning).collect()
    }
}

/// Rejects the deletion of a Custom entry that does not exist where a Default entry allows access. Custom is the type
/// of a request that names none, so the operator most likely means the entry that exists.
pub(super) fn check_default_allow(entries: &[Entry], policy_type: PolicyType, resource: &Resource) -> Result<()> {
    let default =
        policy::find(entries, PolicyType::Default, resource).filter(|entry| entry.decision == Decision::Allow);
    match (policy::find(entries, policy_type, resource), default) {
        (None, Some(default)) => Err(UserError(format!(
            "Nothing was deleted: there is only {default}. To delete it, name the policy type Default \
             (RaptorMQ's mqadmin: --policyType Default)."
        ))),
        _ => Ok(()),
    }
}

fn never_matches(resource: &Resource) -> Option<String> {
    let reason = match resource {
        Resource::Literal(Kind::Topic, name) | Resource::Prefixed(Kind::Topic, name)
            if name.starts_with(RETRY_PREFIX) =>
        {
            "a retry topic counts as its group, so name Group:NAME"
        }
        Resource::Literal(Kind::Topic, name) | Resource::Prefixed(Kind::Topic, name)
            if name.starts_with(QUEUE_PREFIX) =>
        {
            "a lite topic counts as its parent, so name that"
        }
        Resource::Literal(Kind::Topic | Kind::Group, name) | Resource::Prefixed(Kind::Topic | Kind::Group, name)
            if !name.starts_with(LMQ_PREFIX) && name.contains(|it: char| it == ':' || !it.is_ascii_graphic()) =>
        {
            "a name has no spaces, colons or characters outside ASCII; separate resources with a comma"
        }
        Resource::Literal(_, name) if name.contains('*') => "* is a wildcard only at the end of a name",
        _ => return None,
    };
    Some(format!("no request matches {resource}: {reason}"))
}

/// A Custom entry does not replace the Default entry of its resource, which still decides for the other actions.
fn leaves_default(entries: &[Entry], new: &Entry) -> Option<String> {
    let default = policy::find(entries, PolicyType::Default, &new.resource)?;
    let allows_more =
        !new.source_ips.is_empty() || policy::ACTIONS.into_iter().any(|action| default.has(action) && !new.has(action));
    (new.policy_type == PolicyType::Custom && default.decision == Decision::Allow && allows_more)
        .then(|| format!("{default} still applies where the Custom entry does not match"))
}

/// An entry with the same decision and other actions looks like an addition, but a resource has only one entry.
fn replaces_other_actions(entries: &[Entry], new: &Entry) -> Option<String> {
    let old = policy::find(entries, new.policy_type, &new.resource).filter(|old| old.decision == new.decision)?;
    let has_more = |one: &Entry, other: &Entry| policy::ACTIONS.into_iter().any(|it| one.has(it) && !other.has(it));
    (has_more(old, new) && has_more(new, old))
        .then(|| format!("this replaces {old}; to keep those actions, repeat the command with all of them"))
}
