//! Keeps serving the consumers of a master that has handed over its role before a stop.
//!
//! They keep calling this broker until they refresh their routes, which no response can make a Java client do. The broker
//! copies its successor's log meanwhile, so it serves their pulls itself. It forwards their pops. A proxy finds the
//! successor when it is rejected, so this applies only to the consumers that are connected directly.

use std::time::Duration;

use raptormq_protocol::header::PopMessageRequestHeader;
use raptormq_remoting::Connection;
use tokio::time::Instant;

use super::forwarding::copy_request;
use crate::access::{self, Incoming};
use crate::base::failure::not_master;
use crate::base::responses::reject_pending;
use crate::cluster::Cluster;
use crate::consume::long_polling::SUSPEND_MAX;

/// Whether this broker is a stopping master, and the connection is that of a group's member. Its request then counts as
/// a use of this broker.
pub(crate) fn admit(cluster: &Cluster, group_name: &str, connection: &Connection) -> bool {
    let Some(elected) = &cluster.elected else { return false };
    if !elected.forwarder.is_lingering() {
        return false;
    }

    let member = cluster.consumers.clients.consumer_group(group_name).and_then(|group| group.member_at(connection));
    if member.is_none_or(|member| member.is_proxied()) {
        return false;
    }

    *elected.forwarder.last_request.lock() = Instant::now();
    true
}

/// Forwards the pop of an [admitted](admit) consumer. Returns `false` if the broker must reject the pop.
#[cold]
pub(crate) fn try_forward_pop(cluster: &Cluster, call: Incoming<'_, '_>, header: &PopMessageRequestHeader<'_>) -> bool {
    if !admit(cluster, header.consumer_group, call.peer) {
        return false;
    }

    let Some(elected) = cluster.elected.clone() else { return false };
    let request = access::sign_for_forwarding(&cluster.core, call).unwrap_or_else(|| copy_request(call));
    let Some(permit) = elected.forwarder.admit_pop(&request) else { return false };

    let poll_time = Duration::from_millis(u64::try_from(header.poll_time).unwrap_or(0)).min(SUSPEND_MAX);
    let mut responder = call.peer.responder(call.request);
    responder.set_long_polling();

    tokio::task::spawn_local(async move {
        match elected.forwarder.pop(request, poll_time).await {
            Some(response) => responder.respond_with(&response),
            None => reject_pending(responder, &not_master()),
        }
        drop(permit);
    });
    true
}

/// Whether a consumer waits for messages here.
pub(super) fn is_any_waiting(cluster: &Cluster) -> bool {
    let consumers = &cluster.consumers;
    let has_forwarded_pops = cluster.elected.as_ref().is_some_and(|elected| elected.forwarder.has_pops());
    // A forwarded pop outlasts its consumer's connection.
    consumers.suspended_pulls.len() > 0 || (has_forwarded_pops && !consumers.clients.all_consumers().is_empty())
}
