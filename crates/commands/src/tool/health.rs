//! `raptormq health`: the health check of the image, and an exec probe for Kubernetes.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::future::join_all;

use crate::argv::Invocation;
use crate::readiness::{self, READY};

/// Checks the servers on this machine or container. Exits with 0 if at least one runs and all are ready, otherwise 1.
#[derive(clap::Parser)]
#[command(after_help = "Example:\n  raptormq health --timeout 2")]
struct Options {
    /// Check only this process
    pid: Option<u32>,
    /// Seconds to wait for a response
    #[arg(long, value_name = "SECONDS", default_value_t = 5)]
    timeout: u64,
}

/// Prints a line for each server.
pub(crate) fn run(invocation: Invocation) -> ExitCode {
    match super::options(&invocation) {
        Ok(options) => super::run_to_end(&invocation.program, check(options)),
        Err(status) => status,
    }
}

async fn check(options: Options) -> anyhow::Result<ExitCode> {
    let processes = std::fs::read_dir("/proc").context("this command requires Linux's /proc file system")?;
    let pids = processes.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<u32>().ok());
    let queries = pids.filter(|pid| options.pid.is_none_or(|only| only == *pid)).map(|pid| state(pid, options.timeout));
    let states: Vec<_> = join_all(queries).await.into_iter().flatten().collect();
    ensure!(!states.is_empty(), "no server found; run this on the server's machine, or in its container");
    for (pid, state) in &states {
        say!("process {pid}: {state}");
    }
    Ok(if states.iter().all(|(_, state)| state == READY) { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn state(pid: u32, timeout_s: u64) -> Option<(u32, String)> {
    let state = match tokio::time::timeout(Duration::from_secs(timeout_s), readiness::query(pid)).await {
        Ok(Ok(response)) => response?,
        Ok(Err(reason)) => format!("no response: {reason}"),
        Err(_) => format!("no response within {timeout_s} s"),
    };
    Some((pid, state))
}
