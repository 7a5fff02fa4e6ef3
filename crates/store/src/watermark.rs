//! Watermarks: monotonic log offsets that tasks can wait for.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

/// An offset that only grows. Waiters are ordered by offset, so an advance touches only those that it releases. They
/// are woken after the lock is released.
#[derive(Debug, Default)]
pub struct Watermark {
    value: AtomicI64,
    stopped: AtomicBool,
    /// The number of waiters. An advance takes no lock if it is 0.
    waiting: AtomicUsize,
    waiters: Mutex<Waiters>,
}

/// Bounded by the callers: one entry per pending response.
#[derive(Debug, Default)]
struct Waiters {
    by_offset: BTreeMap<(i64, u64), Waker>,
    next_number: u64,
}

/// The watermark will not move any more: the store closed, or its disk failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the store is closed or its disk has failed")]
pub struct Stopped;

impl Watermark {
    /// A watermark at `value`.
    pub fn new(value: i64) -> Watermark {
        Watermark { value: AtomicI64::new(value), ..Watermark::default() }
    }

    /// The current offset.
    pub fn value(&self) -> i64 {
        self.value.load(Ordering::Acquire)
    }

    /// Advances to `value` if that is higher, and wakes the waiters that it reaches.
    pub fn advance(&self, value: i64) {
        if self.value.fetch_max(value, Ordering::SeqCst) < value && self.waiting.load(Ordering::SeqCst) > 0 {
            self.wake_up_to(value);
        }
    }

    /// The first half of [`Watermark::advance`], for a caller that holds a lock. It must call [`Watermark::wake`] after
    /// releasing the lock, because waking another thread is a system call.
    pub(crate) fn advance_quietly(&self, value: i64) {
        self.value.fetch_max(value, Ordering::SeqCst);
    }

    /// Wakes the waiters that the watermark has reached. None is missed: one that registers after `waiting` was read
    /// here sees the new value.
    #[inline]
    pub(crate) fn wake(&self) {
        if self.waiting.load(Ordering::SeqCst) > 0 {
            self.wake_up_to(self.value());
        }
    }

    /// Ends all waiting. Current and future waiters for a higher offset get [`Stopped`].
    pub fn stop(&self) {
        self.stopped.store(true, Ordering::SeqCst);
        self.wake_up_to(i64::MAX);
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::SeqCst)
    }

    /// Sets the offset in either direction, for a truncation. Waiters for a specific record use its
    /// [`Term`](crate::Term) instead.
    pub fn reset(&self, value: i64) {
        self.value.store(value, Ordering::SeqCst);
        self.wake_up_to(value);
    }

    /// Waits until the watermark is at `offset` or beyond.
    pub fn reached(&self, offset: i64) -> Reached<'_> {
        Reached { watermark: self, offset, number: None }
    }

    fn wake_up_to(&self, value: i64) {
        let released = {
            let mut waiters = self.waiters.lock();
            // Those who wait for a term to end are always there.
            if waiters.by_offset.first_key_value().is_none_or(|((offset, _), _)| *offset > value) {
                return;
            }
            let later = value.checked_add(1).map(|next| waiters.by_offset.split_off(&(next, 0))).unwrap_or_default();
            let released = std::mem::replace(&mut waiters.by_offset, later);
            self.waiting.store(waiters.by_offset.len(), Ordering::SeqCst);
            released
        };
        released.into_values().for_each(Waker::wake);
    }

    fn poll_reached(&self, offset: i64, number: &mut Option<u64>, context: &Context<'_>) -> Poll<Result<(), Stopped>> {
        // With a weaker ordering, arm64 may load the value before it has stored `waiting` below, and miss an advance.
        let now = || match self.value.load(Ordering::SeqCst) >= offset {
            true => Some(Ok(())),
            false => self.stopped.load(Ordering::SeqCst).then_some(Err(Stopped)),
        };
        if let Some(result) = now() {
            return Poll::Ready(result);
        }
        let mut waiters = self.waiters.lock();
        let number = *number.get_or_insert_with(|| {
            waiters.next_number += 1;
            waiters.next_number
        });
        waiters.by_offset.insert((offset, number), context.waker().clone());
        self.waiting.store(waiters.by_offset.len(), Ordering::SeqCst);
        // An advance that ran before `waiting` was set did not see us; one that runs after it waits for the lock.
        match now() {
            Some(result) => {
                waiters.by_offset.remove(&(offset, number));
                self.waiting.store(waiters.by_offset.len(), Ordering::SeqCst);
                Poll::Ready(result)
            }
            None => Poll::Pending,
        }
    }
}

