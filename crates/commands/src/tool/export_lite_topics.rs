//! `raptormq store export-lite-topics`: prepares a stopped store with lite topics for RocketMQ 5.5.

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use raptormq_store::disk::Disk;
use raptormq_store::disk::real::RealDisk;
use raptormq_store::{Offline, StoreOptions};

use crate::argv::Invocation;

/// Exit status of a failed export.
const EXIT_FAILED: u8 = 2;

#[derive(clap::Args)]
pub(super) struct ExportLiteTopics {
    /// Store directory (storePathRootDir)
    path: PathBuf,
    /// Commit log directories, if not the default (storePathCommitLog)
    #[arg(long, value_delimiter = ',')]
    commitlog: Vec<PathBuf>,
}

impl ExportLiteTopics {
    pub(super) fn run(&self, invocation: &Invocation) -> ExitCode {
        match self.export() {
            Ok((lite_topic_count, offset_count)) => {
                say!("queues    {lite_topic_count} lite topics");
                say!("offsets   {offset_count}");
                say!("result    start RocketMQ with enableLmq=true and enableMultiDispatch=true");
                ExitCode::SUCCESS
            }
            Err(error) => {
                eprintln!("{}: {error:#}", invocation.program);
                ExitCode::from(EXIT_FAILED)
            }
        }
    }

    /// Returns the numbers of lite topics and of their committed offsets.
    fn export(&self) -> anyhow::Result<(usize, usize)> {
        let root = self.path.display();
        ensure!(
            self.path.join("checkpoint").exists(),
            "{root} is not a store: it has no checkpoint; specify the storePathRootDir directory"
        );
        let mut options = StoreOptions::new(&self.path);
        if !self.commitlog.is_empty() {
            options.commit_log_folders.clone_from(&self.commitlog);
        }
        // Without the log, the lite topics would appear not to match it.
        ensure!(
            options.commit_log_folders.iter().any(|directory| directory.is_dir())
                || !self.path.join("consumequeue").exists(),
            "the commit log of {root} is not there; specify its directories with --commitlog"
        );
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let _lock = match disk.lock(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => bail!("{root} is in use: stop its broker first"),
            lock => lock.with_context(|| format!("cannot lock {root}"))?,
        };
        let store = Offline::open(options, disk.clone())?;
        store.check_lite_export().with_context(|| format!("cannot export {root}"))?;
        // The offsets first: they need the generations, which RocketMQ's files do not keep.
        let offset_count =
            raptormq_broker::export_lite_offsets(&store, disk, &self.path).context("cannot write the offsets")?;
        let lite_topic_count = store
            .export_lite_topics()
            .context("cannot write the queues; nothing is lost, and the command can be repeated")?;
        Ok((lite_topic_count, offset_count))
    }
}
