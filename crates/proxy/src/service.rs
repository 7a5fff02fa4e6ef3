//! The calls of the messaging service, and their handlers.

use std::sync::Arc;

use raptormq_grpc as pb;

use crate::call::Call;
use crate::consume::Delivery;
use crate::ports::{Method, Payload, Reply, Route};
use crate::status::RpcError;
use crate::{Proxy, consume, lite, produce, route, session};

/// Defines [`route()`], and implements [`Method`] for each request type.
macro_rules! calls {
    ($($name:ident($request:ident: $payload:ident) -> $response:ident = $place:ident $handler:path;)*) => {
        /// Looks up a call by its name.
        pub(crate) fn route(name: &str) -> Option<Route> {
            match name {
                $(stringify!($name) => Some(Route::of::<pb::$request>()),)*
                "Telemetry" => Some(Route::TELEMETRY),
                _ => None,
            }
        }

        #[cfg(test)]
        const REQUEST_NAMES: &[(&str, &str)] = &[$((stringify!($name), pb::$request::NAME)),*];

        $(impl Method for pb::$request {
            const NAME: &str = stringify!($request);
            const PAYLOAD: Payload = Payload::$payload;
            const IS_INLINE: bool = calls!(@$place);

            fn handle(
                self,
                proxy: &Arc<Proxy>,
                call: &Call,
            ) -> impl Future<Output = Result<impl Reply, RpcError>> + Send {
                $handler(proxy, call, self)
            }

            #[allow(clippy::needless_update, reason = "some responses have only a status")]
            fn failure(_proxy: &Arc<Proxy>, error: RpcError) -> impl Reply + use<> {
                calls!(@failure $response, _proxy, error)
            }
        })*
    };
    (@inline) => { true };
    (@spawned) => { false };
    (@failure Delivery, $proxy:ident, $error:ident) => { Delivery::failed($proxy.clone(), $error) };
    (@failure $response:ident, $proxy:ident, $error:ident) => {
        pb::$response { status: Some($error.into()), ..Default::default() }
    };
}

calls! {
    SendMessage(SendMessageRequest: Bodies) -> SendMessageResponse = inline produce::send;
    ReceiveMessage(ReceiveMessageRequest: Fields) -> Delivery = inline consume::receive;
    AckMessage(AckMessageRequest: Fields) -> AckMessageResponse = inline consume::ack;
    ChangeInvisibleDuration(ChangeInvisibleDurationRequest: Fields) -> ChangeInvisibleDurationResponse
        = inline consume::change_invisible_duration;
    EndTransaction(EndTransactionRequest: Fields) -> EndTransactionResponse = inline produce::end_transaction;
    RecallMessage(RecallMessageRequest: Fields) -> RecallMessageResponse = spawned produce::recall;
    ForwardMessageToDeadLetterQueue(ForwardMessageToDeadLetterQueueRequest: Fields)
        -> ForwardMessageToDeadLetterQueueResponse = spawned consume::forward_to_dead_letters;
    QueryRoute(QueryRouteRequest: Fields) -> QueryRouteResponse = spawned route::query_route;
    QueryAssignment(QueryAssignmentRequest: Fields) -> QueryAssignmentResponse = spawned route::query_assignment;
    SyncLiteSubscription(SyncLiteSubscriptionRequest: Fields) -> SyncLiteSubscriptionResponse = spawned lite::sync;
    Heartbeat(HeartbeatRequest: Fields) -> HeartbeatResponse = spawned session::heartbeat;
    NotifyClientTermination(NotifyClientTerminationRequest: Fields) -> NotifyClientTerminationResponse
        = spawned session::terminate;
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn white_list_names_equal_the_protobuf_message_names() {
        let files = prost_types::FileDescriptorSet::decode(pb::FILE_DESCRIPTOR_SET).unwrap().file;
        let service = files.iter().flat_map(|file| &file.service).find(|one| one.name() == "MessagingService").unwrap();
        for (rpc, name) in REQUEST_NAMES.iter().chain(&[("Telemetry", session::Telemetry::NAME)]) {
            let method = service.method.iter().find(|method| method.name() == *rpc).unwrap();
            assert_eq!(method.input_type(), format!(".apache.rocketmq.v2.{name}"));
        }
    }
}
