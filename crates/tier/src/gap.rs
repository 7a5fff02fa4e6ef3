//! The offsets that a restore leaves out of each queue. Consumers may have seen messages that were never uploaded, and
//! would skip new ones with the same offsets.

use raptormq_protocol::RESTORE_GAP;
use raptormq_protocol::message::record::RECORD_BYTES_MIN;

use crate::catalog::QueueState;

/// Where all LMQs continue in a log that is restored at `log_start`. The bucket does not have their ends, so this exceeds
/// the number of all messages. Every restored master begins a generation, so it also exceeds what followed an earlier
/// restore. It is the start of a file of the default size.
pub(crate) fn lmq_start(generation: u64, log_start: i64) -> i64 {
    let gap = RESTORE_GAP - 1;
    let count = generation.cast_signed().saturating_mul(2).saturating_add(log_start / RECORD_BYTES_MIN as i64 / gap);
    count.saturating_mul(gap)
}

/// How many of the offsets between two places of a queue were given to messages.
pub(crate) fn used_between(from: i64, to: i64) -> u64 {
    (to.saturating_sub(from).max(0) % RESTORE_GAP).unsigned_abs()
}

/// The number of a queue's messages in the bucket.
pub(crate) fn message_count(queue: &QueueState) -> u64 {
    let places = || queue.marks.iter().map(|mark| mark.offset);
    let (starts, ends) = ([queue.offsets.start].into_iter().chain(places()), places().chain([queue.offsets.end]));
    starts.zip(ends).map(|(from, to)| used_between(from, to)).sum()
}
