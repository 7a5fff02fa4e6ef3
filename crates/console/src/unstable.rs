//! For RaptorMQ's own crates. Any release may change this module.

pub use crate::tool::{Api, LagCause, NotFound, TopicStep};

/// The file handling and the limits that the servers' audit logs share with the console's audit log.
pub mod audit {
    pub use crate::files::audit::{append_line, is_within_limit, redacted};
}
