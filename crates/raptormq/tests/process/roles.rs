//! Starting and stopping the roles, and their startup errors.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use raptormq_testkit::process::{Exit, Server};
use raptormq_testkit::{free_broker_port, free_port_offset, skip};

use crate::common::{raptormq, run, start_role, warnings};

/// Writes a broker's file: its own port, everything else in `home`.
fn broker_conf(home: &Path, port: u16, more: &str) {
    let text =
        format!("brokerName=broker-a\nbrokerIP1=127.0.0.1\nlistenPort={port}\nmappedFileSizeCommitLog=1048576\n{more}");
    std::fs::write(home.join("broker.conf"), text).unwrap();
}

fn namesrv(home: &Path, port: u16) -> Server {
    start_role(home, "namesrv", &format!("listenPort={port}\n"))
}

fn log_of(home: &Path, role: &str) -> String {
    std::fs::read_to_string(home.join("logs/rocketmqlogs").join(format!("{role}.log"))).unwrap()
}

/// Asserts a nonzero exit code, no boot line, and one line on stderr that contains all of `parts`.
fn assert_start_failed(ended: &Exit, parts: &[&str]) {
    assert!(ended.status.is_some_and(|status| status != 0), "{ended:?}");
    assert!(!ended.stdout.contains("boot success"), "{ended:?}");
    assert_eq!(ended.stderr.lines().count(), 1, "{ended:?}");
    parts.iter().for_each(|part| assert!(ended.stderr.contains(part), "{part} in {ended:?}"));
}

#[test]
fn a_name_server_prints_its_boot_line_logs_and_ends_cleanly() {
    let home = tempfile::tempdir().unwrap();
    let port = free_broker_port();
    let server = namesrv(home.path(), port);
    assert_eq!(server.boot_line, format!("The Name Server boot success. serializeType=JSON, address 0.0.0.0:{port}"));
    assert_eq!(server.stop("TERM").status, Some(0));
    let log = log_of(home.path(), "namesrv");
    assert!(log.contains("boot success"), "{log}");
    assert!(log.trim_end().ends_with("stopped"), "the last line was flushed: {log}");
}

#[test]
fn a_broker_prints_its_boot_line_logs_and_ends_cleanly() {
    let home = tempfile::tempdir().unwrap();
    let (namesrv_port, port) = (free_broker_port(), free_broker_port());
    let names = namesrv(home.path(), namesrv_port);
    broker_conf(home.path(), port, "noSuchKey=1\n");
    let mut command = raptormq(home.path());
    command.args(["broker", "-c", "broker.conf", "-n", &format!("127.0.0.1:{namesrv_port}")]);
    let server = Server::start(command);
    assert_eq!(
        server.boot_line,
        format!(
            "The broker[broker-a, 127.0.0.1:{port}] boot success. serializeType=JSON and name server is \
             127.0.0.1:{namesrv_port}"
        )
    );
    let line = format!("admin updateBrokerConfig -b 127.0.0.1:{port} -k namesrvAddr -v 127.0.0.1:{namesrv_port}");
    let changed = run(home.path(), &Vec::from_iter(line.split(' ')));
    assert!(changed.stderr.contains("-n overrides namesrvAddr at the next start"), "{changed:?}");
    let ended = server.stop("INT");
    assert_eq!(ended.status, Some(0), "{ended:?}");
    let notice = run(home.path(), &["--version"]).stdout.lines().nth(1).map(|line| format!("warning: {line}\n"));
    assert_eq!(notice.is_some(), cfg!(debug_assertions), "only an unoptimized build says so");
    let unknown_key = "warning: broker.conf: unknown keys, ignored: noSuchKey in line 5\n";
    assert_eq!(ended.stderr, format!("{unknown_key}{}", notice.unwrap_or_default()));
    let log = log_of(home.path(), "broker");
    assert!(log.contains("noSuchKey") && log.trim_end().ends_with("stopped"), "{log}");
    assert!(!home.path().join("store/abort").exists(), "the store was closed cleanly");
    assert_eq!(names.stop("TERM").status, Some(0));
}

