//! `config/terms.json`: which log a broker with a configured role has, and how its last run ended.
//!
//! The [`history`] is beside the log instead of in it, so that beginning a term appends nothing. RocketMQ and earlier
//! releases do not update it. A [`Seal`] reveals that one of them has changed the store, and the history is then unknown.

mod group_id;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use raptormq_config::{BrokerSettings, FlushDiskType};
use raptormq_leadership::configured::history::{History, Origin, Term};
use raptormq_protocol::body::DataVersion;
use raptormq_protocol::route::MASTER_ID;
use raptormq_store::Store;
use raptormq_store::disk::Disk;
use serde::{Deserialize, Serialize};

use self::group_id::GroupIdFile;
use super::persister::Table;

pub(crate) const FILE: Table = Table::Named("terms.json");
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The file and its content. It stays empty with elections, which have epochs instead.
pub(crate) struct Lineage {
    /// The group to which the log belongs, in any mode.
    pub(crate) group_id: GroupIdFile,
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    record: Mutex<Record>,
    /// What the file has. Locked while it is written, and before `record`.
    saved: Mutex<Record>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Record {
    /// The end of the log in it is updated only by [`Lineage::snapshot`] and at the start of a term.
    pub(crate) history: History,
    /// The last term is another broker's.
    pub(crate) is_follower: bool,
    /// How many slaves this master had when it last had any.
    pub(crate) slave_count: usize,
    /// This broker began the last term with `ASYNC_FLUSH`.
    was_async_flush: bool,
    /// These four last until the broker begins a term, or adopts another's history.
    pub(crate) has_crashed: bool,
    /// Recovery has cut off damaged records that had been flushed. That also counts as a crash.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_lost_end: bool,
    pub(crate) is_copy: bool,
    pub(crate) has_outside_changes: bool,
    /// The last term that this broker began as a follower, if it has saved the tables that it had then.
    pub(crate) base_term_id: Option<u64>,
    /// The [id](Disk::file_id) of the file's directory.
    directory_id: Option<u64>,
    /// `None` while the broker runs.
    seal: Option<Seal>,
}

impl Record {
    /// Whether a crash may have erased the end of the log. An operator may have chosen `SYNC_FLUSH` only after that crash.
    pub(crate) fn may_lack_tail(&self, is_sync_flush: bool) -> bool {
        self.has_crashed && (self.has_lost_end || self.was_async_flush || !is_sync_flush)
    }
}

/// How a clean stop has left the store.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Seal {
    pub(crate) log_end: i64,
    pub(crate) topics: DataVersion,
    pub(crate) groups: DataVersion,
}

/// What [`Lineage::begin`] must be told.
pub(crate) struct NewTerm {
    pub(crate) is_sync: bool,
    pub(crate) is_forced: bool,
    /// See [`Record::base_term_id`].
    pub(crate) has_base: bool,
}

impl Lineage {
    /// Reads the file, and compares it with how the store was `found`.
    pub(crate) fn open(settings: &BrokerSettings, disk: Arc<dyn Disk>, store: &Store, found: Seal) -> Lineage {
        let directory = Path::new(&settings.store.store_path_root_dir).join("config");
        let saved = if settings.elects_master() { None } else { read(&*disk, &directory) };
        let was_clean = store.recovered().was_clean;
        let mut record = saved.clone().unwrap_or(Record { slave_count: usize::from(!was_clean), ..Record::default() });
        let has_lost_end = store.recovered().has_lost_end;
        record.has_crashed |= !was_clean || has_lost_end;
        record.has_lost_end |= has_lost_end;
        if has_lost_end && let Some(seal) = &mut record.seal {
            // The history still applies, and lets a master copy the records from its slave.
            seal.log_end = found.log_end;
        }

        if saved.is_some() {
            let seal = record.seal.take();
            record.has_crashed |= seal.is_none();
            record.is_copy |= record.directory_id != disk.file_id(&directory);
            record.has_outside_changes |= seal.is_some_and(|seal| seal != Seal { log_end: seal.log_end, ..found });
            if seal.map_or(was_clean, |seal| seal != found) {
                tracing::info!("another program or release has used this store; its history of terms is unknown");
                record.history = History::default();
            }
        }
        let (record, saved) = (Mutex::new(record), Mutex::new(saved.unwrap_or_default()));
        let group_id = GroupIdFile::open(Arc::clone(&disk), &directory, store.log_max_offset() == 0);
        let lineage = Lineage { group_id, disk, directory, record, saved };
        if !was_clean || has_lost_end {
            // A start that fails closes the store cleanly, which must not look like the run of another program.
            lineage.close(found);
            lineage.record.lock().seal = None;
        }
        lineage
    }

    pub(crate) fn snapshot(&self, store: &Store) -> Record {
        let mut record = self.record.lock().clone();
        record.history.position.log_end = store.log_max_offset();
        record
    }

    /// The last term, and the revision of the tables.
    pub(crate) fn latest(&self) -> Option<(Term, u64)> {
        let history = &self.record.lock().history;
        Some((*history.terms.last()?, history.position.revision))
    }

