//! Finds out which of the announced proxies clients can use. A client does not start if any proxy of its routes is
//! unusable, so an announcement alone is not enough.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::time::Duration;

use futures_util::future::join_all;
use raptormq_grpc as pb;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, timeout};

use super::announcement::{self, Announcement, Announcements};
use crate::brokers::{Brokers, serving_address};
use crate::route::parse_endpoints;

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a successful probe makes another probe unnecessary.
const PROBE_VALIDITY: Duration = Duration::from_secs(1);
/// How long a proxy stays usable while its probes time out, or its announcement is missing. A lost packet or a restart
/// of a name server must not move clients.
const GRACE_PERIOD: Duration = Duration::from_secs(10);
/// How long the proxy of a master that is not registered is still probed. Brokers register every 30 s.
const UNREGISTERED_MAX: Duration = Duration::from_secs(120);

/// What the previous surveys have found, by broker name.
#[derive(Default)]
pub(super) struct Survey(BTreeMap<String, Candidate>);

/// The announced proxy of a master.
struct Candidate {
    announcement: Announcement,
    /// When the proxy is forgotten, unless a name server confirms its announcement.
    expires_at: Instant,
    /// Since when the master has been registered without an announcement.
    unannounced_since: Option<Instant>,
    reached_at: Option<Instant>,
    /// `None` before the first check.
    verdict: Option<Result<(), Unusable>>,
}

/// Why clients are not directed to a proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum Unusable {
    #[error("its TLS settings differ from this proxy's")]
    OtherTls,
    #[error("its access control settings differ from this proxy's")]
    OtherAccessControl,
    #[error("its gRPC port does not respond: {0}")]
    Unreachable(ErrorKind),
}

impl Survey {
    /// Returns the usable proxies, by the address of their broker.
    pub(super) async fn run(&mut self, brokers: &Brokers, own: &Announcement) -> BTreeMap<String, pb::Endpoints> {
        // While no name server responds, the last announcements apply, as the last routes do.
        if let Ok(announcements) = announcement::read(brokers).await {
            self.learn(brokers, announcements).await;
        }
        join_all(self.0.iter_mut().map(|(broker, candidate)| candidate.update(broker, own))).await;

        let mut usable = BTreeMap::new();
        for Candidate { announcement, verdict, .. } in self.0.values() {
            if *verdict == Some(Ok(()))
                && let Some(endpoints) = parse_endpoints(&announcement.grpc_address())
            {
                usable.insert(announcement.broker_addr.clone(), endpoints);
            }
        }
        usable
    }

    /// Accepts the announcements that belong to registered masters.
    async fn learn(&mut self, brokers: &Brokers, mut announcements: Announcements) {
        let Ok(cluster) = brokers.refresh_cluster(Duration::ZERO).await else { return };
        for (name, broker) in &cluster.broker_addr_table {
            match announcements.remove(name) {
                Some(announcement) if serving_address(broker) == Some(announcement.broker_addr.as_str()) => {
                    self.confirm(name, announcement);
                }
                _ => {
                    if let Some(candidate) = self.0.get_mut(name) {
                        candidate.unannounced_since.get_or_insert_with(Instant::now);
                    }
                }
            }
        }
        self.0.retain(|_, candidate| !candidate.has_expired());
    }

    fn confirm(&mut self, broker: &str, announcement: Announcement) {
        let expires_at = Instant::now() + UNREGISTERED_MAX;
        if let Some(candidate) = self.0.get_mut(broker)
            && candidate.announcement == announcement
        {
            candidate.expires_at = expires_at;
            candidate.unannounced_since = None;
            return;
        }

        let candidate =
            Candidate { announcement, expires_at, unannounced_since: None, reached_at: None, verdict: None };
        self.0.insert(broker.to_owned(), candidate);
    }
}

impl Candidate {
    fn has_expired(&self) -> bool {
        self.expires_at <= Instant::now() || self.unannounced_since.is_some_and(|since| since.elapsed() >= GRACE_PERIOD)
    }

    /// Checks the proxy, and logs each change of the verdict.
    async fn update(&mut self, broker: &str, own: &Announcement) {
        let verdict = self.check(own).await;
        if self.verdict.replace(verdict) == Some(verdict) {
            return;
        }

        let address = self.announcement.grpc_address();
        match verdict {
            Ok(()) => tracing::info!(broker, address, "advertising a broker's proxy"),
            Err(reason) => tracing::warn!(broker, address, %reason, "not advertising a broker's proxy"),
        }
    }

    async fn check(&mut self, own: &Announcement) -> Result<(), Unusable> {
        if self.announcement.tls != own.tls {
            return Err(Unusable::OtherTls);
        }
        if self.announcement.access_control != own.access_control {
            return Err(Unusable::OtherAccessControl);
        }
        if self.was_reached_within(PROBE_VALIDITY) {
            return Ok(());
        }

        let address = self.announcement.grpc_address();
        match timeout(PROBE_TIMEOUT, probe(&address)).await {
            Ok(Ok(())) => {
                self.reached_at = Some(Instant::now());
                Ok(())
            }
            Ok(Err(error)) => {
                self.reached_at = None;
                Err(Unusable::Unreachable(error.kind()))
            }
            Err(_) if self.was_reached_within(GRACE_PERIOD) => Ok(()),
            Err(_) => Err(Unusable::Unreachable(ErrorKind::TimedOut)),
        }
    }

    fn was_reached_within(&self, time: Duration) -> bool {
        self.reached_at.is_some_and(|at| at.elapsed() < time)
    }
}

/// Connects, and waits until the proxy reacts to the end of the connection. The kernel alone accepts connections for a
/// frozen process.
async fn probe(address: &str) -> io::Result<()> {
    let mut stream = raptormq_remoting::connect(address).await?;

    // A reset is a reaction too.
    if stream.shutdown().await.is_ok() {
        drop(stream.read(&mut [0]).await);
    }
    Ok(())
}
