//! Copies the unconsumed messages that are older than this broker's commit log from another broker of its group.
//!
//! A slave compares its queues with the [backlogs](crate::tables::backlogs) of its master regularly. It lacks some after
//! it has skipped a part of the log, or has deleted messages just before a group moved back to them. The store then
//! awaits the topic: the replica is incomplete, and reads of that part fail. A slave that is promoted meanwhile
//! continues with the other members. With a bucket, this concerns only the side logs from before it was turned on.
//!
//! The side log of a parent of lite topics has holes. Here they are filled for a group that reads the parent itself, and in
//! [`lite`](super::lite) for the lite groups.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use raptormq_protocol::names::{is_group_topic, is_system_topic};
use raptormq_store::{AwaitedTopics, Lack, Queue};

use super::group::Group;
use super::records::{self, RecordsError};
use crate::core::Core;
use crate::core::backlog::MasterBacklogs;
use crate::tables::CopyError;
use crate::tables::backlogs::{BacklogPage, Question};
use crate::tables::error::TooManyPages;
use crate::tables::peer::{PAGES_MAX, TIMEOUT};
use crate::tables::polling::{Page, Query};

const PART: &str = "the unconsumed messages";

/// The pause between two comparisons, while nothing is missing and the log begins where it did.
const INTERVAL: Duration = Duration::from_secs(10);
/// A step copies for about this long, so that compactions are not delayed.
const STEP_MAX: Duration = Duration::from_secs(1);
/// The messages that are committed at once should have this size. The first attempt takes `CHUNK_COUNT_MIN` of them.
const CHUNK_BYTES: usize = 16 << 20;
const CHUNK_COUNT_MIN: i64 = 16;
const CHUNK_COUNT_MAX: i64 = 1 << 20;
/// A chunk has at most this multiple of the messages of the one before.
const CHUNK_GROWTH_MAX: i64 = 16;

/// A queue that lacks a part of another broker's backlog.
struct MissingQueue {
    topic: String,
    queue_id: i32,
    /// The offset from which it needs messages.
    from: i64,
    /// The offset from which the bucket has them.
    archived_from: Option<i64>,
    /// The offset from which it needs the consumed messages of lite topics too.
    whole_from: i64,
    /// The offset from which the other broker has all of those.
    thinned_before: i64,
}

impl MissingQueue {
    /// The offsets in the side log whose holes the other broker can fill. The log begins at `kept_from`.
    fn unfilled(&self, core: &Core, queue: &Queue, kept_from: i64) -> Range<i64> {
        self.whole_from.max(self.thinned_before).max(kept_from)..core.store.thinned_before(queue)
    }
}

#[derive(Default)]
pub(super) struct Copier {
    /// When the master was last compared with, and where the log began then.
    compared: Option<(Instant, i64)>,
    /// The margin of this broker's disk that the master was told then.
    reported_margin_bytes: u64,
    /// The broker that has the missing messages, and the queues that lack them.
    missing: Option<(String, Vec<MissingQueue>)>,
    /// The topics of which that broker lacks messages itself.
    awaited_at_source: BTreeSet<String>,
}

impl Copier {
    /// Records which topics are awaited. Returns `false` if a slave could not find that out.
    pub(super) async fn compare(&mut self, group: &mut Group) -> bool {
        let core = Arc::clone(&group.cluster.core);
        let compared = match group.master.clone() {
            Some(master) => self.compare_with_master(group, master).await,
            None => {
                core.backlogs.of_master.store(None);
                self.compared = None;
                self.compare_with_members(group).await
            }
        };

        match &compared {
            Err(error) if !matches!(error, CopyError::Postponed { .. }) => group.warn(PART, error),
            _ => {}
        }
        compared.is_ok() || group.master.is_none()
    }

