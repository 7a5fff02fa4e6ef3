//! Help, printed settings and startup errors of the roles. Streams, text and exit codes match mqbroker and mqnamesrv of
//! RocketMQ 5.3.3, except that an error in a file is reported in one line instead of being ignored, and that the help ends
//! with notes and an example.

use crate::common::run;

const BROKER_USAGE: &str = "\
usage: mqbroker [-c <arg>] [-h] [-m] [-n <arg>] [-p]
 -c,--configFile <arg>
 -h,--help
 -m,--printImportantConfig
 -n,--namesrvAddr <arg>
 -p,--printConfigItem

--enable-proxy also runs a proxy in this process; add -h for its options.
-p omits secrets, the keys of TLS and access control, RocketMQ's keys of
tiered storage, and those that RocketMQ added after 5.3.3.

Example:
  raptormq broker -n 127.0.0.1:9876 -c conf/broker.conf
";

const NAMESRV_USAGE: &str = "\
usage: mqnamesrv [-c <arg>] [-h] [-n <arg>] [-p]
 -c,--configFile <arg>
 -h,--help
 -n,--namesrvAddr <arg>
 -p,--printConfigItem

Example:
  raptormq namesrv -c conf/namesrv.conf
";

/// The usage without the descriptions of the options.
fn without_descriptions(text: &str) -> String {
    text.lines().map(|line| line.split("   ").next().unwrap().trim_end().to_owned() + "\n").collect()
}

#[test]
fn help_is_on_stdout_with_status_0() {
    let home = tempfile::tempdir().unwrap();
    for (role, usage) in [("broker", BROKER_USAGE), ("namesrv", NAMESRV_USAGE)] {
        let ended = run(home.path(), &[role, "-h"]);
        assert_eq!((without_descriptions(&ended.stdout).as_str(), ended.status), (usage, Some(0)));
        assert_eq!(ended.stderr, "");
    }
}

#[test]
fn an_unknown_option_is_named_on_stderr_and_the_usage_shown() {
    let home = tempfile::tempdir().unwrap();
    for (role, usage) in [("mqbroker", BROKER_USAGE), ("mqnamesrv", NAMESRV_USAGE)] {
        let ended = run(home.path(), &[role, "-x"]);
        assert_eq!((without_descriptions(&ended.stdout).as_str(), ended.status), (usage, Some(1)));
        assert_eq!(ended.stderr, "Unrecognized option: -x\n");
    }
}

#[test]
fn an_unknown_command_is_rejected_with_the_nearest_one() {
    let home = tempfile::tempdir().unwrap();
    let ended = run(home.path(), &["brokr"]);
    assert_eq!(
        ended.stderr,
        "raptormq: unknown command brokr (did you mean broker?); run `raptormq help` to list the commands\n"
    );
    assert_eq!(ended.status, Some(1));
}

#[test]
fn settings_are_printed_after_the_file_and_the_command_line() {
    let home = tempfile::tempdir().unwrap();
    std::fs::write(home.path().join("b.conf"), "listenPort=20911\nnamesrvAddr=a:1\nfileReservedTime=7\n").unwrap();
    let printed = run(home.path(), &["broker", "-c", "b.conf", "-nb:2", "stray", "-p"]);
    assert_eq!(printed.status, Some(0));
    for line in ["namesrvAddr=b:2", "listenPort=20911", "haListenPort=20912", "fileReservedTime=7"] {
        assert!(printed.stdout.lines().any(|printed| printed == line), "{line}");
    }
    let root = format!("storePathRootDir={}/store", home.path().display());
    assert!(printed.stdout.lines().any(|line| line == root), "{root}");
    let important = run(home.path(), &["broker", "-m"]);
    assert!(important.stdout.starts_with("namesrvAddr=\nlistenPort=10911\n"), "{}", important.stdout);
    assert!(important.stdout.lines().count() < printed.stdout.lines().count() / 2);
    let elsewhere = run(home.path(), &["-Duser.home=/elsewhere", "namesrv", "-p"]);
    assert!(elsewhere.stdout.contains("\nkvConfigPath=/elsewhere/namesrv/kvConfig.json\n"));
}

/// Runs a role on a file with this text, and checks that it ends with one line on stderr that has all of `parts`.
fn assert_config_rejected(role: &str, text: &str, parts: &[&str]) {
    let home = tempfile::tempdir().unwrap();
    std::fs::write(home.path().join("x.conf"), text).unwrap();
    let ended = run(home.path(), &[role, "-c", "x.conf"]);
    assert_eq!(ended.status, Some(255), "{ended:?}");
    assert_eq!(ended.stderr.lines().count(), 1, "{ended:?}");
    parts.iter().for_each(|part| assert!(ended.stderr.contains(part), "{part} in {ended:?}"));
    assert_eq!(std::fs::read_dir(home.path()).unwrap().count(), 1, "no file was created");
}

#[test]
fn a_file_that_rocketmq_cannot_parse_is_rejected_with_line_and_remedy() {
    assert_config_rejected("broker", "\nstorePathRootDir=C:\\users", &["x.conf line 2: ", "a backslash as"]);
    assert_config_rejected("namesrv", "a=\\u12", &["x.conf line 1: ", "write key=value"]);
}

#[test]
fn a_missing_file_is_rejected_in_one_line() {
    let home = tempfile::tempdir().unwrap();
    for role in ["broker", "namesrv"] {
        let ended = run(home.path(), &[role, "-c", "nosuch.conf"]);
        assert_eq!((ended.stdout.as_str(), ended.status), ("", Some(255)));
        assert_eq!(ended.stderr.lines().count(), 1);
        assert!(ended.stderr.contains("cannot read the config file nosuch.conf: No such file"), "{}", ended.stderr);
    }
}

#[test]
fn settings_that_rocketmq_rejects_get_its_error_message() {
    let home = tempfile::tempdir().unwrap();
    let ended = run(home.path(), &["broker", "-n", "noport"]);
    let text =
        "The Name Server Address[noport] illegal, please set it as follows, \"127.0.0.1:9876;192.168.0.1:9876\"\n";
    assert_eq!((ended.stdout.as_str(), ended.status), (text, Some(253)));
    std::fs::write(home.path().join("b.conf"), "brokerRole=SLAVE\nbrokerId=0\n").unwrap();
    let ended = run(home.path(), &["broker", "-c", "b.conf"]);
    assert_eq!((ended.stdout.as_str(), ended.status), ("Slave's brokerId must be > 0\n", Some(253)));
}
