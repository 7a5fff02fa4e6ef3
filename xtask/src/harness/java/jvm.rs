//! A JVM that runs `interop/relay/Relay.java` with one release of the remoting client.
//!
//! The program's arguments are the topic, and with access control the user and the password. Commands and reports are
//! lines whose words are separated by tabs.
//!
//! | Command | Report |
//! |---|---|
//! | `produce PRODUCER NAME_SERVERS` | `done`, or `error TEXT` |
//! | `join MEMBER GROUP STYLE NAME_SERVERS SYNTAX FILTER` | the same; later `processed NUMBER MEMBER QUEUE` |
//! | `subscribe MEMBER SYNTAX FILTER`, `leave MEMBER` | `done`, or `error TEXT` |
//! | `send PRODUCER NUMBER TAG` | `sent NUMBER QUEUE`, `unconfirmed NUMBER` or `failed NUMBER TEXT` |

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{ChildStdin, Command, Stdio};
use std::sync::{Arc, mpsc};

use anyhow::{Context as _, Result, ensure};
use parking_lot::Mutex;

use super::TOPIC;
use super::journal::{Delivery, Journal, Outcome};
use crate::harness::ledger::Time;
use crate::harness::oracle::{Kind, Violation};
use crate::harness::workload::Load;
use crate::harness::{JVM_OPTIONS, TIMEOUT, ci_cache};

pub(super) struct Jvm {
    release: &'static str,
    commands: Mutex<ChildStdin>,
    /// Holds at most one result, because [`Jvm::call`] waits for each.
    results: Mutex<mpsc::Receiver<Result<(), String>>>,
}

impl Jvm {
    /// The process ends with the schedule's PID namespace. Its logs are in the directory `java-RELEASE`.
    pub(super) fn start(load: Arc<Load>, journal: Arc<Mutex<Journal>>, release: &'static str) -> Result<Jvm> {
        let jars = ci_cache().join(format!("java-{release}/lib"));
        ensure!(jars.exists(), "{} is missing; install the Java clients with .ci/run --only kits", jars.display());
        let home = std::path::absolute(format!("java-{release}"))?;
        fs::create_dir(&home)?;

        let mut command = Command::new("java");
        command.args(JVM_OPTIONS).arg(format!("-Duser.home={}", home.display()));
        command.arg("-cp").arg(jars.join("*")).arg(crate::root().join("interop/relay/Relay.java")).arg(TOPIC);
        if let Some((user, password)) = load.user() {
            command.args([user, password]);
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(home.join("stderr.log"))?);
        let mut child = command.spawn().context("cannot start java")?;
        let commands = child.stdin.take().context("the input is a pipe")?;
        let reports = child.stdout.take().context("the output is a pipe")?;

        let (sender, results) = mpsc::channel();
        std::thread::spawn(move || {
            for line in BufReader::new(reports).lines().map_while(Result::ok) {
                let words: Vec<&str> = line.split('\t').collect();
                let now = load.now();
                // Nobody receives a result after the schedule has ended.
                match words[..] {
                    ["done"] => drop(sender.send(Ok(()))),
                    ["error", text] => drop(sender.send(Err(text.to_owned()))),
                    _ => {
                        let recorded = record(&mut journal.lock(), now, &words);
                        if recorded.is_none() {
                            let detail = format!("Java {release} reports a message that was never sent: {line:.200}");
                            load.ledger.lock().report(Violation::new(Kind::Corrupt, detail));
                        }
                    }
                }
            }
            println!("Java {release} has exited: {:?}", child.wait());
        });
        Ok(Jvm { release, commands: Mutex::new(commands), results: Mutex::new(results) })
    }

    /// Runs a command, and waits for its result.
    pub(super) fn call(&self, command: &str) -> Result<()> {
        self.write(command)?;
        let subject = format!("{command:?} in Java {}", self.release);
        let result = self.results.lock().recv_timeout(TIMEOUT).with_context(|| format!("{subject} has no result"))?;
        result.map_err(|text| Violation::new(Kind::Rejected, format!("{subject} failed: {text}")).into())
    }

    pub(super) fn write(&self, command: &str) -> Result<()> {
        writeln!(self.commands.lock(), "{command}").with_context(|| format!("cannot write to Java {}", self.release))
    }
}

/// Returns `None` if the report names an unknown message.
fn record(journal: &mut Journal, now: Time, words: &[&str]) -> Option<()> {
    match *words {
        ["sent", number, queue] => {
            journal.message(number)?.outcome = Outcome::Acknowledged { at: now, queue: queue.to_owned() };
        }
        ["unconfirmed", number] => journal.message(number)?.outcome = Outcome::Unconfirmed,
        ["failed", number, text] => {
            journal.message(number)?.outcome = Outcome::Failed { at: now, error: text.to_owned() };
        }
        ["processed", number, member, queue] => {
            let delivery = Delivery { member: member.parse().ok()?, at: now, queue: queue.to_owned() };
            journal.message(number)?.deliveries.push(delivery);
        }
        // The clients print other lines too.
        _ => {}
    }
    Some(())
}