/// A web server that responds with 404 to the first three requests and with the list after that. Returns its address
/// and a channel that signals each request.
fn address_server(list: String) -> (SocketAddr, mpsc::Receiver<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let (sender, requests) = mpsc::channel();
    std::thread::spawn(move || {
        for (count, stream) in listener.incoming().enumerate() {
            let mut stream = stream.unwrap();
            let mut request = [0; 4096];
            let _ = stream.read(&mut request);
            let status = if count < 3 { "404 Not Found" } else { "200 OK" };
            let _ = write!(stream, "HTTP/1.1 {status}\r\n\r\n{list}");
            if sender.send(()).is_err() {
                return;
            }
        }
    });
    (address, requests)
}

#[test]
fn a_broker_logs_the_failure_and_the_result_of_its_address_server_once() {
    let home = tempfile::tempdir().unwrap();
    let (address, requests) = address_server("127.0.0.1:1".to_owned());
    broker_conf(
        home.path(),
        free_broker_port(),
        "fetchNamesrvAddrByAddressServer=true\nfetchNamesrvAddrInterval=10\nrmqAddressServerSubGroup=here\n",
    );
    let mut command = raptormq(home.path());
    command.args(["broker", &format!("-Drocketmq.namesrv.domain={address}"), "-c", "broker.conf"]);
    let server = Server::start(command);
    assert!(server.boot_line.ends_with("serializeType=JSON"), "{}", server.boot_line);
    // The broker sends the fifth request only after it has applied the response to the fourth.
    for _ in 0..5 {
        requests.recv_timeout(Duration::from_secs(60)).unwrap();
    }
    let ended = server.stop("TERM");
    assert_eq!(ended.status, Some(0), "{ended:?}");
    assert!(warnings(&ended.stderr).all(|line| line.contains("is not registered with the name server")), "{ended:?}");
    let log = log_of(home.path(), "broker");
    let failed = format!("the address server http://{address}/rocketmq/here responded with status 404");
    assert_eq!(log.matches(&failed).count(), 1, "{log}");
    let found: Vec<_> =
        log.lines().filter(|line| line.contains("name server list updated from the address server")).collect();
    assert!(matches!(found[..], [line] if line.contains("127.0.0.1:1")), "{log}");
}

#[test]
fn a_broker_logs_which_addresses_it_registers_and_why() {
    let home = tempfile::tempdir().unwrap();
    broker_conf(home.path(), free_broker_port(), "brokerIP2=localhost\n");
    let mut command = raptormq(home.path());
    command.args(["broker", "-c", "broker.conf"]);
    assert_eq!(Server::start(command).stop("TERM").status, Some(0));
    let words = "clients are told to connect to 127.0.0.1 (set by brokerIP1), slaves to localhost (set by brokerIP2)";
    let log = log_of(home.path(), "broker");
    assert!(log.contains(words), "{log}");
}

/// Name server, master and slave find each other by the name or the address `host`, and a message goes through.
fn found_by(host: &str, bind: &str) {
    let homes = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let ports = [(); 3].map(|()| free_broker_port());
    let named = |port: u16| if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let names = start_role(homes[0].path(), "namesrv", &format!("listenPort={}\nbindAddress={bind}\n", ports[0]));
    let broker = |number: usize, more: &str| {
        let text = format!(
            "brokerName=broker-a\nbrokerIP1={host}\nbrokerIP2={host}\nbindAddress={bind}\nlistenPort={}\n\
             namesrvAddr={}\nmappedFileSizeCommitLog=1048576\n{more}",
            ports[number],
            named(ports[0])
        );
        start_role(homes[number].path(), "broker", &text)
    };
    let master = broker(1, "brokerRole=SYNC_MASTER\ninSyncReplicas=2\nslaveTimeout=60000\n");
    assert!(master.boot_line.contains(&format!(", {}]", named(ports[1]))), "{}", master.boot_line);
    let slave = broker(2, "brokerRole=SLAVE\nbrokerId=1\n");
    // It is acknowledged when the slave has it.
    let sent = run(homes[0].path(), &["send", "-n", &named(ports[0]), "T", "hello"]);
    assert_eq!(sent.status, Some(0), "{host}: {sent:?}");
    for server in [slave, master, names] {
        assert_eq!(server.stop("TERM").status, Some(0), "{host}");
    }
}

