//! Finding messages by key.

use std::io;
use std::ops::RangeInclusive;

use bytes::Bytes;
use raptormq_protocol::hash;

use crate::commit_log::ReadError;
use crate::index::KeyQuery;
use crate::store::Store;
use crate::write::properties::TAG_KEY_PREFIX;

/// The result of a query by key.
#[derive(Clone, Debug, Default)]
pub struct QueryResult {
    /// The records, in the order of the log. Only the hashes of keys were compared: the caller compares the keys.
    pub records: Vec<Bytes>,
    /// Store timestamp of the newest key of the index, in milliseconds.
    pub index_last_update_timestamp_ms: i64,
    /// Log offset of the newest key of the index.
    pub index_last_update_log_offset: i64,
}

impl Store {
    /// The log offsets of the newest records that may have this topic and key, newest first. Unlike [`Store::query`],
    /// this reads no record, ignores `maxMsgsNumBatch`, and includes records that are not confirmed yet.
    pub fn indexed_offsets(
        &self,
        topic: &str,
        key: &str,
        count_max: usize,
        stored_ms: RangeInclusive<i64>,
    ) -> io::Result<Vec<i64>> {
        Ok(self.shared.index.query(&key_query(topic, key, count_max, stored_ms))?.log_offsets)
    }

    /// Like [`Store::query`], by tag. It finds the messages that were stored with
    /// [tags indexed](crate::Preflight::set_index_tags), or by RocketMQ 5.5.
    pub fn query_by_tag(
        &self,
        topic: &str,
        tag: &str,
        count_max: usize,
        stored_ms: RangeInclusive<i64>,
    ) -> io::Result<QueryResult> {
        self.query(topic, &[TAG_KEY_PREFIX, tag].concat(), count_max, stored_ms)
    }

    /// Finds a topic's messages by key or unique key. Returns the newest ones within `stored_ms`, up to `count_max` and
    /// `maxMsgsNumBatch`.
    pub fn query(
        &self,
        topic: &str,
        key: &str,
        count_max: usize,
        stored_ms: RangeInclusive<i64>,
    ) -> io::Result<QueryResult> {
        let shared = &*self.shared;
        let count_max = count_max.min(shared.limits.query_count_max.get());
        let mut found = shared.index.query(&key_query(topic, key, count_max, stored_ms))?;
        // A key that a message has twice is in the index twice.
        found.log_offsets.sort_unstable();
        found.log_offsets.dedup();
        found.log_offsets.retain(|at| self.confirmed().is_none_or(|confirmed| *at < confirmed.value()));
        let mut records = Vec::with_capacity(found.log_offsets.len());
        for log_offset in found.log_offsets {
            match self.record(log_offset) {
                Ok(record) => records.push(record),
                Err(ReadError::Io(error)) => return Err(error),
                Err(ReadError::NotThere(_) | ReadError::Damaged { .. }) => {}
            }
        }
        Ok(QueryResult {
            records,
            index_last_update_timestamp_ms: found.last_timestamp_ms,
            index_last_update_log_offset: found.last_log_offset,
        })
    }
}

fn key_query(topic: &str, key: &str, count_max: usize, stored_ms: RangeInclusive<i64>) -> KeyQuery {
    let java_hash = hash::extend(hash::extend(hash::java_hash(topic), "#"), key);
    let (begin_ms, end_ms) = stored_ms.into_inner();
    KeyQuery { java_hash, begin_ms, end_ms, count_max }
}
