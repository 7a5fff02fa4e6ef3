//! Settings as Java prints and reads them.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

mod controller_mode;
mod edited_files;
mod golden;
mod odd_values;
mod properties;
mod tier;
