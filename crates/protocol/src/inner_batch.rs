//! Unpacks an inner batch: a record of a batch queue, whose body is a whole [batch].
//!
//! Its messages have consecutive queue offsets, and share its log offset. A record whose body does not have as many
//! messages as it takes offsets is left as it is.

use std::ops::Range;

use bytes::Bytes;

use crate::message::batch::{self, InnerMessage};
use crate::message::properties::{self, Properties, name};
use crate::message::record::{self, Placement, RecordParts, RecordView};
use crate::message::{MessageExt, PropertyList, sys_flag};

const FLAGS: i32 = sys_flag::NEED_UNWRAP | sys_flag::INNER_BATCH;

/// The properties that direct the store. They had no effect within the batch, and must have none in a retry.
pub const REMOVED_PROPERTIES: [&str; 3] = [name::INNER_NUM, name::INNER_MULTI_DISPATCH, name::INNER_MULTI_QUEUE_OFFSET];

/// Whether this is the system flag of an inner batch, or of one of its [`messages`].
#[inline]
pub fn is_flagged(sys_flag: i32) -> bool {
    sys_flag & FLAGS == FLAGS
}

/// The messages of an inner batch, or else the message itself.
#[cold]
pub fn messages(outer: MessageExt) -> Vec<MessageExt> {
    let count = message_count(outer.sys_flag, outer.property(name::INNER_NUM));
    let Some(parts) = count.and_then(|count| split(&outer.body, count)) else { return vec![outer] };
    let mut messages = Vec::with_capacity(parts.len());
    for (index, (inner, text)) in (0..).zip(parts) {
        let queue_offset = outer.queue_offset.saturating_add(index);
        // A slice would keep the whole batch in memory.
        let body = Bytes::copy_from_slice(inner.body);
        messages.push(MessageExt { queue_offset, ..message(&outer, inner.flag, body, text) });
    }
    messages
}

/// One message of a batch. It still has the batch's queue offset.
pub fn message(outer: &MessageExt, flag: i32, body: Bytes, properties: &[u8]) -> MessageExt {
    let properties = PropertyList::of(&own_properties(properties));
    MessageExt { flag, body_crc: record::body_crc(&body), body, properties, ..outer.clone() }
}

/// Each message with its encoded properties. `None` if this is no inner batch, or a corrupt one.
pub fn parts<'a>(view: &RecordView<'a>) -> Option<Vec<(InnerMessage<'a>, &'a [u8])>> {
    split(view.body, count_of(view).filter(|_| view.crc_matches())?)
}

/// The queue offsets of the messages that a record unpacks to.
pub fn offsets(view: &RecordView<'_>) -> Range<i64> {
    let count = count_of(view).unwrap_or(1);
    view.queue_offset..view.queue_offset.saturating_add(count.into())
}

/// An ordinary record for each message that `select` accepts by its queue offset and its encoded properties. `None` if
/// this is no inner batch.
pub fn records(view: &RecordView<'_>, select: &dyn Fn(i64, &[u8]) -> bool) -> Option<Vec<Vec<u8>>> {
    let mut records = Vec::new();
    for (queue_offset, (inner, text)) in offsets(view).zip(parts(view)?) {
        if !select(queue_offset, text) {
            continue;
        }
        let parts = RecordParts {
            topic: view.topic,
            queue_id: view.queue_id,
            flag: inner.flag,
            sys_flag: view.sys_flag & !FLAGS,
            born_timestamp_ms: view.born_timestamp_ms,
            born_host: view.born_host,
            store_host: view.store_host,
            reconsume_times: view.reconsume_times,
            prepared_transaction_offset: view.prepared_transaction_offset,
            body: inner.body,
            properties: &[&own_properties(text)],
        };
        let mut bytes = Vec::new();
        record::encode(&parts, &mut bytes).ok()?;
        let RecordView { log_offset, store_timestamp_ms, .. } = *view;
        record::patch(&mut bytes, &Placement { queue_offset, log_offset, store_timestamp_ms });
        records.push(bytes);
    }
    Some(records)
}

/// The one of the [`records`] that has this producer-assigned id, unless several have it.
pub fn record_with_id(view: &RecordView<'_>, id: &str) -> Option<Vec<u8>> {
    let has_id = |_, text: &[u8]| Properties(&String::from_utf8_lossy(text)).get(name::UNIQ_KEY) == Some(id);
    records(view, &has_id).filter(|found| found.len() == 1)?.pop()
}

fn count_of(view: &RecordView<'_>) -> Option<u16> {
    if !is_flagged(view.sys_flag) {
        return None;
    }
    message_count(view.sys_flag, Properties(&view.properties()).get(name::INNER_NUM))
}

fn message_count(sys_flag: i32, property: Option<&str>) -> Option<u16> {
    property?.parse().ok().filter(|count| *count > 0 && is_flagged(sys_flag))
}

fn split(body: &[u8], count: u16) -> Option<Vec<(InnerMessage<'_>, &[u8])>> {
    let count = usize::from(count);
    let parts: Vec<_> = batch::decode_bytes(body).take(count + 1).collect::<Result<_, _>>().ok()?;
    (parts.len() == count).then_some(parts)
}

fn own_properties(text: &[u8]) -> String {
    properties::changed(&String::from_utf8_lossy(text), &REMOVED_PROPERTIES.map(|name| (name, None)))
}
