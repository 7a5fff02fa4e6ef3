//! The request that a handler receives, and the ways to respond to it.

use std::sync::Arc;

use bytes::Bytes;
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::command::Command;
use raptormq_protocol::header::{FieldSink, FieldValue, Header};
use raptormq_protocol::json;
use raptormq_remoting::task;
use raptormq_remoting::{Connection, Exchange, Output, Responder, Response};
use serde::Serialize;
use tokio::sync::oneshot;

use super::staged::StagedResponse;
use super::turn::Turn;
use crate::access::Incoming;
use crate::base::failure::Failure;
use crate::base::responses::{reject, reject_pending, write_body, write_success};
use crate::broker::Broker;
use crate::consume::read_pools::ReadPool;
use crate::core::copy_requests::Changed;
use crate::core::quorum::{self, Scope};
use crate::core::{Core, durability};
use crate::metadata::persister::Table;

/// A request on its I/O thread, and what a handler needs to respond to it.
pub(crate) struct Call<'c, 'r> {
    pub(crate) request: &'c Command<'r>,
    pub(crate) peer: &'c Connection,
    pub(crate) out: &'c mut Output,
    pub(crate) turn: &'c Turn,
}

/// How a handler responded to a request.
pub(crate) enum Reply {
    /// The response has been written, or will be sent through a [`Responder`].
    Done,
    /// The response is written at the end of the turn.
    Turn(StagedResponse),
    /// Nothing was done. The request is held, and handled again when the wait is over. The handler must then respond
    /// at the end of the turn or through a [`Responder`].
    Hold(Awaited),
}

/// What a held request waits for.
#[derive(Clone, Copy)]
pub(crate) enum Awaited {
    /// A new master compares its log with the bucket.
    Bucket,
    /// A new master loads the tables of the topics with a deduplication window.
    DedupTables,
    /// A broker that has just started learns which topics a send must not create.
    Registration,
    /// The topic that a send would create is being deleted, or its topic is being purged.
    Deletion,
}

impl<'c, 'r> Call<'c, 'r> {
    /// The part of the call that access control checks.
    #[inline]
    pub(crate) fn incoming(&self) -> Incoming<'c, 'r> {
        Incoming { request: self.request, peer: self.peer }
    }

    /// The request data needed to address a response.
    pub(crate) fn exchange(&self) -> Exchange {
        self.request.into()
    }

    /// Returns a handle for responding later.
    pub(crate) fn responder(&self) -> Responder {
        self.turn.responder.take().map_or_else(|| self.peer.responder(self.request), |responder| *responder)
    }

    /// Like [`Call::responder`], for a response that may exceed a frame.
    pub(crate) fn table_responder(&self) -> Responder {
        self.turn.responder.take().map_or_else(|| self.peer.table_responder(self.request), |responder| *responder)
    }

    /// Responds with SUCCESS.
    pub(crate) fn success(&mut self) -> Reply {
        self.out.respond(self.request, ResponseCode::SUCCESS, None);
        Reply::Done
    }

