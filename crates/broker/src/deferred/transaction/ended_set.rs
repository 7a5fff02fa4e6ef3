//! The set of ended half messages, as a bit set that starts at the oldest remembered offset.

use std::collections::VecDeque;

/// Uses one bit for each half message between the oldest remembered and the last ended one.
#[derive(Debug)]
pub(super) struct Ended {
    /// Everything before it is forgotten.
    from: i64,
    /// Offset of the first bit: `from` rounded down to a word.
    base: i64,
    words: VecDeque<u64>,
}

const WORD_BITS: i64 = u64::BITS as i64;

impl Ended {
    pub(super) fn new(from: i64) -> Ended {
        Ended { from, base: from - from.rem_euclid(WORD_BITS), words: VecDeque::new() }
    }

    /// The index of an offset's word, and the mask of its bit; `None` if the offset is forgotten.
    fn place(&self, offset: i64) -> Option<(usize, u64)> {
        debug_assert!(self.base <= self.from, "every remembered offset must have a bit");
        if offset < self.from {
            return None;
        }

        let distance = offset.checked_sub(self.base)?;
        let word = usize::try_from(distance / WORD_BITS).ok()?;
        Some((word, 1 << (distance % WORD_BITS)))
    }

    /// Adds an offset, unless it is in the forgotten range.
    pub(super) fn insert(&mut self, offset: i64) {
        let Some((word, bit)) = self.place(offset) else { return };
        if word >= self.words.len() {
            self.words.resize(word + 1, 0);
        }
        self.words[word] |= bit;
    }

    pub(super) fn contains(&self, offset: i64) -> bool {
        let Some((word, bit)) = self.place(offset) else { return false };
        self.words.get(word).is_some_and(|bits| bits & bit != 0)
    }

    /// Forgets everything before `from`.
    pub(super) fn advance(&mut self, from: i64) {
        self.from = self.from.max(from);
        while self.base + WORD_BITS <= self.from {
            self.words.pop_front();
            self.base += WORD_BITS;
            if self.words.is_empty() {
                self.base = self.from - self.from.rem_euclid(WORD_BITS);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use std::collections::BTreeSet;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn it_behaves_like_a_set_with_a_moving_start(from in 0_i64..200, steps in proptest::collection::vec((0_i64..600, any::<bool>()), 0..80)) {
            let mut ended = Ended::new(from);
            let (mut model, mut first) = (BTreeSet::new(), from);
            for (offset, is_insert) in steps {
                if is_insert {
                    ended.insert(offset);
                    model.insert(offset);
                } else {
                    first = first.max(offset);
                    ended.advance(offset);
                }
                for probe in 0..600 {
                    prop_assert_eq!(ended.contains(probe), probe >= first && model.contains(&probe) , "{}", probe);
                }
                prop_assert!(ended.words.len() <= 11);
                model.retain(|offset| *offset >= first);
            }
        }
    }
}
