//! Records resets, jumps of offsets and subscriptions in the groups' [histories](crate::metadata::history).
//!
//! Only a master records them.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Range;
use std::sync::Arc;

use raptormq_protocol::body::MessageQueue;
use raptormq_protocol::header::{PullMessageRequestHeader, UpdateConsumerOffsetRequestHeader};
use raptormq_protocol::heartbeat::{ConsumeType, ConsumerData, MessageModel};
use raptormq_protocol::pull_flag;
use raptormq_protocol::state::ConsumeMode;
use raptormq_remoting::Connection;

use crate::consume::clients::{Caller, ConsumerGroup};
use crate::consume::pop_polling::Target;
use crate::consume::subscriptions;
use crate::metadata::history::{Filter, History, MoveKind};
use crate::metadata::offsets::Progress;
use crate::metadata::retry_topics;
use crate::pop::Pops;
use crate::pop::request::Pop;

/// Stands for the client id of a filter that came with a request, and that no member has reported.
const OF_REQUEST: u64 = 0;

/// Records that an administrator is about to set the group's offset in a queue.
pub(crate) fn note_reset(pops: &Pops, group: &str, topic: &str, queue_id: i32, offset: i64) {
    let progress = pops.core.offsets.progress(group, topic, queue_id);
    let Range { start, end } = progress.map_or(0..0, |progress| in_flight(pops, &progress));
    change(pops, group, topic, |history, now_ms| {
        history.want_from(queue_id, offset);
        history.add(MoveKind::Rewind, queue_id, offset..start, now_ms);
        history.add(MoveKind::Jump, queue_id, start..end.min(offset), now_ms);
        history.add(MoveKind::Reset, queue_id, end..offset, now_ms);
    });
}

/// Records that an operator has skipped one message.
pub(super) fn note_skip(pops: &Pops, group: &str, topic: &str, queue_id: i32, offset: i64) {
    change(pops, group, topic, |history, now_ms| history.add(MoveKind::Skip, queue_id, offset..offset + 1, now_ms));
}

/// Records a client's query for an offset. It is starting, and may have another filter than its predecessor.
pub(crate) fn note_query(pops: &Pops, group: &str, topic: &str, queue_id: i32, progress: Option<&Progress>) {
    if let Some(progress) = progress {
        progress.recheck_next_pull();
    }
    let has_queue = || pops.core.topics.get(topic).is_some_and(|topic| topic.has_queue(queue_id));
    if progress.and_then(Progress::consumed).is_none() && has_queue() {
        change(pops, group, topic, |history, _| {
            history.unstarted.retain(|other| *other != queue_id);
            history.unstarted.push(queue_id);
        });
    }
}

/// Records a commit that is about to be stored, if it is not the result of consuming what this broker delivered.
pub(crate) fn note_commit(pops: &Pops, header: &UpdateConsumerOffsetRequestHeader<'_>, peer: &Connection) {
    let UpdateConsumerOffsetRequestHeader {
        consumer_group: group,
        topic,
        queue_id: Some(queue_id),
        commit_offset: Some(offset),
    } = *header
    else {
        return;
    };
    if !pops.core.topics.get(topic).is_some_and(|topic| topic.has_queue(queue_id)) {
        return;
    }
    let progress = pops.core.offsets.progress_or_new(group, topic, queue_id);
    let Range { start, end } = in_flight(pops, &progress);
    let end = end.max(progress.pulled_max().unwrap_or(0));
    if (start..=end).contains(&offset) {
        return;
    }
    let is_member = pops.consumers.clients.consumer_group(group).is_some_and(|group| group.member_at(peer).is_some());
    change(pops, group, topic, |history, now_ms| {
        if offset < start {
            // During a rebalance, a member can commit an old offset without reading anything again.
            if !is_member && history.moved_to(queue_id) != offset {
                history.add(MoveKind::Rewind, queue_id, offset..start, now_ms);
            }
        } else if take_unstarted(history, &progress, queue_id) {
            history.add(MoveKind::Start, queue_id, end..offset, now_ms);
        } else if !is_member || may_have_sought(pops, history, &progress) {
            history.add(MoveKind::Jump, queue_id, end.max(history.moved_to(queue_id))..offset, now_ms);
        }
    });
}

