//! `raptormq store restore`: creates a store that continues a bucket. The messages stay in the bucket, which is only
//! read; only those of compacted topics are downloaded.
//!
//! While [`UNFINISHED_FILE`] exists, no broker starts on the store, and the next restore begins again from nothing.

mod compacted;
mod directory;
mod tables;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use raptormq_protocol::names::SELF_TEST_TOPIC;
use raptormq_store::clock::ManualClock;
use raptormq_store::{NewMessage, PutStatus, Snapshot, Store, StoreOptions};

pub use self::directory::UNFINISHED_FILE;
use self::tables::{Queues, Tables};
use super::Target;
use crate::catalog::{Catalog, metadata_name};
use crate::compacted::Index;
use crate::metadata::Metadata;
use crate::{Error, ErrorKind, Result, gap, segment};

/// The most names in one of the [`Restored::losses`].
const NAMES_MAX: usize = 20;

/// What a restored store has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restored {
    /// Every message that was confirmed before this time is there, unless it has expired; 0 if that is unknown.
    pub complete_ms: i64,
    /// The time of the topics, groups and offsets; `None` if the bucket has none.
    pub metadata_ms: Option<i64>,
    /// The number of queues.
    pub queue_count: usize,
    /// The number of their messages.
    pub message_count: u64,
    /// The number of topics.
    pub topic_count: usize,
    /// The topics whose messages were uploaded but whose configuration was not.
    pub created_topics: Vec<String>,
    /// The number of consumer groups.
    pub group_count: usize,
    /// The number of consumer offsets.
    pub offset_count: usize,
    /// How many of them were beyond the uploaded messages, and were moved to where their queue continues.
    pub clamped_count: usize,
    /// Where the new commit log begins.
    pub log_start: i64,
    /// The number of queues of compacted topics.
    pub compacted_queue_count: usize,
    /// What this bucket cannot bring back, besides what is never uploaded. Each is a phrase for the operator.
    pub losses: Vec<String>,
}

/// Restores the store at `options.root`, which must be empty or left over from an unfinished restore.
pub fn restore(target: &Target<'_>, options: &StoreOptions) -> Result<Restored> {
    let (disk, root) = (&*target.disk, target.root);
    let local = |error: io::Error| Error::new(ErrorKind::Local, format!("cannot restore {}: {error}", root.display()));
    directory::check(disk, options).map_err(local)?;
    let generation = target.read_catalog()?.catalog().read().generation();
    if generation == 0 {
        let url = target.bucket.url();
        return Err(Error::new(ErrorKind::NotFound, format!("{url} has no catalog; check tieredStoreUrl")));
    }

    let lock = directory::begin(disk, options).map_err(local)?;
    let mut restored = Restored::default();
    // Before the catalog, so that no copy is ahead of it.
    let mut index = unless_damaged(Index::read(&target.bucket, generation))?.unwrap_or_default();
    let log = target.copy_catalog()?;
    let catalog = log.catalog().read().clone();
    restored.complete_ms = catalog.progress().complete_ms;
    let metadata = read_metadata(target, &catalog, &mut restored)?;
    note_missing_segments(target, &catalog, &mut restored)?;
    let (tables, queues) = Tables::new(metadata, &catalog, &mut index, &mut restored)?;
    tables.write(disk, root).map_err(local)?;
    // The store takes the lock itself.
    drop(lock);

    // The same catalog gives the same log and the same offsets, so each member of a group can be restored.
    let last_ms = catalog.segments().iter().map(|segment| segment.last_ms).fold(restored.complete_ms.max(1), i64::max);
    let store = Store::open_manual(options.clone(), target.disk.clone(), Arc::new(ManualClock::new(last_ms)));
    let store = store.map_err(io::Error::other).map_err(local)?;
    restored.log_start = begin_queues(&store, &catalog, &queues).map_err(local)?;
    let source = compacted::Source { bucket: &target.bucket, catalog: &catalog, index: &index };
    restored.note("some keys of these compacted topics, or their last values", source.fill(&store, &queues)?);
    append_first_record(&store, last_ms).and_then(|()| store.close()).map_err(local)?;
    restored.queue_count = catalog.queues().count();
    restored.message_count = catalog.queues().map(|(_, _, queue)| gap::message_count(queue)).sum();
    restored.compacted_queue_count = queues.values().filter(|queue| queue.is_compacted).count();
    target.trust(&log, restored.log_start)?;
    directory::finish(disk, root).map_err(local)?;
    Ok(restored)
}

