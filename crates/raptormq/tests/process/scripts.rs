//! The shell scripts of `distribution/bin`: they find the binary, pass arguments on, and stop what they started.

use std::process::{Command, Stdio};

use raptormq_testkit::free_broker_port;
use raptormq_testkit::process::{self, Exit, Process, Server};

use crate::common::{script, standalone};

fn run(mut command: Command) -> Exit {
    process::run(&mut command)
}

#[test]
fn jvm_flags_are_ignored_and_system_properties_kept() {
    let home = tempfile::tempdir().unwrap();
    let mut command = script(home.path(), "mqnamesrv");
    command.args(["-Xms4g", "-p"]).env("JAVA_OPT_EXT", "-Xmx8g -Duser.home=/elsewhere");
    let ended = run(command);
    assert!(ended.stdout.contains("kvConfigPath=/elsewhere/namesrv/kvConfig.json\n"), "{ended:?}");
    assert_eq!(ended.status, Some(0));
    assert_eq!(ended.stderr, "");
}

#[test]
fn class_names_become_commands() {
    let home = tempfile::tempdir().unwrap();
    let mut command = script(home.path(), "runbroker.sh");
    let ended = run({
        command.args(["org.apache.rocketmq.broker.BrokerStartup", "-c", "a file with blanks.conf"]);
        command
    });
    assert!(ended.stderr.contains("a file with blanks.conf"), "{ended:?}");
    let mut command = script(home.path(), "tools.sh");
    command.arg("org.apache.rocketmq.example.NoSuch");
    let ended = run(command);
    assert!(ended.stderr.contains("RaptorMQ has no such class"), "{ended:?}");
    assert_eq!(ended.status, Some(1));
    let mut command = script(home.path(), "tools.sh");
    command.arg("com.example.Producer");
    let ended = run(command);
    assert!(ended.status == Some(1) && ended.stderr.contains("run it with java"), "{ended:?}");
}

#[test]
fn a_role_started_by_its_script_gets_the_signal() {
    let home = tempfile::tempdir().unwrap();
    std::fs::write(home.path().join("n.conf"), format!("listenPort={}\n", free_broker_port())).unwrap();
    let mut command = script(home.path(), "mqnamesrv");
    command.args(["-c", "n.conf"]);
    assert_eq!(Server::start(command).stop("TERM").status, Some(0));
}

#[test]
fn a_role_started_by_its_script_has_rocketmqs_names_in_the_process_list() {
    let home = tempfile::tempdir().unwrap();
    std::fs::write(home.path().join("n.conf"), format!("listenPort={}\n", free_broker_port())).unwrap();
    let mut command = script(home.path(), "mqnamesrv");
    command.args(["-c", "n.conf"]);
    let server = Server::start(command);
    let line = std::fs::read_to_string(format!("/proc/{}/cmdline", server.id())).unwrap().replace('\0', " ");
    assert!(
        line.ends_with("raptormq namesrv -c n.conf -- mqnamesrv java org.apache.rocketmq.namesrv.NamesrvStartup "),
        "{line}"
    );
}

#[test]
fn a_cluster_is_exported_into_one_file() {
    let home = tempfile::tempdir().unwrap();
    let (server, namesrv) = standalone(home.path());
    let responses = format!("{namesrv}\nDefaultCluster\n{}/out\n", home.path().display());
    std::fs::write(home.path().join("answers"), responses).unwrap();
    let mut command = script(home.path(), "export.sh");
    command.stdin(std::fs::File::open(home.path().join("answers")).unwrap());
    let ended = Process::start(command.stdout(Stdio::piped()).stderr(Stdio::piped())).wait();
    assert_eq!(ended.status, Some(0), "{ended:?}");
    let text = std::fs::read_to_string(home.path().join("out/rocketmq-metadata-export.json")).unwrap();
    for part in ["\"configs\": {", "\"metadata\": {", "\"metrics\": {", "broker-a", "clusterScale"] {
        assert!(text.contains(part), "{part} in {text}");
    }
    serde_json::from_str::<serde_json::Value>(&text).unwrap();

    assert_eq!(server.stop("TERM").status, Some(0));
    command.stdin(std::fs::File::open(home.path().join("answers")).unwrap());
    let ended = Process::start(&mut command).wait();
    assert!(ended.status == Some(1) && !ended.stdout.contains("has been exported"), "{ended:?}");
    assert_eq!(std::fs::read_to_string(home.path().join("out/rocketmq-metadata-export.json")).unwrap(), text);
}

#[test]
fn a_script_fails_for_a_wrong_argument() {
    let home = tempfile::tempdir().unwrap();
    for (name, word) in [("dledger/fast-try.sh", "begin"), ("../benchmark/producer.sh", "--no-such-option")] {
        let ended = raptormq_testkit::process::run(script(home.path(), name).arg(word));
        assert_eq!(ended.status, Some(1), "{name}: {ended:?}");
    }
}
