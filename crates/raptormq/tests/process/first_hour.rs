//! Typical first steps and mistakes of new users, and the messages that they get.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};

use raptormq_testkit::process::{self, Process, Server};
use raptormq_testkit::{TIMEOUT, free_broker_port, free_port_offset, skip, until_blocking};

use crate::common::{raptormq, run, script, standalone, standalone_with, warnings};

/// A broker whose file begins with `lines`, and its port.
fn broker(home: &Path, lines: &str) -> (Command, u16) {
    let port = free_broker_port();
    let own = format!("listenPort={port}\nbindAddress=127.0.0.1\nmappedFileSizeCommitLog=1048576\nbrokerName=b\n");
    fs::write(home.join("b.conf"), format!("{lines}\n{own}")).unwrap();
    let mut command = raptormq(home);
    command.args(["broker", "-c", "b.conf"]);
    (command, port)
}

#[test]
fn a_broker_reports_its_registration_with_each_name_server() {
    let home = tempfile::tempdir().unwrap();
    let ((_cluster, living), dead) = (standalone(home.path()), format!("127.0.0.1:{}", free_broker_port()));
    let (mut command, _) = broker(home.path(), &format!("brokerIP1=127.0.0.1\nnamesrvAddr={dead}, {living}"));
    command.args(["-Drocketmq.zone=east", "-Drocketmq.serialize.type=ROCKETMQ"]);
    let server = Server::start(command);
    assert!(server.boot_line.ends_with(&format!("ROCKETMQ and name server is {dead};{living}")));
    let route = || run(home.path(), &["admin", "topicRoute", "-t", "b", "-n", &living]).stdout;
    until_blocking("the route has its zone", || route().contains("east"));
    let stderr = server.stop("TERM").stderr;
    assert!(
        stderr.contains(&dead) && stderr.contains("start mqnamesrv there") && warnings(&stderr).count() == 1,
        "{stderr}"
    );
    let log = fs::read_to_string(home.path().join("logs/rocketmqlogs/broker.log")).unwrap();
    assert!(
        log.contains(&format!("name server {dead}: not registered"))
            && log.contains(&format!("name server {living}: "))
    );
}

#[test]
fn a_broker_without_log_directory_and_name_server_warns_and_serves() {
    let home = tempfile::tempdir().unwrap();
    fs::write(home.path().join("logs"), "a file where the folder should be").unwrap();
    let (command, port) = broker(home.path(), "brokerIP1=203.0.113.7");
    let server = Server::start(command);
    let mut grpc = TcpStream::connect(("127.0.0.1", port)).unwrap();
    grpc.set_read_timeout(Some(TIMEOUT)).unwrap();
    grpc.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").unwrap();
    assert_eq!(grpc.read(&mut [0]).unwrap_or_default(), 0);
    let stderr = server.stop("TERM").stderr;
    for words in ["logging to stderr", "no name server is configured", "not a local address", "a gRPC client"] {
        assert!(stderr.contains(words), "{words} in {stderr}");
    }
}

#[test]
fn a_failed_start_names_the_line_or_the_port() {
    let home = tempfile::tempdir().unwrap();
    for line in ["haBindAddress=here", "messageDelayLevel=1x"] {
        let stderr = process::run(&mut broker(home.path(), line).0).stderr;
        assert!(stderr.starts_with("mqbroker: b.conf line 1: ") && stderr.lines().count() == 1, "{stderr}");
    }
    let (mut command, port) = broker(home.path(), "");
    let _taken = TcpListener::bind(("127.0.0.1", port - 2)).unwrap();
    let stderr = process::run(&mut command).stderr;
    assert!(stderr.contains(&format!(":{}: ", port - 2)) && stderr.contains("VIP port, listenPort - 2"), "{stderr}");
}

#[test]
fn a_signal_interrupts_a_slow_start() {
    use rustix::fs::{Mode, OFlags};
    let home = tempfile::tempdir().unwrap();
    // It reads its certificate from a pipe, into which nothing is written.
    let pipe = home.path().join("pipe");
    assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let (mut command, _) = broker(home.path(), "tls.server.certPath=~/pipe\ntls.server.keyPath=~/pipe");
    let starting = Process::start(command.stdout(Stdio::piped()).stderr(Stdio::piped()));
    let _open =
        until_blocking("it reads", || rustix::fs::open(&pipe, OFlags::WRONLY | OFlags::NONBLOCK, Mode::empty()).ok());
    starting.signal("TERM");
    let ended = starting.wait();
    assert!(ended.status == Some(0) && ended.stderr.contains("stopped while starting"), "{ended:?}");
}

