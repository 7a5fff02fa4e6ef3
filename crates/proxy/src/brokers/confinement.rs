//! A *confined* proxy uses only the broker in its own process, as RocketMQ's local proxy does.
//!
//! A proxy is confined if its broker has access control, it has no credentials for the other brokers, and it directs
//! clients to their proxies. Each client then proves its own identity to each broker's proxy.

use raptormq_protocol::code::ResponseCode;

use super::{BrokerError, Brokers};

impl Brokers {
    /// The name of the only broker that this proxy uses, if the proxy is confined.
    #[inline]
    pub(crate) fn confined_to(&self) -> Option<&str> {
        self.shared.confined_to.as_deref()
    }

    pub(crate) fn may_use(&self, broker: &str) -> bool {
        self.confined_to().is_none_or(|own| own == broker)
    }

    /// Explains what is missing. The broker's own rejection would blame the client for an unsigned request.
    pub(super) fn check_confinement(&self, broker: &str) -> Result<(), BrokerError> {
        if self.may_use(broker) {
            return Ok(());
        }

        let remark = format!(
            "this request needs {broker}, but the proxy of another broker has received it and cannot sign it; \
             set innerClientAuthenticationCredentials at the brokers"
        );
        Err(BrokerError::Rejected { code: ResponseCode::NO_PERMISSION, remark })
    }
}
