//! Reads the messages of a request. Bounds the memory and time of requests that have only partly arrived, and are
//! therefore not yet authenticated. Compressed messages are decompressed here, within the limit of their call.

use std::future::poll_fn;
use std::io::Read as _;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use flate2::read::GzDecoder;
use h2::RecvStream;
use raptormq_config::ProxySettings;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Sleep, sleep};
use tonic::Status;

/// The prefix of each message: a compression flag and the length.
pub(super) const PREFIX_BYTES: usize = 5;
/// Larger requests and responses are not processed in the connection's task, which may share a thread with the broker.
pub(super) const INLINE_BYTES_MAX: usize = 64 << 10;
/// The message size limit for messaging calls other than SendMessage.
const DEFAULT_BYTES_MAX: usize = 4 << 20;
/// The message size limit for health and reflection calls, which carry only a name.
const NAME_BYTES_MAX: usize = 1024;
/// The size limit after decompression. An unauthenticated peer can reach it with a few kilobytes.
const DECOMPRESSED_BYTES_MAX: usize = 16 << 20;

/// The limits that the requests of all connections share.
pub(super) struct Limits {
    budget: Arc<Semaphore>,
    message_bytes_max: usize,
    timeout: Duration,
}

/// What a call's messages contain, which determines their size limit.
#[derive(Clone, Copy)]
pub(crate) enum Payload {
    Bodies,
    Fields,
    Name,
}

pub(super) struct RequestBody {
    incoming: RecvStream,
    has_ended: bool,
    payload: Payload,
    /// Whether the client streams. Any other request is unfinished until its body ends.
    is_stream: bool,
    /// The request has `grpc-encoding: gzip`.
    is_gzip: bool,
    /// A copy of what has arrived, because a slice would keep all of the read buffer alive.
    buffer: BytesMut,
    wait: Option<Box<Wait>>,
}

/// The state of a message that is incomplete.
struct Wait {
    charge: OwnedSemaphorePermit,
    deadline: Pin<Box<Sleep>>,
}

impl Limits {
    pub(super) fn new(ProxySettings { proxy, server, .. }: &ProxySettings) -> Limits {
        let message_bytes_max = proxy.grpc_max_inbound_message_size as usize;
        let budget_bytes = (server.unfinished_bytes_max as usize).max(PREFIX_BYTES + message_bytes_max);
        let timeout = Duration::from_millis(proxy.grpc_client_idle_time_mills);
        Limits { budget: Arc::new(Semaphore::new(budget_bytes)), message_bytes_max, timeout }
    }

    fn bytes_max(&self, payload: Payload) -> usize {
        match payload {
            Payload::Bodies => self.message_bytes_max,
            Payload::Fields => DEFAULT_BYTES_MAX,
            Payload::Name => NAME_BYTES_MAX,
        }
    }
}

impl RequestBody {
    pub(super) fn new(incoming: RecvStream, payload: Payload, is_stream: bool, is_gzip: bool) -> RequestBody {
        RequestBody { incoming, has_ended: false, payload, is_stream, is_gzip, buffer: BytesMut::new(), wait: None }
    }

    /// The next message, without its prefix and decompressed. Can be cancelled.
    pub(super) async fn message(&mut self, limits: &Limits) -> Result<Option<Bytes>, Status> {
        poll_fn(|context| self.poll_message(limits, false, context)).await
    }

