//! A dead-letter queue as it is now, with the marks that still apply to it.

use raptormq_client::{MessageExt, MessageQueue};
use raptormq_protocol::dead_letters::{Anchor, MarkOutcome, MarkRequest, NO_REVISION};
use raptormq_protocol::names::{DEAD_LETTER_PREFIX, dead_letter_topic};

use super::marks::{Mark, Marks};
use super::record;
use super::store::QueueMarks;
use crate::Context;
use crate::cluster::{Cluster, Server, topics};
use crate::failure::{Code, Errors, Reason, Result};
use crate::messages::ranges::{BATCH, Range};

/// How often a change is applied to marks that others keep changing.
const ATTEMPTS_MAX: usize = 32;

type Offsets = std::ops::Range<i64>;

pub(super) struct Queue {
    /// All stored messages.
    pub(super) stored: Range,
    /// The sorted parts of `stored` that count. They omit the gaps of restores, and what a filter has excluded.
    pub(super) selected: Vec<Offsets>,
    /// The last message, or the last one that was seen if this server lags behind.
    pub(super) anchor: Anchor,
    pub(super) marks: Marks,
    pub(super) place: Place,
    /// The store time of the last message.
    last_ms: i64,
}

/// Where the marks of a queue are saved.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    /// With the revision that was read.
    Broker(u64),
    /// The broker keeps no marks.
    File,
}

/// Whether a change may be rejected for the size of the marks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Limit {
    Enforced,
    /// The change only records what has happened.
    Waived,
}

/// The group's queues on the brokers that respond.
pub(super) async fn all(context: &Context, group: &str, errors: &mut Errors) -> Result<Vec<Queue>> {
    let topic = dead_letter_topic(group);
    match context.cluster.brokers_of(&topic).await {
        Ok(servers) => Ok(on(context, &servers, &topic, errors).await),
        // The topic is created with the first dead letter.
        Err(failure) if failure.code == Code::NotFound => Ok(Vec::new()),
        Err(failure) => Err(failure),
    }
}

pub(super) async fn one(context: &Context, queue: &MessageQueue) -> Result<Queue> {
    let mut servers = context.cluster.brokers_of(&queue.topic).await?;
    let mut errors = Errors::default();
    servers.retain(|server| server.name == queue.broker_name);
    let queues = on(context, &servers, &queue.topic, &mut errors).await;
    errors.check_empty()?;
    let MessageQueue { topic, broker_name, queue_id } = queue;
    let absent = || Code::NotFound.because(format!("queue {queue_id} of {broker_name} is not in the route of {topic}"));
    queues.into_iter().find(|one| one.stored.queue == *queue).ok_or_else(absent)
}

async fn on(context: &Context, servers: &[Server], topic: &str, errors: &mut Errors) -> Vec<Queue> {
    let cluster = &context.cluster;
    let group = topic.strip_prefix(DEAD_LETTER_PREFIX).unwrap_or_default();
    // The marks come first, so that none of them is about a message after the offsets.
    let recorded = cluster.query_each(servers, errors, |address| record::read(cluster, address, group)).await;
    let responding = Vec::from_iter(recorded.iter().map(|(server, _)| Server::clone(server)));

    let mut queues = Vec::new();
    for (id, offsets) in topics::stats(cluster, &responding, topic, errors).await.offset_table {
        let Some((_, marks)) = recorded.iter().find(|(server, _)| server.name == id.broker_name) else { continue };
        let Ok(stored) = Range::on(servers, id, offsets.min_offset.max(0)..offsets.max_offset.max(0)) else { continue };
        let server = stored.server.clone();
        match Queue::read_marks(context, stored, offsets.last_update_timestamp, marks.as_deref()).await {
            Ok(queue) => queues.push(queue),
            Err(failure) => errors.add(server.server_error(failure)),
        }
    }

    // After an incomplete deletion, the route still has the masters that have deleted the topic.
    let is_master =
        |address: &str| servers.iter().any(|server| server.address == address && server.check_master().is_ok());
    errors.0.retain(|error| !(error.cause.reason == Some(Reason::NoTopic) && is_master(&error.address)));
    queues
}

