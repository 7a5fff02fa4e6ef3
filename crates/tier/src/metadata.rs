//! The object with a broker's topics, groups, offsets and request modes, from which a store is restored.
//!
//! It has a magic number and a version, then each file as name and content, then a CRC-32 of all that. A name is
//! preceded by its length in one byte, a content by its length in four. Numbers are big-endian.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};

use crate::{Error, ErrorKind, Result};

const MAGIC: &[u8; 4] = b"RMQM";
const VERSION: u8 = 1;

/// Files of the store's directory `config`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// The contents by name. Only those in [`Metadata::FILES`] are encoded.
    pub files: BTreeMap<String, Bytes>,
}

impl Metadata {
    /// The files that an object may have. None of them has credentials.
    pub const FILES: [&str; 5] = [
        "topics.json",
        "subscriptionGroup.json",
        "consumerOffset.json",
        "messageRequestMode.json",
        "topicQueueMapping.json",
    ];
    /// The limit for the length of an object.
    pub const BYTES_MAX: u64 = 1 << 30;

    /// The bytes of the object.
    pub fn encode(&self) -> Vec<Bytes> {
        let mut parts = vec![Bytes::from([&MAGIC[..], &[VERSION]].concat())];
        for (name, content) in self.files.iter().filter(|(name, _)| Self::FILES.contains(&name.as_str())) {
            let mut header = vec![name.len() as u8];
            header.put_slice(name.as_bytes());
            header.put_u32(u32::try_from(content.len()).unwrap_or(u32::MAX));
            parts.extend([header.into(), content.clone()]);
        }
        let mut crc = crc32fast::Hasher::new();
        parts.iter().for_each(|part| crc.update(part));
        parts.push(Bytes::copy_from_slice(&crc.finalize().to_be_bytes()));
        parts
    }

    /// Verifies and decodes the object `name`.
    pub fn decode(name: &str, bytes: Bytes) -> Result<Metadata> {
        let corrupt = |reason: &str| Error::new(ErrorKind::Corrupt, format!("the object {name} {reason}"));
        let checked = bytes.split_last_chunk().filter(|(body, crc)| crc32fast::hash(body) == u32::from_be_bytes(**crc));
        let (body, _) = checked.ok_or_else(|| corrupt("has a wrong checksum"))?;
        let mut rest = match body.strip_prefix(MAGIC) {
            Some([VERSION, rest @ ..]) => bytes.slice_ref(rest),
            _ => return Err(corrupt("has an unknown format; use a newer release")),
        };
        let mut files = BTreeMap::new();
        while !rest.is_empty() {
            let (name, content) = take_file(&mut rest).ok_or_else(|| corrupt("has an invalid entry"))?;
            files.insert(name.to_owned(), content);
        }
        Ok(Metadata { files })
    }
}

fn take_file(rest: &mut Bytes) -> Option<(&'static str, Bytes)> {
    let take = |rest: &mut Bytes, len: usize| (len <= rest.len()).then(|| rest.split_to(len));
    let name_len = rest.try_get_u8().ok()?;
    let name = take(rest, name_len.into())?;
    let name = Metadata::FILES.into_iter().find(|known| known.as_bytes() == name)?;
    let len = rest.try_get_u32().ok()?;
    Some((name, take(rest, len as usize)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn metadata(names: &[&str]) -> Metadata {
        Metadata { files: names.iter().map(|name| (name.to_string(), Bytes::from_static(b"{}"))).collect() }
    }

    #[test]
    fn only_known_files_are_encoded_and_damage_is_detected() {
        let bytes = metadata(&["topics.json", "users.json", "consumerOffset.json"]).encode().concat();
        let decoded = Metadata::decode("m", bytes.clone().into()).unwrap();
        assert_eq!(decoded, metadata(&["topics.json", "consumerOffset.json"]));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(Metadata::decode("m", damaged.into()).unwrap_err().kind, ErrorKind::Corrupt);
            assert!(Metadata::decode("m", bytes[..at].to_vec().into()).is_err());
        }
    }

    #[test]
    fn a_name_that_leaves_the_directory_is_rejected() {
        let mut bytes = b"RMQM\x01\x04../a\0\0\0\0".to_vec();
        bytes.put_u32(crc32fast::hash(&bytes));
        assert_eq!(Metadata::decode("m", bytes.into()).unwrap_err().to_string(), "the object m has an invalid entry");
    }
}
