//! Signs the parts of the log that are sent outside a replication stream.

use ring::hmac;

use crate::secret::Secret;

/// The length of the signature that [`sign`] returns.
pub const SIGNATURE_BYTES: usize = 32;

/// Signs a part of the log. Without a secret, the signature is all zeros.
pub fn sign(secret: &str, broker_name: &str, bytes: &[u8]) -> Vec<u8> {
    let Some(Secret(key)) = Secret::new(secret) else { return vec![0; SIGNATURE_BYTES] };
    hmac::sign(&key, &signed_content(broker_name, bytes)).as_ref().to_vec()
}

/// Whether the signature was made with this secret, which must not be empty.
pub fn verify(secret: &str, broker_name: &str, bytes: &[u8], signature: &[u8]) -> bool {
    let Some(Secret(key)) = Secret::new(secret) else { return false };
    hmac::verify(&key, &signed_content(broker_name, bytes), signature).is_ok()
}

/// The prefix differs from the handshake's prefixes, so that these signatures are not valid in a handshake.
fn signed_content(broker_name: &str, bytes: &[u8]) -> Vec<u8> {
    [b"log ", broker_name.as_bytes(), b"\0", bytes].concat()
}
