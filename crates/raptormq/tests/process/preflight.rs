//! `raptormq doctor` and the start of a broker accept, reject and warn of the same things.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use raptormq_protocol::code::RequestCode;
use raptormq_remoting::Request;
use raptormq_testkit::peer::send_header;
use raptormq_testkit::process::Server;
use raptormq_testkit::{Peer, free_broker_port, until_blocking};

use crate::common::{raptormq, run};

const USERS: &str = r#"authenticationEnabled=true
    innerClientAuthenticationCredentials={"accessKey":"servers","secretKey":"hush-inner"}"#;

/// Lines of the configuration, files with their contents, and a text that doctor and the start must both print.
type Case<'a> = (&'a str, &'a [(&'a str, &'a str)], &'a str);

/// The home directory of a broker.
struct Site {
    home: tempfile::TempDir,
    port: u16,
}

impl Site {
    fn new(lines: &str, files: &[(&str, &str)]) -> Site {
        let site = Site { home: tempfile::tempdir().unwrap(), port: free_broker_port() };
        for (name, text) in files {
            let path = site.home.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        site.configure(lines);
        site
    }

    /// `PORT` is replaced with the broker's port.
    fn configure(&self, lines: &str) {
        let usual = "brokerName=b\nbrokerIP1=127.0.0.1\nbrokerIP2=127.0.0.1\nbindAddress=127.0.0.1\nlistenPort=PORT\n\
                     mappedFileSizeCommitLog=1048576\nmaxHashSlotNum=100\nmaxIndexNum=400";
        let key = |line: &str| line.split('=').next().map(str::to_owned);
        let usual = usual.lines().filter(|usual| lines.lines().all(|line| key(line) != key(usual)));
        let text = usual.chain(lines.lines()).collect::<Vec<_>>().join("\n");
        fs::write(self.home.path().join("broker.conf"), text.replace("=PORT", &format!("={}", self.port))).unwrap();
    }

    fn start(&self) -> Server {
        let mut command = raptormq(self.home.path());
        command.args(["broker", "-c", "broker.conf"]);
        Server::start(command)
    }

    fn doctor(&self) -> String {
        let output = run(self.home.path(), &["doctor", "-c", "broker.conf"]).stdout;
        assert!(!output.contains("hush"), "{output}");
        output
    }

    /// The same, while no broker runs that could change files.
    fn doctor_without_changes(&self) -> String {
        let before = tree(self.home.path());
        let output = self.doctor();
        assert_eq!(tree(self.home.path()), before, "{output}");
        output
    }

    fn assert_start_fails(&self, text: &str) {
        let ended = run(self.home.path(), &["broker", "-c", "broker.conf"]);
        assert!(ended.status == Some(255) && ended.stderr.contains(text), "{text}: {ended:?}");
    }
}

/// Each file and directory, with the time of its last change.
fn tree(path: &Path) -> BTreeMap<PathBuf, (i64, i64)> {
    let data = path.metadata().unwrap();
    let children = path.read_dir().into_iter().flatten().flat_map(|entry| tree(&entry.unwrap().path()));
    children.chain([(path.to_owned(), (data.ctime(), data.ctime_nsec()))]).collect()
}

fn has(output: &str, beginning: &str, text: &str) -> bool {
    output.lines().any(|line| line.starts_with(beginning) && line.contains(text))
}

/// Whether doctor predicts that the start fails.
fn rejects(output: &str, text: &str) -> bool {
    has(output, "FAIL  configuration", text) || has(output, "FAIL  port", text)
}

fn dledger(port: u16) -> String {
    format!("enableDLegerCommitLog=true\ndLegerGroup=b\ndLegerSelfId=n0\ndLegerPeers=n0-127.0.0.1:{port}")
}

#[test]
fn doctor_rejects_every_configuration_that_fails_to_start() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (taken, member) = (listener.local_addr().unwrap().port(), dledger(free_broker_port()));
    let cases: &[Case<'_>] = &[
        (
            "authenticationEnabled=true\ninitAuthenticationUser={username:a,password:hush}",
            &[],
            "initAuthenticationUser",
        ),
        ("innerClientAuthenticationCredentials=hush", &[], "innerClientAuthenticationCredentials"),
        (USERS, &[("store/config/auth.json", "{\"users\":[{")], "auth.json"),
        (USERS, &[("store/config/users/CURRENT", "x")], "RocksDB"),
        ("migrateAuthFromV1Enabled=true\nauthenticationEnabled=true", &[], "ROCKETMQ_HOME"),
        ("aclEnable=true\nrocketmqHome=.", &[("conf/plain_acl.yml", "accounts: [")], "plain_acl.yml"),
        ("", &[("store/config/topics.json", "{")], "topics.json"),
        ("", &[("store/config/consumerOffset.json", "{")], "consumerOffset.json"),
        ("", &[("store/config/consumerOrderInfo.json", "{")], "consumerOrderInfo.json"),
        ("", &[("store/config/topics/CURRENT", "x")], "raptormq store import"),
        ("", &[("store/commitlog/00000000000000000000", "too short")], "00000000000000000000"),
        ("", &[("store/abort/file", "x")], "abort"),
        ("", &[("store", "a file")], "store"),
        ("messageDelayLevel=soon", &[], "soon"),
        ("haBindAddress=here", &[], "haBindAddress"),
        ("haBindAddress=192.0.2.77", &[], "192.0.2.77"),
        ("haListenPort=PORT", &[], "haListenPort"),
        (&format!("haListenPort={taken}"), &[], "haListenPort"),
        ("metricsExporterType=PROM\nmetricsPromExporterPort=PORT", &[], "listenPort"),
        (&dledger(taken), &[], "dLegerPeers"),
        (&member, &[("store/raptormq.group", "damaged")], "raptormq.group"),
        (&member, &[("store/raptormq.fence", "damaged")], "raptormq.fence"),
    ];
    for (lines, files, text) in cases {
        let site = Site::new(lines, files);
        let output = site.doctor_without_changes();
        assert!(rejects(&output, text), "{lines} {files:?}: {output}");
        site.assert_start_fails(text);
    }
}

