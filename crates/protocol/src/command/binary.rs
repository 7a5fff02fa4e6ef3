//! ROCKETMQ headers: the binary form. Java: `RocketMQSerializable`.
//!
//! ```text
//! i16 code | u8 language | i16 version | i32 opaque | i32 flag | i32 + remark | i32 + fields
//! field: i16 + key | i32 + value
//! ```

use std::borrow::Cow;

use simdutf8::compat::from_utf8;

use super::{Command, CommandError, Fields, Language, Version};

/// The bytes from the code to the flag.
const FIXED_BYTES: usize = 13;

/// Reads `header` into a command that has no entries yet.
pub(super) fn read<'a>(command: &mut Command<'a>, header: &'a [u8]) -> Result<(), CommandError> {
    let mut reader = Reader::new(header, header.len());
    command.code = reader.i16("code")?.into();
    command.language = Language(reader.take(1, "language")?[0]);
    command.version = Version(reader.i16("version")?.into());
    command.opaque = reader.i32("opaque")?;
    command.flag = reader.i32("flag")?;
    let remark = reader.sized("remark")?;
    let block = reader.sized("fields")?;
    let mut reader = Reader::new(block, header.len());
    while !reader.rest.is_empty() {
        reader.short_fields(&mut command.fields)?;
        if !reader.rest.is_empty() {
            add(&mut command.fields, reader.field()?)?;
        }
    }
    command.remark = (!remark.is_empty()).then(|| utf8(remark, "remark", header.len())).transpose()?;
    Ok(())
}

/// Reads a header that Java accepts but [`read`] does not, by rewriting it in `scratch`. Invalid UTF-8 is replaced, a
/// remark or fields of negative length are absent, and the last field may extend past the stated length of all fields.
#[cold]
pub(super) fn read_unusual<'a>(
    command: &mut Command<'a>,
    header: &[u8],
    scratch: &'a mut Vec<u8>,
) -> Result<(), CommandError> {
    let mut reader = Reader::new(header, header.len());
    scratch.clear();
    scratch.extend_from_slice(reader.take(FIXED_BYTES, "fixed part")?);
    let length = reader.i32("remark")?.max(0);
    push_sized(scratch, reader.lossy_text(length, "remark")?.as_bytes());
    let length = usize::try_from(reader.i32("fields")?).unwrap_or(0);
    let after_bytes = reader.rest.len().checked_sub(length).ok_or_else(|| reader.invalid("fields"))?;
    let mut block = Vec::new();
    while reader.rest.len() > after_bytes {
        let length = reader.i16("field's key")?;
        let key = reader.lossy_text(length.into(), "field's key")?;
        let length = i16::try_from(key.len()).map_err(|_| reader.invalid("field's key"))?;
        block.extend_from_slice(&length.to_be_bytes());
        block.extend_from_slice(key.as_bytes());
        let length = reader.i32("field's value")?;
        push_sized(&mut block, reader.lossy_text(length, "field's value")?.as_bytes());
    }
    push_sized(scratch, &block);
    command.clear();
    read(command, scratch)
}

/// The length fits, because replacement at most triples the size of a header.
fn push_sized(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(&(bytes.len() as i32).to_be_bytes());
    out.extend_from_slice(bytes);
}

/// Java omits entries without a key or value, and treats empty ones as missing.
#[inline(always)]
fn add<'a>(fields: &mut Fields<'a>, (key, value): (&'a str, &'a str)) -> Result<(), CommandError> {
    if key.is_empty() || value.is_empty() { Ok(()) } else { fields.push(key, value) }
}

/// Splits off a string that is prefixed with an `N`-byte length. Returns it and the remaining input.
#[inline(always)]
fn sized_text<const N: usize>(text: &str) -> Option<(&str, &str)> {
    let mut length = [0; 4];
    length[4 - N..].copy_from_slice(text.as_bytes().first_chunk::<N>()?);
    let is_negative = length[4 - N] >= 0x80;
    text.split_at_checked(N)?.1.split_at_checked(u32::from_be_bytes(length) as usize).filter(|_| !is_negative)
}

fn utf8<'a>(text: &'a [u8], part: &'static str, bytes: usize) -> Result<&'a str, CommandError> {
    from_utf8(text).map_err(|_| CommandError::Binary { part, bytes })
}

struct Reader<'a> {
    rest: &'a [u8],
    /// Length of the whole header, for messages.
    bytes: usize,
}

/// The longest prefix that is valid UTF-8.
fn valid_prefix(bytes: &[u8]) -> &str {
    from_utf8(bytes).or_else(|error| from_utf8(&bytes[..error.valid_up_to()])).unwrap_or_default()
}

impl<'a> Reader<'a> {
    fn new(rest: &'a [u8], bytes: usize) -> Reader<'a> {
        Reader { rest, bytes }
    }

    #[inline(always)]
    fn take(&mut self, count: usize, part: &'static str) -> Result<&'a [u8], CommandError> {
        let (head, tail) = self.rest.split_at_checked(count).ok_or_else(|| self.invalid(part))?;
        self.rest = tail;
        Ok(head)
    }

    #[inline(always)]
    fn i16(&mut self, part: &'static str) -> Result<i16, CommandError> {
        self.take(2, part).map(|bytes| i16::from_be_bytes([bytes[0], bytes[1]]))
    }

    #[inline(always)]
    fn i32(&mut self, part: &'static str) -> Result<i32, CommandError> {
        self.take(4, part).map(|bytes| i32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]))
    }

    fn invalid(&self, part: &'static str) -> CommandError {
        CommandError::Binary { part, bytes: self.bytes }
    }

