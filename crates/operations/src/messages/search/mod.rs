//! Searches a topic, or follows it with a live [`Tail`]. Both send [`StreamEvent`]s, and slow down for a slow receiver.

mod events;
mod tail;

use std::sync::Arc;
use std::time::{Duration, Instant};

use raptormq_client::{Error, MessageExt, MessageQueue};
use tokio::sync::mpsc;

pub use self::events::{Criteria, StreamEvent};
use self::events::{Events, TICK};
pub use self::tail::Tail;
use super::ranges::{self, Range};
use super::scan::{Order, Scan};
use super::{INDEX_HITS_MAX, KeyHits, find, index_hits};
use crate::Context;
use crate::cluster::node::Node;
use crate::cluster::{Cluster, Focus, Server, concurrently};
use crate::failure::{Code, Errors, Result};

/// A search that runs longer ends with a cursor.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(60);

pub struct Query {
    pub topic: String,
    pub criteria: Criteria,
    /// A message id or offset id.
    pub id: Option<String>,
    pub broker: Option<String>,
    pub queue_id: Option<i64>,
    /// The queue offset to start at.
    pub offset: Option<i64>,
    pub order: Order,
    pub limit: i64,
    /// From the `Done` event of the previous page.
    pub cursor: Option<String>,
}

/// A search whose query is valid.
pub struct Search {
    cluster: Arc<Cluster>,
    query: Query,
    source: Source,
    errors: Errors,
}

enum Source {
    /// The messages with an id.
    Found(Vec<MessageExt>),
    Ranges(Vec<Range>),
}

impl Search {
    pub async fn new(context: &Context, query: Query) -> Result<Search> {
        let cluster = context.cluster.clone();
        let topic = &query.topic;
        context.permit(topic)?;
        let (servers, mut errors) =
            cluster.brokers_and_gaps(&*cluster.snapshot_of(Focus::topic(topic)).await, topic).await?;

        let source = if let Some(id) = &query.id {
            let mut found = super::all_by_id(context, topic, id.trim()).await?;
            // The index lacks the backlogs that have outlived the commit log.
            if found.messages.is_empty()
                && found.failures.is_empty()
                && let Ok(message) = find::by_id(context, topic, id.trim()).await
                && message.topic == *topic
            {
                found.messages.push(message);
            }
            add_failures(&servers, found.failures, &mut errors);
            Source::Found(found.messages)
        } else if let Some(cursor) = &query.cursor {
            Source::Ranges(ranges::of_cursor(&servers, topic, cursor)?)
        } else {
            let ranges = candidates(&cluster, &servers, topic, &query.criteria, &mut errors).await?;
            Source::Ranges(query.confine(ranges, &errors)?)
        };
        Ok(Search { cluster, query, source, errors })
    }

    pub async fn run(self, sender: mpsc::Sender<StreamEvent>) {
        let Search { cluster, query, source, errors } = self;
        let pick = |message: &MessageExt| query.criteria.pick(message);
        let ranges = match source {
            Source::Ranges(ranges) => ranges,
            Source::Found(messages) => {
                let mut events = Events::new(sender, Some(messages.len() as i64));
                for message in &messages {
                    events.scanned(pick(message)).await;
                }
                return events.done(&errors, &[]).await;
            }
        };

        let mut events = Events::new(sender, Some(ranges.iter().map(Range::count).fold(0, i64::saturating_add)));
        events.progress(&errors).await;

        let mut scan = Scan::start(&cluster, ranges, query.order, &pick).await;
        let started = Instant::now();
        let mut reported = started;
        while events.matched < query.limit && started.elapsed() < SEARCH_TIME_MAX {
            let Some(picked) = scan.next().await else { break };
            events.scanned(picked).await;
            if reported.elapsed() > TICK {
                events.progress(&scan.errors).await;
                reported = Instant::now();
            }
        }
        events.done(&scan.errors, &scan.rest()).await;
    }
}

