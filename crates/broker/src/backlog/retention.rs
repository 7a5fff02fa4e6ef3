//! Moves backlogs out of the commit log files that are due, and deletes what nobody needs from the side logs.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use raptormq_protocol::HOUR_MS;
use raptormq_store::{BacklogLog, DueFile, Queue, SeekCount};

use super::expired;
use super::floors::Floors;
use crate::base::parallel;
use crate::core::Core;
use crate::core::backlog::Survey;
use crate::tiering::reserve_times::reserved_ms;

/// The queues that are copied at once. Each copy mostly waits for its syncs, which the file system then combines.
const COPY_THREADS: i32 = 8;
/// The least space that a file takes.
const BLOCK_BYTES: u64 = 4096;
/// How long a deletion waits for the offsets to be written, and how often it looks.
const PERSIST_WAIT_MAX: Duration = Duration::from_secs(1);
const PERSIST_INTERVAL: Duration = Duration::from_millis(2);

pub(super) enum Decision {
    /// Nobody needs the file.
    Release,
    /// Its backlog was copied just now.
    Copied,
    /// A copy would free too little.
    Keep,
}

/// The messages of one queue that must be copied.
struct Remainder {
    queue: Arc<Queue>,
    from: i64,
    /// The size of those that stay.
    bytes: u64,
}

/// The age at which a topic's unconsumed messages expire, if the operator has written one.
pub(super) fn backlog_reserved_ms(core: &Core, topic: &str) -> Option<i64> {
    // Side logs from before the bucket was turned on follow the bucket's rules, in which `fileReservedTime` has no part.
    if core.store.has_archive() {
        let survey = core.backlogs.survey.load_full()?;
        return reserved_ms_with_bucket(core, &survey, topic);
    }

    let of_topic = core.topics.get(topic).and_then(|topic| reserved_ms(&topic.config));
    let of_broker = core.settings().backlog_reserved_hours().map(|hours| i64::from(hours) * HOUR_MS);
    of_topic.into_iter().chain(of_broker).min()
}

/// Like [`backlog_reserved_ms`] at a broker with a bucket, whose default this survey has noted.
pub(super) fn reserved_ms_with_bucket(core: &Core, survey: &Survey, topic: &str) -> Option<i64> {
    core.store.reserve_time(topic).or(survey.bucket_reserved_ms).filter(|reserved_ms| *reserved_ms != i64::MAX)
}

/// Whether the operator's settings delete a topic's unconsumed messages with this file.
pub(super) fn gives_up(core: &Core, topic: &str, file: DueFile) -> bool {
    let has_expired = |reserved_ms: i64| file.modified_ms.saturating_add(reserved_ms) <= core.now_ms();
    must_make_space(core) || backlog_reserved_ms(core, topic).is_some_and(has_expired)
}

/// Whether the operator prefers losing backlogs to rejecting sends, and it has come to that.
fn must_make_space(core: &Core) -> bool {
    let config = &core.settings().store;
    config.delete_backlog_when_full && config.clean_file_forcibly_enable && core.store.disk_state().is_scarce
}

/// Decides about the oldest file, and copies its backlog if that is worth it.
pub(super) fn decide(
    core: &Core,
    floors: &Floors,
    file: DueFile,
    seeks: SeekCount,
    is_stopped: &(dyn Fn() -> bool + Sync),
) -> io::Result<Decision> {
    let store = &core.store;
    // A side log that has fallen behind its floor would be continued from its own end.
    trim(core, floors, seeks)?;
    if must_make_space(core) && !store.backlog_logs().is_empty() {
        return Ok(Decision::Keep);
    }

    let mut remainders = Vec::new();
    let mut given_up = Vec::new();
    for floor in floors.iter() {
        let queue = &floor.queue;
        if !store.has_uncopied_backlog(queue, floor.offset, file.end)? {
            continue;
        }

        let mut from = floor.offset;
        let in_file = store.offsets_in_log(queue, from, 0..file.end)?;
        if gives_up(core, &queue.topic, file) {
            from = match floor.blocking {
                Some(blocking) if !must_make_space(core) => blocking.max(from),
                _ => in_file.end,
            };
            given_up.push((queue, from.min(in_file.end)));
        }
        if store.has_uncopied_backlog(queue, from, file.end)? {
            let bytes = floors.bytes_in_log(store, floor, from..in_file.end)?;
            remainders.push(Remainder { queue: Arc::clone(queue), from, bytes });
        }
    }

    if remainders.is_empty() {
        for floor in floors.iter() {
            store.verify_backlog_end(&floor.queue, floor.offset, file.end)?;
        }
        for (queue, before) in given_up {
            // A side log must have no hole, and its messages are older than the file's.
            store.trim_backlog(queue, before, i64::MIN, seeks)?;
            core.backlogs.note_given_up(&queue.topic, queue.queue_id, before);
        }
        // The retry of a message that is no longer claimed may be in memory only.
        store.sync_log()?;
        return Ok(Decision::Release);
    }
    if !is_worth_copying(core, floors, &remainders)? {
        return Ok(Decision::Keep);
    }

    let copy = |index: i32| {
        let Remainder { queue, from, .. } = &remainders[index as usize];
        store.copy_backlog(queue, *from, file.end, is_stopped)?;
        store.has_uncopied_backlog(queue, *from, file.end)
    };
    let uncopied = parallel::by_queue(remainders.len() as i32, COPY_THREADS, copy)?;

    // Records that are not confirmed yet are not copied.
    Ok(if uncopied.values().any(|has_uncopied| *has_uncopied) { Decision::Keep } else { Decision::Copied })
}