    async fn compare_with_master(&mut self, group: &mut Group, master: String) -> Result<(), CopyError> {
        let core = Arc::clone(&group.cluster.core);
        let store = &core.store;
        let log_start = store.log_min_offset();
        let is_recent = self.compared.is_some_and(|(at, start)| start == log_start && at.elapsed() < INTERVAL);
        let is_urgent = store.awaited_topics().is_open || !awaited_topics(&core).is_empty() || !store.is_writeable();
        // A replication connection shows that the master has the same log. A full slave may have lost its connection.
        let is_connected = group.cluster.following.status().is_connected;
        if !is_connected && store.is_writeable() {
            return Err(CopyError::Postponed { remark: "the master is not connected".to_owned() });
        }

        let own_space = core.backlogs.survey.load().as_ref().map(|survey| survey.own_space);
        let margin_bytes = own_space.map_or(0, |space| space.margin_bytes);
        // The master cannot foresee how fast this disk's margin shrinks.
        let is_filling = margin_bytes < self.reported_margin_bytes / 2;
        if is_recent && !is_urgent && !is_filling {
            return Ok(());
        }

        let is_in_sync_set = is_connected && !core.standby.is_standby() && !core.settings().store.async_learner;
        let is_counted = is_in_sync_set && !core.settings().store.delete_backlog_when_full;
        let space = if is_counted { own_space } else { None };
        let page = fetch(group, &master, Question { log_start, space }).await;
        let page = page.inspect_err(|_| core.backlogs.of_master.store(None))?;
        self.compared = Some((Instant::now(), log_start));
        self.reported_margin_bytes = margin_bytes;

        // RocketMQ and release 1.0.0 keep no backlogs.
        let page = page.unwrap_or_default();
        let missing = missing_queues(&core, &page, log_start);
        let mut awaited = BTreeSet::from_iter(missing.iter().map(|queue| queue.topic.clone()));
        // What the master lacks is also missing in a log that has just skipped its beginning.
        if store.awaited_topics().is_open {
            awaited.extend(page.awaited.iter().cloned());
        } else {
            awaited.extend(awaited_topics(&core).intersection(&page.awaited).cloned());
        }

        let of_master = MasterBacklogs { log_end: page.log_end, starts: page.starts, unmeasured: page.unmeasured };
        core.backlogs.of_master.store((of_master.log_end > 0).then(|| Arc::new(of_master)));
        core.backlogs.has_asked_master.store(true, Ordering::Release);
        self.missing = Some((master, missing));
        self.awaited_at_source = page.awaited;
        record(group, &awaited);
        Ok(())
    }

    /// At a master: a topic is complete once it has what a member has that does not await the topic itself.
    async fn compare_with_members(&mut self, group: &mut Group) -> Result<(), CopyError> {
        let core = Arc::clone(&group.cluster.core);
        let mut awaited = awaited_topics(&core);
        self.missing = None;
        if awaited.is_empty() || core.is_slave() {
            return Ok(());
        }

        let log_start = core.store.log_min_offset();
        let mut result = Ok(());
        let mut lacking = BTreeSet::new();
        let mut known = BTreeSet::new();
        for member in group.others().await {
            let page = match fetch(group, &member, Question { log_start, space: None }).await {
                Ok(Some(page)) => page,
                // RocketMQ and release 1.0.0 keep no backlogs.
                Ok(None) => BacklogPage::default(),
                Err(error) => {
                    result = Err(error);
                    continue;
                }
            };

            let mut missing = missing_queues(&core, &page, log_start);
            missing.retain(|queue| awaited.contains(&queue.topic));
            known.extend(awaited.difference(&page.awaited).cloned());
            lacking.extend(missing.iter().map(|queue| queue.topic.clone()));
            if !missing.is_empty() {
                self.missing = Some((member, missing));
                self.awaited_at_source = page.awaited;
            }
        }

        awaited.retain(|topic| lacking.contains(topic) || !known.contains(topic));
        record(group, &awaited);
        result
    }

    /// Copies what the last comparison has found missing, for about [`STEP_MAX`]. Returns whether it has copied anything.
    pub(super) async fn copy(&mut self, group: &mut Group) -> bool {
        let Some((source, queues)) = self.missing.take() else { return false };
        let core = Arc::clone(&group.cluster.core);
        // The ends of the queues come first.
        if core.store.awaited_topics().is_open {
            return false;
        }

        let deadline = Instant::now() + STEP_MAX;
        let mut has_copied = false;
        for missing in &queues {
            let MissingQueue { topic, queue_id, archived_from, .. } = missing;
            let Some(queue) = core.store.queue(topic, *queue_id) else { continue };
            if !self.awaited_at_source.contains(topic)
                && let Err(error) = delete_before_hole(&core, &queue, *archived_from)
            {
                group.warn(PART, &error);
            }

            match copy_queue(group, &source, &queue, missing, deadline).await {
                Ok(is_copied) => has_copied |= is_copied,
                Err(error) => tracing::warn_span!("queue", topic, queue_id).in_scope(|| group.warn(PART, &error)),
            }
            if Instant::now() >= deadline {
                break;
            }
        }
        has_copied
    }
}

