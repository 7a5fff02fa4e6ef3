//! Verification of a peer whose own certificate is marked as an authority (`CA:TRUE`).
//!
//! `openssl req -x509` sets that mark by default, and Java and OpenSSL ignore it in a peer's own certificate. rustls's
//! verifier stops at it. So that verifier gets a copy with the mark [`cleared`], and [`algorithms`] that restore the mark
//! to check the issuer's signature. All other checks apply as usual, and no certificate can gain the mark this way.

use std::sync::LazyLock;

use rustls::pki_types::{AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm};

const FALSE: u8 = 0x00;
const TRUE: u8 = 0xff;
/// The extension's object identifier, in DER.
const BASIC_CONSTRAINTS: &[u8] = &[0x06, 0x03, 0x55, 0x1d, 0x13];
const CRITICAL: &[u8] = &[0x01, 0x01, TRUE];

/// The certificate without its mark, if it has one.
pub(super) fn cleared(certificate: &CertificateDer<'_>) -> Option<CertificateDer<'static>> {
    replaced(certificate, TRUE, FALSE).map(CertificateDer::from)
}

/// The usual algorithms, which also accept the signature of a certificate whose mark was [`cleared`].
pub(super) fn algorithms() -> &'static [&'static dyn SignatureVerificationAlgorithm] {
    static RESTORING: LazyLock<Vec<Restoring>> = LazyLock::new(|| {
        let usual = super::provider().signature_verification_algorithms.all;
        usual.iter().copied().map(Restoring).collect()
    });
    static ALL: LazyLock<Vec<&'static dyn SignatureVerificationAlgorithm>> =
        LazyLock::new(|| RESTORING.iter().map(|one| one as &dyn SignatureVerificationAlgorithm).collect());
    ALL.as_slice()
}

#[derive(Debug)]
struct Restoring(&'static dyn SignatureVerificationAlgorithm);

impl SignatureVerificationAlgorithm for Restoring {
    fn verify_signature(&self, public_key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        self.0.verify_signature(public_key, message, signature).or_else(|invalid| {
            let original = replaced(message, FALSE, TRUE).ok_or(invalid)?;
            self.0.verify_signature(public_key, &original, signature)
        })
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0.signature_alg_id()
    }
}

/// A copy of a certificate, or of its signed part, in which the mark is `new`. `None` unless it is `old`.
///
/// If an earlier field happens to contain the same bytes, the real mark stays and the certificate is rejected.
fn replaced(der: &[u8], old: u8, new: u8) -> Option<Vec<u8>> {
    let position = (0..der.len()).find_map(|start| {
        let extension = der[start..].strip_prefix(BASIC_CONSTRAINTS)?;
        match extension.strip_prefix(CRITICAL).unwrap_or(extension) {
            // An octet string that holds a sequence, which begins with a Boolean.
            [0x04, _, 0x30, _, 0x01, 0x01, rest @ ..] => Some(der.len() - rest.len()),
            _ => None,
        }
    })?;
    let mut copy = der.to_vec();
    let mark = copy.get_mut(position).filter(|mark| **mark == old)?;
    *mark = new;
    Some(copy)
}
