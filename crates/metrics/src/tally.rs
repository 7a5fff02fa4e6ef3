//! Counters and histograms that exist only while metrics are enabled.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::{Metric, Options, Snapshot};

/// Counts events since startup. Each event takes a lock, so do not use it on the per-message path.
#[derive(Debug)]
pub struct Tally(Mutex<Snapshot>);

impl Tally {
    /// Returns `None` if the options enable no exporter.
    pub fn new(options: &Options) -> Option<Tally> {
        options.exports().then(|| Tally(Mutex::new(Snapshot::new(BTreeMap::new(), options.series_max))))
    }

    /// See [`Snapshot::add`].
    pub fn add(&self, metric: Metric, labels: &[(&'static str, &str)], number: f64) {
        self.0.lock().add(metric, labels, number);
    }

    /// Adds the counts to the snapshot.
    pub fn collect(&self, snapshot: &mut Snapshot) {
        let counted = self.0.lock().clone();
        snapshot.merge(&counted);
    }
}
