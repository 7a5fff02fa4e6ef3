//! Protects the files that contain passwords from other users of the machine.
//!
//! Group permissions are kept, because a container may restart with another user id in the same group.

use std::io::ErrorKind;

use raptormq_config::{BrokerSettings, TERMINAL};
use raptormq_store::disk::Disk;
use raptormq_store::{Store, StoreOptions};

use super::names::{JOURNAL_QUEUE_ID, METADATA_TOPIC};

/// Removes other users' access to the user files, which may have been copied into the store, and to the commit log
/// directories if the log contains, or may come to contain, the journal of a group with elections. A slave that manages
/// users can replicate such a journal from a master that has left its group.
pub(crate) fn restrict(settings: &BrokerSettings, disk: &dyn Disk, store: &Store, options: &StoreOptions) {
    let may_have_journal = settings.elects_master()
        || settings.auth.keeps_users()
        || store.queue(METADATA_TOPIC, JOURNAL_QUEUE_ID).is_some();
    let read_only = &options.read_only_log_folders;
    let directories = options.commit_log_folders.iter().chain(read_only).filter(|_| may_have_journal);
    let of_log = directories.map(|directory| {
        if !read_only.contains(directory) {
            disk.create_folder(directory)?;
        }
        disk.restrict(directory)
    });
    let config = options.root.join("config");
    // `users` is the RocksDB directory that a Java broker leaves, with the passwords in clear text.
    let of_users = ["auth.json", "auth.json.replaced", "users"].map(|name| disk.restrict(&config.join(name)));
    for error in of_log.chain(of_users).filter_map(Result::err).filter(|error| error.kind() != ErrorKind::NotFound) {
        tracing::warn!(
            target: TERMINAL,
            "other users of this machine may be able to read passwords: {error}; run `chmod -R o-rwx` on that path as its owner"
        );
    }
}
