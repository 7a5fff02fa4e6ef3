//! The connection over which a member passes requests on to its elected master.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_remoting::{Client, Request, Response};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, sleep, timeout_at};

use crate::core::quorum::Destination;

/// How long requests wait for a new master after the old one is lost. Clients time out after 3 s.
const HOLD_MAX: Duration = Duration::from_secs(1);
/// How long they wait at a DLedger master that has lost its majority. With the half second that it takes to notice,
/// this is as long as RocketMQ waits for a majority.
const MAJORITY_WAIT: Duration = Duration::from_secs(2);
/// How long they wait during a hand-over in controller mode, which may first need 1.5 s to remove a silent slave.
const SYNC_SET_WAIT: Duration = Duration::from_millis(2500);
/// The timeout for the master's response.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum total size of forwarded requests in flight.
pub(crate) const BYTES_MAX: usize = 64 << 20;
/// What a pop counts at least, against a limit of its own that is as large. That allows for 16,384 of them.
const POP_BYTES_MIN: usize = 4096;

pub(crate) struct Forwarder {
    pub(crate) destination: watch::Sender<Destination>,
    /// This client does not sign: a request keeps its sender's signature, or has one from
    /// [`crate::access::sign_for_forwarding`].
    client: Client,
    pub(crate) capacity: Arc<Semaphore>,
    /// Separate from `capacity`, because a stop does not wait for long polls.
    pop_capacity: Arc<Semaphore>,
    is_lingering: AtomicBool,
    pub(crate) last_request: Mutex<Instant>,
}

impl Forwarder {
    pub(crate) fn new(client: Client) -> Forwarder {
        Forwarder {
            destination: watch::Sender::new(Destination::Awaited(Instant::now() + HOLD_MAX)),
            client,
            capacity: Arc::new(Semaphore::new(BYTES_MAX)),
            pop_capacity: Arc::new(Semaphore::new(BYTES_MAX)),
            is_lingering: AtomicBool::new(false),
            last_request: Mutex::new(Instant::now()),
        }
    }

    pub(crate) fn aim(&self, destination: Destination) {
        self.destination.send_replace(destination);
    }

    /// Makes requests wait for the next master, if there was one until now.
    pub(crate) fn hold(&self) {
        self.hold_for(HOLD_MAX);
    }

    /// Makes requests wait until this master has its majority again, or a successor.
    pub(crate) fn hold_for_majority(&self) {
        self.hold_for(MAJORITY_WAIT);
    }

    /// Makes requests wait until this master has handed over its role.
    pub(crate) fn hold_for_handover(&self, is_controlled: bool) {
        self.hold_for(if is_controlled { SYNC_SET_WAIT } else { HOLD_MAX });
    }

    fn hold_for(&self, limit: Duration) {
        self.destination.send_modify(|destination| {
            if matches!(destination, Destination::Master(_)) {
                *destination = Destination::Awaited(Instant::now() + limit);
            }
        });
    }

    /// Returns the master's response, if one arrives in time.
    pub(crate) async fn forward(&self, master: String, request: Request, is_oneway: bool) -> Option<Response> {
        if is_oneway {
            return self.client.oneway(&master, &request).await.ok().and(None);
        }
        self.call(master, request, TIMEOUT).await
    }

    /// Whether this broker was the master when it began to stop. It serves its clients during and after the hand-over.
    pub(crate) fn is_lingering(&self) -> bool {
        self.is_lingering.load(Ordering::Acquire)
    }

    pub(crate) fn begin_lingering(&self) {
        self.is_lingering.store(true, Ordering::Release);
    }

    /// Whether a pop is in flight.
    pub(crate) fn has_pops(&self) -> bool {
        self.pop_capacity.available_permits() < BYTES_MAX
    }

    /// Returns `None` if too many pops are in flight.
    pub(crate) fn admit_pop(&self, request: &Request) -> Option<OwnedSemaphorePermit> {
        let bytes = (request.body.len() + request.fields.text_bytes()).max(POP_BYTES_MIN);
        Arc::clone(&self.pop_capacity).try_acquire_many_owned(u32::try_from(bytes).ok()?).ok()
    }

    /// Returns the master's response to a pop that may wait there for `poll_time`.
    pub(crate) async fn pop(&self, request: Request, poll_time: Duration) -> Option<Response> {
        let master = self.master().await?;
        let response = self.call(master, request, poll_time + TIMEOUT).await;

        // The consumer is about to pop again.
        *self.last_request.lock() = Instant::now();
        response
    }

    async fn call(&self, master: String, request: Request, timeout: Duration) -> Option<Response> {
        let mut destination = self.destination.subscribe();
        let replaced = async {
            drop(destination.wait_for(|now| !matches!(now, Destination::Master(now) if *now == master)).await);
            // A master that has handed over its role may still respond.
            sleep(HOLD_MAX).await;
        };
        tokio::select! {
            response = self.client.call(&master, request, timeout) => response.ok(),
            () = replaced => None,
        }
    }

    /// Returns the master's address, waiting for it during a failover. Returns `None` if no master is known by the
    /// deadline.
    pub(crate) async fn master(&self) -> Option<String> {
        let mut destination = self.destination.subscribe();
        loop {
            let now = destination.borrow_and_update().clone();
            match now {
                Destination::Master(address) => return Some(address),
                Destination::Awaited(until) => timeout_at(until, destination.changed()).await.ok()?.ok()?,
                Destination::Nowhere => return None,
            }
        }
    }
}
