//! Whole groups: the real election, log stream and store, on a simulated clock, network and disk; and over TCP.
//! `controlled` has the tests of controller mode, `server` those of its controllers alone, and the other modules those
//! of DLedger mode.
#![cfg(test)]

mod absent;
mod bad_input;
mod controlled;
mod incomplete;
mod retention;
mod schedules;
mod server;
mod simulation;
mod steps;
mod switches;
mod tcp;