/// Records a pull that is the client's first, or does not continue where the group was.
#[cold]
pub(crate) fn note_pull(pops: &Pops, header: &PullMessageRequestHeader<'_>, progress: &Progress) {
    let PullMessageRequestHeader { consumer_group: group, topic, queue_id, .. } = *header;
    let members = pops.consumers.clients.consumer_group(group);
    if members.is_some_and(|members| members.mode().message_model == MessageModel::Broadcasting) {
        return;
    }
    if !progress.is_current() {
        note_pull_filter(pops, header);
    }

    let queue_end = pops.core.store.queue(topic, queue_id).map_or(0, |queue| queue.max_offset());
    // After a reset the client is redirected, wherever it pulls.
    let offset = progress.consumed().filter(|_| progress.is_reset()).unwrap_or(header.queue_offset).min(queue_end);
    let delivered = progress.pulled_max().max(progress.consumed()).unwrap_or(0);
    change(pops, group, topic, |history, now_ms| {
        history.mode = Some(ConsumeMode::Pull);
        if take_unstarted(history, progress, queue_id) {
            history.add(MoveKind::Start, queue_id, delivered..offset, now_ms);
        }
        history.observe(queue_id, progress.consumed().unwrap_or(offset));
        history.note_read_from(queue_id, offset, now_ms);
        if may_have_sought(pops, history, progress) {
            history.add(MoveKind::Jump, queue_id, delivered.max(history.moved_to(queue_id))..offset, now_ms);
        }
    });
}

/// Records the filter that a client's first pull from a queue carries, or that it carries none.
fn note_pull_filter(pops: &Pops, header: &PullMessageRequestHeader<'_>) {
    let PullMessageRequestHeader { consumer_group: group, topic, queue_id, .. } = *header;
    let mut filter = None;
    if header.sys_flag & pull_flag::SUBSCRIPTION != 0 {
        let kind = header.expression_type.unwrap_or_default();
        let expression = header.subscription.unwrap_or_default();
        note_request_filter(pops, group, topic, kind, expression);
        filter = Some(Filter::new(kind, expression));
    }

    change(pops, group, topic, |history, _| history.note_queue_filter(queue_id, filter));
}

/// Records the subscriptions of a heartbeat that is about to be registered.
pub(crate) fn note_heartbeat(pops: &Pops, data: &ConsumerData, with_subscriptions: bool, caller: &Caller<'_>) {
    let (group, members) = (&data.group_name, pops.consumers.clients.consumer_group(&data.group_name));
    let registered = members.as_ref().filter(|_| !with_subscriptions).map(|members| members.subscriptions());
    let unchanged = registered.iter().flatten().map(|subscription| &subscription.data);
    let (sender, is_push) = (hash(caller.client_id), data.consume_type != ConsumeType::ConsumeActively);
    let is_grpc = caller.origin.is_some_and(|origin| origin.grpc);
    for reported in data.subscription_data_set.iter().filter(|_| with_subscriptions).chain(unchanged) {
        let topic = &reported.topic;
        if retry_topics::kind_of(topic) != 0 || pops.core.topics.get(topic).is_none() {
            continue;
        }
        match data.message_model {
            MessageModel::Broadcasting => subscriptions::note_broadcasting(&pops.core, group, topic),
            _ => subscriptions::subscribe(&pops.core, group, topic),
        }

        change(pops, group, topic, |history, now_ms| {
            history.is_push = is_push;
            history.is_remoting_push = data.consume_type == ConsumeType::ConsumePassively && !is_grpc;
            match data.message_model {
                MessageModel::Broadcasting => history.mode = Some(ConsumeMode::Broadcast),
                _ => drop(history.mode.take_if(|mode| *mode == ConsumeMode::Broadcast)),
            }
            let filter = Filter::new(&reported.expression_type, &reported.sub_string);
            let is_new = with_subscriptions && history.subscribers.get(&sender).is_none_or(|known| **known != filter);
            if is_new {
                history.subscribers.remove(&OF_REQUEST);
                subscribe(history, sender, filter);
            }
            if is_new || history.filters().len() != 1 {
                let filters = member_filters(history, members.as_deref(), sender);
                history.set_filters(filters, now_ms, || all_in_flight(pops, group, topic));
            }
        });
    }
}