    /// Durably begins a term at the end of the log.
    pub(crate) fn begin(&self, settings: &BrokerSettings, store: &Store, new: NewTerm) {
        let NewTerm { is_sync, is_forced, has_base } = new;
        let id = fastrand::u64(..1 << 52);
        let is_sync_flush = settings.store.flush_disk_type == FlushDiskType::SyncFlush;
        self.update(|record| {
            let origin = match (record.is_follower, record.may_lack_tail(is_sync_flush)) {
                _ if record.is_copy => Origin::Restore,
                _ if is_forced => Origin::Forced,
                (true, true) => Origin::PromotionAfterCrash,
                (true, false) => Origin::Promotion,
                (false, true) => Origin::Crash,
                (false, false) => Origin::Restart,
            };
            let mut history = std::mem::take(&mut record.history);
            history.position.log_end = store.log_max_offset();
            history.begin(id, origin, is_sync);
            let base_term_id = has_base.then_some(id).or(record.base_term_id);
            let slave_count = record.slave_count;
            *record =
                Record { history, base_term_id, slave_count, was_async_flush: !is_sync_flush, ..Record::default() };
        });
    }

    /// Durably takes another broker's terms, with this revision of its tables. None if it has no history.
    pub(crate) fn adopt(&self, terms: &[Term], revision: u64) {
        self.update(|record| {
            *record = Record { is_follower: true, ..Record::default() };
            (record.history.terms, record.history.position.revision) = (terms.to_vec(), revision);
        });
    }

    /// Before a master copies records: durably notes that they are not from its last `count` terms, which have none.
    pub(crate) fn note_unwritten(&self, count: usize) {
        self.update(|record| {
            record.history.terms.iter_mut().rev().take(count).for_each(|term| term.start.log_end = i64::MAX);
        });
    }

    /// At a master: notes whether sends wait for slaves, and how many it has. Returns whether that is news.
    pub(crate) fn note_replication(&self, is_sync: bool, connected_count: usize) -> bool {
        let Record { history, slave_count, .. } = &mut *self.record.lock();
        let Some(term) = history.terms.last_mut() else { return false };
        let before = (term.is_sync, *slave_count);
        term.is_sync |= is_sync;
        if connected_count > 0 {
            *slave_count = connected_count;
        }
        before != (term.is_sync, *slave_count)
    }

    /// At a master: counts an administrative change. Returns whether it must be [saved](Lineage::save). Without a
    /// slave, it matters only whether the term has had any.
    pub(crate) fn count_change(&self) -> bool {
        let Record { history, slave_count, .. } = &mut *self.record.lock();
        let Some(term) = history.terms.last() else { return false };
        let is_first = history.position.revision == term.start.revision;
        history.position.revision = history.position.revision.saturating_add(1);
        is_first || *slave_count > 0
    }

    /// At a slave: notes that it has copied a revision from the master of this term. Returns whether that is news.
    pub(crate) fn note_copied(&self, term_id: u64, revision: u64) -> bool {
        let history = &mut self.record.lock().history;
        history.terms.last().is_some_and(|term| term.id == term_id)
            && std::mem::replace(&mut history.position.revision, revision) != revision
    }

    /// The last write of a clean stop.
    pub(crate) fn close(&self, seal: Seal) {
        self.update(|record| record.seal = Some(seal));
    }

    fn update(&self, change: impl FnOnce(&mut Record)) {
        change(&mut self.record.lock());
        self.save();
    }

    /// Writes the file if it is outdated. A failure does not stop the broker, because the records of two logs are
    /// compared too.
    pub(crate) fn save(&self) {
        let mut saved = self.saved.lock();
        let mut record = Record { directory_id: saved.directory_id, ..self.record.lock().clone() };
        if record == *saved || record.history.terms.is_empty() && *saved == Record::default() {
            return;
        }
        let written = self.disk.create_folder(&self.directory).and_then(|()| {
            record.directory_id = self.disk.file_id(&self.directory);
            self.disk.replace(&self.directory.join(FILE.file_name()), &serde_json::to_vec(&record)?)
        });
        match written {
            Ok(()) => *saved = record,
            Err(error) => {
                tracing::warn!(%error, "cannot write config/terms.json; a diverged slave may need an operator")
            }
        }
    }
}

/// Whether this broker would copy a lost end of its log again, from its group or its bucket, as far as is known before the
/// store is opened. No master copies from a standby.
pub(crate) fn copies_lost_end(settings: &BrokerSettings, disk: &dyn Disk) -> bool {
    if settings.elects_master() || settings.broker.broker_id != MASTER_ID || settings.tier_url().is_some() {
        return true;
    }

    let directory = Path::new(&settings.store.store_path_root_dir).join("config");
    read(disk, &directory).is_some_and(|record| record.is_follower || record.slave_count > 0)
}

fn read(disk: &dyn Disk, directory: &Path) -> Option<Record> {
    let text = disk.read(&directory.join(FILE.file_name()), FILE_BYTES_MAX);
    match text.and_then(|text| Ok(serde_json::from_slice(&text)?)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(%error, "cannot read config/terms.json; the history of terms is unknown");
            None
        }
        record => record.ok(),
    }
}
