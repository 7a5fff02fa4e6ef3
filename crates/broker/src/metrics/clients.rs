//! Connected producers and consumers.

use raptormq_metrics::{Metric, Snapshot};
use raptormq_protocol::heartbeat::ConsumeType;

use crate::broker::Broker;
use crate::consume::clients::Member;
use crate::consume::disagreements;
use crate::metadata::names;
use crate::stats::labels::flag;

const PRODUCERS: Metric = Metric::gauge("rocketmq_producer_connections", "Producer connections, counted per group.");
const CONSUMERS: Metric = Metric::gauge("rocketmq_consumer_connections", "Connections of a consumer group.");
const DISAGREEMENT: Metric = Metric::gauge(
    "raptormq_consumer_group_disagreement_seconds",
    "How long the members of a consumer group have disagreed in a way that loses or repeats messages.",
);

pub(super) fn group_disagreements(broker: &Broker, out: &mut Snapshot) {
    let now_ms = broker.core.now_ms();
    for found in disagreements::reported(&broker.consumers) {
        let labels = [("consumer_group", found.group.as_str()), ("kind", found.kind.label())];
        out.add(DISAGREEMENT, &labels, ((now_ms - found.since_ms).max(0) / 1000) as f64);
    }
}

pub(super) fn connections(broker: &Broker, out: &mut Snapshot) {
    let mut count = |metric: Metric, member: &Member, more: &[(&'static str, &str)]| {
        let (language, version) = (member.language.name().to_lowercase(), member.version.to_string().to_lowercase());
        let labels = [("language", language.as_str()), ("version", &version), ("protocol_type", "remoting")];
        out.add(metric, &[more, &labels].concat(), 1.0);
    };
    for (_, members) in broker.consumers.clients.all_producers() {
        members.iter().for_each(|member| count(PRODUCERS, member, &[]));
    }
    for (name, group) in broker.consumers.clients.all_consumers() {
        let mode = match group.mode().consume_type {
            ConsumeType::ConsumeActively => "pull",
            ConsumeType::ConsumePassively => "push",
            ConsumeType::ConsumePop => "pop",
            ConsumeType::Unknown => "unknown",
        };
        let is_system = flag(name.starts_with(names::SYSTEM_GROUP_PREFIX));
        let labels = [("consumer_group", &*name), ("consume_mode", mode), ("is_system", is_system)];
        group.members().iter().for_each(|member| count(CONSUMERS, member, &labels));
    }
}
