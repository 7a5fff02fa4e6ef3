//! A cluster's certificate authority (CA), and the certificates that it issues to hosts.

use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use jiff::{SignedDuration, Timestamp};
use pem::{EncodeConfig, LineEnding, Pem};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use x509_cert::Certificate;
use x509_cert::der::Decode as _;

use super::host::Host;

const DAY: SignedDuration = SignedDuration::from_hours(24);
const AUTHORITY_DAYS: i32 = 3650;
const HOST_DAYS: i32 = 365;
/// The subject of every cluster's CA. A certificate also identifies its issuer by the key.
const AUTHORITY_NAME: &str = "RaptorMQ cluster CA";
/// The subject of every host. Peers check the alternative name, which has no limit of 64 bytes.
const HOST_NAME: &str = "RaptorMQ server";

pub(super) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// In DER.
    certificate: Vec<u8>,
    pub(super) expires: Timestamp,
}

/// A host's certificate and its private key.
pub(super) struct Identity {
    /// Both are in one file, so that a server never reads the key of one with the certificate of another.
    pub(super) pem: String,
    pub(super) expires: Timestamp,
}

impl Authority {
    pub(super) fn generate(now: Timestamp) -> anyhow::Result<Authority> {
        let expires = now.checked_add(DAY * AUTHORITY_DAYS)?;
        let parameters = valid_between(authority_parameters(), now, expires)?;
        let key = KeyPair::generate()?;
        let certificate = parameters.self_signed(&key)?.der().to_vec();
        Ok(Authority { issuer: Issuer::new(parameters, key), certificate, expires })
    }

    /// Reads what [`Authority::certificate_pem`] and [`Authority::key_pem`] returned.
    ///
    /// # Errors
    /// The two do not belong together, or are another CA's. Servers would load its certificates, and nobody would trust them.
    pub(super) fn from_pem(certificate: &[u8], key: &[u8]) -> anyhow::Result<Authority> {
        // The parser's error may quote the file.
        let key = pem::parse(key).ok().and_then(|block| KeyPair::try_from(block.contents()).ok());
        let key = key.context("expected a private key in PEM (PKCS#8)")?;

        // While a CA is being replaced, the file has two.
        let blocks = pem::parse_many(certificate).map_err(|error| anyhow!("invalid certificate: {error}"))?;
        for block in blocks {
            let parsed =
                Certificate::from_der(block.contents()).map_err(|error| anyhow!("invalid certificate: {error}"))?;
            let fields = parsed.tbs_certificate();
            if fields.subject_public_key_info().subject_public_key.raw_bytes() != key.public_key_raw() {
                continue;
            }

            ensure!(
                fields.subject().to_string() == format!("CN={AUTHORITY_NAME}"),
                "this CA was not created by `raptormq cluster init`; issue its certificates with its own tools, or see \
                 \"Replacing the CA\" on the manual's page about TLS"
            );
            let expires = Timestamp::UNIX_EPOCH.checked_add(fields.validity().not_after.to_unix_duration())?;
            let issuer = Issuer::new(authority_parameters(), key);
            return Ok(Authority { issuer, certificate: block.into_contents(), expires });
        }
        Err(anyhow!("the key does not belong to the certificate"))
    }

    pub(super) fn certificate_pem(&self) -> String {
        encode("CERTIFICATE", &self.certificate)
    }

    pub(super) fn key_pem(&self) -> String {
        encode("PRIVATE KEY", self.issuer.key().serialized_der())
    }

    /// Issues a certificate with a new key. It does not outlast the CA.
    pub(super) fn issue(&self, host: &Host, now: Timestamp) -> anyhow::Result<Identity> {
        ensure!(now < self.expires, "the CA expired at {}; check the clock, or replace the CA", self.expires);
        let expires = now.checked_add(DAY * HOST_DAYS)?.min(self.expires);

        let mut parameters = valid_between(CertificateParams::new([host.to_string()])?, now, expires)?;
        parameters.distinguished_name = common_name(HOST_NAME);
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        parameters.use_authority_key_identifier_extension = true;

        let key = KeyPair::generate()?;
        let certificate = parameters.signed_by(&key, &self.issuer)?;
        let pem = encode("CERTIFICATE", certificate.der()) + &encode("PRIVATE KEY", key.serialized_der());
        Ok(Identity { pem, expires })
    }
}

fn authority_parameters() -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = common_name(AUTHORITY_NAME);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    parameters
}

fn common_name(name: &str) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, name);
    subject
}

/// The validity begins a day early, for peers whose clocks are behind.
fn valid_between(
    mut parameters: CertificateParams,
    now: Timestamp,
    expires: Timestamp,
) -> anyhow::Result<CertificateParams> {
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    let since_epoch = |time: Timestamp| u64::try_from(time.as_second()).map(Duration::from_secs);
    parameters.not_before = epoch + since_epoch(now.checked_sub(DAY)?).context("the clock is not set")?;
    parameters.not_after = epoch + since_epoch(expires)?;
    Ok(parameters)
}

fn encode(label: &str, der: &[u8]) -> String {
    pem::encode_config(&Pem::new(label, der), EncodeConfig::new().set_line_ending(LineEnding::LF))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn day(number: i32) -> Timestamp {
        Timestamp::UNIX_EPOCH + DAY * (20_000 + number)
    }

    #[test]
    fn a_certificate_does_not_outlast_its_authority() {
        let generated = Authority::generate(day(0)).unwrap();
        let authority =
            Authority::from_pem(generated.certificate_pem().as_bytes(), generated.key_pem().as_bytes()).unwrap();
        let host = "mq1".parse().unwrap();

        assert_eq!(authority.issue(&host, day(1)).unwrap().expires, day(366));
        assert_eq!(authority.issue(&host, day(3600)).unwrap().expires, day(3650));
        assert!(authority.issue(&host, day(3650)).is_err());
    }

    #[test]
    fn the_key_must_belong_to_a_certificate_in_the_file() {
        let own = Authority::generate(day(0)).unwrap();
        let other = Authority::generate(day(0)).unwrap().certificate_pem();
        let both = other.clone() + &own.certificate_pem();

        assert!(Authority::from_pem(other.as_bytes(), own.key_pem().as_bytes()).is_err());
        assert!(Authority::from_pem(both.as_bytes(), own.key_pem().as_bytes()).is_ok());
    }
}
