//! Deleting a group's offsets in one topic (29010). RocketMQ has no such request.

use raptormq_protocol::attributes::LiteGroup;

use super::change::{Applied, ChangeCall};
use super::pooled::success;
use super::store_reads::disk_failure;
use crate::base::failure::Failure;
use crate::broker::Broker;
use crate::consume::{Consumers, start_log};
use crate::core::copy_requests::Changed;
use crate::core::{Core, durability};
use crate::group_state::deletion;
use crate::metadata::persister::Table;
use crate::metadata::{names, retry_topics};
use crate::tables;

/// DELETE_CONSUMER_OFFSETS (29010). The response has the field `lag` if the group had offsets in the topic.
pub(crate) fn delete(broker: &Broker, call: &ChangeCall<'_, '_>) -> Result<Applied, Failure> {
    let core = &*broker.core;
    let fields = &call.request.fields;
    let group = fields.get("group").ok_or_else(|| Failure::invalid("group is missing"))?;
    let topic = fields.get("topic").ok_or_else(|| Failure::invalid("topic is missing"))?;
    let is_dry_run = call.is_dry_run()?;
    check_deletable(core, group, topic)?;
    check_unsubscribed(&broker.consumers, group, topic)?;
    let Some(lag) = deletion::lag_in_topic(&broker.pops, group, topic).map_err(disk_failure)? else {
        return call.apply(|| Ok(async { Ok(success()) }));
    };
    let response = success().field("lag", &lag.to_string());
    if is_dry_run {
        return call.apply(|| Ok(async { Ok(response) }));
    }
    call.apply(|| {
        tracing::info!(group, topic, lag, by = %call.peer.peer_addr(), "deleting consumer offsets");
        let had_retries = tables::delete_offsets(broker.cluster.tables(), group, topic).map_err(disk_failure)?;
        let persisted = had_retries.then(|| core.persister.persist(Table::Topics));
        let lasting = durability::lasting(core, Changed::Offsets, persisted);
        let cancellation = start_log::pending(&broker.consumers, group, topic);
        Ok(async move {
            if let Some(replicated) = cancellation {
                replicated.await;
            }
            lasting.await.map(|()| response)
        })
    })
}

fn check_deletable(core: &Core, group: &str, topic: &str) -> Result<(), Failure> {
    let config = core.groups.get(group);
    let reason = if names::is_system_group(group) {
        "it is a system group"
    } else if retry_topics::kind_of(topic) != 0 {
        "all retries would be delivered again; name the original topic, or use skipAccumulatedMessage"
    } else if names::is_lmq(topic) || names::is_lmq(group) {
        "offsets of LMQs are only deleted with their group; use deleteSubGroup"
    } else if config.as_deref().and_then(LiteGroup::of).is_some_and(|lite| lite.parent == topic) {
        "the group is bound to its lite topics; use deleteSubGroup"
    } else {
        return Ok(());
    };
    Err(Failure::invalid(format!("cannot delete the offsets of group {group} in topic {topic}: {reason}")))
}

/// Broadcasting members may stay, because they do not use the group's offsets.
fn check_unsubscribed(consumers: &Consumers, group: &str, topic: &str) -> Result<(), Failure> {
    let members = consumers.clients.consumer_group(group).map(|group| group.clients()).unwrap_or_default();
    if let Some(member) = members.iter().find(|member| member.may_read(topic) && !member.is_broadcasting()) {
        return Err(Failure::invalid(format!(
            "group {group} still subscribes to topic {topic}; unsubscribe or stop its consumers first, such as {}",
            member.client_id
        )));
    }

    // A client can read before its heartbeat arrives, and a pop needs no subscription at all.
    let queues = consumers.core.store.queues_of(topic);
    let is_broadcast = members.iter().any(|member| member.may_read(topic));
    let has_pulls = !is_broadcast && consumers.suspended_pulls.has_any(group, &queues);
    if has_pulls || consumers.pop_polls.has_any(group, topic, &queues) {
        return Err(Failure::invalid(format!(
            "group {group} still polls topic {topic}; stop its consumers, and retry when their long polls have ended"
        )));
    }
    Ok(())
}
