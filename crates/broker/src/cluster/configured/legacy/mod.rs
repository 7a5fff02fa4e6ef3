//! What is guessed about a broker without a history: RocketMQ, a release before 0.5.0, or a store that one of them has
//! changed. Only here do timestamps decide which log or table is the later one.

mod log_copy;
mod tables;

use raptormq_protocol::body::KVTable;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::message::record::RecordView;
use raptormq_remoting::{Client, Request};

pub(super) use self::log_copy::copy_log;
pub(super) use self::tables::ChangeTimes;
use super::report::{Report, Role};
use super::survey::record_at;
use crate::cluster::Cluster;
use crate::core::members::MASTER_ID;
use crate::tables::peer;

/// Builds a report from the broker's status, and the id with which it is listed.
pub(super) async fn report(client: &Client, id: i64, address: &str) -> Result<Report, String> {
    let request = Request::new(RequestCode::GET_BROKER_RUNTIME_INFO).field(peer::LAST_RECORD_FIELD, "true");
    let (info, _): (KVTable, _) = peer::call(client, address, request).await?;
    let offset = |key| info.table.get(key).and_then(|text: &String| text.parse().ok());
    // RocketMQ and releases before 0.4.0 do not report their last record.
    let mut report = Report { last_record_offset: offset(peer::LAST_RECORD_FIELD), ..Report::default() };
    report.history.position.log_end = offset(peer::LOG_END_FIELD).ok_or("its status lacks the end of its log")?;
    report.role = if id == MASTER_ID { Role::Master } else { Role::Slave };
    Ok(report)
}

/// Whether that broker's last record is not in this log, and was stored after this log's last one.
pub(super) async fn has_later_record(cluster: &Cluster, client: &Client, address: &str, other: &Report) -> bool {
    let store = &cluster.core.store;
    let stored_ms = |record: &[u8]| RecordView::parse(record).ok().map(|view| view.store_timestamp_ms);
    let own_ms = store.last_record_offset().and_then(|offset| stored_ms(&store.local_record(offset).ok()?));
    let Some((own_ms, offset)) = own_ms.zip(other.last_record_offset) else { return false };
    let Ok(Some(theirs)) = record_at(client, address, offset).await else { return false };
    stored_ms(&theirs) > Some(own_ms) && store.local_record(offset).ok() != Some(theirs)
}
