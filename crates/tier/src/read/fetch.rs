//! Fetches and verifies the parts of segments, with as few requests as the cache allows.

use std::future::Future;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use bytes::Bytes;
use foldhash::HashSet;
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::Context;
use super::cache::{Cache, CachedDirectory, Content, ENTRY_BYTES, Part, Value};
use super::cursors::{REQUEST_BYTES_MAX, Window};
use crate::bucket::Bucket;
use crate::segment::{Block, Directory, Key, ObjectId, Run, Segment};
use crate::{Error, ErrorKind, Result};

/// A run below this size is not worth a request of its own.
const SMALL_RUN_BYTES: u64 = 128 << 10;
/// A request for a small run has about this size at least, which costs little more time than the run alone.
const NEIGHBORS_BYTES_MIN: u64 = 64 << 10;
/// It may be this many times as large as what was read of the segment's small runs so far.
const NEIGHBORS_GROWTH: u64 = 32;
/// The most blocks in one request, which limits how long the cache is locked.
const REQUEST_BLOCKS_MAX: usize = 2048;
/// The most damaged objects that are logged.
const LOGGED_MAX: usize = 1000;

/// A segment of 0 bytes records the gaps of a restore. It has no object, and is read as empty.
pub(super) struct Fetcher {
    pub(super) bucket: Bucket,
    context: Arc<dyn Context>,
    cache: Mutex<Cache>,
    /// Signals the end of a request to those that the cache did not admit.
    finished: Notify,
    logged: Mutex<HashSet<ObjectId>>,
    /// Set when the bucket does not respond, and cleared when it does.
    pub(super) is_failing: AtomicBool,
    pub(super) fetch_count: AtomicU64,
    pub(super) fetched_bytes: AtomicU64,
}

/// A segment whose directory is in memory.
#[derive(Clone)]
pub(super) struct OpenSegment {
    pub(super) segment: Segment,
    cached: Arc<CachedDirectory>,
}

/// A run in its segment.
#[derive(Clone)]
pub(super) struct Location {
    pub(super) open: OpenSegment,
    pub(super) run: Run,
    /// The numbers of its blocks.
    pub(super) numbers: Range<usize>,
}

/// Adjacent parts, and their ranges in the object.
type Parts = Vec<(Part, Range<u64>)>;

/// How much of the cache sequential readers may fill with unread blocks.
pub(super) fn read_ahead_budget(cache_bytes: usize) -> usize {
    cache_bytes / 4 * 3
}

impl Fetcher {
    pub(super) fn new(bucket: Bucket, context: Arc<dyn Context>, cache_bytes: usize) -> Fetcher {
        Fetcher {
            bucket,
            context,
            cache: Mutex::new(Cache::new(cache_bytes)),
            finished: Notify::new(),
            logged: Mutex::default(),
            is_failing: AtomicBool::new(false),
            fetch_count: AtomicU64::new(0),
            fetched_bytes: AtomicU64::new(0),
        }
    }

    pub(super) fn cache_bytes(&self) -> usize {
        self.cache.lock().bytes()
    }

    pub(super) async fn open(self: &Arc<Self>, segment: Segment) -> Result<OpenSegment> {
        if segment.bytes == 0 {
            let empty = CachedDirectory { directory: Directory::default(), small_read_bytes: 0.into() };
            return Ok(OpenSegment { segment, cached: Arc::new(empty) });
        }
        let range = segment.directory_at..segment.bytes;
        match self.get(&segment, None, (Part::Directory, range), |_, _| None).await? {
            Value::Directory(cached) => Ok(OpenSegment { segment, cached }),
            Value::Bytes(_) => unreachable!("a directory is cached in decoded form"),
        }
    }

    /// The numbers of the blocks that may have a key.
    pub(super) async fn find(self: &Arc<Self>, segment: &Segment, key: Key<'_>) -> Result<Vec<usize>> {
        if segment.bytes == 0 {
            return Ok(Vec::new());
        }
        let range = segment.page_of(key);
        let part = Part::Page(range.start);
        let page = self.get(segment, None, (part, range), |_, _| None).await?;
        segment.find_in_page(&page.into_bytes(), key).inspect_err(|error| {
            self.cache.lock().reject((segment.id, part), error.clone(), Instant::now());
            self.report(segment, error);
        })
    }

    /// One block, without any other.
    pub(super) async fn block(self: &Arc<Self>, open: &OpenSegment, number: usize) -> Result<Bytes> {
        Ok(self.get(&open.segment, Some(open), open.part(number), |_, _| None).await?.into_bytes())
    }

    /// A block of a run. If it needs a request, that also gets about `request_bytes` of the blocks after it.
    pub(super) async fn block_of_run(
        self: &Arc<Self>,
        at: &Location,
        number: usize,
        request_bytes: u64,
    ) -> Result<Bytes> {
        let widen = |cache: &mut Cache, now| {
            let (parts, _) = at.plan(cache, number, request_bytes, now);
            at.charge_guess(cache, number, &parts);
            Some(parts)
        };
        Ok(self.get(&at.open.segment, Some(&at.open), at.open.part(number), widen).await?.into_bytes())
    }

