//! How a broker proves to another broker of its group that it has valid inner credentials.
//!
//! A proof is the HMAC of a challenge, followed by the account's name. The verifier looks that account up, so the brokers
//! of a group need not use the same one, and can change it one at a time. Only the side that connects sends a proof:
//! otherwise anybody could collect one, and guess the password offline.

use crate::control::AccessControl;
use crate::sample::is_sample;
use crate::signature::{Secret, Tag};

/// No signed content begins like this, because header values are UTF-8.
const PREFIX: &[u8] = b"\xffRaptorMQ-replica-1";

impl AccessControl {
    /// This broker's proof. It is empty without inner credentials.
    pub fn prove_replica(&self, challenge: &[u8]) -> Vec<u8> {
        let Some(inner) = &self.inner else { return Vec::new() };
        [&inner.secret().mac([PREFIX, challenge].into_iter()), inner.access_key().as_bytes()].concat()
    }

    /// Whether the proof was made with this broker's inner credentials, or with an administrator's.
    pub fn is_replica_proof(&self, challenge: &[u8], proof: &[u8]) -> bool {
        let Some((tag, name)) = proof.split_at_checked(size_of::<Tag>()) else { return false };
        let Ok(name) = std::str::from_utf8(name) else { return false };

        let inner = self.inner.as_ref().filter(|inner| inner.access_key() == name).map(|inner| inner.secret().clone());
        let mut secrets = inner.into_iter().chain(self.administrator_secrets(name));
        secrets.any(|secret| !is_sample(name, &secret) && secret.has_signed([PREFIX, challenge].into_iter(), tag))
    }

    /// Whether every broker that has the same users or accounts accepts this broker's proofs.
    pub fn has_valid_proof(&self) -> bool {
        let Some(inner) = &self.inner else { return false };
        let name = inner.access_key();
        self.administrator_secrets(name).iter().any(|secret| secret.is_same(inner.secret()) && !is_sample(name, secret))
    }

    fn administrator_secrets(&self, name: &str) -> Vec<Secret> {
        if let Some(plain) = &self.plain {
            let rules = plain.rules();
            let administrator = rules.account(name).ok().filter(|account| account.is_admin());
            return Vec::from_iter(administrator.map(|account| account.secret.clone()));
        }

        match self.users_in_force().and_then(|users| users.enabled(name).ok()) {
            Some(user) if user.is_super() => user.secrets().cloned().collect(),
            _ => Vec::new(),
        }
    }
}
