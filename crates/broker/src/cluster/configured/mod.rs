//! Groups in which an operator configures the roles.
//!
//! Each broker has a recorded [history](crate::metadata::lineage), which it includes in its [`report`]. The pure functions
//! of [`rules`](raptormq_leadership::configured::rules) turn reports into decisions, which [`lead`] and [`follow`] carry out. [`legacy`] has all guesses about
//! brokers without a history.

pub(super) mod callback;
mod catch_up;
mod error;
pub(crate) mod follow;
pub(crate) mod lead;
pub(super) mod legacy;
pub(super) mod log_comparison;
pub(super) mod master_check;
pub(crate) mod query;
pub(super) mod remote;
mod report;
pub(crate) mod saved;
pub(super) mod successor;
mod survey;
mod tail;

pub(super) use self::error::{FollowError, Unproven};