#[test]
fn doctor_gives_the_warnings_of_the_start() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = listener.local_addr().unwrap().port();
    let cases: &[Case<'_>] = &[
        ("authenticationEnabled=true", &[], "there is no user"),
        ("metricsExporterType=PROMETHEUS", &[], "PROMETHEUS"),
        ("", &[("store/future/data", "x"), ("store/timerwheel.52", "x")], "does not read: future;"),
        ("timerRocksDBEnable=true\ntimerStopEnqueue=true", &[], "timerStopEnqueue=true is ignored"),
        ("diskMaxUsedSpaceRatio=95.0\ndeleteWhen=24\nstoreType=defaultRocksDB", &[], "95.0 is read as 95"),
        // The resolver rejects this name without a query.
        ("brokerIP1=1..2", &[], "brokerIP1=1..2 cannot be resolved here"),
        (&format!("metricsExporterType=PROM\nmetricsPromExporterPort={taken}"), &[], "without metrics"),
        ("", &[("store/config/topics.json", "{"), ("store/config/topics.json.bak", "{}")], "topics.json.bak is used"),
    ];
    for (lines, files, text) in cases {
        let site = Site::new(lines, files);
        let output = site.doctor_without_changes();
        assert!(has(&output, "WARN  configuration", text) && !rejects(&output, ""), "{lines}: {output}");
        let ended = site.start().stop("TERM");
        assert!(ended.stderr.contains(text), "{text}: {ended:?}");
        assert!(!rejects(&site.doctor_without_changes(), ""), "{lines}");
    }
}

#[test]
fn a_sync_master_without_a_slave_is_told_what_to_set() {
    let site = Site::new("brokerRole=SYNC_MASTER\nbrokerIP1=0.0.0.0", &[]);
    assert!(has(&site.doctor(), "WARN  replication", "inSyncReplicas=1"));
    let ended = site.start().stop("TERM");
    assert!(ended.stderr.contains("brokerIP1=0.0.0.0") && !ended.stderr.contains("inSyncReplicas"), "{ended:?}");
    let log = fs::read_to_string(site.home.path().join("logs/rocketmqlogs/broker.log")).unwrap();
    assert!(log.contains("set inSyncReplicas=1"), "{log}");
    assert!(log.lines().all(|line| line.contains(&format!(" b:{}/", site.port))), "{log}");
    site.configure("brokerRole=SYNC_MASTER\ninSyncReplicas=1");
    let report = site.doctor();
    assert!(!has(&report, "WARN  replication", "inSyncReplicas"));
    assert!(has(&report, "WARN  safety", "inSyncReplicas=1 is less safe"));
}

