//! A server's budget for the responses that its peers have yet to read.
//!
//! Only memory that a response keeps alive by itself counts. A slice of the commit log's mapping is shared by all its
//! readers, and the kernel can reclaim it. Nothing is counted for a connection whose socket takes all of its output.
//!
//! While memory is *scarce*, a connection gets no further response until it has read the previous ones, so slow peers
//! wait and the others are not affected. If their last responses still exceed the limit, the connections that have
//! read nothing for the longest time are closed.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

/// What a connection may have unsent while memory is scarce, before its last response.
pub(crate) const SCARCE_OUTPUT_BYTES: usize = 32 << 10;

/// The multiples of one connection's limit at which memory is scarce, and at which connections are closed.
const SCARCE_OUTBOXES: usize = 4;
const OUTBOXES_MAX: usize = 16;

/// The unsent bytes of all connections.
#[derive(Debug)]
pub(crate) struct UnsentBudget {
    bytes: AtomicUsize,
    scarce_bytes: usize,
    bytes_max: usize,
}

/// A part of the budget, which is returned when this is dropped.
#[derive(Debug)]
pub(crate) struct Unsent {
    budget: Arc<UnsentBudget>,
    bytes: usize,
}

/// A body that counts by itself. No slice of it is unique, so an output does not count it again.
struct Charged {
    body: Arc<Vec<u8>>,
    _unsent: Unsent,
}

impl UnsentBudget {
    /// `connection_bytes` is the limit of one connection.
    pub(crate) fn new(connection_bytes: usize) -> UnsentBudget {
        UnsentBudget {
            bytes: AtomicUsize::new(0),
            scarce_bytes: connection_bytes.saturating_mul(SCARCE_OUTBOXES),
            bytes_max: connection_bytes.saturating_mul(OUTBOXES_MAX),
        }
    }

    #[inline]
    pub(crate) fn is_scarce(&self) -> bool {
        self.bytes.load(Relaxed) > self.scarce_bytes
    }

    pub(crate) fn is_over_limit(&self) -> bool {
        self.bytes.load(Relaxed) > self.bytes_max
    }

    pub(crate) fn has_space_for(&self, bytes: usize) -> bool {
        self.bytes.load(Relaxed).saturating_add(bytes) <= self.bytes_max
    }

    /// Lowers a limit on the output of one connection while memory is scarce.
    #[inline]
    pub(crate) fn limit(&self, usual_bytes: usize) -> usize {
        if self.is_scarce() { usual_bytes.min(SCARCE_OUTPUT_BYTES) } else { usual_bytes }
    }
}

impl Unsent {
    pub(crate) fn new(budget: Arc<UnsentBudget>) -> Unsent {
        Unsent { budget, bytes: 0 }
    }

    /// Charges `body` for as long as any slice of the result is alive.
    pub(crate) fn charge(budget: Arc<UnsentBudget>, body: Arc<Vec<u8>>) -> Bytes {
        let mut unsent = Unsent::new(budget);
        unsent.set(body.len());
        Bytes::from_owner(Charged { body, _unsent: unsent })
    }

    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    pub(crate) fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            // The addition wraps, so it also subtracts.
            self.budget.bytes.fetch_add(bytes.wrapping_sub(self.bytes), Relaxed);
            self.bytes = bytes;
        }
    }
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        self.set(0);
    }
}
