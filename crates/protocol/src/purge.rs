//! The fields of PURGE_TOPIC (29011), besides `topic` and `dryRun`.

use serde::{Deserialize, Serialize};

/// [`Purge::id`]. The response to a dry run has this field if the topic's last deletion was a purge.
pub const ID_FIELD: &str = "purgeId";
/// [`Purge::group_count`], wherever there is an [`ID_FIELD`].
pub const GROUP_COUNT_FIELD: &str = "groupCount";
/// In the response to a purge: `true` if the group had made this purge, or a later one, before the request.
pub const REPEAT_FIELD: &str = "isRepeat";

/// One purge of a topic, which every broker group of that topic makes once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Purge {
    /// When the purge was planned, in milliseconds since the epoch. Each purge of a topic has a greater id than the last.
    pub id: i64,
    /// How many broker groups the purge is for. If fewer have made it, it was interrupted.
    pub group_count: i32,
}
