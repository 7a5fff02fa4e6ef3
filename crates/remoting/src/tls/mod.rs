//! TLS configuration of servers and clients.
//!
//! [`material`] loads keys and certificates, [`trust`] verifies peers, and [`session`] encrypts and decrypts one
//! connection. [`peer`] negotiates TLS between the brokers of a group and yields a [`stream`]. [`server_name`]
//! tolerates what some gRPC clients send as SNI. [`expiry`] finds when certificates end, which [`certificate`] parses.
//! Java: `remoting/netty/TlsHelper.java`.

mod certificate;
mod expiry;
mod material;
mod peer;
mod server_name;
mod session;
mod stream;
mod suites;
mod trust;

use std::fmt;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use raptormq_config::host_port;
use raptormq_config::{ClientNetConfig, TlsConfig, TlsMode};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use thiserror::Error;

pub use self::expiry::{Expiries, Expiry, presented_until};
use self::peer::MasterProbe;
pub use self::peer::PeerTls;
pub(crate) use self::session::{HANDSHAKE_BYTE, Session, UNSENT_BYTES_MAX};
pub use self::stream::PeerStream;
use self::suites::Allowed;
use self::trust::NameCheck;
pub use self::trust::Trust;

/// An error in the TLS configuration.
#[derive(Debug, Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error("{key}={}: {source}; specify a file that this process can read", .path.display())]
    Read {
        /// The configuration key that names the file.
        key: &'static str,
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// A file has invalid contents.
    #[error("{key}={}: {reason}", .path.display())]
    Content {
        /// The configuration key that names the file.
        key: &'static str,
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// A required configuration key is not set.
    #[error("{key} must be set {why}")]
    Missing {
        /// The key.
        key: &'static str,
        /// The condition under which it is required.
        why: &'static str,
    },
    /// The self-signed certificate for test mode cannot be generated.
    #[error(
        "cannot generate a self-signed certificate: {0}; set tls.test.mode.enable=false, tls.server.certPath and tls.server.keyPath"
    )]
    SelfSigned(#[from] rcgen::Error),
    /// The TLS library rejected the configuration.
    #[error("cannot set up TLS: {0}")]
    Setup(#[from] rustls::Error),
}

/// The server side of TLS, with its current certificate.
pub(crate) struct ServerTls {
    /// Whether plaintext is rejected.
    pub(crate) is_enforcing: bool,
    /// How long a handshake may take.
    pub(crate) handshake_timeout: Duration,
    keys: TlsConfig,
    /// The protocols offered through ALPN.
    protocols: &'static [&'static str],
    current: ArcSwap<ServerConfigs>,
}

struct ServerConfigs {
    regular: Arc<rustls::ServerConfig>,
    /// For clients with an invalid [`server_name`]. Only ports that offer a protocol have such clients.
    for_hidden_name: Option<Arc<rustls::ServerConfig>>,
    /// The certificates that both present.
    chain: Vec<CertificateDer<'static>>,
}

impl ServerTls {
    /// Returns `None` if TLS is disabled.
    pub(crate) fn new(keys: &TlsConfig) -> Result<Option<ServerTls>, TlsError> {
        ServerTls::offering(keys, &[])
    }

    pub(crate) fn offering(keys: &TlsConfig, protocols: &'static [&str]) -> Result<Option<ServerTls>, TlsError> {
        if keys.server_mode == TlsMode::Disabled {
            return Ok(None);
        }
        material::warn_of_version_1(keys);
        suites::warn_of_unsupported(keys);
        Ok(Some(ServerTls {
            is_enforcing: keys.server_mode == TlsMode::Enforcing,
            handshake_timeout: Duration::from_millis(keys.server_handshake_timeout_millis),
            keys: keys.clone(),
            protocols,
            current: ArcSwap::from_pointee(server_config(keys, protocols)?),
        }))
    }

    /// Creates the session for a client that has started a handshake.
    pub(crate) fn session(&self) -> Result<Session, rustls::Error> {
        let ServerConfigs { regular, for_hidden_name, .. } = &**self.current.load();
        Ok(Session::new(rustls::ServerConnection::new(regular.clone())?.into()).tolerating(for_hidden_name.clone()))
    }

    /// Reloads the files. New connections use the new certificates; open ones are not affected.
    ///
    /// Another host's certificate is rejected. It would lock out new clients, while the open connections between the
    /// servers would keep this one from being replaced.
    pub(crate) fn reload(&self) -> Result<(), TlsError> {
        let reloaded = server_config(&self.keys, self.protocols)?;
        if certificate::is_of_other_host(&self.current.load().chain, &reloaded.chain) {
            let reason = "this certificate has none of the names of the one in use, and may be another host's; put this \
                          host's there, or restart the server if its names have changed";
            let path = PathBuf::from(&self.keys.server_cert_path);
            return Err(TlsError::Content { key: "tls.server.certPath", path, reason: reason.to_owned() });
        }

        self.current.store(Arc::new(reloaded));
        Ok(())
    }

