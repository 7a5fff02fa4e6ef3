//! Validates a message or batch and encodes it for the wire.

use std::borrow::Cow;

use bytes::Bytes;
use raptormq_protocol::body::MessageQueue;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::SendMessageRequestHeaderV2;
use raptormq_protocol::message::batch::{self, InnerMessage};
use raptormq_protocol::message::compress;
use raptormq_protocol::message::properties::{self, Properties, name};
use raptormq_protocol::message::sys_flag;
use raptormq_remoting::Request;

use super::ProducerSettings;
use crate::client::Client;
use crate::clock;
use crate::error::{Error, ErrorKind, Result};
use crate::message::Message;
use crate::names::{AUTO_CREATE_TOPIC, RETRY_PREFIX};
use crate::trace::TraceAttributes;

/// The size of the lengths, flag and checksum of a message in a batch.
pub(super) const NUMBERS_BYTES: usize = 22;
/// An upper bound for the properties that every message has, with an IPv6 id.
const ID_AND_WAIT_BYTES: usize = 56 + 24;

/// The kind of message being sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Normal,
    /// The half message of a transaction.
    Half,
    /// The reply to a request message.
    Reply,
}

/// An encoded message or batch. Attempts differ only in the target queue.
#[derive(Clone, Debug)]
pub(crate) struct Outgoing {
    /// Includes the namespace.
    pub(super) topic: String,
    pub(crate) message_id: String,
    code: RequestCode,
    body: Bytes,
    properties: String,
    flag: i32,
    sys_flag: i32,
    pub(super) born_timestamp_ms: i64,
    /// The redelivery count and its limit, for a message to a retry topic.
    retried: Option<(i32, Option<i32>)>,
    /// The attributes to trace, if tracing is enabled.
    pub(super) traced: Option<Box<TraceAttributes>>,
    /// Set for a one-way send that passes through a buffer. It is neither retried nor reported.
    pub(super) is_oneway: bool,
}

/// What the messages of a batch have in common.
#[derive(Clone)]
pub(super) struct BatchHeader {
    /// Includes the namespace.
    topic: String,
    born_timestamp_ms: i64,
    pub(super) waits_for_store: bool,
    /// Set only for an inner batch, which brokers filter by it.
    pub(super) tag: Option<String>,
}

impl BatchHeader {
    pub(super) fn of(settings: &ProducerSettings, topic: &str, first: &Message, born_timestamp_ms: i64) -> BatchHeader {
        let tag = first.get(name::TAGS).filter(|_| settings.inner_batches).map(str::to_owned);
        BatchHeader { topic: topic.to_owned(), born_timestamp_ms, waits_for_store: first.waits_for_store(), tag }
    }

    /// An ordinary send with this header, which adds `WAIT` to the properties.
    fn outgoing(&self, code: RequestCode, body: Bytes, mut properties: String) -> Outgoing {
        properties::append(&mut properties, name::WAIT, if self.waits_for_store { "true" } else { "false" });
        Outgoing {
            topic: self.topic.clone(),
            message_id: String::new(),
            code,
            body,
            properties,
            flag: 0,
            sys_flag: 0,
            born_timestamp_ms: self.born_timestamp_ms,
            retried: None,
            traced: None,
            is_oneway: false,
        }
    }
}

impl Outgoing {
    /// Validates a message, assigns its id and compresses its body.
    pub(crate) fn single(client: &Client, settings: &ProducerSettings, message: Message) -> Result<Outgoing> {
        message.check(settings.body_bytes_max)?;
        let compressed = compressed(message.body(), settings)?;
        Outgoing::of_valid(client, settings, message, Kind::Normal, compressed)
    }

    /// Encodes a valid message of any kind, with its [`compressed`] body if it has one.
    pub(super) fn of_valid(
        client: &Client,
        settings: &ProducerSettings,
        mut message: Message,
        kind: Kind,
        compressed: Option<Bytes>,
    ) -> Result<Outgoing> {
        let now_ms = clock::now_ms();
        let message_id = message.original_id().unwrap_or_else(|| client.new_message_id(now_ms));
        let retried = message.topic().starts_with(RETRY_PREFIX).then(|| message.take_retries());
        let (code, kind_flag) = match kind {
            Kind::Normal => (RequestCode::SEND_MESSAGE_V2, 0),
            Kind::Half => (RequestCode::SEND_MESSAGE_V2, sys_flag::TRANSACTION_PREPARED),
            Kind::Reply => (RequestCode::SEND_REPLY_MESSAGE_V2, 0),
        };
        let properties = message.property_text(&message_id)?;
        let traced = settings.traces.then(|| Box::new(TraceAttributes::of(&message, kind == Kind::Half)));
        let flag = message.user_flag();
        let compressed_flag = if compressed.is_some() { settings.compression.0.flag() } else { 0 };
        let (topic, body) = message.into_topic_and_body();
        Ok(Outgoing {
            topic: match full_topic(client, settings, &topic, kind) {
                Cow::Owned(full) => full,
                Cow::Borrowed(_) => topic,
            },
            code,
            body: compressed.unwrap_or(body),
            properties,
            message_id,
            flag,
            sys_flag: compressed_flag | kind_flag,
            born_timestamp_ms: now_ms,
            retried,
            traced,
            is_oneway: false,
        })
    }

