//! The permissions that requests need: an action on a resource.

use std::fmt;

use raptormq_protocol::lite::split_queue_name;
use raptormq_protocol::names::{GROUP_TOPIC_BYTES_MAX, group_of_retry_topic};
use raptormq_protocol::state::WAITING_TOPICS;
use serde::{Deserialize, Serialize};

/// What can be done with a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Action {
    All,
    Pub,
    Sub,
    Create,
    Update,
    Delete,
    Get,
    List,
}

/// The type of a resource. No request needs a permission on a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    Cluster,
    Namespace,
    Topic,
    Group,
}

/// A permission that a request needs: one of some actions on a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Want<'n> {
    pub(crate) kind: Kind,
    /// `*` means every resource of this kind.
    pub(crate) name: &'n str,
    pub(crate) actions: &'static [Action],
}

impl<'n> Want<'n> {
    /// To send to a topic.
    pub fn publish(topic: &'n str) -> Want<'n> {
        Want::new(Kind::Topic, topic, &[Action::Pub])
    }

    /// To consume a topic.
    pub fn subscribe(topic: &'n str) -> Want<'n> {
        Want::new(Kind::Topic, topic, &[Action::Sub])
    }

    /// To change the offsets in a topic.
    pub fn update(topic: &'n str) -> Want<'n> {
        Want::new(Kind::Topic, topic, &[Action::Update])
    }

    /// To consume in a group.
    pub fn group(group: &'n str) -> Want<'n> {
        Want::new(Kind::Group, group, &[Action::Sub])
    }

    /// To query a topic's route.
    pub fn route(topic: &'n str) -> Want<'n> {
        Want::new(Kind::Topic, topic, &[Action::Pub, Action::Sub])
    }

    /// To see a message of a topic.
    pub fn read(topic: &'n str) -> Want<'n> {
        Want::new(Kind::Topic, topic, &[Action::Sub, Action::Get])
    }

    /// A topic's name is replaced by its [`resource`]. The consumers of a group send to its retry topic.
    pub(crate) fn new(kind: Kind, name: &'n str, actions: &'static [Action]) -> Want<'n> {
        match (kind == Kind::Topic).then(|| resource(name)) {
            Some((Kind::Group, group)) if actions == [Action::Pub] => Want::group(group),
            Some((kind, name)) => Want { kind, name, actions },
            None => Want { kind, name, actions },
        }
    }

    /// Whether it asks for the messages of a topic in which those of all topics wait. A wildcard or a default must not
    /// grant that to somebody who is denied one of them.
    pub(crate) fn reads_every_topic(&self) -> bool {
        self.kind == Kind::Topic && self.actions.first() == Some(&Action::Sub) && WAITING_TOPICS.contains(&self.name)
    }
}

/// The resource whose permissions apply to a topic name, in both versions of access control: the group of a retry topic,
/// the parent of a lite topic's queue, and otherwise the topic itself. That includes LMQs, dead-letter topics and static
/// topics.
pub(crate) fn resource(topic: &str) -> (Kind, &str) {
    match split_queue_name(topic) {
        Some((parent, _)) => (Kind::Topic, parent),
        None => group_of_retry_topic(topic).map_or((Kind::Topic, topic), |group| (Kind::Group, group)),
    }
}

/// Each group and topic whose pop retry topic, `%RETRY%group_topic` or `%RETRY%group+topic`, would have this name.
pub fn pop_retry_owners(name: &str) -> impl Iterator<Item = (&str, &str)> + Clone {
    let rest = group_of_retry_topic(name).unwrap_or_default();
    // No group has a longer name, so this only bounds the work for an invalid request.
    let separators = rest.match_indices(['_', '+']).take(GROUP_TOPIC_BYTES_MAX);
    separators.map(|(at, _)| (&rest[..at], &rest[at + 1..]))
}

impl fmt::Display for Want<'_> {
    /// The resource, as a policy names it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}:{}", self.kind, self.name)
    }
}
