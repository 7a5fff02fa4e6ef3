//! Readiness as reported to systemd and to `raptormq health`.

use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::Command;

use raptormq_testkit::process::Server;
use raptormq_testkit::{TIMEOUT, free_broker_port, signal};

use crate::common::{launcher, run};

fn namesrv(home: &Path, port: u16) -> Command {
    let mut command = launcher(home).role("namesrv", &format!("bindAddress=127.0.0.1\nlistenPort={port}\n")).unwrap();
    command.env("NOTIFY_SOCKET", home.join("notify"));
    command
}

#[test]
fn systemd_is_notified_of_a_start_and_a_stop_but_not_of_a_failed_start() {
    let (home, port) = (tempfile::tempdir().unwrap(), free_broker_port());
    let systemd = UnixDatagram::bind(home.path().join("notify")).unwrap();
    systemd.set_read_timeout(Some(TIMEOUT)).unwrap();
    let notification = || {
        let mut bytes = [0; 64];
        let length = systemd.recv(&mut bytes).unwrap();
        String::from_utf8_lossy(&bytes[..length]).into_owned()
    };
    let server = Server::start(namesrv(home.path(), port));
    assert_eq!(notification(), "READY=1\n");
    assert!(!namesrv(home.path(), port).output().unwrap().status.success(), "the port is taken");
    assert_eq!(server.stop("TERM").status, Some(0));
    assert_eq!(notification(), "STOPPING=1\n");
}

#[test]
fn a_service_warns_of_data_in_a_temporary_directory() {
    let home = tempfile::tempdir().unwrap();
    for (role, setting, is_temporary) in [
        ("broker", "storePathRootDir=/tmp/store", true),
        ("broker", "storePathRootDir=/tmpstore", false),
        ("broker", "storePathCommitLog=/var/tmp/log", true),
        ("controller", "controllerStorePath=/tmp/controller", true),
        ("namesrv", "kvConfigPath=/tmp/kvConfig.json", true),
    ] {
        let mut command = launcher(home.path()).role(role, setting).unwrap();
        let stderr = command.arg("-p").env("NOTIFY_SOCKET", home.path().join("notify")).output().unwrap().stderr;
        let stderr = String::from_utf8_lossy(&stderr);
        assert_eq!(stderr.contains(&format!("{setting} is in a temporary directory")), is_temporary, "{stderr}");
    }
}

#[test]
fn health_distinguishes_ready_frozen_and_dead_servers() {
    let home = tempfile::tempdir().unwrap();
    let server = Server::start(namesrv(home.path(), free_broker_port()));
    let pid = server.id();
    let health = |timeout| {
        let ended = run(home.path(), &["health", &pid.to_string(), "--timeout", timeout]);
        (ended.status, ended.stdout + &ended.stderr)
    };
    let ready = (Some(0), format!("process {pid}: ready\n"));
    assert_eq!(health("60"), ready);
    signal(pid, "STOP").unwrap();
    assert_eq!(health("1"), (Some(1), format!("process {pid}: no response within 1 s\n")));
    signal(pid, "CONT").unwrap();
    assert_eq!(health("60"), ready);
    assert!(server.stop("KILL").stderr.contains("cannot reach systemd"));
    assert!(matches!(health("60"), (Some(1), output) if output.contains("no server found")));
}
