//! Owned requests and responses, which do not borrow from a buffer.

use bytes::Bytes;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::{Command, Head, Language, Version};
use raptormq_protocol::frame::{Frame, PREFIX_BYTES, Serialization};
use raptormq_protocol::header::{FieldSink, FieldValue, Header, HeaderError};

use crate::{Output, OwnedFields};

/// The parts of a request that are needed to respond to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exchange {
    /// The request ID chosen by the requester.
    pub opaque: i32,
    /// Whether the requester expects no response.
    pub oneway: bool,
}

impl From<&Command<'_>> for Exchange {
    fn from(request: &Command<'_>) -> Self {
        Exchange { opaque: request.opaque, oneway: request.is_oneway() }
    }
}

/// A key and a value that are written in addition to a request's own fields.
pub(crate) type ExtraField<'a> = Option<(&'static str, &'a str)>;

/// A request to send.
#[derive(Clone, Debug)]
pub struct Request {
    /// The request code.
    pub code: RequestCode,
    /// The header's fields.
    pub fields: OwnedFields,
    /// The body.
    pub body: Bytes,
}

impl Request {
    /// A request without fields and body.
    #[inline]
    pub fn new(code: RequestCode) -> Request {
        Request { code, fields: OwnedFields::default(), body: Bytes::new() }
    }

    /// Adds the fields of `header`.
    #[inline]
    pub fn header<'f>(mut self, header: &impl Header<'f>) -> Request {
        if self.fields.iter().len() == 0 {
            self.fields = OwnedFields::with_capacity(HEADER_FIELDS, HEADER_BYTES);
        }
        header.encode(&mut self.fields);
        self
    }

    /// Adds one field.
    pub fn field(mut self, key: &str, value: &str) -> Request {
        self.fields.field(key, FieldValue::Text(value));
        self
    }

    /// Adds one field whose key needs no escaping in JSON.
    #[inline]
    pub fn known_field(mut self, key: &'static str, value: FieldValue<'_>) -> Request {
        self.fields.known_field(key, value);
        self
    }

    /// Sets the body.
    #[inline]
    pub fn body(mut self, body: impl Into<Bytes>) -> Request {
        self.body = body.into();
        self
    }

    /// Like [`Request::size_hint`], with one more field.
    pub(crate) fn size_hint_with(&self, field: ExtraField<'_>) -> usize {
        self.size_hint() + field.map_or(0, |(key, value)| key.len() + value.len() + FIELD_BYTES)
    }

    /// Upper bound of the request's size on the wire, not counting escapes.
    #[inline]
    pub(crate) fn size_hint(&self) -> usize {
        self.fields.text_bytes() + FIELD_BYTES * self.fields.iter().len() + self.body.len() + HEAD_BYTES
    }
}

/// A response, either received or to be sent.
#[derive(Clone, Debug)]
pub struct Response {
    /// The response code.
    pub code: ResponseCode,
    /// A human-readable explanation.
    pub remark: Option<String>,
    /// The sender's language.
    pub language: Language,
    /// The sender's version.
    pub version: Version,
    /// The header's fields.
    pub fields: OwnedFields,
    /// The body.
    pub body: Bytes,
}

impl Response {
    /// Creates a response without remark, fields or body.
    #[inline]
    pub fn new(code: ResponseCode) -> Response {
        let Head { language, version, .. } = Head::default();
        Response { code, remark: None, language, version, fields: OwnedFields::default(), body: Bytes::new() }
    }

    /// Sets the remark.
    pub fn remark(mut self, remark: impl Into<String>) -> Response {
        self.remark = Some(remark.into());
        self
    }

