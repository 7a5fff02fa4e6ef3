//! quickstart, send, recv and bench, against their embedded cluster or a running one.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Stdio;

use raptormq_testkit::process::{Exit, Process, Server};
use raptormq_testkit::{free_broker_port, until_blocking};

use crate::common::{raptormq, run, standalone, standalone_with, start_role};

fn count(text: &str, what: impl Fn(&str) -> bool) -> usize {
    text.lines().filter(|line| what(line)).count()
}

fn assert_quickstart(ended: &Exit, received: usize) {
    assert_eq!(ended.status, Some(0), "{}", ended.stderr);
    let text = &ended.stdout;
    assert_eq!(count(text, |line| line.starts_with("SendResult [sendStatus=SEND_OK, msgId=")), 1000);
    let is_receipt = |line: &str| {
        line.starts_with("ConsumeMessageThread_please_rename_unique_group_name_4_")
            && line.contains(" Receive New Messages: [MessageExt [brokerName=broker-a, queueId=")
            && line.ends_with("transactionId='null'}]] ")
    };
    assert_eq!(count(text, is_receipt), received);
    for line in ["sent       1000", "received   1000", "missing       0", "doubled       0"] {
        assert_eq!(count(text, |found| found.starts_with(line)), 1, "{line} in {}", &text[text.len() - 300..]);
    }
}

#[test]
fn quickstart_starts_a_cluster_and_every_message_arrives_once() {
    let home = tempfile::tempdir().unwrap();
    let first = run(home.path(), &["quickstart"]);
    assert_quickstart(&first, 1000);
    let data = first.stdout.lines().find_map(|line| line.strip_prefix("data      ")).unwrap();
    assert!(home.path().join(data).join("store/commitlog").is_dir(), "{data}");
    // Run it again in the same directory. The topic has the messages of both runs, but only the new ones are counted.
    assert_quickstart(&run(home.path(), &["quickstart", "--data", data]), 1000);
}

#[test]
fn a_brief_quickstart_fits_one_screen() {
    let home = tempfile::tempdir().unwrap();
    let ended = run(home.path(), &["quickstart", "--brief", "--data", "my data"]);
    let text = &ended.stdout;
    assert_eq!((ended.status, &*ended.stderr), (Some(0), ""), "{text}");
    let (before_command, command) = text.trim_end().rsplit_once('\n').unwrap();
    assert!(text.lines().count() < 24 && before_command.lines().all(|line| line.len() <= 80), "{text}");
    assert!(text.starts_with("Started a name server at 127.0.0.1:"), "{text}");
    assert_eq!(count(text, |line| line.starts_with("  queue ") && line.contains("\"Hello RocketMQ ")), 6, "{text}");
    assert!(text.contains("\nreceived   1000 ") && text.contains("\nmissing       0\n"), "{text}");
    assert_eq!(text.contains("unoptimized"), cfg!(debug_assertions), "{text}");
    assert!(before_command.ends_with("http://127.0.0.1:8082"), "{text}");
    assert!(command.ends_with("raptormq standalone --data 'my data'"), "{text}");
}

#[test]
fn a_store_is_checked_and_printed_without_a_broker() {
    let home = tempfile::tempdir().unwrap();
    let made = run(home.path(), &["quickstart"]);
    let data = made.stdout.lines().find_map(|line| line.strip_prefix("data      ")).unwrap();
    let store = format!("{data}/store");
    let checked = run(home.path(), &["store", "check", &store]);
    assert_eq!(checked.status, Some(0), "{checked:?}");
    for line in ["queues    4, 1000 units", "stopped   in order", "result    nothing wrong"] {
        assert_eq!(count(&checked.stdout, |found| found == line), 1, "{line} in {}", checked.stdout);
    }
    let words = ["store", "dump", &store, "--topic", "TopicTest", "--queue", "2", "--offset", "3", "--count", "2"];
    let printed = run(home.path(), &words);
    let lines: Vec<&str> = printed.stdout.lines().collect();
    assert_eq!((printed.status, lines.len()), (Some(0), 2), "{printed:?}");
    assert!(lines[0].starts_with("TopicTest-2 3  log ") && lines[0].contains(": Hello RocketMQ "), "{lines:?}");

    // Flip one bit of a body. The check reports it and changes nothing.
    let log = home.path().join(&store).join("commitlog/00000000000000000000");
    let mut bytes = std::fs::read(&log).unwrap();
    let at = bytes.windows(14).position(|bytes| bytes == b"Hello RocketMQ").unwrap();
    bytes[at] ^= 1;
    std::fs::write(&log, &bytes).unwrap();
    let checked = run(home.path(), &["store", "check", &store]);
    assert_eq!(checked.status, Some(1));
    let line = checked.stdout.lines().next().unwrap();
    assert!(line.contains("commitlog/00000000000000000000 at ") && line.contains("CRC"), "{line}");
    assert_eq!(std::fs::read(&log).unwrap(), bytes);

    let nowhere = run(home.path(), &["store", "check", "nowhere"]);
    assert_eq!(nowhere.status, Some(2));
    assert_eq!(nowhere.stderr.lines().count(), 1, "{nowhere:?}");
}

