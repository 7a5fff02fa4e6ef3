//! Producer and consumer roles: the ordinary policy entries that each needs, and how to grant or revoke them.

use raptormq_protocol::group_names::is_legal_for_group;
use raptormq_protocol::names::{REPLY_TOPIC_SUFFIX, RETRY_PREFIX, TRACE_TOPIC, has_legal_characters};

use super::policy::{self, Decision, Entry, PolicyType, Resource, Source};
use super::{AclInfo, PolicyInfo, Result, UserError, UserInfo};
use crate::want::Action::{self, Get, Pub, Sub};
use crate::want::Kind;

/// Pub covers sending, recalling, route queries, ending a transaction, and transaction checks.
const PRODUCE: &[Action] = &[Pub];
/// Get is needed to query a queue's first and last offset, and to search an offset by time. A retry topic counts as its
/// group, so the group needs both actions too.
const CONSUME: &[Action] = &[Sub, Get];
const NAME_BYTES_MAX: usize = 255;

/// The permissions that every official client needs to produce to some topics, or to consume them as a group.
///
/// A name that ends in `*` is a prefix.
#[derive(Clone, Debug)]
pub struct ClientRole {
    actions: &'static [Action],
    topics: Vec<Resource>,
    group: Option<Resource>,
    trace_topic: Option<Resource>,
    replies: bool,
    source_ips: Vec<Source>,
}

/// Whether a role is granted or revoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RoleChange {
    /// Adds the role's actions to the user's entries.
    Grant,
    /// Removes them.
    Revoke,
}

/// The requests that carry out a [`RoleChange`] at one broker, and what the operator should know about it.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RolePlan {
    /// The Custom entries to create or replace.
    pub put: Option<AclInfo>,
    /// The resources whose Custom entries are to be deleted.
    pub delete: Vec<String>,
    /// Each changed entry in a few words, such as `+Sub,Get on Topic:Orders`.
    pub changes: Vec<String>,
    /// Warnings about the limits or side effects of the change.
    pub warnings: Vec<String>,
    /// Why the user can still act in a role after it is revoked.
    pub still_allowed: Option<String>,
    subject: String,
    /// The Custom entry of each of the role's resources after the change.
    target: Vec<(Resource, Option<Entry>)>,
}

impl ClientRole {
    /// May send to these topics, also in transactions, and write traces.
    ///
    /// # Errors
    /// A name is invalid.
    pub fn producer(topics: &[impl AsRef<str>]) -> Result<ClientRole> {
        let mut resources = Vec::new();
        for topic in topics {
            let topic = resource(Kind::Topic, topic.as_ref())?;
            if !resources.contains(&topic) {
                resources.push(topic);
            }
        }
        Ok(ClientRole {
            actions: PRODUCE,
            topics: resources,
            group: None,
            trace_topic: Some(resource(Kind::Topic, TRACE_TOPIC)?),
            replies: false,
            source_ips: Vec::new(),
        })
    }

    /// May consume these topics as this group, with retries and dead-lettering, and write traces. Only a role that is
    /// to be revoked may lack the topics or the group.
    ///
    /// # Errors
    /// A name is invalid.
    pub fn consumer(topics: &[impl AsRef<str>], group: Option<&str>) -> Result<ClientRole> {
        let group = group.map(|group| resource(Kind::Group, group)).transpose()?;
        Ok(ClientRole { actions: CONSUME, group, ..ClientRole::producer(topics)? })
    }

    /// The role of this name, `producer` or `consumer`.
    ///
    /// # Errors
    /// The role is unknown, a name is invalid, or a producer is given a group.
    pub fn named(role: &str, topics: &[impl AsRef<str>], group: Option<&str>) -> Result<ClientRole> {
        match (role.to_ascii_lowercase().as_str(), group) {
            ("producer", None) => ClientRole::producer(topics),
            ("producer", Some(_)) => Err("producer groups have no permissions; omit the group".into()),
            ("consumer", _) => ClientRole::consumer(topics, group),
            _ => Err(UserError(format!("the role {role:?} is unknown; expected producer or consumer"))),
        }
    }

