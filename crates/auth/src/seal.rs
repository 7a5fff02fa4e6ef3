//! Sealed responses: users, policies and settings, encrypted for the signer of a bound request.
//!
//! A binding names a replica group, and anybody who can write to the name servers can register under that name and pass
//! a request on to a real member. That peer can neither read nor change a sealed response.

use std::fmt;

use raptormq_protocol::code::RequestCode;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom as _, SystemRandom};

use crate::signature::Secret;

/// A sealed body is this, a random nonce, and the ciphertext with its tag. It is also the start of what the key is
/// derived from: no signed content begins like this, because header values are UTF-8.
const PREFIX: &[u8] = b"\xffRaptorMQ-sealed-1";

/// Encrypts the body of the response to one request. The default leaves it as it is.
#[derive(Default)]
pub struct Seal(Option<Box<LessSafeKey>>);

impl Seal {
    pub(crate) fn new(secret: &Secret, binding: &str) -> Seal {
        let material = digest(&SHA256, &secret.mac([PREFIX, binding.as_bytes()].into_iter()));
        let key = UnboundKey::new(&CHACHA20_POLY1305, material.as_ref()).expect("SHA-256 is as long as the key");
        Seal(Some(Box::new(LessSafeKey::new(key))))
    }

    /// The body to send.
    ///
    /// # Panics
    /// The system provides no random numbers.
    pub fn apply(&self, mut body: Vec<u8>) -> Vec<u8> {
        let Some(key) = &self.0 else { return body };
        let nonce = random::<NONCE_LEN>();
        key.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut body)
            .expect("a body is shorter than 256 GiB");
        [PREFIX, &nonce, &body].concat()
    }

    /// The plain body, if `body` was sealed with this key.
    pub(crate) fn open(&self, body: &[u8]) -> Option<Vec<u8>> {
        let (nonce, ciphertext) = body.strip_prefix(PREFIX)?.split_first_chunk()?;
        let (nonce, mut plain) = (Nonce::assume_unique_for_key(*nonce), ciphertext.to_vec());
        let length = self.0.as_ref()?.open_in_place(nonce, Aad::empty(), &mut plain).ok()?.len();
        plain.truncate(length);
        Some(plain)
    }
}

impl fmt::Debug for Seal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Seal").finish_non_exhaustive()
    }
}

pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("the system provides random numbers");
    bytes
}

/// Whether the response to a bound request with this code is sealed.
pub(crate) fn applies_to(code: RequestCode) -> bool {
    matches!(
        code,
        RequestCode::GET_BROKER_CONFIG
            | RequestCode::GET_BROKER_CLUSTER_ACL_CONFIG
            | RequestCode::AUTH_GET_USER
            | RequestCode::AUTH_LIST_USER
            | RequestCode::AUTH_GET_ACL
            | RequestCode::AUTH_LIST_ACL
    )
}
