//! Admits and runs the requests that change replicated metadata. Those of one connection begin in their order of arrival,
//! each after the handler of the previous one has returned.
//!
//! An elected master may have been deposed without knowing it. Its successor's journal does not undo every change: the
//! offsets of lite topics are merged, and clients may have acted on a reset. So the master first has its quorum confirm
//! the term, and only then calls the handler.
//!
//! As in RocketMQ, other requests may overtake a change, so a client waits for its response before it relies on it. A
//! change runs in steps of the term in which it arrived. A demotion or a shutdown waits for the current step and
//! rejects the rest.
//!
//! A configured master accepts requests before its term begins. A change waits while that master compares its log with
//! its bucket or its group, and joins the term as soon as there is one.

use std::cell::Cell;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::command::Command;
use raptormq_protocol::frame::{self, Serialization};
use raptormq_protocol::remarks::INCOMPLETE;
use raptormq_remoting::{Connection, Output, Responder, Response, StoredRequest, task};
use tokio::sync::oneshot;

use super::call::{Call, Reply};
use super::pooled::{respond, success};
use super::turn::Turn;
use crate::access::Incoming;
use crate::base::budget::Reservation;
use crate::base::failure::{Failure, not_master};
use crate::base::responses::reject_pending;
use crate::broker::Broker;
use crate::cluster::forwarding;
use crate::core::copy_requests::Changed;
use crate::core::term::MasterTerm;
use crate::core::{Core, durability, quorum};
use crate::lite::change_order::Ticket;
use crate::metadata::persister::Table;

const LEAVING: &str = "this broker is changing its role or stopping; repeat the request at the master";
const LEFT_TO_SOURCE: &str = "this broker is a standby, and makes this change only once its source has made it";

/// Which brokers accept a change.
#[derive(Clone, Copy)]
pub(crate) enum Gate {
    /// Tools send it only to masters. The text is for a slave's error, as in "reset offset".
    AtMaster(&'static str),
    /// Tools send it to every member of a group. With elections, the others forward it to the master.
    AtAnyMember,
}

/// A request on a thread of the pool for changes. Only [`on_pool`] creates one.
pub(crate) struct ChangeCall<'c, 'r> {
    pub(crate) request: &'c Command<'r>,
    pub(super) peer: &'c Connection,
    change: &'c Change,
    has_begun: Cell<bool>,
}

/// The response to a change that is in effect, once it may be acknowledged. An I/O thread polls it, so no thread of the
/// pool waits for files or slaves.
pub(crate) struct Applied(Pin<Box<dyn Future<Output = Result<Response, Failure>> + Send>>);

type IoHandler = Box<dyn FnOnce(&Broker, &mut Call<'_, '_>) -> Result<Reply, Failure>>;
type PoolHandler = fn(&Broker, &ChangeCall<'_, '_>) -> Result<Applied, Failure>;

/// Calls `handler` on the pool for changes.
#[inline(never)]
pub(crate) fn on_pool(
    broker: &Broker,
    call: &Call<'_, '_>,
    gate: Gate,
    handler: PoolHandler,
) -> Result<Reply, Failure> {
    // Tools send this to every listed broker, and stop at the first error.
    if matches!(gate, Gate::AtAnyMember) && broker.core.standby.is_standby() {
        call.responder().respond_with(&success().remark(LEFT_TO_SOURCE));
        return Ok(Reply::Done);
    }

    let (change, due) = Change::admit(broker, call, gate)?;
    let permit = broker.core.limits.admin.acquire();
    let responder = call.responder();
    task::spawn_local(async move {
        let _permit = permit;
        let ticket = match due.await {
            Ok(ticket) => ticket,
            Err(failure) => return change.reject(responder, &failure),
        };
        let (sender, receiver) = oneshot::channel();
        let change = Arc::new(change);
        change.broker.consumers.read_pools.changes.run(
            &Arc::downgrade(&change),
            responder,
            move |change, responder| {
                let request = change.stored.command();
                let call =
                    ChangeCall { request: &request, peer: &change.stored.peer, change, has_begun: Cell::new(false) };
                // The receiver is dropped only when the I/O thread stops.
                let _ = sender.send((responder, handler(&change.broker, &call)));
                drop(ticket);
            },
        );
        match receiver.await {
            Ok((responder, Ok(Applied(response)))) => {
                drop(change);
                respond(responder, response.await);
            }
            Ok((responder, Err(failure))) => change.reject(responder, &failure),
            // The pool has rejected the request.
            Err(_) => {}
        }
    });
    Ok(Reply::Done)
}

/// Calls `handler` on this I/O thread. It stages no message, and sends a response with a body only through a responder.
#[inline(never)]
pub(crate) fn on_io_thread(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    gate: Gate,
    handler: IoHandler,
) -> Result<Reply, Failure> {
    let is_due = !broker.core.role.is_elected() && !is_before_term(&broker.core) && take_ticket(call)?.is_due();
    if is_due {
        gate.check(broker)?;
        return handler(broker, call);
    }
    let (change, due) = Change::admit(broker, call, gate)?;
    let permit = broker.core.limits.admin.acquire();
    let responder = call.responder();
    task::spawn_local(async move {
        let _ticket = match due.await {
            Ok(ticket) => ticket,
            Err(failure) => return change.reject(responder, &failure),
        };
        drop(permit);
        let request = change.stored.command();
        let mut out = Output::new(Serialization::Json);
        let turn = Turn::new(&change.broker.core, 0);
        turn.responder.set(Some(Box::new(responder)));
        let mut call = Call { request: &request, peer: &change.stored.peer, out: &mut out, turn: &turn };
        match change.step(|| handler(&change.broker, &mut call)).flatten() {
            Ok(reply) => assert!(matches!(reply, Reply::Done), "a change of metadata must not stage a message"),
            Err(failure) => change.reject(call.responder(), &failure),
        }
        relay(&mut call);
    });
    Ok(Reply::Done)
}

/// Persists a table of definitions, and returns a future for SUCCESS once its change [lasts](durability::lasting).
pub(super) fn lasting_success(core: &Core, table: Table) -> impl Future<Output = Result<Response, Failure>> + use<> {
    let lasting = durability::lasting(core, Changed::Definitions, Some(core.persister.persist(table)));
    async { lasting.await.map(|()| success()) }
}

impl<'c, 'r> ChangeCall<'c, 'r> {
    /// The part of the call that access control checks.
    pub(super) fn incoming(&self) -> Incoming<'c, 'r> {
        Incoming { request: self.request, peer: self.peer }
    }

