//! The error type of this crate.

use std::error::Error as StdError;
use std::fmt;
use std::sync::Arc;

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::remarks;
use raptormq_remoting::CallError;

use crate::producer::SendReceipt;

/// A `Result` with this crate's [`Error`].
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The error of any client operation. Cheap to clone.
///
/// Match on [`kind`](Error::kind) to handle it. Before you repeat an operation, check
/// [`is_retryable`](Error::is_retryable) and [`outcome_unknown`](Error::outcome_unknown).
#[derive(Clone)]
pub struct Error {
    inner: Arc<Inner>,
}

#[derive(Clone)]
struct Inner {
    kind: ErrorKind,
    text: String,
    /// A suggested fix.
    advice: Option<&'static str>,
    code: Option<ResponseCode>,
    remark: Option<String>,
    broker: Option<String>,
    outcome_unknown: bool,
    receipt: Option<Box<SendReceipt>>,
    source: Option<Arc<dyn StdError + Send + Sync>>,
}

/// The category of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// An argument is invalid: for example an empty body, an illegal topic name, or a group that is already in use.
    InvalidArgument,
    /// The body, the properties or a batch exceed the size limit.
    TooLarge,
    /// The client, producer or consumer has been shut down.
    Closed,
    /// The connection to the name servers or the broker failed.
    Unreachable,
    /// The operation timed out.
    Timeout,
    /// No broker is available for the topic or queue, for example because none is registered with the name servers.
    NoRoute,
    /// The topic does not exist, and no broker creates it automatically.
    TopicNotExist,
    /// The permissions of the broker, topic, group or account do not allow the operation.
    NotPermitted,
    /// The broker is overloaded and did not accept the message.
    Busy,
    /// The broker is temporarily unavailable: its disk is full or has no space for the topic's backlog, it is a slave,
    /// it is shutting down, or a proxy cannot reach it.
    ServiceUnavailable,
    /// The message was stored, but not flushed to disk in time. [`Error::receipt`] returns its location.
    FlushDiskTimeout,
    /// The message was stored, but not replicated to a slave in time. [`Error::receipt`] returns its location.
    FlushSlaveTimeout,
    /// The message was stored, but no slave is available to replicate it. [`Error::receipt`] returns its location.
    SlaveNotAvailable,
    /// The broker or name server rejected the request for another reason. See [`Error::code`].
    Refused,
    /// A response violates the protocol.
    Protocol,
    /// A local file could not be read or written.
    Storage,
    /// The invisible time of a [`Delivery`](crate::Delivery) has ended, so the message is delivered again.
    Expired,
}

/// Appears in a broker's remark when access control rejects a request.
const ACCESS_DENIED: &str = "AclException";

impl Error {
    pub(crate) fn new(kind: ErrorKind, text: impl Into<String>) -> Error {
        let inner = Inner {
            kind,
            text: text.into(),
            advice: None,
            code: None,
            remark: None,
            broker: None,
            outcome_unknown: false,
            receipt: None,
            source: None,
        };
        Error { inner: Arc::new(inner) }
    }

    pub(crate) fn invalid(text: impl Into<String>) -> Error {
        Error::new(ErrorKind::InvalidArgument, text)
    }

    /// Creates the error with which a [`ProducerHook`](crate::ProducerHook) rejects a message. Its kind is
    /// [`ErrorKind::NotPermitted`].
    pub fn refused_by_hook(reason: impl Into<String>) -> Error {
        Error::new(ErrorKind::NotPermitted, reason)
    }

    pub(crate) fn closed(what: &str) -> Error {
        Error::new(ErrorKind::Closed, format!("the {what} has been shut down"))
    }

    pub(crate) fn protocol(text: impl Into<String>) -> Error {
        Error::new(ErrorKind::Protocol, text)
    }

