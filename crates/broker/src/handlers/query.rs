//! Message lookup by commit log offset (33) and by key or tag (12), and consume queue entries (321). Java:
//! `processor/QueryMessageProcessor.java`, `processor/AdminBrokerProcessor.java`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use raptormq_protocol::body::{ConsumeQueueData, QueryConsumeQueueResponseBody};
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::header::{
    IndexTypeHeader, QueryConsumeQueueRequestHeader, QueryMessageRequestHeader, QueryMessageResponseHeader,
    ViewMessageRequestHeader,
};
use raptormq_protocol::json;
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::record::RecordView;
use raptormq_remoting::Output;
use raptormq_store::{Extension, IndexKey, Queue, QueueEntry, Wait};

use super::call::{Call, Reply};
use super::store_reads;
use crate::access::sender::Sender;
use crate::access::{record_access, rejection};
use crate::base::failure::Failure;
use crate::base::responses;
use crate::broker::Broker;
use crate::consume::filter::registry::ConsumerFilter;
use crate::consume::filter::{Subscription, bloom};
use crate::core::Core;

/// The maximum number of entries in one response.
const ENTRIES_MAX: usize = 1 << 15;

/// A query by key that has waited this long for a thread does not wait for the bucket too. Otherwise a slow bucket
/// would delay the local results of all later queries without limit.
const QUEUED_MAX: Duration = Duration::from_secs(1);

/// Set to `true` for a query by unique key. Java: `MixAll.UNIQUE_MSG_QUERY_FLAG`.
const UNIQUE_KEY_QUERY: &str = "_UNIQUE_KEY_QUERY";
/// The `indexType` of a query by tag.
const TAG_INDEX: &str = "T";

/// VIEW_MESSAGE_BY_ID (33).
pub(crate) fn view_message(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: ViewMessageRequestHeader<'_>,
) -> Result<Reply, Failure> {
    let (log_offset, sender) = (header.offset, Sender::of(&broker.core, call.incoming())?);
    let comparison = sender.slave_comparison(&broker.core, call.incoming());
    let pools = &broker.consumers.read_pools;
    Ok(call.respond_later(broker, pools.for_record(&broker.core.store, log_offset, &pools.queries), move |broker| {
        // A slave's last record may have expired, or belong to a deleted topic.
        let compared = comparison.and_then(|_| broker.core.store.local_record(log_offset).ok());
        match compared.map_or_else(|| store_reads::record_at(&broker.core, log_offset), |record| Ok(Some(record)))? {
            Some(record) => {
                if !comparison.is_some_and(|comparison| comparison.is_exempt(&broker.core, &record)) {
                    sender.may_read(&broker.core, &record)?;
                }
                Ok(move |to, out: &mut Output| responses::write_body(record, to, out))
            }
            None => Err(Failure::system(format!("can not find message by the offset, {log_offset}"))),
        }
    }))
}

/// QUERY_MESSAGE (12).
pub(crate) fn query_message(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: QueryMessageRequestHeader<'_>,
) -> Result<Reply, Failure> {
    check_topic(&broker.core, call, header.topic)?;
    let IndexTypeHeader { index_type } = call.request.header()?;
    let (count_max, is_tag) = match call.request.fields.get(UNIQUE_KEY_QUERY) {
        Some("true") => (broker.core.settings().store.default_query_max_num as usize, false),
        _ => (usize::try_from(header.max_num).unwrap_or(0), index_type == Some(TAG_INDEX)),
    };
    let times = header.begin_timestamp..=header.end_timestamp;
    let (topic, key) = (header.topic.to_owned(), header.key.to_owned());
    let received = Instant::now();
    Ok(call.respond_later(broker, &broker.consumers.read_pools.queries, move |broker| {
        let wanted = if is_tag { IndexKey::Tag(&key) } else { IndexKey::Key(&key) };
        let wait = if received.elapsed() < QUEUED_MAX { Wait::Yes } else { Wait::No };
        let found = broker.core.store.query_partly(&topic, wanted, count_max, times, wait);
        let (found, archive_error) = found.map_err(store_reads::disk_failure)?;
        let matching = found.records.into_iter().filter(|record| is_match(record, &topic, &key, is_tag));
        let records: Vec<Bytes> = matching.collect();
        if records.is_empty() {
            if let Some(error) = archive_error {
                return Err(store_reads::disk_failure(error));
            }
            let remark = match is_tag && !broker.core.settings().store.index_tags_enable {
                true => "tags are not indexed; set indexTagsEnable=true and restart the broker to index new messages",
                false => "can not find message, maybe time range not correct",
            };
            return Err(Failure::new(ResponseCode::QUERY_NOT_FOUND, remark));
        }
        let response = QueryMessageResponseHeader {
            index_last_update_timestamp: found.index_last_update_timestamp_ms,
            index_last_update_phyoffset: found.index_last_update_log_offset,
        };
        let remark = archive_error.map(|error| format!("the result is incomplete: {error}"));
        Ok(move |to, out: &mut Output| responses::write_remarked(&response, remark.as_deref(), records, to, out))
    }))
}