    /// The files that [`ServerTls::reload`] reads.
    pub(crate) fn files(&self) -> Vec<PathBuf> {
        let keys = &self.keys;
        let files = [&keys.server_cert_path, &keys.server_key_path, &keys.server_trust_cert_path];
        let is_watched = |file: &&&String| (!keys.test_mode_enable || keys.server_auth_client) && !file.is_empty();
        files.iter().filter(is_watched).map(PathBuf::from).collect()
    }
}

/// The client side of TLS. Cheap to clone.
#[derive(Clone)]
pub struct ClientTls {
    config: Arc<rustls::ClientConfig>,
    /// `None` if servers are not verified.
    roots: Option<Arc<Trust>>,
    names: NameCheck,
    /// The host that the certificate must name, from [`ClientTls::for_server`].
    host: Option<Arc<str>>,
    probe: Option<Arc<MasterProbe>>,
}

impl ClientTls {
    /// Connects only to servers whose certificate is in `file` (PEM), or is signed by one in it. A certificate that has
    /// subject alternative names must name the host. [`ClientTls::with_hostname_verification`] rejects the others too.
    ///
    /// # Errors
    /// The file cannot be read or has no certificate.
    pub fn trusting(file: impl AsRef<Path>) -> Result<ClientTls, TlsError> {
        let client_trust_cert_path = file.as_ref().to_string_lossy().into_owned();
        if client_trust_cert_path.is_empty() {
            return Err(TlsError::Missing { key: "tls.client.trustCertPath", why: "to the file that is trusted" });
        }
        ClientTls::new(&TlsConfig { client_trust_cert_path, ..TlsConfig::default() })
    }

    /// Encrypts without verifying the server, so a man in the middle can read and change everything. For testing only.
    pub fn insecure() -> ClientTls {
        ClientTls::new(&TlsConfig { client_auth_server: false, ..TlsConfig::default() }).expect("no file is named")
    }

    /// Presents this certificate to servers that request one. Both files are PEM; for an encrypted key see
    /// [`ClientTls::new`].
    ///
    /// # Errors
    /// A file cannot be read or used.
    pub fn with_certificate(
        mut self,
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
    ) -> Result<ClientTls, TlsError> {
        let keys = TlsConfig {
            test_mode_enable: false,
            client_cert_path: certificate.as_ref().to_string_lossy().into_owned(),
            client_key_path: key.as_ref().to_string_lossy().into_owned(),
            ..TlsConfig::default()
        };
        let missing = TlsError::Missing { key: "tls.client.certPath", why: "to present a client certificate" };
        let identity = material::client_identity(&keys, &provider())?.ok_or(missing)?;
        Arc::make_mut(&mut self.config).client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(identity));
        Ok(self)
    }

    /// Requires that every server's certificate names the host or IP address that was connected to, as a subject
    /// alternative name. A broker is connected to at its `brokerIP1`.
    ///
    /// # Errors
    /// Certificates are not verified, as with [`ClientTls::insecure`].
    pub fn with_hostname_verification(mut self) -> Result<ClientTls, TlsError> {
        let verifier = trust::server_verifier(self.roots.clone(), NameCheck::Required, provider())?;
        let config = Arc::make_mut(&mut self.config);
        config.dangerous().set_certificate_verifier(verifier);
        // A resumed session is not verified again, so this configuration needs its own session cache.
        config.resumption = rustls::client::Resumption::default();
        Ok(ClientTls { names: NameCheck::Required, ..self })
    }

    /// Like [`ClientTls::new`], for a server role. Returns `None` if the role connects in plaintext.
    ///
    /// # Errors
    /// A file cannot be read or used.
    pub fn of(client: &ClientNetConfig, keys: &TlsConfig) -> Result<Option<ClientTls>, TlsError> {
        if keys.client_verify_hostname == Some(true) && !keys.client_auth_server {
            return Err(trust::HOSTNAME_WITHOUT_TRUST);
        }
        client.use_tls.then(|| ClientTls::new(keys)).transpose()
    }

    /// Loads the files set by the `tls.client.*` keys. Servers are verified against the trust file, or else against the
    /// system's certificates, unless `client_auth_server` is false.
    ///
    /// # Errors
    /// A file cannot be read or used.
    pub fn new(keys: &TlsConfig) -> Result<ClientTls, TlsError> {
        let Allowed { provider, versions } = Allowed::of(keys)?;
        let roots = trust::server_roots(keys)?;
        let names = NameCheck::of(keys);
        let verifier = trust::server_verifier(roots.clone(), names, provider.clone())?;
        let builder =
            rustls::ClientConfig::builder_with_provider(provider.clone()).with_protocol_versions(&versions)?;
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
        let config = match material::client_identity(keys, &provider)? {
            Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
            None => builder.with_no_client_auth(),
        };
        Ok(ClientTls { config: Arc::new(config), roots, names, host: None, probe: None })
    }

    /// Returns a copy for connections to `address` (`host:port`), as written before DNS resolution.
    pub(crate) fn for_server(&self, address: &str) -> ClientTls {
        let host = crate::resolve::bare(host_port::host(address));
        // A certificate has no IPv6 zone.
        let host = host.split_once('%').map_or(host, |(ip, _)| ip);
        ClientTls { host: (self.names != NameCheck::Off).then(|| host.into()), ..self.clone() }
    }

    /// Whether the next connection uses TLS.
    pub(crate) async fn applies(&self) -> io::Result<bool> {
        match &self.probe {
            Some(probe) => probe.uses_tls().await,
            None => Ok(true),
        }
    }

    /// Creates the session for a connection to `server`. As in RocketMQ, no server name (SNI) is sent unless it is
    /// verified.
    pub(crate) fn session(&self, server: IpAddr) -> io::Result<Session> {
        let name = match &self.host {
            Some(host) => ServerName::try_from(host.to_string()).map_err(|_| {
                let reason =
                    format!("{host} is not a valid host name for a certificate; use another, or set tls.client.verifyHostname=false");
                io::Error::new(io::ErrorKind::InvalidData, reason)
            })?,
            None => server.into(),
        };
        let connection = rustls::ClientConnection::new(self.config.clone(), name).map_err(io::Error::other)?;
        Ok(Session::new(connection.into()))
    }
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientTls").finish_non_exhaustive()
    }
}

