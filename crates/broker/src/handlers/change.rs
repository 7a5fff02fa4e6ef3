//! Admits the requests that change replicated metadata.
//!
//! An elected master may have been deposed without knowing it. Its successor's journal does not undo every change: the
//! offsets of lite topics are merged, and clients may have acted on a reset. So the master first has its quorum confirm
//! the term, and only then calls the handler.

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::frame::Serialization;
use raptormq_remoting::Output;
use raptormq_remoting::task;

use super::call::{Call, Reply};
use super::stored_request::{StoredRequest, relay};
use super::turn::Turn;
use crate::base::failure::{Failure, not_master};
use crate::base::responses::reject_pending;
use crate::broker::Broker;
use crate::cluster::elected::forwarding;

/// It stages no message, and sends a response with a body only through a responder.
type Handler = fn(&Broker, &mut Call<'_, '_>) -> Result<Reply, Failure>;

/// Admits a change that tools send only to masters. `name` is for a slave's error, as in "reset offset".
pub(crate) fn at_master(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    name: &str,
    handler: Handler,
) -> Result<Reply, Failure> {
    broker.core.require_master(name)?;
    at_any_member(broker, call, handler)
}

/// Admits a change that tools send to every member of a group. With elections, the others forward it to the master.
#[inline(never)]
pub(crate) fn at_any_member(broker: &Broker, call: &mut Call<'_, '_>, handler: Handler) -> Result<Reply, Failure> {
    admit(broker, call, handler)
}

/// Like [`at_any_member`], for a [`Handler`] that captures state.
pub(crate) fn admit(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    handler: impl FnOnce(&Broker, &mut Call<'_, '_>) -> Result<Reply, Failure> + 'static,
) -> Result<Reply, Failure> {
    let core = &*broker.core;
    if !core.role.is_elected() {
        // The tables that it is about to copy would undo the change.
        if let Some(wait) = core.role.awaits_bucket().then(|| broker.cluster.configured.wait()).flatten() {
            let remark = format!("nothing was changed, because {}", wait.reason);
            return Err(Failure::new(ResponseCode::SERVICE_NOT_AVAILABLE, remark));
        }
        return handler(broker, call);
    }
    let term = core.role.master.get().ok_or_else(not_master)?;
    let confirmation = term.step(|| Some(core.quorum.get()?.confirm_term(core))).flatten().ok_or_else(not_master)??;
    let (stored, permit) = (StoredRequest::new(call.peer, call.request), core.limits.admin.acquire());
    let broker = broker.this.upgrade().ok_or_else(|| Failure::system("the broker is shutting down"))?;
    let responder = call.responder();
    task::spawn_local(async move {
        let confirmed = confirmation.await;
        drop(permit);
        let (request, mut out, turn) = (stored.command(), Output::new(Serialization::Json), Turn::new(&broker.core, 0));
        turn.responder.set(Some(Box::new(responder)));
        let mut call = Call { request: &request, peer: &stored.peer, out: &mut out, turn: &turn };
        match confirmed.and_then(|()| term.step(|| handler(&broker, &mut call)).ok_or_else(not_master)?) {
            Ok(reply) => assert!(matches!(reply, Reply::Done), "a change of metadata must not stage a message"),
            Err(failure) if forwarding::try_forward(&broker.cluster, call.incoming(), &failure) => {}
            Err(failure) => reject_pending(call.responder(), &failure),
        }
        relay(&stored.peer, &request, &mut out);
    });
    Ok(Reply::Done)
}
