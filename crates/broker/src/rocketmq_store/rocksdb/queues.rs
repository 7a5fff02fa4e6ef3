//! Where the consume queues end. Their entries are not read, because the commit log has the same facts. Java:
//! `store/queue/RocksDBConsumeQueueOffsetTable.java`.

use std::collections::BTreeMap;
use std::io;

use bytes::Buf as _;
use raptormq_protocol::names::CHECKPOINT_TOPIC;

use super::Source;
use super::database::{Database, number, skip, take_text};
use crate::rocketmq_store::Inspection;

pub(in crate::rocketmq_store) const DIRECTORIES: [&str; 2] = ["consumequeue", "consumequeue_rocksdb"];

/// The last message of a queue.
#[derive(Clone, Copy, Debug)]
pub(in crate::rocketmq_store) struct LastMessage {
    pub(in crate::rocketmq_store) log_offset: i64,
    pub(in crate::rocketmq_store) queue_offset: i64,
}

#[derive(Default)]
pub(in crate::rocketmq_store) struct QueueEnds {
    /// By topic and queue id.
    pub(in crate::rocketmq_store) queues: BTreeMap<(String, i32), LastMessage>,
    /// The log offset before which every record was dispatched.
    pub(in crate::rocketmq_store) dispatched: i64,
}

impl QueueEnds {
    pub(in crate::rocketmq_store) fn read(inspection: &Inspection<'_>, source: &Source) -> io::Result<QueueEnds> {
        QueueEnds::of_databases(source.directories.iter().map(|directory| inspection.open(directory)))
    }

    /// Reads the database that is further ahead, if there are two.
    pub(in crate::rocketmq_store) fn of_databases(
        databases: impl Iterator<Item = io::Result<Database>>,
    ) -> io::Result<QueueEnds> {
        let mut newest = QueueEnds::default();
        for database in databases {
            let mut ends = QueueEnds::default();
            let database = database?;
            database.read("offset", "the offsets of a queue", |key, value| ends.add(key, value))?;
            // The database has no write-ahead log, so a flush that the manifest lacks may have the only trace of an
            // expired queue. It does not count as dispatched, because an earlier flush may be incomplete.
            let dispatched = ends.dispatched;
            database.read_unlisted("offset", |key, value| _ = ends.add(key, value))?;
            ends.dispatched = dispatched;
            if ends.dispatched >= newest.dispatched {
                newest = ends;
            }
        }
        Ok(newest)
    }

    fn add(&mut self, mut key: &[u8], mut value: &[u8]) -> Option<()> {
        let len = key.try_get_u32().ok()?;
        skip(&mut key, &[1])?;
        let topic = take_text(&mut key, len as usize)?;
        if skip(&mut key, b"\x01min\x01").is_some() {
            return Some(());
        }
        skip(&mut key, b"\x01max\x01")?;
        match number(value).filter(|_| topic == CHECKPOINT_TOPIC) {
            Some(dispatched) => self.dispatched = dispatched,
            None => {
                let last = LastMessage { log_offset: value.try_get_i64().ok()?, queue_offset: number(value)? };
                let known = self.queues.entry((topic, key.try_get_i32().ok()?)).or_insert(last);
                if known.log_offset < last.log_offset {
                    *known = last;
                }
            }
        }
        Some(())
    }
}
