//! `config/damagedDelays.json`: the damaged messages that their delay levels have passed.
//!
//! All topics share a level, and without a replica only an operator ends damage. So such a broker lets the level
//! continue. The message stays pending here, until it can be read again or is voided. A broker with a replica waits for
//! the repair instead, because that replica would take the message for delivered.

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::core::Core;
use crate::metadata::persister::Table;

pub(crate) const FILE: Table = Table::Named("damagedDelays.json");
/// A level waits at further damage. The whole device may be failing then.
const MESSAGES_MAX: usize = 1024;

/// Only the thread that delivers changes the list.
pub(crate) struct DamagedDelays {
    messages: Mutex<Vec<DamagedDelay>>,
}

/// The content of the file.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Persisted {
    messages: Vec<DamagedDelay>,
}

/// A message in the queue of a level.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DamagedDelay {
    pub(crate) level: i32,
    pub(crate) offset: i64,
}

impl DamagedDelays {
    pub(crate) fn new(persisted: Persisted) -> DamagedDelays {
        DamagedDelays { messages: Mutex::new(persisted.messages) }
    }

    pub(crate) fn list(&self) -> Vec<DamagedDelay> {
        self.messages.lock().clone()
    }

    /// Returns whether the message is durably listed, so that its level may pass it.
    pub(super) fn add(&self, core: &Core, message: DamagedDelay) -> bool {
        let mut messages = self.list();
        if messages.contains(&message) {
            return true;
        }
        if messages.len() >= MESSAGES_MAX {
            return false;
        }

        messages.push(message);
        let persisted = Persisted { messages };
        if let Err(error) = core.persister.replace(FILE, &persisted) {
            tracing::error!(message.level, error, "cannot note a damaged delayed message, so its level waits");
            return false;
        }
        *self.messages.lock() = persisted.messages;
        true
    }

    /// Removes messages that were delivered or given up just now.
    pub(super) fn remove(&self, core: &Core, done: &[DamagedDelay]) {
        self.messages.lock().retain(|message| !done.contains(message));

        let synced = core.store.sync_log().map_err(|error| error.to_string());
        if let Err(error) = synced.and_then(|()| core.persister.replace(FILE, &Persisted { messages: self.list() })) {
            tracing::warn!(error, "cannot note the delivery of repaired delayed messages; a restart may repeat it");
        }
    }
}
