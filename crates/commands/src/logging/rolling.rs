//! A log file that rolls by size: `NAME.log` is the newest, `otherdays/NAME.1.log.gz` the one before, and so on.
//!
//! tracing-appender rolls by time only and does not compress. The layout is that of RocketMQ's logback files.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use flate2::Compression;
use flate2::write::GzEncoder;
use raptormq_config::replacement::Replacement;

/// Rotation limits.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rotation {
    /// The size at which the file is rotated.
    pub(super) file_bytes_max: u64,
    /// The number of rotated files to retain.
    pub(super) old_files_max: u32,
}

impl Default for Rotation {
    /// RocketMQ's defaults: 128 MiB and ten rotated files.
    fn default() -> Rotation {
        Rotation { file_bytes_max: 128 * 1024 * 1024, old_files_max: 10 }
    }
}

/// The current log file and its rotation state. Written by a single thread.
pub(super) struct RollingFile {
    directory: PathBuf,
    name: String,
    rotation: Rotation,
    file: File,
    bytes: u64,
    /// The compression in progress, which the next rotation waits for.
    compressing: Option<JoinHandle<()>>,
}

impl RollingFile {
    /// Opens `NAME.log` in `directory` for appending, creating the directory if necessary.
    pub(super) fn open(directory: &Path, name: &str, rotation: Rotation) -> io::Result<RollingFile> {
        std::fs::create_dir_all(directory)?;
        let file = append_to(&directory.join(format!("{name}.log")))?;
        let bytes = file.metadata()?.len();
        Ok(RollingFile { directory: directory.into(), name: name.into(), rotation, file, bytes, compressing: None })
    }

    /// Archives the current file and opens a new one. Compression runs in the background.
    fn roll(&mut self) -> io::Result<()> {
        self.finish_compressing();
        let archive = self.directory.join("otherdays");
        std::fs::create_dir_all(&archive)?;
        let current = self.directory.join(format!("{}.log", self.name));
        let archived = archive.join(format!("{}.1.log", self.name));
        for index in (1..=self.rotation.old_files_max).rev() {
            let from = archive.join(format!("{}.{index}.log.gz", self.name));
            let to = archive.join(format!("{}.{}.log.gz", self.name, index + 1));
            let moved = if index == self.rotation.old_files_max {
                std::fs::remove_file(&from)
            } else {
                std::fs::rename(&from, &to)
            };
            if let Err(reason) = moved
                && reason.kind() != io::ErrorKind::NotFound
            {
                return Err(reason);
            }
        }
        std::fs::rename(&current, &archived)?;
        self.file = append_to(&current)?;
        self.bytes = 0;
        let compress = move || {
            // If compression fails, the uncompressed file is left in place.
            if compress(&archived).is_ok() {
                let _ = std::fs::remove_file(&archived);
            }
        };
        self.compressing = std::thread::Builder::new().name("log-compress".into()).spawn(compress).ok();
        Ok(())
    }

    fn finish_compressing(&mut self) {
        if let Some(thread) = self.compressing.take() {
            let _ = thread.join(); // a panic there only leaves the file uncompressed
        }
    }
}

impl Write for RollingFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let is_full = self.bytes > 0 && self.bytes + line.len() as u64 > self.rotation.file_bytes_max;
        if is_full && self.roll().is_err() {
            // The disk is full or the directory was removed. Keep the current file and retry after another
            // `file_bytes_max`.
            self.bytes = 0;
        }
        let written = self.file.write(line)?;
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for RollingFile {
    fn drop(&mut self) {
        self.finish_compressing();
    }
}

fn append_to(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).open(path)
}

/// Atomically writes `FILE.gz` next to the file.
fn compress(path: &Path) -> io::Result<()> {
    let mut input = File::open(path)?;
    let new = Replacement::create(path.with_extension("log.gz.tmp"))?;
    let mut output = GzEncoder::new(new.file(), Compression::fast());
    io::copy(&mut input, &mut output)?;
    output.finish()?;
    new.rename_to(&path.with_extension("log.gz"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read as _;

    fn unzipped(path: &Path) -> String {
        let mut text = String::new();
        flate2::read::GzDecoder::new(File::open(path).unwrap()).read_to_string(&mut text).unwrap();
        text
    }

    #[test]
    fn old_files_are_numbered_compressed_and_bounded() {
        let directory = tempfile::tempdir().unwrap();
        let rotation = Rotation { file_bytes_max: 10, old_files_max: 2 };
        let mut file = RollingFile::open(directory.path(), "broker", rotation).unwrap();
        for line in ["line one\n", "line two\n", "line three\n", "line four\n"] {
            file.write_all(line.as_bytes()).unwrap();
        }
        drop(file);
        let archive = directory.path().join("otherdays");
        assert_eq!(std::fs::read_to_string(directory.path().join("broker.log")).unwrap(), "line four\n");
        assert_eq!(unzipped(&archive.join("broker.1.log.gz")), "line three\n");
        assert_eq!(unzipped(&archive.join("broker.2.log.gz")), "line two\n");
        assert_eq!(std::fs::read_dir(&archive).unwrap().count(), 2);
    }

    #[test]
    fn an_existing_file_is_appended_to() {
        let directory = tempfile::tempdir().unwrap();
        for line in ["first\n", "second\n"] {
            RollingFile::open(directory.path(), "n", Rotation::default()).unwrap().write_all(line.as_bytes()).unwrap();
        }
        assert_eq!(std::fs::read_to_string(directory.path().join("n.log")).unwrap(), "first\nsecond\n");
    }
}
