//! Mutual authentication of master and slave with `haSharedSecret`.
//!
//! Before any other data, each side proves that it knows the secret with an HMAC over both sides' nonces. RocketMQ has
//! no such exchange, so the secret must be empty if a peer is a Java broker.
//!
//! ```text
//! slave   "RaptorHA" with its first bit set (8), nonce (16)
//! master  nonce (16), HMAC-SHA256 of "master", the slave's nonce, the master's nonce (32)
//! slave   HMAC-SHA256 of "slave", the slave's nonce, the master's nonce (32)
//! ```

use std::io;

use raptormq_controller::Connection;
use ring::hmac::{self, HMAC_SHA256, Key};
use ring::rand::{SecureRandom as _, SystemRandom};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// The first bytes from a slave that has a secret. They are negative, so they cannot be mistaken for a report.
const GREETING: i64 = i64::from_be_bytes(*b"RaptorHA") | i64::MIN;
pub(crate) const RANDOM_BYTES: usize = 16;
const TAG_BYTES: usize = 32;

/// The secret, as an HMAC key.
#[derive(Clone)]
pub(crate) struct Secret(pub(crate) Key);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret")
    }
}

/// Why the peer could not be authenticated.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AuthError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("authentication failed: its haSharedSecret is missing or different")]
    Wrong,
}

/// Whether these eight bytes are the greeting of a slave that has a secret, rather than a report.
pub(crate) fn is_greeting(report: i64) -> bool {
    report == GREETING
}

impl Secret {
    /// Returns `None` for an empty secret.
    pub(crate) fn new(text: &str) -> Option<Secret> {
        if text.is_empty() {
            return None;
        }
        Some(Secret(Key::new(HMAC_SHA256, text.as_bytes())))
    }

    fn signed_content(role: &str, slave_nonce: &[u8], master_nonce: &[u8]) -> Vec<u8> {
        [role.as_bytes(), slave_nonce, master_nonce].concat()
    }

    /// The master's side of the exchange.
    pub(crate) async fn authenticate_slave(&self, stream: &mut dyn Connection) -> Result<(), AuthError> {
        if stream.read_i64().await? != GREETING {
            return Err(AuthError::Wrong);
        }
        let mut slave_nonce = [0; RANDOM_BYTES];
        stream.read_exact(&mut slave_nonce).await?;

        let master_nonce = random()?;
        let tag = hmac::sign(&self.0, &Secret::signed_content("master", &slave_nonce, &master_nonce));
        stream.write_all(&[&master_nonce, tag.as_ref()].concat()).await?;

        let mut response = [0; TAG_BYTES];
        stream.read_exact(&mut response).await?;
        let content = Secret::signed_content("slave", &slave_nonce, &master_nonce);
        hmac::verify(&self.0, &content, &response).map_err(|_| AuthError::Wrong)
    }

    /// The slave's side of the exchange. The master may prove this secret or `alternate`, and the slave then proves the
    /// same secret.
    pub(crate) async fn authenticate_master(
        &self,
        alternate: Option<Secret>,
        stream: &mut dyn Connection,
    ) -> Result<(), AuthError> {
        let slave_nonce = random()?;
        stream.write_all(&[&GREETING.to_be_bytes()[..], &slave_nonce].concat()).await?;

        let mut master_nonce = [0; RANDOM_BYTES];
        let mut response = [0; TAG_BYTES];
        stream.read_exact(&mut master_nonce).await?;
        stream.read_exact(&mut response).await?;

        let content = Secret::signed_content("master", &slave_nonce, &master_nonce);
        let is_proved = |secret: &Secret| hmac::verify(&secret.0, &content, &response).is_ok();
        let proved = if is_proved(self) {
            self
        } else if let Some(alternate) = &alternate
            && is_proved(alternate)
        {
            alternate
        } else {
            return Err(AuthError::Wrong);
        };

        let tag = hmac::sign(&proved.0, &Secret::signed_content("slave", &slave_nonce, &master_nonce));
        Ok(stream.write_all(tag.as_ref()).await?)
    }
}

pub(crate) fn random() -> io::Result<[u8; RANDOM_BYTES]> {
    let mut bytes = [0; RANDOM_BYTES];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| io::Error::other("the system's random number generator failed"))?;
    Ok(bytes)
}
