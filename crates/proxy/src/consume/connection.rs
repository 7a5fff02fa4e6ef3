//! A consumer's gRPC connection: whether it has ended, and how many bytes it has yet to read.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use bytes::Bytes;
use raptormq_grpc::unstable::Code;

use super::Consumers;
use crate::status::{RpcError, require};

/// No pop starts while its connection has this many unread bytes.
const UNREAD_BYTES_MAX: usize = 64 << 20;
/// The same limit for all connections together.
const ALL_UNREAD_BYTES_MAX: usize = 1 << 30;

#[derive(Debug, Default)]
pub(crate) struct Connection {
    is_ended: AtomicBool,
    unread_bytes: AtomicUsize,
    all_unread_bytes: Arc<AtomicUsize>,
}

/// Bytes that count as unread until they are dropped.
struct CountedBytes<T: AsRef<[u8]>>(Arc<Connection>, T);

impl Connection {
    pub(crate) fn new(consumers: &Consumers) -> Arc<Connection> {
        Arc::new(Connection { all_unread_bytes: consumers.unread_bytes.clone(), ..Connection::default() })
    }

    pub(crate) fn end(&self) {
        self.is_ended.store(true, Relaxed);
    }

    pub(super) fn is_ended(&self) -> bool {
        self.is_ended.load(Relaxed)
    }

    pub(super) fn may_pop(&self) -> Result<(), RpcError> {
        self.check_unread(1)
    }

    /// The check for pops that have already started. Their limit is higher, because releasing a message costs it a
    /// delivery attempt.
    pub(crate) fn may_deliver(&self) -> Result<(), RpcError> {
        self.check_unread(2)
    }

    /// Wraps the bytes so that they count as unread while any slice of them is alive.
    pub(crate) fn counted(self: &Arc<Self>, bytes: impl AsRef<[u8]> + Send + 'static) -> Bytes {
        self.unread_bytes.fetch_add(bytes.as_ref().len(), Relaxed);
        self.all_unread_bytes.fetch_add(bytes.as_ref().len(), Relaxed);
        Bytes::from_owner(CountedBytes(self.clone(), bytes))
    }

    fn check_unread(&self, factor: usize) -> Result<(), RpcError> {
        let (own, all) = (self.unread_bytes.load(Relaxed), self.all_unread_bytes.load(Relaxed));
        require!(
            own < factor * UNREAD_BYTES_MAX,
            Code::TooManyRequests,
            "this connection has {own} bytes of unread messages; read them before receiving more"
        );
        require!(
            all < factor * ALL_UNREAD_BYTES_MAX,
            Code::TooManyRequests,
            "the proxy is buffering {all} bytes for slow consumers; try again later"
        );
        Ok(())
    }
}

impl<T: AsRef<[u8]>> AsRef<[u8]> for CountedBytes<T> {
    fn as_ref(&self) -> &[u8] {
        self.1.as_ref()
    }
}

impl<T: AsRef<[u8]>> Drop for CountedBytes<T> {
    fn drop(&mut self) {
        let CountedBytes(connection, bytes) = self;
        connection.unread_bytes.fetch_sub(bytes.as_ref().len(), Relaxed);
        connection.all_unread_bytes.fetch_sub(bytes.as_ref().len(), Relaxed);
    }
}
