//! The write path.
//!
//! An I/O thread encodes messages into its [staging](crate::staging) buffer, and [`append`] writes the buffer to the
//! commit log, the consume queues and the index. A slave receives encoded records instead: [`replication`] writes them
//! to the log, and [`copied`] adds them to the queues and the index. [`dispatch`] derives queue entries and index keys
//! from records that are already in the log.

mod append;
mod copied;
pub(crate) mod dispatch;
pub(crate) mod lmqs;
pub(crate) mod queue_type;
pub(crate) mod replication;
pub(crate) mod saved_tail;
pub(crate) mod sizes;