    /// Adds the fields of `header`.
    pub fn with_header<'f>(mut self, header: &impl Header<'f>) -> Response {
        header.encode(&mut self.fields);
        self
    }

    /// Adds one field.
    pub fn field(mut self, key: &str, value: &str) -> Response {
        self.fields.field(key, FieldValue::Text(value));
        self
    }

    /// Sets the body.
    pub fn body(mut self, body: impl Into<Bytes>) -> Response {
        self.body = body.into();
        self
    }

    /// Decodes the fields as the header type that belongs to the request's code.
    pub fn header<'a, H: Header<'a>>(&'a self) -> Result<H, HeaderError> {
        H::decode(self.fields.iter())
    }

    /// Whether the code is SUCCESS.
    pub fn is_success(&self) -> bool {
        self.code == ResponseCode::SUCCESS
    }

    /// Whether the server encrypted the body for the client's [`Signer`](crate::Signer), which proves that it knows the
    /// signer's secret. Meaningless for a client without a signer.
    pub fn was_sealed(&self) -> bool {
        self.fields.get(SEALED) == Some("true")
    }

    /// Replaces a sealed body with `plain`. If that is `None`, overrides the server's claim that it was sealed.
    pub(crate) fn set_unsealed(&mut self, plain: Option<Vec<u8>>) {
        if plain.is_some() || self.was_sealed() {
            self.fields.field(SEALED, FieldValue::Boolean(plain.is_some()));
        }
        if let Some(plain) = plain {
            self.body = plain.into();
        }
    }

    /// Copies a received response out of the read buffer.
    pub(crate) fn of(command: &Command<'_>) -> Response {
        Response::with_body(command, Bytes::copy_from_slice(command.body))
    }

    /// Copies only the header of a received response.
    #[inline]
    pub(crate) fn with_body(command: &Command<'_>, body: Bytes) -> Response {
        let bytes = command.fields.iter().map(|(key, value)| key.len() + value.len()).sum();
        let mut fields = OwnedFields::with_capacity(command.fields.iter().len(), bytes);
        for (key, value) in command.fields.iter() {
            fields.field(key, FieldValue::Text(value));
        }
        Response {
            code: ResponseCode(command.code),
            remark: command.remark.map(str::to_owned),
            language: command.language,
            version: command.version,
            fields,
            body,
        }
    }

    /// Puts the parts that preceded this response before its own body.
    pub(crate) fn after_parts(self, mut parts: Vec<u8>) -> Response {
        if parts.is_empty() {
            return self;
        }
        parts.extend_from_slice(&self.body);
        self.body(parts)
    }

    /// A response with the fields of `header`.
    #[inline]
    pub(crate) fn of_header<'f>(code: ResponseCode, remark: Option<&str>, header: &impl Header<'f>) -> Response {
        let mut fields = OwnedFields::with_capacity(HEADER_FIELDS, HEADER_BYTES);
        header.encode(&mut fields);
        Response { remark: remark.map(str::to_owned), fields, ..Response::new(code) }
    }

    /// Takes the response out of an output that has binary headers and no other command.
    pub(crate) fn decode_from(output: &mut Output) -> Option<Response> {
        let bytes = &output.buffer()[..];
        let [_, _, _, _, _, high, middle, low] = *bytes.first_chunk::<PREFIX_BYTES>()?;
        let end = PREFIX_BYTES + u32::from_be_bytes([0, high, middle, low]) as usize;
        let header = bytes.get(PREFIX_BYTES..end)?;
        let mut response = Response::of_short_binary(header).or_else(|| Response::of_binary(header))?;
        response.body = output.take_after(end);
        Some(response)
    }

    /// Like [`Response::of_binary`], for a header whose fields need not be copied one by one.
    #[inline]
    fn of_short_binary(header: &[u8]) -> Option<Response> {
        // Code, language, version, opaque, flag, and the length of the remark.
        let (&[c0, c1, language, v0, v1, .., r0, r1, r2, r3], rest) = header.split_first_chunk::<17>()?;
        let (remark, rest) = rest.split_at_checked(u32::from_be_bytes([r0, r1, r2, r3]) as usize)?;
        Some(Response {
            code: ResponseCode(i16::from_be_bytes([c0, c1]).into()),
            remark: if remark.is_empty() { None } else { Some(str::from_utf8(remark).ok()?.to_owned()) },
            language: Language(language),
            version: Version(i16::from_be_bytes([v0, v1]).into()),
            fields: OwnedFields::of_short_binary(rest.get(size_of::<u32>()..)?)?,
            body: Bytes::new(),
        })
    }

    /// A response with this binary header and no body.
    #[inline(never)]
    fn of_binary(header: &[u8]) -> Option<Response> {
        let end = header.len();
        let frame = Frame { serialization: Serialization::Rocketmq, header: 0..end, body: end..end };
        Command::decode(header, &frame, &mut Vec::new()).ok().as_ref().map(Response::of)
    }
}

