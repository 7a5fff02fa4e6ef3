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
    /// `None` for a change that follows the master, and that no client has requested here.
    pub(crate) responder: Option<Responder>,
}

impl SettingsChange {
    /// Responds that the change was not made.
    pub(crate) fn reject(self, failure: &Failure) {
        report(self.responder, failure);
    }
}

/// Reports a failed change to its client, or else to the log.
pub(crate) fn report(responder: Option<Responder>, failure: &Failure) {
    match responder {
        Some(responder) => reject_pending(responder, failure),
        None => tracing::warn!(?failure, "cannot adopt a setting of the master; change it at this broker too"),
    }
}