    /// Writes traces to this topic instead of `RMQ_SYS_TRACE_TOPIC`, or writes none.
    ///
    /// # Errors
    /// The name is invalid.
    pub fn with_trace_topic(self, topic: Option<&str>) -> Result<ClientRole> {
        Ok(ClientRole { trace_topic: topic.map(|topic| resource(Kind::Topic, topic)).transpose()?, ..self })
    }

    /// May also reply to request messages. A producer needs nothing more to send them.
    ///
    /// # Errors
    /// The role is a producer's.
    pub fn with_replies(self) -> Result<ClientRole> {
        match self.is_consumer() {
            true => Ok(ClientRole { replies: true, ..self }),
            false => Err("only a consumer replies; a producer needs no further permission to send requests".into()),
        }
    }

    /// Limits new entries to these addresses and networks.
    ///
    /// # Errors
    /// One of them is invalid.
    pub fn with_source_ips(self, source_ips: &[impl AsRef<str>]) -> Result<ClientRole> {
        let source_ips = source_ips.iter().map(|text| Source::try_from(text.as_ref().to_owned()));
        Ok(ClientRole { source_ips: source_ips.collect::<Result<_>>()?, ..self })
    }

    /// Checks that the role names all that this change needs.
    ///
    /// # Errors
    /// A topic or the group is missing.
    pub fn check(&self, change: RoleChange) -> Result<()> {
        match (change, self.topics.is_empty(), &self.group) {
            (RoleChange::Revoke, true, None) if self.is_consumer() => Err("name a topic, a group or both".into()),
            (RoleChange::Revoke, true, Some(_)) => Ok(()),
            (_, true, _) => Err("name at least one topic".into()),
            (RoleChange::Grant, _, None) if self.is_consumer() => Err("a consumer needs a group; name one".into()),
            _ => Ok(()),
        }
    }

    /// Plans a change for a user who has the entries of `acl` at a broker of this cluster.
    ///
    /// # Errors
    /// The role is incomplete, or an existing entry conflicts with a grant or is not understood.
    pub fn plan(&self, change: RoleChange, cluster: &str, user: &UserInfo, acl: &AclInfo) -> Result<RolePlan> {
        self.check(change)?;
        let before = policy::entries_of(acl)?;
        let (mut after, mut plan) = (before.clone(), RolePlan::default());
        let needs = self.needs(change, cluster);
        let is_super = user.user_type.as_deref().is_some_and(|kind| kind.eq_ignore_ascii_case("Super"));
        match change {
            RoleChange::Grant => {
                for (resource, actions) in &needs {
                    self.grant(&mut after, resource, actions, &mut plan.warnings)?;
                }
                if is_super {
                    plan.warnings.push("policies do not limit a Super user".to_owned());
                }
                if user.user_status.as_deref().is_some_and(|status| status.eq_ignore_ascii_case("disable")) {
                    plan.warnings.push("the user is disabled".to_owned());
                }
            }
            RoleChange::Revoke => {
                self.revoke(&mut after, &reply_topic(cluster), &mut plan.warnings);
                plan.still_allowed = match is_super {
                    true => Some("a Super user may do everything; change the user's type".to_owned()),
                    false => self.still_allowed(&self.with_later_entries(&before, &after)),
                };
            }
        }
        plan.subject = format!("User:{}", user.username);
        for (resource, _) in needs {
            if plan.target.iter().all(|(known, _)| *known != resource) {
                let entry = custom(&after, &resource).cloned();
                plan.target.push((resource, entry));
            }
        }
        plan.compared_with(&before)
    }

    /// The entries that a broker has after a revocation. Unless a plan deletes all entries of a resource, it changes
    /// only the first.
    fn with_later_entries(&self, before: &[Entry], after: &[Entry]) -> Vec<Entry> {
        let mut all = after.to_vec();
        for resource in self.named_resources().filter(|resource| custom(after, resource).is_some()) {
            let own =
                before.iter().filter(|entry| entry.policy_type == PolicyType::Custom && entry.resource == *resource);
            all.extend(own.skip(1).cloned());
        }
        all
    }

