//! The local offset file of a broadcasting group. Clustering groups store their offsets on the broker.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use raptormq_config::replacement::Replacement;
use raptormq_protocol::body::MessageQueue;
use raptormq_protocol::json;
use serde::{Deserialize, Serialize};

use crate::error::{Error, ErrorKind, Result};

/// The root of all broadcast offsets within the home directory (Java: `LocalFileOffsetStore`).
const DIRECTORY: &str = ".rocketmq_offsets";
/// The offset file.
const FILE: &str = "offsets.json";
/// The previous version of the offset file.
const BACKUP: &str = "offsets.json.bak";

/// The offsets of a broadcasting group, in the Java client's location:
/// `~/.rocketmq_offsets/<client>/<group>/offsets.json`.
pub(crate) struct LocalOffsets {
    directory: PathBuf,
    table: Mutex<BTreeMap<MessageQueue, i64>>,
    /// Whether the last write failed, so that the file lacks offsets that the table has.
    is_dirty: AtomicBool,
}

/// The file's content. Java: `OffsetSerializeWrapper`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Content {
    offset_table: BTreeMap<MessageQueue, i64>,
}

impl LocalOffsets {
    /// Opens the offsets of `group` under `home`. Falls back to the backup if the file is unreadable, and starts empty
    /// if neither exists.
    ///
    /// Offsets are written to the directory of the first of `clients`, and read from the first that has any. The name
    /// includes the machine's address, and an earlier run may have chosen a different one.
    pub(crate) fn open(home: &Path, clients: &[impl AsRef<Path>], group: &str) -> Result<LocalOffsets> {
        let directories: Vec<PathBuf> =
            clients.iter().map(|client| home.join(DIRECTORY).join(client).join(group)).collect();
        let own = directories.first().expect("a client has an id");
        let has_offsets = |directory: &&PathBuf| directory.join(FILE).exists() || directory.join(BACKUP).exists();
        let directory = directories.iter().find(has_offsets).unwrap_or(own);
        let content = match read(&directory.join(FILE)) {
            Ok(Some(content)) => content,
            // The file can be empty or corrupt if the machine crashed during a write.
            outcome => {
                if let Err(error) = outcome {
                    tracing::warn!(%error, directory = %directory.display(), "restoring broadcast offsets from the backup");
                }
                read(&directory.join(BACKUP))?.unwrap_or_default()
            }
        };
        if directory == own {
            return Ok(LocalOffsets::new(own, content.offset_table));
        }
        tracing::info!(from = %directory.display(), to = %own.display(), "copying broadcast offsets");
        let offsets = LocalOffsets::new(own, BTreeMap::new());
        offsets.save(content.offset_table)?;
        Ok(offsets)
    }

    fn new(directory: &Path, table: BTreeMap<MessageQueue, i64>) -> LocalOffsets {
        LocalOffsets { directory: directory.to_owned(), table: Mutex::new(table), is_dirty: AtomicBool::new(false) }
    }

    /// The stored offset of a queue.
    pub(crate) fn get(&self, queue: &MessageQueue) -> Option<i64> {
        self.table.lock().get(queue).copied().filter(|offset| *offset >= 0)
    }

    /// Updates the offsets and writes the file if any changed.
    pub(crate) fn save(&self, offsets: impl IntoIterator<Item = (MessageQueue, i64)>) -> Result<()> {
        let text = {
            let mut table = self.table.lock();
            let mut changed = self.is_dirty.swap(false, Ordering::Relaxed);
            for (queue, offset) in offsets {
                changed |= table.insert(queue, offset) != Some(offset);
            }
            if !changed {
                return Ok(());
            }
            let content = Content { offset_table: table.clone() };
            json::to_pretty(&content).map_err(|error| Error::protocol(error.to_string()))?
        };
        self.write(&text).map_err(|error| {
            self.is_dirty.store(true, Ordering::Relaxed);
            let text = format!("cannot write broadcast offsets to {}", self.directory.join(FILE).display());
            Error::new(ErrorKind::Storage, format!("{text}: {error}")).with_source(error)
        })
    }

