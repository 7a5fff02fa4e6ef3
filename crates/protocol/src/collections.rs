//! Sorting and collecting for code that messages do not pass through.
//!
//! The standard library compiles its sort again for every call, which takes about 7 KB of machine code, and `collect`
//! into a `BTreeMap` or a `BTreeSet` contains such a sort. The functions here add a few hundred bytes per call, and take
//! more time per item. The message path and large tables use the standard ones.

use std::cmp::Ordering;

/// The stable sorts of a slice, with one copy of the algorithm for all types.
pub trait DynSort<T> {
    /// Like [`slice::sort_by`].
    fn dyn_sort_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Like [`slice::sort_by_cached_key`].
    fn dyn_sort_by_cached_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K);

    /// Like [`slice::sort_by_key`].
    fn dyn_sort_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.dyn_sort_by(|one, other| key(one).cmp(&key(other)));
    }

    /// Like [`slice::sort`].
    fn dyn_sort(&mut self)
    where
        T: Ord,
    {
        self.dyn_sort_by(T::cmp);
    }
}

impl<T> DynSort<T> for [T] {
    fn dyn_sort_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let swaps = sorting_swaps(self.len(), &mut |one, other| compare(&self[one], &self[other]));
        swaps.into_iter().enumerate().for_each(|(at, with)| self.swap(at, with));
    }

    fn dyn_sort_by_cached_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K) {
        if self.len() < 2 {
            return;
        }
        let keys: Vec<K> = self.iter().map(key).collect();
        let swaps = sorting_swaps(keys.len(), &mut |one, other| keys[one].cmp(&keys[other]));
        swaps.into_iter().enumerate().for_each(|(at, with)| self.swap(at, with));
    }
}

/// For each position in ascending order, the position to swap it with so that the items end up sorted.
#[inline(never)]
fn sorting_swaps(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    if len < 2 {
        return Vec::new();
    }
    let mut sources: Vec<usize> = (0..len).collect();
    sources.sort_by(|one, other| compare(*one, *other));
    for at in 0..len {
        // An earlier swap has moved the item that was at an earlier position.
        while sources[at] < at {
            sources[at] = sources[sources[at]];
        }
    }
    sources
}

/// `collect` for a `BTreeMap` or a `BTreeSet`, without a sort.
pub trait CollectTree: Iterator + Sized {
    /// Inserts the items one by one. Of two values with the same key, the last one stays.
    fn collect_tree<C: Default + Extend<Self::Item>>(self) -> C {
        let mut tree = C::default();
        tree.extend(self);
        tree
    }
}

impl<I: Iterator> CollectTree for I {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(crate::fixed_seed())]

        #[test]
        fn the_results_equal_those_of_the_standard_library(items in prop::collection::vec((0..20u8, any::<u16>()), 0..200)) {
            let [mut expected, mut by_key, mut by_cached_key, mut whole] = [(); 4].map(|()| items.clone());
            expected.sort_by_key(|item| item.0);
            by_key.dyn_sort_by_key(|item| item.0);
            by_cached_key.dyn_sort_by_cached_key(|item| item.0);
            prop_assert_eq!((&by_key, &by_cached_key), (&expected, &expected));
            expected.sort();
            whole.dyn_sort();
            prop_assert_eq!(whole, expected);
            prop_assert_eq!(items.iter().copied().collect_tree::<BTreeMap<_, _>>(), BTreeMap::from_iter(items));
        }
    }
}
