//! Signatures that a name server can verify without knowing a password.
//!
//! The brokers of a group derive one Ed25519 key from their inner credentials and their broker name. A request has the
//! public key, its time, and a signature of the code, the header and the body. A broker whose credentials have an old
//! secret signs with that key too, because name servers may know only that one.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::command::Command;
use ring::digest::{Context, Digest, SHA256, digest};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};

use crate::age;
use crate::authority::is_signature_field;
use crate::signature::{Credentials, Field, Secret, sorted};

/// The header field. Its value is `KEY TIME_MS SIGNATURE`, followed by `KEY SIGNATURE` for an old secret.
const FIELD: &str = "groupSignature";
/// No signed content begins like this, because header values are UTF-8.
const PREFIX: &[u8] = b"\xffRaptorMQ-group-key-1";

/// The field in which a name server names the sender's addresses, as `peer,client`, when it asks a broker whether it
/// knows the signer of a registration.
pub const SENDER_FIELD: &str = "registrationSender";

/// The private key of a broker group.
pub struct GroupKey {
    current: Ed25519KeyPair,
    old: Option<Ed25519KeyPair>,
}

/// The public keys that have signed a request.
#[derive(Clone, Copy)]
pub struct GroupSigner<'r> {
    /// The key of the signer's password.
    pub key: &'r str,
    /// The key of the password that it has replaced.
    pub old_key: Option<&'r str>,
}

impl GroupKey {
    /// Derives the key.
    pub fn new(credentials: &Credentials, broker_name: &str) -> GroupKey {
        let old = credentials.old_secret().map(|secret| derive(secret, broker_name));
        GroupKey { current: derive(credentials.secret(), broker_name), old }
    }

    /// The header field to add to a request.
    pub fn sign<'f>(
        &self,
        code: RequestCode,
        fields: impl Iterator<Item = (&'f str, &'f str)>,
        body: &[u8],
    ) -> (&'static str, String) {
        let time_ms = age::now_ms();
        let content = content(code.0, time_ms, fields, body);
        let public_key = |pair: &Ed25519KeyPair| STANDARD_NO_PAD.encode(pair.public_key());
        let signature = |pair: &Ed25519KeyPair| STANDARD_NO_PAD.encode(pair.sign(content.as_ref()));

        let mut parts = vec![public_key(&self.current), time_ms.to_string(), signature(&self.current)];
        if let Some(old) = &self.old {
            parts.extend([public_key(old), signature(old)]);
        }
        (FIELD, parts.join(" "))
    }

    /// Who has signed a request, if the signature is valid and has not expired.
    pub fn signer_of<'r>(request: &Command<'r>) -> Option<GroupSigner<'r>> {
        let mut parts = request.fields.get(FIELD)?.split(' ');
        let key = parts.next()?;
        let time_ms = parts.next()?.parse().ok()?;
        let signature = parts.next()?;
        age::check(time_ms).ok()?;

        let content = content(request.code, time_ms, request.fields.iter(), request.body);
        if !has_signed(key, signature, &content) {
            return None;
        }

        let old_key = match (parts.next(), parts.next()) {
            (Some(old_key), Some(signature)) if has_signed(old_key, signature, &content) => Some(old_key),
            _ => None,
        };
        Some(GroupSigner { key, old_key })
    }
}

fn derive(secret: &Secret, broker_name: &str) -> Ed25519KeyPair {
    let seed = digest(&SHA256, &secret.mac([PREFIX, broker_name.as_bytes()].into_iter()));
    Ed25519KeyPair::from_seed_unchecked(seed.as_ref()).expect("SHA-256 is as long as a seed")
}

fn has_signed(key: &str, signature: &str, content: &Digest) -> bool {
    let Ok(key) = STANDARD_NO_PAD.decode(key) else { return false };
    let Ok(signature) = STANDARD_NO_PAD.decode(signature) else { return false };
    UnparsedPublicKey::new(&ED25519, key).verify(content.as_ref(), &signature).is_ok()
}

fn content<'f>(code: i32, time_ms: i64, fields: impl Iterator<Item = Field<'f>>, body: &[u8]) -> Digest {
    let mut context = Context::new(&SHA256);
    let mut add = |bytes: &[u8]| {
        context.update(&(bytes.len() as u64).to_be_bytes());
        context.update(bytes);
    };

    add(&code.to_be_bytes());
    add(&time_ms.to_be_bytes());
    // The binary encoding of a header drops empty values.
    for (key, value) in sorted(fields.filter(|(key, _)| *key != FIELD && !is_signature_field(key))) {
        if !value.is_empty() {
            add(key.as_bytes());
            add(value.as_bytes());
        }
    }
    add(body);
    context.finish()
}
