//! A gRPC client that its caller drives one call at a time, outside the ledger. A failed call returns `None` or `false`.

use std::time::Duration;

use raptormq_grpc as pb;
use raptormq_grpc::messaging_service_client::MessagingServiceClient;
use raptormq_grpc::telemetry_command::Command;
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::grpc::{Grpc, call, is_ok, receive_request};
use super::{Load, REQUEST_TIMEOUT};

pub(in crate::harness) struct Probe {
    grpc: Grpc,
    runtime: Handle,
    group: String,
    topic: String,
}

impl Probe {
    pub(in crate::harness) fn new(load: &Load, runtime: &Handle, group: &str, topic: &str) -> Probe {
        let _entered = runtime.enter();
        let grpc = Grpc::new(load, format!("{group}@probe"));
        Probe { grpc, runtime: runtime.clone(), group: group.to_owned(), topic: topic.to_owned() }
    }

    pub(in crate::harness) fn subscribe(&self, lite_topics: &[&str]) -> bool {
        let request = pb::SyncLiteSubscriptionRequest {
            action: pb::LiteSubscriptionAction::CompleteAdd.into(),
            topic: pb::resource(&self.topic),
            group: pb::resource(&self.group),
            lite_topic_set: lite_topics.iter().map(|name| (*name).to_owned()).collect(),
            ..Default::default()
        };
        let grpc = &self.grpc;
        self.runtime.block_on(async { call!(grpc.sync_lite_subscription(request)) }).is_some_and(|it| is_ok(&it.status))
    }

    /// Takes one message from the first broker name, as a push consumer does.
    pub(in crate::harness) fn receive(&self) -> Option<pb::SystemProperties> {
        let request = pb::ReceiveMessageRequest { auto_renew: true, ..receive_request(&self.group, &self.topic, 0, 1) };
        self.runtime.block_on(self.grpc.messages(request))?.pop()?.system_properties
    }

    pub(in crate::harness) fn dead_letter(&self, message: &pb::SystemProperties) -> bool {
        let request = pb::ForwardMessageToDeadLetterQueueRequest {
            group: pb::resource(&self.group),
            topic: pb::resource(&self.topic),
            receipt_handle: message.receipt_handle().to_owned(),
            message_id: message.message_id.clone(),
            ..Default::default()
        };
        let grpc = &self.grpc;
        let response = self.runtime.block_on(async { call!(grpc.forward_message_to_dead_letter_queue(request)) });
        response.is_some_and(|it| is_ok(&it.status))
    }

    /// Sends a half message, without a stream for its checks.
    pub(in crate::harness) fn begin_transaction(&self) -> bool {
        let mut system = pb::SystemProperties { message_id: "open".to_owned(), ..Default::default() };
        system.set_message_type(pb::MessageType::Transaction);
        let (topic, body, grpc) = (pb::resource(&self.topic), "open".into(), &self.grpc);
        let messages = vec![pb::Message { topic, system_properties: Some(system), body, ..Default::default() }];
        let response = self.runtime.block_on(async { call!(grpc.send_message(pb::SendMessageRequest { messages })) });
        response.is_some_and(|it| is_ok(&it.status))
    }

    /// Waits for a transaction check as the Python producer does after a restart of its proxy: without sending its settings.
    pub(in crate::harness) fn wait_for_check(&self, limit: Duration) -> Option<()> {
        let grpc = &self.grpc;
        let addresses = vec![pb::Address { host: "proxy".into(), port: 8081 }];
        let endpoints = Some(pb::Endpoints { scheme: pb::AddressScheme::DomainName.into(), addresses });
        let wait = async {
            call!(grpc.heartbeat(pb::HeartbeatRequest { client_type: pb::ClientType::Producer.into(), group: None }))?;
            call!(grpc.query_route(pb::QueryRouteRequest { topic: pb::resource(&self.topic), endpoints }))?;
            let mut stream = grpc.open_telemetry(None).await?;
            while !matches!(stream.message().await.ok()??.command, Some(Command::RecoverOrphanedTransactionCommand(_)))
            {
            }
            Some(())
        };
        self.runtime.block_on(async { timeout(limit, wait).await.ok()? })
    }
}
