//! Forwards master-only requests from the other members of a group to the master. Clients refresh their routes every 30
//! s and use the former master until then, so it forwards their requests, and holds them briefly during a failover.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::{OffsetResponseHeader, QueryConsumerOffsetRequestHeader};
use raptormq_protocol::send_back;
use raptormq_remoting::{Client, Request, Response};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout_at};

use crate::access::{self, Incoming};
use crate::base::failure::{Failure, NOT_MASTER};
use crate::cluster::{Cluster, membership};
use crate::core::Core;
use crate::core::quorum::Destination;
use crate::metadata::names::TIMER_TOPIC;

/// How long requests wait for a new master after the old one is lost. Clients time out after 3 s.
const HOLD_MAX: Duration = Duration::from_secs(1);
/// The timeout for the master's response.
const TIMEOUT: Duration = Duration::from_secs(3);
/// A stopping broker stops forwarding after this long without a request, if no producer is registered.
const QUIET: Duration = Duration::from_secs(2);
/// How often that condition is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum total size of forwarded requests in flight.
const BYTES_MAX: usize = 64 << 20;

pub(super) struct Forwarder {
    pub(super) destination: watch::Sender<Destination>,
    /// This client does not sign: a request keeps its sender's signature, or has one from
    /// [`crate::access::sign_for_forwarding`].
    client: Client,
    capacity: Arc<Semaphore>,
    last_request: Mutex<Instant>,
}

/// Whether a request other than a send must go to the master, because a slave's state lags and gets overwritten.
pub(crate) fn is_for_master(core: &Core, code: i32) -> bool {
    core.role.is_elected()
        && matches!(
            RequestCode(code),
            RequestCode::LOCK_BATCH_MQ
                | RequestCode::UNLOCK_BATCH_MQ
                | RequestCode::UPDATE_CONSUMER_OFFSET
                | RequestCode::QUERY_CONSUMER_OFFSET
                | RequestCode::RECALL_MESSAGE
        )
}

/// Forwards a request that failed with [`not_master`](crate::base::failure::not_master). Returns `false` for any other failure.
#[cold]
pub(crate) fn try_forward(cluster: &Cluster, call: Incoming<'_, '_>, failure: &Failure) -> bool {
    let Some(elected) = cluster.elected.clone().filter(|_| failure.is_for_master) else { return false };
    let code = RequestCode(call.request.code);
    // These handlers check the sender's permissions themselves, and the master may have this broker on its white list.
    let is_checked_later = matches!(code, RequestCode::CONSUMER_SEND_MSG_BACK | RequestCode::END_TRANSACTION)
        || call.request.fields.iter().any(|(_, value)| value == TIMER_TOPIC);
    let signed = access::sign_for_forwarding(&cluster.core, call);
    let needs_check = is_checked_later && cluster.core.access.is_on;
    let is_allowed = !(cluster.core.limits.sends.is_full() || (needs_check && signed.is_none()));
    let bytes = call.request.body.len() + call.request.fields.iter().map(|(_, value)| value.len()).sum::<usize>();
    let capacity = Arc::clone(&elected.forwarder.capacity).try_acquire_many_owned(bytes.min(BYTES_MAX) as u32).ok();
    let request = signed.unwrap_or_else(|| {
        let request = Request::new(code).body(call.request.body.to_vec());
        call.request.fields.iter().fold(request, |request, (key, value)| request.field(key, value))
    });
    let (responder, is_oneway, permit) =
        (call.peer.responder(call.request), call.request.is_oneway(), cluster.core.limits.sends.acquire());
    *elected.forwarder.last_request.lock() = Instant::now();
    let (fallback_response, ignores_errors) =
        (fallback_response(&cluster.core, call), send_back::ignores_errors(call.request));
    let own_address = needs_check.then(|| cluster.registrar.broker_addr());
    tokio::task::spawn_local(async move {
        let master = if is_allowed && capacity.is_some() { elected.forwarder.master().await } else { None };
        // RocketMQ would check the permissions of this broker instead of the sender's.
        let reply = match master
            .filter(|master| !needs_check || own_address.as_ref() == Some(master) || elected.is_raptormq(master))
        {
            Some(master) => elected.forwarder.forward(master, request, is_oneway).await,
            None => None,
        };
        if let Some(response) = reply.filter(|reply| may_relay(code, reply.code)).or(fallback_response)
            && !(ignores_errors && send_back::is_temporary(response.code))
        {
            responder.respond_with(&response);
        }
        drop((capacity, permit));
    });
    true
}

