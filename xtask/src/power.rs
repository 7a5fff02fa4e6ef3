//! `power`: simulates power loss under load. The store is on its own ext4 file system in a loop device. Shutting that
//! down discards all unsynced data and fails all further writes.

use std::io::Read as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use raptormq_testkit::{Peer, Random, TIMEOUT, free_broker_port, try_until_blocking};

use crate::load::{QUEUES, Senders, TopicReader};
use crate::process::{BrokerSetup, Flush, binary, check_store, has_tool, tool};
use crate::requests;
use crate::verdict;

/// Bytes of the file system.
const FILE_SYSTEM_BYTES: u64 = 512 << 20;
/// Calls `EXT4_IOC_SHUTDOWN` without flushing the journal, after killing the broker or while it is paused.
///
/// The broker must not see the result of a sync that overlaps the call, because ext4 may report success and still
/// discard the data.
///
/// The script prints a line when it is ready and waits until its input is closed, so that the caller knows the exact
/// time.
const SHUT_DOWN: &str = "import fcntl, glob, os, signal, sys
root, broker, survives = os.open(sys.argv[1], os.O_RDONLY), int(sys.argv[2]), sys.argv[3] == 'true'
def is_running(status):
    try: return open(status).read().rpartition(') ')[2][0] in 'RSD'
    except OSError: return False
print(flush=True)
sys.stdin.read()
os.kill(broker, signal.SIGSTOP if survives else signal.SIGKILL)
while survives and any(map(is_running, glob.glob(f'/proc/{broker}/task/*/stat'))): os.sched_yield()
fcntl.ioctl(root, 0x8004587D, (2).to_bytes(4, 'little'))
if survives: os.kill(broker, signal.SIGCONT)";
/// How long a broker keeps running after it has lost its disk.
const SURVIVAL_TIME: Duration = Duration::from_secs(1);
/// `flushIntervalCommitLog`, plus an allowance for the flush itself and for responses in flight when nothing stalls.
const ASYNC_LOSS_MAX: Duration = Duration::from_millis(500 + 1_000);
/// Between two syncs of a [`Canary`].
const CANARY_PAUSE: Duration = Duration::from_millis(50);
/// What the broker logs at its next start.
const REPORT: &str = "the store was not stopped cleanly";

/// Cuts the power this many times for each flush mode, once with the broker killed at once and once with it running on.
pub(crate) fn run(root: &Path, cycles: u32, seed: u64) -> anyhow::Result<()> {
    let binary = binary(root)?;
    verdict::in_directory(&binary, |directory| play(&binary, directory, cycles, seed))
}

