//! Connects the persister thread to the tables that it writes.

use crate::broker::Broker;
use crate::core::settings_change::SettingsChange;
use crate::metadata::persister::{Owner, Schedule, Table};
use crate::tables::files;

impl Owner for Broker {
    type Change = SettingsChange;

    fn schedules(&self) -> Vec<Schedule> {
        files::schedules()
    }

    fn write(&self, table: Table) -> Result<(), String> {
        files::write(self.cluster.tables(), table)
    }

    fn take_dirty(&self, table: Table) -> bool {
        files::take_dirty(self.cluster.tables(), table)
    }

    fn change(&self, change: SettingsChange) {
        crate::reconfiguration::run(self, change);
    }
}
