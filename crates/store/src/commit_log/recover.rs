//! Loading the log's files at startup, and scanning their records to find the end.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use raptormq_protocol::message::record::{RecordHead, RecordView};

use super::read::{ReadError, check_record};
use super::{CommitLog, Segment};
use crate::base::filler::Fill;
use crate::base::layout::{BLANK_BYTES_MIN, LayoutError, Leftover, check_file, file_start, warn_of_foreign};
use crate::disk::fuse::Fuse;
use crate::disk::{Disk, Entry, LogFile};
use crate::options::StoreOptions;

/// A visitor's decision after a record.
pub(crate) enum Step {
    /// Continues with the next one.
    Next,
    /// Ends the scan.
    Stop,
}

/// Where a scan ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Walked {
    /// Offset after the last valid record.
    pub(crate) end: i64,
    /// Where the last valid record begins, -1 when there was none.
    pub(crate) last_record: i64,
    /// Store timestamp of the last valid record, 0 when there was none.
    pub(crate) store_timestamp_ms: i64,
    /// Whether non-zero data follows the end, which indicates a torn or corrupt record.
    pub(crate) is_torn: bool,
    /// Whether the visitor stopped the scan.
    pub(crate) was_stopped: bool,
}

/// A part of the log that is scanned.
struct Part<'a> {
    bytes: &'a [u8],
    /// Bytes from the start of this part to the end of its file.
    left: i64,
    checks_crc: bool,
}

/// The outcome of scanning one part of the log.
enum Window {
    /// The part consists of whole records, or a blank record ends the file.
    Used,
    /// The last record extends past the part, and has at least this many bytes.
    Cut(usize),
    /// The scan has ended.
    End,
}

/// Detects a lost sector in the record at file position `at` that neither its lengths nor its CRC reveal. A power
/// failure may leave zeros in place of a sector of the topic or properties. A topic never contains a zero, and
/// properties never fill a sector with them.
fn misses_sector(record: &RecordView<'_>, at: u64) -> bool {
    let end = at + record.size as u64;
    let start = end - record.properties_bytes.len() as u64;
    let boundaries = (start / SECTOR_BYTES + 1..).map(|number| number * SECTOR_BYTES).take_while(|at| *at < end);
    let mut rest = record.properties_bytes;
    let mut from = start;
    for boundary in boundaries.chain([end]) {
        let (part, behind) = rest.split_at((boundary - from) as usize);
        if !part.is_empty() && part.iter().all(|byte| *byte == 0) {
            return true;
        }
        (rest, from) = (behind, boundary);
    }
    record.topic.contains('\0')
}

/// Whether nothing was written to a log file yet. A file's length is durable before its first record is written, and a
/// crash during creation may leave the file short.
fn is_unwritten(disk: &dyn Disk, path: &Path) -> io::Result<bool> {
    let file = disk.open(path)?;
    let mut head = [0; BLANK_BYTES_MIN as usize];
    let head = &mut head[..file.len().min(BLANK_BYTES_MIN as u64) as usize];
    file.read_at(0, head)?;
    Ok(head.iter().all(|byte| *byte == 0))
}

/// The size of an atomic disk write.
pub(crate) const SECTOR_BYTES: u64 = 512;
/// Bytes of the log that are scanned at once, so that the memory of the process does not become as large as the log.
const WALK_BYTES: i64 = 8 << 20;
/// The first three bytes of the magic number, which all known record versions share.
pub(super) const MAGIC_FAMILY: [u8; 3] = [0xDA, 0xA3, 0x20];
/// Bytes examined after the end, to distinguish a torn record from unwritten space.
const TORN_PROBE_BYTES: usize = 64;

