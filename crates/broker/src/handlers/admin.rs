//! Queries about the broker itself: runtime information (28) and statistics (315). Java:
//! `processor/AdminBrokerProcessor.java`.

use raptormq_protocol::body::{KVTable, ProxyTable};
use raptormq_protocol::disagreement;
use raptormq_protocol::header::ViewBrokerStatsDataRequestHeader;
use raptormq_remoting::Response;

use super::call::{Call, Reply};
use super::pooled::{PoolCall, json_response};
use crate::base::failure::Failure;
use crate::broker::Broker;
use crate::consume::disagreements;
use crate::metrics::runtime::runtime_table;
use crate::tables::peer::LAST_RECORD_FIELD;

/// How many disagreements in consumer groups the status lists. The metrics have all of them.
const DISAGREEMENTS_MAX: usize = 500;

/// GET_BROKER_RUNTIME_INFO (28). With our own field `healthChecks=true`, the response includes the checks of `/readyz`.
/// With `proxies=true`, it lists the proxies and their clients instead, and with `storageOfTopic=NAME` it has only that
/// topic's size in tiered storage, its retention and its compaction statistics.
pub(crate) fn runtime_info(broker: &Broker, call: &PoolCall<'_, '_>) -> Result<Response, Failure> {
    if call.request.fields.get(ProxyTable::FIELD) == Some("true") {
        let mut table = ProxyTable::default();
        table.proxies = Some(broker.consumers.proxies.alive(broker.core.now_ms()));
        table.clients = broker.consumers.clients.origins();
        return json_response(&table);
    }
    if let Some(topic) = call.request.fields.get("storageOfTopic") {
        let mut table = crate::metrics::tier::topic_table(broker, topic);
        table.extend(crate::metrics::compaction::topic_table(broker, topic));
        return json_response(&KVTable { table });
    }
    let mut table = runtime_table(broker);
    let mut found = disagreements::reported(&broker.consumers);
    if !found.is_empty() {
        found.truncate(DISAGREEMENTS_MAX);
        table.insert(disagreement::STATUS_KEY.to_owned(), serde_json::to_string(&found).map_err(Failure::encoding)?);
    }
    if call.request.fields.get("healthChecks") == Some("true") {
        table.extend(crate::metrics::status::health_entries(broker));
    }
    if call.request.fields.get(LAST_RECORD_FIELD) == Some("true") {
        let log_offset = broker.core.store.last_record_offset();
        table.extend(log_offset.map(|log_offset| (LAST_RECORD_FIELD.to_owned(), log_offset.to_string())));
    }
    json_response(&KVTable { table })
}

/// VIEW_BROKER_STATS_DATA (315): one statistic over the last minute, hour and day.
pub(crate) fn stats(
    broker: &Broker,
    _: &PoolCall<'_, '_>,
    header: ViewBrokerStatsDataRequestHeader<'_>,
) -> Result<Response, Failure> {
    let (name, key) = (header.stats_name, header.stats_key);
    match broker.stats.view(&broker.core, name, key) {
        Some(data) => json_response(&data),
        None => Err(Failure::system(format!("The stats <{name}> <{key}> not exist"))),
    }
}

/// Responds with success to requests that have no effect here: POP_ROLLBACK and RESET_MASTER_FLUSH_OFFSET (908).
pub(crate) fn nothing_to_do(_: &Broker, call: &mut Call<'_, '_>) -> Result<Reply, Failure> {
    Ok(call.success())
}
