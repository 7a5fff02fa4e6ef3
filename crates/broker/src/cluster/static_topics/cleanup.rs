//! Drops the oldest items of the logical queues that this broker leads once their messages have expired, after which
//! their brokers are no longer needed. Java: `topic/TopicQueueMappingCleanService.java`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::body::GroupList;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::SearchOffsetRequestHeader;
use raptormq_protocol::json;
use raptormq_protocol::route::LogicQueueMappingItem as Item;
use raptormq_protocol::state::ConsumeMode;
use raptormq_remoting::Request;

use super::PhysicalQueue;
use crate::base::failure::Failure;
use crate::cluster::Cluster;
use crate::consume::subscriptions;
use crate::metadata::persister::Table;
use crate::metadata::queue_mappings::{LogicalQueue, Mapping, offset_delta};

/// How often the hour is compared with `deleteWhen`.
const INTERVAL: Duration = Duration::from_secs(300);

/// Cleans up during the hours of `deleteWhen`, until the future is dropped.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Ok(now) = jiff::Timestamp::from_millisecond(cluster.core.now_ms()) else { continue };
        let hour = now.to_zoned_datetime(jiff::tz::TimeZone::system()).hour();
        let is_time = cluster.core.settings().store.delete_when.split(';').any(|text| text.trim().parse() == Ok(hour));
        if is_time {
            drop_expired_items(&cluster).await;
        }
    }
}

/// Cleans up all static topics.
pub(crate) async fn drop_expired_items(cluster: &Cluster) {
    for (topic, mapping) in cluster.core.topics.mappings.all() {
        if !cluster.core.role.is_writable() {
            return;
        }
        clean_topic(cluster, &topic, &mapping).await;
    }
}

async fn clean_topic(cluster: &Cluster, topic: &str, mapping: &Arc<Mapping>) {
    let core = &*cluster.core;
    let mut detail = mapping.detail.clone();
    for queue in mapping.led_queues() {
        match expired_count(cluster, &queue).await {
            Ok(count) => {
                if let Some(items) = detail.hosted_queues.get_mut(&queue.id) {
                    items.drain(..count);
                }
            }
            Err(Failure { remark, .. }) => {
                tracing::warn!(topic, queue = queue.id, reason = &*remark, "cannot check for expired mapping items");
            }
        }
    }
    if detail == mapping.detail {
        return;
    }

    // The offsets that were moved out of the items must be on disk first.
    let persisted = core.persister.persist(Table::Offsets).await;
    if !matches!(persisted, Ok(Ok(()))) {
        return;
    }

    core.topics.exclusively(|| {
        let Some(current) = core.topics.get(topic) else { return };
        let has_same_mapping = current.mapping.as_ref().is_some_and(|now| Arc::ptr_eq(now, mapping));
        if !core.role.is_writable() || !has_same_mapping {
            return;
        }

        tracing::info!(topic, "dropped the mapping items whose messages have expired");
        core.topics.put_static(current.config.clone(), detail, core.now_ms());
        core.topics_changed();
    });
}

/// The number of leading items whose messages have all expired. Their groups get an offset in the item that remains.
async fn expired_count(cluster: &Cluster, queue: &LogicalQueue) -> Result<usize, Failure> {
    let items = queue.decided_items().unwrap_or_default();
    let mut count = 0;
    while count + 1 < items.len() && may_drop(cluster, queue, items, count).await? {
        count += 1;
    }

    for item in &items[..count] {
        let expired = PhysicalQueue { cluster, mapping: &queue.mapping, item };
        move_groups(expired, PhysicalQueue { item: &items[count], ..expired }).await?;
    }
    Ok(count)
}

/// Moves the groups out of an item that is about to be dropped. `first` is the first item that remains.
async fn move_groups(expired: PhysicalQueue<'_>, first: PhysicalQueue<'_>) -> Result<(), Failure> {
    let end = expired.appended_end().await?;
    for group in groups_of(expired).await? {
        let Some(offset) = expired.consumer_offset(&group).await? else { continue };

        // A group that lost its only offset would start at the end of the queue, and skip the messages before it.
        if first.consumer_offset(&group).await?.is_none() {
            first.commit(&group, first.item.start_offset).await?;
        }

        // The item's broker may have missed that the group has left it, and would keep the rest as a backlog for ever.
        if offset < end {
            // The commit of a deleted group fails, and such a group has no backlog.
            let _ = expired.commit(&group, end).await;
        }
    }
    Ok(())
}

