//! Compressed bodies.
//!
//! The gRPC protocol has a single encoding, GZIP. Some clients treat it as gzip, some as zlib, and some ignore it.
//! Remoting clients read zlib, LZ4 and ZSTD, but not gzip. So gzip is stored as zlib, and gRPC consumers get every body
//! decompressed.

use std::io::Read as _;

use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;
use raptormq_config::ProxyConfig;
use raptormq_grpc::Code;
use raptormq_protocol::message::compress::{self, Compression};

use crate::status::{RpcError, require};

const GZIP_MAGIC: &[u8] = &[0x1F, 0x8B];
/// The level that remoting producers use.
const ZLIB_LEVEL: i32 = 5;

/// The maximum number of bytes that are decompressed for one send, or for one delivered message.
pub(super) fn plain_bytes_max(config: &ProxyConfig) -> usize {
    usize::try_from(config.max_message_size).unwrap_or(0).saturating_mul(4).max(16 << 20)
}

/// Whether a body that is labelled GZIP really is gzip.
pub(super) fn is_gzip(body: &[u8]) -> bool {
    body.starts_with(GZIP_MAGIC)
}

/// Converts a gzip body to zlib. Its decompressed size is subtracted from `budget_bytes`.
pub(super) fn as_zlib(body: Bytes, budget_bytes: &mut usize) -> Result<Bytes, RpcError> {
    let corrupt = |reason| RpcError::new(Code::MessageCorrupted, format!("the body is not valid gzip: {reason}"));
    let plain = gunzip(&body, *budget_bytes).map_err(|error| corrupt(error.to_string()))?;
    require!(
        plain.len() <= *budget_bytes,
        Code::MessageBodyTooLarge,
        "the decompressed body exceeds {budget_bytes} bytes"
    );
    *budget_bytes -= plain.len();
    Ok(compress::compress(Compression::Zlib, ZLIB_LEVEL, &plain).map_err(|error| corrupt(error.to_string()))?.into())
}

/// Decompresses a stored body. Returns `None` if it is not compressed, is corrupt, or would be too large.
pub(super) fn plain(body: &[u8], sys_flag: i32, bytes_max: usize) -> Option<Vec<u8>> {
    match Compression::of(sys_flag).ok()?? {
        // RocketMQ's proxy stores gzip with the zlib flag.
        Compression::Zlib if is_gzip(body) => gunzip(body, bytes_max).ok().filter(|plain| plain.len() <= bytes_max),
        compression => compress::decompress(compression, body, bytes_max).ok(),
    }
}

/// Reads at most one byte more than the limit.
fn gunzip(body: &[u8], bytes_max: usize) -> std::io::Result<Vec<u8>> {
    let mut plain = Vec::new();
    MultiGzDecoder::new(body).take((bytes_max as u64).saturating_add(1)).read_to_end(&mut plain)?;
    Ok(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bodies_of_a_send_share_one_limit() {
        let mut gzip = Vec::new();
        flate2::read::GzEncoder::new(&[7; 600][..], flate2::Compression::fast()).read_to_end(&mut gzip).unwrap();
        assert_eq!([600, 599].map(|max| plain(&gzip, 1, max)), [Some(vec![7; 600]), None]);
        let mut budget_bytes = 1000;
        as_zlib(gzip.clone().into(), &mut budget_bytes).unwrap();
        assert_eq!(as_zlib(gzip.into(), &mut budget_bytes).unwrap_err().code, Code::MessageBodyTooLarge);
    }
}
