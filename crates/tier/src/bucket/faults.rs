//! Makes requests fail, for tests. A fault stands for a request with all its retries.

use std::future::Future;

use tokio::sync::watch;

use super::failure::Failure;
use super::{Bucket, Operation};
use crate::ErrorKind;

/// What happens to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// It fails without effect.
    Fail(ErrorKind),
    /// It takes effect, but the response is lost.
    FailAfter,
    /// It waits until [`Faults::clear`], and then goes on. Closing the bucket fails it.
    Hang,
    /// It fails without effect and begins an outage, as if the process had been killed.
    Kill,
    /// It takes effect, then fails and begins an outage.
    KillAfter,
}

/// Controls the faults of one [`Bucket`](super::Bucket) handle and its clones.
#[derive(Clone, Default)]
pub struct Faults(watch::Sender<State>);

#[derive(Default)]
struct State {
    request_count: u64,
    /// How often the faults were cleared, which releases the requests that hang.
    clear_count: u64,
    is_outage: bool,
    planned: Vec<(Trigger, Fault)>,
}

enum Trigger {
    Number(u64),
    Request(Operation, String),
}

impl Faults {
    /// During an outage, all requests fail with [`ErrorKind::Unavailable`].
    pub fn set_outage(&self, is_outage: bool) {
        self.0.send_modify(|state| state.is_outage = is_outage);
    }

    /// Plans a fault for the `nth` request from now. The next request is the 0th.
    pub fn fail_at(&self, nth: u64, fault: Fault) {
        self.0.send_modify(|state| state.planned.push((Trigger::Number(state.request_count + nth), fault)));
    }

    /// Plans a fault for the next request of this kind whose object's name begins with `prefix`.
    pub fn fail_next(&self, operation: Operation, prefix: &str, fault: Fault) {
        self.0.send_modify(|state| state.planned.push((Trigger::Request(operation, prefix.to_owned()), fault)));
    }

    /// Whether a planned fault has not happened yet.
    pub fn is_pending(&self) -> bool {
        !self.0.borrow().planned.is_empty()
    }

    /// Ends an outage, drops the planned faults, and releases the requests that hang.
    pub fn clear(&self) {
        self.0.send_modify(|state| {
            *state =
                State { request_count: state.request_count, clear_count: state.clear_count + 1, ..State::default() }
        });
    }

    /// The number of requests that have begun.
    pub fn request_count(&self) -> u64 {
        self.0.borrow().request_count
    }

    pub(super) async fn apply<T>(
        &self,
        operation: Operation,
        name: &str,
        request: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let (mut fault, mut clear_count) = (None, 0);
        self.0.send_modify(|state| (fault, clear_count) = (state.next_fault(operation, name), state.clear_count));
        match fault {
            None => request.await,
            Some(Fault::Fail(kind)) => Err(Failure::Injected(kind)),
            Some(Fault::Kill) => Err(Failure::Injected(ErrorKind::Unavailable)),
            Some(Fault::FailAfter | Fault::KillAfter) => {
                drop(request.await);
                Err(Failure::Injected(ErrorKind::Unavailable))
            }
            Some(Fault::Hang) => {
                drop(self.0.subscribe().wait_for(|state| state.clear_count > clear_count).await);
                request.await
            }
        }
    }
}

impl State {
    fn next_fault(&mut self, operation: Operation, name: &str) -> Option<Fault> {
        // A master polls that object in the background, which would make the numbers of its other requests random.
        if name == Bucket::CLAIM && !self.is_outage {
            return None;
        }
        let number = self.request_count;
        self.request_count += 1;
        if self.is_outage {
            return Some(Fault::Fail(ErrorKind::Unavailable));
        }
        let at = self.planned.iter().position(|(trigger, _)| match trigger {
            Trigger::Number(planned) => *planned == number,
            Trigger::Request(planned, prefix) => *planned == operation && name.starts_with(prefix),
        })?;
        let (_, fault) = self.planned.remove(at);
        self.is_outage = matches!(fault, Fault::Kill | Fault::KillAfter);
        Some(fault)
    }
}
