//! Limits the requests of remoting clients that are in flight, in number and in bytes, for the proxy, for each
//! broker and for each client.

use std::borrow::Borrow;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_config::ProxySettings;
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::command::{Command, Version};
use raptormq_remoting::Request;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::timeout;

use super::{Failure, RequestKind};

/// One broker or client may use this many times the remaining capacity of a limit, which is three quarters of the limit
/// if the others use none. So a hung broker or a greedy client always leaves capacity for the others.
const SHARE_FACTOR: usize = 3;
/// What a request counts at least while it waits to be authenticated.
const UNVERIFIED_BYTES_MIN: usize = 4096;
/// This much of each client's heartbeat is not counted, so that large heartbeats cannot keep the usual ones out.
const FREE_HEARTBEAT_BYTES: usize = 64 << 10;
/// How long a stopping proxy waits for the responses to the long polls that it has ended.
const POLL_END_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct RequestLimits {
    sends: Limit,
    polls: Limit,
    others: Limit,
    bytes: Limit,
    /// For the last heartbeats of all clients.
    heartbeat_bytes: Limit,
    /// For the bytes of rejected requests that wait for a new copy of the users.
    unverified: Arc<Semaphore>,
    is_stopping: AtomicBool,
    is_draining: AtomicBool,
    is_drained: watch::Sender<bool>,
}

struct Limit {
    semaphore: Arc<Semaphore>,
    size: u32,
    /// The configuration key that sets the size.
    key: &'static str,
    /// How much of the limit the requests for each broker use. Brokers without a request in flight have no entry.
    shares: Mutex<HashMap<String, usize>>,
    /// The same for each client.
    client_shares: Mutex<HashMap<ClientKey, usize>>,
}

/// Whose share a request counts against.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum ClientKey {
    User(Arc<str>),
    /// Without access control.
    Connection(u64),
}

/// A request's permits for the count limit and the byte limit. Released on drop.
pub(super) struct Permits {
    limits: Arc<RequestLimits>,
    kind: RequestKind,
    client: ClientKey,
    count: OwnedSemaphorePermit,
    bytes: OwnedSemaphorePermit,
}

