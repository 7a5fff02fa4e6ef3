//! Finds the local process that listens on a port, through `/proc`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The state of a listening socket in `/proc/net/tcp`.
const LISTENING: &str = "0A";

/// The working directory of the process that listens on `port`. `None` if this user cannot inspect that process, or if
/// processes in several directories use the port.
pub(super) fn working_directory(port: u16) -> Option<PathBuf> {
    let mut directories = BTreeSet::new();
    for process in listeners(port) {
        directories.insert(process.join("cwd").read_link().ok()?);
    }

    if directories.len() > 1 {
        return None;
    }
    directories.pop_first()
}

/// Whether the process that listens on `port` has this file open.
pub(super) fn has_open(port: u16, file: &Path) -> bool {
    let Ok(file) = file.canonicalize() else { return false };
    listeners(port).iter().any(|process| has_any_open(process, std::slice::from_ref(&file)))
}

/// Whether a process, given by its directory in `/proc`, listens on `port`.
pub(super) fn listens(process: &Path, port: u16) -> bool {
    has_any_open(process, &listening_sockets(port))
}

/// The directories in `/proc` of the processes that listen on `port`, as far as this user can inspect them.
fn listeners(port: u16) -> Vec<PathBuf> {
    let sockets = listening_sockets(port);
    let processes = Path::new("/proc").read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    processes.filter(|process| has_any_open(process, &sockets)).collect()
}

fn has_any_open(process: &Path, files: &[PathBuf]) -> bool {
    let descriptors = process.join("fd").read_dir().into_iter().flatten().flatten();
    descriptors.filter_map(|descriptor| descriptor.path().read_link().ok()).any(|open| files.contains(&open))
}

/// The sockets that listen on `port`, as the links in `/proc/PID/fd` name them.
fn listening_sockets(port: u16) -> Vec<PathBuf> {
    let port_suffix = format!(":{port:04X}");

    let mut sockets = Vec::new();
    for table in ["/proc/net/tcp", "/proc/net/tcp6"] {
        for line in std::fs::read_to_string(table).unwrap_or_default().lines() {
            let fields: Vec<&str> = line.split_whitespace().collect();
            if let [_, address, _, LISTENING, _, _, _, _, _, inode, ..] = fields[..]
                && address.ends_with(&port_suffix)
            {
                sockets.push(format!("socket:[{inode}]").into());
            }
        }
    }
    sockets
}
