//! Converts a stored record to a gRPC message.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use prost_types::Timestamp;
use raptormq_config::ProxyConfig;
use raptormq_grpc::{self as pb, Encoding, MessageType};
use raptormq_protocol::message::id::OffsetMessageId;
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::record::RecordView;
use raptormq_protocol::message::sys_flag;
use raptormq_protocol::{lite, names};

use super::{Digest, body, is_reserved};
use crate::Proxy;

/// Returns the message without a receipt handle. `record` borrows from `frame`, and an uncompressed body is not copied.
pub(crate) fn to_client(proxy: &Proxy, record: &RecordView<'_>, frame: &Bytes) -> pb::Message {
    let mut message = pb::Message::default();
    Converter::new(&proxy.config).overwrite(&mut message, record, frame, None);
    message
}

/// Whether consumers get the body of this record as it is stored.
pub(crate) fn is_plain(record: &RecordView<'_>) -> bool {
    record.sys_flag & sys_flag::COMPRESSED == 0
}

/// Converts the records of one response. After the first, most need no allocation.
pub(crate) struct Converter {
    plain_bytes_max: usize,
    /// The store host of the previous record, and its text.
    store_host: Option<(SocketAddr, String)>,
}

impl Converter {
    pub(crate) fn new(config: &ProxyConfig) -> Converter {
        Converter { plain_bytes_max: body::plain_bytes_max(config), store_host: None }
    }

    /// Like [`to_client`], but reuses the buffers of `message` and leaves its receipt handle alone. `digest` is that of
    /// a [plain](is_plain) body, if the caller has it.
    pub(crate) fn overwrite(
        &mut self,
        message: &mut pb::Message,
        record: &RecordView<'_>,
        frame: &Bytes,
        digest: Option<Digest>,
    ) {
        let pb::Message { topic, user_properties, system_properties, body } = message;
        let system = system_properties.get_or_insert_with(Default::default);
        assign(&mut topic.get_or_insert_default().name, record.topic);

        let text = record.properties();
        SystemFields::split(record, &text, user_properties).overwrite(system);
        if system.message_id.is_empty() {
            system.message_id = OffsetMessageId { store_host: record.store_host, log_offset: record.log_offset }.text();
        }
        if system.born_host.is_empty() {
            push_ip(&mut system.born_host, record.born_host.ip());
        }
        self.store_host.take_if(|(host, _)| *host != record.store_host);
        let (_, store_host) = self.store_host.get_or_insert_with(|| (record.store_host, record.store_host.to_string()));
        assign(&mut system.store_host, store_host);
        system.born_timestamp = Some(pb::timestamp(record.born_timestamp_ms));
        system.store_timestamp = Some(pb::timestamp(record.store_timestamp_ms));
        (system.queue_id, system.queue_offset) = (record.queue_id, Some(record.queue_offset));
        system.delivery_attempt = Some(record.reconsume_times.saturating_add(1));

        let plain = body::plain(record.body, record.sys_flag, self.plain_bytes_max);
        system.set_body_encoding(if is_plain(record) || plain.is_some() { Encoding::Identity } else { Encoding::Gzip });
        *body = plain.map_or_else(|| frame.slice_ref(record.body), Bytes::from);
        let pb::Digest { r#type, checksum } = system.body_digest.get_or_insert_default();
        *r#type = pb::DigestType::Md5.into();
        checksum.clear();
        digest.unwrap_or_else(|| Digest::of(body)).push_hex(checksum);
    }
}

/// The stored properties that become fields of a message.
#[derive(Default)]
struct SystemFields<'a> {
    message_id: &'a str,
    tag: Option<&'a str>,
    keys: &'a str,
    born_host: &'a str,
    message_group: Option<&'a str>,
    trace_context: Option<&'a str>,
    delivery_timestamp: Option<Timestamp>,
    has_delay_level: bool,
    is_transactional: bool,
    origin_topic: Option<&'a str>,
    origin_message_id: Option<&'a str>,
    priority: Option<i32>,
    lite_topic: Option<&'a str>,
}

