//! The binary under test, a single broker that runs it, and external tools.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, bail, ensure};
use raptormq_testkit::TIMEOUT;
use raptormq_testkit::process::{Launcher, Server, StartError};

use crate::verdict::inconclusive;

/// `maxHashSlotNum`.
pub(crate) const INDEX_SLOTS: &str = "10000";

/// The settings with which a broker is started and restarted.
pub(crate) struct BrokerSetup {
    pub(crate) binary: PathBuf,
    /// Contains its configuration and its logs.
    pub(crate) home: PathBuf,
    pub(crate) store: PathBuf,
    pub(crate) port: u16,
    pub(crate) flush: Flush,
}

/// `flushDiskType`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flush {
    Sync,
    Async,
}

impl Flush {
    pub(crate) const ALL: [Flush; 2] = [Flush::Sync, Flush::Async];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Flush::Sync => "SYNC_FLUSH",
            Flush::Async => "ASYNC_FLUSH",
        }
    }
}

/// A system call before which the broker is killed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Failpoint {
    pub(crate) call: &'static str,
    /// Which occurrence of the call, counted separately for each thread.
    pub(crate) number: usize,
}

/// A broker process, possibly under `strace`. It is killed when dropped.
pub(crate) struct Broker {
    server: Server,
    store: PathBuf,
}

/// The binary under test: `RAPTORMQ_BIN`, or else the output of `cargo build --release`.
pub(crate) fn binary(root: &Path) -> anyhow::Result<PathBuf> {
    let binary = std::env::var_os("RAPTORMQ_BIN").map_or_else(|| target(root).join("release/raptormq"), PathBuf::from);
    let advice = || format!("cannot find {}; run `cargo build --release` or set RAPTORMQ_BIN", binary.display());
    binary.canonicalize().with_context(advice).map_err(inconclusive)
}

/// Cargo's target directory.
pub(crate) fn target(root: &Path) -> PathBuf {
    root.join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

/// Fails if `raptormq store check` finds a violation. No broker may have the store open.
pub(crate) fn check_store(binary: &Path, store: &Path) -> anyhow::Result<()> {
    let output = Command::new(binary).args(["store", "check", "--index-slots", INDEX_SLOTS]).arg(store).output()?;
    let report = [output.stderr, output.stdout].concat();
    ensure!(output.status.success(), "store check: {:.2000}", String::from_utf8_lossy(&report));
    Ok(())
}

/// Runs a setup command. Its failure is inconclusive.
pub(crate) fn tool(command: &mut Command) -> anyhow::Result<()> {
    let reason = match command.stdin(Stdio::null()).output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => error.to_string(),
    };
    Err(inconclusive(format!("{command:?}: {reason}")))
}

/// Whether a tool succeeds when it is run with the argument `probe`.
pub(crate) fn has_tool(name: &str, probe: &str) -> bool {
    Command::new(name).arg(probe).stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok_and(|it| it.success())
}

/// Sends a signal by name.
pub(crate) fn signal(id: u32, name: &str) -> anyhow::Result<()> {
    raptormq_testkit::signal(id, name).with_context(|| format!("cannot send SIG{name} to process {id}"))
}

impl BrokerSetup {
    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Starts the broker and waits until it is ready.
    pub(crate) fn start(&self) -> anyhow::Result<Broker> {
        self.start_with(None)?.context("only a failpoint may interrupt the start")
    }

    /// Like [`BrokerSetup::start`], but returns `None` if the broker reaches the failpoint before it is ready.
    pub(crate) fn start_with(&self, failpoint: Option<Failpoint>) -> anyhow::Result<Option<Broker>> {
        fs::create_dir_all(&self.home)?;
        // The files are small, so that some crashes happen at a file boundary. SYNC_FLUSH is tested as the default.
        let config = format!(
            "listenPort={}\nbindAddress=127.0.0.1\nbrokerIP1=127.0.0.1\nbrokerName=broker-a\nstorePathRootDir={}\n\
             {}mappedFileSizeCommitLog=4194304\nmappedFileSizeConsumeQueue=20000\n\
             maxHashSlotNum={INDEX_SLOTS}\nmaxIndexNum=40000\n",
            self.port,
            self.store.display(),
            if self.flush == Flush::Async { "flushDiskType=ASYNC_FLUSH\n" } else { "" },
        );
        let mut launcher = Launcher::new(&self.binary, &self.home);
        if let Some(Failpoint { call, number }) = failpoint {
            let (trace, inject) = (format!("trace={call}"), format!("inject={call}:signal=SIGKILL:when={number}"));
            launcher =
                launcher.wrap(["strace", "-f", "-qq", "--seccomp-bpf", "-o", "/dev/null", "-e", &trace, "-e", &inject]);
        }
        let server = Server::spawn(launcher.role("broker", &config)?, &self.home);
        let server = server.context("cannot start the broker").map_err(inconclusive)?;
        let mut broker = Broker { server, store: self.store.clone() };
        match broker.server.wait_until_ready(TIMEOUT) {
            Ok(()) => Ok(Some(broker)),
            Err(StartError::Exited(_)) if failpoint.is_some() => Ok(None),
            Err(error @ StartError::Exited(_)) => {
                let reason = format!("{error}: {}", broker.server.stderr().lines().last().unwrap_or_default());
                ensure!(!reason.contains("another process listens there"), inconclusive(reason));
                bail!(reason)
            }
            Err(error) => Err(inconclusive(error)),
        }
    }
}

impl Broker {
    /// The broker's own process id, even under `strace`. It is read from the store's `abort` file.
    pub(crate) fn id(&self) -> anyhow::Result<u32> {
        let text =
            fs::read_to_string(self.store.join("abort")).context("cannot read the running broker's abort file")?;
        text.trim().parse().context("the abort file contains no process id")
    }

    pub(crate) fn has_exited(&mut self) -> anyhow::Result<bool> {
        Ok(self.server.try_wait()?.is_some())
    }

    /// Kills the broker, whose [id](Broker::id) this is, and waits for it to exit.
    pub(crate) fn kill(mut self, id: u32) -> anyhow::Result<()> {
        // It may have died at its failpoint already.
        let _ = signal(id, "KILL");
        self.wait().map(drop)
    }

    /// Stops the broker with SIGTERM. Fails unless it shuts down cleanly.
    pub(crate) fn stop(mut self) -> anyhow::Result<()> {
        signal(self.id()?, "TERM")?;
        let status = self.wait()?;
        ensure!(status.success(), "the broker did not shut down cleanly: {status}");
        Ok(())
    }

    fn wait(&mut self) -> anyhow::Result<std::process::ExitStatus> {
        let timeout = || inconclusive(format!("timed out after {TIMEOUT:?} waiting for the broker to exit"));
        self.server.wait(TIMEOUT)?.ok_or_else(timeout)
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        // Dropping the server kills only `strace`, which would leave the broker running.
        if let (Ok(None), Ok(id)) = (self.server.try_wait(), self.id()) {
            let _ = signal(id, "KILL");
        }
    }
}
