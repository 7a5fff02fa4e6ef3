//! Signatures: Base64 of the HMAC-SHA1 of all header values in the order of their keys, then the body. A gRPC call
//! signs only its date, and encodes the HMAC in hex.
//!
//! Name servers and controllers have their passwords in files, which are replaced one at a time. While [`Credentials`]
//! have an old secret, their requests to those servers are therefore signed with both secrets. Only a verifier heeds the
//! old secret's end: a server whose file was skipped knows no other secret, and accepts that one from anybody.
//!
//! [`binding`] ties a signature to one request code and one receiver. Java: `acl/common/{AclSigner,AclUtils}.java`.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit as _, Mac as _};
use raptormq_config::AuthConfig;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::command::Command;
use raptormq_protocol::json;
use sha1::Sha1;
use smallvec::SmallVec;
use subtle::ConstantTimeEq as _;

use crate::age;
use crate::binding::{self, BOUND, Receiver};
use crate::error::AccessError;
use crate::rules::Rules;
use crate::seal::{self, Seal};
use crate::users::Users;

/// The header field that names the account.
pub(crate) const ACCESS_KEY: &str = "AccessKey";
/// The header field with the signature.
pub(crate) const SIGNATURE: &str = "Signature";
/// The header field with a second signature, by the new secret of a rotation. Its value is `SIGNATURE BINDING`.
pub(crate) const NEW_SIGNATURE: &str = "NewSignature";
/// A header field that clients up to 4.9.3 add after signing; later ones sign it. Java: `MixAll.UNIQUE_MSG_QUERY_FLAG`.
const UNIQUE_KEY_QUERY: &str = "_UNIQUE_KEY_QUERY";

/// An HMAC-SHA1.
pub(crate) type Tag = [u8; 20];

/// A header field's key and value.
pub(crate) type Field<'f> = (&'f str, &'f str);

/// The kind of a valid signature.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verified {
    /// RocketMQ's own, which is valid for any request code at any server.
    Unbound,
    Bound,
}

/// Why a signature is not valid.
pub(crate) enum Invalid {
    /// It was not made with this secret.
    Signature,
    /// It was made with this secret, but for another request or at another time, as this text explains.
    Binding(String),
}

/// A secret, as an HMAC key.
#[derive(Clone)]
pub(crate) struct Secret {
    key: Hmac<Sha1>,
}

impl Secret {
    pub(crate) fn new(secret_key: &str) -> Secret {
        Secret { key: Hmac::new_from_slice(secret_key.as_bytes()).expect("HMAC takes a key of any length") }
    }

    /// Keys cannot be compared, but their results can.
    pub(crate) fn is_same(&self, other: &Secret) -> bool {
        self.mac(std::iter::empty()) == other.mac(std::iter::empty())
    }

