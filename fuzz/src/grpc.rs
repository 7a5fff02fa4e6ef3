//! The path of a gRPC request, apart from `h2`: the rewriting of its headers, decompression, and decoding.

#[path = "../../crates/proxy/src/ports/authority.rs"]
mod authority;
#[path = "../../crates/proxy/src/ports/decode.rs"]
mod decode;
#[expect(dead_code, reason = "only the proxy's socket looks for resets")]
#[path = "../../crates/proxy/src/ports/frames.rs"]
mod frames;

use bytes::Bytes;
use raptormq_grpc as pb;

use self::authority::AuthorityRewriter;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// A HEADERS frame with an invalid authority, after which the rewriter stays.
const FIRST_REQUEST: &[u8] = b"\0\0\x05\x01\x04\0\0\0\x01\x01\x03:::";
const PLAIN_BYTES_MAX: usize = 64 << 10;

/// Runs the target on one input, which is read as frames, as gzip and as each request with a list.
pub fn grpc(data: &[u8]) {
    rewrite(data);
    let message = decode::decompress(data, PLAIN_BYTES_MAX).unwrap_or_else(|_| Bytes::copy_from_slice(data));
    decode_as("SendMessageRequest", &message, |request: &pb::SendMessageRequest| {
        let keys = |message: &pb::Message| message.system_properties.as_ref().map_or(0, |system| system.keys.len());
        request.messages.iter().map(|message| 1 + message.user_properties.len() + keys(message)).sum()
    });
    decode_as("AckMessageRequest", &message, |request: &pb::AckMessageRequest| request.entries.len());
    decode_as("QueryRouteRequest", &message, |request: &pb::QueryRouteRequest| {
        request.endpoints.as_ref().map_or(0, |endpoints| endpoints.addresses.len())
    });
}

/// The result must not depend on how the bytes arrive.
fn rewrite(frames: &[u8]) {
    let _ = AuthorityRewriter::new().rewrite(&mut [PREFACE, frames].concat());
    let rewritten = |read_bytes: usize| {
        let (mut rewriter, mut bytes) = (AuthorityRewriter::new(), [PREFACE, FIRST_REQUEST, frames].concat());
        assert!(bytes.chunks_mut(read_bytes).all(|read| rewriter.rewrite(read).is_continue()));
        bytes
    };
    assert_eq!(rewritten(usize::MAX), rewritten(1 + frames.len() % 7));
}

/// No more entries may be decoded than were counted.
fn decode_as<M: prost::Message + Default + 'static>(name: &str, message: &Bytes, entries: fn(&M) -> usize) {
    let counted = pb::count_entries(name, message, usize::MAX);
    assert!(counted.is_ok() || message.len() <= decode::TINY_BYTES_MAX || !decode::is_simple(name, message));
    if let Ok((request, _)) = decode::decode::<M>(name, message.clone()) {
        assert!(entries(&request) <= counted.expect("only what was counted is decoded"));
    }
}
