//! Decodes the response to a pop. Java: `MQClientAPIImpl.processPopResponse`, `ExtraInfoUtil`.
//!
//! The header lists the messages in the order of the body. Their `POP_CK` property is not used, because a producer can
//! set it.

use std::sync::Arc;

use raptormq_protocol::header::PopMessageResponseHeader;
use raptormq_protocol::inner_batch;
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::record::{RecordView, body_crc};
use raptormq_protocol::message::{DecodeError, MessageExt, sys_flag};
use raptormq_protocol::pop_entries::{self, PopEntry};
use raptormq_remoting::Response;

use crate::consumer::calls::BODY_BYTES_MAX;
use crate::error::{Error, Result};
use crate::names::DEAD_LETTER_PREFIX;
use crate::view::MessageView;
use crate::view::chunker::Chunker;
use crate::view::encoded::Origin;

/// The revive queue of pops that block whole queues. Pops that block keys have the next.
const ORDERED_REVIVE_QUEUE: i32 = 999;

/// One message of a response.
pub(super) struct Popped {
    pub(super) place: Place,
    pub(super) receipt: Receipt,
    /// How often ordered pops have returned it before.
    pub(super) repeats: i32,
    pub(super) message: Result<MessageView, Box<Corrupt>>,
}

/// A message that cannot be decoded.
pub(super) struct Corrupt {
    pub(super) error: DecodeError,
    pub(super) message_id: Option<String>,
}

/// Where a message is stored.
pub(super) struct Place {
    /// 0 for the topic itself, otherwise the version of the group's retry topic.
    pub(super) retry_kind: u8,
    pub(super) queue_id: i32,
    pub(super) queue_offset: i64,
    pub(super) log_offset: i64,
}

/// Identifies the period for which a message is invisible. The times are the broker's.
#[derive(Clone, Copy)]
pub(super) struct Receipt {
    pub(super) start_offset: i64,
    pub(super) pop_time_ms: i64,
    pub(super) invisible_ms: i64,
    pub(super) revive_queue_id: i32,
}

impl Receipt {
    /// Whether the broker has treated the pop as ordered, which it may do without being asked.
    pub(super) fn is_ordered(self) -> bool {
        self.revive_queue_id >= ORDERED_REVIVE_QUEUE
    }
}

/// `origin` has the topic and the broker's name that the application sees.
pub(super) fn decode(response: &Response, origin: Origin) -> Result<Vec<Popped>> {
    let invalid = || Error::protocol("invalid response to a pop");
    let header: PopMessageResponseHeader<'_> = response.header().map_err(|error| invalid().with_source(error))?;
    let entries = pop_entries::parse(&header).ok_or_else(invalid)?;

    let origin = Arc::new(origin);
    let mut rest = &response.body[..];
    let mut chunker = Chunker::new(rest, &origin, None);
    let mut messages = Vec::with_capacity(entries.len());
    for PopEntry { retry_kind, queue_id, start_offset, queue_offset, repeats } in entries {
        let mut record = RecordView::parse(rest).map_err(|error| invalid().with_source(error))?;
        // A dead letter has the count of the group that gave up on it. Its reader has retries of its own.
        let is_dead_letter = retry_kind == 0 && origin.queue.topic.starts_with(DEAD_LETTER_PREFIX);
        if repeats > 0 || is_dead_letter {
            record.reconsume_times = repeats;
        }

        let is_plain = record.sys_flag & sys_flag::COMPRESSED == 0 && !inner_batch::is_flagged(record.sys_flag);
        let message = if is_plain && body_crc(record.body) == record.body_crc {
            Ok(MessageView::encoded(chunker.encode(rest, &record)))
        } else {
            decode_whole(&record, &origin)
        };
        messages.push(Popped {
            place: Place { retry_kind, queue_id, queue_offset, log_offset: record.log_offset },
            receipt: Receipt {
                start_offset,
                pop_time_ms: header.pop_time,
                invisible_ms: header.invisible_time,
                revive_queue_id: header.revive_qid,
            },
            repeats,
            message,
        });
        rest = &rest[record.size..];
    }
    if messages.is_empty() || !rest.is_empty() { Err(invalid()) } else { Ok(messages) }
}

fn decode_whole(record: &RecordView<'_>, origin: &Origin) -> Result<MessageView, Box<Corrupt>> {
    let mut message = MessageExt::from_record(record, BODY_BYTES_MAX).map_err(|error| {
        let message_id = Properties(&record.properties()).get(name::UNIQ_KEY).map(str::to_owned);
        Box::new(Corrupt { error, message_id })
    })?;
    message.topic.clone_from(&origin.queue.topic);
    origin.annotate(&mut message);
    Ok(MessageView::new(message))
}