    pub(crate) fn mac<'c>(&self, content: impl Iterator<Item = &'c [u8]>) -> Tag {
        self.hash(content).finalize().into_bytes().into()
    }

    /// Compares in constant time.
    pub(crate) fn has_signed<'c>(&self, content: impl Iterator<Item = &'c [u8]>, given: &[u8]) -> bool {
        self.hash(content).verify_slice(given).is_ok()
    }

    #[inline]
    fn hash<'c>(&self, content: impl Iterator<Item = &'c [u8]>) -> Hmac<Sha1> {
        let mut state = self.key.clone();
        content.for_each(|piece| state.update(piece));
        state
    }

    /// Verifies the signature of a remoting request, and its binding if it has one. Without `at`, any receiver is
    /// accepted. Takes as long for a wrong signature as for the right one.
    pub(crate) fn verify(&self, request: &Command<'_>, at: Option<Receiver<'_>>) -> Result<Verified, Invalid> {
        let signature = request.fields.get(SIGNATURE).unwrap_or_default();
        match self.verify_fields(signature, &sorted(request.fields.iter()), request, at) {
            Err(Invalid::Signature) if at == Some(Receiver::NameServer) => self.verify_new_signature(request),
            verified => verified,
        }
    }

    /// Verifies [`NEW_SIGNATURE`], which covers the request as it would be with only that signature.
    #[cold]
    fn verify_new_signature(&self, request: &Command<'_>) -> Result<Verified, Invalid> {
        let value = request.fields.get(NEW_SIGNATURE).ok_or(Invalid::Signature)?;
        let (signature, binding) = value.split_once(' ').ok_or(Invalid::Signature)?;
        let others = request.fields.iter().filter(|(key, _)| ![NEW_SIGNATURE, BOUND].contains(key));
        let fields = sorted(others.chain([(BOUND, binding)]));
        match self.verify_fields(signature, &fields, request, Some(Receiver::NameServer))? {
            Verified::Bound => Ok(Verified::Bound),
            Verified::Unbound => Err(Invalid::Signature),
        }
    }

    /// `fields` are sorted, and take the place of the request's.
    #[inline]
    fn verify_fields(
        &self,
        signature: &str,
        fields: &[Field<'_>],
        request: &Command<'_>,
        at: Option<Receiver<'_>>,
    ) -> Result<Verified, Invalid> {
        let mut given = Tag::default();
        let length = STANDARD.decode_slice(signature, &mut given).map_err(|_| Invalid::Signature)?;
        let body = request.body;
        let is_given = |signs_all| self.has_signed(content(fields, signs_all, body), &given[..length]);
        let signs_all = !is_given(false);
        if signs_all && (fields.iter().all(is_always_signed) || !is_given(true)) {
            return Err(Invalid::Signature);
        }
        if !binding::begins(content(fields, signs_all, body)) {
            return Ok(Verified::Unbound);
        }
        binding::verify(request.code, at, fields, body).map(|()| Verified::Bound).map_err(Invalid::Binding)
    }

    /// The binding and the signature of a request with these fields, which are sorted.
    fn sign_bound(&self, code: RequestCode, receiver: Receiver<'_>, fields: &[Field<'_>], body: &[u8]) -> [String; 2] {
        let binding = binding::new(code, receiver, fields, body);
        let tag = self.mac([binding.as_bytes()].into_iter().chain(content(fields, false, body)));
        [binding, STANDARD.encode(tag)]
    }

    /// Verifies the signature of a gRPC call, and its age.
    pub(crate) fn verify_call(&self, call: &GrpcSignature<'_>) -> Result<(), Invalid> {
        let given = from_hex(call.hex).ok_or(Invalid::Signature)?;
        if !self.has_signed([call.date_time.as_bytes()].into_iter(), &given) {
            return Err(Invalid::Signature);
        }
        age::check(call.signed_ms).map_err(Invalid::Binding)
    }
}

/// Accepts both cases. Without an early exit, this compiles to vector instructions.
fn from_hex(text: &str) -> Option<Tag> {
    let digits: &[u8; 2 * size_of::<Tag>()] = text.as_bytes().try_into().ok()?;
    let is_hex = digits.iter().fold(true, |all, digit| all & digit.is_ascii_hexdigit());
    let value = |digit: u8| (digit & 0xF) + 9 * (digit >> 6);
    is_hex.then(|| std::array::from_fn(|at| value(digits[2 * at]) << 4 | value(digits[2 * at + 1])))
}

pub(crate) fn is_always_signed((key, _): &Field<'_>) -> bool {
    *key != UNIQUE_KEY_QUERY
}

/// The fields in signing order. If a key appears twice, the last value wins, as in Java's map.
pub(crate) fn sorted<'f>(fields: impl Iterator<Item = Field<'f>>) -> SmallVec<Field<'f>, 24> {
    let mut fields: SmallVec<Field<'f>, 24> = fields.filter(|(key, _)| *key != SIGNATURE).collect();
    // The first byte mostly decides, which saves a call to compare the texts.
    let order = |(key, _): &Field<'f>| (key.bytes().next(), *key);
    fields.sort_by_key(order);
    fields.dedup_by(|later, kept| {
        let is_duplicate = order(later) == order(kept);
        if is_duplicate {
            kept.1 = later.1;
        }
        is_duplicate
    });
    fields
}

