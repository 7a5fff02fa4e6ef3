//! Runs one call of the messaging service: authenticates it from its headers, reads its request, and writes what its
//! handler returns.
//!
//! A call that is made for every message runs inline, in its connection's task. It moves to the proxy's runtime if it
//! has much data to process. All other calls move there as soon as their request has arrived.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use raptormq_grpc::TelemetryCommand;
use tokio::task::JoinHandle;
use tonic::Status;

use super::request_body::{INLINE_BYTES_MAX, Message, Payload, RequestBody, RequestMemory};
use super::response::{self, Cancelled, Responder, ResponseStream};
use super::services::Services;
use super::streaming::{self, Requests};
use crate::Proxy;
use crate::call::{Call, Metadata, Peer};
use crate::connection::Connection;
use crate::consume::Delivery;
use crate::session::Telemetry;
use crate::status::RpcError;

pub(crate) type CallFuture = Pin<Box<dyn Future<Output = Result<(), Cancelled>> + Send>>;

/// A call with one request message, implemented by the type of that message.
pub(crate) trait Method: prost::Message + Default + 'static {
    /// The protobuf message name without its package. Operators list it in `authenticationWhitelist` and
    /// `authorizationWhitelist`, so it must not change.
    const NAME: &str;
    const PAYLOAD: Payload;
    /// Whether the handler runs in its connection's task. It must then do little work and never block.
    const IS_INLINE: bool;

    fn handle(self, proxy: &Arc<Proxy>, call: &Call) -> impl Future<Output = Result<impl Reply, RpcError>> + Send;

    /// The response that reports an error.
    fn failure(proxy: &Arc<Proxy>, error: RpcError) -> impl Reply + use<Self>;
}

/// What a handler returns.
pub(crate) trait Reply: Send {
    /// Writes the response, or returns a future that writes the rest of it.
    fn send(self, exchange: &mut Exchange) -> Result<Option<CallFuture>, Cancelled>;
}

/// What the calls of one connection share.
pub(super) struct Link {
    pub(super) services: Arc<Services>,
    pub(super) peer: Peer,
    pub(super) connection: Arc<Connection>,
    /// Why the peer may only check the proxy's health.
    pub(super) rejection: Option<Box<raptormq_remoting::Rejection>>,
}

/// The two directions of a call.
pub(crate) struct Exchange {
    pub(super) link: Arc<Link>,
    pub(super) body: RequestBody,
    pub(super) responder: Responder,
}

/// A call that is running on the proxy's runtime. Dropping this cancels it.
struct Spawned(JoinHandle<Result<(), Cancelled>>);

impl Exchange {
    /// Serves a call with one request message.
    pub(super) fn serve<M: Method>(mut self, metadata: Metadata) -> CallFuture {
        // Allocating first lets the compiler build the future in place.
        let call = Box::write(Box::new_uninit(), async move {
            let call = match Call::admit(
                &self.link.services.proxy,
                M::NAME,
                &metadata,
                &self.link.peer,
                &self.link.connection,
            ) {
                Ok(call) => call,
                Err(error) => match Box::pin(self.admit_later(M::NAME, &metadata, error)).await {
                    Ok(call) => call,
                    Err(error) => return self.fail::<M>(error).map(drop),
                },
            };
            // A long poll would keep the headers, and with them a read buffer.
            drop(metadata);
            let message = self.responder.unless_cancelled(pin!(self.body.message(&self.link))).await?;
            let message = match message {
                Ok(Some(message)) => message,
                Ok(None) => return self.reject(Status::internal("Missing request message.")),
                Err(status) => return self.reject(status),
            };
            if !(M::IS_INLINE && message.is_inline(M::NAME)) {
                return spawn(Box::pin(self.serve_spawned::<M>(call, message))).await;
            }
            match self.respond::<M>(&call, message.decode_now()).await? {
                Some(rest) => rest.await,
                None => Ok(()),
            }
        });
        Box::into_pin(call)
    }

