//! Copies metadata from the master to a slave: topics, groups, consumer offsets, delay offsets and request modes.
//!
//! This runs every ten seconds. RocketMQ does it once a minute, and until then its slaves report new topics as unknown.
//! Java: `slave/SlaveSynchronize.java`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::body::{
    ConsumerOffsetSerializeWrapper, DataVersion, DelayOffsetSerializeWrapper, MessageRequestModeSerializeWrapper,
    SubscriptionGroupWrapper, TopicConfigAndMappingSerializeWrapper,
};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::{GetAllSubscriptionGroupRequestHeader, GetAllTopicConfigRequestHeader};
use raptormq_protocol::json;
use raptormq_remoting::{Client, Connection, Request, Response};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::lite_sync::{self, LiteSync, MasterOffsets};
use super::offset_sync::OffsetSync;
use super::{Cluster, timer_sync};
use crate::core::Core;
use crate::group_state::deletion::QueueEnds;
use crate::metadata::change_feed::Tracked;
use crate::metadata::history;
use crate::metadata::lite_offsets::rocketmq;
use crate::metadata::persister::Table;

/// The interval between copies at a slave whose role is configured.
pub(crate) const INTERVAL: Duration = Duration::from_secs(10);
/// The interval after the start and after a failed copy.
pub(super) const INTERVAL_SHORT: Duration = Duration::from_secs(1);
/// The timeout for the master's response. Java: `getAllTopicConfig`.
pub(super) const TIMEOUT: Duration = Duration::from_secs(3);
/// The number of entries per request. Java: `splitMetadataSize`.
const PAGE: i32 = 2000;
/// The maximum number of pages, so that a misbehaving master cannot cause an endless loop.
const PAGES_MAX: usize = 4096;

/// When copying ends, at a promotion or a stop, rewinds the offsets of queues that were recreated since the last copy.
struct LastCopy<'a> {
    cluster: &'a Cluster,
    queue_ends: QueueEnds,
}

impl Drop for LastCopy<'_> {
    fn drop(&mut self) {
        self.queue_ends.rewind_recreated(&self.cluster.core);
    }
}

/// Copies periodically until the future is dropped.
pub(crate) async fn run(cluster: Arc<Cluster>, client: Client, interval: Duration) {
    let mut last_logged = String::new();
    let mut offsets = OffsetSync::new(&cluster.core);
    let mut last = LastCopy { cluster: &cluster, queue_ends: QueueEnds::now(&cluster.core) };
    loop {
        let master = cluster.registrar.master_addr().unwrap_or_default();
        let copied = match master.is_empty() {
            true => Err("no name server has reported a master yet".to_owned()),
            false => copy(&cluster, &client, &master, &mut offsets, &mut last).await,
        };
        cluster.table_copies.tables.record(&copied);
        match copied {
            Ok(()) => {
                last_logged.clear();
                if closes_within(interval, client.connection(&master)).await {
                    offsets.master_is_away();
                }
            }
            Err(reason) => {
                // Log only when the reason changes.
                if reason != last_logged {
                    tracing::warn!(master, reason, "cannot copy topics, groups and offsets from the master; retrying");
                    last_logged = reason;
                }
                offsets.master_is_away();
                tokio::time::sleep(INTERVAL_SHORT).await;
            }
        }
    }
}

/// Waits until the next copy is due or the connection closes. Returns whether it closed.
async fn closes_within(interval: Duration, connection: Option<Connection>) -> bool {
    let due = Instant::now() + interval;
    while Instant::now() < due {
        tokio::time::sleep(INTERVAL_SHORT).await;
        if connection.as_ref().is_none_or(Connection::is_closed) {
            return true;
        }
    }
    false
}

