//! Copies the backlog of lite topics that is older than a slave's commit log from its master.
//!
//! Such messages are read from side logs or the bucket, through entries that only the brokers have. A slave lacks those
//! entries if it is new, has skipped a part of the log, or has rebuilt its lite topics. It also lacks them if it has dropped
//! consumed messages before its master, and a group then moves back to them or is created. So the slave regularly lists
//! the lite topics with such a backlog. It then copies the missing entries and the groups' offsets.
//!
//! After a skip, a rebuild that has lost such entries, or the first copied entry, the store
//! [awaits](AwaitedTopics::lacks_lite_backlog) the rest. A master then copies from its slaves, and meanwhile serves no
//! lite pop and creates no lite topic.

use std::collections::VecDeque;
use std::io;
use std::time::{Duration, Instant};

use raptormq_protocol::lite::split_queue_name;
use raptormq_protocol::message::record::RecordView;
use raptormq_remoting::Client;
use raptormq_store::{AwaitedTopics, QueueEntry, Store};
use raptormq_tier::Tier;
use serde::{Deserialize, Serialize};

use super::LiteSync;
use crate::core::Core;
use crate::lite::backlog::{Backlog, has_parents, kept_from};
use crate::tables::error::{CopyError, TooManyPages, Unavailable};
use crate::tables::peer::{PAGES_MAX, TIMEOUT};
use crate::tables::polling::{Page, Query};

/// A response with names begins no further part of the table once this many lite topics were visited.
const VISITED_MAX: usize = 16_384;
/// The number of entries in a response, each of which may take reads from the disk.
const ENTRIES_MAX: usize = 4096;
/// A step begins no further request after this time.
const STEP_MAX: Duration = Duration::from_secs(1);
/// A slave lists the lite topics again after this pause, or after this multiple of the time that it took.
const INTERVAL: Duration = Duration::from_secs(10);
const REST_FACTOR: u32 = 10;

/// A slave's progress.
#[derive(Default)]
pub(crate) struct BacklogCopy {
    /// The source's address, and a value that changes whenever the log skips. The copy restarts if either changes.
    basis: Option<(String, AwaitedTopics)>,
    stage: Stage,
    /// The lite topics that lack entries, each with the first offset that a group wants.
    due: VecDeque<(String, i64)>,
    /// Whether the source has listed a lite topic.
    has_backlog: bool,
    /// How long the requests have taken.
    took: Duration,
    /// The log offset of the last record when the previous step began. A master identifies its log by this record,
    /// because its slave may not have the newest record yet.
    last_record: Option<i64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The lite topics are being listed, and this part of the source's table is next.
    Listing(usize),
    Copying,
    /// The copy ended at this time.
    Done(Instant),
}

/// A slave's request.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Question {
    log_start: i64,
    /// The log offset and the store time of the slave's last record, which identify its log; `None` for an empty log.
    last_record: Option<(i64, i64)>,
    subject: Subject,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Subject {
    /// The lite topics with a backlog, from this part of the table on.
    Names(usize),
    /// The entries of a lite topic, from an offset on.
    Entries(String, i64),
}

/// A master's response. `next` is where the following request continues, or `None` at the end.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum Answer {
    /// Each name with the first offset that a group wants.
    Names { rows: Vec<(String, i64)>, next: Option<usize> },
    /// Each row has an offset, a log offset, a size and a tags code.
    Entries { generation: i64, last_stored_ms: i64, rows: Vec<(i64, i64, i32, i64)>, next: Option<i64> },
    /// The lite topic no longer exists.
    Deleted,
}

/// The broker that copies, and its source. A slave copies from its master, and a master from one of its slaves.
#[derive(Clone, Copy)]
struct Pair<'a> {
    core: &'a Core,
    tier: Option<&'a Tier>,
    client: &'a Client,
    source: &'a str,
    /// The log offset of a record that the source must have.
    record: Option<i64>,
}

impl Default for Stage {
    fn default() -> Stage {
        Stage::Listing(0)
    }
}

