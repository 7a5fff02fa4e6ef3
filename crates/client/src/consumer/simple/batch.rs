//! Decodes the response to a pop. Java: `MQClientAPIImpl.processPopResponse`, `ExtraInfoUtil`.
//!
//! The header lists the messages in the order of the body. Their `POP_CK` property is not used, because a producer can
//! set it.

use std::collections::BTreeMap;

use raptormq_protocol::header::PopMessageResponseHeader;
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::record::RecordView;
use raptormq_protocol::message::{DecodeError, MessageExt};
use raptormq_remoting::Response;

use crate::consumer::calls::BODY_BYTES_MAX;
use crate::error::{Error, Result};

/// One message of a response.
pub(super) struct Popped {
    pub(super) place: Place,
    pub(super) receipt: Receipt,
    /// How often ordered pops have returned it before.
    pub(super) repeats: i32,
    pub(super) message: Result<MessageExt, DecodeError>,
}

/// Where a message is stored.
pub(super) struct Place {
    /// 0 for the topic itself, otherwise the version of the group's retry topic.
    pub(super) retry_kind: u8,
    pub(super) queue_id: i32,
    pub(super) queue_offset: i64,
    pub(super) log_offset: i64,
    pub(super) message_id: Option<String>,
}

/// Identifies the period for which a message is invisible. The times are the broker's.
#[derive(Clone, Copy)]
pub(super) struct Receipt {
    pub(super) start_offset: i64,
    pub(super) pop_time_ms: i64,
    pub(super) invisible_ms: i64,
    pub(super) revive_queue_id: i32,
}

pub(super) fn decode(response: &Response) -> Result<Vec<Popped>> {
    let invalid = || Error::protocol("invalid response to a pop");
    let header: PopMessageResponseHeader<'_> = response.header().map_err(|error| invalid().with_source(error))?;
    let (mut messages, mut rest) = (Vec::new(), &response.body[..]);
    for Entry { retry_kind, queue_id, start_offset, queue_offset, repeats } in entries(&header).ok_or_else(invalid)? {
        let record = RecordView::parse(rest).map_err(|error| invalid().with_source(error))?;
        rest = &rest[record.size..];
        let message_id = Properties(&record.properties()).get(name::UNIQ_KEY).map(str::to_owned);
        messages.push(Popped {
            place: Place { retry_kind, queue_id, queue_offset, log_offset: record.log_offset, message_id },
            receipt: Receipt {
                start_offset,
                pop_time_ms: header.pop_time,
                invisible_ms: header.invisible_time,
                revive_queue_id: header.revive_qid,
            },
            repeats,
            message: MessageExt::from_record(&record, BODY_BYTES_MAX),
        });
    }
    if messages.is_empty() || !rest.is_empty() { Err(invalid()) } else { Ok(messages) }
}

/// What the header says about one message.
#[derive(Debug, PartialEq, Eq)]
struct Entry {
    retry_kind: u8,
    queue_id: i32,
    start_offset: i64,
    queue_offset: i64,
    repeats: i32,
}

fn entries(header: &PopMessageResponseHeader<'_>) -> Option<Vec<Entry>> {
    let starts: BTreeMap<_, _> = pairs(header.start_offset_info).collect();
    let counts: BTreeMap<_, _> = pairs(header.order_count_info).collect();
    let mut entries = Vec::new();
    for (queue, offsets) in pairs(header.msg_offset_info) {
        let (retry_kind, queue_id) = queue.split_once(' ')?;
        for offset in offsets.split_terminator(',') {
            // Older brokers count per queue only.
            let count = counts.get(&*format!("{retry_kind} qo{queue_id}%{offset}")).or_else(|| counts.get(queue));
            entries.push(Entry {
                retry_kind: retry_kind.parse().ok()?,
                queue_id: queue_id.parse().ok()?,
                start_offset: starts.get(queue)?.parse().ok()?,
                queue_offset: offset.parse().ok()?,
                repeats: count.map_or(Some(0), |count| count.parse().ok())?,
            });
        }
    }
    Some(entries)
}

/// Splits each item of `retry queue value;…` into its first two words and the third.
fn pairs(list: Option<&str>) -> impl Iterator<Item = (&str, &str)> {
    list.unwrap_or_default().split(';').filter_map(|item| item.rsplit_once(' '))
}

#[cfg(test)]
mod tests {
    use super::*;

    type Row = (u8, i32, i64, i64, i32);

    fn read(starts: &str, offsets: &str, counts: &str) -> Option<Vec<Row>> {
        let header = PopMessageResponseHeader {
            start_offset_info: Some(starts),
            msg_offset_info: Some(offsets),
            order_count_info: Some(counts),
            ..PopMessageResponseHeader::default()
        };
        let numbers = |one: Entry| (one.retry_kind, one.queue_id, one.start_offset, one.queue_offset, one.repeats);
        Some(entries(&header)?.into_iter().map(numbers).collect())
    }

    #[test]
    fn each_message_gets_its_queue_start_and_count() {
        let entries = read("0 3 7;1 0 2", "1 0 2;0 3 8,10", "0 qo3%8 2;0 3 1");
        assert_eq!(entries.unwrap(), [(1, 0, 2, 2, 0), (0, 3, 7, 8, 2), (0, 3, 7, 10, 1)]);
    }

    #[test]
    fn inconsistent_lists_are_rejected() {
        for (starts, offsets, counts) in [("", "0 3 8", ""), ("0 3 7", "0 3 x", ""), ("0 3 7", "0 3 8", "0 3 x")] {
            assert_eq!(read(starts, offsets, counts), None, "{starts} / {offsets} / {counts}");
        }
    }
}