    /// Converts an unsuccessful response into an error.
    pub(crate) fn from_response(code: i32, remark: Option<&str>, broker: &str) -> Error {
        let code = ResponseCode(code);
        let is_unanswered = remark.is_some_and(|remark| remark.starts_with(remarks::NO_RESPONSE));
        let kind = match code {
            ResponseCode::SYSTEM_ERROR if is_unanswered => ErrorKind::ServiceUnavailable,
            ResponseCode::SYSTEM_BUSY | ResponseCode::FLOW_CONTROL => ErrorKind::Busy,
            ResponseCode::SERVICE_NOT_AVAILABLE | ResponseCode::GO_AWAY => ErrorKind::ServiceUnavailable,
            ResponseCode::NO_PERMISSION => ErrorKind::NotPermitted,
            ResponseCode::TOPIC_NOT_EXIST => ErrorKind::TopicNotExist,
            ResponseCode::NOT_LEADER_FOR_QUEUE => ErrorKind::NoRoute,
            _ if remark.is_some_and(|remark| remark.contains(ACCESS_DENIED)) => ErrorKind::NotPermitted,
            _ => ErrorKind::Refused,
        };
        // Brokers append a link to a general FAQ to many remarks.
        let remark = remark.and_then(|remark| remark.split("\nSee http").next()).map(str::trim);
        let remark = remark.filter(|remark| !remark.is_empty()).unwrap_or("no reason given");
        let error = Error::new(kind, format!("{broker} returned {code}: {remark}")).with_code(code).with_broker(broker);
        let error = error.change(|inner| inner.remark = Some(remark.to_owned()));
        let is_unconfirmed = code == ResponseCode::SERVICE_NOT_AVAILABLE
            && (remark.contains(remarks::UNCONFIRMED) || remark.contains(remarks::INCOMPLETE));
        let error = if is_unanswered || is_unconfirmed { error.with_outcome_unknown() } else { error };
        match remark.contains(ACCESS_DENIED) {
            true => error.with_advice("check the access key, the secret key and the account's permissions"),
            false => error,
        }
    }

    fn change(mut self, change: impl FnOnce(&mut Inner)) -> Error {
        change(Arc::make_mut(&mut self.inner));
        self
    }

    pub(crate) fn with_code(self, code: ResponseCode) -> Error {
        self.change(|inner| inner.code = Some(code))
    }

    pub(crate) fn with_broker(self, broker: &str) -> Error {
        self.change(|inner| inner.broker = Some(broker.to_owned()))
    }

    pub(crate) fn with_kind(self, kind: ErrorKind) -> Error {
        self.change(|inner| inner.kind = kind)
    }

    pub(crate) fn with_outcome_unknown(self) -> Error {
        self.change(|inner| inner.outcome_unknown = true)
    }

    pub(crate) fn with_receipt(self, receipt: SendReceipt) -> Error {
        self.change(|inner| inner.receipt = Some(Box::new(receipt)))
    }

    pub(crate) fn with_source(self, source: impl StdError + Send + Sync + 'static) -> Error {
        self.change(|inner| inner.source = Some(Arc::new(source)))
    }

    /// Prefixes the error text with the operation that failed.
    pub(crate) fn during(self, what: impl fmt::Display) -> Error {
        self.change(|inner| inner.text = format!("{what}: {}", inner.text))
    }

    /// Attaches a suggested fix.
    pub(crate) fn with_advice(self, advice: &'static str) -> Error {
        self.change(|inner| inner.advice = Some(advice))
    }

    /// The error message, without the [advice](Error::advice) that `Display` appends.
    pub fn text(&self) -> &str {
        &self.inner.text
    }

    /// A suggested fix, if there is one.
    pub fn advice(&self) -> Option<&'static str> {
        self.inner.advice
    }

    /// Whether the address could not be resolved or connected to.
    pub(crate) fn is_refused_connection(&self) -> bool {
        let source = self.inner.source.as_ref().and_then(|source| source.downcast_ref::<CallError>());
        source.is_some_and(|source| matches!(source, CallError::Connect { .. } | CallError::Address { .. }))
    }

    /// The category of the error.
    pub fn kind(&self) -> ErrorKind {
        self.inner.kind
    }

    /// The response code, if the broker or name server responded.
    pub fn code(&self) -> Option<ResponseCode> {
        self.inner.code
    }

    /// The reason that the server gave for rejecting the request.
    pub fn remark(&self) -> Option<&str> {
        self.inner.remark.as_deref()
    }

    /// The address of the broker or name server involved.
    pub fn broker(&self) -> Option<&str> {
        self.inner.broker.as_deref()
    }

    /// The receipt of a message that was stored, but not flushed or replicated as required.
    pub fn receipt(&self) -> Option<&SendReceipt> {
        self.inner.receipt.as_deref()
    }

    /// Whether the failure is transient, so that the same call may succeed later.
    pub fn is_retryable(&self) -> bool {
        matches!(
            self.inner.kind,
            ErrorKind::Unreachable
                | ErrorKind::Timeout
                | ErrorKind::NoRoute
                | ErrorKind::Busy
                | ErrorKind::ServiceUnavailable
        )
    }

    /// Whether the request may have taken effect despite the error, because an attempt was sent but not confirmed.
    /// Resending such a message can create a duplicate.
    pub fn outcome_unknown(&self) -> bool {
        self.inner.outcome_unknown
    }
}

