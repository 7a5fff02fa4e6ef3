//! Startup errors.

use std::io;
use std::path::PathBuf;

/// Why a member or an agent cannot start. Each message is one line and says what to do.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A key has an invalid value.
    #[error("{key}={value}: {reason}")]
    Key {
        /// The key.
        key: &'static str,
        /// The invalid value.
        value: String,
        /// A description of the valid values.
        reason: String,
    },
    /// A file cannot be read, or belongs to another broker.
    #[error("{}: {reason}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What is wrong with the file.
        reason: String,
    },
    /// The peer port cannot be bound.
    #[error("cannot listen on {address}, this broker's address in dLegerPeers: {reason}")]
    Port {
        /// The address as configured.
        address: String,
        /// The cause, such as what else uses the port.
        reason: String,
    },
    /// The operating system could not provide a thread, a file descriptor or random numbers.
    #[error("cannot start the election of a master: {0}")]
    System(#[from] io::Error),
}
