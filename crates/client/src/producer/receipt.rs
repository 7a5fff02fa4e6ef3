//! The result of a send.

use std::fmt;
use std::ops::Range;

use raptormq_protocol::body::MessageQueue;
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::command::Command;
use raptormq_protocol::header::{HeaderError, SendMessageResponseHeader};
use raptormq_protocol::remarks;
use raptormq_remoting::Response;

use crate::error::{Error, ErrorKind, Result};

/// Confirms that a broker has stored a message. `Display` uses the format of Java's `SendResult`.
#[doc(alias = "SendResult")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SendReceipt {
    /// How durably the message is stored.
    pub status: SendStatus,
    /// The id that the producer assigned. For a batch, the ids separated by commas.
    pub message_id: String,
    /// The id that encodes the message's location in the broker's commit log. For a batch, the ids separated by commas.
    pub offset_message_id: String,
    /// The queue that the message is in.
    pub queue: MessageQueue,
    /// The message's position in its queue. For a batch, the position of the first message.
    pub queue_offset: i64,
    /// The handle with which a timer message can be [recalled](crate::Producer::recall).
    pub recall_handle: Option<String>,
}

/// How durably a message is stored. Any status other than [`SendStatus::SendOk`] is returned as an error, unless
/// [`accept_weak_ack`](crate::ProducerBuilder::accept_weak_ack) is set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SendStatus {
    /// Flushed and replicated as the broker is configured to.
    SendOk,
    /// In the broker's memory, but not flushed to disk in time.
    FlushDiskTimeout,
    /// Stored on the master, but not replicated to a slave in time.
    FlushSlaveTimeout,
    /// Stored on the master, but no slave is available.
    SlaveNotAvailable,
}

impl SendStatus {
    /// The status for a response code, or `None` if the message was not stored.
    fn of(code: ResponseCode) -> Option<SendStatus> {
        match code {
            ResponseCode::SUCCESS => Some(SendStatus::SendOk),
            ResponseCode::FLUSH_DISK_TIMEOUT => Some(SendStatus::FlushDiskTimeout),
            ResponseCode::FLUSH_SLAVE_TIMEOUT => Some(SendStatus::FlushSlaveTimeout),
            ResponseCode::SLAVE_NOT_AVAILABLE => Some(SendStatus::SlaveNotAvailable),
            _ => None,
        }
    }
}

impl fmt::Display for SendStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            SendStatus::SendOk => "SEND_OK",
            SendStatus::FlushDiskTimeout => "FLUSH_DISK_TIMEOUT",
            SendStatus::FlushSlaveTimeout => "FLUSH_SLAVE_TIMEOUT",
            SendStatus::SlaveNotAvailable => "SLAVE_NOT_AVAILABLE",
        })
    }
}

/// The response to a send, either borrowed or owned.
pub(crate) trait SendResponse {
    fn code(&self) -> ResponseCode;
    fn remark(&self) -> Option<&str>;
    fn header(&self) -> Result<SendMessageResponseHeader<'_>, HeaderError>;
}

impl SendResponse for Command<'_> {
    fn code(&self) -> ResponseCode {
        ResponseCode(self.code)
    }

    fn remark(&self) -> Option<&str> {
        self.remark
    }

    fn header(&self) -> Result<SendMessageResponseHeader<'_>, HeaderError> {
        Command::header(self)
    }
}

impl SendResponse for Response {
    fn code(&self) -> ResponseCode {
        self.code
    }

    fn remark(&self) -> Option<&str> {
        self.remark.as_deref()
    }

    fn header(&self) -> Result<SendMessageResponseHeader<'_>, HeaderError> {
        Response::header(self)
    }
}

impl SendReceipt {
    /// The id of the queue that has the message.
    #[doc(alias = "getQueueId")]
    pub fn queue_id(&self) -> i32 {
        self.queue.queue_id
    }

