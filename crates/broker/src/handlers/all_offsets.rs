//! All consumer offsets (43), for slaves and tools, and the other tables that slaves copy (29030). Java: `processor/AdminBrokerProcessor.java`.

use std::collections::BTreeMap;

use bytes::Bytes;
use raptormq_protocol::body::{ConsumerOffsetSerializeWrapper, DataVersion};
use raptormq_protocol::header::FieldValue;
use raptormq_protocol::json;
use raptormq_remoting::Output;
use serde::Serialize;

use super::call::{Call, Reply};
use crate::base::failure::Failure;
use crate::base::responses::write_body;
use crate::broker::Broker;
use crate::core::Core;
use crate::metadata::history::{self, HistoryTable};
use crate::tables::{lite_offsets, polling};

/// A slave must get its offsets in one frame of 16 MiB, so anything else that would come close to that is left out.
const BODY_BYTES_MAX: usize = 15 << 20;
/// No offset of a lite topic takes less in that frame.
const LITE_ROW_BYTES_MIN: usize = 20;

/// GET_ALL_CONSUMER_OFFSET (43). RaptorMQ brokers get the offsets of lite topics separately; see [`lite_offsets`].
pub(crate) fn all_consumer_offsets(broker: &Broker, call: &mut Call<'_, '_>) -> Result<Reply, Failure> {
    let core = &*broker.core;
    if let Some(cursor) = call.request.fields.get(lite_offsets::CURSOR_FIELD) {
        let cursor = cursor.to_owned();
        return Ok(body_later(broker, call, move |broker| {
            lite_offsets::page(&broker.core, &cursor).map_err(Failure::encoding)
        }));
    }
    let body = match call.request.fields.get(history::VERSION_FIELD) {
        Some(known) => with_history(core, known)?,
        None if call.request.fields.get(lite_offsets::SEPARATE_FIELD).is_none() && core.lite_offsets.count() > 0 => {
            return Ok(body_later(broker, call, |broker| with_lite_topics(&broker.core)));
        }
        None => json::to_vec(&core.offsets.snapshot()).map_err(Failure::encoding)?,
    };
    let state = call.request.fields.get(lite_offsets::SEPARATE_FIELD).map(|_| lite_offsets::state(core));
    let fields = |field: &mut dyn FnMut(&str, FieldValue<'_>)| {
        state.into_iter().for_each(|state| field(lite_offsets::SEPARATE_FIELD, FieldValue::Text(state)));
    };
    Ok(call.success_fields_body(fields, body))
}

/// GET_TABLE_ROWS (29030): a page of a table that RocketMQ has no request for.
pub(crate) fn table_rows(broker: &Broker, call: &mut Call<'_, '_>) -> Result<Reply, Failure> {
    let query: polling::Query = serde_json::from_slice(call.request.body).map_err(Failure::body)?;
    Ok(body_later(broker, call, move |broker| query.respond(broker.cluster.tables()).map_err(Failure::encoding)))
}

/// For a RaptorMQ slave, which also gets the consumer history unless it has the current version.
fn with_history(core: &Core, known_version: &str) -> Result<Vec<u8>, Failure> {
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct WithHistory {
        data_version: Option<DataVersion>,
        #[serde(skip_serializing_if = "Option::is_none")]
        history: Option<HistoryTable>,
        history_version: i64,
        offset_table: BTreeMap<String, BTreeMap<i32, i64>>,
    }
    let ConsumerOffsetSerializeWrapper { data_version, offset_table } = core.offsets.snapshot();
    let history_version = core.offsets.histories.version();
    let history = (known_version.parse() != Ok(history_version)).then(|| core.offsets.histories.snapshot());
    let mut all = WithHistory { data_version, history, history_version, offset_table };
    let body = json::to_vec(&all).map_err(Failure::encoding)?;
    if body.len() <= BODY_BYTES_MAX || all.history.is_none() {
        return Ok(body);
    }
    // The slave gets an empty history with the current version, so that it does not request this one again.
    all.history = Some(HistoryTable::new());
    json::to_vec(&all).map_err(Failure::encoding)
}

/// The table as RocketMQ has it.
fn with_lite_topics(core: &Core) -> Result<Vec<u8>, Failure> {
    let count = core.lite_offsets.count();
    if count <= BODY_BYTES_MAX / LITE_ROW_BYTES_MIN {
        let mut all = core.offsets.snapshot();
        all.offset_table.append(&mut core.lite_offsets.to_rocketmq(&core.store));
        let body = json::to_vec(&all).map_err(Failure::encoding)?;
        if body.len() <= BODY_BYTES_MAX {
            return Ok(body);
        }
    }
    tracing::warn!(
        count,
        "the offsets of lite topics do not fit in one response, so a RocketMQ slave does not get them"
    );
    json::to_vec(&core.offsets.snapshot()).map_err(Failure::encoding)
}

fn body_later(
    broker: &Broker,
    call: &Call<'_, '_>,
    encode: impl FnOnce(&Broker) -> Result<Vec<u8>, Failure> + Send + 'static,
) -> Reply {
    call.respond_later(broker, &broker.consumers.read_pools.admin, move |broker| {
        let body = Bytes::from(encode(broker)?);
        Ok(move |to, out: &mut Output| write_body(body, to, out))
    })
}