    fn is_consumer(&self) -> bool {
        self.actions == CONSUME
    }

    /// The topics and the group.
    fn named_resources(&self) -> impl Iterator<Item = &Resource> {
        self.topics.iter().chain(&self.group)
    }

    fn needs(&self, change: RoleChange, cluster: &str) -> Vec<(Resource, &'static [Action])> {
        let reply = (self.replies || change == RoleChange::Revoke).then(|| reply_topic(cluster));
        let shared = self.trace_topic.clone().into_iter().chain(reply).map(|topic| (topic, PRODUCE));
        self.named_resources().map(|resource| (resource.clone(), self.actions)).chain(shared).collect()
    }

    fn grant(
        &self,
        entries: &mut Vec<Entry>,
        resource: &Resource,
        actions: &[Action],
        warnings: &mut Vec<String>,
    ) -> Result<()> {
        let mut entry = custom(entries, resource).cloned().unwrap_or_else(|| Entry {
            policy_type: PolicyType::Custom,
            resource: resource.clone(),
            actions: Vec::new(),
            source_ips: self.source_ips.clone(),
            decision: Decision::Allow,
        });
        if entry.decision == Decision::Deny {
            return Err(conflict(&entry));
        }
        let missing: Vec<Action> = actions.iter().copied().filter(|action| !entry.has(*action)).collect();
        let is_within = |some: &[Source], others: &[Source]| some.iter().all(|source| others.contains(source));
        let is_as_requested = self.source_ips.is_empty()
            || (!entry.source_ips.is_empty() && is_within(&entry.source_ips, &self.source_ips));
        let is_allowed = |source| entry.source_ips.is_empty() || entry.source_ips.iter().any(|own| own.covers(source));
        // The entries for traces and replies are shared by roles with different addresses, and get a warning instead.
        let excludes_requested =
            self.named_resources().any(|named| named == resource) && !self.source_ips.iter().all(is_allowed);
        if excludes_requested || (!is_as_requested && !missing.is_empty()) {
            return Err(UserError(format!(
                "nothing was changed: {entry} has other source addresses, and a resource has only one Custom entry; \
                 change its addresses with updateAcl, or grant the role without addresses to keep them"
            )));
        }
        if !is_within(&self.source_ips, &entry.source_ips) || !is_within(&entry.source_ips, &self.source_ips) {
            warnings.push(format!("{entry} keeps its source addresses"));
        }
        let denials = entries.iter().filter(|other| other.decision == Decision::Deny);
        for denial in denials.filter(|denial| actions.iter().any(|action| denial.has(*action))) {
            let is_custom = denial.policy_type == PolicyType::Custom;
            if is_custom && resource.covers(&denial.resource) {
                warnings.push(format!("{denial} still applies"));
            } else if denial.resource.covers(resource) || resource.covers(&denial.resource) {
                let is_new = missing.iter().any(|action| denial.has(*action));
                if is_new && entry.source_ips.is_empty() && !denial.source_ips.is_empty() {
                    return Err(UserError(format!(
                        "nothing was changed: an entry for {resource} would admit the addresses that {denial} blocks; \
                         name the source addresses of the role"
                    )));
                }
                let caveat = if is_custom { ", except perhaps at RocketMQ brokers up to 5.3.3" } else { "" };
                warnings.push(format!("the entry for {resource} takes precedence over {denial}{caveat}"));
            }
        }
        entry.actions.extend(missing);
        policy::merge(entries, vec![entry]);
        Ok(())
    }

