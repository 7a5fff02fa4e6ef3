//! Connects the persister thread to the tables that it writes.

use crate::broker::Broker;
use crate::core::settings_change::SettingsChange;
use crate::metadata::history_files;
use crate::metadata::persister::{Owner, Table};

impl Owner for Broker {
    type Change = SettingsChange;

    fn write(&self, table: Table) -> Result<(), String> {
        match table {
            Table::DeletedTopics => self.core.persister.replace(table, &self.core.deleted_topics.snapshot()),
            Table::QueueMappings | Table::Topics => {
                self.core.topics.mappings.save(|file| self.core.persister.replace(Table::QueueMappings, file))?;
                self.core.persister.write_logged(Table::Topics, &self.core.topics)
            }
            Table::Groups => self.core.persister.write_logged(table, &self.core.groups),
            Table::History | Table::HistorySeal | Table::Offsets => {
                history_files::write(&self.core.persister, &self.core.offsets)
                    .and(self.core.lite_offsets.persist(&self.core.store))
            }
            Table::DelayOffsets => self.core.persister.replace(table, &self.deferred.delay_offsets()),
            Table::OrderInfo => self.core.persister.replace(table, &self.pops.order_table()),
            Table::RequestModes => self.core.persister.replace(table, &self.core.request_modes.snapshot()),
            Table::Filters => self.core.persister.replace(table, &self.consumers.filters.snapshot()),
        }
    }

    fn take_dirty(&self, table: Table) -> bool {
        match table {
            Table::DeletedTopics => self.core.deleted_topics.expire(self.core.now_ms()),
            Table::Offsets => {
                self.core.offsets.take_dirty()
                    || self.core.offsets.histories.is_dirty()
                    || self.core.lite_offsets.is_unsaved()
            }
            Table::DelayOffsets => self.deferred.schedule.take_dirty(),
            Table::OrderInfo => self.pops.take_order_dirty(),
            Table::Filters => {
                self.consumers
                    .filters
                    .expire(self.core.now_ms(), self.core.settings().broker.filter_data_clean_time_span);
                self.consumers.filters.take_dirty()
            }
            Table::QueueMappings
            | Table::Topics
            | Table::Groups
            | Table::History
            | Table::HistorySeal
            | Table::RequestModes => false,
        }
    }

    fn change(&self, change: SettingsChange) {
        crate::reconfiguration::run(self, change);
    }
}
