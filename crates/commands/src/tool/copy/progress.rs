//! Shows the progress of a copy on stderr: continuously at a terminal, and as occasional lines in a log.

use std::cell::Cell;
use std::fmt;

use indicatif::{ProgressBar, ProgressStyle};

/// The counts of all queues.
pub(super) struct Progress {
    /// Its position is the number of copies. It is hidden unless stderr is a terminal.
    bar: ProgressBar,
    /// The offsets between the copiers and the ends of their queues.
    remaining: Cell<i64>,
    /// The counts in the last line of the log.
    logged: Cell<Option<(u64, i64)>>,
    has_resumed: Cell<bool>,
    has_unconfirmed: Cell<bool>,
    has_expired: Cell<bool>,
}

impl Progress {
    pub(super) fn start() -> Progress {
        let bar = ProgressBar::new_spinner();
        if let Ok(style) = ProgressStyle::with_template("{spinner} copied {pos} messages, {per_sec}, {msg}") {
            bar.set_style(style);
        }
        Progress {
            bar,
            remaining: Cell::new(0),
            logged: Cell::new(None),
            has_resumed: Cell::new(false),
            has_unconfirmed: Cell::new(false),
            has_expired: Cell::new(false),
        }
    }

    pub(super) fn copied(&self) -> u64 {
        self.bar.position()
    }

    pub(super) fn add_copied(&self, count: usize) {
        self.bar.inc(count as u64);
    }

    pub(super) fn change_remaining(&self, difference: i64) {
        self.remaining.set(self.remaining.get().saturating_add(difference));
        if !self.bar.is_hidden() {
            self.bar.set_message(format!("{} to go", self.remaining.get()));
        }
    }

    /// Whether a queue had copies of an earlier run.
    pub(super) fn has_resumed(&self) -> bool {
        self.has_resumed.get()
    }

    pub(super) fn note_resumed(&self) {
        self.has_resumed.set(true);
    }

    /// Prints a line if the counts have changed, unless a terminal shows them.
    pub(super) fn log(&self) {
        let copied = self.copied();
        let remaining = self.remaining.get();
        let previous = self.logged.replace(Some((copied, remaining)));
        if self.bar.is_hidden() && previous != self.logged.get() {
            eprintln!("copied {copied} messages, {remaining} to go");
        }
    }

    pub(super) fn warn(&self, text: impl fmt::Display) {
        self.bar.suspend(|| eprintln!("warning: {text}"));
    }

    /// Whether a broker has stored copies without flushing or replicating them.
    pub(super) fn has_unconfirmed(&self) -> bool {
        self.has_unconfirmed.get()
    }

    /// Warns, once, that a broker has stored copies without flushing or replicating them.
    pub(super) fn warn_of_unconfirmed(&self, broker_name: &str, status: impl fmt::Display) {
        if !self.has_unconfirmed.replace(true) {
            self.warn(format_args!(
                "{broker_name} has stored copies with the status {status}, so a crash of that broker can lose them; \
                 check the broker's slaves and disk"
            ));
        }
    }

    /// Warns, once, that a source queue may have lost the start of the range.
    pub(super) fn warn_of_expired(&self, source: impl fmt::Display) {
        if !self.has_expired.replace(true) {
            self.warn(format_args!(
                "the oldest messages of {source} have expired, and none is left from before --since, so the range may \
                 be incomplete"
            ));
        }
    }

    pub(super) fn clear(&self) {
        self.bar.finish_and_clear();
    }
}
