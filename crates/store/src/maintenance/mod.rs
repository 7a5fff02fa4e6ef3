//! Background maintenance.
//!
//! The [`background`] threads flush the log, write out the queues and the index, advance the [`checkpoint`], and delete
//! expired files ([`retention`]). With tiered storage, a [`continuation`] lets queues go on where their archived
//! messages end.

pub(crate) mod background;
pub(crate) mod checkpoint;
mod continuation;
pub(crate) mod lite;
pub(crate) mod retention;