    /// The field `dryRun` of RaptorMQ's own changes.
    pub(super) fn is_dry_run(&self) -> Result<bool, Failure> {
        let text = self.request.fields.get("dryRun").unwrap_or("false");
        text.parse().map_err(|_| Failure::invalid("dryRun must be true or false"))
    }

    /// Makes one part of the change, unless the broker has lost its role or is stopping. Both wait for `work`.
    pub(super) fn step<T>(&self, work: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
        let has_begun = self.has_begun.replace(true);
        self.change.step(work).map_err(|rejection| if has_begun { self.interrupted() } else { rejection })?
    }

    /// The last or only [step](ChangeCall::step). It returns a future for the response.
    pub(super) fn apply<F>(&self, work: impl FnOnce() -> Result<F, Failure>) -> Result<Applied, Failure>
    where
        F: Future<Output = Result<Response, Failure>> + Send + 'static,
    {
        Ok(Applied(Box::pin(self.step(work)?)))
    }

    fn interrupted(&self) -> Failure {
        if self.change.broker.core.role.is_elected() {
            return quorum::unconfirmed();
        }
        let remark = format!("{INCOMPLETE}, because {LEAVING}");
        Failure::new(ResponseCode::SERVICE_NOT_AVAILABLE, remark)
    }
}

impl Gate {
    fn check(self, broker: &Broker) -> Result<(), Failure> {
        let core = &*broker.core;
        if let Gate::AtMaster(name) = self {
            core.require_master(name)?;
        }
        // The tables that it is about to copy would undo the change.
        let may_copy = !core.role.is_elected() && core.role.awaits_term();
        match may_copy.then(|| broker.cluster.configured.wait()).flatten() {
            Some(obstacle) => Err(unchanged(&obstacle.to_string())),
            None => Ok(()),
        }
    }
}

/// An admitted request.
struct Change {
    broker: Arc<Broker>,
    stored: StoredRequest,
    gate: Gate,
    /// The term in which the request arrived, or which it has joined. A configured slave has no term, and changes its
    /// own tables.
    term: OnceLock<Arc<MasterTerm>>,
    /// The request arrived [before the term](is_before_term).
    is_early: bool,
    _reservation: Reservation,
}

impl Change {
    /// Also returns a future that waits for the quorum or the term, and for the connection's earlier changes.
    fn admit(
        broker: &Broker,
        call: &Call<'_, '_>,
        gate: Gate,
    ) -> Result<(Change, impl Future<Output = Result<Ticket, Failure>> + use<>), Failure> {
        let core = &*broker.core;
        gate.check(broker)?;
        let is_early = is_before_term(core);
        let term = match core.role.master.get() {
            Some(term) if !is_early => OnceLock::from(term),
            _ => OnceLock::new(),
        };
        let change = Change {
            _reservation: core.limits.reserve_copy(call.request)?,
            broker: broker.this.upgrade().ok_or_else(|| unchanged(LEAVING))?,
            stored: StoredRequest::new(call.peer, call.request),
            gate,
            term,
            is_early,
        };
        let confirm = || core.quorum.get().ok_or_else(not_master)?.confirm_term(core);
        let confirmation = if core.role.is_elected() { Some(change.step(confirm)??) } else { None };
        let mut ticket = take_ticket(call)?;
        let core = Arc::clone(&broker.core);
        Ok((change, async move {
            if is_early {
                core.role.checked().await;
            }
            if let Some(confirmation) = confirmation {
                confirmation.await?;
            }
            ticket.wait_until_due().await;
            Ok(ticket)
        }))
    }

