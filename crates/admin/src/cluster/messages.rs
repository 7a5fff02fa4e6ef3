//! Finds messages by id and by key.

use std::time::Duration;

use raptormq_client::ResponseCode;
use raptormq_protocol::header::QueryMessageRequestHeader;
use raptormq_protocol::message::MessageExt;
use raptormq_protocol::message::id::OffsetMessageId;

use crate::cluster::targets;
use crate::failure::{Failure, Result};
use crate::output::text;
use crate::session::Session;

/// How far back a message is looked for by the id that its producer gave it, ms. Java: three days.
const UNIQUE_SPAN_MS: i64 = 3 * 24 * 3_600_000;
/// Messages that are looked at for one unique id.
pub(crate) const UNIQUE_MESSAGES_MAX: i32 = 32;
/// How long a query may take: it may read old parts of the log from disk.
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);

/// The message of an id: one that tells its broker and place, or one that a producer gave.
pub(crate) async fn find(session: &Session<'_>, cluster: Option<&str>, topic: &str, id: &str) -> Result<MessageExt> {
    // An id that a producer gave may look like a place; then no broker holds it.
    if let Ok(place) = id.parse::<OffsetMessageId>()
        && let Some(address) = holder(session, topic, place).await?
    {
        return Ok(session.admin.message_at(&address, topic, place.log_offset).await?);
    }
    let query = Query { topic, key: id, max: UNIQUE_MESSAGES_MAX, span: (text::now_ms() - UNIQUE_SPAN_MS, i64::MAX) };
    let found = query_all(session, cluster, &query, true).await?;
    found.into_iter().next().ok_or_else(|| {
        Failure::argument(format!("no message {id} in topic {topic}: none of its brokers has it, or not any more"))
    })
}

/// The address under which the broker of a message is registered; else the one that the message has.
pub(crate) async fn broker_of(session: &Session<'_>, message: &MessageExt) -> Result<String> {
    let place = OffsetMessageId { store_host: message.store_host, log_offset: message.commit_log_offset };
    Ok(holder(session, &message.topic, place).await?.unwrap_or_else(|| message.store_host.to_string()))
}

/// The registered broker that holds a place. An id has the IP address that the broker had for itself then. One that is
/// registered by host name may have another by now, or seen from here, so all that listen on the same port are asked.
async fn holder(session: &Session<'_>, topic: &str, place: OffsetMessageId) -> Result<Option<String>> {
    let known = session.admin.cluster_info().await?;
    let members = || known.broker_addr_table.values().flat_map(|group| group.broker_addrs.values());
    let (named, port) = (place.store_host.to_string(), format!(":{}", place.store_host.port()));
    if members().any(|address| *address == named) {
        return Ok(Some(named));
    }
    let mut unanswered = None;
    for address in members().filter(|address| address.ends_with(&port)) {
        match session.admin.message_at(address, topic, place.log_offset).await {
            Ok(message) if message.store_host == place.store_host => return Ok(Some(address.clone())),
            // Another broker's log has another message there, or none.
            Ok(_) => {}
            Err(error) if error.code() == Some(ResponseCode::SYSTEM_ERROR) => {}
            Err(error) => unanswered = Some(error),
        }
    }
    unanswered.map_or(Ok(None), |error| Err(error.into()))
}

/// What messages are looked for.
pub(crate) struct Query<'a> {
    pub(crate) topic: &'a str,
    pub(crate) key: &'a str,
    /// Messages of each broker.
    pub(crate) max: i32,
    /// Stored from … to, ms since 1970.
    pub(crate) span: (i64, i64),
}

/// Messages of all brokers that have a key.
pub(crate) async fn query_all(
    session: &Session<'_>,
    cluster: Option<&str>,
    query: &Query<'_>,
    unique: bool,
) -> Result<Vec<MessageExt>> {
    let route = session.admin.topic_route(query.topic).await?;
    let admin = session.admin.with_timeout(QUERY_TIMEOUT);
    let header = QueryMessageRequestHeader {
        topic: query.topic,
        key: query.key,
        max_num: query.max,
        begin_timestamp: query.span.0,
        end_timestamp: query.span.1,
    };
    let is_meant = |message: &MessageExt| {
        if unique {
            return message.unique_key() == Some(query.key) || message.msg_id == query.key;
        }
        // Index slots are shared by keys of the same hash.
        let has_key = message.keys().is_some_and(|keys| keys.split(' ').any(|key| key == query.key));
        has_key && message.topic == query.topic
    };
    let mut found = Vec::new();
    let groups: Vec<_> =
        route.broker_datas.iter().filter(|group| cluster.is_none_or(|cluster| cluster == group.cluster)).collect();
    if let (Some(cluster), true) = (cluster, groups.is_empty()) {
        return Err(Failure::argument(format!("topic {} is on no broker of a cluster {cluster}", query.topic)));
    }
    let (mut failures, mut has_answer) = (Vec::new(), false);
    for address in groups.into_iter().filter_map(targets::any_member) {
        match admin.messages_by_key(address, &header, unique).await {
            Ok(messages) => {
                has_answer = true;
                found.extend(messages.into_iter().filter(|message| is_meant(message)));
            }
            Err(error) => failures.push(Failure::from(error)),
        }
    }
    if let (false, Some(failure)) = (has_answer, failures.pop()) {
        return Err(failure);
    }
    // Another broker may have it.
    failures.iter().for_each(|failure| session.complain(failure));
    Ok(found)
}
