//! One copy of an elector's state on disk: its length, its CRC-32 and the content. DLedger members and controllers each
//! store two copies.

/// Encodes one copy of `content`, which must not be empty.
pub fn encode(content: &[u8]) -> Vec<u8> {
    let len = (content.len() as u32).to_be_bytes();
    let crc = crc32fast::hash(content).to_be_bytes();
    [&len, &crc, content].concat()
}

/// The content of the copy at the start of `bytes`, if it is intact.
pub fn decode(bytes: &[u8]) -> Option<&[u8]> {
    let (len, rest) = bytes.split_first_chunk()?;
    let (crc, rest) = rest.split_first_chunk()?;
    let content = rest.get(..u32::from_be_bytes(*len) as usize)?;

    // Empty content is rejected, because a run of zeros would pass the checksum.
    if content.is_empty() || crc32fast::hash(content) != u32::from_be_bytes(*crc) {
        return None;
    }
    Some(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_intact_copy_is_decoded() {
        let copy = encode(b"123456789");
        assert_eq!(copy, b"\0\0\0\x09\xCB\xF4\x39\x26123456789");
        assert_eq!(decode(&[&copy[..], b"padding"].concat()), Some(&b"123456789"[..]));
        for at in 0..copy.len() {
            let mut flipped = copy.clone();
            flipped[at] ^= 1;
            assert_eq!((decode(&flipped), decode(&copy[..at])), (None, None), "{at}");
        }
        assert_eq!(decode(&[0; 64]), None);
    }
}
