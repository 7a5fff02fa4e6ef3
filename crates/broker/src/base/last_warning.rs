//! Keeps a task that retries from logging the same warning after each attempt.

use std::fmt::Display;

/// The warning that a task has logged since its last success. It decides only what is logged.
#[derive(Default)]
pub(crate) struct LastWarning {
    reason: Option<String>,
}

impl LastWarning {
    /// Records a failure. Returns whether its reason differs from that of the previous failure.
    pub(crate) fn is_new(&mut self, reason: &dyn Display) -> bool {
        let previous = self.reason.replace(reason.to_string());
        previous != self.reason
    }

    /// Records a failure. Returns whether it is the first of an outage, whatever its reason.
    pub(crate) fn is_first(&mut self) -> bool {
        self.reason.replace(String::new()).is_none()
    }

    /// Records a success, so that the next failure is logged. Returns whether this ends an outage.
    pub(crate) fn clear(&mut self) -> bool {
        self.reason.take().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_logged_again_only_after_another_reason_or_a_success() {
        let mut warning = LastWarning::default();
        assert!(warning.is_new(&"timeout"));
        assert!(!warning.is_new(&"timeout"));
        assert!(warning.is_new(&"rejected"));

        warning.clear();
        assert!(warning.is_new(&"rejected"));
    }

    #[test]
    fn an_outage_is_logged_once() {
        let mut warning = LastWarning::default();
        assert!(!warning.clear());
        assert!(warning.is_first());
        assert!(!warning.is_first());

        assert!(warning.clear());
        assert!(warning.is_first());
    }
}
