//! The state that a new master needs besides the messages: how each table is read at the master and applied elsewhere.

use std::collections::BTreeMap;

use raptormq_protocol::body::MessageRequestModeSerializeWrapper;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Result;
use serde_json::value::{RawValue, to_raw_value};

use crate::cluster::Cluster;
use crate::deferred::timer;
use crate::metadata::change_feed::Tracked;
use crate::metadata::persister;
use crate::pop::order::OrderTable;

/// The values of a table as JSON, by key.
pub(super) type Rows = BTreeMap<String, Box<RawValue>>;

pub(super) const TOPICS: &str = "topics";
pub(super) const GROUPS: &str = "groups";
pub(super) const OFFSETS: &str = "offsets";
pub(super) const HISTORY: &str = "history";

/// The tables that a slave cannot copy from a RocketMQ master.
pub(super) const UNKNOWN_TO_ROCKETMQ: [&str; 4] = ["resets", "popOrder", "locks", "deletedQueues"];

pub(super) struct Table {
    pub(super) name: &'static str,
    /// Whether the table changes only when [`Persister::rules`](crate::metadata::persister::Persister::rules) does.
    pub(super) is_rule: bool,
    pub(super) read: fn(&Cluster) -> Result<Rows>,
    pub(super) take: fn(&Cluster, &Rows) -> Result<()>,
}

pub(super) const TABLES: &[Table] = &[
    // Before the topics, so that a static topic never appears as an ordinary one.
    Table {
        name: "queueMappings",
        is_rule: true,
        read: |cluster| encode(cluster.core.topics.mappings.snapshot().topic_queue_mapping_info_map),
        take: |cluster, rows| {
            if cluster.core.topics.replace_mappings(decode(rows)?, cluster.core.now_ms()) {
                cluster.core.topics_changed();
            }
            Ok(())
        },
    },
    Table {
        name: TOPICS,
        is_rule: true,
        read: |cluster| encode(cluster.core.topics.content().0.topic_config_table),
        take: |cluster, rows| {
            cluster.core.topics.replace(&cluster.core.settings(), decode(rows)?, cluster.core.now_ms());
            cluster.core.topics_changed();
            Ok(())
        },
    },
    Table {
        name: GROUPS,
        is_rule: true,
        read: |cluster| encode(cluster.core.groups.content().0.subscription_group_table),
        take: |cluster, rows| {
            cluster.core.groups.replace(decode(rows)?, cluster.core.now_ms());
            cluster.core.persister.changed(persister::Table::Groups);
            Ok(())
        },
    },
    Table {
        name: "forbidden",
        is_rule: true,
        read: |cluster| encode(cluster.core.groups.forbidden().unwrap_or_default()),
        take: |cluster, rows| {
            cluster.core.groups.replace_forbidden(decode(rows)?, cluster.core.now_ms());
            cluster.core.persister.changed(persister::Table::Groups);
            Ok(())
        },
    },
    // A single row, so that a master without user management does not delete the other members' users.
    Table {
        name: "users",
        is_rule: true,
        read: |cluster| encode(cluster.core.access.control.users().as_deref().map(|users| ("all".to_owned(), users))),
        take: |cluster, rows| {
            let access = &cluster.core.access;
            decode(rows).map(|table| {
                for all in table.into_values() {
                    access.file.follow(&access.control, |users| *users = all);
                    access.file.note_initial(&access.control);
                }
            })
        },
    },
    Table {
        name: "requestModes",
        is_rule: false,
        read: |cluster| encode(cluster.core.request_modes.snapshot().message_request_mode_map),
        take: |cluster, rows| {
            let modes = MessageRequestModeSerializeWrapper { message_request_mode_map: decode(rows)? };
            if cluster.core.request_modes.copy_from_master(modes) {
                cluster.core.persister.changed(persister::Table::RequestModes);
            }
            Ok(())
        },
    },
    Table {
        name: OFFSETS,
        is_rule: false,
        read: |cluster| encode(cluster.core.offsets.snapshot().offset_table),
        take: |cluster, rows| decode(rows).map(|table| cluster.core.offsets.replace(table)),
    },
    Table {
        name: HISTORY,
        is_rule: false,
        read: |cluster| encode(cluster.core.offsets.histories.snapshot()),
        take: |cluster, rows| decode(rows).map(|table| cluster.core.offsets.histories.replace(table)),
    },
    Table {
        name: "resets",
        is_rule: false,
        read: |cluster| encode(cluster.core.offsets.resets()),
        take: |cluster, rows| decode(rows).map(|table| cluster.core.offsets.replace_resets(&table)),
    },
    Table {
        name: "popOrder",
        is_rule: false,
        read: |cluster| encode(cluster.pops.order_table().into_rows()),
        take: |cluster, rows| {
            decode(rows).map(|rows| cluster.pops.replace_order(&cluster.core.offsets, OrderTable::from_rows(rows)))
        },
    },
    Table {
        name: "delayOffsets",
        is_rule: false,
        read: |cluster| {
            encode(cluster.deferred.schedule.progress().map(|(level, offset, _)| (level.to_string(), offset)))
        },
        take: |cluster, rows| {
            decode::<i64>(rows)
                .map(|table| cluster.deferred.schedule.replace(|level| table.get(&level.to_string()).copied()))
        },
    },
    Table {
        name: "timer",
        is_rule: false,
        read: |cluster| encode([("progress".to_owned(), timer::progress(&cluster.deferred))]),
        take: |cluster, rows| {
            decode(rows).map(|table| {
                table
                    .into_values()
                    .for_each(|(queue_offset, read_ms)| timer::take_progress(&cluster.deferred, queue_offset, read_ms))
            })
        },
    },
    Table {
        name: "locks",
        is_rule: false,
        read: |cluster| encode(cluster.consumers.locks.holders(cluster.core.now_ms())),
        take: |cluster, rows| decode(rows).map(|table| cluster.consumers.locks.replace(table, cluster.core.now_ms())),
    },
    Table {
        name: "deletedTopics",
        is_rule: false,
        read: |cluster| encode(cluster.core.deleted_topics.snapshot()),
        take: |cluster, rows| {
            if cluster.core.deleted_topics.replace(decode(rows)?) {
                cluster.core.persister.changed(persister::Table::DeletedTopics);
            }
            Ok(())
        },
    },
    Table {
        name: "deletedQueues",
        is_rule: false,
        read: |cluster| {
            encode(cluster.elected.iter().flat_map(|elected| elected.deletions.snapshot(&cluster.core.store)))
        },
        take: |cluster, rows| {
            cluster.elected.iter().try_for_each(|elected| decode(rows).map(|all| elected.deletions.replace(all)))
        },
    },
];

pub(super) fn encode<T: Serialize>(table: impl IntoIterator<Item = (String, T)>) -> Result<Rows> {
    table.into_iter().map(|(key, value)| Ok((key, to_raw_value(&value)?))).collect()
}

fn decode<T: DeserializeOwned>(rows: &Rows) -> Result<BTreeMap<String, T>> {
    rows.iter().map(|(key, value)| Ok((key.clone(), serde_json::from_str(value.get())?))).collect()
}
