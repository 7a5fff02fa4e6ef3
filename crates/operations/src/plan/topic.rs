//! The rules for topics.

use raptormq_client::Admin;
use raptormq_protocol::attributes::{
    BATCH_QUEUES, CLEANUP_POLICY, COMPACTION, LITE_EXPIRATION, QUEUE_TYPE, RESERVE_TIME, has_batch_queues,
    has_ordered_keys, is_compacted, is_lite_parent, is_priority_topic, lite_expiration_minutes,
};
use raptormq_protocol::body::{PERM_READ, PERM_WRITE, TopicConfig};
use raptormq_protocol::route::{COMPACTED_TOPICS, FIFO_TOPICS, TopicRouteData};

use super::retention::{Rules, reserve_hours};
use super::{Broker, Cause, Ignored, Loss, Plan, applicable, settings};

/// What ties a topic to its brokers and queues.
#[derive(Clone, Copy, Default)]
pub struct Layout {
    /// Its queues are mapped to logical ones.
    pub is_static: bool,
    /// It is compacted on some broker, so each key belongs to one queue.
    pub is_compacted: bool,
    /// It has the type FIFO or LITE on some broker, so its keys may move only [in a pause](crate::topics::fifo).
    pub is_fifo: bool,
}

impl Layout {
    /// What a route tells, which is not whether the topic is compacted or of the type FIFO.
    pub fn of(route: &TopicRouteData) -> Layout {
        let is_static = route.topic_queue_mapping_by_broker.as_ref().is_some_and(|mappings| !mappings.is_empty());
        Layout { is_static, ..Layout::default() }
    }

    /// Queries the first of the route's brokers that responds. `route` is empty if the name servers have none.
    pub async fn read(admin: &Admin, name: &str, route: &TopicRouteData) -> Layout {
        // The broker that responds may lack the type, and the others may be down.
        let is_fifo = admin.kv_config(FIFO_TOPICS, name).await.is_ok();
        let layout = Layout { is_fifo, ..Layout::of(route) };
        for broker in &route.broker_datas {
            let Some((_, address)) = broker.broker_addrs.first_key_value() else { continue };
            if let Ok(config) = admin.topic_config(address, name).await {
                let is_fifo = is_fifo || has_ordered_keys(&config);
                return Layout { is_compacted: is_compacted(&config), is_fifo, ..layout };
            }
        }

        // A compacted topic whose brokers are all down has no route.
        let is_remembered = route.broker_datas.is_empty() && admin.kv_config(COMPACTED_TOPICS, name).await.is_ok();
        Layout { is_compacted: is_remembered, ..layout }
    }
}

/// Plans a request that creates or updates a topic. `broker` matters only for attributes, system topics and fewer
/// read queues.
pub fn topic(broker: Option<&Broker>, layout: Layout, current: Option<&TopicConfig>, request: &TopicConfig) -> Plan {
    let name = &request.topic_name;
    let before = TopicConfig { topic_name: name.clone(), ..current.cloned().unwrap_or_default() };
    let attributes = settings::altered(&before.attributes, &request.attributes);
    let after = TopicConfig { attributes, ..request.clone() };
    let change = Change { broker, layout, exists: current.is_some(), before, after };
    let differences = settings::differences(&change.before, &change.after);
    let unsupported = broker.map(|broker| broker.unsupported(&differences)).unwrap_or_default();
    let mut ignored = change.ignored();
    ignored.retain(|one| unsupported.iter().all(|other| other.setting != one.setting));
    ignored.extend(unsupported);
    Plan {
        subject: format!("topic {name}"),
        queue_counts: queue_counts(request),
        differences,
        ignored,
        losses: change.losses(),
        reorders: change.reorders(),
        inherits_limit: current.is_none() && broker.is_some_and(|broker| broker.limits_topic(name)),
        rejection: change.rejection(),
        conflict: broker.and_then(|broker| system_conflict(broker, request)).or_else(|| change.conflict()),
    }
}

/// Plans the deletion of a topic. `remaining` is one of the brokers that keep it.
pub fn topic_deletion(name: &str, layout: Layout, remaining: Option<&str>) -> Plan {
    let rejection = remaining.filter(|_| layout.is_static).map(|broker| {
        format!("{name} is a static topic, and is incomplete unless it is deleted on all its brokers; include {broker}")
    });
    Plan {
        subject: format!("topic {name}"),
        losses: applicable(&[(true, Loss::Messages), (layout.is_compacted && remaining.is_some(), Loss::Keys)]),
        rejection,
        ..Plan::default()
    }
}

struct Change<'b> {
    broker: Option<&'b Broker>,
    layout: Layout,
    exists: bool,
    /// The defaults, unless the topic exists on this broker.
    before: TopicConfig,
    after: TopicConfig,
}

/// Whether other queues would reorder the topic's keys. A compacted topic has the stronger warning [`Loss::Keys`], and such
/// a change of a FIFO topic is [rejected](crate::topics::fifo).
pub(crate) fn keeps_order(topic: &TopicConfig) -> bool {
    topic.order && !has_ordered_keys(topic) && !is_compacted(topic)
}

