//! Copies the compacted messages that are older than this broker's commit log from another broker of its group.
//!
//! A new slave replicates only the log that its master still has. It fetches the rest of each compacted queue from
//! the master, or from another member if the master lacks it too. A slave that is promoted before that is done continues
//! with its own slaves. RocketMQ is read with ordinary pulls, as its own slaves do.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::PullMessageRequestHeader;
use raptormq_protocol::message::record::RecordView;
use raptormq_remoting::{Client, Request, Response};
use raptormq_store::Queue;

use super::static_topics::LOGICAL_FIELD;
use super::{Cluster, ha_tls, membership, slave, timer_sync};
use crate::compaction::Compaction;
use crate::consume::pull::validation::pull_flag;
use crate::options::compaction_options;
use crate::takeover::compaction::append_detached;

/// The fields of GET_COMPACTED_RECORDS, besides those that a pull has too. Whether the responding broker has the
/// whole queue, and the end of its commit log.
pub(crate) const COMPLETE_FIELD: &str = "complete";
pub(crate) const LOG_END_FIELD: &str = timer_sync::LOG_END_FIELD;

/// The timeout of a request, which may wait for the other broker's disk.
const TIMEOUT: Duration = Duration::from_secs(10);
/// A step starts no further queue after this time, so that compactions are not delayed.
const STEP_MAX: Duration = Duration::from_secs(1);
/// The pause before a queue is attempted again. It doubles each time.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// A group that every RocketMQ broker has, and the number of messages per pull.
const PULL_GROUP: &str = "TOOLS_CONSUMER";
const PULL_COUNT: i32 = 1024;

/// A topic and a queue id.
type QueueKey = (String, i32);

pub(crate) struct Copier {
    cluster: Arc<Cluster>,
    compaction: Arc<Compaction>,
    name_server_client: Client,
    broker_client: Client,
    /// The start of the commit log and the master, for which `verified` holds.
    situation: (i64, Option<String>),
    attempts: HashMap<QueueKey, Attempts>,
    /// The queues to attempt next.
    due: VecDeque<QueueKey>,
    last_logged: String,
}

/// What was attempted for a queue.
struct Attempts {
    next: Instant,
    pause: Duration,
    /// The master has nothing that this broker lacks.
    is_verified: bool,
    /// An incomplete queue was copied. That is done only once.
    has_partial_copy: bool,
}

/// Another broker of the group.
struct Source {
    address: String,
    is_master: bool,
    is_rocketmq: bool,
}

/// A response of a [`Source`].
struct Page {
    records: Bytes,
    next_offset: i64,
    min_offset: i64,
    max_offset: i64,
    is_complete: bool,
    /// `None` from RocketMQ.
    log_end: Option<i64>,
}

impl Copier {
    pub(crate) fn new(cluster: Arc<Cluster>, compaction: Arc<Compaction>, client: Client) -> Copier {
        Copier {
            broker_client: ha_tls::master_client(&cluster, &client),
            name_server_client: client,
            cluster,
            compaction,
            situation: (0, None),
            attempts: HashMap::new(),
            due: VecDeque::new(),
            last_logged: String::new(),
        }
    }

    /// Copies queues for about a second, or until the current one is done. Blocks its thread while it writes.
    pub(crate) async fn step(&mut self) {
        if self.due.is_empty() {
            self.plan();
        }
        if self.due.is_empty() {
            return;
        }
        let (mut sources, start) = (self.sources().await, Instant::now());
        while let Some(key) = self.due.pop_front() {
            let copied = self.complete(&key, &mut sources).await;
            if let Some(attempts) = self.attempts.get_mut(&key) {
                (attempts.next, attempts.pause) = (Instant::now() + attempts.pause, PAUSE_MAX.min(attempts.pause * 2));
            }
            match copied {
                Err(reason) if reason != self.last_logged => {
                    tracing::warn!(topic = key.0, queue_id = key.1, reason, "cannot copy a compacted queue; retrying");
                    self.last_logged = reason;
                }
                _ => {}
            }
            if start.elapsed() >= STEP_MAX {
                break;
            }
        }
    }

