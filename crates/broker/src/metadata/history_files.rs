//! Writes the [consumer history](super::history) with the offsets, and loads it only if it belongs to them.
//!
//! RocketMQ and earlier releases move offsets without recording why, and so does this broker while it cannot write the
//! history. So a small seal is written before the offsets, which names them and the history that explains them.
//!
//! A large history has a change log. The seal has the version of both together, so a release that ignores the log drops
//! the history.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use raptormq_protocol::body::ConsumerOffsetSerializeWrapper;
use raptormq_protocol::change_log::{self, Delta};
use serde::{Deserialize, Serialize};

use super::change_feed::{Revision, Tracked};
use super::history::{Histories, HistoryTable};
use super::offsets::{Offsets, is_session_key};
use super::persister::{KeptError, Persister, Table};

pub(crate) const HISTORY: Table = Table::History;
const SEAL: Table = Table::Named("consumerHistorySeal.json");

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HistoryFile {
    version: i64,
    table: HistoryTable,
}

impl change_log::Table for HistoryFile {
    fn apply(&mut self, Delta { changed, removed }: Delta<Self>) {
        removed.iter().for_each(|key| drop(self.table.remove(key)));
        self.table.extend(changed.table);
        self.version = changed.version;
    }
}

/// The histories in the form of their file.
struct AsFile<'a>(&'a Histories);

impl Tracked for AsFile<'_> {
    type Content = HistoryFile;

    fn revision(&self) -> Revision {
        self.0.revision()
    }

    fn content(&self) -> (HistoryFile, Revision) {
        let revision = self.revision();
        (HistoryFile { version: self.0.version_at(revision), table: self.0.snapshot() }, revision)
    }

    fn changes_since(&self, old: Revision) -> Option<(Delta<HistoryFile>, Revision)> {
        let (Delta { changed, removed }, revision) = self.0.changes_since(old)?;
        let changed = HistoryFile { version: self.0.version_at(revision), table: changed };
        Some((Delta { changed, removed }, revision))
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Seal {
    /// The history must have this version or a later one.
    history_version: i64,
    /// The fingerprints of the offsets before and after their write, since a crash can leave either.
    offsets: Vec<i64>,
}

/// Reads the history. The store need not be locked yet, because the seal reveals a later version.
pub(crate) fn read<C>(persister: &Persister<C>) -> Result<HistoryFile, KeptError> {
    persister.load_logged(HISTORY)
}

/// Installs the result of [`read`], if it explains the persisted offsets with these [`fingerprints`].
pub(crate) fn load<C>(
    persister: &Persister<C>,
    histories: &Histories,
    file: Result<HistoryFile, KeptError>,
    offsets: [i64; 2],
    now_ms: i64,
) {
    let HistoryFile { version, mut table } = file.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot load the consumer history; the state of consumed messages is unknown");
        HistoryFile::default()
    });
    // Slaves compare versions, so those of different runs must differ.
    let new_version = now_ms.saturating_mul(1000).max(version.saturating_add(1));
    histories.written.version.store(if table.is_empty() { new_version } else { version }, Relaxed);
    let seal = persister.load(SEAL).ok().filter(|seal: &Seal| seal.history_version <= version);
    let sealed = seal.and_then(|seal| offsets.into_iter().find(|fingerprint| seal.offsets.contains(fingerprint)));
    histories.written.offsets.store(sealed.unwrap_or(offsets[0]), Relaxed);
    if !table.is_empty() && sealed.is_none() {
        tracing::warn!(
            "the consumer offsets have changed without the consumer history, for example under RocketMQ; \
             the state of consumed messages is unknown"
        );
        table.clear();
    }
    histories.load(table, new_version);
}

/// Writes the history if it has changed, the seal, and the offsets. Only the offsets can fail the write.
pub(crate) fn write<C>(persister: &Persister<C>, offsets: &Offsets) -> Result<(), String> {
    // The next periodic write need not repeat a requested one. The persister retries after a failure.
    offsets.take_dirty();
    let histories = &offsets.histories;
    let mut written = histories.written.offsets.load(Relaxed);
    // The history is read after the offsets, so that it covers them.
    persister.write_offsets(offsets, |rows| {
        written = fingerprint(rows.offset_table.iter());
        if let Err(reason) = seal(persister, histories, written) {
            tracing::warn!(reason, "cannot persist the consumer history; will retry");
        }
    })?;
    histories.written.offsets.store(written, Relaxed);
    Ok(())
}

/// Writes the history if it has changed, and seals it with the offsets that are on disk.
pub(crate) fn write_history<C>(persister: &Persister<C>, histories: &Histories) -> Result<(), String> {
    if !histories.is_dirty() {
        return Ok(());
    }
    seal(persister, histories, histories.written.offsets.load(Relaxed))
}

