//! Requests that go to all brokers of a client. The client has one address for all of them, so it names none.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::rc::Rc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use raptormq_protocol::body::ClientOrigin;
use raptormq_protocol::code::{RequestCode as Code, ResponseCode};
use raptormq_protocol::command::Version;
use raptormq_remoting::Response;
use raptormq_remoting::task;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::limits::Permits;
use super::{Client, Failure, checked_body, target};
use crate::access::Caller;
use crate::brokers::fields::set_field;
use crate::brokers::{self, Attributed};

/// How long a request waits for slow brokers once one has responded, and how long a heartbeat waits for the routes of
/// its topics.
const SLOW_WAIT: Duration = Duration::from_secs(1);

pub(super) async fn forward(client: &Rc<Client>, request: Attributed, permits: &Permits) -> Result<Response, Failure> {
    match request.code {
        Code::GET_CONSUMER_LIST_BY_GROUP | Code::QUERY_ASSIGNMENT => return members(client, &request).await,
        Code::UNREGISTER_CLIENT => client.registration.unregister(&request, permits),
        _ => {}
    }
    fullest_response(client, &request).await.map(|(response, _)| response)
}

/// The response has no fields, so that clients never omit their subscriptions: any one broker may have lost them.
pub(super) async fn heartbeat(
    client: &Rc<Client>,
    mut request: Attributed,
    caller: &Caller,
    version: Version,
    permits: &mut Permits,
) -> Result<Response, Failure> {
    let digest = BuildHasherDefault::<DefaultHasher>::default().hash_one(&request.body);
    if !client.registration.is_repeated(digest) {
        checked_body::apply(&mut request, caller, permits)?;
        // RaptorMQ brokers list the client with this version and address instead of the proxy's.
        set_field(&mut request.fields, "proxiedVersion", &version.0.to_string());
        set_field(&mut request.fields, "proxiedAddress", &client.connection.client_addr().to_string());
        set_field(&mut request.fields, ClientOrigin::FIELD, &client.proxy.sessions.identity.remoting_origin());
        let topics = client.registration.set_heartbeat(request.clone(), permits)?;
        let deadline = Instant::now() + SLOW_WAIT;
        for topic in &topics {
            let Ok(brokers) = timeout_at(deadline, target::brokers_in_route(&client.proxy, topic)).await else { break };
            client.used.borrow_mut().extend(brokers);
        }
        fullest_response(client, &request).await?;
        client.registration.record_accepted(&request, digest);
    }
    Ok(Response::new(ResponseCode::SUCCESS))
}

/// A consumer that saw only itself after a broker's restart would take all queues. So if every broker that responds has
/// just been reconnected, the request is repeated when the other members are back too.
async fn members(client: &Rc<Client>, request: &Attributed) -> Result<Response, Failure> {
    let (response, brokers) = fullest_response(client, request).await?;
    let mut settled_at = Instant::now();
    for broker in brokers {
        let address = target::master_address(client, &broker).await;
        let Some(at) = client.registration.settles_at(address.as_deref()) else {
            return Ok(response);
        };
        settled_at = settled_at.max(at);
    }
    sleep_until(settled_at).await;
    fullest_response(client, request).await.map(|(response, _)| response)
}

/// Returns the longest successful response, since a broker that has just started knows only some members of a group.
/// Also returns the brokers that have succeeded so far. After the first success, brokers that are known to be failing
/// are not waited for.
async fn fullest_response(client: &Rc<Client>, request: &Attributed) -> Result<(Response, Vec<String>), Failure> {
    let call = |broker: &String| {
        let (client, request, broker) = (client.clone(), request.clone(), broker.clone());
        // Spawned, so that a slow broker gets the request even if its response is no longer awaited.
        task::spawn_local(async move {
            // If retried later, these could undo a newer request. New connections get the latest heartbeat anyway.
            let gives_up = matches!(request.code, Code::HEART_BEAT | Code::UNREGISTER_CLIENT);
            let result = client.brokers.call_unless(&broker, request, brokers::TIMEOUT, || gives_up).await;
            (result.and_then(brokers::success), broker)
        })
    };
    let mut pending = target::brokers_of(client).await?;
    let mut calls: FuturesUnordered<_> = pending.iter().map(call).collect();
    let mut best: Result<Response, _> = Err(Failure::system("no broker has responded; see mqadmin clusterList"));
    let (slow_at, mut succeeded) = (Instant::now() + SLOW_WAIT, Vec::new());
    loop {
        let next = match best {
            Err(_) => calls.next().await,
            Ok(_) if pending.iter().all(|broker| client.brokers.is_failing(broker)) => None,
            Ok(_) => timeout_at(slow_at, calls.next()).await.unwrap_or(None),
        };
        let Some(Ok((result, broker))) = next else { return best.map(|response| (response, succeeded)) };
        pending.retain(|other| *other != broker);
        succeeded.extend(result.is_ok().then_some(broker));
        match (&best, result) {
            (Ok(old), Ok(new)) if old.body.len() >= new.body.len() => {}
            (Ok(_), Err(_)) => {}
            (_, result) => best = result.map_err(Failure::from),
        }
    }
}
