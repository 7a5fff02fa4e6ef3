//! The read path.
//!
//! [`pull`] reads a queue by offset, up to the end that [`visibility`] allows. [`key_query`] and [`time_query`] find
//! messages by key and by store timestamp. [`statistics`] reports the state of the store.

pub(crate) mod key_query;
mod lite_topics;
pub(crate) mod pull;
mod scan;
pub(crate) mod statistics;
pub(crate) mod time_query;
mod visibility;
