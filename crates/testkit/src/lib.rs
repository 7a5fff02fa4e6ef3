//! Support code for RaptorMQ's tests. It is not meant for applications.
//!
//! [`Cluster`] runs a name server and a broker inside the test's process, on loopback ports and in a temporary
//! directory. The [`process`] module starts the real binary instead. [`Peer`] sends requests that our client would
//! never send, and [`Raw`] sends arbitrary bytes. The tests in `tests/cluster` use them, with one file for each
//! subject.
//!
//! Tests wait for a condition with [`until`] or [`until_blocking`], never for a fixed time.
#![forbid(unsafe_code)]

mod cluster;
mod controllers;
mod descriptors;
pub mod grpc_signature;
mod impostor;
mod machine;
mod page;
pub mod peer;
mod ports;
pub mod process;
mod random;
pub mod raw;
mod rejections;
pub mod request_table;
pub mod requests;

pub use raptormq_wait::{Readiness, TIMEOUT, repeat_until, try_until_blocking, until, until_blocking, usual_or_full};

pub use self::cluster::{Cluster, ClusterBuilder, Slave};
pub use self::controllers::Controllers;
pub use self::impostor::Impostor;
pub use self::machine::{is_ci, signal, skip};
pub use self::page::Page;
pub use self::peer::Peer;
pub use self::ports::{free_broker_port, free_port_offset, is_free};
pub use self::random::Random;
pub use self::raw::Raw;
pub use self::rejections::rejections;