impl BacklogCopy {
    /// Copies for about a second, or until the current lite topic is done. Blocks its thread while it writes. Returns
    /// what the store still awaits once the copy is complete.
    pub(crate) async fn step(
        &mut self,
        core: &Core,
        tier: Option<&Tier>,
        client: &Client,
        source: &str,
    ) -> Result<Option<AwaitedTopics>, CopyError> {
        let store = &core.store;
        // The awaited topics are read before the copy. The store ignores them if the log skips again meanwhile.
        let mut awaited = store.awaited_topics();
        let basis = Some((source.to_owned(), awaited.clone()));
        if self.basis != basis || self.is_outdated(core) {
            *self = BacklogCopy { basis, ..BacklogCopy::default() };
        }

        if store.log_min_offset() > 0 {
            let pair = Pair { core, tier, client, source, record: self.choose_record(core) };
            let began = Instant::now();
            while !matches!(self.stage, Stage::Done(_)) {
                if began.elapsed() >= STEP_MAX {
                    return Ok(None);
                }

                let asked = Instant::now();
                match self.advance(pair).await {
                    Ok(()) => self.took += asked.elapsed(),
                    // Most groups have no such backlog, and an unreachable master is reported elsewhere.
                    Err(_) if !self.has_backlog && core.is_slave() => return Ok(None),
                    Err(error) => return Err(error),
                }
            }
        }

        // The first copied entry has made the store wait, so the next step begins again.
        if store.awaited_topics() != awaited {
            return Ok(None);
        }

        awaited.lacks_lite_backlog = false;
        Ok(Some(awaited))
    }

    /// Whether a finished copy is due to be repeated.
    fn is_outdated(&self, core: &Core) -> bool {
        let Stage::Done(ended) = self.stage else { return false };
        let has_rested = ended.elapsed() >= INTERVAL.max(self.took * REST_FACTOR);
        has_rested && !core.store.lacks_lite_backlog() && has_parents(core)
    }

    /// Returns the log offset of the record that identifies this broker's log during the next step.
    fn choose_record(&mut self, core: &Core) -> Option<i64> {
        let newest = core.store.last_record_offset();
        let previous = std::mem::replace(&mut self.last_record, newest);
        match previous {
            Some(log_offset) if !core.is_slave() && log_offset >= core.store.log_min_offset() => previous,
            _ => newest,
        }
    }

    /// Lists more lite topics, copies one lite topic, or finishes the copy.
    async fn advance(&mut self, pair: Pair<'_>) -> Result<(), CopyError> {
        if let Stage::Listing(part) = self.stage {
            return self.list(pair, part).await;
        }

        if let Some((name, from)) = self.due.pop_front() {
            let copied = pair.copy(&name, from).await;
            if copied.is_err() {
                // A lite topic that fails is retried last, so that it does not hold up the others.
                self.due.push_back((name, from));
            }
            return copied;
        }

        if self.has_backlog && pair.core.store.lacks_lite_backlog() {
            // Offsets in unknown lite topics were dropped, and the journal may no longer have them.
            LiteSync::default().copy_pages(pair.core, pair.client, pair.source).await?;
        }
        self.stage = Stage::Done(Instant::now());
        self.due = VecDeque::new();
        Ok(())
    }

    /// Requests the names from this part of the source's table on, and notes the lite topics that lack entries here.
    async fn list(&mut self, pair: Pair<'_>, part: usize) -> Result<(), CopyError> {
        let store = &pair.core.store;
        let answer = pair.ask(store.log_min_offset(), Subject::Names(part)).await?;
        let Some(Answer::Names { rows, next }) = answer else {
            // RocketMQ and earlier releases keep no such entries.
            self.stage = Stage::Done(Instant::now());
            return Ok(());
        };

        self.has_backlog |= !rows.is_empty();
        for (name, from) in rows {
            let lacks_entries =
                store.queue(&name, 0).is_none_or(|queue| queue.max_offset() == 0 || queue.min_offset() > from);
            if lacks_entries {
                self.due.push_back((name, from));
            }
        }

        self.stage = match next {
            Some(next) if next > part => Stage::Listing(next),
            _ => Stage::Copying,
        };
        Ok(())
    }
}