    /// Entries do not record the role that they were made for. The entries for traces and replies stay for as long as
    /// the user has another role that could use them.
    fn revoke(&self, entries: &mut Vec<Entry>, reply_topic: &Resource, warnings: &mut Vec<String>) {
        let kept = self.needed_by_other_roles(entries);
        for resource in self.named_resources() {
            if !kept.contains(resource) {
                remove_actions(entries, resource, self.actions);
            } else if let Some(entry) = custom(entries, resource).filter(|entry| entry.decision == Decision::Allow) {
                warnings.push(format!("{entry} stays for another consumer role; to remove it, revoke it alone"));
            }
        }
        let allowed = |entries: &[Entry], kind, action| -> Vec<String> {
            let is_shared =
                |resource: &Resource| resource == reply_topic || Some(resource) == self.trace_topic.as_ref();
            let allowing = entries.iter().filter(|entry| entry.decision == Decision::Allow && entry.has(action));
            let of_kind = allowing.map(|entry| &entry.resource).filter(|resource| resource.is_of(kind));
            of_kind.filter(|resource| !is_shared(resource)).map(Resource::to_string).collect()
        };
        let produced = allowed(entries, Kind::Topic, Pub);
        let (consumed, groups) = (allowed(entries, Kind::Topic, Sub), allowed(entries, Kind::Group, Sub));
        if self.is_consumer() && consumed.is_empty() {
            remove_actions(entries, reply_topic, PRODUCE);
        }
        if let Some(topic) = self.trace_topic.as_ref().filter(|_| produced.is_empty() && consumed.is_empty()) {
            remove_actions(entries, topic, PRODUCE);
        }
        match (self.is_consumer(), consumed.is_empty(), groups.is_empty()) {
            (true, false, true) => warnings.push(format!("no group is left to consume {}", consumed.join(", "))),
            (true, true, false) => warnings.push(format!("no topic is left for {}", groups.join(", "))),
            _ => {}
        }
        let action = self.actions[0];
        for entry in entries.iter().filter(|entry| entry.decision == Decision::Allow && entry.has(action)) {
            if self.named_resources().any(|named| *named != entry.resource && named.covers(&entry.resource)) {
                warnings.push(format!("{entry} still applies"));
            }
        }
    }

    /// The resources of this consumer role that must be kept when it is revoked: its group if the user has other topics
    /// but no other group, or its topics if the user has other groups but no other topic. Nothing is kept unless
    /// removing the remaining resources is enough to end the role.
    fn needed_by_other_roles(&self, entries: &[Entry]) -> &[Resource] {
        let (topics, group) = (self.topics.as_slice(), self.group.as_slice());
        let is_own = |entry: &Entry| {
            entry.policy_type == PolicyType::Custom && self.named_resources().any(|named| *named == entry.resource)
        };
        let others =
            entries.iter().filter(|entry| entry.decision == Decision::Allow && entry.has(Sub) && !is_own(entry));
        let others: Vec<&Resource> = others.map(|entry| &entry.resource).collect();
        let (kept, removed) = match [Kind::Topic, Kind::Group].map(|kind| others.iter().any(|other| other.is_of(kind)))
        {
            [true, false] => (group, topics),
            [false, true] => (topics, group),
            _ => return &[],
        };
        let remains = |resource: &Resource| others.iter().any(|other| other.covers(resource) || resource.covers(other));
        if removed.is_empty() || removed.iter().any(remains) { &[] } else { kept }
    }

    /// Returns a warning if the revocation is ineffective: the remaining entries still allow the role, from at least
    /// one address, on one of its topics and on its group. The warning names those entries.
    fn still_allowed(&self, entries: &[Entry]) -> Option<String> {
        let allowing = |resource: &Resource| {
            let matching = entries.iter().filter(|entry| entry.has(self.actions[0]) && entry.resource.covers(resource));
            let counting = matching.filter(|entry| entry.decision == Decision::Allow || entry.source_ips.is_empty());
            counting.max_by_key(|entry| entry.rank()).filter(|entry| entry.decision == Decision::Allow)
        };
        let mut found = Vec::new();
        if !self.topics.is_empty() {
            found.push(self.topics.iter().find_map(allowing)?.to_string());
        }
        if let Some(group) = &self.group {
            found.push(allowing(group)?.to_string());
        }
        found.dedup();
        Some(format!("the user keeps the role through {}; change or delete that", found.join(" and ")))
    }
}

