//! Taking over a store of RocketMQ 5 without losing anything in silence.
//!
//! Before the store is changed, its data is searched for what this broker does not serve: [`timers`] that wait, [`pops`]
//! that were not acknowledged, and [`files`] of compaction, RocksDB and tiered storage. A start that would lose something
//! is refused. What RaptorMQ has run with before, or is told to ignore, is a warning.

mod files;
mod pops;
mod timers;

use std::io;
use std::path::Path;
use std::sync::Arc;

use raptormq_config::{BrokerRole, BrokerSettings, TERMINAL};
use raptormq_protocol::body::ConsumerOffsetSerializeWrapper;
use raptormq_protocol::message::record::RecordView;
use raptormq_store::disk::Disk;
use raptormq_store::{Clock, OpenError, Queue, Store, StoreOptions, Unfit, Unopened};

use self::pops::Pops;
use self::timers::Timers;
use crate::metadata::names::TIMER_TOPIC;

/// Messages that are kept in memory to be matched with acknowledgements and recalls. Further ones count as waiting.
const MATCHED_MAX: usize = 1 << 20;
/// Records at the end of a queue that are read where no more than a warning depends on them.
const RECENT_COUNT: i64 = 100_000;

/// Something in the store that is not served.
struct Unserved {
    /// What it is, how much, and in brackets how to save it.
    text: String,
    /// Log offset of its newest record; -1 when it is not in the log.
    log_offset: i64,
}

/// Messages that wait.
#[derive(Clone, Copy, Default)]
struct Waiting {
    count: u64,
    /// Of the newest record.
    log_offset: i64,
}

impl Waiting {
    fn add(&mut self, count: u64, log_offset: i64) {
        if count > 0 {
            *self = Waiting { count: self.count.saturating_add(count), log_offset: self.log_offset.max(log_offset) };
        }
    }

    fn unserved(self, noun: &str, rest: &str) -> Option<Unserved> {
        let Waiting { count, log_offset } = self;
        (count > 0).then(|| Unserved { text: format!("{} {rest}", counted(count, noun)), log_offset })
    }
}

/// The store that is judged.
struct Takeover<'a> {
    settings: &'a BrokerSettings,
    offsets: &'a ConsumerOffsetSerializeWrapper,
    store: &'a Unopened<'a>,
    disk: &'a dyn Disk,
    root: &'a Path,
    now_ms: i64,
    /// What lies before this log offset is no reason to refuse.
    accepted_until: i64,
}

/// Opens the store, unless something of it would be lost.
pub(crate) fn open_store(
    settings: &BrokerSettings,
    offsets: &ConsumerOffsetSerializeWrapper,
    options: StoreOptions,
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
) -> Result<Store, OpenError> {
    let (root, now_ms) = (options.root.clone(), clock.now_ms());
    Store::open_if(options, Arc::clone(&disk), clock, |store| {
        let accepted_until = match settings.system.ignore_unsupported_store_data {
            true => i64::MAX,
            false => store.served_until().unwrap_or(i64::MIN),
        };
        Takeover { settings, offsets, store, disk: &*disk, root: &root, now_ms, accepted_until }.judge()
    })
}

impl Takeover<'_> {
    fn judge(&self) -> Result<(), Unfit> {
        let root = self.root.display();
        let unserved = match self.search() {
            Ok(unserved) => unserved,
            Err(error) if self.accepted_until < 0 => return Err(Unfit::Io { path: self.root.to_owned(), error }),
            Err(error) => {
                tracing::warn!(target: TERMINAL, "{root} cannot be searched for data of RocketMQ 5: {error}");
                return Ok(());
            }
        };
        let found = unserved.iter().map(|one| one.text.as_str()).collect::<Vec<_>>().join(", and ");
        if unserved.iter().any(|one| one.log_offset >= self.accepted_until) {
            return Err(Unfit::Wrong {
                path: self.root.to_owned(),
                expected: "no data that only RocketMQ 5 can serve".to_owned(),
                found,
                advice: "nothing was changed: go back to RocketMQ, or set ignoreUnsupportedStoreData=true to give them up",
            });
        }
        if !unserved.is_empty() {
            tracing::warn!(
                target: TERMINAL,
                "{root} has data that only RocketMQ 5 can serve: {found}; the files are kept, but the commit log \
                 expires after fileReservedTime"
            );
        }
        Ok(())
    }

    fn search(&self) -> io::Result<Vec<Unserved>> {
        // A slave has copies of what its master delivers.
        let is_slave = self.settings.store.broker_role == BrokerRole::Slave;
        let mut unserved = if is_slave { Vec::new() } else { self.messages()? };
        unserved.extend(files::compaction(self)?);
        unserved.extend(files::rocksdb(self)?);
        unserved.extend(files::tiered_storage(self)?);
        Ok(unserved)
    }

    /// Timer messages and popped ones. Both pass through the timer topic.
    fn messages(&self) -> io::Result<Vec<Unserved>> {
        let checkpoint = timers::Checkpoint::read(self)?;
        let mut timers = Timers::new(checkpoint, self.now_ms);
        let mut pops = Pops::default();
        let mut note = |record: &RecordView<'_>| match record.topic {
            TIMER_TOPIC => timers.note(record, &mut pops),
            topic if topic.starts_with(pops::REVIVE_PREFIX) => pops.note(record),
            _ => {}
        };
        for queue in self.store.queues_of(TIMER_TOPIC) {
            tracing::info!(?queue, "looking for timer messages of RocketMQ that wait");
            self.read(&queue, 0, &mut note)?;
        }
        if checkpoint.is_some() && self.store.served_until() != Some(i64::MAX) {
            self.store.read_undispatched(|record| {
                if !pops::is_revived(self, record) {
                    note(record)
                }
            })?;
        }
        Ok(timers.finish(self)?.into_iter().chain(pops.finish(self)?).collect())
    }

    /// Visits the records of a queue from an offset on; only the recent ones at a start that cannot be refused.
    fn read(&self, queue: &Queue, from: i64, visit: impl FnMut(&RecordView<'_>)) -> io::Result<()> {
        let first = if self.accepted_until < i64::MAX { from } else { from.max(queue.max_offset() - RECENT_COUNT) };
        let skipped = first - from.max(queue.min_offset());
        if skipped > 0 {
            let topic = &queue.topic;
            tracing::warn!(target: TERMINAL, "{skipped} older records of {topic} are not searched; any that wait are not delivered");
        }
        self.store.read(queue, first, visit)
    }

    /// The content of a file in `config/`; empty when there is none.
    fn config_file(&self, name: &str, bytes_max: u64) -> io::Result<Vec<u8>> {
        match self.disk.read(&self.root.join("config").join(name), bytes_max) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            read => read.map_err(|error| io::Error::new(error.kind(), format!("config/{name}: {error}"))),
        }
    }
}

/// "1 topic", "2 topics".
fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
