//! Moves open transactions from RocketMQ's RocksDB half topic to the ordinary one, where they are checked.

use std::collections::HashMap;
use std::io;

use raptormq_protocol::collections::DynSort;
use raptormq_protocol::message::properties::{self, Properties, name};
use raptormq_protocol::message::record::RecordView;
use raptormq_protocol::names::TRANS_HALF_TOPIC;
use raptormq_store::NewMessage;

use super::writer::Writer;
use crate::rocketmq_store::rocksdb::messages::{HALF_TOPIC, Messages, OP_TOPIC};

/// Finds the open transactions in a scan of the commit log. The database lags behind the log, so it only tells which
/// ones RocketMQ has given up.
pub(super) struct OpenTransactions<'a> {
    database: &'a Messages,
    /// The log offset of the half message and its number of checks, by topic and unique key. A half message that its
    /// producer sent twice is one transaction.
    open: HashMap<(String, String), (i64, i32)>,
}

impl<'a> OpenTransactions<'a> {
    pub(super) fn new(database: &'a Messages) -> OpenTransactions<'a> {
        OpenTransactions { database, open: HashMap::new() }
    }

    /// Takes the next record of the log, of any topic.
    pub(super) fn visit(&mut self, record: &RecordView<'_>) {
        // A commit precedes its op message, and an earlier import may have moved the half message.
        let is_commit = record.prepared_transaction_offset != 0;
        let may_end = !self.open.is_empty() && (is_commit || matches!(record.topic, OP_TOPIC | TRANS_HALF_TOPIC));
        if record.topic != HALF_TOPIC && !may_end {
            return;
        }
        let text = record.properties();
        let property = |name| Properties(&text).get(name);
        let Some(key) = property(name::TRANSACTION_ID).or_else(|| property(name::UNIQ_KEY)) else { return };
        let id = (property(name::REAL_TOPIC).unwrap_or(record.topic).to_owned(), key.to_owned());
        if record.topic != HALF_TOPIC {
            self.open.remove(&id);
            return;
        }
        let unlisted = (Some(record.log_offset) > self.database.last_half).then_some(0);
        if let Some(checks) = self.database.checks.get(&id).copied().or(unlisted) {
            self.open.insert(id, (record.log_offset, checks));
        }
    }

    pub(super) fn count(&self) -> usize {
        self.open.len()
    }

    pub(super) fn append(&self, writer: &mut Writer<'_>) -> io::Result<()> {
        let mut open: Vec<(i64, i32)> = self.open.values().copied().collect();
        open.dyn_sort();
        for (log_offset, checks) in open {
            let record = writer.store.record(log_offset).map_err(io::Error::other)?;
            let half = RecordView::parse(&record).map_err(io::Error::other)?;
            let checks = (checks > 0).then(|| checks.to_string());
            let text = properties::changed(&half.properties(), &[(name::TRANSACTION_CHECK_TIMES, checks.as_deref())]);
            writer.put(TRANS_HALF_TOPIC, &NewMessage::again(&half, &[&text]))?;
        }
        Ok(())
    }
}
