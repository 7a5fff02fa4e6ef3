//! Whether groups pull or pop, as set by administrators for each topic and group: `config/messageRequestMode.json`.
//! Java: `loadbalance/MessageRequestModeManager.java`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;
use raptormq_protocol::body::{MessageRequestModeSerializeWrapper, SetMessageRequestModeRequestBody};

/// Topic to group to mode.
type Modes = BTreeMap<String, BTreeMap<String, SetMessageRequestModeRequestBody>>;

/// The configured modes. They can only be set for existing topics and groups, which bounds the table.
#[derive(Debug, Default)]
pub(crate) struct RequestModes {
    modes: RwLock<Modes>,
    version: AtomicU64,
}

impl RequestModes {
    /// Restores the persisted modes.
    pub(crate) fn new(persisted: MessageRequestModeSerializeWrapper) -> RequestModes {
        RequestModes { modes: RwLock::new(persisted.message_request_mode_map), version: AtomicU64::new(0) }
    }

    /// A number that changes whenever the table does.
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// The mode of a group in a topic.
    pub(crate) fn get(&self, topic: &str, group: &str) -> Option<SetMessageRequestModeRequestBody> {
        self.modes.read().get(topic)?.get(group).cloned()
    }

    /// Stores a mode.
    pub(crate) fn set(&self, mode: SetMessageRequestModeRequestBody) {
        let mut modes = self.modes.write();
        self.version.fetch_add(1, Ordering::Release);
        modes.entry(mode.topic.clone()).or_default().insert(mode.consumer_group.clone(), mode);
    }

    /// Replaces the modes with the master's; returns whether they changed.
    pub(crate) fn copy_from_master(&self, master: MessageRequestModeSerializeWrapper) -> bool {
        let mut modes = self.modes.write();
        self.version.fetch_add(1, Ordering::Release);
        let has_changed = *modes != master.message_request_mode_map;
        *modes = master.message_request_mode_map;
        has_changed
    }

    /// The whole table.
    pub(crate) fn snapshot(&self) -> MessageRequestModeSerializeWrapper {
        MessageRequestModeSerializeWrapper { message_request_mode_map: self.modes.read().clone() }
    }
}