impl Queue {
    /// `recorded` has the marks that the broker keeps for the group, if it keeps any.
    async fn read_marks(
        context: &Context,
        stored: Range,
        last_ms: i64,
        recorded: Option<&[raptormq_protocol::dead_letters::QueueMarks]>,
    ) -> Result<Queue> {
        let cluster = &context.cluster;
        let selected = stored.without_gaps(cluster).await?.into_iter().map(|part| part.offsets).collect();
        let anchor = Anchor { offset: stored.offsets.end - 1, store_ms: last_ms };
        let mut queue = Queue { stored, selected, anchor, marks: Marks::default(), place: Place::File, last_ms };

        if let Some(recorded) = recorded {
            // The statistics only estimate the time of a message that has left the commit log.
            if let Some(last) = queue.read(cluster, anchor.offset..anchor.offset + 1).await?.first() {
                queue.last_ms = last.store_timestamp_ms;
                queue.anchor.store_ms = last.store_timestamp_ms;
            }

            let own = recorded.iter().find(|own| own.queue_id == queue.stored.queue.queue_id);
            queue.place = Place::Broker(own.map_or(NO_REVISION, |own| own.revision));
            if let Some(own) = own {
                queue.adopt(cluster, own.anchor, &Marks::of_stored(&own.marks)?).await?;
            }
        }

        let file = context.marks.file.current();
        let saved = file.of_cluster(&cluster.name_servers).find(|saved| saved.queue == queue.stored.queue);
        if let Some(saved) = saved {
            queue.adopt(cluster, saved.anchor, &saved.marks).await?;
            if queue.place == Place::File && saved.anchor.store_ms > last_ms {
                queue.anchor = saved.anchor;
            }
        }
        Ok(queue)
    }

    /// Takes those of the marks that still apply, for the dead letters that have none.
    async fn adopt(&mut self, cluster: &Cluster, anchor: Anchor, marks: &Marks) -> Result<()> {
        let mut end = self.unchanged_end(cluster, anchor).await?;
        // Only a master accepts marks, so later offsets are lost, and not merely missing at this server.
        if self.place != Place::File {
            end = end.min(self.stored.offsets.end);
        }
        self.marks.fill_from(&marks.within(self.stored.offsets.start..end));
        Ok(())
    }

    /// The offset below which the queue has the same messages as when `anchor` was its last one. Later messages are new,
    /// or have replaced others because the topic was recreated or a new master lacked the end of the log.
    pub(super) async fn unchanged_end(&self, cluster: &Cluster, anchor: Anchor) -> Result<i64> {
        let Range { server, queue, offsets } = &self.stored;
        let end = anchor.offset.saturating_add(1);
        if end <= offsets.start || self.last_ms <= anchor.store_ms {
            return Ok(end);
        }
        let at_anchor = self.read(cluster, anchor.offset..end).await?;
        if at_anchor.first().is_some_and(|message| message.store_timestamp_ms == anchor.store_ms) {
            return Ok(end);
        }
        let found = cluster.admin.offset_by_time(&server.address, queue, anchor.store_ms.saturating_add(1)).await?;
        // RocketMQ 4 returns the message that is nearest in time, which may be the last old one.
        let at_found = self.read(cluster, found..found.saturating_add(1)).await?;
        let is_old = at_found.first().is_some_and(|message| message.store_timestamp_ms <= anchor.store_ms);
        Ok(end.min(found.saturating_add(is_old.into())))
    }

    /// Like [`Marks::parts`], for the selected offsets.
    pub(super) fn parts(&self, range: &Offsets) -> Vec<(Offsets, &Mark)> {
        let shared = intersection(&self.selected, std::slice::from_ref(range));
        shared.into_iter().flat_map(|offsets| self.marks.parts(offsets)).collect()
    }

