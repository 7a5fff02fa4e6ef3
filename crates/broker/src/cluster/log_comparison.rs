//! Detects whether a slave's commit log has diverged from its master's.

use std::ops::Range;
use std::time::Duration;

use raptormq_protocol::body::KVTable;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::ViewMessageRequestHeader;
use raptormq_protocol::json;
use raptormq_remoting::{Client, Request};
use raptormq_store::ReadError;

use super::Cluster;
use crate::peers::client::RECONNECT_PAUSE;

/// The timeout for the master's responses.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause after a failed disk read.
const READ_PAUSE: Duration = Duration::from_secs(5);

/// Such a master rejects sends, so the slave's messages are still the group's.
const MASTER_IS_EMPTY: &str = "the master's log ends at offset 0; it has lost its store";

/// Compares the last local record with the master's record at the same offset. A record includes its time and origin,
/// so two logs that agree on it agree on everything before it. Returns `false` if they could not be compared.
///
/// The exception is a master that has copied a part of its log from its bucket. It would reuse the queue offsets of the
/// delayed and half messages that it lacks, so the last record that is not uploaded is compared too.
pub(super) async fn compare_logs(cluster: &Cluster, client: &Client) -> Result<bool, String> {
    let result = compare_last_records(cluster, client).await;
    match &result {
        Ok(false) => {}
        Ok(true) => cluster.core.role.set_diverged(false),
        Err(reason) => cluster.core.role.set_diverged(reason != MASTER_IS_EMPTY),
    }
    result
}

async fn compare_last_records(cluster: &Cluster, client: &Client) -> Result<bool, String> {
    let store = &cluster.core.store;
    let Some(log_offset) = store.last_record_offset() else { return Ok(false) };
    let Some(master) = cluster.registrar.log_master_addr() else { return Ok(false) };
    let is_compared = compare_record(cluster, client, &master, log_offset).await?;
    match store.last_unarchived_offset() {
        Ok(Some(earlier)) if is_compared && earlier < log_offset => {
            compare_record(cluster, client, &master, earlier).await.map(|_| true)
        }
        _ => Ok(is_compared),
    }
}

async fn compare_record(cluster: &Cluster, client: &Client, master: &str, log_offset: i64) -> Result<bool, String> {
    let own = loop {
        match cluster.core.store.local_record(log_offset) {
            Ok(own) => break own,
            Err(ReadError::Io(error)) => {
                tracing::warn!(log_offset, %error, "cannot read a message to compare it with the master's; retrying");
                tokio::time::sleep(READ_PAUSE).await;
            }
            Err(ReadError::NotThere(_) | ReadError::Damaged { .. }) => return Ok(false),
        }
    };
    let header = ViewMessageRequestHeader { topic: None, offset: log_offset };
    let request = Request::new(RequestCode::VIEW_MESSAGE_BY_ID).header(&header);
    let mut response = client.call(master, request.clone(), REQUEST_TIMEOUT).await;
    if response.is_err() {
        // The connection may have died silently, or the master has only just started. Retry on a new connection.
        tokio::time::sleep(RECONNECT_PAUSE).await;
        response = client.call(master, request, REQUEST_TIMEOUT).await;
    }
    match response {
        Ok(theirs) if theirs.is_success() && theirs.body != own => {
            Err(format!("the messages at log offset {log_offset} differ"))
        }
        Ok(theirs) if theirs.is_success() => Ok(true),
        Ok(theirs)
            if theirs.code == ResponseCode::NO_PERMISSION
                || theirs.remark.as_deref().is_some_and(|remark| remark.contains("AclException")) =>
        {
            tracing::warn!(%master, "cannot compare commit logs: the master does not allow this broker's account to read messages");
            Ok(false)
        }
        Ok(theirs) if theirs.code == ResponseCode::SYSTEM_ERROR => {
            let own = log_offset..log_offset + own.len() as i64;
            check_missing_record(cluster, client, master, own).await.map(|()| false)
        }
        // The master is busy, or does not support the request.
        Ok(_) | Err(_) => Ok(false),
    }
}

/// Checks why the master has no message at the offset of one of this slave's. The logs have diverged unless the
/// master has already deleted that range.
async fn check_missing_record(cluster: &Cluster, client: &Client, master: &str, own: Range<i64>) -> Result<(), String> {
    let request = Request::new(RequestCode::GET_BROKER_RUNTIME_INFO);
    let Ok(response) = client.call(master, request, REQUEST_TIMEOUT).await else { return Ok(()) };
    let Ok(info) = json::from_slice::<KVTable>(&response.body) else { return Ok(()) };
    let value = |key| info.table.get(key).and_then(|value: &String| value.parse::<i64>().ok());
    let (Some(min), Some(max)) = (value("commitLogMinOffset"), value("commitLogMaxOffset")) else { return Ok(()) };
    if max == 0 {
        return Err(MASTER_IS_EMPTY.to_owned());
    }
    if own.end > max {
        return Err(format!(
            "the master's log ends at offset {max} and this slave's at {}; the master may have lost messages",
            own.end
        ));
    }
    if own.start >= min {
        return Err(format!("this slave has a message at log offset {} and the master does not", own.start));
    }
    if cluster.core.store.log_max_offset() < min
        && cluster.tiering.tier().is_none()
        && cluster.core.lineage.latest().is_none()
    {
        cluster.report_gap(min, "empty this slave's store");
    }
    Ok(())
}
