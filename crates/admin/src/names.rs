//! Names that RocketMQ gives a meaning to.

/// What the topic of a group's messages to be consumed again begins with.
pub(crate) const RETRY_PREFIX: &str = "%RETRY%";
/// What the topic of a group's dead letters begins with.
pub(crate) const DLQ_PREFIX: &str = "%DLQ%";
/// The topic of traces unless another one is named.
pub(crate) const TRACE_TOPIC: &str = "RMQ_SYS_TRACE_TOPIC";
/// The group that tools read as; every broker has it. Java: `MixAll.TOOLS_CONSUMER_GROUP`.
pub(crate) const TOOLS_GROUP: &str = "TOOLS_CONSUMER";
