//! Plans and applies changes to a static topic, without any I/O of its own.
//!
//! A logical queue is a chain of segments, each a physical queue on one broker. The last segment receives the sends,
//! and its broker is the queue's leader. Brokers hold copies of the chains, which differ after an interrupted change.
//! `layout` merges the copies, `plan` changes the result, and `apply` writes it in a safe order. A command therefore
//! needs no record of what an earlier one did. `file` reads and writes RocketMQ's mapping files.

pub(crate) mod apply;
pub(crate) mod file;
pub(crate) mod layout;
mod plan;
#[cfg(test)]
mod tests;