    /// Reads bytes that are prefixed with an i32 length.
    fn sized(&mut self, part: &'static str) -> Result<&'a [u8], CommandError> {
        let length = self.i32(part)?;
        let length = usize::try_from(length).map_err(|_| self.invalid(part))?;
        self.take(length, part)
    }

    fn text(&mut self, length: i32, part: &'static str) -> Result<&'a str, CommandError> {
        let length = usize::try_from(length).map_err(|_| self.invalid(part))?;
        utf8(self.take(length, part)?, part, self.bytes)
    }

    fn lossy_text(&mut self, length: i32, part: &'static str) -> Result<Cow<'a, str>, CommandError> {
        let length = usize::try_from(length).map_err(|_| self.invalid(part))?;
        self.take(length, part).map(String::from_utf8_lossy)
    }

    fn field(&mut self) -> Result<(&'a str, &'a str), CommandError> {
        let length = self.i16("field's key")?;
        let key = self.text(length.into(), "field's key")?;
        let length = self.i32("field's value")?;
        Ok((key, self.text(length, "field's value")?))
    }

    /// Reads fields for as long as the input is valid UTF-8. Lengths below 128 are valid UTF-8 too, so one check covers
    /// many fields.
    fn short_fields(&mut self, fields: &mut Fields<'a>) -> Result<(), CommandError> {
        let valid = valid_prefix(self.rest);
        let mut rest = valid;
        while let Some((key, after)) = sized_text::<2>(rest)
            && let Some((value, after)) = sized_text::<4>(after)
        {
            add(fields, (key, value))?;
            rest = after;
        }
        self.rest = &self.rest[valid.len() - rest.len()..];
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::command::{CommandWriter, Head};
    use crate::frame::Serialization;
    use crate::header::{FieldSink, FieldValue};

    fn header() -> Vec<u8> {
        let mut out = Vec::new();
        let head = Head { code: 310, remark: Some("why"), opaque: 7, ..Head::default() };
        let mut writer = CommandWriter::new(&mut out, Serialization::Rocketmq, head);
        writer.field("a", FieldValue::Text("group"));
        writer.field("e", FieldValue::Integer(-3));
        writer.finish(b"");
        out.split_off(8)
    }

    fn decode(header: &[u8]) -> Result<Command<'_>, CommandError> {
        let mut command = Command::empty();
        read(&mut command, header).map(|()| command)
    }

    #[test]
    fn headers_round_trip() {
        let header = header();
        let command = decode(&header).unwrap();
        assert_eq!((command.code, command.opaque, command.remark), (310, 7, Some("why")));
        assert_eq!(command.fields.iter().collect::<Vec<_>>(), [("a", "group"), ("e", "-3")]);
    }

    #[test]
    fn a_truncated_header_is_an_error() {
        let header = header();
        for cut in 0..header.len() {
            assert!(decode(&header[..cut]).is_err(), "{cut} bytes");
        }
    }

    #[test]
    fn invalid_lengths_are_rejected() {
        let fixed = [&310i16.to_be_bytes()[..], &[7], &1i16.to_be_bytes(), &[0; 8]].concat();
        let with = |rest: &[u8]| [&fixed[..], rest].concat();
        assert!(decode(&with(&i32::MAX.to_be_bytes())).is_err());
        assert!(decode(&with(&[0, 0, 0, 0, 0x7f, 0xff, 0xff, 0xf0, 0, 1, b'a'])).is_err());
        assert!(decode(&with(&[0, 0, 0, 0, 0, 0, 0, 7, 0xff, 0xff, b'a', b'a', b'a', b'a', b'a'])).is_err());
    }

    /// Asserts that decoding this block gives the same fields, or the same error, as reading the fields one by one.
    fn compare(block: &[u8]) {
        let header = [&[0; 17][..], &(block.len() as u32).to_be_bytes(), block].concat();
        let mut reader = Reader::new(block, header.len());
        let alone = std::iter::from_fn(|| (!reader.rest.is_empty()).then(|| reader.field()));
        let alone: Result<Vec<_>, _> = alone.filter(|field| !matches!(field, Ok(("", _) | (_, "")))).collect();
        assert_eq!(decode(&header).map(|command| command.fields.iter().collect()), alone);
    }

    #[test]
    fn lengths_whose_bytes_are_a_character_are_still_lengths() {
        let text = vec![b'a'; 0xC280];
        compare(&[&[0xC2, 0x80], &text[..], &[0, 0, 0, 1, b'v']].concat());
        compare(&[&[0, 1, b'k', 0, 0, 0xC2, 0x80], &text[..]].concat());
        compare(&[&[0, 1, b'k', 0, 0, 0, 0xC2, 0x80], &text[..0xC1]].concat());
    }

    proptest! {
        #![proptest_config(crate::fixed_seed())]

        #[test]
        fn fields_read_together_are_those_read_one_by_one(
            pairs in prop::collection::vec(("[aé]{0,3}", "([a-z]{1,150}|é|😀){0,4}"), 1..8),
            (place, byte) in any::<(prop::sample::Index, u8)>(),
        ) {
            let mut block = Vec::new();
            for (key, value) in pairs {
                block.extend((key.len() as u16).to_be_bytes().into_iter().chain(key.bytes()));
                block.extend((value.len() as u32).to_be_bytes().into_iter().chain(value.bytes()));
            }
            compare(&block);
            compare(&block[..place.index(block.len())]);
            *place.get_mut(&mut block) = byte;
            compare(&block);
        }
    }
}