    /// Parses the response to a message that was sent to `queue`.
    pub(crate) fn of(
        response: &impl SendResponse,
        message_id: &str,
        queue: &MessageQueue,
        address: &str,
    ) -> Result<SendReceipt> {
        let Some(status) = SendStatus::of(response.code()) else {
            let error = Error::from_response(response.code().0, response.remark(), address);
            // This includes `NO_MASTER`: the broker may have forwarded the request and lost the response.
            let may_be_stored = error.remark().is_some_and(|remark| remark.contains(remarks::DLEDGER_GROUP));
            return Err(if may_be_stored { error.with_outcome_unknown() } else { error });
        };
        let unreadable = |error| Error::protocol("invalid header in the send response").with_source(error);
        let header = response.header().map_err(unreadable)?;
        Ok(SendReceipt {
            status,
            message_id: message_id.to_owned(),
            offset_message_id: header.msg_id.to_owned(),
            queue: MessageQueue { queue_id: header.queue_id, ..queue.clone() },
            queue_offset: header.queue_offset,
            recall_handle: header.recall_handle.map(str::to_owned),
        })
    }

    /// Converts a weak acknowledgement into an error, unless `weak_ack` is set.
    pub(crate) fn accept(self, weak_ack: bool) -> Result<SendReceipt> {
        let (kind, what) = match self.status {
            SendStatus::SendOk => return Ok(self),
            _ if weak_ack => return Ok(self),
            SendStatus::FlushDiskTimeout => (ErrorKind::FlushDiskTimeout, "flushing it to disk timed out"),
            SendStatus::FlushSlaveTimeout => (ErrorKind::FlushSlaveTimeout, "replicating it to a slave timed out"),
            SendStatus::SlaveNotAvailable => (ErrorKind::SlaveNotAvailable, "no slave is available to replicate it"),
        };
        let text = format!("message {} was stored by {}, but {what}", self.message_id, self.queue.broker_name);
        let error = Error::new(kind, text).with_receipt(self);
        Err(match kind {
            ErrorKind::SlaveNotAvailable => {
                error.with_advice("start the broker's slave, or set inSyncReplicas=1 on the broker to run without one")
            }
            _ => error,
        })
    }
}

impl fmt::Display for SendReceipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SendReceipt { status, message_id, offset_message_id, queue, queue_offset, recall_handle } = self;
        let recall_handle = recall_handle.as_deref().unwrap_or("null");
        write!(f, "SendResult [sendStatus={status}, msgId={message_id}, offsetMsgId={offset_message_id}, ")?;
        write!(f, "messageQueue={queue}, queueOffset={queue_offset}, recallHandle={recall_handle}]")
    }
}

/// The receipt of a batch, from which those of its messages are built on demand.
pub(super) struct BatchReceipt {
    pub(super) whole: SendReceipt,
    first_index: usize,
    offset_ids: OffsetIds,
}

/// How the offset ids of a response belong to the messages.
enum OffsetIds {
    /// The whole text belongs to each message.
    Shared,
    /// Each message has an id of this length, so the list need not be searched.
    Uniform(usize),
    /// The ids of duplicates can name both IPv4 and IPv6 brokers.
    Mixed,
}

impl BatchReceipt {
    /// Checks that `whole` has an offset id for each of these messages. An inner batch has one for all.
    pub(super) fn new(whole: SendReceipt, indexes: &Range<usize>, may_be_inner: bool) -> Result<BatchReceipt> {
        let ids = &whole.offset_message_id;
        let count = indexes.len();
        let id_count = || ids.split(',').count();
        let offset_ids = match ids.find(',') {
            // An explicit batch counts as one message, and keeps all its ids.
            _ if count == 1 => OffsetIds::Shared,
            None if may_be_inner => OffsetIds::Shared,
            Some(id_bytes) if (id_bytes + 1) * count == ids.len() + 1 => OffsetIds::Uniform(id_bytes),
            _ if id_count() == count => OffsetIds::Mixed,
            _ => {
                let broker = &whole.queue.broker_name;
                let text = format!("{broker} returned {} ids for a batch of {count} messages", id_count());
                return Err(Error::protocol(text).with_outcome_unknown());
            }
        };
        Ok(BatchReceipt { whole, first_index: indexes.start, offset_ids })
    }

