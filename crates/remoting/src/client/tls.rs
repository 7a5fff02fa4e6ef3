//! A second client that uses TLS.

use super::{Client, ClientOptions};
use crate::ClientTls;

impl Client {
    /// This client if it uses TLS. Otherwise one with the same options and `tls`, which has its own connections.
    pub(crate) fn or_with_tls(&self, tls: ClientTls) -> Client {
        let pool = &self.shared.pool;
        if pool.options.tls.is_some() {
            return self.clone();
        }
        Client::new(ClientOptions { tls: Some(tls), ..pool.options.clone() }, pool.inbound.clone())
    }
}
