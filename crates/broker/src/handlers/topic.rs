//! Creating, deleting and listing topics (17, 18, 21, 202, 215, 305, 351). Java: `processor/AdminBrokerProcessor.java`.

use std::collections::BTreeMap;
use std::sync::Arc;

use raptormq_protocol::attributes::is_fifo_topic;
use raptormq_protocol::body::{
    CreateTopicListRequestBody, DataVersion, TopicConfig, TopicConfigAndMappingSerializeWrapper,
    TopicConfigAndQueueMapping, TopicFilterType, TopicList, TopicOffset, TopicStatsTable,
};
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::command::Language;
use raptormq_protocol::header::{
    CreateTopicRequestHeader, DeleteTopicRequestHeader, FieldSink, GetAllTopicConfigRequestHeader,
    GetTopicConfigRequestHeader, GetTopicStatsInfoRequestHeader,
};
use raptormq_protocol::json;
use raptormq_protocol::key_placement::{QUEUE_READERS_FIELD, TOPIC_USE_FIELD, TopicUse, pause_advice};
use raptormq_protocol::state::ConsumeMode;
use raptormq_remoting::Response;

use super::call::{Call, Reply};
use super::change::{Applied, ChangeCall, lasting_success};
use super::pooled::{PoolCall, json_response, success};
use super::store_reads;
use crate::base::failure::Failure;
use crate::broker::Broker;
use crate::cluster::static_topics::LOGICAL_FIELD;
use crate::core::copy_requests::Changed;
use crate::core::{Core, durability};
use crate::group_state::{queue_count, retries};
use crate::metadata::attributes::{self, Changes, MESSAGE_TYPE};
use crate::metadata::listings::Listing;
use crate::metadata::names;
use crate::metadata::persister::Table;
use crate::metadata::policy::TopicPolicy;
use crate::metadata::topics::{self, QUEUES_MAX, Topic};
use crate::metrics::remaining;
use crate::metrics::topic_size::TopicSize;
use crate::stats::events::Timing;
use crate::tables::changes::{self, Extent};
use crate::tables::{self, deletions};

/// The maximum number of remarks in one response.
const REMARKS_MAX: usize = 20;
/// How many topics of a list are stored at once, while sends cannot create a topic.
const LOCKED_TOPICS_MAX: usize = 128;
/// The number of queues that RocketMQ's `mqadmin updateTopic` requests if it is given none.
const TOOL_DEFAULT_QUEUE_COUNT: i32 = 8;

/// UPDATE_AND_CREATE_TOPIC (17).
pub(crate) fn create(
    broker: &Broker,
    call: &ChangeCall<'_, '_>,
    header: CreateTopicRequestHeader<'_>,
) -> Result<Applied, Failure> {
    let timing = broker.stats.events.creating_topic(broker.core.topics.system.contains(header.topic));
    let config = requested_config(&header);
    let core = &*broker.core;
    // The name is reported before the attributes.
    let changes = attributes::parse(header.attributes.unwrap_or_default())
        .map_err(|failure| check_own(core, header.topic).err().unwrap_or(failure))?;
    let create = || {
        let config = validated(broker, config, &changes)?;
        require_counts(call, &config)?;
        if call.request.language == Language::JAVA {
            reject_default_counts(core, &config)?;
        }
        Ok(put_all(broker, call, vec![(config, sets_reserve_time(&changes))]))
    };
    core.topics.wait_for_deletion_of(header.topic);
    call.apply(|| core.topics.exclusively(create).map(|remarks| acknowledge(broker, remarks, timing)))
}

/// A missing or invalid count is decoded as 0, which would take the topic's queues out of its route.
fn require_counts(call: &ChangeCall<'_, '_>, config: &TopicConfig) -> Result<(), Failure> {
    for (count, field) in counts(config) {
        let is_given = call.request.fields.get(field).is_some_and(|text| text.parse::<i32>().is_ok());
        if count == 0 && !is_given {
            return Err(Failure::invalid(format!("{field} is missing or not a number; expected 0 to {QUEUES_MAX}")));
        }
    }
    Ok(())
}

