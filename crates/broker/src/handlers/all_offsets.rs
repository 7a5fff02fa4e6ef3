//! All consumer offsets (43), for slaves and tools, and the other tables that slaves copy (29030). Java: `processor/AdminBrokerProcessor.java`.

use std::collections::BTreeMap;
use std::sync::Arc;

use raptormq_protocol::body::{ConsumerOffsetSerializeWrapper, DataVersion};
use raptormq_protocol::json;
use raptormq_remoting::{Output, Response, accepts_parts, task};
use serde::Serialize;

use super::call::{Call, Reply};
use super::pooled::{PoolCall, json_response, success};
use super::store_reads::disk_failure;
use crate::base::failure::Failure;
use crate::base::responses::{reject_pending, write_body};
use crate::broker::Broker;
use crate::core::Core;
use crate::metadata::history::{self, HistoryTable};
use crate::metadata::offsets::Selection;
use crate::tables::offset_sync::{SESSION_PART_COUNT_FIELD, SESSION_PART_FIELD};
use crate::tables::{lite_offsets, offset_changes, polling};

/// For a slave that must get its offsets in one frame of 16 MiB, anything else that would exceed this is left out.
const BODY_BYTES_MAX: usize = 15 << 20;
/// No offset of a lite topic takes less in that frame.
const LITE_ROW_BYTES_MIN: usize = 20;
/// Offsets that follow from a group's start are sent up to this number of rows, which fits with names of 150 bytes.
const LITE_DERIVED_ROWS_MAX: usize = 90_000;

/// GET_ALL_CONSUMER_OFFSET (43). RaptorMQ brokers get the offsets of lite topics separately; see [`lite_offsets`].
/// Sessions that do not fit are left out, and the response says in how many parts they can be requested.
pub(crate) fn all_consumer_offsets(broker: &Broker, call: &PoolCall<'_, '_>) -> Result<Response, Failure> {
    let core = &*broker.core;
    if let Some(cursor) = call.request.fields.get(lite_offsets::CURSOR_FIELD) {
        return Ok(success().body(lite_offsets::page(core, cursor).map_err(Failure::encoding)?));
    }
    if let Some(part) = call.request.fields.get(SESSION_PART_FIELD) {
        let numbers = part.split_once('/').and_then(|(part, count)| part.parse().ok().zip(count.parse().ok()));
        let (part, count) = numbers.filter(|(part, count)| part < count).ok_or_else(|| {
            Failure::invalid(format!("{SESSION_PART_FIELD} must be a part and the number of parts, such as 0/2"))
        })?;
        return json_response(&core.offsets.snapshot_of(Selection::Sessions { part, count }));
    }
    let known_history = call.request.fields.get(history::VERSION_FIELD);
    let lite_state = call.request.fields.get(lite_offsets::SEPARATE_FIELD).map(|_| lite_offsets::state(core));
    let has_lite_topics = known_history.is_none() && lite_state.is_none() && core.lite_offsets.count() > 0;
    let part_count = core.offsets.session_part_count();
    let selection = if part_count > 1 { Selection::WithoutSessions } else { Selection::All };
    let body = match known_history {
        _ if let Some(known) = call.request.fields.get(offset_changes::REVISIONS_FIELD) => {
            offset_changes::encode(&core.offsets, selection, known).map_err(Failure::encoding)?
        }
        Some(known) => with_history(core, selection, known, accepts_parts(call.request))?,
        None if has_lite_topics => with_lite_topics(core, selection)?,
        None => json::to_vec(&core.offsets.snapshot_of(selection)).map_err(Failure::encoding)?,
    };
    let mut response = success().body(body);
    if let Some(state) = lite_state {
        response = response.field(lite_offsets::SEPARATE_FIELD, state);
    }
    if part_count > 1 {
        response = response.field(SESSION_PART_COUNT_FIELD, &part_count.to_string());
    }
    Ok(response)
}

/// GET_TABLE_ROWS (29030): a page of a table that RocketMQ has no request for.
pub(crate) fn table_rows(broker: &Broker, call: &mut Call<'_, '_>) -> Result<Reply, Failure> {
    let query: polling::Query = serde_json::from_slice(call.request.body).map_err(Failure::body)?;
    if let Some((served, wait)) = query.long_poll() {
        broker.core.members.copy_requests.report(call.peer, served);
        let (cluster, mut responder) = (Arc::clone(&broker.cluster), call.responder());
        responder.set_long_polling();
        task::spawn_local(async move {
            cluster.core.members.copy_requests.next(served, wait).await;
            match query.respond(cluster.tables()) {
                Ok(body) => responder.write_response(|to, out| write_body(body.into(), to, out)),
                Err(error) => reject_pending(responder, &Failure::encoding(error)),
            }
        });
        return Ok(Reply::Done);
    }
    Ok(call.respond_later(broker, &broker.consumers.read_pools.replicas, move |broker| {
        let body = query.respond(broker.cluster.tables()).map_err(Failure::encoding)?;
        Ok(move |to, out: &mut Output| write_body(body.into(), to, out))
    }))
}

/// For a RaptorMQ slave up to 0.4.0, which also gets the consumer history unless it has the current version.
fn with_history(
    core: &Core,
    selection: Selection,
    known_version: &str,
    accepts_parts: bool,
) -> Result<Vec<u8>, Failure> {
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct WithHistory {
        data_version: Option<DataVersion>,
        #[serde(skip_serializing_if = "Option::is_none")]
        history: Option<HistoryTable>,
        history_version: i64,
        offset_table: BTreeMap<String, BTreeMap<i32, i64>>,
    }
    let ConsumerOffsetSerializeWrapper { data_version, offset_table } = core.offsets.snapshot_of(selection);
    let history_version = core.offsets.histories.version();
    let history = (known_version.parse() != Ok(history_version)).then(|| core.offsets.histories.snapshot());
    let mut all = WithHistory { data_version, history, history_version, offset_table };
    let body = json::to_vec(&all).map_err(Failure::encoding)?;
    if accepts_parts || body.len() <= BODY_BYTES_MAX || all.history.is_none() {
        return Ok(body);
    }
    // The slave gets an empty history with the current version, so that it does not request this one again.
    all.history = Some(HistoryTable::new());
    json::to_vec(&all).map_err(Failure::encoding)
}

/// The table as RocketMQ has it.
fn with_lite_topics(core: &Core, selection: Selection) -> Result<Vec<u8>, Failure> {
    let count = core.lite_offsets.count();
    // Derived offsets only keep a promoted slave from delivering skipped messages, so they give way to the others.
    let has_capacity = count + core.store.lite_topic_count(None) <= LITE_DERIVED_ROWS_MAX;
    let attempts = has_capacity.then_some(LITE_DERIVED_ROWS_MAX).into_iter().chain([0]);
    for count_max in attempts.filter(|_| count <= BODY_BYTES_MAX / LITE_ROW_BYTES_MIN) {
        let mut all = core.offsets.snapshot_of(selection);
        all.offset_table.append(&mut core.lite_offsets.to_rocketmq(&core.store, count_max).map_err(disk_failure)?);
        let body = json::to_vec(&all).map_err(Failure::encoding)?;
        if body.len() <= BODY_BYTES_MAX {
            return Ok(body);
        }
    }
    tracing::warn!(
        count,
        "the offsets of lite topics do not fit in one response, so a RocketMQ slave does not get them"
    );
    json::to_vec(&core.offsets.snapshot_of(selection)).map_err(Failure::encoding)
}
