//! The consumer offsets, with their history and their pending resets.

use std::collections::BTreeSet;

use raptormq_protocol::body::ConsumerOffsetSerializeWrapper;
use raptormq_protocol::change_log::Delta;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::json;

use super::declaration::{Bucket, CustomFile, Declaration, File, Journal, OnDeletion, Periodic, Polling};
use super::peer::Master;
use super::polling::{Fetched, Session};
use super::rows::{Feed, RowAccess, Rows, decode, decode_keys, encode};
use super::{CopyError, State, offset_sync};
use crate::consume::start_log;
use crate::metadata::history_files;
use crate::metadata::offsets::{Offsets, row_keys, split_key};
use crate::metadata::persister::Table;

pub(crate) const OFFSETS: Declaration = Declaration {
    name: "offsets",
    file: File::Custom(CustomFile {
        id: Table::Offsets,
        write: |state| {
            let core = state.core;
            let offsets_written = history_files::write(&core.persister, &core.offsets);
            let lite_offsets_written = core.lite_offsets.persist(&core.store);
            offsets_written.and(lite_offsets_written)
        },
        periodic: Some(Periodic {
            interval: |all| all.offsets,
            take_dirty: |state| {
                let core = state.core;
                core.offsets.take_dirty() || core.lite_offsets.is_unsaved()
            },
        }),
        is_written_at_stop: true,
    }),
    journal: Journal::Rows(RowAccess {
        read: |state| encode(state.core.offsets.snapshot().offset_table),
        apply: |state, rows| {
            state.core.offsets.replace(decode(rows)?);
            Ok(())
        },
        version: None,
        feed: Some(Feed {
            revision: |core| core.offsets.revision(),
            read: |core, old| {
                let (Delta { changed, removed }, _) = core.offsets.compared_changes_since(old)?;
                Some(encode(changed).map(|changed| Delta { changed, removed }))
            },
            apply: |core, rows, keys| {
                let keys = keys.iter().flat_map(|key| row_keys(key)).collect();
                core.offsets.apply(decode_keys(rows, &keys)?);
                Ok(())
            },
        }),
        is_handed_over: true,
        is_perishable: false,
    }),
    polling: Polling::Request(RequestCode::GET_ALL_CONSUMER_OFFSET, |master, session| {
        Box::pin(offset_sync::copy(master, session))
    }),
    bucket: Bucket::File(|state| json::to_pretty(&for_restore(state))),
    topic_deleted: OnDeletion::Change("removed", |state, topic| state.core.offsets.remove_topic(topic)),
    group_deleted: OnDeletion::Change("removed with `cleanOffset`", |state, group| {
        if group.with_offsets {
            start_log::cancel(state.core, &group.name);
            state.core.offsets.remove_group(&group.name);
            state.core.persister.changed(Table::Offsets);
        }
    }),
};

/// The offsets that are uploaded to the bucket. Pop checkpoints are not uploaded, so a restored group continues at its
/// oldest unacknowledged message.
fn for_restore(state: State<'_>) -> ConsumerOffsetSerializeWrapper {
    let mut offset_table = state.core.offsets.snapshot().offset_table;
    state.pops.for_each_open(|topic, group, queue_id, oldest| {
        let queues = offset_table.get_mut(format!("{topic}@{group}").as_str());
        if let Some(offset) = queues.and_then(|queues| queues.get_mut(&queue_id)) {
            *offset = oldest.min(*offset);
        }
    });

    // The version is left out, because idle consumers advance it by committing the same offsets.
    ConsumerOffsetSerializeWrapper { data_version: None, offset_table }
}