/// What is signed, in pieces. `signs_all` includes [`UNIQUE_KEY_QUERY`].
pub(crate) fn content<'c>(
    fields: &'c [Field<'c>],
    signs_all: bool,
    body: &'c [u8],
) -> impl Iterator<Item = &'c [u8]> + Clone {
    let signed = fields.iter().filter(move |field| signs_all || is_always_signed(field));
    signed.map(|(_, value)| value.as_bytes()).chain([body])
}

/// The parsed headers `authorization` and `x-mq-date-time` of a gRPC call.
#[derive(Default)]
pub(crate) struct GrpcSignature<'h> {
    pub(crate) name: Option<&'h str>,
    hex: &'h str,
    date_time: &'h str,
    signed_ms: i64,
}

impl<'h> GrpcSignature<'h> {
    /// Reads `MQv2-HMAC-SHA1 Credential=NAME[/…], SignedHeaders=x-mq-date-time, Signature=HEX`.
    pub(crate) fn parse(authorization: Option<&'h str>, date_time: Option<&'h str>) -> Result<Self, AccessError> {
        let bad = |text: &str| AccessError::Unauthenticated(text.to_owned());
        let Some(header) = authorization.filter(|header| !header.is_empty()) else { return Ok(Self::default()) };
        let date_time = date_time.filter(|date| !date.is_empty()).ok_or_else(|| bad("datetime is null."))?;
        let signed_ms = age::parse_ms(date_time)
            .ok_or_else(|| bad("x-mq-date-time must be a date such as 20260801T101500Z or 2026-08-01T10:15:00Z."))?;
        let pairs = cut(header, b' ').1.ok_or_else(|| bad("authentication header is incorrect."))?;
        let mut signature = GrpcSignature { date_time, signed_ms, ..Self::default() };
        let mut rest = Some(pairs);
        while let Some(pairs) = rest {
            let pair;
            (pair, rest) = cut(pairs, b',');
            match cut(pair.trim_ascii(), b'=') {
                (_, None) => return Err(bad("authentication keyValues length is incorrect, actual length=1.")),
                ("Credential", Some(path)) => signature.name = Some(cut(path, b'/').0),
                (SIGNATURE, Some(hex)) => signature.hex = hex,
                _ => {}
            }
        }
        Ok(signature)
    }
}

/// The texts before and after the first `separator`, which is ASCII. Several times faster than `str::split_once`.
#[inline]
fn cut(text: &str, separator: u8) -> (&str, Option<&str>) {
    memchr::memchr(separator, text.as_bytes()).map_or((text, None), |at| (&text[..at], Some(&text[at + 1..])))
}

/// Reads the name and secret under these keys from a JSON setting; `None` if it is not set. Errors never quote it.
pub(crate) fn login(setting: &str, keys: [&str; 2]) -> Result<Option<[String; 2]>, String> {
    object_in(setting)?.map(|object| login_of(&object, keys)).transpose()
}

fn object_in(setting: &str) -> Result<Option<serde_json::Value>, String> {
    if setting.trim().is_empty() {
        return Ok(None);
    }
    json::from_slice(setting.trim().as_bytes()).map(Some).map_err(|_| "invalid JSON".to_owned())
}

fn login_of(object: &serde_json::Value, keys: [&str; 2]) -> Result<[String; 2], String> {
    let [name, secret] = keys.map(|key| match &object[key] {
        serde_json::Value::String(text) if !text.is_empty() => Ok(text.clone()),
        serde_json::Value::Number(number) => Ok(number.to_string()),
        _ => Err(format!("{key} is missing or empty")),
    });
    Ok([name?, secret?])
}

/// The keys of `innerClientAuthenticationCredentials`. Java: `acl/common/SessionCredentials.java`.
pub(crate) const INNER_KEYS: [&str; 2] = ["accessKey", "secretKey"];
/// The keys that credentials also have during a rotation: the old secret, and when it ends in the form of RFC 3339.
pub const OLD_SECRET_KEYS: [&str; 2] = ["oldSecretKey", "oldSecretKeyUntil"];

/// An account and its secret, to sign requests with.
#[derive(Clone)]
pub struct Credentials {
    access_key: String,
    secret: Secret,
    old: Option<Box<OldSecret>>,
}

#[derive(Clone)]
struct OldSecret {
    secret: Secret,
    until_ms: i64,
}