/// The queue counts, with the names of their fields.
fn counts(config: &TopicConfig) -> [(i32, &'static str); 2] {
    [(config.read_queue_nums, "readQueueNums"), (config.write_queue_nums, "writeQueueNums")]
}

/// Keeps an update that was meant for something else from moving the keys of a compacted topic, or hiding its queues.
fn reject_default_counts(core: &Core, config: &TopicConfig) -> Result<(), Failure> {
    let Some(known) = core.topics.get(&config.topic_name).filter(|known| known.policy.is_compacted) else {
        return Ok(());
    };
    let TopicConfig { topic_name, read_queue_nums: read, write_queue_nums: write, .. } = &known.config;
    let becomes_default = |old: i32, new: i32| new != old && new == TOOL_DEFAULT_QUEUE_COUNT;
    if becomes_default(*read, config.read_queue_nums) || becomes_default(*write, config.write_queue_nums) {
        return Err(Failure::invalid(format!(
            "{topic_name} is a compacted topic, and the default of {TOOL_DEFAULT_QUEUE_COUNT} queues would move its keys; \
             give -r {read} -w {write}, or change the counts with RaptorMQ's mqadmin"
        )));
    }
    Ok(())
}

/// The settings that a request names, without the attributes.
pub(super) fn requested_config(header: &CreateTopicRequestHeader<'_>) -> TopicConfig {
    TopicConfig {
        topic_name: header.topic.to_owned(),
        read_queue_nums: header.read_queue_nums,
        write_queue_nums: header.write_queue_nums,
        perm: header.perm,
        topic_filter_type: TopicFilterType::from_name(header.topic_filter_type),
        topic_sys_flag: header.topic_sys_flag.unwrap_or_default(),
        order: header.order,
        attributes: BTreeMap::new(),
    }
}

/// UPDATE_AND_CREATE_TOPIC_LIST (18): applies all topics, or none if one is invalid.
pub(crate) fn create_list(broker: &Broker, call: &ChangeCall<'_, '_>) -> Result<Applied, Failure> {
    let body: CreateTopicListRequestBody = json::from_slice(call.request.body).map_err(Failure::body)?;
    let is_system = body.topic_config_list.iter().any(|config| broker.core.topics.system.contains(&config.topic_name));
    let timing = broker.stats.events.creating_topic(is_system);
    let complete = |config: &TopicConfig| {
        let mut config = config.clone();
        let changes = std::mem::take(&mut config.attributes);
        validated(broker, config, &changes).map(|config| (config, sets_reserve_time(&changes)))
    };
    body.topic_config_list.iter().try_for_each(|config| complete(config).map(drop))?;
    call.apply(|| {
        let mut remarks = Vec::new();
        for part in body.topic_config_list.chunks(LOCKED_TOPICS_MAX) {
            for config in part {
                broker.core.topics.wait_for_deletion_of(&config.topic_name);
            }
            // Validated again, because another request may have changed a topic meanwhile.
            let put =
                || part.iter().map(complete).collect::<Result<_, _>>().map(|configs| put_all(broker, call, configs));
            remarks.extend(broker.core.topics.exclusively(put)?);
        }
        Ok(acknowledge(broker, remarks, timing))
    })
}

/// Validates `config` and merges `changes` with the existing topic's attributes.
fn validated(broker: &Broker, config: TopicConfig, changes: &Changes) -> Result<TopicConfig, Failure> {
    let core = &*broker.core;
    if let Err(rejection) = check_own(core, &config.topic_name) {
        // The trace topic is a system topic, but its retention is the operator's.
        let is_trace = config.topic_name == core.settings().broker.msg_trace_topic_name;
        let sets_retention = is_trace && changes.len() == 1 && sets_reserve_time(changes);
        let known = core.topics.get(&config.topic_name).filter(|_| sets_retention).ok_or(rejection)?;
        return with_attributes(broker, known.config.clone(), changes, false);
    }
    if let Some(known) = core.topics.get(&config.topic_name).filter(|known| known.mapping.is_some()) {
        let TopicConfig { topic_name, read_queue_nums: read, write_queue_nums: write, .. } = &known.config;
        if (config.read_queue_nums, config.write_queue_nums) != (*read, *write) {
            return Err(Failure::invalid(format!(
                "{topic_name} is a static topic with {read} read and {write} write queues on this broker; keep these \
                 numbers, or change them with updateStaticTopic or remappingStaticTopic"
            )));
        }
        return with_attributes(broker, config, changes, true);
    }
    for (number, what) in counts(&config) {
        if !(0..=QUEUES_MAX).contains(&number) {
            return Err(Failure::invalid(format!("{what} is {number}; expected 0 to {QUEUES_MAX}")));
        }
    }
    reject_moved_keys(broker, &config)?;
    with_attributes(broker, config, changes, false)
}

/// Keeps any tool from moving the keys of a FIFO topic that have a backlog here. Our tools check all brokers beforehand.
fn reject_moved_keys(broker: &Broker, config: &TopicConfig) -> Result<(), Failure> {
    let name = &config.topic_name;
    let Some(known) = broker.core.topics.get(name) else { return Ok(()) };
    let TopicConfig { read_queue_nums: read, write_queue_nums: write, .. } = known.config;
    if !is_fifo_topic(&known.config) || write == config.write_queue_nums {
        return Ok(());
    }

    let Some(backlog) = remaining::any_backlog(broker, name).map_err(store_reads::disk_failure)? else { return Ok(()) };
    Err(Failure::invalid(format!(
        "{} write queues would move the keys of the FIFO topic {name} while {backlog}; keep its queues with -r {read} \
         -w {write}, or {}",
        config.write_queue_nums,
        pause_advice(name)
    )))
}

/// Gives `config` the existing topic's attributes with `changes`, and validates them.
pub(super) fn with_attributes(
    broker: &Broker,
    mut config: TopicConfig,
    changes: &Changes,
    is_static: bool,
) -> Result<TopicConfig, Failure> {
    let core = &*broker.core;
    let is_mixed = changes.iter().any(|(key, value)| key.strip_prefix('+') == Some(MESSAGE_TYPE) && value == "MIXED");
    if is_mixed && !core.settings().broker.enable_mixed_message_type {
        return Err(Failure::invalid("MIXED message type is not supported."));
    }
    let known = core.topics.get(&config.topic_name);
    let current = known.as_ref().map(|topic| &topic.config.attributes);
    config.attributes = attributes::alter(attributes::OF_TOPICS, current, changes)?;

    let current = known.as_ref().map(|topic| &topic.policy);
    let rocketmq_member = core.slaves.without_batch_queues().map(|address| address.ip().to_string());
    TopicPolicy::new(&config, is_static).check(&config.topic_name, current, rocketmq_member.as_deref())?;
    Ok(config)
}

fn sets_reserve_time(changes: &Changes) -> bool {
    changes.iter().any(|(key, _)| key.strip_prefix(['+', '-']) == Some(attributes::RESERVE_TIME))
}

/// Stores the topics that changed. Each comes with whether the request has set its reserve time. Returns a remark for
/// each raised read count and each shortened retention.
fn put_all(broker: &Broker, call: &ChangeCall<'_, '_>, configs: Vec<(TopicConfig, bool)>) -> Vec<String> {
    let mut is_changed = false;
    let mut chosen = Vec::new();
    let mut remarks = Vec::new();
    for (mut config, is_chosen) in configs {
        chosen.extend(is_chosen.then(|| config.topic_name.clone()));
        let known = broker.core.topics.get(&config.topic_name);
        let requested_count = config.read_queue_nums;
        queue_count::prepare_change(&broker.pops, known.as_deref(), &mut config);
        if config.read_queue_nums > requested_count {
            remarks.push(format!(
                "topic {} has {} read queues in place of {requested_count}, because a queue stays readable while it is \
                 written or has a backlog",
                config.topic_name, config.read_queue_nums
            ));
        }
        if known.is_some_and(|known| known.config == config) {
            continue;
        }

        tracing::info!(topic = config.topic_name, by = %call.peer.peer_addr(), "topic created or updated");
        let now_ms = broker.core.now_ms();
        let name = config.topic_name.clone();
        broker.core.topics.put(config, now_ms);
        if let Some(topic) = broker.core.topics.get(&name) {
            topic.note_pause(now_ms);
        }
        is_changed = true;
    }
    if is_changed {
        broker.core.topics_changed();
    }
    for remark in &remarks {
        tracing::info!("{remark}");
    }
    remarks.extend(chosen.iter().filter_map(|topic| Some(broker.tiering.choose_reserve_time(topic)?.to_string())));
    remarks
}

/// The response, once the topics are persisted and registered.
fn acknowledge(
    broker: &Broker,
    mut remarks: Vec<String>,
    timing: Timing,
) -> impl Future<Output = Result<Response, Failure>> + use<> {
    if remarks.len() > REMARKS_MAX {
        let omitted_count = remarks.drain(REMARKS_MAX..).len();
        remarks.push(format!("the broker's log has {omitted_count} more such topics"));
    }
    // An unchanged topic may stem from a request that is still waiting, or whose write has failed.
    let persisted = broker.core.persister.persisted(Table::Topics);
    let lasting = durability::lasting(&broker.core, Changed::Definitions, Some(persisted));
    let registered = broker.cluster.registrar.topics_registered();
    async move {
        lasting.await?;
        registered.await;
        timing.succeed();
        Ok(if remarks.is_empty() { success() } else { success().remark(remarks.join(". ")) })
    }
}

/// Rejects invalid names and system topics.
pub(super) fn check_own(core: &Core, name: &str) -> Result<(), Failure> {
    core.groups.check_topic_name(name)?;
    reject_system_topic(core, name)
}

/// Like [`check_own`], but a topic may exist under an invalid name, such as the retry topic `%RETRY%group+topic`.
pub(super) fn check_deletable(broker: &Broker, name: &str) -> Result<(), Failure> {
    let may_exist = names::is_storable(name) && !name.trim().is_empty();
    // The name of an LMQ could be that of a lite topic, which is deleted with its parent.
    if !may_exist || names::is_lmq(name) {
        names::check_topic(name)?;
    }
    reject_system_topic(&broker.core, name)?;
    reject_outdated_positions(broker, name)
}

/// With an outdated member, a deletion restarts the queues at offset 0. A running consumer that pulls would keep its
/// position, and skip that many messages of a new topic with this name.
fn reject_outdated_positions(broker: &Broker, name: &str) -> Result<(), Failure> {
    let core = &*broker.core;
    let Some(member) = deletions::outdated_member(core) else { return Ok(()) };

    let pulls = |group: &String| {
        let mode = core.offsets.histories.mode(group, name);
        matches!(mode, Some(ConsumeMode::Pull | ConsumeMode::Orderly | ConsumeMode::Broadcast))
    };
    let Some(group) = broker.consumers.clients.groups_of(name).into_iter().find(pulls) else { return Ok(()) };
    Err(Failure::invalid(format!(
        "cannot delete {name}: the slave at {} runs RaptorMQ 1.0.0, so the running consumers of group {group} would \
         skip messages of a new topic with this name; stop them, or upgrade and start that slave",
        member.ip()
    )))
}

fn reject_system_topic(core: &Core, name: &str) -> Result<(), Failure> {
    let is_checked = core.settings().broker.validate_system_topic_when_update_topic || name == names::METADATA_TOPIC;
    if is_checked && core.topics.system.contains(name) {
        return Err(Failure::invalid(format!("The topic[{name}] is conflict with system topic.")));
    }
    Ok(())
}

/// DELETE_TOPIC_IN_BROKER (215).
pub(crate) fn delete(
    broker: &Broker,
    call: &ChangeCall<'_, '_>,
    header: DeleteTopicRequestHeader<'_>,
) -> Result<Applied, Failure> {
    check_deletable(broker, header.topic)?;
    call.apply(|| {
        delete_one(broker, call, header.topic)?;
        Ok(acknowledge_deletion(broker, Table::Topics))
    })
}

/// The response, once `table` is persisted and the remaining topics are registered. Tables are written in the order of
/// their list, so the topics are on disk once the groups are.
pub(super) fn acknowledge_deletion(
    broker: &Broker,
    table: Table,
) -> impl Future<Output = Result<Response, Failure>> + use<> {
    let lasting = lasting_success(&broker.core, table);
    let registered = broker.cluster.registrar.topics_registered();
    async {
        let response = lasting.await?;
        registered.await;
        Ok(response)
    }
}

pub(super) fn delete_one(broker: &Broker, call: &ChangeCall<'_, '_>, name: &str) -> Result<(), Failure> {
    // The record of a deletion would bring an invalid name into the tables.
    if names::check_topic(name).is_err() && broker.core.topics.get(name).is_none() {
        return Ok(());
    }

    // RocketMQ's tools delete a group's retry topic at masters and slaves, without asking who else reads it. Ours ask.
    let by = call.peer.peer_addr();
    if call.request.language == Language::JAVA
        && let Some(group) = retries::popping_group(&broker.core, name)
    {
        tracing::warn!(
            topic = name,
            group,
            %by,
            "keeping a topic that has the pop retries of a group; to delete them too, use `raptormq topic delete`"
        );
        return Ok(());
    }

    tracing::info!(topic = name, %by, "deleting topic");
    tables::delete_topic(broker.cluster.tables(), name).map_err(store_reads::disk_failure)
}

/// GET_ALL_TOPIC_CONFIG (21): all topics or, for 5.x clients, one page.
pub(crate) fn all(
    broker: &Broker,
    call: &PoolCall<'_, '_>,
    header: GetAllTopicConfigRequestHeader<'_>,
) -> Result<Response, Failure> {
    let (core, request) = (&*broker.core, call.request);
    changes::settle_topics(core, request)?;
    let (topic_config_table, revision, extent) =
        if let Some((delta, new)) = changes::requested(core, request, &core.topics) {
            (delta.changed.topic_config_table, new, Extent::Changes(delta.removed))
        } else {
            let page = Page::new(core, header.topic_seq, header.max_topic_num, header.data_version);
            let listing = core.topics.list_for_paging(page.continued, core.now_ms());
            (topics::configs(page.of(&listing)), listing.revision, Extent::Page("totalTopicNum", listing.entries.len()))
        };
    let mappings = core.topics.mappings.snapshot();
    // Again, for a deletion that has begun meanwhile.
    changes::settle_topics(core, request)?;
    let wrapper = TopicConfigAndMappingSerializeWrapper {
        mapping_data_version: mappings.data_version,
        topic_queue_mapping_detail_map: mappings.topic_queue_mapping_info_map,
        data_version: revision.version,
        topic_config_table,
        ..Default::default()
    };
    let mut response = json_response(&wrapper)?;
    extent.write(core, request, revision, &mut |key, value| response.fields.field(key, value));
    Ok(response)
}

/// The requested page of a table.
pub(super) struct Page {
    first: usize,
    count: usize,
    /// The version of the earlier pages. If that is no longer available, paging restarts at the first page.
    pub(super) continued: Option<DataVersion>,
}

impl Page {
    /// A request without `first` gets the whole table.
    pub(super) fn new(core: &Core, first: Option<i32>, count: Option<i32>, version: Option<&str>) -> Page {
        let config = &core.settings().broker;
        let Some(first) = first.filter(|_| config.enable_split_metadata) else {
            return Page { first: 0, count: usize::MAX, continued: None };
        };
        let (first, most) = (usize::try_from(first).unwrap_or(0), config.split_metadata_size as usize);
        Page {
            first,
            count: count.and_then(|count| usize::try_from(count).ok()).unwrap_or(most).min(most),
            continued: version.filter(|_| first > 0).and_then(|version| json::from_slice(version.as_bytes()).ok()),
        }
    }

    pub(super) fn of<'a, T>(&self, listing: &'a Listing<T>) -> &'a [Arc<T>] {
        let first = if self.continued == Some(listing.revision.version) { self.first } else { 0 };
        let rest = listing.entries.get(first..).unwrap_or_default();
        &rest[..rest.len().min(self.count)]
    }
}

