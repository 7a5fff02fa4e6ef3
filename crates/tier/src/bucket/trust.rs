//! The certificates that the bucket's server is verified against.

use raptormq_remoting::Trust;
use rustls::ClientConfig;

/// Trusts the certificates in the file that `AWS_CA_BUNDLE` names, or else the system's.
pub(super) fn config(bundle: Option<&str>) -> Result<ClientConfig, String> {
    let trust = match bundle {
        Some(path) => {
            let pem = std::fs::read(path).map_err(|error| format!("cannot read AWS_CA_BUNDLE={path}: {error}"))?;
            Trust::from_pem(&pem).ok_or_else(|| format!("AWS_CA_BUNDLE={path} has no certificates in PEM format"))?
        }
        // A system without certificates can still use plain HTTP.
        None => Trust::default().with_system(),
    };
    Ok(trust.into_https_config("http/1.1"))
}

/// What to do about a rejected certificate, by the text of the error.
pub(super) fn remedy(reason: &str) -> &'static str {
    let has = |texts: &[&str]| texts.iter().any(|text| reason.contains(text));
    if has(&["not valid for name", "NotValidForName"]) {
        "the certificate needs that host as a subject alternative name; correct tieredStoreEndpoint or \
         tieredStoreAddressingStyle, or replace the certificate"
    } else if has(&["expired", "Expired", "not valid yet", "NotValidYet"]) {
        "replace the server's certificate, or correct the clock of this machine"
    } else if has(&["UnsupportedCertVersion"]) {
        "replace the server's certificate with one of X.509 version 3 that has a subject alternative name"
    } else {
        "check tieredStoreEndpoint, or set AWS_CA_BUNDLE to a file with the server's certificate or that of its authority"
    }
}