    /// Selects only what is also in these sorted ranges.
    pub(super) fn narrow(&mut self, ranges: &[Offsets]) {
        self.selected = intersection(&self.selected, ranges);
    }

    /// The part of a range that is stored.
    pub(super) fn clip(&self, offsets: Offsets) -> Offsets {
        offsets.start.max(self.stored.offsets.start)..offsets.end.min(self.stored.offsets.end)
    }

    pub(super) fn range(&self, offsets: Offsets) -> Range {
        Range { offsets: self.clip(offsets), ..self.stored.clone() }
    }

    async fn read(&self, cluster: &Cluster, offsets: Offsets) -> Result<Vec<MessageExt>> {
        let mut range = self.range(offsets);
        if range.count() == 0 { Ok(Vec::new()) } else { range.pull(cluster, BATCH).await }
    }

    /// Changes the marks and saves them. If somebody else has changed them first, `edit` is repeated on the new marks.
    /// After an error, the queue must be read again.
    pub(super) async fn change<T>(
        &mut self,
        context: &Context,
        limit: Limit,
        edit: impl Fn(&mut Queue) -> T,
    ) -> Result<T> {
        for _ in 0..ATTEMPTS_MAX {
            let result = edit(self);
            if self.save(context, limit).await? == MarkOutcome::Saved {
                return Ok(result);
            }
            self.reload(context).await?;
        }
        Err(Code::Busy.because(format!("others keep changing the marks of {}; try again", self.stored.queue.topic)))
    }

    /// Keeps the selection, as far as it is still stored.
    async fn reload(&mut self, context: &Context) -> Result<()> {
        let mut current = one(context, &self.stored.queue).await?;
        if current.unchanged_end(&context.cluster, self.anchor).await? <= self.anchor.offset {
            let MessageQueue { topic, broker_name, .. } = &self.stored.queue;
            let problem = format!("{topic} on {broker_name} has other messages now; list the dead letters again");
            return Err(Code::NotFound.because(problem));
        }

        current.narrow(&self.selected);
        *self = current;
        Ok(())
    }

    async fn save(&mut self, context: &Context, limit: Limit) -> Result<MarkOutcome> {
        let Place::Broker(replaces) = self.place else {
            self.save_in_file(context, limit).await?;
            return Ok(MarkOutcome::Saved);
        };
        if self.stored.count() == 0 {
            return Ok(MarkOutcome::Saved);
        }

        let Range { server, queue, .. } = &self.stored;
        let request = MarkRequest { replaces, queue: record::encode(queue, self.anchor, &self.marks) };
        if limit == Limit::Enforced {
            record::check_size(queue, &request.queue)?;
        }

        let outcome = record::write(&context.cluster, server, &queue.topic, &request).await?;
        if outcome == MarkOutcome::Saved {
            self.place = Place::Broker(request.queue.revision);
        }
        Ok(outcome)
    }

    async fn save_in_file(&self, context: &Context, limit: Limit) -> Result<()> {
        let now_ms = crate::now_ms();
        let new = QueueMarks {
            name_servers: context.cluster.name_servers.clone(),
            queue: self.stored.queue.clone(),
            anchor: self.anchor,
            changed_ms: now_ms,
            marks: self.marks.clone(),
        };
        let written = context.marks.edit(&context.files, |all| {
            all.put(new);
            if limit == Limit::Enforced { all.enforce_limit(now_ms) } else { Ok(()) }
        });
        written.await
    }
}

/// The offsets that are in both lists of sorted ranges.
fn intersection(mut left: &[Offsets], mut right: &[Offsets]) -> Vec<Offsets> {
    let mut shared = Vec::new();
    while let ([one, left_rest @ ..], [other, right_rest @ ..]) = (left, right) {
        let both = one.start.max(other.start)..one.end.min(other.end);
        if !both.is_empty() {
            shared.push(both);
        }

        if one.end <= other.end {
            left = left_rest;
        } else {
            right = right_rest;
        }
    }
    shared
}
