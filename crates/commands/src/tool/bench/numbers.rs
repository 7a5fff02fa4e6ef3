//! Tracks which of a run's numbered messages are accounted for.

use std::collections::VecDeque;

/// A set of numbers that fills up from zero. It needs a bit for each number after the first one that is missing.
#[derive(Default)]
pub(super) struct NumberSet {
    /// The number of full words that precede `words`.
    full_words: u64,
    words: VecDeque<u64>,
    len: u64,
}

impl NumberSet {
    /// Returns whether the number is new.
    pub(super) fn insert(&mut self, number: u64) -> bool {
        let Some(index) = (number / 64).checked_sub(self.full_words) else { return false };
        let (index, bit) = (index as usize, 1 << (number % 64));
        if index >= self.words.len() {
            self.words.resize(index + 1, 0);
        }
        let is_new = self.words[index] & bit == 0;
        self.words[index] |= bit;
        self.len += u64::from(is_new);
        while self.words.front() == Some(&u64::MAX) {
            self.words.pop_front();
            self.full_words += 1;
        }
        is_new
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duplicate_does_not_hide_a_gap() {
        let mut set = NumberSet::default();
        assert!((0..1000).rev().filter(|number| *number != 700).all(|number| set.insert(number)));
        assert!(!set.insert(3) && !set.insert(701));
        assert_eq!((set.len(), set.words.len()), (999, 6));
        assert!(set.insert(700));
        assert_eq!((set.len(), set.words.len()), (1000, 1));
    }
}
