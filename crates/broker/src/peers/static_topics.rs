//! The connections to the other brokers of static topics.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use raptormq_remoting::Client;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::base::failure::Failure;

/// The maximum number of requests that wait for other brokers.
const IN_FLIGHT_MAX: usize = 4096;

pub(crate) struct Peers {
    pub(crate) client: Client,
    /// By broker name, for the names in the mappings.
    pub(crate) masters: Mutex<HashMap<String, (Instant, String)>>,
    in_flight: Arc<Semaphore>,
}

impl Peers {
    pub(crate) fn new(client: Client) -> Peers {
        Peers { client, masters: Mutex::default(), in_flight: Arc::new(Semaphore::new(IN_FLIGHT_MAX)) }
    }

    /// Admits a request that may wait for other brokers.
    pub(crate) fn admit(&self) -> Result<OwnedSemaphorePermit, Failure> {
        Arc::clone(&self.in_flight).try_acquire_owned().map_err(|_| Failure::overload())
    }
}
