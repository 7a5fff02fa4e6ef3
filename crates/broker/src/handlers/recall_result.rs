//! The recall handle in the response to a timer message, and the response to a recall.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE;
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::header::{FieldSink, FieldValue, RecallMessageResponseHeader};
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::record::RecordView;
use raptormq_remoting::Responder;

use crate::base::failure::Failure;
use crate::base::responses::reject_pending;
use crate::core::Core;
use crate::metadata::names;

/// Returns the recall handle of the timer message that was just appended at `log_offset`.
#[cold]
pub(crate) fn handle_of(core: &Core, log_offset: i64) -> Option<String> {
    let record = core.store.record_cached(log_offset).ok()??;
    let text = RecordView::parse(&record).ok()?.properties();
    let [topic, slot, key] =
        [name::REAL_TOPIC, name::TIMER_OUT_MS, name::UNIQ_KEY].map(|name| Properties(&text).get(name));
    let topic = topic.filter(|topic| names::group_of_retry_topic(topic).is_none())?;
    // The earliest delivery time that falls into the same slot.
    let deliver_ms = slot?.parse::<i64>().ok()? + 1;
    Some(URL_SAFE.encode(format!("v1 {topic} {} {deliver_ms} {}", core.settings().broker.broker_name, key?)))
}

/// Responds to a recall whose marker has been appended. `code` is the result that a send would get.
pub(crate) fn respond(core: &Core, responder: Responder, code: ResponseCode, key: &str) {
    // RocketMQ treats a flush or slave timeout as success. With elections, however, the marker may still be truncated.
    if code != ResponseCode::SUCCESS && core.store.confirmed().is_some() {
        return reject_pending(responder, &not_stored());
    }
    responder.write_response(|to, out| {
        if let Some(mut writer) = out.write_response(to, ResponseCode::SUCCESS, None) {
            writer.field(name::MSG_REGION, FieldValue::Text(&core.settings().broker.region_id));
            writer.header(&RecallMessageResponseHeader { msg_id: key }).finish(&[]);
        }
    });
}

pub(crate) fn not_stored() -> Failure {
    failed(ResponseCode::SYSTEM_ERROR, "execute error")
}

pub(super) fn failed(code: ResponseCode, reason: &str) -> Failure {
    Failure::new(code, format!("recall failed, {reason}"))
}
