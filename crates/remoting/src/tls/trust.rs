//! Certificate verification: accept any peer, or only those with a trusted certificate.
//!
//! Every outgoing connection that verifies its server does so with a [`Trust`], in other crates too.

use std::sync::Arc;

use raptormq_config::{TlsClientAuth, TlsConfig};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    SignatureScheme,
};

use super::{TlsError, certificate, material};

/// The verifier's name for a certificate that is marked as an authority. rustls has no variant for it.
const IS_AUTHORITY: &str = "CaUsedAsEndEntity";
/// Replaces that name for a server. The verifier stops at the mark, so it is unknown who has signed the certificate.
const UNLISTED_AUTHORITY: &str = "its certificate is self-signed or otherwise marked as an authority, and is not trusted; \
    add it to the trusted certificates, or have a trusted authority issue it with basicConstraints=CA:FALSE";

/// Completes the error for a certificate that names only other hosts.
const NAME_ADVICE: &str = "add that name to its subject alternative names, or set tls.client.verifyHostname=false \
    (in a context: --tls-ignore-hostname)";

/// Whether a server's certificate must name the host or IP address that was connected to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NameCheck {
    Required,
    /// The certificates of RocketMQ's TLS guide have no names.
    UnlessNameless,
    Off,
}

impl NameCheck {
    pub(super) fn of(keys: &TlsConfig) -> NameCheck {
        match keys.client_verify_hostname {
            Some(true) => NameCheck::Required,
            Some(false) => NameCheck::Off,
            None if !keys.client_auth_server => NameCheck::Off,
            None if keys.client_trust_cert_path.is_empty() => NameCheck::Required,
            None => NameCheck::UnlessNameless,
        }
    }

    fn applies_to(self, certificate: &CertificateDer<'_>) -> bool {
        match self {
            NameCheck::Required => true,
            NameCheck::UnlessNameless => !certificate::is_nameless(certificate),
            NameCheck::Off => false,
        }
    }
}

/// Trusted certificates. A peer's certificate must be signed by one of them, or be one of them.
#[derive(Debug)]
pub struct Trust {
    certificates: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
}

impl Default for Trust {
    fn default() -> Trust {
        Trust { certificates: Vec::new(), roots: RootCertStore::empty() }
    }
}

impl Trust {
    /// Trusts the certificates of a PEM file. Returns `None` if it has none, or is damaged.
    pub fn from_pem(pem: &[u8]) -> Option<Trust> {
        let certificates = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>().ok()?;
        let trust = Trust::default().with(certificates);
        (!trust.is_empty()).then_some(trust)
    }

    /// Also trusts the system's certificates, which `SSL_CERT_FILE` and `SSL_CERT_DIR` replace.
    pub fn with_system(self) -> Trust {
        self.with(rustls_native_certs::load_native_certs().certs)
    }

    /// Also trusts these certificates.
    pub fn with(mut self, certificates: Vec<CertificateDer<'static>>) -> Trust {
        for certificate in certificates {
            // One invalid certificate in a system's bundle must not make the others unusable.
            let _ = self.add(certificate);
        }
        self
    }

    /// Whether no server is trusted.
    pub fn is_empty(&self) -> bool {
        self.certificates.is_empty()
    }

    /// The configuration of an HTTPS client, which also verifies host names. It offers `protocol` through ALPN.
    pub fn into_https_config(self, protocol: &str) -> ClientConfig {
        let verifier = Trusted { trust: Arc::new(self), names: NameCheck::Required, provider: super::provider() };
        let mut config = ClientConfig::builder_with_provider(super::provider())
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        config.alpn_protocols = vec![protocol.as_bytes().to_vec()];
        config
    }

    pub(super) fn add(&mut self, certificate: CertificateDer<'static>) -> Result<(), Error> {
        self.roots.add(certificate.clone())?;
        self.certificates.push(certificate);
        Ok(())
    }

    /// Whether a certificate is itself trusted, and `cause` objects only to its place in a chain.
    fn excuses(&self, certificate: &CertificateDer<'_>, cause: &CertificateError) -> bool {
        // `openssl req -x509` marks a certificate as an authority. Its dates are checked before either error.
        (*cause == CertificateError::UnknownIssuer || is_authority(cause))
            && self.certificates.iter().any(|listed| listed == certificate)
    }
}

fn is_authority(cause: &CertificateError) -> bool {
    matches!(cause, CertificateError::Other(name) if name.to_string().contains(IS_AUTHORITY))
}

/// The verifier of client certificates, or `None` if clients are not asked for one.
pub(super) fn client_verifier(
    keys: &TlsConfig,
    provider: &Arc<CryptoProvider>,
) -> Result<Option<Arc<dyn ClientCertVerifier>>, TlsError> {
    let is_required = keys.server_need_client_auth == TlsClientAuth::Require;
    if keys.server_need_client_auth == TlsClientAuth::None || keys.test_mode_enable && !keys.server_auth_client {
        return Ok(None);
    }
    if !keys.server_auth_client {
        return Ok(Some(Arc::new(AcceptAny { is_required, provider: provider.clone() })));
    }
    let key = "tls.server.trustCertPath";
    if keys.server_trust_cert_path.is_empty() {
        return Err(TlsError::Missing { key, why: "when tls.server.authClient=true" });
    }
    let trust = material::roots(key, &keys.server_trust_cert_path)?;
    Ok(Some(Arc::new(TrustedClients::new(trust, is_required, provider.clone())?)))
}

