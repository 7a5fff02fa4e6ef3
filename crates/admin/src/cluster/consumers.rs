//! Consumer groups and their members.

use raptormq_client::ResponseCode;
use raptormq_protocol::body::{ConsumerConnection, ConsumerRunningInfo};

use crate::failure::{Failure, Result};
use crate::session::Session;

/// The consumer property that distinguishes push from pull consumers. Java: `ConsumerRunningInfo.PROP_CONSUME_TYPE`.
const CONSUME_TYPE: &str = "PROP_CONSUME_TYPE";
/// Its value for a push consumer.
const PUSH: &str = "CONSUME_PASSIVELY";

/// Returns the members of a consumer group, or [`Failure::NothingFound`] if it has none.
pub(crate) async fn members(session: &Session<'_>, address: &str, group: &str) -> Result<ConsumerConnection> {
    match session.admin.consumer_connections(address, group).await {
        Ok(connections) if !connections.connection_set.is_empty() => Ok(connections),
        Ok(_) => Err(not_online(group)),
        Err(error) if error.code() == Some(ResponseCode::CONSUMER_NOT_ONLINE) => Err(not_online(group)),
        Err(error) => Err(error.into()),
    }
}

/// Queries a member for its state. If it is offline, the error explains how to list the online members.
pub(crate) async fn running_info(
    session: &Session<'_>,
    address: &str,
    group: &str,
    client: &str,
    jstack: bool,
) -> Result<ConsumerRunningInfo> {
    match session.admin.running_info(address, group, client, jstack).await {
        Err(error) if error.code() == Some(ResponseCode::SYSTEM_ERROR) && error.text().contains("not online") => {
            Err(Failure::argument(format!(
                "client {client} is not an online member of group {group}; consumerConnection lists the members"
            )))
        }
        info => Ok(info?),
    }
}

fn not_online(group: &str) -> Failure {
    Failure::NothingFound(
        Some(ResponseCode::CONSUMER_NOT_ONLINE),
        format!("consumer group {group} is not online: none of its members is connected"),
    )
}

/// Whether this is a push consumer.
pub(crate) fn is_push(info: &ConsumerRunningInfo) -> bool {
    info.properties.get(CONSUME_TYPE).is_some_and(|kind| kind == PUSH)
}
