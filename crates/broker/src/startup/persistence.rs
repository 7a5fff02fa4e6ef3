//! Connects the persister thread to the tables that it writes.

use crate::broker::Broker;
use crate::core::settings_change::SettingsChange;
use crate::metadata::lineage;
use crate::metadata::persister::{Owner, Schedule, Table};
use crate::tables::files;

impl Owner for Broker {
    type Change = SettingsChange;

    fn schedules(&self) -> Vec<Schedule> {
        // Last, because it has the revision of the others.
        let lineage = Schedule { table: lineage::FILE, interval: None, is_written_at_stop: false };
        files::schedules().into_iter().chain([lineage]).collect()
    }

    fn write(&self, table: Table) -> Result<(), String> {
        if table == lineage::FILE {
            self.core.lineage.save();
            return Ok(());
        }
        files::write(self.cluster.tables(), table)
    }

    fn take_dirty(&self, table: Table) -> bool {
        files::take_dirty(self.cluster.tables(), table)
    }

    fn change(&self, change: SettingsChange) {
        crate::reconfiguration::run(self, change);
    }
}
