//! `--json` of `doctor`, `definitions diff` and `retire`.

use std::fs;
use std::path::Path;

use raptormq_testkit::Cluster;
use serde_json::{Value, json};

use crate::common::{run, standalone};

/// Runs a command with `--json`, checks its exit status, and parses each line of its output.
fn objects(home: &Path, line: &str, status: i32) -> Vec<Value> {
    let exit = run(home, &Vec::from_iter(line.split(' ').chain(["--json"])));
    assert_eq!(exit.status, Some(status), "{line}: {exit:?}");
    exit.stdout.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
}

#[test]
fn doctor_prints_each_finding_with_its_command() {
    let home = tempfile::tempdir().unwrap();
    let findings = objects(home.path(), "doctor -c missing.conf", 1);

    assert_eq!(findings.len(), 1, "{findings:?}");
    assert_eq!(findings[0]["status"], "failure");
    assert_eq!(findings[0]["subject"], "configuration");
    assert!(findings[0]["text"].as_str().unwrap().contains("missing.conf"), "{findings:?}");
    assert_eq!(findings[0]["command"], "${EDITOR:-vi} missing.conf");
}

#[test]
fn the_id_of_a_diff_applies_its_changes() {
    let home = tempfile::tempdir().unwrap();
    let (_server, namesrv) = standalone(home.path());
    fs::write(home.path().join("all.yaml"), "version: 1\ntopics: {Orders: {queues: 4, reserve.time: 2d}}\n").unwrap();
    let diff = format!("definitions diff all.yaml -n {namesrv}");

    let before = objects(home.path(), &diff, 3).remove(0);
    assert_eq!(before["differs"], true);
    assert!(before["changes"][0]["action"] == "create" && before["changes"][0]["name"] == "Orders", "{before}");
    assert!(before["text"].as_str().unwrap().starts_with("+ topic Orders on broker-a\n"), "{before}");
    assert!(before["warnings"][0].as_str().unwrap().contains("reserve.time"), "{before}");

    let id = before["id"].as_str().unwrap();
    assert_eq!(run(home.path(), &["definitions", "apply", "all.yaml", "-n", &namesrv, "--plan", id]).status, Some(0));

    let after = objects(home.path(), &diff, 0).remove(0);
    assert_eq!(after["differs"], false);
    assert_eq!(after["id"], Value::Null);
}

#[tokio::test]
async fn retire_prints_each_step_and_each_group() {
    let cluster = Cluster::builder().set("brokerName", "broker-a").start().await.unwrap();
    let retire = |words: &str, status| {
        objects(cluster.directory(), &format!("retire {words} -n {}", cluster.namesrv_addr()), status)
    };
    raptormq_testkit::Peer::new(cluster.broker_addr()).create_topic("Orders", 1).await;

    let group = retire("--list", 0).remove(0);
    assert_eq!(group["state"], "serving");
    assert_eq!(group["members"], json!([{ "address": cluster.broker_addr(), "brokerId": 0, "downSinceMs": null }]));

    let dry_run = retire("broker-a --dry-run", 0).remove(0);
    assert_eq!(dry_run["state"], "dryRun");
    assert_eq!(dry_run["pending"], json!({ "lines": [], "omittedCount": 0 }));
    assert!(dry_run["stranded"]["lines"].to_string().contains("queues of Orders"), "{dry_run}");
    assert_eq!(retire("broker-a", 1)[0]["state"], "stranded");

    let steps = retire("broker-a --drain-only --allow-data-loss --quiet-seconds 0", 0);
    assert!(steps.iter().any(|step| step["state"] == "draining"), "{steps:?}");
    assert!(steps.iter().all(|step| step["group"] == "broker-a"), "{steps:?}");
    assert_eq!(steps.last().unwrap()["state"], "drained");
    assert_eq!(retire("--list", 0)[0]["state"], "drained");
    assert_eq!(retire("broker-a --cancel", 0)[0]["state"], "cancelled");
}
