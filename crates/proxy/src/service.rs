//! Dispatches gRPC calls to their handlers.

use std::sync::Arc;

use raptormq_grpc::unstable as pb;
use raptormq_grpc::unstable::messaging_service_server::{MessagingService, MessagingServiceServer};
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Streaming};

use crate::call::Call;
use crate::{Proxy, consume, lite, produce, route, session};

type GrpcResult<T> = Result<Response<T>, tonic::Status>;

/// The service that the listener mounts. Each request must have a [`Peer`](crate::call::Peer) among its extensions.
pub(crate) fn messaging(proxy: Arc<Proxy>) -> MessagingServiceServer<Proxy> {
    let bytes_max = proxy.config.grpc_max_inbound_message_size as usize;
    MessagingServiceServer::from_arc(proxy).max_decoding_message_size(bytes_max)
}

/// Implements the service. Every call passes [`Call::admit`] before its handler, and an error becomes the status of the
/// response.
macro_rules! calls {
    (unary { $($name:ident($request:ident) -> $response:ident = $handler:path;)* } streams { $($stream:tt)* }) => {
        #[tonic::async_trait]
        impl MessagingService for Proxy {
            $(async fn $name(self: Arc<Self>, request: Request<pb::$request>) -> GrpcResult<pb::$response> {
                let result = match Call::admit(&self, request).await {
                    Ok((call, request)) => $handler(&self, &call, request).await,
                    Err(error) => Err(error),
                };
                #[allow(clippy::needless_update, reason = "some responses have only a status")]
                Ok(Response::new(result.unwrap_or_else(|error| {
                    tracing::debug!(call = stringify!($name), ?error, "gRPC call failed");
                    pb::$response { status: Some(error.into()), ..Default::default() }
                })))
            })*
            $($stream)*
        }
    };
}

calls! {
    unary {
        query_route(QueryRouteRequest) -> QueryRouteResponse = route::query_route;
        query_assignment(QueryAssignmentRequest) -> QueryAssignmentResponse = route::query_assignment;
        send_message(SendMessageRequest) -> SendMessageResponse = produce::send;
        end_transaction(EndTransactionRequest) -> EndTransactionResponse = produce::end_transaction;
        recall_message(RecallMessageRequest) -> RecallMessageResponse = produce::recall;
        ack_message(AckMessageRequest) -> AckMessageResponse = consume::ack;
        change_invisible_duration(ChangeInvisibleDurationRequest) -> ChangeInvisibleDurationResponse
            = consume::change_invisible_duration;
        forward_message_to_dead_letter_queue(ForwardMessageToDeadLetterQueueRequest)
            -> ForwardMessageToDeadLetterQueueResponse = consume::forward_to_dead_letters;
        sync_lite_subscription(SyncLiteSubscriptionRequest) -> SyncLiteSubscriptionResponse = lite::sync;
        heartbeat(HeartbeatRequest) -> HeartbeatResponse = session::heartbeat;
        notify_client_termination(NotifyClientTerminationRequest) -> NotifyClientTerminationResponse
            = session::terminate;
    }
    streams {
        async fn receive_message(
            self: Arc<Self>,
            request: Request<pb::ReceiveMessageRequest>,
        ) -> GrpcResult<BoxStream<pb::ReceiveMessageResponse>> {
            let result = match Call::admit(&self, request).await {
                Ok((call, request)) => consume::receive(&self, &call, request).await,
                Err(error) => Err(error),
            };
            let parts = result.unwrap_or_else(|error| consume::Delivery::failed(self, error));
            Ok(Response::new(Box::pin(futures_util::stream::iter(parts.map(Ok)))))
        }

        async fn telemetry(
            self: Arc<Self>,
            request: Request<Streaming<pb::TelemetryCommand>>,
        ) -> GrpcResult<BoxStream<pb::TelemetryCommand>> {
            Ok(Response::new(session::telemetry(self, request).await))
        }
    }
}