    /// Validates the messages of a batch and encodes them into one body. Batches are not compressed.
    pub(super) fn batch(client: &Client, settings: &ProducerSettings, messages: &[Message]) -> Result<Outgoing> {
        let Some(first) = messages.first() else {
            return Err(Error::invalid("a batch needs at least one message"));
        };
        if first.topic().starts_with(RETRY_PREFIX) {
            return Err(Error::invalid("Retry Group is not supported for batching"));
        }
        let now_ms = clock::now_ms();
        let mut ids = Vec::with_capacity(messages.len());
        let mut body = Vec::with_capacity(messages.iter().map(|message| message.body().len() + 128).sum());
        for message in messages {
            message.check(settings.body_bytes_max)?;
            if message.topic() != first.topic() {
                return Err(Error::invalid("The topic of the messages in one batch should be the same"));
            }
            if message.waits_for_store() != first.waits_for_store() {
                return Err(Error::invalid("The waitStoreMsgOK of the messages in one batch should be the same"));
            }
            if settings.inner_batches && message.get(name::TAGS) != first.get(name::TAGS) {
                return Err(Error::invalid(
                    "the messages of an inner batch must have the same tag: send a batch for each",
                ));
            }
            if message.is_delayed() {
                return Err(Error::invalid(
                    "TimeDelayLevel is not supported for batching: send delayed messages individually",
                ));
            }
            // Brokers would ignore these.
            if [name::PRIORITY, name::LITE_TOPIC].iter().any(|name| message.get(name).is_some()) {
                return Err(Error::invalid("a batch cannot have priorities or lite topics: send them individually"));
            }
            let id = message.original_id().unwrap_or_else(|| client.new_message_id(now_ms));
            encode_inner(message, &id, &mut body)?;
            if body.len() > settings.body_bytes_max {
                let text = format!(
                    "the batch exceeds the limit of {} bytes: send fewer messages, or use send_batches to split them",
                    settings.body_bytes_max
                );
                return Err(Error::new(ErrorKind::TooLarge, text));
            }
            ids.push(id);
        }
        let header =
            BatchHeader::of(settings, &full_topic(client, settings, first.topic(), Kind::Normal), first, now_ms);
        Ok(Outgoing {
            traced: settings.traces.then(|| Box::new(TraceAttributes::normal(Properties(""), body.len()))),
            message_id: ids.join(","),
            ..Outgoing::of_batch_body(client, settings, &header, body.into())
        })
    }

    /// A batch of encoded messages.
    pub(super) fn of_batch_body(
        client: &Client,
        settings: &ProducerSettings,
        header: &BatchHeader,
        body: Bytes,
    ) -> Outgoing {
        // A batch queue stores a batch as one record if that has an id of its own.
        let id = settings.inner_batches.then(|| client.new_message_id(clock::now_ms()));
        let pairs = [(name::UNIQ_KEY, &id), (name::TAGS, &header.tag)];
        let properties =
            properties::encode(pairs.into_iter().filter_map(|(name, value)| Some((name, value.as_deref()?))));
        header.outgoing(RequestCode::SEND_BATCH_MESSAGE, body, properties)
    }

    /// A message of a batch as a send of its own. The body is copied, so that a retry does not retain the batch.
    pub(super) fn unpacked(settings: &ProducerSettings, header: &BatchHeader, message: &InnerMessage<'_>) -> Outgoing {
        let properties = Properties(message.properties);
        let body = Bytes::copy_from_slice(message.body);
        Outgoing {
            message_id: properties.get(name::UNIQ_KEY).unwrap_or_default().to_owned(),
            flag: message.flag,
            traced: settings.traces.then(|| Box::new(TraceAttributes::normal(properties, body.len()))),
            ..header.outgoing(RequestCode::SEND_MESSAGE_V2, body, message.properties.to_owned())
        }
    }

    /// Whether this is a half message.
    pub(super) fn is_half(&self) -> bool {
        self.sys_flag & sys_flag::TRANSACTION_PREPARED != 0
    }

    /// The size of the encoded body.
    pub(super) fn body_bytes(&self) -> usize {
        self.body.len()
    }

    /// The encoded body.
    pub(super) fn body(&self) -> &Bytes {
        &self.body
    }

    /// The request code.
    pub(super) fn code(&self) -> RequestCode {
        self.code
    }

    /// Builds the request that sends this to a queue.
    pub(crate) fn request(&self, settings: &ProducerSettings, to: &MessageQueue) -> Request {
        Request::new(self.code).header(&self.header(settings, to)).body(self.body.clone())
    }

