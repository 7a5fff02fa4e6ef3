//! The space that a proxy has reserved for the response to a pop or a pull. See [`pop_space`].

use std::num::NonZeroU8;

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::pop_space;
use raptormq_store::{GetLimits, GetResult};

use crate::access::Incoming;
use crate::base::failure::Failure;

/// What is left of the space during a pass.
#[derive(Clone, Copy)]
pub(crate) struct Space {
    left_bytes: usize,
    is_used: bool,
    /// Set if the first messages did not fit.
    needed_bytes: Option<usize>,
}

/// The size of the records that a request accepts. Unlimited if it names none.
#[inline]
pub(crate) fn reserved_bytes(call: Incoming<'_, '_>) -> usize {
    call.request.fields.get(pop_space::FIELD).and_then(|text| text.parse().ok()).unwrap_or(usize::MAX)
}

impl Space {
    pub(crate) fn of(call: Incoming<'_, '_>) -> Space {
        Space { left_bytes: reserved_bytes(call), is_used: false, needed_bytes: None }
    }

    /// Whether messages that were read may be claimed. The first ones need space for a full response of messages of
    /// their size, so that a backlog is not read in small batches.
    pub(crate) fn admits(&mut self, read: &GetResult, backlog_count: i64, limits: GetLimits) -> bool {
        if self.is_used {
            return read.bytes <= self.left_bytes;
        }

        let message_bytes = read.bytes.checked_div(read.count).unwrap_or(0);
        let count = limits.count.min(usize::try_from(backlog_count).unwrap_or(0));
        let expected_bytes = (message_bytes * count).min(limits.bytes).max(read.bytes);

        let fits = expected_bytes <= self.left_bytes;
        self.needed_bytes = if fits { None } else { Some(expected_bytes) };
        fits
    }

    /// Records claimed messages.
    pub(crate) fn take(&mut self, claimed: &GetResult) {
        self.left_bytes = self.left_bytes.saturating_sub(claimed.bytes);
        self.is_used = true;
    }

    /// The response to a pass that has claimed nothing for lack of space.
    pub(crate) fn shortage(&self) -> Option<Failure> {
        // Rounded up, because the next pop may find other messages.
        let needed_bytes_log2 = NonZeroU8::new(self.needed_bytes?.next_power_of_two().ilog2() as u8);
        let remark = "the messages exceed reservedBytes; pop again with the value of neededBytes";
        Some(Failure { needed_bytes_log2, ..Failure::new(ResponseCode::POLLING_TIMEOUT, remark) })
    }
}
