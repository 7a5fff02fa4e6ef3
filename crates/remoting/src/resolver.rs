//! Looks up host names, so that a slow DNS server delays a connection but does not prevent it.
//!
//! A lookup runs on its own thread, and is shared by all who want that name. It outlives their timeouts, and its result
//! is remembered. While DNS responds quickly, every caller gets a fresh result, so a moved host is found at once.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use foldhash::HashMap;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// A lookup that takes longer is slow. Shorter than every connect timeout and election round.
const QUICK_LOOKUP_MAX: Duration = Duration::from_millis(250);
/// A lookup that takes longer is logged. The system's resolver waits at least this long for a server that is down.
const SILENT_SERVER_MIN: Duration = Duration::from_secs(1);
/// Older addresses are not used, because they may belong to another host by now.
const RESULT_AGE_MAX: Duration = Duration::from_secs(120);
/// Above this many names, those without a running lookup are forgotten.
const NAMES_MAX: usize = 1024;

type LookUp = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;
/// Has no value until its lookup has ended.
type Outcome = Option<Result<Vec<SocketAddr>, Arc<io::Error>>>;

#[derive(Clone)]
pub(crate) struct Resolver {
    look_up: Arc<LookUp>,
    names: Arc<Mutex<HashMap<String, Name>>>,
}

#[derive(Default)]
struct Name {
    running: Option<watch::Receiver<Outcome>>,
    latest: Option<Addresses>,
    /// How long the last lookup took.
    took: Duration,
}

struct Addresses {
    list: Vec<SocketAddr>,
    received_at: Instant,
}

/// What a caller uses instead of a slow lookup.
struct Fallback {
    addresses: Vec<SocketAddr>,
    after: Duration,
}

impl Resolver {
    /// `look_up` may block.
    pub(crate) fn new(look_up: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static) -> Resolver {
        Resolver { look_up: Arc::new(look_up), names: Arc::default() }
    }

    pub(crate) async fn addresses(&self, host: &str) -> io::Result<Vec<SocketAddr>> {
        let (lookup, fallback) = self.join_lookup(host)?;
        let Some(fallback) = fallback else { return result_of(lookup).await };
        timeout(fallback.after, result_of(lookup)).await.unwrap_or(Ok(fallback.addresses))
    }

    /// Whether callers must wait for a running lookup of this host.
    pub(crate) fn is_pending(&self, host: &str) -> bool {
        self.names.lock().get(host).is_some_and(|name| name.running.is_some() && name.fallback().is_none())
    }

    pub(crate) fn last_lookup_time(&self, host: &str) -> Duration {
        self.names.lock().get(host).map_or(Duration::ZERO, |name| name.took)
    }

    /// Starts a lookup unless one is running.
    fn join_lookup(&self, host: &str) -> io::Result<(watch::Receiver<Outcome>, Option<Fallback>)> {
        let mut names = self.names.lock();
        if names.len() >= NAMES_MAX {
            names.retain(|known, name| known == host || name.running.is_some());
        }

        let name = names.entry(host.to_owned()).or_default();
        let lookup = match &name.running {
            Some(running) => running.clone(),
            None => name.running.insert(self.start(host)?).clone(),
        };
        Ok((lookup, name.fallback()))
    }

    fn start(&self, host: &str) -> io::Result<watch::Receiver<Outcome>> {
        let (sender, receiver) = watch::channel(None);
        let resolver = self.clone();
        let host = host.to_owned();
        std::thread::Builder::new().name("resolver".to_owned()).spawn(move || {
            let began = Instant::now();
            let result = (resolver.look_up)(&host);
            resolver.record(&host, result.as_deref().ok(), began.elapsed());
            sender.send_replace(Some(result.map_err(Arc::new)));
        })?;
        Ok(receiver)
    }

