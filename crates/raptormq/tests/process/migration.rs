//! The steps of docs/operating/failover.md that create a group from a store written by a Java 5.3.3 broker.

use std::fs;
use std::path::Path;
use std::time::Duration;

use raptormq_protocol::code::RequestCode;
use raptormq_remoting::Request;
use raptormq_testkit::peer::pull_header;
use raptormq_testkit::process::Server;
use raptormq_testkit::{Peer, free_broker_port, until};

use crate::common::{raptormq, run};

/// The settings of `golden/recorder/dledger.py`.
const SIZES: &str =
    "mappedFileSizeCommitLog=8192\nmappedFileSizeConsumeQueue=400\nmaxHashSlotNum=16\nmaxIndexNum=1024\n";

fn unpack(root: &Path) {
    let vector = include_str!("../../../../golden/vectors/dledger-store.json");
    let vector: serde_json::Value = serde_json::from_str(vector).unwrap();
    for (name, file) in vector["files"].as_object().unwrap() {
        let (path, hex) = (root.join(name), file["hex"].as_str().unwrap());
        let byte = |at: usize| hex.get(2 * at..2 * at + 2).map_or(0, |pair| u8::from_str_radix(pair, 16).unwrap());
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, (0..file["length"].as_u64().unwrap() as usize).map(byte).collect::<Vec<u8>>()).unwrap();
    }
}

#[test]
fn a_log_from_before_dledger_mode_is_neither_left_out_nor_taken_for_the_converted_one() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path();
    unpack(&home.join("java"));
    fs::rename(home.join("java/commitlog"), home.join("log")).unwrap();
    let rejected = run(home, &["store", "convert", "java", "--to", "new"]);
    assert!(rejected.status == Some(2) && rejected.stderr.contains("--commitlog"), "{rejected:?}");
    let converted = run(home, &["store", "convert", "java", "--to", "new", "--commitlog", "log"]);
    assert!(converted.stdout.contains("76 messages"), "{converted:?}");

    // After an earlier release's conversion, both logs can have the same file names and lengths.
    for entry in fs::read_dir(home.join("new/commitlog")).unwrap() {
        let entry = entry.unwrap();
        let mut bytes = fs::read(entry.path()).unwrap();
        *bytes.iter_mut().rfind(|byte| **byte != 0).unwrap() = 0;
        fs::write(home.join("log").join(entry.file_name()), bytes).unwrap();
    }
    // A conversion writes this if a queue has expired.
    fs::write(home.join("new/raptormq.ends"), "").unwrap();
    let keys = format!("{SIZES}storePathRootDir={0}/new\nstorePathCommitLog={0}/log\n", home.display());
    fs::write(home.join("new.conf"), keys).unwrap();
    let import = run(home, &["store", "import", "-c", "new.conf"]);
    assert!(import.stderr.contains("correct storePathCommitLog"), "{import:?}");
}

#[tokio::test]
async fn a_store_of_javas_dledger_mode_is_rejected_and_once_converted_fills_a_group() {
    let directory = tempfile::tempdir().unwrap();
    let (home, ports) = (directory.path(), [(); 3].map(|()| free_broker_port()));
    let peers = [0, 1, 2].map(|number| format!("n{number}-127.0.0.1:{}", ports[number] + 1)).join(";");
    for (number, port) in ports.iter().enumerate() {
        let keys = format!(
            "{SIZES}brokerName=broker-a\nbrokerIP1=127.0.0.1\nlistenPort={port}\nstorePathRootDir={}/n{number}\n\
             slaveReadEnable=true\nenableDLegerCommitLog=true\ndLegerGroup=g\ndLegerPeers={peers}\ndLegerSelfId=n{number}\n",
            home.display()
        );
        fs::write(home.join(format!("n{number}.conf")), keys).unwrap();
    }
    unpack(&home.join("n0"));
    let failed_start = run(home, &["broker", "-c", "n0.conf"]);
    assert!(
        failed_start.status != Some(0) && failed_start.stderr.contains("raptormq store convert"),
        "{failed_start:?}"
    );

    fs::rename(home.join("n0"), home.join("java")).unwrap();
    assert!(run(home, &["store", "convert", "java"]).stdout.contains("term 0, index 32"));
    let convert = || run(home, &["store", "convert", "java", "--to", "n0"]);
    let (converted, again) = (convert(), convert());
    assert_eq!(converted.status, Some(0), "{converted:?}");
    assert!(again.status == Some(2) && again.stderr.contains("n0 already exists"), "{again:?}");

    let _members = ["n2.conf", "n1.conf", "n0.conf"].map(|file| {
        let mut command = raptormq(home);
        command.args(["broker", "-c", file]);
        Server::start(command)
    });
    for peer in ports.map(|port| Peer::new(format!("127.0.0.1:{port}"))) {
        until("Java's messages", async || peer.max_offset("Plain", 0).await == 50).await;
        // A member that knows neither the offset nor a master does not respond.
        let offset = || tokio::time::timeout(Duration::from_secs(3), peer.consumer_offset("g", "Plain", 1));
        until("Java's consumer offset", async || offset().await == Ok(Some(5))).await;
        let pull = Request::new(RequestCode::PULL_MESSAGE).header(&pull_header("g", "Plain"));
        until("Java's topic", async || peer.call(pull.clone()).await.is_success()).await;
        assert_eq!(peer.pull("Plain", 0, 49).await.texts(), ["entry 29 ".repeat(15)]);
    }
}
