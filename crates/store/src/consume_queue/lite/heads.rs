//! The file `heads.<number, 20 digits>`: a journal of the lite topics' [heads](Head).
//!
//! ```text
//! file      "RaptorLH", version (4), frames
//! frame     length of its content (4), CRC-32 of the contents of all frames up to this one (4), content
//! content   'R' and records, or 'C' and a commit
//! record    length of the name (1), name, and 'D' (deleted), 'H' and a head, or 'A', a head and its anchors (4 × 8)
//! head      first offset, end, generation, first log offset, last store timestamp, last link (8 each), last entry (20)
//! commit    replay from, last record, its store timestamp, first link, end of the links, links in a file (8 each)
//! ```
//!
//! Records count once a commit follows them. A file begins with the heads of all lite topics, and later commits add
//! those that have changed. When it is full, or mostly outdated, the next file replaces it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::links::{Chain, LEVELS, LinkRange};
use super::table::LiteTable;
use super::{Change, Head, names};
use crate::base::entry::{ENTRY_BYTES, QueueEntry};
use crate::base::layout::file_start;
use crate::consume_queue::Queue;
use crate::disk::{Disk, LogFile, Space};

const PREFIX: &str = "heads.";
const HEADER: &[u8; 12] = b"RaptorLH\0\0\0\x01";
const FRAME_HEADER_BYTES: usize = 8;
/// A frame ends after the record that makes it this long.
const FRAME_BYTES: usize = 256 << 10;
const RECORDS: u8 = b'R';
const COMMIT: u8 = b'C';
const DELETED: u8 = b'D';
const HEAD: u8 = b'H';
const ANCHORED_HEAD: u8 = b'A';
/// The longest record without its name, plus its share of a frame header.
const RECORD_BYTES_MAX: u64 = (2 + 6 * 8 + ENTRY_BYTES + LEVELS * 8 + 1) as u64;
/// Bytes of a commit, and of the frame headers that come with it.
const COMMIT_BYTES: u64 = (6 * 8 + 2 * (FRAME_HEADER_BYTES + 1)) as u64;
/// A file is replaced when it has this many records for each lite topic, and at least the minimum.
const RECORDS_EACH_MAX: u64 = 4;
const OUTDATED_RECORDS_MIN: u64 = 4096;

/// What the heads before it are consistent with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Commit {
    /// The heads cover all records before this log offset, and possibly later ones.
    pub(crate) replay_from: i64,
    /// Offset of the last record that they may cover; -1 without one. With its store timestamp, it identifies the log.
    pub(crate) last_record: i64,
    pub(crate) last_stored_ms: i64,
    pub(crate) links: LinkRange,
}

/// A heads file, open for appending.
pub(crate) struct HeadsFile {
    number: i64,
    file: Arc<dyn LogFile>,
    cursor: Cursor,
    record_count: u64,
    /// The frame that is being filled.
    frame: Vec<u8>,
}

/// The position after a frame.
#[derive(Clone, Copy)]
struct Cursor {
    at: u64,
    crc: u32,
}

const START: Cursor = Cursor { at: HEADER.len() as u64, crc: 0 };

/// The numbers of the files in a directory, ascending.
fn numbers(disk: &dyn Disk, directory: &Path) -> io::Result<Vec<i64>> {
    let listing = disk.list(directory)?;
    let files = listing.iter().filter(|file| !file.is_folder);
    Ok(files.filter_map(|file| file_start(file.name.strip_prefix(PREFIX)?)).collect())
}

fn path(directory: &Path, number: i64) -> PathBuf {
    directory.join(format!("{PREFIX}{number:020}"))
}

/// Removes the heads files of a directory, except the given one.
pub(crate) fn remove_all(disk: &dyn Disk, directory: &Path, except: Option<&HeadsFile>) -> io::Result<()> {
    let kept = except.map(|file| file.number);
    let mut others = numbers(disk, directory)?.into_iter().filter(|number| Some(*number) != kept);
    others.try_for_each(|number| disk.remove(&path(directory, number)))
}

/// An upper bound of the bytes that the records of these lite topics need.
fn bytes_max<'a>(queues: impl Iterator<Item = &'a Arc<Queue>>) -> u64 {
    queues.map(|queue| RECORD_BYTES_MAX + queue.topic.len() as u64).sum::<u64>() + COMMIT_BYTES
}