    fn record(&self, host: &str, addresses: Option<&[SocketAddr]>, took: Duration) {
        let mut names = self.names.lock();
        let name = names.entry(host.to_owned()).or_default();
        let took_before = std::mem::replace(&mut name.took, took);
        name.running = None;
        if let Some(addresses) = addresses {
            name.latest = Some(Addresses { list: addresses.to_vec(), received_at: Instant::now() });
        } else if took <= QUICK_LOOKUP_MAX {
            // A slow failure is usually a timeout, which says nothing about the name.
            name.latest = None;
        }
        drop(names);

        if took >= SILENT_SERVER_MIN && took_before < SILENT_SERVER_MIN {
            let took_ms = took.as_millis();
            tracing::warn!(host, took_ms, "a DNS lookup was slow, which delays connections; check /etc/resolv.conf");
        }
    }
}

impl Name {
    fn fallback(&self) -> Option<Fallback> {
        let latest = self.latest.as_ref().filter(|latest| latest.received_at.elapsed() < RESULT_AGE_MAX)?;
        let after = if self.took > QUICK_LOOKUP_MAX { Duration::ZERO } else { QUICK_LOOKUP_MAX };
        Some(Fallback { addresses: latest.list.clone(), after })
    }
}

async fn result_of(mut lookup: watch::Receiver<Outcome>) -> io::Result<Vec<SocketAddr>> {
    loop {
        if let Some(result) = lookup.borrow_and_update().clone() {
            return result.map_err(|error| io::Error::new(error.kind(), error));
        }
        lookup.changed().await.map_err(io::Error::other)?;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use raptormq_wait::until_blocking;

    use super::*;

    const HOST: &str = "broker.example";

    /// A resolver whose lookups last until the test responds.
    struct Dns {
        resolver: Resolver,
        responses: mpsc::Sender<io::Result<Vec<SocketAddr>>>,
    }

    impl Dns {
        fn new() -> Dns {
            let (responses, received) = mpsc::channel();
            let received = Mutex::new(received);
            let resolver = Resolver::new(move |_| received.lock().recv().map_err(io::Error::other)?);
            Dns { resolver, responses }
        }

        /// What a caller with a connect timeout gets.
        async fn attempt(&self) -> Option<Vec<SocketAddr>> {
            timeout(Duration::from_secs(3), self.resolver.addresses(HOST)).await.ok()?.ok()
        }

        /// Ends the running lookup.
        fn respond(&self, addresses: Vec<SocketAddr>) {
            self.responses.send(Ok(addresses)).unwrap();
            until_blocking("the lookup ends", || self.resolver.names.lock()[HOST].running.is_none());
        }
    }

    fn at(last: u8) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([127, 0, 0, last], 0))]
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_lookup_outlives_its_callers_and_serves_the_next_ones() {
        let dns = Dns::new();
        assert_eq!([dns.attempt().await, dns.attempt().await], [None, None]);
        assert!(dns.resolver.is_pending(HOST));

        // One response is enough, because both attempts have shared a lookup.
        dns.respond(at(1));
        assert_eq!(dns.attempt().await, Some(at(1)));
        assert!(!dns.resolver.is_pending(HOST));

        dns.respond(at(2));
        assert_eq!(dns.attempt().await, Some(at(2)));

        tokio::time::advance(RESULT_AGE_MAX * 2).await;
        assert_eq!(dns.attempt().await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_quick_failure_forgets_the_addresses() {
        for (took, expected) in [(Duration::from_secs(10), Some(at(1))), (Duration::ZERO, None)] {
            let dns = Dns::new();
            dns.resolver.record(HOST, Some(&at(1)), Duration::ZERO);
            dns.resolver.record(HOST, None, took);
            assert_eq!(dns.attempt().await, expected);
        }
    }

    #[tokio::test]
    async fn a_moved_host_is_found_at_its_new_address() {
        let resolver = Resolver::new(|_| Ok(at(2)));
        resolver.record(HOST, Some(&at(1)), Duration::ZERO);
        let (lookup, fallback) = resolver.join_lookup(HOST).unwrap();
        assert_eq!(fallback.unwrap().after, QUICK_LOOKUP_MAX);
        assert_eq!(result_of(lookup).await.unwrap(), at(2));
    }
}