/// QUERY_CONSUME_QUEUE (321): the raw entries of a consume queue, starting at an offset.
pub(crate) fn query_consume_queue(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: QueryConsumeQueueRequestHeader<'_>,
) -> Result<Reply, Failure> {
    let (topic, queue_id, from) = (header.topic.unwrap_or_default(), header.queue_id.unwrap_or(0), header.index);
    check_topic(&broker.core, call, topic)?;
    let from = from.unwrap_or(0);
    let queue = broker.core.store.queue(topic, queue_id);
    let Some(queue) = queue.filter(|queue| (queue.min_offset()..queue.max_offset()).contains(&from)) else {
        let remark = format!("Index {from} of {queue_id}@{topic} is not exist!");
        call.out.respond(call.request, ResponseCode::SUCCESS, Some(&remark));
        return Ok(Reply::Done);
    };
    let mut body = QueryConsumeQueueResponseBody {
        min_queue_index: queue.min_offset(),
        max_queue_index: queue.max_offset(),
        ..QueryConsumeQueueResponseBody::default()
    };
    let mut group_filter = None;
    if let Some(group) = header.consumer_group {
        let subscription =
            broker.consumers.clients.consumer_group(group).and_then(|members| members.subscription(topic));
        let filter = broker.consumers.filters.get(topic, group);
        body.filter_data = Some(match (&subscription, &filter) {
            (None, _) => format!("{group}@{topic} is not online!"),
            // Tag filters are not registered.
            (Some(_), None) => "null".to_owned(),
            (Some(_), Some(filter)) => lossy(json::to_pretty(&filter.data(group, topic)).map_err(Failure::encoding)?),
        });
        body.subscription_data = subscription.as_ref().map(|subscription| subscription.data.clone());
        group_filter = subscription.map(|subscription| (subscription, filter));
    }
    let count = usize::try_from(header.count.unwrap_or(0)).unwrap_or(0).min(ENTRIES_MAX);
    let pools = &broker.consumers.read_pools;
    let is_archived = broker.core.store.has_archive() && from < queue.local_min_offset();
    Ok(call.json_later(broker, if is_archived { &pools.archive } else { &pools.admin }, move |broker| {
        let entries = broker.core.store.entries(&queue, from, count).map_err(store_reads::disk_failure)?;
        let to_data = |entry: &QueueEntry| queue_data(&broker.core, &queue, entry, group_filter.as_ref());
        body.queue_data = Some(entries.iter().map(to_data).collect());
        Ok(body)
    }))
}

fn check_topic(core: &Core, call: &Call<'_, '_>, topic: &str) -> Result<(), Failure> {
    record_access::check_topic(topic).inspect_err(|failure| rejection::log(core, call.incoming(), failure))
}

/// A group's subscription to a topic, and its SQL92 filter if it has one.
type GroupFilter = (Arc<Subscription>, Option<Arc<ConsumerFilter>>);

fn queue_data(
    core: &Core,
    queue: &Arc<Queue>,
    entry: &QueueEntry,
    group_filter: Option<&GroupFilter>,
) -> ConsumeQueueData {
    let mut data = ConsumeQueueData {
        physic_offset: entry.log_offset,
        physic_size: entry.size,
        tags_code: entry.tags_code,
        ..ConsumeQueueData::default()
    };
    match core.store.extension(queue, entry) {
        Ok(None) => {}
        Ok(Some(extension)) => {
            data.tags_code = extension.tags_code;
            data.eval = group_filter.is_some_and(|group_filter| may_want(group_filter, &extension));
            data.extend_data_json = json::to_vec(&ExtensionView::new(&extension)).ok().map(lossy);
            if !extension.bit_map.is_empty() {
                data.bit_map = Some(bloom::print(&extension.bit_map));
            }
        }
        Err(error) => {
            tracing::error!(?queue, %error, "cannot read a consume queue extension");
            data.msg = Some(format!("Cq extend not exist!addr: {}", entry.tags_code));
        }
    }
    data
}

/// Whether the message may match the group's filter, judging by the extension alone.
fn may_want((subscription, filter): &GroupFilter, extension: &Extension) -> bool {
    match filter {
        _ if subscription.data.is_tag_type() => subscription.filter.matches(extension.tags_code),
        Some(filter) => filter.may_want_stored(extension),
        None => true,
    }
}

/// A consume queue extension as shown to tools. Java: `store/ConsumeQueueExt.java`, `CqExtUnit`.
#[derive(serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct ExtensionView {
    #[serde(skip_serializing_if = "Option::is_none")]
    filter_bit_map: Option<String>,
    msg_store_time: i64,
    size: i16,
    tags_code: i64,
}

impl ExtensionView {
    fn new(extension: &Extension) -> ExtensionView {
        let bit_map = &extension.bit_map;
        ExtensionView {
            filter_bit_map: (!bit_map.is_empty()).then(|| BASE64_STANDARD.encode(bit_map)),
            msg_store_time: extension.store_timestamp_ms,
            size: extension.size,
            tags_code: extension.tags_code,
        }
    }
}

fn lossy(text: Vec<u8>) -> String {
    String::from_utf8_lossy(&text).into_owned()
}

/// Whether the message has this topic, and this key or tag. The index compares only hashes.
fn is_match(record: &[u8], topic: &str, key: &str, is_tag: bool) -> bool {
    let Some(view) = RecordView::parse(record).ok().filter(|view| view.topic == topic) else { return false };
    let text = view.properties();
    let properties = Properties(&text);
    if is_tag {
        return properties.get(name::TAGS) == Some(key);
    }
    properties.get(name::UNIQ_KEY) == Some(key)
        || properties.get(name::KEYS).is_some_and(|keys| keys.split(' ').any(|own| own == key))
}