#[test]
fn doctor_rejects_an_invalid_log_level() {
    let site = Site::new("", &[]);
    for program in ["doctor", "broker"] {
        let mut command = raptormq(site.home.path());
        let output = command.env("ROCKETMQ_LOG_LEVEL", "a=b=c").args([program, "-c", "broker.conf"]).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(!output.status.success() && text.contains("ROCKETMQ_LOG_LEVEL=a=b=c"), "{text}");
    }
}

#[tokio::test]
async fn doctor_checks_an_edited_file_against_the_running_broker() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = listener.local_addr().unwrap().port();
    let metrics = format!("metricsExporterType=PROM\nmetricsPromExporterPort={}", free_broker_port());
    let site = Site::new(&metrics, &[]);
    let _broker = site.start();
    Peer::new(format!("127.0.0.1:{}", site.port)).send("TBW102", 0, "x").await;
    let output = site.doctor();
    assert!(!rejects(&output, "") && !has(&output, "WARN  configuration", ""), "{output}");
    for (lines, text) in [
        ("mappedFileSizeCommitLog=2097152", "mappedFileSizeCommitLog"),
        (&format!("haListenPort={taken}"), "haListenPort"),
        (&format!("listenPort={}", free_broker_port()), "is in use"),
    ] {
        site.configure(lines);
        let output = site.doctor();
        assert!(rejects(&output, text), "{lines}: {output}");
    }
    site.assert_start_fails("is in use");
}

#[test]
fn doctor_prints_the_health_checks_without_a_metrics_port() {
    let master = Site::new(&format!("{USERS}\nhaSharedSecret=hush-of-the-master"), &[]);
    let follows = format!("brokerRole=SLAVE\nbrokerId=1\nhaMasterAddress=127.0.0.1:{}", master.port + 1);
    let slave = Site::new(&format!("{USERS}\n{follows}\nhaSharedSecret=hush-of-the-slave"), &[]);
    let _brokers = (master.start(), slave.start());
    let output = master.doctor();
    assert!(has(&output, "ok    health", "role: master") && !has(&output, "FAIL  health", ""), "{output}");
    let output = slave.doctor();
    assert!(has(&output, "FAIL  health", "replication") && output.contains("same haSharedSecret"), "{output}");

    let second = Site::new(&format!("{USERS}\n{follows}\nhaSharedSecret=hush-of-the-master"), &[]);
    let _broker = second.start();
    until_blocking("replication is healthy", || {
        let output = second.doctor();
        if has(&output, "ok    health", "replication") { Ok(()) } else { Err(output) }
    });
}

#[tokio::test]
async fn acl_enable_beside_users_is_ignored_with_a_warning() {
    let accounts = "globalWhiteRemoteAddresses: [127.0.0.1]\naccounts: [{accessKey: legacy, secretKey: hush-account, admin: true}]";
    let site = Site::new(&format!("{USERS}\naclEnable=true\nrocketmqHome=."), &[("conf/plain_acl.yml", accounts)]);
    assert!(has(&site.doctor(), "WARN  configuration", "aclEnable=true is ignored"));
    let (broker, address) = (site.start(), format!("127.0.0.1:{}", site.port));
    let send = Request::new(RequestCode::SEND_MESSAGE_V2).header(&send_header("g", "TBW102")).body("x");
    assert!(!Peer::new(&address).call(send).await.is_success(), "the address allow list is ignored");
    for (name, secret, is_accepted) in [("legacy", "hush-account", false), ("servers", "hush-inner", true)] {
        let builder = raptormq_client::Client::builder().namesrv("").credentials(name, secret);
        let client = builder.lazy().connect().await.unwrap();
        assert_eq!(client.admin().runtime_info(&address).await.is_ok(), is_accepted, "{name}");
    }
    let warnings = broker.stop("TERM").stderr;
    assert!(warnings.contains("aclEnable=true is ignored"), "{warnings}");
}