impl HeadsFile {
    /// Creates the next file with the heads of these lite topics, not yet committed. It has space for as much again,
    /// and for `spare_bytes`.
    pub(crate) fn create(
        disk: &dyn Disk,
        directory: &Path,
        queues: &[Arc<Queue>],
        spare_bytes: u64,
    ) -> io::Result<HeadsFile> {
        disk.create_folder(directory)?;
        let number = numbers(disk, directory)?.last().map_or(0, |last| last.saturating_add(1));
        let (path, len) = (path(directory, number), START.at + 2 * bytes_max(queues.iter()) + spare_bytes);
        let file = disk.create(&path, len, Space::Sparse)?;
        let mut heads = HeadsFile { number, file, cursor: START, record_count: 0, frame: Vec::new() };
        let written =
            heads.file.write_at(0, HEADER).and_then(|()| queues.iter().try_for_each(|queue| heads.add(queue)));
        written.inspect_err(|_| heads.discard(disk, directory))?;
        Ok(heads)
    }

    /// Removes a new file after an error, to free its space. If that fails too, the next commit removes it.
    pub(crate) fn discard(&self, disk: &dyn Disk, directory: &Path) {
        let _ = disk.remove(&path(directory, self.number));
    }

    /// Whether these changes should be appended to this file, given the number of lite topics.
    pub(crate) fn takes(&self, changes: &[Change], count: usize) -> bool {
        let queues = changes.iter().map(|(Change::Updated(queue) | Change::Deleted(queue))| queue);
        let records_max = (RECORDS_EACH_MAX * count as u64).max(OUTDATED_RECORDS_MIN);
        self.cursor.at + bytes_max(queues) <= self.file.len() && self.record_count + changes.len() as u64 <= records_max
    }

    /// Appends changes, not yet committed.
    pub(crate) fn append(&mut self, changes: &[Change]) -> io::Result<()> {
        changes.iter().try_for_each(|change| match change {
            Change::Updated(queue) => self.add(queue),
            Change::Deleted(queue) => self.add_record(queue, |frame| frame.push(DELETED)),
        })
    }

    /// Durably commits what was appended. Everything that it refers to must be durable.
    pub(crate) fn commit(&mut self, commit: &Commit) -> io::Result<()> {
        self.write_frame()?;
        let Commit { replay_from, last_record, last_stored_ms, links } = *commit;
        self.begin_frame(COMMIT);
        put(&mut self.frame, [replay_from, last_record, last_stored_ms, links.first, links.end, links.per_file]);
        self.write_frame()?;
        self.frame = Vec::new();
        self.file.sync()
    }

    fn add(&mut self, queue: &Queue) -> io::Result<()> {
        let head = queue.head();
        if head.max_offset == 0 {
            return Ok(());
        }
        self.add_record(queue, |frame| {
            frame.push(if head.chain.anchors.is_some() { ANCHORED_HEAD } else { HEAD });
            put(frame, [head.min_offset, head.max_offset, head.generation]);
            put(frame, [head.first_log_offset, head.last_stored_ms, head.chain.last]);
            frame.extend_from_slice(&head.last.encode());
            if let Some(anchors) = &head.chain.anchors {
                put(frame, **anchors);
            }
        })
    }

    fn add_record(&mut self, queue: &Queue, encode: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        if self.frame.is_empty() {
            self.begin_frame(RECORDS);
        }
        // The name is also a valid directory name: at most 255 bytes.
        self.frame.push(queue.topic.len() as u8);
        self.frame.extend_from_slice(queue.topic.as_bytes());
        encode(&mut self.frame);
        self.record_count += 1;
        if self.frame.len() >= FRAME_BYTES { self.write_frame() } else { Ok(()) }
    }

    fn begin_frame(&mut self, kind: u8) {
        self.frame.resize(FRAME_HEADER_BYTES, 0);
        self.frame.push(kind);
    }

    fn write_frame(&mut self) -> io::Result<()> {
        let Some((header, content)) = self.frame.split_at_mut_checked(FRAME_HEADER_BYTES) else { return Ok(()) };
        let next = self.cursor.after(content);
        header.copy_from_slice([(content.len() as u32).to_be_bytes(), next.crc.to_be_bytes()].as_flattened());
        self.file.write_at(self.cursor.at, &self.frame)?;
        self.cursor = next;
        self.frame.clear();
        Ok(())
    }

