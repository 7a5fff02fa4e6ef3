//! `raptormq.import`: what `raptormq store import` has done to a store.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use raptormq_store::disk::Disk;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::inventory::Inventory;
use super::rocksdb::Part;

const FILE: &str = "raptormq.import";
/// Maximum size of a file that is read, as for the files in `config/`.
pub(super) const FILE_BYTES_MAX: u64 = 1 << 30;

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Ledger {
    /// The fingerprint that each part had when it was imported.
    pub(super) imported: BTreeMap<Part, String>,
    /// The fingerprint that RocketMQ's tiered storage had when it was imported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) imported_tier: Option<String>,
    /// Whether open transactions were left to a master. An import with that role can still append them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_left_transactions: bool,
    /// Whether it was imported as a slave's in controller mode, and no broker has started on it in that mode since.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) awaits_master: bool,
    /// Set while an import is incomplete.
    pub(super) unfinished: Option<Outset>,
    /// The queues that the store had before an incomplete import began to rebuild them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) inventory: Option<Inventory>,
}

/// The facts about a store that an import destroys, and needs again if it is repeated.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Outset {
    pub(super) was_clean: bool,
    pub(super) had_queue_files: bool,
}

impl Ledger {
    pub(super) fn load(disk: &dyn Disk, root: &Path) -> io::Result<Ledger> {
        load(disk, &root.join(FILE))
    }

    pub(super) fn write(&self, disk: &dyn Disk, root: &Path) -> io::Result<()> {
        disk.replace(&root.join(FILE), &serde_json::to_vec_pretty(self)?)
    }
}

/// Reads one of the import's own files; the default if it is missing.
pub(super) fn load<T: DeserializeOwned + Default>(disk: &dyn Disk, path: &Path) -> io::Result<T> {
    let loaded = disk.read(path, FILE_BYTES_MAX).and_then(|text| Ok(serde_json::from_slice(&text)?));
    loaded.or_else(|error| match error.kind() {
        io::ErrorKind::NotFound => Ok(T::default()),
        kind => Err(io::Error::new(kind, format!("{}: {error}", path.display()))),
    })
}
