//! The consumers that still have offsets of a deleted topic.

use raptormq_protocol::json;

use crate::consume::recreated_topics;
use crate::metadata::persister::Table;
use crate::tables::declaration::{Bucket, CustomFile, Declaration, File, Journal, OnDeletion, Periodic, Polling};
use crate::tables::rows::{RowAccess, decode, encode};

pub(crate) const READERS: Declaration = Declaration {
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
        read: |state| {
            let mut table = state.core.deleted_topics.snapshot();
            // Without a journal, a slave may miss that a topic was created again.
            for readers in table.values_mut() {
                readers.is_certain &= state.core.role.is_elected();
            }
            encode(table)
        },
        apply: |state, rows| {
            if state.core.deleted_topics.replace(decode(rows)?) {
                state.core.persister.changed(Table::DeletedTopics);
            }
            Ok(())
        },
        version: Some(|state| state.core.deleted_topics.version()),
        feed: None,
        is_handed_over: true,
        is_perishable: false,
    }),
    polling: Polling::Rows,
    bucket: Bucket::File(|state| json::to_pretty(&state.core.deleted_topics.snapshot())),
    topic_deleted: OnDeletion::Change("its readers are added", |state, topic| {
        recreated_topics::note_deletion(state.core, topic, &recreated_topics::survey(state.consumers, topic))
    }),
    group_deleted: OnDeletion::Change("removed with `cleanOffset`", |state, group| {
        if group.with_offsets && state.core.deleted_topics.forget_group(&group.name) {
            state.core.persister.changed(Table::DeletedTopics);
        }
    }),
};
