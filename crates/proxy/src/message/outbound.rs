//! Converts a stored record to a gRPC message.

use std::collections::HashMap;

use bytes::Bytes;
use md5::{Digest as _, Md5};
use raptormq_grpc::unstable::{self as pb, Encoding, MessageType};
use raptormq_protocol::message::id::OffsetMessageId;
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::record::RecordView;
use raptormq_protocol::message::sys_flag;
use raptormq_protocol::{lite, names};

use super::{body, is_reserved};
use crate::Proxy;

/// Returns the message without a receipt handle. `record` borrows from `frame`, and an uncompressed body is not copied.
pub(crate) fn to_client(proxy: &Proxy, record: &RecordView<'_>, frame: &Bytes) -> pb::Message {
    let (body, encoding) = match body::plain(record.body, record.sys_flag, body::plain_bytes_max(&proxy.config)) {
        Some(plain) => (Bytes::from(plain), Encoding::Identity),
        None if record.sys_flag & sys_flag::COMPRESSED == 0 => (frame.slice_ref(record.body), Encoding::Identity),
        None => (frame.slice_ref(record.body), Encoding::Gzip),
    };
    let (mut system, user_properties) = read_properties(record);
    if system.message_id.is_empty() {
        system.message_id = OffsetMessageId { store_host: record.store_host, log_offset: record.log_offset }.text();
    }
    if system.born_host.is_empty() {
        system.born_host = record.born_host.ip().to_string();
    }
    // Consumers compare the text, and drop a message whose digest is in lower case.
    let checksum = format!("{:X}", Md5::digest(&body));
    let system_properties = Some(pb::SystemProperties {
        body_digest: Some(pb::Digest { r#type: pb::DigestType::Md5.into(), checksum }),
        body_encoding: encoding.into(),
        born_timestamp: Some(pb::timestamp(record.born_timestamp_ms)),
        store_timestamp: Some(pb::timestamp(record.store_timestamp_ms)),
        store_host: record.store_host.to_string(),
        queue_id: record.queue_id,
        queue_offset: Some(record.queue_offset),
        delivery_attempt: Some(record.reconsume_times.saturating_add(1)),
        ..system
    });
    pb::Message { topic: pb::resource(record.topic), user_properties, system_properties, body }
}

/// Splits the stored properties into system and user properties, in one pass.
fn read_properties(record: &RecordView<'_>) -> (pb::SystemProperties, HashMap<String, String>) {
    let (mut system, mut user) = (pb::SystemProperties::default(), HashMap::new());
    let (mut is_transactional, mut has_level, mut origin) = (false, false, pb::DeadLetterQueue::default());
    for (key, value) in Properties(&record.properties()).iter() {
        let time = |from_ms: i64, unit_ms: i64| {
            Some(pb::timestamp(from_ms.checked_add(unit_ms.checked_mul(value.parse().ok()?)?)?))
        };
        match key {
            name::UNIQ_KEY => system.message_id = value.to_owned(),
            name::TAGS => system.tag = Some(value.to_owned()),
            name::KEYS => system.keys = value.split(' ').filter(|key| !key.is_empty()).map(str::to_owned).collect(),
            name::BORN_HOST => system.born_host = value.to_owned(),
            name::SHARDING_KEY => system.message_group = Some(value.to_owned()),
            name::TRACE_CONTEXT => system.trace_context = Some(value.to_owned()),
            name::TIMER_DELIVER_MS => system.delivery_timestamp = time(0, 1),
            name::TIMER_DELAY_MS => system.delivery_timestamp = time(record.born_timestamp_ms, 1),
            name::TIMER_DELAY_SEC => system.delivery_timestamp = time(record.born_timestamp_ms, 1000),
            name::DELAY => has_level = true,
            name::TRAN_MSG => is_transactional = value == "true",
            name::DLQ_ORIGIN_TOPIC => origin.topic = value.to_owned(),
            name::DLQ_ORIGIN_MESSAGE_ID => origin.message_id = value.to_owned(),
            name::PRIORITY if let Ok(priority @ 0..) = value.parse() => {
                system.priority = Some(priority);
                continue;
            }
            name::LITE_TOPIC => {
                system.lite_topic = Some(value.to_owned());
                continue;
            }
            name::INNER_MULTI_DISPATCH if value.starts_with(lite::QUEUE_PREFIX) => continue,
            name::ORIGIN_GROUP if names::is_group_topic(record.topic) => continue,
            _ => {}
        }
        if !is_reserved(key) {
            user.insert(key.to_owned(), value.to_owned());
        }
    }
    system.dead_letter_queue = (!origin.topic.is_empty() && !origin.message_id.is_empty()).then_some(origin);
    system.set_message_type(if is_transactional {
        MessageType::Transaction
    } else if has_level || system.delivery_timestamp.is_some() {
        MessageType::Delay
    } else if system.message_group.is_some() {
        MessageType::Fifo
    } else if system.priority.is_some() {
        MessageType::Priority
    } else if system.lite_topic.is_some() {
        MessageType::Lite
    } else {
        MessageType::Normal
    });
    (system, user)
}
