//! Background maintenance.
//!
//! The [`background`] threads flush the log, write out the queues and the index, advance the [`checkpoint`], and delete
//! expired files ([`retention`]).

pub(crate) mod background;
pub(crate) mod checkpoint;
pub(crate) mod lite;
pub(crate) mod retention;
