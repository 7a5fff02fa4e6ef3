//! Forwards a pop. Like a gRPC receive, it takes large messages only when the proxy has space for them. An overflow would
//! close the connection, and cost every unread message a delivery attempt.

use std::time::Duration;

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::header::PopMessageResponseHeader;
use raptormq_protocol::pop_space;
use raptormq_remoting::Response;
use tokio::time::{Instant, timeout_at};

use super::Client;
use crate::brokers::fields::{needed_bytes, set_field, with_reservation};
use crate::brokers::{Attributed, BrokerError};

/// The remark for a pop that has waited in vain for its client to read.
const NO_SPACE: &str = "the proxy has too many unread messages; read them faster, or raise outboxBytesMax";

/// The broker has `timeout` in addition to `poll_time`. The caller must queue the response at once.
pub(super) async fn call(
    client: &Client,
    broker: &str,
    request: &mut Attributed,
    poll_time: Duration,
    timeout: Duration,
) -> Result<Response, BrokerError> {
    // A client that has made its pop wait needs the rest of the time to read the messages.
    let space_deadline = Instant::now() + poll_time / 2;
    let account = &client.account;
    if account.has_backlog() && timeout_at(space_deadline, account.backlog_read()).await.is_err() {
        return Ok(no_space());
    }
    let mut reserved_bytes = client.proxy.memory.unreserved_bytes;
    set_field(&mut request.fields, pop_space::FIELD, &reserved_bytes.to_string());
    let mut response = client.brokers.call(broker, &*request, poll_time + timeout).await?;
    while let Some(bytes) = needed_bytes(&response).filter(|bytes| *bytes > reserved_bytes) {
        let Ok(_space) = timeout_at(space_deadline, account.reserve_delivery(bytes)).await else {
            return Ok(no_space());
        };
        reserved_bytes = bytes;
        response = client.brokers.call(broker, &with_reservation(request, bytes), poll_time + timeout).await?;
    }
    // Many small responses, or those of a broker that knows no reservations, could still overflow the outbox.
    client.wait_for_outbox(response.body.len()).await;
    Ok(response)
}

/// Clients pop again after this response.
fn no_space() -> Response {
    Response::new(ResponseCode::POLLING_TIMEOUT).remark(NO_SPACE).with_header(&PopMessageResponseHeader::default())
}
