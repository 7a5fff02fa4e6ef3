//! Copies the backlog of lite topics that is older than a slave's commit log from its master.
//!
//! With tiered storage, such messages are read from the bucket, through entries that only the brokers have. A slave that
//! is new, has skipped a part of the log or has rebuilt its lite topics lacks those. So after each start, skip and change
//! of master, it lists the lite topics with such a backlog, and copies the entries that it lacks and the groups' offsets.
//!
//! After a skip, or a rebuild that has lost such entries, the store [awaits](AwaitedTopics::lacks_lite_backlog) the copy.
//! A master then copies from its slaves, and meanwhile serves no lite pop and creates no lite topic.

use std::collections::VecDeque;
use std::io;
use std::time::{Duration, Instant};

use raptormq_protocol::lite::split_queue_name;
use raptormq_protocol::message::record::RecordView;
use raptormq_remoting::Client;
use raptormq_store::{AwaitedTopics, QueueEntry, Store};
use serde::{Deserialize, Serialize};

use super::LiteSync;
use crate::core::Core;
use crate::lite::backlog::Backlog;
use crate::tables::error::{CopyError, TooManyPages, Unavailable};
use crate::tables::peer::{PAGES_MAX, TIMEOUT};
use crate::tables::polling::{Page, Query};

/// A list ends with the part of the table in which it has visited this many lite topics.
const VISITED_MAX: usize = 16_384;
/// The number of entries in a response, each of which may take reads from the disk.
const ENTRIES_MAX: usize = 4096;
/// A step begins no further request after this time.
const STEP_MAX: Duration = Duration::from_secs(1);

/// A slave's progress.
#[derive(Default)]
pub(crate) struct BacklogCopy {
    /// The master, and a value that changes whenever the log skips.
    of: Option<(String, AwaitedTopics)>,
    stage: Stage,
    /// The lite topics that lack entries, each with the first offset that a group wants.
    due: VecDeque<(String, i64)>,
    /// The master has listed a lite topic.
    has_backlog: bool,
    /// The log offset of the last record when the previous step began. A slave may not have a master's newest one yet.
    last_record: Option<i64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// From this part of the master's table on.
    Listing(usize),
    Copying,
    Done,
}

/// A slave's request.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Question {
    log_start: i64,
    /// The log offset and the store time of the slave's last record, which identify its log; `None` if that is empty.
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

/// A master's response. `next` continues it.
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

/// The broker that copies, and its source, which is its master unless it is the master itself.
#[derive(Clone, Copy)]
struct Pair<'a> {
    core: &'a Core,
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
        client: &Client,
        source: &str,
    ) -> Result<Option<AwaitedTopics>, CopyError> {
        // Read first: it is not stored if the log skips again meanwhile.
        let (store, mut awaited) = (&core.store, core.store.awaited_topics());
        let of = Some((source.to_owned(), awaited.clone()));
        if self.of != of {
            *self = BacklogCopy { of, ..BacklogCopy::default() };
        }
        if store.keeps_pending() && store.log_min_offset() > 0 {
            let newest = store.last_record_offset();
            let earlier = std::mem::replace(&mut self.last_record, newest);
            let record = earlier.filter(|at| !core.is_slave() && *at >= store.log_min_offset()).or(newest);
            let (pair, began) = (Pair { core, client, source, record }, Instant::now());
            while self.stage != Stage::Done {
                if began.elapsed() >= STEP_MAX {
                    return Ok(None);
                }
                if let Err(reason) = self.advance(pair).await {
                    // Most groups have no such backlog, and a master that is away is reported elsewhere.
                    return if self.has_backlog || !core.is_slave() { Err(reason) } else { Ok(None) };
                }
            }
        }
        awaited.lacks_lite_backlog = false;
        Ok(Some(awaited))
    }

    async fn advance(&mut self, pair: Pair<'_>) -> Result<(), CopyError> {
        let store = &pair.core.store;
        if let Stage::Listing(part) = self.stage {
            let Some(Answer::Names { rows, next }) = pair.ask(store.log_min_offset(), Subject::Names(part)).await?
            else {
                // RocketMQ and earlier releases keep no such entries.
                self.stage = Stage::Done;
                return Ok(());
            };
            self.has_backlog |= !rows.is_empty();
            let lacks = |(name, from): &(String, i64)| {
                store.queue(name, 0).is_none_or(|queue| queue.max_offset() == 0 || queue.min_offset() > *from)
            };
            self.due.extend(rows.into_iter().filter(lacks));
            self.stage = next.filter(|next| *next > part).map_or(Stage::Copying, Stage::Listing);
        } else if let Some((name, from)) = self.due.pop_front() {
            // One that fails must not hold up the others.
            pair.copy(&name, from).await.inspect_err(|_| self.due.push_back((name.clone(), from)))?;
        } else {
            if self.has_backlog {
                // Offsets in unknown lite topics were dropped, and the journal may no longer have them.
                LiteSync::default().copy_pages(pair.core, pair.client, pair.source).await?;
            }
            (self.stage, self.due) = (Stage::Done, VecDeque::new());
        }
        Ok(())
    }
}

