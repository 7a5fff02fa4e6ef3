//! Observes a server from another thread, at no cost to requests.

use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use super::accept::Distributor;

/// Observes a [`Server`](super::Server) without waiting for its threads. Does not keep the server running.
#[derive(Clone)]
pub struct ServerProbe(pub(super) Distributor);

/// A server's connection count and limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionUsage {
    /// Connections that are open now.
    pub open: usize,
    /// [`ServerOptions::connections_max`](super::ServerOptions::connections_max).
    pub max: usize,
    /// Connections that were closed because of the limit, since the start.
    pub rejected: u64,
}

impl ServerProbe {
    /// Pings each I/O thread, and returns for each whether it has handled the previous ping. A thread handles it
    /// between two turns, so one that is blocked or has ended does not.
    pub fn ping(&self) -> Vec<bool> {
        self.0.threads.iter().map(|thread| thread.ping()).collect()
    }

    /// The connections now.
    pub fn connections(&self) -> ConnectionUsage {
        let common = &self.0.common;
        ConnectionUsage {
            open: common.connections.load(Ordering::Relaxed),
            max: common.options.connections_max,
            rejected: common.connections_rejected.load(Ordering::Relaxed),
        }
    }

    /// Blocks until each I/O thread has ended the turn that it has open now. Returns `false` after the timeout.
    pub fn end_turns(&self, timeout: Duration) -> bool {
        let (until_ended, ended) = mpsc::channel();
        for thread in self.0.threads.iter() {
            thread.end_turn(until_ended.clone());
        }
        drop(until_ended);

        ended.recv_timeout(timeout) == Err(RecvTimeoutError::Disconnected)
    }
}