impl Credentials {
    /// The account of that name.
    pub fn new(access_key: impl Into<String>, secret_key: &str) -> Credentials {
        Credentials { access_key: access_key.into(), secret: Secret::new(secret_key), old: None }
    }

    fn from_json(object: &serde_json::Value) -> Result<Credentials, String> {
        let [name, secret] = login_of(object, INNER_KEYS)?;
        let credentials = Credentials::new(name, &secret);
        if OLD_SECRET_KEYS.iter().all(|key| object[key].is_null()) {
            return Ok(credentials);
        }

        let [old_secret, until] = login_of(object, OLD_SECRET_KEYS)?;
        let until: jiff::Timestamp =
            until.parse().map_err(|_| "oldSecretKeyUntil must be a time such as 2026-01-31T12:00:00Z")?;
        let old = OldSecret { secret: Secret::new(&old_secret), until_ms: until.as_millisecond() };
        Ok(Credentials { old: Some(Box::new(old)), ..credentials })
    }

    /// Parses `innerClientAuthenticationCredentials`, which sign requests between servers; `None` when it is not set.
    ///
    /// # Errors
    /// What is wrong with the setting.
    pub fn inner(config: &AuthConfig) -> Result<Option<Credentials>, String> {
        object_in(&config.inner_client_authentication_credentials)?.as_ref().map(Credentials::from_json).transpose()
    }

    /// Parses `{"accessKey":"…","secretKey":"…"}` or an array of such objects. A blank setting yields no credentials.
    ///
    /// # Errors
    /// What is wrong with the setting, without quoting it. An empty array is an error.
    pub fn parse_list(setting: &str) -> Result<Vec<Credentials>, String> {
        const EXPECTED: &str = r#"expected {"accessKey":"…","secretKey":"…"} or an array of such objects"#;
        if setting.trim().is_empty() {
            return Ok(Vec::new());
        }
        let parse = Credentials::from_json;
        match &json::from_slice(setting.trim().as_bytes()) {
            Ok(object @ serde_json::Value::Object(_)) => Ok(vec![parse(object)?]),
            Ok(serde_json::Value::Array(list)) if !list.is_empty() => (list.iter().zip(1..))
                .map(|(object, number)| parse(object).map_err(|reason| format!("entry {number}: {reason}")))
                .collect(),
            _ => Err(EXPECTED.to_owned()),
        }
    }

    /// The account's name.
    pub fn access_key(&self) -> &str {
        &self.access_key
    }

