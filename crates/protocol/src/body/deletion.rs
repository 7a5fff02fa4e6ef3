//! Deletion of several topics or groups with one request.

use serde::{Deserialize, Serialize};

/// DELETE_TOPIC_IN_BROKER_LIST (5002).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DeleteTopicListRequestBody {
    /// The topics.
    pub topic_list: Vec<String>,
}

/// DELETE_SUBSCRIPTION_GROUP_LIST (5003).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DeleteSubscriptionGroupListRequestBody {
    /// Whether the groups' offsets are deleted too.
    pub clean_offset: bool,
    /// The groups.
    pub group_name_list: Vec<String>,
}