    /// Writes a new file and keeps the old one as the backup.
    fn write(&self, text: &[u8]) -> io::Result<()> {
        let (file, backup) = (self.directory.join(FILE), self.directory.join(BACKUP));
        fs::create_dir_all(&self.directory)?;
        let new = Replacement::create(file.with_added_extension("tmp"))?;
        new.file().write_all(text)?;
        new.file().sync_all()?;
        match fs::rename(&file, &backup) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        new.rename_to(&file)
    }
}

/// Reads an offset file. Returns `None` if it is missing or empty.
fn read(file: &Path) -> Result<Option<Content>> {
    let failed = |reason: String| Error::new(ErrorKind::Storage, format!("cannot read {}: {reason}", file.display()));
    let text = match fs::read(file) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed(error.to_string())),
    };
    if text.iter().all(u8::is_ascii_whitespace) {
        return Ok(None);
    }
    json::from_slice(&text).map(Some).map_err(|error| failed(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(queue_id: i32) -> MessageQueue {
        MessageQueue { topic: "T".into(), broker_name: "b".into(), queue_id }
    }

    #[test]
    fn offsets_stored_under_another_local_address_are_found() {
        let home = tempfile::tempdir().unwrap();
        let open = |clients: &[&str]| LocalOffsets::open(home.path(), clients, "g").unwrap();
        let (old, new) = ("10.8.0.2@DEFAULT", "192.168.1.5@DEFAULT");
        open(&[old]).save([(queue(0), 5)]).unwrap();
        assert_eq!(open(&[new]).get(&queue(0)), None, "offsets of another machine must be ignored");
        assert_eq!(open(&[new, old]).get(&queue(0)), Some(5));
        assert_eq!(open(&[new]).get(&queue(0)), Some(5), "also once the old address is gone");
        open(&[new]).save([(queue(0), 6)]).unwrap();
        assert_eq!(open(&[new, old]).get(&queue(0)), Some(6));
    }

    #[test]
    fn a_failed_write_is_repeated_although_the_offsets_are_the_same() {
        let home = tempfile::tempdir().unwrap();
        let open = || LocalOffsets::open(home.path(), &["c"], "g").unwrap();
        let (offsets, obstacle) = (open(), home.path().join(DIRECTORY));
        fs::write(&obstacle, "").unwrap();
        assert!(offsets.save([(queue(0), 5)]).is_err());
        assert!(offsets.save([(queue(0), 5)]).is_err());
        fs::remove_file(obstacle).unwrap();
        offsets.save([(queue(0), 5)]).unwrap();
        assert_eq!(open().get(&queue(0)), Some(5));
    }

    #[test]
    fn offsets_survive_a_restart() {
        let home = tempfile::tempdir().unwrap();
        let offsets = LocalOffsets::open(home.path(), &["10.0.0.1@DEFAULT"], "g").unwrap();
        assert_eq!(offsets.get(&queue(0)), None);
        offsets.save([(queue(0), 5), (queue(1), 7)]).unwrap();
        offsets.save([(queue(0), 6)]).unwrap();
        let redelivery = LocalOffsets::open(home.path(), &["10.0.0.1@DEFAULT"], "g").unwrap();
        assert_eq!(
            (redelivery.get(&queue(0)), redelivery.get(&queue(1)), redelivery.get(&queue(2))),
            (Some(6), Some(7), None)
        );
    }

    #[test]
    fn the_file_of_a_java_client_is_read_and_a_broken_one_replaced_by_the_backup() {
        let home = tempfile::tempdir().unwrap();
        let directory = home.path().join(DIRECTORY).join("c").join("g");
        fs::create_dir_all(&directory).unwrap();
        let java = "{\n\t\"offsetTable\":{{\n\t\t\t\"brokerName\":\"b\",\n\t\t\t\"queueId\":1,\n\t\t\t\"topic\":\"T\"\n\t\t}:42\n\t}\n}";
        fs::write(directory.join(FILE), java).unwrap();
        assert_eq!(LocalOffsets::open(home.path(), &["c"], "g").unwrap().get(&queue(1)), Some(42));
        for broken in ["", "{\"offsetTable\":"] {
            fs::write(directory.join(FILE), broken).unwrap();
            fs::write(directory.join(BACKUP), java).unwrap();
            assert_eq!(LocalOffsets::open(home.path(), &["c"], "g").unwrap().get(&queue(1)), Some(42), "{broken:?}");
        }
    }
}