/// Awaits every topic that may have a backlog, at a replica that becomes the master before it has compared any.
pub(super) fn await_uncompared(core: &Core, awaited: &mut AwaitedTopics) {
    // Few groups with a bucket have side logs, and all of them would have to wait for another member.
    if core.store.has_archive() {
        return;
    }

    for topic in &core.topics.list().entries {
        let name = &topic.config.topic_name;
        if may_have_backlog(core, name) {
            awaited.topics.entry(name.clone()).or_insert(Lack::Backlog);
        }
    }
}

fn may_have_backlog(core: &Core, topic: &str) -> bool {
    if is_system_topic(topic) || core.store.is_compacted(topic) {
        return false;
    }

    let has_group = !core.offsets.groups_of(topic).is_empty() || !core.claims.subscriptions.of_topic(topic).is_empty();
    has_group || is_group_topic(topic) || core.topics.is_lite_parent(topic)
}

/// Copies backwards from the offset from which the queue has all messages, so that it can be interrupted at any time.
/// Returns whether it has copied any.
async fn copy_queue(
    group: &Group,
    source: &str,
    queue: &Arc<Queue>,
    missing: &MissingQueue,
    deadline: Instant,
) -> Result<bool, RecordsError> {
    let core = &*group.cluster.core;
    let mut count = CHUNK_COUNT_MIN;
    let mut has_copied = false;

    while !has_copied || Instant::now() < deadline {
        let kept_from = core.store.kept_from_with_archive(queue, missing.archived_from)?;
        let unfilled = missing.unfilled(core, queue, kept_from);
        let copied_bytes = if !unfilled.is_empty() {
            fill_chunk(group, source, queue, unfilled.start.max(unfilled.end - count)).await?
        } else if missing.from < kept_from {
            import_chunk(group, source, queue, missing, missing.from.max(kept_from - count)..kept_from).await?
        } else {
            break;
        };

        // If the source has deleted some of them, the next comparison will ask for less.
        let Some(bytes) = copied_bytes else { break };
        has_copied = true;
        count = (count * CHUNK_BYTES as i64 / bytes.max(1) as i64)
            .clamp(1, (count * CHUNK_GROWTH_MAX).min(CHUNK_COUNT_MAX));
    }
    Ok(has_copied)
}

/// Puts the messages at these offsets before the queue's first one. Returns their size, unless the source lacks some.
async fn import_chunk(
    group: &Group,
    source: &str,
    queue: &Queue,
    missing: &MissingQueue,
    offsets: Range<i64>,
) -> Result<Option<usize>, RecordsError> {
    let store = &group.cluster.core.store;
    let mut import = store.import_backlog(queue, missing.archived_from)?;
    import.thin(missing.whole_from, missing.thinned_before);

    let Some(bytes) = read_all(group, source, queue, offsets.clone(), |records| import.append(records)).await? else {
        return Ok(None);
    };
    import.finish_backlog(store, offsets)?;
    Ok(Some(bytes))
}

/// Like [`import_chunk`], for the holes of the side log from an offset on.
async fn fill_chunk(group: &Group, source: &str, queue: &Arc<Queue>, from: i64) -> Result<Option<usize>, RecordsError> {
    let store = &group.cluster.core.store;
    let Some(mut fill) = store.fill_backlog(queue, from)? else { return Ok(None) };

    // Read after the fill has begun, which fails if the log is thinned further.
    let offsets = from..store.thinned_before(queue);
    let Some(bytes) = read_all(group, source, queue, offsets, |records| fill.append(records)).await? else {
        return Ok(None);
    };
    fill.finish()?;
    Ok(Some(bytes))
}

