//! Looks up, scans, displays, exports and sends messages. They are pulled by offset as the tools group, which exists
//! on every broker, and no offsets are committed.

pub mod condition;
pub mod content;
pub mod delivery;
pub mod detail;
pub mod export;
pub mod find;
pub mod history;
pub mod lookup;
mod offset_id;
pub mod pasted;
pub mod ranges;
pub mod reader;
pub mod resend;
pub mod scan;
pub mod search;
pub mod send;
pub mod tombstone;
pub mod traces;
pub mod view;

use raptormq_client::state::Location;
use raptormq_client::{Admin, IndexType, KeyQuery, KeyQueryResult, MessageExt};
use raptormq_protocol::inner_batch;
use raptormq_protocol::message::identity;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::reader::Reader;
use crate::Context;
use crate::cluster::{Cluster, Focus};
use crate::failure::{Code, Result};

/// The default limit on the results of an index query (`maxMsgsNumBatch`).
pub(crate) const INDEX_HITS_MAX: usize = 64;
/// About how much of their bodies a search by key takes from the index, and how many at each broker show their size.
pub const KEY_BYTES_MAX: usize = 32 << 20;
const SAMPLE_HITS: usize = 4;
/// The time span that includes all messages.
pub const ALL_TIME: (i64, i64) = (0, i64::MAX);

/// Where a message is stored.
#[derive(Clone, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MessageLocation {
    pub topic: String,
    pub broker: String,
    pub queue_id: i32,
    pub offset: i64,
    /// The message's `id`. With it, a resend, an export or a key's deletion leaves another message at this location alone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
}

impl From<&Location> for MessageLocation {
    fn from(Location { topic, broker, queue_id, queue_offset, .. }: &Location) -> MessageLocation {
        MessageLocation {
            topic: topic.clone(),
            broker: broker.clone(),
            queue_id: *queue_id,
            offset: *queue_offset,
            id: None,
        }
    }
}

impl std::fmt::Display for MessageLocation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}/{}/{}", self.topic, self.broker, self.queue_id, self.offset)
    }
}

pub async fn at(context: &Context, location: &MessageLocation) -> Result<MessageExt> {
    Reader::new(context).read_some(std::slice::from_ref(location)).await.swap_remove(0)
}

/// Looks up messages by key or, if `unique` is set, by the id that their producer assigned.
pub async fn by_key(
    cluster: &Cluster,
    topic: &str,
    key: &str,
    span: (i64, i64),
    unique: bool,
) -> Result<KeyQueryResult> {
    let query = KeyQuery { topic, key, max: INDEX_HITS_MAX as i32, span };
    let index = if unique { IndexType::UniqueKey } else { IndexType::Key };
    query_index(&cluster.fail_fast_admin(), &query, index).await
}

/// The messages that have a key of the application.
pub struct KeyHits {
    pub found: KeyQueryResult,
    /// Whether older ones may be missing, because the bodies would exceed [`KEY_BYTES_MAX`].
    pub is_too_large: bool,
}

/// Like [`by_key`], for a key that many large messages can share. Brokers return the whole bodies in one response.
pub async fn by_shared_key(cluster: &Cluster, topic: &str, key: &str, span: (i64, i64)) -> Result<KeyHits> {
    let admin = cluster.fail_fast_admin();
    let query = |max: usize| KeyQuery { topic, key, max: max as i32, span };

    let sample = query_index(&admin, &query(SAMPLE_HITS), IndexType::Key).await?.messages;
    let sample_bytes: usize = sample.into_iter().map(|message| message.body.len()).sum();
    let hits_max = (KEY_BYTES_MAX * SAMPLE_HITS / sample_bytes.max(1)).clamp(SAMPLE_HITS, INDEX_HITS_MAX);

    let found = query_index(&admin, &query(hits_max), IndexType::Key).await?;
    let is_cut = |message: &MessageExt| index_hits(&found.messages, &message.broker_name, key) >= hits_max;
    let is_too_large = hits_max < INDEX_HITS_MAX && found.messages.iter().any(is_cut);
    Ok(KeyHits { found, is_too_large })
}

/// The number of index entries for a broker's messages. A message that repeats a key has several.
fn index_hits(found: &[MessageExt], broker: &str, key: &str) -> usize {
    let own = found.iter().filter(|message| message.broker_name == broker);
    own.flat_map(|message| message.keys().unwrap_or_default().split(' ')).filter(|one| *one == key).count()
}

async fn query_index(admin: &Admin, query: &KeyQuery<'_>, index: IndexType) -> Result<KeyQueryResult> {
    // The callers take the stopped brokers from the console's survey.
    let mut found = admin.query_index(None, query, index, None).await?;
    // The index stores only hashes of topic and key, and returns a message once for each occurrence of the key.
    found.messages.retain(|message| message.topic == query.topic);
    found.messages.sort_by_key(|message| (message.store_timestamp_ms, message.commit_log_offset, message.queue_offset));
    found.messages.dedup_by(|one, other| one.msg_id == other.msg_id && one.queue_offset == other.queue_offset);
    Ok(found)
}

/// The messages with this message id or offset id, oldest first.
pub(crate) async fn all_by_id(context: &Context, topic: &str, id: &str) -> Result<KeyQueryResult> {
    context.permit(topic)?;
    match offset_id::message(context, topic, id).await? {
        Some(message) => Ok(KeyQueryResult { messages: inner_batch::messages(message), failures: Vec::new() }),
        None => by_key(&context.cluster, topic, id, ALL_TIME, true).await,
    }
}

pub async fn by_id(context: &Context, topic: &str, id: &str) -> Result<MessageExt> {
    let KeyQueryResult { messages, mut failures } = all_by_id(context, topic, id).await?;
    if let Some(message) = messages.into_iter().next() {
        return Ok(message);
    }
    if let Some(error) = failures.pop() {
        return Err(error.into());
    }

    let snapshot = context.cluster.snapshot_of(Focus::topic(topic)).await;
    let (_, gaps) = context.cluster.brokers_and_gaps(&snapshot, topic).await?;
    let mut clauses = vec![format!("Failed to query message by Id: {id}")];
    for broker in gaps.brokers() {
        clauses.push(format!("{broker} is not registered and was not searched"));
    }
    Err(Code::NotFound.because(clauses.join("; ")))
}

/// Like [`by_id`], for a resend or an export. The offset id of a lost message can lead to a message of another topic.
pub async fn by_id_in_topic(context: &Context, topic: &str, id: &str) -> Result<MessageExt> {
    let message = by_id(context, topic, id).await?;
    if !identity::is_of_topic(&message, topic) {
        let reason = format!("{id} leads to a message of {}, not of {topic}; check the id", message.topic);
        return Err(Code::NotFound.because(reason));
    }
    Ok(message)
}

/// The id that clients display: the producer's unique key if there is one, and otherwise the offset id.
pub fn id_of(message: &MessageExt) -> &str {
    message.unique_key().unwrap_or(&message.msg_id)
}
