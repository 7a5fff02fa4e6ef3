//! Finds the rows of one topic or one group in a table that is keyed by both.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

/// Pairs of names, sorted by the first.
#[derive(Debug, Default)]
pub(super) struct PairIndex(BTreeSet<(Arc<str>, Arc<str>)>);

impl PairIndex {
    pub(super) fn insert(&mut self, first: Arc<str>, second: Arc<str>) {
        self.0.insert((first, second));
    }

    pub(super) fn remove(&mut self, first: Arc<str>, second: Arc<str>) {
        self.0.remove(&(first, second));
    }

    /// The name that is paired with `first` after `previous`. Callers release their lock between two names.
    pub(super) fn next(&self, first: &str, previous: Option<Arc<str>>) -> Option<Arc<str>> {
        let from = match previous {
            Some(previous) => Bound::Excluded((Arc::<str>::from(first), previous)),
            None => Bound::Included((first.into(), Arc::default())),
        };
        let (found, second) = self.0.range((from, Bound::Unbounded)).next()?;
        (**found == *first).then(|| Arc::clone(second))
    }
}