    async fn serve_spawned<M: Method>(mut self, call: Call, message: Message) -> Result<(), Cancelled> {
        // The responses to the other calls are no larger than their requests, except for a receive, which waits itself.
        if !M::IS_INLINE && call.connection.is_full() {
            self.responder.unless_cancelled(pin!(call.connection.room())).await?;
        }
        let decoded = {
            let _handling = call.connection.handling();
            self.responder.unless_cancelled(pin!(message.decode(&call.connection, M::NAME))).await?
        };
        match self.respond::<M>(&call, decoded).await? {
            Some(rest) => rest.await,
            None => Ok(()),
        }
    }

    /// Tries again after the users have been fetched. Nothing of the request is kept beyond the flow-control window.
    async fn admit_later(
        &mut self,
        name: &'static str,
        metadata: &Metadata,
        error: RpcError,
    ) -> Result<Call, RpcError> {
        let Link { services, peer, connection, .. } = &*self.link;
        let admitting = Call::admit_again(&services.proxy, name, metadata, (peer, connection), error);
        self.body.hold_during(&self.link, admitting).await
    }

    /// Runs the handler. An error becomes the `status` field of the response.
    async fn respond<M: Method>(
        &mut self,
        call: &Call,
        decoded: Result<(M, RequestMemory), Status>,
    ) -> Result<Option<CallFuture>, Cancelled> {
        let (request, mut memory) = match decoded {
            Ok(decoded) => decoded,
            Err(status) => return self.reject(status).map(|()| None),
        };
        // A slow broker is to slow down producers, but a long poll must not make them wait.
        if !matches!(M::PAYLOAD, Payload::Bodies) {
            memory.end_reservation();
        }
        let link = self.link.clone();
        let _handling = call.connection.handling();
        let error = match self.responder.unless_cancelled(pin!(request.handle(&link.services.proxy, call))).await? {
            Ok(reply) => return reply.send(self),
            Err(error) => error,
        };
        self.fail::<M>(error)
    }

    fn fail<M: Method>(&mut self, error: RpcError) -> Result<Option<CallFuture>, Cancelled> {
        tracing::debug!(call = M::NAME, ?error, "gRPC call failed");
        M::failure(&self.link.services.proxy, error).send(self)
    }

    /// Rejects a request that cannot be read.
    #[cold]
    fn reject(&mut self, status: Status) -> Result<(), Cancelled> {
        if status.code() != tonic::Code::Cancelled {
            self.link.log_rejection(status.message());
        }
        self.responder.fail(status)
    }

    /// Serves a Telemetry stream.
    pub(super) fn serve_telemetry(mut self, metadata: Metadata) -> CallFuture {
        Box::pin(async move {
            let link = self.link.clone();
            let proxy = &link.services.proxy;
            // The boxes keep the future of an idle stream small.
            let call = match Call::admit(proxy, Telemetry::NAME, &metadata, &link.peer, &link.connection) {
                Err(error) => Box::pin(self.admit_later(Telemetry::NAME, &metadata, error)).await,
                admitted => admitted,
            };
            drop(metadata);
            let telemetry = match call.and_then(|call| Telemetry::open(proxy.clone(), call)) {
                Ok(telemetry) => telemetry,
                Err(error) => return Telemetry::failure(error).send(&mut self).map(drop),
            };
            let decode = async |message: Message| {
                let (command, mut memory) = message.decode(&link.connection, Telemetry::NAME).await?;
                memory.end_reservation();
                Ok((command, memory))
            };
            // The headers are sent before anything is read, because some clients wait for them.
            let (stream, connection) = (self.responder.start()?, link.connection.clone());
            let handle = |commands| Box::pin(run_telemetry(telemetry, commands, stream, connection)) as CallFuture;
            streaming::serve(&link, &mut self.body, decode, handle).await
        })
    }
}

