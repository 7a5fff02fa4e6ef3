//! The rules that decide whether a group may read a topic at this broker.
//!
//! Each kind of request applies all of them. RocketMQ differs in their order and in the words of a rejection, and so do we.

use std::sync::Arc;

use raptormq_protocol::body::{PERM_READ, SubscriptionGroupConfig};

use crate::base::failure::{Failure, Forbidden};
use crate::core::Core;
use crate::metadata::topics::Topic;

/// The kind of a request that reads messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    Pull,
    Pop,
    /// A peek or a notification.
    Peek,
    /// A pop or a notification of a lite consumer.
    LitePop,
}

impl Admission {
    /// Checks `brokerPermission`.
    #[inline]
    pub(crate) fn check_broker(self, core: &Core) -> Result<(), Failure> {
        let config = &core.settings().broker;
        if config.broker_permission & PERM_READ as u32 != 0 {
            return Ok(());
        }

        let action = match self {
            Admission::Pull => "pulling",
            Admission::Peek => "peeking",
            Admission::Pop | Admission::LitePop => "pop",
        };
        Err(self.reject(Forbidden::Broker, format!("the broker[{}] {action} message is forbidden", config.broker_ip1)))
    }

    /// Checks the topic's `perm`.
    #[inline]
    pub(crate) fn check_topic(self, topic: &Topic) -> Result<(), Failure> {
        if topic.is_readable() {
            return Ok(());
        }

        let name = &topic.config.topic_name;
        let remark = match self {
            Admission::Pull => format!("the topic[{name}] pulling message is forbidden"),
            Admission::Pop | Admission::Peek => format!("the topic[{name}] peeking message is forbidden"),
            Admission::LitePop => format!("the topic [{name}] peeking message is forbidden"),
        };
        Err(self.reject(Forbidden::Topic, remark))
    }

    /// Finds or creates a group that may consume. A lite group is never created, because it needs its parent topic.
    #[inline]
    pub(crate) fn group(self, core: &Core, name: &str) -> Result<Arc<SubscriptionGroupConfig>, Failure> {
        let create = || if self == Admission::LitePop { None } else { core.group_or_create(name) };
        let group = core.groups.get(name).or_else(create).ok_or_else(|| Failure::no_group_to_pull(name))?;
        if !group.consume_enable {
            return Err(self.reject(Forbidden::Group, format!("subscription group no permission, {name}")));
        }
        Ok(group)
    }

    /// Checks that an administrator has not forbidden the topic to the group.
    #[inline]
    pub(crate) fn check_subscription(self, core: &Core, group: &str, topic: &str) -> Result<(), Failure> {
        if !core.groups.is_forbidden(group, topic) {
            return Ok(());
        }

        let remark = format!("the consumer group[{group}] is forbidden for topic[{topic}]");
        Err(self.reject(Forbidden::Subscription, remark))
    }

    #[cold]
    fn reject(self, rule: Forbidden, remark: String) -> Failure {
        match self {
            Admission::Pull => Failure::pull_forbidden(rule, remark),
            _ => Failure::forbidden(remark),
        }
    }
}
