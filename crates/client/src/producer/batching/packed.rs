//! Messages that exist only in the wire format of a batch.

use std::mem;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use raptormq_protocol::message::batch::{self, InnerMessage};
use raptormq_protocol::message::properties::{NAME_VALUE_SEPARATOR, PROPERTY_SEPARATOR, name};
use tokio::sync::oneshot;

use super::Addition;
use super::batch::Run;
use crate::producer::Shared;
use crate::producer::ack::{Ack, Results};
use crate::producer::capacity::{Permit, Reservation};
use crate::producer::dispatch::Delivery;
use crate::producer::outgoing::{BatchHeader, NUMBERS_BYTES, Outgoing};
use crate::producer::receipt::BatchReceipt;

/// The encoded messages of a batch, with their capacity and their results.
pub(super) struct Packed {
    pub(super) header: BatchHeader,
    /// `None` once no more messages can be appended.
    draft: Option<Draft>,
    /// Empty as long as there is a draft.
    body: Bytes,
    /// The messages' indexes in `results`, which the parts of a split batch share.
    pub(super) indexes: Range<usize>,
    results: Arc<Results>,
    reservation: Reservation,
}

struct Draft {
    body: Vec<u8>,
    ids: String,
    /// Reused for each message. It always begins with the name of the id's property.
    properties: String,
}

impl Packed {
    /// Creates an empty batch for messages like `first`.
    pub(super) fn new(shared: &Shared, first: &Addition<'_>, expected_bytes: usize) -> Packed {
        Packed {
            header: BatchHeader::of(&shared.settings, first.topic, first.message, first.terms.born_timestamp_ms),
            draft: Some(Draft {
                body: Vec::with_capacity(expected_bytes),
                ids: String::new(),
                properties: format!("{}{NAME_VALUE_SEPARATOR}", name::UNIQ_KEY),
            }),
            body: Bytes::new(),
            indexes: 0..0,
            results: Arc::default(),
            reservation: Reservation::empty(&shared.capacity),
        }
    }

    /// The size so far, or `None` if the batch is sealed.
    pub(super) fn open_bytes(&self) -> Option<usize> {
        self.draft.as_ref().map(|draft| draft.body.len())
    }

    /// Assigns a message its id, and encodes it.
    #[inline]
    pub(super) fn append(&mut self, shared: &Shared, addition: &Addition<'_>, permit: Permit<'_>) -> Ack {
        let Draft { body, ids, properties } = self.draft.as_mut().expect("only an open batch accepts messages");
        let message = addition.message;
        let id_start = ids.len();
        shared.client.append_message_id(addition.terms.born_timestamp_ms, ids);
        // `WAIT` is only in the header, which shortens each record.
        properties.truncate(name::UNIQ_KEY.len() + 1);
        properties.push_str(&ids[id_start..]);
        properties.push(PROPERTY_SEPARATOR);
        message.append_properties(properties);
        let inner = InnerMessage { flag: message.user_flag(), body: message.body(), properties };
        batch::encode(&inner, body).expect("a message that is too long is not batched");
        self.reservation.add(permit);
        self.indexes.end += 1;
        Ack::in_batch(self.results.clone(), self.indexes.end - 1)
    }

    /// Ends the appending. The methods below require this.
    pub(super) fn seal(&mut self) {
        if let Some(Draft { body, ids, .. }) = self.draft.take() {
            self.body = body.into();
            self.results.set_ids(ids, self.indexes.len());
        }
    }

    /// Removes the first `count` messages.
    pub(super) fn split_to(&mut self, count: usize) -> Packed {
        let front = || messages(&self.body).take(count);
        let reservation = self.reservation.split(front().map(|message| message.body.len()));
        let bytes = front().map(|message| NUMBERS_BYTES + message.body.len() + message.properties.len()).sum();
        self.indexes.start += count;
        Packed {
            header: self.header.clone(),
            draft: None,
            body: self.body.split_to(bytes),
            indexes: self.indexes.start - count..self.indexes.start,
            results: self.results.clone(),
            reservation,
        }
    }

    /// The content of the request.
    pub(super) fn outgoing(&self, shared: &Shared) -> Outgoing {
        let Shared { client, settings, .. } = shared;
        // In a batch queue, RocketMQ would never deliver a single message.
        match messages(&self.body).next().filter(|_| self.indexes.len() == 1 && !settings.inner_batches) {
            Some(single) => Outgoing::unpacked(settings, &self.header, &single),
            None => Outgoing::of_batch_body(client, settings, &self.header, self.body.clone()),
        }
    }

    /// Completes all messages at once.
    pub(super) fn store(mut self, receipt: Arc<BatchReceipt>) {
        self.results.store(mem::take(&mut self.indexes), receipt);
    }

    /// Turns each message into a delivery, which takes over its capacity and its [`Ack`].
    pub(super) fn unpack(mut self, shared: &Arc<Shared>, runs: &[Run]) -> Vec<Delivery> {
        let runs = runs.iter().flat_map(|run| std::iter::repeat_n(run, run.count));
        let unpack = |(message, run): (InnerMessage<'_>, &Run)| {
            let outgoing = Outgoing::unpacked(&shared.settings, &self.header, &message);
            let (mut delivery, receiver) = run.delivery(shared, outgoing);
            self.reservation.transfer(&mut delivery.reservation, message.body.len());
            (delivery, receiver)
        };
        let (deliveries, receivers) = messages(&self.body).zip(runs).map(unpack).unzip();
        self.results.detach(mem::take(&mut self.indexes), receivers);
        deliveries
    }
}

impl Drop for Packed {
    /// Fails the messages that have no result, which happens if the runtime shuts down.
    fn drop(&mut self) {
        self.results.detach(self.indexes.clone(), self.indexes.clone().map(|_| oneshot::channel().1).collect());
    }
}

fn messages(body: &[u8]) -> impl Iterator<Item = InnerMessage<'_>> {
    batch::decode(body).map_while(Result::ok)
}
