//! What is remembered of deleted topics.

use raptormq_protocol::json;

use super::declaration::{Bucket, CustomFile, Declaration, File, Journal, OnDeletion, Periodic, Polling};
use super::rows::{RowAccess, decode, encode};
use crate::consume::recreated_topics;
use crate::metadata::persister::Table;

/// The consumers that still have offsets of a deleted topic.
pub(super) const READERS: Declaration = Declaration {
    name: "deletedTopics",
    file: File::Custom(CustomFile {
        id: Table::DeletedTopics,
        write: |state| state.core.persister.replace(Table::DeletedTopics, &state.core.deleted_topics.snapshot()),
        periodic: Some(Periodic {
            interval: |all| all.offsets,
            take_dirty: |state| state.core.deleted_topics.expire(state.core.now_ms()),
        }),
        is_written_at_stop: false,
    }),
    journal: Journal::Rows(RowAccess {
        read: |state| encode(state.core.deleted_topics.snapshot()),
        apply: |state, rows| {
            if state.core.deleted_topics.replace(decode(rows)?) {
                state.core.persister.changed(Table::DeletedTopics);
            }
            Ok(())
        },
        version: None,
        feed: None,
        is_handed_over: true,
        is_perishable: false,
    }),
    polling: Polling::Rows,
    bucket: Bucket::File(|state| json::to_pretty(&state.core.deleted_topics.snapshot())),
    topic_deleted: OnDeletion::Change("its readers are added", |state, topic| {
        recreated_topics::note_readers(state.consumers, topic)
    }),
    group_deleted: OnDeletion::Change("removed with `cleanOffset`", |state, group| {
        if group.with_offsets && state.core.deleted_topics.forget_group(&group.name) {
            state.core.persister.changed(Table::DeletedTopics);
        }
    }),
};

/// The deletions that all members of a group with elections carry out.
pub(super) const QUEUES: Declaration = Declaration {
    name: "deletedQueues",
    file: File::No("only with elections"),
    journal: Journal::Rows(RowAccess {
        read: |state| encode(state.deletions.iter().flat_map(|deletions| deletions.snapshot(&state.core.store))),
        apply: |state, rows| state.deletions.map_or(Ok(()), |deletions| decode(rows).map(|all| deletions.replace(all))),
        version: None,
        feed: None,
        is_handed_over: false,
        is_perishable: true,
    }),
    polling: Polling::No("only with elections"),
    bucket: Bucket::No("the catalog records deletions"),
    topic_deleted: OnDeletion::Primary("added"),
    group_deleted: OnDeletion::Unrelated,
};
