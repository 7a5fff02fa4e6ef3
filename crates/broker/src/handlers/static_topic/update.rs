//! Creates a static topic or changes its mapping (513).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::body::TopicConfig;
use raptormq_protocol::collections::CollectTree;
use raptormq_protocol::header::CreateTopicRequestHeader;
use raptormq_protocol::json;
use raptormq_protocol::route::TopicQueueMappingDetail;
use raptormq_remoting::Response;

use crate::base::failure::Failure;
use crate::broker::Broker;
use crate::consume::long_polling;
use crate::core::{Core, quorum};
use crate::group_state::queue_count;
use crate::handlers::change::{Applied, ChangeCall, lasting_success};
use crate::handlers::topic;
use crate::metadata::attributes;
use crate::metadata::names;
use crate::metadata::persister::Table;
use crate::metadata::queue_mappings;
use crate::metadata::topics::QUEUES_MAX;

/// How long an update waits for earlier sends to be appended and flushed.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often it checks whether they are appended.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// UPDATE_AND_CREATE_STATIC_TOPIC (513).
///
/// After the response, a queue whose leader has moved away never grows again: every send that was accepted for it is
/// visible to consumers. The tool reads its end next, and consumers leave it there.
pub(crate) fn update(
    broker: &Broker,
    call: &ChangeCall<'_, '_>,
    header: CreateTopicRequestHeader<'_>,
) -> Result<Applied, Failure> {
    let core = &*broker.core;
    topic::check_own(core, header.topic)?;
    let detail: TopicQueueMappingDetail = json::from_slice(call.request.body).map_err(Failure::body)?;
    let (topic, epoch) = (header.topic, detail.epoch);
    check_names(core, topic, &detail)?;
    let put = || {
        let old = core.topics.mappings.get(topic);
        let detail = queue_mappings::merge(old.as_ref().map(|old| &old.detail), detail, header.force == Some(true));
        let detail = detail.map_err(Failure::system)?;
        let config = config_of(broker, &header, &detail)?;
        if let Some(old) = &old {
            queue_count::start_groups_in(core, topic, &added_queues(&old.detail, &detail));
        }
        core.topics.put_static(config, detail, core.now_ms());
        Ok::<_, Failure>(())
    };
    let shared = broker.this.upgrade().ok_or_else(|| Failure::system("the broker is shutting down"))?;
    core.topics.wait_for_deletion_of(topic);
    call.apply(|| {
        core.topics.exclusively(put)?;
        core.topics_changed();
        tracing::info!(topic, epoch, by = %call.peer.peer_addr(), "static topic created or updated");
        Ok(acknowledge(shared, topic.to_owned()))
    })
}

fn acknowledge(broker: Arc<Broker>, topic: String) -> impl Future<Output = Result<Response, Failure>> {
    let lasting = lasting_success(&broker.core, Table::Topics);
    let registered = broker.cluster.registrar.topics_registered();
    async move {
        let core = &*broker.core;
        let late = |_| Failure::system("the mapping is set, but earlier sends still wait for the disk; try again");
        tokio::time::timeout(SETTLE_TIMEOUT, settle_sends(core)).await.map_err(late)??;
        quorum::metadata_replicated(core).await.unwrap_or_else(|_| Err(quorum::unconfirmed()))?;
        let response = lasting.await?;
        registered.await;
        release_readers(&broker, &topic);
        Ok(response)
    }
}

fn check_names(core: &Core, topic: &str, detail: &TopicQueueMappingDetail) -> Result<(), Failure> {
    // The broker itself writes to the physical queues of these topics.
    if names::is_group_topic(topic) || names::is_lmq(topic) || core.topics.system.contains(topic) {
        return Err(Failure::invalid(format!(
            "{topic} is a system, retry, dead-letter or LMQ topic; it cannot be static"
        )));
    }
    let settings = core.settings();
    for (field, value, expected) in
        [("topic", &detail.topic, topic), ("bname", &detail.bname, &settings.broker.broker_name)]
    {
        if value.as_deref() != Some(expected) {
            let value = value.as_deref().unwrap_or_default();
            return Err(Failure::invalid(format!("the mapping's {field} is {value:?}; expected {expected:?}")));
        }
    }
    Ok(())
}

/// The local physical queues with which new logical queues begin. A queue that moves here is not among them: an offset in
/// it would make its groups skip the earlier items.
fn added_queues(old: &TopicQueueMappingDetail, new: &TopicQueueMappingDetail) -> Vec<i32> {
    let added = new.hosted_queues.iter().filter(|(id, _)| !old.hosted_queues.contains_key(id));
    let first_items = added.filter_map(|(_, items)| items.first().filter(|_| items.len() == 1));
    first_items.filter(|item| item.bname == new.bname).map(|item| item.queue_id).collect()
}

/// The topic's new settings. It keeps its attributes.
fn config_of(
    broker: &Broker,
    header: &CreateTopicRequestHeader<'_>,
    detail: &TopicQueueMappingDetail,
) -> Result<TopicConfig, Failure> {
    let local_items = detail.hosted_queues.values().flatten().filter(|item| item.bname == detail.bname);
    let needed = local_items.map(|item| item.queue_id.saturating_add(1)).max().unwrap_or(0);
    for (number, what) in [(header.read_queue_nums, "readQueueNums"), (header.write_queue_nums, "writeQueueNums")] {
        if !(needed..=QUEUES_MAX).contains(&number) {
            return Err(Failure::invalid(format!("{what} is {number}; the mapping needs {needed} to {QUEUES_MAX}")));
        }
    }
    let order = broker.core.topics.get(header.topic).is_some_and(|topic| topic.config.order);
    let changes = attributes::parse(header.attributes.unwrap_or_default())?;
    let config = TopicConfig { order, ..topic::requested_config(header) };
    topic::with_attributes(broker, config, &changes, true)
}

/// Waits until the sends that were accepted under earlier mappings are appended and, if readers need that, flushed.
async fn settle_sends(core: &Core) -> Result<(), Failure> {
    while !core.topics.mappings.is_drained() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    if core.identity.is_sync_flush {
        let flushed = core.store.watermarks().flushed.reached(core.store.log_max_offset()).await;
        flushed.map_err(|_| Failure::system("the commit log cannot be flushed; see the broker's log"))?;
    }
    Ok(())
}

/// Completes the suspended pulls of the queues that have moved away, so that their consumers look for the new leader.
/// Only that one redirects consumers after a reset.
fn release_readers(broker: &Broker, topic: &str) {
    let core = &*broker.core;
    let Some(mapping) = core.topics.mappings.get(topic) else { return };
    let led_ids: BTreeSet<i32> = mapping.led_queues().map(|queue| queue.leader().queue_id).collect_tree();
    let mut readers = Vec::new();
    core.offsets.for_each_in_topic(topic, |group, queue_id, _| {
        if !led_ids.contains(&queue_id) {
            readers.push((group.to_owned(), queue_id));
        }
    });
    for (group, queue_id) in readers {
        if let Some(queue) = core.store.queue(topic, queue_id) {
            long_polling::end(&broker.consumers, &queue, &group);
        }
        core.offsets.progress(&group, topic, queue_id).and_then(|progress| progress.take_reset());
    }
}
