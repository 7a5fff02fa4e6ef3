//! The proxy as a process: alone, with a broker, and in standalone.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;

use raptormq_testkit::process::Server;
use raptormq_testkit::{TIMEOUT, free_broker_port, free_port_offset, until_blocking};

use crate::common::{raptormq, run, script, standalone_with};

/// Writes `conf/rmq-proxy.json` with free ports, and returns the gRPC port. The remoting port is the next one.
fn configure(home: &Path, more: &str) -> u16 {
    let port = free_broker_port();
    let keys = format!(r#"{{"grpcServerPort": {port}, "remotingListenPort": {}, {more}}}"#, port + 1);
    raptormq_config::file::rewrite(&home.join("conf/rmq-proxy.json"), keys.as_bytes()).unwrap();
    port
}

fn speaks_plain_http2(port: u16) -> bool {
    const SETTINGS: u8 = 4;
    let (mut stream, mut head) = (TcpStream::connect(("127.0.0.1", port)).unwrap(), [0; 9]);
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").unwrap();
    stream.read_exact(&mut head).is_ok() && head[3] == SETTINGS
}

#[test]
fn mqproxy_starts_before_its_name_server_and_is_not_ready() {
    let (home, metrics) = (tempfile::tempdir().unwrap(), free_broker_port());
    let port =
        configure(home.path(), &format!(r#""metricsExporterType": "PROM", "metricsPromExporterPort": {metrics}"#));
    let mut command = script(home.path(), "mqproxy");
    command.env("RMQ_PROXY_HOME", home.path()).env("NAMESRV_ADDR", format!("127.0.0.1:{}", free_broker_port()));
    let server = Server::start(command);
    assert!(server.boot_line.ends_with(" rocketmq-proxy startup successfully"));
    assert!(speaks_plain_http2(port) && speaks_plain_http2(port + 1));
    let get = |path| minreq::get(format!("http://127.0.0.1:{metrics}/{path}")).with_timeout(60).send().unwrap();
    assert_eq!((get("healthz").status_code, get("readyz").status_code), (200, 503));
    assert!(get("metrics").as_str().unwrap().contains(r#"proxy_mode="cluster""#));
    let checks = get("metrics?name[]=raptormq_health_check");
    assert!(checks.as_str().unwrap().ends_with("node_type=\"proxy\"} 0\n"), "{checks:?}");
    until_blocking("/readyz gives the reason", || get("readyz").as_str().unwrap().contains("no name server responds"));
    let ended = server.stop("TERM");
    assert_eq!(ended.status, Some(0));
    assert!(ended.stderr.contains("the proxy is not ready: no name server responds"), "{}", ended.stderr);
}

#[test]
fn the_proxy_of_a_broker_has_its_tls_mode_and_logs_both_boot_lines() {
    let home = tempfile::tempdir().unwrap();
    let port = configure(home.path(), "");
    let conf =
        format!("listenPort={}\nbrokerName=mine\nbrokerIP1=127.0.0.1\ntls.server.mode=enforcing", free_broker_port());
    fs::write(home.path().join("b.conf"), conf).unwrap();
    let mut command = script(home.path(), "mqbroker");
    command.args(["-c", "b.conf", "--enable-proxy", "-pc", "conf/rmq-proxy.json"]);
    let server = Server::start(command);
    assert!(!speaks_plain_http2(port));
    assert_eq!(server.stop("TERM").status, Some(0));
    let log = fs::read_to_string(home.path().join("logs/rocketmqlogs/proxy.log")).unwrap();
    assert!(log.contains("The broker[mine, ") && log.contains("rocketmq-proxy startup successfully"), "{log}");
    assert!(home.path().join("store").exists() && !home.path().join("store/abort").exists());
}

#[test]
fn a_local_proxy_warns_if_other_brokers_would_reject_it() {
    let home = tempfile::tempdir().unwrap();
    let inner = r#"innerClientAuthenticationCredentials={"accessKey":"servers","secretKey":"password"}"#;
    for (keys, warns) in [
        (["", ""], false),
        (["aclEnable=true", ""], true),
        (["authenticationEnabled=true", ""], true),
        (["aclEnable=true", inner], false),
    ] {
        let conf = format!("rocketmqHome={}\n{}", home.path().display(), keys.join("\n"));
        fs::write(home.path().join("b.conf"), conf).unwrap();
        let ended = run(home.path(), &["proxy", "-pm", "local", "-bc", "b.conf", "-p"]);
        assert_eq!((ended.status, ended.stderr.contains("its unsigned requests")), (Some(0), warns), "{ended:?}");
    }
}

#[test]
fn a_proxys_startup_errors_are_one_line() {
    let (home, namesrv) = (tempfile::tempdir().unwrap(), format!("127.0.0.1:{}", free_broker_port()));
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = format!(r#""remotingListenPort": {}"#, taken.local_addr().unwrap().port());
    for (words, keys, expected) in [
        (["-pm", "cluster"], "", "NamesrvAddr is not configured"),
        (["-pm", "remote"], "", "use 'local' or 'cluster'"),
        (["-pc", "missing.json"], "", "missing.json"),
        (["-bc", "missing.conf"], r#""proxyMode": "local""#, "missing.conf"),
        (["-n", &namesrv], r#""tlsCertPath": "missing.crt""#, "tlsCertPath=missing.crt"),
        (["-n", &namesrv], &taken, "stop it or set remotingListenPort"),
    ] {
        configure(home.path(), keys);
        let ended = run(home.path(), &["proxy", words[0], words[1]]);
        assert!(
            ended.status == Some(1) && ended.stderr.contains(expected) && ended.stderr.lines().count() == 1,
            "{ended:?}"
        );
    }
}

#[test]
fn standalone_starts_without_a_default_port_that_is_in_use() {
    let (home, offset) = (tempfile::tempdir().unwrap(), free_port_offset());
    let _taken = TcpListener::bind(("127.0.0.1", 8081 + offset)).unwrap();
    let mut command = raptormq(home.path());
    command.args(["standalone", "-o", &offset.to_string()]);
    let server = Server::start(command);
    assert!(server.line_with("The proxy has no gRPC port").contains("another process listens there"));
    assert!(server.line_with("gRPC clients").ends_with(&format!("=127.0.0.1:{}", 8080 + offset)));
    assert!(speaks_plain_http2(8080 + offset));
}

#[test]
fn standalone_accepts_a_configuration_file_for_its_proxy() {
    let home = tempfile::tempdir().unwrap();
    let port = configure(home.path(), "");
    let _server = standalone_with(home.path(), &["-pc", "conf/rmq-proxy.json"]);
    assert!(speaks_plain_http2(port));
}