    /// The header fields to add to `fields` so that a broker can authenticate the request. This is RocketMQ's
    /// signature, which is valid for any request code at any server; see [`Credentials::sign_bound`].
    pub fn sign<'f>(
        &'f self,
        fields: impl Iterator<Item = (&'f str, &'f str)>,
        body: &[u8],
    ) -> [(&'static str, String); 2] {
        let fields = sorted(fields.chain([(ACCESS_KEY, self.access_key.as_str())]));
        let signature = STANDARD.encode(self.secret.mac(content(&fields, false, body)));
        [(ACCESS_KEY, self.access_key.clone()), (SIGNATURE, signature)]
    }

    /// As [`Credentials::sign`], for a signature that RaptorMQ accepts only for this request code at this receiver.
    /// RocketMQ accepts it as any other. It is invalid if `fields` has a key that sorts before `!Bound`.
    pub fn sign_bound<'f>(
        &'f self,
        code: RequestCode,
        receiver: Receiver<'_>,
        fields: impl Iterator<Item = (&'f str, &'f str)>,
        body: &[u8],
    ) -> Vec<(&'static str, String)> {
        let fields = sorted(fields.filter(|(key, _)| *key != BOUND).chain([(ACCESS_KEY, self.access_key.as_str())]));
        let name = (ACCESS_KEY, self.access_key.clone());
        let [binding, signature] = self.secret.sign_bound(code, receiver, &fields, body);
        let old = if receiver == Receiver::NameServer { self.old_secret() } else { None };
        let Some(old) = old else { return vec![(BOUND, binding), name, (SIGNATURE, signature)] };

        // A server that knows only the old secret signs this field like any other.
        let new_signature = format!("{signature} {binding}");
        let fields = sorted(fields.iter().copied().chain([(NEW_SIGNATURE, new_signature.as_str())]));
        let [binding, signature] = old.sign_bound(code, receiver, &fields, body);
        drop(fields);
        vec![(BOUND, binding), name, (SIGNATURE, signature), (NEW_SIGNATURE, new_signature)]
    }

    /// Whether this account has signed a request that arrives at `receiver`, with or without a binding.
    pub fn has_signed(&self, request: &Command<'_>, receiver: Receiver<'_>) -> bool {
        let has_signed = |secret: &Secret| secret.verify(request, Some(receiver)).is_ok();
        request.fields.get(ACCESS_KEY) == Some(&self.access_key)
            && (has_signed(&self.secret) || self.valid_old_secret().is_some_and(has_signed))
    }

    /// The plain body of a sealed response to a request of [`Credentials::sign_bound`], whose values `field` returns.
    /// `None` if the body was not sealed for this request by a server that knows the secret.
    pub fn unseal<'f>(
        &self,
        code: RequestCode,
        field: impl Fn(&str) -> Option<&'f str>,
        body: &[u8],
    ) -> Option<Vec<u8>> {
        let binding = seal::applies_to(code).then(|| field(BOUND)).flatten()?;
        Seal::new(&self.secret, binding).open(body)
    }

    /// Whether this is the account with that name and secret.
    pub fn matches(&self, access_key: &str, secret_key: &str) -> bool {
        let fingerprint = |secret: &Secret| secret.mac(std::iter::empty());
        let (own, other) = (fingerprint(&self.secret), fingerprint(&Secret::new(secret_key)));
        access_key == self.access_key && bool::from(own.ct_eq(&other))
    }

    /// Whether `users` contains this user with this password, which proves that the table is from the same cluster.
    pub fn is_user_of(&self, users: &Users) -> bool {
        users.has_password(&self.access_key, &self.secret)
    }

    /// Like [`Credentials::is_user_of`], for the accounts of access control 1.0.
    pub fn is_account_of(&self, rules: &Rules) -> bool {
        let mut accounts = rules.configs.iter().filter(|account| account.access_key.as_ref() == Some(&self.access_key));
        accounts.any(|account| account.secret_key.as_ref().is_some_and(|key| self.matches(&self.access_key, key)))
    }

    pub(crate) fn secret(&self) -> &Secret {
        &self.secret
    }

    /// The old secret, even after its end. It is only for signing.
    pub(crate) fn old_secret(&self) -> Option<&Secret> {
        self.old.as_ref().map(|old| &old.secret)
    }

    fn valid_old_secret(&self) -> Option<&Secret> {
        let old = self.old.as_ref()?;
        (age::now_ms() < old.until_ms).then_some(&old.secret)
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("access_key", &self.access_key).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_matches_openssls() {
        // printf 'RocketMQ12body' | openssl dgst -sha1 -hmac 12345678 -binary | base64, with fields b=1, c=2.
        let fields = [("c", "2"), ("b", "1"), (SIGNATURE, "x"), (UNIQUE_KEY_QUERY, "true")];
        let [(_, access_key), (_, signature)] =
            Credentials::new("RocketMQ", "12345678").sign(fields.into_iter(), b"body");
        assert_eq!((access_key.as_str(), signature.as_str()), ("RocketMQ", "ovtiERlqVsqHPObqitk6NVqn23k="));
    }

    #[test]
    fn a_signature_in_hex_has_forty_digits_of_either_case() {
        let text = "0123456789abcdefABCDEF".repeat(2);
        assert_eq!(from_hex(&text[..40]).unwrap()[..11], *b"\x01\x23\x45\x67\x89\xab\xcd\xef\xab\xcd\xef");
        for other in [&text[..38], &text[..42], &text[..40].replace('f', "g"), &text[..40].replace("01", "é")] {
            assert_eq!(from_hex(other), None, "{other}");
        }
    }

    #[test]
    fn the_last_value_of_a_duplicate_key_is_signed() {
        assert_eq!(*sorted([("b", "0"), ("a", "1"), ("a", "2"), ("a", "3")].into_iter()), [("a", "3"), ("b", "0")]);
    }
}