/// The response when the master cannot be reached. Clients treat any error from an offset query as "no offset" and skip
/// to the end of the queue, so they get the local offset or no response at all.
fn fallback_response(core: &Core, call: Incoming<'_, '_>) -> Option<Response> {
    if RequestCode(call.request.code) != RequestCode::QUERY_CONSUMER_OFFSET {
        return Some(Response::new(ResponseCode::SERVICE_NOT_AVAILABLE).remark(NOT_MASTER));
    }
    let query: QueryConsumerOffsetRequestHeader<'_> = call.request.header().ok()?;
    // The offset in a static topic's queue may be at another broker.
    if core.topics.mappings.get(query.topic).is_some() {
        return None;
    }
    let offset = core.offsets.get(query.consumer_group, query.topic, query.queue_id)?;
    Some(Response::new(ResponseCode::SUCCESS).with_header(&OffsetResponseHeader { offset }))
}

/// Every response of the master is relayed, except a failed offset query: see [`fallback_response`].
fn may_relay(request: RequestCode, reply: ResponseCode) -> bool {
    request != RequestCode::QUERY_CONSUMER_OFFSET
        || matches!(reply, ResponseCode::SUCCESS | ResponseCode::QUERY_NOT_FOUND)
}

impl Forwarder {
    pub(super) fn new(client: Client) -> Forwarder {
        Forwarder {
            destination: watch::Sender::new(Destination::Awaited(Instant::now() + HOLD_MAX)),
            client,
            capacity: Arc::new(Semaphore::new(BYTES_MAX)),
            last_request: Mutex::new(Instant::now()),
        }
    }

    pub(super) fn aim(&self, destination: Destination) {
        self.destination.send_replace(destination);
    }

    /// Makes requests wait for the next master, if there was one until now.
    pub(super) fn hold(&self) {
        self.destination.send_modify(|destination| {
            if matches!(destination, Destination::Master(_)) {
                *destination = Destination::Awaited(Instant::now() + HOLD_MAX);
            }
        });
    }

    /// Keeps forwarding while clients use this broker and the successor is alive, for at most
    /// `forwardSendsOnStopMillis`.
    pub(super) async fn linger(&self, cluster: &Cluster, client: &Client) {
        let millis = cluster.core.settings().store.forward_sends_on_stop_millis;
        tracing::info!(millis, "forwarding sends to the new master while producers still use this broker");
        *self.last_request.lock() = Instant::now();
        let is_used =
            || self.last_request.lock().elapsed() < QUIET || !cluster.consumers.clients.all_producers().is_empty();
        let lingering = async {
            while is_used()
                && let Some(master) = self.master().await
                && master != cluster.registrar.broker_addr()
                && membership::is_alive(client, &master).await
            {
                sleep(POLL_INTERVAL).await;
            }
        };
        // Whether or not this times out, wait for the requests in flight.
        let _ = timeout_at(Instant::now() + Duration::from_millis(millis), lingering).await;
        drop(self.capacity.acquire_many(BYTES_MAX as u32).await);
    }

    /// Returns the master's response, if one arrives in time.
    async fn forward(&self, master: String, request: Request, is_oneway: bool) -> Option<Response> {
        if is_oneway {
            return self.client.oneway(&master, &request).await.ok().and(None);
        }
        let mut destination = self.destination.subscribe();
        let replaced = async {
            drop(destination.wait_for(|now| !matches!(now, Destination::Master(now) if *now == master)).await);
            // A master that has handed over its role may still respond.
            sleep(HOLD_MAX).await;
        };
        tokio::select! {
            response = self.client.call(&master, request, TIMEOUT) => response.ok(),
            () = replaced => None,
        }
    }

    /// Returns the master's address, waiting for it during a failover. Returns `None` if no master is known by the
    /// deadline.
    async fn master(&self) -> Option<String> {
        let mut destination = self.destination.subscribe();
        loop {
            let now = destination.borrow_and_update().clone();
            match now {
                Destination::Master(address) => return Some(address),
                Destination::Awaited(until) => timeout_at(until, destination.changed()).await.ok()?.ok()?,
                Destination::Nowhere => return None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_offset_query_is_not_relayed() {
        assert!(may_relay(RequestCode::QUERY_CONSUMER_OFFSET, ResponseCode::QUERY_NOT_FOUND));
        assert!(!may_relay(RequestCode::QUERY_CONSUMER_OFFSET, ResponseCode::SYSTEM_BUSY));
        assert!(may_relay(RequestCode::SEND_MESSAGE, ResponseCode::SYSTEM_BUSY));
    }
}