/// Records that the group has locked these queues.
pub(crate) fn note_locks(pops: &Pops, group: &str, queues: &BTreeSet<MessageQueue>) {
    for topic in BTreeSet::from_iter(queues.iter().map(|queue| &queue.topic)) {
        if retry_topics::kind_of(topic) == 0 && pops.core.topics.get(topic).is_some() {
            change(pops, group, topic, |history, _| history.has_locked = true);
        }
    }
}

/// Records the order and the filter of a pop.
#[cold]
pub(crate) fn note_pop(pops: &Pops, pop: &Pop, kind: &str, expression: &str) {
    let Target { group, topic, .. } = &pop.request.target;
    change(pops, group, topic, |history, _| history.note_pop(pop.is_ordered()));
    note_request_filter(pops, group, topic, kind, expression);
}

/// Records the filter that a pull or a pop carries.
fn note_request_filter(pops: &Pops, group: &str, topic: &str, kind: &str, expression: &str) {
    let (members, filter) = (pops.consumers.clients.consumer_group(group), Filter::new(kind, expression));
    change(pops, group, topic, |history, now_ms| {
        history.subscribers.remove(&OF_REQUEST);
        let mut filters = member_filters(history, members.as_deref(), OF_REQUEST);
        if !filters.contains(&filter) {
            filters.push(filter.clone());
            subscribe(history, OF_REQUEST, filter);
        }
        history.set_filters(filters, now_ms, || all_in_flight(pops, group, topic));
    });
}

fn change(pops: &Pops, group: &str, topic: &str, change: impl FnOnce(&mut History, i64)) {
    let core = &*pops.core;
    if !core.is_slave() && core.groups.get(group).is_some() {
        core.offsets.histories.change(group, topic, |history| change(history, core.now_ms()));
    }
}

/// The messages from the group's offset on that may have been delivered.
pub(crate) fn in_flight(pops: &Pops, progress: &Progress) -> Range<i64> {
    let popped = pops.position(progress).unwrap_or_default();
    let start = popped.next.or_else(|| progress.consumed()).unwrap_or(0).max(0);
    let pulled = progress.pulled().filter(|_| !progress.is_reset()).unwrap_or(0);
    let scanned = popped.ordered.map_or(start, |ordered| ordered.scanned);
    start..pulled.max(scanned)
}

fn all_in_flight(pops: &Pops, group: &str, topic: &str) -> BTreeMap<i32, Range<i64>> {
    let queue_count = pops.core.topics.get(topic).map_or(0, |topic| topic.queue_count());
    let of_queue = |id| Some((id, in_flight(pops, &*pops.core.offsets.view(group, topic, id)?)));
    (0..queue_count).filter_map(of_queue).filter(|(_, offsets)| offsets.end > 0).collect()
}

/// Whether a member that is beyond what this broker has delivered may have left messages out. An earlier run, an earlier
/// master or a slave may have delivered them, but that is certain only for push consumers, which cannot seek.
fn may_have_sought(pops: &Pops, history: &History, progress: &Progress) -> bool {
    !history.is_push || (progress.pulled_max().is_some() && !pops.core.settings().broker.slave_read_enable)
}

/// Whether a client is choosing where the group starts in the queue.
fn take_unstarted(history: &mut History, progress: &Progress, queue_id: i32) -> bool {
    history.unstarted.extract_if(.., |other| *other == queue_id).count() > 0 && progress.consumed().is_none()
}

/// Sets a subscriber's filter. Subscribers with the same filter share its text.
fn subscribe(history: &mut History, subscriber: u64, filter: Filter) {
    let shared = history.subscribers.values().find(|known| ***known == filter).cloned();
    history.subscribers.insert(subscriber, shared.unwrap_or_else(|| Arc::new(filter)));
}

/// Forgets the subscribers that have left, and returns the different filters of the others and of `sender`.
fn member_filters(history: &mut History, members: Option<&ConsumerGroup>, sender: u64) -> Vec<Filter> {
    let members = members.map(ConsumerGroup::members).unwrap_or_default();
    let present: BTreeSet<u64> =
        members.iter().map(|member| hash(&member.client_id)).chain([sender, OF_REQUEST]).collect();
    history.subscribers.retain(|subscriber, _| present.contains(subscriber));
    let filters: BTreeSet<&Filter> = history.subscribers.values().map(Arc::as_ref).collect();
    filters.into_iter().cloned().collect()
}

fn hash(client_id: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(client_id)
}