impl<'a> SystemFields<'a> {
    /// Reads the properties of a record in one pass, and replaces `user` with those that the consumer sees by name.
    fn split(record: &RecordView<'_>, text: &'a str, user: &mut HashMap<String, String>) -> SystemFields<'a> {
        let mut fields = SystemFields::default();
        user.clear();
        for (key, value) in Properties(text).iter() {
            let time = |from_ms: i64, unit_ms: i64| {
                Some(pb::timestamp(from_ms.checked_add(unit_ms.checked_mul(value.parse().ok()?)?)?))
            };
            let mut show = || drop(user.insert(key.to_owned(), value.to_owned()));
            match key {
                name::UNIQ_KEY => fields.message_id = value,
                name::TAGS => fields.tag = Some(value),
                name::KEYS => fields.keys = value,
                name::BORN_HOST => fields.born_host = value,
                name::SHARDING_KEY => {
                    fields.message_group = Some(value);
                    show();
                }
                name::TRACE_CONTEXT => {
                    fields.trace_context = Some(value);
                    show();
                }
                name::TIMER_DELIVER_MS => fields.delivery_timestamp = time(0, 1),
                name::TIMER_DELAY_MS => fields.delivery_timestamp = time(record.born_timestamp_ms, 1),
                name::TIMER_DELAY_SEC => fields.delivery_timestamp = time(record.born_timestamp_ms, 1000),
                name::DELAY => fields.has_delay_level = true,
                name::TRAN_MSG => fields.is_transactional = value == "true",
                name::DLQ_ORIGIN_TOPIC => fields.origin_topic = Some(value),
                name::DLQ_ORIGIN_MESSAGE_ID => fields.origin_message_id = Some(value),
                name::PRIORITY if let Ok(priority @ 0..) = value.parse() => fields.priority = Some(priority),
                name::LITE_TOPIC => fields.lite_topic = Some(value),
                name::INNER_MULTI_DISPATCH if value.starts_with(lite::QUEUE_PREFIX) => {}
                name::ORIGIN_GROUP if names::is_group_topic(record.topic) => {}
                _ if is_reserved(key) => {}
                _ => show(),
            }
        }
        fields
    }

    fn overwrite(&self, system: &mut pb::SystemProperties) {
        assign(&mut system.message_id, self.message_id);
        assign(&mut system.born_host, self.born_host);
        assign_optional(&mut system.tag, self.tag);
        assign_optional(&mut system.message_group, self.message_group);
        assign_optional(&mut system.trace_context, self.trace_context);
        assign_optional(&mut system.lite_topic, self.lite_topic);
        system.keys.clear();
        if !self.keys.is_empty() {
            system.keys.extend(self.keys.split(' ').filter(|key| !key.is_empty()).map(str::to_owned));
        }
        (system.delivery_timestamp, system.priority) = (self.delivery_timestamp, self.priority);
        system.dead_letter_queue = (self.origin_topic.zip(self.origin_message_id))
            .map(|(topic, id)| pb::DeadLetterQueue { topic: topic.to_owned(), message_id: id.to_owned() });
        system.set_message_type(self.message_type());
    }

    fn message_type(&self) -> MessageType {
        if self.is_transactional {
            MessageType::Transaction
        } else if self.has_delay_level || self.delivery_timestamp.is_some() {
            MessageType::Delay
        } else if self.message_group.is_some() {
            MessageType::Fifo
        } else if self.priority.is_some() {
            MessageType::Priority
        } else if self.lite_topic.is_some() {
            MessageType::Lite
        } else {
            MessageType::Normal
        }
    }
}

#[inline]
fn assign(field: &mut String, value: &str) {
    field.clear();
    field.push_str(value);
}

#[inline]
fn assign_optional(field: &mut Option<String>, value: Option<&str>) {
    match value {
        Some(value) => assign(field.get_or_insert_default(), value),
        None => *field = None,
    }
}

fn push_ip(text: &mut String, ip: IpAddr) {
    let IpAddr::V4(ip) = ip else { return text.push_str(&ip.to_string()) };
    for octet in ip.octets() {
        text.push_str(itoa::Buffer::new().format(octet));
        text.push('.');
    }
    text.pop();
}

#[cfg(test)]
mod tests {
    use raptormq_protocol::message::compress::{self, Compression};
    use raptormq_protocol::message::properties;
    use raptormq_protocol::message::record::{self, RecordParts};

    use super::*;

    fn stored(topic: &str, host: &str, sys_flag: i32, body: &[u8], properties: &str) -> Bytes {
        let (host, mut bytes) = (host.parse().unwrap(), Vec::new());
        let parts = RecordParts {
            topic,
            queue_id: sys_flag,
            flag: 0,
            sys_flag,
            born_timestamp_ms: 1,
            born_host: host,
            store_host: host,
            reconsume_times: sys_flag,
            prepared_transaction_offset: 0,
            body,
            properties: &[properties],
        };
        record::encode(&parts, &mut bytes).unwrap();
        bytes.into()
    }

    /// The last of these records, converted after the others into the same message.
    fn convert(records: &[&Bytes]) -> pb::Message {
        let (mut converter, mut message) = (Converter::new(&ProxyConfig::default()), pb::Message::default());
        for record in records {
            converter.overwrite(&mut message, &RecordView::parse(record).unwrap(), record, None);
        }
        message
    }

    #[test]
    fn a_message_keeps_nothing_of_the_previous_one() {
        let keys = name::ALL.iter().chain(&[name::PRIORITY, name::LITE_TOPIC, "color"]);
        let all = properties::encode(keys.map(|key| (*key, "7")));
        let zlib = compress::compress(Compression::Zlib, 1, b"long").unwrap();
        let records = [
            stored("Bare", "192.0.2.10:1", 0, b"", ""),
            stored("Rich", "[::1]:2", sys_flag::COMPRESSED, &zlib, &all),
            stored("Corrupt", "192.0.2.10:3", sys_flag::COMPRESSED, b"not zlib", ""),
        ];
        for (first, second) in records.iter().flat_map(|first| records.iter().map(move |second| (first, second))) {
            assert_eq!(convert(&[first, second]), convert(&[second]));
        }
        let [bare, rich, _] = records.map(|record| convert(&[&record]).system_properties.unwrap());
        assert_eq!([bare.born_host, bare.store_host], ["192.0.2.10", "192.0.2.10:1"]);
        assert_eq!([rich.born_host, rich.store_host], ["7", "[::1]:2"]);
    }
}
