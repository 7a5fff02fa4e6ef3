//! Runs one call of the messaging service: reads its request, authenticates it, and writes what its handler returns.
//!
//! A call that is made for every message runs inline, in its connection's task. It moves to the proxy's runtime if it
//! has much data to process. All other calls run there from the start.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use raptormq_grpc::unstable as pb;
use tokio::task::JoinHandle;
use tonic::Status;

use super::request_body::{INLINE_BYTES_MAX, Payload, RequestBody};
use super::response::{self, Cancelled, Responder, ResponseStream};
use super::services::Services;
use crate::Proxy;
use crate::call::{Call, Metadata, Peer};
use crate::consume::{Connection, Delivery};
use crate::session::Telemetry;
use crate::status::RpcError;

pub(crate) type CallFuture = Pin<Box<dyn Future<Output = Result<(), Cancelled>> + Send>>;

/// A call with one request message, implemented by the type of that message.
pub(crate) trait Method: prost::Message + Default + 'static {
    /// The protobuf message name without its package. Operators list it in `authenticationWhitelist` and
    /// `authorizationWhitelist`, so it must not change.
    const NAME: &str;
    const PAYLOAD: Payload;
    /// Whether the call starts in its connection's task. Its handler must then do little work and never block.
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
}

/// The two directions of a call.
pub(crate) struct Exchange {
    pub(super) link: Arc<Link>,
    pub(super) metadata: Metadata,
    pub(super) body: RequestBody,
    pub(super) responder: Responder,
}

/// A call that is running on the proxy's runtime. Dropping this cancels it.
struct Spawned(JoinHandle<Result<(), Cancelled>>);

impl Exchange {
    /// Serves a call with one request message.
    pub(super) fn serve<M: Method>(mut self) -> CallFuture {
        if !M::IS_INLINE {
            return self.spawn::<M>();
        }
        // Allocating first lets the compiler build the future in place.
        let call = Box::write(Box::new_uninit(), async move {
            let limits = &self.link.services.limits;
            let message = match poll_fn(|context| self.body.poll_message(limits, true, context)).await {
                Ok(Some(message)) => message,
                Ok(None) => return self.spawn::<M>().await,
                Err(status) => return self.responder.fail(status),
            };
            match self.respond::<M>(message).await? {
                Some(rest) => rest.await,
                None => Ok(()),
            }
        });
        Box::into_pin(call)
    }

    fn spawn<M: Method>(mut self) -> CallFuture {
        spawn(Box::pin(async move {
            let message = match self.body.message(&self.link.services.limits).await {
                Ok(Some(message)) => message,
                Ok(None) => return self.responder.fail(Status::internal("Missing request message.")),
                Err(status) => return self.responder.fail(status),
            };
            match self.respond::<M>(message).await? {
                Some(rest) => rest.await,
                None => Ok(()),
            }
        }))
    }

    /// Authenticates the call and runs its handler. An error becomes the `status` field of the response.
    async fn respond<M: Method>(&mut self, message: Bytes) -> Result<Option<CallFuture>, Cancelled> {
        let request = match pb::decode::<M>(message) {
            Ok(request) => request,
            Err(status) => return self.responder.fail(status).map(|()| None),
        };
        let link = self.link.clone();
        let proxy = &link.services.proxy;
        let error = match Call::admit(proxy, M::NAME, &mut self.metadata, &link.peer, &link.connection).await {
            Ok(call) => match self.responder.unless_cancelled(pin!(request.handle(proxy, &call))).await? {
                Ok(reply) => return reply.send(self),
                Err(error) => error,
            },
            Err(error) => error,
        };
        tracing::debug!(call = M::NAME, ?error, "gRPC call failed");
        M::failure(proxy, error).send(self)
    }

    /// Serves a Telemetry stream. The headers are sent before anything is read, because some clients wait for them.
    pub(super) fn serve_telemetry(mut self) -> CallFuture {
        spawn(Box::pin(async move {
            let Link { services, peer, connection } = &*self.link;
            // The boxes keep the future of an idle stream small.
            let call = Box::pin(Call::admit(&services.proxy, Telemetry::NAME, &mut self.metadata, peer, connection));
            let mut telemetry = match call.await.and_then(|call| Telemetry::open(services.proxy.clone(), call)) {
                Ok(telemetry) => telemetry,
                Err(error) => return self.responder.send_unary(&Telemetry::failure(error)),
            };
            let mut stream = self.responder.start()?;
            loop {
                let encoded = tokio::select! {
                    cancelled = stream.cancelled() => return Err(cancelled),
                    next = next_command(&mut telemetry, &mut self.body, services) => match next {
                        Ok(Some(encoded)) => encoded,
                        Ok(None) => return stream.finish(),
                        Err(status) => return stream.fail(&status),
                    },
                };
                stream.ready().await?;
                stream.send(encoded)?;
            }
        }))
    }
}

/// Handles the client's commands until there is one to send to it. Returns `None` when the stream is to end.
async fn next_command(
    telemetry: &mut Telemetry,
    body: &mut RequestBody,
    services: &Services,
) -> Result<Option<Bytes>, Status> {
    while !telemetry.has_failed() {
        let message = tokio::select! {
            queued = telemetry.queued() => return Ok(queued.map(|command| response::encode(&command))),
            message = body.message(&services.limits) => match message? {
                Some(message) => message,
                None => break,
            },
        };
        let handling = Box::pin(telemetry.handle(pb::decode(message)?));
        if let Some(response) = handling.await? {
            return Ok(Some(response::encode(&response)));
        }
        // A flood of commands that need no response would otherwise keep the thread.
        tokio::task::consume_budget().await;
    }
    Ok(None)
}

impl<M: prost::Message> Reply for M {
    fn send(self, exchange: &mut Exchange) -> Result<Option<CallFuture>, Cancelled> {
        exchange.responder.send_unary(&self).map(|()| None)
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
        stream.send(exchange.link.connection.counted(encoded))?;
        stream.finish().map(|()| None)
    }
}

/// Sends a large delivery in chunks, each of which is built only when the client has accepted the one before.
async fn stream_delivery(mut delivery: Delivery, mut stream: ResponseStream, link: Arc<Link>) -> Result<(), Cancelled> {
    // Other deliveries may have reached the limit while this task was waiting to run.
    if let Err(error) = link.connection.may_deliver() {
        delivery = Delivery::failed(link.services.proxy.clone(), error);
    }
    loop {
        let (mut chunk, mut is_last) = (Vec::new(), false);
        while !is_last && chunk.len() < INLINE_BYTES_MAX {
            match delivery.next_part() {
                Some(part) => response::append(&mut chunk, part),
                None => is_last = true,
            }
        }
        if !chunk.is_empty() {
            stream.send(link.connection.counted(chunk.into_boxed_slice()))?;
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
