//! The error and the back-off of one of a master's tasks.

use std::time::{Duration, Instant};

use crate::service::worker::{Session, next_backoff};
use crate::{Error, ErrorKind, Result};

/// How a step that did not fail has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Done,
    /// The next step should follow at once.
    More,
    /// A request is in flight, so an earlier error still stands.
    Waiting,
}

impl Outcome {
    pub(super) fn more_if(has_more: bool) -> Outcome {
        if has_more { Outcome::More } else { Outcome::Done }
    }
}

#[derive(Default)]
pub(super) struct Task {
    /// The last error and its time, until a step succeeds.
    failure: Option<(Error, Instant)>,
    backoff: Duration,
}

impl Task {
    /// Runs a step unless the task is backing off, and returns whether it has more to do. Fails only if no task can
    /// go on: the master is fenced, or the outcome of a commit is unknown.
    pub(super) fn run(
        &mut self,
        session: &mut Session,
        step: impl FnOnce(&mut Session) -> Result<Outcome>,
    ) -> Result<bool> {
        if self.failure.as_ref().is_some_and(|(_, at)| at.elapsed() < self.backoff) {
            return Ok(false);
        }

        match step(session) {
            Ok(Outcome::Waiting) => Ok(false),
            Ok(outcome) => {
                *self = Task::default();
                Ok(outcome == Outcome::More)
            }
            Err(error) => {
                self.backoff = next_backoff(self.backoff, session.shared.options.load().upload_interval);
                self.failure = Some((error.clone(), Instant::now()));
                if error.kind == ErrorKind::Fenced || !session.log.is_settled() {
                    return Err(error);
                }
                session.shared.report.lock().error_count += 1;
                Ok(false)
            }
        }
    }

    pub(super) fn error(&self) -> Option<&Error> {
        self.failure.as_ref().map(|(error, _)| error)
    }
}
