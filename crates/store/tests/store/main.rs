//! Integration tests of the store as a broker uses it, including crashes and corrupt directories.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

mod append_and_get;
mod archive;
mod batch_queue;
mod check;
mod clock_back;
mod common;
mod compaction;
mod continuation;
mod controller;
mod copy;
mod copy_damaged;
mod crash;
mod deletion_limit;
mod dledger;
mod epochs;
mod fast_paths;
mod faults;
mod flush;
mod hostile;
mod index;
mod java;
mod leftovers;
mod lite;
mod log_directories;
mod model;
mod older_java;
mod quick_reads;
mod read_errors;
mod recovery;
mod recovery_cost;
mod recovery_table;
mod reports;
mod retention;
mod syncfs;
mod timer;
