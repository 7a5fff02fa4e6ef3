//! For RaptorMQ's own crates. Any release may change this module.

pub use crate::client::read_budget::ReadBudget;
pub use crate::client::share_read_budget;
pub use crate::client::versions::{known_version, version};
pub use crate::connection::begin_call;
pub use crate::connection::parts::accepts_parts;
pub use crate::connection::responder::table_responder;
pub use crate::roster::{decode_roster, read_roster};
pub use crate::server::Watch as CertificateWatch;
pub use crate::server::end_turns;
pub use crate::stored_request::StoredRequest;
pub use crate::tls::Trust;

/// The events of a server's audit log.
pub mod audit {
    pub use crate::audit::{Action, Change, Event, Recording, set_sink};
    pub use crate::rejections::audited_rejections;
}
