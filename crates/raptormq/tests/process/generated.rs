//! The files of `raptormq cluster init` and `renew`. Their servers have fixed ports, so CI runs them in its namespaces.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use raptormq_testkit::process::{self, Exit};
use serde_json::Value;

use crate::common::raptormq;

const INIT: &str = "cluster init --hosts 127.0.0.1,127.0.0.2,127.0.0.3";

fn check(home: &Path, line: &str, status: i32, text: &str) -> Exit {
    let exit = process::run(raptormq(home).args(line.split(' ')));
    assert!(
        exit.status == Some(status) && (exit.stdout.contains(text) || exit.stderr.contains(text)),
        "{line}: {exit:?}"
    );
    exit
}

/// The content of every file below a directory.
fn files(directory: &Path) -> BTreeMap<PathBuf, String> {
    let mut found = BTreeMap::new();
    for path in directory.read_dir().unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.insert(path.clone(), fs::read_to_string(path).unwrap());
        }
    }
    found
}

#[test]
fn secrets_are_private_and_the_hosts_have_neither_the_cas_key_nor_a_path() {
    let home = tempfile::tempdir().unwrap();
    let exit = check(home.path(), INIT, 0, "wrote cluster and the context cluster");
    let cluster = home.path().join("cluster");
    let written = files(&cluster);

    for name in ["admin-password", "console-password"] {
        assert!(!format!("{exit:?}").contains(written[&cluster.join(name)].trim()), "{name}");
    }
    let is_public = |path: &Path| path == cluster.join("ca.pem") || path.starts_with(cluster.join("monitoring"));
    for path in written.keys().filter(|path| !is_public(path)) {
        assert_eq!(path.metadata().unwrap().mode() & 0o077, 0, "{path:?}");
    }

    let key = written[&cluster.join("ca.key")].lines().nth(2).unwrap();
    let of_hosts = files(&cluster.join("hosts"));
    assert_eq!(of_hosts.len(), 3 * 7);
    for (path, content) in of_hosts {
        assert!(!content.contains(key) && !content.contains(home.path().to_str().unwrap()), "{path:?}");
    }
}

#[test]
fn the_servers_read_their_files_without_a_warning() {
    let home = tempfile::tempdir().unwrap();
    check(home.path(), "cluster init --hosts localhost", 0, "");

    for line in ["namesrv -c namesrv.conf -p", "broker -c broker.conf --enable-proxy -p"] {
        let exit = check(&home.path().join("cluster/hosts/localhost"), line, 0, "bindAddress=127.0.0.1");
        assert_eq!(exit.stderr, "");
    }
}

#[test]
fn a_rejected_command_and_a_dry_run_change_nothing() {
    let home = tempfile::tempdir().unwrap();
    check(home.path(), INIT, 0, "");
    let before = files(home.path());

    for (line, status, text) in [
        ("cluster init --hosts a --name other", 1, "cluster is not empty"),
        ("cluster init --hosts a --dir new/cluster", 1, "the context cluster already exists"),
        ("cluster init --hosts a --dir cluster/ca.pem", 1, "cannot use cluster/ca.pem"),
        ("cluster init --hosts a,b --dir new", 1, "give 3, or 1 or 5"),
        ("cluster init --hosts a,b,A --dir new", 1, "a would be in the cluster twice"),
        ("cluster init --hosts a,b,127.0.0.1 --dir new", 1, "loopback"),
        ("cluster init --hosts a:9876 --dir new", 2, "without a port"),
        ("cluster init --hosts a --dir .new", 1, "give one with --name"),
        ("cluster init --hosts a --dir new --context new", 2, "connects to no server"),
        ("cluster -n 127.0.0.1:9876 renew", 2, "connects to no server"),
        ("cluster init --hosts a --dir new --dry-run", 0, "would write new"),
        ("cluster init --hosts a --dir new --dry-run --json", 0, r#""dryRun":true"#),
        ("cluster renew --dry-run", 0, "cluster/hosts/127.0.0.3/server.pem"),
        ("cluster renew --dir new", 1, "give --dir the directory"),
        ("cluster start cluster", 1, "give a host's directory"),
        ("cluster start new", 1, "cannot open new"),
    ] {
        check(home.path(), line, status, text);
        assert!(files(home.path()) == before && !home.path().join("new").exists(), "{line}");
    }
}

#[test]
fn a_failure_leaves_nothing_that_prevents_a_repetition() {
    let home = tempfile::tempdir().unwrap();
    fs::write(home.path().join(".config"), "").unwrap();
    check(home.path(), INIT, 1, "contexts.json");

    fs::remove_file(home.path().join(".config")).unwrap();
    check(home.path(), INIT, 0, "");
}

#[test]
fn a_renewal_replaces_only_the_hosts_certificates_and_needs_the_right_key() {
    let home = tempfile::tempdir().unwrap();
    check(home.path(), INIT, 0, "");
    let cluster = home.path().join("cluster");
    let before = files(&cluster);

    let renewed: Value = serde_json::from_str(&check(home.path(), "cluster renew --json", 0, "").stdout).unwrap();
    let listed = renewed["certificates"].as_array().unwrap().iter().map(|entry| entry["file"].as_str().unwrap());
    let after = files(&cluster);
    let changed = Vec::from_iter(after.keys().filter(|path| before.get(*path) != after.get(*path)).cloned());
    assert_eq!(changed, Vec::from_iter(listed.map(|file| home.path().join(file))));
    assert_eq!(changed.len(), 3);

    check(home.path(), "cluster init --hosts a --dir other", 0, "");
    fs::copy(home.path().join("other/ca.key"), cluster.join("ca.key")).unwrap();
    check(home.path(), "cluster renew", 1, "the key does not belong to the certificate");
    assert!(changed.iter().all(|path| fs::read_to_string(path).unwrap() == after[path]));
}

/// The manual's steps for replacing the CA.
#[test]
fn the_ca_of_another_directory_can_take_over() {
    let home = tempfile::tempdir().unwrap();
    let read = |name: &str| fs::read_to_string(home.path().join(name)).unwrap();
    let write = |name: &str, text: String| fs::write(home.path().join(name), text).unwrap();
    check(home.path(), INIT, 0, "");
    check(home.path(), "cluster init --hosts localhost --dir new-ca", 0, "");
    check(home.path(), "context remove new-ca", 0, "");

    write("cluster/ca.pem", format!("{}{}", read("cluster/ca.pem"), read("new-ca/ca.pem")));
    write("cluster/ca.key", read("new-ca/ca.key"));
    check(home.path(), "cluster renew", 0, "server.pem");

    write("cluster/ca.pem", read("new-ca/ca.pem"));
    check(home.path(), "cluster renew", 0, "server.pem");
}
