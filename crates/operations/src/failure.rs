//! The errors of operations, and the partial failures that their results report.

use std::collections::BTreeSet;
use std::error::Error as _;

use raptormq_client::{Error, ErrorKind, ResponseCode};
use raptormq_remoting::CallError;
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

pub type Result<T, E = Failure> = std::result::Result<T, E>;

const UNKNOWN_OUTCOME: &str = "it is unknown whether the change was made, and repeating it cannot double it";

/// The machine-readable category of an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "ErrorCode")]
#[serde(rename_all = "camelCase")]
pub enum Code {
    Invalid,
    Login,
    Forbidden,
    Csrf,
    NotFound,
    /// A creation would overwrite something.
    Exists,
    Busy,
    Unsupported,
    Cluster,
    Internal,
}

impl Code {
    pub fn because(self, message: impl ToString) -> Failure {
        Failure { code: self, message: message.to_string(), reason: None, cause: None }
    }
}

/// A common cause of a failed request to a server, so that the UI can translate it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "ErrorReason")]
#[serde(rename_all = "camelCase")]
pub enum Reason {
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

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Failure {
    pub code: Code,
    pub message: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<Reason>,
    #[serde(skip)]
    pub cause: Option<Error>,
}

impl Failure {
    /// Whether the server responded, with an error.
    pub(crate) fn is_response(&self) -> bool {
        self.cause.as_ref().is_some_and(|cause| cause.code().is_some())
    }

    /// Whether the request was sent, but its response is lost or leaves the outcome open. A change may then have been made.
    pub fn is_outcome_unknown(&self) -> bool {
        self.cause.as_ref().is_some_and(Error::outcome_unknown)
    }

    /// Whether the failure only says that a broker is down or has no master.
    pub fn is_missed_broker(&self) -> bool {
        self.reason == Some(Reason::Unregistered)
    }

    /// The failure of a change. Its message says if the change may have been made.
    pub fn of_change(self) -> Failure {
        if !self.is_outcome_unknown() || self.message.ends_with(UNKNOWN_OUTCOME) {
            return self;
        }
        Failure { message: format!("{self}; {UNKNOWN_OUTCOME}"), ..self }
    }

    /// Keeps the client's error if access was denied, so that a command can explain how to sign.
    pub fn for_terminal(self) -> anyhow::Error {
        match self.cause {
            Some(cause) if cause.kind() == ErrorKind::NotPermitted => cause.into(),
            _ => anyhow::Error::msg(self.message),
        }
    }
}

/// The failure for an argument that has no valid value.
pub fn expected(name: &str, what: &str) -> Failure {
    Code::Invalid.because(format!("{name}: expected {what}"))
}

pub fn missing(name: &str) -> Failure {
    Code::Invalid.because(format!("{name}: this argument is required"))
}

impl serde::de::Error for Failure {
    fn custom<T: std::fmt::Display>(message: T) -> Failure {
        Code::Invalid.because(message)
    }

    fn missing_field(name: &'static str) -> Failure {
        missing(name)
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
#[derive(Clone, Serialize, JsonSchema)]
pub struct ServerError {
    /// Empty for a name server.
    pub broker: String,
    pub address: String,
    #[serde(flatten, serialize_with = "serialize_cause")]
    #[schemars(with = "Cause<'static>")]
    pub cause: Failure,
}

#[derive(Serialize, JsonSchema)]
struct Cause<'f> {
    cause: &'f str,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<Reason>,
}

fn serialize_cause<S: serde::Serializer>(failure: &Failure, to: S) -> Result<S::Ok, S::Error> {
    Cause { cause: &failure.message, reason: failure.reason }.serialize(to)
}

/// The servers that could not be queried, each with its first error.
#[derive(Clone, Default, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct Errors(pub Vec<ServerError>);

impl Errors {
    pub fn add(&mut self, error: ServerError) {
        if !self.0.iter().any(|known| known.address == error.address) {
            self.0.push(error);
        }
    }

