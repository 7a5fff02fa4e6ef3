//! The audit logs of a broker and a name server.

use std::path::Path;

use raptormq_protocol::code::RequestCode;
use raptormq_remoting::Request;
use raptormq_testkit::{Peer, free_broker_port};
use serde_json::Value;

use crate::common::{raptormq, start_role};

const PASSWORD: &str = "correct-horse";
const CREDENTIALS: &str = r#"{"accessKey":"operator","secretKey":"correct-horse"}"#;

fn broker_config(port: u16) -> String {
    format!("brokerName=broker-a\nbrokerIP1=127.0.0.1\nlistenPort={port}\nmappedFileSizeCommitLog=1048576\n")
}

/// Returns the text of a role's audit log, and the user, request and result of each line.
fn audit_log(home: &Path, role: &str) -> (String, Vec<String>) {
    let text = std::fs::read_to_string(home.join(format!("logs/rocketmqlogs/{role}_audit.log"))).unwrap();
    assert!(!text.contains(PASSWORD) && !text.contains("Signature"), "{text}");

    let mut summaries = Vec::new();
    for line in text.lines() {
        let entry: Value = serde_json::from_str(line).unwrap();
        assert!(entry["address"] == "127.0.0.1" && entry["server"] == role, "{line}");
        summaries.push(["user", "request", "result"].map(|name| entry[name].as_str().unwrap_or("-")).join(" "));
    }
    (text, summaries)
}

#[tokio::test]
async fn changes_and_denials_are_recorded_without_secrets() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path();
    let namesrv_port = free_broker_port();
    let port = free_broker_port();
    let namesrv =
        start_role(home, "namesrv", &format!("listenPort={namesrv_port}\nnamesrvWriteCredentials={CREDENTIALS}\n"));
    let access = format!(
        "namesrvAddr=127.0.0.1:{namesrv_port}\nauthenticationEnabled=true\nauthorizationEnabled=true\n\
         innerClientAuthenticationCredentials={CREDENTIALS}\n"
    );
    let broker = start_role(home, "broker", &(broker_config(port) + &access));
    std::fs::create_dir_all(home.join("conf")).unwrap();
    std::fs::write(home.join("conf/tools.yml"), format!("accessKey: operator\nsecretKey: {PASSWORD}\n")).unwrap();

    for command in [
        format!("updateTopic -b 127.0.0.1:{port} -t Orders"),
        format!("getBrokerConfig -b 127.0.0.1:{port}"),
        format!("createUser -b 127.0.0.1:{port} -u shop -p {PASSWORD}"),
        format!("updateBrokerConfig -b 127.0.0.1:{port} -k fileReservedTime -v soon"),
        "updateKvConfig -s space -k color -v blue".to_owned(),
    ] {
        let line = format!("admin {command} -n 127.0.0.1:{namesrv_port}");
        let ended = raptormq(home).env("ROCKETMQ_HOME", home).args(line.split(' ')).output().unwrap();
        assert!(ended.status.success() || command.ends_with("soon"), "{ended:?}");
    }
    for (port, code) in
        [(port, RequestCode::DELETE_TOPIC_IN_BROKER), (namesrv_port, RequestCode::DELETE_TOPIC_IN_NAMESRV)]
    {
        let unsigned = Peer::new(format!("127.0.0.1:{port}"));
        for _ in 0..20 {
            unsigned.rejected(Request::new(code).field("topic", "Orders")).await;
        }
    }
    assert_eq!(broker.stop("TERM").status, Some(0));
    assert_eq!(namesrv.stop("TERM").status, Some(0));

    let (text, summaries) = audit_log(home, "broker");
    let expected = [
        "operator UPDATE_AND_CREATE_TOPIC (17) SUCCESS",
        "operator AUTH_CREATE_USER (3001) SUCCESS",
        "operator UPDATE_BROKER_CONFIG (25) INVALID_PARAMETER",
        "- DELETE_TOPIC_IN_BROKER (215) DENIED",
    ];
    assert_eq!(summaries, expected, "{text}");
    assert!(text.contains(r#""topic":"Orders""#) && text.contains(r#""username":"shop""#), "{text}");

    let (text, summaries) = audit_log(home, "namesrv");
    let expected = [
        "operator PUT_KV_CONFIG (100) SUCCESS",
        "- DELETE_TOPIC_IN_NAMESRV (216) DENIED",
        "operator UNREGISTER_BROKER (104) SUCCESS",
    ];
    assert_eq!(summaries, expected, "{text}");
}

#[tokio::test]
async fn an_audit_log_that_hangs_delays_no_request() {
    let directory = tempfile::tempdir().unwrap();
    let logs = directory.path().join("logs/rocketmqlogs");
    std::fs::create_dir_all(&logs).unwrap();
    // The writer waits for this lock.
    let lock = std::fs::File::open(&logs).unwrap();
    lock.lock().unwrap();

    let port = free_broker_port();
    let broker = start_role(directory.path(), "broker", &broker_config(port));
    let peer = Peer::new(format!("127.0.0.1:{port}"));
    for topic in ["A", "B", "C"] {
        peer.create_topic(topic, 1).await;
        peer.send(topic, 0, "x").await;
    }
    assert_eq!(broker.stop("TERM").status, Some(0));
    assert!(!logs.join("broker_audit.log").exists());
}

#[tokio::test]
async fn without_a_writable_log_directory_changes_are_recorded_on_stderr() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("logs"), "a file where the directory should be").unwrap();

    let port = free_broker_port();
    let broker = start_role(directory.path(), "broker", &broker_config(port));
    Peer::new(format!("127.0.0.1:{port}")).create_topic("Orders", 1).await;

    let stderr = broker.stop("TERM").stderr;
    assert!(stderr.lines().any(|line| line.starts_with('{') && line.contains(r#""topic":"Orders""#)), "{stderr}");
}
