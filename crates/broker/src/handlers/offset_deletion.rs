//! Deleting a group's offsets in one topic (29010). RocketMQ has no such request.

use raptormq_protocol::attributes::LiteGroup;

use super::change::{Applied, ChangeCall};
use super::pooled::success;
use super::store_reads::disk_failure;
use crate::base::failure::Failure;
use crate::broker::Broker;
use crate::core::copy_requests::Changed;
use crate::core::{Core, durability};
use crate::group_state::{deletion, is_consumed};
use crate::metadata::persister::Table;
use crate::metadata::{names, retry_topics};
use crate::pop::Pops;
use crate::tables;

/// DELETE_CONSUMER_OFFSETS (29010). The response has the field `lag` if the group had offsets in the topic.
pub(crate) fn delete(broker: &Broker, call: &ChangeCall<'_, '_>) -> Result<Applied, Failure> {
    let core = &*broker.core;
    let fields = &call.request.fields;
    let group = fields.get("group").ok_or_else(|| Failure::invalid("group is missing"))?;
    let topic = fields.get("topic").ok_or_else(|| Failure::invalid("topic is missing"))?;
    let is_dry_run = fields.get("dryRun").unwrap_or("false").parse::<bool>();
    let is_dry_run = is_dry_run.map_err(|_| Failure::invalid("dryRun must be true or false"))?;
    check_deletable(core, group, topic)?;
    check_unsubscribed(&broker.pops, group, topic)?;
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
        Ok(async { lasting.await.map(|()| response) })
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

/// Members that report no subscription at all may read any topic.
fn check_unsubscribed(pops: &Pops, group: &str, topic: &str) -> Result<(), Failure> {
    let member = pops.consumers.clients.consumer_group(group).and_then(|group| group.members().pop());
    match member.filter(|_| is_consumed(pops, group, topic)) {
        Some(member) => Err(Failure::invalid(format!(
            "group {group} still subscribes to topic {topic}; unsubscribe or stop its consumers first, such as {}",
            member.client_id
        ))),
        None => Ok(()),
    }
}
