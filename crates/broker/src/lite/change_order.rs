//! Keeps the subscription changes of a connection in order, although some wait for a quorum or a read pool.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// While the unfinished changes take this much memory, further ones are rejected.
const BYTES_MAX: usize = 24 << 20;

#[derive(Clone, Default)]
pub(crate) struct ChangeOrder(Arc<Mutex<Changes>>);

#[derive(Default)]
struct Changes {
    /// The connections that have unfinished changes, by ID.
    connections: HashMap<u64, Unfinished>,
    bytes: usize,
}

#[derive(Default)]
struct Unfinished {
    count: usize,
    last: Option<Finished>,
}

/// Resolves when a ticket is dropped. A change that was rejected before its turn passes on its own predecessor.
struct Finished(oneshot::Receiver<Finished>);

/// The place of one change. The next change proceeds when it is dropped.
pub(crate) struct Ticket {
    order: ChangeOrder,
    connection_id: u64,
    bytes: usize,
    previous: Option<Finished>,
    next: Option<oneshot::Sender<Finished>>,
}

impl ChangeOrder {
    /// Adds a change that takes `bytes` of memory. `None` if the others take too much.
    pub(crate) fn enter(&self, connection_id: u64, bytes: usize) -> Option<Ticket> {
        let (next, finished) = oneshot::channel();
        let mut changes = self.0.lock();
        if changes.bytes >= BYTES_MAX {
            return None;
        }
        changes.bytes += bytes;
        let unfinished = changes.connections.entry(connection_id).or_default();
        unfinished.count += 1;
        let previous = unfinished.last.replace(Finished(finished));
        Some(Ticket { order: self.clone(), connection_id, bytes, previous, next: Some(next) })
    }
}

impl Ticket {
    /// Whether all earlier changes have finished.
    pub(crate) fn is_due(&mut self) -> bool {
        while let Some(Finished(previous)) = &mut self.previous {
            match previous.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) => return false,
                earlier => self.previous = earlier.ok(),
            }
        }
        true
    }

    pub(crate) async fn wait_until_due(&mut self) {
        while let Some(Finished(previous)) = &mut self.previous {
            self.previous = previous.await.ok();
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if !self.is_due()
            && let Some((next, previous)) = self.next.take().zip(self.previous.take())
        {
            // The receiver may have been dropped.
            let _ = next.send(previous);
        }
        let Changes { connections, bytes } = &mut *self.order.0.lock();
        *bytes -= self.bytes;
        if let Some(unfinished) = connections.get_mut(&self.connection_id).filter(|it| it.count > 1) {
            unfinished.count -= 1;
        } else {
            connections.remove(&self.connection_id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_rejected_while_the_unfinished_ones_take_too_much_memory() {
        let order = ChangeOrder::default();
        let large = order.enter(1, 2 * BYTES_MAX).unwrap();
        assert!(order.enter(2, 1).is_none());
        drop(large);
        assert!(order.enter(2, 1).unwrap().is_due());
    }
}
