//! The lookup table of a segment: from the hash of a key to the blocks that may have it.
//!
//! The table consists of pages of 4096 bytes, or of one shorter page. A key is in page `hash * page count >> 32`.
//!
//! ```text
//! page  = CRC of the rest, entry count, entry..., zeros
//! entry = hash, block number
//! ```
//!
//! Each field has 4 big-endian bytes. The CRC starts from the page's number instead of 0. If a block number has its top
//! bit set, the entry and the next one are the first and the last block of a range. If the count has, the page has no
//! entries, and the other bits are the number of blocks, all of which may have the key.

use std::ops::Range;

use raptormq_protocol::hash;
use raptormq_protocol::message::record::RECORD_BYTES_MIN;

use super::Segment;
use crate::Result;

const PAGE_BYTES: usize = 4096;
/// The length of an entry, and of a page's header.
const ENTRY_BYTES: usize = 8;
const PAGE_ENTRIES_MAX: usize = PAGE_BYTES / ENTRY_BYTES - 1;
/// The average number of entries in a page. Random hashes exceed the maximum in one of a billion pages.
const PAGE_ENTRIES: usize = 384;
const TOP_BIT: u32 = 1 << 31;
/// Recent entries that are remembered, so that a tag is usually added once for each block.
const RECENT_COUNT: usize = 256;

/// The memory that an entry needs until the table is complete: its own, and its share of a page.
pub(super) const ENTRY_COST: usize = ENTRY_BYTES + PAGE_BYTES.div_ceil(PAGE_ENTRIES);

/// What the lookup table can find.
#[derive(Clone, Copy, Debug)]
pub enum Key<'a> {
    /// The record at this log offset.
    LogOffset(i64),
    /// The records with a key, a unique key or an indexed tag, as the store's index has them.
    Index {
        /// The topic.
        topic: &'a str,
        /// The key.
        key: &'a str,
    },
}

impl Key<'_> {
    pub(super) fn hash(self) -> u32 {
        match self {
            Key::LogOffset(log_offset) => mix(log_offset.cast_unsigned()),
            Key::Index { topic, key } => index_hash(hash::extend(topic_hash(topic), key)),
        }
    }
}

/// Java's hash of `topic#`, with which the hashes of the store's index begin.
pub(super) fn topic_hash(topic: &str) -> i32 {
    hash::extend(hash::java_hash(topic), "#")
}

/// The table's hash for a hash of the store's index. The inverted bits keep it apart from log offsets.
pub(super) fn index_hash(java_hash: i32) -> u32 {
    mix(!u64::from(java_hash.cast_unsigned()))
}

