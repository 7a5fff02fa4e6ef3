//! The context of a gRPC call: its caller and its headers, parsed and validated once.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use raptormq_grpc::unstable::{self as pb, Code};
use raptormq_protocol::command::{Language, Version};
use raptormq_remoting::Request;
use tokio::time::Instant;

use crate::Proxy;
use crate::access::{Caller, Origin};
use crate::consume::Connection;
use crate::status::{RpcError, require};

const CLIENT_ID_BYTES_MAX: usize = 512;
/// A client's short deadline must not make a broker count as failing for all clients.
const TIMEOUT_MIN: Duration = Duration::from_secs(2);
const TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// The proxy times out this much earlier than its client, so that the client's next attempt goes to another broker.
const TIMEOUT_MARGIN: Duration = Duration::from_millis(250);

/// The origin of a connection. The listener adds it to each request's extensions, which the client cannot set.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer {
    pub(crate) socket: SocketAddr,
    /// The source address from the PROXY header, or `socket` if there was none.
    pub(crate) client: SocketAddr,
}

/// An authenticated call. Its handler checks the permissions.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) client_id: String,
    pub(crate) caller: Caller,
    pub(crate) peer: Peer,
    pub(crate) connection: Arc<Connection>,
    pub(crate) language: Language,
    pub(crate) version: Version,
    pub(crate) deadline: Option<Instant>,
}

impl Call {
    /// Verifies the signature and the client id. White lists identify a call by the name of its message type.
    pub(crate) async fn admit<T: NamedRequest>(
        proxy: &Proxy,
        request: tonic::Request<T>,
    ) -> Result<(Call, T), RpcError> {
        let (headers, extensions, message) = request.into_parts();
        let headers = headers.into_headers();
        let header = |name| headers.get(name).and_then(|value| str::from_utf8(value.as_bytes()).ok());
        let deadline = header("grpc-timeout").and_then(timeout).and_then(|timeout| Instant::now().checked_add(timeout));

        let peer = *extensions.get::<Peer>().expect("the listener adds the peer to every request");
        let connection =
            extensions.get::<Arc<Connection>>().expect("the listener adds the connection to every request").clone();
        let from = Origin { peer: peer.socket.ip(), client: peer.client.ip() };
        let (name, authorization) = (T::NAME, header("authorization"));
        let caller = (proxy.access.grpc(name, authorization, header("x-mq-date-time"), from).await)
            .inspect_err(|rejection| {
                proxy.access.log_rejection(from, authorization.and_then(claimed_user), name, rejection)
            })?
            .in_call(from, name);

        let client_id = header("x-mq-client-id").unwrap_or_default().trim();
        require!(!client_id.is_empty(), Code::ClientIdRequired, "client id cannot be empty");
        require!(
            client_id.len() <= CLIENT_ID_BYTES_MAX,
            Code::BadRequest,
            "x-mq-client-id is longer than {CLIENT_ID_BYTES_MAX} bytes"
        );
        let language = Language::from_name(header("x-mq-language").unwrap_or_default());
        let version = header("x-mq-client-version").and_then(version).unwrap_or(Version::V5_0_0);
        Ok((Call { client_id: client_id.to_owned(), caller, peer, connection, language, version, deadline }, message))
    }

    /// The timeout for a request to a broker: roughly the time left until the client's deadline, or `default` if there
    /// is none.
    pub(crate) fn timeout(&self, default: Duration) -> Duration {
        let left = |deadline: Instant| deadline.duration_since(Instant::now() + TIMEOUT_MARGIN);
        self.deadline.map_or(default, |deadline| left(deadline).clamp(TIMEOUT_MIN, TIMEOUT_MAX))
    }

    /// Whether the client would still see the result of another request to a broker.
    pub(crate) fn has_time_left(&self) -> bool {
        self.deadline.is_none_or(|deadline| Instant::now() + 2 * TIMEOUT_MARGIN < deadline)
    }

    /// Adds the fields that make the broker authorize the request as this caller's rather than the proxy's.
    pub(crate) fn on_behalf(&self, request: Request) -> Request {
        self.caller.fields().iter().fold(request, |request, (key, value)| request.field(key, value))
    }
}