impl CommitLog {
    /// Opens the files of the log, and changes nothing. Where it ends is not known yet: see [`CommitLog::walk`] and
    /// [`CommitLog::cut`].
    pub(crate) fn load(
        disk: Arc<dyn Disk>,
        fuse: Arc<Fuse>,
        options: Arc<StoreOptions>,
        leftovers: &mut Vec<Leftover>,
    ) -> Result<CommitLog, LayoutError> {
        let mut found: Vec<(i64, PathBuf, Entry)> = Vec::new();
        for directory in &options.commit_log_folders {
            for entry in disk.list(directory).map_err(LayoutError::io(directory))? {
                match file_start(&entry.name) {
                    Some(start) => found.push((start, directory.join(&entry.name), entry)),
                    None => warn_of_foreign(directory, &entry),
                }
            }
        }
        found.sort();
        let last = found.last().map(|(start, ..)| *start);
        let mut segments: VecDeque<Arc<Segment>> = VecDeque::with_capacity(found.len());
        for (start, path, entry) in found {
            let is_short = entry.len < options.segment_bytes && !entry.is_folder && Some(start) == last;
            if is_short && is_unwritten(&*disk, &path).map_err(LayoutError::io(&path))? {
                leftovers.push(Leftover { path, why: "its creation was interrupted" });
                continue;
            }
            check_file(&path, &entry, options.segment_bytes, "mappedFileSizeCommitLog")?;
            let before = segments.back();
            if let Some(before) = before.filter(|before| before.end != start) {
                return Err(LayoutError::wrong(
                    &path,
                    format!("the preceding log file {:020}", start - options.segment_bytes as i64),
                    format!("{} instead", before.path.display()),
                    "restore the missing file, or move the earlier files away",
                ));
            }
            let file = disk.open(&path).map_err(LayoutError::io(&path))?;
            check_version(&path, &*file)?;
            segments.push_back(Arc::new(Segment { start, end: start + options.segment_bytes as i64, file, path }));
        }
        Ok(CommitLog::new(disk, fuse, options, segments))
    }

    /// The file and position of a log offset, for error messages.
    pub(crate) fn file_of(&self, log_offset: i64) -> (String, i64) {
        if let Some(segment) = self.segment(log_offset) {
            return (segment.path.display().to_string(), log_offset - segment.start);
        }
        let start = log_offset - log_offset.rem_euclid(self.options.segment_bytes as i64);
        let directory = self.options.segment_directory(start, &BTreeSet::new());
        (directory.join(format!("{start:020}")).display().to_string(), log_offset - start)
    }

    /// Starts of the files, last first.
    pub(crate) fn segment_starts_from_last(&self) -> Vec<i64> {
        self.segments.read().iter().rev().map(|segment| segment.start).collect()
    }

    /// The store timestamp of the record at an offset, if a valid one is there.
    pub(crate) fn probe(&self, log_offset: i64) -> Option<i64> {
        self.probe_record(log_offset, |record| record.store_timestamp_ms)
    }

