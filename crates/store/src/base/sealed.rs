//! The envelope of the store's own files: a magic number, a version, the fields and a checksum.

use std::fmt::Display;
use std::io;
use std::path::Path;

use bytes::{Buf, BufMut};

const VERSION: u32 = 1;
/// Bytes of the magic number and the version.
pub(crate) const PREFIX_BYTES: usize = 12;
pub(crate) const CRC_BYTES: usize = 4;

/// Surrounds the fields that `encode` writes with a magic number, the version and a checksum.
pub(crate) fn seal(magic: &[u8; 8], encode: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = magic.to_vec();
    out.put_u32(VERSION);
    encode(&mut out);
    out.put_u32(crc32fast::hash(&out));
    out
}

/// Checks the magic number and the version, and returns what follows them.
pub(crate) fn check_prefix<'a>(magic: &[u8; 8], bytes: &'a [u8], path: &Path) -> io::Result<&'a [u8]> {
    let mut rest = bytes.strip_prefix(magic).ok_or_else(|| corrupt(path, "wrong magic number"))?;
    match rest.try_get_u32().map_err(|error| corrupt(path, error))? {
        VERSION => Ok(rest),
        version => Err(corrupt(path, format!("format version {version}, but this release reads version {VERSION}"))),
    }
}

/// The fields of what [`seal`] returned.
pub(crate) fn unseal<'a>(magic: &[u8; 8], bytes: &'a [u8], path: &Path) -> io::Result<&'a [u8]> {
    match check_prefix(magic, bytes, path)?.split_last_chunk() {
        Some((fields, crc)) if u32::from_be_bytes(*crc) == crc32fast::hash(&bytes[..bytes.len() - CRC_BYTES]) => {
            Ok(fields)
        }
        _ => Err(corrupt(path, "checksum mismatch")),
    }
}

pub(crate) fn corrupt(path: &Path, reason: impl Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("invalid store file {}: {reason}", path.display()))
}
