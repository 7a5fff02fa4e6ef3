//! The envelope of the catalog's objects: magic, format version, kind, length, header, body and CRC-32.

use std::fmt;

use bytes::Bytes;

use super::codec::{Decoder, Encoder};

const MAGIC: &[u8; 4] = b"RMQC";
const FORMAT_VERSION: u8 = 1;
/// The magic, the format version, the kind and the length of the whole frame.
pub(super) const PREFIX_BYTES: usize = 10;
const CRC_BYTES: usize = 4;

/// The broker group to which a prefix belongs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Owner {
    /// `brokerClusterName`.
    pub cluster: String,
    /// `brokerName`.
    pub broker_name: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Entry = 1,
    Snapshot = 2,
    Pointer = 3,
}

/// A point in the history of one catalog. A snapshot or a pointer has the position after its entry. An entry has the one
/// before it, which chains it to its predecessor.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    /// Chosen at random for the first entry.
    pub(super) catalog_id: u64,
    pub(super) owner: Owner,
    /// The number of the last entry; 0 before the first.
    pub(super) version: u64,
    /// The CRC of that entry.
    pub(super) crc: u32,
    /// The random id of that entry's writer, which also wrote the last takeover.
    pub(super) writer_id: u64,
    /// The cost of reading all entries so far, in bytes. It decides when a snapshot is due.
    pub(super) cost: u64,
}

/// An object whose checksum is correct.
#[derive(Clone, Debug)]
pub(super) struct Frame {
    pub(super) position: Position,
    pub(super) body: Bytes,
    pub(super) crc: u32,
    /// All of it.
    pub(super) bytes: Bytes,
}

impl Kind {
    /// The largest frame. An entry has space for 2 million runs, and a snapshot for 5 million segments.
    pub(super) fn bytes_max(self) -> u64 {
        match self {
            Kind::Entry => 64 << 20,
            Kind::Snapshot => 256 << 20,
            Kind::Pointer => 64 << 10,
        }
    }
}

impl Frame {
    /// Fails if the frame would be too large to read.
    pub(super) fn encode(kind: Kind, position: &Position, body: impl FnOnce(&mut Encoder)) -> Result<Frame, String> {
        let mut out = Encoder([MAGIC, &[FORMAT_VERSION, kind as u8, 0, 0, 0, 0][..]].concat());
        out.unsigned(position.catalog_id);
        out.text(&position.owner.cluster);
        out.text(&position.owner.broker_name);
        [position.version, position.crc.into(), position.writer_id, position.cost]
            .into_iter()
            .for_each(|value| out.unsigned(value));
        let body_at = out.0.len();
        body(&mut out);
        let (mut bytes, bytes_max) = (out.0, kind.bytes_max());
        let (crc_at, len) = (bytes.len(), bytes.len() + CRC_BYTES);
        if len as u64 > bytes_max {
            return Err(format!("its {len} bytes exceed the limit of {bytes_max}"));
        }
        bytes[PREFIX_BYTES - 4..PREFIX_BYTES].copy_from_slice(&(len as u32).to_be_bytes());
        let crc = crc32fast::hash(&bytes);
        bytes.extend_from_slice(&crc.to_be_bytes());
        let bytes = Bytes::from(bytes);
        Ok(Frame { position: position.clone(), body: bytes.slice(body_at..crc_at), crc, bytes })
    }

    /// The length of the frame that starts with these bytes.
    pub(super) fn len_of(kind: Kind, prefix: &[u8; PREFIX_BYTES]) -> Option<usize> {
        let [.., found, a, b, c, d] = *prefix;
        let len = u32::from_be_bytes([a, b, c, d]);
        (prefix.starts_with(MAGIC) && found == kind as u8 && u64::from(len) <= kind.bytes_max()).then_some(len as usize)
    }

    /// Fails with a clause that says what is wrong.
    pub(super) fn decode(kind: Kind, bytes: Bytes) -> Result<Frame, String> {
        let (content, crc) = bytes.split_last_chunk::<CRC_BYTES>().ok_or("it is truncated")?;
        let (prefix, rest) = content.split_first_chunk::<PREFIX_BYTES>().ok_or("it is truncated")?;
        let (crc, version) = (u32::from_be_bytes(*crc), prefix[MAGIC.len()]);
        if crc32fast::hash(content) != crc {
            return Err("its checksum is wrong".into());
        }
        if prefix.starts_with(MAGIC) && version != FORMAT_VERSION {
            return Err(format!("it has format version {version}, which needs a newer release of RaptorMQ"));
        }
        let mut input = Decoder(rest);
        let position = decode_position(&mut input).filter(|_| Frame::len_of(kind, prefix) == Some(bytes.len()));
        let position = position.ok_or("its header is invalid")?;
        Ok(Frame { position, body: bytes.slice_ref(input.0), crc, bytes })
    }
}

fn decode_position(input: &mut Decoder<'_>) -> Option<Position> {
    Some(Position {
        catalog_id: input.unsigned()?,
        owner: Owner { cluster: input.text()?.into(), broker_name: input.text()?.into() },
        // Counting on from it must not overflow.
        version: input.unsigned().filter(|version| *version <= u64::MAX / 2)?,
        crc: input.crc()?,
        writer_id: input.unsigned()?,
        cost: input.unsigned()?,
    })
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "broker {} of cluster {}", self.broker_name, self.cluster)
    }
}
