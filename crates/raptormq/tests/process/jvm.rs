//! What RocketMQ's JVM and scripts supplied, and the check of a RocketMQ installation.

use std::collections::BTreeMap;
use std::io::PipeWriter;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use raptormq_config::file::rewrite;
use raptormq_testkit::free_broker_port;
use raptormq_testkit::process::{self, Exit, Process, Server};

use crate::common::{launcher, raptormq, run, script, start_role};
use crate::deployment::in_namespaces;

fn write(home: &Path, path: &str, text: &str) {
    rewrite(&home.join(path), text.as_bytes()).unwrap();
}

/// Writes a script of the installation `mq` that adds `options`, and leaves a file if it is run.
fn add_options(home: &Path, name: &str, options: &str) {
    let text = format!("touch {}/has-run\nJAVA_OPT=\"${{JAVA_OPT}} -Xmx8g {options}\"\n", home.display());
    write(home, &format!("mq/bin/{name}"), &text);
}

fn run_script(home: &Path, name: &str, words: &[&str]) -> Exit {
    process::run(script(home, name).args(words).env("ROCKETMQ_HOME", home.join("mq")))
}

/// Starts a shell that waits for input, and stands in for a JVM of the installation `mq`.
fn start_jvm(home: &Path, arguments: &str) -> (Process, PipeWriter) {
    let (input, writer) = std::io::pipe().unwrap();
    let mut jvm = Command::new("sh");
    jvm.args(["-c", "read line", "java"]).args(arguments.split(' ')).current_dir(home.join("mq"));
    (Process::start(jvm.stdin(input).stdout(Stdio::piped()).stderr(Stdio::piped())), writer)
}

fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part} is not in:\n{text}");
    }
}

fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in directory.read_dir().unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(contents(&path));
        }
        files.insert(path.clone(), std::fs::read(path).unwrap_or_default());
    }
    files
}

#[test]
fn options_in_the_scripts_apply_or_are_reported() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path();
    let limits = "-Drocketmq.broker.diskSpaceWarningLevelRatio=0.99 -Drocketmq.broker.diskSpaceCleanForciblyRatio=0.5";
    add_options(home, "runbroker.sh", &format!("-Dtls.server.mode=enforcing -Drocketmq.zone=$(hostname) {limits}"));
    write(home, "mq/conf/logback_broker.xml", "<configuration/>");

    let broker = run_script(home, "mqbroker", &["-p"]);
    assert_contains(&broker.stdout, &["useTLS=true", "WarningLevelRatio=98", "CleanForciblyRatio=50"]);
    assert_contains(
        &broker.stderr,
        &[
            "runbroker.sh line 2: -Drocketmq.zone is ignored",
            "diskSpaceWarningLevelRatio=99 is read as 98",
            "logback_broker.xml has no effect",
        ],
    );

    let overridden = run_script(home, "mqbroker", &["-p", "-Dtls.server.mode=permissive"]);
    assert_contains(&overridden.stdout, &["useTLS=false"]);
    assert_contains(&overridden.stderr, &["-Dtls.server.mode is overridden"]);

    let address = format!("127.0.0.1:{}", free_broker_port());
    add_options(home, "tools.sh", &format!("-Drocketmq.namesrv.addr={address}"));
    assert_contains(&run_script(home, "mqadmin", &["topicList"]).stderr, &[&address]);
}

#[test]
fn options_apply_in_the_order_of_a_jvm() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path();
    let option = |name: &str| format!("-Duser.home={}/{name}", home.display());

    for (places, expected) in
        [("opt", "opt"), ("opt script", "script"), ("opt script ext", "ext"), ("opt script ext line", "line")]
    {
        let option_in = |place: &str| if places.contains(place) { option(place) } else { String::new() };
        add_options(home, "runbroker.sh", &option_in("script"));
        let mut command = script(home, "mqbroker");
        command.arg("-p").args(option_in("line").split_whitespace()).env("ROCKETMQ_HOME", home.join("mq"));
        command.env("JAVA_OPT", option_in("opt")).env("JAVA_OPT_EXT", option_in("ext"));
        assert_contains(&process::run(&mut command).stdout, &[&format!("/{expected}/store\n")]);
    }
}