    /// Lists the queues that may lack messages.
    fn plan(&mut self) {
        let core = &*self.cluster.core;
        let (log_start, master) =
            (core.store.log_min_offset(), self.cluster.registrar.master_addr().filter(|_| core.is_slave()));
        let is_changed = (log_start, &master) != (self.situation.0, &self.situation.1);
        self.situation = (log_start, master);
        let mut earlier = std::mem::take(&mut self.attempts);
        for topic in self.compaction.topics().iter().filter_map(|name| core.topics.get(name)) {
            let name = &topic.config.topic_name;
            for queue_id in 0..topic.queue_count() {
                let queue = core.store.queue(name, queue_id);
                let is_incomplete =
                    queue.as_ref().is_some_and(|queue| !core.store.compaction_status(queue).is_complete);
                // Without a message in its log, a slave cannot tell whether the master has older ones.
                let is_unknown =
                    core.is_slave() && log_start > 0 && queue.is_none_or(|queue| !has_local_messages(&queue));
                if !is_incomplete && !is_unknown {
                    continue;
                }
                let key = (name.clone(), queue_id);
                let attempts = earlier.remove(&key).filter(|_| !is_changed).unwrap_or_else(Attempts::new);
                if (is_incomplete || !attempts.is_verified) && attempts.next <= Instant::now() {
                    self.due.push_back(key.clone());
                }
                self.attempts.insert(key, attempts);
            }
        }
        let unverified = self.attempts.iter().filter(|(_, attempts)| !attempts.is_verified).map(|(key, _)| key.clone());
        *self.compaction.uncopied.lock() = unverified.collect();
    }

    /// The master, then the other members.
    async fn sources(&self) -> Vec<Source> {
        let master = self.situation.1.clone().filter(|master| !master.is_empty());
        let members = membership::members_of(&self.cluster, &self.name_server_client).await.unwrap_or_default();
        let own = self.cluster.registrar.broker_addr();
        let others =
            members.broker_addrs.into_values().filter(|address| *address != own && Some(address) != master.as_ref());
        let source = |address, is_master| Source { address, is_master, is_rocketmq: false };
        master
            .iter()
            .map(|master| source(master.clone(), true))
            .chain(others.map(|other| source(other, false)))
            .collect()
    }

    /// Copies a queue from the first source that has all of it, or else what the master has.
    async fn complete(&mut self, key: &QueueKey, sources: &mut [Source]) -> Result<(), String> {
        let core = Arc::clone(&self.cluster.core);
        if !core.store.is_compacted(&key.0) {
            return Ok(());
        }
        let queue = core.store.queue_or_create(&key.0, key.1).map_err(|error| error.to_string())?;
        let is_complete = || core.store.compaction_status(&queue).is_complete;
        let (mut outcome, mut partial) = (Ok(()), None);
        for (index, source) in sources.iter_mut().enumerate() {
            // Another slave may still have the queue of a deleted topic.
            if !source.is_master && is_complete() && partial.is_none() {
                break;
            }
            let (first, end) = match self.probe(source, &queue).await {
                Ok(Some(offer)) => offer,
                Ok(None) => continue,
                Err(reason) => {
                    outcome = outcome.and(Err(format!("{}: {reason}", source.address)));
                    continue;
                }
            };
            if is_complete() && end <= queue.max_offset() {
                self.attempts.entry(key.clone()).and_modify(|attempts| attempts.is_verified = true);
                return Ok(());
            }
            if first.is_complete {
                return self.copy(source, &queue, first, end).await;
            }
            if source.is_master && (first.min_offset < queue.min_offset() || end > queue.max_offset()) {
                partial = Some((index, first, end));
            }
        }
        match partial.filter(|_| self.attempts.get(key).is_some_and(|attempts| !attempts.has_partial_copy)) {
            Some((index, first, end)) => {
                self.copy(&mut sources[index], &queue, first, end).await?;
                self.attempts.entry(key.clone()).and_modify(|attempts| attempts.has_partial_copy = true);
                Ok(())
            }
            None => outcome,
        }
    }

    /// The source's first page, and the offset up to which the queue must be copied. `None` if the source cannot be
    /// used yet, because one of the two logs lags.
    async fn probe(&self, source: &mut Source, queue: &Queue) -> Result<Option<(Page, i64)>, String> {
        let core = &*self.cluster.core;
        let Some(first) = self.fetch(source, queue, 0).await? else { return Ok(None) };
        if source.is_master && !has_local_messages(queue) && first.max_offset > queue.max_offset() {
            // The missing messages may still arrive with the log.
            let has_log = match first.log_end {
                Some(log_end) => {
                    timer_sync::wait_for_log(core, log_end).await;
                    core.settled_log_end() >= log_end
                }
                None => timer_sync::has_log_of(core, &self.broker_client, &source.address).await,
            };
            if !has_log {
                return Ok(None);
            }
            let end = if has_local_messages(queue) { queue.local_min_offset() } else { first.max_offset };
            return Ok(Some((first, end)));
        }
        let end = queue.local_min_offset();
        Ok((first.max_offset >= end).then_some((first, end)))
    }