/// Writes a request's or response's head, fields and body. `field` is added to the fields.
pub(crate) fn write(out: &mut Output, head: Head<'_>, fields: &OwnedFields, field: ExtraField<'_>, body: &Bytes) {
    let mut writer = out.writer(head);
    fields.encode(&mut writer);
    if let Some((key, value)) = field {
        writer.known_field(key, FieldValue::Text(value));
    }
    if body.len() <= COPY_BYTES_MAX {
        writer.finish(body);
    } else {
        writer.finish_detached(body.len());
        out.attach(body.clone());
    }
}

/// Writes a request's head, header and body.
pub(crate) fn write_header<'f>(out: &mut Output, head: Head<'_>, header: &impl Header<'f>, body: &Bytes) {
    let writer = out.writer(head).header(header);
    if body.len() <= COPY_BYTES_MAX {
        writer.finish(body);
    } else {
        writer.finish_detached(body.len());
        out.attach(body.clone());
    }
}

/// Like [`Request::size_hint`], for a header that is not encoded yet.
pub(crate) fn size_hint<'f>(header: &impl Header<'f>, body: &Bytes) -> usize {
    let mut counted = Counted(0);
    header.encode(&mut counted);
    counted.0 + body.len() + HEAD_BYTES
}

/// Counts the encoded size of fields, not counting escapes.
struct Counted(usize);

impl FieldSink for Counted {
    #[inline]
    fn field(&mut self, key: &str, value: FieldValue<'_>) {
        /// Digits and sign of the longest number.
        const NUMBER_BYTES: usize = 20;
        let value = match value {
            FieldValue::Text(text) => text.len(),
            FieldValue::Integer(_) => NUMBER_BYTES,
            FieldValue::Boolean(truth) => {
                if truth {
                    4
                } else {
                    5
                }
            }
        };
        self.0 += key.len() + value + FIELD_BYTES;
    }
}

/// The field in which the client itself notes that it has decrypted a response.
const SEALED: &str = "!Sealed";

/// Upper bound of a command's size without its fields and body.
pub(crate) const HEAD_BYTES: usize = 160;
/// Upper bound of a field's size without its key and value.
const FIELD_BYTES: usize = 8;

/// Initial field capacity, which is enough for most headers.
const HEADER_FIELDS: usize = 16;
/// Initial text capacity, which is enough for most headers.
const HEADER_BYTES: usize = 384;

/// Bodies up to this size are copied after their header, because a separate slice costs the kernel more than the copy.
const COPY_BYTES_MAX: usize = 2048;

#[cfg(test)]
mod tests {
    use super::*;
    use raptormq_protocol::header::GetMaxOffsetRequestHeader;

    #[test]
    fn a_request_keeps_its_fields_in_order() {
        let header = GetMaxOffsetRequestHeader { topic: "T", queue_id: 3, committed: false };
        let request = Request::new(RequestCode(30)).header(&header).field("x", "").body("b");
        let fields: Vec<_> = request.fields.iter().collect();
        assert_eq!(fields, [("topic", "T"), ("queueId", "3"), ("committed", "false"), ("x", "")]);
        assert_eq!(request.fields.get("queueId"), Some("3"));
        assert_eq!(request.fields.get("nothing"), None);
    }

    #[test]
    fn a_response_is_taken_from_an_output_as_it_was_written() {
        for (length, body_bytes) in
            [0, 1, 127, 128, 256, 0xC280].into_iter().zip([0, 1, 2048, 2049, 600].into_iter().cycle())
        {
            let (text, mut output) = ("v".repeat(length), Output::for_direct_calls());
            let written = Response::new(ResponseCode(17)).remark("why").field("é", "ü").body(vec![7; body_bytes]);
            output.respond_with(Exchange { opaque: -1, oneway: false }, &written.clone().field("key", &text));
            let expected = if length == 0 { written } else { written.field("key", &text) };
            let taken = output.take_response().expect("a response");
            assert_eq!(format!("{taken:?}"), format!("{expected:?}"));
            assert!(output.take_response().is_none());
        }
    }

    #[test]
    fn a_server_cannot_claim_that_its_response_was_sealed() {
        let mut response = Response::new(ResponseCode::SUCCESS).field(SEALED, "true");
        response.set_unsealed(None);
        assert!(!response.was_sealed());
    }
}