#[test]
fn a_server_does_not_start_if_its_script_would_move_it_away_from_data() {
    for (name, words, config, data, key) in [
        ("mqbroker", "-p", "", "store/config/topics.json", "storePathRootDir"),
        ("mqbroker", "-p -c s.conf", "storePathRootDir=~/data", "data/config/topics.json", "storePathRootDir"),
        ("mqbroker", "-p -c s.conf", "storePathCommitLog=~/log", "log/00000000000000000000", "storePathCommitLog"),
        ("mqbroker", "-p --enable-proxy", "", "store/config/topics.json", "storePathRootDir"),
        ("mqnamesrv", "-p", "", "namesrv/kvConfig.json", "kvConfigPath"),
        ("mqcontroller", "-p", "", "DLedgerController/raptormq-n0/log", "controllerStorePath"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let home = directory.path();
        let words: Vec<&str> = words.split(' ').collect();
        write(home, "s.conf", config);
        std::fs::create_dir_all(home.join(data).parent().unwrap()).unwrap();
        add_options(home, "runbroker.sh", "-Duser.home=$HOME/elsewhere");
        add_options(home, "runserver.sh", "-Duser.home=$HOME/elsewhere");
        assert_contains(&run_script(home, name, &words).stdout, &["/elsewhere/"]);

        // The data may be the only copy, or the other location may have an older or a newer one.
        for path in [data.to_owned(), format!("elsewhere/{data}")] {
            write(home, &path, "{}");
            let rejected = run_script(home, name, &words);
            assert_ne!(rejected.status, Some(0), "{rejected:?}");
            let left = format!("{key}={}/{}", home.display(), data.split('/').next().unwrap());
            assert_contains(&rejected.stderr, &[&left, "/elsewhere/", &format!("Set {key} ")]);
        }
        assert_eq!(run_script(home, name, &["-h"]).status, Some(0));
    }
}

#[test]
fn a_home_that_only_a_jvm_would_get_stops_a_server_until_its_store_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path();
    let mut command = raptormq(home);
    let rejected = process::run(command.args(["broker", "-p"]).env("JAVA_TOOL_OPTIONS", "-Duser.home=/disk"));
    assert_contains(&rejected.stderr, &["in JAVA_TOOL_OPTIONS selects", "Set storePathRootDir "]);

    add_options(home, "runbroker.sh", "-Duser.home=$(cat /etc/disk)");
    let rejected = run_script(home, "mqbroker", &["-p"]);
    assert_eq!(rejected.status, Some(255));
    assert_contains(&rejected.stderr, &["runbroker.sh", "Set storePathRootDir "]);

    write(home, "s.conf", &format!("storePathRootDir={}/store\n", home.display()));
    for words in [&["-p", "-c", "s.conf"][..], &["-p", "-Duser.home=/disk"]] {
        assert_eq!(run_script(home, "mqbroker", words).status, Some(0), "{words:?}");
    }
}

#[test]
fn a_server_takes_the_store_that_a_jvm_would_take_or_does_not_start() {
    let with_default = "JAVA_OPT_EXT=${JAVA_OPT_EXT:--Duser.home=~/script}";
    let appends = "JAVA_OPT=\"$JAVA_OPT -Duser.home=$HOME/script\"";
    let conditional = "if [ -d /x ]; then JAVA_OPT=\"$JAVA_OPT -Duser.home=/x\"; fi";
    for (line, variable, options, data, expected) in [
        (with_default, "JAVA_OPT_EXT", "-Xmx1g", "script/store", None),
        (with_default, "JAVA_OPT_EXT", "-Xmx1g", "store", Some("store")),
        ("JAVA_OPT=-Xmx1g", "JAVA_OPT", "-Duser.home=~/other", "store", Some("store")),
        ("JAVA_OPT=-Xmx1g", "JAVA_OPT", "-Duser.home=~/other", "other/store", None),
        ("unset JAVA_OPT", "JAVA_OPT", "-Duser.home=~/other", "store", Some("store")),
        ("if [ -d / ]; then JAVA_OPT=-server; fi", "JAVA_OPT", "-Duser.home=~/other", "store", None),
        (appends, "_JAVA_OPTIONS", "-Duser.home=~/other", "other/store", None),
        (appends, "JAVA_OPT_EXT", "-Duser.home=~/other", "script/store", Some("other/store")),
        (conditional, "JAVA_OPT_EXT", "-Duser.home=~/other", "other/store", Some("other/store")),
        ("", "JAVA_TOOL_OPTIONS", "-Duser.home=~", "store", Some("store")),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let home = directory.path();
        let expanded = |text: &str| text.replace('~', &home.to_string_lossy());
        write(home, "mq/bin/runbroker.sh", &expanded(line));
        write(home, &format!("{data}/config/topics.json"), "{}");

        let mut command = script(home, "mqbroker");
        command.arg("-p").env("ROCKETMQ_HOME", home.join("mq"));
        let exit = process::run(command.env(variable, expanded(options)));
        match expected {
            Some(store) => {
                assert_contains(&exit.stdout, &[&format!("storePathRootDir={}\n", home.join(store).display())])
            }
            None => assert_contains(&exit.stderr, &["cannot tell which data is meant", "Set storePathRootDir "]),
        }
    }
}

