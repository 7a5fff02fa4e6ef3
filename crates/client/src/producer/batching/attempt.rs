//! Passes the outcome of a batch's request on to its messages.

use std::sync::Arc;

use raptormq_remoting::Response;
use tokio::time::Instant;

use super::batch::{Batch, Content};
use crate::error::{Error, Result};
use crate::producer::outgoing::Outgoing;
use crate::producer::receipt::BatchReceipt;
use crate::producer::{SendStatus, Shared};
use crate::route::PublishQueue;

/// The first attempt of a batch.
pub(super) struct Attempt<'a> {
    pub(super) shared: &'a Arc<Shared>,
    pub(super) to: &'a Arc<PublishQueue>,
    pub(super) outgoing: Outgoing,
    /// After the linger time, which must not count as the broker's latency.
    pub(super) began: Instant,
}

impl Attempt<'_> {
    /// Ends the attempt for the batch or a part of it.
    pub(super) fn end(&self, batch: Batch, outcome: &Result<Arc<BatchReceipt>>, response: Option<&Response>) {
        let settings = &self.shared.settings;
        let accepts_weak_ack = settings.weak_ack && !settings.retry_weak_ack;
        let success =
            outcome.as_ref().ok().filter(|receipt| receipt.status() == SendStatus::SendOk || accepts_weak_ack);
        let is_observed = settings.traces || !settings.hooks.is_empty();
        match (batch, success) {
            (Batch { content: Content::Packed(packed), .. }, Some(receipt)) if !is_observed => {
                self.shared.record_attempt(self.to, self.began, None);
                self.shared.capacity.record_progress();
                packed.store(receipt.clone());
            }
            (batch @ Batch { content: Content::Packed(_), .. }, None) if settings.inner_batches => {
                self.end_as_whole(batch, outcome, response);
            }
            (batch, _) => self.end_individually(batch, outcome, response),
        }
    }

    fn end_individually(&self, batch: Batch, outcome: &Result<Arc<BatchReceipt>>, response: Option<&Response>) {
        for (index, mut delivery) in (batch.first_index()..).zip(batch.unpack(self.shared)) {
            if let Some(response) = response {
                delivery.trace_response(|name| response.fields.get(name));
            }
            let receipt = outcome.as_ref().map(|receipt| receipt.of_message(index, &delivery.outgoing.message_id));
            delivery.end_buffered_attempt(self.to, self.began, receipt.map_err(Error::clone));
        }
    }

    /// A broker recognizes the retry of an inner batch only if it has the same id and content.
    fn end_as_whole(&self, batch: Batch, outcome: &Result<Arc<BatchReceipt>>, response: Option<&Response>) {
        let (mut delivery, _) = batch.runs[0].delivery(self.shared, self.outgoing.clone());
        delivery.members = batch.unpack(self.shared);
        if let Some(response) = response {
            delivery.trace_response(|name| response.fields.get(name));
        }
        delivery.end_buffered_attempt(self.to, self.began, outcome.clone().map(|receipt| receipt.whole.clone()));
    }
}
