//! Purging a topic.

use serde::{Deserialize, Serialize};

use crate::cluster::purge::{self, Group};
use crate::cluster::topics;
use crate::failure::{Errors, Outcomes, Result};
use crate::http::call::Call;
use crate::http::reply::Json;
use crate::http::request::Integer;

/// An id is a time in milliseconds, and stays exact in JavaScript.
type PurgeId = Integer<1, { (1 << 53) - 1 }>;

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(super) struct PreviewPurgeRequest {
    topic: String,
    clusters: Option<Vec<String>>,
    /// The id of a purge to resume.
    id: Option<PurgeId>,
}

/// What a purge would remove.
#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub(super) struct PurgePreview {
    /// The id to purge with. Repeating a purge with the same id removes nothing more at the groups that have made it.
    id: i64,
    /// Whether this only completes an earlier purge, which some groups have made.
    is_resumed: bool,
    /// The messages in the queues of the groups that are still to be purged.
    messages: i64,
    brokers: Vec<PurgedBroker>,
}

/// A broker group that has the topic.
#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
struct PurgedBroker {
    broker: String,
    messages: i64,
    /// The group has made this purge, and keeps its messages.
    is_purged: bool,
    /// The id of its last purge, which is also the time at which that purge was planned.
    last_purge: Option<i64>,
}

/// Fails, with the reason, if the purge would be rejected.
pub(super) async fn preview(call: &Call, request: PreviewPurgeRequest) -> Result<Json<PurgePreview>> {
    let groups = groups(call, &request.topic, request.clusters).await?;
    let id = request.id.map_or_else(|| purge::next_id(&groups, crate::now_ms()), |Integer(id)| id);

    let masters = Vec::from_iter(groups.iter().map(|group| group.master.clone()));
    let mut errors = Errors::default();
    let queues = topics::stats(&call.cluster, &masters, &request.topic, &mut errors).await.offset_table;
    errors.check_empty()?;

    let mut brokers = Vec::new();
    for group in &groups {
        let own = queues.iter().filter(|(queue, _)| queue.broker_name == group.master.name);
        brokers.push(PurgedBroker {
            broker: group.master.name.clone(),
            messages: own.map(|(_, offsets)| offsets.max_offset - offsets.min_offset).sum(),
            is_purged: group.has_made(id),
            last_purge: group.last_purge.map(|last| last.id),
        });
    }

    let is_resumed = brokers.iter().any(|broker| broker.is_purged);
    let messages = brokers.iter().filter(|broker| !broker.is_purged).map(|broker| broker.messages).sum();
    Ok(Json(PurgePreview { id, is_resumed, messages, brokers }))
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(super) struct PurgeRequest {
    topic: String,
    clusters: Option<Vec<String>>,
    /// The id from the preview.
    id: PurgeId,
}

pub(super) async fn purge(call: &Call, request: PurgeRequest) -> Result<Outcomes> {
    let groups = groups(call, &request.topic, request.clusters).await?;
    Ok(purge::apply(&call.cluster, &groups, &request.topic, request.id.0).await)
}

async fn groups(call: &Call, topic: &str, clusters: Option<Vec<String>>) -> Result<Vec<Group>> {
    call.permit(topic)?;
    purge::groups(&call.cluster, topic, &super::targets(clusters, None)?).await
}
