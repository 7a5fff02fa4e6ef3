//! Pops the messages of an inner batch one by one. A consumer cannot unpack it, because each message needs its own receipt.

use bytes::Bytes;
use raptormq_protocol::inner_batch;
use raptormq_protocol::message::record::RecordView;
use raptormq_store::{GetResult, Queue, QueueType};

/// Replaces the inner batches that were read from a batch queue with their messages: those from the offset `from` on, and
/// at most `count_max` in all.
#[cold]
pub(super) fn unpack(result: &mut GetResult, from: i64, count_max: usize) {
    'slices: for mut rest in std::mem::take(&mut result.slices) {
        while let Ok(view) = RecordView::parse(&rest) {
            let stored = inner_batch::offsets(&view);
            let start = stored.start.max(from);
            let capacity = count_max.max(1).saturating_sub(result.slices.len());
            if capacity == 0 {
                result.next_offset = start;
                break 'slices;
            }

            let wanted = start..start.saturating_add_unsigned(capacity as u64);
            match inner_batch::records(&view, &|offset, _| wanted.contains(&offset)) {
                Some(records) => {
                    result.slices.extend(records.into_iter().map(Bytes::from));
                    if wanted.end < stored.end {
                        result.next_offset = wanted.end;
                        break 'slices;
                    }
                }
                None => result.slices.push(rest.slice(..view.size)),
            }
            rest = rest.slice(view.size..);
        }
    }

    result.count = result.slices.len();
    result.bytes = result.slices.iter().map(Bytes::len).sum();
}

/// A record for each message that a pop has returned under an offset of this stored record. Only the first offset can
/// stand for the whole batch.
pub(super) fn popped_records(queue: &Queue, record: Bytes, offset: i64, may_be_packed: bool) -> Vec<Bytes> {
    if queue.queue_type != QueueType::Batch {
        return vec![record];
    }
    let Ok(view) = RecordView::parse(&record) else { return vec![record] };

    let is_whole = may_be_packed && view.queue_offset == offset;
    let inner = inner_batch::records(&view, &|own, _| is_whole || own == offset).unwrap_or_default();
    if inner.is_empty() {
        return vec![record];
    }
    inner.into_iter().map(Bytes::from).collect()
}