fn play(binary: &Path, directory: &Path, cycles: u32, seed: u64) -> anyhow::Result<()> {
    let file_system = match FileSystem::create(directory) {
        Ok(file_system) => file_system,
        Err(reason) => {
            return verdict::skip(&format!("power: cannot create a file system in a loop device: {reason:#}"));
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut random = Random::new(seed);
    for flush in Flush::ALL {
        for survives in [false, true] {
            let name = format!("{}{}", flush.name(), if survives { "-survives" } else { "" });
            let setup = BrokerSetup {
                binary: binary.to_owned(),
                home: directory.join(format!("home-{name}")),
                store: file_system.mount_point.join(&name),
                port: free_broker_port(),
                flush,
            };
            let mut total = Counts::default();
            for cycle in 0..cycles {
                let lifetime = Duration::from_millis(50 + random.below(900) as u64);
                let cut = Cut { cycle, lifetime, survives };
                let counts = runtime.block_on(cut.run(&setup, &file_system));
                total.add(&counts.with_context(|| format!("{name}, seed {seed}, {cut:?}"))?);
            }
            check_store(binary, &setup.store).with_context(|| format!("{name}, seed {seed}"))?;
            let after = if survives { "running on without a disk" } else { "killed with the disk" };
            println!(
                "power: {}, {after}: {cycles} cycles from seed {seed}, {} acknowledged, {} lost{}",
                flush.name(),
                total.acknowledged,
                total.lost,
                if total.lost > 0 { format!(", none older than {:.0?}", total.oldest_lost) } else { String::new() }
            );
        }
    }
    Ok(())
}

#[derive(Default)]
struct Counts {
    acknowledged: usize,
    lost: usize,
    /// The age of the oldest lost message at the time of the power cut.
    oldest_lost: Duration,
}

impl Counts {
    fn add(&mut self, other: &Counts) {
        self.acknowledged += other.acknowledged;
        self.lost += other.lost;
        self.oldest_lost = self.oldest_lost.max(other.oldest_lost);
    }
}

/// One loss of power.
#[derive(Debug)]
struct Cut {
    cycle: u32,
    /// The time from the creation of the topic to the power cut.
    lifetime: Duration,
    survives: bool,
}

impl Cut {
    async fn run(&self, setup: &BrokerSetup, file_system: &FileSystem) -> anyhow::Result<Counts> {
        let topic = format!("MadeMomentsBefore{}", self.cycle);
        let broker = setup.start()?;
        let id = broker.id()?;
        requests::create_topic(&Peer::new(setup.address()), &topic, QUEUES).await?;
        let canary = Canary::start(&setup.home).map_err(verdict::inconclusive)?;
        let senders = Senders::start(&setup.address(), &topic, self.cycle);
        tokio::time::sleep(self.lifetime).await;
        let cut_at = file_system.shut_down(id, self.survives).await?;
        if self.survives {
            tokio::time::sleep(SURVIVAL_TIME).await;
        }
        broker.kill(id)?;
        let acknowledged = senders.finish().await?;
        let stall = canary.longest().map_err(verdict::inconclusive)?;
        file_system.mount_again()?;
        let broker = setup.start()?;
        let mut reader = TopicReader::default();
        reader.read_new(&Peer::new(setup.address()), &topic).await.context("the topic")?;
        let missing = reader.missing(&acknowledged);
        broker.stop()?;
        // Its log file is complete only after it has stopped.
        ensure!(any_file_contains(&setup.home.join("logs"), REPORT)?, "the next start does not report the crash");
        let gap = missing.iter().find(|message| Some(message.log_offset) <= reader.log_offset_max);
        ensure!(gap.is_none(), "{gap:?} is lost, although the commit log continues to {:?}", reader.log_offset_max);
        let before = |message: &Instant| cut_at.saturating_duration_since(*message);
        let oldest_lost = missing.iter().map(|message| before(&message.at)).max().unwrap_or_default();
        let is_acceptable = match setup.flush {
            Flush::Sync => missing.is_empty(),
            // A message waits for the flush that has just begun, and then for its own.
            Flush::Async => oldest_lost <= ASYNC_LOSS_MAX + 2 * stall,
        };
        let counts = Counts { acknowledged: acknowledged.len(), lost: missing.len(), oldest_lost };
        ensure!(
            is_acceptable,
            "{} of {} are lost, the oldest {oldest_lost:.0?} old; longest stall {stall:.0?}",
            counts.lost,
            counts.acknowledged
        );
        Ok(counts)
    }
}

/// Syncs a file repeatedly to measure how long the machine or its disk stalls. The file is outside the loop device,
/// because a sync inside it would also persist what the broker has failed to sync.
struct Canary {
    running: mpsc::Sender<()>,
    thread: JoinHandle<std::io::Result<Duration>>,
}

impl Canary {
    fn start(directory: &Path) -> std::io::Result<Canary> {
        let file = std::fs::File::create(directory.join("canary"))?;
        let (running, stopped) = mpsc::channel();
        let mut last = Instant::now();
        let thread = std::thread::spawn(move || {
            let mut longest = Duration::ZERO;
            while stopped.recv_timeout(CANARY_PAUSE) == Err(mpsc::RecvTimeoutError::Timeout) {
                file.write_all_at(b"x", 0)?;
                file.sync_data()?;
                longest = longest.max(std::mem::replace(&mut last, Instant::now()).elapsed());
            }
            Ok(longest.max(last.elapsed()).saturating_sub(CANARY_PAUSE))
        });
        Ok(Canary { running, thread })
    }

    /// Stops the canary and returns the longest stall.
    fn longest(self) -> std::io::Result<Duration> {
        drop(self.running);
        self.thread.join().expect("a canary does not panic")
    }
}

/// Whether any file below a directory contains this text.
fn any_file_contains(directory: &Path, text: &str) -> anyhow::Result<bool> {
    for entry in std::fs::read_dir(directory).with_context(|| directory.display().to_string())? {
        let path = entry?.path();
        let found = if path.is_dir() {
            any_file_contains(&path, text)?
        } else {
            String::from_utf8_lossy(&std::fs::read(&path)?).contains(text)
        };
        if found {
            return Ok(true);
        }
    }
    Ok(false)
}

/// An ext4 in a loop device; unmounted when it is dropped.
pub(crate) struct FileSystem {
    image: PathBuf,
    pub(crate) mount_point: PathBuf,
}

impl FileSystem {
    pub(crate) fn create(directory: &Path) -> anyhow::Result<FileSystem> {
        ensure!(has_tool("python3", "--version"), "python3, which calls the ioctl, is not installed");
        let file_system = FileSystem { image: directory.join("image"), mount_point: directory.join("mount") };
        std::fs::create_dir(&file_system.mount_point)?;
        std::fs::File::create(&file_system.image)?.set_len(FILE_SYSTEM_BYTES)?;
        tool(Command::new("mkfs.ext4").args(["-q", "-F"]).arg(&file_system.image))?;
        file_system.mount()?;
        Ok(file_system)
    }

    fn mount(&self) -> anyhow::Result<()> {
        tool(Command::new("mount").args(["-o", "loop"]).arg(&self.image).arg(&self.mount_point))
    }

    /// Cuts the power under the process `broker`, which is killed unless it `survives`. Returns the time of the cut.
    pub(crate) async fn shut_down(&self, broker: u32, survives: bool) -> anyhow::Result<Instant> {
        let mut command = Command::new("python3");
        command.args(["-c", SHUT_DOWN]).arg(&self.mount_point).args([broker.to_string(), survives.to_string()]);
        // Use a thread, so that the senders keep running.
        let (sender, cut_at) = tokio::sync::oneshot::channel();
        std::thread::spawn(move || drop(sender.send(when_ready(&mut command))));
        cut_at.await?.map_err(verdict::inconclusive)
    }

    pub(crate) fn mount_again(&self) -> anyhow::Result<()> {
        // It is busy until the kernel has closed the files of the process that was killed.
        let unmount = || tool(Command::new("umount").arg(&self.mount_point));
        try_until_blocking(TIMEOUT, unmount).map_err(verdict::inconclusive)?;
        self.mount()
    }
}

impl Drop for FileSystem {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.mount_point).stderr(Stdio::null()).status();
    }
}

/// Runs [`SHUT_DOWN`], and returns the time at which it was released.
fn when_ready(command: &mut Command) -> anyhow::Result<Instant> {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    child.stdout.take().context("its output is a pipe")?.read_exact(&mut [0])?;
    let cut_at = Instant::now();
    drop(child.stdin.take());
    ensure!(child.wait()?.success(), "{command:?} failed");
    Ok(cut_at)
}
