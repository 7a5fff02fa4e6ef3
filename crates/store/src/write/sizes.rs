//! Reports the sizes of appended messages, for the broker's metrics.

use crate::consume_queue::Queue;
use crate::staging::Staging;
use crate::store::Store;

/// The queue and the size in the commit log of each record of one append.
type Sizes<'a> = dyn Iterator<Item = (&'a Queue, usize)> + 'a;

type Observe = dyn for<'a> Fn(&mut Sizes<'a>) + Send + Sync;

/// See [`Store::observe_sizes`].
pub(crate) struct SizeObserver(Box<Observe>);

impl Store {
    /// Calls `observe` after each append, on the appending thread, with the queue and the size of each stored record.
    /// Replicated records are not reported. Only the first call has an effect.
    pub fn observe_sizes(&self, observe: impl for<'a> Fn(&mut Sizes<'a>) + Send + Sync + 'static) {
        self.shared.size_observer.get_or_init(|| SizeObserver(Box::new(observe)));
    }
}

impl SizeObserver {
    #[cold]
    #[inline(never)]
    pub(super) fn report(&self, staging: &Staging) {
        let mut sizes = staging.appended().flat_map(|put| {
            staging.records[put.records.clone()].iter().map(|record| (&*put.queue, record.bytes.len()))
        });
        (self.0)(&mut sizes);
    }
}
