//! Watches the epoch files of a broker name.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use parking_lot::Mutex;

use super::ledger::Allowance;
use super::node::Node;
use super::oracle::{Kind, Violation};
use super::topology::broker_name;
use super::workload::Load;

/// Notices the elections of a broker name. A busy machine causes some that no event triggered.
pub(super) struct Elections {
    broker: usize,
    stores: Vec<PathBuf>,
    /// The epochs that were seen, and how many more are planned hand-overs.
    state: Mutex<(BTreeSet<u64>, usize)>,
}

impl Elections {
    pub(super) fn new<'n>(broker: usize, members: impl Iterator<Item = &'n Node>) -> Elections {
        // The first election is planned.
        Elections { broker, stores: members.map(Node::store).collect(), state: Mutex::new((BTreeSet::new(), 1)) }
    }

    /// Records each new epoch that was not planned as a crash.
    pub(super) fn watch(&self, load: &Load) {
        let files = self.stores.iter().filter_map(|store| fs::read_to_string(store.join("epochFileCheckpoint")).ok());
        let epoch = |line: &str| line.split_once('-')?.0.parse().ok();
        let lists: Vec<Vec<u64>> = files.map(|file| file.lines().filter_map(epoch).collect()).collect();
        if let Some(list) = lists.iter().find(|list| !list.is_sorted_by(|earlier, later| earlier < later)) {
            let detail = format!("{}: a log has the epochs {list:?}", broker_name(self.broker));
            load.ledger.lock().report(Violation::new(Kind::Diverged, detail));
        }
        let epochs = lists.into_iter().flatten();
        let mut is_unplanned = false;
        {
            let (known, planned) = &mut *self.state.lock();
            for _ in epochs.filter(|epoch| known.insert(*epoch)) {
                is_unplanned |= *planned == 0;
                *planned = planned.saturating_sub(1);
            }
        }
        if is_unplanned {
            let ledger = &mut *load.ledger.lock();
            // The former master has been silent for up to 3 s, and clients take as long to notice the new one.
            let (now, margin) = (ledger.now(), Duration::from_secs(3));
            println!("{now:>7.1?} {} has a new epoch", broker_name(self.broker));
            let (from, to) = (now.saturating_sub(margin), Some(now + margin));
            ledger.allowances.push(Allowance { from, to, ..Allowance::crash(self.broker) });
        }
    }

    /// Declares that the next `count` elections are not caused by a failure.
    pub(super) fn plan(&self, load: &Load, count: usize) {
        self.watch(load);
        self.state.lock().1 = count;
    }
}
