//! Bounds the memory and time of requests that have only partly arrived, and are therefore not yet authenticated.
//!
//! tonic receives only complete messages, because it allocates whatever length a client announces. Compressed messages
//! are decompressed here, within the limit of their call.

use std::io::Read as _;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use flate2::read::GzDecoder;
use hyper::body::{Body, Frame, Incoming};
use raptormq_config::ProxySettings;
use raptormq_grpc::unstable::messaging_service_server::SERVICE_NAME;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Sleep, sleep};
use tonic::Status;

/// The prefix of each message: a compression flag and the length.
const PREFIX_BYTES: usize = 5;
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

/// A request body that yields one complete message per frame.
pub(super) struct WholeMessages {
    /// `None` after the body has ended.
    incoming: Option<Incoming>,
    limits: Arc<Limits>,
    bytes_max: usize,
    /// Whether the client streams. Any other request is unfinished until its body ends.
    is_stream: bool,
    /// The request has `grpc-encoding: gzip`.
    pub(super) is_gzip: bool,
    buffer: BytesMut,
    charge: Option<OwnedSemaphorePermit>,
    deadline: Option<Pin<Box<Sleep>>>,
}

impl Limits {
    pub(super) fn new(ProxySettings { proxy, server, .. }: &ProxySettings) -> Arc<Limits> {
        let message_bytes_max = proxy.grpc_max_inbound_message_size as usize;
        let budget_bytes = (server.unfinished_bytes_max as usize).max(PREFIX_BYTES + message_bytes_max);
        let timeout = Duration::from_millis(proxy.grpc_client_idle_time_mills);
        Arc::new(Limits { budget: Arc::new(Semaphore::new(budget_bytes)), message_bytes_max, timeout })
    }
}

impl WholeMessages {
    pub(super) fn new(incoming: Incoming, limits: Arc<Limits>, service: &str, method: &str) -> WholeMessages {
        WholeMessages {
            incoming: Some(incoming),
            bytes_max: match (service, method) {
                (SERVICE_NAME, "SendMessage") => limits.message_bytes_max,
                (SERVICE_NAME, _) => DEFAULT_BYTES_MAX,
                _ => NAME_BYTES_MAX,
            },
            limits,
            is_stream: matches!(method, "Telemetry" | "ServerReflectionInfo"),
            is_gzip: false,
            buffer: BytesMut::new(),
            charge: None,
            deadline: None,
        }
    }

    /// The end of the first buffered message, once its prefix has arrived.
    fn message_end(&self) -> Result<Option<usize>, Status> {
        let Some(&[_, length @ ..]) = self.buffer.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
        let (length, max) = (u32::from_be_bytes(length) as usize, self.limits.message_bytes_max);
        if length > max {
            Err(Status::out_of_range(format!("a request of {length} bytes exceeds grpcMaxInboundMessageSize={max}")))
        } else if length > self.bytes_max {
            Err(Status::resource_exhausted(format!(
                "a request of {length} bytes exceeds this call's limit of {} bytes",
                self.bytes_max
            )))
        } else if !self.is_stream && self.buffer.len() > PREFIX_BYTES + length {
            Err(Status::internal("this call accepts only one message"))
        } else {
            Ok(Some(PREFIX_BYTES + length))
        }
    }

    fn take_message(&mut self, end: usize) -> Result<Frame<Bytes>, Status> {
        (self.charge, self.deadline) = (None, None);
        let message =
            if end == self.buffer.len() { std::mem::take(&mut self.buffer) } else { self.buffer.split_to(end) };
        match message.split_first_chunk::<PREFIX_BYTES>() {
            Some(([1, ..], compressed)) if self.is_gzip => self.decompress(compressed).map(Frame::data),
            _ => Ok(Frame::data(message.freeze())),
        }
    }

    /// Returns the decompressed message, with the prefix of an uncompressed one.
    #[cold]
    fn decompress(&self, compressed: &[u8]) -> Result<Bytes, Status> {
        let max = self.bytes_max.min(self.limits.message_bytes_max).min(DECOMPRESSED_BYTES_MAX);
        let mut message = vec![0; PREFIX_BYTES];
        let read = GzDecoder::new(compressed).take(max as u64 + 1).read_to_end(&mut message);
        let length = read.map_err(|error| Status::internal(format!("the request is not valid gzip: {error}")))?;
        if length > max {
            return Err(Status::resource_exhausted(format!(
                "the decompressed request exceeds this call's limit of {max} bytes"
            )));
        }
        message[1..PREFIX_BYTES].copy_from_slice(&(length as u32).to_be_bytes());
        Ok(message.into())
    }

    /// Charges the buffered bytes to the shared limit while waiting for the rest, so a request that arrives at once
    /// uses none of it. Becomes ready when the limit or the timeout is exceeded.
    fn poll_limits(&mut self, context: &mut Context<'_>) -> Poll<Status> {
        if self.is_stream && self.buffer.is_empty() {
            return Poll::Pending;
        }
        let new_bytes = self.buffer.len() - self.charge.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        let more = self.limits.budget.clone().try_acquire_many_owned(u32::try_from(new_bytes).unwrap_or(u32::MAX));
        match (more, &mut self.charge) {
            (Ok(more), Some(charge)) => charge.merge(more),
            (Ok(more), None) => self.charge = Some(more),
            (Err(_), _) => {
                return Poll::Ready(Status::resource_exhausted(
                    "partly received requests have reached unfinishedBytesMax; try again later",
                ));
            }
        }
        ready!(self.deadline.get_or_insert_with(|| Box::pin(sleep(self.limits.timeout))).as_mut().poll(context));
        Poll::Ready(Status::deadline_exceeded("the request did not arrive within grpcClientIdleTimeMills"))
    }
}

impl Body for WholeMessages {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        loop {
            if let Some(end) = this.message_end()?.filter(|end| this.is_stream && *end <= this.buffer.len()) {
                return Poll::Ready(Some(this.take_message(end)));
            }
            let Some(incoming) = &mut this.incoming else {
                let rest = this.buffer.len();
                return Poll::Ready((rest > 0).then(|| this.take_message(rest)));
            };
            match Pin::new(incoming).poll_frame(context).map_err(|error| Status::from_error(error.into()))? {
                Poll::Ready(Some(frame)) => this.buffer.extend_from_slice(&frame.into_data().unwrap_or_default()),
                Poll::Ready(None) => this.incoming = None,
                Poll::Pending => return this.poll_limits(context).map(|status| Some(Err(status))),
            }
        }
    }
}