    /// Runs `work` if the broker still has the role in which it admitted the request.
    fn step<T>(&self, work: impl FnOnce() -> T) -> Result<T, Failure> {
        let role = &self.broker.core.role;
        if self.is_early
            && let Some(term) = begun_term(&self.broker.core)
        {
            self.term.get_or_init(|| term);
        }

        let outcome = match self.term.get() {
            _ if self.broker.consumers.read_pools.changes.is_stopped() => None,
            Some(term) => term.step(work),
            None if role.is_elected() || (!self.is_early && role.master.get().is_some()) => None,
            None => {
                self.gate.check(&self.broker)?;
                Some(work())
            }
        };
        outcome.ok_or_else(|| if role.is_elected() { not_master() } else { unchanged(LEAVING) })
    }

    /// Responds with the failure, or forwards the request if another broker is the master now.
    fn reject(&self, responder: Responder, failure: &Failure) {
        let request = self.stored.command();
        let incoming = Incoming { request: &request, peer: &self.stored.peer };
        if let Err(responder) = forwarding::forward(&self.broker.cluster, incoming, responder, failure) {
            reject_pending(responder, failure);
        }
    }
}

/// Whether this broker is a configured master whose term has yet to begin.
fn is_before_term(core: &Core) -> bool {
    !core.role.is_elected() && !core.is_slave() && begun_term(core).is_none()
}

/// The current term, unless the broker is still setting it up.
fn begun_term(core: &Core) -> Option<Arc<MasterTerm>> {
    core.role.master.get().filter(|term| term.has_served())
}

/// Sends the response in the call's output, if there is one, in the form that the connection uses. It must have no body.
fn relay(call: &mut Call<'_, '_>) {
    let bytes = &std::mem::take(call.out.buffer());
    let mut scratch = Vec::new();
    let Ok(Some(frame)) = frame::split(bytes, usize::MAX) else { return };
    let Ok(written) = Command::decode(bytes, &frame, &mut scratch) else { return };
    let response = Response { remark: written.remark.map(str::to_owned), ..Response::new(ResponseCode(written.code)) };
    let response = written.fields.iter().fold(response, |response, (key, value)| response.field(key, value));
    call.responder().respond_with(&response);
}

/// The ticket is charged no memory, because a [`Change`] has its own reservation.
fn take_ticket(call: &Call<'_, '_>) -> Result<Ticket, Failure> {
    call.turn.change_order.enter(call.peer.id(), 0).ok_or_else(Failure::overload)
}

fn unchanged(reason: &str) -> Failure {
    Failure::new(ResponseCode::SERVICE_NOT_AVAILABLE, format!("nothing was changed, because {reason}"))
}
