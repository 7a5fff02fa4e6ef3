//! For RaptorMQ's own servers. Any release may change this module.

pub use crate::authority::describe_checks;
pub use crate::binding::BOUND;
pub use crate::registration::{GroupKey, SENDER_FIELD};
pub use crate::sample::check_sample_login;
pub use crate::users::latest::LatestUsers;
pub use crate::users::sealed::SealedUsers;
pub use crate::users::table::{Revisions, UserTable};
pub use crate::want::pop_retry_owners;
