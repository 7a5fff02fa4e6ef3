//! The topics, and the queue mappings of static topics.

use std::collections::BTreeMap;

use raptormq_protocol::body::{DataVersion, TopicConfig, TopicConfigAndMappingSerializeWrapper};
use raptormq_protocol::change_log::Delta;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::GetAllTopicConfigRequestHeader;
use raptormq_protocol::json;
use raptormq_remoting::{Client, Request, Response};

use super::State;
use super::changes::Cursor;
use super::declaration::{Bucket, CustomFile, Declaration, File, Journal, OnDeletion, Polling};
use super::deletions::follower;
use super::deletions::queue_types::{self, Authority};
use super::error::{CopyError, TooManyPages};
use super::peer::{Master, PAGE, PAGES_MAX, call, text_of, total_of};
use super::rows::{Feed, RowAccess, decode, decode_keys, encode, rules};
use crate::core::Core;
use crate::metadata::change_feed::Tracked;
use crate::metadata::persister::Table;

pub(super) const QUEUE_MAPPINGS: Declaration = Declaration {
    name: "queueMappings",
    file: File::With(Table::QueueMappings.file_name(), TOPICS.name),
    journal: Journal::Rows(RowAccess {
        read: |state| encode(state.core.topics.mappings.snapshot().topic_queue_mapping_info_map),
        apply: |state, rows| {
            if state.core.topics.replace_mappings(decode(rows)?, state.core.now_ms()) {
                state.core.topics_changed();
            }
            Ok(())
        },
        version: Some(version),
        feed: None,
        is_handed_over: true,
        is_perishable: false,
    }),
    polling: Polling::With(TOPICS.name),
    bucket: Bucket::File(|state| json::to_pretty(&state.core.topics.mappings.snapshot())),
    topic_deleted: OnDeletion::With(TOPICS.name),
    group_deleted: OnDeletion::Unrelated,
};

pub(crate) const TOPICS: Declaration = Declaration {
    name: "topics",
    file: File::Custom(CustomFile {
        id: Table::Topics,
        write: |state| {
            let Core { topics, persister, .. } = state.core;
            topics.mappings.save(|file| persister.replace(Table::QueueMappings, file))?;
            persister.write_logged(Table::Topics, topics)
        },
        periodic: None,
        is_written_at_stop: true,
    }),
    journal: Journal::Rows(RowAccess {
        read: |state| encode(state.core.topics.content().0.topic_config_table),
        apply: |state, rows| {
            state.core.topics.replace(&state.core.settings(), decode(rows)?, state.core.now_ms());
            state.core.topics_changed();
            correct_queue_types(state.core, rows.keys())
        },
        version: Some(version),
        feed: Some(Feed {
            revision: |core| core.topics.revision(),
            read: |core, old| {
                let (Delta { changed, removed }, _) = core.topics.changes_since(old)?;
                Some(encode(changed.topic_config_table).map(|changed| Delta { changed, removed }))
            },
            apply: |core, rows, keys| {
                core.topics.apply(&core.settings(), decode_keys(rows, keys)?, core.now_ms());
                core.topics_changed();
                correct_queue_types(core, keys.iter())
            },
        }),
        is_handed_over: true,
        is_perishable: false,
    }),
    polling: Polling::Request(RequestCode::GET_ALL_TOPIC_CONFIG, |master, session| {
        Box::pin(follower::with_topics(master, &mut session.deletions, copy(master, &mut session.topics)))
    }),
    bucket: Bucket::File(|state| json::to_pretty(&state.core.topics.content().0)),
    topic_deleted: OnDeletion::Primary("removed"),
    group_deleted: OnDeletion::Primary("its pop retry topics are removed with `cleanOffset`"),
};

/// The log may have records of a later topic than the one that the journal has reached.
fn correct_queue_types<'a>(core: &Core, topics: impl Iterator<Item = &'a String>) -> serde_json::Result<()> {
    for topic in topics {
        queue_types::correct(core, topic, Authority::Records).map_err(serde_json::Error::io)?;
    }
    Ok(())
}