    /// Records that a reader has reached a run. Small runs earn a little more than their size for guesses, so that
    /// guessing grows while it is right, and otherwise costs about as much as is read.
    pub(super) fn note_use(&self, at: &Location) {
        if at.run.bytes < SMALL_RUN_BYTES {
            at.open.cached.small_read_bytes.fetch_add(at.run.bytes, Relaxed);
            let mut cache = self.cache.lock();
            cache.guess_bytes = (cache.guess_bytes + at.run.bytes as usize * 9 / 8).min(cache.capacity_bytes / 2);
        }
    }

    /// Starts requests until the window's lead is cached or in flight, from block `number` of a run on. Returns the
    /// rest of the lead, which is zero unless the run ends before it.
    pub(super) fn read_ahead(self: &Arc<Self>, at: &Location, number: usize, window: Window) -> u64 {
        let (mut lead_bytes, now) = (window.lead_bytes, Instant::now());
        for number in number..at.numbers.end {
            if lead_bytes == 0 {
                break;
            }
            let mut cache = self.cache.lock();
            if !cache.contains(at.open.name(number), now) {
                let (parts, fits) = at.plan(&mut cache, number, window.request_bytes, now);
                // A request that had to be cut short can wait until there is memory for all of it.
                if !fits || !cache.admits(0) {
                    return 0;
                }
                at.charge_guess(&mut cache, number, &parts);
                let request = self.begin(&mut cache, &at.open.segment, Some(&at.open), parts);
                drop(cache);
                self.bucket.spawn(request);
            }
            lead_bytes = lead_bytes.saturating_sub(length(&at.open.blocks()[number].range));
        }
        lead_bytes
    }

    /// Returns a part from the cache, from a request in flight, or from a new one, to which `widen` may add parts.
    async fn get(
        self: &Arc<Self>,
        segment: &Segment,
        open: Option<&OpenSegment>,
        (part, range): (Part, Range<u64>),
        widen: impl Fn(&mut Cache, Instant) -> Option<Parts>,
    ) -> Result<Value> {
        let name = (segment.id, part);
        loop {
            let (finished, now) = (self.finished.notified(), Instant::now());
            let (request, content) = {
                let mut cache = self.cache.lock();
                let is_due = !cache.contains(name, now) && cache.admits(length(&range) as usize + ENTRY_BYTES);
                let request = is_due.then(|| {
                    let parts = widen(&mut cache, now).unwrap_or_else(|| vec![(part, range.clone())]);
                    self.begin(&mut cache, segment, open, parts)
                });
                (request, cache.get(name, now))
            };
            if let Some(request) = request {
                self.bucket.spawn(request);
            }
            match content {
                Some(Content::Ready(result)) => return result,
                Some(Content::Fetching(flight, position)) => {
                    let results = flight.await.map_err(|_| stopped())?;
                    // The part may be evicted already, so this only records its use.
                    self.cache.lock().get(name, Instant::now());
                    return results[position].clone();
                }
                None => finished.await,
            }
        }
    }

    /// Reserves memory for a request, and returns the task that performs it.
    fn begin(
        self: &Arc<Self>,
        cache: &mut Cache,
        segment: &Segment,
        open: Option<&OpenSegment>,
        parts: Parts,
    ) -> impl Future<Output = ()> + Send + use<> {
        let (sender, receiver) = oneshot::channel();
        let sizes = parts.iter().map(|(part, range)| ((segment.id, *part), length(range) as usize));
        cache.begin(sizes, &receiver.shared(), Instant::now());
        let (this, segment, open) = (self.clone(), segment.clone(), open.cloned());
        async move {
            let results = this.fetch(&segment, open.as_ref(), &parts).await;
            let names = parts.iter().map(|(part, _)| (segment.id, *part));
            this.cache.lock().finish(names.zip(results.iter().cloned()), Instant::now());
            this.finished.notify_waiters();
            // This fails if nobody is waiting.
            let _ = sender.send(results);
        }
    }

    async fn fetch(&self, segment: &Segment, open: Option<&OpenSegment>, parts: &Parts) -> Arc<[Result<Value>]> {
        let (start, end) = (parts[0].1.start, parts[parts.len() - 1].1.end);
        let response = self.bucket.get_range(&segment.name(), start..end).await;
        self.is_failing.store(response.as_ref().is_err_and(|error| error.kind == ErrorKind::Unavailable), Relaxed);
        if response.is_ok() {
            self.fetch_count.fetch_add(1, Relaxed);
            self.fetched_bytes.fetch_add(end - start, Relaxed);
        }
        let verified = parts.iter().map(|(part, range)| {
            let bytes =
                &response.as_ref().map_err(Error::clone)?[(range.start - start) as usize..][..length(range) as usize];
            match (*part, open) {
                (Part::Block(number), Some(open)) => segment.verify_block(&open.blocks()[number], bytes)?,
                (Part::Page(_), _) => {}
                _ => {
                    let directory = Directory::decode(segment, bytes)?;
                    return Ok(Value::Directory(Arc::new(CachedDirectory { directory, small_read_bytes: 0.into() })));
                }
            }
            // A slice would keep the whole response in memory for as long as any client is still receiving it.
            Ok(Value::Bytes(Bytes::copy_from_slice(bytes)))
        });
        let results: Arc<[Result<Value>]> = verified.collect();
        if let Some(error) = results.iter().find_map(|result| result.as_ref().err()) {
            self.report(segment, error);
        }
        results
    }

