//! Forwards master-only requests from the other members of a group to the master. Clients refresh their routes every 30
//! s and use the former master until then, so that broker forwards their requests, and holds them briefly during a
//! failover.

use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::{OffsetResponseHeader, QueryConsumerOffsetRequestHeader};
use raptormq_protocol::message::properties::name;
use raptormq_protocol::send_back;
use raptormq_remoting::{Client, Request, Responder, Response};
use tokio::time::{Instant, sleep, timeout_at};

use super::last_consumers;
use crate::access::{self, Incoming};
use crate::base::failure::{Failure, NOT_MASTER};
use crate::base::responses::is_send;
use crate::cluster::{Cluster, membership};
use crate::core::Core;
use crate::metadata::names::TIMER_TOPIC;
use crate::peers::forwarder::{BYTES_MAX, Forwarder};

/// A stopping broker stops forwarding after this long without a request, if no producer is registered.
const QUIET: Duration = Duration::from_secs(2);
/// How often that condition is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The requests of clients other than sends that must go to the master, because a slave's state lags and gets
/// overwritten.
pub(crate) const FOR_MASTER: [RequestCode; 5] = [
    RequestCode::LOCK_BATCH_MQ,
    RequestCode::UNLOCK_BATCH_MQ,
    RequestCode::UPDATE_CONSUMER_OFFSET,
    RequestCode::QUERY_CONSUMER_OFFSET,
    RequestCode::RECALL_MESSAGE,
];

/// Whether this broker is a member of a group with elections, and the request is one of [`FOR_MASTER`].
pub(crate) fn is_for_master(core: &Core, code: i32) -> bool {
    core.role.is_elected() && FOR_MASTER.contains(&RequestCode(code)) && !core.standby.is_standby()
}

/// Forwards a request that failed with [`not_master`](crate::base::failure::not_master). Returns `false` for any other
/// failure.
#[cold]
pub(crate) fn try_forward(cluster: &Cluster, call: Incoming<'_, '_>, failure: &Failure) -> bool {
    failure.is_for_master && forward(cluster, call, call.peer.responder(call.request)).is_ok()
}

/// Forwards a request, and relays the master's response. Returns the responder if this broker has no elections, or is a
/// standby.
pub(crate) fn forward(cluster: &Cluster, call: Incoming<'_, '_>, responder: Responder) -> Result<(), Responder> {
    let Some(elected) = cluster.elected.clone() else { return Err(responder) };
    if cluster.core.standby.is_standby() {
        return Err(responder);
    }
    let code = RequestCode(call.request.code);

    // These handlers check the sender's permissions themselves, and the master may have this broker on its white list.
    let is_checked_later = matches!(code, RequestCode::CONSUMER_SEND_MSG_BACK | RequestCode::END_TRANSACTION)
        || call.request.fields.iter().any(|(_, value)| value == TIMER_TOPIC);
    let signed = access::sign_for_forwarding(&cluster.core, call);
    let needs_check = is_checked_later && cluster.core.access.is_on;
    let is_allowed = !(cluster.core.limits.sends.is_full() || (needs_check && signed.is_none()));

    let bytes = call.request.body.len() + call.request.fields.iter().map(|(_, value)| value.len()).sum::<usize>();
    let capacity = Arc::clone(&elected.forwarder.capacity).try_acquire_many_owned(bytes.min(BYTES_MAX) as u32).ok();
    let request = signed.unwrap_or_else(|| copy_request(call));
    let is_oneway = call.request.is_oneway();
    let permit = cluster.core.limits.sends.acquire();
    *elected.forwarder.last_request.lock() = Instant::now();

    let fallback_response = fallback_response(&cluster.core, call);
    let ignores_errors = send_back::ignores_errors(call.request);
    let own_address = if needs_check { Some(cluster.registrar.broker_addr()) } else { None };

    tokio::task::spawn_local(async move {
        let master = if is_allowed && capacity.is_some() { elected.forwarder.master().await } else { None };
        // RocketMQ would check the permissions of this broker instead of the sender's.
        let master =
            master.filter(|master| !needs_check || own_address.as_ref() == Some(master) || elected.is_raptormq(master));
        let reply = match master {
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
    Ok(())
}

pub(super) fn copy_request(call: Incoming<'_, '_>) -> Request {
    let mut request = Request::new(RequestCode(call.request.code)).body(call.request.body.to_vec());
    for (key, value) in call.request.fields.iter() {
        request = request.field(key, value);
    }
    request
}

/// The response when the master cannot be reached. Clients treat any error from an offset query as "no offset" and skip
/// to the end of the queue, so they get the local offset or no response at all.
fn fallback_response(core: &Core, call: Incoming<'_, '_>) -> Option<Response> {
    if RequestCode(call.request.code) != RequestCode::QUERY_CONSUMER_OFFSET {
        let response = Response::new(ResponseCode::SERVICE_NOT_AVAILABLE).remark(NOT_MASTER);
        if !is_send(call.request.code) {
            return Some(response);
        }
        let config = &core.settings().broker;
        return Some(
            response.field(name::MSG_REGION, &config.region_id).field(name::TRACE_ON, &config.trace_on.to_string()),
        );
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

/// Keeps forwarding while clients use this broker and the successor is alive, for at most
/// `forwardSendsOnStopMillis`.
pub(super) async fn linger(forwarder: &Forwarder, cluster: &Cluster, client: &Client) {
    let millis = cluster.core.settings().store.forward_sends_on_stop_millis;
    tracing::info!(millis, "forwarding requests to the new master while clients still use this broker");
    *forwarder.last_request.lock() = Instant::now();

    let lingering = async {
        while is_used(forwarder, cluster)
            && let Some(master) = forwarder.master().await
            && master != cluster.registrar.broker_addr()
            && membership::is_alive(client, &master).await
        {
            sleep(POLL_INTERVAL).await;
        }
    };

    // Whether or not this times out, wait for the requests in flight, except for pops.
    let _ = timeout_at(Instant::now() + Duration::from_millis(millis), lingering).await;
    drop(forwarder.capacity.acquire_many(BYTES_MAX as u32).await);
}

/// Whether a request was forwarded recently, a producer is still registered, or a consumer waits for messages.
fn is_used(forwarder: &Forwarder, cluster: &Cluster) -> bool {
    forwarder.last_request.lock().elapsed() < QUIET
        || !cluster.consumers.clients.all_producers().is_empty()
        || last_consumers::is_any_waiting(cluster)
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