impl RolePlan {
    /// The plan that gives a slave with the entries of `acl` the same entries for the role as its master. A slave may
    /// be behind, and in a DLedger group it forwards changes, so a plan based on its entries could undo a recent
    /// change.
    ///
    /// # Errors
    /// An existing entry conflicts with the role or is not understood.
    pub fn for_slave(&self, acl: &AclInfo) -> Result<RolePlan> {
        let plan = RolePlan { subject: self.subject.clone(), target: self.target.clone(), ..RolePlan::default() };
        plan.compared_with(&policy::entries_of(acl)?)
    }

    /// Fills in the requests that lead from these entries to the target.
    fn compared_with(mut self, entries: &[Entry]) -> Result<RolePlan> {
        let mut put = Vec::new();
        for (resource, new) in &self.target {
            let (old, new) = (custom(entries, resource), new.as_ref());
            match (old, new) {
                _ if old == new => continue,
                (Some(old), None) if old.decision == Decision::Deny => continue,
                (Some(old), Some(new)) if old.decision == Decision::Deny && new.decision == Decision::Allow => {
                    return Err(conflict(old));
                }
                (_, Some(new)) => put.push(new.info()),
                (_, None) => self.delete.push(resource.to_string()),
            }
            let difference = |sign, one: Option<&Entry>, other: Option<&Entry>| {
                let actions = policy::ACTIONS.into_iter().filter(|action| one.is_some_and(|one| one.has(*action)));
                let actions: Vec<_> = actions.filter(|action| !other.is_some_and(|other| other.has(*action))).collect();
                (!actions.is_empty()).then(|| format!("{sign}{} on {resource}", policy::listed(&actions)))
            };
            let changes: Vec<_> =
                [difference('+', new, old), difference('-', old, new)].into_iter().flatten().collect();
            self.changes.extend(if changes.is_empty() {
                vec![format!("the master's entry for {resource}")]
            } else {
                changes
            });
        }
        self.put = (!put.is_empty()).then(|| AclInfo {
            subject: self.subject.clone(),
            policies: vec![PolicyInfo { policy_type: format!("{:?}", PolicyType::Custom), entries: put }],
        });
        Ok(self)
    }
}

fn resource(kind: Kind, name: &str) -> Result<Resource> {
    let (what, stem) = (format!("{kind:?}").to_lowercase(), name.strip_suffix('*').unwrap_or(name));
    let is_legal = has_legal_characters(stem) || kind == Kind::Group && is_legal_for_group(stem);
    if name.is_empty() || name.len() > NAME_BYTES_MAX || !is_legal {
        return Err(UserError(format!(
            "the {what} {name:.NAME_BYTES_MAX$} is invalid; expected 1 to {NAME_BYTES_MAX} letters, digits, %, |, _ or -, and * only at the end"
        )));
    }
    if name.starts_with(RETRY_PREFIX) {
        return Err(UserError(format!(
            "the {what} {name} is a retry topic, which is part of its group's consumer role"
        )));
    }
    Resource::parse(&format!("{kind:?}:{name}"))
}

fn reply_topic(cluster: &str) -> Resource {
    Resource::Literal(Kind::Topic, format!("{cluster}{REPLY_TOPIC_SUFFIX}"))
}

fn custom<'e>(entries: &'e [Entry], resource: &Resource) -> Option<&'e Entry> {
    policy::find(entries, PolicyType::Custom, resource)
}

fn conflict(denial: &Entry) -> UserError {
    UserError(format!("nothing was changed: {denial} conflicts with the role; delete that entry to grant the role"))
}

/// An entry without actions is deleted. A Deny is left as it is.
fn remove_actions(entries: &mut Vec<Entry>, resource: &Resource, actions: &[Action]) {
    entries.retain_mut(|entry| {
        if (entry.policy_type, &entry.resource, entry.decision) != (PolicyType::Custom, resource, Decision::Allow) {
            return true;
        }
        if entry.actions.contains(&Action::All) {
            entry.actions = policy::ACTIONS.to_vec();
        }
        entry.actions.retain(|action| !actions.contains(action));
        !entry.actions.is_empty()
    });
}
