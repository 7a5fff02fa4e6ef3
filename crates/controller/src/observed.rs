//! A value that several loops share, and whose changes they wait for.

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Unlike a `watch` channel, this wakes its waiters in a fixed order, so that a simulation can be repeated.
pub(crate) struct Observed<T> {
    value: Mutex<T>,
    changed: Notify,
}

impl<T> Observed<T> {
    pub(crate) fn new(value: T) -> Observed<T> {
        Observed { value: Mutex::new(value), changed: Notify::new() }
    }

    pub(crate) fn read<R>(&self, read: impl FnOnce(&T) -> R) -> R {
        read(&self.value.lock())
    }

    pub(crate) fn change<R>(&self, change: impl FnOnce(&mut T) -> R) -> R {
        let result = change(&mut self.value.lock());
        self.changed.notify_waiters();
        result
    }

    /// Changes the value without waking the waiters. Use this for a change that no waiter needs to see at once.
    pub(crate) fn change_quietly<R>(&self, change: impl FnOnce(&mut T) -> R) -> R {
        change(&mut self.value.lock())
    }

    /// Waits until `find` returns a value.
    pub(crate) async fn find<R>(&self, find: impl Fn(&T) -> Option<R>) -> R {
        loop {
            let changed = self.changed.notified();
            if let Some(found) = self.read(&find) {
                return found;
            }
            changed.await;
        }
    }

    pub(crate) async fn until(&self, condition: impl Fn(&T) -> bool) {
        self.find(|value| condition(value).then_some(())).await;
    }

    /// Runs `work`, and cancels it as soon as the condition is false.
    pub(crate) async fn run_while<R>(
        &self,
        condition: impl Fn(&T) -> bool,
        work: impl Future<Output = R>,
    ) -> Option<R> {
        tokio::select! {
            biased;
            () = self.until(|value| !condition(value)) => None,
            done = work => Some(done),
        }
    }
}