impl Pair<'_> {
    /// Copies the entries of one lite topic from an offset on, unless the lite topic is deleted meanwhile.
    async fn copy(self, name: &str, mut from: i64) -> Result<(), CopyError> {
        let Core { store, deletions, .. } = self.core;
        let log_start = store.log_min_offset();
        let mut entries = Vec::new();
        let mut first_generation = None;

        for _ in 0..PAGES_MAX {
            let answer = self.ask(log_start, Subject::Entries(name.to_owned(), from)).await?;
            let Some(Answer::Entries { generation, last_stored_ms, rows, next }) = answer else { return Ok(()) };
            if *first_generation.get_or_insert(generation) != generation {
                return Ok(());
            }

            for (offset, log_offset, size, tags_code) in rows {
                entries.push((offset, QueueEntry { log_offset, size, tags_code }));
            }
            if let Some(next) = next {
                from = next;
                continue;
            }

            let parent = split_queue_name(name).map_or("", |(parent, _)| parent);
            if entries.first().is_some_and(|(_, first)| deletions.is_of_earlier_topic(parent, first.log_offset)) {
                return Ok(());
            }

            // Retention would drop these again. If their messages are needed, the parent's backlog is copied first.
            let kept_from = kept_from(self.core, self.tier, parent);
            entries.retain(|(_, entry)| entry.log_offset >= kept_from);

            let copied = store.copy_lite_beginning(name, (generation, last_stored_ms), log_start, &entries);
            copied.map_err(CopyError::Store)?;
            if store.log_min_offset() != log_start {
                return Err(CopyError::LogStartMoved);
            }
            return Ok(());
        }
        Err(TooManyPages::LiteTopic { name: name.to_owned() }.into())
    }

    /// Sends one request. Returns `None` if the source does not offer the backlog.
    async fn ask(self, log_start: i64, subject: Subject) -> Result<Option<Answer>, CopyError> {
        let mut question = Question { log_start, last_record: None, subject };
        if let Some(log_offset) = self.record {
            let time_ms = stored_ms(&self.core.store, log_offset).ok_or(CopyError::UnreadableLastRecord)?;
            question.last_record = Some((log_offset, time_ms));
        }

        match Query::lite_backlog(question).send(self.client, self.source, TIMEOUT).await? {
            Some(Page::LiteBacklog(answer)) => Ok(Some(answer)),
            _ => Ok(None),
        }
    }
}

impl Question {
    /// Builds the response at the source. May wait for the disk.
    pub(in crate::tables) fn answer(&self, core: &Core) -> Result<Answer, Unavailable> {
        if core.store.lacks_lite_backlog() {
            return Err(Unavailable::MissingBacklog);
        }
        if core.store.log_max_offset() < self.log_start {
            return Err(Unavailable::DifferentLog);
        }
        if let Some((log_offset, time_ms)) = self.last_record
            && stored_ms(&core.store, log_offset) != Some(time_ms)
        {
            return Err(Unavailable::DifferentLog);
        }

        match &self.subject {
            Subject::Names(part) => self.names(core, *part).map_err(Unavailable::Store),
            Subject::Entries(name, from) => self.entries(&core.store, name, *from).map_err(Unavailable::Store),
        }
    }

    fn names(&self, core: &Core, mut part: usize) -> io::Result<Answer> {
        let backlog = Backlog::new(core);
        let mut rows = Vec::new();
        let mut visited = 0;

        while visited < VISITED_MAX {
            let Some(queues) = core.store.lite_topics_part(part) else { return Ok(Answer::Names { rows, next: None }) };
            part += 1;
            visited += queues.len();

            for queue in queues {
                if queue.lite_first_log_offset().is_some_and(|first| first < self.log_start)
                    && let Some(from) = backlog.replicated_from(&queue)?
                {
                    rows.push((queue.topic.to_string(), from));
                }
            }
        }
        Ok(Answer::Names { rows, next: Some(part) })
    }

    fn entries(&self, store: &Store, name: &str, from: i64) -> io::Result<Answer> {
        let Some(queue) = store.queue(name, 0).filter(|queue| queue.is_lite()) else { return Ok(Answer::Deleted) };
        let offsets = store.offsets_in_log(&queue, from, 0..self.log_start)?;
        let end = offsets.end.min(offsets.start.saturating_add(ENTRIES_MAX as i64));
        let entries = store.local_entries(&queue, offsets.start, (end - offsets.start) as usize)?;
        if (entries.len() as i64) < end - offsets.start {
            return Err(io::Error::other(format!("the first messages of {name} have expired meanwhile")));
        }

        let rows = (offsets.start..end).zip(entries).filter(|(_, entry)| !entry.is_blank());
        Ok(Answer::Entries {
            generation: queue.lite_generation(),
            last_stored_ms: queue.lite_last_stored_ms(),
            rows: rows.map(|(offset, entry)| (offset, entry.log_offset, entry.size, entry.tags_code)).collect(),
            next: (end < offsets.end).then_some(end),
        })
    }
}

fn stored_ms(store: &Store, log_offset: i64) -> Option<i64> {
    let record = store.local_record(log_offset).ok()?;
    let view = RecordView::parse(&record).ok()?;
    Some(view.store_timestamp_ms)
}