/// Copies everything once.
async fn copy(
    cluster: &Cluster,
    client: &Client,
    master: &str,
    offsets: &mut OffsetSync,
    last: &mut LastCopy<'_>,
) -> Result<(), String> {
    let core = &*cluster.core;
    copy_topics(core, client, master).await?;
    copy_groups(core, client, master).await?;
    let queue_ends = QueueEnds::now(core);
    let (request, log_end) = (lite_sync::ordinary_offsets_request(), core.settled_log_end());
    let request = request.field(history::VERSION_FIELD, &offsets.history_version.to_string());
    let (mut of_master, response): (ConsumerOffsetSerializeWrapper, _) = call(client, master, request).await?;
    let lite = MasterOffsets { response: &response, rows: rocketmq::take_rows(&mut of_master.offset_table), log_end };
    offsets.take_history(core, body_of(&response).unwrap_or_default());
    offsets.exchange(cluster, client, master, of_master).await?;
    last.queue_ends = queue_ends;
    let delays: DelayOffsetSerializeWrapper = fetch(client, master, RequestCode::GET_ALL_DELAY_OFFSET).await?;
    timer_sync::take_delays(cluster, client, master, delays).await?;
    copy_modes(core, client, master).await?;
    offsets.lite.copy_from_master(cluster, client, master, lite).await
}

/// The other broker's offsets without those of lite topics, and its response.
pub(super) async fn ordinary_offsets(
    client: &Client,
    address: &str,
) -> Result<(ConsumerOffsetSerializeWrapper, Response), String> {
    let request = lite_sync::ordinary_offsets_request();
    let (mut offsets, response): (ConsumerOffsetSerializeWrapper, _) = call(client, address, request).await?;
    rocketmq::take_rows(&mut offsets.offset_table);
    Ok((offsets, response))
}

/// At a returning master: adopts a slave's consumer offsets and delay offsets where they are newer. Java:
/// `BrokerPreOnlineService.syncMetadataReverse`.
pub(crate) async fn merge_from_slave(cluster: &Cluster, client: &Client, slave: &str) -> Result<(), String> {
    let (offsets, response) = ordinary_offsets(client, slave).await?;
    let delays: DelayOffsetSerializeWrapper = fetch(client, slave, RequestCode::GET_ALL_DELAY_OFFSET).await?;
    let count = cluster.core.offsets.merge_from_slave(offsets);
    cluster.deferred.schedule.merge_from_slave(&delays);
    if lite_sync::has_pages(&response) {
        LiteSync::default().copy_pages(&cluster.core, client, slave).await?;
    }
    tracing::info!(slave, count, "merged offsets that were committed at a slave");
    Ok(())
}

/// Copies the request modes (pull or pop), unless the master's version does not support them.
async fn copy_modes(core: &Core, client: &Client, master: &str) -> Result<(), String> {
    let request = Request::new(RequestCode::GET_ALL_MESSAGE_REQUEST_MODE);
    let response = client.call(master, request, TIMEOUT).await.map_err(|error| error.to_string())?;
    if response.code == ResponseCode::REQUEST_CODE_NOT_SUPPORTED {
        return Ok(());
    }
    let modes: MessageRequestModeSerializeWrapper = body_of(&response)?;
    if core.request_modes.copy_from_master(modes) {
        core.persister.changed(Table::RequestModes);
    }
    Ok(())
}

async fn copy_topics(core: &Core, client: &Client, master: &str) -> Result<(), String> {
    let known = core.topics.version();
    let mut all = BTreeMap::new();
    let mut version: Option<DataVersion> = None;
    for _ in 0..PAGES_MAX {
        let text = version.map(text_of).transpose()?;
        let header = GetAllTopicConfigRequestHeader {
            topic_seq: Some(i32::try_from(all.len()).unwrap_or(i32::MAX)),
            data_version: text.as_deref(),
            max_topic_num: Some(PAGE),
        };
        let request = Request::new(RequestCode::GET_ALL_TOPIC_CONFIG).header(&header);
        let (page, response): (TopicConfigAndMappingSerializeWrapper, _) = call(client, master, request).await?;
        // The first page has all mappings. RocketMQ also changes them without changing the version of the topics.
        if version.is_none() && core.topics.replace_mappings(page.topic_queue_mapping_detail_map, core.now_ms()) {
            core.topics_changed();
        } else if version.is_none() && page.data_version == known {
            return Ok(());
        }
        if version.is_some_and(|version| version != page.data_version) {
            // The table changed, so the master restarted at the first page.
            all.clear();
        }
        version = Some(page.data_version);
        let is_empty = page.topic_config_table.is_empty();
        all.extend(page.topic_config_table);
        // A master that sends no total does not support paging, so this is the whole table.
        let total = total_of(&response, "totalTopicNum");
        if is_empty || total.is_none_or(|total| all.len() >= total) {
            let count = all.len();
            if core.topics.copy_from_master(all, page.data_version) {
                tracing::info!(master, count, "copied topics from the master");
                core.topics_changed();
            }
            return Ok(());
        }
    }
    Err("the master's topic table has too many pages".to_owned())
}