    /// Responds with SUCCESS and header fields.
    pub(crate) fn success_with<'h>(&mut self, header: &impl Header<'h>) -> Reply {
        if let Some(writer) = self.out.write_response(self.request, ResponseCode::SUCCESS, None) {
            writer.header(header).finish(&[]);
        }
        Reply::Done
    }

    /// Responds with SUCCESS and a body.
    pub(crate) fn success_body(&mut self, body: impl Into<Bytes>) -> Reply {
        self.success_fields_body(|_| (), body)
    }

    /// Responds with SUCCESS, header fields and a body.
    pub(crate) fn success_fields_body(
        &mut self,
        fields: impl FnOnce(&mut dyn FnMut(&str, FieldValue<'_>)),
        body: impl Into<Bytes>,
    ) -> Reply {
        let body = body.into();
        if let Some(mut writer) = self.out.write_response(self.request, ResponseCode::SUCCESS, None) {
            fields(&mut |key, value| writer.field(key, value));
            writer.finish_detached(body.len());
            self.out.attach(body);
        }
        Reply::Done
    }

    /// Responds with SUCCESS and a body in RocketMQ's JSON dialect.
    pub(crate) fn success_json(&mut self, body: &impl Serialize) -> Result<Reply, Failure> {
        Ok(self.success_body(json::to_vec(body).map_err(Failure::encoding)?))
    }

    /// Responds with SUCCESS once the change would survive a failover.
    pub(crate) fn success_when_replicated(&self, core: &Core) -> Reply {
        quorum::respond_when_confirmed(core, Scope::Metadata, self.responder(), write_success);
        Reply::Done
    }

    /// Like [`Call::success_when_replicated`], with a JSON body.
    pub(crate) fn json_when_replicated(&self, core: &Core, body: &impl Serialize) -> Result<Reply, Failure> {
        let body = json::to_vec(body).map_err(Failure::encoding)?;
        quorum::respond_when_confirmed(core, Scope::Metadata, self.responder(), |to, out| {
            write_body(body.into(), to, out)
        });
        Ok(Reply::Done)
    }

    /// Responds with a JSON body once a change of the groups [lasts](durability::lasting).
    pub(crate) fn json_when_persisted(&self, core: &Core, body: &impl Serialize) -> Result<Reply, Failure> {
        let body = json::to_vec(body).map_err(Failure::encoding)?;
        let lasting = durability::lasting(core, Changed::Definitions, Some(core.persister.persisted(Table::Groups)));
        respond_after(core, self.responder(), async move {
            lasting.await.map(|()| Response::new(ResponseCode::SUCCESS).body(body))
        });
        Ok(Reply::Done)
    }

    /// Runs `work` on a read pool. It makes an administrative change, and returns the body of the response, which is sent
    /// when that change [lasts](durability::lasting). No thread of the pool waits for this, because slaves need them to
    /// copy the change.
    pub(crate) fn change_later(
        &self,
        broker: &Broker,
        pool: &ReadPool,
        changed: Changed,
        work: impl FnOnce(&Broker) -> Result<Vec<u8>, Failure> + Send + 'static,
    ) -> Reply {
        let ((sender, receiver), core) = (oneshot::channel(), Arc::clone(&broker.core));
        let term = core.quorum.get().map(|quorum| Arc::clone(&quorum.term));
        pool.run(&broker.this, self.responder(), move |broker, responder| drop(sender.send((responder, work(broker)))));
        task::spawn_local(async move {
            match receiver.await {
                // The quorum of a later term would confirm tables from which the change is gone.
                Ok((responder, Ok(_))) if term.is_some_and(|term| term.is_over()) => {
                    reject_pending(responder, &quorum::unconfirmed());
                }
                Ok((responder, Ok(body))) => {
                    let lasting = durability::lasting(&core, changed, None);
                    respond_after(&core, responder, async move {
                        lasting.await.map(|()| Response::new(ResponseCode::SUCCESS).body(body))
                    });
                }
                Ok((responder, Err(failure))) => reject_pending(responder, &failure),
                // The pool has rejected the request.
                Err(_) => {}
            }
        });
        Reply::Done
    }

    /// Runs `work` on a read pool. It returns a closure that writes the response.
    pub(crate) fn respond_later<A>(
        &self,
        broker: &Broker,
        pool: &ReadPool,
        work: impl FnOnce(&Broker) -> Result<A, Failure> + Send + 'static,
    ) -> Reply
    where
        A: FnOnce(Exchange, &mut Output),
    {
        pool.run(&broker.this, self.table_responder(), move |broker, responder| {
            let response = work(broker);
            responder.write_response(|to, out| match response {
                Ok(write) => write(to, out),
                Err(failure) => reject(out, to, &failure),
            });
        });
        Reply::Done
    }

    /// Runs `work` on a read pool and responds with its result as JSON.
    pub(crate) fn json_later<T: Serialize>(
        &self,
        broker: &Broker,
        pool: &ReadPool,
        work: impl FnOnce(&Broker) -> Result<T, Failure> + Send + 'static,
    ) -> Reply {
        self.respond_later(broker, pool, move |broker| {
            let body = Bytes::from(json::to_vec(&work(broker)?).map_err(Failure::encoding)?);
            Ok(move |to, out: &mut Output| write_body(body, to, out))
        })
    }

    /// Responds with an error.
    pub(crate) fn reject(&mut self, failure: &Failure) {
        reject(self.out, self.request.into(), failure);
    }
}

fn respond_after(core: &Core, responder: Responder, result: impl Future<Output = Result<Response, Failure>> + 'static) {
    let permit = core.limits.admin.acquire();
    task::spawn_local(async move {
        let _permit = permit;
        match result.await {
            Ok(response) => responder.respond_with(&response),
            Err(failure) => reject_pending(responder, &failure),
        }
    });
}