    /// Builds the header of that request.
    pub(super) fn header<'h>(
        &'h self,
        settings: &'h ProducerSettings,
        to: &'h MessageQueue,
    ) -> SendMessageRequestHeaderV2<'h> {
        SendMessageRequestHeaderV2 {
            producer_group: &settings.group,
            topic: &self.topic,
            default_topic: AUTO_CREATE_TOPIC,
            default_topic_queue_nums: settings.default_topic_queues,
            queue_id: to.queue_id,
            sys_flag: self.sys_flag,
            born_timestamp: self.born_timestamp_ms,
            flag: self.flag,
            properties: Some(&self.properties),
            reconsume_times: Some(self.retried.map_or(0, |(times, _)| times)),
            unit_mode: Some(false),
            max_reconsume_times: self.retried.and_then(|(_, times_max)| times_max),
            batch: Some(self.code == RequestCode::SEND_BATCH_MESSAGE),
            broker_name: Some(&to.broker_name),
        }
    }
}

/// The broker-side topic name. Replies go to a cluster-wide topic, which has no namespace.
#[inline]
pub(super) fn full_topic<'t>(client: &Client, settings: &ProducerSettings, topic: &'t str, kind: Kind) -> Cow<'t, str> {
    if settings.is_inner || kind == Kind::Reply { Cow::Borrowed(topic) } else { client.with_namespace(topic) }
}

/// Appends a message of a batch.
fn encode_inner(message: &Message, id: &str, body: &mut Vec<u8>) -> Result<()> {
    let properties = message.property_text(id)?;
    let inner = InnerMessage { flag: message.user_flag(), body: message.body(), properties: &properties };
    batch::encode(&inner, body).map_err(|error| Error::new(ErrorKind::TooLarge, error.to_string()))
}

/// An upper bound for a message's size in a batch: lengths, flag, checksum, body and properties, with an IPv6 id.
#[inline]
pub(super) fn inner_bytes(message: &Message) -> usize {
    NUMBERS_BYTES + message.body().len() + message.property_bytes() + ID_AND_WAIT_BYTES
}

/// Whether the length fields of a batch can certainly express a message.
#[inline]
pub(super) fn fits_batch_format(message: &Message) -> bool {
    message.property_bytes() + ID_AND_WAIT_BYTES <= properties::BYTES_MAX && i32::try_from(inner_bytes(message)).is_ok()
}

/// Splits messages into batches of at most `bytes_max` bytes. A larger message forms a batch by itself.
pub(super) fn split(messages: impl IntoIterator<Item = Message>, bytes_max: usize) -> Vec<Vec<Message>> {
    let mut batches: Vec<Vec<Message>> = Vec::new();
    let mut filled = usize::MAX;
    for message in messages {
        let bytes = inner_bytes(&message);
        match batches.last_mut() {
            Some(batch) if filled + bytes <= bytes_max => {
                batch.push(message);
                filled += bytes;
            }
            _ => {
                batches.push(vec![message]);
                filled = bytes;
            }
        }
    }
    batches
}

/// Compresses a body if it reaches the size threshold and becomes smaller. An inner batch cannot hold such a body.
#[inline]
pub(super) fn compressed(body: &[u8], settings: &ProducerSettings) -> Result<Option<Bytes>> {
    if body.len() < settings.compress_from_bytes || settings.inner_batches {
        return Ok(None);
    }
    let (compression, level) = settings.compression;
    let failed = |error| Error::invalid("cannot compress the body").with_source(error);
    let short = compress::compress(compression, level, body).map_err(failed)?;
    Ok((short.len() < body.len()).then(|| short.into()))
}

#[cfg(test)]
mod tests {
    use raptormq_protocol::message::compress::Compression;

    use super::*;

    #[test]
    fn a_body_is_compressed_where_that_helps() {
        for compression in [Compression::Zlib, Compression::Lz4, Compression::Zstd] {
            let mut settings = ProducerSettings::of_group("p");
            (settings.compress_from_bytes, settings.compression) = (5001, (compression, 5));
            let text = Bytes::from(vec![b'a'; 5000]);
            assert_eq!(compressed(&text, &settings).unwrap(), None);
            settings.compress_from_bytes = 5000;
            let short = compressed(&text, &settings).unwrap().unwrap();
            assert_eq!(compress::decompress(compression, &short, 5000).unwrap(), text);
            // A second compression cannot help.
            settings.compress_from_bytes = 1;
            let noise: Bytes = (0..5000_u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
            assert!(compressed(&noise, &settings).unwrap().is_none_or(|sent| sent.len() < noise.len()));
        }
    }

    #[test]
    fn batches_are_split_by_size_and_keep_their_order() {
        let messages = || (0..10).map(|number| Message::new("T", vec![number; 1000]));
        let batches = split(messages(), 3500);
        assert_eq!(batches.iter().map(Vec::len).collect::<Vec<_>>(), [3, 3, 3, 1]);
        assert_eq!(batches.concat(), messages().collect::<Vec<_>>());
        assert_eq!(split(messages(), 10).len(), 10);
        assert!(split([], 10).is_empty());
        let mut body = Vec::new();
        for message in messages() {
            let before = body.len();
            let id = "F".repeat(56);
            encode_inner(&message, &id, &mut body).unwrap();
            assert!(body.len() - before <= inner_bytes(&message));
        }
    }
}
