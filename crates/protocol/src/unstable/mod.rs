//! For RaptorMQ's own crates. Any release may change this module.

pub mod group_names;
pub mod inner_batch;
pub mod pop_space;
pub mod releases;
pub mod retirement;
pub mod tables;
pub mod trace;

/// The name servers' KV namespace that lists how many queues of a globally ordered topic each broker has.
/// Java: `NamesrvUtil.NAMESPACE_ORDER_TOPIC_CONFIG`.
pub const ORDER_TOPIC_CONFIG: &str = "ORDER_TOPIC_CONFIG";
