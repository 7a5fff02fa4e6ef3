//! Closes the port of a master that has access control, but no `haSharedSecret`.
//!
//! ```text
//! slave   "RaptorPW" with its first bit set (8)
//! master  nonce (16)
//! slave   length (2), proof of its inner credentials for the greeting and the nonce
//! ```
//!
//! The usual stream follows. RocketMQ would read these bytes as acknowledgements, so a slave sends them only to a master
//! that has [announced](Host::master_takes_proof) the exchange. A slave that sends no valid proof is known by its address.

use std::io;
use std::net::IpAddr;

use raptormq_controller::{Connection, Passwords};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::master::Disconnect;
use crate::rejections::Rejection;
use crate::{Host, secret};

/// Negative, so that it cannot be mistaken for a report.
const GREETING: i64 = i64::from_be_bytes(*b"RaptorPW") | i64::MIN;

/// The master's side. Returns the first eight bytes of the usual stream.
pub(crate) async fn admit(
    host: &impl Host,
    passwords: &dyn Passwords,
    stream: &mut dyn Connection,
    ip: IpAddr,
) -> Result<i64, Disconnect> {
    let mut head = stream.read_i64().await?;
    if secret::is_greeting(head) {
        return Err(Rejection::ExpectsSecret.into());
    }

    let mut has_proof = false;
    if head == GREETING {
        let nonce = secret::random()?;
        stream.write_all(&nonce).await?;
        let mut proof = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut proof).await?;
        has_proof = passwords.accepts(&challenge(&nonce), &proof);
        head = stream.read_i64().await?;
    }

    if has_proof || host.is_member_without_proof(ip).await { Ok(head) } else { Err(Rejection::Unproven.into()) }
}

/// The slave's side.
pub(crate) async fn send(passwords: &dyn Passwords, stream: &mut dyn Connection) -> io::Result<()> {
    stream.write_i64(GREETING).await?;
    let mut nonce = [0; secret::RANDOM_BYTES];
    stream.read_exact(&mut nonce).await?;

    let proof = passwords.prove(&challenge(&nonce));
    let len = u16::try_from(proof.len()).map_err(io::Error::other)?;
    stream.write_all(&[&len.to_be_bytes()[..], &proof].concat()).await
}

fn challenge(nonce: &[u8]) -> Vec<u8> {
    [&GREETING.to_be_bytes()[..], nonce].concat()
}