#[test]
fn the_producer_and_consumer_of_quickstart_work_with_a_running_cluster() {
    let home = tempfile::tempdir().unwrap();
    let (_server, namesrv) = standalone(home.path());
    let sent = run(home.path(), &["quickstart", "producer", "-n", &namesrv]);
    assert_eq!((sent.status, count(&sent.stdout, |line| line.starts_with("SendResult ["))), (Some(0), 1000));
    let mut consumer = Process::start(
        raptormq(home.path()).args(["quickstart", "consumer"]).env("NAMESRV_ADDR", &namesrv).stdout(Stdio::piped()),
    );
    let mut lines = BufReader::new(consumer.child.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "Consumer Started.");
    assert_eq!(lines.by_ref().take(1000).filter(|line| line.contains("Receive New Messages: [")).count(), 1000);
    consumer.signal("INT");
    assert_eq!(consumer.wait().status, Some(0));
}

#[test]
fn what_is_sent_is_received_in_every_format() {
    let home = tempfile::tempdir().unwrap();
    let (_server, namesrv) = standalone(home.path());
    let run = |words: &[&str]| run(home.path(), &[words, &["-n", &namesrv]].concat());
    let sent = run(&["send", "Greetings", "hello", "world", "-t", "TagA", "-k", "k1", "-p", "region=EU"]);
    assert_eq!((sent.status, count(&sent.stdout, |line| line.starts_with("SendResult ["))), (Some(0), 2));
    assert_eq!(sent.stderr, "topic Greetings did not exist; it has been created\n");
    let received = run(&["recv", "Greetings", "--from", "first", "-c", "2"]);
    let mut bodies: Vec<&str> = received.stdout.lines().collect();
    bodies.sort_unstable();
    assert_eq!((received.status, bodies), (Some(0), vec!["hello", "world"]));
    let json = run(&["recv", "Greetings", "--from", "1h", "-c", "1", "--format", "json", "-t", "TagA || TagB"]);
    let message: serde_json::Value = serde_json::from_str(&json.stdout).unwrap();
    assert_eq!((&message["topic"], &message["keys"][0]), (&"Greetings".into(), &"k1".into()));
    assert_eq!(message["properties"]["region"], "EU");
    // `--no-follow` stops at the end, and `--no-commit` leaves the group's offsets unchanged.
    let all = run(&["recv", "Greetings", "--from", "first", "--no-follow"]);
    assert_eq!((all.status, all.stdout.lines().count()), (Some(0), 2));
    let looked = run(&["recv", "Greetings", "--from", "first", "--no-follow", "-g", "readers", "--no-commit"]);
    assert_eq!((looked.status, looked.stdout.lines().count()), (Some(0), 2));
    assert_eq!(run(&["recv", "Greetings", "--no-follow", "-g", "readers"]).status, Some(1));
    // A group commits exactly the messages that were printed.
    let one = run(&["recv", "Greetings", "-g", "readers", "--from", "first", "-c", "1", "--format", "hex"]);
    let other = run(&["recv", "Greetings", "-g", "readers", "--from", "first", "-c", "1", "--format", "hex"]);
    let mut both = [one.stdout.trim(), other.stdout.trim()];
    both.sort_unstable();
    assert_eq!(both, ["68656c6c6f", "776f726c64"]);
}

