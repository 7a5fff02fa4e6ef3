//! Writes the audit log of a server: one line of JSON for each administrative change and each denial.
//!
//! The servers only queue their events. The thread `audit` formats each [`line`] and writes it, so a slow or full disk
//! delays no request. Lines that cannot be queued or written are counted in the next line.

mod line;

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use raptormq_console::audit::append_line;
use raptormq_remoting::audit::{self, Action, Event};

use super::Destination;

/// The memory of the queued events. Further events are dropped.
const QUEUED_BYTES_MAX: usize = 32 << 20;
/// An upper bound of an event's memory, excluding the request's fields and body.
const EVENT_BYTES: usize = 2048;
/// How long a stopping process waits for the queued events to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Dropping this writes the queued events.
#[must_use]
pub(crate) struct AuditLog(Sender<Job>);

enum Job {
    Write(Box<Event>),
    /// The sender is dropped when all earlier jobs are done.
    Flush(Sender<()>),
}

/// Bounds the queue.
#[derive(Default)]
struct Backlog {
    bytes: AtomicUsize,
    lost_count: AtomicU64,
}

#[derive(Debug)]
enum Output {
    File(PathBuf),
    Stdout,
    Stderr,
}

struct Writer {
    output: Output,
    /// The name of this broker, if other brokers may write to the same file.
    owner: Option<String>,
    backlog: Arc<Backlog>,
    is_failing: bool,
}

/// Starts the audit log next to the ordinary log at `destination`. The first line creates the file `NAME_audit.log`.
pub(crate) fn start(destination: &Destination) -> io::Result<AuditLog> {
    let output = match destination {
        Destination::Stdout => Output::Stdout,
        Destination::Stderr => Output::Stderr,
        Destination::File { directory, name } | Destination::SharedFile { directory, name, .. } => {
            Output::File(directory.join(format!("{name}_audit.log")))
        }
    };
    let owner = match destination {
        Destination::SharedFile { owner, .. } => Some(owner.clone()),
        _ => None,
    };

    let backlog = Arc::new(Backlog::default());
    let writer = Writer { output, owner, backlog: Arc::clone(&backlog), is_failing: false };
    let (queue, jobs) = mpsc::channel();
    std::thread::Builder::new().name("audit".to_owned()).spawn(move || writer.run(jobs))?;

    let log = AuditLog(queue.clone());
    audit::set_sink(move |event| {
        if backlog.reserve(&event) {
            // The thread runs as long as the process.
            let _ = queue.send(Job::Write(Box::new(event)));
        }
    });
    Ok(log)
}

impl Drop for AuditLog {
    fn drop(&mut self) {
        let (done, flushed) = mpsc::channel();
        if self.0.send(Job::Flush(done)).is_ok() {
            // A disk that hangs must not keep the process from stopping.
            let _ = flushed.recv_timeout(FLUSH_TIMEOUT);
        }
    }
}

impl Backlog {
    /// Returns `false`, and counts the event as lost, if the queue is full.
    fn reserve(&self, event: &Event) -> bool {
        if self.bytes.load(Ordering::Relaxed) >= QUEUED_BYTES_MAX {
            self.lost_count.fetch_add(1, Ordering::Relaxed);
            return false;
        }
        self.bytes.fetch_add(bytes_of(event), Ordering::Relaxed);
        true
    }
}

fn bytes_of(event: &Event) -> usize {
    let Action::Change(change) = &event.action else { return EVENT_BYTES };
    let text_bytes: usize = change.fields.iter().map(|(key, value)| key.len() + value.len()).sum();
    EVENT_BYTES + size_of_val(change.fields.as_slice()) + text_bytes + change.body.len()
}

impl Writer {
    fn run(mut self, jobs: Receiver<Job>) {
        for job in jobs {
            match job {
                Job::Write(event) => self.write(&event),
                Job::Flush(done) => drop(done),
            }
        }
    }

    fn write(&mut self, event: &Event) {
        self.backlog.bytes.fetch_sub(bytes_of(event), Ordering::Relaxed);
        let lost_count = self.backlog.lost_count.swap(0, Ordering::Relaxed);
        let text = line::format(event, self.owner.as_deref(), lost_count);

        let written = match &self.output {
            Output::File(path) => append(path, &text),
            Output::Stdout => io::stdout().write_all(format!("{text}\n").as_bytes()),
            Output::Stderr => io::stderr().write_all(format!("{text}\n").as_bytes()),
        };
        if let Err(error) = &written {
            self.backlog.lost_count.fetch_add(lost_count + 1, Ordering::Relaxed);
            if !self.is_failing {
                let output = &self.output;
                tracing::error!(?output, %error, "cannot write the audit log; requests go unrecorded until it is writable");
            }
        }
        self.is_failing = written.is_err();
    }
}

/// The line is not synced, because that could delay the store's own flushes on the same disk.
fn append(path: &Path, text: &str) -> io::Result<()> {
    let directory = path.parent().unwrap_or(Path::new("."));
    std::fs::create_dir_all(directory)?;

    // The lock keeps two brokers from rotating their shared file at once. Not every file system can lock a directory.
    let guard = File::open(directory)?;
    let _ = guard.lock();
    append_line(path, text).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn denial() -> Event {
        let action = Action::Denial { request: "SEND".into(), reason: "no".into(), suppressed: 0 };
        let address = [10, 0, 0, 1].into();
        Event { time: std::time::UNIX_EPOCH, server: "broker", user: None, peer: address, client: address, action }
    }

    #[test]
    fn lines_that_a_full_queue_or_a_full_disk_loses_are_counted_in_the_next_line() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("broker_audit.log");
        let mut writer =
            Writer { output: Output::File(path.clone()), owner: None, backlog: Arc::default(), is_failing: false };
        while writer.backlog.reserve(&denial()) {}

        std::os::unix::fs::symlink("/dev/full", &path).unwrap();
        writer.write(&denial());
        std::fs::remove_file(&path).unwrap();
        writer.write(&denial());

        assert!(std::fs::read_to_string(&path).unwrap().contains(r#""lost":2"#));
        assert!(writer.backlog.reserve(&denial()));
    }

    #[test]
    fn only_ten_files_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("broker_audit.log");
        for _ in 0..12 {
            File::create(&path).unwrap().set_len(17 << 20).unwrap();
            append(&path, "{}").unwrap();
        }
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "{}\n");
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 10);
    }
}
