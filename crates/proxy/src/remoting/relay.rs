//! Handles the broker side of a client's connections: forwards a broker's requests to the client, and registers the
//! client on each new connection.

use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::Command;
use raptormq_remoting::{CallError, Connection, Inbound, Output, Request};

use super::register::Registration;
use super::{Failure, anonymous, transaction};
use crate::Proxy;

/// How long a client has to respond to a broker. Brokers wait for 10 s.
const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Relay {
    pub(super) proxy: Arc<Proxy>,
    pub(super) client: Connection,
    pub(super) registration: Arc<Registration>,
}

impl Inbound for Relay {
    fn handle(&self, broker: &Connection, command: &Command<'_>, _: &mut Output) {
        let (client, request) = (self.client.clone(), anonymous(command));
        if request.code == RequestCode::CHECK_TRANSACTION_STATE {
            let proxy = self.proxy.clone();
            let responder = broker.responder(command);
            // A broker that waits for the response repeats the check after SYSTEM_BUSY, without counting it.
            let is_repeatable = !command.is_oneway();
            // Short-lived: it waits only for the cached list of brokers.
            tokio::spawn(async move {
                let check = transaction::check_for_client(&proxy, request, responder.connection().peer_addr()).await;
                let code = match is_repeatable && client.is_congested() {
                    true => ResponseCode::SYSTEM_BUSY,
                    false => notify(&client, &check),
                };
                responder.respond(code, None);
            });
        } else if !command.is_oneway() {
            let responder = broker.responder(command);
            // Bounded, because the broker limits its calls on a connection.
            tokio::spawn(async move {
                let response = client.call(request, TIMEOUT).await;
                responder.respond_with(&response.unwrap_or_else(|error| Failure::system(error).into()));
            });
        } else {
            notify(&client, &request);
        }
    }

    fn opening(&self, address: &str) -> Option<Request> {
        self.registration.connected(address)
    }

    fn closed(&self, address: &str, reason: &str) {
        tracing::debug!(address, reason, "a client's connection to a broker was closed");
        self.registration.disconnected(address);
    }
}

/// Sends a one-way request, and returns the code that tells a broker the result.
fn notify(client: &Connection, request: &Request) -> ResponseCode {
    let Err(error) = client.oneway(request) else { return ResponseCode::SUCCESS };
    tracing::debug!(%error, "cannot forward a broker's request to the client");
    if matches!(error, CallError::TooLong { .. }) { ResponseCode::SYSTEM_ERROR } else { ResponseCode::SYSTEM_BUSY }
}