/// Resolves when the watermark has reached an offset: see [`Watermark::reached`].
#[derive(Debug)]
pub struct Reached<'a> {
    watermark: &'a Watermark,
    offset: i64,
    number: Option<u64>,
}

impl Future for Reached<'_> {
    type Output = Result<(), Stopped>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<(), Stopped>> {
        let this = &mut *self;
        this.watermark.poll_reached(this.offset, &mut this.number, context)
    }
}

impl Drop for Reached<'_> {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            let mut waiters = self.watermark.waiters.lock();
            if waiters.by_offset.remove(&(self.offset, number)).is_some() {
                self.watermark.waiting.store(waiters.by_offset.len(), Ordering::SeqCst);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicU32;
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct CountingWaker(AtomicU32);

    impl Wake for CountingWaker {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    fn poll(reached: &mut Reached<'_>, waker: &Arc<CountingWaker>) -> Poll<Result<(), Stopped>> {
        Pin::new(reached).poll(&mut Context::from_waker(&waker.clone().into()))
    }

    #[test]
    fn an_advance_wakes_only_those_it_reaches() {
        let watermark = Watermark::new(10);
        let (near, far) = (Arc::new(CountingWaker::default()), Arc::new(CountingWaker::default()));
        let mut first = watermark.reached(20);
        let mut second = watermark.reached(30);
        assert_eq!(poll(&mut first, &near), Poll::Pending);
        assert_eq!(poll(&mut second, &far), Poll::Pending);
        watermark.advance(20);
        assert_eq!((near.0.load(Ordering::SeqCst), far.0.load(Ordering::SeqCst)), (1, 0));
        assert_eq!(poll(&mut first, &near), Poll::Ready(Ok(())));
        watermark.advance(15);
        assert_eq!(watermark.value(), 20);
        drop(second);
        watermark.advance(40);
        assert_eq!(far.0.load(Ordering::SeqCst), 0);
    }

    #[test]
    fn a_quiet_advance_is_visible_at_once_and_wakes_later() {
        let watermark = Watermark::new(10);
        let waker = Arc::new(CountingWaker::default());
        let (mut near, mut far) = (watermark.reached(20), watermark.reached(21));
        assert_eq!((poll(&mut near, &waker), poll(&mut far, &waker)), (Poll::Pending, Poll::Pending));
        watermark.advance_quietly(20);
        watermark.advance_quietly(15);
        assert_eq!(poll(&mut watermark.reached(20), &waker), Poll::Ready(Ok(())));
        assert_eq!(waker.0.load(Ordering::SeqCst), 0);
        watermark.wake();
        assert_eq!(waker.0.load(Ordering::SeqCst), 1);
    }

    #[test]
    fn a_stop_ends_the_waiting_but_not_what_was_reached() {
        let watermark = Watermark::new(10);
        let waker = Arc::new(CountingWaker::default());
        let mut waiting = watermark.reached(11);
        assert_eq!(poll(&mut waiting, &waker), Poll::Pending);
        watermark.stop();
        assert_eq!(poll(&mut waiting, &waker), Poll::Ready(Err(Stopped)));
        assert_eq!(poll(&mut watermark.reached(12), &waker), Poll::Ready(Err(Stopped)));
        assert_eq!(poll(&mut watermark.reached(10), &waker), Poll::Ready(Ok(())));
    }
}
