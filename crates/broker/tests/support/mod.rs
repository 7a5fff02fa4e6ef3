//! A separate broker for each test.
//!
//! No test may start a child process: until it has started, it holds the store locks of the other tests.
#![allow(dead_code, unreachable_pub)] // each test file uses its part
#![allow(clippy::unwrap_used)] // tests

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use raptormq_broker::RunningBroker;
use raptormq_config::{BrokerSettings, Environment};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::OffsetResponseHeader;
use raptormq_protocol::message::MessageExt;
use raptormq_remoting::{Request, Response};
use raptormq_store::clock::ManualClock;
use raptormq_store::disk::Disk;
use raptormq_store::disk::real::RealDisk;
use raptormq_store::{Clock, SystemClock};
#[allow(unused_imports, reason = "each test program uses its part")]
pub use raptormq_testkit::peer::heartbeat_request;
pub use raptormq_testkit::requests::*;
use raptormq_testkit::until_blocking;
pub use raptormq_testkit::{Peer, free_broker_port as free_port, repeat_until, until};
use tempfile::TempDir;

/// A timeout that is generous even on a busy machine.
pub const LONG: Duration = Duration::from_secs(60);

pub struct Rig {
    broker: Option<RunningBroker>,
    pub settings: BrokerSettings,
    pub directory: TempDir,
    pub disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
}

impl Rig {
    pub fn new() -> Rig {
        Rig::with(|_| ())
    }

    pub fn with(change: impl FnOnce(&mut BrokerSettings)) -> Rig {
        Rig::with_clock(Arc::new(SystemClock), change)
    }

    /// A broker that uses the given clock.
    pub fn with_clock(clock: Arc<dyn Clock>, change: impl FnOnce(&mut BrokerSettings)) -> Rig {
        Rig::with_disk(Arc::new(RealDisk), clock, |settings| {
            // Otherwise retention would depend on the other files of this machine.
            settings.store.disk_max_used_space_ratio = 100;
            change(settings);
        })
    }

    pub fn with_disk(disk: Arc<dyn Disk>, clock: Arc<dyn Clock>, change: impl FnOnce(&mut BrokerSettings)) -> Rig {
        let directory = TempDir::new().unwrap();
        let mut settings = settings(&directory);
        change(&mut settings);
        let mut rig = Rig { broker: None, settings, directory, disk, clock };
        rig.start();
        rig
    }

    /// A broker that uses the given disk.
    pub fn on(settings: BrokerSettings, disk: Arc<dyn Disk>) -> Rig {
        Rig::on_with_clock(settings, disk, Arc::new(SystemClock))
    }

    pub fn on_with_clock(settings: BrokerSettings, disk: Arc<dyn Disk>, clock: Arc<dyn Clock>) -> Rig {
        let mut rig = Rig { broker: None, settings, directory: TempDir::new().unwrap(), disk, clock };
        rig.start();
        rig
    }

    pub fn start(&mut self) {
        self.settings.settle().unwrap();
        self.broker = Some(until_blocking("the broker starts", || {
            let started = raptormq_broker::start_with(self.settings.clone(), self.disk.clone(), self.clock.clone());
            started.inspect_err(|error| {
                assert!(matches!(error, raptormq_broker::StartError::Server(_)), "{error}");
                // Another process has taken the port before the broker bound it.
                self.settings.server.listen_port = free_port();
                self.settings.store.ha_listen_port = self.settings.server.listen_port + 1;
            })
        }));
    }

    pub async fn stop(&mut self) {
        self.broker.take().unwrap().shutdown_and_release().await;
    }

    /// Stops the broker, if it is running, without a final flush, and waits for its threads.
    pub fn kill(&mut self) {
        if let Some(broker) = self.broker.take() {
            broker.kill();
        }
    }

    /// Waits for a round of all background work; see [`raptormq_broker::settle`].
    pub async fn settle(&self) {
        self.broker().settle().await;
    }

    pub fn store_path(&self, name: &str) -> std::path::PathBuf {
        self.directory.path().join("store").join(name)
    }

    pub fn is_running(&self) -> bool {
        self.broker.is_some()
    }