/// The upper half of SplitMix64's finalizer.
fn mix(mut value: u64) -> u32 {
    value = (value ^ (value >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    value = (value ^ (value >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    (value >> 32) as u32
}

impl Segment {
    /// The range of the object with the page of the lookup table for a key.
    pub fn page_of(&self, key: Key<'_>) -> Range<u64> {
        let start = self.table_at.saturating_add((self.page_number(key.hash()) * PAGE_BYTES) as u64);
        start..start.saturating_add(PAGE_BYTES as u64).min(self.directory_at)
    }

    /// Verifies that page, and returns the numbers of the blocks that may have the key, in ascending order.
    pub fn find_in_page(&self, page: &[u8], key: Key<'_>) -> Result<Vec<usize>> {
        let number = self.page_number(key.hash());
        let found = self.find(page, number, key.hash());
        found
            .ok_or_else(|| self.corrupt(format_args!("wrong checksum or content of page {number} of the lookup table")))
    }

    /// Verifies the checksums of the bytes from `table_at` to `directory_at`.
    pub fn verify_table(&self, table: &[u8]) -> Result<()> {
        match table.chunks(PAGE_BYTES).enumerate().find(|(number, page)| verified(page, *number).is_none()) {
            Some((number, _)) => Err(self.corrupt(format_args!("wrong checksum of page {number} of the lookup table"))),
            None => Ok(()),
        }
    }

    fn page_number(&self, hash: u32) -> usize {
        page_number(hash, self.directory_at.saturating_sub(self.table_at).div_ceil(PAGE_BYTES as u64) as u32)
    }

    fn find(&self, page: &[u8], number: usize, hash: u32) -> Option<Vec<usize>> {
        let blocks_max = (self.table_at / RECORD_BYTES_MIN as u64) as usize;
        let (count, entries) = verified(page, number)?;
        if count & TOP_BIT != 0 {
            return Some(0..(count ^ TOP_BIT) as usize).filter(|all| all.end <= blocks_max).map(Vec::from_iter);
        }
        let entries = entries.get(..count as usize)?.iter().map(Entry::decode);
        let mut matches = entries.filter(|entry| entry.hash == hash).map(|entry| entry.block);
        let mut blocks = Vec::new();
        while let Some(first) = matches.next() {
            let last = if first & TOP_BIT == 0 { first } else { matches.next()? };
            let range = (first & !TOP_BIT) as usize..last as usize + 1;
            // The entries of a hash ascend, which limits the result.
            if range.end > blocks_max || blocks.last().is_some_and(|previous| *previous > range.start) {
                return None;
            }
            blocks.extend(range);
        }
        blocks.dedup();
        Some(blocks)
    }
}

fn page_number(hash: u32, page_count: u32) -> usize {
    ((u64::from(hash) * u64::from(page_count)) >> 32) as usize
}

fn checksum(content: &[u8], number: usize) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(number as u32);
    hasher.update(content);
    hasher.finalize()
}

/// The count field and the entries of a page, if its checksum is right.
fn verified(page: &[u8], number: usize) -> Option<(u32, &[[u8; ENTRY_BYTES]])> {
    let (crc, content) = page.split_first_chunk()?;
    let (count, entries) = content.split_first_chunk()?;
    (u32::from_be_bytes(*crc) == checksum(content, number)).then(|| (u32::from_be_bytes(*count), entries.as_chunks().0))
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    hash: u32,
    block: u32,
}

impl Entry {
    fn encode(self) -> [u8; ENTRY_BYTES] {
        (u64::from(self.hash) << 32 | u64::from(self.block)).to_be_bytes()
    }

    fn decode(bytes: &[u8; ENTRY_BYTES]) -> Entry {
        let both = u64::from_be_bytes(*bytes);
        Entry { hash: (both >> 32) as u32, block: both as u32 }
    }
}

/// Collects the entries of a table.
pub(super) struct TableBuilder {
    entries: Vec<Entry>,
    recent: Box<[Entry; RECENT_COUNT]>,
}

impl TableBuilder {
    pub(super) fn new() -> TableBuilder {
        TableBuilder { entries: Vec::new(), recent: Box::new([Entry { hash: 0, block: TOP_BIT }; RECENT_COUNT]) }
    }

    /// Adds an entry. Blocks must be added in ascending order.
    #[inline]
    pub(super) fn add(&mut self, hash: u32, block: usize) {
        let entry = Entry { hash, block: block as u32 };
        if std::mem::replace(&mut self.recent[hash as usize % RECENT_COUNT], entry) != entry {
            self.entries.push(entry);
        }
    }

    /// Encodes the table of a segment with `block_count` blocks. Only the entries of pages that overflow are sorted.
    pub(super) fn finish(self, block_count: usize) -> Vec<u8> {
        let mut entries = self.entries;
        let page_count = entries.len().div_ceil(PAGE_ENTRIES);
        let bytes = if page_count > 1 { page_count * PAGE_BYTES } else { (entries.len() + 1) * ENTRY_BYTES };
        let (mut table, mut counts) = (vec![0; bytes], vec![0; page_count]);
        let page_of = |entry: &Entry| page_number(entry.hash, page_count as u32);
        let slots = table.as_chunks_mut::<ENTRY_BYTES>().0;
        let first_slot = |page: usize| page * (PAGE_ENTRIES_MAX + 1) + 1;
        for entry in &entries {
            let page = page_of(entry);
            if counts[page] < PAGE_ENTRIES_MAX {
                slots[first_slot(page) + counts[page]] = entry.encode();
            }
            counts[page] += 1;
        }

        entries.retain(|entry| counts[page_of(entry)] > PAGE_ENTRIES_MAX);
        entries.sort_unstable();
        entries.dedup();
        for of_page in entries.chunk_by(|one, other| page_of(one) == page_of(other)) {
            let page = page_of(&of_page[0]);
            let slots = &mut slots[first_slot(page)..][..PAGE_ENTRIES_MAX];
            slots.fill([0; ENTRY_BYTES]);
            counts[page] = condense(of_page, slots).unwrap_or(block_count | TOP_BIT as usize);
        }

        for (number, (page, count)) in table.chunks_mut(PAGE_BYTES).zip(counts).enumerate() {
            page[4..8].copy_from_slice(&(count as u32).to_be_bytes());
            let crc = checksum(&page[4..], number);
            page[..4].copy_from_slice(&crc.to_be_bytes());
        }
        table
    }
}

/// Fits sorted entries into a page by replacing those of the most frequent hashes with ranges. Returns the number of
/// slots used, or `None` if there are too many hashes.
fn condense(entries: &[Entry], slots: &mut [[u8; ENTRY_BYTES]]) -> Option<usize> {
    let groups = || entries.chunk_by(|one, other| one.hash == other.hash);
    let fits = |kept_max: usize| {
        groups().map(|group| if group.len() > kept_max { 2 } else { group.len() }).sum::<usize>() <= slots.len()
    };
    let kept_max = (1..=slots.len().ilog2() + 1).rev().map(|power| 1 << power).find(|kept_max| fits(*kept_max))?;
    let mut count = 0;
    for group in groups() {
        let range = [Entry { block: group[0].block | TOP_BIT, ..group[0] }, group[group.len() - 1]];
        for entry in if group.len() > kept_max { &range } else { group } {
            slots[count] = entry.encode();
            count += 1;
        }
    }
    Some(count)
}