#[test]
fn a_server_does_not_start_empty_if_a_jvm_would_find_data_in_the_home_of_its_account() {
    let store = "account/store/config/topics.json";
    for (data, start, words, rejected_key) in [
        (store, "cd account", "broker", Some("storePathRootDir")),
        (store, "cd /", "broker --enable-proxy", Some("storePathRootDir")),
        ("account/namesrv/kvConfig.json", "cd /", "namesrv", Some("kvConfigPath")),
        ("account/DLedgerController/raptormq-n0/log", "cd /", "controller", Some("controllerStorePath")),
        (store, "cd /", "broker -c $HOME/s.conf", None),
        (store, "cd /", "broker -Duser.home=$HOME", None),
        (store, "cd /; mkdir -p $HOME/store/consumequeue/Orders", "broker", None),
        (store, "cd $HOME", "broker", None),
        (store, "cd $HOME/..", "broker", None),
        ("account/store/notes.txt", "cd /", "broker", None),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let top = directory.path();
        write(top, data, "{}");
        write(top, "passwd", &format!("root:x:0:0::{}/account:/bin/sh\n", top.display()));
        write(top, "other/s.conf", &format!("storePathRootDir={}/other/store\n", top.display()));

        let binary = env!("CARGO_BIN_EXE_raptormq");
        let setup = "mount --bind passwd /etc/passwd || exit; HOME=$HOME/other";
        let Some(exit) = in_namespaces(top, &format!("{setup}; {start}; '{binary}' {words} -p")) else { return };
        assert_eq!(exit.status == Some(0), rejected_key.is_none(), "{start}; {words}: {exit:?}");
        if let Some(key) = rejected_key {
            let left = format!("{key}={}/account/", top.display());
            assert_contains(&exit.stderr, &[&left, "/other/", &format!("Set {key} ")]);
        }
    }
}

#[test]
fn the_key_decides_between_two_stores() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path();
    add_options(home, "runbroker.sh", "-Duser.home=$HOME/elsewhere");
    write(home, "store/config/topics.json", "{}");
    write(home, "elsewhere/store/config/topics.json", "{}");
    write(home, "elsewhere/store/.raptormq-selected", "");
    assert_eq!(run_script(home, "mqbroker", &["-p"]).status, Some(255));

    let mut backup = raptormq(home);
    backup.args(["store", "backup", "--to", "copy", "-c", "s.conf"]).env("ROCKETMQ_HOME", home.join("mq"));
    write(home, "s.conf", "");
    assert_contains(&process::run(&mut backup).stderr, &["Set storePathRootDir "]);

    for store in ["store", "elsewhere/store"] {
        let line = format!("storePathRootDir={}\n", home.join(store).display());
        write(home, "s.conf", &line);
        assert_contains(&run_script(home, "mqbroker", &["-p", "-c", "s.conf"]).stdout, &[&line]);

        // A pipe yields its content only once.
        for role in ["broker", "broker --enable-proxy"] {
            let mut piped = launcher(home).wrap(["sh", "-c", r#"cat s.conf | "$0" "$@" -p -c /dev/stdin"#]).command();
            piped.args(role.split(' ')).env("ROCKETMQ_HOME", home.join("mq"));
            assert_contains(&process::run(&mut piped).stdout, &[&line]);
        }
    }
}

#[test]
fn a_script_does_not_move_a_broker_away_from_the_store_that_java_opt_selects() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path();
    add_options(home, "runbroker.sh", "-Duser.home=$HOME/elsewhere");
    write(home, "inherited/store/config/topics.json", "{}");

    let mut command = script(home, "mqbroker");
    command.arg("-p").env("ROCKETMQ_HOME", home.join("mq"));
    command.env("JAVA_OPT", format!("-Duser.home={}/inherited", home.display()));
    assert_contains(&process::run(&mut command).stderr, &["/inherited/store has data", "/elsewhere/store"]);
}

#[test]
fn a_failed_start_without_the_script_does_not_stop_later_starts() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path();
    add_options(home, "runbroker.sh", "-Duser.home=$HOME/elsewhere");
    let port = free_broker_port();
    let config = format!("listenPort={port}\nbindAddress=127.0.0.1\nmappedFileSizeCommitLog=1048576");
    let without_script = || launcher(home).role("broker", &config).unwrap();

    let mut with_script = without_script();
    with_script.env("ROCKETMQ_HOME", home.join("mq"));
    let broker = Server::start(with_script);
    assert_ne!(process::run(&mut without_script()).status, Some(0));
    broker.stop("TERM");
    assert_contains(&run_script(home, "mqbroker", &["-p"]).stdout, &["/elsewhere/store"]);

    Server::start(without_script()).stop("TERM");
    assert_contains(&run_script(home, "mqbroker", &["-p"]).stderr, &["cannot tell which data is meant"]);
}