/// The request type of a call that the proxy serves.
pub(crate) trait NamedRequest {
    /// The protobuf message name without its package. Operators list it in `authenticationWhitelist` and
    /// `authorizationWhitelist`, so it must not change.
    const NAME: &str;
}

macro_rules! request_names {
    ($($request:ty => $name:literal,)*) => {
        $(impl NamedRequest for $request {
            const NAME: &str = $name;
        })*
    };
}

request_names! {
    pb::QueryRouteRequest => "QueryRouteRequest",
    pb::QueryAssignmentRequest => "QueryAssignmentRequest",
    pb::SendMessageRequest => "SendMessageRequest",
    pb::EndTransactionRequest => "EndTransactionRequest",
    pb::RecallMessageRequest => "RecallMessageRequest",
    pb::ReceiveMessageRequest => "ReceiveMessageRequest",
    pb::AckMessageRequest => "AckMessageRequest",
    pb::ChangeInvisibleDurationRequest => "ChangeInvisibleDurationRequest",
    pb::ForwardMessageToDeadLetterQueueRequest => "ForwardMessageToDeadLetterQueueRequest",
    pb::SyncLiteSubscriptionRequest => "SyncLiteSubscriptionRequest",
    pb::HeartbeatRequest => "HeartbeatRequest",
    pb::NotifyClientTerminationRequest => "NotifyClientTerminationRequest",
    tonic::Streaming<pb::TelemetryCommand> => "TelemetryCommand",
}

/// The user name in an `authorization` header. It has not been verified.
fn claimed_user(authorization: &str) -> Option<&str> {
    authorization.split_once("Credential=")?.1.split([',', '/', ' ']).next()
}

/// Parses `grpc-timeout`: a number followed by a letter for the unit.
fn timeout(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_hours(1),
        "M" => Duration::from_mins(1),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(number.parse().ok()?)
}

/// Converts a client's release to a remoting version, if there is one for it.
fn version(text: &str) -> Option<Version> {
    // C# appends `+commit`.
    let text = text.split(['-', '+']).next()?;
    let [b'5', b'.', minor @ b'0'..=b'9', b'.', patch @ b'0'..=b'9'] = *text.as_bytes() else { return None };
    Some(Version::release(5, (minor - b'0').into(), (patch - b'0').into()))
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn white_list_names_equal_the_protobuf_message_names() {
        let files = prost_types::FileDescriptorSet::decode(pb::FILE_DESCRIPTOR_SET).unwrap().file;
        let service = files.iter().flat_map(|file| &file.service).find(|one| one.name() == "MessagingService").unwrap();
        for (rpc, name) in [
            ("QueryRoute", pb::QueryRouteRequest::NAME),
            ("QueryAssignment", pb::QueryAssignmentRequest::NAME),
            ("SendMessage", pb::SendMessageRequest::NAME),
            ("EndTransaction", pb::EndTransactionRequest::NAME),
            ("RecallMessage", pb::RecallMessageRequest::NAME),
            ("ReceiveMessage", pb::ReceiveMessageRequest::NAME),
            ("AckMessage", pb::AckMessageRequest::NAME),
            ("ChangeInvisibleDuration", pb::ChangeInvisibleDurationRequest::NAME),
            ("ForwardMessageToDeadLetterQueue", pb::ForwardMessageToDeadLetterQueueRequest::NAME),
            ("SyncLiteSubscription", pb::SyncLiteSubscriptionRequest::NAME),
            ("Heartbeat", pb::HeartbeatRequest::NAME),
            ("NotifyClientTermination", pb::NotifyClientTerminationRequest::NAME),
            ("Telemetry", tonic::Streaming::<pb::TelemetryCommand>::NAME),
        ] {
            let method = service.method.iter().find(|method| method.name() == rpc).unwrap();
            assert_eq!(method.input_type(), format!(".apache.rocketmq.v2.{name}"));
        }
    }

    #[test]
    fn a_malformed_timeout_is_ignored() {
        assert_eq!(timeout("2999871u"), Some(Duration::from_micros(2_999_871)));
        assert_eq!(timeout("99999999H"), Some(Duration::from_hours(99_999_999)));
        assert_eq!(["", "S", "3", "-3S", "3é", "99999999999999999999S"].map(timeout), [None; 6]);
    }
}