impl Change<'_> {
    fn changes_queues(&self) -> bool {
        !self.exists || queue_counts(&self.before) != queue_counts(&self.after)
    }

    fn reorders(&self) -> bool {
        keeps_order(&self.before) && self.before.write_queue_nums != self.after.write_queue_nums
    }

    fn losses(&self) -> Vec<Loss> {
        let Change { before, after, .. } = self;
        let strands = has_unread_queues(after) && (self.changes_queues() || !has_unread_queues(before));
        let hides_stored = self.exists && permits(before, PERM_READ);
        let starts_writes = permits(after, PERM_WRITE) && !(self.exists && permits(before, PERM_WRITE));
        let has_keys = if self.exists { is_compacted(before) } else { self.layout.is_compacted };
        let removes_queues = self.exists && after.read_queue_nums < before.read_queue_nums;
        let drains_queues = self.broker.is_some_and(|broker| broker.drains_queues);
        applicable(&[
            (self.exists && (self.shortens_retention() || self.shortens_lite_expiration()), Loss::Retention),
            (removes_queues && !drains_queues, Loss::Queues),
            (strands, Loss::UnreadQueues),
            (!permits(after, PERM_READ) && (hides_stored || starts_writes), Loss::ReadPermission),
            (is_lite_parent(before) && !is_lite_parent(after), Loss::LiteTopics),
            (has_keys && self.changes_queues(), Loss::Keys),
        ])
    }

    fn shortens_retention(&self) -> bool {
        match (self.broker, reserve_hours(&self.before), reserve_hours(&self.after)) {
            (_, old, new) if old == new => false,
            (Some(broker), _, new) => Rules::expected(broker, &self.before).is_shortened_by(new),
            (None, Some(old), Some(new)) => new < old,
            // Without a `reserve.time`, the broker's settings apply, which may be shorter or longer.
            (None, ..) => true,
        }
    }

    fn shortens_lite_expiration(&self) -> bool {
        let minutes = |topic: &TopicConfig| lite_expiration_minutes(topic).unwrap_or(i64::MAX);
        is_lite_parent(&self.before) && minutes(&self.after) < minutes(&self.before)
    }

    fn ignored(&self) -> Vec<Ignored> {
        let Change { before, after, .. } = self;
        let retention = reserve_hours(after).and_then(|hours| match self.broker {
            Some(broker) => Rules::expected(broker, after).obstacle(Some(hours)).map(Cause::Retention),
            None => (reserve_hours(before) != Some(hours)).then_some(Cause::Unverified),
        });
        let minutes = lite_expiration_minutes(after);
        let sets_expiration = minutes.is_some() && minutes != lite_expiration_minutes(before);
        let expiration = (sets_expiration && !is_lite_parent(after)).then_some(Cause::NotLite);
        let causes = [(RESERVE_TIME, retention), (LITE_EXPIRATION, expiration)];
        causes
            .into_iter()
            .filter_map(|(name, cause)| Some(Ignored { setting: name.to_owned(), cause: cause? }))
            .collect()
    }

    fn rejection(&self) -> Option<String> {
        (self.layout.is_static && self.changes_queues()).then(|| {
            format!(
                "{} is a static topic, so its brokers and queues must stay as they are; add queues with mqadmin \
                 updateStaticTopic, and move them with remappingStaticTopic",
                self.after.topic_name
            )
        })
    }

    fn conflict(&self) -> Option<String> {
        let Change { before, after, .. } = self;
        let mut pairs = fixed_attributes(before).into_iter().zip(fixed_attributes(after));
        if let Some(((name, value), _)) = pairs.find(|(old, new)| self.exists && old != new) {
            return Some(format!("{name} is {value} and cannot be changed; keep it, or use a new topic"));
        }
        let (one, other) = self.incompatible(after).filter(|found| self.incompatible(before) != Some(*found))?;
        Some(format!("{one} cannot be combined with {other}; remove one of the two"))
    }

    /// The combinations of settings that RaptorMQ's brokers reject.
    fn incompatible(&self, topic: &TopicConfig) -> Option<(&'static str, &'static str)> {
        const COMPACTED: &str = "cleanup.policy COMPACTION";
        const SPECIAL_TYPE: &str = "message.type LITE or PRIORITY";
        let has_special_type = is_lite_parent(topic) || is_priority_topic(topic);
        let all = [
            (self.layout.is_static && has_special_type, "static", SPECIAL_TYPE),
            (is_compacted(topic) && has_special_type, COMPACTED, SPECIAL_TYPE),
            (is_compacted(topic) && has_batch_queues(topic), COMPACTED, "queue.type BatchCQ"),
            (is_compacted(topic) && reserve_hours(topic).is_some(), COMPACTED, RESERVE_TIME),
        ];
        all.into_iter().find_map(|(applies, one, other)| applies.then_some((one, other)))
    }
}

/// Of all settings of system topics, RaptorMQ lets the operator change only the retention of traces.
fn system_conflict(broker: &Broker, request: &TopicConfig) -> Option<String> {
    let name = &request.topic_name;
    let sets_retention = request.attributes.keys().map(|key| key.trim_start_matches(['+', '-'])).eq([RESERVE_TIME]);
    let is_exempt = sets_retention && broker.rocketmq_version.is_none() && broker.is_set("msgTraceTopicName", name);
    broker.system_topic_conflict(name).filter(|_| !is_exempt)
}

/// The attributes that can be set only at creation, with their values.
fn fixed_attributes(topic: &TopicConfig) -> [(&'static str, &'static str); 2] {
    [
        (CLEANUP_POLICY, if is_compacted(topic) { COMPACTION } else { "DELETE" }),
        (QUEUE_TYPE, if has_batch_queues(topic) { BATCH_QUEUES } else { "SimpleCQ" }),
    ]
}

fn queue_counts(topic: &TopicConfig) -> (i32, i32) {
    (topic.read_queue_nums, topic.write_queue_nums)
}

fn permits(topic: &TopicConfig, permission: i32) -> bool {
    topic.perm & permission != 0
}

fn has_unread_queues(topic: &TopicConfig) -> bool {
    permits(topic, PERM_WRITE) && topic.write_queue_nums > topic.read_queue_nums
}
