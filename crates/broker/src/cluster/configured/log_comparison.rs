//! Detects whether a slave's commit log has diverged from its master's.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use raptormq_protocol::broker_status::BrokerStatus;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::ViewMessageRequestHeader;
use raptormq_protocol::message::record::RecordView;
use raptormq_remoting::{CallError, Client, Request, Response};
use raptormq_store::{ReadError, Store};

use super::remote::Remote;
use crate::cluster::Cluster;
use crate::core::obstacle::Difference;
use crate::peers::client::RECONNECT_PAUSE;
use crate::tables::peer::{self, PeerError};

/// The pause after a failed disk read.
const READ_PAUSE: Duration = Duration::from_secs(5);

/// Whether a slave's log is a part of its master's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cluster) enum LogComparison {
    /// The logs cannot be compared: one lacks the record, or the master serves no records to this broker.
    Unknown,
    /// The master has left a request without a response, or was busy. A later attempt may decide.
    Undecided,
    Same,
    Differs(Difference),
}

/// Compares the last local record with the master's record at the same offset, and records whether the log has diverged.
/// A record includes its time and origin, so two logs that agree on a record agree on everything before it.
///
/// The exception is a master that has copied a part of its log from its bucket. That master would reuse the queue offsets
/// of the delayed and half messages that it lacks, so the last record that is not uploaded is compared too.
pub(in crate::cluster) async fn compare_logs(cluster: &Cluster, client: &Client) -> LogComparison {
    let role = &cluster.core.role;
    let comparison = compare_last_records(cluster, client).await;

    match comparison {
        LogComparison::Unknown | LogComparison::Undecided => {}
        // An empty master rejects sends, so this log is still the group's.
        LogComparison::Same | LogComparison::Differs(Difference::MasterIsEmpty) => role.set_diverged(false),
        LogComparison::Differs(_) => role.set_diverged(true),
    }
    comparison
}

async fn compare_last_records(cluster: &Cluster, client: &Client) -> LogComparison {
    let store = &cluster.core.store;
    let Some(last_offset) = store.last_record_offset() else { return LogComparison::Unknown };
    let Some(master) = cluster.registrar.log_master_addr() else { return LogComparison::Unknown };

    let comparison = compare_record(cluster, client, &master, last_offset).await;
    if comparison != LogComparison::Same {
        return comparison;
    }

    if let Ok(Some(unarchived_offset)) = store.last_unarchived_offset()
        && unarchived_offset < last_offset
        && let LogComparison::Differs(difference) = compare_record(cluster, client, &master, unarchived_offset).await
    {
        return LogComparison::Differs(difference);
    }
    LogComparison::Same
}

/// Compares the last record up to a log offset that the master has not voided. A void needs no consent of a standby.
async fn compare_record(cluster: &Cluster, client: &Client, master: &str, mut log_offset: i64) -> LogComparison {
    let remote = Remote { cluster, client, address: master };
    loop {
        let Some(own) = read_own_record(cluster, log_offset).await else { return LogComparison::Unknown };
        let comparison = compare_bytes(cluster, client, master, log_offset, &own).await;
        let is_missing = matches!(comparison, LogComparison::Differs(Difference::MissingRecord { .. }));
        if !is_missing || !has_void(remote, log_offset, own.len()).await {
            return comparison;
        }

        let Ok(previous) = cluster.core.store.record_before(log_offset) else { return comparison };
        log_offset = previous;
    }
}

/// Whether a void of this size is at a log offset.
async fn has_void(remote: Remote<'_>, log_offset: i64, size: usize) -> bool {
    let Ok(bytes) = remote.settled_part(log_offset, size).await else { return false };
    RecordView::parse(&bytes).is_ok_and(|view| view.size == size && Store::is_void(&view))
}

async fn compare_bytes(cluster: &Cluster, client: &Client, master: &str, log_offset: i64, own: &[u8]) -> LogComparison {
    let response = match request_record(client, master, log_offset).await {
        Ok(response) => response,
        // A firewall may leave only the replication port open.
        Err(CallError::Address { .. } | CallError::Connect { .. } | CallError::Timeout { sent: false, .. }) => {
            return LogComparison::Unknown;
        }
        Err(_) => return LogComparison::Undecided,
    };

    if response.is_success() {
        if response.body == *own {
            return LogComparison::Same;
        }
        return LogComparison::Differs(Difference::OtherRecord { log_offset });
    }

    if is_denied(&response) {
        tracing::warn!(%master, "cannot compare commit logs: the master does not allow this broker's account to read messages");
        return LogComparison::Unknown;
    }

    if response.code == ResponseCode::SYSTEM_ERROR {
        let record = log_offset..log_offset + own.len() as i64;
        return explain_missing_record(cluster, client, master, record).await;
    }

    if response.code == ResponseCode::SYSTEM_BUSY { LogComparison::Undecided } else { LogComparison::Unknown }
}

async fn read_own_record(cluster: &Cluster, log_offset: i64) -> Option<Bytes> {
    loop {
        match cluster.core.store.local_record(log_offset) {
            Ok(record) => return Some(record),
            Err(ReadError::NotThere(_) | ReadError::Damaged { .. }) => return None,
            Err(ReadError::Io(error)) => {
                tracing::warn!(log_offset, %error, "cannot read a message to compare it with the master's; retrying");
                tokio::time::sleep(READ_PAUSE).await;
            }
        }
    }
}

async fn request_record(client: &Client, master: &str, log_offset: i64) -> Result<Response, CallError> {
    let header = ViewMessageRequestHeader { topic: None, offset: log_offset };
    let request = Request::new(RequestCode::VIEW_MESSAGE_BY_ID).header(&header);
    if let Ok(response) = client.call(master, request.clone(), peer::TIMEOUT).await {
        return Ok(response);
    }

    // The connection may have died silently, or the master has only just started. Retry on a new connection.
    tokio::time::sleep(RECONNECT_PAUSE).await;
    client.call(master, request, peer::TIMEOUT).await
}

/// RocketMQ's access control 1.0 has no response code, so only its remark identifies a denial.
fn is_denied(response: &Response) -> bool {
    let remark = response.remark.as_deref().unwrap_or_default();
    response.code == ResponseCode::NO_PERMISSION || remark.contains("AclException")
}

/// Finds out why the master has no message where this slave has `record`. The logs have diverged unless the master has
/// already deleted that range.
async fn explain_missing_record(cluster: &Cluster, client: &Client, master: &str, record: Range<i64>) -> LogComparison {
    let status = peer::status(client, master).await;
    if matches!(status, Err(PeerError::Unreachable(_))) {
        return LogComparison::Undecided;
    }
    let Ok(BrokerStatus { log_start: Some(master_log_start), log_end: Some(master_log_end), .. }) = status else {
        return LogComparison::Unknown;
    };

    if master_log_end == 0 {
        return LogComparison::Differs(Difference::MasterIsEmpty);
    }
    if record.end > master_log_end {
        return LogComparison::Differs(Difference::MasterIsShorter { master_log_end, log_end: record.end });
    }
    if record.start >= master_log_start {
        return LogComparison::Differs(Difference::MissingRecord { log_offset: record.start });
    }

    // With a bucket or a history, the slave may be able to skip the gap.
    let may_skip = cluster.tiering.tier().is_some() || cluster.core.lineage.latest().is_some();
    if cluster.core.store.log_max_offset() < master_log_start && !may_skip {
        cluster.note_gap(master_log_start, "empty this slave's store");
    }
    LogComparison::Unknown
}
