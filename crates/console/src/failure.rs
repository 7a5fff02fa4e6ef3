//! Errors of API calls, and the partial failures that responses report.

use std::collections::BTreeSet;
use std::error::Error as _;

use axum::http::StatusCode;
use raptormq_client::{Error, ErrorKind, ResponseCode};
use raptormq_protocol::collections::CollectTree;
use raptormq_remoting::CallError;
use serde::Serialize;

pub(crate) type Result<T, E = Failure> = std::result::Result<T, E>;

/// The machine-readable category of an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "ErrorCode"))]
#[serde(rename_all = "camelCase")]
pub(crate) enum Code {
    Invalid,
    Login,
    Forbidden,
    Csrf,
    NotFound,
    Busy,
    Unsupported,
    Cluster,
    Internal,
}

impl Code {
    pub(crate) fn because(self, message: impl ToString) -> Failure {
        Failure { code: self, message: message.to_string(), reason: None, cause: None }
    }

    pub(crate) fn status(self) -> StatusCode {
        match self {
            Code::Invalid => StatusCode::BAD_REQUEST,
            Code::Login => StatusCode::UNAUTHORIZED,
            Code::Forbidden | Code::Csrf => StatusCode::FORBIDDEN,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::Busy => StatusCode::TOO_MANY_REQUESTS,
            Code::Unsupported => StatusCode::NOT_IMPLEMENTED,
            Code::Cluster => StatusCode::BAD_GATEWAY,
            Code::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }
}

/// A common cause of a failed request to a server, so that the UI can translate it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "ErrorReason"))]
#[serde(rename_all = "camelCase")]
pub(crate) enum Reason {
    ConnectionRefused,
    ConnectionLost,
    UnknownHost,
    Unreachable,
    Timeout,
    NotPermitted,
    Busy,
    Unavailable,
    Unsupported,
    NoTopic,
    Unregistered,
}

impl Reason {
    fn of(error: &Error) -> Option<Reason> {
        Some(match (error.kind(), error.source().and_then(|source| source.downcast_ref())) {
            (_, Some(CallError::Connect { reason, .. })) if reason.contains("refused") => Reason::ConnectionRefused,
            (_, Some(CallError::Lost { .. })) => Reason::ConnectionLost,
            (_, Some(CallError::Address { .. })) => Reason::UnknownHost,
            (ErrorKind::Unreachable, _) => Reason::Unreachable,
            (ErrorKind::Timeout, _) => Reason::Timeout,
            (ErrorKind::NotPermitted, _) => Reason::NotPermitted,
            (ErrorKind::Busy, _) => Reason::Busy,
            (ErrorKind::ServiceUnavailable, _) => Reason::Unavailable,
            (ErrorKind::TopicNotExist, _) => Reason::NoTopic,
            _ if error.code() == Some(ResponseCode::REQUEST_CODE_NOT_SUPPORTED) => Reason::Unsupported,
            _ => return None,
        })
    }
}

#[derive(Clone, Debug, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Failure {
    pub(crate) code: Code,
    pub(crate) message: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<Reason>,
    #[serde(skip)]
    pub(crate) cause: Option<Error>,
}

impl Failure {
    /// Whether the server responded, with an error.
    pub(crate) fn is_response(&self) -> bool {
        self.cause.as_ref().is_some_and(|cause| cause.code().is_some())
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let code = match (error.kind(), error.code()) {
            (ErrorKind::InvalidArgument | ErrorKind::TooLarge, _) => Code::Invalid,
            (ErrorKind::TopicNotExist, _) => Code::NotFound,
            (_, Some(ResponseCode::REQUEST_CODE_NOT_SUPPORTED)) => Code::Unsupported,
            _ => Code::Cluster,
        };
        Failure { code, message: error.to_string(), reason: Reason::of(&error), cause: Some(error) }
    }
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Failure {}

/// A server that could not be queried, so its data is missing from the response.
#[derive(Clone, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct ServerError {
    /// Empty for a name server.
    pub(crate) broker: String,
    pub(crate) address: String,
    #[serde(flatten, serialize_with = "serialize_cause")]
    #[cfg_attr(test, schemars(with = "Cause<'static>"))]
    pub(crate) cause: Failure,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Cause<'f> {
    cause: &'f str,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<Reason>,
}

fn serialize_cause<S: serde::Serializer>(failure: &Failure, to: S) -> Result<S::Ok, S::Error> {
    Cause { cause: &failure.message, reason: failure.reason }.serialize(to)
}

/// The servers that could not be queried, each with its first error.
#[derive(Clone, Default, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub(crate) struct Errors(pub(crate) Vec<ServerError>);

impl Errors {
    pub(crate) fn add(&mut self, error: ServerError) {
        if !self.0.iter().any(|known| known.address == error.address) {
            self.0.push(error);
        }
    }

    pub(crate) fn add_all(&mut self, more: Errors) {
        for error in more.0 {
            self.add(error);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The names of the brokers among the servers.
    pub(crate) fn brokers(&self) -> BTreeSet<String> {
        self.0.iter().map(|error| &error.broker).filter(|name| !name.is_empty()).cloned().collect_tree()
    }

    /// Returns the first error, for responses that cannot be partial.
    pub(crate) fn check_empty(&self) -> Result<()> {
        self.0.first().map_or(Ok(()), |error| Err(error.cause.clone()))
    }
}

/// The result of a change for each target: a remark or an error.
#[derive(Default)]
pub(crate) struct Outcomes(pub(crate) Vec<(String, Result<String>)>);

impl Outcomes {
    pub(crate) fn add(&mut self, target: &str, outcome: Result<()>) {
        self.0.push((target.to_owned(), outcome.map(|()| String::new())));
    }

    /// Returns the first error, if any.
    pub(crate) fn into_result(self) -> Result<()> {
        self.0.into_iter().try_for_each(|(_, outcome)| outcome.map(drop))
    }
}
