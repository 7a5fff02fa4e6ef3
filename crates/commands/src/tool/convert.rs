//! `raptormq store convert`: creates a regular store from a RocketMQ DLedger store, which is not modified.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use raptormq_broker::{Copier, convert_dledger_log};
use raptormq_store::disk::Disk as _;
use raptormq_store::disk::real::RealDisk;
use raptormq_store::{DledgerLog, DledgerSummary, Offline};

/// The directories that cannot be rebuilt from the log.
const COPIED: [&str; 4] = ["config", "compaction", "kvStore", "rocksdbstore"];

#[derive(clap::Args)]
pub(super) struct Conversion {
    /// Directory of the new store, which must not exist; if omitted, the log is only checked
    #[arg(long)]
    to: Option<PathBuf>,
    /// Directories of the DLedger log, if not the default (storePathDLedgerCommitLog)
    #[arg(long, value_delimiter = ',')]
    dledger_data: Vec<PathBuf>,
}

impl Conversion {
    pub(super) fn run(&self, store: &Offline, root: &Path, out: &mut impl Write) -> io::Result<()> {
        let log = DledgerLog::open(store, &self.dledger_data).map_err(io::Error::other)?;
        // A store that cannot be locked for another reason, such as a read-only copy, can still be read.
        let lock = RealDisk.lock(root);
        if lock.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            return Err(io::Error::other(format!("{} is in use: stop its broker first", root.display())));
        }
        let summary = match &self.to {
            None => log.summary()?,
            Some(to) => write_store(&log, root, to)
                .map_err(|error| io::Error::other(format!("cannot create {}: {error}", to.display())))?,
        };
        let torn = if summary.is_torn { ", and an incomplete one that is skipped" } else { "" };
        writeln!(out, "log       {} messages{torn}", summary.record_count)?;
        if let Some((term, index)) = summary.last {
            writeln!(out, "last      term {term}, index {index}")?;
        }
        match &self.to {
            None => {
                writeln!(out, "result    nothing written; use --to on the member with the highest term, then index")
            }
            Some(to) => writeln!(out, "result    {} is written; its first start builds queues and index", to.display()),
        }
    }
}

/// Writes to a staging directory and renames it, so that a broker never starts on a partial store.
fn write_store(log: &DledgerLog<'_>, root: &Path, to: &Path) -> io::Result<DledgerSummary> {
    let to = std::path::absolute(to)?;
    let staging = to.with_added_extension("converting");
    if let Some(taken) = [&to, &staging].into_iter().find(|path| path.symlink_metadata().is_ok()) {
        return Err(io::Error::other(format!(
            "{} already exists; move it or choose another directory",
            taken.display()
        )));
    }
    let written = convert_dledger_log(log, root, &staging).and_then(|summary| {
        let mut copier = Copier::new(&staging);
        for name in COPIED.into_iter().filter(|name| root.join(name).exists()) {
            copier.copy(&root.join(name), Path::new(name))?;
        }
        copier.finish()?;
        fs::rename(&staging, &to)?;
        RealDisk.sync_folder(to.parent().unwrap_or(&to))?;
        Ok(summary)
    });
    // If the cleanup fails, the next attempt reports the leftover directory.
    written.inspect_err(|_| drop(fs::remove_dir_all(&staging)))
}
