//! Converts the result of a pull from a physical queue into that of a static topic's logical queue.

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::header::PullMessageResponseHeader;

use crate::base::failure::Failure;
use crate::metadata::queue_mappings::{LogicalQueue, offset_delta, to_physical};

/// Where a pull reads in a logical queue.
pub(crate) struct Position {
    /// `None` for a pull that the leader has forwarded, and converts itself.
    queue: Option<LogicalQueue>,
    /// The item that is read.
    pub(crate) index: usize,
    /// The offset in that item's physical queue.
    pub(crate) physical_offset: i64,
    /// The end of that physical queue, including the messages that are not visible yet. The pull does not leave the item
    /// before it.
    pub(crate) appended_end: i64,
}

impl Position {
    /// Converts nothing, but adds an offset delta to the response. That proves to the leader that the topic is static here.
    pub(crate) const FORWARDED: Position = Position { queue: None, index: 0, physical_offset: 0, appended_end: 0 };

    pub(crate) fn of(queue: &LogicalQueue, offset: i64) -> Result<Position, Failure> {
        let index = queue.index_of(offset)?;
        let physical_offset = to_physical(&queue.items()[index], offset);
        Ok(Position { queue: Some(queue.clone()), index, physical_offset, appended_end: 0 })
    }

    /// Makes the offsets in `header` logical and returns the response code. With `keeps_next`, the next offset is not
    /// corrected to the physical queue: a reset can lead to an earlier item, and a slave may have only part of the queue.
    #[cold]
    pub(crate) fn translate(
        &self,
        mut code: ResponseCode,
        header: &mut PullMessageResponseHeader,
        keeps_next: bool,
    ) -> ResponseCode {
        let Some(queue) = &self.queue else {
            header.offset_delta = Some(0);
            return code;
        };

        let requested = self.physical_offset;
        let mut item = &queue.items()[self.index];
        let successor = queue.items().get(self.index + 1);
        if !keeps_next && is_empty_result(code) {
            if requested < header.min_offset {
                header.next_begin_offset = header.min_offset;
                // Only the first item's minimum is that of the logical queue.
                code = match self.index {
                    0 => ResponseCode::PULL_OFFSET_MOVED,
                    _ => ResponseCode::PULL_RETRY_IMMEDIATELY,
                };
            } else if let Some(successor) = successor
                && requested >= header.max_offset
            {
                if requested < self.appended_end {
                    // This item still has messages that are not visible yet.
                    code = ResponseCode::PULL_NOT_FOUND;
                    header.next_begin_offset = requested;
                } else if successor.logic_offset < 0 {
                    // The next item has no logical offset yet.
                    code = ResponseCode::PULL_NOT_FOUND;
                    header.next_begin_offset = header.max_offset;
                } else {
                    code = ResponseCode::PULL_RETRY_IMMEDIATELY;
                    item = successor;
                    header.next_begin_offset = item.start_offset;
                    header.min_offset = item.start_offset;
                    header.max_offset = item.start_offset;
                }
            }
        }

        header.next_begin_offset = if keeps_next {
            header.next_begin_offset.saturating_add(offset_delta(item))
        } else {
            queue.offset_in(item, header.next_begin_offset)
        };
        header.min_offset = queue.offset_in(item, header.min_offset);
        header.max_offset = queue.offset_in(item, header.max_offset).max(queue.leader().logic_offset);
        header.offset_delta = Some(offset_delta(item));
        code
    }
}

/// Whether the code is that of a valid pull that found no message.
pub(crate) fn is_empty_result(code: ResponseCode) -> bool {
    matches!(
        code,
        ResponseCode::PULL_NOT_FOUND | ResponseCode::PULL_RETRY_IMMEDIATELY | ResponseCode::PULL_OFFSET_MOVED
    )
}
