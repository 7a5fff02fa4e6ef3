//! The last offset of each key, in a bounded amount of memory.

use std::hash::{BuildHasher, RandomState};

/// Slots of the smallest map.
const SLOTS_MIN: usize = 16;
const OFFSET_BITS: u32 = 32;

/// An open-addressing table of 16-byte slots: 96 bits of a key's hash, and its offset relative to `base`, plus one.
///
/// Two keys with the same hash would be taken for one. The hash is seeded randomly for each map, so producers cannot
/// construct such keys, and with a billion lookups among ten million keys the probability is 10⁻¹³.
pub(super) struct KeyMap {
    slots: Vec<u128>,
    free: usize,
    base: i64,
    hasher: RandomState,
}

impl KeyMap {
    /// A map for up to `keys` keys with offsets from `base` on, or as many as fit into `bytes_max`.
    pub(super) fn new(bytes_max: usize, keys: u64, base: i64) -> KeyMap {
        let wanted = usize::try_from(keys.saturating_mul(2)).unwrap_or(usize::MAX);
        let len = wanted.min(bytes_max / size_of::<u128>()).max(SLOTS_MIN);
        KeyMap { slots: vec![0; len], free: len - len.div_ceil(5), base, hasher: RandomState::new() }
    }

    /// Sets a key's offset. Returns false if the map has no capacity for the key or the offset.
    pub(super) fn insert(&mut self, key: &str, offset: i64) -> bool {
        debug_assert!(offset >= self.base, "an offset before the base could be taken for an empty slot");

        let Ok(relative) = u32::try_from(offset - self.base + 1) else { return false };
        let (hash, at) = self.find(key);
        if self.slots[at] == 0 {
            let Some(free) = self.free.checked_sub(1) else { return false };
            self.free = free;
        }
        self.slots[at] = hash << OFFSET_BITS | u128::from(relative);
        true
    }

    pub(super) fn get(&self, key: &str) -> Option<i64> {
        let slot = self.slots[self.find(key).1];
        (slot != 0).then(|| self.base + i64::from(slot as u32) - 1)
    }

    /// A key's hash, and its slot or the empty one that it would take.
    fn find(&self, key: &str) -> (u128, usize) {
        let high = self.hasher.hash_one((0_u8, key));
        let low = self.hasher.hash_one((1_u8, key));
        let hash = (u128::from(high) << 64 | u128::from(low)) >> OFFSET_BITS;
        let mut at = ((u128::from(high) * self.slots.len() as u128) >> 64) as usize;
        while self.slots[at] != 0 && self.slots[at] >> OFFSET_BITS != hash {
            at = if at + 1 == self.slots.len() { 0 } else { at + 1 };
        }
        (hash, at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_map_rejects_new_keys_and_updates_known_ones() {
        let mut map = KeyMap::new(1600, 10_000_000, 7);
        assert_eq!(size_of_val(&map.slots[..]), 1600);
        let count = (0..).take_while(|number| map.insert(&format!("key {number}"), 7 + number)).count();
        assert_eq!(count, 80);
        assert!(map.insert("key 3", 500));
        assert_eq!([map.get("key 0"), map.get("key 3"), map.get("key 80")], [Some(7), Some(500), None]);
    }

    #[test]
    fn an_offset_that_is_too_far_from_the_base_is_rejected() {
        let mut map = KeyMap::new(0, 1, 1 << 40);
        let last = (1 << 40) + i64::from(u32::MAX) - 1;
        assert!(map.insert("a", last) && !map.insert("a", last + 1));
        assert_eq!(map.get("a"), Some(last));
    }
}
