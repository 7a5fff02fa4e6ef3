//! The protocol on the ports of `dLegerPeers`. It is not RocketMQ's DLedger protocol.
//!
//! A connection starts with a [`hello`], which states its purpose: heartbeats, calls, or the log stream. The first two
//! consist of frames: a length (u32, big-endian) and that many bytes of JSON. TLS, if used, precedes the hello.

pub(crate) mod hello;

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// The largest frame carries a member's saved state, a few KiB.
const FRAME_BYTES_MAX: u32 = 128 << 10;

pub(crate) async fn write_frame(to: &mut (impl AsyncWrite + Unpin), content: &[u8]) -> io::Result<()> {
    let len = (content.len() as u32).to_be_bytes();
    to.write_all(&[&len, content].concat()).await
}

pub(crate) async fn read_frame(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let len = from.read_u32().await?;
    if len > FRAME_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidData, format!("frame too large: {len} bytes")));
    }

    let mut content = vec![0; len as usize];
    from.read_exact(&mut content).await?;
    Ok(content)
}
