//! What the tier may ask of the broker.

use std::sync::Arc;

use raptormq_protocol::json;
use raptormq_store::Store;
use raptormq_tier::metadata::Metadata;
use raptormq_tier::{Error, ErrorKind, Host, ReserveTime};

use super::reserve_times::reserved_ms;
use crate::core::Core;
use crate::metadata::change_feed::Tracked;
use crate::metadata::persister::Table;

pub(super) struct BrokerHost {
    pub(super) core: Arc<Core>,
    pub(super) address: String,
}

impl Host for BrokerHost {
    fn store(&self) -> &Store {
        &self.core.store
    }

    fn now_ms(&self) -> i64 {
        self.core.now_ms()
    }

    fn address(&self) -> String {
        self.address.clone()
    }

    fn replicated_to(&self) -> Option<i64> {
        if self.core.role.is_elected() {
            return None;
        }
        // Any of them may be promoted.
        let slaves = self.core.slaves.status(self.core.store.log_max_offset());
        slaves.iter().filter(|slave| slave.is_in_sync).map(|slave| slave.acked).min()
    }

    fn topics_version(&self) -> u64 {
        *self.core.topic_changes.borrow()
    }

    fn reserve_time(&self, topic: &str) -> ReserveTime {
        match self.core.topics.get(topic) {
            Some(topic) => reserved_ms(&topic.config).map_or(ReserveTime::Default, ReserveTime::Limited),
            None => ReserveTime::Unknown,
        }
    }

    fn metadata(&self) -> Result<Metadata, Error> {
        let core = &*self.core;
        let mut offsets = core.offsets.snapshot();
        // Idle consumers advance the version by committing the same offsets.
        offsets.data_version = None;
        let tables = [
            (Table::Offsets, json::to_pretty(&offsets)),
            (Table::Topics, json::to_pretty(&core.topics.content().0)),
            (Table::Groups, json::to_pretty(&core.groups.content().0)),
            (Table::RequestModes, json::to_pretty(&core.request_modes.snapshot())),
        ];
        let mut metadata = Metadata::default();
        let mappings = core.topics.mappings.has_any().then(|| json::to_pretty(&core.topics.mappings.snapshot()));
        for (table, text) in tables.into_iter().chain(mappings.map(|text| (Table::QueueMappings, text))) {
            let name = table.file_name();
            let text = text.map_err(|error| Error::new(ErrorKind::Local, format!("cannot encode {name}: {error}")))?;
            metadata.files.insert(name.to_owned(), text.into());
        }
        Ok(metadata)
    }
}
