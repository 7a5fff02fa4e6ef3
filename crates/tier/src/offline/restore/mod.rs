//! `raptormq store restore`: creates a store that continues a bucket. The messages stay in the bucket, which is only
//! read.
//!
//! While [`UNFINISHED_FILE`] exists, no broker starts on the store, and the next restore begins again from nothing.

mod directory;
mod tables;
#[cfg(test)]
mod tests;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use raptormq_protocol::names::SELF_TEST_TOPIC;
use raptormq_store::clock::ManualClock;
use raptormq_store::{NewMessage, PutStatus, Store, StoreOptions};

pub use self::directory::UNFINISHED_FILE;
use self::tables::Tables;
use super::Target;
use crate::catalog::{Catalog, metadata_name};
use crate::metadata::Metadata;
use crate::{Error, ErrorKind, Result};

/// What a restored store has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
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
    /// How many of them were beyond the end of their queue, and were moved there.
    pub clamped_count: usize,
    /// Where the new commit log begins.
    pub log_start: i64,
}

/// Restores the store at `options.root`, which must be empty or left over from an unfinished restore.
pub fn restore(target: &Target<'_>, options: &StoreOptions) -> Result<Restored> {
    let (disk, root) = (&*target.disk, target.root);
    let local = |error: io::Error| Error::new(ErrorKind::Local, format!("cannot restore {}: {error}", root.display()));
    directory::check(disk, options).map_err(local)?;
    if target.read_catalog()?.catalog().read().version() == 0 {
        let url = target.bucket.url();
        return Err(Error::new(ErrorKind::NotFound, format!("{url} has no catalog; check tieredStoreUrl")));
    }

    let lock = directory::begin(disk, options).map_err(local)?;
    let log = target.copy_catalog()?;
    let catalog = log.catalog().read().clone();
    let mut restored = Restored {
        complete_ms: catalog.progress().complete_ms,
        metadata_ms: catalog.metadata().map(|(_, ms)| ms),
        ..Restored::default()
    };
    let tables = Tables::new(read_metadata(target, &catalog)?, &catalog, &mut restored)?;
    tables.write(disk, root).map_err(local)?;
    // The store takes the lock itself.
    drop(lock);
    write_store(target, options, &catalog, &mut restored).map_err(local)?;
    target.trust(&log, restored.log_start)?;
    directory::finish(disk, root).map_err(local)?;
    Ok(restored)
}

fn read_metadata(target: &Target<'_>, catalog: &Catalog) -> Result<Metadata> {
    let Some((id, _)) = catalog.metadata() else { return Ok(Metadata::default()) };
    let name = metadata_name(id);
    Metadata::decode(&name, target.bucket.block_on(target.bucket.get(&name, Metadata::BYTES_MAX))?)
}

/// Writes the log and the queues. The same catalog gives the same log, so each member of a group can be restored.
fn write_store(
    target: &Target<'_>,
    options: &StoreOptions,
    catalog: &Catalog,
    restored: &mut Restored,
) -> io::Result<()> {
    let last_ms = catalog.segments().iter().map(|segment| segment.last_ms).fold(restored.complete_ms.max(1), i64::max);
    let store = Store::open_manual(options.clone(), target.disk.clone(), Arc::new(ManualClock::new(last_ms)));
    let store = store.map_err(io::Error::other)?;
    restored.log_start = store.begin_log_after(catalog.progress().log_offset)?;
    for (topic, queue_id, queue) in catalog.queues() {
        store.continue_queue_at(topic, queue_id, queue.queue_type, queue.offsets.end)?;
        restored.queue_count += 1;
        restored.message_count += queue.offsets.end.abs_diff(queue.offsets.start);
    }
    append_first_record(&store, last_ms)?;
    store.close()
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
