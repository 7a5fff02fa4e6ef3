//! Merges a column family's tables and its writes in the logs into the entries that exist.

use std::cmp::{Ordering, Reverse};
use std::collections::{BinaryHeap, btree_map};
use std::mem;
use std::path::Path;

use crate::HELD_BYTES_MAX;
use crate::block::DeletedRange;
use crate::error::{Error, Problem};
use crate::manifest::{Family, TableFile};
use crate::table::{Table, Write};
use crate::wal::Memtable;

/// A key and its value.
type Entry = (Vec<u8>, Vec<u8>);

/// The keys and values of a column family, in ascending order of keys. It ends after an error.
///
/// It keeps the family's unflushed writes in memory, and one block of each table that overlaps the current key.
pub struct Entries<'a> {
    directory: &'a Path,
    /// The tables that have not been reached, by descending first key.
    unopened: Vec<&'a TableFile>,
    heads: BinaryHeap<Head>,
    deletions: Deletions,
    previous_key: Option<Vec<u8>>,
    held_bytes: u64,
}

impl<'a> Entries<'a> {
    pub(crate) fn new(directory: &'a Path, family: &'a Family, memtable: Memtable) -> Self {
        let mut unopened: Vec<_> = family.tables.values().collect();
        unopened.sort_by_key(|table| Reverse(&table.first_key));
        let mut writes = memtable.writes.into_iter();
        let head = next_in_memory(&mut writes).map(|write| Head { write, source: Source::Memtable(writes) });
        let upcoming = memtable.deleted_ranges.into_iter().map(Reverse).collect();
        Self {
            directory,
            unopened,
            heads: head.into_iter().collect(),
            deletions: Deletions { upcoming, reached: BinaryHeap::new() },
            previous_key: None,
            held_bytes: memtable.held_bytes,
        }
    }

    fn next_entry(&mut self) -> Result<Option<Entry>, Error> {
        loop {
            self.open_reached_tables()?;
            let Some(Head { write, source }) = self.heads.pop() else { return Ok(None) };
            self.advance(source, &write.key)?;
            if self.previous_key.as_ref() == Some(&write.key) {
                continue;
            }
            self.previous_key.get_or_insert_default().clone_from(&write.key);
            if let Some(value) = write.value
                && !self.deletions.cover(&write.key, write.sequence)
            {
                return Ok(Some((write.key, value)));
            }
        }
    }

    fn open_reached_tables(&mut self) -> Result<(), Error> {
        while let Some(file) =
            self.unopened.pop_if(|file| self.heads.peek().is_none_or(|head| file.first_key <= head.write.key))
        {
            let mut table = Table::open(&file.path(self.directory))?;
            // A range that was split between tables may appear whole in each, but applies only to the table's keys.
            for mut range in mem::take(&mut table.deleted_ranges) {
                if range.end > file.end_key {
                    range.end.clone_from(&file.end_key);
                }
                if range.start < file.first_key {
                    range.start.clone_from(&file.first_key);
                }
                self.held_bytes += range.held_bytes();
                self.check_memory(&table)?;
                self.deletions.upcoming.push(Reverse(range));
            }
            self.held_bytes += table.held_bytes();
            self.advance(Source::Table(Box::new(table)), &file.first_key)?;
        }
        Ok(())
    }

    /// Adds the next write of a source to the heads. Its key must not be less than `least_key`.
    fn advance(&mut self, mut source: Source, least_key: &[u8]) -> Result<(), Error> {
        let next = match &mut source {
            Source::Memtable(writes) => next_in_memory(writes),
            Source::Table(table) => {
                self.held_bytes -= table.held_bytes();
                let Some(write) = table.next()? else { return Ok(()) };
                self.held_bytes += table.held_bytes();
                self.check_memory(table)?;
                if write.key.as_slice() < least_key {
                    return Err(table.error(Problem::expected("keys in ascending order")));
                }
                Some(write)
            }
        };
        self.heads.extend(next.map(|write| Head { write, source }));
        Ok(())
    }

    fn check_memory(&self, table: &Table) -> Result<(), Error> {
        if self.held_bytes > HELD_BYTES_MAX {
            return Err(
                table.error(Problem::unsupported(format!("data that needs over {HELD_BYTES_MAX} bytes to merge")))
            );
        }
        Ok(())
    }
}

impl Iterator for Entries<'_> {
    type Item = Result<Entry, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = self.next_entry();
        if next.is_err() {
            self.unopened.clear();
            self.heads.clear();
        }
        next.transpose()
    }
}

type Writes = btree_map::IntoIter<Vec<u8>, (u64, Option<Vec<u8>>)>;

enum Source {
    Memtable(Writes),
    Table(Box<Table>),
}

fn next_in_memory(writes: &mut Writes) -> Option<Write> {
    writes.next().map(|(key, (sequence, value))| Write { key, sequence, value })
}

/// A source and its next write. The greatest head is the newest write to the least key.
struct Head {
    write: Write,
    source: Source,
}

impl Ord for Head {
    fn cmp(&self, other: &Self) -> Ordering {
        other.write.key.cmp(&self.write.key).then(self.write.sequence.cmp(&other.write.sequence))
    }
}

impl PartialOrd for Head {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Head {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Head {}

/// The deleted ranges, for queries in ascending order of keys.
struct Deletions {
    upcoming: BinaryHeap<Reverse<DeletedRange>>,
    /// The sequence numbers and ends of the ranges that have started, newest first.
    reached: BinaryHeap<(u64, Vec<u8>)>,
}

impl Deletions {
    fn cover(&mut self, key: &[u8], sequence: u64) -> bool {
        while self.upcoming.peek().is_some_and(|Reverse(range)| range.start.as_slice() <= key) {
            self.reached.extend(self.upcoming.pop().map(|Reverse(range)| (range.sequence, range.end)));
        }
        while self.reached.peek().is_some_and(|(_, end)| end.as_slice() <= key) {
            self.reached.pop();
        }
        self.reached.peek().is_some_and(|(newest, _)| *newest > sequence)
    }
}
