//! The part of `raptormq store check` that verifies the bucket of tiered storage.

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::ensure;
use raptormq_config::BrokerSettings;
use raptormq_tier::bucket::{Bucket, BucketOptions};
use raptormq_tier::catalog::Owner;
use raptormq_tier::offline::check::{self, Depth, Finding, Summary};

use super::store::{FINDINGS_MAX, print_result, time};
use crate::argv::Invocation;
use crate::machine;
use crate::role::broker;

#[derive(clap::Args)]
pub(super) struct CheckBucket {
    /// Check the bucket of this broker configuration; without PATH only the bucket, and the broker may be running
    #[arg(short = 'c', long = "configFile", value_name = "FILE", group = "source")]
    config_file: Option<PathBuf>,
    /// Check the bucket at this URL (tieredStoreUrl), whichever broker it belongs to
    #[arg(long, value_name = "URL", group = "source")]
    bucket: Option<String>,
    /// The S3 server of --bucket, if it is not AWS (tieredStoreEndpoint)
    #[arg(long, value_name = "URL", requires = "bucket", conflicts_with = "config_file")]
    endpoint: Option<String>,
    /// Read the bucket's catalog and directories, but not its messages
    #[arg(long, requires = "source")]
    quick: bool,
}

impl CheckBucket {
    /// Loads the configuration file, if one is named.
    pub(super) fn settings(&self, invocation: &Invocation) -> anyhow::Result<Option<BrokerSettings>> {
        let Some(config_file) = &self.config_file else { return Ok(None) };
        let mut settings = BrokerSettings::new(&machine::environment(&invocation.system_properties));
        // The warnings are about running a broker, which prints them.
        broker::load(&mut settings, invocation.system_properties.clone(), Some(config_file), None)?;
        Ok(Some(settings))
    }

    /// Checks the bucket, if there is one. If the store was checked too, a configuration need not have a bucket.
    pub(super) fn run(&self, settings: Option<&BrokerSettings>, has_store: bool) -> anyhow::Result<ExitCode> {
        let Some((bucket, owner)) = self.open(settings) else {
            ensure!(has_store, "the configuration has no tiered storage; to check the store, specify its directory");
            return Ok(ExitCode::SUCCESS);
        };
        let (bucket, depth) = (bucket?, if self.quick { Depth::Quick } else { Depth::Full });
        let mut out = io::stdout().lock();
        let mut written = writeln!(out, "bucket    {}", bucket.url());
        // Notes are counted apart, so that they cannot hide violations.
        let mut counts = [0_u64; 2];
        let summary = check::check(&bucket, owner.as_ref(), depth, &mut |finding| {
            let count = &mut counts[usize::from(matches!(finding, Finding::Note(_)))];
            *count += 1;
            if *count <= FINDINGS_MAX && written.is_ok() {
                written = writeln!(out, "{finding}");
            }
        })?;
        let omitted_count = counts.iter().map(|count| count.saturating_sub(FINDINGS_MAX)).sum();
        match written.and_then(|()| print_summary(&summary, depth, omitted_count, &mut out)) {
            // The reader closed the pipe, as `head` does.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {}
            written => written?,
        }
        Ok(if summary.violation_count == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    fn open(&self, settings: Option<&BrokerSettings>) -> Option<(raptormq_tier::Result<Bucket>, Option<Owner>)> {
        let Some(settings) = settings else {
            return self
                .bucket
                .clone()
                .map(|url| (Bucket::open(&BucketOptions { url, endpoint: self.endpoint.clone() }), None));
        };
        let broker = &settings.broker;
        let owner = Owner { cluster: broker.broker_cluster_name.clone(), broker_name: broker.broker_name.clone() };
        settings.tier_url().map(|url| (Bucket::open_configured(url, &settings.tier), Some(owner)))
    }
}

fn print_summary(summary: &Summary, depth: Depth, omitted_count: u64, out: &mut impl Write) -> io::Result<()> {
    if omitted_count > 0 {
        writeln!(out, "and {omitted_count} more")?;
    }
    if let Some(owner) = &summary.owner {
        let Summary { segment_count, bytes, queue_count, message_count, gap_count, progress, .. } = summary;
        let complete = match progress.complete_ms {
            ..=0 => String::new(),
            ms => format!(", complete up to {}", time(ms)),
        };
        let unread = if depth == Depth::Quick { "; their messages were not read" } else { "" };
        writeln!(out, "owner     {owner}")?;
        writeln!(out, "uploaded  to log offset {}{complete}", progress.log_offset)?;
        writeln!(out, "segments  {segment_count}, {bytes} bytes{unread}")?;
        writeln!(out, "queues    {queue_count}, {message_count} messages, {gap_count} gaps")?;
        writeln!(
            out,
            "metadata  {}",
            summary.metadata_ms.map_or("none".to_owned(), |ms| format!("as of {}", time(ms)))
        )?;
    }
    print_result(summary.violation_count, out)
}
