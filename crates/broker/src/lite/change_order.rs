//! Keeps the subscription changes of a connection in order, although some wait for a quorum or a read pool.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The connections that have unfinished changes, by ID.
#[derive(Clone, Default)]
pub(crate) struct ChangeOrder(Arc<Mutex<HashMap<u64, Unfinished>>>);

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
    previous: Option<Finished>,
    next: Option<oneshot::Sender<Finished>>,
}

impl ChangeOrder {
    pub(crate) fn enter(&self, connection_id: u64) -> Ticket {
        let (next, finished) = oneshot::channel();
        let mut connections = self.0.lock();
        let unfinished = connections.entry(connection_id).or_default();
        unfinished.count += 1;
        let previous = unfinished.last.replace(Finished(finished));
        Ticket { order: self.clone(), connection_id, previous, next: Some(next) }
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
        let mut connections = self.order.0.lock();
        if let Some(unfinished) = connections.get_mut(&self.connection_id).filter(|it| it.count > 1) {
            unfinished.count -= 1;
        } else {
            connections.remove(&self.connection_id);
        }
    }
}
