//! The proxy, which serves gRPC and remoting clients in front of brokers. This crate is an internal part of the
//! RaptorMQ server; applications use `raptormq-client`.
//!
//! The path of a gRPC call: `ports` accepts the connection, `service` dispatches the call, and `call` authenticates it
//! with [`access`]. `connection` counts its memory. The handlers are in `route`, `produce`, `consume` and `session`. They send requests through
//! `brokers`, convert messages with `message`, and report errors with `status`. A send to a missing topic goes through
//! `auto_create`, and `lite` keeps the subscriptions to lite topics. The `remoting` module forwards the requests of
//! remoting clients, and `trace` writes message traces for gRPC clients. `local_proxies` finds the proxies of other
//! brokers.

pub mod access;
mod auto_create;
mod brokers;
mod call;
mod connection;
mod consume;
mod context;
mod health;
mod lite;
mod local_proxies;
mod message;
mod ports;
mod produce;
mod remoting;
mod route;
mod service;
mod session;
mod start;
mod status;
mod trace;
mod validate;

pub use self::brokers::LocalBroker;
use self::context::Proxy;
pub use self::ports::Port;
pub use self::start::{Local, RunningProxy, StartError, start, start_on};