    fn report(&self, segment: &Segment, error: &Error) {
        let remedy = match error.kind {
            ErrorKind::NotFound => {
                self.context.refresh();
                "unless the master has just rewritten the segment, check the bucket with `raptormq store check`"
            }
            ErrorKind::Corrupt => "check the bucket with `raptormq store check`",
            _ => return,
        };
        let mut logged = self.logged.lock();
        if logged.len() < LOGGED_MAX && logged.insert(segment.id) {
            drop(logged);
            tracing::warn!("cannot read archived messages: {error}; {remedy}");
        }
    }
}

impl Value {
    fn into_bytes(self) -> Bytes {
        match self {
            Value::Bytes(bytes) => bytes,
            Value::Directory(_) => unreachable!("blocks and pages are cached as bytes"),
        }
    }
}

impl OpenSegment {
    pub(super) fn directory(&self) -> &Directory {
        &self.cached.directory
    }

    pub(super) fn blocks(&self) -> &[Block] {
        self.directory().blocks()
    }

    fn name(&self, number: usize) -> (ObjectId, Part) {
        (self.segment.id, Part::Block(number))
    }

    fn part(&self, number: usize) -> (Part, Range<u64>) {
        (Part::Block(number), self.blocks()[number].range.clone())
    }
}

impl Location {
    /// Accounts for the neighbors in a request for block `number`.
    fn charge_guess(&self, cache: &mut Cache, number: usize, parts: &Parts) {
        if self.run.bytes < SMALL_RUN_BYTES {
            let neighbors = parts.iter().filter(|(part, _)| *part != Part::Block(number));
            let bytes: u64 = neighbors.map(|(_, range)| length(range)).sum();
            cache.guess_bytes = cache.guess_bytes.saturating_sub(bytes as usize);
        }
    }

    /// The blocks to fetch together with block `number`, and whether there is memory for all that the reader wants.
    fn plan(&self, cache: &mut Cache, number: usize, request_bytes: u64, now: Instant) -> (Parts, bool) {
        let blocks = self.open.blocks();
        let is_small = self.run.bytes < SMALL_RUN_BYTES;
        let (wanted_bytes, budget_bytes) = if is_small {
            let read_bytes = self.open.cached.small_read_bytes.load(Relaxed);
            // Neighbors are a weaker guess than a reader's next blocks, so they leave memory for those.
            let wanted_bytes = read_bytes.saturating_mul(NEIGHBORS_GROWTH).max(NEIGHBORS_BYTES_MIN);
            (wanted_bytes.min(self.run.bytes + cache.guess_bytes as u64), cache.capacity_bytes / 2)
        } else {
            // Leave no small remainder for a request of its own.
            let rest_bytes = blocks[self.numbers.end - 1].range.end - blocks[number].range.start;
            let wanted_bytes = if rest_bytes <= request_bytes / 2 * 3 { rest_bytes } else { request_bytes };
            (wanted_bytes, read_ahead_budget(cache.capacity_bytes))
        };
        let spare_bytes = cache.spare_bytes(budget_bytes, now) as u64;
        let is_candidate = |other: usize| {
            let is_related = if is_small {
                blocks.get(other).is_some_and(|block| length(&block.range) < SMALL_RUN_BYTES)
            } else {
                (number..self.numbers.end).contains(&other)
            };
            is_related && !cache.contains(self.open.name(other), now)
        };
        let cost = |numbers: &Range<usize>| {
            let bytes = blocks[numbers.end - 1].range.end - blocks[numbers.start].range.start;
            (bytes, bytes + (numbers.len() * ENTRY_BYTES) as u64)
        };
        let mut numbers = number..number + 1;
        let mut fits = cost(&numbers).1 <= spare_bytes;
        while numbers.len() < REQUEST_BLOCKS_MAX {
            let after = is_candidate(numbers.end).then(|| numbers.start..numbers.end + 1);
            let before =
                numbers.start.checked_sub(1).filter(|&other| is_candidate(other)).map(|other| other..numbers.end);
            // Grow evenly, because the queues of a topic are on both sides.
            let wider = if numbers.len() % 2 == 1 { after.or(before) } else { before.or(after) };
            let Some(wider) = wider.filter(|wider| cost(wider).0 <= wanted_bytes.min(REQUEST_BYTES_MAX)) else { break };
            if cost(&wider).1 > spare_bytes {
                fits = false;
                break;
            }
            numbers = wider;
        }
        (numbers.map(|number| self.open.part(number)).collect(), fits)
    }
}

fn length(range: &Range<u64>) -> u64 {
    range.end - range.start
}

pub(super) fn stopped() -> Error {
    Error::new(ErrorKind::Unavailable, "tiered storage has stopped")
}
