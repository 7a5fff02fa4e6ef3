//! Checksums of the files of offsets, in which one changed digit would skip messages.
//!
//! `NAME.crc` has the length, the CRC and the modification time of what this broker has written. An operator, RocketMQ or
//! an earlier release changes that time together with the content, and a disk does not.

use std::io;
use std::path::{Path, PathBuf};

use raptormq_protocol::change_log::Base;
use raptormq_store::disk::Disk;
use serde::{Deserialize, Serialize};

use super::Table;
use super::offset_files::LMQ_OFFSETS;

const CHECKED_FILES: [&str; 3] = [Table::Offsets.file_name(), LMQ_OFFSETS, Table::DelayOffsets.file_name()];
const BYTES_MAX: u64 = 4096;

/// The content of `NAME.crc`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Checksum {
    modified_ms: i64,
    content: Base,
}

impl Checksum {
    /// The checksum of a file, if it has a readable one. Read this before the file, which a running broker replaces first.
    pub(super) fn read(disk: &dyn Disk, file: &Path) -> Option<Checksum> {
        let text = disk.read(&path_of(file)?, BYTES_MAX).ok()?;
        serde_json::from_slice(&text).ok()
    }

    /// Writes the checksum of a file that was just replaced, if it is one of those that have one.
    pub(super) fn write(disk: &dyn Disk, file: &Path, text: &[u8]) -> io::Result<()> {
        let Some(path) = path_of(file) else { return Ok(()) };

        // A write within the same tick of the clock must change the time too, so the file is made older.
        let written_ms = disk.modified_ms(file)?;
        disk.open(file)?.set_modified_ms(written_ms - 1)?;
        let modified_ms = disk.modified_ms(file)?;
        if modified_ms >= written_ms {
            return Ok(());
        }

        disk.replace(&path, &serde_json::to_vec(&Checksum { modified_ms, content: Base::of(text) })?)
    }

    /// Whether a file has other content although nobody has written it since.
    pub(super) fn shows_damage(&self, disk: &dyn Disk, file: &Path, content: Base) -> bool {
        // Another length stems from an edit, even if the editor has kept the time.
        content.file_bytes == self.content.file_bytes
            && content.file_crc32 != self.content.file_crc32
            && disk.modified_ms(file).is_ok_and(|modified_ms| modified_ms == self.modified_ms)
    }
}

fn path_of(file: &Path) -> Option<PathBuf> {
    CHECKED_FILES.iter().any(|name| file.ends_with(name)).then(|| file.with_added_extension("crc"))
}
