//! `raptormq store backup`: its output, its exit status, and what it leaves when it cannot finish.

use std::fs;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, symlink};
use std::path::Path;
use std::process::Command;

use raptormq_testkit::process::Server;
use raptormq_testkit::{Peer, free_broker_port};

use crate::common::{run, standalone_with, start_role};

/// Starts a broker whose commit log is outside its store, and sends it a message.
async fn start_broker(home: &Path) -> Server {
    let port = free_broker_port();
    let keys = format!(
        "listenPort={port}\nbindAddress=127.0.0.1\nbrokerIP1=127.0.0.1\nmappedFileSizeCommitLog=65536\n\
         maxHashSlotNum=100\nmaxIndexNum=400\nstorePathRootDir={0}/store\nstorePathCommitLog={0}/log\n",
        home.display()
    );
    let broker = start_role(home, "broker", &keys);
    let peer = Peer::new(format!("127.0.0.1:{port}"));
    peer.create_topic("T", 1).await;
    peer.send("T", 0, "message").await;
    peer.leave();
    broker
}

#[track_caller]
fn assert_prints(home: &Path, command: &str, status: i32, text: &str) {
    let exit = run(home, &command.split(' ').collect::<Vec<_>>());
    assert!(exit.status == Some(status) && (exit.stdout.contains(text) || exit.stderr.contains(text)), "{exit:?}");
}

#[test]
fn standalone_starts_on_its_backup() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path();
    let store = home.join("raptormq-data/store");
    let (server, address) = standalone_with(home, &["-d", "raptormq-data"]);
    assert_prints(home, &format!("send -n {address} Orders hello"), 0, "");
    assert_eq!(server.stop("TERM").status, Some(0));
    fs::rename(store.join("config"), home.join("linked")).unwrap();
    symlink(home.join("linked"), store.join("config")).unwrap();
    assert_prints(home, "store backup raptormq-data/store --to copy/", 0, "copy is a verified backup");
    assert_eq!(fs::metadata(home.join("copy")).unwrap().mode() & 0o077, 0);

    fs::remove_dir_all(home.join("linked")).unwrap();
    fs::remove_dir_all(&store).unwrap();
    fs::set_permissions(home.join("copy/checkpoint"), fs::Permissions::from_mode(0o400)).unwrap();
    let other_restore = fs::File::open(home.join("copy")).unwrap();
    other_restore.try_lock_shared().unwrap();
    assert_prints(home, "store backup copy --to raptormq-data/store", 0, "store is a verified backup");
    assert!(!home.join("copy/lock").exists());
    assert!(!fs::metadata(store.join("checkpoint")).unwrap().permissions().readonly());
    let (_server, address) = standalone_with(home, &["-d", "raptormq-data"]);
    assert_prints(home, &format!("recv -n {address} Orders --from first --no-follow"), 0, "hello");
}

#[tokio::test]
async fn only_a_complete_and_intact_copy_gets_the_name_of_the_backup() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path();
    let broker = start_broker(home).await;
    assert_prints(home, "store backup -c broker.conf --to copy", 2, "stop its broker first");
    assert_eq!(broker.stop("TERM").status, Some(0));
    for (words, text) in [
        ("typo --to copy", "is not a store"),
        ("store --to copy", "storePathCommitLog"),
        ("log -c broker.conf --to copy", "specify only one"),
        ("-c broker.conf --to log", "already exists"),
        ("-c broker.conf --to store/copy", "is inside the store"),
        ("-c broker.conf --to unmounted/copy", "cannot create a backup in"),
    ] {
        assert_prints(home, &format!("store backup {words}"), 2, text);
        assert!(!home.join("copy").exists() && !home.join("copy.unfinished").exists(), "{words}");
    }

    fs::write(home.join("store/raptormq.diverged"), "").unwrap();
    assert_prints(home, "store backup -c broker.conf --to diverged", 0, "warning: this slave's log has diverged");

    let log = fs::OpenOptions::new().write(true).open(home.join("log/00000000000000000000")).unwrap();
    log.write_all_at(b"damage", 8).unwrap();
    assert_prints(home, "store backup -c broker.conf --to copy", 1, "copy.damaged");
    assert!(!home.join("copy").exists() && home.join("copy.damaged/checkpoint").exists());
}

#[tokio::test]
async fn an_interrupted_copy_is_rejected_under_any_name() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path();
    assert_eq!(start_broker(home).await.stop("TERM").status, Some(0));
    // SIGXFSZ kills the process at its first consume queue, which is longer than this.
    let script = "ulimit -c 0; ulimit -f 1000; exec \"$0\" store backup -c broker.conf --to copy";
    let mut command = Command::new("sh");
    command.args(["-c", script, env!("CARGO_BIN_EXE_raptormq")]).current_dir(home).env("HOME", home);
    assert_eq!(command.output().unwrap().status.code(), None);
    assert!(!home.join("copy").exists());
    assert_prints(home, "store backup -c broker.conf --to copy", 2, "it is not a backup");

    fs::remove_dir_all(home.join("store")).unwrap();
    fs::rename(home.join("copy.unfinished"), home.join("store")).unwrap();
    assert_prints(home, "store check store", 1, "an unfinished backup");
    assert_prints(home, "store backup store --to copy", 2, "an unfinished backup");
    let start = run(home, &["broker", "-c", "broker.conf"]);
    assert!(start.status != Some(0) && start.stderr.contains("an unfinished backup"), "{start:?}");
}
