//! Requests to other members. Each call has its own connection, so a slow or cancelled call does not delay others.

use std::io;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use super::Shared;
use crate::dledger::consensus::{RaftCall, Transport};
use crate::dledger::election::Process;
use crate::dledger::peer::hello::{self, Purpose, Rejection};
use crate::dledger::peer::{read_frame, write_frame};
use crate::dledger::view::View;
use crate::{BoxFuture, Connection, Epoch, MemberId};

/// The timeout for a connection, its TLS handshake and its hello.
pub(super) const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// A connection that has been idle for longer is not reused, because a firewall may have dropped it.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
pub(super) enum Call {
    /// Returns a `Ballot` once the member is fenced.
    Fence(Epoch),
    /// Returns a `Ballot` immediately.
    Look,
    /// Returns a `JoinResponse`.
    Join,
    Raft(Box<RaftCall>),
}

/// An idle connection. The number of idle connections is bounded by the peak number of concurrent calls.
pub(super) struct Idle {
    to: Process,
    since: Instant,
    connection: Box<dyn Connection>,
}

impl Shared {
    pub(super) async fn dial(&self, to: MemberId, purpose: Purpose) -> Result<Box<dyn Connection>, Rejection> {
        let peer = self.options.group.peer(to).ok_or_else(|| io::Error::other("no such member"))?;
        let dialling = async {
            let mut connection = self.network.connect(&peer.address).await?;
            if purpose == Purpose::Heartbeats {
                // The peer counts as starting until its first heartbeat arrives.
                self.view.change_quietly(|view| view.set_starting(to, true));
            }

            if let Some(tls) = self.tls.get() {
                let negotiated = tls.connect(connection.into_socket()?, &peer.address).await;
                connection = negotiated.map_err(Rejection::from_tls_error)?;
            }

            let log_file_bytes = self.log_file_bytes.get().copied();
            let passwords = self.passwords.get().map(|passwords| &**passwords);
            hello::exchange(&self.options, passwords, log_file_bytes, &mut connection, Some((to, purpose))).await?;
            Ok(connection)
        };

        timeout(DIAL_TIMEOUT, dialling).await.map_err(io::Error::from)?
    }

    pub(super) async fn request<T: DeserializeOwned>(&self, to: MemberId, call: Call) -> io::Result<T> {
        Ok(serde_json::from_slice(&self.call(to, call).await?)?)
    }

    /// Waits for the response for as long as the member's heartbeats arrive.
    async fn call(&self, to: MemberId, call: Call) -> io::Result<Vec<u8>> {
        let process_of = |view: &View| view.link(to).map(|status| status.process);
        let process = self.view.read(process_of).ok_or(io::ErrorKind::NotConnected)?;
        let request = serde_json::to_vec(&call)?;

        let calling = async {
            // An idle connection may have been reset. Every call is idempotent.
            if let Some(connection) = self.take_idle(process)
                && let Ok(response) = self.call_over(process, connection, &request).await
            {
                return Ok(response);
            }

            let connection = self.dial(to, Purpose::Calls).await.map_err(io::Error::other)?;
            self.call_over(process, connection, &request).await
        };

        let response = self.view.run_while(|view| process_of(view) == Some(process), calling).await;
        response.ok_or(io::ErrorKind::NotConnected)?
    }

    async fn call_over(&self, to: Process, mut connection: Box<dyn Connection>, request: &[u8]) -> io::Result<Vec<u8>> {
        write_frame(&mut connection, request).await?;
        let response = read_frame(&mut connection).await?;
        self.idle.lock().push(Idle { to, since: Instant::now(), connection });
        Ok(response)
    }

    fn take_idle(&self, to: Process) -> Option<Box<dyn Connection>> {
        let mut all = self.idle.lock();
        all.retain(|idle| idle.since.elapsed() < IDLE_MAX);
        let at = all.iter().position(|idle| idle.to == to)?;
        Some(all.remove(at).connection)
    }
}

impl Transport for Shared {
    fn send(&self, to: MemberId, call: RaftCall) -> BoxFuture<'_, io::Result<Vec<u8>>> {
        Box::pin(self.call(to, Call::Raft(Box::new(call))))
    }
}
