//! The errors that prevent a broker from starting.
//!
//! Layer: above `metadata`.

use raptormq_store::{OpenError, OptionsError, QueueNameError};

use crate::metadata::persister::KeptError;

/// Why a broker did not start. Nothing is left half-started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The store cannot be opened.
    #[error("{}", store_advice(.0))]
    Store(#[from] OpenError),
    /// A store setting is invalid.
    #[error(transparent)]
    StoreOptions(#[from] OptionsError),
    /// The store cannot create a queue that the broker needs.
    #[error(transparent)]
    Queue(#[from] QueueNameError),
    /// Persisted metadata cannot be loaded.
    #[error(transparent)]
    Kept(#[from] KeptError),
    /// The server cannot bind a port or start a thread.
    #[error(transparent)]
    Server(#[from] raptormq_remoting::StartError),
    /// The bind address is invalid.
    #[error("{key}={text} is not an IP address; use an address of this machine, or 0.0.0.0 for all interfaces")]
    BindAddress {
        /// The name of the setting.
        key: &'static str,
        /// The configured value.
        text: String,
    },
    /// The address to register is invalid.
    #[error("brokerIP1={ip} is not an address that clients can use: {reason}; set it to an address of this machine")]
    BrokerIp {
        /// The value of `brokerIP1`.
        ip: String,
        /// Why it is invalid.
        reason: String,
    },
    /// The accounts or users of access control cannot be loaded.
    #[error("access control: {0}")]
    Acl(#[from] raptormq_auth::AclError),
    /// The credentials for the broker's own requests are invalid.
    #[error(
        "innerClientAuthenticationCredentials cannot be read: {0}; set it to \
         {{\"accessKey\":\"NAME\",\"secretKey\":\"SECRET\"}}, or leave it out"
    )]
    InnerCredentials(String),
    /// A thread cannot be started.
    #[error(
        "cannot start the thread {name}: {source}; allow this process more threads (ulimit -u) or open files (ulimit -n)"
    )]
    Thread {
        /// The name of the thread.
        name: &'static str,
        /// The operating system's error.
        source: std::io::Error,
    },
}

/// The store's error, with advice on how to fix it.
fn store_advice(error: &OpenError) -> String {
    match error {
        OpenError::Locked { .. } => format!("{error}; stop the broker that uses it, or set another storePathRootDir"),
        OpenError::Io { error, .. }
            if error.get_ref().is_some_and(|inner| {
                inner.is::<raptormq_controller::Error>() || inner.is::<raptormq_tier::Error>()
            }) =>
        {
            error.to_string()
        }
        OpenError::Io { .. } => format!("{error}; make the directory writable, or set another storePathRootDir"),
        OpenError::Options(_) | OpenError::Unfit(_) => error.to_string(),
    }
}
