//! For RaptorMQ's own tools. Any release may change this module.

pub mod coverage;

pub mod ordering;

pub mod roster;

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use raptormq_protocol::body::{ConsumeStatsList, KVTable, MessageQueue};
use raptormq_protocol::group_names::is_legal_for_group;
use raptormq_protocol::message::properties::{self, name};
use raptormq_protocol::names::GROUP_BYTES_MAX;
use raptormq_remoting::{Request, Response};

use crate::{Admin, ConsumerBuilder, Error, Message, ReaderBuilder, Result, names};

/// The property in which `raptormq copy` records the source of a copy.
pub const COPY_SOURCE: &str = "__RAPTORMQ_COPY";

/// Sends a request that [`Admin`] has no method for.
///
/// # Errors
/// The server does not respond, or rejects the request.
pub async fn call(admin: &Admin, address: &str, request: Request) -> Result<Response> {
    admin.call(address, request).await
}

/// The error for a [`call`] that the server does not know.
pub fn unsupported(text: String) -> Error {
    Error::invalid(text).with_code(crate::ResponseCode::REQUEST_CODE_NOT_SUPPORTED)
}

/// Decodes the body of a response to [`call`]. `what` describes it in the error.
///
/// # Errors
/// The body is not such JSON.
pub fn read_body<T: serde::de::DeserializeOwned>(response: &Response, address: &str, what: &str) -> Result<T> {
    serde_json::from_slice(&response.body)
        .map_err(|error| Error::protocol(format!("{address} sent {what} that cannot be decoded")).with_source(error))
}

/// Makes a send to a retry topic state this limit of retries, which RocketMQ 4.7 requires.
pub fn with_retry_limit(message: Message, limit: i32) -> Message {
    message.put(name::MAX_RECONSUME_TIMES, limit.to_string())
}

/// The encoded properties that were set in a message.
pub fn property_text(message: &Message) -> String {
    let mut text = String::new();
    if let Some(id) = message.original_id() {
        properties::append(&mut text, name::UNIQ_KEY, &id);
    }
    message.append_properties(&mut text);
    text
}

/// What a reader has left out, besides its [missing brokers](crate::Reader::missing_brokers). It logs the details.
#[derive(Default)]
pub struct Omissions {
    /// The first error of a pull that is not permitted.
    pub rejection: OnceLock<Error>,
    /// A queue that has lost messages before the reader got to them.
    pub shortened_queue: OnceLock<MessageQueue>,
    /// A queue that was given up, the offset that its broker keeps failing to read, and that error.
    pub unreadable: OnceLock<(MessageQueue, i64, Error)>,
    first_corrupt_ms: Mutex<Option<i64>>,
}

impl Omissions {
    /// The earliest store time of a message that was skipped because it is corrupt.
    pub fn first_corrupt_ms(&self) -> Option<i64> {
        *self.first_corrupt_ms.lock()
    }

    pub(crate) fn add_corrupt(&self, store_timestamp_ms: i64) {
        let mut first = self.first_corrupt_ms.lock();
        *first = Some(first.map_or(store_timestamp_ms, |first| first.min(store_timestamp_ms)));
    }
}

/// Makes a reader record what it leaves out. It then gives up the queues that it may not pull, or that their
/// broker cannot read, instead of retrying.
pub fn recording_omissions(mut reader: ReaderBuilder, omissions: Arc<Omissions>) -> ReaderBuilder {
    reader.omissions = Some(omissions);
    reader
}

/// Makes a consumer with one handler stop in its group's retry topic at the first retry of another topic than `topic`.
/// That retry and the later ones remain for the other members.
pub fn leaving_other_retries(consumer: ConsumerBuilder, topic: &str) -> ConsumerBuilder {
    consumer.concurrency(1).batch(1).only_retries_of(topic)
}

/// A copy whose consume statistics and time spans may lack all times but the delay, which saves the broker's disk reads.
pub fn lag_only(admin: &Admin) -> Admin {
    admin.lag_only()
}

/// Like [`Admin::all_consume_stats`], for one group. Brokers before RaptorMQ 2.0.0 respond with all groups.
///
/// # Errors
/// The broker does not respond, or rejects the request.
pub async fn consume_stats_of(admin: &Admin, address: &str, group: &str) -> Result<ConsumeStatsList> {
    admin.consume_stats_of(address, group).await
}

/// Sets or removes a group's threshold for cold reads. Returns the broker's remark, such as that it is not saved.
///
/// # Errors
/// The broker does not respond, or rejects the request.
pub async fn configure_cold_reads(
    admin: &Admin,
    address: &str,
    group: &str,
    bytes: Option<u64>,
) -> Result<Option<String>> {
    admin.configure_cold_reads(address, group, bytes).await
}

/// The entries of a namespace at a name server.
///
/// # Errors
/// No name server responds, or one rejects the request.
pub async fn kv_table(admin: &Admin, namespace: &str) -> Result<KVTable> {
    admin.kv_table(None, namespace).await
}

/// Like [`kv_table`], at the name server with this address.
///
/// # Errors
/// It does not respond, or rejects the request.
pub async fn kv_table_at(admin: &Admin, address: &str, namespace: &str) -> Result<KVTable> {
    admin.kv_table(Some(address), namespace).await
}

/// Checks the name of a group as a broker does. Unlike a client, it accepts a dot between two words.
///
/// # Errors
/// The name is empty or too long, or has another illegal character.
pub fn check_broker_group(group: &str) -> Result<()> {
    if is_legal_for_group(group) && group.len() <= GROUP_BYTES_MAX { Ok(()) } else { names::check_group(group) }
}
