//! The response stream of ReceiveMessage: a status, the messages, and a timestamp.

use std::array;
use std::sync::Arc;

use bytes::Bytes;
use raptormq_grpc as pb;
use raptormq_grpc::receive_message_response::Content;
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::record::RecordView;

use super::lease::{Holder, Lease};
use super::receipt::{HandleWriter, Location, Receipt};
use super::renewal;
use crate::context::now_ms;
use crate::message::{Converter, Digest, LANES};
use crate::status::RpcError;
use crate::{Proxy, message};

/// About how much larger an encoded message is than its record, at most.
const MESSAGE_OVERHEAD_BYTES: usize = 256;
/// The usual size of the status and the timestamp together.
const OTHER_PARTS_BYTES: usize = 128;

/// A message as the broker returned it.
pub(super) struct Popped {
    pub(super) location: Location,
    pub(super) receipt: Receipt,
    pub(super) record: SharedRecord,
    /// 1 for the first delivery.
    pub(super) attempt: i32,
}

/// A parsed record that keeps its part of the pop response alive.
pub(super) struct SharedRecord {
    /// Without topic, body and properties.
    head: RecordView<'static>,
    body: Bytes,
    properties: Bytes,
}

impl SharedRecord {
    /// `record` borrows from `frame`.
    #[inline]
    pub(super) fn new(record: &RecordView<'_>, frame: &Bytes) -> SharedRecord {
        SharedRecord {
            head: RecordView { topic: "", body: &[], properties_bytes: &[], ..*record },
            body: frame.slice_ref(record.body),
            properties: frame.slice_ref(record.properties_bytes),
        }
    }
}

impl Popped {
    pub(super) fn lease(&self, holder: &Holder) -> Arc<Lease> {
        let message_id = Properties(&self.view().properties()).get(name::UNIQ_KEY).unwrap_or_default().to_owned();
        Lease::new(holder.clone(), message_id, self.location.clone(), self.receipt)
    }

    /// The record under the topic that the client asked for, even if it is stored in a retry topic.
    #[inline]
    pub(super) fn view(&self) -> RecordView<'_> {
        let SharedRecord { head, body, properties } = &self.record;
        RecordView { topic: &self.location.source.topic, body, properties_bytes: properties, ..*head }
    }

    fn is_plain(&self) -> bool {
        message::is_plain(&self.record.head)
    }
}

/// The parts of a response. Clients only use a complete response, so if this is dropped early, all its messages are
/// released for redelivery.
pub(crate) struct Delivery(Box<Parts>);

struct Parts {
    proxy: Arc<Proxy>,
    holder: Holder,
    messages: Vec<Popped>,
    /// Empty until they are needed, which they rarely are for a simple consumer.
    leases: Vec<Arc<Lease>>,
    /// How many parts have been taken.
    taken_count: usize,
    /// The status at first, and then the part that was taken last.
    current: pb::ReceiveMessageResponse,
    converter: Converter,
    handles: HandleWriter,
    /// The digests of the group of messages that the current one is in.
    digests: [Option<Digest>; LANES],
}

impl Delivery {
    pub(super) fn new(proxy: Arc<Proxy>, holder: Holder, status: pb::Status, messages: Vec<Popped>) -> Delivery {
        Delivery(Box::new(Parts {
            converter: Converter::new(&proxy.config),
            handles: HandleWriter::default(),
            proxy,
            holder,
            messages,
            leases: Vec::new(),
            taken_count: 0,
            current: pb::ReceiveMessageResponse { content: Some(Content::Status(status)) },
            digests: [None; LANES],
        }))
    }

    /// An error response without messages.
    pub(crate) fn failed(proxy: Arc<Proxy>, error: RpcError) -> Delivery {
        Delivery::new(proxy, Holder::default(), error.into(), Vec::new())
    }

    /// An estimate of the size of all encoded parts, unless a body [is compressed](Delivery::is_compressed).
    pub(crate) fn size_hint_bytes(&self) -> usize {
        let sizes = self.0.messages.iter().map(|popped| popped.record.head.size + MESSAGE_OVERHEAD_BYTES);
        OTHER_PARTS_BYTES + sizes.sum::<usize>()
    }

    /// Whether [`Delivery::next_part`] will decompress a body.
    pub(crate) fn is_compressed(&self) -> bool {
        self.0.messages.iter().any(|popped| !popped.is_plain())
    }

    /// Whether any message has yet to be built.
    pub(crate) fn has_messages_left(&self) -> bool {
        self.0.taken_count <= self.0.messages.len()
    }

    /// Builds the next part in place of the previous one. Bodies are decompressed and digested here, so call it only
    /// when the client can accept the part.
    pub(crate) fn next_part(&mut self) -> Option<&pb::ReceiveMessageResponse> {
        let parts = &mut *self.0;
        match parts.taken_count.checked_sub(1) {
            None => {}
            Some(index) if index < parts.messages.len() => parts.build_message(index),
            Some(_) if parts.is_complete() => return None,
            Some(_) => parts.current.content = Some(Content::DeliveryTimestamp(pb::timestamp(now_ms()))),
        }
        parts.taken_count += 1;
        Some(&parts.current)
    }

    pub(super) fn messages(&self) -> &[Popped] {
        &self.0.messages
    }

    pub(super) fn leases(&mut self) -> &[Arc<Lease>] {
        let Parts { leases, messages, holder, .. } = &mut *self.0;
        if leases.is_empty() {
            leases.extend(messages.iter().map(|popped| popped.lease(holder)));
        }
        leases
    }
}

impl Parts {
    /// Whether the status, the messages and the timestamp have been taken.
    fn is_complete(&self) -> bool {
        self.taken_count == self.messages.len() + 2
    }

    fn build_message(&mut self, index: usize) {
        if index == 0 {
            self.current.content = Some(Content::Message(pb::Message::default()));
        }
        if index.is_multiple_of(LANES) {
            self.digests = leading_digests(&self.messages[index..]);
        }
        let Some(Content::Message(message)) = &mut self.current.content else { unreachable!("set at the first index") };
        let popped @ Popped { location, receipt, record, attempt } = &self.messages[index];
        self.converter.overwrite(message, &popped.view(), &record.body, self.digests[index % LANES]);
        if location.retry != 0 {
            // Set by the broker. Elsewhere the name is free for users.
            message.user_properties.remove(name::ORIGIN_GROUP);
        }
        let system = message.system_properties.get_or_insert_with(Default::default);
        self.handles.overwrite(system.receipt_handle.get_or_insert_default(), location, *receipt);
        system.delivery_attempt = Some(*attempt);
        if let Some(name) = &location.lite_topic {
            (system.lite_topic, system.queue_offset) = (Some(name.to_string()), Some(location.queue_offset));
        }
    }
}

/// The digests of the plain bodies among the first messages. A single body is quicker to digest by itself.
fn leading_digests(messages: &[Popped]) -> [Option<Digest>; LANES] {
    let bodies: [_; LANES] =
        array::from_fn(|lane| messages.get(lane).filter(|popped| popped.is_plain()).map(|popped| &*popped.record.body));
    if bodies.iter().flatten().count() < 2 {
        return [None; LANES];
    }
    let digests = Digest::of_each(bodies.map(Option::unwrap_or_default));
    array::from_fn(|lane| bodies[lane].map(|_| digests[lane]))
}

impl Drop for Delivery {
    fn drop(&mut self) {
        if !self.0.is_complete() {
            let leases = self.leases().to_vec();
            renewal::spawn_release(&self.0.proxy, leases);
        }
    }
}
