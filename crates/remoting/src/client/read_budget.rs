//! A limit on the large responses that many clients of one process read at the same time.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The memory for partly read responses. Clones share it.
///
/// A connection reserves the whole of a large frame before it reads on, so each one that reads can finish. The others
/// wait in order, and TCP slows their server down. Each server has its own budget, because one that hangs in the middle
/// of its responses keeps their reservations.
#[derive(Clone, Debug)]
pub struct ReadBudget {
    /// A permit for each free byte, by the address of the server. An entry lives as long as its connections.
    servers: Arc<Mutex<HashMap<Box<str>, Weak<Semaphore>>>>,
    server_bytes: u32,
}

/// One connection's use of a [`ReadBudget`].
pub(super) struct Reservation {
    free: Arc<Semaphore>,
    bytes_max: u32,
    state: State,
}

enum State {
    None,
    Requested(Pin<Box<dyn Future<Output = OwnedSemaphorePermit> + Send>>),
    Granted { _permit: OwnedSemaphorePermit },
}

impl ReadBudget {
    /// A frame that is larger than `server_bytes` is read alone.
    pub fn new(server_bytes: u64) -> ReadBudget {
        ReadBudget { servers: Arc::default(), server_bytes: u32::try_from(server_bytes).unwrap_or(u32::MAX) }
    }

    /// For a new connection to `address`.
    pub(super) fn reservation(&self, address: &str) -> Reservation {
        let mut servers = self.servers.lock();
        servers.retain(|_, free| free.strong_count() > 0);

        let known = servers.get(address).and_then(Weak::upgrade);
        let free = known.unwrap_or_else(|| Arc::new(Semaphore::new(self.server_bytes as usize)));
        servers.insert(address.into(), Arc::downgrade(&free));
        Reservation { free, bytes_max: self.server_bytes, state: State::None }
    }
}

impl Reservation {
    /// Waits until the connection may read on. `large_frame_bytes` is the length of its partly read large frame.
    /// Without one, this releases the reservation for the previous frame.
    pub(super) fn poll(&mut self, large_frame_bytes: Option<usize>, context: &mut Context<'_>) -> Poll<()> {
        let Some(frame_bytes) = large_frame_bytes else {
            self.state = State::None;
            return Poll::Ready(());
        };

        loop {
            self.state = match &mut self.state {
                State::None => self.request(frame_bytes),
                State::Requested(permit) => State::Granted { _permit: ready!(permit.as_mut().poll(context)) },
                State::Granted { .. } => return Poll::Ready(()),
            };
        }
    }

    fn request(&self, frame_bytes: usize) -> State {
        let permit = self.free.clone().acquire_many_owned(frame_bytes.min(self.bytes_max as usize) as u32);
        State::Requested(Box::pin(async { permit.await.expect("the semaphore is never closed") }))
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[test]
    fn the_large_frames_of_one_server_are_read_in_turn_and_all_others_at_once() {
        let budget = ReadBudget::new(1000);
        let [mut first, mut second, mut third] = [(); 3].map(|()| budget.reservation("a:10911"));
        let may_read = |reservation: &mut Reservation, large_frame_bytes| {
            reservation.poll(large_frame_bytes, &mut Context::from_waker(Waker::noop())).is_ready()
        };

        assert!(may_read(&mut first, Some(600)));
        assert!(!may_read(&mut second, Some(5000)));
        assert!(may_read(&mut third, None));
        assert!(may_read(&mut budget.reservation("b:10911"), Some(1000)));
        assert!(may_read(&mut first, Some(600)));

        assert!(may_read(&mut first, None));
        assert!(may_read(&mut second, Some(5000)));
        assert!(!may_read(&mut third, Some(100)));

        drop(second);
        assert!(may_read(&mut third, Some(100)));
    }
}
