//! Finds when the certificates of a server expire.

use std::future::poll_fn;
use std::io;
use std::path::Path;
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_config::{BrokerSettings, ClientNetConfig, TlsConfig, TlsMode};
use rustls::pki_types::CertificateDer;

use super::{ClientTls, certificate, material, provider};

/// The end of the certificates in one file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// The configuration key that names the file.
    pub key: &'static str,
    /// The file.
    pub path: String,
    /// When the file stops being usable, as Unix time.
    pub not_after: Duration,
}

/// The ends of the certificates that a server uses. Create it when the server starts.
pub struct Expiries {
    keys: TlsConfig,
    /// The files of `tls.client.*` are read only at the start, so renewing them changes nothing here.
    of_client: Vec<Expiry>,
    of_server: Mutex<ServerFiles>,
}

/// What the files of `tls.server.*` have.
#[derive(Default)]
struct ServerFiles {
    expiries: Vec<Expiry>,
    chain: Vec<CertificateDer<'static>>,
}

impl Expiries {
    /// Reads the files that are in use. One that cannot be used is left out, because the start reports it.
    pub fn new(client: &ClientNetConfig, keys: &TlsConfig) -> Expiries {
        Expiries::read(keys, client.use_tls)
    }

    /// Like [`Expiries::new`], for a broker. Its replication can use TLS while its other connections do not.
    pub fn of_broker(settings: &BrokerSettings) -> Expiries {
        let replicates_with_tls = settings.store.ha_tls_mode != TlsMode::Disabled;
        Expiries::read(&settings.tls, settings.client.use_tls || replicates_with_tls)
    }

    fn read(keys: &TlsConfig, connects_with_tls: bool) -> Expiries {
        let of_client = if connects_with_tls { of_client(keys) } else { Vec::new() };
        let of_server = Mutex::new(of_server(keys).unwrap_or_default());
        Expiries { keys: keys.clone(), of_client, of_server }
    }

    /// Reads the files of `tls.server.*` again. Like the server, it keeps the previous ones if those cannot be used.
    pub fn current(&self) -> Vec<Expiry> {
        let reloaded = of_server(&self.keys);
        let mut of_server = self.of_server.lock();
        if let Some(reloaded) = reloaded
            && !certificate::is_of_other_host(&of_server.chain, &reloaded.chain)
        {
            *of_server = reloaded;
        }
        [of_server.expiries.as_slice(), &self.of_client].concat()
    }
}

/// Connects to a server, and returns when the certificate chain that it presents expires, as Unix time. The chain is
/// not verified, and nothing is sent after the handshake. The caller limits how long this may take.
///
/// # Errors
/// The connection or the handshake fails, or the certificate cannot be parsed.
pub async fn presented_until(address: &str, keys: &TlsConfig) -> io::Result<Duration> {
    let keys = TlsConfig { client_auth_server: false, client_verify_hostname: None, ..keys.clone() };
    let tls = ClientTls::new(&keys).map_err(io::Error::other)?;

    let mut stream = crate::connect(address).await?;
    let mut session = tls.session(stream.peer_addr()?.ip())?;
    poll_fn(|context| session.poll_handshake(&mut stream, context)).await?;
    ends(session.peer_certificates()).min().ok_or_else(|| io::Error::other("its certificate cannot be parsed"))
}

fn of_client(keys: &TlsConfig) -> Vec<Expiry> {
    let chain = read("tls.client.certPath", &keys.client_cert_path).unwrap_or_default();
    let mut expiries = Vec::from_iter(of_chain("tls.client.certPath", &keys.client_cert_path, &chain));
    if keys.client_auth_server {
        expiries.extend(of_trust_file("tls.client.trustCertPath", &keys.client_trust_cert_path));
    }
    expiries
}

/// `None` if the server could not load its files now.
fn of_server(keys: &TlsConfig) -> Option<ServerFiles> {
    let mut files = ServerFiles::default();
    if keys.server_mode == TlsMode::Disabled {
        return Some(files);
    }

    if !keys.test_mode_enable {
        files.chain = read("tls.server.certPath", &keys.server_cert_path)?;
        files.expiries.push(of_chain("tls.server.certPath", &keys.server_cert_path, &files.chain)?);
        if is_regular_file(&keys.server_key_path) {
            material::server_identity(keys, &provider()).ok()?;
        }
    }
    if keys.server_auth_client {
        files.expiries.extend(of_trust_file("tls.server.trustCertPath", &keys.server_trust_cert_path));
    }
    Some(files)
}

/// A chain is usable until its first certificate expires.
fn of_chain(key: &'static str, path: &str, chain: &[CertificateDer<'_>]) -> Option<Expiry> {
    let not_after = ends(chain).min()?;
    Some(Expiry { key, path: path.to_owned(), not_after })
}

/// A trust file has the old and the new authority during a rotation, so its last certificate counts.
fn of_trust_file(key: &'static str, path: &str) -> Option<Expiry> {
    let not_after = ends(&read(key, path)?).max()?;
    Some(Expiry { key, path: path.to_owned(), not_after })
}

fn read(key: &'static str, path: &str) -> Option<Vec<CertificateDer<'static>>> {
    if !is_regular_file(path) {
        return None;
    }
    material::chain(key, path).ok()
}

/// A pipe can be read only once, and may block.
fn is_regular_file(path: &str) -> bool {
    Path::new(path).is_file()
}

fn ends(certificates: &[CertificateDer<'_>]) -> impl Iterator<Item = Duration> {
    certificates.iter().filter_map(certificate::not_after)
}