/// The trust roots for server certificates, or `None` if servers are not verified.
pub(super) fn server_roots(keys: &TlsConfig) -> Result<Option<Arc<Trust>>, TlsError> {
    if !keys.client_auth_server {
        return Ok(None);
    }
    if keys.client_trust_cert_path.is_empty() {
        return Ok(Some(Arc::new(Trust::default().with_system())));
    }
    Ok(Some(Arc::new(material::roots("tls.client.trustCertPath", &keys.client_trust_cert_path)?)))
}

/// The verifier of server certificates.
pub(super) fn server_verifier(
    roots: Option<Arc<Trust>>,
    names: NameCheck,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn ServerCertVerifier>, TlsError> {
    match roots {
        Some(trust) => Ok(Arc::new(Trusted { trust, names, provider })),
        None if names != NameCheck::Off => Err(HOSTNAME_WITHOUT_TRUST),
        None => Ok(Arc::new(AcceptAny { is_required: false, provider })),
    }
}

pub(super) const HOSTNAME_WITHOUT_TRUST: TlsError = TlsError::Missing {
    key: "tls.client.authServer",
    why: "to true when tls.client.verifyHostname=true: the names in an unverified certificate prove nothing",
};

/// The error text for an X.509 v1 certificate, which `openssl x509 -req` creates when given no extension.
pub(super) const VERSION_1: &str = "is X.509 version 1, which RaptorMQ cannot verify; sign its request again as version 3, \
    with the same keys: `echo basicConstraints=CA:FALSE > v3.ext && openssl x509 -req -days 365 -extfile v3.ext \
    -in NAME.csr -CA ca.pem -CAkey CA_KEY -CAcreateserial -out NAME.pem`";

/// Whether a certificate was rejected for its version. rustls has no variant for that and passes on the verifier's
/// error name.
pub(super) fn is_version_1(error: &Error) -> bool {
    matches!(error, Error::InvalidCertificate(CertificateError::Other(cause)) if cause.to_string().contains("UnsupportedCertVersion"))
}

/// Explains why a peer's certificate was rejected, where rustls's own text is not suitable.
pub(super) fn certificate_error(error: &Error) -> Option<String> {
    let Error::InvalidCertificate(cause) = error else { return None };
    match cause {
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            Some(format!("{error}; {NAME_ADVICE}"))
        }
        // rustls includes the current time in these two errors, which would make each attempt look like a new failure.
        CertificateError::ExpiredContext { not_after, .. } => {
            Some(format!("its certificate expired at Unix time {}", not_after.as_secs()))
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            Some(format!("its certificate is not valid before Unix time {}; check the clocks", not_before.as_secs()))
        }
        CertificateError::Other(reason) if reason.to_string() == UNLISTED_AUTHORITY => Some(reason.to_string()),
        _ if is_authority(cause) => {
            let advice = "add it to the trusted certificates, or issue it with basicConstraints=CA:FALSE";
            Some(format!("its client certificate is marked as an authority; {advice}"))
        }
        _ => is_version_1(error).then(|| format!("its certificate {VERSION_1}")),
    }
}

/// Adds the ways out to the reason why a server's certificate is not trusted.
pub(super) fn with_advice(error: &Error, reason: String) -> String {
    let Error::InvalidCertificate(cause) = error else { return reason };
    if !matches!(cause, CertificateError::UnknownIssuer | CertificateError::BadSignature | CertificateError::Other(_)) {
        return reason;
    }
    format!(
        "{reason}; tls.client.trustCertPath names the trusted certificates, and tls.client.authServer=false trusts every server"
    )
}

