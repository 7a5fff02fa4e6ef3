//! A limit on the large responses that many clients of one process read at the same time.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The memory for partly read responses. Clones share it.
///
/// A connection reserves the whole of a large frame before it reads on, so each one that reads can finish. The others
/// wait in order, and TCP slows their servers down.
#[derive(Clone, Debug)]
pub struct ReadBudget {
    /// A permit for each byte.
    free: Arc<Semaphore>,
    bytes: u32,
}

/// One connection's use of a [`ReadBudget`].
pub(super) struct Reservation {
    budget: ReadBudget,
    state: State,
}

enum State {
    None,
    Requested(Pin<Box<dyn Future<Output = OwnedSemaphorePermit> + Send>>),
    Granted { _permit: OwnedSemaphorePermit },
}

impl ReadBudget {
    /// A frame that is larger than `bytes` is read alone.
    pub fn new(bytes: u64) -> ReadBudget {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        ReadBudget { free: Arc::new(Semaphore::new(bytes as usize)), bytes }
    }

    async fn reserve(self, frame_bytes: usize) -> OwnedSemaphorePermit {
        let permits = frame_bytes.min(self.bytes as usize) as u32;
        self.free.acquire_many_owned(permits).await.expect("the semaphore is never closed")
    }
}

impl Reservation {
    pub(super) fn new(budget: ReadBudget) -> Reservation {
        Reservation { budget, state: State::None }
    }

    /// Waits until the connection may read on. `large_frame_bytes` is the length of its partly read large frame.
    /// Without one, this releases the reservation for the previous frame.
    pub(super) fn poll(&mut self, large_frame_bytes: Option<usize>, context: &mut Context<'_>) -> Poll<()> {
        let Some(frame_bytes) = large_frame_bytes else {
            self.state = State::None;
            return Poll::Ready(());
        };

        loop {
            self.state = match &mut self.state {
                State::None => State::Requested(Box::pin(self.budget.clone().reserve(frame_bytes))),
                State::Requested(permit) => State::Granted { _permit: ready!(permit.as_mut().poll(context)) },
                State::Granted { .. } => return Poll::Ready(()),
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[test]
    fn large_frames_are_read_in_turn_and_small_ones_at_once() {
        let budget = ReadBudget::new(1000);
        let [mut first, mut second, mut third] = [(); 3].map(|()| Reservation::new(budget.clone()));
        let may_read = |reservation: &mut Reservation, large_frame_bytes| {
            reservation.poll(large_frame_bytes, &mut Context::from_waker(Waker::noop())).is_ready()
        };

        assert!(may_read(&mut first, Some(600)));
        assert!(!may_read(&mut second, Some(5000)));
        assert!(may_read(&mut third, None));
        assert!(may_read(&mut first, Some(600)));

        assert!(may_read(&mut first, None));
        assert!(may_read(&mut second, Some(5000)));
        assert!(!may_read(&mut third, Some(100)));

        drop(second);
        assert!(may_read(&mut third, Some(100)));
    }
}
