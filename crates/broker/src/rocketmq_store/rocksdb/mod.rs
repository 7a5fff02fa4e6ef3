//! The state that RocketMQ keeps in RocksDB: where it is, and its formats. Nothing here changes a file.

pub(super) mod database;
pub(super) mod messages;
pub(super) mod metadata;
pub(super) mod pop;
pub(super) mod queues;
pub(super) mod users;

use std::fmt::Write as _;
use std::io;

use serde::{Deserialize, Serialize};

use super::Inspection;

/// The databases that are imported together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Part {
    /// Topics, groups and offsets.
    Metadata,
    Users,
    Queues,
    /// Timers, transactions and the index.
    Messages,
    Pop,
}

/// The databases of a [`Part`] that a store has.
pub(super) struct Source {
    pub(super) part: Part,
    /// Relative to the store's root.
    pub(super) directories: Vec<&'static str>,
    /// Changes whenever RocketMQ opens or writes one of them, but not when the store is copied.
    pub(super) fingerprint: String,
    /// When RocketMQ last opened one of them.
    pub(super) opened_ms: i64,
}

impl Part {
    const ALL: [Part; 5] = [Part::Metadata, Part::Users, Part::Queues, Part::Messages, Part::Pop];

    fn directories(self) -> &'static [&'static str] {
        match self {
            Part::Metadata => &metadata::DIRECTORIES,
            Part::Users => &users::DIRECTORIES,
            Part::Queues => &queues::DIRECTORIES,
            Part::Messages => &[messages::DIRECTORY],
            Part::Pop => &[pop::DIRECTORY],
        }
    }
}

/// The databases that were never imported, or have changed since.
pub(super) fn unimported(inspection: &Inspection<'_>) -> io::Result<Vec<Source>> {
    let mut sources = Vec::new();
    for part in Part::ALL {
        let mut source = Source { part, directories: Vec::new(), fingerprint: String::new(), opened_ms: i64::MIN };
        for directory in part.directories() {
            let mut files = match inspection.disk.list(&inspection.root.join(directory)) {
                Err(error) if error.kind() == io::ErrorKind::NotADirectory => continue,
                files => files?,
            };
            files.retain(|file| !file.is_folder);
            // RocksDB writes `CURRENT` whenever it opens a database. One that has lost this file is damaged, not absent.
            let witness = files.iter().find(|file| file.name == "CURRENT").or_else(|| {
                files.iter().rfind(|file| file.name.starts_with("MANIFEST-") || file.name.ends_with(".sst"))
            });
            let Some(witness) = witness else { continue };
            let opened_ms = inspection.modified_ms(&format!("{directory}/{}", witness.name))?;
            source.opened_ms = source.opened_ms.max(opened_ms.unwrap_or(0));
            source.directories.push(directory);
            for file in &files {
                if file.name.starts_with("MANIFEST-") || file.name.ends_with(".log") {
                    // Writing to a string does not fail.
                    let _ = write!(source.fingerprint, "{directory}/{}:{} ", file.name, file.len);
                }
            }
        }
        if !source.directories.is_empty() && inspection.ledger.imported.get(&part) != Some(&source.fingerprint) {
            sources.push(source);
        }
    }
    Ok(sources)
}
