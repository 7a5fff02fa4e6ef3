//! The clients with which the broker calls name servers and other brokers.

use std::sync::Arc;
use std::time::Duration;

use raptormq_auth::Credentials;
use raptormq_config::BrokerSettings;
use raptormq_protocol::frame::FRAME_BYTES_MAX;
use raptormq_remoting::{Client, ClientOptions, ClientTls, Inbound, Signer};

use super::signing::Signing;
use crate::error::StartError;

/// The pause before reconnecting to an address. It is short because each caller has its own backoff.
pub(crate) const RECONNECT_PAUSE: Duration = Duration::from_millis(50);

/// The frame limit between servers. A lower configured limit applies only to frames that clients send.
pub(crate) fn frame_bytes_max(settings: &BrokerSettings) -> usize {
    FRAME_BYTES_MAX.max(settings.server.frame_bytes_max as usize)
}

/// The signer for requests to brokers and name servers, if `innerClientAuthenticationCredentials` is set.
fn signer(settings: &BrokerSettings) -> Result<Option<Arc<dyn Signer>>, StartError> {
    let inner = Credentials::inner(&settings.auth).map_err(StartError::InnerCredentials)?;
    Ok(inner.map(|credentials| Arc::new(Signing::new(credentials, settings)) as _))
}

/// A client for name servers and other brokers.
pub(crate) fn new(settings: &BrokerSettings) -> Result<Client, StartError> {
    with_inbound(settings, Arc::new(()))
}

/// Like [`new`], with a handler for the requests that servers send back over the client's connections.
pub(crate) fn with_inbound(settings: &BrokerSettings, inbound: Arc<dyn Inbound>) -> Result<Client, StartError> {
    Ok(Client::new(options(settings, signer(settings)?)?, inbound))
}

/// A client like `client` that signs with other credentials.
pub(crate) fn signing_with(client: &Client, credentials: Credentials, settings: &BrokerSettings) -> Client {
    client.with_signer(Arc::new(Signing::new(credentials, settings)))
}

/// The options of all these clients.
pub(super) fn options(settings: &BrokerSettings, signer: Option<Arc<dyn Signer>>) -> Result<ClientOptions, StartError> {
    let net = &settings.client;
    Ok(ClientOptions {
        connect_timeout: Duration::from_millis(net.connect_timeout_millis),
        idle_timeout: Duration::from_secs(net.client_channel_max_idle_time_seconds.into()),
        language: raptormq_protocol::command::Language::JAVA,
        tls: ClientTls::of(net, &settings.tls).map_err(raptormq_remoting::StartError::Tls)?,
        signer,
        serialization: crate::options::serialization(settings),
        retry_max: RECONNECT_PAUSE,
        frame_bytes_max: frame_bytes_max(settings),
        ..ClientOptions::default()
    })
}
