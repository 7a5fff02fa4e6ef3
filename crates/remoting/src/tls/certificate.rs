//! The fields of a certificate that the TLS library does not expose.

use std::net::IpAddr;
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use x509_cert::Certificate;
use x509_cert::der::Decode as _;
use x509_cert::der::oid::AssociatedOid as _;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

/// The end of the certificate's validity, as Unix time. `None` if the certificate cannot be parsed.
pub(super) fn not_after(certificate: &CertificateDer<'_>) -> Option<Duration> {
    let certificate = Certificate::from_der(certificate).ok()?;
    Some(certificate.tbs_certificate().validity().not_after.to_unix_duration())
}

/// Whether the certificate is known to have no subject alternative names.
pub(super) fn is_nameless(certificate: &CertificateDer<'_>) -> bool {
    let Ok(certificate) = Certificate::from_der(certificate) else { return false };
    let mut extensions = certificate.tbs_certificate().extensions().into_iter().flatten();
    extensions.all(|extension| extension.extn_id != SubjectAltName::OID)
}

/// Whether the `new` chain was issued to another host than the `loaded` one: by the same authority, and for none of its names.
///
/// Peers that verify the loaded certificate would reject that one. A change of authority is no such mix-up, whatever the names.
pub(super) fn is_of_other_host(loaded: &[CertificateDer<'_>], new: &[CertificateDer<'_>]) -> bool {
    let Some(loaded) = leaf(loaded) else { return false };
    let Some(new) = leaf(new) else { return false };
    if loaded.tbs_certificate().issuer() != new.tbs_certificate().issuer() {
        return false;
    }

    let loaded_names = host_names(&loaded);
    let new_names = host_names(&new);
    if loaded_names.is_empty() || new_names.is_empty() {
        return false;
    }
    !loaded_names.iter().any(|old| new_names.iter().any(|new| covers(old, new) || covers(new, old)))
}

fn leaf(chain: &[CertificateDer<'_>]) -> Option<Certificate> {
    Certificate::from_der(chain.first()?).ok()
}

/// The DNS names, in lower case, and the IP addresses among the subject alternative names.
fn host_names(certificate: &Certificate) -> Vec<String> {
    let Ok(Some((_, names))) = certificate.tbs_certificate().get_extension::<SubjectAltName>() else {
        return Vec::new();
    };
    names.0.iter().filter_map(host_name).collect()
}

fn host_name(name: &GeneralName) -> Option<String> {
    match name {
        GeneralName::DnsName(name) => Some(name.to_string().to_ascii_lowercase()),
        GeneralName::IpAddress(octets) => {
            let v4 = <[u8; 4]>::try_from(octets.as_bytes()).map(IpAddr::from);
            let v6 = <[u8; 16]>::try_from(octets.as_bytes()).map(IpAddr::from);
            Some(v4.or(v6).ok()?.to_string())
        }
        _ => None,
    }
}

/// Whether `pattern`, whose first label may be a wildcard, stands for `name`.
fn covers(pattern: &str, name: &str) -> bool {
    match pattern.strip_prefix("*.") {
        Some(domain) => name.split_once('.').is_some_and(|(_, rest)| rest == domain),
        None => pattern == name,
    }
}