#[test]
fn brokers_and_name_servers_are_found_by_domain_name() {
    found_by("localhost", "127.0.0.1");
}

#[test]
fn brokers_and_name_servers_are_found_by_ipv6() {
    if TcpListener::bind(("::1", 0)).is_err() {
        skip("this machine has no IPv6");
        return;
    }
    found_by("::1", "::1");
}

#[test]
fn standalone_serves_both_and_keeps_its_data_in_one_directory() {
    let home = tempfile::tempdir().unwrap();
    let offset = free_port_offset();
    let mut command = raptormq(home.path());
    command.args(["standalone", "--data", "here", "-o", &offset.to_string()]);
    let server = Server::start(command);
    assert!(server.boot_line.starts_with("The Name Server boot success. serializeType=JSON, address 127.0.0.1:"));
    let ended = server.stop("TERM");
    assert_eq!(ended.status, Some(0), "{ended:?}");
    assert!(ended.stdout.contains("The broker[broker-a, 127.0.0.1:"), "{ended:?}");
    let entries: Vec<_> = std::fs::read_dir(home.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(entries, ["here"]);
}

#[test]
fn an_occupied_port_is_named_and_nothing_is_left_half_started() {
    let home = tempfile::tempdir().unwrap();
    let port = free_broker_port();
    broker_conf(home.path(), port, "");
    std::fs::write(home.path().join("namesrv.conf"), format!("listenPort={port}\n")).unwrap();
    let taken = TcpListener::bind(("0.0.0.0", port)).unwrap();
    for role in ["broker", "namesrv"] {
        let ended = run(home.path(), &[role, "-c", &format!("{role}.conf")]);
        assert_start_failed(&ended, &[&port.to_string(), "listenPort"]);
    }
    drop(taken);
    assert!(!home.path().join("store/abort").exists(), "the store was not left open");
    // The error also names the VIP port, which is not in the file. Use new ports: a process that another test is
    // spawning may keep the dropped listener open for a moment.
    let port = free_broker_port();
    broker_conf(home.path(), port, "");
    let taken = TcpListener::bind(("0.0.0.0", port - 2)).unwrap();
    assert_start_failed(&run(home.path(), &["broker", "-c", "broker.conf"]), &[&(port - 2).to_string(), "listenPort"]);
    drop(taken);
    assert!(!home.path().join("store/abort").exists());
}

#[test]
fn a_store_in_use_by_another_process_is_rejected() {
    let home = tempfile::tempdir().unwrap();
    broker_conf(home.path(), free_broker_port(), "");
    let mut command = raptormq(home.path());
    command.args(["broker", "-c", "broker.conf"]);
    let first = Server::start(command);
    broker_conf(home.path(), free_broker_port(), "");
    let second = run(home.path(), &["broker", "-c", "broker.conf"]);
    let store = home.path().join("store").display().to_string();
    assert_start_failed(&second, &[&store, "storePathRootDir"]);
    assert_eq!(first.stop("TERM").status, Some(0), "the first broker kept running");
}

#[test]
fn a_store_directory_that_cannot_be_created_is_rejected() {
    let home = tempfile::tempdir().unwrap();
    std::fs::write(home.path().join("file"), "not a folder").unwrap();
    let root = home.path().join("file/store").display().to_string();
    broker_conf(home.path(), free_broker_port(), &format!("storePathRootDir={root}\n"));
    assert_start_failed(&run(home.path(), &["broker", "-c", "broker.conf"]), &[&root, "storePathRootDir"]);
}
