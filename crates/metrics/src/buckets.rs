//! The counts of one histogram series, for sources that observe too often to use a [`Tally`](crate::Tally).

/// Observations in buckets with `N` upper bounds, which must be those of the metric that they are added to.
#[derive(Clone, Copy, Debug)]
pub struct Buckets<const N: usize> {
    pub(crate) counts: [u64; N],
    /// Observations above the last bound.
    pub(crate) above: u64,
    pub(crate) sum: f64,
}

impl<const N: usize> Buckets<N> {
    /// Records one observation.
    #[inline]
    pub fn observe(&mut self, bounds: &[f64; N], value: f64) {
        match bounds.iter().position(|bound| value <= *bound) {
            Some(bucket) => self.counts[bucket] += 1,
            None => self.above += 1,
        }
        self.sum += value;
    }
}

impl<const N: usize> Default for Buckets<N> {
    fn default() -> Buckets<N> {
        Buckets { counts: [0; N], above: 0, sum: 0.0 }
    }
}
