//! The sources of metrics, and the thread that collects from them.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_protocol::release;
use tokio::task::JoinError;

use crate::{Health, Metric, Node, Snapshot, Status};

const CHECK: Metric = Metric::gauge("raptormq_health_check", "1 while this check of /readyz passes.");
const BUILD_INFO: Metric = Metric::gauge("raptormq_build_info", "Always 1. The labels identify the RaptorMQ build.");

/// How long to wait for a collection while a source is stalled.
const STALLED_COLLECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// A server that provides metrics and health checks.
pub trait Source: Send + Sync {
    /// Writes the current values. May block on disk I/O, and spawn tasks on the exporter's runtime. One collection runs
    /// at a time.
    fn collect(&self, snapshot: &mut Snapshot);

    /// Writes the values under rocketmq-exporter's metric names, for `/metrics/legacy`.
    fn collect_legacy(&self, _snapshot: &mut Snapshot) {}

    /// Adds its checks. Must not block: probes must get a response even while a disk hangs.
    fn check(&self, health: &mut Health);

    /// Its identity. The labels are set before its checks are published and [`Source::collect`] is called.
    fn node(&self) -> Option<&Node> {
        None
    }

    /// Whether it is stuck, so that [`Source::collect`] may hang. Only the checks are published then.
    /// Must not block.
    fn is_stalled(&self) -> bool {
        false
    }
}

/// Whether to collect under RocketMQ's current metric names or those of rocketmq-exporter.
#[derive(Clone, Copy)]
pub(crate) enum NamingScheme {
    Current,
    Legacy,
}

/// The sources of an exporter.
pub(crate) struct Sources {
    pub(crate) scope: &'static str,
    list: Mutex<Vec<Arc<dyn Source>>>,
    /// The initial snapshot of each collection.
    empty: Snapshot,
    /// Held by the running collection. Others wait here, so a scrape that is cancelled leaves no queued work.
    collection_lock: Arc<tokio::sync::Mutex<()>>,
}

impl Sources {
    pub(crate) fn new(scope: &'static str, empty: Snapshot) -> Sources {
        Sources { scope, list: Mutex::default(), empty, collection_lock: Arc::default() }
    }

    pub(crate) fn add(&self, source: Arc<dyn Source>) {
        self.list.lock().push(source);
    }

    pub(crate) fn health(&self) -> Health {
        let (list, mut health) = (self.list.lock().clone(), Health::default());
        if list.is_empty() {
            health.note("server", Status::NotReady, "starting");
        }
        list.iter().for_each(|source| source.check(&mut health));
        health
    }

    /// OTLP's `service.instance.id`. A proxy in local mode uses the ID of its broker, which is the first source.
    pub(crate) fn instance(&self) -> Option<String> {
        self.list.lock().iter().find_map(|source| Some(source.node()?.instance.clone()))
    }

    /// Waits until a source is stalled, then returns only the health checks. Poll it alongside a collection.
    pub(crate) async fn checks_when_stalled(&self) -> Snapshot {
        loop {
            tokio::time::sleep(STALLED_COLLECTION_TIMEOUT).await;
            let list = self.list.lock().clone();
            if list.iter().any(|source| source.is_stalled()) {
                let mut snapshot = self.empty.clone();
                list.iter().for_each(|source| publish_checks(&**source, &mut snapshot));
                return snapshot;
            }
        }
    }

    /// Collects on a thread that may block. Fails if a source panics.
    #[expect(clippy::disallowed_methods, reason = "this runtime's pool is the one thread metrics-collect")]
    pub(crate) async fn collect(&self, naming: NamingScheme) -> Result<Snapshot, JoinError> {
        let guard = Arc::clone(&self.collection_lock).lock_owned().await;
        let (list, mut snapshot) = (self.list.lock().clone(), self.empty.clone());
        let work = move || {
            let _guard = guard;
            for source in list {
                match naming {
                    NamingScheme::Current => {
                        publish_checks(&*source, &mut snapshot);
                        publish_build_info(&*source, &mut snapshot);
                        source.collect(&mut snapshot);
                    }
                    NamingScheme::Legacy => source.collect_legacy(&mut snapshot),
                }
            }
            snapshot
        };
        tokio::task::spawn_blocking(work).await
    }
}

/// Adds one series for each server, under the labels that [`publish_checks`] has set.
fn publish_build_info(source: &dyn Source, snapshot: &mut Snapshot) {
    if source.node().is_some() {
        snapshot.add(BUILD_INFO, &[("version", release::VERSION), ("commit", release::commit())], 1.0);
    }
}

/// Sets the source's labels, and adds a series for each of its checks.
fn publish_checks(source: &dyn Source, snapshot: &mut Snapshot) {
    if let Some(node) = source.node() {
        snapshot.set_node(&node.labels());
    }
    let mut health = Health::default();
    source.check(&mut health);
    for check in health.checks {
        snapshot.add(CHECK, &[("check", check.name)], f64::from(check.status == Status::Ok));
    }
}