/// Like [`records::read`]. Returns the size of the records, unless the source has deleted the first ones.
async fn read_all(
    group: &Group,
    source: &str,
    queue: &Queue,
    offsets: Range<i64>,
    mut append: impl FnMut(&[u8]) -> io::Result<()>,
) -> Result<Option<usize>, RecordsError> {
    let mut bytes = 0;
    let mut measure = |records: &[u8]| {
        bytes += records.len();
        append(records)
    };
    let first = records::read(group, source, queue, offsets.clone(), &mut measure).await?;
    Ok((first <= offsets.start).then_some(bytes))
}

/// Deletes the part of a side log that a skipped part of the commit log has cut off, because the source has whatever is
/// still needed of it. The copy would otherwise set it aside, where it takes its space until an operator deletes it.
fn delete_before_hole(core: &Core, queue: &Queue, archived_from: Option<i64>) -> io::Result<()> {
    let store = &core.store;
    store.trim_backlog(queue, store.kept_from_with_archive(queue, archived_from)?, i64::MIN, store.seek_count())
}

/// The queues that lack a part of the other broker's backlog.
fn missing_queues(core: &Core, page: &BacklogPage, log_start: i64) -> Vec<MissingQueue> {
    let store = &core.store;
    // Until the ends are installed, a queue that has lost all its messages looks empty.
    let lacks_ends = store.awaited_topics().is_open;

    let mut missing = Vec::new();
    for (topic, starts) in page.starts.iter().filter(|(topic, _)| !store.is_compacted(topic)) {
        for (queue_id, start) in starts.iter().filter(|(_, start)| start.log_offset < log_start) {
            let from = start.kept.max(core.backlogs.given_up_before(topic, *queue_id));
            let wanted = MissingQueue {
                topic: topic.clone(),
                queue_id: *queue_id,
                from,
                archived_from: start.archived_from,
                whole_from: start.whole_from.unwrap_or(0).max(from),
                thinned_before: start.thinned_before.unwrap_or(0),
            };

            let has_all = store.queue(topic, *queue_id).is_some_and(|queue| {
                let Ok(kept_from) = store.kept_from_with_archive(&queue, start.archived_from) else { return false };
                start.kept <= queue.max_offset()
                    && kept_from <= from.max(queue.start_offset())
                    && wanted.unfilled(core, &queue, kept_from).is_empty()
            });
            if !has_all || lacks_ends {
                missing.push(wanted);
            }
        }
    }
    missing
}

/// All pages; `None` if the other broker does not offer them.
async fn fetch(group: &Group, address: &str, question: Question) -> Result<Option<BacklogPage>, CopyError> {
    let mut all = BacklogPage { log_end: i64::MAX, ..BacklogPage::default() };
    for _ in 0..PAGES_MAX {
        let query = Query::backlogs(question, all.starts.keys().next_back().cloned());
        let Some(Page::Backlogs(page)) = query.send(&group.client, address, TIMEOUT).await? else { return Ok(None) };

        all.log_end = all.log_end.min(page.log_end);
        all.starts.extend(page.starts);
        all.awaited.extend(page.awaited);
        all.unmeasured.extend(page.unmeasured);
        if page.is_last {
            return Ok(Some(all));
        }
    }
    Err(TooManyPages::Rows { table: "backlogs" }.into())
}

fn awaited_topics(core: &Core) -> BTreeSet<String> {
    let topics = core.store.awaited_topics().topics.into_iter();
    topics.filter(|(_, lack)| *lack == Lack::Backlog).map(|(topic, _)| topic).collect()
}

/// Makes the store await the backlogs of exactly these topics.
fn record(group: &mut Group, topics: &BTreeSet<String>) {
    let core = Arc::clone(&group.cluster.core);
    let mut awaited = core.store.awaited_topics();
    awaited.topics.retain(|topic, lack| *lack != Lack::Backlog || topics.contains(topic));
    for topic in topics {
        awaited.topics.entry(topic.clone()).or_insert(Lack::Backlog);
    }

    if let Err(error) = core.store.set_awaited_topics(awaited) {
        group.warn(PART, &error);
    }
}