    /// Like [`RequestBody::message`]. If `is_inline`, it also returns `None` as soon as the message turns out to be
    /// large or compressed, and leaves it for another call.
    pub(super) fn poll_message(
        &mut self,
        limits: &Limits,
        is_inline: bool,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<Bytes>, Status>> {
        if is_inline && self.is_gzip {
            return Poll::Ready(Ok(None));
        }
        loop {
            match self.message_end(limits, &self.buffer)? {
                Some(end) if is_inline && end > INLINE_BYTES_MAX => return Poll::Ready(Ok(None)),
                Some(end) if end <= self.buffer.len() && (self.is_stream || self.has_ended) => {
                    let is_all = end == self.buffer.len();
                    let message = if is_all { std::mem::take(&mut self.buffer) } else { self.buffer.split_to(end) };
                    return Poll::Ready(self.unwrap_message(limits, message.freeze()).map(Some));
                }
                _ if self.has_ended && self.buffer.is_empty() => return Poll::Ready(Ok(None)),
                _ if self.has_ended => return Poll::Ready(Err(Status::internal("Unexpected EOF decoding stream."))),
                _ => {}
            }
            let data = match self.incoming.poll_data(context) {
                Poll::Ready(Some(data)) => data.map_err(|error| Status::cancelled(error.to_string()))?,
                Poll::Ready(None) => {
                    self.has_ended = true;
                    continue;
                }
                Poll::Pending => return self.poll_limits(limits, context).map(Err),
            };
            // Fails only for more bytes than have been received.
            let _ = self.incoming.flow_control().release_capacity(data.len());
            self.has_ended = self.incoming.is_end_stream();
            // Most requests arrive in one frame, and need no copy.
            if self.has_ended && self.buffer.is_empty() && self.message_end(limits, &data)? == Some(data.len()) {
                return Poll::Ready(self.unwrap_message(limits, data).map(Some));
            }
            self.buffer.extend_from_slice(&data);
        }
    }

    /// The end of the first message in `bytes`, once its prefix has arrived.
    fn message_end(&self, limits: &Limits, bytes: &[u8]) -> Result<Option<usize>, Status> {
        let Some(&[_, length @ ..]) = bytes.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
        let (length, max) = (u32::from_be_bytes(length) as usize, limits.message_bytes_max);
        let call_max = limits.bytes_max(self.payload);
        if length > max {
            Err(Status::out_of_range(format!("a request of {length} bytes exceeds grpcMaxInboundMessageSize={max}")))
        } else if length > call_max {
            Err(Status::resource_exhausted(format!(
                "a request of {length} bytes exceeds this call's limit of {call_max} bytes"
            )))
        } else if !self.is_stream && bytes.len() > PREFIX_BYTES + length {
            Err(Status::internal("this call accepts only one message"))
        } else {
            Ok(Some(PREFIX_BYTES + length))
        }
    }

    fn unwrap_message(&mut self, limits: &Limits, mut message: Bytes) -> Result<Bytes, Status> {
        self.wait = None;
        let flag = message[0];
        message.advance(PREFIX_BYTES);
        if flag == 0 { Ok(message) } else { self.decompress(limits, flag, &message) }
    }

    #[cold]
    fn decompress(&self, limits: &Limits, flag: u8, compressed: &[u8]) -> Result<Bytes, Status> {
        if flag != 1 {
            return Err(Status::internal(format!(
                "protocol error: received message with invalid compression flag: {flag} (valid flags are 0 and 1), \
                 while sending request"
            )));
        }
        if !self.is_gzip {
            let text = "protocol error: received message with compressed-flag but no grpc-encoding was specified";
            return Err(Status::internal(text));
        }
        let max = limits.bytes_max(self.payload).min(limits.message_bytes_max).min(DECOMPRESSED_BYTES_MAX);
        let mut message = Vec::new();
        let read = GzDecoder::new(compressed).take(max as u64 + 1).read_to_end(&mut message);
        let length = read.map_err(|error| Status::internal(format!("the request is not valid gzip: {error}")))?;
        if length > max {
            return Err(Status::resource_exhausted(format!(
                "the decompressed request exceeds this call's limit of {max} bytes"
            )));
        }
        Ok(message.into())
    }

    /// Charges the buffered bytes to the shared limit while waiting for the rest, so a request that arrives at once
    /// uses none of it. Becomes ready when the limit or the timeout is exceeded.
    fn poll_limits(&mut self, limits: &Limits, context: &mut Context<'_>) -> Poll<Status> {
        if self.is_stream && self.buffer.is_empty() {
            return Poll::Pending;
        }
        let new_bytes = self.buffer.len() - self.wait.as_ref().map_or(0, |wait| wait.charge.num_permits());
        let Ok(charge) = limits.budget.clone().try_acquire_many_owned(u32::try_from(new_bytes).unwrap_or(u32::MAX))
        else {
            return Poll::Ready(Status::resource_exhausted(
                "partly received requests have reached unfinishedBytesMax; try again later",
            ));
        };
        let wait = match &mut self.wait {
            Some(wait) => {
                wait.charge.merge(charge);
                wait
            }
            none => none.insert(Box::new(Wait { charge, deadline: Box::pin(sleep(limits.timeout)) })),
        };
        ready!(wait.deadline.as_mut().poll(context));
        Poll::Ready(Status::deadline_exceeded("the request did not arrive within grpcClientIdleTimeMills"))
    }
}

#[cfg(test)]
mod tests {
    use raptormq_config::Environment;

    use super::*;

    /// The body of a request that has been sent completely.
    async fn body(message_bytes: usize, is_gzip: bool) -> RequestBody {
        let (client, server) = tokio::io::duplex(4096);
        let (client, server) = tokio::join!(h2::client::handshake(client), h2::server::handshake(server));
        let ((mut calls, client), mut server) = (client.unwrap(), server.unwrap());
        let request = http::Request::post("http://proxy/").body(()).unwrap();
        let (response, mut sender) = calls.send_request(request, false).unwrap();
        let message = [&[0][..], &(message_bytes as u32).to_be_bytes(), &vec![7; message_bytes]].concat();
        sender.send_data(message.into(), true).unwrap();
        tokio::spawn(futures_util::future::join(client, response));
        let (request, _) = server.accept().await.unwrap().unwrap();
        tokio::spawn(async move { server.accept().await.is_some() });
        RequestBody::new(request.into_body(), Payload::Bodies, false, is_gzip)
    }

    #[tokio::test]
    async fn only_a_small_uncompressed_message_is_read_inline() {
        let limits = Limits::new(&ProxySettings::new(&Environment::default()));
        for (bytes, is_gzip, is_inline) in
            [(1000, false, true), (40_000, false, true), (70_000, false, false), (9, true, false)]
        {
            let mut body = body(bytes, is_gzip).await;
            let inline = poll_fn(|context| body.poll_message(&limits, true, context)).await.unwrap();
            let later = body.message(&limits).await.unwrap();
            assert_eq!((inline.is_some(), later.is_some()), (is_inline, !is_inline), "{bytes}");
            assert_eq!(inline.or(later).unwrap(), vec![7; bytes]);
        }
    }
}
