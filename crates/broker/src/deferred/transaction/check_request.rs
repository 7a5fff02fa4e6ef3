//! Builds CHECK_TRANSACTION_STATE (39). Java: `transaction/AbstractTransactionalMessageCheckListener.java`.

use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::CheckTransactionStateRequestHeader;
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::record::{self, Placement, RecordParts, RecordView};
use raptormq_remoting::Request;

use crate::core::Core;
use crate::metadata::names;

/// The check for the newest copy of a half message, and its body; `None` if that has no valid destination.
pub(super) fn check_request(core: &Core, record: &[u8], store_timestamp_ms: i64) -> Option<(Request, Vec<u8>)> {
    let half = RecordView::parse(record).ok()?;
    let text = half.properties();
    let body = check_body(&half, Properties(&text), store_timestamp_ms)?;
    let unique_key = Properties(&text).get(name::UNIQ_KEY);
    let header = CheckTransactionStateRequestHeader {
        topic: names::TRANS_HALF_TOPIC,
        tran_state_table_offset: half.queue_offset,
        commit_log_offset: half.log_offset,
        msg_id: unique_key,
        transaction_id: unique_key,
        offset_msg_id: Some(&core.message_id(half.log_offset)),
        broker_name: Some(&core.settings().broker.broker_name),
    };
    Some((Request::new(RequestCode::CHECK_TRANSACTION_STATE).header(&header), body))
}

/// The body of a check: the message as its producer sent it, with the offsets of its newest copy.
fn check_body(half: &RecordView<'_>, message_properties: Properties<'_>, store_timestamp_ms: i64) -> Option<Vec<u8>> {
    let parts = RecordParts {
        topic: message_properties.get(name::REAL_TOPIC)?,
        queue_id: message_properties.get(name::REAL_QID)?.parse().ok()?,
        flag: half.flag,
        sys_flag: half.sys_flag,
        born_timestamp_ms: half.born_timestamp_ms,
        born_host: half.born_host,
        store_host: half.store_host,
        reconsume_times: half.reconsume_times,
        prepared_transaction_offset: 0,
        body: half.body,
        properties: &[message_properties.0, "WAIT\u{1}false\u{2}"],
    };
    let mut bytes = Vec::new();
    record::encode(&parts, &mut bytes).ok()?;
    let place = Placement { queue_offset: half.queue_offset, log_offset: half.log_offset, store_timestamp_ms };
    record::patch(&mut bytes, &place);
    Some(bytes)
}
