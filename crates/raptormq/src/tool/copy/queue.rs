//! Copies one queue, with one request in flight.
//!
//! A message is sent only after all earlier ones are stored, so the target's last copy says where to resume. The copier
//! regularly checks that this copy and its original are still there, because either side can lose its tail.

use std::time::Duration;

use anyhow::{bail, ensure};
use raptormq_client::{Error, SendStatus};
use raptormq_config::backoff::Backoff;
use raptormq_protocol::attributes::is_compacted;
use raptormq_protocol::names::is_logical_broker;
use tokio::time::Instant;

use super::explain;
use super::job::Job;
use super::page::{self, Limit, Page, Stored};
use super::topic::Pair;
use super::trail::{Fingerprint, NO_OFFSET, Origin, Search};
use crate::tool::resend::queue::RemoteQueue;
use crate::tool::resend::writer::Writer;
use crate::tool::resend::{self, Outgoing};
use crate::tool::time::End;

const PRODUCER_GROUP: &str = "raptormq_copy";
/// The number of messages that a pull of a backlog requests. Brokers have a limit of their own.
const PAGE_MESSAGES_MAX: i32 = 1024;
/// The pull of a queue that has caught up. It is small, because every queue can have one in flight.
const LONG_POLL: Limit = Limit { messages: 32, bytes: 32 << 10, wait: Duration::from_secs(10) };
/// How often the last copy and its original are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long RocketMQ may take to show a message that it has acknowledged, and the pause between the reads.
const DISPATCH_TIMEOUT: Duration = Duration::from_secs(1);
const DISPATCH_PAUSE: Duration = Duration::from_millis(20);
/// The pause after a failure.
const RETRY_BACKOFF: Backoff = Backoff { min: Duration::from_millis(100), max: Duration::from_secs(5) };
/// How long a copy that has an end may make no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// A queue that has been copied to its end.
pub(super) struct Copied {
    pub(super) pair: Pair,
    /// The source offset at which the copy has ended.
    pub(super) end: i64,
}

/// The copier of one source queue.
pub(super) struct QueueCopier<'a> {
    job: &'a Job,
    source: RemoteQueue,
    writer: Writer,
    origin: Origin,
    /// The source offset to read next.
    next: i64,
    /// The end of the source queue when it was last seen.
    source_end: i64,
    /// The source offset at which to stop. `None` before the first step, and if the job has no end.
    end: Option<i64>,
    last: Option<LastCopy>,
    /// Set if `next` and `last` are in doubt: the target offset before which to search for the last copy.
    search_before: Option<i64>,
    next_check: Instant,
    /// Looked up at the first gap.
    gaps: Option<Gaps>,
    /// Whether the target is known to be another queue than the source.
    is_distinct: bool,
    /// This queue's part of the job's remaining messages.
    remaining: i64,
}

#[derive(Clone, Copy)]
struct LastCopy {
    source_offset: i64,
    /// `None` if the broker's response lacked it.
    target_offset: Option<i64>,
    fingerprint: Fingerprint,
}

/// What a gap between the offsets of a source queue means.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Gaps {
    /// The topic is compacted or static.
    Normal,
    /// Messages were lost.
    Loss,
    /// The source does not reveal the topic's settings.
    Unknown,
}

enum Step {
    Advanced,
    Idle,
    Done,
}

