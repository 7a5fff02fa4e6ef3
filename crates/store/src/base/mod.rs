//! The types and formats that the commit log, the consume queues and the index share with the layers above them.

pub(crate) mod archive;
pub(crate) mod entry;
pub(crate) mod filler;
pub(crate) mod lack;
pub(crate) mod layout;
pub(crate) mod properties;
pub(crate) mod read_mode;
pub(crate) mod sealed;
pub(crate) mod term;
pub(crate) mod wake_hook;
