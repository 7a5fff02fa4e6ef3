//! Turns the bytes of a request message into its type, within limits on size and entries.

use std::io::Read as _;

use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;
use raptormq_grpc::{self as pb, CountError};
use tonic::Status;

/// A message of up to this size cannot have enough entries to matter, so they are not counted.
pub(super) const TINY_BYTES_MAX: usize = 2048;
/// A message with up to this many fields is decoded in microseconds.
const SIMPLE_FIELDS_MAX: usize = 1024;
/// The limit on the entries of all lists and maps in a request.
const ENTRIES_MAX: usize = 200_000;
/// As many as fit into 4 MiB.
const FIELDS_MAX: usize = 2 << 20;
/// About what an entry takes while its request is handled.
const ENTRY_BYTES: usize = 512;

/// Whether an uncompressed message of the type `name` is valid enough and has few enough fields for [`pb::decode`].
#[inline]
pub(super) fn is_simple(name: &str, encoded: &[u8]) -> bool {
    encoded.len() <= TINY_BYTES_MAX || pb::count_entries(name, encoded, SIMPLE_FIELDS_MAX).is_ok()
}

/// Decodes any uncompressed message of the type `name`. Also returns an estimate of its size in memory.
pub(super) fn decode<M: prost::Message + Default + 'static>(name: &str, encoded: Bytes) -> Result<(M, usize), Status> {
    let entries = match pb::count_entries(name, &encoded, FIELDS_MAX) {
        Ok(entries) if entries <= ENTRIES_MAX => entries,
        Ok(_) | Err(CountError::TooManyFields) => {
            return Err(Status::resource_exhausted(format!(
                "the request has more than {ENTRIES_MAX} list entries or {FIELDS_MAX} fields; split it into several"
            )));
        }
        Err(CountError::Malformed) => {
            return Err(Status::internal(format!("failed to decode Protobuf message: {name}")));
        }
    };
    let bytes = encoded.len() + entries * ENTRY_BYTES;
    Ok((pb::decode(encoded)?, bytes))
}

/// Decompresses a message with `grpc-encoding: gzip`.
pub(super) fn decompress(compressed: &[u8], bytes_max: usize) -> Result<Bytes, Status> {
    let mut message = Vec::new();
    let read = MultiGzDecoder::new(compressed).take(bytes_max as u64 + 1).read_to_end(&mut message);
    let length = read.map_err(|error| Status::internal(format!("the request is not valid gzip: {error}")))?;
    if length > bytes_max {
        return Err(Status::resource_exhausted(format!(
            "the decompressed request exceeds this call's limit of {bytes_max} bytes"
        )));
    }
    Ok(message.into_boxed_slice().into())
}
