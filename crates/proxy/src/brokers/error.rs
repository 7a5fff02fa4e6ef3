//! Errors of requests to brokers and name servers.

use std::sync::Arc;

use raptormq_protocol::code::ResponseCode;
use raptormq_remoting::{CallError, Response};
use thiserror::Error;

/// A request to a broker failed in transit, or was rejected.
#[derive(Clone, Debug, Error)]
pub(crate) enum BrokerError {
    /// No registered broker has this topic. The name servers forget the topics of a broker that is down.
    #[error(
        "No topic route info in name server for the topic: {0}; either its brokers are down (see mqadmin clusterList), \
         or it does not exist (create it with mqadmin updateTopic)"
    )]
    NoRoute(String),
    /// Only slaves of this name are registered.
    #[error("the broker {0} has no master; see mqadmin clusterList")]
    NoMaster(String),
    /// No broker of this name is registered.
    #[error("no broker {0} is registered with the name servers; see mqadmin clusterList")]
    UnknownBroker(String),
    /// No name server is configured.
    #[error("the proxy has no name server address; set namesrvAddr")]
    NoNameServer,
    /// The request was not sent.
    #[error("the ids, names and properties of this request total {0} bytes, which exceeds the limit of {max}", max = super::FIELD_BYTES_MAX)]
    HeaderTooLong(usize),
    /// No response was received.
    #[error(transparent)]
    Call(Arc<CallError>),
    /// The response code is not SUCCESS.
    #[error("code {code}: {remark}")]
    Rejected {
        /// The response code.
        code: ResponseCode,
        /// The response's remark.
        remark: String,
    },
    /// The response cannot be parsed.
    #[error("cannot parse the response from a broker or name server: {0}")]
    Malformed(String),
}

impl BrokerError {
    pub(crate) fn malformed(reason: impl ToString) -> BrokerError {
        BrokerError::Malformed(reason.to_string())
    }

    /// Whether the broker's access control has rejected the request. NO_PERMISSION also stands for a topic or group that
    /// is closed to everybody, so the remarks decide. They are RocketMQ's, except for the last.
    pub(crate) fn is_denied(&self) -> bool {
        const PREFIXES: [&str; 3] =
            ["org.apache.rocketmq.acl.common.AclException", "User:", "the credentials have changed"];
        matches!(self, BrokerError::Rejected { remark, .. } if PREFIXES.iter().any(|prefix| remark.starts_with(prefix)))
    }

    /// Whether the requested topic or group is known not to exist.
    pub(crate) fn is_missing(&self) -> bool {
        const CODES: [ResponseCode; 2] = [ResponseCode::TOPIC_NOT_EXIST, ResponseCode::SUBSCRIPTION_GROUP_NOT_EXIST];
        match self {
            // Some releases report this with code 1.
            BrokerError::Rejected { code, remark } => CODES.contains(code) || remark == "No group in this broker",
            other => matches!(other, BrokerError::NoRoute(_)),
        }
    }
}

impl From<CallError> for BrokerError {
    fn from(error: CallError) -> BrokerError {
        BrokerError::Call(Arc::new(error))
    }
}

/// Returns the response if its code is SUCCESS, and an error otherwise.
pub(crate) fn success(response: Response) -> Result<Response, BrokerError> {
    match response.code {
        ResponseCode::SUCCESS => Ok(response),
        code => Err(BrokerError::Rejected { code, remark: response.remark.unwrap_or_default() }),
    }
}
