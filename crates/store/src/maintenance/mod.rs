//! Background maintenance.
//!
//! The [`background`] threads flush the log, write out the queues and the index, advance the [`checkpoint`], and delete
//! expired files ([`retention`]). A [`continuation`] lets a queue go on after messages that this store never had, and a
//! [`snapshot`] does that for all queues.

pub(crate) mod background;
pub(crate) mod checkpoint;
mod continuation;
pub(crate) mod lite;
mod lite_backlog;
pub(crate) mod retention;
pub(crate) mod snapshot;