    pub(crate) fn add_all(&mut self, more: Errors) {
        for error in more.0 {
            self.add(error);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The names of the brokers among the servers.
    pub fn brokers(&self) -> BTreeSet<String> {
        self.0.iter().map(|error| &error.broker).filter(|name| !name.is_empty()).cloned().collect()
    }

    /// Fails with all the brokers, which a change has missed.
    pub fn check_none_missed(&self) -> Result<()> {
        let Some(first) = self.0.first() else { return Ok(()) };
        let clauses = Vec::from_iter(self.brokers().iter().map(|broker| missed_broker(broker).message));
        Err(Failure { message: clauses.join("; "), ..missed_broker(&first.broker) })
    }

    /// Returns the first error, for responses that cannot be partial.
    pub fn check_empty(&self) -> Result<()> {
        let Some(ServerError { broker, cause, .. }) = self.0.first() else { return Ok(()) };
        if cause.is_missed_broker() && !cause.message.contains(broker.as_str()) {
            return Err(Failure { message: format!("{broker}: {cause}"), ..cause.clone() });
        }
        Err(cause.clone())
    }

    /// See [`Failure::of_change`].
    pub(crate) fn of_change(self) -> Errors {
        Errors(self.0.into_iter().map(|error| ServerError { cause: error.cause.of_change(), ..error }).collect())
    }
}

/// A list, and the servers whose rows are missing from it.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "{T}List")]
pub struct Rows<T> {
    pub rows: Vec<T>,
    pub errors: Errors,
}

/// The result of a change for each target: a remark or an error.
#[derive(Default)]
pub struct Outcomes(pub Vec<(String, Result<String>)>);

impl Outcomes {
    pub fn add(&mut self, target: &str, outcome: Result<()>) {
        self.0.push((target.to_owned(), outcome.map(|()| String::new())));
    }

    /// Adds a failure for each broker that the change has not reached, because that broker is down.
    pub(crate) fn with_missed(mut self, missed: &Errors) -> Outcomes {
        for broker in missed.brokers() {
            self.add(&broker, Err(missed_broker(&broker)));
        }
        self
    }

    /// Like [`Outcomes::into_result`], but the message has each failure with its target.
    pub(crate) fn merged(self) -> Result<()> {
        let failed =
            self.0.iter().filter_map(|(target, outcome)| Some(format!("{target}: {}", outcome.as_ref().err()?)));
        let message = Vec::from_iter(failed).join("; ");
        self.into_result().map_err(|failure| Failure { message, ..failure })
    }

    /// Returns the first error, if any. A missed broker comes last.
    pub fn into_result(self) -> Result<()> {
        let failures = self.0.into_iter().filter_map(|(_, outcome)| outcome.err());
        failures.min_by_key(Failure::is_missed_broker).map_or(Ok(()), Err)
    }
}

/// The failure of a change at a broker that is down.
pub(crate) fn missed_broker(broker: &str) -> Failure {
    let message = format!("{broker} is not registered and was not changed; repeat the change when it is back");
    Failure { reason: Some(Reason::Unregistered), ..Code::Cluster.because(message) }
}

/// Deserializes a value. The error names the field.
pub fn parse<T: DeserializeOwned>(name: &str, value: &Value) -> Result<T> {
    serde_path_to_error::deserialize(value).map_err(|error| invalid(name, error.path(), error.inner()))
}

/// The failure for an argument that cannot be deserialized at `path`.
pub fn invalid(name: &str, path: &serde_path_to_error::Path, error: &serde_json::Error) -> Failure {
    match path.iter().len() {
        0 => named(name, &error.to_string()),
        _ => named(name, &format!("{path}: {error}")),
    }
}

pub fn named(name: &str, problem: &str) -> Failure {
    Code::Invalid.because(format!("{name}: {problem}"))
}