impl Restored {
    /// Adds a loss, if there are any names.
    fn note(&mut self, what: &str, names: impl IntoIterator<Item = String>) {
        let mut names = Vec::from_iter(names);
        if names.len() > NAMES_MAX {
            let more = names.split_off(NAMES_MAX).len();
            names.push(format!("and {more} more"));
        }
        if !names.is_empty() {
            self.losses.push(format!("{what}: {}", names.join(", ")));
        }
    }
}

/// A missing object counts as empty. A damaged one may be that of a newer release, so the operator decides.
fn read_metadata(target: &Target<'_>, catalog: &Catalog, restored: &mut Restored) -> Result<Metadata> {
    let lost = "the settings of topics, all groups and their offsets (create the groups and reset their offsets before \
                consumers connect)";
    let Some((id, time_ms)) = catalog.metadata() else {
        restored.losses.push(format!("{lost}: none were uploaded"));
        return Ok(Metadata::default());
    };
    let name = metadata_name(id);
    let bytes = match target.bucket.block_on(target.bucket.get(&name, Metadata::BYTES_MAX)) {
        Err(error) if error.kind == ErrorKind::NotFound => {
            if target.read_catalog()?.catalog().read().metadata() != catalog.metadata() {
                return Err(overtaken(&name));
            }
            restored.losses.push(format!("{lost}: the object {name} is missing"));
            return Ok(Metadata::default());
        }
        read => read?,
    };
    restored.metadata_ms = Some(time_ms);
    let advice = "put an intact copy there, or move the object away to restore without groups and offsets";
    Metadata::decode(&name, bytes).map_err(|error| Error::new(error.kind, format!("{error}; {advice}")))
}

fn note_missing_segments(target: &Target<'_>, catalog: &Catalog, restored: &mut Restored) -> Result<()> {
    let mut lengths = BTreeMap::new();
    target.bucket.block_on(target.bucket.list(segment::DIRECTORY, &mut |object| {
        lengths.insert(object.name, object.bytes);
    }))?;
    let missing =
        catalog.segments().iter().filter(|one| lengths.get(&one.name()).map_or(0, |bytes| *bytes) != one.bytes);
    let what = "the messages of these missing or truncated objects (`raptormq store check` lists their offsets)";
    restored.note(what, missing.map(|segment| segment.name()));
    let what = "the messages of these objects, which a master has set aside";
    restored.note(what, catalog.set_aside().iter().map(|segment| segment.name()));
    Ok(())
}

/// Begins the log after the uploaded one, and each queue after its [`gap`]. Returns where the log begins.
fn begin_queues(store: &Store, catalog: &Catalog, queues: &Queues) -> io::Result<i64> {
    // The master needs a log offset in between to record the gaps.
    let log_start = store.begin_log_after(catalog.progress().log_offset.saturating_add(1))?;
    let mut snapshot = Snapshot::at(log_start);
    for ((topic, queue_id), queue) in queues {
        snapshot.add_queue(topic, *queue_id, queue.queue_type, queue.start());
    }
    snapshot.add_all_lmqs(gap::lmq_start(catalog.generation(), log_start));
    snapshot.install(store)?;
    Ok(log_start)
}

/// `None` for a missing or damaged object.
fn unless_damaged<T>(read: Result<T>) -> Result<Option<T>> {
    match read {
        Err(error) if error.is_damage() => Ok(None),
        read => read.map(Some),
    }
}

fn overtaken(name: &str) -> Error {
    Error::new(ErrorKind::Unavailable, format!("a running master has replaced {name} meanwhile; run the command again"))
}

/// With elections, a log without records counts as lost: its broker is not elected, and copies any master's log.
fn append_first_record(store: &Store, born_timestamp_ms: i64) -> io::Result<()> {
    let host = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let message = NewMessage {
        flag: 0,
        sys_flag: 0,
        born_timestamp_ms,
        born_host: host,
        store_host: host,
        reconsume_times: 0,
        prepared_transaction_offset: 0,
        body: b"restored",
        properties: &[],
    };
    let queue = store.queue_or_create(SELF_TEST_TOPIC, 0).map_err(io::Error::other)?;
    let mut staging = store.staging();
    let slot = staging.put(&queue, &message).map_err(io::Error::other)?;
    store.append(&mut staging);
    match staging.placed(slot).status {
        PutStatus::PutOk => Ok(()),
        status => Err(io::Error::other(format!("cannot write to the commit log ({status:?}); check the disk's space"))),
    }
}
