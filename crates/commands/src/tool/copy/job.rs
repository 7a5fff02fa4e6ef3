//! What the copiers of all queues share: the range, and the limits on memory and rate.

use std::cell::Cell;
use std::num::NonZeroU64;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::page::Limit;
use super::progress::Progress;
use crate::tool::time::End;

/// How many pages of backlogs are in memory at once. With [`PAGE_BYTES_MAX`], this bounds the memory.
const PAGES_MAX: usize = 16;
/// The size of a pull. A broker returns at least one message, whatever its size.
pub(super) const PAGE_BYTES_MAX: i32 = 512 << 10;
/// The number of messages that a pull of a backlog requests. Brokers have a limit of their own.
const PAGE_MESSAGES_MAX: i32 = 1024;
/// The pull of a queue that has caught up. It is small, because every queue can have one in flight.
const LONG_POLL: Limit = Limit { messages: 32, bytes: 32 << 10, wait: Duration::from_secs(10) };
/// Under a rate limit, a pull gets the bytes of this part of a second, so that the rate is even.
const PAGES_PER_SECOND: u64 = 10;

/// One run of the command.
pub(super) struct Job {
    /// The earliest store time of a message, or 0.
    pub(super) since_ms: i64,
    /// `None` to keep copying.
    pub(super) end: Option<End>,
    /// A permit is held from a large pull until its messages are dropped.
    pub(super) memory: Semaphore,
    pub(super) progress: Progress,
    bytes_per_second: Option<NonZeroU64>,
    /// When the rate limit allows the next send.
    next_send: Cell<Instant>,
}

impl Job {
    pub(super) fn new(since_ms: i64, end: Option<End>, bytes_per_second: Option<NonZeroU64>) -> Job {
        Job {
            since_ms,
            end,
            memory: Semaphore::new(PAGES_MAX),
            progress: Progress::start(),
            bytes_per_second,
            next_send: Cell::new(Instant::now()),
        }
    }

    /// The pull of a queue that has a backlog.
    pub(super) fn backlog_limit(&self) -> Limit {
        Limit { messages: PAGE_MESSAGES_MAX, bytes: self.page_bytes_max(), wait: Duration::ZERO }
    }

    /// The pull of a queue that has caught up.
    pub(super) fn long_poll_limit(&self) -> Limit {
        Limit { bytes: LONG_POLL.bytes.min(self.page_bytes_max()), ..LONG_POLL }
    }

    fn page_bytes_max(&self) -> i32 {
        let share = self.bytes_per_second.map_or(u64::MAX, |rate| rate.get().div_ceil(PAGES_PER_SECOND));
        i32::try_from(share).unwrap_or(i32::MAX).min(PAGE_BYTES_MAX)
    }

    /// Waits until the rate limit allows a send, and charges its bytes to the sends after it.
    pub(super) async fn wait_for_rate(&self, bytes: usize) {
        let Some(rate) = self.bytes_per_second else { return };
        if bytes == 0 {
            return;
        }

        let start = self.next_send.get().max(Instant::now());
        self.next_send.set(start + Duration::from_secs_f64(bytes as f64 / rate.get() as f64));
        tokio::time::sleep_until(start).await;
    }
}