/// A file is copied if that frees half of it. While space is needed, it is also copied to get at later files.
fn is_worth_copying(core: &Core, floors: &Floors, remainders: &[Remainder]) -> io::Result<bool> {
    let store = &core.store;
    let file_bytes = store.log_file_bytes();
    if remainders.iter().map(|remainder| remainder.bytes).sum::<u64>() <= file_bytes / 2 {
        return Ok(true);
    }
    if !store.disk_state().needs_space {
        return Ok(false);
    }

    let sealed = store.log_min_offset()..store.log_last_file_start();
    let mut needed_bytes = 0;
    for floor in floors.iter() {
        let offsets = store.offsets_in_log(&floor.queue, floor.offset, sealed.clone())?;
        needed_bytes += floors.bytes_in_log(store, floor, offsets)?;
    }
    Ok((sealed.end - sealed.start).unsigned_abs() >= needed_bytes + file_bytes)
}

/// Deletes the consumed and the expired segments of the side logs. One that fails does not stop the others.
pub(super) fn trim(core: &Core, floors: &Floors, seeks: SeekCount) -> io::Result<()> {
    let store = &core.store;
    if !knows_groups(core) {
        return Ok(());
    }

    let logs = store.backlog_logs();
    if logs.iter().any(|log| has_consumed_segment(floors, log)) {
        persist_progress(core)?;
    }

    let lite_starts = expired::lite_starts(core);
    let mut result = Ok(());
    for log in logs {
        let queue = &log.queue;
        let floor = floors.get(queue);
        let reserved_ms = match floor {
            Some(floor) if floor.blocking.is_none() => backlog_reserved_ms(core, &queue.topic),
            _ => None,
        };

        let not_before_ms = reserved_ms.map_or(i64::MIN, |reserved_ms| core.now_ms().saturating_sub(reserved_ms));
        let min_before = queue.min_offset();
        result = result.and(store.trim_backlog(queue, floor.map_or(i64::MAX, |it| it.offset), not_before_ms, seeks));
        if queue.min_offset() > min_before && floor.is_some_and(|floor| floor.offset < queue.min_offset()) {
            core.backlogs.note_given_up(&queue.topic, queue.queue_id, queue.min_offset());
        }
    }

    if must_make_space(core) {
        result = result.and(delete_oldest(core, seeks));
    }
    result.and(expired::count_trimmed_lite(core, &lite_starts))
}

/// A new slave may not know the groups until its master has responded.
pub(super) fn knows_groups(core: &Core) -> bool {
    !core.is_slave() || core.backlogs.has_asked_master.load(Ordering::Acquire)
}

fn has_consumed_segment(floors: &Floors, log: &BacklogLog) -> bool {
    log.oldest.is_some_and(|oldest| floors.get(&log.queue).is_none_or(|floor| oldest.end <= floor.offset))
}

/// Writes the retries and the offsets that have replaced the consumed messages. After a crash, the groups would
/// otherwise be back at messages that are gone. A disk that is too full for the offsets must not delay the deletion.
fn persist_progress(core: &Core) -> io::Result<()> {
    core.store.sync_log()?;

    let deadline = Instant::now() + PERSIST_WAIT_MAX;
    let is_written = core.persister.request_round();
    while !is_written() && Instant::now() < deadline {
        std::thread::sleep(PERSIST_INTERVAL);
    }
    Ok(())
}

/// Deletes the oldest segments of all side logs, as many as fill one commit log file.
fn delete_oldest(core: &Core, seeks: SeekCount) -> io::Result<()> {
    let store = &core.store;
    let mut freed_bytes = 0;
    while freed_bytes < store.log_file_bytes() && store.seek_count() == seeks {
        let mut logs = store.backlog_logs();
        logs.sort_by_key(|log| log.oldest.map(|oldest| oldest.log_offset));
        let Some(first) = logs.first() else { break };

        // Each pass takes the segments that began in one file.
        let log_end = first.oldest.map_or(0, |oldest| oldest.log_offset) + store.log_file_bytes() as i64;
        for log in logs.iter().take_while(|log| log.oldest.is_none_or(|oldest| oldest.log_offset < log_end)) {
            let end = log.oldest.map_or(i64::MAX, |oldest| oldest.end);
            store.trim_backlog(&log.queue, end, i64::MIN, seeks)?;
            core.backlogs.note_given_up(&log.queue.topic, log.queue.queue_id, log.queue.min_offset());
            freed_bytes += log.oldest.map_or(0, |oldest| oldest.bytes).max(BLOCK_BYTES);
        }
    }
    Ok(())
}