    /// Replaces the queue's compacted log with the source's messages before `end`.
    async fn copy(&self, source: &mut Source, queue: &Queue, mut page: Page, end: i64) -> Result<(), String> {
        let (core, address) = (&*self.cluster.core, source.address.clone());
        let failed = |error: std::io::Error| format!("cannot store the messages of {address}: {error}");
        let options = compaction_options(&core.settings().store);
        let mut import = core.store.import_compacted(&queue.topic, queue.queue_id, &options).map_err(failed)?;
        let (is_complete, mut from, mut bytes) = (page.is_complete, 0, 0);
        while from < end {
            if page.next_offset <= from || page.max_offset < end || page.is_complete != is_complete {
                return Err(format!("{address}: the queue changed while it was copied"));
            }
            import.append(&page.records).map_err(failed)?;
            (from, bytes) = (page.next_offset, bytes + page.records.len());
            if from < end {
                let next = self.fetch(source, queue, from).await.map_err(|reason| format!("{address}: {reason}"))?;
                page = next.ok_or_else(|| format!("{address} no longer serves the queue"))?;
            }
        }
        if is_complete { import.finish(end) } else { import.finish_incomplete(end) }.map_err(failed)?;
        let (topic, queue_id) = (&*queue.topic, queue.queue_id);
        tracing::info!(topic, queue_id, source = address, end, bytes, is_complete, "copied a compacted queue");
        Ok(())
    }

    /// `None` if the source is a RocketMQ slave, which does not tell whether it has the whole queue.
    async fn fetch(&self, source: &mut Source, queue: &Queue, from: i64) -> Result<Option<Page>, String> {
        let header = PullMessageRequestHeader {
            consumer_group: PULL_GROUP,
            topic: &queue.topic,
            queue_id: queue.queue_id,
            queue_offset: from,
            max_msg_nums: PULL_COUNT,
            sys_flag: pull_flag::SUBSCRIPTION,
            subscription: Some("*"),
            ..PullMessageRequestHeader::default()
        };
        let call = async |code| {
            let request = Request::new(code).header(&header).field(LOGICAL_FIELD, "false");
            let response = self.broker_client.call(&source.address, request, TIMEOUT).await;
            response.map_err(|error| error.to_string())
        };
        if !source.is_rocketmq {
            let response = call(RequestCode::GET_COMPACTED_RECORDS).await?;
            if response.code != ResponseCode::REQUEST_CODE_NOT_SUPPORTED {
                slave::check_success(&response)?;
                let is_complete = response.fields.get(COMPLETE_FIELD) == Some("true");
                return Ok(Some(Page {
                    is_complete,
                    log_end: Some(number(&response, LOG_END_FIELD)?),
                    ..Page::of(&response)?
                }));
            }
        }
        let response = if source.is_master { Some(call(RequestCode::PULL_MESSAGE).await?) } else { None };
        source.is_rocketmq = true;
        response.as_ref().map(Page::of_rocketmq).transpose()
    }
}

fn has_local_messages(queue: &Queue) -> bool {
    queue.local_min_offset() < queue.max_offset()
}

impl Attempts {
    fn new() -> Attempts {
        Attempts { next: Instant::now(), pause: PAUSE_MIN, is_verified: false, has_partial_copy: false }
    }
}

impl Page {
    fn of(response: &Response) -> Result<Page, String> {
        Ok(Page {
            records: response.body.clone(),
            next_offset: number(response, "nextBeginOffset")?,
            min_offset: number(response, "minOffset")?,
            max_offset: number(response, "maxOffset")?,
            is_complete: true,
            log_end: None,
        })
    }

    fn of_rocketmq(response: &Response) -> Result<Page, String> {
        let without_messages =
            [ResponseCode::PULL_NOT_FOUND, ResponseCode::PULL_RETRY_IMMEDIATELY, ResponseCode::PULL_OFFSET_MOVED];
        if !without_messages.contains(&response.code) {
            slave::check_success(response)?;
        }
        let (mut rest, mut records) = (&response.body[..], Vec::with_capacity(response.body.len()));
        while !rest.is_empty() {
            let view =
                RecordView::parse(rest).map_err(|error| format!("the response has an invalid record: {error}"))?;
            append_detached(&view, &rest[..view.size], &mut records);
            rest = &rest[view.size..];
        }
        Ok(Page { records: records.into(), ..Page::of(response)? })
    }
}

fn number(response: &Response, field: &str) -> Result<i64, String> {
    response
        .fields
        .get(field)
        .and_then(|text| text.parse().ok())
        .ok_or_else(|| format!("the response has no valid {field}"))
}
