//! The controller, which elects the masters of broker groups in controller mode.
//!
//! This crate is an internal part of the RaptorMQ server; applications use `raptormq-client`.

#![forbid(unsafe_code)]
