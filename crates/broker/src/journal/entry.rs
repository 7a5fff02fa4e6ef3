//! An entry of the journal, and the records that it is stored in. `docs/internals/formats.md` describes them.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use raptormq_protocol::hash::java_hash;
use raptormq_protocol::message::properties::{self, name};
use raptormq_protocol::message::record::RecordView;
use raptormq_store::{NewMessage, PutStatus, Queue, QueueEntry, Store};
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;

use crate::core::Core;
use crate::tables::rows::Rows;

/// The maximum body size of a record.
pub(super) const PART_BYTES_MAX: u64 = 256 << 10;

/// By table.
pub(super) type Entry = BTreeMap<String, EntryRows>;
/// By key: the value as JSON, or `None` for a deleted row.
pub(super) type EntryRows = BTreeMap<String, Option<Box<RawValue>>>;

/// The type of an entry. It is stored as the tag of the entry's last record, so an entry whose end was truncated is
/// never read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Snapshot,
    Changes,
}

impl Kind {
    fn tags(self) -> &'static str {
        match self {
            Kind::Snapshot => "SNAPSHOT",
            Kind::Changes => "CHANGES",
        }
    }
}

/// The last record of an entry.
#[derive(Clone, Copy, Debug)]
pub(super) struct LastRecord {
    pub(super) kind: Kind,
    pub(super) queue_offset: i64,
    pub(super) log_offset: i64,
}

/// Where an entry begins in the log, and the size of its records.
#[derive(Clone, Copy, Debug)]
pub(super) struct Extent {
    pub(super) log_offset: i64,
    pub(super) bytes: i64,
}

/// Serializes as the rows that the base has after the changes, or without a base as the changes.
pub(super) struct Overlay<'a> {
    base: Option<&'a Rows>,
    changes: &'a EntryRows,
}

impl Serialize for Overlay<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Some(base) = self.base else { return self.changes.serialize(serializer) };
        let unchanged = base.iter().filter(|(key, _)| !self.changes.contains_key(*key));
        let changed = self.changes.iter().filter_map(|(key, value)| Some((key, value.as_ref()?)));
        serializer.collect_map(unchanged.chain(changed))
    }
}

/// The entry in which each table of `bases` also has its unchanged rows.
pub(super) fn with_bases<'a>(entry: &'a Entry, bases: &BTreeMap<&str, &'a Rows>) -> BTreeMap<&'a str, Overlay<'a>> {
    let mut tables = BTreeMap::new();
    for (name, changes) in entry {
        tables.insert(name.as_str(), Overlay { base: bases.get(name.as_str()).copied(), changes });
    }
    tables
}

pub(super) fn apply_changes(rows: &mut Rows, changes: EntryRows) {
    if rows.is_empty() {
        // This needs no search for each row.
        *rows = changes.into_iter().filter_map(|(key, value)| Some((key, value?))).collect();
        return;
    }

    for (key, value) in changes {
        match value {
            Some(value) => rows.insert(key, value),
            None => rows.remove(&key),
        };
    }
}

/// Appends an entry and returns the log offset of its first record, so that a snapshot that spans two files is written
/// again. For an entry larger than half a file, that could repeat forever, so the last record's offset is returned.
pub(super) fn append(core: &Core, queue: &Arc<Queue>, kind: Kind, entry: &impl Serialize) -> io::Result<i64> {
    let text = serde_json::to_vec(entry)?;
    let config = &core.settings().store;
    let part_bytes = PART_BYTES_MAX.min(config.max_message_size.into()).min(config.mapped_file_size_commit_log / 4);
    let is_huge = text.len() as u64 > config.mapped_file_size_commit_log / 2;
    let parts = text.chunks(part_bytes as usize);
    let count = parts.len();
    let (mut staging, mut log_offset) = (core.store.staging(), 0);
    for (number, body) in parts.enumerate() {
        let mut tags = String::new();
        if number + 1 == count {
            properties::append(&mut tags, name::TAGS, kind.tags());
        }
        let (flag, pieces) = (i32::try_from(number).map_err(io::Error::other)?, [tags.as_str()]);
        let message = NewMessage { flag, ..core.system_message(body, &pieces) };
        // Append one at a time: no part may follow a rejected one.
        staging.clear();
        let slot = staging.put(queue, &message).map_err(io::Error::other)?;
        core.store.append_to_reserve(&mut staging);
        match staging.placed(slot) {
            placed if placed.status != PutStatus::PutOk => return Err(io::Error::other(placed.status.name())),
            placed if number == 0 || is_huge => log_offset = placed.log_offset,
            _ => {}
        }
    }
    Ok(log_offset)
}

