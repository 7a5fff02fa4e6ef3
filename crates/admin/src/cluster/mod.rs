//! What several commands ask of brokers and name servers.
//!
//! It uses the session and `output`, and knows no command.

pub(crate) mod targets;
pub(crate) mod track;
