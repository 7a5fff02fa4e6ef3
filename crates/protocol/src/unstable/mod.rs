//! For RaptorMQ's own crates. Any release may change this module.

pub mod attached_subscription;
mod broker_status;
pub mod disagreement;
pub mod group_names;
pub mod inner_batch;
pub mod key_placement;
pub mod pop_space;
pub mod pull_flag;
pub mod purge;
pub mod releases;
pub mod remarks;
pub mod retirement;
pub mod roster;
pub mod standby;
pub mod store_host;
pub mod tables;
pub mod trace;

pub use self::broker_status::{BrokerMode, BrokerStatus, TierStatus};

/// The broker id with which the master of a group registers.
pub const MASTER_ID: i64 = 0;

/// One hour in milliseconds.
pub const HOUR_MS: i64 = 3_600_000;

/// The name servers' KV namespace that lists how many queues of a globally ordered topic each broker has.
/// Java: `NamesrvUtil.NAMESPACE_ORDER_TOPIC_CONFIG`.
pub const ORDER_TOPIC_CONFIG: &str = "ORDER_TOPIC_CONFIG";

/// The offsets that a restore from tiered storage leaves out of each queue: more than can be waiting for the upload.
///
/// A queue that was empty continues right after the start of a file of the default size, which therefore stays sparse.
pub const RESTORE_GAP: i64 = 4000 * 300_000 + 1;

/// The tags that an expression such as `a || b` selects.
///
/// Java trims only ASCII, so a no-break or ideographic space belongs to its tag. Earlier releases of RaptorMQ trimmed
/// those too, and subscriptions may rely on either, so such a tag is returned in both forms.
pub fn subscribed_tags(expression: &str) -> impl Iterator<Item = &str> {
    let tags = expression.split("||").map(|tag| tag.trim_matches(|character: char| character <= ' '));
    tags.flat_map(|tag| std::iter::once(tag).chain(Some(tag.trim()).filter(|bare| bare.len() < tag.len())))
        .filter(|tag| !tag.is_empty())
}
