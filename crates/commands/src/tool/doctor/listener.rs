//! Finds the local process that listens on a port, through `/proc`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The state of a listening socket in `/proc/net/tcp`.
const LISTENING: &str = "0A";

/// The working directory of the process that listens on `port`. `None` if this user cannot inspect that process, or if
/// processes in several directories use the port.
pub(super) fn working_directory(port: u16) -> Option<PathBuf> {
    let sockets = listening_sockets(port);

    let mut directories = BTreeSet::new();
    for entry in Path::new("/proc").read_dir().ok()?.flatten() {
        let process = entry.path();
        let descriptors = process.join("fd").read_dir().into_iter().flatten().flatten();
        let mut open_files = descriptors.filter_map(|descriptor| descriptor.path().read_link().ok());
        if open_files.any(|file| sockets.contains(&file)) {
            directories.insert(process.join("cwd").read_link().ok()?);
        }
    }

    if directories.len() > 1 {
        return None;
    }
    directories.pop_first()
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