impl Query {
    /// Restricts the ranges to `broker`, `queue_id` and `offset`.
    fn confine(&self, mut ranges: Vec<Range>, errors: &Errors) -> Result<Vec<Range>> {
        ranges.retain(|Range { queue, .. }| {
            self.broker.as_ref().is_none_or(|name| *name == queue.broker_name)
                && self.queue_id.is_none_or(|id| id == i64::from(queue.queue_id))
        });

        // Without a key, each queue has a range.
        let names_queue = self.broker.is_some() || self.queue_id.is_some();
        if ranges.is_empty() && names_queue && self.criteria.key.is_none() && errors.is_empty() {
            return Err(Code::NotFound.because(format!("topic {} has no such broker or queue", self.topic)));
        }

        let Some(offset) = self.offset else { return Ok(ranges) };
        for Range { offsets, .. } in &mut ranges {
            match self.order {
                Order::Oldest => offsets.start = offsets.start.max(offset),
                Order::Newest => offsets.end = offsets.end.min(offset + 1),
            }
        }
        Ok(ranges)
    }
}

fn add_failures(servers: &[Server], failures: Vec<Error>, errors: &mut Errors) {
    for failure in failures {
        let server = servers.iter().find(|server| failure.broker() == Some(&server.address));
        errors.add(server.cloned().unwrap_or_default().server_error(failure.into()));
    }
}

/// The ranges to scan: the offsets that the key index returns or, if that result may be truncated, the whole time span.
async fn candidates(
    cluster: &Arc<Cluster>,
    servers: &[Server],
    topic: &str,
    criteria: &Criteria,
    errors: &mut Errors,
) -> Result<Vec<Range>> {
    // The index does not cover the messages that only a compacted log retains.
    if let Some(key) = &criteria.key
        && !cluster.snapshot_of(Focus::topic(topic)).await.topic(topic).compacted
    {
        // The index stores times in whole seconds.
        let span = ((criteria.span.0 - 1000).max(0), criteria.span.1);
        let KeyHits { found, is_too_large } = super::by_shared_key(cluster, topic, key, span).await?;
        let limits = concurrently(servers, |server| index_hits_max(cluster, server)).await;
        let is_within_limits =
            servers.iter().zip(limits).all(|(server, limit)| index_hits(&found.messages, &server.name, key) < limit);
        if is_within_limits && !is_too_large {
            add_failures(servers, found.failures, errors);
            let mut ranges = unindexed(cluster, servers, topic, criteria.span, errors).await;
            for MessageExt { topic, broker_name, queue_id, queue_offset, .. } in found.messages {
                let queue = MessageQueue { topic, broker_name, queue_id };
                if !ranges.iter().any(|range| range.queue == queue && range.offsets.contains(&queue_offset)) {
                    ranges.push(Range::on(servers, queue, queue_offset..queue_offset + 1)?);
                }
            }
            return Ok(ranges);
        }
    }
    Ok(ranges::of_span(cluster, servers, topic, criteria.span, errors).await)
}

/// The parts of a time span that only side logs have.
async fn unindexed(
    cluster: &Arc<Cluster>,
    servers: &[Server],
    topic: &str,
    (from_ms, to_ms): (i64, i64),
    errors: &mut Errors,
) -> Vec<Range> {
    let snapshot = cluster.snapshot_of(Focus::servers()).await;
    let mut all = Vec::new();
    for server in servers {
        if let Some(until_ms) = snapshot.node(&server.address).ok().and_then(Node::unindexed_until_ms)
            && from_ms <= until_ms
        {
            let span = (from_ms, to_ms.min(until_ms));
            all.extend(ranges::of_span(cluster, std::slice::from_ref(server), topic, span, errors).await);
        }
    }
    all
}

/// The number of index entries at which a broker ends a query.
async fn index_hits_max(cluster: &Cluster, server: &Server) -> usize {
    let config = cluster.fail_fast_admin().broker_config(&server.address).await.unwrap_or_default();
    if config.get("messageIndexEnable").is_some_and(|value| value == "false") {
        return 0;
    }
    let limit = config.get("maxMsgsNumBatch").and_then(|count| count.parse().ok());
    INDEX_HITS_MAX.min(limit.unwrap_or(INDEX_HITS_MAX))
}
