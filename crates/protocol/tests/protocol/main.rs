//! Compares the codecs with Java's bytes, and tests round trips.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

mod golden;
mod round_trips;
mod variations;
