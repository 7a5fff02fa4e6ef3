//! Requests for the tables of another broker of the group, usually the master.

use std::io;
use std::time::Duration;

use raptormq_controller::BoxFuture;
use raptormq_protocol::body::{DataVersion, EpochEntryCache, HARuntimeInfo, KVTable};
use raptormq_protocol::broker_status::BrokerStatus;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::{GetMaxOffsetRequestHeader, HeaderError, OffsetResponseHeader};
use raptormq_protocol::json::{self, JsonError};
use raptormq_protocol::message::record::RecordError;
use raptormq_remoting::{CallError, Client, Request, Response};
use serde::de::DeserializeOwned;

use super::users::UsersError;
use super::{CopyError, State};
use crate::core::Core;
use crate::metadata::queue_mappings::LOGICAL_FIELD;

/// The interval between copies at a slave whose role is configured.
pub(crate) const INTERVAL: Duration = Duration::from_secs(10);
/// The interval after the start and after a failed copy.
pub(crate) const INTERVAL_SHORT: Duration = Duration::from_secs(1);
/// The timeout for the master's response. Java: `getAllTopicConfig`.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for a response for which the master may visit millions of rows.
pub(crate) const SCAN_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of entries per request. Java: `splitMetadataSize`.
pub(super) const PAGE: i32 = 2000;
/// The maximum number of pages, so that a misbehaving master cannot cause an endless loop.
pub(crate) const PAGES_MAX: usize = 4096;

/// A response field that only RaptorMQ sends: all deliveries that the checkpoint covers are before this log offset.
pub(crate) const LOG_END_FIELD: &str = "commitLogMaxOffset";
/// In GET_BROKER_RUNTIME_INFO: the request field that asks for the log offset of the last record, and its key.
pub(crate) const LAST_RECORD_FIELD: &str = "lastRecordOffset";
/// A request field that only RaptorMQ sends: the topic's identity at the requesting replica.
pub(crate) const IDENTITY_FIELD: &str = "topicIdentity";
/// The timeout for the end of a queue. A promotion is delayed by this much if the whole group is silent.
pub(crate) const QUEUE_END_TIMEOUT: Duration = Duration::from_secs(8);

/// How long a slave waits for its commit log to cover the master's offsets, and how often it checks.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(10);

/// Why a request to another server has no usable response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerError {
    /// No response arrived.
    #[error(transparent)]
    Unreachable(#[from] CallError),
    #[error("the request was rejected with {code}: {remark}")]
    Rejected { code: ResponseCode, remark: String },
    #[error(transparent)]
    Malformed(#[from] Malformed),
}

/// The part of a response that is missing or invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Malformed {
    #[error("cannot parse the response: {0}")]
    Body(JsonError),
    #[error("cannot parse the response: {0}")]
    ReplicaState(serde_json::Error),
    #[error("cannot parse its settings: {0}")]
    Settings(raptormq_config::ConfigError),
    #[error(transparent)]
    Header(HeaderError),
    #[error("the response has no valid {field}")]
    Number { field: &'static str },
    #[error("{field} is {value}; expected at most {max}")]
    Count { field: &'static str, value: String, max: u32 },
    #[error("cannot parse {field}: {error}")]
    JsonField { field: &'static str, error: serde_json::Error },
    #[error("cannot parse the table {table}: {error}")]
    Page { table: String, error: serde_json::Error },
    #[error("cannot parse the offsets of lite topics: {0}")]
    LiteOffsets(io::Error),
    #[error("the response has an invalid record: {0}")]
    Record(RecordError),
    #[error("the master's runtime information has no commitLogMaxOffset")]
    NoLogEnd,
    #[error("its status lacks the end of its log")]
    StatusWithoutLogEnd,
    #[error(
        "the master's runtime information lacks one of \
         [\"commitLogMinOffset\", \"commitLogMaxOffset\", \"dispatchBehindBytes\"]"
    )]
    NoDispatchedRange,
}

/// A slave's link to its master, whichever broker that is.
pub(crate) trait Link: Sync {
    fn state(&self) -> State<'_>;

    fn client(&self) -> &Client;

    /// The master's address; `None` while no master is known, or while its log may differ from this slave's.
    fn master_address(&self) -> Option<String>;

    /// Whether the local log is proven to be a part of the master's.
    fn has_same_log(&self) -> BoxFuture<'_, bool>;

    /// Reports an attempt to copy the users to the health check.
    fn users_copied(&self, result: Result<(), UsersError>);
}

/// The master during one round of copies.
#[derive(Clone, Copy)]
pub(crate) struct Master<'a> {
    pub(super) link: &'a dyn Link,
    /// The slave's own tables.
    pub(super) state: State<'a>,
    pub(super) client: &'a Client,
    pub(super) address: &'a str,
}

