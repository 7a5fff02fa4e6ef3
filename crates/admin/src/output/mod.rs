//! How values are printed, and the files that commands write.
//!
//! It asks no server and knows no command.

pub(crate) mod file;
pub(crate) mod message;
pub(crate) mod pretty;
pub(crate) mod text;