/// The topics' own count is needed, because a change is reported to the persister only after it has taken effect.
fn version(state: State<'_>) -> u64 {
    rules(state) + state.core.topics.revision().change_count
}

async fn copy(Master { state, client, address: master, .. }: Master<'_>, cursor: &mut Cursor) -> Result<(), CopyError> {
    let core = state.core;
    let known = core.topics.version();
    let request = cursor.add_to(Request::new(RequestCode::GET_ALL_TOPIC_CONFIG), known);
    let fetched = fetch_with(client, master, request, |first_page| {
        // RocketMQ also changes the mappings without changing the version of the topics.
        let is_remapped = adopt_mappings(core, first_page);
        is_remapped || first_page.data_version != known
    });
    let Some((all, version, response)) = fetched.await? else { return Ok(()) };

    let count = all.len();
    if let Some(removed) = cursor.advance(&response, version)? {
        core.topics.copy_changes(Delta { changed: all, removed }, known, version);
        core.topics_changed();
    } else if core.topics.copy_from_master(all, version) {
        tracing::info!(master, count, "copied topics from the master");
        core.topics_changed();
    }
    Ok(())
}

/// Takes the master's queue mappings, which are all in the first page. Returns whether they have changed.
fn adopt_mappings(core: &Core, first_page: &mut TopicConfigAndMappingSerializeWrapper) -> bool {
    let mappings = std::mem::take(&mut first_page.topic_queue_mapping_detail_map);
    let has_changed = core.topics.replace_mappings(mappings, core.now_ms());
    if has_changed {
        core.topics_changed();
    }
    has_changed
}

/// All topics of another broker; `None` if `is_wanted` rejects the first page.
pub(crate) async fn fetch(
    client: &Client,
    address: &str,
    is_wanted: impl Fn(&mut TopicConfigAndMappingSerializeWrapper) -> bool,
) -> Result<Option<(BTreeMap<String, TopicConfig>, DataVersion)>, CopyError> {
    let fetched = fetch_with(client, address, Request::new(RequestCode::GET_ALL_TOPIC_CONFIG), is_wanted).await?;
    Ok(fetched.map(|(all, version, _)| (all, version)))
}

/// Like [`fetch`], and also returns the last response.
async fn fetch_with(
    client: &Client,
    address: &str,
    request: Request,
    is_wanted: impl Fn(&mut TopicConfigAndMappingSerializeWrapper) -> bool,
) -> Result<Option<(BTreeMap<String, TopicConfig>, DataVersion, Response)>, CopyError> {
    let mut all = BTreeMap::new();
    let mut version: Option<DataVersion> = None;

    for _ in 0..PAGES_MAX {
        let text = version.map(text_of).transpose()?;
        let header = GetAllTopicConfigRequestHeader {
            topic_seq: Some(i32::try_from(all.len()).unwrap_or(i32::MAX)),
            data_version: text.as_deref(),
            max_topic_num: Some(PAGE),
        };
        let request = request.clone().header(&header);
        let (mut page, response): (TopicConfigAndMappingSerializeWrapper, _) = call(client, address, request).await?;

        if version.is_none() && !is_wanted(&mut page) {
            return Ok(None);
        }
        if version.is_some_and(|version| version != page.data_version) {
            // The table changed, so the broker restarted at the first page.
            all.clear();
        }
        version = Some(page.data_version);

        let is_empty = page.topic_config_table.is_empty();
        all.extend(page.topic_config_table);

        // A broker that sends no total does not support paging, so this is the whole table.
        let total = total_of(&response, "totalTopicNum");
        if is_empty || total.is_none_or(|total| all.len() >= total) {
            return Ok(Some((all, page.data_version, response)));
        }
    }
    Err(TooManyPages::Topics.into())
}