#[test]
fn a_group_does_not_commit_messages_after_stdout_is_closed() {
    let home = tempfile::tempdir().unwrap();
    let (_server, namesrv) = standalone(home.path());
    let send = |body: &str| assert_eq!(run(home.path(), &["send", "Pipe", body, "-n", &namesrv]).status, Some(0));
    let recv = ["recv", "Pipe", "-g", "plumbers", "--from", "first", "-n", &namesrv];
    send("first");
    let (mut reader, stdout) = UnixStream::pair().unwrap();
    let reading = Process::start(raptormq(home.path()).args(recv).stdout(OwnedFd::from(stdout)));
    // Read one line and close, like `| head -1`. This is a socket because a process that another test is spawning could
    // inherit a pipe and keep it open.
    let first = BufReader::new(&mut reader).lines().next().unwrap().unwrap();
    assert_eq!(first, "first");
    reader.shutdown(Shutdown::Both).unwrap();
    send("second");
    assert_eq!(reading.wait().status, Some(0));
    let rest = run(home.path(), &[&recv[..], &["-c", "1"]].concat());
    assert_eq!(rest.stdout, "second\n");
}

#[test]
fn lines_of_stdin_and_files_are_sent() {
    let home = tempfile::tempdir().unwrap();
    let (_server, namesrv) = standalone(home.path());
    let mut command = raptormq(home.path());
    command.args(["send", "Lines", "--quiet", "-n", &namesrv]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut sender = Process::start(&mut command);
    sender.child.stdin.take().unwrap().write_all(b"one\n\ntwo\r\nthree").unwrap();
    let sent = sender.wait();
    assert_eq!((sent.status, sent.stdout.as_str()), (Some(0), ""));
    std::fs::write(home.path().join("body"), "a\nb").unwrap();
    let file = run(home.path(), &["send", "Lines", "-f", "body", "-c", "2", "-n", &namesrv]);
    assert_eq!(count(&file.stdout, |line| line.starts_with("SendResult [")), 2);
    let received = run(home.path(), &["recv", "Lines", "--from", "first", "-c", "5", "-n", &namesrv]);
    let mut words: Vec<&str> = received.stdout.lines().collect();
    words.sort_unstable();
    assert_eq!(words, ["a", "a", "b", "b", "one", "three", "two"]);
}

#[test]
fn send_errors_are_reported_in_one_line() {
    let home = tempfile::tempdir().unwrap();
    let port = free_broker_port();
    let alone = format!("127.0.0.1:{port}");
    let assert_error = |ended: Exit, parts: &[&str]| {
        assert_eq!((ended.status, ended.stderr.lines().count()), (Some(1), 1), "{ended:?}");
        parts.iter().for_each(|part| assert!(ended.stderr.contains(part), "{part} in {ended:?}"));
    };
    for tool in [&["send", "T", "x"][..], &["recv", "T"], &["quickstart"]] {
        assert_error(run(home.path(), &[tool, &["-n", &alone]].concat()), &[&alone, "start a name server there"]);
    }
    let _names = start_role(home.path(), "namesrv", &format!("listenPort={port}\n"));
    let ended = run(home.path(), &["send", "T", "x", "-n", &alone]);
    assert_error(ended, &["No route info of this topic: T.", "No broker is registered with the name server"]);
}

#[test]
fn an_unknown_topic_is_reported_with_a_suggestion() {
    let home = tempfile::tempdir().unwrap();
    let (_server, namesrv) = standalone(home.path());
    assert_eq!(run(home.path(), &["send", "Orders", "x", "-n", &namesrv]).status, Some(0));
    drop(_server);
    std::fs::write(home.path().join("off.conf"), "autoCreateTopicEnable=false\n").unwrap();
    let (_server, namesrv) = standalone_with(home.path(), &["-c", "off.conf"]);
    let ended = run(home.path(), &["send", "Odrers", "x", "-n", &namesrv]);
    assert_eq!(ended.status, Some(1));
    for part in ["topic[Odrers] not exist, apply first please!", " (did you mean Orders?)"] {
        assert!(ended.stderr.contains(part), "{part} in {ended:?}");
    }
}

#[test]
fn an_invalid_command_line_is_rejected() {
    let home = tempfile::tempdir().unwrap();
    for words in
        [&["send"][..], &["recv", "T", "--from", "yesterday"], &["bench", "--depth", "0"], &["send", "T", "-p", "x"]]
    {
        let ended = run(home.path(), words);
        assert_eq!((ended.status, ended.stdout.as_str()), (Some(2), ""), "{ended:?}");
    }
    let help = run(home.path(), &["recv", "--help"]);
    assert!(help.stdout.contains("Usage: raptormq recv [OPTIONS] <TOPIC>"), "{help:?}");
}

#[test]
fn bench_measures_an_embedded_cluster_and_cleans_up() {
    let home = tempfile::tempdir().unwrap();
    let ended = run(home.path(), &["bench", "--seconds", "1", "--warmup", "0", "-p", "2", "-d", "4", "--json", "-"]);
    assert_eq!(ended.status, Some(0), "{ended:?}");
    let json = &ended.stdout[ended.stdout.find('{').unwrap()..];
    let report: serde_json::Value = serde_json::from_str(json).unwrap();
    assert!(report["messages"].as_u64().unwrap() > 0);
    assert!(report["latencyMicros"]["p99"].as_f64().unwrap() >= report["latencyMicros"]["p50"].as_f64().unwrap());
    assert_eq!(std::fs::read_dir(home.path().join("raptormq-data")).unwrap().count(), 0);
}

#[test]
fn bench_measures_end_to_end_latency_and_limits_the_rate() {
    let home = tempfile::tempdir().unwrap();
    let words = ["bench", "--seconds", "2", "--warmup", "0", "-p", "2", "-d", "64", "-s", "1", "-c", "3", "-r", "500"];
    let ended = run(home.path(), &[&words[..], &["--json", "-"]].concat());
    assert_eq!(ended.status, Some(0), "{ended:?}");
    assert!(ended.stderr.contains("2 producers x 64 in flight, 1 bytes each, 500 per second, "), "{ended:?}");
    let json = &ended.stdout[ended.stdout.find('{').unwrap()..];
    let report: serde_json::Value = serde_json::from_str(json).unwrap();
    let messages = report["messages"].as_u64().unwrap();
    // Never more than the rate; whether it is reached depends on the machine.
    assert!((1..=1000).contains(&messages), "{report}");
    assert!(report["consumed"].as_u64().unwrap() >= messages, "{report}");
    assert!(report["endToEndMicros"]["p50"].as_f64().unwrap() > 0.0, "{report}");
    assert!(ended.stdout.contains("ms from producer to consumer"), "{ended:?}");
}

#[test]
fn bench_reads_back_every_message_that_it_sends_in_batches() {
    let home = tempfile::tempdir().unwrap();
    let load = ["bench", "--seconds", "60", "-p", "1", "-c", "1", "-s", "100", "--messages", "2000"];
    let batches = ["-d", "500", "--linger", "5", "--batch-bytes", "20000", "--fetch", "64", "--json", "-"];
    let ended = run(home.path(), &[&load[..], &batches].concat());
    assert_eq!(ended.status, Some(0), "{ended:?}");
    let report: serde_json::Value = serde_json::from_str(&ended.stdout[ended.stdout.find('{').unwrap()..]).unwrap();
    let number = |field: &str| report[field].as_u64().unwrap();
    assert_eq!((number("messages"), number("acknowledged"), number("missing")), (2000, 2000, 0), "{report}");
    assert_eq!(number("consumed") - number("duplicates"), 2000, "{report}");
    assert!(number("measuredSeconds") < 60 && report["elapsedSeconds"].as_f64().unwrap() > 0.0, "{report}");
}

#[test]
fn bench_consumes_a_backlog_and_stops_at_its_end() {
    let home = tempfile::tempdir().unwrap();
    let (_server, namesrv) = standalone(home.path());
    let sent = run(home.path(), &["send", "Backlog", "body", "-q", "--count", "5000", "-n", &namesrv]);
    assert_eq!(sent.status, Some(0), "{sent:?}");
    let words = ["bench", "-n", &namesrv, "-p", "0", "-c", "1", "-t", "Backlog", "--warmup", "0", "--seconds", "60"];
    let ended = run(home.path(), &[&words[..], &["--json", "-"]].concat());
    assert_eq!(ended.status, Some(0), "{ended:?}");
    let json = &ended.stdout[ended.stdout.find('{').unwrap()..];
    let report: serde_json::Value = serde_json::from_str(json).unwrap();
    assert_eq!((report["consumed"].as_u64(), report["messages"].as_u64()), (Some(5000), Some(5000)), "{report}");
    assert!(report["latencyMicros"].is_null() && report["measuredSeconds"].as_u64().unwrap() < 60, "{report}");
    let nothing = run(home.path(), &["bench", "-n", &namesrv, "-p", "0"]);
    assert!(nothing.stderr.contains("cannot both be 0"), "{nothing:?}");
}

/// Runs a class until it has printed `count` matching lines, stops it with SIGINT, and returns those lines.
fn class_lines(home: &Path, namesrv: &str, words: &[&str], count: usize, matches: fn(&str) -> bool) -> Vec<String> {
    let mut class =
        Process::start(raptormq(home).arg("tools").args(words).env("NAMESRV_ADDR", namesrv).stdout(Stdio::piped()));
    let lines = BufReader::new(class.child.stdout.take().unwrap()).lines().map(Result::unwrap);
    let lines: Vec<String> = lines.filter(|line| matches(line)).take(count).collect();
    class.signal("INT");
    assert_eq!(class.wait().status, Some(0), "{words:?}: {lines:?}");
    lines
}

#[test]
fn the_consumer_classes_print_what_rocketmqs_print() {
    let home = tempfile::tempdir().unwrap();
    let (_server, namesrv) = standalone(home.path());
    for (topic, tag) in [("TopicTest", "TagA"), ("TopicTest", "TagC"), ("TagFilterTest", "TagA"), ("TestTopic", "x")] {
        let sent = run(home.path(), &["send", topic, "one", "-t", tag, "--count", "30", "-n", &namesrv]);
        assert_eq!(sent.status, Some(0), "{sent:?}");
    }
    let lines = |words: &[&str], count, matches| class_lines(home.path(), &namesrv, words, count, matches);
    let receives: fn(&str) -> bool = |line| line.contains(" Receive New Messages: [MessageExt [brokerName=");
    for (class, group) in [
        ("simple.PushConsumer", "CID_JODIE_1"),
        ("org.apache.rocketmq.example.ordermessage.Consumer", "please_rename_unique_group_name_3"),
        ("broadcast.PushConsumer", "please_rename_unique_group_name_1"),
        ("tracemessage.TracePushConsumer", "ProducerGroupName"),
    ] {
        let lines = lines(&[class], 60, receives);
        let thread = format!("ConsumeMessageThread_{group}_");
        assert!(lines.len() == 60 && lines.iter().all(|line| line.starts_with(&thread)), "{class}: {lines:?}");
    }
    let polled: fn(&str) -> bool = |line| line.starts_with("[MessageExt [brokerName=");
    assert!(!lines(&["simple.LitePullConsumerSubscribe"], 1, polled).is_empty());
    let words = ["operation.Consumer", "-g", "operators", "-t", "TopicTest", "-s", "TagA", "-f", "false"];
    assert_eq!(lines(&words, 1, |line| line == "Consumer Started."), ["Consumer Started."]);
    let words = ["benchmark.Consumer", "-t", "TopicTest", "-w", "4", "-ri", "500", "-g", "measurers"];
    let reports = lines(&words, 4, |_| true);
    assert_eq!(
        reports[0],
        "topic: TopicTest, threadCount 4, group: measurers, suffix: false, filterType: null, expression: null, \
         msgTraceEnable: false, aclEnable: false, reportInterval: 500"
    );
    assert_eq!(reports[1], "Consumer Started.");
    assert!(reports[2].starts_with("Current Time: ") && reports[2].contains(" | Consume TPS: "), "{reports:?}");
    let wrong = run(home.path(), &["tools", "operation.Consumer", "-t", "x"]);
    assert_eq!((wrong.status, wrong.stderr.lines().next()), (Some(1), Some("Missing required options: g, f")));
}

#[test]
fn each_tool_says_how_to_sign_and_finds_the_account_of_tools_yml() {
    let home = tempfile::tempdir().unwrap();
    let config = r#"authenticationEnabled=true
        innerClientAuthenticationCredentials={"accessKey":"servers","secretKey":"hush-inner"}"#;
    std::fs::write(home.path().join("broker.conf"), config).unwrap();
    let (_server, namesrv) = standalone_with(home.path(), &["-c", "broker.conf"]);
    let run = |line: &str| {
        let mut command = raptormq(home.path());
        raptormq_testkit::process::run(
            command.env("ROCKETMQ_HOME", home.path()).args(line.split(' ')).args(["-n", &namesrv]),
        )
    };
    let mut signed = raptormq(home.path());
    signed.env("RAPTORMQ_SECRET_KEY", "hush-inner").args([
        "send",
        "Orders",
        "x",
        "--key=order-42",
        "--access-key",
        "servers",
        "-n",
        &namesrv,
    ]);
    assert_eq!(raptormq_testkit::process::run(&mut signed).status, Some(0));
    until_blocking("the topic has a route", || run("admin topicRoute -t Orders").status == Some(0));
    let tools = [
        ("send Orders hello", "--access-key"),
        ("recv Orders --from first --no-follow", "--access-key"),
        ("recv Orders --from first --group G --count 1", "--access-key"),
        ("bench --seconds 1 --warmup 0 --rate 10 --producers 1", "--access-key"),
        ("find order-42", "--access-key"),
        ("admin topicStatus -t Orders", "accessKey and secretKey"),
    ];
    for (line, way) in tools {
        let ended = run(line);
        let is_advised = ended.stderr.contains(way) && ended.stderr.contains("conf/tools.yml");
        assert!(ended.status == Some(1) && is_advised, "{line}: {ended:?}");
    }
    std::fs::create_dir(home.path().join("conf")).unwrap();
    std::fs::write(home.path().join("conf/tools.yml"), "accessKey: servers\nsecretKey: hush-inner").unwrap();
    for (line, _) in tools {
        let ended = run(line);
        assert!(!ended.stderr.contains("username cannot be null"), "{line}: {ended:?}");
        assert_eq!(ended.status, Some(0), "{line}: {ended:?}");
    }
}

/// A server that checks permissions. It has the Super user `servers`, and the user `app` without permissions.
struct Guarded {
    _server: Server,
    namesrv: String,
    home: tempfile::TempDir,
}

impl Guarded {
    fn start() -> Guarded {
        let home = tempfile::tempdir().unwrap();
        let config = r#"authenticationEnabled=true
            authorizationEnabled=true
            innerClientAuthenticationCredentials={"accessKey":"servers","secretKey":"hush-servers"}"#;
        std::fs::write(home.path().join("broker.conf"), config).unwrap();
        std::fs::create_dir(home.path().join("conf")).unwrap();

        let (server, namesrv) = standalone_with(home.path(), &["-c", "broker.conf"]);
        let guarded = Guarded { _server: server, namesrv, home };
        guarded.succeed("servers", "admin createUser -c DefaultCluster -u app -p hush-app");
        guarded
    }

    fn run(&self, user: &str, line: &str) -> Exit {
        let home = self.home.path();
        std::fs::write(home.join("conf/tools.yml"), format!("accessKey: {user}\nsecretKey: hush-{user}")).unwrap();

        let mut command = raptormq(home);
        command.env("ROCKETMQ_HOME", home).args(line.split(' ')).args(["-n", &self.namesrv]);
        raptormq_testkit::process::run(&mut command)
    }

    fn succeed(&self, user: &str, line: &str) -> String {
        let ended = self.run(user, line);
        assert_eq!(ended.status, Some(0), "{line}: {ended:?}");
        ended.stdout
    }

    fn allow(&self, resources: &str, actions: &str) {
        let line = format!("admin createAcl -c DefaultCluster -s User:app -r {resources} -a {actions} -d Allow");
        self.succeed("servers", &line);
    }
}

#[test]
fn reading_a_range_fails_if_pulls_are_not_permitted() {
    let server = Guarded::start();
    server.succeed("servers", "topic create Orders");
    server.succeed("servers", "send Orders hello");
    server.allow("Topic:Orders", "Sub,Get");

    for range in ["--until last", "--until 0s", "--from first --no-follow"] {
        let ended = server.run("app", &format!("recv Orders {range}"));
        assert!(ended.status == Some(1) && ended.stderr.contains("Group:TOOLS_CONSUMER"), "{range}: {ended:?}");
    }

    server.allow("Group:TOOLS_CONSUMER", "Sub");
    assert_eq!(server.succeed("app", "recv Orders --until last"), "hello\n");
}

#[test]
fn deleting_a_group_needs_no_permission_to_read_it() {
    let server = Guarded::start();
    server.succeed("servers", "admin updateSubGroup -c DefaultCluster -g order_billing");
    for topic in ["%RETRY%order_billing", "%DLQ%order_billing"] {
        server.succeed("servers", &format!("admin updateTopic -c DefaultCluster -t {topic}"));
        until_blocking("the topic has a route", || server.succeed("servers", "admin topicList").contains(topic));
    }
    server.allow("Group:order_billing,Topic:%DLQ%order_billing", "Delete");

    let deletion = server.run("app", "admin deleteSubGroup -c DefaultCluster -g order_billing");
    assert_eq!(deletion.status, Some(0), "{deletion:?}");

    // The group `order` may pop the topic `billing`, which this account cannot find out.
    assert!(deletion.stderr.contains("keeping %RETRY%order_billing"), "{deletion:?}");
    let topics = server.succeed("servers", "admin topicList");
    assert!(topics.contains("%RETRY%order_billing"), "{topics}");
    assert!(!topics.contains("%DLQ%order_billing"), "{topics}");
}
