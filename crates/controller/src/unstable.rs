//! For RaptorMQ's own crates. Any release may change this module.

pub use crate::coverage::{ONLY_EXPIRED_ABSENT, SETTLING_DELAY};
pub use crate::dledger::member::departures::{Admission, admit};
pub use crate::dledger::member::operator::{
    awaits_absent_member, designate, force_election, is_foreign_to_master, member_without_batch_queues, problem,
};
pub use crate::missing::Missing;
pub use crate::raft_wire::{AppendResponse, VoteCall};
