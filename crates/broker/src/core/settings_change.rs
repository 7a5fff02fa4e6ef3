//! A request to change settings, queued for the persister thread.

use raptormq_config::{BrokerSettings, Properties};
use raptormq_remoting::Responder;

use crate::base::failure::Failure;
use crate::base::responses::reject_pending;

/// Returns the keys to set. It sees the settings after all earlier changes, so it can edit one entry of a list.
pub(crate) type Changes = Box<dyn FnOnce(&BrokerSettings) -> Result<Properties, Failure> + Send>;

/// A change with its pending response.
pub(crate) struct SettingsChange {
    pub(crate) changes: Changes,
    /// The remark of the success response.
    pub(crate) remark: Option<String>,
    pub(crate) responder: Responder,
}

impl SettingsChange {
    /// Responds that the change was not made.
    pub(crate) fn reject(self, failure: &Failure) {
        reject_pending(self.responder, failure);
    }
}
