//! Whether the brokers tell a group's consumers to pull or to pop.

use std::collections::BTreeSet;

use raptormq_protocol::body::{MessageRequestMode, SetMessageRequestModeRequestBody};
use raptormq_protocol::collections::CollectTree;
use raptormq_protocol::names::RETRY_PREFIX;
use serde::{Deserialize, Serialize};

use super::{QueueNumber, Rows};
use crate::cluster::topics;
use crate::failure::{Errors, Outcomes, Result};
use crate::http::call::Call;
use crate::http::reply::Json;

#[derive(Clone, Copy, Deserialize, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "UPPERCASE")]
enum RequestMode {
    Pull,
    Pop,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(super) struct ModesRequest {
    group: String,
}

/// A group's mode for one topic at one broker. It applies to consumers that let the brokers assign their queues.
#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub(super) struct GroupMode {
    topic: String,
    broker: String,
    mode: RequestMode,
    /// The number of other members whose queues each member also pops; 0 for all queues.
    shared_members: i32,
    /// Whether it is the broker's `defaultMessageRequestMode`.
    is_default: bool,
}

pub(super) async fn show(call: &Call, request: ModesRequest) -> Result<Json<Rows<GroupMode>>> {
    call.permit(&request.group)?;
    let (admin, snapshot) = (&call.cluster.admin, call.cluster.snapshot().await);
    let group = snapshot.group(&request.group)?;
    let (servers, mut errors, mut rows) = (group.servers(), Errors::default(), Vec::new());
    let query = |address| async move { tokio::try_join!(admin.request_modes(address), admin.broker_config(address)) };
    let responses = call.cluster.query_each(&servers, &mut errors, query).await;
    let entries = responses.iter().flat_map(|(_, (modes, _))| &modes.message_request_mode_map);
    let configured = entries.filter(|(_, groups)| groups.contains_key(&group.name)).map(|(topic, _)| topic);
    let topics: BTreeSet<_> =
        configured.chain(&group.topics).filter(|name| !name.starts_with(RETRY_PREFIX)).collect_tree();
    for topic in topics.into_iter().filter_map(|name| snapshot.topics.get(name)) {
        for (server, (modes, config)) in responses.iter().filter(|(server, _)| topic.brokers.contains(&server.name)) {
            let text = |key: &str| config.get(key).map_or("", |value| value.trim());
            let own = modes.message_request_mode_map.get(&topic.name).and_then(|groups| groups.get(&group.name));
            let (pops, shared_members) = match own {
                Some(own) => (own.mode == MessageRequestMode::Pop, own.pop_share_queue_num),
                None => (
                    text("defaultMessageRequestMode").eq_ignore_ascii_case("POP"),
                    text("defaultPopShareQueueNum").parse().unwrap_or(0),
                ),
            };
            rows.push(GroupMode {
                topic: topic.name.clone(),
                broker: server.name.clone(),
                mode: if pops { RequestMode::Pop } else { RequestMode::Pull },
                shared_members: shared_members.max(0),
                is_default: own.is_none(),
            });
        }
    }
    Ok(Json(Rows { rows, errors }))
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub(super) struct SaveModeRequest {
    group: String,
    topic: String,
    mode: RequestMode,
    /// The number of other members whose queues each member also pops. 0, the default, means all queues.
    shared_members: Option<QueueNumber>,
}

/// Changes all of the topic's brokers, because a consumer may request its assignment from any of them.
pub(super) async fn save(call: &Call, request: SaveModeRequest) -> Result<Outcomes> {
    call.permit(&request.group)?;
    call.permit(&request.topic)?;
    let (cluster, snapshot) = (&call.cluster, call.cluster.snapshot().await);
    // A broker would create the group.
    snapshot.group(&request.group)?;
    let servers = cluster.brokers_of(&request.topic).await?;
    topics::check_all_routed(&snapshot, &request.topic, &servers)?;
    let body = SetMessageRequestModeRequestBody {
        consumer_group: request.group,
        topic: request.topic,
        mode: match request.mode {
            RequestMode::Pull => MessageRequestMode::Pull,
            RequestMode::Pop => MessageRequestMode::Pop,
        },
        pop_share_queue_num: request.shared_members.map_or(0, |count| count.0 as i32),
    };
    let outcomes =
        cluster.change(&servers, |address| Box::pin(cluster.slow_admin.set_request_mode(address, &body))).await;
    Ok(snapshot.note_missed_in(&body.topic, outcomes))
}
