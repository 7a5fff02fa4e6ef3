//! The topics that every broker has, depending on its settings.

use raptormq_config::BrokerSettings;
use raptormq_protocol::body::{PERM_INHERIT, PERM_READ, PERM_WRITE, TopicConfig};

use super::QUEUES_MAX;
use crate::metadata::names;

/// Queue count of the benchmark topic.
const BENCHMARK_QUEUES: i32 = 1024;
/// Queue count of the topic that is named after the cluster.
const CLUSTER_QUEUES: i32 = 16;

/// Java: `TopicConfigManager.init`.
pub(super) fn builtin_topics(settings: &BrokerSettings) -> Vec<TopicConfig> {
    let broker = &settings.broker;
    let (cluster, name) = (&broker.broker_cluster_name, &broker.broker_name);
    let topic = |name: String, queues: i32, perm: i32| TopicConfig {
        topic_name: name,
        read_queue_nums: queues,
        write_queue_nums: queues,
        perm,
        ..TopicConfig::default()
    };
    let plain = PERM_READ | PERM_WRITE;
    let inherited = |open: bool| if open { plain | PERM_INHERIT } else { PERM_INHERIT };
    let count = |number: u32| i32::try_from(number).unwrap_or(QUEUES_MAX).clamp(1, QUEUES_MAX);
    let levels = settings.store.message_delay_level.split_whitespace().count();

    let mut topics = vec![
        topic(names::SELF_TEST_TOPIC.into(), 1, plain),
        topic(names::BENCHMARK_TOPIC.into(), BENCHMARK_QUEUES, plain),
        topic(cluster.clone(), CLUSTER_QUEUES, inherited(broker.cluster_topic_enable)),
        topic(name.clone(), 1, inherited(broker.broker_topic_enable)),
        topic(names::OFFSET_MOVED_TOPIC.into(), 1, plain),
        topic(names::SCHEDULE_TOPIC.into(), count(levels as u32), plain),
        topic(format!("{cluster}{}", names::REPLY_TOPIC_SUFFIX), 1, plain),
        topic(format!("{}{cluster}", names::REVIVE_TOPIC_PREFIX), count(broker.revive_queue_num), plain),
        topic(format!("{}{name}", names::BROKER_MEMBERS_PREFIX), 1, PERM_INHERIT),
        topic(names::TRANS_HALF_TOPIC.into(), 1, plain),
        topic(names::TRANS_OP_HALF_TOPIC.into(), 1, plain),
    ];
    if broker.auto_create_topic_enable {
        let queues = count(broker.default_topic_queue_nums);
        topics.push(topic(names::AUTO_CREATE_TOPIC.into(), queues, plain | PERM_INHERIT));
    }
    if broker.trace_topic_enable {
        topics.push(topic(broker.msg_trace_topic_name.clone(), 1, plain));
    }
    if settings.store.timer_wheel_enable {
        topics.push(topic(names::TIMER_TOPIC.into(), 1, plain));
    }
    topics
}
