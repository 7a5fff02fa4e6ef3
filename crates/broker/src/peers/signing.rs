//! Signs the broker's own requests, each for one request code at one receiver.

use raptormq_auth::{Credentials, Receiver};
use raptormq_protocol::code::RequestCode;
use raptormq_remoting::{Request, Signer};

/// Says that the signer of EXCHANGE_BROKER_HA_INFO can read sealed users. It is added here because a single signed
/// request without it makes the receiver stop sealing.
pub(crate) const SEALED_USERS_FIELD: &str = "readsSealedUsers";

pub(super) struct Signing {
    pub(super) credentials: Credentials,
    /// The receiver of requests that are not for name servers and name no other broker.
    pub(super) broker_name: String,
}

impl Signer for Signing {
    fn sign(&self, request: &Request) -> Vec<(&'static str, String)> {
        let receiver = Receiver::of_code(request.code)
            .or_else(|| Receiver::named_in(|key| request.fields.get(key)))
            .unwrap_or(Receiver::Broker(&self.broker_name));
        let added = (request.code == RequestCode::EXCHANGE_BROKER_HA_INFO).then_some((SEALED_USERS_FIELD, "true"));
        let fields = request.fields.iter().chain(added);
        let mut signed = Vec::from(self.credentials.sign_bound(request.code, receiver, fields, &request.body));
        signed.extend(added.map(|(key, value)| (key, value.to_owned())));
        signed
    }

    fn unseal(&self, signed: &Request, body: &[u8]) -> Option<Vec<u8>> {
        self.credentials.unseal(signed.code, |key| signed.fields.get(key), body)
    }
}
