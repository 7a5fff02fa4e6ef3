//! Why a controller does not start.

use std::io;
use std::path::PathBuf;

/// Why a controller failed to start. Nothing is left running.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A configuration key has an invalid value.
    #[error("{key}={value}: {reason}")]
    Key {
        /// The key.
        key: &'static str,
        /// Its value, unless that is secret.
        value: String,
        /// What is wrong, and what is expected.
        reason: String,
    },
    /// The controller's data cannot be used.
    #[error("cannot use the controller's data in {}: {reason}", path.display())]
    Store {
        /// The directory.
        path: PathBuf,
        /// What is wrong, and what to do.
        reason: String,
    },
    /// A port cannot be bound, or the TLS settings cannot be used.
    #[error(transparent)]
    Remoting(#[from] raptormq_remoting::StartError),
    /// The metrics exporter cannot start.
    #[error(transparent)]
    Metrics(#[from] raptormq_metrics::StartError),
    /// A thread cannot start.
    #[error("cannot start a thread of the controller: {0}; raise the limits on threads and open files (ulimit)")]
    Thread(io::Error),
}

impl StartError {
    pub(crate) fn key(key: &'static str, value: &str, reason: impl Into<String>) -> StartError {
        StartError::Key { key, value: value.to_owned(), reason: reason.into() }
    }
}