#[test]
fn saved_settings_are_named_whether_or_not_they_apply() {
    for (role, directory) in [("broker", "store"), ("namesrv", "namesrv"), ("controller", "controller")] {
        let home = tempfile::tempdir().unwrap();
        let saved = format!("{directory}/raptormq.properties");
        write(home.path(), &saved, "");
        write(home.path(), "s.conf", "");
        assert_contains(&run(home.path(), &[role, "-p", "-c", "s.conf"]).stderr, &[&format!("{saved} do not apply")]);
        assert!(!run(home.path(), &[role, "-p", "-c", &saved]).stderr.contains("do not apply"), "{role}");
    }

    let home = tempfile::tempdir().unwrap();
    let saved = format!("listenPort={}\nbindAddress=127.0.0.1", free_broker_port());
    write(home.path(), "namesrv/raptormq.properties", &saved);
    let mut command = raptormq(home.path());
    command.arg("namesrv");
    Server::start(command).stop("TERM");
    let log = std::fs::read_to_string(home.path().join("logs/rocketmqlogs/namesrv.log")).unwrap();
    assert_contains(&log, &["namesrv/raptormq.properties"]);
}

#[test]
fn ignored_options_are_named_in_the_log() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path();
    write(home, "mq/bin/runserver.sh", "\u{feff}JAVA_OPT=-Duser.timezone=$TZ\r\nJAVA_OPT+=\" -Dtls.enable=$(cat x)\"");
    let mut command = launcher(home).role("namesrv", &format!("listenPort={}", free_broker_port())).unwrap();
    command.env("ROCKETMQ_HOME", home.join("mq")).env("TZ", "GMT+8");
    command.env("JAVA_TOOL_OPTIONS", "-Dfile.encoding=UTF-8 -Dtls.server.mode=enforcing");
    Server::start(command).stop("TERM");

    let log = std::fs::read_to_string(home.join("logs/rocketmqlogs/namesrv.log")).unwrap();
    assert_contains(&log, &["line 2: -Dtls.enable is ignored", "-Dtls.server.mode in JAVA_TOOL_OPTIONS is ignored"]);
    assert!(!log.contains("user.timezone") && !log.contains("file.encoding"), "{log}");
}

#[test]
fn an_offset_in_tz_is_east_of_greenwich() {
    let home = tempfile::tempdir().unwrap();
    let mut command = launcher(home.path()).role("namesrv", &format!("listenPort={}", free_broker_port())).unwrap();
    command.env("TZ", "GMT+8");
    let before = jiff::Timestamp::now().as_second();
    Server::start(command).stop("TERM");

    let log = std::fs::read_to_string(home.path().join("logs/rocketmqlogs/namesrv.log")).unwrap();
    let logged: jiff::Timestamp = format!("{}+08:00", &log[..19]).parse().unwrap();
    assert!((before..=jiff::Timestamp::now().as_second()).contains(&logged.as_second()), "{logged}");
}

#[test]
fn the_check_of_an_installation_lists_its_steps_and_changes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path();
    add_options(home, "runbroker.sh", "-Dtls.server.keyPassword=hidden -javaagent:a.jar -Dplace=$BASE_DIR/x");
    let keys = "storePathRootDir=~/data\nbrokerRole=SYNC_MASTER\nslaveReadEnable=false\nmessageStorePlugIn=a.B\naclEnable=true";
    write(home, "mq/conf/broker.conf", keys);
    write(home, "mq/conf/plain_acl.yml", "accounts: []");
    write(home, "mq/conf/rmq-proxy.json", "{}");
    write(home, "mq/conf/logback_namesrv.xml", "<file>/data/logs/namesrv.log</file>");
    write(home, "mq/lib/rocketmq-broker-4.7.1.jar", "META-INF/service/org.apache.rocketmq.acl.AccessValidator");
    write(home, "mq/lib/ldap.jar", "META-INF/service/org.apache.rocketmq.acl.AccessValidator");

    let before = contents(home);
    let checked = run(home, &["doctor", "--rocketmq", "mq"]);
    assert_eq!(contents(home), before);
    assert_eq!(checked.status, Some(1));
    assert_contains(
        &checked.stdout,
        &[
            "runbroker.sh line 2 sets -Dtls.server.keyPassword;",
            "line 2 loads a Java agent",
            "/mq/x; add that option",
            "ldap.jar registers a plugin",
            "messageStorePlugIn (Java classes",
            "# set storePathCommitLog=",
            "inSyncReplicas=1",
            "slaveReadEnable=false",
            "transactionOpMsgMaxSize=1",
            "conf/plain_acl.yml from its own",
            "writes to /data/logs",
            "grpcAdvertiseLocalProxies",
        ],
    );
    assert!(!checked.stdout.contains("hidden") && !checked.stdout.contains("4.7.1.jar"), "{}", checked.stdout);
    assert_eq!(run(home, &["doctor", "--rocketmq", "."]).status, Some(1));
}