impl<'a> QueueCopier<'a> {
    pub(super) fn new(job: &'a Job, Pair { source, target }: Pair) -> QueueCopier<'a> {
        // With the topic as its own template, a send cannot create it again after a deletion.
        let template = target.queue.topic.clone();
        QueueCopier {
            job,
            origin: Origin::new(&source.queue, job.since_ms),
            is_distinct: source.queue != target.queue,
            source,
            writer: Writer::new(target, PRODUCER_GROUP, &template),
            next: 0,
            source_end: 0,
            end: None,
            last: None,
            search_before: Some(i64::MAX),
            next_check: Instant::now(),
            gaps: None,
            remaining: 0,
        }
    }

    /// Copies to the end, if the job has one.
    pub(super) async fn run(mut self) -> anyhow::Result<Copied> {
        if let Err(error) = self.copy_with_retries().await {
            bail!("cannot copy {}: {}", self.source, explain(&error));
        }
        Ok(Copied { end: self.next, pair: Pair { source: self.source, target: self.writer.target } })
    }

    async fn copy_with_retries(&mut self) -> anyhow::Result<()> {
        let mut stalled_since = None;
        let mut pause = Duration::ZERO;
        loop {
            let step = self.step().await;
            self.report_remaining();
            let stall = stalled_since.get_or_insert_with(Instant::now).elapsed();
            let is_stalled = self.job.end.is_some() && stall >= STALL_TIMEOUT;

            match step {
                Ok(Step::Done) => return Ok(()),
                Ok(Step::Advanced) => {
                    stalled_since = None;
                    pause = Duration::ZERO;
                }
                Ok(Step::Idle) => {
                    ensure!(!is_stalled, "the source does not serve offset {}; check its broker", self.next);
                    pause = Duration::ZERO;
                    // A broker may respond at once to a long poll.
                    tokio::time::sleep(RETRY_BACKOFF.min).await;
                }
                Err(error) if is_stalled || !error.downcast_ref().is_some_and(resend::is_transient) => {
                    return Err(error);
                }
                Err(error) => {
                    if pause.is_zero() {
                        self.job.progress.warn(format_args!("cannot copy {}; retrying: {error}", self.source));
                    }
                    pause = RETRY_BACKOFF.after(pause);
                    tokio::time::sleep(pause).await;
                    self.source.find_master().await;
                    self.writer.target.find_master().await;
                    self.next_check = Instant::now();
                }
            }
        }
    }

    async fn step(&mut self) -> anyhow::Result<Step> {
        let job = self.job;
        if let Some(before) = self.search_before {
            let _memory = job.memory.acquire().await?;
            self.resume(before).await?;
            self.search_before = None;
            self.report_remaining();
        }
        if self.end.is_some_and(|end| self.next >= end) {
            return Ok(if self.check_last_copy().await? { Step::Done } else { Step::Idle });
        }

        let mut limit = Limit { bytes: LONG_POLL.bytes.min(job.page_bytes_max()), ..LONG_POLL };
        let mut _memory = None;
        if self.next < self.source_end {
            limit = Limit { messages: PAGE_MESSAGES_MAX, bytes: job.page_bytes_max(), wait: Duration::ZERO };
            _memory = Some(job.memory.acquire().await?);
        }
        let mut page = page::read(&self.source, self.next, limit).await?;
        self.source_end = page.max_offset;
        if self.next > page.max_offset {
            self.search_before = Some(i64::MAX);
            return Ok(Step::Idle);
        }

        self.check_gaps(&mut page).await?;
        self.keep_range(&mut page);
        let messages = self.copies_of(&page.messages);
        job.wait_for_rate(messages.iter().map(Outgoing::bytes).sum()).await;
        if Instant::now() >= self.next_check && !self.check_last_copy().await? {
            return Ok(Step::Advanced);
        }

        let step = if page.next_offset > self.next { Step::Advanced } else { Step::Idle };
        self.send(&page.messages, &messages).await?;
        if self.search_before.is_none() {
            self.next = page.next_offset;
        }
        Ok(step)
    }

    /// Continues after the target's last copy before an offset, or else starts the range.
    async fn resume(&mut self, before: i64) -> anyhow::Result<()> {
        self.source_end = self.source.admin.max_offset(&self.source.address, &self.source.queue).await?;
        if self.job.end.is_some() && self.end.is_none() {
            self.end = Some(self.source_end);
        }

        let mut search = Search::new(&self.writer.target, &self.origin, before).await?;
        let found = search.next().await?.map(|copy| LastCopy {
            source_offset: copy.source_offset,
            target_offset: Some(copy.target_offset),
            fingerprint: copy.fingerprint,
        });
        let has_expired = self.last.and_then(|last| last.target_offset).is_some_and(|last| last < search.min_offset);
        let found = if found.is_none() && has_expired { self.last } else { found };

        let next = match found {
            Some(copy) => {
                self.check_original(copy).await?;
                copy.source_offset.saturating_add(1)
            }
            None => self.start_offset().await?,
        };
        match self.last {
            Some(last) if next <= last.source_offset => self
                .job
                .progress
                .warn(format_args!("the target has lost copies of {}; copying again from offset {next}", self.source)),
            None if found.is_some() => self.job.progress.note_resumed(),
            _ => {}
        }
        self.last = found;
        self.next = next;
        Ok(())
    }

    /// The offset of the range's first message, or a slightly lower one.
    async fn start_offset(&self) -> Result<i64, Error> {
        let RemoteQueue { admin, queue, address } = &self.source;
        if self.job.since_ms == 0 {
            return Ok(admin.min_offset(address, queue).await?.max(0));
        }
        // RocketMQ 4 returns any one of the messages that have the requested time.
        Ok(admin.offset_by_time(address, queue, self.job.since_ms - 1).await?.max(0))
    }

    /// Returns false, and schedules a search, unless the target is known to have the last copy. Fails if the source
    /// has lost the original.
    async fn check_last_copy(&mut self) -> anyhow::Result<bool> {
        let Some(last) = self.last else { return Ok(true) };
        self.check_original(last).await?;
        let is_present = match last.target_offset {
            Some(offset) => self.target_has(last, offset).await?,
            None => false,
        };

        self.next_check = Instant::now() + CHECK_INTERVAL;
        if !is_present {
            self.search_before = Some(i64::MAX);
        }
        Ok(is_present)
    }

    /// A copy that has expired or was compacted counts as present.
    async fn target_has(&self, last: LastCopy, offset: i64) -> anyhow::Result<bool> {
        let deadline = Instant::now() + DISPATCH_TIMEOUT;
        let mut page = page::read(&self.writer.target, offset, Limit::ONE).await?;
        while offset >= page.max_offset && Instant::now() < deadline {
            tokio::time::sleep(DISPATCH_PAUSE).await;
            page = page::read(&self.writer.target, offset, Limit::ONE).await?;
        }

        if let Some(message) = page.messages.first().filter(|message| message.offset == offset) {
            return Ok(self.origin.recognize(message).is_some_and(|copy| copy.source_offset == last.source_offset));
        }
        Ok(offset < page.max_offset)
    }

    /// An original that has expired or was compacted cannot be checked.
    async fn check_original(&self, copy: LastCopy) -> anyhow::Result<()> {
        let offset = copy.source_offset;
        let page = page::read(&self.source, offset, Limit::ONE).await?;
        let is_same = match page.messages.first().filter(|message| message.offset == offset) {
            Some(original) => Fingerprint::of(original) == copy.fingerprint,
            None => offset < page.max_offset,
        };
        ensure!(
            is_same,
            "the source no longer has the message that was copied from offset {offset}; its topic was recreated, its \
             broker has lost messages, or this is another source. To start a new copy, name a time with --since"
        );
        Ok(())
    }

    /// Fails if messages are missing before the page. Ends the page before a gap that may be a loss, so that the
    /// messages up to there are copied.
    async fn check_gaps(&mut self, page: &mut Page) -> anyhow::Result<()> {
        let first = page.messages.first().map_or(page.next_offset, |message| message.offset);
        if first > self.next && self.last.is_some() {
            let gaps = self.gaps().await?;
            let has_expired = self.next < page.min_offset;
            ensure!(
                gaps == Gaps::Normal || (gaps == Gaps::Unknown && !has_expired),
                "the messages at the offsets {} to {} have expired or were removed before they were copied. To \
                 continue without them, start a new copy: name a time with --since",
                self.next,
                first - 1
            );
        }

        if matches!(self.gaps, None | Some(Gaps::Loss))
            && let Some(index) = page.messages.windows(2).position(|pair| pair[1].offset - 1 != pair[0].offset)
        {
            page.messages.truncate(index + 1);
            page.next_offset = page.messages[index].offset.saturating_add(1);
        }
        Ok(())
    }

    async fn gaps(&mut self) -> Result<Gaps, Error> {
        if let Some(gaps) = self.gaps {
            return Ok(gaps);
        }

        let RemoteQueue { admin, queue, address } = &self.source;
        let gaps = match admin.topic_config(address, &queue.topic).await {
            _ if is_logical_broker(&queue.broker_name) => Gaps::Normal,
            Ok(config) if is_compacted(&config) => Gaps::Normal,
            Ok(_) => Gaps::Loss,
            Err(error) if error.is_retryable() => return Err(error),
            Err(_) => {
                self.job.progress.warn(format_args!(
                    "{} has no message at offset {}; that is normal only in a compacted topic",
                    self.source, self.next
                ));
                Gaps::Unknown
            }
        };
        Ok(*self.gaps.insert(gaps))
    }

    /// Removes the messages outside the range, and notes where the range ends.
    fn keep_range(&mut self, page: &mut Page) {
        if let Some(End::Before(end_ms)) = self.job.end
            && let Some(late) = page.messages.iter().find(|message| message.store_timestamp_ms >= end_ms)
        {
            self.end = self.end.min(Some(late.offset));
        }
        if let Some(end) = self.end {
            page.messages.retain(|message| message.offset < end);
            page.next_offset = page.next_offset.min(end);
        }

        // After the first copy nothing is left out, even if the source's clock went back.
        if self.last.is_none() {
            let early = page.messages.iter().take_while(|message| message.store_timestamp_ms < self.job.since_ms);
            let early_count = early.count();
            page.messages.drain(..early_count);
        }
    }

    fn copies_of(&self, originals: &[Stored]) -> Vec<Outgoing> {
        let mut previous_offset = self.last.map_or(NO_OFFSET, |last| last.source_offset);
        let mut copies = Vec::with_capacity(originals.len());
        for original in originals {
            copies.push(self.origin.copy_of(original, previous_offset));
            previous_offset = original.offset;
        }
        copies
    }

    /// Sends the copies. Schedules a search, and may stop early, if it is unclear what the target has.
    async fn send(&mut self, originals: &[Stored], copies: &[Outgoing]) -> anyhow::Result<()> {
        let Some(first) = originals.first() else { return Ok(()) };
        self.check_distinct(first).await?;

        let mut sent_count = 0;
        while sent_count < copies.len() {
            // A request that fails may have been stored.
            self.search_before = Some(i64::MAX);
            let written = match self.writer.write(&copies[sent_count..]).await {
                Err(error) if !resend::is_transient(&error) => {
                    let offset = originals[sent_count].offset;
                    bail!("the target rejects the message at offset {offset}: {}", explain(&error.into()))
                }
                written => written?,
            };
            if written.status != SendStatus::SendOk {
                self.job.progress.warn_of_unconfirmed(&self.writer.target.queue.broker_name, written.status);
            }

            if let Some(position) = &written.position {
                ensure!(
                    position.queue_id == self.writer.target.queue.queue_id,
                    "the target has moved a copy to queue {} because of its priority; give both topics the same type \
                     and number of queues",
                    position.queue_id
                );
                // The target has lost its tail since the last check, so these copies follow a gap.
                if self.last.and_then(|last| last.target_offset).is_some_and(|last| position.queue_offset <= last) {
                    self.search_before = Some(position.queue_offset);
                    return Ok(());
                }
            }

            sent_count += written.count;
            let original = &originals[sent_count - 1];
            self.last = Some(LastCopy {
                source_offset: original.offset,
                target_offset: written
                    .position
                    .map(|first| first.queue_offset.saturating_add(written.count as i64 - 1)),
                fingerprint: Fingerprint::of(original),
            });
            self.search_before = None;
            self.job.progress.add_copied(written.count);
        }
        Ok(())
    }

    /// One cluster can have several addresses, so only a stored record shows whether two queues are the same.
    async fn check_distinct(&mut self, original: &Stored) -> anyhow::Result<()> {
        if self.is_distinct {
            return Ok(());
        }

        let page = page::read(&self.writer.target, original.offset, Limit::ONE).await?;
        let is_same = |message: &Stored| {
            message.location == original.location && message.store_timestamp_ms == original.store_timestamp_ms
        };
        if page.messages.first().is_some_and(is_same) {
            bail!("the source and the target are the same queue; check --from and -n, or add --to-topic");
        }
        self.is_distinct = true;
        Ok(())
    }

    fn report_remaining(&mut self) {
        let remaining = self.end.unwrap_or(self.source_end).saturating_sub(self.next).max(0);
        self.job.progress.change_remaining(remaining - self.remaining);
        self.remaining = remaining;
    }
}
