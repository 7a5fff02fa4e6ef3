//! Prints lines to stdout from a dedicated thread, so that a slow terminal does not distort measurements.

use std::io::{BufWriter, Write};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;

use tokio::sync::oneshot;

/// Maximum number of buffered lines. Printing blocks when the buffer is full.
const BUFFERED_LINES_MAX: usize = 4096;

/// A handle to the printing thread. Dropping it waits until all lines are printed.
pub(super) struct Printer {
    commands: Option<SyncSender<Command>>,
    thread: Option<JoinHandle<()>>,
}

enum Command {
    Print(String),
    /// Flushes all earlier lines, then notifies the sender.
    Flush(oneshot::Sender<()>),
}

impl Printer {
    /// Starts the printing thread.
    pub(super) fn start() -> std::io::Result<Printer> {
        let (commands, waiting) = sync_channel(BUFFERED_LINES_MAX);
        let thread =
            std::thread::Builder::new().name("printer".into()).spawn(move || crate::stdout::check(print(&waiting)))?;
        Ok(Printer { commands: Some(commands), thread: Some(thread) })
    }

    /// Prints a line. Does nothing if stdout is closed.
    pub(super) fn line(&self, line: String) {
        self.send(Command::Print(line));
    }

    /// Returns false once a write has failed.
    pub(super) fn is_open(&self) -> bool {
        self.thread.as_ref().is_some_and(|thread| !thread.is_finished())
    }

    /// Waits until all lines are written. Returns false if a write has failed.
    pub(super) async fn flush(&self) -> bool {
        let (out, flushed) = oneshot::channel();
        self.send(Command::Flush(out));
        flushed.await.is_ok()
    }

    fn send(&self, command: Command) {
        if let Some(commands) = &self.commands {
            // The thread exits early if stdout is closed, and the line is then discarded.
            let _ = commands.send(command);
        }
    }
}

impl Drop for Printer {
    fn drop(&mut self) {
        self.commands = None;
        if let Some(thread) = self.thread.take() {
            // The panic hook has already reported any panic in the thread.
            let _ = thread.join();
        }
    }
}

/// Prints until the last sender is dropped or a write fails. Flushes whenever the queue is empty.
fn print(waiting: &Receiver<Command>) -> std::io::Result<()> {
    let mut stdout = BufWriter::new(std::io::stdout().lock());
    while let Ok(command) = waiting.recv() {
        let mut next = Some(command);
        while let Some(command) = next {
            match command {
                Command::Print(line) => writeln!(stdout, "{line}")?,
                Command::Flush(out) => {
                    stdout.flush()?;
                    // The caller may have stopped waiting.
                    let _ = out.send(());
                }
            }
            next = waiting.try_recv().ok();
        }
        stdout.flush()?;
    }
    Ok(())
}
