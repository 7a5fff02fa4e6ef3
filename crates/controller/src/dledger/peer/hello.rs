//! The handshake of a peer connection: both sides identify themselves and compare their configurations.
//!
//! ```text
//! each side, at once    "RaptorG1" (8), a frame with its Hello
//! with haSharedSecret   a frame with the HMAC-SHA256 of its own Hello and the other's
//! with two challenges   from the side that has dialled, a frame with its proof for the two Hellos
//! ```

use std::io;

use ring::hmac::{self, HMAC_SHA256, Key};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::{read_frame, write_frame};
use crate::{MemberId, Options, Passwords};

/// A Java broker starts with a frame length, whose first byte is 0, so it never sends this. The digit is the version.
const MAGIC: [u8; 8] = *b"RaptorG1";

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Purpose {
    /// The accepting side sends its status after each change, and empty frames in between.
    Heartbeats,
    /// The connecting side sends requests, one at a time, and gets a response to each.
    Calls,
    /// The host's log stream.
    Log,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub group: String,
    pub broker_name: String,
    peers: String,
    pub id: MemberId,
    /// The member that the sender has dialled, and the purpose. `None` from the accepting side.
    pub wants: Option<(MemberId, Purpose)>,
    /// Present if the sender has a secret.
    nonce: Option<[u8; 16]>,
    /// `mappedFileSizeCommitLog`; `None` from an earlier release.
    log_file_bytes: Option<u64>,
    /// Present if the sender has no secret, but [`Passwords`]. Releases before 2.0.0 ignore it.
    #[serde(skip_serializing_if = "Option::is_none")]
    challenge: Option<[u8; 16]>,
    /// Whether the sender has dialled, and proved its inner credentials.
    #[serde(skip)]
    pub has_proof: bool,
}

/// Why a peer is rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Rejection {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(
        "it does not speak RaptorMQ's peer protocol; check the address, and that no member is a Java broker: all members \
         of a group must be the same program. A member with haTlsMode=enforcing also closes connections without TLS"
    )]
    Foreign,
    #[error("{0}")]
    Tls(io::Error),
    #[error("authentication failed: its haSharedSecret differs from this broker's; set the same value on all members")]
    Secret,
    #[error(
        "authentication failed: its innerClientAuthenticationCredentials are not a Super user's or this broker's. A member \
         that cannot prove any must connect from its address in dLegerPeers"
    )]
    Unproven,
    #[error("it has dLegerGroup={theirs}, but this broker has dLegerGroup={ours}; correct dLegerGroup or dLegerPeers")]
    OtherGroup { theirs: String, ours: String },
    #[error("it has {key}={theirs}, but this broker has {key}={ours}; set the same value on all members")]
    Differs { key: &'static str, theirs: String, ours: String },
    #[error("the broker at the address of {dialled} has dLegerSelfId={found}; give each member the id of its address")]
    Misplaced { dialled: String, found: String },
    #[error(
        "its store is from another group with the same name, so nothing is replicated; decide whose messages to keep, \
         and empty the other stores"
    )]
    OtherHistory,
}

impl Rejection {
    /// Classifies an error of [`crate::Tls`].
    pub(crate) fn from_tls_error(error: io::Error) -> Rejection {
        match error.kind() {
            io::ErrorKind::InvalidData => Rejection::Tls(error),
            // Treated like a connection that is closed before it sends a hello.
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => Rejection::Foreign,
            _ => Rejection::Io(error),
        }
    }
}

/// Exchanges hellos, and returns the peer's if it is a member of the same group.
pub(crate) async fn exchange(
    options: &Options,
    passwords: Option<&dyn Passwords>,
    log_file_bytes: Option<u64>,
    connection: &mut (impl AsyncRead + AsyncWrite + Unpin),
    wants: Option<(MemberId, Purpose)>,
) -> Result<Hello, Rejection> {
    let Options { group, broker_name, secret, .. } = options;
    let nonce = if secret.is_empty() { None } else { Some(random()?) };
    let challenge = if secret.is_empty() && passwords.is_some() { Some(random()?) } else { None };
    let ours = Hello {
        group: group.name.clone(),
        broker_name: broker_name.clone(),
        peers: group.list(),
        id: group.me,
        wants,
        nonce,
        log_file_bytes,
        challenge,
        has_proof: false,
    };

    let sent = serde_json::to_vec(&ours).map_err(io::Error::from)?;
    let mut greeting = MAGIC.to_vec();
    write_frame(&mut greeting, &sent).await?;
    connection.write_all(&greeting).await?;
    let (mut theirs, received) = read(connection).await?;

    // Exactly one side has dialled, so neither a hello nor its signature can be replayed to its sender.
    let (dialled, found) = match (ours.wants, theirs.wants) {
        (Some((dialled, _)), None) => (dialled, theirs.id),
        (None, Some((dialled, _))) => (dialled, ours.id),
        _ => return Err(Rejection::Foreign),
    };

    if nonce.is_some() != theirs.nonce.is_some() {
        return Err(Rejection::Secret);
    }
    if nonce.is_some() {
        authenticate(connection, secret, &sent, &received).await?;
    }
    if let Some(passwords) = passwords
        && challenge.is_some()
        && theirs.challenge.is_some()
    {
        if wants.is_some() {
            write_frame(connection, &passwords.prove(&[&sent[..], &received].concat())).await?;
        } else {
            theirs.has_proof = passwords.accepts(&[&received[..], &sent].concat(), &read_frame(connection).await?);
        }
    }

    compare_settings(ours, &theirs)?;
    if dialled != found {
        return Err(Rejection::Misplaced { dialled: group.name_of(dialled), found: group.name_of(found) });
    }
    if group.others().all(|peer| peer.id != theirs.id) {
        return Err(Rejection::Foreign);
    }
    Ok(theirs)
}