#[test]
fn the_check_follows_a_running_server_to_an_unreachable_port() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path();
    let port = free_broker_port();
    let _namesrv = start_role(home, "namesrv", &format!("listenPort={port}"));
    let group = format!("namesrvAddr=127.0.0.1:{port}\nbrokerName=a\nbrokerIP1=127.0.0.1\n");
    let closed = "brokerIP2=127.0.0.2\nhaBindAddress=127.0.0.1\nmappedFileSizeCommitLog=1048576";
    let _master = start_role(home, "broker", &format!("{group}{closed}\nlistenPort={}", free_broker_port()));

    add_options(home, "runbroker.sh", "");
    write(home, "mq/conf/slave.conf", &format!("{group}brokerId=1\nbrokerRole=SLAVE\nstorePathRootDir=~/slave"));
    let _jvm =
        start_jvm(home, "-Drocketmq.zone=z -cp .:conf org.apache.rocketmq.broker.BrokerStartup -c conf/slave.conf");

    let checked = process::run(raptormq(home).args(["doctor", "--rocketmq", "mq"]));
    assert_contains(
        &checked.stdout,
        &[
            "is its broker",
            "runs with -Drocketmq.zone",
            "(listenPort of a) is reachable",
            "(haListenPort) is unreachable",
        ],
    );
}

#[test]
fn the_check_lists_the_settings_that_the_move_would_change() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path();
    let port = free_broker_port();
    let _namesrv = start_role(home, "namesrv", &format!("listenPort={port}"));
    let own = format!("namesrvAddr=127.0.0.1:{port}\nbrokerIP1=127.0.0.1\nlistenPort={}\n", free_broker_port());
    let common = format!("{own}mappedFileSizeCommitLog=1048576\n");
    let _running = start_role(home, "broker", &format!("{common}brokerName=a\nflushDiskType=ASYNC_FLUSH"));

    add_options(home, "runbroker.sh", "");
    write(home, "mq/conf/broker.conf", &format!("{common}fileReservedTime=24 # hours"));

    let checked = run(home, &["doctor", "--rocketmq", "mq"]);
    let changes = Vec::from_iter(checked.stdout.lines().filter(|line| line.contains("would change")));
    assert!(
        matches!(changes[..], [name, hours, flush]
        if name.starts_with(r#"WARN  key: brokerName would change from "a""#)
            && hours.starts_with("WARN") && hours.ends_with(r#"fileReservedTime would change from "72" to "24""#)
            && flush.starts_with("ok    key: flushDiskType would change")),
        "{}",
        checked.stdout
    );
}

#[test]
fn the_check_compares_a_slaves_id() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path();
    let port = free_broker_port();
    let _namesrv = start_role(home, "namesrv", &format!("listenPort={port}"));
    let own = format!("namesrvAddr=127.0.0.1:{port}\nbrokerIP1=127.0.0.1\nlistenPort={}\n", free_broker_port());
    let common = format!("{own}mappedFileSizeCommitLog=1048576\nbrokerName=a\n");
    let _running = start_role(home, "broker", &common);

    add_options(home, "runbroker.sh", "");
    write(home, "mq/conf/broker.conf", &format!("{common}brokerRole=SLAVE\nbrokerId=1 # the slave"));

    let checked = run(home, &["doctor", "--rocketmq", "mq"]);
    assert_contains(&checked.stdout, &[r#"brokerId would change from "0" to "1""#]);
}

#[test]
fn the_check_says_that_it_has_found_no_broker() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path();
    add_options(home, "runbroker.sh", "");
    write(home, "mq/conf/broker.conf", "");
    let _jvm = start_jvm(home, "-cp .:conf org.apache.rocketmq.namesrv.NamesrvStartup");

    let checked = run(home, &["doctor", "--rocketmq", "mq"]);
    assert_contains(&checked.stdout, &["is its namesrv", "no broker is checked"]);
}
