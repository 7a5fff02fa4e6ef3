//! Signs the broker's own requests, each for one request code at one receiver.

use raptormq_auth::{Credentials, Receiver};
use raptormq_remoting::{Request, Signer};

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
        self.credentials.sign_bound(request.code, receiver, request.fields.iter(), &request.body).into()
    }

    fn unseal(&self, signed: &Request, body: &[u8]) -> Option<Vec<u8>> {
        self.credentials.unseal(signed.code, |key| signed.fields.get(key), body)
    }
}
