//! Forwards a pull, no faster than its client reads the responses. An overflow would close the connection.
//!
//! A pull takes nothing from its queue. So the proxy discards messages that it has no space for, and pulls them again
//! when it has reserved that space.

use std::time::Duration;

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::unstable::pull_flag;
use raptormq_remoting::Response;
use tokio::time::timeout;

use super::client::NO_SPACE;
use super::{Client, reported_subscriptions};
use crate::brokers::fields::set_field;
use crate::brokers::{Attributed, BrokerError};

/// How long a pull waits for space, before and again after the broker's response. Clients allow 10 s in addition to
/// the duration of a long poll.
const SPACE_TIMEOUT: Duration = Duration::from_secs(3);

/// The caller must queue the response at once.
pub(super) async fn call(
    client: &Client,
    broker: &str,
    request: &Attributed,
    broker_timeout: Duration,
) -> Result<Response, BrokerError> {
    let response = call_paced(client, broker, request, broker_timeout).await?;
    if !reported_subscriptions::needs_heartbeat(response.code) {
        return Ok(response);
    }
    Box::pin(repeat_with_subscription(client, broker, request, response, broker_timeout)).await
}

/// Returns the `rejection` if the consumer's subscription is unknown here too.
async fn repeat_with_subscription(
    client: &Client,
    broker: &str,
    request: &Attributed,
    rejection: Response,
    broker_timeout: Duration,
) -> Result<Response, BrokerError> {
    match reported_subscriptions::attach(client, request).await {
        Some(repeated) => call_paced(client, broker, &repeated, broker_timeout).await,
        None => Ok(rejection),
    }
}

async fn call_paced(
    client: &Client,
    broker: &str,
    request: &Attributed,
    broker_timeout: Duration,
) -> Result<Response, BrokerError> {
    // The waits are boxed, so that the task of an ordinary pull stays small.
    let account = &client.account;
    if account.has_backlog() && Box::pin(timeout(SPACE_TIMEOUT, account.backlog_read())).await.is_err() {
        return Ok(no_space());
    }

    let mut response = client.brokers.call(broker, request, broker_timeout).await?;
    if !response.body.is_empty() && account.has_backlog() {
        let bytes = response.body.len();
        drop(response);
        response = Box::pin(repeat_with_reservation(client, broker, request, bytes, broker_timeout)).await?;
    }

    client.wait_for_outbox(response.body.len()).await;
    Ok(response)
}

async fn repeat_with_reservation(
    client: &Client,
    broker: &str,
    request: &Attributed,
    bytes: usize,
    broker_timeout: Duration,
) -> Result<Response, BrokerError> {
    let Ok(_space) = timeout(SPACE_TIMEOUT, client.account.reserve_delivery(bytes)).await else {
        return Ok(no_space());
    };

    // The first pull has committed its offset, and the client may have committed a later offset since.
    let flags: i32 = request.fields.get("sysFlag").and_then(|flags| flags.parse().ok()).unwrap_or(0);
    let mut repeated = request.clone();
    set_field(&mut repeated.fields, "sysFlag", &(flags & !pull_flag::COMMIT_OFFSET).to_string());
    set_field(&mut repeated.fields, "suspendTimeoutMillis", "0");
    client.brokers.call(broker, repeated, broker_timeout).await
}

/// Consumers pause after this response, and then pull the same offset again.
fn no_space() -> Response {
    Response::new(ResponseCode::SYSTEM_BUSY).remark(NO_SPACE)
}
