//! Offers lite topics to their groups when they get messages that can be read.
//!
//! With SYNC_FLUSH or elections a message becomes readable some time after its append. Its lite topic waits in
//! [`Unconfirmed`] until then.

use std::collections::VecDeque;
use std::sync::Arc;

use foldhash::HashSet;
use parking_lot::Mutex;
use raptormq_store::Queue;
use tokio::sync::Notify;

use super::group::STEP_MAX;
use super::{LiteTerm, address_of};
use crate::consume::long_polling::readable;

/// The lite topics whose last messages are not flushed or confirmed yet.
#[derive(Default)]
pub(super) struct Unconfirmed {
    table: Mutex<Table>,
    /// Notifies [`run`] that the first entry has changed.
    changed: Notify,
}

#[derive(Default)]
struct Table {
    /// Each lite topic once, with the log offset that it waits for. The offsets ascend.
    waiting: VecDeque<(i64, Arc<Queue>)>,
    addresses: HashSet<usize>,
}

impl Unconfirmed {
    fn first_offset(&self) -> Option<i64> {
        self.table.lock().waiting.front().map(|(log_offset, _)| *log_offset)
    }

    fn take_before(&self, log_end: i64) -> Option<Arc<Queue>> {
        let mut table = self.table.lock();
        let (_, queue) = table.waiting.pop_front_if(|(log_offset, _)| *log_offset <= log_end)?;
        table.addresses.remove(&address_of(&queue));
        Some(queue)
    }
}

/// Offers lite topics to which messages were appended.
pub(crate) fn offer_appended<'a>(lite: &LiteTerm, queues: impl Iterator<Item = &'a Arc<Queue>>) {
    // A later subscriber finds the backlog itself.
    if lite.groups.read().by_name.is_empty() {
        return;
    }
    let store = &lite.core.store;
    match lite.core.identity.reads_flushed && readable(store).value() < store.watermarks().appended.value() {
        true => queues.for_each(|queue| offer_when_readable(lite, queue)),
        false => queues.for_each(|queue| offer(lite, queue)),
    }
}

/// Offers a lite topic once everything that is appended now can be read. If it is already waiting, the pop that reads
/// its earlier messages finds the later ones, and calls this again.
pub(super) fn offer_when_readable(lite: &LiteTerm, queue: &Arc<Queue>) {
    let mut table = lite.unconfirmed.table.lock();
    if !table.addresses.insert(address_of(queue)) {
        return;
    }
    table.waiting.push_back((lite.core.store.watermarks().appended.value(), Arc::clone(queue)));
    let is_first = table.waiting.len() == 1;
    drop(table);
    if is_first {
        lite.unconfirmed.changed.notify_one();
    }
}

/// Offers some of the lite topics whose messages have become readable.
pub(super) fn offer_readable(lite: &LiteTerm) {
    if lite.core.identity.reads_flushed {
        let log_end = readable(&lite.core.store).value();
        let queues = std::iter::from_fn(|| lite.unconfirmed.take_before(log_end));
        queues.take(STEP_MAX).for_each(|queue| offer(lite, &queue));
    }
}

fn offer(lite: &LiteTerm, queue: &Arc<Queue>) {
    let Some((parent, _)) = queue.lite_topic() else { return };
    for group in lite.groups_of(parent) {
        group.with(|state| state.offer(queue));
    }
}

/// Offers lite topics that other threads append to, and those that become readable as the log is flushed or confirmed.
/// After a failed sync nothing more becomes readable.
pub(super) async fn run(lite: &LiteTerm) {
    loop {
        let first = lite.unconfirmed.first_offset();
        tokio::select! {
            reached = readable(&lite.core.store).reached(first.unwrap_or_default()), if first.is_some() => {
                if reached.is_err() {
                    return;
                }
                offer_readable(lite);
                tokio::task::yield_now().await;
            }
            queues = lite.pops.consumers.lite_arrivals.take() => offer_appended(lite, queues.iter()),
            () = lite.unconfirmed.changed.notified() => {}
        }
    }
}
