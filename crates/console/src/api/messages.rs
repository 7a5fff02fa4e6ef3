//! A single message, its state, its trace, and exports.

use jiff::tz::TimeZone;
use raptormq_client::MessageExt;
use raptormq_operations::failure::{Code, Result, missing};
use raptormq_operations::messages::delivery::{self, MessageState};
use raptormq_operations::messages::detail::{self, MessageDetail};
use raptormq_operations::messages::export::{Download, Export, ExportFormat, MESSAGES_MAX};
use raptormq_operations::messages::history::{self, Trace};
use raptormq_operations::messages::reader::Reader;
use raptormq_operations::messages::{self, MessageLocation, find};
use serde::Deserialize;

use super::QueueNumber;
use crate::http::call::Call;
use crate::http::reply::Json;
use crate::http::request::{Batch, Flag, Natural};

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub(super) struct MessageRequest {
    topic: String,
    /// The message id or offset id. Without it, `broker`, `queueId` and `offset` are required.
    id: Option<String>,
    broker: Option<String>,
    queue_id: Option<QueueNumber>,
    offset: Option<Natural>,
}

impl MessageRequest {
    async fn read(self, call: &Call) -> Result<MessageExt> {
        let Some(id) = self.id.clone() else { return self.read_at_location(call).await };
        // A location selects one of the copies with this id. A compaction may have removed it from its queue.
        let topic = self.topic.clone();
        match self.read_at_location(call).await {
            Ok(message) if messages::id_of(&message) == id => Ok(message),
            _ => find::by_id(&call.context, &topic, &id).await,
        }
    }

    async fn read_at_location(self, call: &Call) -> Result<MessageExt> {
        let location = MessageLocation {
            topic: self.topic,
            queue_id: self.queue_id.ok_or_else(|| missing("queueId"))?.0 as i32,
            offset: self.offset.ok_or_else(|| missing("offset"))?.0,
            broker: self.broker.ok_or_else(|| missing("broker"))?,
            id: None,
        };
        messages::at(&call.context, &location).await
    }
}

pub(super) async fn state(call: &Call, request: MessageRequest) -> Result<Json<MessageState>> {
    delivery::state_of(&call.context, &request.read(call).await?).await.map(Json)
}

pub(super) async fn show(call: &Call, request: MessageRequest) -> Result<Json<MessageDetail>> {
    let topic = request.topic.clone();
    let message = request.read(call).await?;
    detail::describe(&call.context, &call.console.work, &topic, message).await.map(Json)
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub(super) struct ExportRequest {
    messages: Batch<MessageLocation, MESSAGES_MAX>,
    format: ExportFormat,
    /// Adds `readableBody` for GBK and Protobuf bodies, and the column `bodyEncoding` to a table that has binary bodies.
    #[serde(default)]
    readable: Flag,
    /// The zone of the times in a table, such as `Asia/Shanghai`. Defaults to the server's.
    time_zone: Option<String>,
}

/// Fails if a message cannot be read, because nobody would notice that a file lacks it.
pub(super) async fn export(call: &Call, request: ExportRequest) -> Result<Download> {
    let zone = match &request.time_zone {
        Some(name) => TimeZone::get(name)
            .map_err(|_| Code::Invalid.because("timeZone: expected the name of a zone, such as Asia/Shanghai"))?,
        None => TimeZone::system(),
    };

    let reservation = call.console.exports.reserve().await?;
    let mut export = Export::new(reservation, request.format, zone).readable_column(request.readable.0);
    let mut reader = Reader::new(&call.context);
    let mut rest = request.messages.0.as_slice();
    while !rest.is_empty() {
        let messages = reader.read_some(rest).await;
        rest = &rest[messages.len()..];
        messages.into_iter().try_for_each(|message| export.add(message?))?;
    }
    export.finish(&call.console.work, call.context.formats.clone()).await
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub(super) struct TraceRequest {
    id: String,
    /// The message's topic. Required to resolve an offset id.
    topic: Option<String>,
    /// Defaults to the console's trace topic.
    trace_topic: Option<String>,
}

pub(super) async fn trace(call: &Call, request: TraceRequest) -> Result<Json<Trace>> {
    history::describe(&call.context, &request.id, request.topic.as_deref(), request.trace_topic.as_deref())
        .await
        .map(Json)
}
