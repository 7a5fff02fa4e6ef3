//! Changes of subscriptions (200071), and the search for lite topics with a backlog (200079).

use raptormq_protocol::attributes::LiteGroup;
use raptormq_protocol::body::{LiteSubscriptionChange, LiteSubscriptionCtlRequestBody};
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::header::{LiteSessionHeader, TriggerLiteDispatchRequestHeader};
use raptormq_protocol::json;
use raptormq_remoting::task;
use raptormq_remoting::{Exchange, Output, Responder};

use crate::base::failure::Failure;
use crate::base::responses::{reject_pending, write_slices, write_success};
use crate::broker::Broker;
use crate::core::quorum::{self, Scope};
use crate::handlers::call::{Call, Reply};
use crate::handlers::change::{self, Gate};
use crate::lite::change_order::Ticket;
use crate::lite::sessions::Origin;
use crate::lite::{LiteTerm, changes};
use crate::pop::not_master_to_ack;

/// A request with more entries and names than this is applied on a read pool.
const INLINE_NAMES_MAX: usize = 4096;

/// LITE_SUBSCRIPTION_CTL (200071).
pub(crate) fn subscribe(broker: &Broker, call: &mut Call<'_, '_>) -> Result<Reply, Failure> {
    let entries = parse(call)?;
    let list_bytes: usize = entries.iter().map(|entry| size_of_val(entry) + size_of_val(&*entry.lite_topic_set)).sum();
    let bytes = call.request.body.len() + list_bytes;
    let mut ticket = broker.lite.change_order.enter(call.peer.id(), bytes).ok_or_else(Failure::overload)?;
    let may_reset = entries.iter().any(|entry| changes::may_reset(&broker.core, entry));
    if (may_reset || !ticket.is_due()) && broker.core.limits.admin.is_full() {
        return Err(Failure::overload());
    }
    if !may_reset {
        return begin(broker, call, entries, ticket);
    }
    change::on_io_thread(broker, call, Gate::AtAnyMember, Box::new(|broker, call| begin(broker, call, entries, ticket)))
}

fn parse(call: &Call<'_, '_>) -> Result<Vec<LiteSubscriptionChange>, Failure> {
    if call.request.body.is_empty() {
        return Err(Failure::new(ResponseCode::ILLEGAL_OPERATION, "Request body is null."));
    }
    let body: LiteSubscriptionCtlRequestBody = json::from_slice(call.request.body).map_err(Failure::body)?;
    let entries = body.subscription_set;
    if entries.is_empty() {
        return Err(Failure::new(ResponseCode::ILLEGAL_OPERATION, "LiteSubscriptionCtlRequestBody is empty."));
    }
    Ok(entries)
}

fn begin(
    broker: &Broker,
    call: &Call<'_, '_>,
    entries: Vec<LiteSubscriptionChange>,
    mut ticket: Ticket,
) -> Result<Reply, Failure> {
    let lite = broker.lite.current.get().ok_or_else(|| not_master_to_ack(&broker.core))?;
    lite.pops.require_serving_acks()?;
    let size: usize = entries.iter().map(|entry| 1 + entry.lite_topic_set.len()).sum();
    let header = (call.request.header()?, origin(call));
    let responder = call.responder();
    if ticket.is_due() && size <= INLINE_NAMES_MAX && !entries.iter().any(changes::moves_offsets) {
        apply(broker, &lite, &entries, header, responder);
        return Ok(Reply::Done);
    }
    let (this, permit) = (broker.this.clone(), broker.core.limits.admin.acquire());
    task::spawn_local(async move {
        ticket.wait_until_due().await;
        drop(permit);
        let Some(broker) = this.upgrade() else { return };
        broker.consumers.read_pools.pulls.run(&this, responder, move |broker: &Broker, responder| {
            match lite.pops.require_serving_acks() {
                Ok(()) => apply(broker, &lite, &entries, header, responder),
                Err(failure) => reject_pending(responder, &failure),
            }
            drop(ticket);
        });
    });
    Ok(Reply::Done)
}

/// Reads `liteCopy`, a request field that only RaptorMQ has.
fn origin(call: &Call<'_, '_>) -> Origin {
    match call.request.fields.get("liteCopy") {
        None => Origin::Client,
        Some("repeated") => Origin::RepeatedCopy,
        Some(_) => Origin::Copy,
    }
}

/// Applies the entries up to the first that is rejected.
fn apply(
    broker: &Broker,
    lite: &LiteTerm,
    entries: &[LiteSubscriptionChange],
    (header, origin): (LiteSessionHeader, Origin),
    responder: Responder,
) {
    let mut outcome = changes::Outcome::default();
    let apply_one = |entry| changes::apply(lite, entry, responder.connection(), (&header, origin), &mut outcome);
    let result = entries.iter().try_for_each(apply_one);
    let response = LiteSessionHeader { version: outcome.foreign_version, ..header };
    let write = move |to: Exchange, out: &mut Output| match response.session {
        0 => write_success(to, out),
        _ => write_slices(&response, Vec::new(), to, out),
    };
    match result {
        // A group that was moved back must not continue at its old offset after a failover.
        Ok(()) if outcome.has_reset => quorum::respond_when_confirmed(&broker.core, Scope::Metadata, responder, write),
        Ok(()) => responder.write_response(write),
        Err(failure) => reject_pending(responder, &failure),
    }
}

/// TRIGGER_LITE_DISPATCH (200079). The search covers the whole group, even if the request names a client.
pub(crate) fn trigger(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    TriggerLiteDispatchRequestHeader { group, .. }: TriggerLiteDispatchRequestHeader<'_>,
) -> Result<Reply, Failure> {
    let unknown = || Failure::new(ResponseCode::SUBSCRIPTION_GROUP_NOT_EXIST, format!("Group [{group}] not exist."));
    if LiteGroup::of(&*broker.core.groups.get(group).ok_or_else(unknown)?).is_none() {
        return Err(Failure::invalid(format!("Group [{group}] is not a LITE group.")));
    }
    broker.lite.rescan(group);
    Ok(call.success())
}