#[test]
fn tools_use_tls_and_query_the_address_server() {
    let home = tempfile::tempdir().unwrap();
    let (_cluster, namesrv) = standalone_with(home.path(), &["-Dtls.server.mode=enforcing"]);
    assert_eq!(run(home.path(), &["admin", "topicList", "-n", &namesrv]).status, Some(1));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let domain = format!("-Drocketmq.namesrv.domain={}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut connection in listener.incoming().flatten() {
            BufReader::new(&connection).lines().map_while(Result::ok).find(String::is_empty);
            // The tool may have exited already.
            let _ = write!(connection, "HTTP/1.0 200 OK\r\n\r\n{namesrv}");
        }
    });
    let verifying =
        |line: &str| process::run(raptormq(home.path()).args(line.split(' ')).args([&domain, "-Dtls.enable=true"]));
    let rejected = verifying("admin clusterList");
    assert!(rejected.status == Some(1) && rejected.stderr.contains("tls.client.authServer=false"), "{rejected:?}");
    let tool = |line: &str| verifying(&format!("{line} -Dtls.client.authServer=false"));
    for (line, shown) in
        [("admin clusterList", "broker-a"), ("send T hello", "SEND_OK"), ("recv T --from first --count 1", "hello")]
    {
        let ended = tool(line);
        assert!(ended.stdout.contains(shown), "{line}: {ended:?}");
    }
    assert!(
        tool("admin clusterList -Dtls.client.trustCert=ca.pem").stderr.contains("unknown key tls.client.trustCert")
    );
}

#[test]
fn help_is_given_in_its_usual_spellings_and_through_a_link() {
    let home = tempfile::tempdir().unwrap();
    for (words, shown) in
        [(["mqadmin", "help"], "topicList"), (["admin", "-h"], "topicList"), (["dist", "-h"], "<DIR>")]
    {
        let ended = run(home.path(), &words);
        assert!(ended.status == Some(0) && ended.stdout.contains(shown), "{ended:?}");
    }
    let link = home.path().join("mqadmin");
    std::os::unix::fs::symlink(script(home.path(), "mqadmin").get_args().next().unwrap(), &link).unwrap();
    assert!(process::run(script(home.path(), link.to_str().unwrap()).arg("-h")).stdout.contains("topicList"));
}

#[test]
fn failures_have_a_nonzero_exit_code() {
    let home = tempfile::tempdir().unwrap();
    let played = process::run(script(home.path(), "play.sh").env("RAPTORMQ_BIN", "/no/such/binary"));
    assert!(played.status == Some(1) && played.stdout.is_empty() && played.stderr.contains("/no/such"), "{played:?}");
    let checked = run(home.path(), &["store", "check", "."]);
    assert!(checked.status == Some(2) && checked.stderr.contains("not a store directory"), "{checked:?}");
    let full = File::options().write(true).open("/dev/full").unwrap();
    let lost = Process::start(raptormq(home.path()).arg("admin").stdout(full).stderr(Stdio::piped())).wait();
    assert!(lost.status == Some(1) && lost.stderr.contains("No space left"), "{lost:?}");
}

#[test]
fn the_brokers_unit_names_the_name_server_of_the_other_unit() {
    let home = tempfile::tempdir().unwrap();
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../distribution");
    let unit = fs::read_to_string(directory.join("systemd/raptormq-broker@.service")).unwrap();
    let variables = unit.lines().filter_map(|line| line.strip_prefix("Environment=")?.split_once('='));
    let printed = process::run(
        raptormq(home.path()).envs(variables).args(["broker", "-m", "-c"]).arg(directory.join("conf/broker.conf")),
    );
    assert!(printed.stdout.starts_with("namesrvAddr=127.0.0.1:9876\n"), "{printed:?}");
}

#[test]
fn standalone_on_a_terminal_prints_no_warning_of_the_logging_library() {
    let home = tempfile::tempdir().unwrap();
    // With a file in place of its data directory, it fails after logging has started.
    fs::write(home.path().join("file"), "").unwrap();
    let line = format!("'{}' standalone -d file -o {}", env!("CARGO_BIN_EXE_raptormq"), free_port_offset());
    let mut terminal = Command::new("script");
    terminal.args(["-qec", &line, "/dev/null"]).current_dir(home.path()).env_remove("NO_COLOR").stdin(Stdio::null());
    let Ok(output) = terminal.output() else { return skip("this machine has no script(1)") };
    let shown = String::from_utf8_lossy(&output.stdout);
    assert!(shown.contains("raptormq standalone: ") && !shown.contains("tracing-subscriber"), "{shown}");
}
