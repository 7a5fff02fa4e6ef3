//! The future for the result of a send, and the results that the messages of a batch share.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::receipt::BatchReceipt;
use super::{SendReceipt, SendStatus};
use crate::error::{Error, Result};

/// A future that resolves to the receipt of an enqueued message.
///
/// The message is sent and retried whether or not this is awaited. Dropping it only discards the result.
#[must_use = "await the Ack to find out whether the message was stored"]
pub struct Ack(Source);

enum Source {
    Own(Receiver),
    Batch { results: Arc<Results>, index: usize },
}

/// Receives the result of a message that is in no batch, or has left it.
pub(super) type Receiver = oneshot::Receiver<Result<SendReceipt>>;

impl Ack {
    pub(super) fn own(receiver: Receiver) -> Ack {
        Ack(Source::Own(receiver))
    }

    pub(super) fn in_batch(results: Arc<Results>, index: usize) -> Ack {
        Ack(Source::Batch { results, index })
    }

    /// Resolves like the `Ack` itself, but only to the receipt's status. With [automatic
    /// batching](crate::ProducerBuilder::auto_batch) this is faster, because no receipt is built.
    pub fn status(mut self) -> impl Future<Output = Result<SendStatus>> + Send + Sync + Unpin {
        poll_fn(move |context| self.poll_as(context, |receipt| receipt.status, |_, stored, _| stored.receipt.status()))
    }

    #[inline]
    fn poll_as<T>(
        &mut self,
        context: &mut Context<'_>,
        of_own: impl FnOnce(SendReceipt) -> T,
        of_batch: impl FnOnce(&Ids, &Stored, usize) -> T,
    ) -> Poll<Result<T>> {
        loop {
            let (results, index) = match &mut self.0 {
                Source::Batch { results, index } => (results, *index),
                Source::Own(receiver) => {
                    // A message is dropped prematurely only when its runtime shuts down.
                    let ended = |error| Error::closed("client's runtime").with_outcome_unknown().with_source(error);
                    return Pin::new(receiver).poll(context).map(|result| result.map_err(ended)?.map(of_own));
                }
            };
            let mut state = results.0.lock();
            if let Some(stored) = state.stored(index) {
                return Poll::Ready(Ok(of_batch(&state.ids, stored, index)));
            }
            let Some(receiver) = state.detached.remove(&index) else {
                state.register(index, context.waker());
                return Poll::Pending;
            };
            drop(state);
            self.0 = Source::Own(receiver);
        }
    }
}

impl Future for Ack {
    type Output = Result<SendReceipt>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.poll_as(context, |receipt| receipt, |ids, stored, index| stored.receipt.of_message(index, ids.get(index)))
    }
}

/// The results of a batch's messages, by their index. An [`Ack`] retains this, so it has no bodies.
#[derive(Default)]
pub(super) struct Results(Mutex<State>);

#[derive(Default)]
struct State {
    ids: Ids,
    /// In ascending order. There are several if the batch was split.
    stored: Vec<Stored>,
    /// The messages that have left the batch.
    detached: BTreeMap<usize, Receiver>,
    wakers: Vec<Option<Waker>>,
}

/// Messages that one request has stored.
struct Stored {
    indexes: Range<usize>,
    receipt: Arc<BatchReceipt>,
}

/// Concatenated message ids. All ids of a client have the same length.
#[derive(Default)]
struct Ids {
    text: String,
    id_bytes: usize,
}

impl Ids {
    fn get(&self, index: usize) -> &str {
        &self.text[index * self.id_bytes..][..self.id_bytes]
    }
}

impl Results {
    /// Records the concatenated ids of all `count` messages.
    pub(super) fn set_ids(&self, text: String, count: usize) {
        self.0.lock().ids = Ids { id_bytes: text.len() / count.max(1), text };
    }

    pub(super) fn store(&self, indexes: Range<usize>, receipt: Arc<BatchReceipt>) {
        self.0.lock().stored.push(Stored { indexes: indexes.clone(), receipt });
        self.wake(indexes);
    }

    /// Redirects each of these messages to a result of its own.
    pub(super) fn detach(&self, indexes: Range<usize>, receivers: Vec<Receiver>) {
        self.0.lock().detached.extend(indexes.clone().zip(receivers));
        self.wake(indexes);
    }

    fn wake(&self, indexes: Range<usize>) {
        let mut state = self.0.lock();
        let slots = state.wakers.iter_mut().take(indexes.end).skip(indexes.start);
        let wakers: Vec<Waker> = slots.filter_map(Option::take).collect();
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl State {
    #[inline]
    fn stored(&self, index: usize) -> Option<&Stored> {
        let position = self.stored.partition_point(|stored| stored.indexes.end <= index);
        self.stored.get(position).filter(|stored| stored.indexes.start <= index)
    }

    fn register(&mut self, index: usize, waker: &Waker) {
        if self.wakers.len() <= index {
            self.wakers.resize(index + 1, None);
        }
        self.wakers[index] = Some(waker.clone());
    }
}