    pub(super) fn status(&self) -> SendStatus {
        self.whole.status
    }

    pub(super) fn of_message(&self, index: usize, message_id: &str) -> SendReceipt {
        let whole = &self.whole;
        let ids = whole.offset_message_id.as_str();
        let position = index - self.first_index;
        let offset_id = match self.offset_ids {
            OffsetIds::Shared => Some(ids),
            OffsetIds::Uniform(id_bytes) => ids.get(position * (id_bytes + 1)..).and_then(|rest| rest.get(..id_bytes)),
            OffsetIds::Mixed => ids.split(',').nth(position),
        };
        SendReceipt {
            status: whole.status,
            message_id: message_id.to_owned(),
            offset_message_id: offset_id.unwrap_or_default().to_owned(),
            queue: whole.queue.clone(),
            // A static topic's new leader reports -1 until its offsets are decided.
            queue_offset: whole.queue_offset.saturating_add(if whole.queue_offset < 0 { 0 } else { position as i64 }),
            recall_handle: whole.recall_handle.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn receipt(code: ResponseCode) -> Result<SendReceipt> {
        let header = SendMessageResponseHeader {
            msg_id: "7F00000100002A9F0000000000000000",
            queue_id: 1,
            queue_offset: 11,
            ..Default::default()
        };
        let queue = MessageQueue { topic: "TopicTest".into(), broker_name: "broker-a".into(), queue_id: 0 };
        let response = Response::new(code).with_header(&header);
        SendReceipt::of(&response, "C0A80001000051AF0000000000000000", &queue, "b:1")
    }

    #[test]
    fn each_message_of_a_batch_gets_its_offset_id() {
        for (ids, may_be_inner, expected) in [
            ("AA,BB,CC", false, Some("BB")),
            ("AA,BB,CC", true, Some("BB")),
            ("AA,BBBB,CC", false, Some("BBBB")),
            ("AA", true, Some("AA")),
            ("AA", false, None),
            ("AA,BB", true, None),
        ] {
            let whole = SendReceipt { offset_message_id: ids.to_owned(), ..receipt(ResponseCode::SUCCESS).unwrap() };
            let second = BatchReceipt::new(whole, &(5..8), may_be_inner).ok().map(|batch| batch.of_message(6, "id"));
            let place = second.as_ref().map(|second| (second.offset_message_id.as_str(), second.queue_offset));
            assert_eq!(place, expected.map(|id| (id, 12)), "{ids}");
        }
    }

    #[test]
    fn prints_as_java_does() {
        assert_eq!(
            receipt(ResponseCode::SUCCESS).unwrap().to_string(),
            "SendResult [sendStatus=SEND_OK, msgId=C0A80001000051AF0000000000000000, \
             offsetMsgId=7F00000100002A9F0000000000000000, messageQueue=MessageQueue [topic=TopicTest, \
             brokerName=broker-a, queueId=1], queueOffset=11, recallHandle=null]"
        );
    }

    #[test]
    fn a_weak_acknowledgement_is_an_error_that_holds_the_receipt() {
        for (code, kind) in [
            (ResponseCode::FLUSH_DISK_TIMEOUT, ErrorKind::FlushDiskTimeout),
            (ResponseCode::FLUSH_SLAVE_TIMEOUT, ErrorKind::FlushSlaveTimeout),
            (ResponseCode::SLAVE_NOT_AVAILABLE, ErrorKind::SlaveNotAvailable),
        ] {
            let error = receipt(code).unwrap().accept(false).unwrap_err();
            assert_eq!((error.kind(), error.receipt().unwrap().queue_offset), (kind, 11));
            assert!(!error.is_retryable());
            assert_eq!(error.to_string().contains("inSyncReplicas=1"), kind == ErrorKind::SlaveNotAvailable);
            assert_eq!(receipt(code).unwrap().accept(true).unwrap().queue_offset, 11);
        }
        assert_eq!(receipt(ResponseCode::NO_PERMISSION).unwrap_err().kind(), ErrorKind::NotPermitted);
    }
}
