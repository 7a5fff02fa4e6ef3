//! Opening a store.
//!
//! The files are loaded and their [layout](crate::base::layout) is validated without changing anything. The caller may
//! then inspect the store and reject it ([`preflight`]). Finally [`recovery`] finds the end of the log and repairs the
//! queues and the index, as the [`recovery_table`] prescribes.

mod lite;
pub(crate) mod lite_replay;
pub(crate) mod open;
pub(crate) mod preflight;
pub(crate) mod recovery;
mod recovery_table;
