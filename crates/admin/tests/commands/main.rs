//! Commands as they are typed, against a name server and a broker of ours.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

mod cluster;
mod scripts;
mod snapshots;
mod users;