/// The entries that end at these queue offsets, from the last snapshot on.
pub(super) fn since_snapshot(store: &Store, queue: &Arc<Queue>, offsets: Range<i64>) -> io::Result<Vec<LastRecord>> {
    let mut found = Vec::new();
    for queue_offset in offsets.rev() {
        let queue_entry = queue_entry_at(store, queue, queue_offset)?;
        let tags_code =
            store.extension(queue, &queue_entry)?.map_or(queue_entry.tags_code, |extension| extension.tags_code);
        let is_tagged = |kind: &Kind| i64::from(java_hash(kind.tags())) == tags_code;
        let Some(kind) = [Kind::Snapshot, Kind::Changes].into_iter().find(is_tagged) else { continue };
        found.push(LastRecord { kind, queue_offset, log_offset: queue_entry.log_offset });
        if kind == Kind::Snapshot {
            break;
        }
    }
    found.reverse();
    Ok(found)
}

/// Reads the entry that ends with `last`. Returns `None` if its beginning was deleted with an old log file.
pub(super) fn read(store: &Store, queue: &Arc<Queue>, last: LastRecord) -> io::Result<Option<Entry>> {
    let mut parts = Vec::new();
    for queue_offset in (queue.min_offset()..=last.queue_offset).rev() {
        let log_offset = queue_entry_at(store, queue, queue_offset)?.log_offset;
        if log_offset < store.log_min_offset() {
            break;
        }
        let record = store.local_record(log_offset).map_err(io::Error::other)?;
        let view = RecordView::parse(&record).map_err(io::Error::other)?;
        if !view.crc_matches() {
            return Err(io::Error::other(format!("the record at log offset {log_offset} is corrupt")));
        }
        parts.push(record.slice_ref(view.body));
        if view.flag == 0 {
            parts.reverse();
            return Ok(Some(serde_json::from_slice(&parts.concat())?));
        }
    }
    Ok(None)
}

/// The extent of the entry that ends with `last`. Returns `None` if its beginning was deleted with an old log file.
pub(super) fn extent(store: &Store, queue: &Arc<Queue>, last: LastRecord) -> io::Result<Option<Extent>> {
    if last.log_offset < store.log_min_offset() {
        return Ok(None);
    }

    let record = store.local_record(last.log_offset).map_err(io::Error::other)?;
    let part_number = RecordView::parse(&record).map_err(io::Error::other)?.flag;
    let first = last.queue_offset - i64::from(part_number);
    if first < queue.min_offset() {
        return Ok(None);
    }

    let log_offset = queue_entry_at(store, queue, first)?.log_offset;
    if log_offset < store.log_min_offset() {
        return Ok(None);
    }

    let mut bytes = 0;
    for queue_offset in first..=last.queue_offset {
        bytes += i64::from(queue_entry_at(store, queue, queue_offset)?.size);
    }
    Ok(Some(Extent { log_offset, bytes }))
}

fn queue_entry_at(store: &Store, queue: &Arc<Queue>, queue_offset: i64) -> io::Result<QueueEntry> {
    let queue_entry = store.entries(queue, queue_offset, 1)?.pop();
    queue_entry.ok_or_else(|| io::Error::other(format!("no consume queue entry at queue offset {queue_offset}")))
}
