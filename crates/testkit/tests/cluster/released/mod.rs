//! The stores and configuration files of earlier releases (`golden/released`) open without loss.

mod brokers;
mod features;
mod fixtures;
mod standby;
mod topics;

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use raptormq_broker::RunningBroker;
use raptormq_config::{BrokerSettings, Environment, NamesrvSettings, Properties};
use raptormq_namesrv::RunningNamesrv;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::route::TopicRouteData;
use raptormq_remoting::{Request, Response};
use raptormq_store::disk::Disk as _;
use raptormq_store::disk::read_only::ReadOnlyDisk;
use raptormq_store::disk::real::RealDisk;
use raptormq_store::{Clock, Offline, StoreOptions, SystemClock};
use raptormq_testkit::peer::Pulled;
use raptormq_testkit::{Peer, free_broker_port, until};
use serde_json::{Value, json};
use tempfile::TempDir;

use self::fixtures::{Fixture, fixtures};

const MINUTE_MS: i64 = 60_000;
const YEAR_MS: i64 = 365 * 24 * 60 * MINUTE_MS;

#[tokio::test]
async fn a_store_that_a_release_stopped_opens_intact() {
    every_release_opens("stopped").await;
}

#[tokio::test]
async fn a_store_of_a_release_that_was_killed_opens_intact() {
    every_release_opens("killed").await;
}

async fn every_release_opens(case: &str) {
    for fixture in fixtures(case) {
        println!("{fixture}, as a copy");
        assert_opens_intact(&Home::copy_of(fixture)).await;
        println!("{fixture}, upgraded in place");
        let home = Home::copy_of(fixture);
        home.stamp();
        assert_opens_intact(&home).await;
    }
}