pub(crate) const CONNECT_ADVICE: &str =
    "check that the server is running and reachable from this machine (brokers advertise brokerIP1)";

/// The suggested fix for a failed call. The remaining variants include one in their own text.
fn advice(error: &CallError) -> Option<&'static str> {
    match error {
        // These reasons have their own advice.
        CallError::Connect { reason, .. } if reason.contains("tls.client.") || reason.contains("DNS lookup") => None,
        CallError::Connect { reason, .. } if reason.contains("certificate") => {
            Some("renew the certificate, or check the tls.* keys at both ends")
        }
        CallError::Connect { .. } => Some(CONNECT_ADVICE),
        CallError::Timeout { sent: true, .. } => Some(
            "the request may still have been processed: check the server's log and load, increase the timeout, or \
             verify the port",
        ),
        CallError::Lost { .. } => {
            Some("if this recurs, check that the port belongs to this service and that both sides agree on TLS")
        }
        _ => None,
    }
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Error {
        let (kind, address) = match &error {
            CallError::Address { address, .. }
            | CallError::Connect { address, .. }
            | CallError::Lost { address, .. } => (ErrorKind::Unreachable, address),
            CallError::Timeout { address, .. } => (ErrorKind::Timeout, address),
            CallError::Busy { address, .. } => (ErrorKind::Busy, address),
            CallError::TooLong { address, .. } => (ErrorKind::TooLarge, address),
            CallError::Closed { address, .. } => (ErrorKind::Closed, address),
        };
        let described = Error::new(kind, error.to_string()).with_broker(address);
        let described = if error.outcome_unknown() { described.with_outcome_unknown() } else { described };
        let described = match advice(&error) {
            Some(advice) => described.with_advice(advice),
            None => described,
        };
        described.with_source(error)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.inner.text)?;
        self.inner.advice.map_or(Ok(()), |advice| write!(f, "; {advice}"))
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Error")
            .field("kind", &self.inner.kind)
            .field("text", &self.inner.text)
            .field("advice", &self.inner.advice)
            .field("code", &self.inner.code)
            .field("broker", &self.inner.broker)
            .field("outcome_unknown", &self.inner.outcome_unknown)
            .field("receipt", &self.inner.receipt)
            .field("source", &self.inner.source)
            .finish()
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.inner.source.as_deref().map(|source| source as &(dyn StdError + 'static))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `user rotate` took the first for a rejection, and said that the new password was not valid.
    #[test]
    fn a_change_that_was_begun_has_an_unknown_outcome() {
        for (remark, is_unknown) in [
            ("too few replicas of the DLedger group have confirmed the request; it may or may not take effect", true),
            ("the change may be incomplete, because this broker is changing its role or stopping", true),
            ("this broker cannot confirm that it is the master of its DLedger group; nothing was changed", false),
        ] {
            assert_eq!(Error::from_response(14, Some(remark), "b:1").outcome_unknown(), is_unknown, "{remark}");
        }
    }

    #[test]
    fn codes_become_kinds() {
        for (code, kind, retryable) in [
            (2, ErrorKind::Busy, true),
            (14, ErrorKind::ServiceUnavailable, true),
            (16, ErrorKind::NotPermitted, false),
            (17, ErrorKind::TopicNotExist, false),
            (29, ErrorKind::Refused, false),
            (777, ErrorKind::Refused, false),
        ] {
            let error = Error::from_response(code, Some("why "), "b:1");
            assert_eq!((error.kind(), error.is_retryable()), (kind, retryable), "{code}");
            assert_eq!((error.code(), error.broker()), (Some(ResponseCode(code)), Some("b:1")));
        }
        assert_eq!(
            Error::from_response(16, Some(" no \nSee https://example.org for further details."), "b:1")
                .during("sending")
                .to_string(),
            "sending: b:1 returned NO_PERMISSION (16): no"
        );
    }

    #[test]
    fn debug_output_includes_the_advice() {
        assert!(format!("{:?}", Error::invalid("no").with_advice("do this")).contains("do this"));
    }
}