/// Exchanges signatures of the two hellos, which proves that both sides have the same secret.
async fn authenticate(
    connection: &mut (impl AsyncRead + AsyncWrite + Unpin),
    secret: &str,
    sent: &[u8],
    received: &[u8],
) -> Result<(), Rejection> {
    let key = Key::new(HMAC_SHA256, secret.as_bytes());
    let our_tag = hmac::sign(&key, &[sent, received].concat());
    write_frame(connection, our_tag.as_ref()).await?;

    let their_tag = read_frame(connection).await?;
    hmac::verify(&key, &[received, sent].concat(), &their_tag).map_err(|_| Rejection::Secret)
}

/// Checks the settings that must be the same on all members.
fn compare_settings(ours: Hello, theirs: &Hello) -> Result<(), Rejection> {
    if theirs.group != ours.group {
        return Err(Rejection::OtherGroup { theirs: escaped(&theirs.group), ours: ours.group });
    }
    if theirs.peers != ours.peers {
        return Err(Rejection::Differs { key: "dLegerPeers", theirs: escaped(&theirs.peers), ours: ours.peers });
    }
    if let Some(theirs) = theirs.log_file_bytes
        && let Some(ours) = ours.log_file_bytes
        && theirs != ours
    {
        return Err(Rejection::Differs {
            key: "mappedFileSizeCommitLog",
            theirs: theirs.to_string(),
            ours: ours.to_string(),
        });
    }
    Ok(())
}

/// Reads the other side's hello. Also returns its bytes, which the signatures cover.
pub(crate) async fn read(connection: &mut (impl AsyncRead + Unpin)) -> Result<(Hello, Vec<u8>), Rejection> {
    if !connection.read_u64().await.is_ok_and(|magic| magic.to_be_bytes() == MAGIC) {
        return Err(Rejection::Foreign);
    }

    let bytes = read_frame(connection).await?;
    let hello = serde_json::from_slice(&bytes).map_err(|_| Rejection::Foreign)?;
    Ok((hello, bytes))
}

pub(crate) fn random<const N: usize>() -> io::Result<[u8; N]> {
    use ring::rand::{SecureRandom as _, SystemRandom};
    let mut bytes = [0; N];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| io::Error::other("the system's random number generator failed"))?;
    Ok(bytes)
}

/// Escapes and shortens untrusted text for a log line.
pub(crate) fn escaped(text: &str) -> String {
    const CHARS_MAX: usize = 2000;
    text.escape_debug().take(CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Group;

    const HELLO: &[u8] = br#"{"group":"g","broker_name":"b","peers":"n0-a:1;n1-a:2","id":1,"wants":[0,"Log"]}"#;

    async fn greeted_by(bytes: &[u8]) -> Result<Hello, Rejection> {
        let options = Options {
            group: Group::parse("g", "n0-a:1;n1-a:2", "n0", "").unwrap(),
            broker_name: "b".into(),
            broker_address: String::new(),
            secret: String::new(),
            resolve: |_| unreachable!(),
        };
        exchange(&options, None, Some(4096), &mut tokio::io::join(bytes, tokio::io::sink()), None).await
    }

    #[tokio::test]
    async fn a_truncated_or_corrupt_hello_is_rejected() {
        let bytes = [b"RaptorG1\0\0\0", &[HELLO.len() as u8][..], HELLO].concat();
        assert_eq!(greeted_by(&bytes).await.unwrap().wants, Some((0, Purpose::Log)));
        let name_at = bytes.windows(3).position(|text| text == br#""b""#).unwrap() + 1;
        for at in 0..bytes.len() {
            assert!(greeted_by(&bytes[..at]).await.is_err());
            for bit in 0..8 {
                let mut changed = bytes.clone();
                changed[at] ^= 1 << bit;
                // Members may have different broker names.
                let is_valid = at == name_at && changed[at].is_ascii() && changed[at] != b'"';
                assert_eq!(greeted_by(&changed).await.is_ok(), is_valid, "byte {at}, bit {bit}");
            }
        }
    }
}
