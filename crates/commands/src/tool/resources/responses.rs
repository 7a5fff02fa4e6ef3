//! The parts of the console's responses that several commands read. `docs/reference/console-api.md` describes them.

use anyhow::bail;
use raptormq_protocol::route::MASTER_ID;
use serde::Deserialize;

#[derive(Deserialize)]
pub(super) struct Rows<T> {
    pub(super) rows: Vec<T>,
    pub(super) errors: Vec<ServerError>,
}

/// A server whose data is missing from a response.
#[derive(Deserialize)]
pub(super) struct ServerError {
    /// Empty for a name server.
    pub(super) broker: String,
    pub(super) address: String,
    pub(super) cause: String,
    pub(super) reason: Option<ErrorReason>,
}

#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum ErrorReason {
    Unregistered,
    NotPermitted,
    /// The broker has deleted the topic, but is still in its route.
    NoTopic,
    #[serde(other)]
    Other,
}

/// A master or a slave.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Broker {
    pub(super) cluster: String,
    pub(super) name: String,
    pub(super) id: i64,
    pub(super) address: String,
    registered: bool,
    pub(super) version: Option<String>,
    pub(super) raptormq_version: Option<String>,
    pub(super) disk_ratio: Option<f64>,
}

/// The statistics of a topic, a group or the cluster. A total is unknown while a broker is missing.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Totals {
    pub(super) in_rate: Option<f64>,
    pub(super) out_rate: Option<f64>,
    pub(super) messages: Option<i64>,
    pub(super) bytes: Option<i64>,
    pub(super) lag: Option<i64>,
    pub(super) lag_seconds: Option<i64>,
    pub(super) consumers: Option<i64>,
    pub(super) dead_letters: Option<i64>,
    pub(super) topic_count: Option<i64>,
    pub(super) group_count: Option<i64>,
    /// The totals of the brokers that respond.
    pub(super) at_least: Option<Box<Totals>>,
}

/// The results of a change.
#[derive(Deserialize)]
pub(super) struct Outcomes {
    results: Vec<Outcome>,
}

#[derive(Deserialize)]
pub(super) struct Outcome {
    pub(super) ok: bool,
    pub(super) detail: String,
}

impl Broker {
    pub(super) fn is_registered_master_of(&self, name: &str) -> bool {
        self.registered && self.id == MASTER_ID && self.name == name
    }
}

impl Outcomes {
    pub(super) fn check(&self) -> anyhow::Result<()> {
        match self.results.iter().find(|outcome| !outcome.ok) {
            Some(failed) => bail!("{}; some brokers may have made the change, so repeat the command", failed.detail),
            None => Ok(()),
        }
    }
}

/// Fails if a registered broker is among the errors. A change would reach that broker, although its preview did not.
pub(super) fn check_registered_brokers(errors: &[ServerError]) -> anyhow::Result<()> {
    match errors.iter().find(|error| error.reason != Some(ErrorReason::Unregistered)) {
        Some(error) => bail!("{}: {}", error.broker, error.cause),
        None => Ok(()),
    }
}