    /// Opens the newest file that has a commit, positioned after its last one.
    pub(crate) fn open(disk: &dyn Disk, directory: &Path) -> io::Result<Option<(HeadsFile, Commit)>> {
        let mut content = Vec::new();
        for number in numbers(disk, directory)?.into_iter().rev() {
            let file = disk.open(&path(directory, number))?;
            let mut header = [0; HEADER.len()];
            if file.len() >= START.at {
                file.read_at(0, &mut header)?;
            }
            let (mut cursor, mut last) = (START, None);
            while header == *HEADER
                && let Some(next) = cursor.read_frame(&*file, &mut content)?
            {
                cursor = next;
                last = decode_commit(&content).map(|commit| (cursor, commit)).or(last);
            }
            if let Some((cursor, commit)) = last {
                return Ok(Some((HeadsFile { number, file, cursor, record_count: 0, frame: Vec::new() }, commit)));
            }
        }
        Ok(None)
    }

    /// Fills the table with the committed heads of a file that was just opened. Returns `false` at an invalid record.
    pub(crate) fn load(&mut self, table: &LiteTable) -> io::Result<bool> {
        let (mut cursor, mut content) = (START, Vec::new());
        while cursor.at < self.cursor.at {
            let Some(next) = cursor.read_frame(&*self.file, &mut content)? else { return Ok(false) };
            cursor = next;
            let mut records = Fields(content.strip_prefix(&[RECORDS]).unwrap_or_default());
            while !records.0.is_empty() {
                match records.record() {
                    Some((name, Some(head))) => table.get_or_insert(name).set_head(head),
                    Some((name, None)) => drop(table.get(name).map(|queue| table.remove(&queue))),
                    None => return Ok(false),
                }
                self.record_count += 1;
            }
        }
        Ok(true)
    }
}

impl Cursor {
    /// The position after a frame with this content. The CRC continues from the previous frame, so that a frame left by
    /// an interrupted commit cannot follow a newer one.
    fn after(self, content: &[u8]) -> Cursor {
        let mut crc = crc32fast::Hasher::new_with_initial(self.crc);
        crc.update(content);
        Cursor { at: self.at + (FRAME_HEADER_BYTES + content.len()) as u64, crc: crc.finalize() }
    }

    /// Reads the content of the next frame, and returns the position after it; `None` if there is no valid one.
    fn read_frame(self, file: &dyn LogFile, content: &mut Vec<u8>) -> io::Result<Option<Cursor>> {
        let content_at = self.at + FRAME_HEADER_BYTES as u64;
        let Some(left) = file.len().checked_sub(content_at) else { return Ok(None) };
        let mut header = [[0; 4]; 2];
        file.read_at(self.at, header.as_flattened_mut())?;
        let [len, crc] = header.map(u32::from_be_bytes);
        if !(1..=left.min(2 * FRAME_BYTES as u64)).contains(&len.into()) {
            return Ok(None);
        }
        content.resize(len as usize, 0);
        file.read_at(content_at, content)?;
        Ok(Some(self.after(content)).filter(|next| next.crc == crc))
    }
}

fn put<const N: usize>(frame: &mut Vec<u8>, fields: [i64; N]) {
    frame.extend_from_slice(fields.map(i64::to_be_bytes).as_flattened());
}

fn decode_commit(content: &[u8]) -> Option<Commit> {
    let [replay_from, last_record, last_stored_ms, first, end, per_file] =
        Fields(content.strip_prefix(&[COMMIT])?).numbers()?;
    Some(Commit { replay_from, last_record, last_stored_ms, links: LinkRange { first, end, per_file } })
}

/// Reads the fields of a frame; `None` at its end.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        self.0.split_off(..count)
    }

    fn numbers<const N: usize>(&mut self) -> Option<[i64; N]> {
        Some(self.take(N * 8)?.as_chunks().0.first_chunk()?.map(i64::from_be_bytes))
    }

    /// A name, and its head unless it was deleted.
    fn record(&mut self) -> Option<(&'a str, Option<Head>)> {
        let len = self.take(1)?[0];
        let name = std::str::from_utf8(self.take(len.into())?).ok().filter(|name| names::is_lite(name))?;
        let kind = self.take(1)?[0];
        if kind == DELETED {
            return Some((name, None));
        }
        let [min_offset, max_offset, generation, first_log_offset, last_stored_ms, last_link] = self.numbers()?;
        let last = QueueEntry::decode(self.take(ENTRY_BYTES)?.first_chunk()?);
        let anchors = if kind == ANCHORED_HEAD { Some(Box::new(self.numbers()?)) } else { None };
        let chain = Chain { last: last_link, anchors };
        let head = Head { min_offset, max_offset, generation, first_log_offset, last_stored_ms, last, chain };
        (0 <= min_offset && min_offset <= max_offset && max_offset <= super::OFFSET_MAX).then_some((name, Some(head)))
    }
}