async fn assert_opens_intact(home: &Home) {
    let recording = &home.recording;
    check_store(home.directory.path());
    let namesrv = home.namesrv();
    assert_recorded_responses(&Peer::new(namesrv.local_addr().to_string()), &recording["namesrv"]).await;
    let (broker, peer) = home.broker(&namesrv, MINUTE_MS);
    assert_recorded_responses(&peer, &recording["broker"]).await;
    if let Some(first) = recording.get("firstTerm") {
        let response = peer.ok(request(&first["request"]).body(r#""report""#)).await;
        let report: Value = serde_json::from_slice(&response.body).unwrap();
        assert!(includes(&report["history"]["terms"][0], &first["term"]), "recorded {first}\nfound {report}");
    }
    if let Some(route) = recording.get("drainedRoute") {
        assert_is_read_only(&Peer::new(namesrv.local_addr().to_string()), route).await;
    }
    broker.shutdown().await;

    let (broker, peer) = home.broker(&namesrv, 10 * YEAR_MS);
    comes_last(&peer, &recording["pullDelayed"], "two hours later").await;
    peer.ok(request(&recording["commit"])).await;
    comes_last(&peer, &recording["pullCommitted"], "open").await;
    broker.shutdown().await;
    namesrv.shutdown().await;
    check_store(home.directory.path());
}

/// Every message byte for byte, by offset and by key; consumer offsets, topics, groups, accounts.
async fn assert_recorded_responses(peer: &Peer, steps: &Value) {
    for step in steps.as_array().unwrap() {
        assert_recorded_response(&peer.call(request(&step["request"])).await, step);
    }
}

fn assert_recorded_response(response: &Response, step: &Value) {
    let found = json!({
        "request": step["request"],
        "code": response.code.0,
        "fields": response.fields.iter().collect::<Value>(),
        "hex": response.body.iter().map(|byte| format!("{byte:02x}")).collect::<String>(),
        "json": serde_json::from_slice::<Value>(&response.body).ok(),
    });
    assert!(includes(&found, step), "recorded {step}\nfound {found}\n{:?}", response.remark);
}

/// A later release may add fields.
fn includes(found: &Value, recorded: &Value) -> bool {
    match recorded {
        Value::Object(fields) => fields.iter().all(|(key, value)| includes(&found[key], value)),
        Value::Array(items) => found.as_array().is_some_and(|found| {
            found.len() == items.len() && found.iter().zip(items).all(|(found, item)| includes(found, item))
        }),
        _ => found == recorded,
    }
}

async fn assert_is_read_only(namesrv: &Peer, route: &Value) {
    let found = until("a route", async || Some(namesrv.call(request(route)).await).filter(Response::is_success)).await;
    let route: TopicRouteData = raptormq_protocol::json::from_slice(&found.body).unwrap();
    assert_eq!(route.queue_datas[0].perm, 4, "the broker is still drained");
}

/// Waits until a pull returns this message, which must be the last one.
async fn comes_last(peer: &Peer, pull: &Value, text: &str) {
    let pulled = until(&format!("the message {text:?}"), async || {
        Some(Pulled::of(peer.call(request(pull)).await)).filter(|pulled| pulled.code != ResponseCode::PULL_NOT_FOUND)
    })
    .await;
    assert_eq!(pulled.texts(), [text], "{pulled:?}");
    assert_eq!(pulled.header.next_begin_offset, pulled.header.max_offset, "more messages follow {text:?}");
}

fn request(recorded: &Value) -> Request {
    let request = Request::new(RequestCode(recorded["code"].as_i64().unwrap().try_into().unwrap()));
    let request = request.body(recorded["body"].as_str().unwrap_or_default().to_owned());
    let fields = recorded["extFields"].as_object().unwrap().iter();
    fields.fold(request, |request, (key, value)| request.field(key, value.as_str().unwrap()))
}

/// A copy of the directory in which a release ran.
struct Home {
    directory: TempDir,
    recording: Value,
}

impl Home {
    fn copy_of(fixture: &Fixture) -> Home {
        let recording: Value = serde_json::from_slice(&fixture.files[Path::new("answers.json")]).unwrap();
        let directory = tempfile::tempdir().unwrap();
        for name in recording["folders"].as_array().unwrap().iter().map(|name| name.as_str().unwrap()) {
            fs::create_dir_all(directory.path().join(name)).unwrap();
        }
        for (path, content) in &fixture.files {
            if let Ok(name) = path.strip_prefix("home") {
                fs::write(directory.path().join(name), content).unwrap();
            }
        }
        for (name, sparse) in recording["sparseFiles"].as_object().into_iter().flatten() {
            let file = fs::File::create(directory.path().join(name)).unwrap();
            file.set_len(sparse["length"].as_u64().unwrap()).unwrap();
            for (at, hex) in sparse["hex"].as_object().unwrap() {
                let digits = hex.as_str().unwrap().as_bytes().chunks(2).map(|pair| str::from_utf8(pair).unwrap());
                let bytes: Vec<u8> = digits.map(|pair| u8::from_str_radix(pair, 16).unwrap()).collect();
                file.write_all_at(&bytes, at.parse().unwrap()).unwrap();
            }
        }
        Home { directory, recording }
    }

    /// Makes the copy look like the original directory. `raptormq.queues` is trusted only if it has the change times of
    /// these three paths (`docs/internals/formats.md`).
    fn stamp(&self) {
        let store = self.directory.path().join("store");
        let file = fs::File::options().write(true).open(store.join("raptormq.queues")).unwrap();
        for (at, name) in [(16, "."), (24, "consumequeue"), (32, "lock")] {
            file.write_all_at(&RealDisk.changed_at(&store.join(name)).unwrap().unwrap().to_be_bytes(), at).unwrap();
        }
    }

    fn namesrv(&self) -> RunningNamesrv {
        let (environment, properties) = conf(self.directory.path(), "namesrv.conf");
        let mut settings = NamesrvSettings::new(&environment);
        assert_eq!(settings.load(&properties).unwrap().lines().next(), None);
        assert!(settings.namesrv.order_message_enable, "set by an admin request");
        settings.server.listen_port = 0;
        raptormq_namesrv::start(settings, Arc::new(|| SystemClock.now_ms())).unwrap()
    }

    /// Starts the broker with its clock at `later_ms` after the recording.
    fn broker(&self, namesrv: &RunningNamesrv, later_ms: i64) -> (RunningBroker, Peer) {
        let mut settings = broker_settings(self.directory.path());
        assert_eq!(settings.broker.transaction_check_max, 7, "set by an admin request");
        settings.broker.namesrv_addr = namesrv.local_addr().to_string();
        self.start(settings, later_ms)
    }

    fn start(&self, mut settings: BrokerSettings, later_ms: i64) -> (RunningBroker, Peer) {
        let port = free_broker_port();
        (settings.server.listen_port, settings.broker.listen_port) = (port, port);
        settings.store.ha_listen_port = port + 1;
        settings.settle().unwrap();
        let clock = Shifted { by_ms: self.recording["recordedMs"].as_i64().unwrap() + later_ms - SystemClock.now_ms() };
        let broker = raptormq_broker::start_with(settings, Arc::new(RealDisk), Arc::new(clock)).unwrap();
        (broker, Peer::new(format!("127.0.0.1:{port}")))
    }
}

fn conf(home: &Path, name: &str) -> (Environment, Properties) {
    let path = home.join("conf").join(name);
    let home = home.to_str().unwrap().to_owned();
    let environment = Environment { rocketmq_home: home.clone(), home, ..Environment::default() };
    (environment, Properties::parse(&path, &fs::read(&path).unwrap()).unwrap())
}

fn broker_settings(home: &Path) -> BrokerSettings {
    let (environment, properties) = conf(home, "broker.conf");
    let mut settings = BrokerSettings::new(&environment);
    assert_eq!(settings.load(&properties).unwrap().lines().next(), None);
    settings
}

fn check_store(home: &Path) {
    let options = StoreOptions { index_slots: 16, ..StoreOptions::new(home.join("store")) };
    let store = Offline::open(options, Arc::new(ReadOnlyDisk(RealDisk))).unwrap();
    store.check(&mut |finding| assert!(finding.is_repaired, "{finding:?}")).unwrap();
}

struct Shifted {
    by_ms: i64,
}

impl Clock for Shifted {
    fn now_ms(&self) -> i64 {
        SystemClock.now_ms() + self.by_ms
    }
}