/// Counts a request's permits against its broker, until it is dropped.
pub(super) struct Share<'a> {
    broker: &'a str,
    amounts: [(&'a Limit, usize); 2],
    /// The key of a limit whose share the broker had already used up.
    exceeded: Option<&'static str>,
}

impl RequestLimits {
    pub(crate) fn new(ProxySettings { proxy, server, .. }: &ProxySettings) -> RequestLimits {
        let limit = |size: u32, key| Limit {
            semaphore: Arc::new(Semaphore::new(size as usize)),
            size,
            key,
            shares: Mutex::default(),
            client_shares: Mutex::default(),
        };
        let bytes = u32::try_from(server.unfinished_bytes_max).unwrap_or(u32::MAX);
        RequestLimits {
            sends: limit(proxy.remoting_send_thread_pool_queue_capacity, "remotingSendThreadPoolQueueCapacity"),
            polls: limit(proxy.remoting_pull_thread_pool_queue_capacity, "remotingPullThreadPoolQueueCapacity"),
            others: limit(proxy.remoting_default_thread_pool_queue_capacity, "remotingDefaultThreadPoolQueueCapacity"),
            bytes: limit(bytes.max(server.frame_bytes_max), "unfinishedBytesMax"),
            heartbeat_bytes: limit(bytes.max(server.frame_bytes_max), "unfinishedBytesMax"),
            unverified: Arc::new(Semaphore::new(server.frame_bytes_max as usize)),
            is_stopping: AtomicBool::new(false),
            is_draining: AtomicBool::new(false),
            is_drained: watch::Sender::new(false),
        }
    }

    /// Rejects requests once the proxy is stopping. A client that does not know GO_AWAY would use up its retries on the
    /// same connection, so it is served until that is about to close.
    pub(super) fn check_running(&self, version: Version) -> Result<(), Failure> {
        if !self.is_stopping.load(Ordering::Relaxed) {
            return Ok(());
        }
        let code = if version > Version::V5_3_1 {
            ResponseCode::GO_AWAY
        } else if self.is_draining.load(Ordering::Relaxed) {
            ResponseCode::SERVICE_NOT_AVAILABLE
        } else {
            return Ok(());
        };
        Err(Failure::new(code, "the proxy is stopping"))
    }

    /// Acquires the permits for a request that has been admitted.
    pub(super) fn acquire(
        self: &Arc<Self>,
        kind: RequestKind,
        request: &Request,
        client: ClientKey,
    ) -> Result<Permits, Failure> {
        let bytes = u32::try_from(request.body.len() + request.fields.text_bytes()).unwrap_or(u32::MAX);
        let limits = [self.limit(kind), &self.bytes];
        limits.iter().try_for_each(|limit| limit.check_share(&client))?;
        let (count, bytes) = (limits[0].take(1)?, limits[1].take(bytes)?);
        for (limit, permit) in limits.into_iter().zip([&count, &bytes]) {
            *limit.client_shares.lock().entry(client.clone()).or_default() += permit.num_permits();
        }
        Ok(Permits { limits: self.clone(), kind, client, count, bytes })
    }

    /// Lets a rejected request wait for a new copy of the users, unless too many do. They take nothing from the others.
    pub(super) fn hold_unverified(&self, command: &Command<'_>) -> Option<OwnedSemaphorePermit> {
        let bytes = command.fields.iter().fold(command.body.len(), |sum, (key, value)| sum + key.len() + value.len());
        self.unverified.clone().try_acquire_many_owned(u32::try_from(bytes.max(UNVERIFIED_BYTES_MIN)).ok()?).ok()
    }

    fn limit(&self, kind: RequestKind) -> &Limit {
        match kind {
            RequestKind::Send => &self.sends,
            RequestKind::Poll(_) => &self.polls,
            RequestKind::Route | RequestKind::Broker | RequestKind::AllBrokers => &self.others,
        }
    }

    /// Responds with GO_AWAY from now on, to the clients that know it.
    pub(crate) fn ask_to_reconnect(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Stops accepting requests, waits for all but long polls to complete, and then ends the long polls.
    pub(crate) async fn drain(&self) {
        self.ask_to_reconnect();
        self.is_draining.store(true, Ordering::Relaxed);
        for limit in [&self.sends, &self.others] {
            drop(limit.semaphore.acquire_many(limit.size).await);
        }

        // If the connection merely closed, a 4.x client would wait 30 s for the response to its pull.
        self.is_drained.send_replace(true);
        drop(timeout(POLL_END_TIMEOUT, self.polls.semaphore.acquire_many(self.polls.size)).await);
    }

    /// Waits until a stopping proxy has only long polls left.
    pub(super) async fn drained(&self) {
        // `self` owns the sender, so this cannot fail.
        drop(self.is_drained.subscribe().wait_for(|is_drained| *is_drained).await);
    }
}

impl Permits {
    /// Counts the bytes by which the request has grown in the proxy.
    pub(super) fn grow(&mut self, bytes: usize) -> Result<(), Failure> {
        let limit = &self.limits.bytes;
        let mut shares = limit.client_shares.lock();
        let share = shares.entry(self.client.clone()).or_default();
        if *share + bytes > SHARE_FACTOR * limit.semaphore.available_permits().saturating_sub(bytes) {
            return Err(limit.share_exceeded());
        }
        self.bytes.merge(limit.take(u32::try_from(bytes).unwrap_or(u32::MAX))?);
        *share += bytes;
        Ok(())
    }

    /// Counts a heartbeat that is kept after its request. If it fits, it takes over the space of the `replaced` one.
    pub(super) fn keep_heartbeat(
        &self,
        bytes: usize,
        replaced: Option<&mut OwnedSemaphorePermit>,
    ) -> Result<OwnedSemaphorePermit, Failure> {
        let counted = bytes.saturating_sub(FREE_HEARTBEAT_BYTES);
        let reused = replaced.as_deref().map_or(0, OwnedSemaphorePermit::num_permits).min(counted);
        let mut permit = self.limits.heartbeat_bytes.take(u32::try_from(counted - reused).unwrap_or(u32::MAX))?;
        if let Some(part) = replaced.and_then(|replaced| replaced.split(reused)) {
            permit.merge(part);
        }
        Ok(permit)
    }

    /// Counts these permits against the share of `broker`.
    pub(super) fn share<'a>(&'a self, broker: &'a str) -> Share<'a> {
        let (amounts, mut exceeded) = (self.amounts(), None);
        for (limit, amount) in amounts {
            let mut shares = limit.shares.lock();
            let share = shares.entry(broker.to_owned()).or_default();
            if *share > SHARE_FACTOR * limit.semaphore.available_permits() {
                exceeded = Some(limit.key);
            }
            *share += amount;
        }
        Share { broker, amounts, exceeded }
    }

    fn amounts(&self) -> [(&Limit, usize); 2] {
        [(self.limits.limit(self.kind), self.count.num_permits()), (&self.limits.bytes, self.bytes.num_permits())]
    }
}

impl Drop for Permits {
    fn drop(&mut self) {
        for (limit, amount) in self.amounts() {
            subtract(&mut limit.client_shares.lock(), &self.client, amount);
        }
    }
}

impl Limit {
    fn check_share(&self, client: &ClientKey) -> Result<(), Failure> {
        let share = self.client_shares.lock().get(client).copied().unwrap_or(0);
        if share <= SHARE_FACTOR * self.semaphore.available_permits() {
            return Ok(());
        }
        Err(self.share_exceeded())
    }

    fn share_exceeded(&self) -> Failure {
        let Limit { key, size, .. } = self;
        let remark = format!("[OVERLOAD]system busy: this client has used up its share of the proxy's {key}={size}");
        Failure::new(ResponseCode::SYSTEM_BUSY, remark)
    }

    fn take(&self, count: u32) -> Result<OwnedSemaphorePermit, Failure> {
        self.semaphore.clone().try_acquire_many_owned(count).map_err(|_| {
            let remark = format!("[OVERLOAD]system busy: the proxy has reached its limit {}={}", self.key, self.size);
            Failure::new(ResponseCode::SYSTEM_BUSY, remark)
        })
    }
}

impl Share<'_> {
    /// The rejection of a request whose broker has used up its share.
    pub(super) fn excess(&self) -> Option<Failure> {
        let (broker, key) = (self.broker, self.exceeded?);
        let remark =
            format!("[OVERLOAD]system busy: requests for {broker} have used up their share of the proxy's {key}");
        Some(Failure::new(ResponseCode::SYSTEM_BUSY, remark))
    }
}

impl Drop for Share<'_> {
    fn drop(&mut self) {
        for (limit, amount) in self.amounts {
            subtract(&mut limit.shares.lock(), self.broker, amount);
        }
    }
}

fn subtract<K: Borrow<Q> + Eq + Hash, Q: Eq + Hash + ?Sized>(shares: &mut HashMap<K, usize>, key: &Q, amount: usize) {
    match shares.get_mut(key) {
        Some(share) if *share > amount => *share -= amount,
        _ => drop(shares.remove(key)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_client_that_does_not_know_go_away_is_served_until_the_drain() {
        let limits = RequestLimits::new(&ProxySettings::new(&raptormq_config::Environment::default()));
        let versions = [Version::V5_3_1, Version::release(5, 3, 2)];
        let rejections = || versions.map(|version| limits.check_running(version).err().map(|failure| failure.code));
        assert_eq!(rejections(), [None, None]);
        limits.ask_to_reconnect();
        assert_eq!(rejections(), [None, Some(ResponseCode::GO_AWAY)]);
        limits.drain().await;
        assert_eq!(rejections(), [Some(ResponseCode::SERVICE_NOT_AVAILABLE), Some(ResponseCode::GO_AWAY)]);
    }
}