async fn copy_groups(core: &Core, client: &Client, master: &str) -> Result<(), String> {
    let known = core.groups.revision().version;
    let mut all = SubscriptionGroupWrapper::default();
    let mut version: Option<DataVersion> = None;
    for _ in 0..PAGES_MAX {
        let text = version.map(text_of).transpose()?;
        let header = GetAllSubscriptionGroupRequestHeader {
            group_seq: Some(i32::try_from(all.subscription_group_table.len()).unwrap_or(i32::MAX)),
            data_version: text.as_deref(),
            max_group_num: Some(PAGE),
        };
        let request = Request::new(RequestCode::GET_ALL_SUBSCRIPTIONGROUP_CONFIG).header(&header);
        let (page, response): (SubscriptionGroupWrapper, _) = call(client, master, request).await?;
        if version.is_none() && page.data_version == known {
            return Ok(());
        }
        if version.is_some_and(|version| version != page.data_version) {
            all.subscription_group_table.clear();
        }
        version = Some(page.data_version);
        let is_empty = page.subscription_group_table.is_empty();
        all.subscription_group_table.extend(page.subscription_group_table);
        all.data_version = page.data_version;
        all.forbidden_table = page.forbidden_table;
        let total = total_of(&response, "totalGroupNum");
        if is_empty || total.is_none_or(|total| all.subscription_group_table.len() >= total) {
            tracing::info!(master, count = all.subscription_group_table.len(), "copied groups from the master");
            core.groups.copy_from_master(all);
            core.persister.changed(Table::Groups);
            return Ok(());
        }
    }
    Err("the master's group table has too many pages".to_owned())
}

/// Formats a version for a request header.
fn text_of(version: DataVersion) -> Result<String, String> {
    let text = json::to_vec(&version).map_err(|error| error.to_string())?;
    String::from_utf8(text).map_err(|error| error.to_string())
}

fn total_of(response: &Response, field: &str) -> Option<usize> {
    response.fields.get(field).and_then(|total| total.parse().ok())
}

pub(super) async fn fetch<T: DeserializeOwned>(client: &Client, master: &str, code: RequestCode) -> Result<T, String> {
    call(client, master, Request::new(code)).await.map(|(body, _)| body)
}

async fn call<T: DeserializeOwned>(client: &Client, master: &str, request: Request) -> Result<(T, Response), String> {
    let response = client.call(master, request, TIMEOUT).await.map_err(|error| error.to_string())?;
    Ok((body_of(&response)?, response))
}

pub(super) fn check_success(response: &Response) -> Result<(), String> {
    if response.is_success() {
        return Ok(());
    }
    Err(format!("the request was rejected with {}: {}", response.code, response.remark.as_deref().unwrap_or_default()))
}

pub(super) fn body_of<T: DeserializeOwned>(response: &Response) -> Result<T, String> {
    check_success(response)?;
    // An empty body means an empty table, for example from a broker that never had a delayed message.
    let body = if response.body.is_empty() { b"{}" as &[u8] } else { &response.body };
    json::from_slice(body).map_err(|error| format!("cannot parse the response: {error}"))
}