/// Accepts any certificate, so a man in the middle can read the traffic. Only a written key selects it.
#[derive(Debug)]
struct AcceptAny {
    /// Whether a certificate must be presented, although it is not verified.
    is_required: bool,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for AcceptAny {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for AcceptAny {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// Accepts the servers of a [`Trust`].
#[derive(Debug)]
struct Trusted {
    trust: Arc<Trust>,
    names: NameCheck,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for Trusted {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let certificate = ParsedCertificate::try_from(end_entity)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        let roots = &self.trust.roots;
        match verify_server_cert_signed_by_trust_anchor(&certificate, roots, intermediates, now, algorithms) {
            Err(Error::InvalidCertificate(cause)) if self.trust.excuses(end_entity, &cause) => {}
            // Explained here, because HTTPS clients report this error as it is.
            Err(Error::InvalidCertificate(cause)) if is_authority(&cause) => {
                let reason = Box::<dyn std::error::Error + Send + Sync>::from(UNLISTED_AUTHORITY);
                return Err(Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::from(reason)))));
            }
            result => result?,
        }
        if self.names.applies_to(end_entity) {
            verify_server_name(&certificate, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// Accepts the clients of a [`Trust`].
#[derive(Debug)]
struct TrustedClients {
    trust: Trust,
    chains: Arc<dyn ClientCertVerifier>,
}

impl TrustedClients {
    fn new(trust: Trust, is_required: bool, provider: Arc<CryptoProvider>) -> Result<TrustedClients, Error> {
        let builder = WebPkiClientVerifier::builder_with_provider(Arc::new(trust.roots.clone()), provider);
        let builder = if is_required { builder } else { builder.allow_unauthenticated() };
        let chains = builder.build().map_err(|error| Error::General(error.to_string()))?;
        Ok(TrustedClients { trust, chains })
    }
}

impl ClientCertVerifier for TrustedClients {
    fn client_auth_mandatory(&self) -> bool {
        self.chains.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chains.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match self.chains.verify_client_cert(end_entity, intermediates, now) {
            Err(Error::InvalidCertificate(cause)) if self.trust.excuses(end_entity, &cause) => {
                Ok(ClientCertVerified::assertion())
            }
            result => result,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd};

    use super::*;

    fn start_of(year: u64) -> UnixTime {
        UnixTime::since_unix_epoch(Duration::from_secs((year - 1970) * 365 * 86_400))
    }

    fn parameters(subject: &str, is_ca: IsCa) -> CertificateParams {
        let mut parameters = CertificateParams::new(["host".to_owned()]).unwrap();
        parameters.distinguished_name.push(DnType::CommonName, subject);
        parameters.is_ca = is_ca;
        parameters.not_before = date_time_ymd(2020, 1, 1);
        parameters.not_after = date_time_ymd(2030, 1, 1);
        parameters
    }

    #[test]
    fn a_certificate_is_trusted_if_it_is_signed_or_listed_and_valid_for_the_host_and_the_time() {
        let key = || KeyPair::generate().unwrap();
        let marked = || parameters("authority", IsCa::Ca(BasicConstraints::Unconstrained));
        let authority = CertifiedIssuer::self_signed(marked(), key()).unwrap();
        let namesake = marked().self_signed(&key()).unwrap();
        let leaf = parameters("leaf", IsCa::NoCa).signed_by(&key(), &authority).unwrap();
        let marked_leaf = parameters("leaf", IsCa::Ca(BasicConstraints::Constrained(0)));
        let marked_leaf = marked_leaf.signed_by(&key(), &authority).unwrap();
        for (what, listed, presented, is_trusted) in [
            ("signed", authority.der(), leaf.der(), true),
            ("listed without its issuer", leaf.der(), leaf.der(), true),
            ("self-signed and listed", authority.der(), authority.der(), true),
            ("self-signed", namesake.der(), authority.der(), false),
            ("signed by another", namesake.der(), leaf.der(), false),
            ("marked and listed", marked_leaf.der(), marked_leaf.der(), true),
            ("marked and signed by another", namesake.der(), marked_leaf.der(), false),
        ] {
            let trust = Trust::default().with(vec![listed.clone()]);
            let clients = TrustedClients::new(trust, true, crate::tls::provider()).unwrap();
            let admits = |year| clients.verify_client_cert(presented, &[], start_of(year)).is_ok();
            assert_eq!([2015, 2025, 2035].map(admits), [false, is_trusted, false], "{what}");

            let trust = Arc::new(Trust::default().with(vec![listed.clone()]));
            let verifier = server_verifier(Some(trust), NameCheck::Required, crate::tls::provider()).unwrap();
            let accepts = |host: &str, year: u64| {
                let now = start_of(year);
                verifier.verify_server_cert(presented, &[], &ServerName::try_from(host).unwrap(), &[], now).is_ok()
            };
            assert_eq!(accepts("host", 2025), is_trusted, "{what}");
            assert_eq!([accepts("other", 2025), accepts("host", 2015), accepts("host", 2035)], [false; 3], "{what}");
        }
    }

    #[test]
    fn the_rejection_of_a_certificate_that_is_marked_as_an_authority_says_what_to_do() {
        let [listed, presented] = ["listed", "presented"].map(|subject| {
            let marked = parameters(subject, IsCa::Ca(BasicConstraints::Unconstrained));
            marked.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
        });
        let trust = Trust::default().with(vec![listed]);
        let now = start_of(2025);

        let clients =
            WebPkiClientVerifier::builder_with_provider(Arc::new(trust.roots.clone()), crate::tls::provider());
        let error = clients.build().unwrap().verify_client_cert(&presented, &[], now).unwrap_err();
        assert!(certificate_error(&error).unwrap().contains("client certificate is marked"), "{error}");

        let servers = server_verifier(Some(Arc::new(trust)), NameCheck::Off, crate::tls::provider()).unwrap();
        let host = ServerName::try_from("host").unwrap();
        let error = servers.verify_server_cert(&presented, &[], &host, &[], now).unwrap_err();
        assert!(error.to_string().contains(UNLISTED_AUTHORITY), "{error}");
        assert_eq!(certificate_error(&error).unwrap(), UNLISTED_AUTHORITY);
    }
}