fn seal<C>(persister: &Persister<C>, histories: &Histories, offsets: i64) -> Result<(), String> {
    let (version, written) = (histories.version(), &histories.written);
    // A clean stop merges the log into the file.
    if version != written.version.load(Relaxed) || persister.has_open_log(HISTORY) {
        persister.write_logged(HISTORY, &AsFile(histories))?;
    } else if histories.is_empty() {
        return Ok(());
    }
    let seal = Seal { history_version: version, offsets: vec![written.offsets.load(Relaxed), offsets] };
    persister.replace(SEAL, &seal)?;
    written.version.store(version, Relaxed);
    Ok(())
}

/// The hashes by which a seal can name these offsets: of all rows, and for a change log of those other than sessions.
pub(crate) fn fingerprints(offsets: &ConsumerOffsetSerializeWrapper) -> [i64; 2] {
    let rows = || offsets.offset_table.iter();
    [fingerprint(rows()), fingerprint(rows().filter(|(key, _)| !is_session_key(key)))]
}

fn fingerprint<'a>(rows: impl Iterator<Item = (&'a String, &'a BTreeMap<i32, i64>)>) -> i64 {
    let rows = rows.flat_map(|(key, queues)| {
        let numbers = queues.iter().flat_map(|(queue_id, offset)| [i64::from(*queue_id), *offset]);
        key.bytes().chain(numbers.flat_map(i64::to_le_bytes))
    });
    stable_hash(rows)
}

/// FNV-1a, for hashes that are stored or sent and so must not change with the compiler.
pub(crate) fn stable_hash(bytes: impl Iterator<Item = u8>) -> i64 {
    let add = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    (bytes.fold(0xcbf2_9ce4_8422_2325, add) >> 1) as i64
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;
    use std::time::Duration;

    use raptormq_store::disk::Disk;
    use raptormq_store::disk::memory::MemoryDisk;

    use super::*;
    use crate::metadata::history::Filter;
    use crate::metadata::offsets::QueueOffset;
    use crate::metadata::persister::Intervals;

    const FILE: &str = "/store/config/consumerHistory.json";
    const LOG: &str = "/store/config/consumerHistory.changes";

    fn start(disk: &MemoryDisk) -> (Persister<()>, Offsets) {
        let hour = Duration::from_secs(3600);
        let intervals = Intervals { offsets: hour, delay_offsets: hour, filters: hour };
        let persister = Persister::new(Arc::new(disk.clone()), Path::new("/store"), false, intervals);
        let rows = persister.load_offsets().unwrap();
        let offsets = Offsets::new(rows.clone(), 1, 1);
        load(&persister, &offsets.histories, super::read(&persister), fingerprints(&rows), 1);
        (persister, offsets)
    }

    /// Writes a history of 8 kB for each topic, and then a deletion and a first read.
    fn with_log(disk: &MemoryDisk, topic_count: usize) -> (Persister<()>, Offsets) {
        let (persister, offsets) = start(disk);
        for number in 0..topic_count {
            let filters = vec![Filter::new("", &"x".repeat(8000))];
            offsets
                .histories
                .change("g", &format!("T{number}"), |history| history.set_filters(filters, 1, BTreeMap::new));
        }
        write(&persister, &offsets).unwrap();
        let file = read(disk, FILE);
        offsets.remove_topic("T1");
        offsets.histories.change("h", "T2", |history| history.observe(0, 5));
        offsets.commit("h", "T2", QueueOffset::new(0, 5), 1);
        write(&persister, &offsets).unwrap();
        assert!(read(disk, FILE) == file && !offsets.histories.is_dirty() && !offsets.take_dirty());
        (persister, offsets)
    }

    fn read(disk: &MemoryDisk, path: &str) -> Option<Vec<u8>> {
        disk.read(Path::new(path), 1 << 30).ok()
    }

    #[test]
    fn a_change_of_a_large_history_writes_only_its_rows() {
        for topic_count in [40, 120] {
            let disk = MemoryDisk::default();
            let (persister, offsets) = with_log(&disk, topic_count);
            assert!(read(&disk, LOG).unwrap()[300..].iter().all(|byte| *byte == 0));
            let is_restored = || start(&disk).1.histories.snapshot() == offsets.histories.snapshot();
            assert!(is_restored(), "after a kill");

            persister.stop();
            write(&persister, &offsets).unwrap();
            assert!(read(&disk, LOG).is_none() && is_restored());
        }
    }

    #[test]
    fn a_history_that_is_written_alone_still_explains_the_offsets() {
        let disk = MemoryDisk::default();
        let (persister, offsets) = with_log(&disk, 40);
        let offsets_file = read(&disk, "/store/config/consumerOffset.json");
        offsets.histories.change("i", "T2", |history| history.observe(0, 7));
        offsets.commit("h", "T2", QueueOffset::new(0, 6), 1);

        write_history(&persister, &offsets.histories).unwrap();
        assert_eq!(read(&disk, "/store/config/consumerOffset.json"), offsets_file);
        assert_eq!(start(&disk).1.histories.snapshot(), offsets.histories.snapshot());
    }

    #[test]
    fn a_history_without_its_log_is_dropped() {
        let disk = MemoryDisk::default();
        with_log(&disk, 40);
        disk.remove(Path::new(LOG)).unwrap();
        assert!(start(&disk).1.histories.is_empty());
    }
}