/// GET_TOPIC_CONFIG (351).
pub(crate) fn get(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: GetTopicConfigRequestHeader<'_>,
) -> Result<Reply, Failure> {
    let topic = broker.core.topics.get(header.topic).ok_or_else(|| {
        let remark = format!("No topic in this broker. topic: {}", header.topic);
        Failure::new(ResponseCode::TOPIC_NOT_EXIST, remark)
    })?;
    let is_logical = call.request.fields.get(LOGICAL_FIELD).is_some_and(|value| value.eq_ignore_ascii_case("true"));
    let mapping_detail = topic.mapping.as_ref().filter(|_| is_logical).map(|mapping| mapping.detail.clone());
    call.success_json(&TopicConfigAndQueueMapping { mapping_detail, topic: topic.config.clone() })
}

/// GET_TOPIC_STATS_INFO (202). With our own field `withSize=true`, the response's field `size` has a [`TopicSize`].
/// Our own [`TOPIC_USE_FIELD`] and [`QUEUE_READERS_FIELD`] work alike.
pub(crate) fn stats(
    broker: &Broker,
    call: &PoolCall<'_, '_>,
    header: GetTopicStatsInfoRequestHeader<'_>,
) -> Result<Response, Failure> {
    broker.consumers.positions.note_tool(call.peer);

    let name = header.topic;
    let topic = broker
        .core
        .topics
        .get(name)
        .ok_or_else(|| Failure::new(ResponseCode::TOPIC_NOT_EXIST, format!("topic[{name}] not exist")))?;
    let wants_size = call.request.fields.get("withSize") == Some("true");
    let mut response = json_response(&topic_stats(broker, &topic)?)?;
    if call.request.fields.get(TOPIC_USE_FIELD) == Some("true") {
        let paused_ms = topic.note_pause(broker.core.now_ms());
        let backlog = remaining::any_backlog(broker, name).map_err(store_reads::disk_failure)?;
        let text = serde_json::to_string(&TopicUse { backlog, paused_ms })
            .map_err(|error| Failure::system(error.to_string()))?;
        response = response.field(TOPIC_USE_FIELD, &text);
    }
    if call.request.fields.get(QUEUE_READERS_FIELD) == Some("true") {
        let mut readers = broker.core.offsets.histories.queue_readers(name);
        readers.retain(|group, _| broker.core.groups.stored(group).is_some());
        response = response.field(QUEUE_READERS_FIELD, &serde_json::to_string(&readers).map_err(Failure::encoding)?);
    }

    let size = wants_size.then(|| TopicSize::measure(broker, &topic)).flatten();
    Ok(match size.and_then(|size| serde_json::to_string(&size).ok()) {
        Some(size) => response.field("size", &size),
        None => response,
    })
}

