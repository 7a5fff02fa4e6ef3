//! Converts the result of a pull from a physical queue into that of a static topic's logical queue.

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::header::PullMessageResponseHeader;

use crate::base::failure::Failure;
use crate::metadata::queue_mappings::{LogicalQueue, offset_delta, to_physical};

/// Where a pull reads in a logical queue.
pub(crate) struct Position {
    queue: LogicalQueue,
    /// The item that is read.
    pub(crate) index: usize,
    /// The offset in that item's physical queue.
    pub(crate) physical_offset: i64,
}

impl Position {
    pub(crate) fn of(queue: &LogicalQueue, offset: i64) -> Result<Position, Failure> {
        let index = queue.index_of(offset)?;
        Ok(Position { queue: queue.clone(), index, physical_offset: to_physical(&queue.items()[index], offset) })
    }

    /// Makes the offsets in `header` logical and returns the response code. `is_reset` means that the next offset is
    /// that of a reset, which can be in an earlier item.
    #[cold]
    pub(crate) fn translate(
        &self,
        mut code: ResponseCode,
        header: &mut PullMessageResponseHeader,
        is_reset: bool,
    ) -> ResponseCode {
        let (items, requested) = (self.queue.items(), self.physical_offset);
        let (mut item, successor) = (&items[self.index], items.get(self.index + 1));
        if !is_reset && is_empty_result(code) {
            if requested < header.min_offset {
                header.next_begin_offset = header.min_offset;
                // Only the first item's minimum is that of the logical queue.
                code = match self.index {
                    0 => ResponseCode::PULL_OFFSET_MOVED,
                    _ => ResponseCode::PULL_RETRY_IMMEDIATELY,
                };
            } else if let Some(successor) = successor.filter(|_| requested >= header.max_offset) {
                if successor.logic_offset < 0 {
                    (code, header.next_begin_offset) = (ResponseCode::PULL_NOT_FOUND, header.max_offset);
                } else {
                    (code, item) = (ResponseCode::PULL_RETRY_IMMEDIATELY, successor);
                    let start = item.start_offset;
                    (header.next_begin_offset, header.min_offset, header.max_offset) = (start, start, start);
                }
            }
        }
        header.next_begin_offset = match is_reset {
            true => header.next_begin_offset.saturating_add(offset_delta(item)),
            false => self.queue.offset_in(item, header.next_begin_offset),
        };
        header.min_offset = self.queue.offset_in(item, header.min_offset);
        header.max_offset = self.queue.offset_in(item, header.max_offset).max(self.queue.leader().logic_offset);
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