/// Whether the item at `index` is empty, or has only expired messages that every group has read.
async fn may_drop(cluster: &Cluster, queue: &LogicalQueue, items: &[Item], index: usize) -> Result<bool, Failure> {
    let physical = PhysicalQueue { cluster, mapping: &queue.mapping, item: &items[index] };
    let end = physical.appended_end().await?;
    if physical.min_offset().await? >= end {
        return Ok(true);
    }

    // A broker without traffic never deletes its last commit log file, so its queues do not become empty.
    let has_expired = physical.unexpired_offset().await.is_ok_and(|offset| offset >= end);
    if !has_expired {
        return Ok(false);
    }

    // As in an ordinary topic, a group gets these messages for as long as they are stored.
    let Some(group) = group_behind(cluster, queue, index, end).await? else { return Ok(true) };
    tracing::warn!(
        topic = queue.mapping.topic(),
        queue = queue.id,
        group,
        "an expired segment is kept until this group has read it; to drop it, reset the group's offsets, \
         or delete the group with mqadmin deleteSubGroup -r true"
    );
    Ok(false)
}

/// A group that has not read the item at `index` up to its physical `end`.
async fn group_behind(
    cluster: &Cluster,
    queue: &LogicalQueue,
    index: usize,
    end: i64,
) -> Result<Option<String>, Failure> {
    let core = &*cluster.core;
    let topic = queue.mapping.topic();
    let physical = |item| PhysicalQueue { cluster, mapping: &queue.mapping, item };
    let items = queue.decided_items()?;
    let mut groups = BTreeSet::from_iter(subscriptions::groups_of(core, topic));
    for item in items {
        groups.extend(groups_of(physical(item)).await?);
    }

    for group in groups {
        // A group that pops reads later items independently.
        let pops = core.offsets.histories.mode(&group, topic) == Some(ConsumeMode::Pop);
        let candidates = if pops { &items[..=index] } else { items };
        let is_behind = match newest_offset(cluster, queue, candidates, &group).await? {
            Some(offset) => offset < queue.offset_in(&items[index], end),
            None => first_owed(physical(&items[index]), &group).await?.is_some_and(|offset| offset < end),
        };
        if is_behind {
            return Ok(Some(group));
        }
    }
    Ok(None)
}

/// The group's logical offset according to the newest of these items that has one.
async fn newest_offset(
    cluster: &Cluster,
    queue: &LogicalQueue,
    items: &[Item],
    group: &str,
) -> Result<Option<i64>, Failure> {
    for item in items.iter().rev() {
        let physical = PhysicalQueue { cluster, mapping: &queue.mapping, item };
        if let Some(offset) = physical.consumer_offset(group).await? {
            return Ok(Some(offset.saturating_add(offset_delta(item))));
        }
    }
    Ok(None)
}

/// The physical offset at which a group without an offset would start; `None` if it does not subscribe to the topic.
async fn first_owed(queue: PhysicalQueue<'_>, group: &str) -> Result<Option<i64>, Failure> {
    let topic = queue.mapping.topic();
    let Some(subscription) = subscriptions::active(&queue.cluster.core, group, topic) else { return Ok(None) };

    let header = SearchOffsetRequestHeader {
        topic,
        queue_id: queue.item.queue_id,
        timestamp: subscription.since_ms,
        boundary_type: Some("LOWER"),
    };
    let request = Request::new(RequestCode::SEARCH_OFFSET_BY_TIMESTAMP).header(&header);
    queue.offset_from(request).await.map(Some)
}

/// The groups that consume the topic at the queue's broker.
async fn groups_of(queue: PhysicalQueue<'_>) -> Result<Vec<String>, Failure> {
    if queue.is_local() {
        return Ok(queue.cluster.core.offsets.groups_of(queue.mapping.topic()).into_iter().collect());
    }

    let response = queue.call(queue.request(RequestCode::QUERY_TOPIC_CONSUME_BY_WHO), |_| false).await?;
    let groups: GroupList = json::from_slice(&response.body).map_err(Failure::body)?;
    Ok(groups.group_list.into_iter().collect())
}