/// The cryptography of all TLS connections.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but the alternative is a second cryptography library"
)]
pub fn crypto_provider() -> CryptoProvider {
    ring::default_provider()
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(crypto_provider())
}

fn server_config(keys: &TlsConfig, protocols: &[&str]) -> Result<ServerConfigs, TlsError> {
    let Allowed { provider, versions } = Allowed::of(keys)?;
    let identity = match keys.test_mode_enable {
        true => material::self_signed(&provider)?,
        false => material::server_identity(keys, &provider)?,
    };
    if let Some(problem) = suites::key_mismatch(&provider, identity.key.algorithm()) {
        tracing::warn!(target: raptormq_config::TERMINAL, "{problem}");
    }
    let verifier = trust::client_verifier(keys, &provider)?.unwrap_or_else(WebPkiClientVerifier::no_client_auth);
    let chain = identity.cert.clone();
    let identity = Arc::new(SingleCertAndKey::from(identity));
    let build = |provider, versions: &[_]| -> Result<_, TlsError> {
        let builder = rustls::ServerConfig::builder_with_provider(provider).with_protocol_versions(versions)?;
        let mut config = builder.with_client_cert_verifier(verifier.clone()).with_cert_resolver(identity.clone());
        config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        Ok(config)
    };
    let for_hidden_name = match server_name::provider(&provider).filter(|_| !protocols.is_empty()) {
        Some(provider) => {
            let mut config = build(Arc::new(provider), &[&rustls::version::TLS13])?;
            // Resuming would need the hash of a part of the ClientHello.
            (config.session_storage, config.send_tls13_tickets) = (Arc::new(NoServerSessionStorage {}), 0);
            Some(Arc::new(config))
        }
        None => None,
    };
    Ok(ServerConfigs { regular: Arc::new(build(provider, &versions)?), for_hidden_name, chain })
}

#[cfg(test)]
mod tests {
    use pem::Pem;
    use rcgen::{CertificateParams, DnType, KeyPair};

    use super::*;

    /// Writes a self-signed certificate with its key.
    fn issue(path: &Path, issuer: &str, names: &str, year: i32) {
        let mut params = CertificateParams::new(Vec::from_iter(names.split_whitespace().map(str::to_owned))).unwrap();
        params.distinguished_name.push(DnType::CommonName, issuer);
        params.not_after = rcgen::date_time_ymd(year, 1, 1);

        let key = KeyPair::generate().unwrap();
        let certificate = Pem::new("CERTIFICATE", params.self_signed(&key).unwrap().der().to_vec());
        let key = Pem::new("PRIVATE KEY", key.serialize_der());
        std::fs::write(path, format!("{certificate}{key}")).unwrap();
    }

    /// A master with another host's certificate served no new client, and no slave was elected.
    #[test]
    fn another_hosts_certificate_is_not_reloaded() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("server.pem");
        let keys = TlsConfig {
            test_mode_enable: false,
            server_cert_path: path.display().to_string(),
            server_key_path: path.display().to_string(),
            ..TlsConfig::default()
        };

        for (loaded, issuer, new, is_accepted) in [
            ("10.0.0.1", "ca", "10.0.0.2", false),
            ("a.mq.example", "ca", "b.mq.example", false),
            ("a.mq.example", "other ca", "b.mq.example", true),
            ("10.0.0.1 a.mq.example", "ca", "A.mq.example b.mq.example", true),
            ("a.mq.example", "ca", "*.mq.example", true),
            ("*.mq.example", "ca", "a.mq.example", true),
            ("", "ca", "a.mq.example", true),
            ("a.mq.example", "ca", "", true),
        ] {
            issue(&path, "ca", loaded, 2040);
            let server = ServerTls::new(&keys).unwrap().unwrap();
            let expiries = Expiries::new(&ClientNetConfig::default(), &keys);
            let before = expiries.current();

            issue(&path, issuer, new, 2041);
            assert_eq!(server.reload().is_ok(), is_accepted, "{loaded} to {new}");
            assert_eq!(expiries.current() != before, is_accepted, "the expiry, {loaded} to {new}");
        }
    }
}
