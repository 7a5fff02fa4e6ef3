//! Timers, open transactions and the index, which RocketMQ 5.4 and later can keep in one database. Java:
//! `store/rocksdb/MessageRocksDBStorage.java`.

use std::collections::HashMap;
use std::io;

use bytes::Buf as _;
use raptormq_store::timer::Progress;

use super::database::{Database, number, text};
use crate::rocketmq_store::Inspection;

pub(super) const DIRECTORY: &str = "rocksdbstore";

/// With transactions in RocksDB, these topics replace the ordinary ones.
pub(in crate::rocketmq_store) const HALF_TOPIC: &str = "RMQ_SYS_ROCKSDB_TRANS_HALF_TOPIC";
pub(in crate::rocketmq_store) const OP_TOPIC: &str = "RMQ_SYS_ROCKSDB_TRANS_OP_HALF_TOPIC";

const TIMERS: &str = "timer";
const TRANSACTIONS: &str = "trans";
const INDEX: &str = "default";

/// What the database is used for. RocketMQ always creates it, and normally leaves it empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::rocketmq_store) struct Uses {
    pub(in crate::rocketmq_store) timers: bool,
    pub(in crate::rocketmq_store) transactions: bool,
    pub(in crate::rocketmq_store) index: bool,
}

pub(in crate::rocketmq_store) struct Messages {
    pub(in crate::rocketmq_store) uses: Uses,
    /// How far the timer topic was read, and the first slot that was not delivered.
    pub(in crate::rocketmq_store) timer_progress: Progress,
    /// Timers that are pending although the commit log no longer has their messages.
    pub(in crate::rocketmq_store) expired_timer_count: usize,
    /// The number of checks of each open transaction, by topic and unique key.
    pub(in crate::rocketmq_store) checks: HashMap<(String, String), i32>,
    /// The log offset of the last half message that `checks` covers.
    pub(in crate::rocketmq_store) last_half: Option<i64>,
}

impl Uses {
    pub(in crate::rocketmq_store) fn read(inspection: &Inspection<'_>) -> io::Result<Uses> {
        let files = inspection.disk.list(&inspection.root.join(DIRECTORY))?;
        let has_data =
            files.iter().any(|file| file.name.ends_with(".sst") || file.name.ends_with(".log") && file.len > 0);
        let database = has_data.then(|| inspection.open(DIRECTORY)).transpose()?;
        let has =
            |family: &str| database.as_ref().map_or(Ok(false), |of| of.is_empty(family).map(|is_empty| !is_empty));
        let mut uses = Uses { timers: has(TIMERS)?, transactions: has(TRANSACTIONS)?, index: has(INDEX)? };
        // RocketMQ buffers its writes to this database for minutes, so a kill may lose all of them.
        if !inspection.was_clean() && !inspection.has_run_last() {
            let (config, store) = (&inspection.settings.store, inspection.store);
            uses.timers |= config.timer_rocksdb_enable || store.has_timers_outside_wheel()?;
            uses.transactions |= config.trans_rocksdb_enable || !store.queues_of(HALF_TOPIC).is_empty();
            uses.index |= config.index_rocksdb_enable;
        }
        Ok(uses)
    }

    pub(in crate::rocketmq_store) fn names(self) -> Vec<&'static str> {
        let all = [(self.timers, "timers"), (self.transactions, "transactions"), (self.index, "an index")];
        all.into_iter().filter_map(|(is_used, name)| is_used.then_some(name)).collect()
    }
}

impl Messages {
    pub(in crate::rocketmq_store) fn read(inspection: &Inspection<'_>) -> io::Result<Messages> {
        let database = inspection.open(DIRECTORY)?;
        let mut messages = Messages {
            uses: Uses::read(inspection)?,
            timer_progress: Progress { queue_offset: 0, read_ms: i64::MAX },
            expired_timer_count: 0,
            checks: HashMap::new(),
            last_half: None,
        };
        // A converted DLedger store has no checkpoint yet, and its messages have new log offsets.
        let is_converted = inspection.modified_ms("checkpoint")?.is_none();
        messages.read_timers(&database, if is_converted { 0 } else { inspection.store.log_min_offset() })?;
        database.read(TRANSACTIONS, "an open transaction", |key, value| messages.add_transaction(key, value))?;
        Ok(messages)
    }

    fn read_timers(&mut self, database: &Database, log_min: i64) -> io::Result<()> {
        // The entries before this time are delivered. They are deleted half an hour later.
        let mut delivered_until_ms = 0;
        database.read(TIMERS, "a checkpoint", |key, value| {
            match key {
                b"timeline_checkpoint" => delivered_until_ms = number(value)?,
                b"sys_topic_scan_offset_checkpoint" => self.timer_progress.queue_offset = number(value)?,
                _ => {}
            }
            Some(())
        })?;
        database.read(TIMERS, "a timer", |mut key, value| {
            if key.ends_with(b"_checkpoint") && number(value).is_some() {
                return Some(());
            }
            let (due_ms, log_offset) = (key.try_get_i64().ok()?, number(value.get(size_of::<i32>()..)?)?);
            if due_ms >= delivered_until_ms {
                self.timer_progress.read_ms = self.timer_progress.read_ms.min(due_ms);
                self.expired_timer_count += usize::from(log_offset < log_min);
            }
            Some(())
        })
    }

    fn add_transaction(&mut self, key: &[u8], mut value: &[u8]) -> Option<()> {
        if key == b"lastOffsetPy" {
            self.last_half = Some(number(value)?);
            return Some(());
        }
        let names = text(key.get(size_of::<i64>()..)?)?;
        let (topic, unique_key) = names.strip_prefix('@')?.split_once('@')?;
        self.checks.insert((topic.to_owned(), unique_key.to_owned()), value.try_get_i32().ok()?);
        Some(())
    }
}