pub(crate) const HISTORY: Declaration = Declaration {
    name: "history",
    // A write of the offsets includes the history.
    file: File::Custom(CustomFile {
        id: history_files::HISTORY,
        write: |state| history_files::write_history(&state.core.persister, &state.core.offsets.histories),
        periodic: Some(Periodic {
            interval: |all| all.offsets,
            take_dirty: |state| state.core.offsets.histories.is_dirty(),
        }),
        is_written_at_stop: false,
    }),
    journal: Journal::Rows(RowAccess {
        read: |state| encode(state.core.offsets.histories.snapshot()),
        apply: |state, rows| {
            let histories = &state.core.offsets.histories;
            histories.apply(decode_keys(rows, &histories.differing_keys(rows))?);
            Ok(())
        },
        version: None,
        feed: Some(Feed {
            revision: |core| core.offsets.histories.revision(),
            read: |core, old| {
                let (Delta { changed, removed }, _) = core.offsets.histories.changes_since(old)?;
                Some(encode(changed).map(|changed| Delta { changed, removed }))
            },
            apply: |core, rows, keys| {
                core.offsets.histories.apply(decode_keys(rows, keys)?);
                Ok(())
            },
        }),
        is_handed_over: true,
        is_perishable: false,
    }),
    polling: Polling::With(OFFSETS.name),
    bucket: Bucket::No("it would not explain offsets that a restore moves"),
    topic_deleted: OnDeletion::With(OFFSETS.name),
    group_deleted: OnDeletion::With(OFFSETS.name),
};

const RESETS_NAME: &str = "resets";

/// The resets that running consumers have not been told of. Without this table, a consumer's next commit would undo
/// the reset. An outdated row moves a consumer to its group's committed offset once.
pub(super) const RESETS: Declaration = Declaration {
    name: RESETS_NAME,
    file: File::Rows(Table::RESETS),
    journal: Journal::Rows(RowAccess {
        read: |state| encode(state.core.offsets.resets()),
        apply: |state, rows| {
            state.core.offsets.replace_resets(&decode(rows)?);
            Ok(())
        },
        version: None,
        feed: None,
        is_handed_over: true,
        is_perishable: true,
    }),
    polling: Polling::Request(RequestCode::GET_TABLE_ROWS, |master, session| Box::pin(copy_resets(master, session))),
    bucket: Bucket::No("a late copy would repeat a reset"),
    topic_deleted: OnDeletion::With(OFFSETS.name),
    group_deleted: OnDeletion::With(OFFSETS.name),
};

/// Applies the master's rows only when they change. A consumer that reads here would otherwise go back after each copy.
async fn copy_resets(master: Master<'_>, session: &mut Session) -> Result<(), CopyError> {
    let offsets = &master.state.core.offsets;
    let known = match &session.resets {
        Some(rows) => rows.clone(),
        None => encode(offsets.resets()).map_err(CopyError::Resets)?,
    };

    let rows = match session.fetch_rows(master, RESETS_NAME, &known).await? {
        Fetched::Rows(rows) => rows,
        // A master that does not offer the table would never clear this slave's resets.
        Fetched::Unknown if !known.is_empty() => Rows::new(),
        Fetched::Unknown | Fetched::Unchanged => {
            session.resets = Some(known);
            return Ok(());
        }
    };

    session.resets = Some(adopt_resets(offsets, &known, &rows).map_err(CopyError::Resets)?);
    master.state.core.persister.changed(Table::RESETS);
    Ok(())
}

/// Applies the master's resets, and returns the rows that are now in effect. A reset that has arrived before its offset
/// is left out, so that the next copy fetches it again.
fn adopt_resets(offsets: &Offsets, known: &Rows, rows: &Rows) -> serde_json::Result<Rows> {
    let mut resets = decode::<BTreeSet<i32>>(rows)?;
    resets.retain(|key, queue_ids| {
        let Some((topic, group)) = split_key(key) else { return false };
        queue_ids.retain(|queue_id| offsets.get(group, topic, *queue_id).is_some());
        !queue_ids.is_empty()
    });

    if resets != decode(known)? {
        offsets.replace_resets(&resets);
    }
    encode(resets)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::offsets::QueueOffset;

    #[test]
    fn a_reset_that_arrives_before_its_offset_is_adopted_with_the_next_copy() {
        let offsets = Offsets::new(ConsumerOffsetSerializeWrapper::default(), 1, 1);
        let of_master = encode([("T@g".to_owned(), [0])]).unwrap();
        let known = adopt_resets(&offsets, &Rows::new(), &of_master).unwrap();
        assert!(known.is_empty());

        offsets.commit("g", "T", QueueOffset::new(0, 4), 1);
        adopt_resets(&offsets, &known, &of_master).unwrap();
        assert_eq!(offsets.progress("g", "T", 0).unwrap().take_reset(), Some(4));
    }
}