/// Formats a version for a request header.
pub(super) fn text_of(version: DataVersion) -> Result<String, CopyError> {
    let text = json::to_vec(&version).map_err(CopyError::EncodeVersion)?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// The size of a paged table, which a response reports in this field.
pub(super) fn total_of(response: &Response, field: &str) -> Option<usize> {
    response.fields.get(field).and_then(|total| total.parse().ok())
}

/// Queries another broker's runtime statistics.
pub(crate) async fn status(client: &Client, address: &str) -> Result<BrokerStatus, PeerError> {
    let info: KVTable = fetch(client, address, RequestCode::GET_BROKER_RUNTIME_INFO).await?;
    Ok(BrokerStatus::parse(&info.table))
}

/// Like [`status`], and also requests the log offset of the broker's last record.
pub(crate) async fn status_with_last_record(client: &Client, address: &str) -> Result<BrokerStatus, PeerError> {
    let request = Request::new(RequestCode::GET_BROKER_RUNTIME_INFO).field(LAST_RECORD_FIELD, "true");
    let (info, _) = call::<KVTable>(client, address, request).await?;
    Ok(BrokerStatus::parse(&info.table))
}

/// Sends a request without fields, and parses the JSON body of its response.
pub(crate) async fn fetch<T: DeserializeOwned>(
    client: &Client,
    master: &str,
    code: RequestCode,
) -> Result<T, PeerError> {
    call(client, master, Request::new(code)).await.map(|(body, _)| body)
}

/// Sends a request. Returns the parsed JSON body, and the response for its fields.
pub(crate) async fn call<T: DeserializeOwned>(
    client: &Client,
    master: &str,
    request: Request,
) -> Result<(T, Response), PeerError> {
    let response = client.call(master, request, TIMEOUT).await?;
    Ok((body_of(&response)?, response))
}

pub(crate) fn check_success(response: &Response) -> Result<(), PeerError> {
    if response.is_success() {
        return Ok(());
    }
    Err(PeerError::Rejected { code: response.code, remark: response.remark.clone().unwrap_or_default() })
}

/// Parses the JSON body of a successful response.
pub(crate) fn body_of<T: DeserializeOwned>(response: &Response) -> Result<T, PeerError> {
    check_success(response)?;

    // An empty body means an empty table, for example from a broker that never had a delayed message.
    let body = if response.body.is_empty() { b"{}" as &[u8] } else { &response.body };
    Ok(json::from_slice(body).map_err(Malformed::Body)?)
}

/// Addresses a request to the physical queues of the topic that has this name here.
pub(crate) fn for_own_topic(core: &Core, topic: &str, request: Request) -> Request {
    request.field(LOGICAL_FIELD, "false").field(IDENTITY_FIELD, &core.deletions.identity(topic).to_string())
}

/// Where a queue ends at another broker; `None` if that broker does not know.
pub(crate) async fn queue_end(
    core: &Core,
    client: &Client,
    address: &str,
    (topic, queue_id): (&str, i32),
) -> Result<Option<i64>, PeerError> {
    let header = GetMaxOffsetRequestHeader { topic, queue_id, committed: true };
    let request = for_own_topic(core, topic, Request::new(RequestCode::GET_MAX_OFFSET).header(&header));
    let response = client.call(address, request, QUEUE_END_TIMEOUT).await?;
    if response.code == ResponseCode::SYSTEM_ERROR {
        return Ok(None);
    }

    check_success(&response)?;
    let header: OffsetResponseHeader = response.header().map_err(Malformed::Header)?;
    Ok(Some(header.offset))
}

/// Whether the local commit log reaches the master's current end offset within [`CATCH_UP_TIMEOUT`].
pub(crate) async fn has_log_of(core: &Core, client: &Client, master: &str) -> bool {
    let Ok(log_end) = log_end_of(core, client, master).await else { return false };
    wait_for_log(core, log_end).await;
    core.settled_log_end() >= log_end
}

/// Waits until the local commit log reaches `log_end`, for at most [`CATCH_UP_TIMEOUT`].
pub(super) async fn wait_for_log(core: &Core, log_end: i64) {
    let deadline = tokio::time::Instant::now() + CATCH_UP_TIMEOUT;
    while core.settled_log_end() < log_end && tokio::time::Instant::now() < deadline {
        tokio::time::sleep(CATCH_UP_INTERVAL).await;
    }
}

/// Queries the end offset of the master's commit log. All deliveries that the master has reported precede it.
pub(crate) async fn log_end_of(core: &Core, client: &Client, master: &str) -> Result<i64, PeerError> {
    // The epochs are cheaper, because RocketMQ reads its whole timer wheel for the runtime information. But RocketMQ has
    // epochs only in controller mode.
    if core.role.is_elected() {
        let epochs: EpochEntryCache = fetch(client, master, RequestCode::GET_BROKER_EPOCH_CACHE).await?;
        return Ok(epochs.max_offset);
    }

    // A standby asks every few seconds, and must not burden its source.
    if core.standby.is_standby()
        && let Ok(status) = fetch::<HARuntimeInfo>(client, master, RequestCode::GET_BROKER_HA_STATUS).await
        && status.master
    {
        return Ok(status.master_commit_log_max_offset);
    }

    status(client, master).await?.log_end.ok_or(PeerError::Malformed(Malformed::NoLogEnd))
}
