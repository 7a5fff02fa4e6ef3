//! Runs the handlers that the request table assigns to a pool, because they walk a table or wait for the disk.

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::command::Command;
use raptormq_protocol::json;
use raptormq_remoting::{Connection, Responder, Response, StoredRequest};
use serde::Serialize;

use super::call::{Call, Reply};
use crate::access::Incoming;
use crate::base::failure::Failure;
use crate::base::responses::reject_pending;
use crate::broker::Broker;
use crate::consume::read_pools::ReadPool;

/// A request on a thread of a pool. Only [`run`] creates one, so an I/O thread cannot call a handler that takes it.
pub(crate) struct PoolCall<'c, 'r> {
    pub(crate) request: &'c Command<'r>,
    pub(super) peer: &'c Connection,
}

type Handler = fn(&Broker, &PoolCall<'_, '_>) -> Result<Response, Failure>;

impl<'c, 'r> PoolCall<'c, 'r> {
    /// The part of the call that access control checks.
    pub(super) fn incoming(&self) -> Incoming<'c, 'r> {
        Incoming { request: self.request, peer: self.peer }
    }
}

/// Passes a copy of the request to `handler` on `pool`, and responds with its result.
#[inline(never)]
pub(crate) fn run(broker: &Broker, call: &Call<'_, '_>, pool: &ReadPool, handler: Handler) -> Result<Reply, Failure> {
    let reservation = broker.core.limits.reserve_copy(call.request)?;
    let stored = StoredRequest::new(call.peer, call.request);
    pool.run(&broker.this, call.table_responder(), move |broker, responder| {
        respond(responder, handler(broker, &PoolCall { request: &stored.command(), peer: &stored.peer }));
        drop(reservation);
    });
    Ok(Reply::Done)
}

pub(super) fn respond(responder: Responder, result: Result<Response, Failure>) {
    match result {
        Ok(response) => responder.respond_with(&response),
        Err(failure) => reject_pending(responder, &failure),
    }
}

pub(super) fn success() -> Response {
    Response::new(ResponseCode::SUCCESS)
}

/// SUCCESS with a body in RocketMQ's JSON dialect.
pub(super) fn json_response(body: &impl Serialize) -> Result<Response, Failure> {
    Ok(success().body(json::to_vec(body).map_err(Failure::encoding)?))
}
