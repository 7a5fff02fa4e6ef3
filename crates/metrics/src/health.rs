//! Whether a server should be restarted, and whether it should get clients.

use std::fmt;

/// A detail may quote a peer's response.
const DETAIL_CHARS_MAX: usize = 1000;

/// The outcome of one check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// Nothing is wrong.
    Ok,
    /// The server cannot do its work now, and a restart would not help.
    NotReady,
    /// The server will not work again until it is restarted.
    Failed,
}

/// One thing that was looked at.
#[derive(Clone, Debug)]
pub struct Check {
    /// What, in a word.
    pub name: &'static str,
    /// How it is.
    pub status: Status,
    /// What was found, in a line.
    pub detail: String,
}

/// The checks of a server. Prints as a line for each.
#[derive(Clone, Debug, Default)]
pub struct Health {
    /// In the order in which they were made.
    pub checks: Vec<Check>,
}

impl Health {
    /// Adds a check.
    pub fn note(&mut self, name: &'static str, status: Status, detail: impl Into<String>) {
        let detail = detail.into();
        let detail = detail.chars().take(DETAIL_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect();
        self.checks.push(Check { name, status, detail });
    }

    /// What `/healthz` says: nothing has failed.
    pub fn is_live(&self) -> bool {
        self.checks.iter().all(|check| check.status != Status::Failed)
    }

    /// What `/readyz` says: nothing is wrong.
    pub fn is_ready(&self) -> bool {
        self.checks.iter().all(|check| check.status == Status::Ok)
    }
}

impl fmt::Display for Health {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.checks.iter().try_for_each(|Check { name, status, detail }| {
            let status = match status {
                Status::Ok => "ok",
                Status::NotReady => "not ready",
                Status::Failed => "failed",
            };
            writeln!(out, "[{status}] {name}: {detail}")
        })
    }
}
