//! Replication in a group that elects its master.
//!
//! A connection belongs to one epoch. It starts with a [handshake], after which the slave's log is a prefix of the
//! master's. Then the connection carries the usual frames and reports, and the confirm offset.
//!
//! [`member`] applies the roles in both modes. In DLedger mode ([`dledger`]) the `controller` crate opens and
//! authenticates the connections. For controller mode, see [`controlled`](crate::controlled).

mod dledger;
pub(crate) mod handshake;
pub(crate) mod master;
pub(crate) mod member;
pub(crate) mod role_watch;
pub(crate) mod slave;
pub(crate) mod stall;

use raptormq_store::{CopyError, EpochError};

use crate::Host;
use crate::slave::Disconnect;

pub use dledger::replicate;
pub use master::Master;
pub use member::MemberHost;
pub use slave::follow_epoch;

/// Why a connection ended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct StreamEnd {
    /// A one-line description.
    pub reason: String,
    /// Another connection to the same master will end in the same way.
    pub needs_operator: bool,
}

impl StreamEnd {
    /// Converts the end of a slave's connection, and tells the host if the logs have diverged.
    pub(crate) fn of_slave(host: &impl Host, end: Disconnect) -> StreamEnd {
        if matches!(end, Disconnect::Diverged(_) | Disconnect::Epoch(EpochError::Diverged { .. })) {
            host.note_divergence(&end.to_string());
            if host.is_rejoining() {
                return StreamEnd { reason: end.to_string(), needs_operator: false };
            }
        }
        end.into()
    }
}

impl From<Disconnect> for StreamEnd {
    fn from(end: Disconnect) -> StreamEnd {
        let needs_operator = matches!(
            end,
            Disconnect::Diverged(_)
                | Disconnect::Rejected(_)
                | Disconnect::Tls(_)
                | Disconnect::Auth(crate::secret::AuthError::Wrong)
                | Disconnect::Copy(CopyError::NoRecord { .. })
                | Disconnect::Epoch(EpochError::Diverged { .. })
        );
        StreamEnd { reason: end.to_string(), needs_operator }
    }
}