    pub async fn restart(&mut self) {
        self.stop().await;
        self.start();
    }

    /// Does what the binary does once an operator has told a slave to save its store.
    pub async fn start_over(&mut self) {
        tokio::time::timeout(LONG, self.broker().until_told_to_start_over()).await.unwrap();
        self.restart_as_told().await;
    }

    /// Like [`Rig::start_over`], but returns at once if the broker has not asked for that.
    pub async fn start_over_if_told(&mut self) {
        if self.broker.as_ref().and_then(|broker| broker.until_told_to_start_over().now_or_never()).is_some() {
            self.restart_as_told().await;
        }
    }

    async fn restart_as_told(&mut self) {
        self.settings = self.broker.take().unwrap().stop_to_start_over().await;
        self.start();
    }

    pub fn broker(&self) -> &RunningBroker {
        self.broker.as_ref().unwrap()
    }

    pub fn addr(&self) -> String {
        loopback(self.settings.server.listen_port)
    }

    pub fn peer(&self) -> Peer {
        Peer::new(self.addr())
    }

    pub fn vip_peer(&self) -> Peer {
        Peer::new(loopback(self.settings.server.listen_port - 2))
    }

    /// The content of a persisted metadata file.
    pub fn persisted(&self, name: &str) -> String {
        std::fs::read_to_string(self.directory.path().join("store/config").join(name)).unwrap_or_default()
    }
}

pub fn settings(directory: &TempDir) -> BrokerSettings {
    let mut settings = BrokerSettings::new(&Environment::default());
    settings.server.listen_port = free_port();
    settings.server.io_threads = 2;
    settings.broker.broker_name = "broker-a".into();
    settings.store.store_path_root_dir = directory.path().join("store").to_str().unwrap().into();
    settings.store.flush_disk_type = raptormq_config::FlushDiskType::AsyncFlush;
    settings.store.mapped_file_size_commit_log = 16 << 20;
    settings.store.max_hash_slot_num = 1000;
    settings.store.max_index_num = 4000;
    settings
}

/// Undoes the `ASYNC_FLUSH` of [`settings`], for a test that `docs/concepts/guarantees.md` names.
pub fn with_default_flush(settings: &mut BrokerSettings) {
    settings.store.flush_disk_type = BrokerSettings::new(&Environment::default()).store.flush_disk_type;
}

/// A clock that starts at the current time and only advances when the test moves it.
pub fn still_clock() -> Arc<ManualClock> {
    Arc::new(ManualClock::new(SystemClock.now_ms()))
}

pub fn loopback(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

/// Like `cp -a`, it keeps the modification times.
pub fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let copy = to.join(entry.file_name());
        match entry.path().is_dir() {
            true => copy_directory(&entry.path(), &copy),
            false => drop(std::fs::copy(entry.path(), &copy).unwrap()),
        }
        std::fs::File::open(copy).unwrap().set_modified(entry.metadata().unwrap().modified().unwrap()).unwrap();
    }
}

pub fn messages(response: &Response) -> Vec<MessageExt> {
    MessageExt::decode_all(&response.body, 8 << 20).unwrap()
}

pub fn bodies(response: &Response) -> Vec<String> {
    messages(response).iter().map(|message| String::from_utf8_lossy(&message.body).into_owned()).collect()
}

/// The offset in a response.
pub fn offset(response: &Response) -> i64 {
    assert_eq!(response.code, ResponseCode::SUCCESS, "{:?}", response.remark);
    response.header::<OffsetResponseHeader>().unwrap().offset
}

#[track_caller]
pub fn assert_rejected(response: &Response, code: ResponseCode, remark: &str) {
    assert_eq!((response.code, response.remark.as_deref().unwrap_or_default()), (code, remark));
}

/// Makes a slave the master by hand.
pub async fn promote(slave: &Rig) -> Peer {
    let peer = slave.peer();
    let request = Request::new(RequestCode::UPDATE_BROKER_CONFIG).body("brokerRole=ASYNC_MASTER\nbrokerId=0");
    let response = peer.call(request).await;
    assert!(response.is_success(), "{:?}", response.remark);
    until("it is the master", async || peer.runtime().await["brokerActive"] == "true").await;
    peer
}
