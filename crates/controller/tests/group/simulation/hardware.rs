//! What the process of a simulated broker or controller runs on.

use std::future::poll_fn;
use std::io;
use std::ops::Range;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::task::ready;
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_controller::agent::IdentityFiles;
use raptormq_controller::{BoxFuture, Disk};
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::ms;
use super::network::{Interface, Net};

/// A machine's state that survives restarts, apart from the store's disk, and its injected faults.
#[derive(Default)]
pub(crate) struct Hardware {
    /// The content of `raptormq.group`, or of a controller's file.
    pub saved: Option<Vec<u8>>,
    pub identity: IdentityFiles,
    /// `store/config` was copied from an earlier broker.
    pub has_copied_config: bool,
    /// `mappedFileSizeCommitLog` as the member reports it, if not the store's.
    pub log_file_bytes: Option<u64>,
    /// The store has the messages of another group.
    pub is_foreign: bool,
    /// The majority of the DLedger group that this broker was converted from, or 0.
    pub earlier_majority: usize,
    pub refuses_votes: bool,
    pub refuses_fences: bool,
    pub sync_ms: u64,
    /// How long the next handover's last appends take. Cleared once they are done.
    pub drain_ms: Option<u64>,
    /// SIGSTOP.
    pub stopped_until: Option<Instant>,
    /// The thread that writes the log hangs, while heartbeats continue.
    pub stalled_until: Option<Instant>,
    /// From when until when the disk hangs, as the broker's watchdog sees it.
    pub hang: Option<Range<Instant>>,
}

impl Hardware {
    /// The content of `raptormq.group`, which must exist.
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(self.saved.as_ref().unwrap()).unwrap()
    }

    pub(crate) fn set_field(&mut self, name: &str, value: Value) {
        let mut json = self.json();
        json[name] = value;
        self.saved = Some(json.to_string().into_bytes());
    }

    pub(super) fn hung_for(&self) -> Option<Duration> {
        self.hang.as_ref().filter(|hang| hang.contains(&Instant::now())).map(|hang| hang.start.elapsed())
    }

    /// When a sync that starts now and takes this long, on a quick disk, returns.
    pub(super) fn synced_at(&self, takes: Duration) -> Instant {
        self.hang.as_ref().map_or(Instant::now(), |hang| hang.end.max(Instant::now())) + takes + ms(self.sync_ms)
    }
}

/// The threads of a process.
pub(super) struct Threads {
    machine: usize,
    hardware: Arc<Mutex<Hardware>>,
    tasks: JoinSet<()>,
    life: Arc<()>,
}

impl Threads {
    pub(super) fn new(machine: usize, hardware: Arc<Mutex<Hardware>>) -> Threads {
        Threads { machine, hardware, tasks: JoinSet::new(), life: Arc::new(()) }
    }

    pub(super) fn interface(&self, net: &Arc<Net>) -> Interface {
        Interface { net: net.clone(), machine: self.machine, life: Arc::downgrade(&self.life) }
    }

    pub(super) fn spawn(&mut self, work: impl Future<Output = ()> + Send + 'static) {
        self.spawn_pausable(|it| it.stopped_until, Box::pin(work));
    }

    pub(super) fn spawn_log_writer(&mut self, work: impl Future<Output = ()> + Send + 'static) {
        self.spawn_pausable(|it| it.stopped_until.max(it.stalled_until), Box::pin(work));
    }

    pub(super) async fn kill(mut self) {
        self.tasks.shutdown().await;
    }

    fn spawn_pausable(&mut self, paused_until: fn(&Hardware) -> Option<Instant>, mut work: BoxFuture<'static, ()>) {
        let hardware = self.hardware.clone();
        self.tasks.spawn(async move {
            let mut hold = pin!(sleep_until(Instant::now()));
            let running = poll_fn(|context| {
                if let Some(until) = paused_until(&hardware.lock()).filter(|until| *until > Instant::now()) {
                    hold.as_mut().reset(until);
                    ready!(hold.as_mut().poll(context));
                }
                work.as_mut().poll(context)
            });
            running.await;
        });
    }
}

/// The file of a member or a controller.
pub(super) struct VoteFile {
    hardware: Arc<Mutex<Hardware>>,
    life: Weak<()>,
    turn: tokio::sync::Mutex<()>,
    bytes_max: usize,
}

impl VoteFile {
    pub(super) fn new(threads: &Threads, bytes_max: usize) -> VoteFile {
        VoteFile { hardware: threads.hardware.clone(), life: Arc::downgrade(&threads.life), turn: ().into(), bytes_max }
    }
}

impl Disk for VoteFile {
    fn write(&self, content: Vec<u8>) -> BoxFuture<'_, io::Result<()>> {
        let takes = {
            let hardware = self.hardware.lock();
            hardware.synced_at(ms(2 + hardware.sync_ms)) - Instant::now()
        };
        Box::pin(async move {
            assert!(content.len() < self.bytes_max, "Raft's log grows");
            let _turn = self.turn.lock().await;
            sleep(takes).await;
            if self.life.strong_count() == 0 {
                return std::future::pending().await;
            }
            let mut hardware = self.hardware.lock();
            if hardware.refuses_votes {
                return Err(io::ErrorKind::StorageFull.into());
            }
            hardware.saved = Some(content);
            Ok(())
        })
    }
}
