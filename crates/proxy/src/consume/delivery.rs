//! The response stream of ReceiveMessage: a status, the messages, and a timestamp.

use std::sync::Arc;

use bytes::Bytes;
use raptormq_grpc::unstable as pb;
use raptormq_grpc::unstable::receive_message_response::Content;
use raptormq_protocol::message::properties::name;
use raptormq_protocol::message::record::RecordView;

use super::lease::Lease;
use super::renewal;
use crate::context::now_ms;
use crate::status::RpcError;
use crate::{Proxy, message};

/// A message as the broker returned it.
pub(super) struct Popped {
    pub(super) lease: Arc<Lease>,
    /// Already validated as a record.
    pub(super) record: Bytes,
    /// 1 for the first delivery.
    pub(super) attempt: i32,
}

/// The parts of a response. Clients only use a complete response, so if this is dropped early, all its messages are
/// released for redelivery.
pub(crate) struct Delivery {
    proxy: Arc<Proxy>,
    status: Option<pb::Status>,
    messages: Vec<Popped>,
    sent: usize,
    is_complete: bool,
}

impl Delivery {
    pub(super) fn new(proxy: Arc<Proxy>, status: pb::Status, messages: Vec<Popped>) -> Delivery {
        Delivery { proxy, status: Some(status), messages, sent: 0, is_complete: false }
    }

    /// An error response without messages.
    pub(crate) fn failed(proxy: Arc<Proxy>, error: RpcError) -> Delivery {
        Delivery::new(proxy, error.into(), Vec::new())
    }

    pub(super) fn leases(&self) -> impl Iterator<Item = &Arc<Lease>> {
        self.messages.iter().map(|popped| &popped.lease)
    }

    /// Built only when the client can accept it, since the body may be decompressed here.
    fn message(&self, Popped { lease, record, attempt }: &Popped) -> pb::Message {
        let view = RecordView::parse(record).expect("the record was validated when it was popped");
        let mut message = message::to_client(&self.proxy, &view, record);
        if view.topic != lease.location.source.topic {
            message.topic = pb::resource(&lease.location.source.topic);
        }
        if lease.location.retry != 0 {
            // Set by the broker. Elsewhere the name is free for users.
            message.user_properties.remove(name::ORIGIN_GROUP);
        }
        let system = message.system_properties.get_or_insert_default();
        system.receipt_handle = Some(lease.location.handle(lease.first));
        system.delivery_attempt = Some(*attempt);
        if let Some(name) = &lease.location.lite_topic {
            (system.lite_topic, system.queue_offset) = (Some(name.to_string()), Some(lease.location.queue_offset));
        }
        message
    }
}

impl Iterator for Delivery {
    type Item = pb::ReceiveMessageResponse;

    fn next(&mut self) -> Option<pb::ReceiveMessageResponse> {
        let content = if let Some(status) = self.status.take() {
            Content::Status(status)
        } else if let Some(popped) = self.messages.get(self.sent) {
            self.sent += 1;
            Content::Message(self.message(popped))
        } else if !std::mem::replace(&mut self.is_complete, true) {
            Content::DeliveryTimestamp(pb::timestamp(now_ms()))
        } else {
            return None;
        };
        Some(pb::ReceiveMessageResponse { content: Some(content) })
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        if !self.is_complete {
            renewal::spawn_release(&self.proxy, self.leases().cloned().collect());
        }
    }
}
