//! Signatures that a name server can verify without knowing a password.
//!
//! The brokers of a group derive one Ed25519 key from their inner credentials and their broker name. A request has the
//! public key, its time, and a signature of the code, the header and the body.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::command::Command;
use ring::digest::{Context, Digest, SHA256, digest};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};

use crate::age;
use crate::authority::is_signature_field;
use crate::signature::{Credentials, Field, sorted};

/// The header field. Its value is `KEY TIME_MS SIGNATURE`.
const FIELD: &str = "groupSignature";
/// No signed content begins like this, because header values are UTF-8.
const PREFIX: &[u8] = b"\xffRaptorMQ-group-key-1";

/// The field in which a name server names the sender's addresses, as `peer,client`, when it asks a broker whether it
/// knows the signer of a registration.
pub const SENDER_FIELD: &str = "registrationSender";

/// The private key of a broker group.
pub struct GroupKey(Ed25519KeyPair);

impl GroupKey {
    /// Derives the key.
    ///
    /// # Panics
    /// Never: the seed has the right length.
    pub fn new(credentials: &Credentials, broker_name: &str) -> GroupKey {
        let seed = digest(&SHA256, &credentials.secret().mac([PREFIX, broker_name.as_bytes()].into_iter()));
        GroupKey(Ed25519KeyPair::from_seed_unchecked(seed.as_ref()).expect("SHA-256 is as long as a seed"))
    }

    /// The header field to add to a request.
    pub fn sign<'f>(
        &self,
        code: RequestCode,
        fields: impl Iterator<Item = (&'f str, &'f str)>,
        body: &[u8],
    ) -> (&'static str, String) {
        let time_ms = age::now_ms();
        let signature = STANDARD_NO_PAD.encode(self.0.sign(content(code.0, time_ms, fields, body).as_ref()));
        (FIELD, format!("{} {time_ms} {signature}", STANDARD_NO_PAD.encode(self.0.public_key())))
    }

    /// The public key that has signed a request, if the signature is valid and has not expired.
    pub fn signer_of<'r>(request: &Command<'r>) -> Option<&'r str> {
        let mut parts = request.fields.get(FIELD)?.split(' ');
        let key = parts.next()?;
        let time_ms = parts.next()?.parse().ok()?;
        let signature = STANDARD_NO_PAD.decode(parts.next()?).ok()?;
        age::check(time_ms).ok()?;

        let content = content(request.code, time_ms, request.fields.iter(), request.body);
        let public = UnparsedPublicKey::new(&ED25519, STANDARD_NO_PAD.decode(key).ok()?);
        public.verify(content.as_ref(), &signature).is_ok().then_some(key)
    }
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
