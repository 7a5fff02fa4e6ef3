//! Records which part of a connection's task has been woken, so that only that part is polled.
//!
//! A wakeup that occurs while the task is running does not schedule it again. `h2` causes one for every response.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::{AcqRel, Acquire};
use std::task::{Context, Poll, Wake, Waker};

/// Set while the task is running, or is certain to run again.
const RUNNING: u8 = 1 << 7;

/// A part of a connection's task.
#[derive(Clone, Copy)]
pub(super) enum Part {
    Socket,
    Calls,
    Timers,
}

pub(super) struct Wakeups {
    shared: Arc<Shared>,
    /// Indexed by [`Part`].
    wakers: [Waker; 3],
}

struct Shared {
    /// A bit for each [`Part`], and [`RUNNING`].
    flags: AtomicU8,
    task: Waker,
}

struct PartWaker(Arc<Shared>, Part);

impl Part {
    fn flag(self) -> u8 {
        1 << self as u8
    }
}

impl Wakeups {
    /// Only the task that calls this may use the result.
    pub(super) async fn new() -> Wakeups {
        let task = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        let shared = Arc::new(Shared { flags: AtomicU8::new(RUNNING), task });
        let waker = |part| Waker::from(Arc::new(PartWaker(shared.clone(), part)));
        Wakeups { wakers: [Part::Socket, Part::Calls, Part::Timers].map(waker), shared }
    }

    /// Called when the task starts to run.
    pub(super) fn resume(&self) {
        self.shared.flags.fetch_or(RUNNING, AcqRel);
    }

    /// Called before the task waits. Returns `false`, and the task must not wait, if a part has been woken.
    pub(super) fn suspend(&self) -> bool {
        self.shared.flags.compare_exchange(RUNNING, 0, AcqRel, Acquire).is_ok()
    }

    /// Marks a part as woken, from within the running task.
    pub(super) fn set(&self, part: Part) {
        self.shared.flags.fetch_or(part.flag(), AcqRel);
    }

    /// Whether the part has been woken since the last call.
    pub(super) fn take(&self, part: Part) -> bool {
        self.shared.flags.fetch_and(!part.flag(), AcqRel) & part.flag() != 0
    }

    /// The context with which the part must be polled.
    pub(super) fn context(&self, part: Part) -> Context<'_> {
        Context::from_waker(&self.wakers[part as usize])
    }
}

impl Wake for PartWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let PartWaker(shared, part) = &**self;
        if shared.flags.fetch_or(part.flag(), AcqRel) == 0 {
            shared.task.wake_by_ref();
        }
    }
}