impl Pair<'_> {
    async fn copy(self, name: &str, mut from: i64) -> Result<(), CopyError> {
        let Core { store, deletions, .. } = self.core;
        let (log_start, mut entries, mut first_generation) = (store.log_min_offset(), Vec::new(), None);
        for _ in 0..PAGES_MAX {
            let answer = self.ask(log_start, Subject::Entries(name.to_owned(), from)).await?;
            let Some(Answer::Entries { generation, last_stored_ms, rows, next }) = answer else { return Ok(()) };
            if *first_generation.get_or_insert(generation) != generation {
                return Ok(());
            }
            let entry = |(offset, log_offset, size, tags_code)| (offset, QueueEntry { log_offset, size, tags_code });
            entries.extend(rows.into_iter().map(entry));
            if let Some(next) = next {
                from = next;
                continue;
            }
            let parent = split_queue_name(name).map_or("", |(parent, _)| parent);
            if entries.first().is_some_and(|(_, first)| deletions.is_of_earlier_topic(parent, first.log_offset)) {
                return Ok(());
            }
            let copied = store.copy_lite_beginning(name, (generation, last_stored_ms), log_start, &entries);
            copied.map_err(CopyError::Store)?;
            let has_moved = store.log_min_offset() != log_start;
            return if has_moved { Err(CopyError::LogStartMoved) } else { Ok(()) };
        }
        Err(TooManyPages::LiteTopic { name: name.to_owned() }.into())
    }

    /// `None` if the master does not offer the backlog.
    async fn ask(self, log_start: i64, subject: Subject) -> Result<Option<Answer>, CopyError> {
        let store = &self.core.store;
        let identify = |at| stored_ms(store, at).map(|ms| (at, ms)).ok_or(CopyError::UnreadableLastRecord);
        let question = Question { log_start, last_record: self.record.map(identify).transpose()?, subject };
        Ok(match Query::lite_backlog(question).send(self.client, self.source, TIMEOUT).await? {
            Some(Page::LiteBacklog(answer)) => Some(answer),
            _ => None,
        })
    }
}

impl Question {
    /// May wait for the disk.
    pub(in crate::tables) fn answer(&self, core: &Core) -> Result<Answer, Unavailable> {
        if core.store.lacks_lite_backlog() {
            return Err(Unavailable::MissingBacklog);
        }
        let is_missing = |(log_offset, ms)| stored_ms(&core.store, log_offset) != Some(ms);
        if core.store.log_max_offset() < self.log_start || self.last_record.is_some_and(is_missing) {
            return Err(Unavailable::DifferentLog);
        }
        match &self.subject {
            Subject::Names(part) => Ok(self.names(core, *part)),
            Subject::Entries(name, from) => self.entries(&core.store, name, *from).map_err(Unavailable::Store),
        }
    }

    fn names(&self, core: &Core, mut part: usize) -> Answer {
        let (backlog, mut rows, mut visited) = (Backlog::new(core), Vec::new(), 0);
        while visited < VISITED_MAX {
            let Some(queues) = core.store.lite_topics_part(part) else { return Answer::Names { rows, next: None } };
            (part, visited) = (part + 1, visited + queues.len());
            for queue in queues {
                if queue.lite_first_log_offset().is_some_and(|first| first < self.log_start)
                    && backlog.is_wanted(&queue)
                {
                    rows.push((queue.topic.to_string(), backlog.wanted_from(&queue)));
                }
            }
        }
        Answer::Names { rows, next: Some(part) }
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
    Some(RecordView::parse(&store.local_record(log_offset).ok()?).ok()?.store_timestamp_ms)
}
