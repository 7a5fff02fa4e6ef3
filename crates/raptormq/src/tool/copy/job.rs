//! What the copiers of all queues share: the range, and the limits on memory and rate.

use std::cell::Cell;
use std::num::NonZeroU64;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::progress::Progress;
use crate::tool::time::End;

/// How many queues work on a backlog at once. With [`PAGE_BYTES_MAX`], this bounds the memory.
const BUSY_QUEUES_MAX: usize = 16;
/// The size of a pull. A broker returns at least one message, whatever its size.
pub(super) const PAGE_BYTES_MAX: i32 = 512 << 10;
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
            memory: Semaphore::new(BUSY_QUEUES_MAX),
            progress: Progress::start(),
            bytes_per_second,
            next_send: Cell::new(Instant::now()),
        }
    }

    pub(super) fn page_bytes_max(&self) -> i32 {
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
