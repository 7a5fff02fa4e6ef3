//! The slots of the index file that is being filled, a page at a time.
//!
//! The pages are aligned with the blocks of the file. To write a part of a block that is no longer cached, the kernel
//! would first read it from disk, behind the log's syncs.

use std::ops::Range;

use super::format::{HEADER_BYTES, Layout, SLOT_BYTES};

/// Slots of a page: what is read and written at once.
pub(super) const PAGE_SLOTS: usize = 1024;
/// Bytes of a page in the file.
pub(super) const PAGE_BYTES: usize = PAGE_SLOTS * SLOT_BYTES as usize;
/// Up to this many used slots are stored as a list, and more as a full array. Keys touch pages at random, so after a
/// few thousand messages every page is in use, each with few slots.
const LISTED_MAX: usize = 128;
/// The positions in the first page that the file's header occupies.
pub(super) const HEADER_SLOTS: usize = HEADER_BYTES / SLOT_BYTES as usize;

/// The number of a slot's page, and its position there.
#[inline(always)]
pub(super) fn locate(slot: u32) -> (usize, usize) {
    let position = HEADER_SLOTS + slot as usize;
    (position / PAGE_SLOTS, position % PAGE_SLOTS)
}

/// Where the slots of consecutive pages start in the file, and which of the pages' bytes they are. The first page shares
/// its block with the header, and the last one with entries.
pub(super) fn extent(layout: Layout, pages: Range<usize>) -> (u64, Range<usize>) {
    let base = pages.start * PAGE_BYTES;
    let start = base.max(HEADER_BYTES);
    let end = (pages.end * PAGE_BYTES).min(layout.entry_at(0) as usize);
    (start as u64, start - base..end - base)
}

/// Numbers of the newest entries, by slot; 0 for none.
pub(super) enum Page {
    /// The used slots as (position in the page, entry number), sorted by position.
    Listed(Vec<(u16, u32)>),
    /// The entry numbers of all slots.
    Whole(Box<[u32; PAGE_SLOTS]>),
}

impl Page {
    /// Creates a page from its leading slots; the rest are unused.
    pub(super) fn new(slots: impl Iterator<Item = u32>) -> Page {
        let mut page = Page::Listed(Vec::new());
        slots.enumerate().filter(|(_, number)| *number > 0).for_each(|(place, number)| {
            page.replace(place, number);
        });
        page
    }

    pub(super) fn get(&self, place: usize) -> u32 {
        match self {
            Page::Listed(used) => used.binary_search_by_key(&place, listed_place).map_or(0, |at| used[at].1),
            Page::Whole(slots) => slots[place],
        }
    }

    /// Reads a value at the slot, or where the search for it starts, to prefetch it.
    pub(super) fn near(&self, place: usize) -> u32 {
        match self {
            Page::Listed(used) => used.get(used.len() / 2).map_or(0, |(_, number)| *number),
            Page::Whole(slots) => slots[place],
        }
    }

    /// Sets a slot and returns its previous value.
    pub(super) fn replace(&mut self, place: usize, number: u32) -> u32 {
        match self {
            Page::Listed(used) => match used.binary_search_by_key(&place, listed_place) {
                Ok(at) => std::mem::replace(&mut used[at].1, number),
                // A position in a page has 10 bits, so the cast below is lossless.
                Err(at) if used.len() < LISTED_MAX => {
                    used.insert(at, (place as u16, number));
                    0
                }
                Err(_) => {
                    let mut slots = Box::new([0; PAGE_SLOTS]);
                    used.iter().for_each(|(place, number)| slots[usize::from(*place)] = *number);
                    slots[place] = number;
                    *self = Page::Whole(slots);
                    0
                }
            },
            Page::Whole(slots) => std::mem::replace(&mut slots[place], number),
        }
    }

    /// Encodes the page for the file.
    pub(super) fn encode(&self) -> [u8; PAGE_BYTES] {
        let mut bytes = [0; PAGE_BYTES];
        let slots = bytes.as_chunks_mut().0;
        match self {
            Page::Listed(used) => {
                used.iter().for_each(|(place, number)| slots[usize::from(*place)] = number.to_be_bytes());
            }
            Page::Whole(numbers) => {
                slots.iter_mut().zip(numbers.iter()).for_each(|(slot, number)| *slot = number.to_be_bytes());
            }
        }
        bytes
    }

    /// Decodes a page. Slots beyond the given bytes are unused.
    pub(super) fn decode(bytes: &[u8]) -> Page {
        Page::new(bytes.as_chunks().0.iter().map(|slot| u32::from_be_bytes(*slot)))
    }
}

fn listed_place((place, _): &(u16, u32)) -> usize {
    usize::from(*place)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_and_the_last_page_are_parts_of_a_block() {
        let layout = Layout { slots: 4096, entries: 2 };
        assert_eq!([0, 1013, 1014, 4095].map(locate), [(0, 10), (0, 1023), (1, 0), (4, 9)]);
        assert_eq!(extent(layout, 0..1), (40, 40..4096));
        assert_eq!(extent(layout, 1..4), (4096, 0..12_288));
        assert_eq!(extent(layout, 4..5), (16_384, 0..40));
    }

    #[test]
    fn a_page_has_the_same_slots_whether_it_lists_them_or_not() {
        let mut page = Page::decode(&[]);
        let mut expected = [0; PAGE_SLOTS];
        // Sets every slot once, in scattered order, and some of them a second time.
        for number in 1..PAGE_SLOTS + LISTED_MAX {
            let place = number * 389 % PAGE_SLOTS;
            assert_eq!(page.get(place), expected[place]);
            assert_eq!(page.replace(place, number as u32), expected[place]);
            expected[place] = number as u32;
            if number % LISTED_MAX < 2 {
                assert!((0..PAGE_SLOTS).all(|place| page.get(place) == expected[place]), "after {number}");
                let again = Page::decode(&page.encode());
                assert!((0..PAGE_SLOTS).all(|place| again.get(place) == expected[place]), "after {number}");
            }
            assert_eq!(matches!(page, Page::Listed(_)), number <= LISTED_MAX);
        }
    }
}
