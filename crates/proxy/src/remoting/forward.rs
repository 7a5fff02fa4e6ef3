//! Forwards a request to its broker. [`Brokers::call`](crate::brokers::Brokers::call) suspends it during a change of
//! master.

use std::time::Duration;

use raptormq_auth::{Want, pop_retry_owners};
use raptormq_protocol::code::{RequestCode as Code, ResponseCode};
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_remoting::Response;
use tokio::time::Instant;

use super::{Client, Failure, pop, pull, target, transaction};
use crate::Proxy;
use crate::access::Caller;
use crate::brokers::{Attributed, TopicType};

/// How long a broker may take, in addition to the duration of a long poll. Most clients time out sooner.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum duration of a long poll that the proxy waits for.
const POLL_MAX: Duration = Duration::from_secs(600);
/// How long a send is suspended if another broker has its topic. Producers have 3 s for all their attempts.
const SEND_SUSPEND_MAX: Duration = Duration::from_secs(1);

pub(super) async fn call(client: &Client, broker: &str, request: Attributed) -> Result<Response, Failure> {
    Ok(client.brokers.call_unless(broker, request, TIMEOUT, || client.connection.is_closed()).await?)
}

/// A commit or rollback is sent as a call, so that it follows a change of master. Brokers do not respond to an
/// undecided END_TRANSACTION.
pub(super) async fn oneway(client: &Client, broker: &str, request: Attributed) -> Result<Response, Failure> {
    if request.code == Code::END_TRANSACTION && request.fields.get("commitOrRollback") != Some("0") {
        return Ok(client.brokers.call(broker, request, TIMEOUT).await?);
    }
    client.brokers.oneway(broker, &request).await?;
    Ok(Response::new(ResponseCode::SUCCESS))
}

/// Ends when the client disconnects, so that the brokers notice immediately, and when the proxy stops.
pub(super) async fn poll(
    client: &Client,
    broker: &str,
    (mut request, caller): (Attributed, &Caller),
    time_field: &str,
) -> Result<Response, Failure> {
    let time =
        request.fields.get(time_field).and_then(|ms| ms.parse().ok()).map_or(Duration::ZERO, Duration::from_millis);
    let time = time.min(POLL_MAX);
    let call = async {
        match request.code {
            // Boxed, so that the tasks of other requests stay small.
            Code::POP_MESSAGE => Box::pin(pop::call(client, broker, &mut request, time, TIMEOUT)).await,
            Code::PULL_MESSAGE | Code::LITE_PULL_MESSAGE => {
                pull::call(client, broker, &mut request, time + TIMEOUT).await
            }
            _ => client.brokers.call(broker, &request, time + TIMEOUT).await,
        }
    };
    let response = tokio::select! {
        response = call => response?,
        // A client that has disconnected gets no response.
        () = client.left() => return Err(Failure::new(ResponseCode::SERVICE_NOT_AVAILABLE, "the proxy is stopping")),
    };
    // The permissions may have ended while the request was waiting.
    if caller.name().is_some() && !response.body.is_empty() {
        let [group, topic] = ["consumerGroup", "topic"].map(|name| request.fields.get(name).unwrap_or_default());
        // For a pop retry topic of the group, the original topic suffices.
        let retried =
            pop_retry_owners(topic).find(|(owner, origin)| *owner == group && caller.has(Want::subscribe(origin)));
        caller.may_consume(group, retried.map_or(topic, |(_, origin)| origin))?;
    }
    Ok(response)
}

pub(super) async fn send(
    client: &Client,
    broker: &str,
    request: Attributed,
    is_oneway: bool,
) -> Result<Response, Failure> {
    let names = if request.code == Code::SEND_MESSAGE { ["topic", "properties"] } else { ["b", "i"] };
    let [topic, properties] = names.map(|name| request.fields.get(name).unwrap_or_default());
    let actual = message_type(Properties(properties));
    if let Some(actual) = actual {
        check_type(&client.proxy, topic, actual).await?;
    }
    if is_oneway {
        return oneway(client, broker, request).await;
    }
    let is_named = target::named_broker(&request).is_some();
    let has_alternative = is_named && is_writable_elsewhere(&client.proxy, topic, broker).await;
    let began = Instant::now();
    let gives_up = || client.connection.is_closed() || (has_alternative && began.elapsed() > SEND_SUSPEND_MAX);
    let mut response = client.brokers.call_unless(broker, request, TIMEOUT, gives_up).await?;
    if !is_named && actual == Some(TopicType::Transaction) {
        transaction::tag_send_result(&client.proxy, &mut response, broker).await;
    }
    Ok(response)
}

async fn is_writable_elsewhere(proxy: &Proxy, topic: &str, broker: &str) -> bool {
    let Ok(route) = proxy.brokers.route(topic).await else { return false };
    // The queues are sorted by broker.
    [route.writable.first(), route.writable.last()].into_iter().flatten().any(|queue| *queue.broker != *broker)
}

/// `None` for a message that a broker or proxy has transferred.
fn message_type(properties: Properties<'_>) -> Option<TopicType> {
    let has = |key| properties.get(key).is_some();
    Some(if has(name::TRANSFER_FLAG) {
        return None;
    } else if properties.get(name::TRAN_MSG) == Some("true") {
        TopicType::Transaction
    } else if [name::DELAY, name::TIMER_DELIVER_MS, name::TIMER_DELAY_SEC, name::TIMER_DELAY_MS].into_iter().any(has) {
        TopicType::Delay
    } else if has(name::SHARDING_KEY) {
        TopicType::Fifo
    } else if has(name::PRIORITY) {
        TopicType::Priority
    } else if has(name::LITE_TOPIC) {
        TopicType::Lite
    } else {
        TopicType::Normal
    })
}

/// Rejects a message whose type does not match its topic. A missing topic is left to the broker to create or reject.
async fn check_type(proxy: &Proxy, topic: &str, actual: TopicType) -> Result<(), Failure> {
    let Err(error) = crate::produce::check_type(proxy, topic, actual).await else { return Ok(()) };
    match error.code {
        raptormq_grpc::Code::TopicNotFound => Ok(()),
        raptormq_grpc::Code::MessagePropertyConflictWithType => {
            Err(Failure::new(ResponseCode::MESSAGE_ILLEGAL, error.text))
        }
        _ => Err(Failure::system(error.text)),
    }
}