/// Handles the client's commands, and sends it the responses and the proxy's commands.
async fn run_telemetry(
    mut telemetry: Box<Telemetry>,
    mut commands: Requests<(TelemetryCommand, RequestMemory)>,
    mut stream: ResponseStream,
    connection: Arc<Connection>,
) -> Result<(), Cancelled> {
    loop {
        let encoded = tokio::select! {
            cancelled = stream.cancelled() => return Err(cancelled),
            next = next_command(&mut telemetry, &mut commands) => match next {
                Ok(Some(encoded)) => encoded,
                Ok(None) => return stream.finish(),
                Err(status) => return stream.fail(&status),
            },
        };
        stream.send(&connection, encoded)?;
        stream.ready().await?;
    }
}

/// Handles the client's commands until there is one to send to it. Returns `None` when the stream is to end.
async fn next_command(
    telemetry: &mut Telemetry,
    commands: &mut Requests<(TelemetryCommand, RequestMemory)>,
) -> Result<Option<Vec<u8>>, Status> {
    while !telemetry.has_failed() {
        let received = tokio::select! {
            queued = telemetry.queued() => return Ok(queued.map(|command| response::encode(&command))),
            received = commands.recv() => received,
        };
        let Some(received) = received.transpose()? else { break };
        let handling = async {
            let (command, _memory) = *received;
            telemetry.handle(command).await
        };
        if let Some(response) = Box::pin(handling).await? {
            return Ok(Some(response::encode(&response)));
        }
    }
    Ok(None)
}

impl<M: prost::Message> Reply for M {
    fn send(self, exchange: &mut Exchange) -> Result<Option<CallFuture>, Cancelled> {
        let (encoded, mut stream) = (response::encode(&self), exchange.responder.start()?);
        let is_large = encoded.len() > INLINE_BYTES_MAX;
        stream.send(&exchange.link.connection, encoded)?;
        if is_large {
            // The call stays open, so that the response is discarded if it is still unread at the deadline.
            return Ok(Some(Box::pin(async move { stream.ready().await.and_then(|()| stream.finish()) })));
        }
        stream.finish().map(|()| None)
    }
}

impl Reply for Delivery {
    fn send(mut self, exchange: &mut Exchange) -> Result<Option<CallFuture>, Cancelled> {
        let mut stream = exchange.responder.start()?;
        if self.is_compressed() || self.size_hint_bytes() > INLINE_BYTES_MAX {
            return Ok(Some(spawn(Box::pin(stream_delivery(self, stream, exchange.link.clone())))));
        }
        let mut encoded = Vec::with_capacity(self.size_hint_bytes());
        while let Some(part) = self.next_part() {
            response::append(&mut encoded, part);
        }
        stream.send(&exchange.link.connection, encoded)?;
        stream.finish().map(|()| None)
    }
}

/// Sends a large delivery in chunks, each of which is built only when the client has accepted the one before.
async fn stream_delivery(mut delivery: Delivery, mut stream: ResponseStream, link: Arc<Link>) -> Result<(), Cancelled> {
    loop {
        // No reservation covers what a body decompresses to.
        if delivery.has_messages_left() {
            tokio::select! {
                biased;
                () = link.connection.room() => {}
                cancelled = stream.cancelled() => return Err(cancelled),
            }
        }
        let (mut chunk, mut is_last) = (Vec::new(), false);
        while !is_last && chunk.len() < INLINE_BYTES_MAX {
            match delivery.next_part() {
                Some(part) => response::append(&mut chunk, part),
                None => is_last = true,
            }
        }
        if !chunk.is_empty() {
            stream.send(&link.connection, chunk)?;
        }
        if is_last {
            return stream.finish();
        }
        stream.ready().await?;
        tokio::task::yield_now().await;
    }
}

/// Moves a call to the proxy's runtime.
pub(super) fn spawn(call: CallFuture) -> CallFuture {
    Box::pin(Spawned(tokio::spawn(call)))
}

impl Future for Spawned {
    type Output = Result<(), Cancelled>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        // A call that has panicked has reset its stream.
        Pin::new(&mut self.0).poll(context).map(|result| result.unwrap_or(Err(Cancelled)))
    }
}

impl Drop for Spawned {
    fn drop(&mut self) {
        self.0.abort();
    }
}
