//! Why slaves are rejected. Each reason is logged once per address, however often the slave reconnects.

use std::mem::{Discriminant, discriminant};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_store::ReadError;

/// How many logged rejections are remembered. Beyond that, the oldest may be logged again.
const LOGGED_MAX: usize = 1024;

/// Why the master rejects or closes a connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Rejection {
    #[error("the limit of {0} connections is reached (haConnectionsMax)")]
    Full(usize),
    #[error("it sent no data, and the limit of {0} connections is reached (haConnectionsMax)")]
    Displaced(usize),
    #[error("authentication failed: its haSharedSecret is missing or different")]
    Unauthenticated,
    #[error(
        "authentication failed: it has not proved the innerClientAuthenticationCredentials of a Super user or of this \
         broker. A slave of RocketMQ or of an earlier release must connect from the address that it has registered"
    )]
    Unproven,
    #[error("it has haSharedSecret set, but this master does not")]
    ExpectsSecret,
    #[error(
        "authentication failed: its haSharedSecret is missing or different. If it is a RocketMQ broker, which has no such \
         key, remove the key from the whole group"
    )]
    UnauthenticatedMember,
    #[error("it has enableControllerMode=true, but this master does not")]
    ExpectsControllerMode,
    #[error("it is not a slave in controller mode; if it belongs to this group, set enableControllerMode=true there")]
    NotControlled,
    #[error("{0}")]
    Mismatch(String),
    #[error("{0}")]
    Tls(std::io::Error),
    #[error("it reported the invalid commit log offset {0}")]
    Negative(i64),
    #[error(
        "its commit log ends at offset {has}, beyond the master's at {max}: the logs have diverged, or the master lost \
         messages. Compare them, then either empty the slave's store or promote the slave"
    )]
    Ahead { has: i64, max: i64 },
    #[error(
        "its commit log ends at offset {has}, but the master has deleted everything before {min}: empty the slave's \
         store, or raise fileReservedTime"
    )]
    Deleted { has: i64, min: i64 },
    #[error("it reported offset {0}, which is outside the master's commit log")]
    Beyond(i64),
    #[error("its commit log has diverged from the master's at offset {0}: run `raptormq replicas resume` for it")]
    Diverged(i64),
    #[error("cannot read the commit log that it needs: {0}")]
    Unreadable(ReadError),
    #[error("write timed out: it has not read any data for {0:?}")]
    WriteTimeout(Duration),
}

/// The rejections that have been logged.
#[derive(Debug, Default)]
pub(crate) struct RejectionLog(Mutex<Vec<(IpAddr, Discriminant<Rejection>)>>);

impl RejectionLog {
    /// Logs the rejection, unless this reason was already logged for this address. Returns whether it logged.
    pub(crate) fn log(&self, address: SocketAddr, rejection: &Rejection) -> bool {
        let entry = (address.ip(), discriminant(rejection));
        let mut logged = self.0.lock();
        if logged.contains(&entry) {
            return false;
        }

        if matches!(rejection, Rejection::Unproven) {
            // A slave may connect before it has registered, and is accepted at its next attempt.
            tracing::warn!(slave = %address, reason = %rejection, "rejected a slave");
        } else {
            tracing::error!(slave = %address, reason = %rejection, "rejected a slave");
        }
        if logged.len() >= LOGGED_MAX {
            logged.remove(0);
        }
        logged.push(entry);
        true
    }

    /// Called when a slave is accepted, so that a later rejection is logged again.
    pub(crate) fn forget(&self, ip: IpAddr) {
        self.0.lock().retain(|(rejected, _)| *rejected != ip);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_cannot_flood_the_log_with_different_offsets() {
        let rejections = RejectionLog::default();
        let logged = |address: &str, rejection| rejections.log(address.parse().unwrap(), &rejection);
        assert!(logged("10.0.0.1:1000", Rejection::Negative(-1)));
        assert!((0..10_000).all(|number| !logged("10.0.0.1:2000", Rejection::Negative(-2 - number))));
        assert!(logged("10.0.0.1:1000", Rejection::Ahead { has: 9, max: 8 }));
        assert!(logged("10.0.0.2:1", Rejection::Negative(-1)));

        rejections.forget("10.0.0.1".parse().unwrap());
        assert!(logged("10.0.0.1:1000", Rejection::Negative(-1)));
        assert!(!logged("10.0.0.2:1", Rejection::Negative(-1)));

        for host in 0..5000_u32 {
            assert!(logged(&format!("10.1.{}.{}:1", host / 250, host % 250), Rejection::Full(1)));
        }
        assert_eq!(rejections.0.lock().len(), LOGGED_MAX);
    }
}
