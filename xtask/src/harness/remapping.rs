//! A static topic with one logical queue, which `mqadmin` moves between two broker names independently of the events.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;

use anyhow::{Result, anyhow};
use raptormq_testkit::Random;

use super::oracle::Kind;
use super::replicas::Replicas;
use super::sequence::Sequence;
use super::topology::{OPERATOR, broker_name};
use super::workload::Load;
use super::{Draw as _, until};

pub(super) const TOPIC: &str = "static";

#[derive(Clone)]
pub(super) struct Remapping {
    binary: PathBuf,
    home: PathBuf,
    load: Arc<Load>,
}

/// The thread that moves the queue. An event may interrupt a move at any step.
pub(super) struct Moves {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<()>,
}

impl Remapping {
    /// Creates the topic at the first broker name.
    pub(super) fn create(binary: PathBuf, load: Arc<Load>) -> Result<Remapping> {
        let home = std::path::absolute("mqadmin")?;
        fs::create_dir_all(home.join("conf"))?;
        fs::write(home.join("conf/tools.yml"), format!("accessKey: {}\nsecretKey: {}\n", OPERATOR.0, OPERATOR.1))?;
        let remapping = Remapping { binary, home, load };
        remapping.insist(&["updateStaticTopic", "-qn", "1", "-b", broker_name(0)])?;
        Ok(remapping)
    }

    fn mqadmin(&self, arguments: &[&str]) -> bool {
        let mut command = Command::new(&self.binary);
        command.arg("mqadmin").args(arguments).args(["-t", TOPIC, "-n", &self.load.name_servers.join(";")]);
        let output = command.env("ROCKETMQ_HOME", &self.home).env("TMPDIR", &self.home).output();
        let error = match output {
            Ok(output) if output.status.success() => None,
            Ok(output) => Some(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
            Err(error) => Some(error.to_string()),
        };
        println!("{:>7.1?} {}: {}", self.load.now(), arguments.join(" "), error.as_deref().unwrap_or("done"));
        error.is_none()
    }

    fn insist(&self, arguments: &[&str]) -> Result<()> {
        until(&format!("{} succeeds", arguments[0]), || Ok(self.mqadmin(arguments).then_some(())))
    }

    pub(super) fn start(&self, mut random: Random) -> Moves {
        let (own, (stop, stopped)) = (self.clone(), mpsc::channel());
        let thread = std::thread::spawn(move || {
            while stopped.recv_timeout(random.millis(1_000..8_000)) == Err(RecvTimeoutError::Timeout) {
                own.mqadmin(&["remappingStaticTopic", "-b", broker_name(random.below(2))]);
            }
        });
        Moves { stop, thread }
    }

    /// Moves the queue once more. Its leader must then deliver all acknowledged messages, in order.
    pub(super) fn check(&self, sequence: &Sequence, brokers: &mut [Replicas]) -> Result<()> {
        self.insist(&["remappingStaticTopic", "-b", broker_name(0)])?;
        let acknowledged = sequence.finish()?;
        let has_gaps = brokers.iter().any(|replicas| replicas.witness.record.lock().has_gaps);
        let leader = &mut brokers[0];
        leader.settle()?;
        let mut read = sequence.read(leader, leader.master)?;
        read.retain(|number| acknowledged.binary_search(number).is_ok());
        let is_ordered = read.is_sorted_by(|first, second| first < second);
        leader.expect(is_ordered, Kind::Reordered, format!("the logical queue has {read:?}"));
        // The last messages were sent after any deletion of log files.
        let retained = if has_gaps { &acknowledged[acknowledged.len() - 1..] } else { &acknowledged };
        let lost: Vec<_> = retained.iter().filter(|number| !read.contains(number)).collect();
        leader.expect(lost.is_empty(), Kind::Lost, format!("the logical queue lacks {lost:?}"));
        Ok(())
    }
}

impl Moves {
    pub(super) fn end(self) -> Result<()> {
        drop(self.stop);
        self.thread.join().map_err(|_| anyhow!("the thread that moves the static topic panicked"))
    }
}
