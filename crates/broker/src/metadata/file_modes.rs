//! Closes a store that RocketMQ, an earlier release or a copy has left open to the other accounts of the machine.
//!
//! Group permissions are kept, because a container may restart with another user id in the same group.

use std::io::ErrorKind;

use raptormq_config::{TERMINAL, private};
use raptormq_store::StoreOptions;
use raptormq_store::disk::Disk;

/// The directories below the root that have parts of messages, or passwords. `config/users` is a Java broker's RocksDB.
const DIRECTORIES: [&str; 5] = ["config", "config/users", "compaction", "consumequeue", "index"];

/// Closes the root, and what must be closed even if the root is shared or belongs to somebody else.
pub(crate) fn restrict(disk: &dyn Disk, options: &StoreOptions) {
    private::close(&options.root);

    let logs = options.commit_log_folders.iter().chain(&options.read_only_log_folders).cloned();
    for directory in logs.chain(DIRECTORIES.map(|name| options.root.join(name))) {
        if let Err(error) = disk.restrict(&directory)
            && error.kind() != ErrorKind::NotFound
        {
            tracing::warn!(
                target: TERMINAL,
                "other users of this machine may be able to read messages or passwords: {error}; run `chmod -R o-rwx` on \
                 that path as its owner"
            );
        }
    }
}