    /// Applies `look` to the valid record at an offset, if there is one. The offset may be past the end, which is not
    /// yet known at startup.
    pub(crate) fn probe_record<T>(&self, log_offset: i64, look: impl FnOnce(&RecordView<'_>) -> T) -> Option<T> {
        self.try_probe_record(log_offset, look).ok().flatten()
    }

    /// Like `probe_record`, but returns read errors. For callers that drop data when there is no record.
    pub(crate) fn try_probe_record<T>(
        &self,
        log_offset: i64,
        look: impl FnOnce(&RecordView<'_>) -> T,
    ) -> io::Result<Option<T>> {
        let is_written = |view: &RecordView<'_>, at| !misses_sector(view, at) && view.crc_matches();
        self.try_probe(log_offset, is_written, look)
    }

    /// Like `try_probe_record`, for a record that is known to have been durable. Its body may be damaged.
    pub(crate) fn try_probe_durable<T>(
        &self,
        log_offset: i64,
        look: impl FnOnce(&RecordView<'_>) -> T,
    ) -> io::Result<Option<T>> {
        self.try_probe(log_offset, |_, _| true, look)
    }

    /// `is_valid` gets the record, and its position in the file.
    fn try_probe<T>(
        &self,
        log_offset: i64,
        is_valid: impl FnOnce(&RecordView<'_>, u64) -> bool,
        look: impl FnOnce(&RecordView<'_>) -> T,
    ) -> io::Result<Option<T>> {
        let Some(segment) = self.segment(log_offset) else { return Ok(None) };
        let at = (log_offset - segment.start) as u64;
        let left = segment.end - log_offset;
        let head = view_or_copy(&*segment.file, at, left.min(8) as usize)?;
        let RecordHead::Record(size) = RecordHead::read(&head) else { return Ok(None) };
        if size as i64 > left {
            return Ok(None);
        }

        let bytes = view_or_copy(&*segment.file, at, size)?;
        let Ok(view) = check_record(&bytes, log_offset) else { return Ok(None) };
        Ok(is_valid(&view, at).then(|| look(&view)))
    }

    /// Explains why the record at an offset is invalid. `left` is the distance to the end of its file.
    pub(crate) fn describe_corruption(&self, log_offset: i64, left: usize) -> io::Result<String> {
        let Some(segment) = self.segment(log_offset) else {
            return Ok("the commit log file does not exist".to_owned());
        };
        let at = (log_offset - segment.start) as u64;
        let head = segment.file.view_unwritten(at, left.min(8))?;
        let len = match RecordHead::read(&head) {
            RecordHead::Record(size) => size.min(left),
            _ => left.min(8),
        };
        let bytes = segment.file.view_unwritten(at, len)?;
        Ok(match check_record(&bytes, log_offset) {
            Err(ReadError::Damaged { reason, .. }) => reason,
            Err(error) => error.to_string(),
            Ok(view) => describe_mismatch(&view).to_owned(),
        })
    }

    /// Visits the valid records from `from` on, which must be a record boundary, up to the first invalid position. An
    /// error from `visit` ends the scan.
    pub(crate) fn walk(&self, from: i64, visit: impl FnMut(&RecordView<'_>) -> io::Result<Step>) -> io::Result<Walked> {
        self.walk_with(from, self.options.check_crc_on_recover, visit)
    }

    /// The offset of the first record from `from` on that was stored after `until_ms`, or of the first invalid
    /// position. CRCs are not checked.
    pub(crate) fn first_after(&self, from: i64, until_ms: i64) -> io::Result<i64> {
        let is_after = |record: &RecordView<'_>| record.store_timestamp_ms > until_ms;
        let visit = |record: &RecordView<'_>| Ok(if is_after(record) { Step::Stop } else { Step::Next });
        Ok(self.walk_with(from, false, visit)?.end)
    }

    /// Visits the records from `from` on, in a log that recovery has checked. It passes over damaged records. CRCs are
    /// not checked.
    pub(crate) fn for_each_from(
        &self,
        mut from: i64,
        mut visit: impl FnMut(&RecordView<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        loop {
            let end = self.walk_with(from, false, |record| visit(record).map(|()| Step::Next))?.end;
            let Some(segment) = self.segment(end) else { return Ok(()) };
            let log_end = self.appended.value();
            let successor = if end < log_end { self.successor(end, log_end, log_end)? } else { None };
            from = successor.map_or(segment.end, |successor| successor.log_offset);
        }
    }

    fn walk_with(
        &self,
        from: i64,
        checks_crc: bool,
        mut visit: impl FnMut(&RecordView<'_>) -> io::Result<Step>,
    ) -> io::Result<Walked> {
        let mut walked =
            Walked { end: from, last_record: -1, store_timestamp_ms: 0, is_torn: false, was_stopped: false };
        let mut needed = 0;
        while let Some(segment) = self.segment(walked.end) {
            let left = segment.end - walked.end;
            let len = left.min(WALK_BYTES.max(needed));
            let bytes = segment.file.view_unwritten((walked.end - segment.start) as u64, len as usize)?;
            match self.walk_part(&Part { bytes: &bytes, left, checks_crc }, &mut walked, &mut visit)? {
                Window::Used => needed = 0,
                Window::Cut(size) => needed = size as i64,
                Window::End => break,
            }
        }
        self.release_views(0);
        Ok(walked)
    }

    /// Visits the records in the next part of the log.
    fn walk_part(
        &self,
        part: &Part<'_>,
        walked: &mut Walked,
        visit: &mut impl FnMut(&RecordView<'_>) -> io::Result<Step>,
    ) -> io::Result<Window> {
        let bytes = part.bytes;
        let mut at = 0;
        while at < bytes.len() {
            let rest = &bytes[at..];
            let left = part.left - at as i64;
            match RecordHead::read(rest) {
                RecordHead::Blank(len) if len as i64 == left => {
                    walked.end += left;
                    return Ok(Window::Used);
                }
                RecordHead::Record(size) if size > rest.len() && size as i64 <= left => return Ok(Window::Cut(size)),
                RecordHead::Record(_) => {}
                _ if rest.len() < BLANK_BYTES_MIN as usize && (rest.len() as i64) < left => {
                    return Ok(Window::Cut(BLANK_BYTES_MIN as usize));
                }
                _ => {
                    let probe = &rest[..rest.len().min(TORN_PROBE_BYTES)];
                    walked.is_torn = probe.iter().any(|byte| *byte != 0);
                    return Ok(Window::End);
                }
            }
            let checked = check_record(rest, walked.end).ok();
            let good = checked.filter(|view| !part.checks_crc || self.is_whole(view, rest));
            let Some(view) = good else {
                walked.is_torn = true;
                return Ok(Window::End);
            };
            if let Step::Stop = visit(&view)? {
                walked.was_stopped = true;
                return Ok(Window::End);
            }
            walked.store_timestamp_ms = view.store_timestamp_ms;
            walked.last_record = walked.end;
            at += view.size;
            walked.end += view.size as i64;
        }
        Ok(Window::Used)
    }

    /// Whether the record at the start of `bytes` was written completely: it has no lost sector, and no wrong CRC by accident.
    fn is_whole(&self, view: &RecordView<'_>, bytes: &[u8]) -> bool {
        let at_in_file = view.log_offset.rem_euclid(self.options.segment_bytes as i64) as u64;
        (self.is_intact(view, bytes) || Fill::of(view).is_some()) && !misses_sector(view, at_in_file)
    }

    /// Makes `end` the end of the log. Later files are removed and the rest of the file is zeroed, so that stale data
    /// can never be read as a record.
    pub(crate) fn cut(&self, end: Walked, wipe: bool) -> io::Result<()> {
        let mut segments = self.segments.write();
        // A log that ends on a file boundary continues in the next file, if that exists.
        while segments.len() > 1 && segments.back().is_some_and(|segment| segment.start > end.end) {
            if let Some(segment) = segments.pop_back() {
                tracing::warn!(path = %segment.path.display(), log_end = end.end, "removing a commit log file past the end of the log");
                self.disk.remove(&segment.path)?;
                if let Some(directory) = segment.path.parent() {
                    self.disk.sync_folder(directory)?;
                }
            }
        }
        let last = segments.back().filter(|segment| (segment.start..segment.end).contains(&end.end)).cloned();
        drop(segments);
        if let Some(segment) = last.as_ref().filter(|_| wipe || end.is_torn) {
            segment.file.zero((end.end - segment.start) as u64, (segment.end - end.end) as u64)?;
            segment.file.sync()?;
        }
        let mut tail = self.tail.lock();
        tail.offset = end.end;
        tail.opened_at = end.end;
        tail.last_record = end.last_record;
        tail.store_timestamp_ms = end.store_timestamp_ms;
        tail.segment = last.or_else(|| self.segments.read().back().cloned());
        self.appended.advance(end.end);
        self.wants_segment.store(tail.segment.is_none(), Ordering::Release);
        Ok(())
    }
}

/// Copies what is not in memory, because a device error in a mapping would kill the process.
fn view_or_copy(file: &dyn LogFile, at: u64, len: usize) -> io::Result<Bytes> {
    if file.is_cached(at, len)? {
        return file.view_unwritten(at, len);
    }

    let mut bytes = vec![0; len];
    file.read_at(at, &mut bytes).map(|()| bytes.into())
}

/// Says which part of a record that is not intact has changed.
pub(crate) fn describe_mismatch(view: &RecordView<'_>) -> &'static str {
    if view.crc_matches() { "CRC mismatch in the header or the properties" } else { "body CRC mismatch" }
}

/// Rejects a log file whose first record has a magic number that a future RocketMQ may use. Truncating the log there
/// would destroy that version's messages.
fn check_version(path: &Path, file: &dyn LogFile) -> Result<(), LayoutError> {
    let mut head = [0; 8];
    file.read_at(0, &mut head).map_err(LayoutError::io(path))?;
    // A zero in the last byte indicates a record torn by a crash.
    if head[4..7] == MAGIC_FAMILY && ![0x00, 0xA7, 0xAB].contains(&head[7]) {
        return Err(LayoutError::wrong(
            path,
            "a record with magic DAA320A7 or DAA320AB at offset 0".to_owned(),
            format!("magic {:02X}{:02X}{:02X}{:02X}", head[4], head[5], head[6], head[7]),
            "the file was written by a newer version: run that version, or move the store away",
        ));
    }
    Ok(())
}