fn topic_stats(broker: &Broker, topic: &Topic) -> Result<TopicStatsTable, Failure> {
    let name = &topic.config.topic_name;
    let mut stats = TopicStatsTable::default();
    for queue_id in 0..topic.queue_count() {
        let start = broker.core.store.queue_start(name, queue_id);
        let mut offsets = TopicOffset { min_offset: start, max_offset: start, ..TopicOffset::default() };
        if let Some(queue) = broker.core.store.queue(name, queue_id) {
            offsets.min_offset = queue.min_offset().max(0);
            offsets.max_offset = store_reads::end_of(&broker.core, &queue)?.max(0);
            if offsets.max_offset > 0 {
                let last = broker.core.store.approximate_timestamp_at(&queue, offsets.max_offset - 1);
                offsets.last_update_timestamp = last.map_err(store_reads::disk_failure)?;
            }
        }
        let queue = names::message_queue(name, &broker.core.settings().broker.broker_name, queue_id);
        stats.offset_table.insert(queue, offsets);
    }
    stats.topic_put_tps = broker.stats.topic_put_tps(name);
    Ok(stats)
}

/// GET_SYSTEM_TOPIC_LIST_FROM_BROKER (305).
pub(crate) fn system_topics(broker: &Broker, call: &mut Call<'_, '_>) -> Result<Reply, Failure> {
    call.success_json(&TopicList { broker_addr: None, topic_list: broker.core.topics.system.list() })
}
